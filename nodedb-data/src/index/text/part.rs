//! A part of the index: the tail, a sealed tail, or a run. Readers treat them alike.
//!
//! A row has at most one live document over all parts. A deletion removes the document from the
//! tail. In other parts it only removes the row from the set of live rows.
//!
//! A reader keeps the parts that it began with, whatever is sealed or merged meanwhile. They stay
//! right for all rows that do not change.

use std::cell::RefCell;
use std::ops::Bound;
use std::rc::Rc;

use super::document::Document;
use super::postings::{self, Posting};
use super::run::{self, Kind, Run};
use super::stems;
use super::table::Record;
use super::tail::Tail;
use crate::index::snapshot::malformed;
use crate::index::step::Step;
use crate::row_set::RowSet;

/// Units for finding a record of postings.
const FIND_UNITS: u32 = 3;
/// Bytes of a posting in a record, about.
const POSTING_BYTES: usize = 5;
/// The number of records of postings that a tail keeps.
const KEPT_RECORDS: usize = 8;

pub(super) struct Part {
    /// The id under which index snapshots store this part of the full-text index.
    pub(super) id: u64,
    pub(super) body: Body,
    /// The rows whose current document is stored in this part of the full-text index.
    pub(super) live: RefCell<RowSet>,
}

pub(super) enum Body {
    Tail(Box<RefCell<Tail>>),
    Run(Box<Run>),
}

/// Returns the position in `parts` of the index part that holds the row's current document, if any.
pub(super) fn part_of(parts: &[Rc<Part>], row: u32) -> Option<usize> {
    parts
        .iter()
        .position(|part| part.live.borrow().contains(row))
}

impl Part {
    pub(super) fn new(id: u64, body: Body, live: RowSet) -> Rc<Part> {
        Rc::new(Part {
            id,
            body,
            live: RefCell::new(live),
        })
    }

    pub(super) fn is_run(&self) -> bool {
        matches!(self.body, Body::Run(_))
    }

    /// An exclusive upper bound of the token ids in this part.
    pub(super) fn ids(&self) -> u32 {
        match &self.body {
            Body::Tail(tail) => tail.borrow().ids(),
            Body::Run(run) => run.table(Kind::Tokens).len(),
        }
    }

    /// The number of documents in this part of the full-text index, including those of deleted or changed rows.
    pub(super) fn documents(&self) -> u64 {
        match &self.body {
            Body::Tail(tail) => tail.borrow().documents.len() as u64,
            Body::Run(run) => u64::from(run.table(Kind::Documents).len()),
        }
    }

    /// Whether the postings in this part of the full-text index may refer to dead (deleted or changed) rows.
    ///
    /// It is always true for the in-memory tail, where a row may be half indexed. For a sorted run it is true only if the
    /// run has dead documents. A run's postings are written after its documents, so they refer to no other rows.
    pub(super) fn may_have_dead_rows(&self) -> bool {
        !self.is_run() || self.documents() != self.live.borrow().len()
    }

    /// Returns the first postings record of a stem, or the record that follows `after`. `prefix` is the stem's
    /// [`postings::key_prefix`].
    pub(super) fn postings(&self, prefix: &[u8], after: Option<&Record>) -> Step<Option<Record>> {
        match &self.body {
            Body::Run(run) => run.table(Kind::Postings).with_prefix(prefix, after),
            Body::Tail(tail) => {
                let after = after.map(|after| postings::split_key(after.key()).1);
                Ok(postings_of_tail(&tail.borrow(), prefix, after))
            }
        }
    }

    /// The cost in work units of a [`Part::postings`] lookup. `found` is the result of that lookup.
    pub(super) fn postings_units(&self, found: Option<&Record>) -> u32 {
        match found.filter(|_| !self.is_run()) {
            Some(made) => FIND_UNITS + postings::units(made.value().len() / POSTING_BYTES),
            None => FIND_UNITS,
        }
    }

    /// Returns the record of the first token that sorts at or after `text`. The record's number is the token's id.
    pub(super) fn token_from(&self, text: &str) -> Step<Option<Record>> {
        match &self.body {
            Body::Run(run) => {
                let tokens = run.table(Kind::Tokens);
                tokens.at(tokens.rank(text.as_bytes())?)
            }
            Body::Tail(tail) => {
                let tail = tail.borrow();
                let token = tail.next_token(Bound::Included(text));
                Ok(token.map(|(text, id)| Record::new(id, text.as_bytes(), &[])))
            }
        }
    }

    /// Returns the ids of the tokens that have this stem, in ascending order.
    pub(super) fn of_stem(&self, stem: &str) -> Step<Vec<u32>> {
        let mut ids = match &self.body {
            Body::Tail(tail) => tail.borrow().stems.get(stem).to_vec(),
            Body::Run(run) => {
                let record = run.table(Kind::Stems).get(&stems::key(stem))?;
                record
                    .iter()
                    .flat_map(|record| run::ids_of(record.value()))
                    .collect()
            }
        };
        ids.sort_unstable();
        Ok(ids)
    }

    /// Adds the live rows that contain a token to `to`. Returns the cost in work units.
    pub(super) fn add_rows(&self, id: u32, to: &mut RowSet) -> Step<u32> {
        let live = self.live.borrow();
        match &self.body {
            Body::Tail(tail) => Ok(tail.borrow().rows(id).add_live(&live, to)),
            Body::Run(run) => {
                let token = token(run, id)?;
                run::add_rows(token.value(), &live, to)?;
                Ok(run::rows_units(token.value()))
            }
        }
    }

    /// Like [`Part::add_rows`], for a few rows that are known to be live in this part.
    pub(super) fn add_rows_among(&self, id: u32, rows: &RowSet, to: &mut RowSet) -> Step<u32> {
        match &self.body {
            Body::Tail(tail) => Ok(tail.borrow().rows(id).add_live(rows, to)),
            Body::Run(run) => {
                run::add_rows(token(run, id)?.value(), rows, to)?;
                Ok(FIND_UNITS + rows.len() as u32 / 16)
            }
        }
    }

    /// Counts the rows that contain a token, including dead rows.
    pub(super) fn count_rows(&self, id: u32) -> Step<u64> {
        match &self.body {
            Body::Tail(tail) => Ok(tail.borrow().rows(id).len()),
            Body::Run(run) => Ok(run::count_rows(token(run, id)?.value())?),
        }
    }

    /// Calls `see` with the document of a live row. `last` caches the last record read from a run, because the next
    /// document is usually on the same page.
    pub(super) fn document<T>(
        &self,
        row: u32,
        last: &mut Option<Record>,
        see: impl FnOnce(&Document<'_>) -> T,
    ) -> Step<T> {
        let see = |bytes: &[u8]| see(&Document::new(bytes));
        let seen = match &self.body {
            Body::Tail(tail) => tail.borrow().document(row).map(see),
            Body::Run(run) => {
                let key = row.to_be_bytes();
                if !last.as_mut().is_some_and(|last| last.advance_to(&key)) {
                    *last = run.table(Kind::Documents).get(&key)?;
                }
                last.as_ref().map(|record| see(record.value()))
            }
        };
        Ok(seen.ok_or_else(|| malformed("a live row has no document"))?)
    }

    /// Returns the next record after `record` in one of this index part's tables, or the first record if `record` is
    /// `None`. `kind` selects the table.
    ///
    /// The in-memory tail has no tables, so it builds each record on demand, using the tail's own token ids.
    pub(super) fn after(&self, kind: Kind, record: Option<&Record>) -> Step<Option<Record>> {
        match &self.body {
            Body::Run(run) => run.table(kind).after(record),
            Body::Tail(tail) => Ok(record_of_tail(
                &tail.borrow(),
                kind,
                record.map(Record::key),
            )),
        }
    }

    /// The memory in bytes that this part of the full-text index uses, not counting its pages in the buffer pool.
    pub(super) fn bytes(&self) -> usize {
        let body = match &self.body {
            Body::Tail(tail) => tail.borrow().bytes(),
            Body::Run(run) => run.bytes(),
        };
        body + self.live.borrow().heap_bytes()
    }
}

fn token(run: &Run, id: u32) -> Step<Record> {
    Ok(run
        .table(Kind::Tokens)
        .at(id)?
        .ok_or_else(|| malformed("a stem names no token"))?)
}

/// Makes the record of a stem's first window with postings, behind the window that begins with row `after`.
fn postings_of_tail(tail: &Tail, prefix: &[u8], after: Option<u32>) -> Option<Record> {
    let from = match after {
        Some(first) => first.checked_add(postings::WINDOW_ROWS as u32)?,
        None => 0,
    };
    let ids = tail.stems.of_key(&prefix[..prefix.len() - 1]);
    let lists = || ids.iter().map(|id| tail.rows(*id).starting_at(from));
    let first = postings::window_of(lists().filter_map(|list| Some(list.first()?.row)).min()?);
    // A ranking asks for each record twice: for the statistics, and for the scores.
    let (key, mut kept) = (postings::key(prefix, first), tail.records.borrow_mut());
    if let Some(record) = kept.iter().find(|record| record.key() == key) {
        return Some(record.clone());
    }
    let is_inside = |posting: &Posting| postings::window_of(posting.row) == first;
    let mut all = Vec::new();
    for list in lists() {
        all.extend_from_slice(&list[..list.partition_point(is_inside)]);
    }
    if ids.len() > 1 {
        postings::combine(&mut all);
    }
    let mut value = Vec::new();
    postings::encode(&all, &mut value);
    kept.truncate(KEPT_RECORDS - 1);
    kept.push_front(Record::new(0, &key, &value));
    kept.front().cloned()
}

fn record_of_tail(tail: &Tail, kind: Kind, after: Option<&[u8]>) -> Option<Record> {
    let mut value = Vec::new();
    match kind {
        Kind::Tokens => {
            let after = after.map(String::from_utf8_lossy);
            let (text, id) =
                tail.next_token(after.as_deref().map_or(Bound::Unbounded, Bound::Excluded))?;
            tail.rows(id).encode(&mut value);
            Some(Record::new(id, text.as_bytes(), &value))
        }
        Kind::Stems => {
            let (stem, ids) = tail.stems.after(after)?;
            value.extend(ids.iter().flat_map(|id| id.to_le_bytes()));
            Some(Record::new(0, &stems::key(stem), &value))
        }
        Kind::Documents => {
            let row = tail.next_document(after.map(run::row_of))?;
            Some(Record::new(0, &row.to_be_bytes(), tail.document(row)?))
        }
        Kind::Postings => {
            let after = after.map(postings::split_key);
            let same = after.and_then(|(stem, first)| {
                postings_of_tail(tail, &[stem, &[0]].concat(), Some(first))
            });
            same.or_else(|| {
                let (stem, _) = tail.stems.after(after.map(|(stem, _)| stem))?;
                let prefix = postings::key_prefix(stem);
                // The stems of a row that is half indexed have no postings, and may be many.
                let empty = || Record::new(0, &postings::key(&prefix, 0), &[]);
                Some(postings_of_tail(tail, &prefix, None).unwrap_or_else(empty))
            })
        }
    }
}
