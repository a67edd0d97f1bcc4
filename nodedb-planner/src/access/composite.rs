//! Composite indexes: the conditions and the ORDER BY that an ordered index over several columns can
//! answer.

use std::cmp::Reverse;

use nodedb_bridge::op::Call;
use nodedb_bridge::op::ordered::Leading;
use nodedb_bridge::plan::{Direction, Order, Source};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Scan, SortKey};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Index, Result};

use super::scan::is_by_key;
use super::{bare_column, call_of};

/// Ordered indexes that [`super::scan`] and the rules for one condition do not know all about.
fn indexes(scan: &Scan) -> impl Iterator<Item = &Index> {
    let indexes = scan.indexes.iter().map(|index| &**index);
    indexes.filter(|i| i.method == "btree" && !i.is_natural())
}

fn calls_of(scan: &Scan, conditions: &[Expr]) -> Vec<Option<Call>> {
    let call = |e: &Expr| match e {
        Expr::Not(inner) if matches!(**inner, Expr::IsNull(_)) => Some(Call {
            name: "is not null".to_owned(),
            ..call_of(scan, inner)?
        }),
        e => call_of(scan, e),
    };
    conditions.iter().map(call).collect()
}

/// Finds the composite index that can evaluate the most `conditions`, using at least two of its columns. Returns the index
/// source and the positions of those conditions. Use it only where an unknown (NULL) condition may count as false.
pub(super) fn together(scan: &Scan, conditions: &[Expr]) -> Result<Option<(Source, Vec<usize>)>> {
    if conditions.len() < 2 || indexes(scan).next().is_none() {
        return Ok(None);
    }
    let calls = calls_of(scan, conditions);
    let mut best: Option<(&Index, Leading)> = None;
    let worth =
        |index: &Index, leading: &Leading| (leading.answered.len(), Reverse(index.columns.len()));
    for index in indexes(scan) {
        let leading = Leading::of(&scan.collection, index, &calls)?;
        let Some(leading) = leading.filter(|leading| leading.ops.len() > 1) else {
            continue;
        };
        let is_better =
            |(other, known): &(&Index, Leading)| worth(index, &leading) > worth(other, known);
        if best.as_ref().is_none_or(is_better) {
            best = Some((index, leading));
        }
    }
    Ok(best.map(|(index, mut leading)| {
        let answered = std::mem::take(&mut leading.answered);
        let op = leading.into_op();
        let index = index.id;
        (Source::Index { index, op }, answered)
    }))
}

/// A row order that a composite index provides.
pub(super) struct Along {
    pub order: Order,
    /// The number of leading columns of the composite index whose values the `WHERE` clause fixes. It is 1 for
    /// `WHERE a = 5 ORDER BY b` with an index on `(a, b)`.
    pub fixed: usize,
}

/// Finds a composite index whose order matches the ORDER BY `keys`, for the rows that satisfy `conditions`.
pub(super) fn order(scan: &Scan, conditions: &[Expr], keys: &[SortKey]) -> Result<Option<Along>> {
    if indexes(scan).next().is_none() {
        return Ok(None);
    }
    let calls = calls_of(scan, conditions);
    let mut best: Option<(usize, Along)> = None;
    for index in indexes(scan) {
        let leading = Leading::of(&scan.collection, index, &calls)?;
        let fixed = leading.as_ref().map_or(0, |leading| leading.fixed);
        let Some((columns, direction)) = way(scan, index, fixed, keys) else {
            continue;
        };
        let worth = |fixed, columns| (fixed, Reverse(columns));
        let is_better = |(columns, known): &(usize, Along)| {
            worth(fixed, index.columns.len()) > worth(known.fixed, *columns)
        };
        if best.as_ref().is_none_or(is_better) {
            let order = Order::Index {
                index: index.id,
                columns,
                direction,
                within: leading.map(Leading::into_op),
            };
            best = Some((index.columns.len(), Along { order, fixed }));
        }
    }
    Ok(best.map(|(_, along)| along))
}

/// How an index gives the order of ORDER BY terms, if it does: by how many of its columns, and in which
/// direction. The first `fixed` columns are the same in all rows.
fn way(scan: &Scan, index: &Index, fixed: usize, keys: &[SortKey]) -> Option<(usize, Direction)> {
    let mut direction = None;
    let mut at = fixed;
    for (term, key) in keys.iter().enumerate() {
        let column = bare_column(&key.expr)?;
        let position = scan.position(column);
        let is_key = position.is_some_and(|position| scan.collection.is_key(position));
        if position.is_some_and(|position| index.columns[..fixed].contains(&position)) {
            continue;
        }
        // Rows that are equal in these columns come by their keys.
        let ends_here = direction.is_some() && is_by_key(scan, &keys[term..], false);
        if position.is_none() || index.columns.get(at).copied() != position {
            return direction
                .filter(|_| ends_here)
                .map(|direction| (at, direction));
        }
        let walk = index.walk_order(at);
        let has_nulls = !is_key && position.is_some_and(|p| !scan.collection.columns[p].not_null);
        let wanted = ColumnOrder {
            descending: key.descending,
            nulls_first: match has_nulls {
                true => key.nulls_first,
                // Whichever fits.
                false => walk.nulls_first ^ walk.descending ^ key.descending,
            },
        };
        let this = match wanted {
            wanted if wanted == walk => Direction::Ascending,
            wanted if wanted == walk.reversed() => Direction::Descending,
            _ => return None,
        };
        if let Some(known) = direction.filter(|known| *known != this) {
            return ends_here.then_some((at, known));
        }
        direction = Some(this);
        at += 1;
        if is_key && scan.collection.key_column() == position {
            // No two rows are left to be put in order.
            break;
        }
    }
    direction.map(|direction| (at, direction))
}
