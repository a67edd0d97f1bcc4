//! A limit for the large messages that all connections hold together (law P5).
//!
//! A client can leave a message half sent or an answer unread for as long as it likes. That memory does not come from
//! the statements' pool, so such a client can only make other large messages fail, and each role has its share (B2).

use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::share::{Claimant, allowance};
use nodedb_executor::ByteLedger;
use nodedb_types::limits::{MESSAGE_BYTES_MAX, VALUE_BYTES_MAX};
use nodedb_types::{Failure, Result, SqlState};

/// The size in bytes up to which a buffer does not count against the memory limit for large buffers.
pub const UNCOUNTED_BYTES_MAX: usize = 256 << 10;

/// A handle to a node's memory budget for large connection buffers. Each handle charges its reservations to one claimant,
/// such as a role, which has its own share of the budget.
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
    /// Creates a budget of `limit` bytes. The limit is raised, if needed, to the maximum size of a value.
    pub fn new(limit: usize) -> Arc<Buffers> {
        Arc::new(Buffers {
            used: Arc::default(),
            claimant: Claimant::Superuser,
            limit: limit.max(VALUE_BYTES_MAX),
        })
    }

    /// Returns a handle to the same budget that charges `claimant`, a client that has logged in.
    pub fn of(&self, claimant: Claimant) -> Arc<Buffers> {
        Arc::new(Buffers {
            used: self.used.clone(),
            claimant,
            limit: self.limit,
        })
    }

    /// Reserves memory for a buffer. Returns `None` if the buffer is too small to count. Fails with 53200 at the limit,
    /// unless this is the only large buffer.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Result<Option<Reservation>> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(None);
        }
        self.take(bytes, usize::MAX).map(Some)
    }

    /// `alone_bytes_max`: the size up to which the node's only large buffer may exceed the limit.
    fn take(self: &Arc<Self>, bytes: usize, alone_bytes_max: usize) -> Result<Reservation> {
        // An oversized buffer counts as the whole share of its role, so the other roles keep theirs.
        let bytes = match bytes <= alone_bytes_max {
            true => bytes.min(allowance(self.claimant, self.limit, 0, 0)),
            false => bytes,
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

    /// Creates a reservation for memory that has no size limit of its own, such as a decoded request. Normally, a buffer
    /// may exceed the budget if it is the only large one. For this reservation, that exception applies only up to the
    /// maximum size of a message.
    pub fn bounded(buffers: &Arc<Buffers>) -> Counted {
        Counted {
            alone_bytes_max: MESSAGE_BYTES_MAX,
            ..Counted::new(buffers)
        }
    }

    /// Divides by `count` the size up to which this buffer is not charged to the memory budget. Use it for a connection
    /// that holds `count` buffers at once.
    pub fn divide_uncounted(&mut self, count: usize) {
        self.uncounted_bytes_max = UNCOUNTED_BYTES_MAX / count;
    }

    /// Changes the size of the reservation to `bytes`. Fails like [`Buffers::reserve`].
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
