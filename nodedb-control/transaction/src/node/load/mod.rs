//! `ndb_load`: the node's load during the last day, for the roles that may read the metrics.
//!
//! A background job calls [`sample`], which reads the counters behind the metrics. While the node is idle, most calls
//! return without waking a core or visiting a session. The samples are only in memory.

mod history;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::{DataType, Result, Value};

use super::monitor::{self, Monitor};
use super::virtual_table::{batch_of, columns_of};
use super::{Node, Worker};
use history::{Counts, History, Interval, Moment};

/// The pause between two calls of [`sample`].
pub const SAMPLE_EVERY: Duration = Duration::from_secs(10);

const COLUMNS: [(&str, DataType); 7] = [
    ("ended_at", DataType::TimestampTz),
    ("seconds", DataType::Float8),
    ("statements", DataType::Int8),
    ("rows_written", DataType::Int8),
    ("client_statements", DataType::Int8),
    ("client_statement_seconds", DataType::Float8),
    ("core_load", DataType::Float8),
];

/// The samples of a node.
#[derive(Default)]
pub(super) struct Samples(Mutex<History>);

impl Samples {
    fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn now(node: &Node) -> Moment {
    let time = node.clock.time();
    Moment {
        monotonic_ns: time.monotonic_ns(),
        unix_us: time.unix_us(),
    }
}

/// Takes a sample of the node's counters, unless the node is idle and has a recent one.
pub fn sample(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let node: &Node = &worker.node;
        let (samples, counters) = (&node.monitor.load, &node.counters);
        let statements = || counters.statements.load(Ordering::Relaxed);
        if samples.history().skip_if_idle(now(node), statements()) {
            return Ok(());
        }
        let reports = monitor::collect_cores(worker).await?;
        monitor::collect_sessions(node);
        let core_ns: u64 = reports.iter().map(|report| report.turns_cpu_ns).sum();
        let durations = node.monitor.statements.each_ref().map(|own| own.load());
        let totals = Counts {
            statements: statements(),
            rows_written: counters.rows_written.load(Ordering::Relaxed),
            client_statements: durations.iter().map(|own| own.count()).sum(),
            client_statement_us: durations.iter().map(|own| own.sum_us).sum(),
            core_ns: core_ns / u64::from(node.config.cores),
        };
        samples.history().add(now(node), totals);
        Ok(())
    })
}

pub(super) struct LoadTable {
    pub monitor: Arc<Monitor>,
    pub reader: Arc<Authority>,
}

fn row(interval: Interval) -> [Value; COLUMNS.len()] {
    let (counts, duration_ns) = (interval.counts, interval.duration_ns as f64);
    [
        Value::TimestampTz(interval.end.unix_us),
        Value::Float8(duration_ns / 1e9),
        Value::Int8(counts.statements as i64),
        Value::Int8(counts.rows_written as i64),
        Value::Int8(counts.client_statements as i64),
        Value::Float8(counts.client_statement_us as f64 / 1e6),
        Value::Float8((counts.core_ns as f64 / duration_ns).min(1.0)),
    ]
}

impl VirtualTable for LoadTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let mut intervals: Vec<Interval> = Vec::new();
        if self.reader.reads_all_stats() {
            intervals.extend(self.monitor.load.history().intervals());
        }
        batch_of(&COLUMNS, intervals.into_iter().map(row))
    }
}
