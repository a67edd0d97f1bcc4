//! Finds lookups whose outer values are consecutive keys of a table, as for the children of a page of parents.
//!
//! One range of the index then has the same rows as a search for each value. This only predicts a cost: the executor
//! still matches the rows of the range with the outer rows.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::{CompareOp, is_its_key};

use crate::access::template::has_key_order;
use crate::plan::small::{Node, Read, Step};

/// Sets [`Read::consecutive`] in the reads of `inner`, whose outer rows come from `outer`.
pub(super) fn mark(outer: &Node, inner: &mut Node) {
    match outer {
        Node::Read(source) if !source.order.is_empty() => mark_reads(source, inner),
        Node::Limit { input, .. } => mark(input, inner),
        Node::Stage { input, step, .. } if keeps_all_rows(step) => mark(input, inner),
        _ => {}
    }
}

fn keeps_all_rows(step: &Step) -> bool {
    matches!(
        step,
        Step::Project(_) | Step::Subquery { .. } | Step::Sort(_)
    )
}

fn mark_reads(source: &Read, inner: &mut Node) {
    match inner {
        Node::Read(read) if can_read_ranges(read) => {
            read.consecutive = consecutive_lookup(source, read);
        }
        Node::Append { branches, .. } => {
            for branch in branches {
                mark_reads(source, branch);
            }
        }
        Node::Limit { input, .. } | Node::Stage { input, .. } => mark_reads(source, input),
        _ => {}
    }
}

/// Whether a range can cost less than lookups. It must not read hidden rows, which would not count towards a limit.
fn can_read_ranges(read: &Read) -> bool {
    let (scan, table) = (&read.scan, &read.scan.collection);
    let is_hidden = scan.allowed.is_some() || scan.is_fenced || read.policy.is_some();
    let is_equality = |e: &Expr| matches!(e, Expr::Compare(CompareOp::Eq, ..));
    // A whole key or a shard key is searched in only one shard.
    let is_spread = read.rows_each > 1.0 && table.shard_columns().is_empty();
    read.is_seek
        && read.has_few_rows
        && is_spread
        && !is_hidden
        && read.conditions.iter().all(is_equality)
}

/// Returns the position of the lookup whose values `source` gives without gaps, for equal values of the other lookups.
fn consecutive_lookup(source: &Read, read: &Read) -> Option<usize> {
    let linked = read.lookups.iter();
    let linked = linked.map(|(_, key)| key.as_ref()?.outer.as_column());
    let linked = linked.collect::<Option<Vec<_>>>()?;
    let mut tested = source.conditions.iter().flat_map(Expr::columns);
    if !source.lookups.is_empty() || tested.any(|(id, _)| !linked.contains(&id)) {
        return None;
    }
    let place = |e: &Expr| linked.iter().position(|id| e.as_column() == Some(*id));
    let places = source.order.iter().map_while(|key| place(&key.expr));
    let last = places.last()?;
    let key = read.lookups[last].1.as_ref()?;
    let data_type = key.outer.data_type();
    let has_range = has_key_order(data_type) && is_its_key(data_type);
    (has_range && key.inner.as_column().is_some()).then_some(last)
}
