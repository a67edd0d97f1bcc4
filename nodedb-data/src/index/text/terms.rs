//! The terms of a query against the parts of an index: token ids, rows, frequencies, positions.
//!
//! The rows of each term are gathered into one set before they are used, a token at a time. If few rows are wanted, only
//! those are gathered.

use std::cell::RefCell;
use std::ops::{Bound, Range};
use std::rc::Rc;

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::Term;

use super::corpus::Corpus;
use super::document::Document;
use super::part::{Body, Part, part_of};
use super::postings::{self, List};
use super::run::{Kind, Run};
use super::table::Record;
use super::tail::Tail;
use crate::index::step::{Step, pay};
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::{BlockSet, RowSet};

/// Units for finding a term in a part.
const FIND_UNITS: u32 = 3;
/// Up to this many ids are looked for one by one in a document.
const FIND_MAX: usize = 8;

/// Tokens of one term in one part.
enum Ids {
    /// Ascending.
    List(Vec<u32>),
    Range(Range<u32>),
}

impl Ids {
    fn len(&self) -> usize {
        match self {
            Ids::List(ids) => ids.len(),
            Ids::Range(ids) => ids.len(),
        }
    }

    fn get(&self, at: usize) -> u32 {
        match self {
            Ids::List(ids) => ids[at],
            Ids::Range(ids) => ids.start + at as u32,
        }
    }
}

/// The terms of one full-text query, with the tokens and rows that they match in the index.
#[derive(Default)]
pub(super) struct Terms {
    list: Vec<Term>,
    /// The parts of the index when the terms were first needed.
    parts: Vec<Rc<Part>>,
    /// By part and then by term, as far as they are found.
    ids: Vec<Ids>,
    /// Tokens of the last of them whose rows are gathered.
    gathered: usize,
    /// Of a fuzzy word, or of a prefix in a tail: the ids so far, and the text to go on from.
    partial: Vec<u32>,
    after: Option<Box<str>>,
    /// By term.
    rows: Vec<RowSet>,
    /// If it is set, only these rows are gathered: for each part, those that are live in it.
    among: Option<Vec<RowSet>>,
    /// The part of the last document that was shown, and its record.
    last: RefCell<(usize, Option<Record>)>,
}

impl Terms {
    pub(super) fn new(list: &[Term]) -> Terms {
        Terms {
            list: list.to_vec(),
            rows: vec![RowSet::new(); list.len()],
            ..Terms::default()
        }
    }

    /// Like [`Terms::new`], for terms that are right only for some rows of one block.
    pub(super) fn among(list: &[Term], corpus: &Corpus, block: u16, wanted: &BlockSet) -> Terms {
        let (mut parts, mut among) = (Vec::new(), Vec::new());
        for part in corpus.parts() {
            let (mut live, mut rows) = (wanted.clone(), RowSet::new());
            live.intersect(part.live.borrow().block(block).unwrap_or(&BlockSet::new()));
            if !live.is_empty() {
                rows.add_block(block, live);
                parts.push(part.clone());
                among.push(rows);
            }
        }
        Terms {
            parts,
            among: Some(among),
            ..Terms::new(list)
        }
    }

    /// Whether [`Terms::gather`] has been called.
    pub(super) fn is_begun(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Finds the tokens and the rows of all terms. It must finish before the other methods are called.
    pub(super) fn gather(&mut self, corpus: &Corpus, budget: &Budget) -> Step<()> {
        if self.parts.is_empty() && self.among.is_none() {
            self.parts = corpus.parts().to_vec();
        }
        let terms = self.list.len();
        loop {
            while let Some(ids) = self.ids.last().filter(|ids| self.gathered < ids.len()) {
                let at = self.ids.len() - 1;
                let (part, id, to) = (
                    &self.parts[at / terms],
                    ids.get(self.gathered),
                    &mut self.rows[at % terms],
                );
                let units = match &self.among {
                    Some(among) => part.add_rows_among(id, &among[at / terms], to)?,
                    None => part.add_rows(id, to)?,
                };
                self.gathered += 1;
                pay(budget, units)?;
            }
            let at = self.ids.len();
            if at == self.parts.len() * terms {
                return Ok(());
            }
            let part = &self.parts[at / terms];
            self.ids.push(match (&self.list[at % terms], &part.body) {
                (Term::Stem(stem), _) => Ids::List(part.of_stem(stem)?),
                (Term::Fuzzy(fuzzy), _) => {
                    let mut next = String::from(self.after.as_deref().unwrap_or_default());
                    while let Some(token) = part.token_from(&next)? {
                        if fuzzy.step(&String::from_utf8_lossy(token.key()), &mut next) {
                            self.partial.push(token.number);
                        }
                        self.after = Some(next.as_str().into());
                        pay(budget, 2 * FIND_UNITS + token.key().len() as u32 / 8)?;
                    }
                    self.partial.extend(part.of_stem(&fuzzy.stem)?);
                    self.after = None;
                    self.partial.sort_unstable();
                    self.partial.dedup();
                    Ids::List(std::mem::take(&mut self.partial))
                }
                (Term::Prefix(prefix), Body::Run(run)) => Ids::Range(prefix_in_run(run, prefix)?),
                (Term::Prefix(prefix), Body::Tail(tail)) => {
                    let after = self.after.clone();
                    for (text, id) in prefix_in_tail(&tail.borrow(), prefix, after.as_deref()) {
                        self.partial.push(id);
                        pay(budget, FIND_UNITS).inspect_err(|_| self.after = Some(text.into()))?;
                    }
                    self.after = None;
                    self.partial.sort_unstable();
                    Ids::List(std::mem::take(&mut self.partial))
                }
            });
            self.gathered = 0;
            pay(budget, FIND_UNITS)?;
        }
    }

    /// Returns the rows that contain the query term with index `term`.
    pub(super) fn rows(&self, term: usize) -> &RowSet {
        &self.rows[term]
    }

    /// Returns the rows in a block that contain a term, and the cost in work units.
    pub(super) fn block(&self, term: usize, block: u16) -> (BlockSet, u32) {
        (
            self.rows[term].block(block).cloned().unwrap_or_default(),
            BLOCK_OPERATION,
        )
    }

    /// Looks up a row's document and passes it to `see`, together with the position of the index part that holds it.
    /// Returns `None` if the row has no document.
    pub(super) fn document<T>(
        &self,
        row: u32,
        see: impl FnOnce(usize, &Document<'_>) -> T,
    ) -> Step<Option<T>> {
        let (at, record) = &mut *self.last.borrow_mut();
        if !self.parts[*at].live.borrow().contains(row) {
            let Some(part) = part_of(&self.parts, row) else {
                return Ok(None);
            };
            (*at, *record) = (part, None);
        }
        self.parts[*at]
            .document(row, record, |document| see(*at, document))
            .map(Some)
    }

    /// Returns how often a term occurs in a document of the given part, weighted by the boosts of the columns.
    pub(super) fn frequency(
        &self,
        term: usize,
        part: usize,
        document: &Document<'_>,
        analyzer: &Analyzer,
    ) -> u32 {
        let mut frequency = 0;
        self.each(term, part, document, |at| {
            frequency += document.weighted_frequency(at, analyzer);
        });
        frequency
    }

    /// Returns the positions of a term in a document of the given part, in ascending order.
    pub(super) fn positions(&self, term: usize, part: usize, document: &Document<'_>) -> Vec<u32> {
        let (mut positions, mut tokens) = (Vec::new(), 0);
        self.each(term, part, document, |at| {
            document.positions(at, &mut positions);
            tokens += 1;
        });
        if tokens > 1 {
            positions.sort_unstable();
        }
        positions
    }

    /// Calls `found` for the document's tokens that a term selects.
    fn each(
        &self,
        term: usize,
        part: usize,
        document: &Document<'_>,
        mut found: impl FnMut(usize),
    ) {
        match &self.ids[part * self.list.len() + term] {
            Ids::Range(ids) => {
                let from = document.lower_bound(ids.start);
                let tokens = from..document.tokens();
                tokens
                    .take_while(|at| document.id(*at) < ids.end)
                    .for_each(found);
            }
            Ids::List(ids) if ids.len() <= FIND_MAX => {
                for id in ids {
                    if let Some(at) = document.find(*id) {
                        found(at);
                    }
                }
            }
            Ids::List(ids) => {
                for at in 0..document.tokens() {
                    if ids.binary_search(&document.id(at)).is_ok() {
                        found(at);
                    }
                }
            }
        }
    }
}

/// The tokens that begin with `prefix` and lie behind `after`.
fn prefix_in_tail<'a>(
    tail: &'a Tail,
    prefix: &str,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a str, u32)> {
    let first = tail.next_token(after.map_or(Bound::Included(prefix), Bound::Excluded));
    let tokens = std::iter::successors(first, |(text, _)| tail.next_token(Bound::Excluded(text)));
    tokens.take_while(move |(text, _)| text.starts_with(prefix))
}

fn prefix_in_run(run: &Run, prefix: &str) -> Step<Range<u32>> {
    let (tokens, prefix) = (run.table(Kind::Tokens), prefix.as_bytes());
    // No byte of UTF-8 is as large.
    Ok(tokens.rank(prefix)?..tokens.rank(&[prefix, &[u8::MAX]].concat())?)
}

/// Tokens of a prefix looked at for an estimate.
const SAMPLE: usize = 16;
/// A term whose pages are not in memory is taken to be in one of so many documents.
const UNKNOWN_SHARE: u64 = 100;

/// Estimates the number of rows that contain a term. A row is counted once for each matching token. For a prefix only the
/// first tokens are counted, and for a fuzzy word only its stem.
pub(super) fn estimate_rows(term: &Term, corpus: &Corpus) -> u64 {
    let key = match term {
        Term::Stem(stem) => Some(postings::key_prefix(stem)),
        Term::Prefix(_) | Term::Fuzzy(_) => None,
    };
    let rows = |part: &Rc<Part>| {
        // Postings take fewer look-ups, but only rankings bring them into memory.
        let counted = key.as_ref().filter(|_| part.is_run());
        let counted = counted.and_then(|key| count_postings(key, part).ok());
        let counted = counted.or_else(|| rows_in(term, part).ok());
        counted.unwrap_or(1 + part.documents() / UNKNOWN_SHARE)
    };
    corpus.parts_with_documents().map(rows).sum()
}

fn count_postings(key: &[u8], part: &Part) -> Step<u64> {
    let (mut rows, mut last) = (0, None);
    while let Some(record) = part.postings(key, last.as_ref())? {
        rows += List::new(record.value())?.len() as u64;
        last = Some(record);
    }
    Ok(rows)
}

fn rows_in(term: &Term, part: &Part) -> Step<u64> {
    let ids = match (term, &part.body) {
        (Term::Stem(stem), _) => part.of_stem(stem)?,
        (Term::Fuzzy(fuzzy), _) => part.of_stem(&fuzzy.stem)?,
        (Term::Prefix(prefix), Body::Run(run)) => {
            prefix_in_run(run, prefix)?.take(SAMPLE).collect()
        }
        (Term::Prefix(prefix), Body::Tail(tail)) => prefix_in_tail(&tail.borrow(), prefix, None)
            .take(SAMPLE)
            .map(|(_, id)| id)
            .collect(),
    };
    let rows = ids
        .iter()
        .map(|id| part.count_rows(*id))
        .sum::<Step<u64>>()?;
    Ok(if ids.len() == SAMPLE { 2 * rows } else { rows })
}
