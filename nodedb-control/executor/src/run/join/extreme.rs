//! `<`, `<=`, `>`, `>=` and `<>` with any row of a group, by its least and its greatest row.
//!
//! `x < ANY (…)` holds if `x` is less than the greatest value, and `x <> ANY (…)` if `x` differs
//! from the least or from the greatest. So of each group, the rows with equal keys, one or two rows
//! stand for all. That is exact where nothing but the one comparison decides.

use std::cmp::Ordering;

use nodedb_expr::function::compare::CompareOp;
use nodedb_types::DataType;

use super::block::hashes;
use super::column::Column;
use super::emitter::Emitter;
use super::program::{Comparison, Program};
use super::store::{NONE, Store, id, place};
use super::table::{Members, Table};

/// Returns the comparison of a mark join such as `x < ANY (…)`, which can be decided from just the least and the greatest
/// right row of each join key. Returns `None` for any other join, including one with several comparisons.
pub(super) fn only_comparison(program: &Program) -> Option<&Comparison> {
    let [only] = &program.comparisons[..] else {
        return None;
    };
    // jsonb has no cheap order.
    let is_fit = only.op != CompareOp::Eq && only.operands.data_type != DataType::Jsonb;
    (is_fit && program.filter.is_none()).then_some(only)
}

/// Marks the right rows that have the least or the greatest value for their join key. These rows are enough to decide
/// `comparison`. The result is indexed by block and position.
///
/// `table` must hold all rows that `members` selects, hashed by join key.
pub(super) async fn rows(
    store: &Store,
    table: &Table,
    comparison: &Comparison,
    members: impl Members,
    emitter: &Emitter,
) -> Vec<Vec<bool>> {
    let extremes: &[Ordering] = match comparison.op {
        CompareOp::Lt | CompareOp::LtEq => &[Ordering::Greater],
        CompareOp::Gt | CompareOp::GtEq => &[Ordering::Less],
        CompareOp::Eq | CompareOp::NotEq => &[Ordering::Less, Ordering::Greater],
    };
    let mut kept = store.per_row(|| false, emitter).await;
    for wanted in extremes {
        // Of each group, by its first row.
        let mut best = store.per_row(|| NONE, emitter).await;
        for (block, rows) in store.counts.iter().enumerate() {
            let hashes = hashes(store.keys.iter().map(|key| &key[block]), *rows);
            for (row, hash) in hashes.iter().enumerate() {
                if !members(block, row) {
                    continue;
                }
                let own = id(block, row);
                let (first_block, first_row) = place(first_of_group(store, table, *hash, own));
                let best = &mut best[first_block][first_row];
                if *best == NONE || order(store, own, *best, comparison) == *wanted {
                    *best = own;
                }
            }
            emitter.worked(rows * 5).await;
        }
        for best in &best {
            for (block, row) in best
                .iter()
                .filter(|best| **best != NONE)
                .map(|id| place(*id))
            {
                kept[block][row] = true;
            }
            emitter.worked(best.len() / 4).await;
        }
    }
    kept
}

fn first_of_group(store: &Store, table: &Table, hash: u64, of: u32) -> u32 {
    let (block, row) = place(of);
    let mut at = table.first(hash);
    while at != of && at != NONE {
        let node = table.node(at);
        let (other_block, other_row) = place(at);
        let is_equal = |key: &Vec<Column>| key[block].is_equal(row, &key[other_block], other_row);
        if node.tag == hash as u32 && store.keys.iter().all(is_equal) {
            return at;
        }
        at = node.next;
    }
    of
}

fn order(store: &Store, a: u32, b: u32, comparison: &Comparison) -> Ordering {
    let ((a_block, a), (b_block, b)) = (place(a), place(b));
    let operand = &store.operands[0];
    let order = operand[a_block].order(a, &operand[b_block], b, comparison.operands.data_type);
    // Only jsonb can fail.
    order.unwrap_or(Ordering::Equal)
}
