//! A value of any length for each row, such as a shape or a sparse vector, in pages of neighbouring surrogates.
//!
//! A page on disk, by ascending surrogate: the surrogate (4 bytes), a length (4 bytes) and the value.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::Result;

use super::codec::Reader;
use super::directory::Directory;
use super::pages::{Content, Pages};
use super::snapshot::{LoadedPart, SnapshotPart};
use super::step::Step;
use crate::pace::Budget;

/// Bytes of a page with several values. Tests split pages early.
const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 32 << 10 };
const HEADER_BYTES: usize = 8;
/// Memory of a value beside its bytes.
const ENTRY_BYTES: usize = 56;

pub(super) struct Blobs {
    directory: Directory,
    pages: Pages,
}

impl Blobs {
    pub(super) fn new(pages: &Pages) -> Blobs {
        Blobs {
            directory: Directory::default(),
            pages: pages.clone(),
        }
    }

    pub(super) fn get(&self, row: u32) -> Step<Option<Rc<[u8]>>> {
        match self.directory.floor(row) {
            Some((_, page)) => Ok(self.pages.get::<BlobPage>(page)?.get(row)),
            None => Ok(None),
        }
    }

    /// Pins the page that a change of the row needs.
    pub(super) fn pin(&self, row: u32) {
        if let Some((_, page)) = self.directory.floor(row) {
            self.pages.pin(page);
        }
    }

    /// Sets or removes the value of a row, whose page must be pinned. Returns whether the row had a value.
    pub(super) fn set(&mut self, row: u32, value: Option<&[u8]>) -> Result<bool> {
        let found = self.directory.floor(row);
        let old = found.map(|(_, page)| self.pages.pinned::<BlobPage>(page));
        let had_value = old.transpose()?.is_some_and(|page| page.get(row).is_some());
        if !had_value && value.is_none() {
            return Ok(false);
        }
        let (first, page) = found.unwrap_or_else(|| {
            let (first, page) = (row >> 16 << 16, self.pages.add(BlobPage::default()));
            self.directory.insert(first, page);
            (first, page)
        });
        let set = |page: &mut BlobPage| {
            page.set(row, value.map(Rc::from));
            page.is_empty()
        };
        if self.pages.change(page, set)? {
            self.directory.remove(first);
            self.pages.remove(page);
            return Ok(had_value);
        }
        while let Some((first, right)) = self.pages.change(page, BlobPage::split)? {
            self.directory.insert(first, self.pages.add(right));
        }
        Ok(had_value)
    }

    pub(super) fn save(&mut self) -> SnapshotPart {
        self.directory.save(&self.pages)
    }

    pub(super) fn load(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.directory.load(part, &self.pages, budget)
    }
}

#[derive(Clone, Default)]
struct BlobPage {
    values: BTreeMap<u32, Rc<[u8]>>,
    /// On disk.
    bytes: usize,
}

impl BlobPage {
    fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn get(&self, row: u32) -> Option<Rc<[u8]>> {
        self.values.get(&row).cloned()
    }

    fn set(&mut self, row: u32, value: Option<Rc<[u8]>>) {
        self.bytes -= self
            .values
            .remove(&row)
            .map_or(0, |old| HEADER_BYTES + old.len());
        if let Some(value) = value {
            self.bytes += HEADER_BYTES + value.len();
            self.values.insert(row, value);
        }
    }

    /// Splits the page if it is too large, by moving its last values to a new page. Returns the first row of the new page,
    /// and that page. The new page is at most half full, or holds a single value.
    fn split(&mut self) -> Option<(u32, BlobPage)> {
        if self.bytes <= PAGE_BYTES {
            return None;
        }
        let mut right = BlobPage::default();
        while self.values.len() > 1
            && let Some((&row, value)) = self.values.last_key_value()
            && (right.is_empty() || right.bytes + value.len() <= PAGE_BYTES / 2)
        {
            right.set(row, Some(value.clone()));
            self.set(row, None);
        }
        Some((*right.values.keys().next()?, right))
    }
}

impl Content for BlobPage {
    fn encode(&self, out: &mut Vec<u8>) {
        for (row, value) in &self.values {
            out.extend(row.to_le_bytes());
            out.extend((value.len() as u32).to_le_bytes());
            out.extend_from_slice(value);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<BlobPage> {
        let mut page = BlobPage::default();
        while !reader.is_at_end() {
            let (row, len) = (reader.u32()?, reader.u32()?);
            page.set(row, Some(reader.take(len as usize)?.into()));
        }
        Ok(page)
    }

    fn memory(&self) -> usize {
        self.bytes + self.values.len() * ENTRY_BYTES
    }
}
