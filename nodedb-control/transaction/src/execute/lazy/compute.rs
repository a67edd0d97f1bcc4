//! The filters, projections and joins of a lazy query.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{array_of, arrow_failure};
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr, call};
use nodedb_expr::rel::Rel;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::size::heap_bytes;
use nodedb_planner::relational::Columns;
use nodedb_planner::relational::lazy::{among, fill, filled, stands_alone, used_by};
use nodedb_types::{Failure, Result, Value, budget};

use super::node::{Node, Operator, batch_with};
use super::portion::Portions;
use super::{ALL, Run, constants, one_row};

/// Tests a condition on its input, and computes columns of the rows that pass.
pub(super) struct Compute {
    input: Node,
    condition: Option<Expr>,
    /// The output columns, and then the expressions that are evaluated only for their effects.
    cells: Vec<Expr>,
    columns: Columns,
    /// Whether the expressions refer to columns by id, and [`Run::value`] evaluates them for one row. Otherwise they refer to
    /// positions.
    is_stepped: bool,
    /// The effects of one row must come before those of the next.
    is_row_by_row: bool,
    has_effects: bool,
    /// Set if it has subqueries and no effects.
    portions: Option<Portions>,
}

impl Compute {
    /// `list` has the meanings of the columns. Those that it lacks are columns of `input`. With a `condition` it is empty.
    pub fn new(
        run: &Run,
        input: Rel,
        mut condition: Option<Expr>,
        list: Vec<(ColumnId, Expr)>,
        columns: &Columns,
    ) -> Result<Compute> {
        let cell = |(id, of): &(ColumnId, _)| {
            let meaning = list.iter().find(|(own, _)| own == id);
            meaning.map_or_else(|| Expr::column(*id, *of), |(_, e)| e.clone())
        };
        let mut cells: Vec<Expr> = columns.iter().map(cell).collect();
        let is_unread = |id: &ColumnId| columns.iter().all(|(own, _)| own != id);
        let unread = list.iter().filter(|(id, _)| is_unread(id));
        // PostgreSQL computes an unread item for its calls, but not for its row locks.
        let locks = |e: &Expr| e.callees().iter().any(|own| own.locking_part().is_some());
        let unread = unread.filter(|(_, e)| e.has_effects() && !locks(e));
        cells.extend(unread.map(|(_, e)| e.clone()));
        let all = || cells.iter().chain(&condition);
        let has_effects = all().any(|e| e.laziness() != Laziness::Never);
        let is_ordered = call::is_ordered(all());
        let is_stepped = all().any(|e| e.has_subquery() || is_ordered && e.may_wait());
        let is_row_by_row =
            is_stepped || is_ordered || has_effects && input.laziness() != Laziness::Never;
        let read = among(&input, used_by(all()));
        for e in cells.iter_mut().chain(&mut condition) {
            let own = std::mem::replace(e, Expr::bool(true));
            *e = if is_stepped {
                with_shared_subqueries(run, own)
            } else {
                positioned(own, &mut |id| read.iter().position(|(own, _)| *own == id))?
            };
        }
        let portions = (is_stepped && !has_effects).then(|| {
            let input = Box::new(one_row());
            let operator = match condition.clone() {
                Some(predicate) => Rel::Filter { input, predicate },
                None => {
                    let ids = columns.iter().map(|(id, _)| *id);
                    let distinct = BTreeMap::from_iter(ids.zip(cells.iter().cloned()));
                    let expressions = distinct.into_iter().collect();
                    Rel::Project { input, expressions }
                }
            };
            Portions::new(operator, columns)
        });
        Ok(Compute {
            portions,
            input: Node::new(input, read),
            condition,
            cells,
            columns: columns.clone(),
            is_stepped,
            is_row_by_row,
            has_effects,
        })
    }

    async fn of_batch(&self, run: &Run, mut batch: RecordBatch) -> Result<RecordBatch> {
        if let Some(condition) = &self.condition {
            let step = async || {
                let kept = Box::pin(call::filter(condition, batch.clone(), &run.evaluator));
                run.context.deadline.guard(kept).await?
            };
            batch = run.waiting(step).await?;
        }
        let mut arrays = run.evaluate(&self.cells, &batch).await?;
        arrays.truncate(self.columns.len());
        batch_with(&self.columns, arrays, batch.num_rows())
    }

    async fn of_row(&self, run: &Run, row: &RecordBatch) -> Result<RecordBatch> {
        let values = budget::scope(|| constants(&self.input.columns, row, 0))?;
        let known = |e: &Expr| budget::scope(|| Ok(filled(e.clone(), &values)));
        for term in self.condition.iter().cloned().flat_map(Expr::conjuncts) {
            if run.value(known(&term)?).await? != Value::Bool(true) {
                return super::concatenated(&self.columns, &[]);
            }
        }
        let (mut arrays, mut memory) = (Vec::new(), Charge::new(run.context.account()));
        for cell in &self.cells {
            let value = run.value(known(cell)?).await?;
            memory.add(heap_bytes(&value))?;
            arrays.push(budget::scope(|| array_of(&cell.data_type(), [&value]))?);
        }
        arrays.truncate(self.columns.len());
        batch_with(&self.columns, arrays, 1)
    }
}

/// Makes each uncorrelated subquery run at most once, however many rows reach it.
fn with_shared_subqueries(run: &Run, e: Expr) -> Expr {
    let Ok(e) = e.transform::<!>(&mut |mut part| {
        if let Expr::Subquery(subquery) = &mut part
            && stands_alone(&mut subquery.rel)
        {
            subquery.rel = run.shared(subquery.rel.clone(), subquery.columns.clone());
        }
        Ok(part)
    });
    e
}

impl Operator for Compute {
    fn next<'a>(
        &'a mut self,
        run: &'a Run,
        wanted: u64,
    ) -> LocalBoxFuture<'a, Result<Option<RecordBatch>>> {
        Box::pin(async move {
            if let Some(portions) = &mut self.portions
                && let Some(rows) = Box::pin(portions.next(run, &mut self.input, wanted)).await?
            {
                return Ok(Some(rows));
            }
            let wanted = if self.is_row_by_row {
                1
            } else if !self.has_effects && self.input.is_free() {
                ALL
            } else {
                wanted
            };
            let Some(batch) = self.input.next(run, wanted).await? else {
                return Ok(None);
            };
            if self.is_stepped {
                self.of_row(run, &batch).await.map(Some)
            } else {
                self.of_batch(run, batch).await.map(Some)
            }
        })
    }

    fn is_free(&self) -> bool {
        !self.has_effects && self.input.is_free()
    }
}

/// A nested loop: evaluates a query for one row of its left side after another, with that row's values as constants.
pub(super) struct Loop {
    left: Node,
    body: Rel,
    /// The columns that are read of the body.
    of_body: Columns,
    columns: Columns,
    /// Whether a left row without a match is returned with NULLs.
    is_outer: bool,
    /// The left row, the evaluation of the body for it, and whether that has given a row.
    current: Option<(RecordBatch, Node, bool)>,
    portions: Option<Portions>,
}

impl Loop {
    /// `used` has the columns of `left` that the body refers to. `whole` is the operator that the loop stands for, if
    /// evaluating the body has no effect.
    pub fn new(
        left: Rel,
        (body, mut used): (Rel, BTreeSet<ColumnId>),
        is_outer: bool,
        whole: Option<Rel>,
        columns: &Columns,
    ) -> Loop {
        let shown = columns.iter().map(|(id, _)| *id);
        used.extend(shown.clone());
        let of_left = among(&left, used);
        Loop {
            left: Node::new(left, of_left),
            of_body: among(&body, shown.collect()),
            body,
            columns: columns.clone(),
            is_outer,
            current: None,
            portions: whole.map(|operator| Portions::new(operator, columns)),
        }
    }

    /// Joins a left row with `rows` of the body, or with NULLs.
    fn joined(&self, left: &RecordBatch, rows: Option<&RecordBatch>) -> Result<RecordBatch> {
        let count = rows.map_or(1, RecordBatch::num_rows);
        let first = UInt32Array::from_value(0, count);
        let column = |(id, of): &(ColumnId, _)| -> Result<ArrayRef> {
            let position = |columns: &Columns| columns.iter().position(|(own, _)| own == id);
            match (position(&self.left.columns), position(&self.of_body), rows) {
                (Some(at), ..) => take(left.column(at), &first, None).map_err(arrow_failure),
                (None, Some(at), Some(rows)) => Ok(rows.column(at).clone()),
                (None, Some(_), None) => array_of(of, [&Value::Null]),
                (None, None, _) => Err(Failure::internal("a column of no side of a join")),
            }
        };
        let arrays = budget::scope(|| self.columns.iter().map(column).collect())?;
        batch_with(&self.columns, arrays, count)
    }
}

impl Operator for Loop {
    fn next<'a>(
        &'a mut self,
        run: &'a Run,
        wanted: u64,
    ) -> LocalBoxFuture<'a, Result<Option<RecordBatch>>> {
        Box::pin(async move {
            loop {
                let Some((left, mut body, has_matched)) = self.current.take() else {
                    if let Some(portions) = &mut self.portions
                        && let Some(rows) =
                            Box::pin(portions.next(run, &mut self.left, wanted)).await?
                    {
                        return Ok(Some(rows));
                    }
                    // One left row may give all the rows that are wanted.
                    let Some(left) = self.left.next(run, 1).await? else {
                        return Ok(None);
                    };
                    let body = budget::scope(|| {
                        let mut body = self.body.clone();
                        fill(&mut body, &constants(&self.left.columns, &left, 0)?);
                        Ok(Node::new(body, self.of_body.clone()))
                    })?;
                    self.current = Some((left, body, false));
                    continue;
                };
                if let Some(rows) = body.next(run, wanted).await? {
                    let joined = self.joined(&left, Some(&rows))?;
                    self.current = Some((left, body, true));
                    return Ok(Some(joined));
                }
                if self.is_outer && !has_matched {
                    return self.joined(&left, None).map(Some);
                }
            }
        })
    }
}
