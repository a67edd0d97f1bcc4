//! The configuration of a core.

use std::path::PathBuf;
use std::sync::Arc;

use nodedb_bridge::offload::Offload;
use nodedb_types::{CoreId, ShardId, threshold};

use crate::index::fault::IndexFault;
use crate::store::ids::IdSpace;

/// A quarter of a second at 100 ns a unit. As much again may be applied while a checkpoint is
/// written, and the two together are to be replayed within half a second.
const CHECKPOINT_UNITS: u64 = 2_500_000;
const COLUMNAR_INTERVAL_NS: u64 = 500_000_000;
/// What a start reads and checks in about a tenth of a second.
const CHECKPOINT_LOG_BYTES: u64 = 64 << 20;

/// Faults that a core has on purpose, so that the suites can show that they would notice them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// An update of a row is left out of its indexes.
    pub drop_index_updates: bool,
    /// Writes are answered when they are appended, and not when they are durable.
    pub acknowledge_early: bool,
    /// Replay passes over the outcomes of transactions.
    pub forget_outcomes: bool,
    /// A follower lets the Raft log release a decision before the outcome is in its WAL.
    pub release_decisions_early: bool,
    /// An update of a user's table cannot be applied.
    pub fail_updates: bool,
    /// A task of the core panics.
    pub panics_in: Option<PanicIn>,
    /// Indexes cannot apply an update of their columns. They can still be built.
    pub in_index: Option<IndexFault>,
}

/// Where a core panics on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicIn {
    /// The background task that applies, at the first rows.
    Apply,
    /// The request that prepares a transaction, once its write intents are placed.
    Prepare,
}

/// Same on all cores of a run, but for `core`.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub core: CoreId,
    /// Cores of this run.
    pub cores: u16,
    /// Shards of the data directory.
    pub shards: u16,
    /// Row ids of a collection in the data directory.
    pub space: IdSpace,
    /// The data directory; the log is in its folder `wal`.
    pub data_dir: PathBuf,
    /// Of the data directory's manifest: a log of another database is not read.
    pub database: u64,
    /// Number of this start, above that of every start before (`wal::next_epoch`).
    pub epoch: u32,
    /// Bytes of versions kept for old snapshots.
    pub history_bytes_max: usize,
    /// Units of applying after which the shards are checkpointed: what a start would replay.
    pub checkpoint_units: u64,
    /// Bytes of log after which they are.
    pub checkpoint_log_bytes: u64,
    /// Bytes of log that wait for the next backup at the most: `emit::retention`.
    pub backup_log_bytes: u64,
    /// Size limit of the buffer pool. Dirty pages may exceed it: `store::buffer_pool`.
    pub buffer_pool_bytes_max: usize,
    /// Bytes that indexes, sets of rows and locations may take: `core::memory`.
    pub fixed_bytes_max: usize,
    /// Bytes for those and for the buffer pool together.
    pub data_bytes_max: usize,
    /// Bytes of rows of a load that are logged together at the least.
    pub load_chunk_bytes_min: usize,
    /// Time between two looks for rows that can be stored column by column: `core::columnar`.
    pub columnar_interval_ns: u64,
    /// Test: reads of rows and index pages miss the buffer pool as often as possible.
    pub page_faults: bool,
    /// Test: the log's segments are as small as possible.
    pub small_segments: bool,
    /// Threads for expressions that are too long for a turn. Without them the core computes everything.
    pub offload: Option<Arc<Offload>>,
    /// Test: what the core does wrong.
    pub faults: Faults,
}

impl CoreConfig {
    /// The usual settings.
    pub fn new(core: CoreId, cores: u16, shards: u16, data_dir: PathBuf) -> CoreConfig {
        CoreConfig {
            core,
            cores,
            shards,
            data_dir,
            database: 0,
            epoch: 1,
            history_bytes_max: nodedb_types::limits::HISTORY_BYTES_MAX,
            checkpoint_units: CHECKPOINT_UNITS,
            checkpoint_log_bytes: CHECKPOINT_LOG_BYTES,
            backup_log_bytes: nodedb_types::limits::BACKUP_LOG_BYTES,
            buffer_pool_bytes_max: usize::MAX,
            space: IdSpace::default(),
            fixed_bytes_max: usize::MAX,
            data_bytes_max: usize::MAX,
            load_chunk_bytes_min: threshold(nodedb_types::limits::LOAD_CHUNK_BYTES_MIN, 64),
            columnar_interval_ns: threshold(COLUMNAR_INTERVAL_NS, 20_000_000),
            page_faults: false,
            small_segments: false,
            offload: None,
            faults: Faults::default(),
        }
    }

    /// The shards of this core, ascending.
    pub fn own_shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        (0..self.shards)
            .map(ShardId)
            .filter(|s| s.core(self.cores) == self.core)
    }
}
