//! Reads the fields of a message of PostgreSQL's protocol, and checks each against the message's end.

use std::fmt::Display;

use bytes::{Buf, Bytes};

use super::PgLsn;
use crate::{Failure, Result, SqlState};

/// Creates the 08P01 error for a message that breaks the protocol.
pub fn malformed(why: impl Display) -> Failure {
    let message = format!("invalid logical replication message: {why}");
    Failure::new(SqlState::ProtocolViolation, message)
}

/// The unread rest of one message. Each method fails with 08P01 if the message is too short.
pub struct Reader(pub Bytes);

fn short<E>(_: E) -> Failure {
    malformed("it ends too early")
}

impl Reader {
    pub fn u8(&mut self) -> Result<u8> {
        self.0.try_get_u8().map_err(short)
    }

    pub fn u16(&mut self) -> Result<u16> {
        self.0.try_get_u16().map_err(short)
    }

    pub fn u32(&mut self) -> Result<u32> {
        self.0.try_get_u32().map_err(short)
    }

    pub fn i32(&mut self) -> Result<i32> {
        self.0.try_get_i32().map_err(short)
    }

    pub fn i64(&mut self) -> Result<i64> {
        self.0.try_get_i64().map_err(short)
    }

    pub fn lsn(&mut self) -> Result<PgLsn> {
        self.0.try_get_u64().map(PgLsn).map_err(short)
    }

    /// The next `length` bytes, without a copy.
    pub fn bytes(&mut self, length: usize) -> Result<Bytes> {
        if length > self.0.len() {
            return Err(short(()));
        }
        Ok(self.0.split_to(length))
    }

    /// Bytes that follow their 32-bit length.
    pub fn counted(&mut self) -> Result<Bytes> {
        let length = self.u32()?;
        self.bytes(length as usize)
    }

    /// UTF-8 text that ends with a NUL.
    pub fn string(&mut self) -> Result<String> {
        let length = memchr::memchr(0, &self.0).ok_or(()).map_err(short)?;
        let text = String::from_utf8(self.0[..length].to_vec());
        self.0.advance(length + 1);
        text.map_err(|_| malformed("a string is not UTF-8"))
    }

    /// Fails if bytes are left.
    pub fn end(self) -> Result<()> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(malformed("it is too long"))
        }
    }
}
