//! A run: the postings of some thousand rows, sorted by position. It is written once.
//!
//! Its first page is a [`RowPage`], which numbers its rows. The others are [`PostingPage`]s.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use nodedb_types::Result;
use nodedb_types::datatype::table::sparsevec::Sparse;
use nodedb_types::limits::VECTOR_DIMENSIONS_MAX;
use nodedb_types::vector::Metric;

use super::bound::size_of_vector;
use crate::index::blobs::Blobs;
use crate::index::codec::Reader;
use crate::index::pages::{Content, PageList, Pages};
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// A run takes no further row once it has so many rows, or so many postings. The latter are sorted in memory.
const ROWS_MAX: usize = if cfg!(test) { 64 } else { 4096 };
const POSTINGS_MAX: usize = 1 << 19;
/// The postings of a page.
const PAGE_POSTINGS: usize = if cfg!(test) { 16 } else { 2048 };

/// One non-zero element of a vector.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Posting {
    pub position: u32,
    /// The number of its row in the run.
    pub slot: u16,
    /// The bits of the `f32`.
    pub element: u32,
}

/// Postings in ascending order. On disk each has its position (4 bytes), its slot (2) and its element (4).
pub(super) struct PostingPage(pub Vec<Posting>);

impl Content for PostingPage {
    fn encode(&self, out: &mut Vec<u8>) {
        for posting in &self.0 {
            out.extend(posting.position.to_le_bytes());
            out.extend(posting.slot.to_le_bytes());
            out.extend(posting.element.to_le_bytes());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<PostingPage> {
        let mut postings = Vec::with_capacity(reader.left() / 10);
        while !reader.is_at_end() {
            postings.push(Posting {
                position: reader.u32()?,
                slot: reader.u16()?,
                element: reader.u32()?,
            });
        }
        Ok(PostingPage(postings))
    }

    fn memory(&self) -> usize {
        self.0.capacity() * size_of::<Posting>()
    }
}

/// For each slot of a run: the row id (4 bytes on disk) and the [size](size_of_vector) of its vector (8).
pub(super) struct RowPage(pub Vec<(u32, f64)>);

impl Content for RowPage {
    fn encode(&self, out: &mut Vec<u8>) {
        for (row, size) in &self.0 {
            out.extend(row.to_le_bytes());
            out.extend(size.to_le_bytes());
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<RowPage> {
        let mut rows = Vec::with_capacity(reader.left() / 12);
        while !reader.is_at_end() {
            rows.push((reader.u32()?, f64::from_bits(reader.u64()?)));
        }
        Ok(RowPage(rows))
    }

    fn memory(&self) -> usize {
        self.0.capacity() * size_of::<(u32, f64)>()
    }
}

pub(super) struct Run {
    pub pages: PageList,
    /// The last position of each page of postings.
    pub lasts: Vec<u32>,
    /// The number of rows with which it was written.
    pub rows: u32,
    /// The rows whose vectors have not changed since.
    pub live: RefCell<RowSet>,
}

impl Run {
    pub(super) fn is_full(&self) -> bool {
        self.rows as usize >= ROWS_MAX || self.lasts.len() * PAGE_POSTINGS >= POSTINGS_MAX
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let head = [self.rows, self.lasts.len() as u32];
        let ids = self.pages.ids().iter().map(|id| &id.0);
        out.extend(
            head.iter()
                .chain(&self.lasts)
                .chain(ids)
                .flat_map(|number| number.to_le_bytes()),
        );
    }

    /// Reads what [`Run::write`] wrote. The run has no live rows yet.
    pub(super) fn read(reader: &mut Reader<'_>, pages: &Pages) -> Result<Run> {
        let (rows, count, mut pages) = (reader.u32()?, reader.u32()?, PageList::new(pages));
        let lasts = (0..count).map(|_| reader.u32()).collect::<Result<_>>()?;
        (0..=count).try_for_each(|_| pages.adopt(reader))?;
        Ok(Run {
            pages,
            lasts,
            rows,
            live: RefCell::default(),
        })
    }
}

/// Writes one run, in steps: it collects the postings of waiting rows in a heap, and empties that into pages.
pub(super) struct RunWriter {
    pub run: Run,
    rows: Vec<(u32, f64)>,
    heap: BinaryHeap<Reverse<Posting>>,
    page: Vec<Posting>,
}

impl RunWriter {
    pub(super) fn new(pages: &Pages) -> RunWriter {
        RunWriter {
            run: Run {
                pages: PageList::new(pages),
                lasts: Vec::new(),
                rows: 0,
                live: RefCell::default(),
            },
            rows: Vec::new(),
            // Growing it would copy megabytes in one step.
            heap: BinaryHeap::with_capacity(POSTINGS_MAX + VECTOR_DIMENSIONS_MAX),
            page: Vec::new(),
        }
    }

    /// Continues until the run is complete.
    pub(super) fn write(
        &mut self,
        metric: Metric,
        vectors: &Blobs,
        waiting: &RowSet,
        budget: &Budget,
    ) -> Step<()> {
        if self.run.rows == 0 {
            self.collect(metric, vectors, waiting, budget)?;
        }
        if !self.rows.is_empty() {
            self.run.rows = self.rows.len() as u32;
            self.run.pages.push(RowPage(std::mem::take(&mut self.rows)));
        }
        while let Some(Reverse(posting)) = self.heap.pop() {
            self.page.push(posting);
            if self.page.len() == PAGE_POSTINGS || self.heap.is_empty() {
                self.run.lasts.push(posting.position);
                self.run
                    .pages
                    .push(PostingPage(std::mem::take(&mut self.page)));
            }
            pay(budget, 2)?;
        }
        Ok(())
    }

    fn collect(
        &mut self,
        metric: Metric,
        vectors: &Blobs,
        waiting: &RowSet,
        budget: &Budget,
    ) -> Step<()> {
        while self.rows.len() < ROWS_MAX
            && self.heap.len() < POSTINGS_MAX
            && let Some(row) = waiting.next_after(self.rows.last().map(|(row, _)| *row))
        {
            let stored = vectors.get(row)?.unwrap_or_default();
            let (vector, slot) = (Sparse(&stored), self.rows.len() as u16);
            for (position, x) in vector.entries() {
                self.heap.push(Reverse(Posting {
                    position,
                    slot,
                    element: x.to_bits(),
                }));
            }
            self.rows.push((row, size_of_vector(metric, vector)));
            self.run.live.get_mut().insert(row);
            pay(budget, 3 + vector.entries().len() as u32 / 4)?;
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.heap.len() * size_of::<Posting>()
    }
}
