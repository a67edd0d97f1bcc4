//! Finds the joins that the small executor can compute for a query that it cannot run as a whole.
//!
//! The search descends through the operators that need the general executor. Each input below them is a part. If a limit
//! above a select list needs only the first rows of a part, the part gets that limit and its order too.

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Query, Rel, SetKind, SortKey};
use nodedb_types::DataType;

use super::term::{Ids, add_uses};
use crate::relational::{rows_read, visible};

/// The deepest operator of a query that can be a part.
const DEPTH_MAX: usize = 10;
/// Most parts of one query.
const PARTS_MAX: usize = 4;

/// A subtree of a query that can be computed ahead, and replaced by its rows.
pub struct Part {
    /// Leads from the query's root to the subtree. Each number is a position in [`Rel::inputs`].
    pub path: Vec<usize>,
    pub query: Query,
}

/// Returns the subtrees of `query` that the small executor should try. There are none if it supports the whole query,
/// except that one side of `INTERSECT` or `EXCEPT` may be small when the other is not.
pub fn parts(query: &Query) -> Vec<Part> {
    let mut found = Vec::new();
    if needs_general(&query.rel) {
        let wanted = query.columns.iter().map(|(id, _)| *id).collect();
        search(&query.rel, &[], wanted, Vec::new(), &mut found);
    }
    found
}

/// Counts the operators of a tree, and of its subqueries, that pass a test.
pub(super) fn count(rel: &Rel, test: fn(&Rel) -> bool) -> usize {
    let mut all = usize::from(test(rel));
    for e in rel.expressions() {
        e.visit(&mut |part| {
            if let Expr::Subquery(subquery) = part {
                all += count(&subquery.rel, test);
            }
        });
    }
    all + rel
        .inputs()
        .into_iter()
        .map(|input| count(input, test))
        .sum::<usize>()
}

fn needs_general(rel: &Rel) -> bool {
    let is_general = |rel: &Rel| {
        matches!(
            rel,
            Rel::Aggregate { sets: Some(_), .. }
                | Rel::Join {
                    kind: JoinKind::Full,
                    ..
                }
                | Rel::SetOperation {
                    kind: SetKind::Except | SetKind::Intersect,
                    ..
                }
        )
    };
    rel.is_volatile() || rel.calls_routine() || count(rel, is_general) > 0
}

/// `above` has the operators from the root down to `rel`. They use the columns `wanted`.
fn search(rel: &Rel, above: &[&Rel], mut wanted: Ids, path: Vec<usize>, found: &mut Vec<Part>) {
    if path.len() > DEPTH_MAX || found.len() == PARTS_MAX {
        return;
    }
    if !needs_general(rel) {
        return found.extend(query_of(rel, above, &wanted).map(|query| Part { path, query }));
    }
    match rel {
        Rel::Project { .. } | Rel::Aggregate { .. } => wanted.clear(),
        Rel::SetOperation { .. } | Rel::Distinct { .. } => {
            let columns = rel.inputs().into_iter().flat_map(Rel::columns);
            wanted = columns.map(|(id, _)| id).collect();
        }
        Rel::Sort { .. }
        | Rel::Limit { .. }
        | Rel::Window { .. }
        | Rel::Expand { .. }
        | Rel::Join {
            kind: JoinKind::Full,
            ..
        } => {}
        _ => return,
    }
    for e in rel.expressions() {
        add_uses(e, &mut wanted);
    }
    let above = [above, &[rel]].concat();
    for (at, input) in rel.inputs().into_iter().enumerate() {
        search(
            input,
            &above,
            wanted.clone(),
            [&path[..], &[at]].concat(),
            found,
        );
    }
}

fn query_of(rel: &Rel, above: &[&Rel], wanted: &Ids) -> Option<Query> {
    let tables = count(rel, |rel| matches!(rel, Rel::Scan(_)));
    let joins = count(rel, |rel| matches!(rel, Rel::Join { .. }));
    // The general executor reads one table as well. All references to a CTE must be in the same executor.
    if tables + joins < 2 || count(rel, |rel| matches!(rel, Rel::Materialized { .. })) > 0 {
        return None;
    }
    let column = |(id, data_type): (ColumnId, DataType)| {
        let column = ResultColumn::plain(String::new(), data_type);
        wanted.contains(&id).then_some((id, column))
    };
    Some(Query {
        columns: visible(rel).into_iter().filter_map(column).collect(),
        rel: limited(rel, above).unwrap_or_else(|| rel.clone()),
    })
}

/// Returns the rows of `rel` that a limit above its select list reads.
fn limited(rel: &Rel, above: &[&Rel]) -> Option<Rel> {
    let (limit, keys, list) = match above {
        [
            ..,
            limit,
            Rel::Sort { keys, .. },
            Rel::Project { expressions, .. },
        ] => (limit, &keys[..], expressions),
        [.., limit, Rel::Project { expressions, .. }] => (limit, &[][..], expressions),
        _ => return None,
    };
    let Rel::Limit {
        limit: Some(limit),
        offset,
        ..
    } = limit
    else {
        return None;
    };
    let defined = |key: &SortKey| {
        let (_, e) = list
            .iter()
            .find(|(id, _)| key.expr.as_column() == Some(*id))?;
        let is_plain = !e.is_volatile() && !e.calls_routine() && !e.has_subquery();
        is_plain.then(|| SortKey {
            expr: e.clone(),
            ..*key
        })
    };
    let keys = keys.iter().map(defined).collect::<Option<Vec<_>>>()?;
    let rows = rows_read(limit, offset.as_ref())?;
    let mut input = Box::new(rel.clone());
    if !keys.is_empty() {
        input = Box::new(Rel::Sort { input, keys });
    }
    let limit = Some(Expr::Constant(rows.into(), DataType::Int8));
    Some(Rel::Limit {
        input,
        limit,
        offset: None,
    })
}
