//! A record of `N` fields of fixed lengths for each row, in pages of neighbouring surrogates.
//!
//! The surrogates of a shard are dense and are used again (`store::ids`), so pages are mostly full and the page
//! of a row follows from its surrogate. Each field has an array of its own, so a scan of one reads no other.
//!
//! | bytes | a page |
//! |---|---|
//! | 2 | n, the number of records |
//! | n × 2 | the row of each, counted from the first that the page can hold |
//! | 4 + n × length | for each field: its length, and that field of all records |

use std::rc::Rc;

use nodedb_types::Result;
use nodedb_types::simd::cache::prefetch;

use crate::index::codec::Reader;
use crate::index::directory::Directory;
use crate::index::pages::{Content, PageId, Pages};
use crate::index::snapshot::{LoadedPart, SnapshotPart, malformed};
use crate::index::step::Step;
use crate::pace::Budget;
use crate::row_set::RowSet;

/// Rows of a page at the most.
const PAGE_ROWS_MAX: usize = 1024;
/// The number of records that are prefetched together.
pub(super) const PREFETCHED: usize = 16;
/// The slot of a row without a record.
const NONE: u16 = u16::MAX;

#[derive(Clone)]
pub(super) struct RecordPage<const N: usize> {
    lengths: [usize; N],
    fields: [Vec<u8>; N],
    /// The row of each slot, and the slot of each row.
    rows: Vec<u16>,
    slots: Vec<u16>,
    /// Each row below this one has the slot of its own number. That is usual, and spares a walk a cache miss.
    in_order: u32,
}

impl<const N: usize> RecordPage<N> {
    fn new(lengths: [usize; N]) -> Self {
        RecordPage {
            lengths,
            fields: [const { Vec::new() }; N],
            rows: Vec::new(),
            slots: Vec::new(),
            in_order: 0,
        }
    }

    /// Returns the slot of a row's record, if it has one. `row` is relative to the first row that the page can hold.
    #[inline]
    pub(super) fn slot(&self, row: u32) -> Option<u16> {
        if row < self.in_order {
            return Some(row as u16);
        }
        self.slots
            .get(row as usize)
            .copied()
            .filter(|slot| *slot != NONE)
    }

    #[inline]
    pub(super) fn field(&self, field: usize, slot: u16) -> &[u8] {
        let length = self.lengths[field];
        &self.fields[field][usize::from(slot) * length..][..length]
    }

    fn add_slot(&mut self, row: u16) {
        self.slots
            .resize(self.slots.len().max(usize::from(row) + 1), NONE);
        self.slots[usize::from(row)] = self.rows.len() as u16;
        if u32::from(row) == self.in_order && usize::from(row) == self.rows.len() {
            self.in_order += 1;
        }
        self.rows.push(row);
    }

    fn set(&mut self, row: u32, record: [&[u8]; N], page_rows: usize) {
        if let Some(slot) = self.slot(row) {
            for (all, field) in self.fields.iter_mut().zip(record) {
                all[usize::from(slot) * field.len()..][..field.len()].copy_from_slice(field);
            }
            return;
        }
        let used = self.rows.len();
        for (all, field) in self.fields.iter_mut().zip(record) {
            if all.len() == all.capacity() {
                all.reserve_exact((3 * used).min(page_rows - used) * field.len());
            }
            all.extend_from_slice(field);
        }
        self.add_slot(row as u16);
    }

    /// The last record takes the slot of the one that goes.
    fn remove(&mut self, row: u32) {
        let Some(slot) = self.slot(row) else {
            return;
        };
        self.in_order = self.in_order.min(slot.into());
        let last = self.rows.len() - 1;
        for (all, length) in self.fields.iter_mut().zip(self.lengths) {
            all.copy_within(last * length.., usize::from(slot) * length);
            all.truncate(last * length);
        }
        self.slots[usize::from(self.rows[last])] = slot;
        self.slots[row as usize] = NONE;
        self.rows.swap_remove(usize::from(slot));
    }
}

impl<const N: usize> Content for RecordPage<N> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.rows.len() as u16).to_le_bytes());
        out.extend(self.rows.iter().flat_map(|row| row.to_le_bytes()));
        for (all, length) in self.fields.iter().zip(self.lengths) {
            out.extend((length as u32).to_le_bytes());
            out.extend_from_slice(all);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self> {
        let mut page = RecordPage::new([0; N]);
        for _ in 0..reader.u16()? {
            let row = reader.u16()?;
            if usize::from(row) >= PAGE_ROWS_MAX || page.slot(u32::from(row)).is_some() {
                return Err(malformed("a record of a row that cannot have one"));
            }
            page.add_slot(row);
        }
        for (all, length) in page.fields.iter_mut().zip(&mut page.lengths) {
            *length = reader.u32()? as usize;
            *all = reader.take(page.rows.len() * *length)?.to_vec();
        }
        Ok(page)
    }

    fn memory(&self) -> usize {
        let fields: usize = self.fields.iter().map(Vec::capacity).sum();
        size_of::<Self>() + fields + 2 * (self.rows.capacity() + self.slots.capacity())
    }
}

pub(super) struct Records<const N: usize> {
    lengths: [usize; N],
    /// A power of two, so that finding a record takes no division.
    page_rows: u32,
    directory: Directory,
    pages: Pages,
}

impl<const N: usize> Records<N> {
    /// Creates an empty store of fixed-size records. `lengths` has the length of each field. A page holds at most
    /// `page_bytes` bytes, but always has room for at least one record.
    pub(super) fn new(lengths: [usize; N], page_bytes: usize, pages: &Pages) -> Self {
        let rows = (page_bytes - 2 - 4 * N) / (2 + lengths.iter().sum::<usize>());
        Records {
            lengths,
            page_rows: 1 << rows.clamp(1, PAGE_ROWS_MAX).ilog2(),
            directory: Directory::default(),
            pages: pages.clone(),
        }
    }

    /// The number of full pages that would fill the buffer pool.
    pub(super) fn pool_pages(&self) -> usize {
        self.pages.buffer_pool().limit()
            / (self.page_rows as usize * self.lengths.iter().sum::<usize>())
    }

    /// The number of rows that one page can hold.
    pub(super) fn page_rows(&self) -> u32 {
        self.page_rows
    }

    /// Each page covers a range of row ids. Returns the first row id of the range that contains `row`.
    pub(super) fn first_of(&self, row: u32) -> u32 {
        row & !(self.page_rows - 1)
    }

    /// Returns the first row id at or after `from` for which a page exists. Each page covers a range of row ids.
    pub(super) fn next_covered(&self, from: u32) -> Option<u32> {
        let (first, _) = self.directory.ceiling(self.first_of(from))?;
        Some(first.max(from))
    }

    #[inline]
    fn page_id(&self, row: u32) -> Option<PageId> {
        self.directory
            .get_spaced(self.first_of(row), self.page_rows.trailing_zeros())
    }

    #[inline]
    pub(super) fn page(&self, row: u32) -> Step<Option<Rc<RecordPage<N>>>> {
        self.page_id(row).map(|id| self.pages.get(id)).transpose()
    }

    /// Returns the page that holds a row's record, and the record's slot in that page. Returns `None` if the row has no
    /// record.
    #[inline]
    pub(super) fn get(&self, row: u32) -> Step<Option<(Rc<RecordPage<N>>, u16)>> {
        let page = self.page(row)?;
        let slot = page
            .as_ref()
            .and_then(|page| page.slot(row & (self.page_rows - 1)));
        Ok(page.zip(slot))
    }

    /// Asks the processor to load some fields of the first [`PREFETCHED`] of `rows` into its cache.
    pub(super) fn prefetch(&self, rows: impl Iterator<Item = u32>, fields: &[usize]) {
        let (mut pages, mut count) = ([(PageId(0), 0); PREFETCHED], 0);
        for row in rows.take(PREFETCHED) {
            if let Some(id) = self.page_id(row) {
                pages[count] = (id, row & (self.page_rows - 1));
                count += 1;
            }
        }
        self.pages
            .peek_each(&pages[..count], |page: &RecordPage<N>, row| {
                if let Some(slot) = page.slot(row) {
                    fields
                        .iter()
                        .for_each(|field| prefetch(page.field(*field, slot)));
                }
            });
    }

    /// Starts to prefetch up to `count` pages that follow the page of row `from`. Pages that hold none of `rows` are
    /// skipped.
    pub(super) fn read_ahead(&self, from: u32, rows: &RowSet, count: usize) {
        let next = |row: &u32| {
            rows.next_after(Some(self.first_of(*row).saturating_add(self.page_rows - 1)))
        };
        for row in std::iter::successors(Some(from), next).skip(1).take(count) {
            if let Some(id) = self.directory.get(self.first_of(row)) {
                self.pages.read_ahead(id);
            }
        }
    }

    pub(super) fn pin(&self, row: u32) {
        if let Some(id) = self.directory.get(self.first_of(row)) {
            self.pages.pin(id);
        }
    }

    /// Sets the record of a row. The row's page must be pinned.
    pub(super) fn set(&mut self, row: u32, record: [&[u8]; N]) -> Result<()> {
        assert_eq!(record.map(<[u8]>::len), self.lengths);
        let first = self.first_of(row);
        let id = self.directory.get(first).unwrap_or_else(|| {
            let id = self.pages.add(RecordPage::new(self.lengths));
            self.directory.insert(first, id);
            id
        });
        self.pages.change(id, |page: &mut RecordPage<N>| {
            page.set(row - first, record, self.page_rows as usize)
        })
    }

    /// Removes the record of a row, if it has one. The row's page must be pinned.
    pub(super) fn remove(&mut self, row: u32) -> Result<()> {
        let first = self.first_of(row);
        let Some(id) = self.directory.get(first) else {
            return Ok(());
        };
        let is_empty = self.pages.change(id, |page: &mut RecordPage<N>| {
            page.remove(row - first);
            page.rows.is_empty()
        })?;
        if is_empty {
            self.directory.remove(first);
            self.pages.remove(id);
        }
        Ok(())
    }

    pub(super) fn save(&mut self) -> SnapshotPart {
        self.directory.save(&self.pages)
    }

    pub(super) fn load(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.directory.load(part, &self.pages, budget)
    }
}
