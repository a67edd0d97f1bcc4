//! The operator that plans and runs a subplan, such as a search, for each of its input rows ([`nodedb_planner::relational::search`]).

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::datatypes::SchemaRef;
use futures::future::ready;
use futures::{StreamExt, TryStreamExt};
use nodedb_expr::batch::{arrow_failure, batch_of, single};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::{Expr, eval};
use nodedb_expr::rel::search::Subplan;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::relational::{Columns, search};
use nodedb_types::{Result, budget};

use super::cell::single_rows;
use super::copy::take;
use super::error::wrap;
use super::operator::{Input, Rows, operator};
use super::temporary::TemporaryFiles;
use super::{RunContext, session};

/// A subplan with everything that its runs need.
pub(super) struct Runs {
    pub plan: Arc<Subplan>,
    /// The values of the parameters. They refer to the input's columns by position.
    pub arguments: Vec<Expr>,
    /// The columns of the subplan that are read.
    pub columns: Columns,
    /// The positions of the input's columns that are repeated before them.
    pub kept: Vec<usize>,
    pub schema: SchemaRef,
    pub context: RunContext,
    pub environment: Environment,
}

impl Runs {
    /// Creates the operator. The runs follow one another, in the order of the rows of `input`.
    pub(super) fn over(self, input: Input) -> Input {
        let (schema, runs) = (self.schema.clone(), Arc::new(self));
        operator(
            "Subplan",
            vec![single_rows(input)],
            schema,
            move |inputs, task| {
                let (runs, files) = (
                    runs.clone(),
                    task.session_config().get_extension::<TemporaryFiles>(),
                );
                let rows = inputs[0].execute(0, task)?;
                let results = rows.map(move |row| runs.run(&row?, files.as_deref()).map_err(wrap));
                Ok(results.try_flatten().boxed())
            },
        )
    }

    fn run(&self, row: &RecordBatch, files: Option<&TemporaryFiles>) -> Result<Rows> {
        let value = |e: &Expr| {
            let value = single(&eval::evaluate(e, row)?, &e.data_type())?;
            Ok(Expr::Constant(value, e.data_type()))
        };
        let query = budget::scope(|| {
            let values = self
                .arguments
                .iter()
                .map(value)
                .collect::<Result<Vec<_>>>()?;
            search::instantiate(&self.plan, &self.columns, &values, &self.environment)
        })?;
        let plan = RelationalPlan::new(query, self.environment.clone());
        let kept = Vec::from_iter(self.kept.iter().map(|at| row.column(*at).clone()));
        let schema = self.schema.clone();
        let rows = session::run(plan, self.context.clone(), files.cloned()).map(move |found| {
            let found = found?;
            let first = UInt32Array::from_value(0, found.num_rows());
            let repeated = kept
                .iter()
                .map(|cell| take(cell, &first).map_err(arrow_failure));
            let arrays = repeated.chain(found.columns().iter().cloned().map(Ok));
            batch_of(
                schema.clone(),
                arrays.collect::<Result<_>>()?,
                found.num_rows(),
            )
        });
        let is_tried = self.plan.is_tried;
        let is_kept = move |found: &Result<_>| {
            !(is_tried
                && found
                    .as_ref()
                    .is_err_and(nodedb_types::Failure::is_catchable))
        };
        let rows = rows.filter(move |found| ready(is_kept(found)));
        Ok(rows.map_err(wrap).boxed())
    }
}
