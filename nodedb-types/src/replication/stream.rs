//! What a publisher and a subscriber send each other in `CopyData` messages after `START_REPLICATION`.
//!
//! | first byte | sender | then |
//! |---|---|---|
//! | `w` | publisher | start (8), end of the log (8), time (8), the plugin's message |
//! | `k` | publisher | end of the log (8), time (8), whether to reply at once (1) |
//! | `r` | subscriber | written (8), flushed (8), applied (8), time (8), whether to reply at once (1) |
//! | `h` | subscriber | feedback of a hot standby, which has no meaning for logical replication |

use bytes::{BufMut, Bytes};

use super::{PgLsn, Reader, malformed};
use crate::Result;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromPublisher {
    /// `XLogData`: one message of the output plugin.
    Data {
        start: PgLsn,
        end: PgLsn,
        sent_us: i64,
        payload: Bytes,
    },
    /// All commits that end at or before `end` have been sent.
    Keepalive {
        end: PgLsn,
        sent_us: i64,
        wants_reply: bool,
    },
}

impl FromPublisher {
    /// Appends the contents of a `CopyData` message.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            FromPublisher::Data {
                start,
                end,
                sent_us,
                payload,
            } => {
                out.put_u8(b'w');
                out.put_u64(start.0);
                out.put_u64(end.0);
                out.put_i64(*sent_us);
                out.put_slice(payload);
            }
            FromPublisher::Keepalive {
                end,
                sent_us,
                wants_reply,
            } => {
                out.put_u8(b'k');
                out.put_u64(end.0);
                out.put_i64(*sent_us);
                out.put_u8(u8::from(*wants_reply));
            }
        }
    }

    pub fn decode(bytes: Bytes) -> Result<FromPublisher> {
        let mut reader = Reader(bytes);
        match reader.u8()? {
            b'w' => Ok(FromPublisher::Data {
                start: reader.lsn()?,
                end: reader.lsn()?,
                sent_us: reader.i64()?,
                payload: reader.0,
            }),
            b'k' => Ok(FromPublisher::Keepalive {
                end: reader.lsn()?,
                sent_us: reader.i64()?,
                wants_reply: reader.u8()? != 0,
            }),
            kind => Err(malformed(format_args!("unknown kind {kind}"))),
        }
    }
}

/// A standby status update. The publisher may free its log up to `flushed`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct StatusUpdate {
    pub written: PgLsn,
    pub flushed: PgLsn,
    pub applied: PgLsn,
    pub sent_us: i64,
    pub wants_reply: bool,
}

impl StatusUpdate {
    /// Appends the contents of a `CopyData` message.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(b'r');
        for lsn in [self.written, self.flushed, self.applied] {
            out.put_u64(lsn.0);
        }
        out.put_i64(self.sent_us);
        out.put_u8(u8::from(self.wants_reply));
    }

    /// Returns `None` for the feedback of a hot standby.
    pub fn decode(bytes: Bytes) -> Result<Option<StatusUpdate>> {
        let mut reader = Reader(bytes);
        match reader.u8()? {
            b'r' => Ok(Some(StatusUpdate {
                written: reader.lsn()?,
                flushed: reader.lsn()?,
                applied: reader.lsn()?,
                sent_us: reader.i64()?,
                wants_reply: reader.u8()? != 0,
            })),
            b'h' => Ok(None),
            kind => Err(malformed(format_args!("unknown kind {kind}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_read_as_they_are_written() {
        let data = FromPublisher::Data {
            start: PgLsn(1),
            end: PgLsn(2),
            sent_us: -3,
            payload: Bytes::from_static(b"B"),
        };
        let keepalive = FromPublisher::Keepalive {
            end: PgLsn(u64::MAX),
            sent_us: 4,
            wants_reply: true,
        };
        for message in [data, keepalive] {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(FromPublisher::decode(bytes.into()), Ok(message));
        }
        let (mut bytes, mut update) = (Vec::new(), StatusUpdate::default());
        update.flushed = PgLsn(7);
        update.encode(&mut bytes);
        assert_eq!(bytes.len(), 34);
        assert_eq!(StatusUpdate::decode(bytes.into()), Ok(Some(update)));
    }
}
