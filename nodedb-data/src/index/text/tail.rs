//! The tail: the newest documents, in memory and changed in place.
//!
//! A dictionary gives each token an id, its postings and the other tokens of its stem. Each document is
//! also kept whole. The id of a token without documents is reused, so an id that a reader keeps
//! across turns can be wrong only for rows that changed since.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use super::postings::Posting;
use super::rows::Rows;
use nodedb_bridge::op::text::analyze::Analyzer;

use super::sorted::{Head, SortKey, Sorted};
use super::stems::Stems;
use super::table::Record;
use crate::chunks::{Chunks, SplitMap};

/// Heap bytes of a token beside its text and rows: its places in the dictionary and among the stems.
const TOKEN_BYTES: usize = 240;
/// Heap bytes of a document beside its own.
const DOCUMENT_BYTES: usize = 40;

#[derive(Default)]
pub(super) struct Tail {
    /// A token's id by its text.
    lookup: SplitMap<Rc<str>, u32>,
    sorted: BTreeMap<Sorted<Rc<str>>, u32>,
    tokens: Chunks<Token>,
    /// Ids to give again.
    free: Vec<u32>,
    pub(super) stems: Stems,
    pub(super) documents: BTreeMap<u32, Box<[u8]>>,
    /// Heap bytes of `documents`.
    document_bytes: usize,
    /// Bytes of the tokens' texts.
    text_bytes: usize,
    /// The last records of postings that were made for queries. They are dropped when a posting changes.
    pub(super) records: RefCell<VecDeque<Record>>,
}

#[derive(Clone, Default)]
struct Token {
    text: Rc<str>,
    rows: Rows,
}

/// For look-ups in the sorted map.
fn place<'a>(head: &'a Head<'_>) -> &'a dyn SortKey {
    head
}

impl Tail {
    /// Returns the id of a token, and adds the token if it is new. The flag is true if it was added.
    pub(super) fn intern(&mut self, token: &str, analyzer: &Analyzer) -> (u32, bool) {
        if let Some(id) = self.lookup.get(token) {
            return (*id, false);
        }
        let text: Rc<str> = token.into();
        let entry = Token {
            text: text.clone(),
            rows: Rows::default(),
        };
        let id = match self.free.pop() {
            Some(id) => {
                self.tokens[id as usize] = entry;
                id
            }
            None => {
                self.tokens.push(entry);
                (self.tokens.len() - 1) as u32
            }
        };
        self.text_bytes += text.len();
        self.lookup.insert(text.clone(), id);
        self.sorted.insert(Sorted::new(text), id);
        let stem = analyzer.stem(token);
        self.stems.push(&stem, id);
        (id, true)
    }

    /// Restores the next token from an index snapshot and gives it the next token id. An empty `token` marks that id as
    /// unused. Returns false if the token is a duplicate.
    pub(super) fn restore_token(&mut self, token: &str, analyzer: &Analyzer) -> bool {
        if !token.is_empty() {
            return self.intern(token, analyzer).1;
        }
        self.tokens.push(Token::default());
        true
    }

    /// Adds a posting to the token `id`, which records that a row's document contains the token.
    pub(super) fn link(&mut self, id: u32, posting: Posting) {
        self.records.get_mut().clear();
        self.tokens[id as usize].rows.insert(posting);
    }

    /// Removes a row's posting from the token `id`. If no rows are left, drops the token and returns true.
    pub(super) fn unlink(&mut self, id: u32, surrogate: u32, analyzer: &Analyzer) -> bool {
        self.records.get_mut().clear();
        let token = &mut self.tokens[id as usize];
        token.rows.remove(surrogate);
        if !token.rows.is_empty() {
            return false;
        }
        let text = std::mem::take(token).text;
        self.lookup.remove(&text);
        self.sorted.remove(place(&Head::new(&text)));
        self.text_bytes -= text.len();
        self.free.push(id);
        let stem = analyzer.stem(&text);
        self.stems.remove(&stem, id);
        true
    }

    pub(super) fn put(&mut self, surrogate: u32, document: Box<[u8]>) {
        self.document_bytes += document.len();
        self.documents.insert(surrogate, document);
    }

    pub(super) fn take(&mut self, surrogate: u32) -> Option<Box<[u8]>> {
        let document = self.documents.remove(&surrogate)?;
        self.document_bytes -= document.len();
        Some(document)
    }

    /// An exclusive upper bound of the token ids in the tail (the in-memory part of the full-text index).
    pub(super) fn ids(&self) -> u32 {
        self.tokens.len() as u32
    }

    /// The number of distinct tokens in the tail (the in-memory part of the full-text index).
    pub(super) fn tokens(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn text(&self, id: u32) -> &str {
        &self.tokens[id as usize].text
    }

    pub(super) fn rows(&self, id: u32) -> &Rows {
        &self.tokens[id as usize].rows
    }

    /// Returns the first token that satisfies the lower bound `from`, together with its id. Tokens are ordered by their
    /// text.
    pub(super) fn next_token(&self, from: Bound<&str>) -> Option<(&str, u32)> {
        let from = from.map(Head::new);
        let from = from.as_ref().map(place);
        let mut range = self
            .sorted
            .range::<dyn SortKey, _>((from, Bound::Unbounded));
        range.next().map(|(text, id)| (text.text(), *id))
    }

    pub(super) fn document(&self, surrogate: u32) -> Option<&[u8]> {
        self.documents.get(&surrogate).map(|bytes| &**bytes)
    }

    /// Returns the first row id above `after` that has a document in the tail (the in-memory part of the full-text index).
    pub(super) fn next_document(&self, after: Option<u32>) -> Option<u32> {
        let from = match after {
            Some(after) => Bound::Excluded(after),
            None => Bound::Unbounded,
        };
        let mut rows = self.documents.range((from, Bound::Unbounded));
        rows.next().map(|(row, _)| *row)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.documents.is_empty() && self.tokens() == 0
    }

    /// The approximate heap memory in bytes of the tail (the in-memory part of the full-text index). Its postings take
    /// about twice as much memory as its documents.
    pub(super) fn bytes(&self) -> usize {
        let records: usize = self
            .records
            .borrow()
            .iter()
            .map(|own| own.value().len())
            .sum();
        records
            + self.tokens() * TOKEN_BYTES
            + 2 * self.text_bytes
            + self.documents.len() * DOCUMENT_BYTES
            + self.document_bytes * 3
    }

    /// Frees some of the contents of the full-text index's in-memory tail. Calling it repeatedly spreads the cost over many
    /// turns. Returns the number of items freed, or 0 if nothing is left.
    pub(super) fn dismantle(&mut self, max: usize) -> usize {
        // The texts stay in the other maps, so this frees little.
        if self.lookup.drop_some() {
            return max;
        }
        let mut dropped = 0;
        for _ in 0..max {
            let document = self.documents.pop_first().is_some();
            let stem = self.stems.drop_one();
            let token = self.sorted.pop_first().is_some();
            let entry = self.tokens.pop().is_some();
            dropped +=
                usize::from(document) + usize::from(stem) + usize::from(token) + usize::from(entry);
        }
        dropped
    }
}
