//! A shard's part of the statistics that BM25 needs: documents, tokens, and the documents of each term.
//!
//! The documents of a stem are counted from its postings, and in a run without dead rows that is
//! one number for each record. Other terms, and counts within a set of rows, need the terms' sets.

use std::rc::Rc;

use super::corpus::Corpus;
use super::part::Part;
use super::postings::{self, List};
use super::table::Record;
use super::terms::Terms;
use crate::index::step::{Step, pay};
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::RowSet;

/// The cost of finding one document, in work units.
pub(super) const ROW_UNITS: u32 = 3;

/// The progress of counting a shard's BM25 statistics, kept between turns.
#[derive(Default)]
pub(super) struct Counting {
    /// The document frequency of each term that has been counted so far.
    pub(super) frequencies: Vec<u64>,
    /// Of the present term, up to this block of rows or this record of a part.
    frequency: u64,
    block: u32,
    parts: Option<Vec<Rc<Part>>>,
    part: usize,
    record: Option<Record>,
    /// The number of documents that have been counted so far, when the statistics are restricted to a set of rows.
    pub(super) documents: u64,
    pub(super) tokens: u64,
    row: Option<u32>,
}

impl Counting {
    /// Counts the document frequency of each stem. `keys` has the [key prefixes](postings::key_prefix) of the stems'
    /// postings.
    pub(super) fn add_stems(
        &mut self,
        keys: &[Vec<u8>],
        corpus: &Corpus,
        budget: &Budget,
    ) -> Step<()> {
        let parts = self
            .parts
            .get_or_insert_with(|| corpus.parts_with_documents().cloned().collect());
        while let Some(key) = keys.get(self.frequencies.len()) {
            while let Some(part) = parts.get(self.part) {
                self.record = part.postings(key, self.record.as_ref())?;
                let mut units = part.postings_units(self.record.as_ref());
                if let Some(record) = &self.record {
                    let list = List::new(record.value())?;
                    let mut rows = list.len();
                    if part.may_have_dead_rows() {
                        let (_, first) = postings::split_key(record.key());
                        units += postings::units(rows);
                        rows = list.live(first, &part.live.borrow()).count();
                    }
                    self.frequency += rows as u64;
                } else {
                    self.part += 1;
                }
                pay(budget, units)?;
            }
            self.part = 0;
            self.frequencies.push(std::mem::take(&mut self.frequency));
        }
        Ok(())
    }

    /// Records the document frequency of the query's next term. `term` is the set of rows that contain it. If `of` is
    /// given, only rows that are also in `of` are counted.
    pub(super) fn add_term(
        &mut self,
        term: &RowSet,
        of: Option<&RowSet>,
        budget: &Budget,
    ) -> Step<()> {
        let Some(of) = of else {
            self.frequencies.push(term.len());
            return Ok(());
        };
        while let Some(block) = u16::try_from(self.block)
            .ok()
            .and_then(|b| of.next_block(b))
        {
            if let (Some(term), Some(of)) = (term.block(block), of.block(block)) {
                let mut common = term.clone();
                common.intersect(of);
                self.frequency += common.len() as u64;
            }
            self.block = u32::from(block) + 1;
            pay(budget, 2 * BLOCK_OPERATION)?;
        }
        self.block = 0;
        self.frequencies.push(std::mem::take(&mut self.frequency));
        Ok(())
    }

    /// Adds the documents of the rows in `of` to the BM25 statistics: their number and their total length in tokens.
    pub(super) fn add_documents(
        &mut self,
        terms: &Terms,
        of: &RowSet,
        budget: &Budget,
    ) -> Step<()> {
        while let Some(row) = of.next_after(self.row) {
            if let Some(length) = terms.document(row, |_, document| document.length())? {
                self.documents += 1;
                self.tokens += u64::from(length);
            }
            self.row = Some(row);
            pay(budget, ROW_UNITS)?;
        }
        Ok(())
    }
}
