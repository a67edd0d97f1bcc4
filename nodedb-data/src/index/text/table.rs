//! A sorted table that is written once: records of a key and a value, in pages.
//!
//! A record is found by its key or by its number. The first key and number of each page stay in memory.
//!
//! | bytes | a page |
//! |---|---|
//! | 4 | n, the number of records |
//! | n × 4 | where each ends, counted from the first |
//! | 2 + key + value | each record: the length of its key, the key, the value |
//!
//! A value that is too long for one page goes on in the next ones, which then have the same first key and number.

use std::ops::Range;
use std::rc::Rc;

use nodedb_types::Result;
use nodedb_types::simd::cache::prefetch;

use super::sorted::head;
use crate::index::codec::Reader;
use crate::index::pages::{Content, PageList, Pages};
use crate::index::snapshot::malformed;
use crate::index::step::Step;
use crate::store::extent::EXTENT_BYTES_MAX;

/// Bytes of a value in one page.
const VALUE_BYTES_MAX: usize = EXTENT_BYTES_MAX / 2;
/// Bytes of a record beside its key and value.
const RECORD_BYTES: usize = 2 + 4;
/// Bytes that the processor loads ahead when a reader goes from record to record.
const AHEAD_BYTES: usize = 768;

#[derive(Default)]
struct TablePage {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    /// Of the keys. Most of a search reads only these.
    heads: Vec<u64>,
}

impl TablePage {
    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.reserve(2 + key.len() + value.len());
        self.bytes.extend((key.len() as u16).to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.ends.push(self.bytes.len() as u32);
        self.heads.push(head(key));
    }

    fn try_get(&self, at: usize) -> Option<(&[u8], &[u8])> {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        let (len, rest) = self
            .bytes
            .get(start as usize..*self.ends.get(at)? as usize)?
            .split_first_chunk()?;
        rest.split_at_checked(usize::from(u16::from_le_bytes(*len)))
    }

    /// Key and value of a record.
    fn get(&self, at: usize) -> (&[u8], &[u8]) {
        self.try_get(at)
            .expect("records are checked when their page is read")
    }

    /// Where a key is, or where it would be.
    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let behind = self.rank_behind(key);
        let last = behind
            .checked_sub(1)
            .filter(|last| self.heads[*last] == head(key) && self.get(*last).0 == key);
        last.ok_or(behind)
    }

    /// How many keys are not above this one.
    fn rank_behind(&self, key: &[u8]) -> usize {
        let wanted = head(key);
        let (mut low, mut high) = (0, self.heads.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.heads[middle]
                .cmp(&wanted)
                .then_with(|| self.get(middle).0.cmp(key))
                .is_le()
            {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

impl Content for TablePage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.ends.len() as u32).to_le_bytes());
        out.extend(self.ends.iter().flat_map(|end| end.to_le_bytes()));
        out.extend_from_slice(&self.bytes);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<TablePage> {
        let count = reader.u32()? as usize;
        let (ends, _) = reader.take(count * 4)?.as_chunks();
        let mut page = TablePage {
            heads: Vec::with_capacity(count),
            ends: ends.iter().map(|end| u32::from_le_bytes(*end)).collect(),
            bytes: reader.take(reader.left())?.to_vec(),
        };
        for at in 0..count.max(1) {
            let (key, _) = page
                .try_get(at)
                .ok_or_else(|| malformed("a record does not fit its page"))?;
            page.heads.push(head(key));
        }
        Ok(page)
    }

    fn memory(&self) -> usize {
        self.bytes.capacity() + 4 * self.ends.capacity() + 8 * self.heads.capacity()
    }
}

/// One key and value from a sorted table of the full-text index. It keeps its page in memory while it exists.
#[derive(Clone)]
pub(super) struct Record {
    page: Rc<TablePage>,
    at: usize,
    pub(super) number: u32,
}

impl Record {
    /// Creates a standalone record that belongs to no table.
    pub(super) fn new(number: u32, key: &[u8], value: &[u8]) -> Record {
        let mut page = TablePage::default();
        page.push(key, value);
        Record {
            page: Rc::new(page),
            at: 0,
            number,
        }
    }

    /// Moves this record forward to the one with `key`, searching only the rest of the current page. Returns whether the
    /// key was found.
    pub(super) fn advance_to(&mut self, key: &[u8]) -> bool {
        let (page, wanted) = (&self.page, head(key));
        let mut behind = self.at..page.heads.len();
        let is_it = |at: &usize| page.heads[*at] == wanted && page.get(*at).0.iter().eq(key);
        let Some(at) = behind.find(is_it) else {
            return false;
        };
        // Readers search in the value, and often want the next record as well.
        let start = at.checked_sub(1).map_or(0, |before| page.ends[before]) as usize;
        prefetch(&page.bytes[start..page.bytes.len().min(start + AHEAD_BYTES)]);
        self.number = self.number - self.at as u32 + at as u32;
        self.at = at;
        true
    }

    pub(super) fn key(&self) -> &[u8] {
        self.page.get(self.at).0
    }

    pub(super) fn value(&self) -> &[u8] {
        self.page.get(self.at).1
    }
}

pub(super) struct Table {
    pages: PageList,
    /// The first key of each page, as records without values, and the first number.
    first_keys: TablePage,
    first_numbers: Vec<u32>,
    len: u32,
    /// The page that is being filled.
    open: TablePage,
}

impl Table {
    pub(super) fn new(pages: &Pages) -> Table {
        Table {
            pages: PageList::new(pages),
            first_keys: TablePage::default(),
            first_numbers: Vec::new(),
            len: 0,
            open: TablePage::default(),
        }
    }

    pub(super) fn len(&self) -> u32 {
        self.len
    }

    /// Appends a record to the sorted table. Its key must be greater than all earlier keys. `page_bytes` is the maximum
    /// size of a page that holds more than one record.
    pub(super) fn push(&mut self, key: &[u8], mut value: &[u8], page_bytes: usize) {
        let used = 4 + self.open.bytes.len() + 4 * self.open.ends.len();
        if used + RECORD_BYTES + key.len() + value.len() > page_bytes {
            self.end_page();
        }
        let is_long = value.len() > VALUE_BYTES_MAX;
        loop {
            if self.open.ends.is_empty() {
                self.open.bytes.reserve(page_bytes);
                self.first_keys.push(key, &[]);
                self.first_numbers.push(self.len);
            }
            let (piece, rest) = value.split_at(value.len().min(VALUE_BYTES_MAX));
            self.open.push(key, piece);
            if is_long {
                self.end_page();
            }
            value = rest;
            if value.is_empty() {
                break;
            }
        }
        self.len += 1;
    }

    /// Closes the page that is being filled, which makes all appended records readable.
    pub(super) fn end_page(&mut self) {
        let mut page = std::mem::take(&mut self.open);
        if !page.ends.is_empty() {
            page.bytes.shrink_to_fit();
            page.ends.shrink_to_fit();
            page.heads.shrink_to_fit();
            self.pages.push(page);
        }
    }

    /// The pages that begin with the same record as `last` does.
    fn pages_up_to(&self, last: usize) -> Range<usize> {
        let numbers = self.first_numbers[..last].iter().rev();
        last - numbers
            .take_while(|first| **first == self.first_numbers[last])
            .count()..last + 1
    }

    /// Returns the number of the first record whose key is at or after `key`.
    pub(super) fn rank(&self, key: &[u8]) -> Step<u32> {
        let Some(page) = self.page_of(key) else {
            return Ok(0);
        };
        let (Ok(at) | Err(at)) = self.pages.get::<TablePage>(page)?.search(key);
        Ok(self.first_numbers[page] + at as u32)
    }

    /// Returns the record with this number, or `None` if there is none.
    pub(super) fn at(&self, number: u32) -> Step<Option<Record>> {
        if number >= self.len {
            return Ok(None);
        }
        let last = self.first_numbers.partition_point(|first| *first <= number) - 1;
        self.record(
            last,
            self.pages.get(last)?,
            (number - self.first_numbers[last]) as usize,
        )
        .map(Some)
    }

    /// A record of page `last`, with what the pages before have of its value.
    fn record(&self, last: usize, page: Rc<TablePage>, at: usize) -> Step<Record> {
        let (number, pieces) = (self.first_numbers[last] + at as u32, self.pages_up_to(last));
        if pieces.len() == 1 {
            return Ok(Record { page, at, number });
        }
        let pieces = pieces
            .map(|at| self.pages.get::<TablePage>(at))
            .collect::<Step<Vec<_>>>()?;
        let values: Vec<_> = pieces.iter().map(|piece| piece.get(0).1).collect();
        Ok(Record::new(number, page.get(0).0, &values.concat()))
    }

    /// Returns the record that follows `record`, or the first record if `record` is `None`.
    pub(super) fn after(&self, record: Option<&Record>) -> Step<Option<Record>> {
        match record {
            Some(Record { page, at, number }) if at + 1 < page.ends.len() => Ok(Some(Record {
                page: page.clone(),
                at: at + 1,
                number: number + 1,
            })),
            _ => self.at(record.map_or(0, |record| record.number + 1)),
        }
    }

    fn page_of(&self, key: &[u8]) -> Option<usize> {
        self.first_keys.rank_behind(key).checked_sub(1)
    }

    pub(super) fn get(&self, key: &[u8]) -> Step<Option<Record>> {
        let Some(last) = self.page_of(key) else {
            return Ok(None);
        };
        let page = self.pages.get::<TablePage>(last)?;
        page.search(key)
            .ok()
            .map(|at| self.record(last, page, at))
            .transpose()
    }

    /// Returns the first record whose key begins with `prefix`. If `after` is given, returns the next such record instead.
    /// No key may equal the prefix, and a matching record must not span several pages.
    pub(super) fn with_prefix(
        &self,
        prefix: &[u8],
        after: Option<&Record>,
    ) -> Step<Option<Record>> {
        let (page, at, number) = match (after, self.page_of(prefix)) {
            (Some(after), _) => (Some(after.page.clone()), after.at + 1, after.number + 1),
            (None, Some(position)) => {
                let page = self.pages.get::<TablePage>(position)?;
                let at = page.rank_behind(prefix);
                (Some(page), at, self.first_numbers[position] + at as u32)
            }
            (None, None) => (None, 0, 0),
        };
        if let Some(page) = page.filter(|page| at < page.ends.len()) {
            let is_wanted = page.get(at).0.starts_with(prefix);
            return Ok(is_wanted.then_some(Record { page, at, number }));
        }
        // The next page is read only if it is needed.
        match self.first_numbers.binary_search(&number) {
            Ok(next) if self.first_keys.get(next).0.starts_with(prefix) => self.at(number),
            _ => Ok(None),
        }
    }

    /// Pins the pages that [`Table::get`] reads for this key.
    pub(super) fn pin(&self, key: &[u8]) {
        if let Some(last) = self.page_of(key) {
            self.pages_up_to(last).for_each(|page| self.pages.pin(page));
        }
    }

    pub(super) fn pages(&self) -> usize {
        self.first_numbers.len()
    }

    /// Appends the snapshot entry of page `at` to `out`: the page id (4 bytes), the number of records in this and all
    /// earlier pages (4), the length of the page's first key (2), and that key.
    pub(super) fn write_page(&self, at: usize, out: &mut Vec<u8>) {
        let (key, _) = self.first_keys.get(at);
        out.extend(self.pages.ids()[at].0.to_le_bytes());
        out.extend(
            self.first_numbers
                .get(at + 1)
                .unwrap_or(&self.len)
                .to_le_bytes(),
        );
        out.extend((key.len() as u16).to_le_bytes());
        out.extend_from_slice(key);
    }

    pub(super) fn read_page(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        self.pages.adopt(reader)?;
        let (end, len) = (reader.u32()?, reader.u16()?);
        if end < self.len {
            return Err(malformed("the pages of a table are not in order"));
        }
        self.first_keys.push(reader.take(usize::from(len))?, &[]);
        self.first_numbers
            .push(std::mem::replace(&mut self.len, end));
        Ok(())
    }

    /// The memory in bytes that the sorted table uses, not counting its pages in the buffer pool.
    pub(super) fn bytes(&self) -> usize {
        self.first_keys.memory() + self.open.memory() + 8 * self.first_numbers.capacity()
    }
}
