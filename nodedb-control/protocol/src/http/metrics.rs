//! `/metrics` in Prometheus' text format, from one table.

mod health;
mod samples;
mod subscriptions;

use std::fmt::Write;
use std::sync::atomic::Ordering;

use nodedb_bridge::replica::NodeInfo;
use nodedb_bridge::report::CoreReport;
use nodedb_transaction::node::cluster::Cluster;
use nodedb_transaction::node::consumers::Progress;
use nodedb_transaction::node::live::Live;
use nodedb_transaction::node::{Counters, Node, Worker, monitor};
use nodedb_types::Result;
use nodedb_types::wall_time::WallTimes;

/// Upper bounds of the classes of `CoreReport::turns_cpu` and of `Polls`, in seconds.
const TURN_BOUNDS: [&str; 5] = ["0.0001", "0.00025", "0.0005", "0.001", "0.002"];

/// Renders the node's counters and each core's statistics in Prometheus' text format.
pub async fn text(worker: &Worker) -> Result<String> {
    let mut out = String::new();
    let node = &worker.node;
    totals(&mut out, node);
    seek_plans(&mut out, &node.counters);
    tablespaces(&mut out, worker);
    live_queries(&mut out, &node.live);
    head(
        &mut out,
        "ndb_poll_seconds",
        "histogram",
        "Wall time of one poll of a worker's task.",
    );
    histogram(&mut out, "ndb_poll_seconds", "", &node.polls.counts());
    let reports = monitor::collect_cores(worker).await?;
    cores(&mut out, &reports);
    damaged_tables(&mut out, &reports);
    health::write(&mut out, node, &reports);
    consumers(&mut out, worker);
    backups(&mut out, worker);
    file_sets(&mut out, worker);
    samples::write(&mut out, node);
    if let Some(cluster) = node.cluster() {
        nodes(&mut out, cluster);
        groups(&mut out, node);
    }
    Ok(out)
}

/// The figures of the whole node that have no labels.
fn totals(out: &mut String, node: &Node) {
    let c = &node.counters;
    let executor = node.executor.as_ref();
    let files = executor.and_then(|executor| executor.temporary_files());
    let plain = [
        (
            "ndb_statements_total",
            "counter",
            "Statements run.",
            c.statements.load(Ordering::Relaxed),
        ),
        (
            "ndb_statement_failures_total",
            "counter",
            "Statements that failed.",
            c.failures.load(Ordering::Relaxed),
        ),
        (
            "ndb_statement_retries_total",
            "counter",
            "Retries of statements.",
            c.retries.load(Ordering::Relaxed),
        ),
        (
            "ndb_rows_sent_total",
            "counter",
            "Rows sent to clients.",
            c.rows_sent.load(Ordering::Relaxed),
        ),
        (
            "ndb_rows_written_total",
            "counter",
            "Rows written by statements.",
            c.rows_written.load(Ordering::Relaxed),
        ),
        (
            "ndb_connections_total",
            "counter",
            "Connections of PostgreSQL's protocol.",
            c.connections.load(Ordering::Relaxed),
        ),
        (
            "ndb_sessions",
            "gauge",
            "Sessions that are open.",
            node.sessions.len() as u64,
        ),
        (
            "ndb_read_only",
            "gauge",
            "1 when the node is read-only until restart.",
            c.read_only.load(Ordering::Relaxed),
        ),
        (
            "ndb_temporary_file_bytes",
            "gauge",
            "Bytes of statements' temporary files.",
            files.map_or(0, |files| files.used_bytes()),
        ),
        (
            "ndb_temporary_file_written_bytes_total",
            "counter",
            "Bytes that statements wrote to temporary files.",
            files.map_or(0, |files| files.written_bytes()),
        ),
        (
            "ndb_disk_full",
            "gauge",
            "1 while writes fail because the disk is full.",
            c.disk_full.load(Ordering::Relaxed).min(1),
        ),
    ];
    for (name, kind, help, value) in plain {
        head(out, name, kind, help);
        line(out, &format!("{name} {value}"));
    }
}

fn seek_plans(out: &mut String, counters: &Counters) {
    #[rustfmt::skip]
    let metrics = [
        ("ndb_seek_plan_runs_total", "Queries that a seek plan has answered.", &counters.seek_plan_runs),
        ("ndb_seek_plan_fallbacks_total", "Queries that were planned after their seek plan gave up.", &counters.seek_plan_fallbacks),
    ];
    for (name, help, value) in metrics {
        head(out, name, "counter", help);
        line(out, &format!("{name} {}", value.load(Ordering::Relaxed)));
    }
}

/// The files in tablespaces, and their deletion.
fn file_sets(out: &mut String, worker: &Worker) {
    let (ledger, catalogs) = (&worker.node.ledger, worker.node.catalogs.snapshots());
    let tables = catalogs.iter().flat_map(|own| own.all_collections());
    let cold = tables.filter_map(|table| Some(table.properties.cold.as_ref()?.set.bytes));
    let [released, deleted, failures] = [&ledger.released_bytes, &ledger.deleted, &ledger.failures]
        .map(|counter| counter.load(Ordering::Relaxed));
    #[rustfmt::skip]
    let metrics = [
        ("ndb_cold_bytes", "gauge", "Bytes of the files of cold tables.", cold.sum()),
        ("ndb_released_file_set_bytes", "gauge", "Bytes of the file sets that nothing names and that are not deleted yet.", released),
        ("ndb_file_set_deletions_total", "counter", "Folders that were deleted from tablespaces.", deleted),
        ("ndb_file_set_deletion_failures_total", "counter", "Attempts to delete a folder from a tablespace that failed.", failures),
    ];
    for (name, kind, help, value) in metrics {
        head(out, name, kind, help);
        line(out, &format!("{name} {value}"));
    }
}

/// How far the backups and the archive of this node have come.
fn backups(out: &mut String, worker: &Worker) {
    let status = worker.node.backups.get().map(|backups| backups.status());
    let status = status.unwrap_or_default();
    let log_gaps = (worker.node.backups.get()).map_or(0, |backups| backups.log_gaps().len());
    #[rustfmt::skip]
    let metrics = [
        ("ndb_last_backup_timestamp_seconds", "gauge", "Unix time up to which a backup or the archive of this node has all commits; 0 without any.", status.stored_ms as f64 / 1000.0),
        ("ndb_archive_lag_seconds", "gauge", "The archive has all commits that are older than this; 0 without an archive.", status.archive_lag_ms as f64 / 1000.0),
        ("ndb_archive_failures_total", "counter", "Failed steps of the archive.", status.archive.failed as f64),
        ("ndb_backup_gaps_total", "counter", "Full backups that left a period before them which cannot be restored.", status.gaps as f64),
        ("ndb_log_gaps", "gauge", "Damaged or lost parts of the retained WAL that this start has found. Streams and backups lack their changes.", log_gaps as f64),
    ];
    for (name, kind, help, value) in metrics {
        head(out, name, kind, help);
        line(out, &format!("{name} {value}"));
    }
}

fn tablespaces(out: &mut String, worker: &Worker) {
    let files = worker.node.file_sets.get();
    let (fetched, written) = files.map_or((0, 0), |files| files.transferred_bytes());
    #[rustfmt::skip]
    let metrics = [
        ("ndb_tablespace_fetched_bytes_total", "Bytes that were fetched from tablespaces.", fetched),
        ("ndb_tablespace_written_bytes_total", "Bytes that were written to tablespaces.", written),
    ];
    for (name, help, value) in metrics {
        head(out, name, "counter", help);
        line(out, &format!("{name} {value}"));
    }
}

/// What `ndb_nodes` shows on this node.
fn nodes(out: &mut String, cluster: &Cluster) {
    type Metric = (&'static str, &'static str, fn(&NodeInfo) -> Option<f64>);
    #[rustfmt::skip]
    const METRICS: [Metric; 3] = [
        ("ndb_node_healthy", "1 when a node of the cluster answers and could lead.", |n| Some(f64::from(n.problem.is_none()))),
        ("ndb_node_lag_entries", "Committed entries of the Raft log that a node has not applied.", |n| n.lag_entries.map(|lag| lag as f64)),
        ("ndb_node_lag_seconds", "Replication lag of a node, in seconds of commit time.", |n| n.lag_seconds),
    ];
    let own = [
        ("ndb_node_id", "The number of this node.", cluster.raft.id()),
        (
            "ndb_leader",
            "1 while this node leads.",
            u64::from(cluster.is_leading()),
        ),
        (
            "ndb_raft_term",
            "Raft's term. Each election raises it.",
            cluster.raft.term(),
        ),
    ];
    for (name, help, value) in own {
        head(out, name, "gauge", help);
        line(out, &format!("{name} {value}"));
    }
    let nodes = cluster.raft.nodes();
    for (name, help, value) in METRICS {
        head(out, name, "gauge", help);
        for (node, value) in nodes.iter().filter_map(|node| Some((node, value(node)?))) {
            let (id, role) = (node.id, node.role);
            line(
                out,
                &format!("{name}{{node=\"{id}\",role=\"{role}\"}} {value}"),
            );
        }
    }
}

/// What `ndb_groups` shows on this node. A cluster of one group has none of these.
fn groups(out: &mut String, node: &nodedb_transaction::node::Node) {
    if !node.has_groups() {
        return;
    }
    head(out, "ndb_raft_group", "gauge", "The group of this node.");
    line(out, &format!("ndb_raft_group {}", node.group()));
    if !node.is_following() {
        let help = "1 when a group answers and has no problem, as this leader sees it.";
        head(out, "ndb_group_healthy", "gauge", help);
        for own in node.group_health() {
            let (group, value) = (own.group, u8::from(own.problem.is_none()));
            line(
                out,
                &format!("ndb_group_healthy{{group=\"{group}\"}} {value}"),
            );
        }
    }
}

/// One series per consumer. The label `id` tells consumers with the same name apart.
fn consumers(out: &mut String, worker: &Worker) {
    type Metric = (
        &'static str,
        &'static str,
        &'static str,
        fn(&Progress, (&WallTimes, u64)) -> f64,
    );
    #[rustfmt::skip]
    const METRICS: [Metric; 7] = [
        ("ndb_consumer_position_seconds", "gauge", "Commit time up to which a consumer has applied its events.", |p, (times, _)| times.unix_ms(p.position.commit_ts) as f64 / 1000.0),
        ("ndb_consumer_lag_seconds", "gauge", "Age of a consumer's position; 0 when it has no pending events.", |p, (times, now_ms)| p.lag_seconds(times, now_ms).unwrap_or_default()),
        ("ndb_consumer_state", "gauge", "0 waiting, 1 running, 2 retrying, 3 stopped, 4 paused.", |p, _| if p.is_paused || p.is_held { 4.0 } else { f64::from(p.state as u8) }),
        ("ndb_consumer_events_total", "counter", "Events that a consumer has handled.", |p, _| p.events as f64),
        ("ndb_consumer_failures_total", "counter", "Failed attempts of a consumer.", |p, _| p.failures as f64),
        ("ndb_consumer_dead_letters", "gauge", "Events that a consumer failed to process.", |p, _| f64::from(p.dead_letters)),
        ("ndb_consumer_dropped_total", "counter", "Changes that came too late for a frozen bucket of a view.", |p, _| p.dropped as f64),
    ];
    let node = &worker.node;
    let catalogs = node.catalogs.snapshots();
    let all: Vec<_> = catalogs
        .iter()
        .flat_map(|catalog| {
            let database = escaped(&catalog.database().name);
            let own = node.sessions.consumers.list(catalog).into_iter();
            own.map(move |(consumer, progress)| {
                let (name, kind, id) =
                    (escaped(&consumer.name), consumer.kind.name(), consumer.id.0);
                let labels = format!(
                    "database=\"{database}\",consumer=\"{name}\",kind=\"{kind}\",id=\"{id}\""
                );
                (labels, progress)
            })
        })
        .collect();
    let (times, now_ms) = (node.clock.wall_times(), node.clock.time().unix_ms());
    for (name, kind, help, value) in METRICS {
        head(out, name, kind, help);
        for (labels, progress) in &all {
            line(
                out,
                &format!("{name}{{{labels}}} {}", value(progress, (&*times, now_ms))),
            );
        }
    }
}

/// Escapes a name for use as the value of a label.
fn escaped(name: &str) -> String {
    name.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn live_queries(out: &mut String, live: &Live) {
    let all = [
        (
            "ndb_live_queries",
            "gauge",
            "Live queries that are open.",
            &live.queries,
        ),
        (
            "ndb_live_runs_total",
            "counter",
            "Runs of whole live queries.",
            &live.runs,
        ),
        (
            "ndb_live_rows_tested_total",
            "counter",
            "Changed rows that were passed to live queries.",
            &live.rows_tested,
        ),
    ];
    for (name, kind, help, value) in all {
        head(out, name, kind, help);
        line(out, &format!("{name} {}", value.load(Ordering::Relaxed)));
    }
}

fn head(out: &mut String, name: &str, kind: &str, help: &str) {
    line(out, &format!("# HELP {name} {help}"));
    line(out, &format!("# TYPE {name} {kind}"));
}

fn line(out: &mut String, line: &str) {
    writeln!(out, "{line}").expect("a string takes all");
}

/// A figure of each core: name, kind, help, and where it stands in a report.
type PerCore = (
    &'static str,
    &'static str,
    &'static str,
    fn(&CoreReport) -> u64,
);

fn damaged_tables(out: &mut String, reports: &[CoreReport]) {
    let tables = reports.iter().flat_map(|own| &own.damaged);
    let count = std::collections::BTreeSet::from_iter(tables).len();
    head(
        out,
        "ndb_damaged_tables",
        "gauge",
        "Tables that are set aside, or in which a read has found a damaged block.",
    );
    line(out, &format!("ndb_damaged_tables {count}"));
}

fn cores(out: &mut String, reports: &[CoreReport]) {
    let plain: [PerCore; 15] = [
        (
            "ndb_rows",
            "gauge",
            "Live rows of user collections by core.",
            |r| r.rows,
        ),
        (
            "ndb_core_requests_total",
            "counter",
            "Requests for reads, writes and other work that a core has received.",
            |r| r.requests,
        ),
        (
            "ndb_wal_bytes",
            "gauge",
            "Bytes of WAL on disk: for recovery, for change streams, and preallocated.",
            |r| r.wal_bytes,
        ),
        (
            "ndb_events_left_to_log_total",
            "counter",
            "Commits that change streams read from the WAL because the event ring was full.",
            |r| r.events_left_to_log,
        ),
        (
            "ndb_checkpoints_total",
            "counter",
            "Completed checkpoints of single shards.",
            |r| r.checkpoints.ended,
        ),
        (
            "ndb_checkpoints_abandoned_total",
            "counter",
            "Rounds of checkpoints that were postponed for lack of space.",
            |r| r.checkpoints.abandoned,
        ),
        (
            "ndb_checkpoint_written_bytes_total",
            "counter",
            "Bytes that checkpoints wrote.",
            |r| r.checkpoints.written_bytes,
        ),
        (
            "ndb_checkpoint_replay_microseconds",
            "gauge",
            "Estimated time that a restart would spend on replaying the WAL.",
            |r| r.checkpoints.replay_us,
        ),
        (
            "ndb_store_bytes",
            "gauge",
            "Bytes of the shards' files.",
            |r| r.checkpoints.store_bytes,
        ),
        (
            "ndb_store_free_bytes",
            "gauge",
            "Unused bytes in the shards' files.",
            |r| r.checkpoints.store_free_bytes,
        ),
        (
            "ndb_buffer_pool_bytes",
            "gauge",
            "Bytes of rows and index pages in memory.",
            |r| r.pages.bytes,
        ),
        (
            "ndb_buffer_pool_dirty_bytes",
            "gauge",
            "Bytes of changed pages that stay in memory until a checkpoint writes them.",
            |r| r.pages.unwritten_bytes,
        ),
        (
            "ndb_buffer_pool_max_bytes",
            "gauge",
            "Memory limit for rows and index pages, in bytes.",
            |r| r.pages.bytes_max,
        ),
        (
            "ndb_buffer_pool_reads_total",
            "counter",
            "Segments of rows and index pages read back from the shards' files.",
            |r| r.pages.read,
        ),
        (
            "ndb_buffer_pool_evictions_total",
            "counter",
            "Segments of rows and index pages dropped from memory.",
            |r| r.pages.evicted,
        ),
    ];
    for (name, kind, help, value) in plain {
        head(out, name, kind, help);
        for (core, report) in reports.iter().enumerate() {
            line(out, &format!("{name}{{core=\"{core}\"}} {}", value(report)));
        }
    }
    head(
        out,
        "ndb_memory_bytes",
        "gauge",
        "Bytes of memory in use, by purpose.",
    );
    for (core, report) in reports.iter().enumerate() {
        let memory = &report.memory;
        for (owner, bytes) in [
            ("rows", memory.rows),
            ("keys", memory.keys),
            ("indexes", memory.indexes),
        ] {
            line(
                out,
                &format!("ndb_memory_bytes{{core=\"{core}\",owner=\"{owner}\"}} {bytes}"),
            );
        }
    }
    for (name, help, turns) in [
        (
            "ndb_turn_seconds",
            "CPU time of a core's turns.",
            (|r| (r.turns_cpu, r.turns_cpu_ns)) as fn(&CoreReport) -> ([u64; 6], u64),
        ),
        (
            "ndb_turn_wall_seconds",
            "Wall time of a core's turns.",
            |r| (r.turns_wall, r.turns_wall_ns),
        ),
    ] {
        head(out, name, "histogram", help);
        for (core, report) in reports.iter().enumerate() {
            let (label, (counts, sum_ns)) = (format!("core=\"{core}\""), turns(report));
            histogram(out, name, &label, &counts);
            line(
                out,
                &format!("{name}_sum{{{label}}} {}", sum_ns as f64 / 1e9),
            );
        }
    }
}

/// `label`: `name="value"` of this series, or nothing.
fn histogram(out: &mut String, name: &str, label: &str, counts: &[u64; 6]) {
    let mut sum = 0;
    let comma = if label.is_empty() { "" } else { "," };
    let classes = TURN_BOUNDS.into_iter().chain(["+Inf"]);
    for (bound, count) in classes.zip(counts) {
        sum += count;
        line(
            out,
            &format!("{name}_bucket{{{label}{comma}le=\"{bound}\"}} {sum}"),
        );
    }
    match label {
        "" => line(out, &format!("{name}_count {sum}")),
        label => line(out, &format!("{name}_count{{{label}}} {sum}")),
    }
}
