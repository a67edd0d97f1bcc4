//! Evaluates the operators of a seek plan for a batch of outer rows.
//!
//! Row goals work as in [`crate::run::small`]: an operator returns exactly the first `goal` rows of each outer row, and the
//! input of a step that falls short is evaluated again with a larger goal.

use futures::FutureExt;
use futures::future::{LocalBoxFuture, try_join_all};
use nodedb_bridge::op::seek::SEEK_ROWS_MAX;
use nodedb_expr::expr::Expr;
use nodedb_planner::plan::seek::{Operator, Prefix, RowStep, Subquery};
use nodedb_types::{Value, threshold};

use super::{Row, Run};
use crate::run::small::{Abort, Outcome, within};

/// What evaluating one operator counts for besides its rows.
const WORK_PER_OPERATOR: usize = 16;
/// The factor by which the row goal of an input grows if it has given no result yet.
const GROWTH: usize = 4;

/// The most rows that one operator returns.
fn rows_max() -> usize {
    threshold(SEEK_ROWS_MAX, 8)
}

/// The rows of one outer row.
pub(super) fn rows_of(rows: &[Row], origin: u32) -> &[Row] {
    let from = |origin: u32| rows.partition_point(|row| row.origin < origin);
    &rows[from(origin)..from(origin + 1)]
}

/// Skips `offset` rows of each outer row, and keeps at most `limit` of the others.
fn cut(rows: &mut Vec<Row>, offset: usize, limit: Option<usize>) {
    let (mut origin, mut seen) = (0, 0);
    rows.retain(|row| {
        seen = if row.origin == origin { seen + 1 } else { 1 };
        origin = row.origin;
        seen > offset && limit.is_none_or(|limit| seen - offset <= limit)
    });
}

/// Whether a step returns at least one row for each row of its input.
fn keeps_rows(step: &RowStep) -> bool {
    matches!(
        step,
        RowStep::Compute(_)
            | RowStep::Subqueries(_)
            | RowStep::Window { .. }
            | RowStep::Join { is_left: true, .. }
    )
}

/// If `step` aggregates parents that are joined with their children, returns the plan of the parents and the join. A join
/// has the order of its left side, so a page of groups needs only a page of parents.
fn before_join<'a>(input: &'a Operator, step: &RowStep) -> Option<(&'a Operator, &'a RowStep)> {
    fn begins_with_read(operator: &Operator) -> bool {
        match operator {
            Operator::Stage { input, .. } => begins_with_read(input),
            other => matches!(other, Operator::Read(..)),
        }
    }
    let (RowStep::Aggregate { .. }, Operator::Stage { input, step, .. }) = (step, input) else {
        return None;
    };
    let RowStep::Join { right, .. } = &**step else {
        return None;
    };
    let is_unique = matches!(right, Operator::Read(read, _) if read.shape.is_by_key);
    (!is_unique && begins_with_read(input)).then_some((&**input, &**step))
}

/// What a step refers to besides its input.
#[derive(Clone, Copy)]
struct Scope<'a> {
    outer: &'a [Row],
    /// The working table of the innermost recursion.
    working: &'a [Row],
}

impl Run<'_> {
    /// Returns the rows of an operator for each outer row. A `goal` is at least 1.
    pub(super) fn operator<'a>(
        &'a self,
        operator: &'a Operator,
        outer: &'a [Row],
        working: &'a [Row],
        goal: Option<usize>,
    ) -> LocalBoxFuture<'a, Outcome<Vec<Row>>> {
        async move {
            let scope = Scope { outer, working };
            let mut rows = match operator {
                _ if outer.is_empty() => Vec::new(),
                Operator::Once => self.for_each_outer(outer, &outer[..1], &[])?,
                Operator::Working(copies) => self.for_each_outer(outer, working, copies)?,
                Operator::Read(read, slots) => self.read(read, slots, outer, goal).await?,
                Operator::Limit {
                    input,
                    limit,
                    offset,
                } => {
                    let limit = self.count(limit.as_deref(), outer[0])?;
                    let offset = self.count(offset.as_deref(), outer[0])?.unwrap_or(0);
                    // The goal does not pass, so that every evaluation chooses the same rows.
                    let end = limit.map(|limit| limit.saturating_add(offset));
                    let end = end.filter(|end| *end <= rows_max());
                    let outer = if limit == Some(0) { &outer[..0] } else { outer };
                    let mut rows = self.operator(input, outer, working, end).await?;
                    cut(&mut rows, offset, limit);
                    rows
                }
                Operator::Append { branches, order } => {
                    let branches = branches.iter();
                    let parts = branches.map(|own| self.operator(own, outer, working, goal));
                    let mut rows = try_join_all(parts).await?.concat();
                    self.attempt(|| self.sort(&mut rows, order))?;
                    rows
                }
                Operator::Recursive { start, step } => {
                    self.recursive([&**start, &**step], scope, goal).await?
                }
                Operator::Stage {
                    input,
                    prefix,
                    step,
                } => self.stage(input, prefix, step, scope, goal).await?,
            };
            self.worked(WORK_PER_OPERATOR + rows.len())?;
            cut(&mut rows, 0, goal);
            within(rows.len(), rows_max())?;
            self.charge()?;
            Ok(rows)
        }
        .boxed_local()
    }

    /// Gives every outer row one row for each of `sources`. `copies` has the slots to fill, and those of their values.
    fn for_each_outer(
        &self,
        outer: &[Row],
        sources: &[Row],
        copies: &[(usize, usize)],
    ) -> Outcome<Vec<Row>> {
        within(outer.len() * sources.len(), rows_max())?;
        let mut rows = self.new_list(&[]);
        let mut store = self.store.borrow_mut();
        for origin in 0..outer.len() as u32 {
            for source in sources {
                let row = store.new_row(outer, origin)?;
                for (slot, from) in copies {
                    let cell = store.cell(*source, *from);
                    store.set_cell(row, *slot, cell);
                }
                rows.push(row);
            }
        }
        Ok(rows)
    }

    /// Evaluates `LIMIT` or `OFFSET`. The ordinary plan reports an invalid count.
    fn count(&self, e: Option<&Expr>, row: Row) -> Outcome<Option<usize>> {
        let Some(e) = e else {
            return Ok(None);
        };
        match self.attempt(|| self.evaluate(e, row))? {
            Value::Null => Ok(None),
            Value::Int8(rows) => usize::try_from(rows).map(Some).map_err(|_| Abort::TooLarge),
            _ => Err(Abort::TooLarge),
        }
    }

    async fn recursive(
        &self,
        [start, step]: [&Operator; 2],
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Vec<Row>> {
        // Each outer row would need a working table of its own.
        within(scope.outer.len(), 1)?;
        let mut rows = self
            .operator(start, scope.outer, scope.working, None)
            .await?;
        let mut done = 0;
        while done < rows.len() && goal.is_none_or(|goal| rows.len() < goal) {
            let more = self
                .operator(step, scope.outer, &rows[done..], None)
                .await?;
            done = rows.len();
            rows.extend_from_slice(&more);
            self.recycle(more);
            within(rows.len(), rows_max())?;
        }
        Ok(rows)
    }

    /// Applies a step to ever longer prefixes of its input, until each outer row has `goal` rows or no more input.
    async fn stage(
        &self,
        input: &Operator,
        prefix: &Prefix,
        step: &RowStep,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Vec<Row>> {
        let (input, join) =
            before_join(input, step).map_or((input, None), |(left, join)| (left, Some(join)));
        let mut asked = goal.and_then(|goal| match (prefix, step) {
            (Prefix::Whole, _) => None,
            _ if join.is_some_and(keeps_rows) => Some(goal + 1),
            (Prefix::Any, _) if keeps_rows(step) => Some(goal),
            (_, RowStep::Aggregate { .. }) if join.is_none() => Some(GROWTH * goal + 1),
            _ => Some(goal + goal / 4 + 1),
        });
        loop {
            // No operator returns more rows than its limit, so the loop ends.
            asked = asked.filter(|rows| *rows <= rows_max());
            let mut rows = self
                .operator(input, scope.outer, scope.working, asked)
                .await?;
            let is_exact = matches!(prefix, Prefix::Any) && keeps_rows(step);
            let open = match asked {
                Some(asked) if !is_exact => self.trim(&mut rows, prefix, asked)?,
                _ => Vec::new(),
            };
            if let Some(join) = join {
                rows = Box::pin(self.step(join, rows, scope, None)).await?;
            }
            let rows = self.step(step, rows, scope, goal).await?;
            let fewest = open
                .iter()
                .map(|origin| rows_of(&rows, *origin).len())
                .min();
            asked = match (asked, goal, fewest) {
                (Some(asked), Some(_), Some(0)) => Some(GROWTH * asked),
                // The rows so far predict how many are needed. A third more makes another round unlikely.
                (Some(asked), Some(goal), Some(kept)) if kept < goal => {
                    let predicted = asked * (goal + goal / 3 + 1) / kept;
                    Some(predicted.clamp(asked + asked / 2 + 1, 2 * GROWTH * asked))
                }
                _ => return Ok(rows),
            };
            self.recycle(rows);
        }
    }

    /// Returns the origins that have all `asked` rows, and so may have more. Removes their last runs if the step needs
    /// complete runs.
    fn trim(&self, rows: &mut Vec<Row>, prefix: &Prefix, asked: usize) -> Outcome<Vec<u32>> {
        let groups = rows.chunk_by(|a, b| a.origin == b.origin);
        let full = groups.filter(|own| own.len() >= asked);
        let open: Vec<u32> = full.map(|own| own[0].origin).collect();
        if let Prefix::Runs(keys) = prefix
            && !open.is_empty()
        {
            self.attempt(|| self.set_keys(rows, keys))?;
            for origin in &open {
                let end = rows.partition_point(|row| row.origin <= *origin);
                let last = rows[end - 1];
                let before = rows[..end].iter().rev();
                let run = before.take_while(|row| self.are_peers(row, &last)).count();
                rows.drain(end - run..end);
            }
        }
        Ok(open)
    }

    /// Applies a step. It may leave out rows beyond the first `goal` of an outer row.
    async fn step(
        &self,
        step: &RowStep,
        mut rows: Vec<Row>,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Vec<Row>> {
        match step {
            RowStep::Filter(condition) => self.attempt(|| self.filter(&mut rows, condition))?,
            RowStep::Compute(list) => self.attempt(|| {
                for row in &rows {
                    for (slot, e) in list {
                        self.compute(*row, *slot, e, *row)?;
                    }
                }
                Ok(())
            })?,
            RowStep::Subqueries(all) => match &all[..] {
                [only] => self.subquery(only, &rows, scope).await?,
                _ => {
                    try_join_all(all.iter().map(|own| self.subquery(own, &rows, scope))).await?;
                }
            },
            RowStep::Join { right, is_left } => {
                let found = self.operator(right, &rows, scope.working, goal).await?;
                let joined = join(&rows, found, *is_left);
                self.recycle(std::mem::replace(&mut rows, joined));
                self.context.account.examine(rows.len() as u64);
            }
            RowStep::Sort(order) => self.attempt(|| self.sort(&mut rows, order))?,
            RowStep::Distinct(keys) => {
                self.attempt(|| self.group(&mut rows, keys))?;
                rows.dedup_by(|next, first| self.are_peers(next, first));
            }
            RowStep::SetOperation {
                keys,
                is_right,
                rule,
            } => return self.attempt(|| self.set_operation(keys, is_right, *rule, rows)),
            RowStep::Aggregate { keys, slots, calls } => {
                return self.attempt(|| self.aggregate(keys, slots, calls, rows, scope.outer));
            }
            RowStep::Window {
                partition,
                order,
                calls,
            } => self.attempt(|| self.window(partition, order, calls, &mut rows))?,
        }
        Ok(rows)
    }

    pub(super) fn filter(&self, rows: &mut Vec<Row>, condition: &Expr) -> Outcome<()> {
        let mut kept = 0;
        for at in 0..rows.len() {
            if self.holds(condition, rows[at])? {
                rows.swap(kept, at);
                kept += 1;
            }
        }
        rows.truncate(kept);
        Ok(())
    }

    async fn subquery(&self, subquery: &Subquery, rows: &[Row], scope: Scope<'_>) -> Outcome<()> {
        let mut asking = self.new_list(rows);
        if let Some(guard) = &subquery.guard {
            self.attempt(|| self.filter(&mut asking, guard))?;
        }
        let outer = if subquery.is_correlated {
            &asking[..]
        } else {
            &asking[..asking.len().min(1)]
        };
        let goal = Some(1 + usize::from(subquery.value.is_some()));
        let found = self
            .operator(&subquery.plan, outer, scope.working, goal)
            .await?;
        if subquery.value.is_none() && subquery.guard.is_some() {
            for row in rows {
                self.set(*row, subquery.slot, Value::Bool(false))?;
            }
        }
        for (row, at) in asking.iter().zip(0..) {
            let own = rows_of(&found, if subquery.is_correlated { at } else { 0 });
            match (subquery.value, own) {
                (None, _) => self.set(*row, subquery.slot, Value::Bool(!own.is_empty()))?,
                (Some(_), []) => {}
                (Some(slot), [only]) => {
                    let mut store = self.store.borrow_mut();
                    let cell = store.cell(*only, slot);
                    store.set_cell(*row, subquery.slot, cell);
                }
                // The ordinary plan reports the error of a scalar subquery with several rows.
                (Some(_), _) => return Err(Abort::TooLarge),
            }
        }
        self.recycle(asking);
        self.recycle(found);
        Ok(())
    }
}

/// Turns the rows that were `found` for the rows of `left` into the rows of a join. They have the values of both already.
fn join(left: &[Row], mut found: Vec<Row>, is_left: bool) -> Vec<Row> {
    if is_left {
        let matched = found.len();
        for (row, origin) in left.iter().zip(0..) {
            if rows_of(&found[..matched], origin).is_empty() {
                found.push(Row { origin, ..*row });
            }
        }
        found.sort_by_key(|row| row.origin);
    }
    for row in &mut found {
        row.origin = left[row.origin as usize].origin;
    }
    found
}
