//! The metrics that alerts are built on: latencies, errors, waits, and the resources of the process.

use std::fmt::Display;

use nodedb_bridge::latency::{BOUNDS_US, Latencies, SharedLatencies};
use nodedb_bridge::report::CoreReport;
use nodedb_transaction::node::activity::{Protocol, now_us};
use nodedb_transaction::node::monitor::{self, HostState};
use nodedb_transaction::node::statistics::DatabaseCounters;
use nodedb_transaction::node::{Node, locks};

use super::{escaped, head, line};
use crate::shared::Listening;

/// A metric without labels: its name, its help text, and its value if that is known. It is a counter if its name ends in
/// `_total`, and a gauge otherwise.
type Plain = (&'static str, &'static str, Option<f64>);

pub(super) fn write(out: &mut String, node: &Node, reports: &[CoreReport]) {
    sessions(out, node);
    databases(out, node);
    waits(out, node, reports);
    super::subscriptions::write(out, node);
    let help = "Always 1. The label has the version of NodeDB.";
    labelled(
        out,
        "ndb_build_info",
        help,
        "version",
        [(env!("CARGO_PKG_VERSION"), 1)],
    );
    if let Some(host) = node.monitor.host.get() {
        process(out, node, &host.state());
    }
}

fn seconds(microseconds: i64) -> f64 {
    microseconds as f64 / 1e6
}

fn sessions(out: &mut String, node: &Node) {
    let (waiting, now) = (locks::view::waiting(node), now_us(&node.clock));
    let (mut oldest_us, mut blocked_us, mut active, mut idle) = (now, now, 0, 0);
    for activity in monitor::collect_sessions(node) {
        let present = activity.present();
        if let Some(begun_us) = present.transaction_begun_us() {
            oldest_us = oldest_us.min(begun_us);
            active += u32::from(present.is_active);
            idle += u32::from(!present.is_active);
        }
        if present.is_active && waiting.contains_key(&activity.session) {
            blocked_us = blocked_us.min(present.statement_us);
        }
    }
    #[rustfmt::skip]
    let all = [
        ("ndb_sessions_active", "Sessions that are running a statement.", Some(f64::from(active))),
        ("ndb_sessions_idle_in_transaction", "Sessions that wait for their client within a transaction.", Some(f64::from(idle))),
        ("ndb_sessions_blocked", "Sessions that wait for a lock.", Some(waiting.len() as f64)),
        ("ndb_oldest_transaction_seconds", "Age of the oldest open transaction or running statement.", Some(seconds(now - oldest_us))),
        ("ndb_oldest_blocked_statement_seconds", "Age of the oldest statement that waits for a lock.", Some(seconds(now - blocked_us))),
    ];
    plain(out, &all);
    let protocols = Protocol::ALL.iter().zip(&node.monitor.statements);
    let protocols = protocols.map(|(protocol, own)| (protocol.name(), own.load()));
    let help = "Duration of the statements of clients, until their last row is sent.";
    histograms(out, "ndb_statement_seconds", help, "protocol", protocols);
    let help = "Errors of statements and commits, by the first two characters of the SQLSTATE.";
    labelled(
        out,
        "ndb_errors_total",
        help,
        "class",
        node.monitor.errors.by_class(),
    );
}

fn databases(out: &mut String, node: &Node) {
    type Metric = (&'static str, &'static str, fn(&DatabaseCounters) -> i64);
    #[rustfmt::skip]
    const METRICS: [Metric; 3] = [
        ("ndb_commits_total", "Transactions of clients that have committed.", |own| own.commits.get()),
        ("ndb_rollbacks_total", "Transactions of clients that have rolled back.", |own| own.rollbacks.get()),
        ("ndb_deadlocks_total", "Deadlocks that were detected.", |own| own.deadlocks.get()),
    ];
    let catalogs = node.catalogs.snapshots();
    // A database that is being created or dropped has no name.
    let named = catalogs
        .iter()
        .map(|own| (escaped(&own.database().name), own));
    let named: Vec<_> = named.filter(|(name, _)| !name.is_empty()).collect();
    for (name, help, value) in METRICS {
        let values = named.iter().map(|(database, catalog)| {
            let counters = node
                .statistics
                .database(catalog.database_id(), &node.catalogs);
            (database, value(&counters))
        });
        labelled(out, name, help, "database", values);
    }
    let invalid = named.iter().map(|(database, catalog)| {
        let invalid = catalog.all_indexes().filter(|own| catalog.is_invalid(own));
        (database, invalid.count())
    });
    let help = "Indexes that have failed and need a REINDEX.";
    labelled(out, "ndb_invalid_indexes", help, "database", invalid);
}

fn waits(out: &mut String, node: &Node, reports: &[CoreReport]) {
    let (rows, wal) = (SharedLatencies::default(), SharedLatencies::default());
    for report in reports {
        rows.merge(&report.activity.row_lock_waits);
        wal.merge(&report.activity.wal_syncs);
    }
    let locks = [
        ("row", rows.load()),
        ("table", node.monitor.table_lock_waits.load()),
        ("advisory", node.monitor.advisory_lock_waits.load()),
    ];
    let help = "Duration of the waits for locks that have ended.";
    histograms(out, "ndb_lock_wait_seconds", help, "lock", locks);
    let raft = node.cluster().map(|own| ("raft", own.raft.log_syncs()));
    let logs = [("wal", wal.load())].into_iter().chain(raft);
    let help = "Time to write and sync a group of commits, to the WAL or to the Raft log.";
    histograms(out, "ndb_fsync_seconds", help, "log", logs);
    let written = reports.iter().map(|own| own.activity.wal_written_bytes);
    let help = "Bytes written to the WAL.";
    labelled(
        out,
        "ndb_wal_written_bytes_total",
        help,
        "core",
        written.enumerate(),
    );
}

fn process(out: &mut String, node: &Node, host: &HostState) {
    let bytes = |count: Option<u64>| count.map(|count| count as f64);
    let expiry_us = node.shared().tls.get().and_then(|tls| tls.expiry_us());
    #[rustfmt::skip]
    let all = [
        ("ndb_start_timestamp_seconds", "Unix time at which the server started.", Some(seconds(host.started_us))),
        ("ndb_process_cpu_seconds_total", "CPU time of the process.", host.cpu_seconds),
        ("ndb_process_resident_bytes", "Resident memory of the process.", bytes(host.resident_bytes)),
        ("ndb_memory_limit_bytes", "The setting memory.", Some(host.memory_bytes_max as f64)),
        ("ndb_statement_memory_bytes", "Memory that statements and sessions hold.", Some(node.memory.used() as f64)),
        ("ndb_disk_size_bytes", "Used and free space of the file system with the data directory.", bytes(host.disk_bytes)),
        ("ndb_disk_free_bytes", "Free space of the file system with the data directory.", bytes(host.disk_free_bytes)),
        ("ndb_certificate_expiry_timestamp_seconds", "Unix time at which the TLS certificate or one of its chain expires.", expiry_us.map(seconds)),
        ("ndb_reload_failed", "1 if the last reload could not use the configuration or the certificate.", Some(f64::from(host.has_failed_reload))),
        ("ndb_settings_pending_restart", "Settings whose changed values need a restart.", Some(node.config.settings.pending() as f64)),
    ];
    plain(out, &all);
    let name = "ndb_master_key_timestamp_seconds";
    let help = "Unix time since which the master key that the label id names is in use.";
    labelled(out, name, help, "id", host.master_key.clone());
}

pub(super) fn kind_of(name: &str) -> &'static str {
    if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    }
}

fn plain(out: &mut String, metrics: &[Plain]) {
    for (name, help, value) in metrics {
        head(out, name, kind_of(name), help);
        if let Some(value) = value {
            line(out, &format!("{name} {value}"));
        }
    }
}

/// Writes a counter or a gauge with one label. `series` has the label's escaped values, each with its figure.
fn labelled(
    out: &mut String,
    name: &str,
    help: &str,
    label: &str,
    series: impl IntoIterator<Item = (impl Display, impl Display)>,
) {
    head(out, name, kind_of(name), help);
    for (of, value) in series {
        line(out, &format!("{name}{{{label}=\"{of}\"}} {value}"));
    }
}

/// Writes a histogram with one label. `series` has the label's values, each with its durations.
fn histograms(
    out: &mut String,
    name: &str,
    help: &str,
    label: &str,
    series: impl IntoIterator<Item = (&'static str, Latencies)>,
) {
    head(out, name, "histogram", help);
    for (of, latencies) in series {
        let (label, mut total) = (format!("{label}=\"{of}\""), 0);
        let bounds = BOUNDS_US.iter().map(|us| seconds(*us as i64).to_string());
        for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(latencies.counts) {
            total += count;
            line(
                out,
                &format!("{name}_bucket{{{label},le=\"{bound}\"}} {total}"),
            );
        }
        let sum = seconds(latencies.sum_us as i64);
        line(out, &format!("{name}_sum{{{label}}} {sum}"));
        line(out, &format!("{name}_count{{{label}}} {total}"));
    }
}
