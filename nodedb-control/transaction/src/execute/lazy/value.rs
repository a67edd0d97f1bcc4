//! Expressions of a lazy query. A subquery runs only if its expression reaches it, and only until its value is known.

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{rows_only, single};
use nodedb_expr::expr::fold::with_value;
use nodedb_expr::expr::{ColumnId, Expr, call, eval};
use nodedb_expr::function::caught::{REDACTED, redact};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind};
use nodedb_expr::size::heap_bytes;
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::node::Node;
use super::{ALL, Run, table_of};

/// Whether an expression only passes values on or calls functions such as `nextval`, so that a row takes no time.
fn is_instant(e: &Expr) -> bool {
    !e.any(|part| match part {
        Expr::Column { .. } | Expr::Constant(..) => false,
        Expr::Volatile { function, .. } => !function.is_of_sequences(),
        Expr::Cast { operand, .. } => !nodedb_expr::coercion::is_number(operand.data_type()),
        _ => true,
    })
}

/// Whether an expression must be evaluated one operand after another. That is so if it has subqueries, or if it may wait
/// for a lock and has other calls, which must not be repeated after the wait.
fn is_stepped(e: &Expr) -> bool {
    e.has_subquery() || e.may_wait() && call::is_ordered([e])
}

impl Run {
    /// Evaluates expressions without subqueries. They refer to the columns of `batch` by position.
    pub(super) async fn evaluate(
        &self,
        expressions: &[Expr],
        batch: &RecordBatch,
    ) -> Result<Vec<ArrayRef>> {
        let step = async || {
            if batch.num_rows() == 1 {
                return self.evaluate_row(expressions, batch).await;
            }
            let values = Box::pin(call::evaluate_all(expressions, batch, &self.evaluator));
            self.context.deadline.guard(values).await?
        };
        self.waiting(step).await
    }

    /// The evaluator would give each call of `nextval` to another thread.
    async fn evaluate_row(&self, expressions: &[Expr], row: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let (mut arrays, mut memory) = (Vec::new(), Charge::new(self.context.account()));
        for e in expressions {
            if is_instant(e) {
                arrays.push(budget::scope(|| eval::evaluate(e, row))?);
            } else {
                let array = call::evaluate(e, row, &self.evaluator);
                let array = self.context.deadline.guard(array).await??;
                memory.add(array.to_data().get_slice_memory_size().unwrap_or(0))?;
                arrays.push(array);
            }
        }
        Ok(arrays)
    }

    /// Evaluates an expression that reads no column.
    pub(super) fn value(&self, e: Expr) -> LocalBoxFuture<'_, Result<Value>> {
        Box::pin(async move {
            match e {
                Expr::Constant(value, _) => Ok(value),
                e if !is_stepped(&e) => {
                    let (of, row) = (e.data_type(), rows_only(1)?);
                    let values = self.evaluate(&[e], &row).await?;
                    budget::scope(|| single(&values[0], &of))
                }
                Expr::Subquery(subquery) => self.subquery(*subquery).await,
                Expr::And(terms) => self.junction(terms, false).await,
                Expr::Or(terms) => self.junction(terms, true).await,
                Expr::Case {
                    branches,
                    otherwise,
                    ..
                } => {
                    for (condition, result) in branches {
                        if self.value(condition).await? == Value::Bool(true) {
                            return self.value(result).await;
                        }
                    }
                    self.value(*otherwise).await
                }
                Expr::Coalesce(all, _) => {
                    for e in all {
                        let value = self.value(e).await?;
                        if !value.is_null() {
                            return Ok(value);
                        }
                    }
                    Ok(Value::Null)
                }
                Expr::With(value, body) => {
                    let value = self.constant(*value).await?;
                    self.value(with_value(*body, &value)).await
                }
                e => self.over_operands(e).await,
            }
        })
    }

    pub(super) async fn constant(&self, e: Expr) -> Result<Expr> {
        let of = e.data_type();
        Ok(Expr::Constant(self.value(e).await?, of))
    }

    async fn over_operands(&self, e: Expr) -> Result<Value> {
        if let Some(inner) = e.tried() {
            return match self.value(inner.clone()).await {
                Err(failure) if failure.is_catchable() => Ok(Value::Null),
                outcome => outcome,
            };
        }
        if let Some(inner) = e.argument_of(&REDACTED) {
            return self.value(inner.clone()).await.map_err(redact);
        }
        let (mut operands, mut memory) = (Vec::new(), Charge::new(self.context.account()));
        for child in e.children() {
            let operand = self.constant(child.clone()).await?;
            memory.add(operand.constant().map_or(0, heap_bytes))?;
            operands.push(operand);
        }
        self.value(with_operands(e, operands)?).await
    }

    /// Evaluates `AND` or `OR`, which the value `decisive` ends.
    async fn junction(&self, terms: Vec<Expr>, decisive: bool) -> Result<Value> {
        let mut result = Value::Bool(!decisive);
        for term in terms {
            match self.value(term).await? {
                Value::Bool(value) if value == decisive => return Ok(Value::Bool(value)),
                Value::Null => result = Value::Null,
                _ => {}
            }
        }
        Ok(result)
    }

    async fn subquery(&self, subquery: Subquery) -> Result<Value> {
        let (of, mut rel) = (subquery.data_type(), subquery.rel);
        let (op, decisive) = match subquery.kind {
            SubqueryKind::Exists => {
                // As in PostgreSQL, neither the select list nor the order is computed.
                while let Rel::Project { input, .. } | Rel::Sort { input, .. } = rel {
                    rel = *input;
                }
                let mut columns = rel.columns();
                columns.truncate(1);
                let first = Node::new(rel, columns).next(self, 1).await?;
                return Ok(Value::Bool(first.is_some()));
            }
            SubqueryKind::Scalar => {
                let mut rows = Node::new(rel, subquery.columns);
                let Some(first) = rows.next(self, 1).await? else {
                    return Ok(Value::Null);
                };
                if rows.next(self, 1).await?.is_some() {
                    let message = "more than one row returned by a subquery used as an expression";
                    return Err(Failure::new(SqlState::CardinalityViolation, message));
                }
                return budget::scope(|| single(first.column(0), &of));
            }
            SubqueryKind::In => (CompareOp::Eq, true),
            SubqueryKind::Any(op) => (op, true),
            SubqueryKind::All(op) => (op, false),
        };
        let (Some(operand), [(_, of)]) = (subquery.operand, &subquery.columns[..]) else {
            return Err(Failure::internal("a comparison with several columns"));
        };
        let column = Box::new(Expr::column(ColumnId(0), *of));
        let test = [Expr::Compare(
            op,
            Box::new(self.constant(operand).await?),
            column,
        )];
        // The rows of an uncorrelated subquery are in a slot. PostgreSQL reads them all into a hash table.
        let is_whole = matches!(rel, Rel::Virtual { .. }) || rel.laziness() == Laziness::Never;
        let mut rows = Node::new(rel, subquery.columns.clone());
        let (mut is_decided, mut has_null) = (false, false);
        while (is_whole || !is_decided)
            && let Some(batch) = rows.next(self, if is_whole { ALL } else { 1 }).await?
        {
            let results = self.evaluate(&test, &batch).await?;
            has_null |= results[0].null_count() > 0;
            is_decided |= results[0]
                .as_boolean()
                .iter()
                .any(|own| own == Some(decisive));
        }
        Ok(match (is_decided, has_null) {
            (true, _) => Value::Bool(decisive),
            (false, true) => Value::Null,
            (false, false) => Value::Bool(!decisive),
        })
    }

    /// Runs those uncorrelated subqueries with effects that every evaluation of `e` reaches, and puts their results in
    /// their place. The rest of the expression can then use an index. `memory` is charged for the results.
    pub(super) fn with_subqueries_run<'a>(
        &'a self,
        mut e: Expr,
        memory: &'a mut Charge,
    ) -> LocalBoxFuture<'a, Result<Expr>> {
        Box::pin(async move {
            if !e.has_subquery() || e.laziness() == Laziness::Never {
                return Ok(e);
            }
            let mut operands = Vec::new();
            for (at, child) in e.children().enumerate() {
                operands.push(if e.always_evaluates(at) {
                    self.with_subqueries_run(child.clone(), memory).await?
                } else {
                    child.clone()
                });
            }
            e = with_operands(e, operands)?;
            let Expr::Subquery(mut subquery) = e else {
                return Ok(e);
            };
            if subquery.rel.laziness() == Laziness::Never {
                return Ok(Expr::Subquery(subquery));
            }
            if !stands_alone(&mut subquery.rel) {
                // The executors can then make a join of it, which reads all rows of its tables in PostgreSQL too.
                if !has_correlated_limit(&mut subquery.rel) {
                    self.settle_uncorrelated(&mut subquery.rel, memory).await?;
                }
                return Ok(Expr::Subquery(subquery));
            }
            if matches!(subquery.kind, SubqueryKind::Scalar | SubqueryKind::Exists) {
                let value = self.constant(Expr::Subquery(subquery)).await?;
                memory.add(value.constant().map_or(0, heap_bytes))?;
                return Ok(value);
            }
            let rows = self.drain(subquery.rel, &subquery.columns, memory).await?;
            if rows.num_rows() == 0 {
                return Ok(Expr::bool(matches!(subquery.kind, SubqueryKind::All(_))));
            }
            subquery.rel = table_of(&subquery.columns, rows)?;
            Ok(match (&subquery.rel, &subquery.operand, subquery.kind) {
                (Rel::Values { rows, .. }, Some(operand), SubqueryKind::In) => {
                    Expr::InList(Box::new(operand.clone()), rows.concat())
                }
                _ => Expr::Subquery(subquery),
            })
        })
    }
}

fn has_correlated_limit(rel: &mut Rel) -> bool {
    !stands_alone(rel)
        && (rel.limits_rows() || rel.inputs_mut().into_iter().any(has_correlated_limit))
}

fn with_operands(e: Expr, operands: Vec<Expr>) -> Result<Expr> {
    let mut operands = operands.into_iter();
    let missing = || Failure::internal("an operand is missing");
    e.map_children(&mut |_| operands.next().ok_or_else(missing))
}
