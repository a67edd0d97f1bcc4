//! Emits committed writes to the event plane (E1), with a watermark below which all are emitted.
//!
//! A commit is emitted after it was applied, hence after it was durable. When the ring
//! is full, batches are skipped until an overflow notice fits; they can be read from the log.
//! Nothing here waits, so a slow subscriber never slows a write.

mod assembly;
pub mod index;
pub mod log;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_bridge::event::{Emitted, EventBatch, LowMark};
use nodedb_bridge::wake::Wake;
use nodedb_types::CommitTs;

use crate::wal::Position;

/// Sends a core's committed changes to the event plane, through the core's event ring.
pub struct Emitter {
    ring: RefCell<rtrb::Producer<Emitted>>,
    wake: Arc<Wake>,
    low: Arc<LowMark>,
    /// The durable end of the log, for readers on other threads.
    log_end: Arc<AtomicU64>,
    /// The first commit that was left out and not spoken of yet.
    left_out: Cell<Option<CommitTs>>,
    /// Batches left out so far.
    left_to_log: Cell<u64>,
    /// Something was put into the ring since the last wake.
    rung: Cell<bool>,
}

impl Emitter {
    pub fn new(
        ring: rtrb::Producer<Emitted>,
        wake: Arc<Wake>,
        low: Arc<LowMark>,
        log_end: Arc<AtomicU64>,
    ) -> Emitter {
        Emitter {
            log_end,
            ring: RefCell::new(ring),
            wake,
            low,
            left_out: Cell::new(None),
            left_to_log: Cell::new(0),
            rung: Cell::new(false),
        }
    }

    /// Sends a commit's changes to the event plane. If the ring is full, records instead that they must be read from the
    /// WAL.
    pub fn emit(&self, batch: EventBatch) {
        let commit_ts = batch.commit_ts;
        if !self.report_overflow() || !self.push(Emitted::Batch(batch)) {
            self.leave_to_log(commit_ts);
        }
    }

    /// Records that a commit's changes were not sent through the event ring, so the event plane must read them from the
    /// WAL.
    pub fn leave_to_log(&self, commit_ts: CommitTs) {
        let first = self.left_out.get().map_or(commit_ts, |f| f.min(commit_ts));
        self.left_out.set(Some(first));
        self.left_to_log.set(self.left_to_log.get() + 1);
    }

    /// Tries to tell the event plane that some commits did not fit into the ring and must be read from the WAL. Returns
    /// true if nothing is left to report.
    pub fn report_overflow(&self) -> bool {
        let Some(from) = self.left_out.get() else {
            return true;
        };
        let said = self.push(Emitted::Overflow { from });
        if said {
            self.left_out.set(None);
        }
        said
    }

    /// The number of event batches so far that the core has not put into its event ring, for example because the ring was
    /// full. The event plane must read them from the WAL.
    pub fn left_to_log(&self) -> u64 {
        self.left_to_log.get()
    }

    /// Whether the event ring has overflowed, and now has room for the message that tells the event plane to read the
    /// missed commits from the WAL.
    ///
    /// The core checks this before it sleeps. If the ring is still full, the event plane wakes the core later.
    pub fn can_report_overflow(&self) -> bool {
        self.left_out.get().is_some() && self.ring.borrow().slots() > 0
    }

    fn push(&self, emitted: Emitted) -> bool {
        let pushed = self.ring.borrow_mut().push(emitted).is_ok();
        self.rung.set(self.rung.get() | pushed);
        pushed
    }

    /// Tells the event plane that this core has emitted all commits with timestamps below `low`, and that its WAL is
    /// durable up to `log_end`. `low` is published last, so once the event plane sees it, those commits can be read from
    /// the ring or the WAL.
    pub fn publish(&self, low: CommitTs, log_end: Position) {
        self.log_end.store(log_end.to_bits(), Ordering::SeqCst);
        // What was left out and not spoken of holds it down, or its absence would look final.
        let low = self.left_out.get().map_or(low, |from| low.min(from));
        if self.low.low.load(Ordering::Relaxed) != low.0 {
            self.low.low.store(low.0, Ordering::SeqCst);
            self.rung.set(true);
        }
    }

    /// Lowers this core's watermark to `now`, if it is higher. The event plane assumes that all commits below the watermark
    /// have been emitted, so a new commit must not fall below it. Call this before taking a commit timestamp, or before
    /// voting in a two-phase commit at `now`.
    pub fn hold_low(&self, now: CommitTs) {
        if self.low.low.load(Ordering::Relaxed) > now.0 {
            self.low.low.store(now.0, Ordering::SeqCst);
        }
    }

    /// Wakes the event plane (rings its doorbell) if this core has sent events or published progress since the last call.
    pub fn ring(&self) {
        if self.rung.take() {
            self.wake.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::{CoreId, Lsn, ShardId};

    use super::*;

    #[test]
    fn a_full_ring_leaves_out_and_says_so() {
        let (tx, mut rx) = rtrb::RingBuffer::new(2);
        let low = Arc::new(LowMark {
            core: CoreId(0),
            low: AtomicU64::new(0),
        });
        let log_end = Arc::new(AtomicU64::new(0));
        let emitter = Emitter::new(tx, Wake::new().unwrap(), low.clone(), log_end.clone());
        let batch = |ts| EventBatch {
            memory: Default::default(),
            shard: ShardId(1),
            lsn: Lsn(ts),
            part: 0,
            commit_ts: CommitTs(ts),
            events: Vec::new(),
        };
        for ts in 1..=5 {
            emitter.emit(batch(ts));
        }
        assert_eq!(emitter.left_to_log(), 3);
        assert!(matches!(rx.pop(), Ok(Emitted::Batch(b)) if b.commit_ts == CommitTs(1)));
        assert!(matches!(rx.pop(), Ok(Emitted::Batch(b)) if b.commit_ts == CommitTs(2)));
        assert!(emitter.report_overflow());
        emitter.emit(batch(6));
        assert!(matches!(
            rx.pop(),
            Ok(Emitted::Overflow { from: CommitTs(3) })
        ));
        assert!(matches!(rx.pop(), Ok(Emitted::Batch(b)) if b.commit_ts == CommitTs(6)));
        emitter.publish(CommitTs(9), Position::new(1, 4096));
        assert_eq!(log_end.load(Ordering::SeqCst), (1 << 32) | 4096);
        emitter.hold_low(CommitTs(7));
        assert_eq!(low.low.load(Ordering::SeqCst), 7);
        emitter.hold_low(CommitTs(8));
        assert_eq!(low.low.load(Ordering::SeqCst), 7);
    }
}
