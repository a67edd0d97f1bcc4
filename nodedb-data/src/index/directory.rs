//! Maps surrogates to pages, for pages that hold ranges of surrogates.
//!
//! In a snapshot it is a list by ascending surrogate: the first surrogate of a range (4 bytes) and
//! its page (4 bytes).

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::Result;

use super::codec::Reader;
use super::pages::{PageId, Pages};
use super::snapshot::{LoadedPart, SnapshotPart, malformed};
use super::step::Step;
use crate::pace::Budget;

/// The first surrogate of a range, and its page.
type Entry = (u32, PageId);

#[derive(Default)]
pub struct Directory {
    /// By block; ascending, and never empty. A checkpoint shares them.
    blocks: BTreeMap<u16, Rc<Vec<Entry>>>,
    /// Its id in snapshots; none once it has changed.
    id: Option<u64>,
}

fn block_of(row: u32) -> u16 {
    (row >> 16) as u16
}

impl Directory {
    /// Returns the page that holds the range of row ids beginning at `first`.
    pub fn get(&self, first: u32) -> Option<PageId> {
        let (found, page) = self.floor(first)?;
        (found == first).then_some(page)
    }

    /// Returns the index page for the range of row ids that begins at `first`, like `get`. It is faster if every page
    /// covers `1 << shift` row ids and there are no gaps, because it then needs no search.
    #[inline]
    pub fn get_spaced(&self, first: u32, shift: u32) -> Option<PageId> {
        let entries = self.blocks.get(&block_of(first))?;
        let at = first.checked_sub(entries.first()?.0)? >> shift;
        match entries.get(at as usize) {
            Some((found, page)) if *found == first => Some(*page),
            _ => self.get(first),
        }
    }

    /// Finds the last index page whose range of row ids begins at or before `row`. Returns the range's first row id and the
    /// page id. It searches only the block of 65,536 ids that contains `row`.
    pub fn floor(&self, row: u32) -> Option<Entry> {
        let entries = self.blocks.get(&block_of(row))?;
        let behind = entries.partition_point(|(first, _)| *first <= row);
        entries[..behind].last().copied()
    }

    /// Finds the first index page whose range of row ids begins at or after `row`. Returns the range's first row id and the
    /// page id.
    pub fn ceiling(&self, row: u32) -> Option<Entry> {
        self.blocks.range(block_of(row)..).find_map(|(_, entries)| {
            let at = entries.partition_point(|(first, _)| *first < row);
            entries.get(at).copied()
        })
    }

    /// Records that `page` holds the range of row ids beginning at `first`. The range must not exist yet.
    pub fn insert(&mut self, first: u32, page: PageId) {
        self.id = None;
        let entries = Rc::make_mut(self.blocks.entry(block_of(first)).or_default());
        let at = entries.partition_point(|(other, _)| *other < first);
        entries.insert(at, (first, page));
    }

    pub fn remove(&mut self, first: u32) {
        self.id = None;
        let entries = Rc::make_mut(self.blocks.entry(block_of(first)).or_default());
        entries.retain(|(other, _)| *other != first);
        if entries.is_empty() {
            self.blocks.remove(&block_of(first));
        }
    }

    pub fn save(&mut self, pages: &Pages) -> SnapshotPart {
        let blocks: Vec<_> = self.blocks.values().cloned().collect();
        let id = *self.id.get_or_insert_with(|| pages.part_id());
        SnapshotPart::list(id, blocks.len(), move |at, out| {
            for (first, page) in blocks[at].iter() {
                out.extend(first.to_le_bytes());
                out.extend(page.0.to_le_bytes());
            }
        })
    }

    pub fn load(&mut self, part: &mut LoadedPart<'_>, pages: &Pages, budget: &Budget) -> Step<()> {
        part.entries(budget, |reader| self.read_entry(reader, pages))?;
        self.id = Some(part.id);
        Ok(())
    }

    fn read_entry(&mut self, reader: &mut Reader<'_>, pages: &Pages) -> Result<()> {
        let first = reader.u32()?;
        if self.ceiling(first).is_some() {
            return Err(malformed("a directory is not in order"));
        }
        self.insert(first, pages.adopt(reader)?);
        Ok(())
    }
}
