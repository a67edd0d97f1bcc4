//! A run: an immutable set of documents, in four [tables](super::table).
//!
//! | table | key | value |
//! |---|---|---|
//! | tokens | the text; the record's number is the token's id, so a prefix is a range of ids | its rows, as blocks of [`crate::index::codec`] |
//! | stems | xxh3 of the stem (8 bytes, big-endian) and the stem | ids of its tokens (4 bytes each), ascending |
//! | documents | the surrogate (big-endian) | the [document](super::document) |
//! | postings | a stem and a window of rows | the stem's [postings](super::postings) there |

use nodedb_types::Result;

use super::table::Table;
use crate::index::codec::{Reader, ids_bytes, read_block_head, read_ids, read_ids_among};
use crate::index::pages::Pages;
use crate::index::snapshot::malformed;
use crate::row_set::RowSet;

/// Up to so many rows of a block are taken one by one.
const FEW: usize = 8;
/// Up to so many wanted rows of a block are looked up one by one among the rows of a token.
pub(super) const PROBED_MAX: usize = 1024;

/// Identifies one of the four tables in a sorted run of the full-text index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Tokens,
    Stems,
    Documents,
    Postings,
}

pub(super) struct Run([Table; 4]);

impl Run {
    pub(super) fn new(pages: &Pages) -> Run {
        Run(std::array::from_fn(|_| Table::new(pages)))
    }

    pub(super) fn table(&self, kind: Kind) -> &Table {
        &self.0[kind as usize]
    }

    pub(super) fn table_mut(&mut self, kind: Kind) -> &mut Table {
        &mut self.0[kind as usize]
    }

    /// Appends the index snapshot's entry for page `at` to `out`: the number of the page's table (1 byte) and the page's
    /// description. Pages are numbered consecutively across all tables of the sorted run. Returns false if `at` is past the
    /// last page.
    pub(super) fn write_page(&self, mut at: usize, out: &mut Vec<u8>) -> bool {
        for (kind, table) in (0..).zip(&self.0) {
            if at < table.pages() {
                out.push(kind);
                table.write_page(at, out);
                return true;
            }
            at -= table.pages();
        }
        false
    }

    pub(super) fn read_page(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let table = self.0.get_mut(usize::from(reader.u8()?));
        table
            .ok_or_else(|| malformed("a table has an unknown kind"))?
            .read_page(reader)
    }

    /// The memory in bytes that the sorted run uses, not counting its pages in the buffer pool.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(Table::bytes).sum()
    }
}

/// Decodes the token ids in the value of a stem's record.
pub(super) fn ids_of(value: &[u8]) -> impl Iterator<Item = u32> {
    value.as_chunks().0.iter().map(|id| u32::from_le_bytes(*id))
}

/// Decodes the row id in the key of a document's record.
pub(super) fn row_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |row| u32::from_be_bytes(*row))
}

/// Decodes the list of rows that contain a token, and adds the live ones to `to`. `value` is the value of the token's
/// record.
pub(super) fn add_rows(value: &[u8], live: &RowSet, to: &mut RowSet) -> Result<()> {
    let mut reader = Reader::new(value);
    while !reader.is_at_end() {
        let (block, len) = read_block_head(&mut reader)?;
        if len <= FEW {
            for _ in 0..len {
                let row = u32::from(block) << 16 | u32::from(reader.u16()?);
                if live.contains(row) {
                    to.insert(row);
                }
            }
            continue;
        }
        match live.block(block) {
            None => _ = reader.take(ids_bytes(len))?,
            Some(live) if live.len() <= PROBED_MAX => {
                to.add_block(block, read_ids_among(&mut reader, len, live)?)
            }
            Some(live) => {
                let mut ids = read_ids(&mut reader, len)?;
                ids.intersect(live);
                to.add_block(block, ids);
            }
        }
    }
    Ok(())
}

/// Counts the rows in the value of a token's record, including dead rows.
pub(super) fn count_rows(value: &[u8]) -> Result<u64> {
    let (mut reader, mut rows) = (Reader::new(value), 0);
    while !reader.is_at_end() {
        let (_, len) = read_block_head(&mut reader)?;
        reader.take(ids_bytes(len))?;
        rows += len as u64;
    }
    Ok(rows)
}

/// The cost of scanning the value of a token's record, in work units.
pub(super) fn rows_units(value: &[u8]) -> u32 {
    1 + (value.len() / 128) as u32
}
