//! Splits what a publisher sends into the messages of PostgreSQL's protocol.
//!
//! The publisher is untrusted. A declared length allocates nothing, and the bytes of a long message are charged as they arrive.

use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::outbound::{Incoming, disconnected};
use nodedb_bridge::runtime::{Runtime, until};
use nodedb_types::limits::MESSAGE_BYTES_MAX;
use nodedb_types::replication::malformed;
use nodedb_types::{Failure, Result, SqlState};

/// The kind and the length.
const HEAD_BYTES: usize = 5;
/// An update can have the largest row twice, with its bytes as hexadecimal digits.
const DATA_BYTES_MAX: usize = 4 * MESSAGE_BYTES_MAX;
/// Only rows make a message longer than this. A buffer of this size is not charged.
const SHORT_BYTES_MAX: usize = 1 << 20;
/// Of each part of an error that is kept.
const ERROR_BYTES_MAX: usize = 1024;
/// The publisher can be silent for long while it waits for a lock or for older transactions.
const PATIENCE_NS: u64 = 900_000_000_000;

pub struct Frame {
    pub kind: u8,
    pub body: Bytes,
}

/// Builds a message for the publisher.
pub fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.put_u32(body.len() as u32 + 4);
    bytes.put_slice(body);
    bytes
}

impl Frame {
    /// Returns the error of an `ErrorResponse`, and for any other message the error that it was not expected.
    pub fn failure(&self) -> Failure {
        if self.kind != b'E' {
            return malformed(format_args!("kind {} was not expected", self.kind));
        }
        let field = |wanted: u8| {
            let mut fields = self.body.split(|byte| *byte == 0);
            let text = fields.find_map(|own| own.strip_prefix(&[wanted]))?;
            Some(String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX)]).into_owned())
        };
        let is_code = |code: &String| {
            code.len() == 5 && code.bytes().all(|byte| byte.is_ascii_alphanumeric())
        };
        let message = field(b'M').unwrap_or_default();
        let message = format!("the publisher returned an error: {message}");
        let code = field(b'C').filter(is_code);
        let mut failure = Failure::received(code.as_deref().unwrap_or("08P01"), message);
        if let Some(detail) = field(b'D') {
            failure = failure.with_detail(detail);
        }
        if let Some(hint) = field(b'H') {
            failure = failure.with_hint(format!("The publisher says: {hint}"));
        }
        failure.without_retry()
    }
}

/// The receiving direction of a connection.
pub struct Frames {
    stream: Box<dyn Incoming>,
    runtime: Rc<dyn Runtime>,
    buffer: BytesMut,
    account: Arc<MemoryAccount>,
    memory: Charge,
    /// What is left of a message that is being discarded.
    discarded_bytes: usize,
    /// When the last bytes came or the last statement was sent, on the monotonic clock.
    heard_ns: u64,
    /// After so long without a byte, the connection counts as lost.
    pub patience_ns: u64,
    /// Whether messages with long rows are discarded as they arrive, as those of a skipped transaction can be.
    pub discards_long: bool,
}

impl Frames {
    pub fn new(
        stream: Box<dyn Incoming>,
        runtime: Rc<dyn Runtime>,
        account: Arc<MemoryAccount>,
    ) -> Frames {
        Frames {
            stream,
            heard_ns: runtime.now_ns(),
            runtime,
            buffer: BytesMut::new(),
            memory: Charge::new(account.clone()),
            account,
            discarded_bytes: 0,
            patience_ns: PATIENCE_NS,
            discards_long: false,
        }
    }

    /// Returns the next message if all of it has arrived. Notices are left out. Fails with 54000 for a message that is too long.
    pub fn buffered(&mut self) -> Result<Option<Frame>> {
        loop {
            let discarded = self.discarded_bytes.min(self.buffer.len());
            self.buffer.advance(discarded);
            self.discarded_bytes -= discarded;
            let Some(&[kind, a, b, c, d]) = self.buffer.first_chunk::<HEAD_BYTES>() else {
                return Ok(None);
            };
            let length = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(4);
            let length = length.ok_or_else(|| malformed("its length is too small"))?;
            if length > SHORT_BYTES_MAX && kind != b'd' {
                return Err(malformed("it is too long"));
            }
            if kind == b'N' || length > SHORT_BYTES_MAX && self.discards_long {
                self.discarded_bytes = HEAD_BYTES + length;
                continue;
            }
            if length > DATA_BYTES_MAX {
                let message = format!("the publisher has sent a row of {length} bytes");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            if self.buffer.len() < HEAD_BYTES + length {
                return Ok(None);
            }
            self.buffer.advance(HEAD_BYTES);
            let body = self.buffer.split_to(length);
            // A message that is kept must hold no more memory than its length.
            let body = if length > SHORT_BYTES_MAX {
                self.buffer = BytesMut::from(&self.buffer[..]);
                body.freeze()
            } else {
                Bytes::copy_from_slice(&body)
            };
            return Ok(Some(Frame { kind, body }));
        }
    }

    /// Waits for more bytes. Fails with 53200 if there is no memory for them. Dropping the future loses nothing.
    pub async fn fill(&mut self) -> Result<()> {
        match self.buffer.len().saturating_sub(SHORT_BYTES_MAX) {
            0 => self.memory = Charge::new(self.account.clone()),
            long => self.memory.add(long.saturating_sub(self.memory.bytes()))?,
        }
        let deadline_ns = Some(self.heard_ns + self.patience_ns);
        let read = until(
            &*self.runtime,
            deadline_ns,
            self.stream.read(&mut self.buffer),
        );
        (read.await).ok_or_else(|| disconnected("the server has not answered in time"))??;
        self.heard_ns = self.runtime.now_ns();
        Ok(())
    }

    /// Begins the wait for an answer anew.
    pub(super) fn note_request(&mut self) {
        self.heard_ns = self.runtime.now_ns();
    }

    pub async fn receive(&mut self) -> Result<Frame> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use futures::future::{LocalBoxFuture, pending, ready};

    use super::*;

    struct Stopped;

    impl Runtime for Stopped {
        fn spawn(&self, _: LocalBoxFuture<'static, ()>) {}

        fn sleep_until(&self, _: u64) -> LocalBoxFuture<'static, ()> {
            Box::pin(pending())
        }

        fn now_ns(&self) -> u64 {
            0
        }
    }

    /// Delivers its bytes in pieces of the given size.
    struct Pieces(Bytes, usize);

    impl Incoming for Pieces {
        fn read<'a>(&'a mut self, buffer: &'a mut BytesMut) -> LocalBoxFuture<'a, Result<()>> {
            let piece = self.0.split_to(self.1.min(self.0.len()));
            buffer.put_slice(&piece);
            let read = (!piece.is_empty()).then_some(());
            Box::pin(ready(read.ok_or_else(|| disconnected("the end"))))
        }
    }

    fn frames(bytes: Vec<u8>, piece: usize) -> Frames {
        let account = Arc::new(MemoryAccount::new(SHORT_BYTES_MAX));
        let stream = Box::new(Pieces(bytes.into(), piece));
        Frames::new(stream, Rc::new(Stopped), account)
    }

    fn next(frames: &mut Frames) -> Result<Bytes, SqlState> {
        let received = block_on(frames.receive());
        received.map(|own| own.body).map_err(|own| own.code())
    }

    #[test]
    fn messages_are_put_together_and_notices_are_left_out() {
        let all = [frame(b'd', b"one"), frame(b'N', b"x"), frame(b'c', b"")];
        let mut frames = frames(all.concat(), 1);
        assert_eq!(next(&mut frames), Ok(Bytes::from_static(b"one")));
        assert_eq!(next(&mut frames), Ok(Bytes::new()));
        assert_eq!(next(&mut frames), Err(SqlState::ConnectionFailure));
    }

    #[test]
    fn declared_lengths_are_checked() {
        for (head, code) in [
            (b"d\0\0\0\x03", SqlState::ProtocolViolation),
            (b"E\x01\0\0\0", SqlState::ProtocolViolation),
            (b"d\xff\xff\xff\xff", SqlState::ProgramLimitExceeded),
        ] {
            assert_eq!(next(&mut frames(head.to_vec(), 5)), Err(code));
        }
    }

    #[test]
    fn a_row_beyond_the_memory_fails_unless_it_is_skipped() {
        let all = [frame(b'd', &vec![0; 4 << 20]), frame(b'd', b"next")].concat();
        let mut applying = frames(all.clone(), 1 << 16);
        assert_eq!(next(&mut applying), Err(SqlState::OutOfMemory));
        let mut skipping = frames(all, 1 << 16);
        skipping.discards_long = true;
        assert_eq!(next(&mut skipping), Ok(Bytes::from_static(b"next")));
    }
}
