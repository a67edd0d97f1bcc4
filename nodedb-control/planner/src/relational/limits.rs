//! Moves `ORDER BY … LIMIT` below the subqueries that are computed for each row, so that they run only for the rows
//! that are returned.
//!
//! * Subqueries in the select list are computed above the limit, and the rows are sorted once more, since the joins
//!   that the subqueries become do not keep an order. In a correlated subquery, so are expressions that can fail.
//! * A lateral join that gives at least one row for each left row gets a copy of the limit on its left side, if the
//!   order and the conditions refer only to that side.
//!
//! The keys of the remaining rows then reach the subqueries' scans as runtime filters.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel, SortKey, row_count};
use nodedb_types::{DataType, Value};

use super::graph::{Graph, Named, filter, for_subqueries, kept, one_row, visible};
use super::raising::raises;

type Expressions = Vec<(ColumnId, Expr)>;

pub(super) fn lower(graph: &mut Graph) {
    let mut root = std::mem::replace(&mut graph.root, one_row());
    visit(graph, &mut root);
    graph.root = root;
}

fn visit(graph: &Graph, rel: &mut Rel) {
    for input in rel.inputs_mut() {
        visit(graph, input);
    }
    for_subqueries(rel, &mut |subquery| visit(graph, &mut subquery.rel));
    let Rel::Limit {
        input,
        limit: Some(limit),
        offset,
    } = rel
    else {
        return;
    };
    let rows = rows_read(limit, offset.as_ref());
    let (keys, projection) = match &mut **input {
        Rel::Sort { input, keys } => (keys.clone(), &mut **input),
        other => (Vec::new(), other),
    };
    let Rel::Project { input, expressions } = projection else {
        return;
    };
    let is_observed = |(_, e): &(ColumnId, Expr)| e.is_volatile() || e.calls_routine();
    let is_column = |key: &SortKey| matches!(key.expr, Expr::Column { .. });
    if expressions.iter().any(is_observed) || !keys.iter().all(is_column) {
        return;
    }
    if let Some(rows) = rows {
        below_laterals(graph, input, expressions, &keys, rows);
    }
    let Some(above) = split(graph, input, expressions, &keys) else {
        return;
    };
    let projected = Rel::Project {
        input: Box::new(std::mem::replace(rel, one_row())),
        expressions: above,
    };
    *rel = sorted(projected, keys);
}

fn sorted(input: Rel, keys: Vec<SortKey>) -> Rel {
    if keys.is_empty() {
        input
    } else {
        Rel::Sort {
            input: Box::new(input),
            keys,
        }
    }
}

/// The limit plus the offset, if both are known.
pub(crate) fn rows_read(limit: &Expr, offset: Option<&Expr>) -> Option<i64> {
    let count = |e: &Expr| e.constant().and_then(|_| row_count(e, "LIMIT").ok());
    let skipped = offset.map_or(Some(None), count)?.unwrap_or(0);
    i64::try_from(count(limit)??.checked_add(skipped)?).ok()
}

/// Takes the expressions with subqueries that the order does not need out of a projection, and adds the columns that
/// they refer to. Returns the projection that gives the former columns from the new ones.
fn split(
    graph: &Graph,
    input: &Rel,
    expressions: &mut Expressions,
    keys: &[SortKey],
) -> Option<Expressions> {
    let is_correlated = !graph.free(input).is_empty();
    let is_late = |(id, e): &(ColumnId, Expr)| {
        (e.has_subquery() || is_correlated && raises(e))
            && !keys.iter().any(|key| key.expr.as_column() == Some(*id))
    };
    if !expressions.iter().any(is_late) {
        return None;
    }
    let mut used = Named::new();
    let mut above = Vec::with_capacity(expressions.len());
    for item in std::mem::take(expressions) {
        if is_late(&item) {
            graph.used(&item.1, &mut used);
            above.push(item);
        } else {
            above.push((item.0, Expr::column(item.0, item.1.data_type())));
            expressions.push(item);
        }
    }
    let mut needed = visible(input);
    needed.retain(|(id, _)| used.contains_key(id) && expressions.iter().all(|(own, _)| own != id));
    expressions.extend(kept(&needed));
    Some(above)
}

/// Whether a join gives at least one row for each row of its left side.
fn keeps_left_rows(kind: JoinKind, right: &Rel, on: &Expr) -> bool {
    fn is_one_row(rel: &Rel) -> bool {
        match rel {
            Rel::Project { input, .. } => is_one_row(input),
            Rel::Aggregate { keys, sets, .. } => keys.is_empty() && sets.is_none(),
            _ => false,
        }
    }
    kind == JoinKind::Left
        || kind == JoinKind::Inner && *on == Expr::bool(true) && is_one_row(right)
}

/// Limits the left side of the lateral joins below a projection to its first `rows` in the order of `keys`.
fn below_laterals(
    graph: &Graph,
    input: &mut Rel,
    expressions: &Expressions,
    keys: &[SortKey],
    rows: i64,
) {
    let (predicate, joins) = match &*input {
        Rel::Filter { input, predicate } => (Some(predicate), &**input),
        other => (None, other),
    };
    let meaning = |key: &SortKey| {
        let is_key = |(id, _): &&(ColumnId, Expr)| key.expr.as_column() == Some(*id);
        let expr = expressions.iter().find(is_key)?.1.clone();
        (!expr.has_subquery()).then(|| SortKey {
            expr,
            ..key.clone()
        })
    };
    if !matches!(joins, Rel::Join { .. }) || input.is_volatile() || input.calls_routine() {
        return;
    }
    let Some(order) = keys.iter().map(meaning).collect::<Option<Vec<_>>>() else {
        return;
    };
    // What decides which rows are returned, and what is needed of them.
    let (mut deciding, mut used) = (Named::new(), Named::new());
    for e in order.iter().map(|key| &key.expr).chain(predicate) {
        graph.used(e, &mut deciding);
    }
    for (_, e) in expressions {
        graph.used(e, &mut used);
    }
    let (mut depth, mut is_lateral, mut root) = (0, false, joins);
    while let Rel::Join {
        kind,
        left,
        right,
        on,
    } = root
        && keeps_left_rows(*kind, right, on)
        && !(visible(right).iter()).any(|(id, _)| deciding.contains_key(id))
    {
        let free = graph.free(right);
        is_lateral |= visible(left).iter().any(|(id, _)| free.contains_key(id));
        used.extend(free);
        graph.used(on, &mut used);
        (depth, root) = (depth + 1, left);
    }
    if !is_lateral {
        return;
    }
    let mut conditions = Vec::new();
    if let Rel::Filter {
        input: joins,
        predicate,
    } = input
    {
        conditions = predicate.clone().conjuncts();
        *input = std::mem::replace(&mut **joins, one_row());
    }
    let mut slot = input;
    for _ in 0..depth {
        slot = slot.inputs_mut().swap_remove(0);
    }
    let mut columns = visible(slot);
    columns.retain(|(id, _)| used.contains_key(id));
    let narrow = Rel::Project {
        input: Box::new(filter(std::mem::replace(slot, one_row()), conditions)),
        expressions: kept(&columns),
    };
    *slot = Rel::Limit {
        input: Box::new(sorted(narrow, order)),
        limit: Some(Expr::Constant(Value::Int8(rows), DataType::Int8)),
        offset: None,
    };
}
