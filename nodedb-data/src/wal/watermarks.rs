//! Watermarks that the cores share, so that none removes log that another may need.
//!
//! * No checkpoint begins before every core has recovered, because a start reads all shards' roots.
//! * Chains of older starts are removed when every core has checkpointed all its shards.
//! * A commit decision is kept until no core has the transaction open. Each core publishes its
//!   oldest transaction. A transaction counts from before its vote until its outcome is durable on
//!   that core.
//! * What streams, consumers and backups keep beyond that is decided by [`RetainedLog`].
//! * While a backup copies files, nothing is removed that it may need ([`Hold`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use nodedb_types::limits::SHARDS_MAX;
use nodedb_types::{CommitTs, CoreId, Lsn, ShardId, TxnId};

use crate::wal::retained::RetainedLog;
use crate::wal::synced::SharedSynced;

/// Tracks how far recovery, checkpoints, backups, consumers and open transactions have progressed. All cores share it,
/// so that none removes WAL that is still needed.
#[derive(Clone, Debug)]
pub struct LogWatermarks(Arc<Inner>);

#[derive(Debug, Default)]
struct RootHolds {
    count: AtomicU32,
    /// The highest sequence number that was ever held.
    newest: AtomicU64,
}

#[derive(Debug)]
struct Inner {
    recovered: AtomicU32,
    checkpointed: AtomicU32,
    retained: Arc<RetainedLog>,
    /// See [`LogWatermarks::branch_point`].
    inherited_lsns: Box<[AtomicU64]>,
    inherited_ts: AtomicU64,
    /// Backups under way that may need what any checkpoint names.
    extent_holds: AtomicU32,
    /// By shard: the backups that have chosen a checkpoint and have not copied it yet.
    root_holds: Box<[RootHolds]>,
    /// The oldest open transaction of each core: 0 before it is known, the maximum for none.
    open: Box<[AtomicU64]>,
    synced: Arc<SharedSynced>,
}

impl LogWatermarks {
    pub fn new(cores: u16) -> LogWatermarks {
        LogWatermarks(Arc::new(Inner {
            recovered: AtomicU32::new(0),
            checkpointed: AtomicU32::new(0),
            retained: Arc::new(RetainedLog::new(cores)),
            inherited_lsns: (0..SHARDS_MAX).map(|_| AtomicU64::new(0)).collect(),
            inherited_ts: AtomicU64::new(0),
            extent_holds: AtomicU32::new(0),
            root_holds: (0..SHARDS_MAX).map(|_| RootHolds::default()).collect(),
            open: (0..cores).map(|_| AtomicU64::new(0)).collect(),
            synced: Arc::default(),
        }))
    }

    /// How far the log and the checkpoints are durable.
    pub fn synced(&self) -> &Arc<SharedSynced> {
        &self.0.synced
    }

    /// The owner of the log that checkpoints have passed.
    pub fn retained(&self) -> &Arc<RetainedLog> {
        &self.0.retained
    }

    /// Records a shard's last record and the newest timestamp that its core knows, before this node adds any of its own.
    pub fn note_inherited(&self, shard: ShardId, lsn: Lsn, newest: CommitTs) {
        self.0.inherited_lsns[usize::from(shard.0)].store(lsn.0, Ordering::SeqCst);
        self.0.inherited_ts.fetch_max(newest.0, Ordering::SeqCst);
    }

    /// The LSN of each shard and the newest timestamp at the end of the replay, or at the promotion of a leader. A history
    /// of this node begins there (H1).
    pub fn branch_point(&self, shards: u16) -> (Vec<Lsn>, CommitTs) {
        assert!(self.all_recovered(), "every core has noted its shards");
        let lsns = self.0.inherited_lsns[..usize::from(shards)].iter();
        let newest = CommitTs(self.0.inherited_ts.load(Ordering::SeqCst));
        (
            lsns.map(|lsn| Lsn(lsn.load(Ordering::SeqCst))).collect(),
            newest,
        )
    }

    fn is_all(&self, count: &AtomicU32) -> bool {
        count.load(Ordering::Acquire) as usize == self.0.open.len()
    }

    /// Records that a core has finished its recovery. Each core calls it once.
    pub fn note_recovered(&self) {
        self.0.recovered.fetch_add(1, Ordering::AcqRel);
    }

    pub fn all_recovered(&self) -> bool {
        self.is_all(&self.0.recovered)
    }

    /// Records that one more core has checkpointed all its shards since the server started. Each core calls it once. When
    /// all cores have done so, recovery no longer needs the WAL of earlier server runs.
    pub fn note_checkpointed(&self) {
        self.0.checkpointed.fetch_add(1, Ordering::AcqRel);
    }

    pub fn all_checkpointed(&self) -> bool {
        self.is_all(&self.0.checkpointed)
    }

    /// Prevents the removal of any WAL until the returned guard is dropped.
    pub fn hold_log(&self) -> Hold {
        Hold::new(self, Held::Log)
    }

    /// Keeps the cores from overwriting the file ranges (extents) that a checkpoint refers to, so that a backup can copy
    /// them. The protection lasts until the returned guard is dropped.
    pub fn hold_extents(&self) -> Hold {
        Hold::new(self, Held::Extents)
    }

    /// Protects only the extents of a shard's checkpoint number `sequence`. The caller must have had a guard of
    /// [`LogWatermarks::hold_extents`] since before it read that root, and may drop it afterwards.
    pub fn hold_root(&self, shard: ShardId, sequence: u64) -> Hold {
        assert!(self.is_held(Held::Extents), "the root is still whole");
        let holds = &self.0.root_holds[usize::from(shard.0)];
        holds.newest.fetch_max(sequence, Ordering::SeqCst);
        Hold::new(self, Held::Root(shard))
    }

    /// Returns the highest sequence number of a shard's checkpoints that a backup may read, or `None` if none reads any.
    pub fn newest_held(&self, shard: ShardId) -> Option<u64> {
        // In this order, a backup that exchanges one guard for the other is not missed.
        if self.is_held(Held::Extents) {
            return Some(u64::MAX);
        }
        let holds = &self.0.root_holds[usize::from(shard.0)];
        self.is_held(Held::Root(shard))
            .then(|| holds.newest.load(Ordering::SeqCst))
    }

    fn holds(&self, held: Held) -> &AtomicU32 {
        match held {
            Held::Log => &self.0.retained.holds,
            Held::Extents => &self.0.extent_holds,
            Held::Root(shard) => &self.0.root_holds[usize::from(shard.0)].count,
        }
    }

    fn is_held(&self, held: Held) -> bool {
        self.holds(held).load(Ordering::SeqCst) > 0
    }

    /// Publishes the oldest transaction that is open on a core. `None` means that the core has none.
    pub fn publish_open(&self, core: CoreId, oldest: Option<TxnId>) {
        let place = &self.0.open[usize::from(core.0)];
        let value = oldest.map_or(u64::MAX, |txn| txn.0);
        if place.load(Ordering::Relaxed) != value {
            place.store(value, Ordering::SeqCst);
        }
    }

    /// Returns the oldest transaction that may be open on any core. All transactions with lower ids have ended.
    pub fn oldest_open(&self) -> TxnId {
        let all = self.0.open.iter().map(|o| o.load(Ordering::SeqCst));
        TxnId(all.min().unwrap_or(0))
    }
}

/// A guard that keeps all cores from removing or overwriting data that a backup needs, until it is dropped.
#[derive(Debug)]
pub struct Hold {
    watermarks: LogWatermarks,
    held: Held,
}

#[derive(Clone, Copy, Debug)]
enum Held {
    Log,
    Extents,
    Root(ShardId),
}

impl Hold {
    fn new(watermarks: &LogWatermarks, held: Held) -> Hold {
        watermarks.holds(held).fetch_add(1, Ordering::SeqCst);
        Hold {
            watermarks: watermarks.clone(),
            held,
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.watermarks
            .holds(self.held)
            .fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_has_said_nothing_holds_all_back() {
        let watermarks = LogWatermarks::new(2);
        watermarks.publish_open(CoreId(0), None);
        assert_eq!(watermarks.oldest_open(), TxnId(0));
        watermarks.publish_open(CoreId(1), Some(TxnId(7)));
        assert_eq!(watermarks.oldest_open(), TxnId(7));
        watermarks.publish_open(CoreId(1), None);
        assert_eq!(watermarks.oldest_open(), TxnId(u64::MAX));
        watermarks.note_recovered();
        assert!(!watermarks.all_recovered());
        watermarks.note_recovered();
        assert!(watermarks.all_recovered() && !watermarks.all_checkpointed());
    }
}
