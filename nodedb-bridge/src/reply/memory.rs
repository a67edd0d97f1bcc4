//! Limits the scans that a role has open on one core, and the rows that they have sent ahead of their readers (B2).
//!
//! A scan stays open while its client does not read, or while it is paused in a cursor.
//!
//! 1. A new scan borrows a fixed part of the core's [`ReplyMemory`]. It is refused if its role has used up its share.
//!    So a core has about [`SCANS_PER_CORE_MAX`] scans of ordinary roles at most.
//! 2. Each batch counts until the reader takes it. A scan that has begun never fails for lack of this memory.
//! 3. While a role uses a quarter of its share, its scans send only one batch ahead.

use std::sync::Arc;

use nodedb_types::Result;
use nodedb_types::limits::SCANS_PER_CORE_MAX;

use super::Frame;
use crate::budget::account::{Loan, MemoryPool, pool_exhausted};
use crate::budget::share::Claimant;

/// Scans that a role may open even if the batches of other roles have used up the memory.
const SCANS_ALWAYS_ALLOWED: usize = 16;

/// One core's memory budget for open scans, including the result batches that their readers have not taken yet. Clones
/// share the budget.
#[derive(Clone)]
pub struct ReplyMemory(Arc<MemoryPool>);

/// Tracks the memory of one open scan, including its unread batches. This memory counts against the role's fair share
/// on that core.
pub struct Meter {
    share: Arc<MemoryPool>,
    _scan: Loan,
}

impl ReplyMemory {
    pub fn new(bytes: usize) -> ReplyMemory {
        ReplyMemory(MemoryPool::new(bytes))
    }

    /// Reserves memory for a new scan, and returns a meter that tracks the scan's further use. `claimant` is the role that
    /// runs the scan. Fails with 53200 if that role has used up its fair share. Returns `None` for a superuser, whose scans
    /// are not limited.
    pub fn admit(&self, claimant: Claimant) -> Result<Option<Meter>> {
        if claimant == Claimant::Superuser {
            return Ok(None);
        }
        let share = self.0.share_of(claimant);
        let bytes = self.0.limit().div_ceil(SCANS_PER_CORE_MAX);
        if share.free() < bytes && share.used() >= SCANS_ALWAYS_ALLOWED * bytes {
            let hint = "Close cursors of this role, or read the results of its open queries.";
            return Err(pool_exhausted().with_hint(hint));
        }
        let _scan = share.lend(bytes);
        Ok(Some(Meter { share, _scan }))
    }
}

impl Meter {
    /// Charges the memory of a frame's rows to the role's share, if the frame is a batch.
    pub(super) fn count(&self, frame: &Frame) -> Option<Loan> {
        match frame {
            Frame::Batch(batch) => Some(self.share.lend(batch.get_array_memory_size())),
            _ => None,
        }
    }

    /// Whether the scan is throttled because its role uses too much reply memory. A throttled scan must wait for its reader
    /// before it sends a second batch.
    pub(super) fn is_throttled(&self) -> bool {
        self.share.used() > self.share.limit() / 4
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use nodedb_types::RoleId;

    use super::*;
    use crate::reply::open;
    use crate::wake::Wake;

    const BYTES: usize = 1 << 24;
    const EVE: Claimant = Claimant::Role(RoleId(100));
    const BOB: Claimant = Claimant::Role(RoleId(101));

    fn batch(bytes: usize) -> Frame {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![0; bytes / 8]));
        Frame::Batch(RecordBatch::try_from_iter([("a", column)]).expect("a batch"))
    }

    #[test]
    fn a_role_has_a_share_of_the_scans() {
        let memory = ReplyMemory::new(BYTES);
        let all = |claimant| Vec::from_iter(std::iter::from_fn(|| memory.admit(claimant).ok()));
        let (eve, bob) = (all(EVE), all(BOB));
        assert!(eve.len() <= SCANS_PER_CORE_MAX * 3 / 4 && bob.len() > SCANS_PER_CORE_MAX / 8);
        drop((eve, bob));
        assert_eq!(memory.0.used(), 0);
    }

    #[test]
    fn unread_batches_slow_a_scan_and_refuse_the_next() {
        let memory = ReplyMemory::new(BYTES);
        let meter = memory.admit(EVE).expect("the first");
        let (mut writer, mut reader) = open(8, 0, Wake::new().expect("a wake"), None);
        writer.meter(&mut reader, meter.expect("no superuser"));
        assert!(writer.try_send(batch(BYTES)).is_ok());
        let second = writer.try_send(batch(8)).expect_err("one batch ahead");
        assert!(!writer.has_credit());
        assert!(memory.admit(EVE).is_err());
        assert!(memory.admit(BOB).is_ok() && memory.admit(Claimant::Superuser).is_ok());
        assert!(reader.take().is_some() && writer.has_credit());
        assert!(writer.try_send(second).is_ok() && memory.admit(EVE).is_ok());
        drop((writer, reader));
        assert_eq!(memory.0.used(), 0);
    }
}
