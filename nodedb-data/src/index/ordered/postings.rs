//! The rows of one block that hold one value. A few rows are stored inline, which saves two allocations and their
//! cache misses.

use nodedb_types::Result;

use crate::index::codec::{Reader, read_ids, write_block, write_list};
use crate::row_set::BlockSet;

/// So many rows and their count take no more room than a tagged pointer.
const INLINE_MAX: usize = 7;

/// A set of rows that is never empty.
#[derive(Clone, Debug)]
pub(super) enum Postings {
    /// The number of rows, and the rows in ascending order.
    Few(u8, [u16; INLINE_MAX]),
    Many(Box<BlockSet>),
}

impl Postings {
    pub(super) fn one(row: u16) -> Postings {
        Postings::Few(1, [row; INLINE_MAX])
    }

    /// The rows, if they are stored inline. Otherwise the result is empty.
    pub(super) fn inline(&self) -> &[u16] {
        match self {
            Postings::Few(len, rows) => &rows[..usize::from(*len)],
            Postings::Many(_) => &[],
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Postings::Few(len, _) => usize::from(*len),
            Postings::Many(rows) => rows.len(),
        }
    }

    /// The first row at or above `from`.
    pub(super) fn next(&self, from: u16) -> Option<u16> {
        match self {
            Postings::Few(..) => self.inline().iter().copied().find(|row| *row >= from),
            Postings::Many(rows) => rows.iter_from(from).next(),
        }
    }

    /// Adds a row. Returns true if it was not there yet.
    pub(super) fn insert(&mut self, row: u16) -> bool {
        let Err(at) = self.inline().binary_search(&row) else {
            return false;
        };
        match self {
            Postings::Few(len, rows) if usize::from(*len) < INLINE_MAX => {
                rows[at..].rotate_right(1);
                (rows[at], *len) = (row, *len + 1);
            }
            Postings::Few(_, rows) => {
                *self = Postings::Many(Box::new(rows.iter().copied().chain([row]).collect()));
            }
            Postings::Many(rows) => return rows.insert(row),
        }
        true
    }

    /// Removes a row, which must be there and must not be the only one.
    pub(super) fn remove(&mut self, row: u16) {
        let at = self.inline().partition_point(|own| *own < row);
        match self {
            Postings::Few(len, rows) => {
                rows[at..].rotate_left(1);
                *len -= 1;
            }
            Postings::Many(rows) => _ = rows.remove(row),
        }
    }

    pub(super) fn add_to(&self, to: &mut BlockSet) {
        match self {
            Postings::Few(..) => self.inline().iter().for_each(|row| _ = to.insert(*row)),
            Postings::Many(rows) => to.union(rows),
        }
    }

    pub(super) fn encode(&self, block: u16, out: &mut Vec<u8>) {
        match self {
            Postings::Few(..) => write_list(block, self.inline().iter().copied(), out),
            Postings::Many(rows) => write_block(block, rows, out),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>, len: usize) -> Result<Postings> {
        if len == 1 {
            return Ok(Postings::one(reader.u16()?));
        }
        let rows = read_ids(reader, len)?;
        if len > INLINE_MAX {
            return Ok(Postings::Many(Box::new(rows)));
        }
        let mut rows = rows.iter();
        Ok(Postings::Few(
            len as u8,
            std::array::from_fn(|_| rows.next().unwrap_or(0)),
        ))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Postings::Few(..) => 0,
            Postings::Many(rows) => size_of::<BlockSet>() + rows.heap_bytes(),
        }
    }
}
