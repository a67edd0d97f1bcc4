//! The rows of one block that hold one value. Most values of a nearly unique column have one row, which then
//! costs no allocation.

use nodedb_types::Result;

use crate::index::codec::{Reader, read_ids, write_block, write_list};
use crate::row_set::BlockSet;

#[derive(Clone, Debug)]
pub(super) enum Postings {
    One(u16),
    /// The rows as a set, which is never empty.
    Many(Box<BlockSet>),
}

impl Postings {
    pub(super) fn len(&self) -> usize {
        match self {
            Postings::One(_) => 1,
            Postings::Many(rows) => rows.len(),
        }
    }

    /// The first row at or above `from`.
    pub(super) fn next(&self, from: u16) -> Option<u16> {
        match self {
            Postings::One(only) => Some(*only).filter(|only| *only >= from),
            Postings::Many(rows) => rows.iter_from(from).next(),
        }
    }

    /// Adds a row. Returns true if it was not there yet.
    pub(super) fn insert(&mut self, row: u16) -> bool {
        match self {
            Postings::One(only) if *only == row => false,
            Postings::One(only) => {
                let rows = BlockSet::from_sorted([row.min(*only), row.max(*only)]);
                *self = Postings::Many(Box::new(rows));
                true
            }
            Postings::Many(rows) => rows.insert(row),
        }
    }

    pub(super) fn add_to(&self, to: &mut BlockSet) {
        match self {
            Postings::One(only) => _ = to.insert(*only),
            Postings::Many(rows) => to.union(rows),
        }
    }

    pub(super) fn encode(&self, block: u16, out: &mut Vec<u8>) {
        match self {
            Postings::One(only) => write_list(block, std::iter::once(*only), out),
            Postings::Many(rows) => write_block(block, rows, out),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>, len: usize) -> Result<Postings> {
        Ok(match len {
            1 => Postings::One(reader.u16()?),
            _ => Postings::Many(Box::new(read_ids(reader, len)?)),
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Postings::One(_) => 0,
            Postings::Many(rows) => size_of::<BlockSet>() + rows.heap_bytes(),
        }
    }
}
