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
use super::run::{self, Kind, Run};
use super::stems;
use super::table::Record;
use super::tail::Tail;
use crate::index::snapshot::malformed;
use crate::index::step::Step;
use crate::set::RowSet;

pub(super) struct Part {
    /// Its id in snapshots.
    pub(super) id: u64,
    pub(super) body: Body,
    /// Rows whose document is here.
    pub(super) live: RefCell<RowSet>,
}

pub(super) enum Body {
    Tail(Box<RefCell<Tail>>),
    Run(Box<Run>),
}

/// The position of the part that has a row's document.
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

    /// Ids of tokens are below this.
    pub(super) fn ids(&self) -> u32 {
        match &self.body {
            Body::Tail(tail) => tail.borrow().ids(),
            Body::Run(run) => run.table(Kind::Tokens).len(),
        }
    }

    /// Documents, dead ones too.
    pub(super) fn documents(&self) -> u64 {
        match &self.body {
            Body::Tail(tail) => tail.borrow().documents.len() as u64,
            Body::Run(run) => u64::from(run.table(Kind::Documents).len()),
        }
    }

    /// The ids of the tokens with a stem, ascending.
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

    /// Adds the live rows of a token. Returns the units that it took.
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

    /// The rows of a token, dead ones too.
    pub(super) fn count_rows(&self, id: u32) -> Step<u64> {
        match &self.body {
            Body::Tail(tail) => Ok(tail.borrow().rows(id).len()),
            Body::Run(run) => Ok(run::count_rows(token(run, id)?.value())?),
        }
    }

    /// Shows the document of a live row. `last` keeps the record of a run, whose page mostly has the next one too.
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

    /// The record behind another, or the first. A tail makes those that its run would have, but with its own ids.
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

    /// Memory beside the pages, bytes.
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
    }
}
