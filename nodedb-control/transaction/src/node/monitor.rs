//! What a node measures for its operator: latencies, errors and the counters of the cores. Also the views that show them.
//!
//! A statement writes to no shared histogram. Its session keeps the durations, and adds them to the [`Monitor`] when it ends
//! or when a reader calls [`collect_sessions`]. Likewise the cores keep their counters until [`collect_cores`] asks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::LocalBoxFuture;
use nodedb_bridge::latency::SharedLatencies;
use nodedb_bridge::replica::NodeInfo;
use nodedb_bridge::report::CoreReport;
use nodedb_bridge::request::Op;
use nodedb_expr::catalog::Fields;
use nodedb_types::access::Authority;
use nodedb_types::datatype::table::identifier::oid_in;
use nodedb_types::datetime::Interval;
use nodedb_types::{Result, SqlState, Value};

use super::activity::{Activity, Protocol};
use super::backups::StoredBackups;
use super::forks::Forks;
use super::load::Samples;
use super::statistics::{Counter, DatabaseCounters};
use super::{Node, Worker};

/// PostgreSQL's views count what is written in blocks of this size.
const BLOCK_BYTES: i64 = 8192;
/// The OID of `pg_default`.
const DEFAULT_TABLESPACE_OID: i64 = 1663;

/// The process in which a node runs. The server provides it.
pub trait Host: Send + Sync {
    /// Reads the configuration and the certificates again. What cannot be used is logged, and changes nothing.
    fn reload(&self);
    fn state(&self) -> HostState;
    fn forks(&self) -> Arc<dyn Forks>;
}

/// The state of a node's process and disk. A figure is `None` if the operating system does not report it.
pub struct HostState {
    /// When the process opened the node, in microseconds since 1970.
    pub started_us: i64,
    pub resident_bytes: Option<u64>,
    /// The setting `memory`.
    pub memory_bytes_max: u64,
    pub cpu_seconds: Option<f64>,
    /// The size of the file system that holds the data directory, without the blocks that are reserved for root.
    pub disk_bytes: Option<u64>,
    pub disk_free_bytes: Option<u64>,
    /// Whether the last reload could not use the configuration or the certificates.
    pub has_failed_reload: bool,
    /// The id of the master key of an encrypted data directory, and since when it is in use, in seconds since 1970.
    pub master_key: Option<(String, u64)>,
}

/// The measurements of a node since its start.
#[derive(Default)]
pub struct Monitor {
    pub host: OnceLock<Arc<dyn Host>>,
    /// The durations of the statements of clients, in the order of [`Protocol::ALL`].
    pub statements: [SharedLatencies; Protocol::ALL.len()],
    pub errors: Errors,
    pub table_lock_waits: SharedLatencies,
    pub advisory_lock_waits: SharedLatencies,
    /// The time that all cores have spent in rounds of checkpoints, in microseconds.
    pub(super) checkpoint_us: Counter,
    pub(super) cores: CoreTotals,
    pub(super) load: Samples,
    pub backups: StoredBackups,
}

/// The sums of the cores' counters, as of the last call of [`collect_cores`].
#[derive(Default)]
pub(super) struct CoreTotals {
    checkpoints: Counter,
    checkpoint_bytes: Counter,
    pages_read: Counter,
    page_hits: Counter,
    wal_records: Counter,
    pub wal_bytes: Counter,
    wal_syncs: Counter,
    wal_sync_us: Counter,
    stored_bytes: Counter,
}

impl Monitor {
    /// The used bytes of the shards' files, as of the last call of [`collect_cores`].
    pub(super) fn stored_bytes(&self) -> i64 {
        self.cores.stored_bytes.get()
    }
}

/// The number of errors in each class of SQLSTATEs. Every class is present from the start, so that its first error shows
/// as an increase.
pub struct Errors(BTreeMap<&'static str, AtomicU64>);

impl Default for Errors {
    fn default() -> Errors {
        let classes = SqlState::TABLE.iter().map(|(state, ..)| &state.code()[..2]);
        // The classes up to 02 are success and warnings.
        let classes = classes.filter(|class| *class > "02");
        Errors(classes.map(|class| (class, AtomicU64::new(0))).collect())
    }
}

impl Errors {
    pub fn count(&self, code: SqlState) {
        if let Some(count) = self.0.get(&code.code()[..2]) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Iterates over the classes, each with its number of errors.
    pub fn by_class(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0
            .iter()
            .map(|(class, count)| (*class, count.load(Ordering::Relaxed)))
    }
}

/// Adds what the open sessions have measured to the node's statistics, and returns those sessions.
pub fn collect_sessions(node: &Node) -> Vec<Arc<Activity>> {
    let all = node.sessions.activities();
    all.iter().for_each(|activity| activity.flush());
    all
}

/// Asks every core for its report, and keeps the sums that the views show.
pub fn collect_cores(worker: &Worker) -> LocalBoxFuture<'_, Result<Vec<CoreReport>>> {
    Box::pin(async move {
        let (node, dispatcher) = (&worker.node, &worker.dispatcher);
        let statement = worker.system_statement(node.clock.now());
        let readers = dispatcher.broadcast(&statement, |_| Op::Report).await;
        let reports = readers.into_iter().map(|reader| dispatcher.report(reader));
        let reports = futures::future::try_join_all(reports).await?;
        let totals = &node.monitor.cores;
        let sum = |of: fn(&CoreReport) -> u64| reports.iter().map(of).sum::<u64>();
        totals.checkpoints.raise(sum(|r| r.checkpoints.ended));
        totals
            .checkpoint_bytes
            .raise(sum(|r| r.checkpoints.written_bytes));
        totals.pages_read.raise(sum(|r| r.pages.read));
        totals.page_hits.raise(sum(|r| r.pages.hits));
        totals.wal_records.raise(sum(|r| r.activity.wal_records));
        totals
            .wal_bytes
            .raise(sum(|r| r.activity.wal_written_bytes));
        totals
            .wal_syncs
            .raise(sum(|r| r.activity.wal_syncs.count()));
        totals
            .wal_sync_us
            .raise(sum(|r| r.activity.wal_syncs.sum_us));
        let free_bytes = sum(|r| r.checkpoints.store_free_bytes);
        (totals.stored_bytes).set(sum(|r| r.checkpoints.store_bytes).saturating_sub(free_bytes));
        Ok(reports)
    })
}

/// The row of `pg_stat_bgwriter`. No timer starts a checkpoint, and only checkpoints write pages.
pub(super) fn checkpoints(node: &Node) -> Fields {
    let cores = &node.monitor.cores;
    vec![
        ("checkpoints_timed", 0.into()),
        ("checkpoints_req", cores.checkpoints.value()),
        (
            "checkpoint_write_time",
            node.monitor.checkpoint_us.milliseconds(),
        ),
        ("checkpoint_sync_time", Value::Float8(0.0)),
        (
            "buffers_checkpoint",
            (cores.checkpoint_bytes.get() / BLOCK_BYTES).into(),
        ),
        ("buffers_clean", 0.into()),
        ("maxwritten_clean", 0.into()),
        ("buffers_backend", 0.into()),
        ("buffers_backend_fsync", 0.into()),
        ("buffers_alloc", cores.pages_read.value()),
        ("stats_reset", Value::TimestampTz(node.counters.started_us)),
    ]
}

/// The row of `pg_stat_wal`. A write and its sync are one operation, whose time counts as that of the sync.
pub(super) fn wal(node: &Node) -> Fields {
    let cores = &node.monitor.cores;
    vec![
        ("wal_records", cores.wal_records.value()),
        ("wal_fpi", 0.into()),
        ("wal_bytes", cores.wal_bytes.value()),
        ("wal_buffers_full", 0.into()),
        ("wal_write", cores.wal_syncs.value()),
        ("wal_sync", cores.wal_syncs.value()),
        ("wal_write_time", Value::Float8(0.0)),
        ("wal_sync_time", cores.wal_sync_us.milliseconds()),
        ("stats_reset", Value::TimestampTz(node.counters.started_us)),
    ]
}

/// The row of `pg_stat_archiver`.
pub(super) fn archiver(node: &Node) -> Fields {
    let status = node.backups.get().map(|backups| backups.status());
    let counts = status.unwrap_or_default().archive;
    let time = |ms: Option<u64>| ms.map_or(Value::Null, |ms| Value::TimestampTz(ms as i64 * 1000));
    vec![
        ("archived_count", Value::Int8(counts.stored as i64)),
        ("last_archived_time", time(counts.last_stored_ms)),
        ("failed_count", Value::Int8(counts.failed as i64)),
        ("last_failed_time", time(counts.last_failed_ms)),
        ("stats_reset", Value::TimestampTz(node.counters.started_us)),
    ]
}

/// The rows of `ndb_log_gaps`.
pub(super) fn log_gaps(node: &Node) -> Vec<Fields> {
    let gaps = node.backups.get().map(|backups| backups.log_gaps());
    let row = |(files, ms): (String, u64)| {
        let found_at = Value::TimestampTz(ms as i64 * 1000);
        vec![("files", Value::Text(files)), ("found_at", found_at)]
    };
    gaps.into_iter().flatten().map(row).collect()
}

/// The columns of `pg_stat_database` that count the reads of all buffer pools.
pub(super) fn blocks(node: &Node) -> Fields {
    let cores = &node.monitor.cores;
    vec![
        ("blks_read", cores.pages_read.value()),
        ("blks_hit", cores.page_hits.value()),
    ]
}

/// The row of `pg_stat_database` with `datid` 0. All databases share the buffer pools and the temporary files.
pub(super) fn shared_by_databases(node: &Node, reader: &Authority) -> Fields {
    let mut row: Fields = vec![("datid", Value::Int8(0))];
    if reader.reads_all_stats() {
        let files = node.executor.as_ref().and_then(|own| own.temporary_files());
        row.extend(DatabaseCounters::default().fields(0, node.counters.started_us));
        // The last value of a column counts.
        row.extend(blocks(node));
        let written = files.map_or(0, |own| own.written_bytes() as i64);
        row.push(("temp_bytes", Value::Int8(written)));
    }
    row
}

/// The rows of `pg_ls_tmpdir`. All files are in the default tablespace. Fails with 42501 unless `reader` reads all statistics.
pub fn temporary_files(
    node: &Node,
    reader: &Authority,
    tablespace: &Value,
) -> Result<Vec<Vec<Value>>> {
    if !reader.reads_all_stats() {
        return Err(nodedb_expr::name::denied("function", "pg_ls_tmpdir"));
    }
    let files = node.executor.as_ref().and_then(|own| own.temporary_files());
    let is_default = match tablespace {
        Value::Int8(oid) => *oid == DEFAULT_TABLESPACE_OID,
        other => oid_in(other).is_none_or(|oid| oid == DEFAULT_TABLESPACE_OID),
    };
    let Some(files) = files.filter(|_| is_default) else {
        return Ok(Vec::new());
    };
    let row = |(name, file): (String, std::fs::Metadata)| {
        let changed = Value::TimestampTz(file.mtime() * 1_000_000);
        vec![Value::Text(name), Value::Int8(file.len() as i64), changed]
    };
    Ok(files.list()?.into_iter().map(row).collect())
}

/// The rows of `pg_stat_replication`: on a leader, one for each other node that answers.
pub(super) fn replication(node: &Node, reader: &Authority) -> Vec<Fields> {
    let Some(cluster) = node.cluster().filter(|own| own.is_leading()) else {
        return Vec::new();
    };
    let row = |other: NodeInfo| {
        let mut row: Fields = vec![("application_name", format!("node {}", other.id).into())];
        let address = other.peer.parse::<SocketAddr>().ok();
        let lag = other.lag_seconds.map(|seconds| Interval {
            micros: (seconds * 1e6) as i64,
            ..Interval::default()
        });
        let (state, sync_state) = match other.role {
            "follower" => ("streaming", "quorum"),
            "learner" => ("catchup", "async"),
            _ => ("streaming", "async"),
        };
        if reader.reads_all_stats() {
            row.extend([
                (
                    "client_addr",
                    address.map(|own| own.ip().to_string()).into(),
                ),
                (
                    "client_port",
                    address.map(|own| i32::from(own.port())).into(),
                ),
                ("state", state.into()),
                ("replay_lag", lag.map_or(Value::Null, Value::Interval)),
                ("sync_priority", i32::from(sync_state == "quorum").into()),
                ("sync_state", sync_state.into()),
            ]);
        }
        row
    };
    let is_listed = |other: &NodeInfo| other.id != cluster.raft.id() && other.lag_entries.is_some();
    cluster
        .raft
        .nodes()
        .into_iter()
        .filter(is_listed)
        .map(row)
        .collect()
}
