//! The descent through a relational tree, and the operators that have no module of their own.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::is_its_key;
use nodedb_expr::rel::{JoinKind, Rel, SetCall, SetCallKind, SetKind, SortKey};
use nodedb_types::{DataType, Value};

use super::term::{self, Ids, Term, add_uses, common_prefix, free, ids, keys_without};
use super::{DEPTH_MAX, Demand, FUEL_PER_OPERATOR, Planned, Planner};
use crate::plan::small::{Needs, Node, SetRule, Step, Subplan};

/// The most branches of a union whose lookups are merged in one step.
const MERGED_LOOKUPS_MAX: usize = 4;
/// The estimated rows of a set-returning call, of a limit that is a parameter, and the rounds of a recursion.
const SOME: f64 = 10.0;
/// Most rows of a table in memory.
const TABLE_ROWS_MAX: u64 = 1000;

pub(super) fn references(columns: &[(ColumnId, DataType)]) -> Vec<Expr> {
    columns
        .iter()
        .map(|(id, of)| Expr::column(*id, *of))
        .collect()
}

/// The projection that gives the columns of `rel` the ids of `columns`, by position.
pub(super) fn renaming(rel: &Rel, columns: &[(ColumnId, DataType)]) -> Vec<(ColumnId, Expr)> {
    columns
        .iter()
        .map(|(id, _)| *id)
        .zip(references(&rel.columns()))
        .collect()
}

/// The branches of nested `UNION ALL`s.
fn branches_of(rel: &Rel) -> Vec<&Rel> {
    match rel {
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            left,
            right,
            ..
        } => [branches_of(left), branches_of(right)].concat(),
        other => vec![other],
    }
}

/// The estimated number of rows that `LIMIT` and `OFFSET` read.
fn rows_read(limit: Option<&Expr>, offset: Option<&Expr>) -> Option<f64> {
    let count = |e: &Expr| match e.constant() {
        Some(Value::Int8(count)) => Some(*count as f64),
        Some(_) => None,
        None => Some(SOME),
    };
    Some((count(limit?)? + offset.and_then(count).unwrap_or(0.0)).max(1.0))
}

/// Drops the last sort keys if they only order rows that are equal in all `shown` columns.
fn visible_keys<'k>(keys: &'k [SortKey], shown: &Ids) -> &'k [SortKey] {
    let end = |wanted: &ColumnId| {
        let is_it = |key: &SortKey| matches!(key.expr, Expr::Column { id, data_type, .. } if id == *wanted && is_its_key(data_type));
        keys.iter().position(is_it).map_or(keys.len(), |at| at + 1)
    };
    &keys[..shown.iter().map(end).max().unwrap_or(keys.len())]
}

impl Planned {
    pub(super) fn limit(self, limit: Option<Expr>, offset: Option<Expr>) -> Planned {
        let goal = rows_read(limit.as_ref(), offset.as_ref());
        let total = self.cost(goal);
        Planned {
            rows: goal.map_or(self.rows, |goal| goal.min(self.rows)),
            startup: total,
            total,
            sorted: self.sorted,
            depth: self.depth + 1,
            is_guessed: self.is_guessed,
            node: Node::Limit {
                input: Box::new(self.node),
                limit: limit.map(Box::new),
                offset: offset.map(Box::new),
            },
        }
    }

    /// Merges branches that are each sorted by `order`.
    pub(super) fn append(branches: Vec<Planned>, order: Vec<SortKey>) -> Planned {
        Planned {
            rows: branches.iter().map(|branch| branch.rows).sum(),
            startup: branches.iter().map(|branch| branch.cost(Some(1.0))).sum(),
            total: branches.iter().map(|branch| branch.total).sum(),
            sorted: order.len(),
            is_guessed: branches.iter().any(|branch| branch.is_guessed),
            depth: 1 + branches
                .iter()
                .map(|branch| branch.depth)
                .max()
                .unwrap_or(0),
            node: Node::Append {
                branches: branches.into_iter().map(|branch| branch.node).collect(),
                order,
            },
        }
    }
}

impl Planner<'_> {
    /// Plans the rows of `rel` that satisfy all terms of the demand.
    pub(super) fn rel(&mut self, rel: &Rel, mut demand: Demand) -> Option<Planned> {
        self.spend(FUEL_PER_OPERATOR + 4 * demand.terms.len() + demand.columns.len() / 4)?;
        let planned = match rel {
            Rel::Scan(scan) => self.table(scan, demand),
            Rel::Filter { input, predicate } => {
                // The lower conditions come first, because row policies are among them.
                demand.terms.splice(0..0, term::terms(predicate));
                self.rel(input, demand)
            }
            Rel::Project { input, expressions } => self.project(input, expressions, &demand),
            Rel::Walk(walk) => self.walk(walk, demand),
            Rel::Join {
                kind: JoinKind::Anti,
                left,
                right,
                ..
            } if right.checks_moment() => self.after_check(left, right, demand),
            Rel::Join { .. } => self.join(rel, demand),
            Rel::Sort { input, keys } => self.sort(input, keys, demand),
            Rel::Limit { input, .. } if rel.is_barrier() => {
                let plan =
                    |planner: &mut Self, demand: &Demand| planner.barrier(input, demand.clone());
                self.with_subqueries(&ids(input), &free(input), demand, &plan)
            }
            Rel::Aggregate {
                input,
                keys,
                sets: None,
                aggregates,
            } => self.aggregate(input, keys, aggregates, &demand),
            Rel::Window { input, calls } => self.window(input, calls, demand),
            Rel::Distinct { input, on, order } => {
                self.distinct(input, on.as_deref(), order, demand)
            }
            Rel::SetOperation {
                kind,
                all,
                left,
                right,
                columns,
            } => match kind {
                SetKind::Union => self.union([left, right], columns, *all, demand),
                SetKind::Intersect | SetKind::Except => {
                    let (is_except, all) = (*kind == SetKind::Except, *all);
                    let rule = SetRule { is_except, all };
                    self.set_operation([left, right], columns, rule, demand)
                }
            },
            Rel::Expand { input, calls } => {
                let own: Ids = calls.iter().map(|(id, _)| *id).collect();
                let above = demand.retain(|term| term.uses.is_disjoint(&own));
                demand.order = keys_without(&demand.order, &own);
                for e in rel.expressions() {
                    add_uses(e, &mut demand.columns);
                }
                let input = self.rel(input, demand)?;
                let expanded = self.expand(input, calls.clone())?;
                self.filter(expanded, &above)
            }
            _ => {
                let whole = self.whole(rel, demand.all_columns())?;
                self.matched(rel, whole, demand.terms)
            }
        };
        planned.filter(|planned| planned.depth <= DEPTH_MAX)
    }

    /// Plans an operator that no condition can pass.
    fn whole(&mut self, rel: &Rel, wanted: Ids) -> Option<Planned> {
        match rel {
            _ if let Some(scan) = super::ranking::ranked_scan(rel) => {
                Some(self.ranking(rel, scan, &wanted))
            }
            Rel::Limit {
                input,
                limit,
                offset,
            } => {
                let varies = |e: &Expr| e.has_subquery() || !e.columns().is_empty();
                if limit.iter().chain(offset).any(varies) {
                    return None;
                }
                let mut demand = Demand::of(wanted);
                demand.goal = rows_read(limit.as_ref(), offset.as_ref());
                Some(
                    self.rel(input, demand)?
                        .limit(limit.clone(), offset.clone()),
                )
            }
            Rel::Values { columns, rows } => {
                self.spend(rows.len() * columns.len())?;
                let count = rows.len().max(1) as f64;
                let (mut first, mut rows, mut uses) =
                    (Planned::one_row(), rows.clone(), Ids::new());
                for e in rows.iter_mut().flatten() {
                    first = self.lift(first, e)?;
                    add_uses(e, &mut uses);
                }
                let columns = columns.clone();
                let values = Planned::leaf(Node::Values { columns, rows }, count);
                Some(values.after(first, uses))
            }
            Rel::Series {
                column,
                data_type,
                arguments,
            } => {
                let call = SetCall {
                    kind: SetCallKind::Series,
                    arguments: arguments.clone(),
                    returns: *data_type,
                };
                self.expand(Planned::one_row(), vec![(*column, call)])
            }
            Rel::Virtual { table, columns } => {
                if table.table.oid().is_some() || table.table.pieces(&[]).is_some() {
                    return None;
                }
                let rows = table.table.count().filter(|rows| *rows <= TABLE_ROWS_MAX)?;
                let node = Node::Table(table.clone(), columns.clone());
                Some(Planned::leaf(node, rows.max(1) as f64))
            }
            Rel::Materialized { cte, input } => self.materialized(*cte, input),
            Rel::Working { name, columns } if self.recursion.as_ref() == Some(name) => {
                let columns = columns.iter().map(|(id, _)| *id).collect();
                Some(Planned::leaf(Node::Working(columns), 1.0))
            }
            Rel::Recursive {
                name,
                columns,
                start,
                step,
                all,
                keys,
            } if keys.is_empty() => {
                let demand = Demand::of(ids(rel));
                let start = self.project(start, &renaming(start, columns), &demand)?;
                let around = self.recursion.replace(name.clone());
                let step = self.project(step, &renaming(step, columns), &demand);
                self.recursion = around;
                let step = step?;
                let total = start.total + SOME * step.total;
                Some(Planned {
                    rows: SOME * start.rows,
                    startup: total,
                    total,
                    sorted: 0,
                    is_guessed: start.is_guessed,
                    depth: 1 + start.depth.max(step.depth),
                    node: Node::Recursive {
                        name: name.clone(),
                        columns: columns.clone(),
                        start: Box::new(start.node),
                        step: Box::new(step.node),
                        all: *all,
                    },
                })
            }
            _ => None,
        }
    }

    /// Plans a reference to a CTE that is computed once. It must not depend on an outer row or a working table.
    fn materialized(&mut self, cte: u32, input: &Rel) -> Option<Planned> {
        if !free(input).is_empty() {
            return None;
        }
        let (columns, around) = (input.columns(), self.recursion.take());
        let planned = self.rel(
            input,
            Demand::of(columns.iter().map(|(id, _)| *id).collect()),
        );
        self.recursion = around;
        let planned = planned?;
        let input = Box::new(planned.node);
        Some(Planned {
            node: Node::Materialized {
                cte,
                input,
                columns,
            },
            startup: planned.total,
            depth: planned.depth + 1,
            ..planned
        })
    }

    /// Applies conditions above the plan of `rel`. Equalities with the outer row become a hash join.
    fn matched(&mut self, rel: &Rel, mut whole: Planned, mut terms: Vec<Term>) -> Option<Planned> {
        let (own, mut keys) = (ids(rel), Vec::new());
        terms.retain(|term| {
            term::equality(&term.expr, &own)
                .map(|key| keys.push(key))
                .is_none()
        });
        if !keys.is_empty() {
            let input = Subplan {
                node: Box::new(whole.node),
                uses: free(rel).into_iter().collect(),
            };
            whole.node = Node::Match(input, keys);
            (whole.rows, whole.startup) = (1.0, whole.total);
        }
        self.filter(whole, &terms)
    }

    pub(super) fn project(
        &mut self,
        input: &Rel,
        expressions: &[(ColumnId, Expr)],
        demand: &Demand,
    ) -> Option<Planned> {
        let (mut below, above) = self.translate(demand, expressions, Ids::new(), input)?;
        let is_wanted = |(id, _): &&(ColumnId, Expr)| {
            demand.columns.contains(id) || above.iter().any(|term| term.uses.contains(id))
        };
        let mut shown: Vec<_> = expressions.iter().filter(is_wanted).cloned().collect();
        for (_, e) in &shown {
            add_uses(e, &mut below.columns);
        }
        // With the sort below it, the projection is computed only for the rows within a limit.
        let mut planned = if shown.iter().any(|(_, e)| e.as_column().is_none()) {
            self.ordered(input, below)?
        } else {
            self.rel(input, below)?
        };
        for (_, e) in &mut shown {
            planned = self.lift(planned, e)?;
        }
        self.filter(planned.then(Needs::Rows, Step::Project(shown)), &above)
    }

    pub(super) fn sort(
        &mut self,
        input: &Rel,
        keys: &[SortKey],
        mut demand: Demand,
    ) -> Option<Planned> {
        if keys.iter().any(|key| key.expr.has_subquery()) {
            return None;
        }
        let keys = visible_keys(keys, &(&demand.all_columns() & &ids(input)));
        let sorted = common_prefix(keys, &demand.order);
        demand.order = keys.to_vec();
        let planned = self.ordered(input, demand)?;
        Some(Planned { sorted, ..planned })
    }

    fn union(
        &mut self,
        sides: [&Rel; 2],
        columns: &[(ColumnId, DataType)],
        all: bool,
        mut demand: Demand,
    ) -> Option<Planned> {
        if !all {
            demand.columns.extend(columns.iter().map(|(id, _)| *id));
        }
        for key in &demand.order {
            add_uses(&key.expr, &mut demand.columns);
        }
        // One merge of all branches can ask each for a share of the goal. For lookups, nested merges hold fewer rows.
        let own: Ids = columns.iter().map(|(id, _)| *id).collect();
        let is_short = || {
            sides
                .map(|side| branches_of(side).len())
                .iter()
                .sum::<usize>()
                <= MERGED_LOOKUPS_MAX
        };
        let is_page = demand.goal.is_some()
            && !demand.order.is_empty()
            && (demand.terms.iter().all(|term| term.uses.is_subset(&own)) || is_short());
        let (mut sides, mut in_turn) = (sides.to_vec(), None);
        if is_page {
            sides = sides.into_iter().flat_map(branches_of).collect();
            in_turn = super::partition_order::sorted(&sides, columns, &demand.order[0]);
        }
        let mut branches = Vec::new();
        for side in in_turn.as_ref().unwrap_or(&sides) {
            let branch = self.project(side, &renaming(side, columns), &demand)?;
            branches.push(branch.sort(&demand.order));
        }
        let sorted = demand.order.len();
        demand.order.retain(|_| in_turn.is_none());
        let planned = Planned {
            sorted,
            ..Planned::append(branches, demand.order)
        };
        Some(if all {
            planned
        } else {
            planned.then(Needs::Rows, Step::Distinct(references(columns)))
        })
    }

    fn expand(
        &mut self,
        mut input: Planned,
        mut calls: Vec<(ColumnId, SetCall)>,
    ) -> Option<Planned> {
        for e in calls.iter_mut().flat_map(|(_, call)| &mut call.arguments) {
            input = self.lift(input, e)?;
        }
        input.rows *= SOME;
        Some(input.then(Needs::Rows, Step::Expand(calls)))
    }
}

impl Demand {
    /// Keeps the terms that may pass an operator. Returns the others, and asks for the columns that they use.
    pub(super) fn retain(&mut self, passes: impl Fn(&Term) -> bool) -> Vec<Term> {
        let above: Vec<Term> = self.terms.extract_if(.., |term| !passes(term)).collect();
        self.columns
            .extend(above.iter().flat_map(|term| &term.uses));
        above
    }
}
