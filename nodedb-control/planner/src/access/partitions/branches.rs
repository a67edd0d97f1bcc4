//! Finds the partitions of one table again in a relation, after their scan was replaced by a union.

use std::collections::HashSet;
use std::sync::Arc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::partition::Partitions;
use nodedb_expr::rel::{Rel, SetKind};
use nodedb_types::{CollectionId, DataType};

/// A relation that filters and projects the rows of several partitions of one table.
pub(crate) struct Branches<'r> {
    /// The filters, projections and security barriers above the union, from the top down.
    pub above: Vec<&'r Rel>,
    /// The columns of the union.
    pub columns: &'r [(ColumnId, DataType)],
    pub tree: &'r Partitions,
    /// Each partition with the branch that reads it. A branch has the columns of the union, by position.
    pub leaves: Vec<(CollectionId, &'r Rel)>,
    /// The name of the table's column by which ranges of partitions are ordered.
    pub column: &'r str,
}

impl<'r> Branches<'r> {
    /// Returns `None` unless `rel` has that form, and its column `id` has the unchanged values of a range partition key.
    /// So a masked key gives no order.
    pub fn ordered_by(rel: &'r Rel, id: ColumnId) -> Option<Branches<'r>> {
        let (above, union, id) = descend(rel, id)?;
        let Rel::SetOperation { columns, .. } = union else {
            return None;
        };
        let at = columns.iter().position(|(own, _)| *own == id)?;
        let (mut pending, mut leaves, mut seen) = (vec![union], Vec::new(), HashSet::new());
        let mut first = None;
        while let Some(branch) = pending.pop() {
            if let Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                left,
                right,
                ..
            } = branch
            {
                pending.extend([&**right, &**left]);
                continue;
            }
            let (tree, table, name) = source(branch, branch.columns().get(at)?.0)?;
            let (known, known_name) = *first.get_or_insert((tree, name));
            if !Arc::ptr_eq(known, tree) || known_name != name || !seen.insert(table) {
                return None;
            }
            leaves.push((table, branch));
        }
        let (tree, column) = first?;
        let mut expressions = above.iter().flat_map(|own| own.expressions());
        let is_plain = !expressions.any(Expr::has_subquery) && !rel.is_volatile();
        (is_plain && tree.root.has_ranges_of(column)).then_some(Branches {
            above,
            columns,
            tree,
            leaves,
            column,
        })
    }
}

/// Follows a column down through the operators that work on one row at a time. Returns these, the relation below them, and
/// the column's id there. Returns `None` if the column is computed.
fn descend(mut rel: &Rel, mut id: ColumnId) -> Option<(Vec<&Rel>, &Rel, ColumnId)> {
    let mut above = Vec::new();
    loop {
        let input = match rel {
            Rel::Filter { input, .. } => input,
            Rel::Limit { input, .. } if rel.is_barrier() => input,
            Rel::Project { input, expressions } => {
                let (_, value) = expressions.iter().find(|(own, _)| *own == id)?;
                id = value.as_column()?;
                input
            }
            _ => return Some((above, rel, id)),
        };
        above.push(rel);
        rel = input;
    }
}

/// If a branch reads one partition and passes on a column of it as `id`, returns the tree, the partition and the column's
/// name.
fn source(branch: &Rel, id: ColumnId) -> Option<(&Arc<Partitions>, CollectionId, &str)> {
    let (_, Rel::Scan(scan), id) = descend(branch, id)? else {
        return None;
    };
    let (table, of) = (&scan.collection, scan.hints.partition.as_ref()?);
    Some((&of.tree, table.id, &table.columns[scan.position(id)?].name))
}
