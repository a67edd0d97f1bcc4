//! The external merge sort of an index build: entries come in by ascending row id, and go out by value and row id.
//!
//! 1. A few thousand entries are sorted at once, which fits a turn (P2). They become a *run*.
//! 2. A run is a list of pages of the index. So the buffer pool writes and evicts runs when memory is short, and dropping
//!    the index frees them.
//! 3. A merge holds one page of each of its runs. While there are too many runs, the oldest are merged into a new one.
//!
//! A page is a list of entries: the length of the value (2 bytes), the value, and the row id (4). No start reads it, because
//! a checkpoint has no snapshot of an unfinished index.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::rc::Rc;

use nodedb_types::{Result, key};

use super::node::write_value;
use crate::index::codec::{Reader, copy_units};
use crate::index::pages::{Content, PageId, Pages};
use crate::index::step::{Step, pay};
use crate::pace::{Budget, INDEX_STEP};
use crate::store::buffer_pool::Loan;
use crate::store::node::compare;

/// The bytes of an entry beside its value.
const ENTRY_BYTES: usize = 6;
/// A new run ends at this many pages, or at one entry for so many bytes of a page. That is 128 KiB or 4,096 entries.
const RUN_PAGES_MAX: usize = 16;
const PAGE_BYTES_PER_ENTRY: usize = 2;
/// A merge has one run for so many bytes of a page. That is 128 runs, whose current pages take 1 MiB.
const PAGE_BYTES_PER_RUN: usize = 64;
/// Bytes of a value that cost a unit to compare and copy.
const BYTES_PER_UNIT: usize = 128;

/// The cost of taking an entry from a merge and storing it, in work units.
pub(super) fn merge_units(value: &[u8]) -> u32 {
    INDEX_STEP + (value.len() / BYTES_PER_UNIT) as u32
}

fn write_entry((value, row): (&[u8], u32), out: &mut Vec<u8>) {
    write_value(value, out);
    out.extend(row.to_le_bytes());
}

/// Returns the value and the row id of the entry at the start of `bytes`.
#[inline]
fn read_entry(bytes: &[u8]) -> (&[u8], u32) {
    let (len, rest) = bytes.split_first_chunk().expect("an entry has a length");
    let (value, rest) = rest.split_at(usize::from(u16::from_le_bytes(*len)));
    let row = rest.first_chunk().expect("an entry has a row id");
    (value, u32::from_le_bytes(*row))
}

/// One or more entries of a run.
struct RunPage(Box<[u8]>);

impl Content for RunPage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<RunPage> {
        Ok(RunPage(reader.take(reader.left())?.into()))
    }

    fn memory(&self) -> usize {
        size_of::<RunPage>() + self.0.len()
    }
}

/// The pages of a run that have not been read yet.
type Run = VecDeque<PageId>;

#[derive(Default)]
struct RunWriter {
    run: Run,
    page: Vec<u8>,
}

impl RunWriter {
    fn push(&mut self, entry: (&[u8], u32), page_bytes: usize, pages: &Pages) {
        if self.page.len() + entry.0.len() + ENTRY_BYTES > page_bytes {
            self.end_page(pages);
        }
        write_entry(entry, &mut self.page);
    }

    fn end_page(&mut self, pages: &Pages) {
        if !self.page.is_empty() {
            self.run.push_back(pages.add(RunPage(self.page[..].into())));
            self.page.clear();
        }
    }

    /// Returns the run, and begins another.
    fn end_run(&mut self, pages: &Pages) -> Run {
        self.end_page(pages);
        std::mem::take(&mut self.run)
    }
}

/// The next entry of a run. The order is reversed, so that a [`BinaryHeap`] has the least entry on top.
struct Cursor {
    /// The first bytes of the entry's value.
    head: u128,
    page: Rc<RunPage>,
    at: usize,
    rest: Run,
}

impl Cursor {
    #[inline]
    fn entry(&self) -> (&[u8], u32) {
        read_entry(&self.page.0[self.at..])
    }
}

impl Ord for Cursor {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        other.head.cmp(&self.head).then_with(|| {
            let (own, others) = (self.entry(), other.entry());
            compare(others.0, own.0).then(others.1.cmp(&own.1))
        })
    }
}

impl PartialOrd for Cursor {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor {}

/// The entries of several runs in ascending order.
#[derive(Default)]
pub(super) struct Merge {
    cursors: BinaryHeap<Cursor>,
    /// The runs whose next page must be read before the least entry is known.
    waiting: Vec<Run>,
}

impl Merge {
    /// Reads and frees the pages that the merge waits for. After that, [`Merge::peek`] is `None` only at the end.
    #[inline]
    pub(super) fn read(&mut self, pages: &Pages) -> Step<()> {
        while let Some(run) = self.waiting.last_mut() {
            if let Some(&id) = run.front() {
                let page = pages.get::<RunPage>(id)?;
                pages.remove(id);
                run.pop_front();
                if let Some(&next) = run.front() {
                    pages.read_ahead(next);
                }
                self.cursors.push(Cursor {
                    head: key::sort::head(read_entry(&page.0).0),
                    page,
                    at: 0,
                    rest: std::mem::take(run),
                });
            }
            self.waiting.pop();
        }
        Ok(())
    }

    /// Returns the least entry, or `None` at the end or if [`Merge::read`] must be called first.
    #[inline]
    pub(super) fn peek(&self) -> Option<(&[u8], u32)> {
        let least = self.cursors.peek().filter(|_| self.waiting.is_empty());
        least.map(Cursor::entry)
    }

    /// Passes the entry that [`Merge::peek`] has returned.
    #[inline]
    pub(super) fn advance(&mut self) {
        let mut least = self.cursors.peek_mut().expect("an entry was returned");
        let next = least.at + least.entry().0.len() + ENTRY_BYTES;
        if next < least.page.0.len() {
            let head = key::sort::head(read_entry(&least.page.0[next..]).0);
            (least.head, least.at) = (head, next);
        } else {
            self.waiting.push(PeekMut::pop(least).rest);
        }
    }
}

/// Sorts the entries of one index on one shard, in steps that fit a turn.
pub(super) struct Sorter {
    pages: Pages,
    /// The size of a page of a run. The other limits grow with it.
    page_bytes: usize,
    /// The entries that are in no run yet, and where each begins.
    unsorted: Vec<u8>,
    starts: Vec<u32>,
    /// The runs that are in no merge yet.
    runs: VecDeque<Run>,
    writer: RunWriter,
    merge: Merge,
    /// Whether the result of `merge` becomes another run.
    is_intermediate: bool,
    /// What the buffer pool gives up for the unsorted entries and the pages of a merge.
    memory: Loan,
}

impl Sorter {
    pub(super) fn new(page_bytes: usize, pages: Pages) -> Sorter {
        Sorter {
            memory: Loan::of(&pages.buffer_pool().lent_bytes),
            pages,
            page_bytes,
            unsorted: Vec::new(),
            starts: Vec::new(),
            runs: VecDeque::new(),
            writer: RunWriter::default(),
            merge: Merge::default(),
            is_intermediate: false,
        }
    }

    /// The most runs in one merge.
    fn fan_in(&self) -> usize {
        (self.page_bytes / PAGE_BYTES_PER_RUN).max(2)
    }

    /// Adds an entry. Its row id must be above all earlier ones.
    pub(super) fn push(&mut self, entry: (&[u8], u32), budget: &Budget) {
        self.starts.push(self.unsorted.len() as u32);
        write_entry(entry, &mut self.unsorted);
        if self.starts.len() >= self.page_bytes / PAGE_BYTES_PER_ENTRY
            || self.unsorted.len() >= self.page_bytes * RUN_PAGES_MAX
        {
            budget.spend(self.sort_run());
        }
    }

    /// Makes a run of the unsorted entries, and returns the cost in work units.
    fn sort_run(&mut self) -> u32 {
        let (unsorted, starts) = (&self.unsorted, &self.starts);
        let entry = |at: u32| read_entry(&unsorted[starts[at as usize] as usize..]);
        let count = starts.len() as u32;
        for at in key::sort::positions(count, |at| entry(at).0) {
            self.writer.push(entry(at), self.page_bytes, &self.pages);
        }
        let units = count * 3 / 4 + copy_units(unsorted.len());
        self.runs.push_back(self.writer.end_run(&self.pages));
        let merged_bytes = self.runs.len().min(self.fan_in()) * self.page_bytes;
        self.memory.set(self.unsorted.capacity() + merged_bytes);
        self.unsorted.clear();
        self.starts.clear();
        units
    }

    /// Ends the input, and returns the merge of all entries. Later calls return that merge again.
    pub(super) fn merged(&mut self, budget: &Budget) -> Step<&mut Merge> {
        if !self.starts.is_empty() {
            pay(budget, self.sort_run())?;
        }
        loop {
            if self.is_intermediate {
                self.merge_into_run(budget)?;
            }
            let (runs, fan_in) = (self.runs.len(), self.fan_in());
            if runs == 0 {
                return Ok(&mut self.merge);
            }
            self.is_intermediate = runs > fan_in;
            let count = if self.is_intermediate {
                fan_in.min(runs - fan_in + 1)
            } else {
                runs
            };
            self.merge.waiting.extend(self.runs.drain(..count));
        }
    }

    fn merge_into_run(&mut self, budget: &Budget) -> Step<()> {
        loop {
            self.merge.read(&self.pages)?;
            let Some(entry) = self.merge.peek() else {
                self.runs.push_back(self.writer.end_run(&self.pages));
                return Ok(());
            };
            let units = merge_units(entry.0);
            self.writer.push(entry, self.page_bytes, &self.pages);
            self.merge.advance();
            pay(budget, units)?;
        }
    }
}
