//! Plans the queries that a write or a lock can describe only while it runs.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{ColumnId, Query, Rel, VirtualRef};
use nodedb_types::{Collection, DataType, Result, Value, budget};

use crate::access::{self, SourceQuery};
use crate::plan::relational::RelationalPlan;
use crate::plan::upsert::{Conflict, QueriedUpdate};
use crate::plan::{
    CheckQueries, Checked, CheckedRows, LockPlan, Plan, RowsTable, WriteSource, put_rows, trigger,
};

impl LockPlan {
    /// Plans the query that reads the rows to lock: the first `most` rows, or all rows for `None`.
    pub fn read(&self, most: Option<u64>) -> Result<Plan> {
        if let Some(plan) = self.first.take().filter(|_| most == self.first_read()) {
            return Ok(plan);
        }
        let given = Given::new(&self.parameters, &self.environment);
        access::plan_query(self.limited(most.map(constant)), &given)
    }

    /// Plans the first read of the rows to lock, with the plan that `source` has kept from earlier executions.
    pub fn plan_first(&self, source: &SourceQuery, given: &Given<'_>) -> Result<()> {
        let most = self.first_read();
        let plan = match most.filter(|_| self.read_ahead.is_some()) {
            // The number differs between executions, so it is one more parameter.
            Some(rows) => {
                let limit = Expr::Parameter(self.parameters.len(), DataType::Int8);
                let parameters = [&self.parameters[..], &[row_count(rows)]].concat();
                let given = Given::new(&parameters, given.environment);
                source.instantiate(&given, self.wanted(), || self.limited(Some(limit.clone())))?
            }
            None => source.instantiate(given, most, || self.limited(most.map(constant)))?,
        };
        self.first.set(Some(plan));
        Ok(())
    }

    fn limited(&self, limit: Option<Expr>) -> Query {
        let mut query = (*self.query).clone();
        let has_calls = |(_, e): &(ColumnId, Expr)| e.sequence_calls() > 0 || e.calls_routine();
        // Calls in the select list are made only for the rows that are read.
        let limited = if matches!(&query.rel, Rel::Project { expressions, .. } if expressions.iter().any(has_calls))
        {
            query.rel.inputs_mut().swap_remove(0)
        } else {
            &mut query.rel
        };
        if limit.is_some() {
            let input = Box::new(limited.clone());
            *limited = Rel::Limit {
                input,
                limit,
                offset: None,
            };
        }
        query
    }
}

fn row_count(rows: u64) -> Value {
    Value::Int8(i64::try_from(rows).unwrap_or(i64::MAX))
}

fn constant(rows: u64) -> Expr {
    Expr::Constant(row_count(rows), DataType::Int8)
}

impl CheckQueries {
    /// Plans the query that searches the written `rows` for a violation of a row policy or view check option. Pass the
    /// query's result to [`CheckQueries::verify`].
    pub fn plan(&self, kind: Checked, rows: CheckedRows) -> Result<Plan> {
        let (query, given) = (
            self.query(kind)?.query.clone(),
            Given::new(&self.parameters, &self.environment),
        );
        plan_over_rows(query, &self.collection, rows, &given)
    }
}

/// Plans a query over `rows` of `table` that are not stored. They take the place of the operator at the query's bottom.
pub fn plan_over_rows(
    mut query: Query,
    table: &Arc<Collection>,
    rows: CheckedRows,
    given: &Given<'_>,
) -> Result<Plan> {
    put_unstored(&mut query, table, rows)?;
    budget::scope(|| access::plan_query(query, given))
}

/// Makes a query read `rows` of `table` in the place of the operator at its bottom.
pub fn put_unstored(query: &mut Query, table: &Arc<Collection>, rows: CheckedRows) -> Result<()> {
    let table = VirtualRef {
        name: table.name.to_string(),
        table: Arc::new(RowsTable {
            collection: table.clone(),
            rows,
        }),
    };
    budget::scope(|| {
        put_rows(&mut query.rel, table);
        Ok(())
    })
}

impl QueriedUpdate {
    /// Plans the query that computes the new values for `conflicts`. Pass its result to [`QueriedUpdate::store`].
    pub fn plan(&self, conflicts: &[Conflict]) -> Result<Plan> {
        let given = Given::new(&self.parameters, &self.environment);
        budget::scope(|| access::plan_query(self.query(conflicts)?, &given))
    }
}

impl Plan {
    /// Returns the part of the plan that the relational executor runs, if there is one.
    pub fn into_relational(self) -> Option<RelationalPlan> {
        match self {
            Plan::Get(_) | Plan::Set(_) => None,
            Plan::Relational(plan) => Some(*plan),
            Plan::Cached(plan) => plan.plan_again().ok()?.into_relational(),
            Plan::Lock(lock) => lock.read(lock.limit).ok()?.into_relational(),
            Plan::Write(write) => match write.source {
                WriteSource::Keyed(_) | WriteSource::Ready { .. } | WriteSource::Partitions(_) => {
                    None
                }
                WriteSource::Read { read, .. } => read.into_relational(),
                WriteSource::RowByRow(rows) => match rows.input {
                    trigger::Input::Ready(_) => None,
                    trigger::Input::Read(read) => read.into_relational(),
                },
            },
        }
    }
}
