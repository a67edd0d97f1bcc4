//! The steps that compute rows from the rows of one input.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::rel::{SetCall, SetCallKind};
use nodedb_planner::plan::small::{Node, SetRule, Step, Subplan};
use nodedb_types::Value;
use nodedb_types::arrow_map::value_at;

use super::rows::{Rows, Scope};
use super::{Abort, BYTES_MAX, Outcome, PIECE_ROWS, ROWS_MAX, Run, attempt, within};
use crate::run::expand::values_of;
use crate::run::size;

/// Most values that a series gives for one row.
const SERIES_VALUES_MAX: usize = 1000;
/// What evaluating one expression counts for besides its rows.
const WORK_PER_EXPRESSION: usize = 16;

impl Run<'_> {
    /// Applies a step. It may leave out rows beyond the first `goal` of an outer row.
    pub(super) async fn step(
        &self,
        step: &Step,
        mut rows: Rows,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        match step {
            Step::Filter(condition) => rows.take(scope.select(condition, &rows)?),
            Step::Project(list) => {
                self.project(list.iter().map(|(id, e)| (*id, e)), &rows, scope)
                    .await
            }
            Step::Subquery {
                column,
                plan,
                value,
                guard,
            } => {
                let result =
                    Box::pin(self.subquery(plan, *value, guard.as_ref(), &rows, scope)).await?;
                rows.columns.push((*column, result));
                Ok(rows)
            }
            Step::Join { right, is_left } => {
                let (found, groups) = self.apply(right, &rows, scope, goal).await?;
                self.joined(join(&rows, &found, &groups, *is_left, goal)?)
                    .await
            }
            Step::Sort(order) => scope.sort(rows, order),
            Step::Distinct(keys) => rows.take(scope.groups(keys, &rows)?.firsts),
            Step::SetOperation {
                keys,
                is_right,
                rule,
            } => set_operation(keys, is_right, *rule, &rows, scope),
            Step::Aggregate { keys, calls } => {
                Box::pin(self.aggregate(keys, calls, rows, scope)).await
            }
            Step::Window(calls) => Box::pin(self.window(calls, rows, scope)).await,
            Step::Expand(calls) => self.hold(attempt(|| expand(calls, &rows, scope))?).await,
        }
    }

    /// Evaluates a node. If it is a join, each left row gets only its first `goal` partners.
    pub(super) async fn first_partners(
        &self,
        node: &Node,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        if let Node::Stage { input, step, .. } = node
            && let Step::Join { right, is_left } = &**step
        {
            let rows = self.node(input, scope, None).await?;
            let (found, groups) = self.apply(right, &rows, scope, goal).await?;
            return self
                .joined(join(&rows, &found, &groups, *is_left, None)?)
                .await;
        }
        self.node(node, scope, None).await
    }

    /// Counts and charges the result of a join.
    async fn joined(&self, rows: Rows) -> Outcome<Rows> {
        self.context.account.examine(rows.len() as u64);
        self.hold(rows).await
    }

    pub(super) async fn project(
        &self,
        list: impl Iterator<Item = (ColumnId, &Expr)>,
        rows: &Rows,
        scope: Scope<'_>,
    ) -> Outcome<Rows> {
        let mut shown = Rows::new(rows.origins.clone());
        for (id, e) in list {
            if let Expr::Column { id: own, .. } = e
                && let Some(array) = rows.get(*own)
            {
                shown.columns.push((id, array.clone()));
                continue;
            }
            let mut computed = Rows::new(Vec::new());
            computed
                .columns
                .push((id, self.evaluate(e, rows, scope).await?));
            self.worked(WORK_PER_EXPRESSION + rows.len()).await?;
            shown.columns.extend(self.hold(computed).await?.columns);
        }
        within(shown.bytes(), BYTES_MAX).map(|()| shown)
    }

    /// Like [`Scope::evaluate`]. If all rows take too long for one turn, it evaluates them in pieces.
    pub(super) async fn evaluate(
        &self,
        e: &Expr,
        rows: &Rows,
        scope: Scope<'_>,
    ) -> Outcome<ArrayRef> {
        match scope.evaluate(e, rows) {
            Err(Abort::TooLarge) if rows.len() > PIECE_ROWS => {}
            other => return other,
        }
        let (mut parts, mut bytes) = (Vec::new(), 0);
        for first in (0..rows.len()).step_by(PIECE_ROWS) {
            self.worked(WORK_PER_EXPRESSION).await?;
            let piece = rows.slice(first..rows.len().min(first + PIECE_ROWS));
            let values = scope.evaluate(e, &piece)?;
            bytes += values.to_data().get_slice_memory_size()?;
            within(bytes, BYTES_MAX)?;
            parts.push(values);
        }
        Ok(size::concat(&parts)?)
    }

    async fn subquery(
        &self,
        plan: &Subplan,
        value: Option<ColumnId>,
        guard: Option<&Expr>,
        rows: &Rows,
        scope: Scope<'_>,
    ) -> Outcome<ArrayRef> {
        let asking = match guard {
            Some(guard) => scope.select(guard, rows)?,
            None => (0..rows.len() as u32).collect(),
        };
        let goal = Some(1 + usize::from(value.is_some()));
        let (mut found, groups) = self
            .apply(plan, &rows.take(asking.clone())?, scope, goal)
            .await?;
        let mut positions = vec![None; rows.len()];
        for (at, group) in asking.into_iter().zip(groups) {
            let mut own = found.range(group);
            // The general executor reports the error of a scalar subquery with several rows.
            within(own.len(), 1)?;
            positions[at as usize] = own.next();
        }
        let Some(value) = value else {
            let exists: Vec<bool> = positions.iter().map(Option::is_some).collect();
            return Ok(Arc::new(BooleanArray::from(exists)));
        };
        found.columns.retain(|(id, _)| *id == value);
        let values = found.gather(positions.into(), rows.origins.clone())?;
        scope.column(&self.hold(values).await?, value)
    }
}

/// Pairs row `i` of `left` with the rows of `right` whose origin is `groups[i]`.
fn join(
    left: &Rows,
    right: &Rows,
    groups: &[u32],
    is_left: bool,
    goal: Option<usize>,
) -> Outcome<Rows> {
    let (mut lefts, mut rights, mut first) = (Vec::new(), Vec::new(), 0);
    for (at, group) in groups.iter().enumerate() {
        if at > 0 && left.origins[at] != left.origins[at - 1] {
            first = rights.len();
        }
        if goal.is_some_and(|goal| rights.len() - first >= goal) {
            continue;
        }
        match right.range(*group) {
            none if none.is_empty() && is_left => rights.push(None),
            matches => rights.extend(matches.map(Some)),
        }
        within(rights.len(), ROWS_MAX)?;
        lefts.resize(rights.len(), at as u32);
    }
    let mut rows = left.take(lefts)?;
    let right = right.gather(rights.into(), rows.origins.clone())?;
    rows.columns.extend(right.columns);
    Ok(rows)
}

/// Keeps the rows of `INTERSECT` or `EXCEPT`. They are the first among equal rows, and so are from the left side.
fn set_operation(
    keys: &[Expr],
    is_right: &Expr,
    rule: SetRule,
    rows: &Rows,
    scope: Scope<'_>,
) -> Outcome<Rows> {
    let (groups, sides) = (scope.groups(keys, rows)?, scope.evaluate(is_right, rows)?);
    let mut counts = vec![[0usize; 2]; groups.firsts.len()];
    for (group, is_right) in groups.of_row.iter().zip(sides.as_boolean().values()) {
        counts[*group as usize][usize::from(is_right)] += 1;
    }
    let copies = counts
        .iter()
        .map(|[left, right]| rule.copies(*left, *right));
    let mut missing = Vec::from_iter(copies);
    rows.retain(|at| {
        let own = &mut missing[groups.of_row[at] as usize];
        let is_kept = *own > 0;
        *own -= usize::from(is_kept);
        is_kept
    })
}

fn expand(calls: &[(ColumnId, SetCall)], rows: &Rows, scope: Scope<'_>) -> Outcome<Rows> {
    let mut arguments = Vec::new();
    for (_, call) in calls {
        let own = call
            .arguments
            .iter()
            .map(|e| Ok((scope.evaluate(e, rows)?, e.data_type())));
        arguments.push(own.collect::<Outcome<Vec<_>>>()?);
    }
    let (mut positions, mut columns) = (Vec::new(), vec![Vec::new(); calls.len()]);
    for at in 0..rows.len() {
        for (((_, call), own), column) in calls.iter().zip(&arguments).zip(&mut columns) {
            let row = own.iter().map(|(array, of)| value_at(array, at, of));
            let row = row.collect::<Result<Vec<_>, _>>()?;
            eval::pay_for_call(&row);
            column.extend(values_of(
                &call.kind,
                call.returns,
                &row,
                SERIES_VALUES_MAX,
            )?);
        }
        let end = columns.iter().map(Vec::len).max().unwrap_or(0);
        within(end, ROWS_MAX)?;
        for ((_, call), column) in calls.iter().zip(&mut columns) {
            match call.kind {
                SetCallKind::Ordinality => {
                    column.extend((1..).take(end - positions.len()).map(Value::Int8))
                }
                _ => column.resize(end, Value::Null),
            }
        }
        positions.resize(end, at as u32);
    }
    let mut rows = rows.take(positions)?;
    for ((id, call), values) in calls.iter().zip(&columns) {
        rows.columns.push((*id, array_of(&call.returns, values)?));
    }
    Ok(rows)
}
