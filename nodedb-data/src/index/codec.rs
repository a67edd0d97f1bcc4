//! Encodes the contents of index snapshots: little-endian numbers with bounds checks, and sets of
//! rows.
//!
//! Sets are written as entries, one for each block of each set, by ascending (set, block):
//!
//! | bytes | content |
//! |---|---|
//! | 4 | number of the set |
//! | 2 | block: the high half of the surrogates |
//! | 2 | ids in it, less one |
//! | 2 each, or 8192 | up to 4096 ids as their low halves, ascending; more as a bitmap |

use std::collections::BTreeMap;

use nodedb_types::Result;
use nodedb_types::limits::BLOCK_IDS;

use super::snapshot::{SnapshotPart, malformed};
use crate::row_set::{BlockBuilder, BlockSet, RowSet};

/// More ids than this stand as a bitmap.
const LIST_MAX: usize = 4096;
const BITMAP_BYTES: usize = BLOCK_IDS as usize / 8;
/// Bytes that are copied for a unit.
const BYTES_PER_UNIT: usize = 512;

/// The cost of copying `bytes` bytes, in work units.
pub fn copy_units(bytes: usize) -> u32 {
    1 + (bytes / BYTES_PER_UNIT) as u32
}

/// Reads the bytes of an index snapshot. Reading past the end fails with XX001.
pub struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, at: 0 }
    }

    pub fn is_at_end(&self) -> bool {
        self.at == self.bytes.len()
    }

    /// Returns the number of unread bytes. Decoders use it as an upper bound to reject corrupt item counts.
    pub fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        let rest = &self.bytes[self.at..];
        let Some(bytes) = rest.get(..len) else {
            return Err(malformed("it ends early"));
        };
        self.at += len;
        Ok(bytes)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let bytes = self.take(N)?;
        Ok(bytes.try_into().expect("as many as were taken"))
    }

    pub fn u8(&mut self) -> Result<u8> {
        Ok(u8::from_le_bytes(self.array()?))
    }

    pub fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    pub fn u32(&mut self) -> Result<u32> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Fails with XX001 if unread bytes remain.
    pub fn end(&self) -> Result<()> {
        if self.is_at_end() {
            Ok(())
        } else {
            Err(malformed("it has trailing bytes"))
        }
    }
}

/// The sets of row ids that are decoded from an index snapshot, such as the set of rows with NULL. The key is the
/// number that the index gave the set when saving it. Empty sets are left out.
pub type Sets = BTreeMap<u32, RowSet>;

/// Creates the part `id` of an index snapshot from sets of row ids, such as the set of rows with NULL. Each set comes
/// with a number that identifies it when the snapshot is loaded.
pub fn sets_part<'a>(id: u64, sets: impl IntoIterator<Item = (u32, &'a RowSet)>) -> SnapshotPart {
    let mut entries = Vec::new();
    for (set, rows) in sets {
        entries.extend(rows.blocks().map(|(block, ids)| (set, block, ids.clone())));
    }
    SnapshotPart::list(id, entries.len(), move |at, out| {
        let (set, block, ids) = &entries[at];
        out.extend(set.to_le_bytes());
        write_block(*block, ids, out);
    })
}

/// Decodes one block of row ids from an index snapshot, and adds it to the set in `sets` that it belongs to. It reads
/// the format that [`sets_part`] writes.
pub fn read_set_entry(reader: &mut Reader<'_>, sets: &mut Sets) -> Result<()> {
    let rows = sets.entry(reader.u32()?).or_default();
    let (block, len) = read_block_head(reader)?;
    if rows.next_block(block).is_some() {
        return Err(malformed("blocks of a set are not in order"));
    }
    rows.add_block(block, read_ids(reader, len)?);
    Ok(())
}

/// Returns the encoded size in bytes of a row set block with `len` row ids, not counting the block's four-byte header.
pub fn ids_bytes(len: usize) -> usize {
    (2 * len).min(BITMAP_BYTES)
}

/// Encodes one block of a set of row ids as a list, and appends it to `out`. `block` is the high 16 bits of the row
/// ids, and `ids` yields their low 16 bits in ascending order. There must be 1 to [`LIST_MAX`] of them.
pub fn write_list(block: u16, ids: impl ExactSizeIterator<Item = u16>, out: &mut Vec<u8>) {
    out.extend(block.to_le_bytes());
    out.extend(((ids.len() - 1) as u16).to_le_bytes());
    out.extend(ids.flat_map(u16::to_le_bytes));
}

/// Encodes one block of a row set and appends it to `out`. The block must not be empty.
pub fn write_block(block: u16, ids: &BlockSet, out: &mut Vec<u8>) {
    if ids.len() <= LIST_MAX {
        return write_list(block, ids.to_vec().into_iter(), out);
    }
    out.extend(block.to_le_bytes());
    out.extend(((ids.len() - 1) as u16).to_le_bytes());
    let start = out.len();
    out.resize(start + BITMAP_BYTES, 0);
    let (words, _) = out[start..].as_chunks_mut();
    let mut from = Some(0);
    while let Some((at, word)) = from.and_then(|low| ids.next_word(low)) {
        words[at] = word.to_le_bytes();
        from = u16::try_from((at + 1) * 64).ok();
    }
}

/// Reads the header of one block of a row set. Returns the block number and the count of ids that follow.
pub fn read_block_head(reader: &mut Reader<'_>) -> Result<(u16, usize)> {
    Ok((reader.u16()?, usize::from(reader.u16()?) + 1))
}

/// Like [`read_ids`], but returns only the ids that are in `wanted`. If these are few, it looks them up without decoding
/// the others.
pub fn read_ids_among(reader: &mut Reader<'_>, len: usize, wanted: &BlockSet) -> Result<BlockSet> {
    if len <= LIST_MAX && len < 8 * wanted.len() {
        let mut ids = read_ids(reader, len)?;
        ids.intersect(wanted);
        return Ok(ids);
    }
    let bytes = reader.take(ids_bytes(len))?;
    let is_there = |low: &u16| {
        if len <= LIST_MAX {
            bytes
                .as_chunks()
                .0
                .binary_search_by_key(low, |own| u16::from_le_bytes(*own))
                .is_ok()
        } else {
            bytes[usize::from(low / 8)] >> (low % 8) & 1 == 1
        }
    };
    Ok(BlockSet::from_ascending(
        wanted.iter().filter(is_there).collect(),
    ))
}

/// Decodes one block of a set of row ids. `len` is the number of ids, from the block's header. The caller must have
/// read that header already.
pub fn read_ids(reader: &mut Reader<'_>, len: usize) -> Result<BlockSet> {
    let bytes = reader.take(ids_bytes(len))?;
    if len <= LIST_MAX {
        let lows: Vec<u16> = bytes
            .as_chunks()
            .0
            .iter()
            .map(|low| u16::from_le_bytes(*low))
            .collect();
        // Without an early end the comparisons become vector instructions.
        let pairs = lows.iter().zip(lows.get(1..).unwrap_or_default());
        return if pairs.fold(true, |ascend, (a, b)| ascend & (a < b)) {
            Ok(BlockSet::from_ascending(lows))
        } else {
            Err(malformed("ids of a set are not in order"))
        };
    }
    let mut ids = BlockBuilder::default();
    for (at, word) in bytes.as_chunks().0.iter().enumerate() {
        ids.insert_word(at, u64::from_le_bytes(*word));
    }
    let ids = ids.finish();
    if ids.len() == len {
        Ok(ids)
    } else {
        Err(malformed("a block of a set holds another number of ids"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::index::LoadedPart;
    use crate::index::testing::{complete, write_part};

    fn read(bytes: &[u8], units: u32) -> Result<Sets> {
        let (mut part, mut sets) = (LoadedPart::new(0, 1, bytes), Sets::new());
        complete(units, |budget| {
            part.entries(budget, |reader| read_set_entry(reader, &mut sets))
        })?;
        Ok(sets)
    }

    proptest! {
        #[test]
        fn sets_come_back(
            sets in prop::collection::vec(prop::collection::btree_set((0u32..3, 0u32..70), 0..30), 0..4),
            dense in prop::option::of(0usize..4),
            units in prop_oneof![Just(1u32), Just(10_000)],
        ) {
            let set = |(at, ids): (usize, std::collections::BTreeSet<(u32, u32)>)| {
                let many = if dense == Some(at) { 0..9000u32 } else { 0..0 };
                let ids = ids.into_iter().map(|(block, low)| block << 16 | low);
                ids.chain(many.map(|n| (5 << 16) + n * 7)).collect::<RowSet>()
            };
            let sets: Vec<RowSet> = sets.into_iter().enumerate().map(set).collect();
            let bytes = write_part(&sets_part(1, (0..).zip(&sets)), units);
            let sets: Sets = (0..).zip(sets).filter(|(_, rows)| !rows.is_empty()).collect();
            prop_assert_eq!(&read(&bytes, units).unwrap(), &sets);
            for len in (0..bytes.len()).step_by(1 + bytes.len() / 50) {
                if let Ok(short) = read(&bytes[..len], units) {
                    prop_assert!(short != sets);
                }
                let mut flipped = bytes.clone();
                flipped[len] ^= 4;
                prop_assert!(read(&flipped, units).map_or(true, |other| other != sets));
            }
        }
    }
}
