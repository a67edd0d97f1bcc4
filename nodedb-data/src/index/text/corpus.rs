//! The documents of one full-text index: the tail, the runs, and their maintenance.
//!
//! Every live row is in `documents` or in `nulls` (all its columns are NULL). A row of `documents`
//! is live in one part. The last part is the tail, and only it takes new documents.
//!
//! 1. The tail is sealed when it is full, or for a checkpoint.
//! 2. A sealed tail becomes a run, whose pages can be evicted. This comes before all other
//!    maintenance.
//! 3. Runs of similar size are merged, and a run that is half deleted is rewritten.

use std::cell::RefMut;
use std::rc::Rc;

use nodedb_types::threshold;

use super::document::Document;
use super::merge::Merge;
use super::part::{Body, Part, part_of};
use super::run::Kind;
use super::tail::Tail;
use crate::index::codec::sets_part;
use crate::index::pages::Pages;
use crate::index::snapshot::SnapshotPart;
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// The tuning limits of a full-text index. They control the size of its writable in-memory part (the tail), the merging of
/// its sorted runs, and the work spent on one write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) tail_documents: usize,
    pub(super) page_bytes: usize,
    /// The number of sorted runs of similar size that are merged into one.
    pub(super) fan_in: usize,
    /// The work units that `apply` may spend on one row. The rest of the row's work then waits in the backlog.
    pub(super) apply_units: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            tail_documents: 10_000,
            page_bytes: 16 << 10,
            fan_in: 4,
            apply_units: 1_000,
        }
    }
}

/// A tail is full at this part of the core's memory for leaves, within these bytes.
const TAIL_SHARE: usize = 32;
const TAIL_BYTES_MIN: usize = 512 << 10;
const TAIL_BYTES_MAX: usize = 16 << 20;
/// Runs up to this part of a full tail count as of one size.
const SMALL_SHARE: u64 = 16;
/// Runs with more documents or tokens are not merged with others. The rows of a token are merged in one piece,
/// and a merge keeps four bytes for each token in memory.
const MERGED_DOCUMENTS_MAX: u64 = 1 << 18;
const MERGED_TOKENS_MAX: u32 = 1 << 20;
/// Entries dropped in one piece of a retired tail, and what one costs: each has memory of its own
/// that nobody has looked at for long.
const DISMANTLE_PIECE: usize = 4;
const DISMANTLE_UNITS: u32 = 4;

pub(super) struct Corpus {
    limits: Limits,
    pages: Pages,
    documents: RowSet,
    nulls: RowSet,
    /// Tokens of all live documents.
    length: u64,
    parts: Vec<Rc<Part>>,
    /// The id in snapshots of `nulls` and the live rows of the sealed parts; none once they have
    /// changed.
    sets_id: Option<u64>,
    /// Under way: of runs, and before it one of a sealed tail.
    merge: Option<Merge>,
    flush: Option<Merge>,
    /// Tails that are no parts any more, to be dropped in pieces.
    retired: Vec<Rc<Part>>,
}

fn new_tail(pages: &Pages) -> Rc<Part> {
    Part::new(pages.part_id(), Body::Tail(Box::default()), RowSet::new())
}

impl Corpus {
    pub(super) fn new(limits: Limits, pages: Pages) -> Corpus {
        Corpus {
            limits,
            documents: RowSet::new(),
            nulls: RowSet::new(),
            length: 0,
            parts: vec![new_tail(&pages)],
            pages,
            sets_id: None,
            merge: None,
            flush: None,
            retired: Vec::new(),
        }
    }

    /// Returns the rows that have a document in the full-text index: those with at least one indexed column that is not
    /// NULL.
    pub(super) fn documents(&self) -> &RowSet {
        &self.documents
    }

    /// Rows whose indexed columns are all NULL.
    pub(super) fn nulls(&self) -> &RowSet {
        &self.nulls
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn parts(&self) -> &[Rc<Part>] {
        &self.parts
    }

    pub(super) fn parts_with_documents(&self) -> impl DoubleEndedIterator<Item = &Rc<Part>> {
        let parts = self.parts.iter();
        parts.filter(|part| !part.live.borrow().is_empty())
    }

    /// Returns the sealed parts of the full-text index. These are all parts except the last (the tail), which takes new
    /// documents.
    pub(super) fn sealed(&self) -> &[Rc<Part>] {
        &self.parts[..self.parts.len() - 1]
    }

    /// True when the index has the row.
    pub(super) fn holds(&self, surrogate: u32) -> bool {
        self.documents.contains(surrogate) || self.nulls.contains(surrogate)
    }

    pub(super) fn tail(&self) -> RefMut<'_, Tail> {
        match self.parts.last().map(|part| &part.body) {
            Some(Body::Tail(tail)) => tail.borrow_mut(),
            _ => unreachable!("the last part is the tail"),
        }
    }

    pub(super) fn put_null(&mut self, surrogate: u32) {
        self.sets_id = None;
        self.nulls.insert(surrogate);
    }

    /// Adds a row's document to the tail (the writable part of the full-text index). The caller must have added the
    /// postings of the document's tokens first.
    pub(super) fn put(&mut self, surrogate: u32, document: Box<[u8]>) {
        self.length += u64::from(Document::new(&document).length());
        self.documents.insert(surrogate);
        self.parts[self.sealed().len()]
            .live
            .borrow_mut()
            .insert(surrogate);
        self.tail().put(surrogate, document);
        let bytes_max = (self.pages.buffer_pool().limit() / TAIL_SHARE).clamp(
            threshold(TAIL_BYTES_MIN, 512),
            threshold(TAIL_BYTES_MAX, 512),
        );
        let documents = self.tail().documents.len();
        if documents >= self.limits.tail_documents || self.tail().bytes() >= bytes_max {
            self.seal();
        }
    }

    fn part_of(&self, surrogate: u32) -> Option<usize> {
        self.documents
            .contains(surrogate)
            .then(|| part_of(&self.parts, surrogate))?
    }

    /// Pins the pages that [`Corpus::remove`] reads for this row.
    pub(super) fn pin(&self, surrogate: u32) {
        if let Some(Body::Run(run)) = self.part_of(surrogate).map(|at| &self.parts[at].body) {
            run.table(Kind::Documents).pin(&surrogate.to_be_bytes());
        }
    }

    /// Removes a row from the full-text index, if it is there. Returns the row's document if it was in the tail (the
    /// writable part). The caller must then remove the row from the postings of that document's tokens.
    pub(super) fn remove(&mut self, surrogate: u32) -> Step<Option<Box<[u8]>>> {
        if self.nulls.remove(surrogate) {
            self.sets_id = None;
        }
        let Some(at) = self.part_of(surrogate) else {
            return Ok(None);
        };
        let part = &self.parts[at];
        self.length -=
            u64::from(part.document(surrogate, &mut None, |document| document.length())?);
        part.live.borrow_mut().remove(surrogate);
        self.documents.remove(surrogate);
        if at < self.sealed().len() {
            self.sets_id = None;
        }
        Ok(self.tail().take(surrogate))
    }

    /// Closes the writable part of the full-text index (the tail) to new documents, and starts a new one. Does nothing if
    /// the tail is empty. If a row was only half indexed, the caller must restart its indexing afterwards.
    pub(super) fn seal(&mut self) {
        if !self.tail().is_empty() {
            self.parts.push(new_tail(&self.pages));
            self.sets_id = None;
        }
    }

    /// Returns the number of sealed tails: in-memory parts of the full-text index that take no more documents and are
    /// waiting to be converted to sorted runs.
    pub(super) fn sealed_tails(&self) -> usize {
        self.sealed().iter().filter(|part| !part.is_run()).count()
    }

    /// Makes runs of the sealed tails. It reads no page.
    fn flush(&mut self, budget: &Budget) -> Step<()> {
        self.dismantle(budget)?;
        while let Some(tail) = self.sealed().iter().find(|part| !part.is_run()).cloned() {
            let begin = || Merge::new(vec![tail], self.limits.page_bytes, &self.pages);
            self.flush.get_or_insert_with(begin).advance(budget)?;
            let done = self.flush.take();
            self.install(done);
            self.dismantle(budget)?;
        }
        Ok(())
    }

    /// Does all pending maintenance of the full-text index, in steps. It converts sealed in-memory parts (tails) to sorted
    /// runs, and merges runs.
    pub(super) fn work(&mut self, budget: &Budget) -> Step<()> {
        self.flush(budget)?;
        loop {
            if self.merge.is_none() {
                self.merge = self
                    .plan()
                    .map(|runs| Merge::new(runs, self.limits.page_bytes, &self.pages));
            }
            let Some(merge) = &mut self.merge else {
                return Ok(());
            };
            merge.advance(budget)?;
            let done = self.merge.take();
            self.install(done);
        }
    }

    /// Returns the sorted runs of the full-text index that are small enough to be merged.
    pub(super) fn small_runs(&self) -> impl Iterator<Item = &Rc<Part>> {
        let is_small = |part: &&Rc<Part>| {
            part.documents() <= MERGED_DOCUMENTS_MAX && part.ids() <= MERGED_TOKENS_MAX
        };
        self.parts
            .iter()
            .filter(|part| part.is_run())
            .filter(is_small)
    }

    /// The runs to be made one next: the smallest of which there are enough of similar size, else one that is
    /// half dead.
    fn plan(&self) -> Option<Vec<Rc<Part>>> {
        let Limits {
            fan_in,
            tail_documents,
            ..
        } = self.limits;
        let alive = |part: &Part| part.live.borrow().len();
        let tier = |part: &Part| {
            (alive(part) * SMALL_SHARE / tail_documents as u64 + 1).ilog(fan_in as u64)
        };
        let mut runs: Vec<_> = self.small_runs().cloned().collect();
        runs.sort_by_key(|run| tier(run));
        let mut tiers = runs.chunk_by(|a, b| tier(a) == tier(b));
        if let Some(similar) = tiers.find_map(|similar| similar.get(..fan_in)) {
            return Some(similar.to_vec());
        }
        let half_dead = self
            .sealed()
            .iter()
            .find(|part| alive(part) * 2 < part.documents());
        half_dead.map(|part| vec![part.clone()])
    }

    /// Puts the run of a merge in the place of its inputs.
    fn install(&mut self, merge: Option<Merge>) {
        let Some((inputs, run)) = merge.map(|merge| merge.finish(self.pages.part_id())) else {
            return;
        };
        self.parts
            .retain(|part| !inputs.iter().any(|input| Rc::ptr_eq(input, part)));
        self.retired
            .extend(inputs.into_iter().filter(|part| !part.is_run()));
        if run.documents() > 0 {
            self.parts.insert(self.sealed().len(), run);
        }
        self.sets_id = None;
    }

    /// Returns the snapshot part that stores the full-text index's row sets. Set 0 has the rows whose indexed columns are
    /// all NULL. It is followed by one set of live rows for each sealed (read-only) part of the index, in order.
    pub(super) fn saved_sets(&mut self) -> SnapshotPart {
        let id = *self.sets_id.get_or_insert_with(|| self.pages.part_id());
        let live: Vec<_> = self
            .sealed()
            .iter()
            .map(|part| part.live.borrow())
            .collect();
        let sets = std::iter::once(&self.nulls).chain(live.iter().map(|live| &**live));
        sets_part(id, (0..).zip(sets))
    }

    /// Resets the corpus to begin loading a snapshot. `nulls` are the rows without a document, and `length` is the number
    /// of tokens in all live documents.
    pub(super) fn restore(&mut self, sets_id: u64, nulls: RowSet, length: u64) {
        // The tail needs an id that no part of the snapshot has.
        *self = Corpus {
            nulls,
            length,
            sets_id: Some(sets_id),
            ..Corpus::new(self.limits, self.pages.clone())
        };
    }

    /// Adds a sealed (read-only) part to the full-text index, after the part was loaded from a snapshot.
    pub(super) fn restore_part(&mut self, part: Rc<Part>) {
        self.documents.union(&part.live.borrow());
        self.parts.insert(self.sealed().len(), part);
    }

    /// Marks all parts of the full-text index to be freed, and abandons running merges. Call it only when the index will
    /// never be read again.
    pub(super) fn retire_all(&mut self) {
        (self.merge, self.flush) = (None, None);
        self.retired.append(&mut self.parts);
    }

    /// Frees the parts of the full-text index that are no longer in use, in steps. It skips parts that a reader or a
    /// checkpoint still holds.
    pub(super) fn dismantle(&mut self, budget: &Budget) -> Step<()> {
        while let Some(at) = self
            .retired
            .iter()
            .position(|part| Rc::strong_count(part) == 1)
        {
            let dropped = match &self.retired[at].body {
                Body::Tail(tail) => tail.borrow_mut().dismantle(DISMANTLE_PIECE),
                Body::Run(_) => 0,
            };
            if dropped == 0 {
                self.retired.swap_remove(at);
            }
            pay(budget, 1 + dropped as u32 * DISMANTLE_UNITS)?;
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn retired(&self) -> usize {
        self.retired.len()
    }

    /// The approximate bytes of memory that the corpus uses outside its pages.
    pub(super) fn bytes(&self) -> usize {
        let parts = self
            .parts
            .iter()
            .chain(&self.retired)
            .map(|part| part.bytes());
        let merges = self.merge.iter().chain(&self.flush).map(Merge::bytes);
        parts.chain(merges).sum::<usize>() + self.documents.heap_bytes() + self.nulls.heap_bytes()
    }
}
