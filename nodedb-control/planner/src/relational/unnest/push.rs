//! Pushes the domain of a dependent join down through the operators of its right side. [`super`] explains the method.

use std::collections::BTreeSet;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::resolve::resolve;
use nodedb_expr::rel::{AggregateCall, JoinKind, Rel, SetCall, SetCallKind, SetKind, SortKey};
use nodedb_types::{DataType, Failure, Result, Value};

use super::super::graph::{
    Columns, Graph, Named, column, filter, join, kept, one_row, same, visible,
};
use super::super::guards;
use super::super::raising::plan_raises;
use super::{count_or_zero, expanded, outer_values, row_number};

/// The sides of a join without the dependence, and the conditions that join them.
pub(super) fn domain_sides(
    graph: &mut Graph,
    left: Rel,
    right: Rel,
    on: &Expr,
    outer: &Columns,
    is_numbered: bool,
) -> Result<(Rel, Rel, Vec<Expr>)> {
    let part = graph.share(left);
    let mut values = Rel::Distinct {
        input: Box::new(outer_values(graph, part, on, outer)),
        on: None,
        order: Vec::new(),
    };
    let implied = expanded(&right, outer);
    let needs_number = !implied.is_empty() && !is_numbered;
    if needs_number {
        values = numbered(values, graph.fresh());
    }
    let mut left = graph.read(part);
    let mut push = Push {
        domain: graph.share(values),
        needs_guards: plan_raises(graph, &right) && !right.has_walk(),
        graph,
        outer: outer.clone(),
        implied,
        parts: Vec::new(),
        working: Vec::new(),
    };
    if needs_number {
        // Each left row looks up its number once.
        let (domain, mut columns) = push.read();
        push.outer.extend(columns.pop());
        left = join(JoinKind::Left, left, domain, same(outer, &columns));
    }
    let (right, given) = push.rel(right)?;
    let pairs = push.same(&push.outer, &given);
    Ok((left, right, pairs))
}

pub(super) fn numbered(rows: Rel, number: ColumnId) -> Rel {
    Rel::Window {
        input: Box::new(rows),
        calls: vec![(number, row_number(Vec::new(), Vec::new()))],
    }
}

/// Pushes one domain down.
struct Push<'g> {
    graph: &'g mut Graph,
    /// The part that holds the domain.
    domain: usize,
    /// Whether the subquery can raise a data error.
    needs_guards: bool,
    /// The columns that its columns stand for.
    outer: Columns,
    /// The positions of the columns that are never compared, because the row number among the others determines them.
    implied: Vec<usize>,
    /// Shared parts that have the domain's columns by now.
    parts: Vec<usize>,
    /// Recursions whose working rows have them.
    working: Vec<String>,
}

/// A relation with the domain's columns, and their ids in it.
type WithDomain = (Rel, Columns);

impl Push<'_> {
    /// Whether the domain must go into a relation.
    fn is_met(&self, rel: &Rel) -> bool {
        let free = self.graph.free(rel);
        self.outer.iter().any(|(id, _)| free.contains_key(id)) || self.reads_domain(rel)
    }

    /// Whether a relation reads something that has the domain's columns already.
    fn reads_domain(&self, rel: &Rel) -> bool {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![rel]);
        while let Some(rel) = pending.pop() {
            match rel {
                Rel::Working { name, .. } if self.working.contains(name) => return true,
                Rel::Shared { part, .. } if self.parts.contains(part) => return true,
                Rel::Shared { part, .. } if seen.insert(*part) => {
                    pending.push(&self.graph.parts[*part].rel)
                }
                other => pending.extend(self.graph.deciding_inputs(other)),
            }
        }
        false
    }

    fn is_met_by(&self, e: &Expr) -> bool {
        let mut used = Named::new();
        self.graph.used(e, &mut used);
        self.outer.iter().any(|(id, _)| used.contains_key(id))
    }

    /// A reading of the domain.
    fn read(&mut self) -> WithDomain {
        let columns = self.graph.parts[self.domain].columns.clone();
        let columns = self.graph.fresh_for(&columns);
        let rel = Rel::Shared {
            part: self.domain,
            columns: columns.clone(),
        };
        (rel, columns)
    }

    /// The columns that identify a row of the domain.
    fn key(&self, domain: &Columns) -> Columns {
        let positions = (0..domain.len()).filter(|at| !self.implied.contains(at));
        positions.map(|at| domain[at]).collect()
    }

    /// The conditions under which two rows belong to the same row of the domain.
    fn same(&self, one: &Columns, other: &Columns) -> Vec<Expr> {
        same(&self.key(one), &self.key(other))
    }

    /// The columns of the domain that pass through an operator. One that `compares` whole rows gets only the key.
    fn carried(&self, domain: &Columns, compares: bool) -> Columns {
        if compares {
            self.key(domain)
        } else {
            domain.clone()
        }
    }

    /// Adds the columns that were not [`Push::carried`] through the operator `rel`.
    fn completed(&mut self, rel: Rel, domain: Columns, compares: bool) -> WithDomain {
        if !compares || self.implied.is_empty() {
            return (rel, domain);
        }
        let (all, given) = self.read();
        (
            join(JoinKind::Inner, rel, all, self.same(&domain, &given)),
            given,
        )
    }

    /// An expression in terms of the domain's columns.
    fn bound(&self, e: Expr, domain: &Columns) -> Expr {
        e.replace(&|part| match part {
            Expr::Column { id, .. } => {
                let at = self.outer.iter().position(|(known, _)| known == id)?;
                Some(column(&domain[at]))
            }
            _ => None,
        })
    }

    fn bind_all(&self, rel: &mut Rel, domain: &Columns) {
        for slot in rel.expressions_mut() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            *slot = self.bound(taken, domain);
        }
    }

    fn rel(&mut self, mut rel: Rel) -> Result<WithDomain> {
        if !self.is_met(&rel) {
            let (domain, columns) = self.read();
            return Ok((join(JoinKind::Inner, domain, rel, Vec::new()), columns));
        }
        if self.needs_guards {
            guards::add(self.graph, &mut rel, self.domain, &self.outer);
        }
        match rel {
            Rel::Filter { input, predicate } => {
                let (input, domain) = self.rel(*input)?;
                let predicate = self.bound(predicate, &domain);
                Ok((filter(input, predicate.conjuncts()), domain))
            }
            Rel::Project {
                input,
                mut expressions,
            } => {
                let (input, domain) = self.rel(*input)?;
                for (_, e) in &mut expressions {
                    let taken = std::mem::replace(e, Expr::bool(true));
                    *e = self.bound(taken, &domain);
                }
                expressions.extend(kept(&domain));
                let rel = Rel::Project {
                    input: Box::new(input),
                    expressions,
                };
                Ok((rel, domain))
            }
            // An aggregate above may collect the rows in this order.
            Rel::Sort { input, keys } => {
                let (input, domain) = self.rel(*input)?;
                let input = Box::new(input);
                let mut rel = Rel::Sort { input, keys };
                self.bind_all(&mut rel, &domain);
                Ok((rel, domain))
            }
            Rel::Limit {
                input,
                limit,
                offset,
            } => self.limit(*input, limit, offset),
            Rel::Distinct { input, on, order } => self.distinct(*input, on, order),
            Rel::Window { input, mut calls } => {
                let (input, domain) = self.rel(*input)?;
                for (_, call) in &mut calls {
                    call.partition.extend(self.key(&domain).iter().map(column));
                }
                let mut rel = Rel::Window {
                    input: Box::new(input),
                    calls,
                };
                self.bind_all(&mut rel, &domain);
                Ok((rel, domain))
            }
            Rel::Expand { input, calls } => {
                let (input, domain) = self.rel(*input)?;
                let mut rel = Rel::Expand {
                    input: Box::new(input),
                    calls,
                };
                self.bind_all(&mut rel, &domain);
                Ok((rel, domain))
            }
            Rel::Aggregate {
                input,
                keys,
                sets,
                aggregates,
            } => self.aggregate(*input, keys, sets, aggregates),
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => self.join(kind, *left, *right, on),
            Rel::Mark {
                left,
                right,
                column: mark,
                on,
                compare,
            } => {
                let (left, domain) = self.rel(*left)?;
                let mut on = on.conjuncts();
                let right = if self.is_met(&right) {
                    let (right, other) = self.rel(*right)?;
                    on.extend(self.same(&domain, &other));
                    right
                } else {
                    *right
                };
                let mut rel = Rel::Mark {
                    left: Box::new(left),
                    right: Box::new(right),
                    column: mark,
                    on: Expr::all(on),
                    compare,
                };
                self.bind_all(&mut rel, &domain);
                Ok((rel, domain))
            }
            Rel::SetOperation {
                kind,
                all,
                left,
                right,
                mut columns,
            } => {
                let compares = !(all && kind == SetKind::Union);
                let (left, right) = (self.exact(*left, compares)?, self.exact(*right, compares)?);
                let domain = self.more_columns();
                columns.extend(self.carried(&domain, compares));
                let rel = Rel::SetOperation {
                    kind,
                    all,
                    left: Box::new(left),
                    right: Box::new(right),
                    columns,
                };
                Ok(self.completed(rel, domain, compares))
            }
            Rel::Recursive {
                name,
                mut columns,
                start,
                step,
                all,
                keys,
            } => {
                let start = self.exact(*start, false)?;
                self.working.push(name.clone());
                let step = self.exact(*step, false);
                self.working.pop();
                let domain = self.more_columns();
                columns.extend(domain.iter().copied());
                let rel = Rel::Recursive {
                    name,
                    columns,
                    start: Box::new(start),
                    step: Box::new(step?),
                    all,
                    keys,
                };
                Ok((rel, domain))
            }
            Rel::Working { name, mut columns } => {
                let domain = self.more_columns();
                columns.extend(domain.iter().copied());
                Ok((Rel::Working { name, columns }, domain))
            }
            Rel::Shared { part, mut columns } => {
                if !self.parts.contains(&part) {
                    self.parts.push(part);
                    let rel = std::mem::replace(&mut self.graph.parts[part].rel, one_row());
                    let (rel, given) = self.rel(rel)?;
                    self.graph.parts[part].rel = rel;
                    self.graph.parts[part].columns.extend(given);
                }
                let domain = self.more_columns();
                columns.extend(domain.iter().copied());
                Ok((Rel::Shared { part, columns }, domain))
            }
            Rel::Values { columns, rows } => self.values(columns, rows),
            Rel::Series {
                column: id,
                data_type,
                arguments,
            } => {
                let call = SetCall {
                    kind: SetCallKind::Series,
                    arguments,
                    returns: data_type,
                };
                let (input, domain) = self.read();
                let mut rel = Rel::Expand {
                    input: Box::new(input),
                    calls: vec![(id, call)],
                };
                self.bind_all(&mut rel, &domain);
                Ok((rel, domain))
            }
            Rel::Algorithm { .. } => Err(Failure::unsupported(
                "a column of an outer query as an argument of a graph algorithm",
            )),
            Rel::Walk(_) => Err(Failure::unsupported(
                "a column of an outer query in a quantified edge pattern",
            )),
            Rel::Scan(_) | Rel::Virtual { .. } => Err(Failure::unsupported(
                "a text search for a column of an outer query",
            )),
            Rel::Materialized { .. } => Err(Failure::internal("a CTE was not shared")),
        }
    }

    /// Ids for the domain's columns in one more relation that has them at its end.
    fn more_columns(&mut self) -> Columns {
        let columns = self.outer.clone();
        self.graph.fresh_for(&columns)
    }

    /// The relation with exactly its own columns and then the domain's, as set operations want it.
    fn exact(&mut self, rel: Rel, compares: bool) -> Result<Rel> {
        let own = rel.columns();
        let (rel, domain) = self.rel(rel)?;
        let mut expressions = kept(&own);
        expressions.extend(kept(&self.carried(&domain, compares)));
        Ok(Rel::Project {
            input: Box::new(rel),
            expressions,
        })
    }

    fn values(&mut self, columns: Columns, rows: Vec<Vec<Expr>>) -> Result<WithDomain> {
        let mut all: Option<(Rel, Columns)> = None;
        for row in rows {
            let (input, domain) = self.read();
            let mut shown = Columns::new();
            let mut expressions = Vec::with_capacity(row.len() + domain.len());
            for (e, (_, data_type)) in row.into_iter().zip(&columns) {
                let id = self.graph.fresh();
                shown.push((id, *data_type));
                expressions.push((id, self.bound(e, &domain)));
            }
            shown.extend(domain.iter().copied());
            expressions.extend(kept(&domain));
            let row = Rel::Project {
                input: Box::new(input),
                expressions,
            };
            all = Some(match all {
                None => (row, shown),
                Some((before, _)) => {
                    let columns = self.graph.fresh_for(&shown);
                    let rel = Rel::SetOperation {
                        kind: SetKind::Union,
                        all: true,
                        left: Box::new(before),
                        right: Box::new(row),
                        columns: columns.clone(),
                    };
                    (rel, columns)
                }
            });
        }
        let Some((rel, shown)) = all else {
            return Err(Failure::internal("no rows refer to nothing"));
        };
        let (own, domain) = shown.split_at(columns.len());
        let domain = domain.to_vec();
        let renamed = columns.iter().zip(own);
        let mut expressions: Vec<_> = renamed.map(|((id, _), from)| (*id, column(from))).collect();
        expressions.extend(kept(&domain));
        let rel = Rel::Project {
            input: Box::new(rel),
            expressions,
        };
        Ok((rel, domain))
    }

    fn limit(
        &mut self,
        input: Rel,
        limit: Option<Expr>,
        offset: Option<Expr>,
    ) -> Result<WithDomain> {
        for (count, what) in [(&limit, "LIMIT"), (&offset, "OFFSET")] {
            if let Some(count) = count.as_ref().filter(|e| e.constant().is_some()) {
                nodedb_expr::rel::row_count(count, what)?;
            }
        }
        let (input, order) = match input {
            Rel::Sort { input, keys } => (*input, keys),
            other => (other, Vec::new()),
        };
        let (input, domain) = self.rel(input)?;
        let order = order.into_iter().map(|key| SortKey {
            expr: self.bound(key.expr, &domain),
            ..key
        });
        let order: Vec<SortKey> = order.collect();
        let id = self.graph.fresh();
        let number = Expr::column(id, DataType::Int8);
        let call = row_number(self.key(&domain).iter().map(column).collect(), order);
        let numbered = Rel::Window {
            input: Box::new(input),
            calls: vec![(id, call)],
        };
        let int = |n| Expr::Constant(Value::Int8(n), DataType::Int8);
        let mut conditions = Vec::new();
        let offset = offset.map(|e| self.bound(e, &domain));
        let skipped = offset.map(|e| Expr::Coalesce(vec![e, int(0)], DataType::Int8));
        let behind = match &skipped {
            None => number,
            Some(skipped) => {
                conditions.push(Expr::Compare(
                    CompareOp::Gt,
                    Box::new(number.clone()),
                    Box::new(skipped.clone()),
                ));
                minus(number, skipped.clone())?
            }
        };
        if let Some(limit) = limit {
            let limit = self.bound(limit, &domain);
            let within = Expr::Compare(CompareOp::LtEq, Box::new(behind), Box::new(limit.clone()));
            // LIMIT NULL is no limit.
            conditions.push(match limit.constant() {
                Some(Value::Null) => Expr::bool(true),
                Some(_) => within,
                None => Expr::Or(vec![Expr::IsNull(Box::new(limit)), within]),
            });
        }
        Ok((filter(numbered, conditions), domain))
    }

    fn distinct(
        &mut self,
        input: Rel,
        on: Option<Vec<Expr>>,
        order: Vec<SortKey>,
    ) -> Result<WithDomain> {
        if on.is_none() && !order.is_empty() && !self.implied.is_empty() {
            let input = Box::new(Rel::Distinct {
                input: Box::new(input),
                on,
                order: Vec::new(),
            });
            return self.rel(Rel::Sort { input, keys: order });
        }
        let own = input.columns();
        let (input, domain) = self.rel(input)?;
        // What is distinct are the columns that the query shows, with the domain's.
        let compares = on.is_none();
        let mut expressions = kept(&own);
        expressions.extend(kept(&self.carried(&domain, compares)));
        let input = Rel::Project {
            input: Box::new(input),
            expressions,
        };
        let on = on.map(|mut on| {
            on.extend(self.key(&domain).iter().map(column));
            on
        });
        let mut rel = Rel::Distinct {
            input: Box::new(input),
            on,
            order,
        };
        self.bind_all(&mut rel, &domain);
        Ok(self.completed(rel, domain, compares))
    }

    fn aggregate(
        &mut self,
        input: Rel,
        mut keys: Vec<(ColumnId, Expr)>,
        mut sets: Option<Vec<Vec<usize>>>,
        aggregates: Vec<(ColumnId, AggregateCall)>,
    ) -> Result<WithDomain> {
        // A grouping without keys gives a row where it has none to group.
        let empty_sets = match &sets {
            None => usize::from(keys.is_empty()),
            Some(sets) => sets.iter().filter(|set| set.is_empty()).count(),
        };
        if empty_sets > 1 {
            return Err(Failure::unsupported(
                "more than one empty grouping set in a correlated subquery",
            ));
        }
        let own: Columns = keys.iter().map(|(id, e)| (*id, e.data_type())).collect();
        let (input, domain) = self.rel(input)?;
        let first = keys.len();
        keys.extend(kept(&self.key(&domain)));
        for set in sets.iter_mut().flatten() {
            set.extend(first..keys.len());
        }
        let counts: Vec<ColumnId> = aggregates
            .iter()
            .filter(|(_, call)| call.kind.is_count())
            .map(|(id, _)| *id)
            .collect();
        let values: Columns = aggregates.iter().map(|(id, a)| (*id, a.returns)).collect();
        let mut grouped = Rel::Aggregate {
            input: Box::new(input),
            keys,
            sets,
            aggregates,
        };
        self.bind_all(&mut grouped, &domain);
        if empty_sets == 0 {
            return Ok(self.completed(grouped, domain, true));
        }
        let (all, given) = self.read();
        let joined = join(JoinKind::Left, all, grouped, self.same(&given, &domain));
        let mut expressions = kept(&own);
        expressions.extend(values.iter().map(|value| {
            let e = if counts.contains(&value.0) {
                count_or_zero(value)
            } else {
                column(value)
            };
            (value.0, e)
        }));
        expressions.extend(kept(&given));
        let rel = Rel::Project {
            input: Box::new(joined),
            expressions,
        };
        Ok((rel, given))
    }

    fn join(&mut self, kind: JoinKind, left: Rel, right: Rel, on: Expr) -> Result<WithDomain> {
        let (in_left, in_right) = (self.is_met(&left), self.is_met(&right));
        let in_on = self.is_met_by(&on);
        let must_left = !matches!(kind, JoinKind::Inner | JoinKind::Right);
        let must_right = matches!(kind, JoinKind::Right | JoinKind::Full);
        let to_left = in_left || must_left || (in_on && !in_right && !must_right);
        let to_right = in_right || must_right;
        let mut terms = on.conjuncts();
        let (left, of_left) = if to_left {
            self.rel(left).map(|(rel, domain)| (rel, Some(domain)))?
        } else {
            (left, None)
        };
        let (right, of_right) = if to_right {
            self.rel(right).map(|(rel, domain)| (rel, Some(domain)))?
        } else {
            (right, None)
        };
        let domain = match (&of_left, &of_right) {
            (Some(l), Some(r)) => {
                terms.extend(self.same(l, r));
                match kind {
                    JoinKind::Right => r.clone(),
                    _ => l.clone(),
                }
            }
            (Some(one), None) | (None, Some(one)) => one.clone(),
            (None, None) => return Err(Failure::internal("a join that is met nowhere")),
        };
        let on = terms.into_iter().map(|e| self.bound(e, &domain)).collect();
        let shown = (kind == JoinKind::Full).then(|| {
            let mut all = visible(&left);
            all.extend(visible(&right));
            all
        });
        let joined = join(kind, left, right, on);
        let (Some(shown), Some(l), Some(r)) = (shown, of_left, of_right) else {
            return Ok((joined, domain));
        };
        // Either side may be missing.
        let either = self.more_columns();
        let mut expressions = kept(&shown);
        for (i, (id, data_type)) in either.iter().enumerate() {
            let known = vec![column(&l[i]), column(&r[i])];
            expressions.push((*id, Expr::Coalesce(known, *data_type)));
        }
        let rel = Rel::Project {
            input: Box::new(joined),
            expressions,
        };
        Ok((rel, either))
    }
}

/// `a - b` of two bigints.
fn minus(a: Expr, b: Expr) -> Result<Expr> {
    let resolved = resolve("-", &[Some(DataType::Int8), Some(DataType::Int8)])?;
    Ok(Expr::Call {
        function: resolved.function,
        arguments: vec![a, b],
        returns: resolved.returns,
    })
}
