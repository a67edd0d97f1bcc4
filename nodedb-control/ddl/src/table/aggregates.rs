//! What retention asks the incremental views of a table before it deletes rows or drops partitions.
//!
//! A view keeps its buckets after their rows are gone, so it must have applied those rows first:
//!
//! 1. The deleter chooses its cutoff, and then waits until the view has applied all earlier commits.
//! 2. It freezes the whole buckets before the cutoff, in the row of the view's consumer.
//! 3. It deletes only rows of buckets that are frozen in all views.

use std::ops::Bound;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::Source;
use nodedb_bridge::runtime::until;
use nodedb_transaction::catalog::consumer::LETTER_COLUMNS;
use nodedb_transaction::catalog::system::{self, CONSUMERS, DEAD_LETTERS};
use nodedb_transaction::node::{Worker, consumers};
use nodedb_transaction::persist::{consumer, store};
use nodedb_types::{Collection, CollectionId, CommitTs, Failure, Result, SqlState};

use super::incremental::{State, aggregates_of};

/// How often a deleter that waits for a view checks whether that view is failing.
const CHECK_NS: u64 = 250_000_000;
/// After so many checks it gives up, until its next run.
const CHECKS_MAX: u32 = 240;

/// Freezes the buckets of `table` that end by `cutoff_us` in all its views. Returns the time before which rows may be deleted,
/// which is at most `cutoff_us`. Fails with 55000 if a view cannot catch up.
pub fn release<'a>(
    worker: &'a Worker,
    table: &'a Collection,
    cutoff_us: i64,
) -> LocalBoxFuture<'a, Result<i64>> {
    Box::pin(async move {
        let (mut allowed_us, catalog) = (cutoff_us, worker.catalog.load());
        for (view, id, analysis) in aggregates_of(worker, &catalog, table) {
            let Some(row) = consumer::load(worker, id).await? else {
                continue;
            };
            let frozen_us = State::of(&row.position).deleted_before_us;
            let Some(analysis) = analysis else {
                return Err(unapplied(table, &view));
            };
            let mut before_us = analysis.bucket_start_us(worker, cutoff_us);
            if before_us > frozen_us {
                if !catches_up(worker, id, worker.node.clock.next()).await {
                    return Err(unapplied(table, &view));
                }
                before_us = before_us.min(oldest_failed_us(worker, id, frozen_us).await?);
            }
            if before_us > frozen_us {
                store::write(worker, CONSUMERS, vec![State::freeze(before_us).of(id)?]).await?;
                worker.node.sessions.consumers.of(id).altered();
            }
            allowed_us = allowed_us.min(analysis.rows_before_us(worker, before_us.max(frozen_us)));
        }
        Ok(allowed_us)
    })
}

fn unapplied(table: &Collection, view: &Arc<Collection>) -> Failure {
    let message = format!(
        "view \"{}\" has not applied the expired rows of table \"{}\"",
        view.name, table.name
    );
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_hint("The rows stay until it has. SHOW CONSUMERS has its state.")
}

/// Waits until a consumer has applied all commits up to `now`. Returns false if it is paused, fails or takes too long.
async fn catches_up(worker: &Worker, id: CollectionId, now: CommitTs) -> bool {
    let (runtime, status) = (&*worker.runtime, worker.node.sessions.consumers.of(id));
    for _ in 0..CHECKS_MAX {
        let due_ns = Some(runtime.now_ns() + CHECK_NS);
        if let Some(waited) = until(runtime, due_ns, status.wait_for(now, 0)).await {
            return waited.is_ok();
        }
        let node = &worker.node;
        let has_ended = node.shutdown.has_begun() || node.is_following();
        if has_ended || status.progress().state == consumers::State::Retrying {
            break;
        }
    }
    false
}

/// Returns the start of the oldest bucket from `frozen_us` on that has a dead letter, or `i64::MAX`.
async fn oldest_failed_us(worker: &Worker, id: CollectionId, frozen_us: i64) -> Result<i64> {
    let [low, high] = [0, u32::MAX].map(|number| Bound::Included(system::part_key(id, number)));
    let range = Some(Source::Keys(ordered::Op::Range { low, high }));
    let mut oldest_us = i64::MAX;
    for row in store::read(worker, DEAD_LETTERS, range, LETTER_COLUMNS.len(), None).await? {
        let payload = system::text(&row[LETTER_COLUMNS.len() - 1])?;
        let (key, _, bucket_us): (Option<Vec<String>>, bool, Option<i64>) =
            serde_json::from_str(payload).map_err(|_| system::corrupt("sys.dead_letters"))?;
        // A letter without a key stands for any bucket.
        let bucket_us = key.map_or(Some(frozen_us), |_| bucket_us);
        oldest_us = oldest_us.min(bucket_us.filter(|us| *us >= frozen_us).unwrap_or(i64::MAX));
    }
    Ok(oldest_us)
}
