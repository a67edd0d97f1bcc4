//! A limit for the large messages that all connections hold together (law P5).
//!
//! A client can leave a message half sent or an answer unread for as long as it likes. That memory does not come from
//! the statements' pool, so such a client can only make other large messages fail, and each role has its share (B2).

use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::budget::share::{Claimant, Holdings};
use nodedb_executor::ByteLedger;
use nodedb_types::limits::{MESSAGE_BYTES_MAX, VALUE_BYTES_MAX};
use nodedb_types::{Failure, Result, SqlState};

/// The size in bytes up to which a client connection's buffer does not count against the memory budget for messages.
pub const UNCOUNTED_BYTES_MAX: usize = 256 << 10;

/// A handle to the node's memory budget for large connection buffers. The budget is divided into shares, for
/// example by role. Each handle draws on one share.
pub struct Buffers {
    used: Arc<ByteLedger>,
    claimant: Claimant,
    limit: usize,
}

/// The bytes that one buffer has reserved in the memory budget. They are released when this is dropped.
pub struct Reservation {
    buffers: Arc<Buffers>,
    bytes: usize,
}

impl Buffers {
    /// Creates a memory budget of `limit` bytes for large connection buffers. A limit below the maximum size of one SQL
    /// value is raised to that size.
    pub fn new(limit: usize) -> Arc<Buffers> {
        Arc::new(Buffers {
            used: Arc::default(),
            claimant: Claimant::Superuser,
            limit: limit.max(VALUE_BYTES_MAX),
        })
    }

    /// Returns another handle to this memory budget. Its reservations count against the share of `claimant`, a client that
    /// has logged in.
    pub fn of(&self, claimant: Claimant) -> Arc<Buffers> {
        Arc::new(Buffers {
            used: self.used.clone(),
            claimant,
            limit: self.limit,
        })
    }

    /// Reserves `bytes` of the memory budget for a connection's buffer. Returns `None` for up to 256 KiB, which needs no
    /// reservation. Fails with 53200 if the budget has no room, except that a buffer may exceed it when no other is
    /// reserved.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Option<Reservation>> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        self.take(bytes, usize::MAX).map(Some)
    }

    /// `alone_bytes_max`: the size up to which the node's only large buffer may exceed the limit.
    fn take(self: &Arc<Self>, bytes: usize, alone_bytes_max: usize) -> Result<Reservation> {
        // An oversized buffer counts as the whole share of its role, so the other roles keep theirs.
        let bytes = if bytes <= alone_bytes_max {
            bytes.min(Holdings::default().room(self.claimant, self.limit))
        } else {
            bytes
        };
        if self
            .used
            .take(self.claimant, bytes, |_| self.limit)
            .is_none()
        {
            return Err(Failure::new(SqlState::OutOfMemory, "out of memory")
                .with_detail("The memory for large client messages is exhausted.")
                .with_hint("Try again later, or start the server with more --memory."));
        }
        let buffers = self.clone();
        Ok(Reservation { buffers, bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.buffers.used.release(self.buffers.claimant, self.bytes);
    }
}

/// A resizable reservation in the memory budget, for a buffer whose size changes.
pub struct Counted {
    buffers: Arc<Buffers>,
    reservation: Option<Reservation>,
    uncounted_bytes_max: usize,
    alone_bytes_max: usize,
}

impl Counted {
    pub fn new(buffers: &Arc<Buffers>) -> Counted {
        Counted {
            buffers: buffers.clone(),
            reservation: None,
            uncounted_bytes_max: UNCOUNTED_BYTES_MAX,
            alone_bytes_max: usize::MAX,
        }
    }

    /// Creates an empty memory reservation that has a hard limit, for data that could grow without end, such as a decoded
    /// request. An ordinary reservation may exceed the memory budget while it is the only large one. This one may do so
    /// only up to the maximum message size.
    pub fn bounded(buffers: &Arc<Buffers>) -> Counted {
        Counted {
            alone_bytes_max: MESSAGE_BYTES_MAX,
            ..Counted::new(buffers)
        }
    }

    /// Lowers the size up to which this buffer is exempt from the memory budget, to 1/`count` of the usual size. Use it
    /// when one connection holds `count` buffers, so that together they get only one exemption.
    pub fn divide_uncounted(&mut self, count: usize) {
        self.uncounted_bytes_max = UNCOUNTED_BYTES_MAX / count;
    }

    /// Reserves `bytes` of the memory budget for the buffer, in place of its previous reservation. Fails if the budget has
    /// no room; see [`Buffers::reserve`].
    pub fn resize(&mut self, bytes: usize) -> Result<()> {
        self.reservation = None;
        if bytes > self.uncounted_bytes_max {
            self.reservation = Some(self.buffers.take(bytes, self.alone_bytes_max)?);
        }
        Ok(())
    }

    /// Transfers the reservation to `buffer`. The memory stays reserved until the last clone of the returned `Bytes` is
    /// dropped.
    pub fn attach(&mut self, buffer: Vec<u8>) -> Bytes {
        struct Owner {
            buffer: Vec<u8>,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.buffer
            }
        }
        match self.reservation.take() {
            Some(_reservation) => Bytes::from_owner(Owner {
                buffer,
                _reservation,
            }),
            None => buffer.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_buffer_leaves_room_for_others() {
        let buffers = Buffers::new(0);
        let eve = buffers.of(Claimant::Role(nodedb_types::RoleId(100)));
        let _held = eve
            .reserve(2 * VALUE_BYTES_MAX)
            .expect("it is the only one");
        assert!(eve.reserve(UNCOUNTED_BYTES_MAX + 1).is_err());
        assert!(buffers.reserve(VALUE_BYTES_MAX / 8).is_ok());
    }

    #[test]
    fn only_large_buffers_are_limited() {
        let buffers = Buffers::new(0);
        let first = buffers
            .reserve(2 * VALUE_BYTES_MAX)
            .expect("it is the only one");
        assert!(buffers.reserve(UNCOUNTED_BYTES_MAX + 1).is_err());
        assert!(buffers.reserve(UNCOUNTED_BYTES_MAX).is_ok());
        drop(first);
        let _half = buffers.reserve(VALUE_BYTES_MAX / 2).expect("there is room");
        assert!(buffers.reserve(VALUE_BYTES_MAX / 2).is_ok());
    }
}
