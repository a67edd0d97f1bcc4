//! Uses the small executor for a query that it has declined, before the general executor starts.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::rel::{Rel, VirtualRef};
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::plan::small::Mode;
use nodedb_planner::small::{Part, parts};
use nodedb_types::{Result, budget};

use super::{SmallContext, SmallResult, run_small};
use crate::run::{Reports, RunContext, probe};

/// The rows of a part. They stay charged until the plan is dropped.
struct PartRows {
    columns: Vec<ResultColumn>,
    result: SmallResult,
}

impl VirtualTable for PartRows {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        Ok(self.result.rows.clone())
    }

    fn count(&self) -> Option<u64> {
        Some(self.result.rows.num_rows() as u64)
    }
}

/// Computes what it can of a query that [`run_small`] has declined: calls of stable routines that have one value for the
/// statement, and small joins below unsupported operators. Returns the result if the query could then run completely.
/// Otherwise the general executor must run `plan`, which now has the computed values and rows.
pub async fn run_small_parts(
    plan: &mut RelationalPlan,
    context: &SmallContext<'_>,
    general: &RunContext,
) -> Result<Option<SmallResult>> {
    if context.mode == Mode::Off || context.reports.is_some_and(Reports::is_of_plan) {
        return Ok(None);
    }
    if general.routines.is_some()
        && Box::pin(probe::evaluate_calls(plan, general)).await?
        && let Some(result) = Box::pin(run_small(plan, context)).await?
    {
        return Ok(Some(result));
    }
    let found = budget::scope(|| Ok(parts(&plan.query)));
    for Part { path, query } in found.unwrap_or_default() {
        let part = RelationalPlan::new(query, plan.environment.clone());
        let Some(result) = Box::pin(run_small(&part, context)).await? else {
            continue;
        };
        let (ids, columns) = part.query.columns.into_iter().unzip();
        let mut slot = &mut plan.query.rel;
        for at in path {
            slot = slot.inputs_mut().swap_remove(at);
        }
        let table = VirtualRef {
            name: "small part".to_owned(),
            table: Arc::new(PartRows { columns, result }),
        };
        *slot = Rel::Virtual {
            table,
            columns: ids,
        };
    }
    Ok(None)
}
