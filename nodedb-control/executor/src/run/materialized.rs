//! Computes a materialized CTE before the rest of its query, if a subquery reads it.
//!
//! A subquery may run as a plan of its own ([`super::probe`]), so it cannot share a subplan with the main query. All
//! references to such a CTE become reads of stored rows instead. The planner shares the other materialized CTEs.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{Pieces, ResultColumn, VirtualTable};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Query, Rel, VirtualRef};
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::relational::for_subqueries;
use nodedb_types::{Failure, Result};

use super::error::unwrap;
use super::shared::Kept;
use super::temporary::TemporaryFiles;
use super::{RunContext, session};

/// The result of a CTE, in memory or in a temporary file.
struct StoredRows {
    columns: Vec<ResultColumn>,
    batches: Arc<Mutex<Kept>>,
    count: u64,
    /// The data error that ended the CTE. Only a reader that gets past the last batch raises it.
    failure: Option<Failure>,
}

impl VirtualTable for StoredRows {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        Err(Failure::internal("a materialized CTE is read in batches"))
    }

    fn pieces(&self, columns: &[usize]) -> Option<Pieces> {
        let (batches, columns) = (self.batches.clone(), columns.to_vec());
        let stored = (0..).map_while(move |at| {
            let batches = batches.lock().unwrap_or_else(PoisonError::into_inner);
            let batch = batches.get(at).map_err(unwrap).transpose()?;
            Some(batch.and_then(|batch| batch.project(&columns).map_err(arrow_failure)))
        });
        Some(Box::new(stored.chain(self.failure.clone().map(Err))))
    }

    fn count(&self) -> Option<u64> {
        Some(self.count)
    }
}

/// Computes each uncorrelated materialized CTE that a subquery of `rel` reads, and replaces all references to it.
pub(super) async fn evaluate_all(
    rel: &mut Rel,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<()> {
    while let Some((cte, body)) = innermost(rel, false) {
        let table = VirtualRef {
            name: format!("CTE {cte}"),
            table: Arc::new(evaluate(body, environment, context, files).await?),
        };
        replace(rel, cte, &table);
    }
    Ok(())
}

/// Returns the id and the body of the next CTE to compute.
fn innermost(rel: &Rel, is_in_subquery: bool) -> Option<(u32, Rel)> {
    let mut inputs = rel.inputs().into_iter();
    let mut found = inputs.find_map(|input| innermost(input, is_in_subquery));
    for e in rel.expressions() {
        e.visit(&mut |part| {
            if let (Expr::Subquery(subquery), None) = (part, &found) {
                found = innermost(&subquery.rel, true);
            }
        });
    }
    match rel {
        Rel::Materialized { cte, input } if is_in_subquery && found.is_none() => {
            let mut body = (**input).clone();
            (body.outer_columns().is_empty() && !is_in_recursion(&mut body, &mut Vec::new()))
                .then_some((*cte, body))
        }
        _ => found,
    }
}

async fn evaluate(
    rel: Rel,
    environment: &Environment,
    context: &RunContext,
    files: Option<&TemporaryFiles>,
) -> Result<StoredRows> {
    let plan = RelationalPlan::new(Query::of(rel), environment.clone());
    let task = session::task(&context.account, files).map_err(unwrap)?;
    let (columns, mut batches) = (plan.columns(), Kept::new(&task));
    let (mut count, mut failure) = (0, None);
    let mut rows = session::run(plan, context.clone(), files.cloned());
    while let Some(batch) = rows.next().await {
        match batch {
            Ok(batch) => {
                count += batch.num_rows() as u64;
                batches.push(&batch, &task).map_err(unwrap)?;
            }
            Err(cause) if cause.is_of_values() => failure = Some(cause),
            Err(cause) => return Err(cause),
        }
    }
    Ok(StoredRows {
        columns,
        batches: Arc::new(Mutex::new(batches)),
        count,
        failure,
    })
}

fn replace(rel: &mut Rel, wanted: u32, table: &VirtualRef) {
    if matches!(rel, Rel::Materialized { cte, .. } if *cte == wanted) {
        *rel = Rel::Virtual {
            table: table.clone(),
            columns: rel.columns().into_iter().map(|(id, _)| id).collect(),
        };
    }
    for input in rel.inputs_mut() {
        replace(input, wanted, table);
    }
    for_subqueries(rel, &mut |subquery| {
        replace(&mut subquery.rel, wanted, table)
    });
}
