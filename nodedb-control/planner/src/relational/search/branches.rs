//! Moves `ORDER BY ranking LIMIT k` into the branches of a `UNION ALL`, so that each partition ranks by its index.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Rel, SetKind, SortKey};
use nodedb_types::{DataType, Value};

use super::{for_trees, project};
use crate::relational::graph::{
    Columns, Graph, any_scan, column, kept, one_row, substituted, visible,
};
use crate::relational::{Wanted, of_inputs, rows_read};

type Expressions = Vec<(ColumnId, Expr)>;

/// Gives each branch below a top-k ranking a copy of the order and the limit. Conditions must have been pushed down.
pub(in crate::relational) fn limit_branches(graph: &mut Graph) {
    for_trees(graph, visit);
    for_trees(graph, |_, rel| {
        if any_scan(rel, &|scan| {
            !scan.extras.is_empty() || scan.hints.partition.is_some()
        }) {
            let all = visible(rel).into_iter().map(|(id, _)| id).collect();
            narrow_unions(rel, &all);
        }
    });
}

/// Removes the columns that nothing reads from each `UNION ALL`, so that no branch fetches a column or computes a score in
/// vain.
fn narrow_unions(rel: &mut Rel, wanted: &Wanted) {
    if let Rel::SetOperation {
        kind: SetKind::Union,
        all: true,
        left,
        right,
        columns,
    } = rel
    {
        for side in [left, right] {
            let pairs = kept(&side.columns()).into_iter().zip(columns.iter());
            let read = pairs
                .filter(|(_, (id, _))| wanted.contains(id))
                .map(|(own, _)| own)
                .collect();
            **side = project(std::mem::replace(&mut **side, one_row()), read);
        }
        columns.retain(|(id, _)| wanted.contains(id));
    }
    let below = of_inputs(rel, wanted);
    for (input, wanted) in rel.inputs_mut().into_iter().zip(&below) {
        narrow_unions(input, wanted);
    }
}

fn visit(graph: &mut Graph, rel: &mut Rel) {
    if rel.top_k().is_some()
        && let Rel::Limit {
            input,
            limit: Some(limit),
            offset,
        } = rel
        && let Some(rows) = rows_read(limit, offset.as_ref())
        && let Rel::Sort { input, keys } = &mut **input
        && matches!(**input, Rel::Project { .. } | Rel::SetOperation { .. })
        && !input.is_volatile()
        && let Some(union) = limited(graph, input, kept(&input.columns()), keys, rows)
    {
        **input = union;
    }
    for input in rel.inputs_mut() {
        visit(graph, input);
    }
}

/// Returns the values `shown` of the first `rows` rows of each branch, or `None` if `rel` is no union. `keys` refer to `shown`.
fn limited(
    graph: &mut Graph,
    rel: &Rel,
    shown: Expressions,
    keys: &[SortKey],
    rows: i64,
) -> Option<Rel> {
    match rel {
        Rel::Project { input, expressions } => {
            let shown = shown
                .into_iter()
                .map(|(id, e)| (id, substituted(e, expressions)));
            limited(graph, input, shown.collect(), keys, rows)
        }
        Rel::Limit { input, .. } if rel.is_barrier() => limited(graph, input, shown, keys, rows),
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            left,
            right,
            columns,
        } => {
            let result: Columns = shown.iter().map(|(id, e)| (*id, e.data_type())).collect();
            let [left, right] = [left, right].map(|side| {
                let own = graph.fresh_for(&result);
                let (below, above) = (renaming(columns, &side.columns()), renaming(&result, &own));
                let values = own
                    .iter()
                    .zip(&shown)
                    .map(|((id, _), (_, e))| (*id, substituted(e.clone(), &below)));
                let keys = keys.iter().map(|key| SortKey {
                    expr: substituted(key.expr.clone(), &above),
                    ..*key
                });
                let (values, keys) = (Vec::from_iter(values), Vec::from_iter(keys));
                let nested = limited(graph, side, values.clone(), &keys, rows);
                Box::new(
                    nested.unwrap_or_else(|| {
                        first_rows(project((**side).clone(), values), keys, rows)
                    }),
                )
            });
            Some(Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                left,
                right,
                columns: result,
            })
        }
        _ => None,
    }
}

pub(super) fn renaming(from: &Columns, to: &Columns) -> Expressions {
    from.iter()
        .map(|(id, _)| *id)
        .zip(to.iter().map(column))
        .collect()
}

/// Builds `ORDER BY keys LIMIT rows`.
pub(super) fn first_rows(input: Rel, keys: Vec<SortKey>, rows: i64) -> Rel {
    let input = Box::new(input);
    Rel::Limit {
        input: Box::new(Rel::Sort { input, keys }),
        limit: Some(Expr::Constant(Value::Int8(rows), DataType::Int8)),
        offset: None,
    }
}
