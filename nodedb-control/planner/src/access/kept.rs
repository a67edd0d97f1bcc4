//! Reuses a planned set query for other values of its conditions.
//!
//! The choice of the index, the order and the output are kept. Everything that holds a value is derived again from the
//! new conditions: the ranges of that one index, the filter and the routing. So no value of an earlier execution can
//! reach a later one. The order relies on which columns the conditions fix or keep from being NULL, so a query is reused
//! only if that is unchanged, and if the same partial indexes apply.

use std::borrow::Cow;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::{CONTRACT, Op};
use nodedb_bridge::plan::{Hints, Order, SetExpr, SetQuery, Source};
use nodedb_expr::array::is_array;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Scan;
use nodedb_types::Result;

use super::expression_index::IndexedExpressions;
use super::order::TOP_ROWS_MAX;
use super::path::{Conditions, Tree};
use super::scan::hints_of_kept;
use super::{Chain, Sources};
use crate::plan::kept::{Allowed, KeptQuery};

impl KeptQuery {
    /// Keeps `query`, which was planned for `chain` and a select list of plain columns. Returns `None` unless the query
    /// has at most one access path, and its other choices cannot depend on values.
    pub(crate) fn of(chain: &Chain, query: &SetQuery) -> Option<KeptQuery> {
        let scan = &chain.scan;
        let is_plain = scan.extras.is_empty()
            && !scan.hints.is_copied
            && !scan.hints.is_key_hidden
            && !is_array(&scan.collection)
            && chain.conjuncts.iter().all(|e| is_steady(scan, e))
            && query
                .set
                .terms()
                .iter()
                .all(|set| matches!(set, SetExpr::Source(_)));
        let path = match &query.sources[..] {
            _ if !is_plain => return None,
            [] | [Source::Expression(_)] => None,
            [first] | [first, Source::Expression(_)] => Some(match first {
                Source::Keys(_) | Source::KeyList(_) => None,
                Source::Index {
                    index,
                    op: IndexOp::Ordered(_),
                } => Some(*index),
                _ => return None,
            }),
            _ => return None,
        };
        let mut order = query.order.clone();
        let is_order_within = match &mut order {
            Order::Rank(_) => return None,
            Order::Index {
                index,
                within: Some(_),
                ..
            } if path != Some(*index) => return None,
            Order::Index { within, .. } => within.take().is_some(),
            Order::Any | Order::Key(_) => false,
        };
        let is_ordered = !chain.order.is_empty();
        let (terms, shape) = terms(scan, &chain.conjuncts);
        let conditions = Conditions::new(scan, &terms, None);
        Some(KeptQuery {
            scan: scan.clone(),
            tree: match path {
                Some(index) => Some(Tree::all(scan).position(|tree| tree.id() == index)?),
                None => None,
            },
            restrictions: restrictions(&conditions, is_ordered).collect(),
            shape,
            is_ordered,
            is_order_within,
            query: SetQuery {
                sources: Vec::new(),
                set: SetExpr::All,
                order,
                hints: Hints::default(),
                ..query.clone()
            },
        })
    }

    /// Builds the query for the rows that satisfy `conjuncts`, which have their values filled in. Returns `None` if
    /// these conditions or this limit need a new plan.
    pub(crate) fn query(&self, conjuncts: &[Expr], limit: Option<u64>) -> Result<Option<SetQuery>> {
        let is_top = |limit: Option<u64>| limit.map(|rows| rows <= TOP_ROWS_MAX);
        let scan = &self.scan;
        let (terms, shape) = terms(scan, conjuncts);
        if shape != self.shape
            || !conjuncts.iter().all(|e| is_steady(scan, e))
            || self.is_ordered && is_top(limit) != is_top(self.query.limit)
        {
            return Ok(None);
        }

        let conditions = Conditions::new(scan, &terms, None);
        if !restrictions(&conditions, self.is_ordered).eq(self.restrictions.iter().copied()) {
            return Ok(None);
        }
        let (mut sources, mut answered) = (Sources::new(scan), Vec::new());
        if let Some(tree) = self.tree.and_then(|at| Tree::all(scan).nth(at)) {
            let Some(mut path) = conditions.path(tree)?.filter(|path| !path.spans.is_empty())
            else {
                return Ok(None);
            };
            answered = std::mem::take(&mut path.answered);
            sources.add_path(path)?;
        }
        let rest = terms
            .iter()
            .enumerate()
            .filter(|(at, _)| answered.get(*at) != Some(&true));
        let rest: Vec<Expr> = rest.map(|(_, e)| e.clone()).collect();
        if !rest.is_empty() {
            // A filter repeats the row policies, and those of the kept scan have the values of an earlier execution.
            if scan.allowed.is_some() {
                return Ok(None);
            }
            sources.add_filter(rest)?;
        }
        let mut query = self.query.clone();
        if let (Order::Index { within, .. }, true) = (&mut query.order, self.is_order_within) {
            *within = match sources.list.first() {
                Some(
                    Source::Keys(op)
                    | Source::Index {
                        op: IndexOp::Ordered(op),
                        ..
                    },
                ) if *op != Op::IsNull => Some(op.clone()),
                _ => return Ok(None),
            };
        }
        query.set = match sources.list.len() {
            0 => SetExpr::All,
            1 => SetExpr::Source(0),
            count => SetExpr::And((0..count).map(SetExpr::Source).collect()),
        };
        (query.sources, query.limit) = (sources.list, limit);
        query.hints = hints_of_kept(scan, conjuncts);
        Ok(Some(query))
    }
}

/// Whether a change of values gives a condition no other index without a change of its restriction.
fn is_steady(scan: &Scan, e: &Expr) -> bool {
    let is_read = |position: &usize| {
        let own = scan.columns.get(*position);
        let computed = scan.computed.iter().find(|(id, _)| Some(id) == own);
        e.any(|part| match part {
            _ if computed.is_some_and(|(_, indexed)| {
                indexed.any(|read| read.as_column().is_some() && read == part)
            }) =>
            {
                true
            }
            Expr::Column { id, .. } => Some(id) == own,
            _ => false,
        })
    };
    let mut indexes = scan
        .indexes
        .iter()
        .filter(|index| index.columns.iter().any(is_read));
    match e {
        Expr::Constant(..) => false,
        _ if is_comparison(e) => true,
        // The prefix of a pattern is a restriction.
        Expr::Call { .. } => indexes.all(|index| index.method == CONTRACT.method),
        _ => indexes.next().is_none() && !scan.collection.key.iter().any(is_read),
    }
}

/// Whether a condition consists only of comparisons.
fn is_comparison(e: &Expr) -> bool {
    match e {
        Expr::Not(_) | Expr::And(_) | Expr::Or(_) => e.children().all(is_comparison),
        Expr::InSet(_, set) => !set.is_computed(),
        _ => matches!(
            e,
            Expr::Compare(..) | Expr::InList(..) | Expr::IsNull(_) | Expr::Column { .. }
        ),
    }
}

/// The conditions with the hidden columns of expression indexes in place of their expressions, and their
/// [`KeptQuery::shape`].
fn terms<'a>(scan: &Scan, conjuncts: &'a [Expr]) -> (Cow<'a, [Expr]>, Vec<Option<ColumnId>>) {
    let indexed = IndexedExpressions::of(scan, conjuncts);
    let terms: Cow<'a, [Expr]> = if scan.computed.is_empty() {
        conjuncts.into()
    } else {
        conjuncts.iter().map(|e| indexed.term(e.clone())).collect()
    };
    let mut shape = Vec::from_iter(indexed.partial_columns().map(Some));
    for term in terms.iter() {
        shape.push(None);
        term.visit(&mut |part| {
            if let Expr::Column { id, .. } = part {
                shape.push(Some(*id));
            }
        });
    }
    (terms, shape)
}

fn restrictions(
    conditions: &Conditions,
    is_ordered: bool,
) -> impl Iterator<Item = (usize, Allowed)> {
    conditions.restrictions().map(move |one| match one.op {
        Op::IsNull => (one.column, Allowed::Null),
        _ if is_ordered && one.is_fixed() => (one.column, Allowed::One),
        Op::In(_) => (one.column, Allowed::List),
        _ => (one.column, Allowed::Range),
    })
}
