//! The background job that erases versions of system-versioned tables after their `history_retention`.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::log::Author;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::node::activity::Origin;
use nodedb_types::wall_time::Downtime;
use nodedb_types::{Collection, CollectionId, Result, Value};

use super::{LEAST_US, ROWS_AT_A_TIME, ask, is_of_size, run_deletion};

/// A pass scans the history, so one begins after a hundredth of the retention, and at least so often.
const MOST_US: i64 = 3_600_000_000;

#[derive(Default)]
pub struct HistoryRetention {
    /// For each table, its retention and when its next pass begins. Both are in microseconds.
    due: HashMap<CollectionId, (i64, i64)>,
}

impl BackgroundJob for HistoryRetention {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (catalog, now) = (
                context.worker.catalog.load(),
                context.worker.node.clock.time().unix_us(),
            );
            let retention = |table: &Collection| {
                Some(table.properties.versioning.as_ref()?.retention.as_ref()?.1)
            };
            self.due.retain(|id, (kept, due)| {
                // The wall clock may have been set back.
                (*due - MOST_US..*due).contains(&now)
                    && catalog
                        .collection_by_id(*id)
                        .and_then(|table| retention(table))
                        == Some(*kept)
            });
            for table in catalog
                .all_collections()
                .take_while(|_| !context.must_stop())
            {
                let Some(kept) = retention(table).filter(|_| !self.due.contains_key(&table.id))
                else {
                    continue;
                };
                self.due.insert(
                    table.id,
                    (kept, now + (kept / 100).clamp(LEAST_US, MOST_US)),
                );
                let times = context.worker.node.clock.wall_times();
                let horizon = times.aged(kept, now, Downtime::Confirmed);
                if let Err(failure) = erase(context, table, horizon.unix_us()).await {
                    Author::of_owner(table.access.owner).logs(|| {
                        tracing::warn!(
                            table = %table.name,
                            "could not erase old versions: {failure}"
                        );
                    });
                }
            }
            Ok(())
        })
    }
}

/// Erases the versions that have ended before the time `horizon_us` of the commit clock, a bounded number with each statement.
async fn erase(context: &JobContext, table: &Arc<Collection>, horizon_us: i64) -> Result<()> {
    let mut session = Session::of_owner(&context.worker, Origin::default(), table)?;
    let (name, horizon) = (Sql::relation(&table.name), [Value::TimestampTz(horizon_us)]);
    let ctid = Sql::name(nodedb_query::INTERNAL_CTID);
    let old = sql!(
        "SELECT {} FROM {} FOR SYSTEM_TIME ALL WHERE row_end < $1 LIMIT",
        ctid,
        name
    );
    let mut rows_max = ROWS_AT_A_TIME;
    while !context.must_stop()
        && !ask(&mut session, sql!("{} 1", old), &horizon)
            .await?
            .is_empty()
    {
        let deletion = sql!(
            "DELETE HISTORY FROM {} WHERE row_end < $1 AND {} IN ({} {})",
            name,
            ctid,
            old,
            Sql::integer(rows_max)
        );
        rows_max = match run_deletion(&mut session, table, deletion, &horizon).await {
            Ok(()) => ROWS_AT_A_TIME.min(rows_max + rows_max / 4 + 1),
            Err(failure) if is_of_size(&failure) && rows_max > 1 => (rows_max / 8).max(1),
            Err(failure) => return Err(failure),
        };
    }
    Ok(())
}
