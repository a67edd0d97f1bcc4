//! The rows that a window operator holds.
//!
//! Rows are numbered from the first one that the operator read. They stay in the blocks in which they
//! were read. A block is emptied when it was emitted and no call reads it any more.

use std::collections::VecDeque;
use std::ops::Range;

use arrow::array::{Array, ArrayRef};
use arrow::buffer::NullBuffer;

use super::program::Key;
use crate::run::column::Column;
use crate::run::size;

/// The values of one [`Key`] column for the rows of a block.
#[derive(Clone)]
pub(super) struct Keyed {
    pub column: Column,
    nulls: Option<NullBuffer>,
}

impl Keyed {
    pub(super) fn new(columns: &[ArrayRef], key: &Key) -> nodedb_types::Result<Keyed> {
        let array = &columns[key.at];
        Ok(Keyed {
            column: Column::of_keys(array, key.data_type)?,
            nulls: array.nulls().cloned(),
        })
    }

    pub(super) fn is_null(&self, at: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(at))
    }

    /// Whether two values are equal or both NULL.
    pub(super) fn is_same(&self, at: usize, other: &Keyed, other_at: usize) -> bool {
        match (self.is_null(at), other.is_null(other_at)) {
            (false, false) => self.column.is_equal(at, &other.column, other_at),
            (null, other_null) => null == other_null,
        }
    }
}

/// A block of consecutive input rows of a window operator.
pub(super) struct Block {
    /// The sequence number of this block among the blocks of input rows that the window operator has read.
    pub number: usize,
    /// The number of this block's first row, counted from the first row that the window operator read.
    pub start: usize,
    pub count: usize,
    pub columns: Vec<ArrayRef>,
    /// This block's values of the columns that window functions compare, such as the argument of `min` or the `ORDER BY`
    /// column of a `RANGE` frame. There are [`Program::kept`] such columns.
    pub keys: Vec<Keyed>,
    /// The memory that the block uses, in bytes.
    pub bytes: usize,
}

/// Memory of an array besides its values.
const BYTES_PER_COLUMN: usize = 256;

impl Block {
    pub(super) fn end(&self) -> usize {
        self.start + self.count
    }
}

fn bytes(columns: &[ArrayRef], keys: &[Keyed]) -> usize {
    let of_keys: usize = keys.iter().map(|key| key.column.bytes()).sum();
    size::used(columns) + of_keys + (columns.len() + keys.len()) * BYTES_PER_COLUMN
}

/// The position of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    /// The number of the input block that contains the row, counted from the first block that the window operator read.
    pub block: usize,
    pub at: usize,
}

#[derive(Default)]
pub(super) struct Store {
    blocks: VecDeque<Block>,
    /// The number of blocks that were removed.
    gone: usize,
    /// The number of blocks that were emitted.
    emitted: usize,
    /// The numbers of the blocks that were emitted but not yet emptied.
    kept: Vec<usize>,
}

impl Store {
    /// Adds a block of `count` rows. Returns the memory that it uses.
    pub(super) fn push(&mut self, columns: Vec<ArrayRef>, keys: Vec<Keyed>, count: usize) -> usize {
        let bytes = bytes(&columns, &keys);
        self.blocks.push_back(Block {
            number: self.gone + self.blocks.len(),
            start: self.end(),
            count,
            columns,
            keys,
            bytes,
        });
        bytes
    }

    /// The number of rows that were read.
    pub(super) fn end(&self) -> usize {
        self.blocks.back().map_or(0, Block::end)
    }

    /// Returns the next block and marks it as emitted, provided that all its rows come before `row`.
    pub(super) fn emit_before(&mut self, row: usize) -> Option<&Block> {
        let number = self.emitted;
        let block = self.blocks.get(number - self.gone);
        let block = block.filter(|block| block.end() <= row)?;
        self.emitted += 1;
        self.kept.push(number);
        Some(block)
    }

    /// Frees the rows of the emitted blocks for which `is_read` returns false. Returns the number of bytes freed.
    pub(super) fn release(&mut self, is_read: impl Fn(&Block) -> bool) -> usize {
        let (blocks, gone) = (&mut self.blocks, self.gone);
        let mut bytes = 0;
        self.kept.retain(|number| {
            let block = &mut blocks[number - gone];
            let is_read = is_read(block);
            if !is_read {
                block.columns = Vec::new();
                block.keys = Vec::new();
                bytes += std::mem::take(&mut block.bytes);
            }
            is_read
        });
        // The last block stays: the next one continues its numbers.
        let first = self.kept.first().copied().unwrap_or(self.emitted);
        while self.gone < first && self.blocks.len() > 1 {
            self.blocks.pop_front();
            self.gone += 1;
        }
        bytes
    }

    /// Returns the block with this number. Panics if it was removed.
    pub(super) fn block(&self, number: usize) -> &Block {
        &self.blocks[number - self.gone]
    }

    /// Returns the range of row numbers of the block that contains `row`.
    pub(super) fn around(&self, row: usize, near: &mut usize) -> Range<usize> {
        let block = self.block(self.location(row, near).block);
        block.start..block.end()
    }

    /// Finds the block and position of a row. The search starts at the block `near`, which should be the block that the
    /// caller found last.
    pub(super) fn location(&self, row: usize, near: &mut usize) -> Location {
        let has = |number: usize| {
            let block = number.checked_sub(self.gone);
            let block = block.and_then(|at| self.blocks.get(at));
            block.is_some_and(|block| block.start <= row && row < block.end())
        };
        if !has(*near) {
            *near = if has(*near + 1) {
                *near + 1
            } else {
                self.gone + self.blocks.partition_point(|block| block.end() <= row)
            };
        }
        Location {
            block: *near,
            at: row - self.block(*near).start,
        }
    }
}

/// The peer groups of a partition: rows that are equal in ORDER BY. They are numbered from 0.
#[derive(Default)]
pub(super) struct Groups {
    starts: VecDeque<usize>,
    gone: usize,
}

impl Groups {
    pub(super) fn clear(&mut self) {
        self.starts.clear();
        self.gone = 0;
    }

    pub(super) fn push(&mut self, start: usize) {
        self.starts.push_back(start);
    }

    /// Removes the groups that end before a row.
    pub(super) fn forget_before(&mut self, row: usize) {
        while self.starts.get(1).is_some_and(|next| *next <= row) {
            self.starts.pop_front();
            self.gone += 1;
        }
    }

    /// Returns the number of the first peer group that has not been removed.
    pub(super) fn first(&self) -> usize {
        self.gone
    }

    pub(super) fn last_start(&self) -> usize {
        self.starts.back().copied().unwrap_or_default()
    }

    /// Returns the first row of a peer group, or `None` if `group` is past the last group.
    pub(super) fn start(&self, group: usize) -> Option<usize> {
        self.starts.get(group - self.gone).copied()
    }

    pub(super) fn bytes(&self) -> usize {
        self.starts.capacity() * size_of::<usize>()
    }
}

/// The window partition that is currently being computed.
#[derive(Clone, Copy)]
pub(super) struct Partition<'a> {
    pub rows: &'a Store,
    pub groups: &'a Groups,
    pub start: usize,
    /// The number of the first row after this window partition, counted from the start of the window operator's input. If
    /// the partition is not yet fully read, this is the first unread row.
    pub end: usize,
}

impl Partition<'_> {
    /// Returns the rows of a peer group.
    pub(super) fn group(&self, group: usize) -> Range<usize> {
        let start = self.groups.start(group).unwrap_or(self.end);
        start
            ..self
                .groups
                .start(group.saturating_add(1))
                .unwrap_or(self.end)
    }
}
