//! Pairs of a left and a right row, and the columns that are made of them.

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::datatypes::Schema;
use datafusion_common::Result;

use super::block::Block;
use super::program::{Program, Side, Sizes, Source};
use super::size;
use super::store::{NONE, Store, place};
use crate::run::copy::{interleave, nulls, take};

/// A list of row pairs in a join. Each pair has the position of a row in the left block and the id of a right row. The id
/// [`NONE`] stands for an all-NULL right row.
#[derive(Default)]
pub(super) struct Pairs {
    pub left: Vec<u32>,
    pub right: Vec<u32>,
}

impl Pairs {
    pub(super) fn len(&self) -> usize {
        self.left.len()
    }

    pub(super) fn push(&mut self, left: u32, right: u32) {
        self.left.push(left);
        self.right.push(right);
    }

    pub(super) fn extend(&mut self, more: &Pairs) {
        self.left.extend_from_slice(&more.left);
        self.right.extend_from_slice(&more.right);
    }

    pub(super) fn clear(&mut self) {
        self.left.clear();
        self.right.clear();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, u32)> {
        self.left.iter().copied().zip(self.right.iter().copied())
    }

    /// Keeps the pairs that pass `test`, which gets each pair's position, left row and right id.
    pub(super) fn retain(&mut self, mut test: impl FnMut(usize, u32, u32) -> bool) {
        let mut kept = 0;
        for at in 0..self.left.len() {
            let (left, right) = (self.left[at], self.right[at]);
            self.left[kept] = left;
            self.right[kept] = right;
            kept += usize::from(test(at, left, right));
        }
        self.left.truncate(kept);
        self.right.truncate(kept);
    }
}

/// Builds the columns of joined rows from pairs of a left and a right row.
pub(super) struct Gather<'a> {
    pub program: &'a Program,
    /// The batch of left input rows from which the joined rows take their left columns. `None` fills those columns with
    /// NULL, as an outer join does for unmatched right rows.
    pub left: Option<&'a Block>,
    pub right: &'a Store,
}

impl Gather<'_> {
    /// Returns how many row pairs, starting at `from`, fit within the limits in `sizes`, and their approximate size in
    /// bytes. The count is at least one.
    pub(super) fn fitting(
        &self,
        sources: &[Source],
        pairs: &Pairs,
        from: usize,
        sizes: Sizes,
    ) -> (usize, usize) {
        let rest = (pairs.len() - from).min(sizes.rows);
        let widest = sources.iter().map(|source| match source.side {
            Side::Left => self.left.map_or(self.null_bytes(source), |b| {
                size::of_widest(&b.rows.columns[source.at])
            }),
            Side::Right => self.right.widest[source.at].max(self.null_bytes(source)),
        });
        let widest: usize = widest.sum::<usize>().max(1);
        if rest * widest <= sizes.bytes {
            return (rest, rest * widest);
        }
        let mut bytes = 0;
        for at in 0..rest {
            let next = self.bytes(sources, pairs.left[from + at], pairs.right[from + at]);
            if at > 0 && bytes + next > sizes.bytes {
                return (at, bytes);
            }
            bytes += next;
        }
        (rest, bytes)
    }

    fn null_bytes(&self, source: &Source) -> usize {
        let schema = match source.side {
            Side::Left => &self.program.left.schema,
            Side::Right => &self.program.right.schema,
        };
        nodedb_expr::size::null_bytes(schema.field(source.at).data_type())
    }

    fn bytes(&self, sources: &[Source], left: u32, right: u32) -> usize {
        let value = |source: &Source| match (source.side, self.left) {
            (Side::Left, Some(block)) => {
                size::of_value(&block.rows.columns[source.at], left as usize)
            }
            (Side::Right, _) if right != NONE => {
                let (block, row) = place(right);
                size::of_value(&self.right.columns[source.at][block], row)
            }
            _ => self.null_bytes(source),
        };
        sources.iter().map(value).sum()
    }

    /// Builds the columns `sources` for a list of joined row pairs. `left` has each pair's left row, and `right` the id of
    /// its right row.
    pub(super) fn columns(
        &self,
        sources: &[Source],
        left: &[u32],
        right: &[u32],
    ) -> Result<Vec<ArrayRef>> {
        let (mut from_left, mut from_right) = (None, None);
        let column = |source: &Source| match source.side {
            Side::Left => {
                let Some(block) = self.left else {
                    return Ok(null_column(
                        &self.program.left.schema,
                        source.at,
                        left.len(),
                    ));
                };
                let rows = from_left.get_or_insert_with(|| LeftRows::new(left));
                rows.of(&block.rows.columns[source.at])
            }
            Side::Right => {
                let blocks = &self.right.columns[source.at];
                let rows = from_right.get_or_insert_with(|| RightRows::new(right, blocks.len()));
                rows.of(blocks, &self.program.right.schema, source.at)
            }
        };
        sources.iter().map(column).collect()
    }
}

fn null_column(schema: &Schema, at: usize, rows: usize) -> ArrayRef {
    nulls(schema.field(at).data_type(), rows)
}

enum LeftRows {
    /// Neighbours in their order need no copy: the first and how many.
    Range(usize, usize),
    Any(UInt32Array),
}

impl LeftRows {
    fn new(rows: &[u32]) -> LeftRows {
        let first = rows.first().copied().unwrap_or(0);
        if rows.iter().zip(first..).all(|(row, wanted)| *row == wanted) {
            LeftRows::Range(first as usize, rows.len())
        } else {
            LeftRows::Any(rows.to_vec().into())
        }
    }

    fn of(&self, array: &ArrayRef) -> Result<ArrayRef> {
        Ok(match self {
            LeftRows::Range(first, count) => array.slice(*first, *count),
            LeftRows::Any(rows) => take(array, rows)?,
        })
    }
}

enum RightRows {
    /// All in one block.
    One(UInt32Array),
    /// Block and position.
    Many(Vec<(usize, usize)>),
    /// The block and position of each right row, when some right rows are NULL. Block 0 stands for the NULL row, and the
    /// stored blocks follow it.
    ManyOrNull(Vec<(usize, usize)>),
}

impl RightRows {
    fn new(ids: &[u32], blocks: usize) -> RightRows {
        match (ids.contains(&NONE), blocks) {
            (false, 1) => RightRows::One(ids.to_vec().into()),
            (true, 1) => {
                RightRows::One(ids.iter().map(|id| (*id != NONE).then_some(*id)).collect())
            }
            (false, _) => RightRows::Many(ids.iter().map(|id| place(*id)).collect()),
            (true, _) => {
                let position = |id: &u32| match *id {
                    NONE => (0, 0),
                    id => {
                        let (block, row) = place(id);
                        (block + 1, row)
                    }
                };
                RightRows::ManyOrNull(ids.iter().map(position).collect())
            }
        }
    }

    fn of(&self, blocks: &[ArrayRef], schema: &Schema, at: usize) -> Result<ArrayRef> {
        let (positions, null) = match self {
            RightRows::One(rows) => return Ok(take(&blocks[0], rows)?),
            RightRows::Many(positions) => (positions, None),
            RightRows::ManyOrNull(positions) => (positions, Some(null_column(schema, at, 1))),
        };
        let arrays: Vec<&dyn Array> = null.iter().chain(blocks).map(|array| &**array).collect();
        Ok(interleave(&arrays, positions)?)
    }
}
