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
    /// For tests: makes the core skip updating the indexes when a row is updated.
    pub drop_index_updates: bool,
    /// For tests: makes the core acknowledge a write as soon as it is appended to the WAL, before it is durable.
    pub acknowledge_early: bool,
    /// For tests: makes WAL replay skip the records that say whether a prepared transaction has committed or aborted.
    pub forget_outcomes: bool,
    /// For tests: injects a bug into a cluster follower. The follower lets Raft discard the decision of a two-phase commit
    /// before it has written the transaction's outcome to its own WAL.
    pub release_decisions_early: bool,
    /// For tests: makes the core fail whenever it applies a row update to a user table.
    pub fail_updates: bool,
    /// For tests: makes a start read no evictable page, as if the data were much larger than the memory.
    pub no_preload: bool,
    /// For tests: makes some commits slow, and lets later ones overtake them at once. No result may change.
    pub slow_commits: bool,
    /// For tests: makes the core panic. The value selects where the panic happens.
    pub panics_in: Option<PanicIn>,
    /// For tests: makes an index fail when an indexed column of a row is updated. Building the index is not affected.
    pub in_index: Option<IndexFault>,
}

/// The place where a test makes a core panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicIn {
    /// The background task that applies commits panics the first time that it applies rows.
    Apply,
    /// The core panics in the prepare phase of a two-phase commit, after it has recorded the transaction's write intents.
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
    /// The id of this data directory, from its `manifest` file. It is not the id of a SQL database. WAL files that carry
    /// another id are not read.
    pub database: u64,
    /// The server's startup counter, which increases with every restart (`wal::next_epoch`).
    pub epoch: u32,
    /// The limit on the total size of the old row versions that this core keeps for MVCC snapshots, in bytes. Above it, old
    /// versions are freed even if a snapshot still needs them.
    pub history_bytes_max: usize,
    /// The core starts a checkpoint when it has spent this much work on applying commits since the last one. This limits
    /// how long recovery takes. The work is counted in pace units, an estimate of CPU time.
    pub checkpoint_units: u64,
    /// The core checkpoints its shards at the latest when it has written this many bytes of WAL since the last checkpoint.
    pub checkpoint_log_bytes: u64,
    /// The maximum amount of WAL, in bytes, that the core keeps because no backup has copied it yet. Beyond this limit the
    /// WAL is deleted anyway, and the next backup must be a full one.
    pub backup_log_bytes: u64,
    /// The size limit of the buffer pool in bytes. Dirty pages may push the pool above it; see `store::buffer_pool`.
    pub buffer_pool_bytes_max: usize,
    /// The core's limit, in bytes, for data that must stay in memory: indexes, bitmaps of row ids, and the locations of
    /// rows. See `core::memory`.
    pub fixed_bytes_max: usize,
    /// The core's memory limit for data, in bytes. It covers the buffer pool together with the structures that must stay in
    /// memory, such as indexes and row locations.
    pub data_bytes_max: usize,
    /// A core buffers the rows of a bulk load and writes them to the WAL in chunks. This is the minimum size of a chunk, in
    /// bytes. A transaction with a low memory limit uses smaller chunks.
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
