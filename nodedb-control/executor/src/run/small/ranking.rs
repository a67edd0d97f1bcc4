//! Runs a top-k ranking on the cores, and merges their best rows.

use arrow::array::RecordBatch;
use nodedb_bridge::reply::Frame;
use nodedb_planner::access::plan_ranking;
use nodedb_planner::plan::SetPlan;
use nodedb_planner::plan::small::Ranking;
use nodedb_types::{Failure, threshold};

use super::node::for_each_outer;
use super::rows::{Rows, Scope};
use super::{Abort, Outcome, Run, attempt, within};
use crate::run::ScanRun;

impl Run<'_> {
    pub(super) async fn ranking(&self, ranking: &Ranking, scope: Scope<'_>) -> Outcome<Rows> {
        let columns = Vec::from_iter(
            ranking
                .query
                .columns
                .iter()
                .map(|(id, own)| (*id, own.data_type)),
        );
        let ids = Vec::from_iter(columns.iter().map(|(id, _)| *id));
        if scope.outer.origins.is_empty() {
            return Ok(Rows::empty(&columns));
        }
        if !self.ctes.borrow().contains_key(&ranking.number) {
            let plan = nodedb_types::budget::scope(|| {
                plan_ranking(ranking.query.clone(), scope.given, &self.sets)
            })?;
            let plan = plan.ok_or(Abort::TooLarge)?;
            let mut parts = Vec::new();
            for batch in self.best_rows(ranking, &plan).await? {
                let batch = attempt(|| Ok(plan.projection.apply(&batch)?))?;
                let mut rows = Rows::new(vec![0; batch.num_rows()]);
                rows.columns
                    .extend(ids.iter().copied().zip(batch.columns().iter().cloned()));
                parts.push(self.hold(rows).await?);
            }
            let rows = if parts.is_empty() {
                Rows::empty(&columns)
            } else {
                Rows::concat(parts)?.cut(plan.offset as usize, None)?
            };
            self.ctes
                .borrow_mut()
                .entry(ranking.number)
                .or_insert((rows.arrays(), rows.len()));
        }
        let (arrays, rows) = self.ctes.borrow()[&ranking.number].clone();
        for_each_outer(scope, &ids, arrays, rows)
    }

    /// Returns the output of the plan's set query, merged and cut at its limit.
    async fn best_rows(&self, ranking: &Ranking, plan: &SetPlan) -> Outcome<Vec<RecordBatch>> {
        let (merge, limit) = plan
            .merge
            .as_ref()
            .zip(plan.query.limit)
            .ok_or(Abort::TooLarge)?;
        within(limit as usize, threshold(Ranking::ROWS_MAX, 100))?;
        let (mut query, mut streams) = (plan.query.clone(), Vec::new());
        if self.context.reports.is_some() {
            std::sync::Arc::make_mut(&mut query).explain = true;
        }
        for mut reply in self.context.host.send_ranked(query.clone()).await? {
            let mut batches = Vec::new();
            let report = loop {
                match reply.next().await {
                    Some(Frame::Batch(batch)) => {
                        self.charge(batch.get_array_memory_size()).await?;
                        batches.push(batch);
                    }
                    Some(Frame::End(report)) => break report,
                    Some(Frame::Failed(failure)) => return Err(failure.into()),
                    _ => {
                        return Err(Failure::internal(
                            "a core has not answered a ranking with rows",
                        )
                        .into());
                    }
                }
            };
            self.scans.borrow_mut().extend(report.map(|report| ScanRun {
                scan_id: Some(ranking.scan.id),
                query: Some(query.clone()),
                report: *report,
            }));
            streams.push(batches);
        }
        Ok(merge.merge(streams, Some(limit as usize))?)
    }
}
