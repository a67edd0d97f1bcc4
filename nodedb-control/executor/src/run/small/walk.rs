//! Graph walks, with the searches of the general executor. One walk serves all outer rows, so they share its hops.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use datafusion_common::{DataFusionError, Result};
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt};
use nodedb_planner::plan::small::{FrontierRead, GraphWalk};
use nodedb_types::{Failure, SqlState, threshold};

use super::rows::{Rows, Scope, batch};
use super::{Abort, Outcome, ROWS_MAX, Run, WORK_MAX, attempt, within};
use crate::run::emitter::{Emitter, local_stream_of};
use crate::run::error::wrap;
use crate::run::walk::{self, Reader, WalkPlan};

/// Most vertices of one hop. The edges of more are likely to exceed [`ROWS_MAX`], which would waste the read.
const FRONTIER_MAX: usize = 200;

/// Reads the inputs of one walk with lookups.
#[derive(Clone, Copy)]
struct Lookups<'a> {
    run: &'a Run<'a>,
    scope: Scope<'a>,
    reads: &'a [FrontierRead],
    starts: &'a RecordBatch,
}

/// Converts the reason for giving up into an error that ends a walk. No client sees it unless it is a final failure. No other
/// small plan is tried, because each would meet the same frontier.
fn ending(abort: Abort) -> DataFusionError {
    wrap(match abort {
        Abort::Failed(failure) => failure,
        _ => Failure::new(
            SqlState::ProgramLimitExceeded,
            "the graph walk is too large",
        ),
    })
}

impl Lookups<'_> {
    async fn rows(self, lookup: usize, keys: Vec<ArrayRef>) -> Outcome<RecordBatch> {
        let (read, count) = (&self.reads[lookup], keys[0].len());
        within(count, threshold(FRONTIER_MAX, 3))?;
        let outer = &Rows {
            columns: read.plan.uses.iter().copied().zip(keys).collect(),
            origins: vec![0; count],
        };
        let scope = Scope {
            outer,
            ..self.scope
        };
        let rows = self.run.node(&read.plan.node, scope, None).await?;
        let arrays = read.columns.iter().map(|(id, _)| scope.column(&rows, *id));
        batch(arrays.collect::<Outcome<_>>()?, rows.len())
    }
}

impl<'a> Reader for Lookups<'a> {
    type Rows = LocalBoxStream<'a, Result<RecordBatch>>;
    const IS_ON_WORKER: bool = true;

    fn seed(&self, _: usize) -> Result<Self::Rows> {
        Ok(stream::iter([Ok(self.starts.clone())]).boxed_local())
    }

    fn look_up(&self, lookup: usize, keys: Vec<ArrayRef>) -> Result<Self::Rows> {
        Ok(stream::once(self.rows(lookup, keys))
            .map_err(ending)
            .boxed_local())
    }

    fn spend(&self, steps: usize) -> Result<()> {
        self.run.work.set(self.run.work.get() + steps);
        within(self.run.work.get(), WORK_MAX).map_err(ending)
    }
}

impl Run<'_> {
    pub(super) async fn walk(
        &self,
        node: &GraphWalk,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let account = self.context.account.clone();
        let mut plan = attempt(|| {
            Ok(WalkPlan::new(
                &node.walk,
                &node.wanted,
                &|e| scope.given.value(e),
                account,
            )?)
        })?;
        for (at, read) in node.lookups.iter().enumerate() {
            plan.add_lookup(&node.walk, at, read.input, &read.columns)?;
        }
        let [left, right] = node.ends.each_ref().map(Vec::len);
        plan.seeds
            .push([0..left, left..left + right].map(Vec::from_iter));
        let (keys, count) = (node.ends.iter().flatten(), scope.outer.len());
        // A single key needs no check: if its vertex is not visible, the join with that vertex drops all paths.
        plan.checks_seeds = count > 1;
        let starts = keys
            .clone()
            .map(|key| scope.evaluate(&key.outer, scope.outer));
        let lookups = Lookups {
            run: self,
            scope,
            reads: &node.lookups,
            starts: &batch(starts.collect::<Outcome<_>>()?, count)?,
        };
        if count == 1 {
            return self.paths(&plan, lookups, goal).await;
        }
        let rows = self.paths(&plan, lookups, None).await?;
        let own = scope.keys(&rows.origins, keys.clone().map(|key| &key.inner), &rows)?;
        let outer = scope.keys(&vec![0; count], keys.map(|key| &key.outer), scope.outer)?;
        rows.matched(&own, &outer, goal)
    }

    /// Collects all paths of a walk, or at least the first `goal`.
    async fn paths(
        &self,
        plan: &WalkPlan,
        lookups: Lookups<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let run = |emitter: Arc<Emitter>| async move { walk::run(plan, lookups, &emitter).await };
        let (mut paths, mut parts, mut count) = (local_stream_of(run), Vec::new(), 0);
        while goal.is_none_or(|goal| count < goal)
            && let Some(found) = paths.try_next().await?
        {
            let ids = plan.columns.iter().map(|(id, _)| *id);
            let rows = Rows {
                columns: ids.zip(found.columns().iter().cloned()).collect(),
                origins: vec![0; found.num_rows()],
            };
            let rows = rows.cut(0, goal.map(|goal| goal - count))?;
            count += rows.len();
            within(count, ROWS_MAX)?;
            parts.push(self.hold(rows).await?);
        }
        if parts.is_empty() {
            Ok(Rows::empty(&plan.columns))
        } else {
            Rows::concat(parts)
        }
    }
}
