//! The postings of a stem: its rows, each with the stem's frequency and the document's length.
//!
//! A record holds those of one *window* of [`WINDOW_ROWS`] row ids, so merging or ranking it is a
//! small piece of work. Its key is the [prefix](key_prefix) of the stem and the window's number
//! (4 bytes, big-endian). Its value is read in place:
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | n, the number of postings; bit 31: they are wide |
//! | 8 for each block of 64 | its last offset (2), its largest frequency (2; 65,535 stands for any larger one), its least length per occurrence (4, a float, rounded down) |
//! | n × 2 | the rows as offsets in the window, ascending |
//! | n × 3, or n × 8 if wide | frequency (1 or 4) and length (2 or 4) |
//!
//! Blocks store no scores, because these depend on statistics that change with every write. BM25
//! rises with the frequency and falls with the length per occurrence, so the two give a bound.

use nodedb_types::Result;

use super::stems;
use crate::index::snapshot::malformed;
use crate::row_set::RowSet;

const WINDOW_BITS: u32 = 14;
pub(super) const WINDOW_ROWS: usize = 1 << WINDOW_BITS;
/// The number of postings in a block. It is 64, so that a bitmask of a block's postings fits into one `u64`.
pub(super) const BLOCK: usize = 64;
const WIDE: u32 = 1 << 31;
/// Postings that are copied, counted or encoded for a unit.
const POSTINGS_PER_UNIT: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Posting {
    pub(super) row: u32,
    /// The term's frequency in the document, weighted by the boosts of the columns.
    pub(super) frequency: u32,
    pub(super) length: u32,
}

/// The cost of scanning this number of postings, in work units.
pub(super) fn units(postings: usize) -> u32 {
    1 + (postings / POSTINGS_PER_UNIT) as u32
}

/// Returns the first row id of the window that contains `row`. A window is the range of row ids that one postings record
/// covers.
pub(super) fn window_of(row: u32) -> u32 {
    row >> WINDOW_BITS << WINDOW_BITS
}

/// Returns the common key prefix of a stem's postings records. It ends with a zero byte, which no stem contains.
pub(super) fn key_prefix(stem: &str) -> Vec<u8> {
    let mut key = stems::key(stem);
    key.push(0);
    key
}

/// Returns the key of a stem's postings record for the window that begins at row `first`.
pub(super) fn key(prefix: &[u8], first: u32) -> Vec<u8> {
    [prefix, &(first >> WINDOW_BITS).to_be_bytes()].concat()
}

/// Splits the key of a postings record into the stem's key and the first row id that the record covers. The stem's key has
/// the same form as in the table of stems.
pub(super) fn split_key(key: &[u8]) -> (&[u8], u32) {
    match key.split_last_chunk() {
        Some(([stem @ .., _], window)) => (stem, u32::from_be_bytes(*window) << WINDOW_BITS),
        _ => (key, 0),
    }
}

/// Sorts postings by row, and merges the postings of each row into one by adding their frequencies. The input is the
/// concatenated lists of several tokens or index parts.
pub(super) fn combine(postings: &mut Vec<Posting>) {
    // The stable sort merges the ascending stretches that it finds.
    postings.sort_by_key(|posting| posting.row);
    postings.dedup_by(|next, kept| {
        let is_same = next.row == kept.row;
        kept.frequency += if is_same { next.frequency } else { 0 };
        is_same
    });
}

/// Encodes a list of postings and appends it to `out` as the value of one record. The postings must be sorted by row, and
/// must all lie in the range of row ids that the record covers. An empty list appends nothing.
pub(super) fn encode(postings: &[Posting], out: &mut Vec<u8>) {
    if postings.is_empty() {
        return;
    }
    let offset = |posting: &Posting| (posting.row as usize % WINDOW_ROWS) as u16;
    let is_wide = postings
        .iter()
        .any(|posting| posting.frequency > 0xff || posting.length > 0xffff);
    out.reserve(12 + 6 * postings.len());
    out.extend((postings.len() as u32 | if is_wide { WIDE } else { 0 }).to_le_bytes());
    for block in postings.chunks(BLOCK) {
        let (mut frequency, mut ratio) = (0, f32::MAX);
        for posting in block {
            frequency = posting.frequency.max(frequency);
            ratio = ratio.min(posting.length as f32 / posting.frequency as f32);
        }
        out.extend(offset(&block[block.len() - 1]).to_le_bytes());
        out.extend(u16::try_from(frequency).unwrap_or(u16::MAX).to_le_bytes());
        out.extend((ratio * (1.0 - 4.0 * f32::EPSILON)).to_le_bytes());
    }
    for posting in postings {
        out.extend_from_slice(&offset(posting).to_le_bytes());
    }
    for posting in postings {
        let (frequency, length) = (
            posting.frequency.to_le_bytes(),
            posting.length.to_le_bytes(),
        );
        if is_wide {
            out.extend_from_slice([frequency, length].as_flattened())
        } else {
            out.extend_from_slice(&[frequency[0], length[0], length[1]])
        }
    }
}

/// The postings of one stem within one window (range) of row ids, read in place from the value of a record.
#[derive(Clone, Copy, Default)]
pub(super) struct List<'a> {
    blocks: &'a [[u8; 8]],
    offsets: &'a [[u8; 2]],
    /// One of these two is empty.
    narrow: &'a [[u8; 3]],
    wide: &'a [[u8; 8]],
}

#[inline]
fn read_narrow([frequency, low, high]: [u8; 3]) -> (u32, u32) {
    (frequency.into(), u16::from_le_bytes([low, high]).into())
}

#[inline]
fn read_wide(bytes: [u8; 8]) -> (u32, u32) {
    let both = u64::from_le_bytes(bytes);
    (both as u32, (both >> 32) as u32)
}

impl<'a> List<'a> {
    /// Wraps the value of a postings record. Fails with XX001 if the value's length is wrong.
    pub(super) fn new(value: &'a [u8]) -> Result<List<'a>> {
        let Some((head, rest)) = value.split_first_chunk() else {
            return Ok(List::default());
        };
        let head = u32::from_le_bytes(*head);
        let (len, is_wide) = ((head & !WIDE) as usize, head & WIDE != 0);
        let blocks = 8 * len.div_ceil(BLOCK);
        if rest.len() != blocks + len * if is_wide { 10 } else { 5 } {
            return Err(malformed("postings do not fit their record"));
        }
        let (blocks, rest) = rest.split_at(blocks);
        let (offsets, rest) = rest.split_at(2 * len);
        let (narrow, wide) = rest.split_at(if is_wide { 0 } else { rest.len() });
        Ok(List {
            blocks: blocks.as_chunks().0,
            offsets: offsets.as_chunks().0,
            narrow: narrow.as_chunks().0,
            wide: wide.as_chunks().0,
        })
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.offsets.len()
    }

    #[inline]
    pub(super) fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the row of a block's last posting. The row is given as an offset from the first row id that the list covers.
    #[inline]
    pub(super) fn last(&self, block: usize) -> u16 {
        let [low, high, ..] = self.blocks[block];
        u16::from_le_bytes([low, high])
    }

    /// Returns two bounds for the postings in a block: an upper bound of the term frequency, and a lower bound of document
    /// length divided by frequency.
    #[inline]
    pub(super) fn extremes(&self, block: usize) -> (f64, f64) {
        let [_, _, low, high, ratio @ ..] = self.blocks[block];
        let frequency = match u16::from_le_bytes([low, high]) {
            u16::MAX => u32::MAX,
            frequency => frequency.into(),
        };
        (frequency.into(), f32::from_le_bytes(ratio).into())
    }

    #[inline]
    pub(super) fn offset(&self, at: usize) -> u16 {
        u16::from_le_bytes(self.offsets[at]) % WINDOW_ROWS as u16
    }

    /// Returns the term frequency and the document length of the posting at position `at`.
    #[inline]
    pub(super) fn get(&self, at: usize) -> (u32, u32) {
        match self.narrow.get(at) {
            Some(bytes) => read_narrow(*bytes),
            None => read_wide(self.wide[at]),
        }
    }

    /// Searches a block for a row's posting. `offset` is the row id relative to the first row id that the list covers.
    /// Returns the posting's position in the list, or `None` if the block does not have it.
    #[inline]
    pub(super) fn find(&self, block: usize, offset: u16) -> Option<usize> {
        let offsets = &self.offsets[block * BLOCK..self.len().min((block + 1) * BLOCK)];
        let at = offsets.binary_search_by_key(&offset, |bytes| u16::from_le_bytes(*bytes));
        Some(block * BLOCK + at.ok()?)
    }

    /// Returns a bitmask of the postings in a block whose frequency and document length pass `test`.
    #[inline]
    pub(super) fn select(&self, block: usize, test: impl Fn(u32, u32) -> bool) -> u64 {
        let range = block * BLOCK..self.len().min((block + 1) * BLOCK);
        let add = |bits: u64, (frequency, length)| bits << 1 | u64::from(test(frequency, length));
        match self.narrow.get(range.clone()) {
            Some(narrow) => narrow.iter().rev().map(|b| read_narrow(*b)).fold(0, add),
            None => self.wide[range]
                .iter()
                .rev()
                .map(|b| read_wide(*b))
                .fold(0, add),
        }
    }

    /// Iterates over the postings whose rows are in `live`. `first` is the row id to which the list's row offsets are
    /// relative.
    pub(super) fn live(self, first: u32, live: &'a RowSet) -> impl Iterator<Item = Posting> {
        let live = live.block((first >> 16) as u16);
        (0..self.len()).filter_map(move |at| {
            let row = first + u32::from(self.offset(at));
            live?.contains(row as u16).then(|| {
                let (frequency, length) = self.get(at);
                Posting {
                    row,
                    frequency,
                    length,
                }
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn postings_come_back_within_the_bounds_of_their_blocks(
            rows in prop::collection::btree_map(0..WINDOW_ROWS as u32, (1u32..200, 1u32..60_000), 0..200),
            scale in prop::sample::select(vec![1, 1000]),
        ) {
            let first = window_of(0x1234_5678);
            let postings = rows.iter().map(|(offset, (frequency, length))| Posting {
                row: first + offset,
                frequency: frequency * scale,
                length: *length,
            });
            let (postings, mut value) = (Vec::from_iter(postings), Vec::new());
            encode(&postings, &mut value);
            let list = List::new(&value).unwrap();
            let live: RowSet = postings.iter().map(|posting| posting.row).collect();
            prop_assert_eq!(&list.live(first, &live).collect::<Vec<_>>(), &postings);
            for (at, posting) in postings.iter().enumerate() {
                let (frequency, ratio) = list.extremes(at / BLOCK);
                prop_assert!(frequency >= f64::from(posting.frequency));
                prop_assert!(ratio <= f64::from(posting.length) / f64::from(posting.frequency));
                prop_assert_eq!(list.find(at / BLOCK, (posting.row - first) as u16), Some(at));
                let odd = list.select(at / BLOCK, |_, length| length % 2 == 1);
                prop_assert_eq!(odd >> (at % BLOCK) & 1, u64::from(posting.length % 2));
            }
        }
    }
}
