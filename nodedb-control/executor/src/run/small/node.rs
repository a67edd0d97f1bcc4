//! Evaluates the nodes of a plan for a batch of outer rows.
//!
//! With a row goal, a node returns exactly the first `goal` rows of each outer row, or all if there are fewer. A step
//! that drops rows may fall short. Its input is then evaluated again with a larger goal, for those outer rows only. So
//! no scan stays open. A later round takes what it can from the earlier ones ([`super::progress`]).

use std::collections::HashSet;

use arrow::array::ArrayRef;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, try_join_all};
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{SortKey, row_count};
use nodedb_planner::plan::small::{Equality, Needs, Node, Step, Subplan};
use nodedb_types::{DataType, Failure, Value};

use super::keys::Keys;
use super::progress::Progress;
use super::rows::{Groups, Rows, Scope};
use super::{BYTES_MAX, Outcome, ROWS_MAX, Run, attempt, shares, within};

/// What evaluating one node counts for besides its rows.
const WORK_PER_NODE: usize = 32;
/// The factor by which the row goal of an input grows if it has given no result yet.
const GROWTH: usize = 4;
/// Most rows of a working table. The general executor is faster on wide recursions.
const WORKING_ROWS_MAX: usize = 1000;

impl Run<'_> {
    pub(super) fn node<'a>(
        &'a self,
        node: &'a Node,
        scope: Scope<'a>,
        goal: Option<usize>,
    ) -> LocalBoxFuture<'a, Outcome<Rows>> {
        async move {
            let rows = match node {
                Node::Read(read) => Box::pin(self.read(read, scope, goal)).await?,
                Node::Ranking(ranking) => Box::pin(self.ranking(ranking, scope)).await?,
                Node::Walk(walk) => Box::pin(self.walk(walk, scope, goal)).await?,
                Node::Values { columns, rows } => {
                    Box::pin(self.values(columns, rows, scope)).await?
                }
                Node::Table(table, columns) => {
                    let batch = attempt(|| Ok(table.table.rows()?))?;
                    for_each_outer(scope, columns, batch.columns().to_vec(), batch.num_rows())?
                }
                Node::Materialized {
                    cte,
                    input,
                    columns,
                } => Box::pin(self.materialized(*cte, input, columns, scope)).await?,
                Node::Working(columns) => {
                    let rows = scope
                        .working
                        .ok_or_else(|| Failure::internal("no working table"))?;
                    for_each_outer(scope, columns, rows.arrays(), rows.len())?
                }
                Node::Append { branches, order } => {
                    Box::pin(self.append(branches, order, scope, goal)).await?
                }
                Node::Recursive {
                    columns,
                    start,
                    step,
                    all,
                    ..
                } => Box::pin(self.recursive(columns, [start, step], *all, scope, goal)).await?,
                Node::Limit {
                    input,
                    limit,
                    offset,
                } => {
                    let limit = count(limit.as_deref(), "LIMIT", scope)?;
                    let offset = count(offset.as_deref(), "OFFSET", scope)?.unwrap_or(0);
                    let outer = &scope.outer.retain(|_| limit != Some(0))?;
                    let scope = Scope { outer, ..scope };
                    // The goal does not pass, so that every evaluation chooses the same rows.
                    let end = limit
                        .map(|limit| limit.saturating_add(offset))
                        .filter(|end| *end <= ROWS_MAX);
                    self.node(input, scope, end).await?.cut(offset, limit)?
                }
                Node::Match(input, keys) => {
                    Box::pin(self.matched(input, keys, scope, goal)).await?
                }
                Node::Stage { input, needs, step } => match (goal, needs) {
                    (Some(_), Needs::Rows | Needs::Runs(_)) | (_, Needs::Prefix(_)) => {
                        let goal = goal.unwrap_or(ROWS_MAX + 1);
                        Box::pin(self.deepen(input, needs, step, scope, goal)).await?
                    }
                    (Some(wanted), Needs::Ahead(more)) if *more < ROWS_MAX => {
                        let rows = self.node(input, scope, Some(wanted + more)).await?;
                        self.step(step, rows, scope, goal).await?
                    }
                    (_, Needs::Merged) => {
                        let rows = Box::pin(self.first_partners(input, scope, goal)).await?;
                        self.step(step, rows, scope, goal).await?
                    }
                    _ => {
                        let rows = self.node(input, scope, None).await?;
                        self.step(step, rows, scope, goal).await?
                    }
                },
            };
            self.worked(WORK_PER_NODE + rows.len()).await?;
            rows.cut(0, goal)
        }
        .boxed_local()
    }

    /// Evaluates a node only for the outer rows at the ascending `positions`.
    pub(super) async fn for_some(
        &self,
        node: &Node,
        positions: &[u32],
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let outer = &scope.outer.take(positions.to_vec())?;
        let rows = self.node(node, Scope { outer, ..scope }, goal).await?;
        Ok(rows.among_all(positions))
    }

    async fn append(
        &self,
        branches: &[Node],
        order: &[SortKey],
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        if let Some(goal) = goal.filter(|_| scope.outer.len() == 1 && !order.is_empty()) {
            return Box::pin(self.first_of_branches(branches, order, scope, goal)).await;
        }
        let is_likely_met = |goal: usize| {
            let first = branches.first().and_then(shares::leading_read);
            // Ordered reads are those of range partitions, of which a page mostly needs one or two.
            first.is_some_and(|read| {
                !read.order.is_empty() || read.rows_each >= (GROWTH * goal) as f64
            })
        };
        let is_in_turn = |goal: &usize| scope.outer.len() > 1 || is_likely_met(*goal);
        let parts = if let Some(goal) = goal.filter(|goal| order.is_empty() && is_in_turn(goal)) {
            Box::pin(self.branches_until(branches, scope, goal)).await?
        } else {
            let all = Vec::from_iter(branches.iter().map(|branch| (branch, goal)));
            self.branches(&all, scope).await?
        };
        scope.sort(Rows::concat(parts)?, order)
    }

    /// Evaluates the branches of a union in turn, each only for the outer rows that have fewer than `goal` rows so far.
    async fn branches_until(
        &self,
        all: &[Node],
        scope: Scope<'_>,
        goal: usize,
    ) -> Outcome<Vec<Rows>> {
        let (mut open, mut parts) = (scope.each().origins, Vec::new());
        let mut counts = vec![0; open.len()];
        for branch in all {
            let rows = self.for_some(branch, &open, scope, Some(goal)).await?;
            for origin in &rows.origins {
                counts[*origin as usize] += 1;
            }
            parts.push(rows);
            open.retain(|origin| counts[*origin as usize] < goal);
            if open.is_empty() {
                break;
            }
        }
        Ok(parts)
    }

    /// Evaluates branches of a union, each with its goal. They run together only if each table gets one request at a time.
    pub(super) async fn branches(
        &self,
        all: &[(&Node, Option<usize>)],
        scope: Scope<'_>,
    ) -> Outcome<Vec<Rows>> {
        fn has_lookups(node: &Node) -> bool {
            let inputs = node.inputs();
            inputs.len() > 1 && !matches!(node, Node::Append { .. })
                || inputs.into_iter().any(has_lookups)
        }
        let branches = all
            .iter()
            .map(|(branch, goal)| self.node(branch, scope, *goal));
        if scope.outer.len() == 1 && !all.iter().any(|(branch, _)| has_lookups(branch)) {
            return try_join_all(branches).await;
        }
        let mut parts = Vec::new();
        for branch in branches {
            parts.push(branch.await?);
        }
        Ok(parts)
    }

    /// Evaluates a subplan once for each distinct value that it uses of `rows`. Returns the results, and for each of
    /// `rows` the origin of its results.
    pub(super) async fn apply(
        &self,
        plan: &Subplan,
        rows: &Rows,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<(Rows, Vec<u32>)> {
        let mut used = Rows::new(vec![0; rows.len()]);
        let mut repeated_bytes = 0;
        for id in &plan.uses {
            // A column that only an unused expression refers to is not computed.
            if rows.get(*id).or(scope.outer.get(*id)).is_some() {
                let column = scope.column(rows, *id)?;
                if rows.get(*id).is_none() {
                    repeated_bytes += column.get_buffer_memory_size();
                    within(repeated_bytes, BYTES_MAX)?;
                }
                used.columns.push((*id, column));
            }
        }
        let groups = Groups::of(&used.arrays(), rows.len())?;
        let outer = &used.take(groups.firsts)?;
        let inner = Scope { outer, ..scope };
        let found = match scope.progress.filter(|_| scope.working.is_none()) {
            Some(progress) => Box::pin(self.apply_to_new(progress, plan, inner, goal)).await?,
            None => self.node(&plan.node, inner, goal).await?,
        };
        Ok((found, groups.of_row))
    }

    async fn materialized(
        &self,
        cte: u32,
        input: &Node,
        columns: &[(ColumnId, DataType)],
        scope: Scope<'_>,
    ) -> Outcome<Rows> {
        let ids = Vec::from_iter(columns.iter().map(|(id, _)| *id));
        if scope.outer.origins.is_empty() {
            return Ok(Rows::empty(columns));
        }
        if !self.ctes.borrow().contains_key(&cte) {
            let outer = &Rows::new(vec![0]);
            let alone = Scope { outer, ..scope };
            let rows = self.node(input, alone, None).await?;
            let arrays = ids.iter().map(|id| alone.column(&rows, *id));
            let result = (arrays.collect::<Outcome<_>>()?, rows.len());
            // The branches of a union run together, so another reference may have finished meanwhile.
            self.ctes.borrow_mut().entry(cte).or_insert(result);
        }
        let (arrays, rows) = self.ctes.borrow()[&cte].clone();
        for_each_outer(scope, &ids, arrays, rows)
    }

    async fn matched(
        &self,
        input: &Subplan,
        keys: &[Equality],
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let (rows, groups) = self.apply(input, scope.outer, scope, None).await?;
        let own = scope.keys(&rows.origins, keys.iter().map(|key| &key.inner), &rows)?;
        let outer = scope.keys(&groups, keys.iter().map(|key| &key.outer), scope.outer)?;
        rows.matched(&own, &outer, goal)
    }

    /// Applies a step to ever longer prefixes of its input, until each outer row has `goal` rows or no more input.
    async fn deepen(
        &self,
        input: &Node,
        needs: &Needs,
        step: &Step,
        scope: Scope<'_>,
        goal: usize,
    ) -> Outcome<Rows> {
        let (input, join) =
            before_join(input, step).map_or((input, None), |(left, join)| (left, Some(join)));
        let mut asked = match (needs, step) {
            (
                Needs::Rows,
                Step::Project(_) | Step::Subquery { .. } | Step::Join { is_left: true, .. },
            ) => {
                let rows = self.node(input, scope, Some(goal)).await?;
                return self.step(step, rows, scope, Some(goal)).await;
            }
            (Needs::Prefix(rows), _) => rows.saturating_add(1),
            _ if matches!(join, Some(Step::Join { is_left: true, .. })) => goal + 1,
            (_, Step::Aggregate { .. }) if join.is_none() => 2 * (goal + 1),
            // The input has a margin of its own, so a second round is likely to read nothing.
            (Needs::Runs(_), Step::Sort(_) | Step::Window(_)) if has_runs(input) => goal + 1,
            _ => goal + goal.max(1).isqrt(),
        };
        let (mut pending, mut parts) = (scope.each().origins, Vec::new());
        let (own, mut rounds) = (Progress::default(), 0);
        let progress = scope.progress.unwrap_or(&own);
        loop {
            let outer = &scope.outer.take(pending.clone())?;
            let inner = Scope {
                outer,
                progress: Some(progress),
                ..scope
            };
            if scope.outer.len() == 1 && scope.progress.is_some() {
                asked = progress.largest_goal(step, asked);
            }
            // No node returns more than `ROWS_MAX` rows, so the loop ends.
            asked = asked.min(ROWS_MAX + 1);
            let mut rows = self.node(input, inner, Some(asked)).await?;
            let ranges: Vec<_> = (0..outer.len() as u32)
                .map(|origin| rows.range(origin))
                .collect();
            if let Needs::Runs(keys) = needs
                && rows.len() >= asked
            {
                // The last run of a prefix may be incomplete.
                let runs = inner.groups(keys, &rows)?.of_row;
                rows = rows.retain(|at| {
                    let range = &ranges[rows.origins[at] as usize];
                    range.len() < asked || runs[at] != runs[range.end as usize - 1]
                })?;
            }
            if let Some(join) = join {
                rows = self.step(join, rows, inner, None).await?;
            }
            let rows = self.step(step, rows, inner, Some(goal)).await?;
            let is_done = |origin: u32| {
                let (read, kept) = (ranges[origin as usize].len(), rows.range(origin).len());
                read < asked || kept >= goal || matches!(needs, Needs::Prefix(_)) && kept < read
            };
            let done: Vec<bool> = (0..outer.len() as u32).map(is_done).collect();
            let open = (0..outer.len() as u32).filter(|origin| !done[*origin as usize]);
            let fewest = open.map(|origin| rows.range(origin).len()).min();
            let part = rows.retain(|at| done[rows.origins[at] as usize])?;
            parts.push(part.among_all(&pending));
            let open = pending
                .into_iter()
                .zip(done)
                .filter(|(_, is_done)| !is_done);
            pending = open.map(|(origin, _)| origin).collect();
            if pending.is_empty() {
                return scope.sort(Rows::concat(parts)?, &[]);
            }
            rounds += 1;
            asked = match (fewest, needs) {
                (Some(kept @ 1..), Needs::Rows | Needs::Runs(_)) => {
                    next_goal(asked, kept, goal, rounds)
                }
                // Only the ties of the last row are missing.
                (_, Needs::Prefix(rows)) => asked + asked.max(GROWTH * asked.saturating_sub(*rows)),
                _ => GROWTH * asked,
            };
        }
    }

    async fn values(
        &self,
        columns: &[(ColumnId, DataType)],
        rows: &[Vec<Expr>],
        scope: Scope<'_>,
    ) -> Outcome<Rows> {
        let is_plain = |e: &Expr| matches!(e, Expr::Constant(..) | Expr::Parameter(..));
        let ids: Vec<ColumnId> = columns.iter().map(|(id, _)| *id).collect();
        if rows.iter().flatten().all(is_plain) {
            let mut arrays = Vec::new();
            for (at, (_, data_type)) in columns.iter().enumerate() {
                arrays.push(attempt(|| {
                    let values = rows.iter().map(|row| scope.given.value(&row[at]));
                    Ok(array_of(
                        data_type,
                        &values.collect::<Result<Vec<Value>, _>>()?,
                    )?)
                })?);
            }
            return self
                .hold(for_each_outer(scope, &ids, arrays, rows.len())?)
                .await;
        }
        let mut parts = Vec::new();
        for row in rows {
            parts.push(
                self.project(ids.iter().copied().zip(row), &scope.each(), scope)
                    .await?,
            );
        }
        scope.sort(Rows::concat(parts)?, &[])
    }

    async fn recursive(
        &self,
        columns: &[(ColumnId, DataType)],
        [start, step]: [&Node; 2],
        all: bool,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let own: Vec<Expr> = columns
            .iter()
            .map(|(id, of)| Expr::column(*id, *of))
            .collect();
        if scope.outer.origins.is_empty() {
            return Ok(Rows::empty(columns));
        }
        let mut parts = Vec::new();
        for origin in scope.each().origins {
            let outer = &scope.outer.take(vec![origin])?;
            let scope = Scope { outer, ..scope };
            let (mut seen, mut count) = (HashSet::new(), 0);
            let mut rows = self.node(start, scope, None).await?;
            loop {
                if !all {
                    let keys = Keys::of(&scope.keys(&rows.origins, &own, &rows)?)?;
                    rows = rows.retain(|at| seen.insert(keys.row(at as u32).to_vec()))?;
                }
                count += rows.len();
                within(rows.len(), WORKING_ROWS_MAX)?;
                let part = Rows {
                    columns: rows.columns.clone(),
                    origins: vec![origin; rows.len()],
                };
                parts.push(self.hold(part).await?);
                if rows.origins.is_empty() || goal.is_some_and(|goal| count >= goal) {
                    break;
                }
                let working = Some(&rows);
                rows = self.node(step, Scope { working, ..scope }, None).await?;
            }
        }
        Rows::concat(parts)
    }
}

/// Predicts how many input rows give `goal` rows, after `asked` of them have given only `kept`. The least growth rises with
/// the number of `rounds`, which therefore stays small.
fn next_goal(asked: usize, kept: usize, goal: usize, rounds: usize) -> usize {
    let missing = asked.saturating_mul(goal - kept) / kept;
    let more = missing.saturating_add(missing.isqrt());
    asked + more.max(asked * rounds / 8 + 1).min(2 * GROWTH * asked)
}

/// Whether a node is a step that takes only complete runs of its input.
fn has_runs(node: &Node) -> bool {
    let Node::Stage { input, needs, step } = node else {
        return false;
    };
    matches!(needs, Needs::Runs(_)) || matches!(**step, Step::Project(_)) && has_runs(input)
}

/// Whether the leading input of a node is a list of values. That is true of the single row that holds the results of
/// subqueries. A join with that row on its left has the order of its right side.
pub(super) fn begins_with_values(node: &Node) -> bool {
    match node {
        Node::Stage { input, .. } => begins_with_values(input),
        other => matches!(other, Node::Values { .. }),
    }
}

/// If `step` aggregates parents that are joined with their children, returns the plan of the parents and the join. A join
/// has the order of its left side, so a page of groups needs only a page of parents.
fn before_join<'a>(input: &'a Node, step: &Step) -> Option<(&'a Node, &'a Step)> {
    let (Step::Aggregate { .. }, Node::Stage { input, step, .. }) = (step, input) else {
        return None;
    };
    let Step::Join { right, .. } = &**step else {
        return None;
    };
    let is_unique = matches!(&*right.node, Node::Read(read) if read.rows_each <= 1.0);
    (!is_unique && !begins_with_values(input)).then_some((&**input, &**step))
}

/// Gives every outer row a copy of the same `rows` rows.
pub(super) fn for_each_outer(
    scope: Scope<'_>,
    ids: &[ColumnId],
    arrays: Vec<ArrayRef>,
    rows: usize,
) -> Outcome<Rows> {
    let once = Rows {
        columns: ids.iter().copied().zip(arrays).collect(),
        origins: vec![0; rows],
    };
    within(once.bytes(), BYTES_MAX)?;
    once.spread(&vec![0; scope.outer.len()])
}

fn count(e: Option<&Expr>, what: &str, scope: Scope<'_>) -> Outcome<Option<usize>> {
    let Some(e) = e else {
        return Ok(None);
    };
    let rows = attempt(|| Ok(row_count(&scope.given.fold(e.clone())?, what)?))?;
    Ok(rows.map(|rows| usize::try_from(rows).unwrap_or(usize::MAX)))
}
