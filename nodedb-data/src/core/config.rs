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

/// Faults that can be injected into a core, to prove that the test suites would detect them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Updates of rows are not applied to the indexes.
    pub drop_index_updates: bool,
    /// Writes are acknowledged when they are appended to the WAL, before they are durable.
    pub acknowledge_early: bool,
    /// WAL replay skips the outcome records of transactions.
    pub forget_outcomes: bool,
    /// A follower lets Raft discard a two-phase commit decision too early: before the follower has written the
    /// transaction's outcome to its own WAL.
    pub release_decisions_early: bool,
    /// Applying an update to a user table fails.
    pub fail_updates: bool,
    /// Makes a task of the core panic at the given place.
    pub panics_in: Option<PanicIn>,
    /// Makes an index fail when it applies an update to an indexed column. Building the index still succeeds.
    pub in_index: Option<IndexFault>,
}

/// The place where a test makes a core panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicIn {
    /// The background task that applies commits panics the first time that it applies rows.
    Apply,
    /// The request that prepares a transaction panics after it has placed the write intents.
    Prepare,
}

/// The configuration of a core. All cores of a running node have the same values, except for `core`.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    pub core: CoreId,
    /// The number of cores that the node was started with.
    pub cores: u16,
    /// The number of shards in the data directory.
    pub shards: u16,
    /// How each collection's row ids are divided among the shards of this data directory.
    pub space: IdSpace,
    /// The data directory; the log is in its folder `wal`.
    pub data_dir: PathBuf,
    /// The database id from the data directory's manifest. A WAL with another id is not read.
    pub database: u64,
    /// A counter that identifies the current start of the server. It increases with every start (`wal::next_epoch`).
    pub epoch: u32,
    /// The maximum size in bytes of the row versions that are kept for old snapshots.
    pub history_bytes_max: usize,
    /// The shards are checkpointed after this much work has been spent on applying commits, in pace units (estimated CPU
    /// work). This bounds the replay work of recovery.
    pub checkpoint_units: u64,
    /// The shards are checkpointed after this many bytes of WAL.
    pub checkpoint_log_bytes: u64,
    /// The maximum size in bytes of the WAL that is retained for the next backup. See `core::retention`.
    pub backup_log_bytes: u64,
    /// The size limit of the buffer pool in bytes. Dirty pages may push the pool above it; see `store::buffer_pool`.
    pub buffer_pool_bytes_max: usize,
    /// The limit in bytes for memory that cannot be evicted: indexes, sets of rows and row locations. See `core::memory`.
    pub fixed_bytes_max: usize,
    /// The combined limit for the buffer pool and the memory that cannot be evicted, in bytes.
    pub data_bytes_max: usize,
    /// The minimum size in bytes of one chunk of a bulk load. The rows of a chunk are written to the WAL together.
    pub load_chunk_bytes_min: usize,
    /// The interval between checks for rows to convert to columnar storage, in nanoseconds. See `core::columnar`.
    pub columnar_interval_ns: u64,
    /// For tests: makes reads of rows and index pages miss the buffer pool as often as possible.
    pub page_faults: bool,
    /// For tests: makes the log's segments as small as possible.
    pub small_segments: bool,
    /// The threads that evaluate expressions too expensive for one turn of the core. If `None`, the core evaluates
    /// everything itself.
    pub offload: Option<Arc<Offload>>,
    /// For tests: the faults that are injected into the core.
    pub faults: Faults,
}

impl CoreConfig {
    /// Creates a configuration with the default settings.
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
