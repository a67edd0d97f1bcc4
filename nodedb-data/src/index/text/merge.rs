//! Merges several parts into one run, in steps.
//!
//! The tables are merged one after the other, each in key order, so only one page of each input is
//! needed at a time. The tokens come first and get new ids. Entries of deleted rows are dropped. A
//! row that is deleted during the merge is not among the run's live rows.

use std::rc::Rc;

use nodedb_types::Result;

use super::document::{Document, Encoder};
use super::part::{Body, Part};
use super::postings::{self, List, Posting};
use super::run::{self, Kind, Run};
use super::table::Record;
use crate::index::codec::write_block;
use crate::index::pages::Pages;
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// Units for a record of an input.
const RECORD_UNITS: u32 = 4;
/// Bytes of a document that cost another.
const DOCUMENT_BYTES_PER_UNIT: usize = 32;

pub(super) struct Merge {
    inputs: Vec<Input>,
    run: Run,
    /// The table under way; none when the run is complete.
    kind: Option<Kind>,
    page_bytes: usize,
    encoder: Encoder,
    postings: Vec<Posting>,
    value: Vec<u8>,
}

struct Input {
    part: Rc<Part>,
    /// One above the id in the run, by the id in the part; 0 for a token that is left out. Fresh memory has the
    /// zeros, so they cost nothing before they are used.
    ids: Vec<u32>,
    /// The record that it has come to.
    head: Option<Record>,
    /// The record behind that one is to be read.
    is_taken: bool,
}

impl Input {
    fn new_id(&self, id: u32) -> Option<u32> {
        self.ids[id as usize].checked_sub(1)
    }
}

impl Merge {
    pub(super) fn new(parts: Vec<Rc<Part>>, page_bytes: usize, pages: &Pages) -> Merge {
        let input = |part: Rc<Part>| Input {
            ids: vec![0; part.ids() as usize],
            part,
            head: None,
            is_taken: true,
        };
        Merge {
            inputs: parts.into_iter().map(input).collect(),
            run: Run::new(pages),
            kind: Some(Kind::Tokens),
            page_bytes,
            encoder: Encoder::default(),
            postings: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Continues to merge parts of the full-text index until the new sorted run is complete.
    pub(super) fn advance(&mut self, budget: &Budget) -> Step<()> {
        while let Some(kind) = self.kind {
            for input in self.inputs.iter_mut().filter(|input| input.is_taken) {
                input.head = input.part.after(kind, input.head.as_ref())?;
                input.is_taken = false;
            }
            let heads = self.inputs.iter().filter_map(|input| input.head.as_ref());
            if let Some(least) = heads.min_by_key(|head| head.key()).cloned() {
                pay(budget, self.take(kind, least.key())?)?;
                continue;
            }
            self.run.table_mut(kind).end_page();
            self.inputs
                .iter_mut()
                .for_each(|input| input.is_taken = true);
            self.kind = match kind {
                Kind::Tokens => Some(Kind::Stems),
                Kind::Stems => Some(Kind::Documents),
                Kind::Documents => Some(Kind::Postings),
                Kind::Postings => None,
            };
        }
        Ok(())
    }

    /// Makes one record of those with a key. Returns the units that it took.
    fn take(&mut self, kind: Kind, key: &[u8]) -> Result<u32> {
        let mut units = 0;
        for input in &mut self.inputs {
            input.is_taken = input.head.as_ref().is_some_and(|head| head.key() == key);
            units += RECORD_UNITS * u32::from(input.is_taken);
        }
        self.value.clear();
        units += match kind {
            Kind::Tokens => self.take_token()?,
            Kind::Stems => self.take_stem(),
            Kind::Documents => self.take_document(run::row_of(key)),
            Kind::Postings => self.take_postings(postings::split_key(key).1)?,
        };
        if !self.value.is_empty() {
            self.run
                .table_mut(kind)
                .push(key, &self.value, self.page_bytes);
        }
        Ok(units)
    }

    fn take_token(&mut self) -> Result<u32> {
        let mut rows = RowSet::new();
        for (input, head) in taken(&self.inputs) {
            run::add_rows(head.value(), &input.part.live.borrow(), &mut rows)?;
        }
        for (block, ids) in rows.blocks() {
            write_block(block, ids, &mut self.value);
        }
        for input in self
            .inputs
            .iter_mut()
            .filter(|input| input.is_taken && !rows.is_empty())
        {
            if let Some(head) = &input.head {
                input.ids[head.number as usize] = self.run.table(Kind::Tokens).len() + 1;
            }
        }
        Ok(2 * run::rows_units(&self.value))
    }

    fn take_stem(&mut self) -> u32 {
        let mut ids = Vec::new();
        for (input, head) in taken(&self.inputs) {
            ids.extend(run::ids_of(head.value()).filter_map(|id| input.new_id(id)));
        }
        ids.sort_unstable();
        ids.dedup();
        self.value
            .extend(ids.iter().flat_map(|id| id.to_le_bytes()));
        1
    }

    fn take_document(&mut self, row: u32) -> u32 {
        let live = taken(&self.inputs).find(|(input, _)| input.part.live.borrow().contains(row));
        if let Some((input, head)) = live {
            let document = Document::new(head.value());
            let renamed = |at| {
                (
                    input
                        .new_id(document.id(at))
                        .expect("a live document's tokens have rows"),
                    at,
                )
            };
            let mut tokens: Vec<(u32, usize)> = (0..document.tokens()).map(renamed).collect();
            tokens.sort_unstable();
            for (id, at) in tokens {
                self.encoder.push_encoded(id, document.position_bytes(at));
            }
            self.encoder.finish(&mut self.value);
        }
        (self.value.len() / DOCUMENT_BYTES_PER_UNIT) as u32
    }

    fn take_postings(&mut self, first_row: u32) -> Result<u32> {
        self.postings.clear();
        let mut read = 0;
        for (input, head) in taken(&self.inputs) {
            let (list, live) = (List::new(head.value())?, input.part.live.borrow());
            read += list.len();
            self.postings.extend(list.live(first_row, &live));
        }
        postings::combine(&mut self.postings);
        postings::encode(&self.postings, &mut self.value);
        Ok(2 * postings::units(read))
    }

    /// Ends the merge. Returns the input parts and the merged part that replaces them.
    pub(super) fn finish(self, id: u64) -> (Vec<Rc<Part>>, Rc<Part>) {
        let inputs: Vec<_> = self.inputs.into_iter().map(|input| input.part).collect();
        let mut live = RowSet::new();
        inputs
            .iter()
            .for_each(|part| live.union(&part.live.borrow()));
        (inputs, Part::new(id, Body::Run(Box::new(self.run)), live))
    }

    /// The memory in bytes that the merge uses, not counting its pages in the buffer pool.
    pub(super) fn bytes(&self) -> usize {
        self.run.bytes()
            + self
                .inputs
                .iter()
                .map(|input| 4 * input.ids.len())
                .sum::<usize>()
    }
}

/// The inputs whose records are being merged.
fn taken(inputs: &[Input]) -> impl Iterator<Item = (&Input, &Record)> {
    inputs
        .iter()
        .filter(|input| input.is_taken)
        .filter_map(|input| Some((input, input.head.as_ref()?)))
}
