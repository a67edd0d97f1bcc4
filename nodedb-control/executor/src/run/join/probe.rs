//! Finds the matches of left rows among the right rows in memory.
//!
//! A row walks down the chain of its hash; the pairs of a whole block are collected and then
//! examined column by column: the keys, last the filter. Modes that show pairs take one left row
//! after the other. The others are in [`super::exists`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};
use datafusion_common::Result;
use datafusion_execution::memory_pool::MemoryReservation;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::expr::eval;
use nodedb_types::{Failure, SqlState};

use super::block::{Block, hashes};
use super::emitter::Emitter;
use super::input::Rows;
use super::pairs::{Gather, Pairs};
use super::program::{Filter, Output, Program, Side, Source};
use super::spatial::{self, Search, Shapes};
use super::store::{NONE, Store, id, place};
use super::table::Table;
use super::{JoinMode, size};
use crate::run::error::wrap;

/// The match status of a left row in a join.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Found {
    #[default]
    Nothing,
    /// In a mark join, the result so far is NULL: at least one comparison was NULL, and none was true.
    Unknown,
    Match,
}

/// Steps without a batch after which the pairs found so far are emitted, however few: the reader may want no more.
const STEPS_PER_BATCH: usize = 16;

/// The context that all steps of a join share: its precomputed plan (`Program`), its output emitter and its memory
/// reservation.
#[derive(Clone, Copy)]
pub(super) struct Surroundings<'a> {
    pub program: &'a Program,
    pub emitter: &'a Emitter,
    /// The memory reservation for the short-lived buffers that the join uses while it matches rows.
    pub memory: &'a MemoryReservation,
    /// The statement's account, which counts the pairs of rows that the join examines.
    pub account: Option<&'a MemoryAccount>,
}

impl Surroundings<'_> {
    /// Adds candidate pairs to the number of rows that the statement has examined.
    pub(super) fn examine(&self, pairs: &Pairs) {
        if let Some(account) = self.account {
            account.examine(pairs.len() as u64);
        }
    }

    /// Returns the memory in bytes needed to probe the hash table with a block of left rows. This covers the block, a hash
    /// and a hash chain position for each row, and the lists of row pairs.
    fn block_bytes(&self, block: &Block) -> usize {
        let rows = size::used(&block.rows.columns) + block.bytes_beside_rows();
        rows + block.rows.count * 32 + self.program.pairs_max * 32
    }

    /// Builds a block from left rows and reserves the memory for probing with it. Returns the block and the number of bytes
    /// reserved.
    pub(super) fn left_block(&self, rows: Rows) -> Result<(Block, usize)> {
        let block = Block::new(self.program, Side::Left, rows).map_err(wrap)?;
        let bytes = self.block_bytes(&block);
        self.memory.try_grow(bytes)?;
        Ok((block, bytes))
    }
}

pub(super) struct Probe<'a> {
    pub(super) around: Surroundings<'a>,
    pub(super) store: &'a Store,
    pub(super) table: Arc<Table>,
    /// The hash table of the right rows that have a NULL operand, in a mark join with comparisons. See [`super::exists`].
    pub(super) with_null: Option<Table>,
    pub(super) all: Option<Table>,
    /// The shapes of the right rows, if the join has a spatial predicate.
    pub(super) shapes: Option<Shapes<'a>>,
    /// Whether each right row had a match, by block and position, where the mode asks for it.
    pub(super) matched: Arc<[Vec<AtomicBool>]>,
}

/// How far the walk through a left block has come.
struct Walk {
    row: usize,
    /// Where the row's chain goes on.
    next: u32,
    previous: u32,
}

impl<'a> Probe<'a> {
    pub(super) async fn new(around: Surroundings<'a>, store: &'a Store) -> Result<Probe<'a>> {
        let (table, with_null) = super::exists::tables(around, store).await?;
        let matched = if around.program.mode.asks_for_right_rows() {
            store.per_row(AtomicBool::default, around.emitter).await
        } else {
            Vec::new()
        };
        let shapes = match &around.program.spatial {
            Some(of) => Some(Shapes::new(of, store, around.emitter).await.map_err(wrap)?),
            None => None,
        };
        Ok(Probe {
            around,
            store,
            table: Arc::new(table),
            with_null,
            all: None,
            shapes,
            matched: matched.into(),
        })
    }

    /// Emits the rows of the result that some left rows give.
    pub(super) async fn join_rows(&mut self, rows: Rows) -> Result<()> {
        let (block, bytes) = self.around.left_block(rows)?;
        let mut found = vec![Found::Nothing; block.rows.count];
        if self.around.program.mode.is_by_pair() {
            self.pairs(&block, &mut found, true).await?;
        } else {
            self.exists(&block, &mut found).await?;
            self.emit_left(&block, &found).await?;
        }
        self.around.memory.shrink(bytes);
        Ok(())
    }

    fn is_matched(&self, right: u32) -> bool {
        let (block, row) = place(right);
        self.matched[block][row].load(Relaxed)
    }

    /// Finds the matches of a left block's rows and emits the joined rows. If `in_place` is set and the join mode returns
    /// unmatched left rows, they are emitted too, in input order.
    pub(super) async fn pairs(
        &self,
        block: &Block,
        found: &mut [Found],
        in_place: bool,
    ) -> Result<()> {
        let program = self.around.program;
        let mode = program.mode;
        let shows_pairs = !matches!(mode, JoinMode::RightSemi | JoinMode::RightAnti);
        let shows_unmatched = in_place && mode.shows_unmatched_left();
        let hashes = hashes(block.keys.iter(), block.rows.count);
        let firsts = self.firsts(block, &hashes);
        let mut walk = Walk {
            row: 0,
            next: firsts[0],
            previous: NONE,
        };
        let (mut pairs, mut shown) = (Pairs::default(), Pairs::default());
        // Rows before it that have no match are in `shown`.
        let mut passed = 0;
        let mut steps = 0;
        let mut search = Search::default();
        while walk.row < block.rows.count {
            pairs.clear();
            match self.shapes.as_ref().filter(|shapes| shapes.has_tree()) {
                Some(shapes) => {
                    shapes
                        .search(block, &mut search, |_| true, program.pairs_max, &mut pairs)
                        .map_err(wrap)?;
                    walk.row = search.row;
                    if !shows_pairs {
                        pairs.retain(|_, _, right| !self.is_matched(right));
                    }
                }
                None => self.walk(&mut walk, &firsts, &hashes, &mut pairs),
            }
            self.around
                .emitter
                .worked(program.pairs_max + 5 * pairs.len())
                .await;
            self.around.examine(&pairs);
            self.keep_equal_keys(block, &mut pairs);
            self.keep_filtered(block, &mut pairs).await?;
            if mode == JoinMode::Inner {
                // Nothing needs to be noted for a pair.
                shown.extend(&pairs);
                pairs.clear();
            }
            for (left, right) in pairs.iter() {
                if shows_unmatched {
                    push_unmatched(&mut shown, found, &mut passed, left as usize);
                }
                let known = std::mem::replace(&mut found[left as usize], Found::Match);
                if mode == JoinMode::Single && known == Found::Match {
                    return Err(wrap(second_row()));
                }
                // A store would take the line from the caches of other threads.
                if !self.matched.is_empty() && !self.is_matched(right) {
                    let (block, row) = place(right);
                    self.matched[block][row].store(true, Relaxed);
                }
                if shows_pairs {
                    shown.push(left, right);
                }
            }
            if shows_unmatched {
                push_unmatched(&mut shown, found, &mut passed, walk.row);
            }
            steps += 1;
            let is_last = walk.row == block.rows.count;
            if shown.len() >= program.sizes.rows || steps == STEPS_PER_BATCH || is_last {
                self.emit(Some(block), &shown, &[]).await?;
                shown.clear();
                steps = 0;
            }
        }
        Ok(())
    }

    /// Where the chain of each row begins.
    fn firsts(&self, block: &Block, hashes: &[u64]) -> Vec<u32> {
        let first = |(row, hash): (usize, &u64)| {
            if block.is_joinable(row) {
                self.table.first(*hash)
            } else {
                NONE
            }
        };
        let firsts: Vec<u32> = hashes.iter().enumerate().map(first).collect();
        self.table.prefetch(&firsts);
        firsts
    }

    /// Goes on until so many right rows were met as are examined in one step.
    fn walk(&self, walk: &mut Walk, firsts: &[u32], hashes: &[u64], pairs: &mut Pairs) {
        // What only asks which right rows have a match needs to meet a matched one no more.
        let drops_matched = !self.around.program.mode.shows_left();
        let mut rest = self.around.program.pairs_max;
        while walk.row < firsts.len() && rest > 0 {
            let hash = hashes[walk.row];
            while walk.next != NONE && rest > 0 {
                let (at, node) = (walk.next, self.table.node(walk.next));
                walk.next = node.next;
                rest -= 1;
                if drops_matched {
                    if self.is_matched(at) {
                        self.table.skip(hash, walk.previous, node.next);
                        continue;
                    }
                    walk.previous = at;
                }
                if node.tag == hash as u32 {
                    pairs.push(walk.row as u32, at);
                }
            }
            if walk.next == NONE {
                walk.row += 1;
                walk.next = firsts.get(walk.row).copied().unwrap_or(NONE);
                walk.previous = NONE;
            }
        }
    }

    /// Keeps the pairs whose keys are equal. If there are keys, the tags of each pair must be equal.
    pub(super) fn keep_equal_keys(&self, block: &Block, pairs: &mut Pairs) {
        if block.has_exact_tags && self.store.has_exact_tags {
            return;
        }
        for (left, right) in block.keys.iter().zip(&self.store.keys) {
            pairs.retain(|_, l, r| {
                let (block, row) = place(r);
                left.is_equal(l as usize, &right[block], row)
            });
        }
    }

    /// Keeps the pairs for which the filter is true.
    pub(super) async fn keep_filtered(&self, block: &Block, pairs: &mut Pairs) -> Result<()> {
        let program = self.around.program;
        if let Some((shapes, spatial)) = self.shapes.as_ref().zip(program.spatial.as_ref()) {
            if let Some(guard) = &spatial.guard {
                self.keep_true(guard, block, pairs).await?;
            }
            let wants_one = !program.mode.is_by_pair() && program.filter.is_none();
            let work = pairs.len() * spatial::UNITS;
            shapes.keep(block, pairs, wants_one).map_err(wrap)?;
            self.around.emitter.worked(work).await;
        }
        match &program.filter {
            Some(filter) => self.keep_true(filter, block, pairs).await,
            None => Ok(()),
        }
    }

    async fn keep_true(&self, filter: &Filter, block: &Block, pairs: &mut Pairs) -> Result<()> {
        let program = self.around.program;
        let gather = self.gather(Some(block));
        let mut passed: Vec<BooleanArray> = Vec::new();
        let mut from = 0;
        while from < pairs.len() {
            let (count, bytes) = gather.fitting(&filter.columns, pairs, from, program.sizes);
            let to = from + count;
            self.around.memory.try_grow(bytes)?;
            let columns = gather.columns(
                &filter.columns,
                &pairs.left[from..to],
                &pairs.right[from..to],
            )?;
            let batch = batch_of_any(columns, count)?;
            passed.push(eval::holds(&filter.expr, &batch).map_err(wrap)?);
            self.around.memory.shrink(bytes);
            let work = count * filter.cost + bytes / 16;
            self.around.emitter.worked(work).await;
            from = to;
        }
        let mut results = passed.iter().flat_map(|part| part.values().iter());
        pairs.retain(|_, _, _| results.next() == Some(true));
        Ok(())
    }

    fn gather<'b>(&'b self, left: Option<&'b Block>) -> Gather<'b> {
        Gather {
            program: self.around.program,
            left,
            right: self.store,
        }
    }

    /// Emits pairs as output rows. In a mark join, `found` provides the mark for each row of the left block.
    pub(super) async fn emit(
        &self,
        left: Option<&Block>,
        pairs: &Pairs,
        found: &[Found],
    ) -> Result<()> {
        let program = self.around.program;
        let sources = program.output.iter().filter_map(|output| match output {
            Output::Of(source) => Some(*source),
            Output::Mark => None,
        });
        let sources: Vec<Source> = sources.collect();
        let gather = self.gather(left);
        let mut from = 0;
        while from < pairs.len() {
            let (count, bytes) = gather.fitting(&sources, pairs, from, program.sizes);
            let range = from..from + count;
            self.around.memory.try_grow(bytes)?;
            let (left, right) = (&pairs.left[range.clone()], &pairs.right[range]);
            let mut columns = gather.columns(&sources, left, right)?.into_iter();
            let column = |output: &Output| match output {
                Output::Of(_) => columns.next(),
                Output::Mark => {
                    let mark = |row: &u32| match found[*row as usize] {
                        Found::Unknown => None,
                        known => Some(known == Found::Match),
                    };
                    Some(Arc::new(left.iter().map(mark).collect::<BooleanArray>()) as _)
                }
            };
            let columns = program.output.iter().filter_map(column).collect();
            let options = RecordBatchOptions::new().with_row_count(Some(count));
            let schema = program.schema.clone();
            let batch = RecordBatch::try_new_with_options(schema, columns, &options)?;
            // The reader has it from here on.
            self.around.memory.shrink(bytes);
            self.around.emitter.emit(batch).await;
            self.around
                .emitter
                .worked(count * sources.len() + bytes / 64)
                .await;
            from += count;
        }
        Ok(())
    }

    /// Emits the right rows that are output on their own: the matched rows of a right semi join, or the unmatched rows of a
    /// right, full or right anti join. Call it after the left input has ended.
    pub(super) async fn finish(&self) -> Result<()> {
        let wanted = match self.around.program.mode {
            JoinMode::RightSemi => true,
            JoinMode::Right | JoinMode::Full | JoinMode::RightAnti => false,
            _ => return Ok(()),
        };
        for (block, matched) in self.matched.iter().enumerate() {
            let rows = (0..matched.len()).filter(|row| matched[*row].load(Relaxed) == wanted);
            let right: Vec<u32> = rows.map(|row| id(block, row)).collect();
            let pairs = Pairs {
                left: vec![0; right.len()],
                right,
            };
            self.around.emitter.worked(matched.len() / 4).await;
            self.emit(None, &pairs, &[]).await?;
        }
        Ok(())
    }
}

/// Adds the rows up to `until` that have no match.
fn push_unmatched(shown: &mut Pairs, found: &[Found], passed: &mut usize, until: usize) {
    for row in (*passed..until).filter(|row| found[*row] == Found::Nothing) {
        shown.push(row as u32, NONE);
    }
    *passed = until.max(*passed);
}

fn batch_of_any(columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let field = |column: &ArrayRef| Field::new("", column.data_type().clone(), true);
    let schema = Schema::new(columns.iter().map(field).collect::<Vec<_>>());
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let schema = Arc::new(schema);
    Ok(RecordBatch::try_new_with_options(
        schema, columns, &options,
    )?)
}

fn second_row() -> Failure {
    Failure::new(
        SqlState::CardinalityViolation,
        "more than one row returned by a subquery used as an expression",
    )
}
