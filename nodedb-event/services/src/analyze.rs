//! The background job that keeps the planner's statistics up to date.
//!
//! A table is due when many of its rows were written, or when a planner has used statistics that were not checked for a
//! while. A run in which no table is due sends nothing to the cores. Time is counted in runs, which are a second apart.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::runtime::until;
use nodedb_expr::statistics::{SAMPLED_ROWS_MIN, TableStatistics};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::execute::analyze::{analyze, count};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::{Collection, CollectionId, Result};

/// The runs for which a table that is still being written is postponed.
const POSTPONED_RUNS_MAX: u64 = 10;
/// The runs after which a table in use is counted again, a failure is retried, and dropped tables are forgotten.
const CHECK_RUNS: u64 = 60;
/// How often a running sample checks whether the job must stop.
const STOP_CHECK_NS: u64 = 50_000_000;

/// The background job that counts and samples tables for the planner, so that nobody has to run `ANALYZE`.
#[derive(Default)]
pub struct AutoAnalyze {
    run: u64,
    tables: BTreeMap<CollectionId, Watch>,
}

/// What the job remembers of one table.
#[derive(Default)]
struct Watch {
    /// The table's written rows at the previous run.
    written: u64,
    postponed: u64,
    /// The first run in which a use of the statistics makes the table due.
    next_check: u64,
    has_failed: bool,
}

impl Watch {
    fn is_due(&mut self, statistics: &TableStatistics, run: u64) -> bool {
        let written = statistics.changes().written;
        let is_quiet = std::mem::replace(&mut self.written, written) == written;
        let (is_used, is_stale) = (statistics.take_use(), statistics.is_stale());
        self.postponed = if is_stale { self.postponed + 1 } else { 0 };
        if is_stale && !self.has_failed {
            is_quiet || self.postponed > POSTPONED_RUNS_MAX
        } else {
            is_used && run >= self.next_check
        }
    }
}

impl BackgroundJob for AutoAnalyze {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (runtime, mut pass) = (&*context.worker.runtime, pin!(self.pass(&context.worker)));
            while !context.must_stop() {
                let deadline_ns = runtime.now_ns() + STOP_CHECK_NS;
                if until(runtime, Some(deadline_ns), pass.as_mut())
                    .await
                    .is_some()
                {
                    break;
                }
            }
            Ok(())
        })
    }
}

impl AutoAnalyze {
    async fn pass(&mut self, worker: &Worker) {
        let (all, catalogs) = (&worker.node.sessions.tables, worker.node.open_catalogs());
        if self.run == 0 {
            // Nothing is known about these tables, so their first use makes them due. Later tables begin empty.
            for catalog in &catalogs {
                for table in catalog.load().all_collections() {
                    self.tables.insert(all.of(table.id).table, Watch::default());
                }
            }
        }
        self.run += 1;
        let checked = |run: u64| Watch {
            next_check: run + CHECK_RUNS,
            ..Watch::default()
        };
        for statistics in all.all() {
            let (id, run) = (statistics.table, self.run);
            let watch = self.tables.entry(id).or_insert_with(|| checked(run));
            let (is_due, is_cleanup) = (
                watch.is_due(&statistics, run),
                run.is_multiple_of(CHECK_RUNS),
            );
            if !is_due && !is_cleanup {
                continue;
            }
            let found = catalogs.iter().find_map(|catalog| {
                let table = catalog.load().collection_by_id(id)?.clone();
                Some((worker.with_catalog(catalog.clone()), table))
            });
            match found {
                Some((worker, table)) if is_due => {
                    *watch = checked(run);
                    // Statements report what is wrong with a table, and plans work without statistics.
                    if let Err(failure) = refresh(&worker, &table, &statistics).await {
                        tracing::debug!(table = %table.name, %failure, "the table was not analyzed");
                        watch.has_failed = true;
                    }
                }
                None if is_cleanup => {
                    self.tables.remove(&id);
                    all.forget(statistics);
                }
                _ => {}
            }
        }
    }
}

/// Counts a table, and samples it if its statistics are missing or outdated.
async fn refresh(
    worker: &Worker,
    table: &Arc<Collection>,
    statistics: &TableStatistics,
) -> Result<()> {
    let (seen, is_stale) = (statistics.changes(), statistics.is_stale());
    let rows = count(worker, table.id).await?;
    // A small difference is ignored, so that the plans of small tables do not depend on the time.
    let differs = |known: u64| known.abs_diff(rows) > (rows / 5).max(SAMPLED_ROWS_MIN / 2);
    let needs_sample = match statistics.sample() {
        Some(old) => is_stale || differs(old.table_rows) || old.definition.version != table.version,
        None => rows >= SAMPLED_ROWS_MIN,
    };
    if needs_sample {
        let deadline = Deadline {
            cancel: Arc::default(),
            deadline_ns: None,
            runtime: worker.runtime.clone(),
            pool: None,
            trace: None,
            examined: None,
        };
        analyze(worker, table, &deadline).await?;
        let counters = worker
            .database_counters()
            .table(table, &worker.catalog.load());
        counters
            .automatic_analyses
            .add(worker.node.clock.time().unix_us());
        return Ok(());
    }
    if statistics.committed_rows().is_some_and(differs) {
        statistics.set_count(rows, seen);
    }
    if is_stale {
        statistics.set_analyzed(seen);
    }
    Ok(())
}
