//! The rows of the right input in memory.
//!
//! They stay in the blocks in which they came, whose columns are put one beside the other. An id
//! names a row by its block and its position in it. Everything is charged before it is kept, with it
//! what the hash tables over the rows will take, so that these never fail.

use arrow::array::ArrayRef;
use arrow::buffer::NullBuffer;
use datafusion_common::{DataFusionError, Result};
use datafusion_execution::memory_pool::MemoryReservation;

use super::block::{Block, is_null};
use super::column::Column;
use super::emitter::Emitter;
use super::program::{Program, Side};
use super::{size, spatial, table};

/// Bits of an id that say the row's position in its block.
const PLACE_BITS: u32 = 13;
/// A reserved id that means "no row".
pub(super) const NONE: u32 = u32::MAX;
const BLOCKS_MAX: usize = (NONE >> PLACE_BITS) as usize;

const _: () = assert!(super::program::SIZES.rows <= 1 << PLACE_BITS);

pub(super) fn id(block: usize, place: usize) -> u32 {
    (block as u32) << PLACE_BITS | place as u32
}

/// Splits the id of a stored right row into its block and its position in that block.
pub(super) fn place(id: u32) -> (usize, usize) {
    let place = id & ((1 << PLACE_BITS) - 1);
    ((id >> PLACE_BITS) as usize, place as usize)
}

pub(super) struct Store {
    /// The number of rows in each stored block (batch) of the join's right input.
    pub counts: Vec<usize>,
    /// The rows of the join's right input, as Arrow arrays indexed as `columns[column][block]`. A block is one batch of
    /// input rows. `keys` and `operands` are indexed in the same way.
    pub columns: Vec<Vec<ArrayRef>>,
    pub keys: Vec<Vec<Column>>,
    pub operands: Vec<Vec<Column>>,
    /// The NULL masks of `operands`, which are the right-side values that the join compares for `IN` or `ANY`. They are
    /// indexed as `nulls[operand][block]`.
    pub nulls: Vec<Vec<Option<NullBuffer>>>,
    pub joinable: Vec<Option<NullBuffer>>,
    /// For each stored column of the join's right input, the size in bytes of its longest value.
    pub widest: Vec<usize>,
    /// Whether [`Block::has_exact_tags`] holds for all stored blocks.
    pub has_exact_tags: bool,
    memory: MemoryReservation,
    /// For each row, beside its block.
    bytes_per_row: usize,
    /// The column of shapes that will be prepared, and by how many times they grow.
    shapes: Option<(usize, usize)>,
}

/// How many tables over the rows may exist at a time, and what else is kept for a row.
fn bytes_per_row(program: &Program) -> usize {
    let tables = 1 + usize::from(!program.comparisons.is_empty());
    // Whether the row was matched; the least and the greatest row of its group.
    let bytes = tables * table::BYTES_PER_ROW + 1 + 8 * program.comparisons.len().min(1);
    bytes
        + program
            .spatial
            .as_ref()
            .map_or(0, |_| spatial::BYTES_PER_ROW)
}

impl Store {
    pub(super) fn new(program: &Program, memory: MemoryReservation) -> Store {
        let lists = program.right.schema.fields().len();
        let keys = program.keys.iter().map(|k| 1 + usize::from(k.nulls_match));
        Store {
            counts: Vec::new(),
            columns: vec![Vec::new(); lists],
            keys: (0..keys.sum()).map(|_| Vec::new()).collect(),
            operands: program.comparisons.iter().map(|_| Vec::new()).collect(),
            nulls: vec![Vec::new(); program.comparisons.len()],
            joinable: Vec::new(),
            widest: vec![0; lists],
            has_exact_tags: true,
            memory,
            bytes_per_row: bytes_per_row(program),
            shapes: program
                .spatial
                .as_ref()
                .map(|of| (of.shapes(Side::Right), of.growth())),
        }
    }

    /// Reserves memory for a block before it is stored.
    pub(super) fn reserve(&self, block: &Block) -> Result<()> {
        if self.counts.len() == BLOCKS_MAX {
            let what = "a join keeps too many rows in memory".to_owned();
            return Err(DataFusionError::ResourcesExhausted(what));
        }
        let rows = size::used(&block.rows.columns) + block.bytes_beside_rows();
        let prepared =
            |(at, growth): (usize, usize)| growth * size::used(&block.rows.columns[at..=at]);
        let bytes = rows + self.shapes.map_or(0, prepared) + block.rows.count * self.bytes_per_row;
        self.memory.try_grow(bytes)
    }

    pub(super) fn push(&mut self, block: Block) {
        self.counts.push(block.rows.count);
        self.has_exact_tags &= block.has_exact_tags;
        for (at, array) in block.rows.columns.into_iter().enumerate() {
            self.widest[at] = self.widest[at].max(size::of_widest(&array));
            self.columns[at].push(array);
        }
        for (all, key) in self.keys.iter_mut().zip(block.keys) {
            all.push(key);
        }
        for (all, operand) in self.operands.iter_mut().zip(block.operands) {
            all.push(operand);
        }
        for (all, nulls) in self.nulls.iter_mut().zip(block.nulls) {
            all.push(nulls);
        }
        self.joinable.push(block.joinable);
    }

    /// Creates a value for each stored row, indexed by block and position.
    pub(super) async fn per_row<T>(&self, value: fn() -> T, emitter: &Emitter) -> Vec<Vec<T>> {
        let mut values = Vec::with_capacity(self.counts.len());
        for rows in &self.counts {
            values.push((0..*rows).map(|_| value()).collect());
            emitter.worked(rows / 8).await;
        }
        values
    }

    pub(super) fn is_joinable(&self, block: usize, row: usize) -> bool {
        !is_null(&self.joinable[block], row)
    }

    /// Whether a stored right row has a NULL operand in any comparison of the mark join.
    pub(super) fn has_null_operand(&self, block: usize, row: usize) -> bool {
        self.nulls.iter().any(|blocks| is_null(&blocks[block], row))
    }
}
