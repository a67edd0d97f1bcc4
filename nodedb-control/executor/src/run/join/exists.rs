//! Joins that ask for each left row only whether it has a match: semi, anti and mark joins.
//!
//! All rows of a block are asked at the same time. Each walks a few steps down its chain, the pairs
//! are examined together, and rows that have their answer drop out, so that a key with many rows
//! costs no more than one with few.
//!
//! A mark join first looks for a comparison that is true. Only right rows without a NULL operand can
//! make it so; they are hashed by the keys and by what is compared with `=`. Rows without a match
//! may still be unknown: because of a right row with a NULL operand, which are in a table of their
//! own, or because of a NULL on the left, for which all right rows are asked. That table is made
//! when it is first needed.

use datafusion_common::Result;
use nodedb_expr::function::compare::CompareOp;
use nodedb_types::Failure;

use super::block::{Block, hashes, is_null};
use super::column::Column;
use super::pairs::Pairs;
use super::probe::{Found, Probe, Surroundings};
use super::program::Program;
use super::spatial::Search;
use super::store::{NONE, Store, place};
use super::table::Table;
use super::{JoinMode, extreme};
use crate::run::error::wrap;

/// What is compared with `=`.
fn equal<'a, T>(program: &'a Program, operands: &'a [T]) -> impl Iterator<Item = &'a T> {
    let both = program.comparisons.iter().zip(operands);
    both.filter(|(c, _)| c.op == CompareOp::Eq).map(|(_, o)| o)
}

/// Builds the hash table in which a join looks for matches. For a mark join with comparisons (`IN`, `ANY`), it also builds
/// a second table of the right rows whose compared value is NULL, if there are such rows.
pub(super) async fn tables(
    around: Surroundings<'_>,
    store: &Store,
) -> Result<(Table, Option<Table>)> {
    let (program, emitter) = (around.program, around.emitter);
    let mut columns: Vec<&Vec<Column>> = store.keys.iter().collect();
    let joinable = |block, row| store.is_joinable(block, row);
    if program.comparisons.is_empty() {
        return Ok((Table::new(store, &columns, joinable, emitter).await, None));
    }
    let with_null = |block, row| joinable(block, row) && store.has_null_operand(block, row);
    let with_null = Table::new(store, &columns, with_null, emitter).await;
    let without_null = |block, row| joinable(block, row) && !store.has_null_operand(block, row);
    columns.extend(equal(program, &store.operands));
    let mut table = Table::new(store, &columns, without_null, emitter).await;
    if let Some(op) = extreme::only_comparison(program) {
        let kept = extreme::rows(store, &table, op, without_null, emitter).await;
        let is_kept = |block: usize, row: usize| kept[block][row];
        table = Table::new(store, &columns, is_kept, emitter).await;
    }
    Ok((table, (!with_null.is_empty()).then_some(with_null)))
}

/// What a search is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    /// Pairs whose comparisons are all true.
    True,
    /// Pairs of which no comparison is false.
    NotFalse,
}

impl Probe<'_> {
    /// Determines for each row of a left block whether it has a match, and updates `found`. Rows that already have a match
    /// are skipped.
    pub(super) async fn exists(&mut self, block: &Block, found: &mut [Found]) -> Result<()> {
        let program = self.around.program;
        let rows = block.rows.count;
        if let Some(shapes) = self.shapes.as_ref().filter(|shapes| shapes.has_tree()) {
            let (mut search, mut pairs) = (Search::default(), Pairs::default());
            while search.row < rows {
                pairs.clear();
                let is_open = |row: usize| found[row] != Found::Match;
                shapes
                    .search(block, &mut search, is_open, program.pairs_max, &mut pairs)
                    .map_err(wrap)?;
                self.around.emitter.worked(program.pairs_max).await;
                self.around.examine(&pairs);
                self.keep_filtered(block, &mut pairs).await?;
                for (row, _) in pairs.iter() {
                    found[row as usize] = Found::Match;
                }
            }
            return Ok(());
        }
        let is_open = |row: &usize| found[*row] != Found::Match && block.is_joinable(*row);
        let (with_null, without): (Vec<usize>, Vec<usize>) = (0..rows)
            .filter(is_open)
            .partition(|row| block.has_null_operand(*row));

        let columns = block.keys.iter().chain(equal(program, &block.operands));
        let full = hashes(columns, rows);
        self.search(&self.table, block, &full, &without, Wanted::True, found)
            .await?;
        if program.comparisons.is_empty() {
            return Ok(());
        }

        let by_keys = hashes(block.keys.iter(), rows);
        if let Some(table) = &self.with_null {
            self.search(table, block, &by_keys, &without, Wanted::NotFalse, found)
                .await?;
        }
        if !with_null.is_empty() {
            if self.all.is_none() {
                let columns: Vec<&Vec<Column>> = self.store.keys.iter().collect();
                let joinable = |block, row| self.store.is_joinable(block, row);
                let all = Table::new(self.store, &columns, joinable, self.around.emitter).await;
                self.all = Some(all);
            }
            if let Some(table) = &self.all {
                self.search(table, block, &by_keys, &with_null, Wanted::NotFalse, found)
                    .await?;
            }
        }
        Ok(())
    }

    async fn search(
        &self,
        table: &Table,
        block: &Block,
        hashes: &[u64],
        rows: &[usize],
        wanted: Wanted,
        found: &mut [Found],
    ) -> Result<()> {
        let value = match wanted {
            Wanted::True => Found::Match,
            Wanted::NotFalse => Found::Unknown,
        };
        // Rows that are still asked, and where their chains go on.
        let firsts = rows.iter().map(|row| (*row, table.first(hashes[*row])));
        let mut open: Vec<(usize, u32)> = firsts.collect();
        open.retain(|(row, next)| *next != NONE && found[*row] < value);
        let mut pairs = Pairs::default();
        while !open.is_empty() {
            pairs.clear();
            // All of a step's pairs are shared out among the rows that are asked.
            let steps = (self.around.program.pairs_max / open.len()).max(1);
            for (row, next) in &mut open {
                for _ in 0..steps {
                    if *next == NONE {
                        break;
                    }
                    let node = table.node(*next);
                    if node.tag == hashes[*row] as u32 {
                        pairs.push(*row as u32, *next);
                    }
                    *next = node.next;
                }
            }
            self.around
                .emitter
                .worked(2 * open.len() + 5 * pairs.len())
                .await;
            self.around.examine(&pairs);
            self.keep_equal_keys(block, &mut pairs);
            self.keep_compared(block, wanted, &mut pairs)
                .map_err(wrap)?;
            self.keep_filtered(block, &mut pairs).await?;
            for (row, _) in pairs.iter() {
                found[row as usize] = value;
            }
            open.retain(|(row, next)| *next != NONE && found[*row] < value);
        }
        Ok(())
    }

    fn keep_compared(
        &self,
        block: &Block,
        wanted: Wanted,
        pairs: &mut Pairs,
    ) -> nodedb_types::Result<()> {
        let mut failed: Option<Failure> = None;
        for (at, comparison) in self.around.program.comparisons.iter().enumerate() {
            let (left, right) = (&block.operands[at], &self.store.operands[at]);
            let (left_nulls, right_nulls) = (&block.nulls[at], &self.store.nulls[at]);
            pairs.retain(|_, l, r| {
                let (l, (block, row)) = (l as usize, place(r));
                if wanted == Wanted::NotFalse
                    && (is_null(left_nulls, l) || is_null(&right_nulls[block], row))
                {
                    return true;
                }
                if comparison.op == CompareOp::Eq {
                    return left.is_equal(l, &right[block], row);
                }
                match left.order(l, &right[block], row, comparison.operands.data_type) {
                    Ok(order) => comparison.op.holds(order),
                    Err(failure) => {
                        failed = Some(failure);
                        false
                    }
                }
            });
        }
        failed.map_or(Ok(()), Err)
    }

    /// Emits those rows of a left block that the join mode returns. `found` says which rows have a match.
    pub(super) async fn emit_left(&self, block: &Block, found: &[Found]) -> Result<()> {
        let is_shown = |found: Found| match self.around.program.mode {
            JoinMode::Mark => true,
            JoinMode::LeftSemi => found == Found::Match,
            JoinMode::LeftAnti => found != Found::Match,
            mode => mode.shows_unmatched_left() && found != Found::Match,
        };
        let rows = (0..block.rows.count).filter(|row| is_shown(found[*row]));
        let left: Vec<u32> = rows.map(|row| row as u32).collect();
        let pairs = Pairs {
            right: vec![NONE; left.len()],
            left,
        };
        self.emit(Some(block), &pairs, found).await
    }
}
