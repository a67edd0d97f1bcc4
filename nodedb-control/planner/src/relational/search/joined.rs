//! Text searches whose query differs between the rows of a join, as in `JOIN docs d ON text_match(d, s.words)`.
//!
//! A subplan searches a copy of the table for one query, and returns keys. The table's own scan stays, with its row policies.
//!
//! * A match that is a whole term of a condition pairs each row that has a query with the keys of its matches. The term
//!   becomes an equality of keys. Scores for the same query come along.
//! * Any other search becomes a scalar subquery, which picks its row's value from those of all rows.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::search::{Subplan, deferred};
use nodedb_expr::rel::{JoinKind, Rel, Scan, Subquery, SubqueryKind};
use nodedb_types::{DataType, budget};

use super::{for_each_row, for_trees, project, reads};
use crate::relational::graph::{
    Columns, Graph, column, filter, for_subqueries, join, kept, one_row, substituted, visible,
};

/// The parameter of a subplan that searches for one query. No pass gives this id.
const QUERY: (ColumnId, DataType) = (ColumnId(u32::MAX - 2), DataType::Text(None));

/// Tells the scan of a subplan from the table's own in `EXPLAIN ANALYZE`. The ids of the binder are smaller.
pub(super) const COPY_ID_BIT: u32 = 1 << 14;

/// The work of copying a scan, in the units of [`budget`].
const COPY_UNITS: usize = 1000;

/// The text searches of a query that have no constant query, by their columns.
pub(super) struct Searches {
    /// Each search's scan and call.
    all: BTreeMap<ColumnId, (Rc<Scan>, Expr)>,
    /// The scores that the subplan of a match returns, each with its column there.
    scores: Vec<(ColumnId, (ColumnId, DataType))>,
}

impl Searches {
    /// Finds the searches of a query. Each call gets its row's key as further arguments, so that the key stays visible to it.
    /// Calls that the key cannot reach are left out.
    pub(super) fn new(rel: &mut Rel) -> Searches {
        let (mut scans, mut all, mut keys) = (
            BTreeMap::<ColumnId, Rc<Scan>>::new(),
            BTreeMap::<ColumnId, (Rc<Scan>, Expr)>::new(),
            Vec::new(),
        );
        rel.scans_mut(&mut |scan| {
            let open = scan
                .extras
                .iter()
                .filter(|x| x.query.constant().is_some_and(|own| own.is_null()));
            let mut shared = None;
            for extra in open {
                let shared = shared.get_or_insert_with(|| Rc::new(scan.clone()));
                scans.insert(extra.column, shared.clone());
            }
        });
        let Ok(()) = rel.map_expressions::<!>(&mut |mut e| {
            if let Some((id, _)) = deferred(&e)
                && let (Some(scan), Expr::Call { arguments, .. }) = (scans.get(&id), &mut e)
            {
                let outer = matches!(arguments[0], Expr::Column { outer: true, .. });
                arguments.truncate(2);
                for (id, data_type) in scan.row_key() {
                    arguments.push(Expr::Column {
                        id,
                        data_type,
                        outer,
                    });
                    keys.push(id);
                }
                all.insert(id, (scan.clone(), e.clone()));
            }
            Ok(e)
        });
        if !keys.is_empty() {
            let lost = rel.expose_where_used(&keys, false);
            all.retain(|_, (scan, _)| !scan.row_key().iter().any(|own| lost.contains(own)));
            let Ok(()) = rel.map_expressions::<!>(&mut |mut e| {
                if deferred(&e).is_some_and(|(id, _)| !all.contains_key(&id))
                    && let Expr::Call { arguments, .. } = &mut e
                {
                    arguments.truncate(2);
                }
                Ok(e)
            });
        }
        Searches {
            all,
            scores: Vec::new(),
        }
    }

    /// Whether the search with the column `id` can find its rows by key.
    pub(super) fn has_key(&self, id: ColumnId) -> bool {
        self.all.contains_key(&id)
    }

    /// Replaces the searches of a tree by subplans.
    pub(super) fn replace(&mut self, graph: &mut Graph, rel: &mut Rel) {
        if self.all.is_empty() {
            return;
        }
        for input in rel.inputs_mut() {
            self.replace(graph, input);
        }
        for_subqueries(rel, &mut |subquery| self.replace(graph, &mut subquery.rel));
        self.join_matches(graph, rel);
        let mut replaced = Vec::new();
        for e in Vec::from_iter(rel.expressions().into_iter().cloned()) {
            let Ok(e) = e.transform::<!>(&mut |e| Ok(self.value(graph, rel, &e).unwrap_or(e)));
            replaced.push(e);
        }
        for (slot, e) in rel.expressions_mut().into_iter().zip(replaced) {
            *slot = e;
        }
    }

    /// Replaces the matches that are whole terms of an operator's condition.
    fn join_matches(&mut self, graph: &mut Graph, rel: &mut Rel) {
        let (Rel::Filter { predicate: on, .. } | Rel::Join { on, .. }) = &*rel else {
            return;
        };
        let mut terms = on.clone().conjuncts();
        for term in &mut terms {
            if let Some(equality) = self.join_match(graph, rel, term) {
                *term = equality;
            }
        }
        *rel.expressions_mut().swap_remove(0) = Expr::all(terms);
    }

    fn join_match(&mut self, graph: &mut Graph, rel: &mut Rel, term: &Expr) -> Option<Expr> {
        let (id, query) =
            deferred(term).filter(|(_, query)| !query.any(|e| deferred(e).is_some()))?;
        let (scan, _) = self.all.get(&id)?;
        let is_same = |own: &Scan, call: &Expr| {
            own.identity == scan.identity
                && call.data_type() == DataType::Float8
                && call.children().nth(1) == Some(query)
        };
        let score = self.all.iter().find(|(_, (own, call))| is_same(own, call));
        let plan = subplan(scan, Some(term), score.map(|(_, (_, call))| call));
        let (columns, arguments) = (graph.fresh_for(&plan.columns), vec![query.clone()]);
        if let Rel::Join {
            kind: kind @ JoinKind::Right,
            left,
            right,
            ..
        } = rel
        {
            *kind = JoinKind::Left;
            std::mem::swap(left, right);
        }
        // The subplan has no score for a row without a partner. That is right only if its text or its query is NULL.
        let is_score_lost = matches!(rel, Rel::Join { kind: JoinKind::Left, right, .. }
            if !reads(term, &visible(right)) || query.as_column().is_none() && !reads(&Expr::column(id, DataType::Bool), &visible(right)));
        let score = score.filter(|_| !is_score_lost);
        // Rows that an outer join preserves must not be multiplied.
        let rows = match rel {
            Rel::Join {
                kind: JoinKind::Left,
                right,
                ..
            } => &mut **right,
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                ..
            } => {
                if reads(query, &visible(right)) {
                    &mut **right
                } else {
                    &mut **left
                }
            }
            Rel::Filter { input, .. } => &mut **input,
            _ => return None,
        };
        let slot = source_of(rows, query);
        let (input, mut terms) = (std::mem::replace(slot, one_row()), same_row(scan, &columns));
        *slot = if reads(query, &visible(&input)) {
            for_each_row(input, plan, arguments, &columns)
        } else {
            let has_key = terms.iter().all(|e| reads(e, &visible(&input)));
            let on = if has_key {
                std::mem::take(&mut terms)
            } else {
                Vec::new()
            };
            join(
                JoinKind::Inner,
                for_each_row(one_row(), plan, arguments, &columns),
                input,
                on,
            )
        };
        self.scores
            .extend(score.map(|(id, _)| *id).zip(columns.last().copied()));
        Some(Expr::all(terms))
    }

    /// Returns what replaces `call`, if it is a search in an expression of `rel`.
    fn value(&self, graph: &mut Graph, rel: &mut Rel, call: &Expr) -> Option<Expr> {
        let (id, query) = deferred(call)?;
        for (_, score) in self.scores.iter().filter(|(own, _)| *own == id) {
            if rel
                .inputs_mut()
                .into_iter()
                .any(|input| input.expose(*score, false))
            {
                return Some(column(score));
            }
        }
        let (scan, _) = self.all.get(&id)?;
        let plan = subplan(scan, None, Some(call));
        let all = graph.fresh_for(&plan.columns);
        let rows = for_each_row(one_row(), plan, vec![query.clone()], &all);
        let columns = vec![*all.last()?];
        Some(Expr::Subquery(Box::new(Subquery {
            kind: SubqueryKind::Scalar,
            rel: project(filter(rows, same_row(scan, &all)), kept(&columns)),
            columns,
            operand: None,
        })))
    }
}

/// Returns the smallest input of some inner joins that has the columns of `query`.
fn source_of<'r>(rel: &'r mut Rel, query: &Expr) -> &'r mut Rel {
    let Rel::Join {
        kind: JoinKind::Inner,
        left,
        right,
        ..
    } = &*rel
    else {
        return rel;
    };
    match [left, right].map(|side| reads(query, &visible(side))) {
        [true, false] => source_of(rel.inputs_mut().swap_remove(0), query),
        [false, true] => source_of(rel.inputs_mut().swap_remove(1), query),
        _ => rel,
    }
}

/// The conditions that a row of `scan` has the key in the first of `columns`.
pub(super) fn same_row(scan: &Scan, columns: &Columns) -> Vec<Expr> {
    let equal = |(own, found): (&_, &_)| {
        Expr::Compare(
            CompareOp::Eq,
            Box::new(column(own)),
            Box::new(column(found)),
        )
    };
    scan.row_key().iter().zip(columns).map(equal).collect()
}

/// Builds the subplan that returns the key and the search `value` of each row that satisfies the search `condition`.
fn subplan(scan: &Scan, condition: Option<&Expr>, value: Option<&Expr>) -> Subplan {
    // The subplan starts from a copy of the scan, with all its searches.
    budget::spend(COPY_UNITS);
    let for_query = |call: &Expr| {
        let ((id, _), mut call) = (deferred(call)?, call.clone());
        if let Expr::Call {
            arguments, returns, ..
        } = &mut call
        {
            *arguments = vec![Expr::column(id, *returns), column(&QUERY)];
        }
        Some((id, call))
    };
    let condition = condition.and_then(for_query).map(|(_, call)| call);
    let conditions = scan.allowed.iter().cloned().chain(condition).collect();
    let mut shown = kept(&scan.row_key());
    shown.extend(value.and_then(for_query));
    let copy = Scan {
        id: scan.id | COPY_ID_BIT,
        ..scan.clone()
    };
    let rel = project(filter(Rel::Scan(copy), conditions), shown);
    Subplan {
        columns: rel.columns(),
        parameters: vec![QUERY],
        is_tried: false,
        rel,
    }
}

/// Runs a decorrelated text search once for each distinct query, instead of once for each combination of outer values.
pub(in crate::relational) fn share_runs(graph: &mut Graph) {
    for_trees(graph, share);
}

fn share(graph: &mut Graph, rel: &mut Rel) {
    for input in rel.inputs_mut() {
        share(graph, input);
    }
    let returns_all_rows = |plan: &Subplan| {
        let is_match = |own: &Rel| matches!(own, Rel::Filter { predicate, .. } if reads(predicate, &vec![QUERY]));
        plan.parameters == [QUERY] && !plan.rel.any_operator(&is_match)
    };
    if rel.subplan().is_some_and(|plan| returns_all_rows(plan))
        && let Rel::Expand { input, calls } = rel
    {
        let (own, query) = (visible(input), (graph.fresh(), QUERY.1));
        let argument = std::mem::replace(&mut calls[0].1.arguments[0], column(&query));
        let part = graph.share(std::mem::replace(&mut **input, one_row()));
        let columns = graph.fresh_for(&own);
        let names = Vec::from_iter(
            own.iter()
                .map(|(id, _)| *id)
                .zip(columns.iter().map(column)),
        );
        let queries = vec![(query.0, substituted(argument.clone(), &names))];
        **input = Rel::Distinct {
            input: Box::new(project(Rel::Shared { part, columns }, queries)),
            on: None,
            order: Vec::new(),
        };
        let on = Expr::Compare(CompareOp::Eq, Box::new(argument), Box::new(column(&query)));
        *rel = join(
            JoinKind::Inner,
            graph.read(part),
            std::mem::replace(rel, one_row()),
            vec![on],
        );
    }
}
