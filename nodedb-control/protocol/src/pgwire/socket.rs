//! A client's socket with its two buffers.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use nodedb_control::session::notices::Notices;
use nodedb_types::limits::MESSAGE_BYTES_MAX;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Failure, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{self, Frame, Opening};
use super::reply::{self, Severity};
use crate::buffers::{Buffers, UNCOUNTED_BYTES_MAX};
use crate::stream::Stream;

/// The number of bytes of output that are buffered before they are sent.
pub const OUT_BYTES: usize = 64 << 10;

/// Input that may wait while a statement runs, bytes: enough to see a pipeline's next messages and
/// that the client has gone.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// Why a connection ends.
#[derive(Debug)]
pub enum End {
    /// The client went away.
    Gone,
    /// The connection cannot continue, for example after a framing error. The failure is sent to the client.
    Broken(Failure),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Gone
    }
}

pub struct Socket {
    pub(super) stream: Stream,
    input: BytesMut,
    /// Bytes that are read at once: as many as the client's largest message had, within bounds.
    room: usize,
    pub out: BytesMut,
    /// The memory budget to which the input and output buffers are charged while the socket waits for its client.
    pub(super) buffers: Arc<Buffers>,
    /// The session's pending notices, once the connection has a session.
    pub notices: Rc<Notices>,
    /// The session's client encoding, as it was when the current message or statement began.
    pub encoding: Encoding,
}

const ROOM_BYTES_MIN: usize = 8 << 10;

impl Socket {
    pub fn new(stream: Stream, buffers: Arc<Buffers>) -> Socket {
        Socket {
            stream,
            input: BytesMut::with_capacity(ROOM_BYTES_MIN),
            room: ROOM_BYTES_MIN,
            out: BytesMut::with_capacity(8 << 10),
            buffers,
            notices: Rc::default(),
            encoding: Encoding::default(),
        }
    }

    /// Returns the connection, with the input that is not handled yet. The output must be flushed.
    pub(super) fn into_stream(mut self) -> Stream {
        self.stream.unread(self.input.freeze());
        self.stream
    }

    /// Writes an ErrorResponse message to the output buffer. If the error points at a position in the SQL text, `offset` is
    /// added to that position.
    pub fn put_error(&mut self, failure: &Failure, offset: u32) {
        reply::failure(
            &mut self.out,
            Severity::Error,
            failure,
            offset,
            self.encoding,
        );
    }

    /// Moves the session's notices to the output buffer.
    pub fn put_notices(&mut self) {
        if self.notices.is_empty() {
            return;
        }
        for notice in self.notices.take() {
            let severity = Severity::Notice(notice.level);
            reply::failure(&mut self.out, severity, &notice.report, 0, self.encoding);
        }
    }

    /// Sends what is in the output buffer.
    pub async fn flush(&mut self) -> Result<(), End> {
        let is_large = self.out.len() > UNCOUNTED_BYTES_MAX;
        let _counted = self.buffers.reserve(self.out.len()).map_err(|failure| {
            // The buffer holds whole messages, so the error can take their place.
            self.out = BytesMut::new();
            End::Broken(failure)
        })?;
        while !self.out.is_empty() {
            match self.stream.write(&self.out).await? {
                0 => return Err(End::Gone),
                // An emptied buffer keeps its room; one that is cut from the front loses it.
                n if n == self.out.len() => self.out.clear(),
                n => self.out.advance(n),
            }
        }
        // TLS may hold some of it until the socket has room.
        self.stream.flush().await?;
        // A buffer that grew for one large row does not stay large.
        if is_large || self.out.capacity() > 4 * OUT_BYTES {
            self.out = BytesMut::with_capacity(8 << 10);
        }
        Ok(())
    }

    /// Sends what is in the output buffer and ends the connection.
    pub async fn close(&mut self) -> Result<(), End> {
        self.flush().await?;
        Ok(self.stream.shutdown().await?)
    }

    /// Sends the buffered output to the client if it has reached 64 KiB ([`OUT_BYTES`]). Otherwise does nothing.
    pub async fn flush_if_full(&mut self) -> Result<(), End> {
        if self.out.len() >= OUT_BYTES {
            self.flush().await
        } else {
            Ok(())
        }
    }

    async fn fill(&mut self) -> Result<(), End> {
        let _counted = self
            .buffers
            .reserve(self.input.len())
            .map_err(End::Broken)?;
        let free = self.input.capacity() - self.input.len();
        if free < 4 << 10 || (self.input.is_empty() && free < self.room) {
            // Doubles while a large message arrives, bounded by the limit on a message.
            let more = self.input.len().clamp(self.room, MESSAGE_BYTES_MAX);
            self.input.reserve(more);
        }
        match self.stream.read_buf(&mut self.input).await? {
            0 => Err(End::Gone),
            _ => Ok(()),
        }
    }

    /// Reads the first message of a pgwire connection. Also returns the raw bytes received from that message onwards, which
    /// a follower needs in order to relay them to the leader. It does not flush the output before it waits.
    pub async fn opening(&mut self) -> Result<(Opening, Bytes), End> {
        loop {
            let bytes = Bytes::copy_from_slice(&self.input);
            if let Some(opening) = frame::opening(&mut self.input).map_err(End::Broken)? {
                return Ok((opening, bytes));
            }
            self.fill().await?;
        }
    }

    /// Flushes the output, then reads the next SASL response of a client that has not authenticated yet.
    pub async fn proof(&mut self) -> Result<Bytes, End> {
        self.flush().await?;
        loop {
            if let Some(proof) = frame::proof(&mut self.input).map_err(End::Broken)? {
                return Ok(proof);
            }
            self.fill().await?;
        }
    }

    /// Whether the input buffer holds bytes from the client that have not been read as a message yet.
    pub fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Reads the next message. The output is flushed before it waits for input.
    pub async fn frame(&mut self) -> Result<Frame, End> {
        // The input may hold many more messages, and each can have a large answer.
        self.flush_if_full().await?;
        loop {
            let held = self.input.len();
            if let Some(frame) = frame::frame(&mut self.input).map_err(End::Broken)? {
                // With a little for the messages that follow it.
                let message = held - self.input.len() + (1 << 10);
                if message > self.room {
                    self.room = message.next_power_of_two().min(READ_AHEAD_BYTES);
                }
                // What follows a large message must not keep its memory.
                if message > UNCOUNTED_BYTES_MAX && self.input.len() <= UNCOUNTED_BYTES_MAX {
                    self.input = BytesMut::from(&self.input[..]);
                }
                return Ok(frame);
            }
            self.flush().await?;
            self.fill().await?;
        }
    }

    /// Returns the next message if it has arrived. It neither waits nor sends the output.
    pub fn ready_frame(&mut self) -> Result<Option<Frame>, End> {
        loop {
            if let Some(frame) = frame::frame(&mut self.input).map_err(End::Broken)? {
                return Ok(Some(frame));
            }
            match futures::FutureExt::now_or_never(self.fill()) {
                Some(filled) => filled?,
                None => return Ok(None),
            }
        }
    }

    /// Completes when the client disconnects. Await it alongside a running statement. Input that arrives meanwhile is
    /// buffered, up to a limit.
    pub async fn gone(&mut self) {
        loop {
            if self.input.len() >= READ_AHEAD_BYTES {
                return std::future::pending().await;
            }
            if self.fill().await.is_err() {
                return;
            }
        }
    }
}
