//! Finds the order of range partitions, so that a page in the order of their key reads one after another and stops.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Rel, Scan, SortKey};
use nodedb_types::{CollectionId, DataType};

/// Returns the branches of a union in the order of `key`, or `None` unless they are distinct range partitions of one table
/// and `key` is their partition key. `columns` are those of the union.
pub(super) fn sorted<'r>(
    branches: &[&'r Rel],
    columns: &[(ColumnId, DataType)],
    key: &SortKey,
) -> Option<Vec<&'r Rel>> {
    let Expr::Column { id, .. } = key.expr else {
        return None;
    };
    let at = columns.iter().position(|(own, _)| *own == id)?;
    let mut placed = Vec::with_capacity(branches.len());
    for branch in branches {
        placed.push((place(branch, branch.columns().get(at)?.0)?, *branch));
    }
    placed.sort_by_key(|(place, _)| *place);
    if !placed.is_sorted_by(|(a, _), (b, _)| a.0 == b.0 && a.1 < b.1) {
        return None;
    }
    if key.descending {
        placed.reverse();
    }
    Some(placed.into_iter().map(|(_, branch)| branch).collect())
}

/// If `column` is the key of a range partition, returns the partitioned table and the partition's place in it.
fn place(rel: &Rel, column: ColumnId) -> Option<(CollectionId, usize)> {
    let (scan, position) = source(rel, column)?;
    let of = scan.hints.partition.as_ref()?;
    let (_, in_root) = of.key.iter().find(|(own, _)| *own == position)?;
    let place = of.tree.place_in_order(*in_root, &scan.collection)?;
    Some((of.tree.root.table.id, place))
}

/// Returns the scan whose values a column has unchanged, and the column's position in that table.
fn source(rel: &Rel, column: ColumnId) -> Option<(&Scan, usize)> {
    match rel {
        Rel::Scan(scan) => Some((scan, scan.position(column)?)),
        Rel::Filter { input, .. } => source(input, column),
        Rel::Project { input, expressions } => {
            match expressions.iter().find(|(id, _)| *id == column)? {
                (_, Expr::Column { id, .. }) => source(input, *id),
                _ => None,
            }
        }
        _ => None,
    }
}
