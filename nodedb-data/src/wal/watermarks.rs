//! Watermarks that the cores share, so that none removes log that another may need.
//!
//! * No checkpoint begins before every core has recovered, because a start reads all shards' roots.
//! * Chains of older starts are removed when every core has checkpointed all its shards.
//! * A commit decision is kept until no core has the transaction open. Each core publishes its
//!   oldest transaction. A transaction counts from before its vote until its outcome is durable on
//!   that core.
//! * Log that the last backup has not copied is kept for the next one, up to a limit. So is log that a consumer has not read.
//! * While a backup copies files, nothing is removed that it may need ([`Hold`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use nodedb_types::limits::SHARDS_MAX;
use nodedb_types::{CoreId, ShardId, TxnId};

use crate::wal::synced::SharedSynced;
use crate::wal::{ChainId, Position};

/// What the last backup has copied of the logs.
#[derive(Debug)]
struct BackedUp {
    /// By chain of earlier starts, as it was when this start began; empty without a backup.
    older: BTreeMap<ChainId, Position>,
    /// There was a backup, in this start or before.
    is_there: AtomicBool,
    /// There was one in this start: it has all of the earlier ones.
    is_new: AtomicBool,
    /// By core: its end in the chain of this start.
    ends: Box<[AtomicU64]>,
}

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
    older_gone: AtomicBool,
    /// Backups under way that still need what there is of the logs.
    log_holds: AtomicU32,
    /// Backups under way that may need what any checkpoint names.
    extent_holds: AtomicU32,
    /// By shard: the backups that have chosen a checkpoint and have not copied it yet.
    root_holds: Box<[RootHolds]>,
    backed_up: BackedUp,
    /// See [`LogWatermarks::consumers_from`].
    consumers_from: Arc<AtomicU64>,
    /// The oldest open transaction of each core: 0 before it is known, the maximum for none.
    open: Box<[AtomicU64]>,
    synced: Arc<SharedSynced>,
}

impl LogWatermarks {
    pub fn new(cores: u16) -> LogWatermarks {
        LogWatermarks::after_backup(cores, BTreeMap::new())
    }

    /// Creates the WAL watermarks for a node that already has a backup.
    ///
    /// `older` says how far the last backup has copied each WAL chain from earlier server runs.
    pub fn after_backup(cores: u16, older: BTreeMap<ChainId, Position>) -> LogWatermarks {
        LogWatermarks(Arc::new(Inner {
            backed_up: BackedUp {
                is_there: AtomicBool::new(!older.is_empty()),
                older,
                is_new: AtomicBool::new(false),
                ends: (0..cores).map(|_| AtomicU64::new(0)).collect(),
            },
            consumers_from: Arc::new(AtomicU64::new(u64::MAX)),
            recovered: AtomicU32::new(0),
            checkpointed: AtomicU32::new(0),
            older_gone: AtomicBool::new(false),
            log_holds: AtomicU32::new(0),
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

    /// The WAL position of the slowest event consumer, which the control plane keeps up to date. The position counts the
    /// bytes that all cores together have logged. It is 0 if the consumer is still reading WAL from before this server
    /// start, and `u64::MAX` if there is no consumer.
    pub fn consumers_from(&self) -> &Arc<AtomicU64> {
        &self.0.consumers_from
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

    /// Records that the WAL files from earlier runs of the server have been removed.
    pub fn note_older_gone(&self) {
        self.0.older_gone.store(true, Ordering::Release);
    }

    pub fn is_older_gone(&self) -> bool {
        self.0.older_gone.load(Ordering::Acquire)
    }

    /// Records how much WAL a backup has copied, so that it need not be kept for the next backup. `ends` has the position
    /// reached in each core's current WAL. The WAL of earlier server runs counts as fully copied.
    pub fn note_backed_up(&self, ends: &BTreeMap<ChainId, Position>) {
        let backed_up = &self.0.backed_up;
        for (chain, end) in ends {
            backed_up.ends[usize::from(chain.core.0)].store(end.to_bits(), Ordering::SeqCst);
        }
        backed_up.is_new.store(true, Ordering::SeqCst);
        backed_up.is_there.store(true, Ordering::SeqCst);
    }

    /// Returns how far the last backup has copied the WAL that `core` has written since the server started. `None` if there
    /// is no backup.
    pub fn backed_up(&self, core: CoreId) -> Option<Position> {
        let backed_up = &self.0.backed_up;
        let end = backed_up.ends[usize::from(core.0)].load(Ordering::SeqCst);
        let is_there = backed_up.is_there.load(Ordering::SeqCst);
        is_there.then_some(Position::from_bits(end))
    }

    /// Returns how far the last backup has copied `chain`, the WAL that one core wrote in an earlier server run. Returns
    /// `None` if none of it must be kept for the next backup.
    pub fn backed_up_of_older(&self, chain: ChainId) -> Option<Position> {
        let backed_up = &self.0.backed_up;
        let last = backed_up.older.keys().next_back()?.epoch;
        if backed_up.is_new.load(Ordering::SeqCst) || chain.epoch < last {
            return None;
        }
        let end = backed_up.older.get(&chain).copied();
        Some(end.unwrap_or(Position::START))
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
            Held::Log => &self.0.log_holds,
            Held::Extents => &self.0.extent_holds,
            Held::Root(shard) => &self.0.root_holds[usize::from(shard.0)].count,
        }
    }

    fn is_held(&self, held: Held) -> bool {
        self.holds(held).load(Ordering::SeqCst) > 0
    }

    pub fn is_log_held(&self) -> bool {
        self.is_held(Held::Log)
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

    #[test]
    fn a_backup_frees_the_log_that_it_has() {
        let chain = |epoch, core| ChainId {
            epoch,
            core: CoreId(core),
        };
        let at = |segment| Position::new(segment, 4096);
        assert_eq!(LogWatermarks::new(2).backed_up(CoreId(1)), None);
        assert_eq!(LogWatermarks::new(2).backed_up_of_older(chain(1, 0)), None);
        let older = [(chain(3, 0), at(5)), (chain(3, 1), at(6))];
        let watermarks = LogWatermarks::after_backup(2, older.into());
        assert_eq!(watermarks.backed_up(CoreId(1)), Some(Position::START));
        let of_older = |epoch, core| watermarks.backed_up_of_older(chain(epoch, core));
        assert_eq!([of_older(2, 1), of_older(3, 1)], [None, Some(at(6))]);
        assert_eq!(of_older(4, 1), Some(Position::START));
        watermarks.note_backed_up(&[(chain(5, 1), at(7))].into());
        assert_eq!(watermarks.backed_up(CoreId(1)), Some(at(7)));
        assert_eq!(of_older(4, 1), None);
    }
}
