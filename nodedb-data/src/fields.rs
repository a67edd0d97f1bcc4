//! Reads and writes the little-endian fields of record payloads.
//!
//! The frame's checksum was verified before, so a field that does not fit means that writer and
//! reader disagree. That is corruption (XX001). It never causes a panic or an allocation of an
//! unchecked length.

use nodedb_types::{Failure, Result, SqlState, Surrogate};

/// A reader for the little-endian fields of a WAL record or of checkpoint metadata. It holds the unread bytes.
#[derive(Clone, Copy)]
pub struct Fields<'a>(&'a [u8]);

/// Creates the XX001 error for a WAL record whose payload cannot be read.
pub fn malformed(what: &str) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("a record of the log is malformed: {what}"),
    )
}

impl<'a> Fields<'a> {
    pub fn new(payload: &'a [u8]) -> Fields<'a> {
        Fields(payload)
    }

    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        let (bytes, rest) = self
            .0
            .split_at_checked(len)
            .ok_or_else(|| malformed("it is too short"))?;
        self.0 = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self
            .bytes(N)?
            .try_into()
            .expect("as many bytes as asked for"))
    }

    pub fn u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }
    pub fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }
    pub fn u32(&mut self) -> Result<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }
    pub fn u64(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    pub fn surrogate(&mut self) -> Result<Surrogate> {
        Surrogate::new(self.u32()?).ok_or_else(|| malformed("it names row 0"))
    }

    /// Reads a string that has a two-byte length prefix.
    pub fn text(&mut self) -> Result<String> {
        let len = usize::from(self.u16()?);
        let bytes = self.bytes(len)?;
        let text = std::str::from_utf8(bytes).map_err(|_| malformed("a name is not UTF-8"))?;
        Ok(text.to_owned())
    }

    /// Checks that the payload has been read to its end. Fails with XX001 if bytes remain.
    pub fn end(&self) -> Result<()> {
        match self.0 {
            [] => Ok(()),
            _ => Err(malformed("it is too long")),
        }
    }
}

/// Writes a string with its length in two bytes. Fails with 54000 if it is too long for that.
pub fn put_text(out: &mut Vec<u8>, text: &str) -> Result<()> {
    let len = u16::try_from(text.len()).map_err(|_| {
        let message = "an expression or an option of the definition is too long";
        let detail = format!("It takes {} bytes, the limit is {}.", text.len(), u16::MAX);
        Failure::new(SqlState::ProgramLimitExceeded, message).with_detail(detail)
    })?;
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(text.as_bytes());
    Ok(())
}
