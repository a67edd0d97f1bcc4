//! The queue of changes that are not fully indexed yet.
//!
//! Changes are applied in their order, in steps of bounded cost. A row of usual size is done before
//! `apply` returns. The rest of a large row stays here, and every reader first drains the backlog
//! in its own turns. So the index answers for everything that was applied, and no row makes a turn
//! long (P2).

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::rc::Rc;

use super::corpus::Corpus;
use super::document::{Document, Encoder};
use super::postings::Posting;
use super::tail::Tail;
use crate::index::step::{Step, Stop};
use crate::pace::Budget;
use nodedb_bridge::op::text::analyze::{Analyzer, Positions, Tokenizer};
use nodedb_bridge::op::text::words::Kind;

/// Units for a token: reading it, finding it in the dictionary.
const TOKEN_UNITS: u32 = 1;
/// Units for a token that the dictionary does not have: stemming it and adding it.
const NEW_TOKEN_UNITS: u32 = 40;
/// Bytes of text skipped for a unit.
const BYTES_PER_UNIT: usize = 64;
/// Units for adding or removing a row of a token.
const LINK_UNITS: u32 = 1;
const UNLINK_UNITS: u32 = 3;
/// Units for taking a token that no document holds any more out of the dictionary.
const DROP_TOKEN_UNITS: u32 = 25;
/// Occurrences encoded for a unit.
const POSITIONS_PER_UNIT: usize = 8;
/// Occurrences sorted at once, and what that costs.
const CHUNK: usize = 4096;
const CHUNK_UNITS: u32 = 1000;
/// Occurrences that a new chunk has room for.
const CHUNK_MIN: usize = 256;

#[derive(Default)]
pub(super) struct Backlog {
    tasks: VecDeque<Task>,
    /// Bytes of texts in `tasks`.
    bytes: usize,
}

enum Task {
    Remove(u32),
    PutNull(u32),
    Unlink(Unlinking),
    Read(Reading),
    Link(Linking),
}

/// A row change that is queued for the full-text index and has not been processed yet.
pub(super) enum Change {
    Remove(u32),
    PutNull(u32),
    Put(u32, Columns),
}

/// A document of the tail that is being taken out of the rows of its tokens.
struct Unlinking {
    surrogate: u32,
    document: Box<[u8]>,
    at: usize,
}

/// The texts of a row's indexed columns, one for each column. NULL is represented by an empty text.
pub(super) type Columns = Rc<[Box<str>]>;

/// A text that is being read.
struct Reading {
    surrogate: u32,
    columns: Columns,
    column: usize,
    tokenizer: Tokenizer,
    positions: Positions,
    occurrences: Occurrences,
    bytes: usize,
}

/// A document that is being encoded and added to the rows of its tokens.
struct Linking {
    surrogate: u32,
    columns: Columns,
    occurrences: Occurrences,
    encoder: Encoder,
    /// The token whose occurrences are being encoded, and its posting so far.
    id: u32,
    posting: Posting,
    bytes: usize,
}

/// Occurrences of tokens as id and position in one number, in sorted chunks.
#[derive(Default)]
struct Occurrences {
    chunks: Vec<Vec<u64>>,
    /// The first occurrence that is left of each chunk, with the chunk and its place there.
    heads: BinaryHeap<Reverse<(u64, usize, usize)>>,
}

impl Occurrences {
    /// Gives the units of sorting a chunk that was filled.
    fn push(&mut self, id: u32, position: u32) -> u32 {
        let occurrence = u64::from(id) << 32 | u64::from(position);
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK => {
                chunk.push(occurrence);
                if chunk.len() == CHUNK {
                    chunk.sort_unstable();
                    return CHUNK_UNITS;
                }
            }
            _ => {
                let mut chunk = Vec::with_capacity(CHUNK_MIN);
                chunk.push(occurrence);
                self.chunks.push(chunk);
            }
        }
        0
    }

    /// Sorts what the last chunk holds.
    fn finish(&mut self) -> u32 {
        let units = match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK => {
                chunk.sort_unstable();
                (chunk.len() * CHUNK_UNITS as usize / CHUNK) as u32
            }
            _ => 0,
        };
        let chunks = self.chunks.iter().enumerate();
        self.heads = chunks
            .map(|(at, chunk)| Reverse((chunk[0], at, 0)))
            .collect();
        units
    }

    /// The smallest that is left.
    fn next(&mut self) -> Option<(u32, u32)> {
        let mut head = self.heads.peek_mut()?;
        let Reverse((occurrence, chunk, at)) = *head;
        match self.chunks[chunk].get(at + 1) {
            Some(next) => *head = Reverse((*next, chunk, at + 1)),
            None => {
                PeekMut::pop(head);
            }
        }
        Some(((occurrence >> 32) as u32, occurrence as u32))
    }
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The bytes of memory that the queued changes use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.tasks.len() * size_of::<Task>()
    }

    pub(super) fn remove(&mut self, surrogate: u32) {
        self.tasks.push_back(Task::Remove(surrogate));
    }

    pub(super) fn put_null(&mut self, surrogate: u32) {
        self.tasks.push_back(Task::PutNull(surrogate));
    }

    pub(super) fn put(&mut self, surrogate: u32, columns: Columns) {
        let reading = Reading::new(surrogate, columns);
        self.bytes += reading.bytes;
        self.tasks.push_back(Task::Read(reading));
    }

    /// Discards the progress of the row change that is being indexed, so that it starts again from the beginning. The tail
    /// (the writable part of the full-text index) must be sealed, because it may hold postings of the half-indexed row.
    pub(super) fn restart(&mut self) {
        let again = match self.tasks.pop_front() {
            None | Some(Task::Unlink(_)) => return,
            Some(
                Task::Read(Reading {
                    surrogate, columns, ..
                })
                | Task::Link(Linking {
                    surrogate, columns, ..
                }),
            ) => Task::Read(Reading::new(surrogate, columns)),
            Some(task @ (Task::Remove(_) | Task::PutNull(_))) => task,
        };
        self.tasks.push_front(again);
    }

    /// Returns the queued changes in order. No change may be partly applied.
    pub(super) fn changes(&self) -> Vec<Change> {
        let change = |task: &Task| match task {
            Task::Remove(row) => Change::Remove(*row),
            Task::PutNull(row) => Change::PutNull(*row),
            Task::Read(reading) => Change::Put(reading.surrogate, reading.columns.clone()),
            Task::Unlink(_) | Task::Link(_) => unreachable!("nothing is under way"),
        };
        self.tasks.iter().map(change).collect()
    }

    /// Appends a change to the queue.
    pub(super) fn change(&mut self, change: Change) {
        match change {
            Change::Remove(row) => self.remove(row),
            Change::PutNull(row) => self.put_null(row),
            Change::Put(row, columns) => self.put(row, columns),
        }
    }

    /// Applies all queued changes, in steps.
    pub(super) fn advance(
        &mut self,
        corpus: &mut Corpus,
        analyzer: &Analyzer,
        budget: &Budget,
    ) -> Step<()> {
        while let Some(task) = self.tasks.pop_front() {
            if let Some(rest) = self.step(task, corpus, analyzer, budget)? {
                self.tasks.push_front(rest);
            }
            if budget.is_spent() && !self.tasks.is_empty() {
                return Err(Stop::Spent);
            }
        }
        Ok(())
    }

    /// Gives what is left of the task.
    fn step(
        &mut self,
        task: Task,
        corpus: &mut Corpus,
        analyzer: &Analyzer,
        budget: &Budget,
    ) -> Step<Option<Task>> {
        Ok(match task {
            Task::Remove(surrogate) => {
                budget.spend(UNLINK_UNITS);
                let removed = corpus
                    .remove(surrogate)
                    .inspect_err(|_| self.tasks.push_front(task))?;
                removed.map(|document| {
                    Task::Unlink(Unlinking {
                        surrogate,
                        document,
                        at: 0,
                    })
                })
            }
            Task::PutNull(surrogate) => {
                budget.spend(LINK_UNITS);
                corpus.put_null(surrogate);
                None
            }
            Task::Unlink(unlinking) => unlinking.step(corpus, analyzer, budget),
            Task::Read(reading) => Some(reading.step(corpus, analyzer, budget)),
            Task::Link(linking) => {
                let bytes = linking.bytes;
                let rest = linking.step(corpus, analyzer, budget);
                if rest.is_none() {
                    self.bytes -= bytes;
                }
                rest
            }
        })
    }
}

impl Unlinking {
    fn step(mut self, corpus: &mut Corpus, analyzer: &Analyzer, budget: &Budget) -> Option<Task> {
        let document = Document::new(&self.document);
        let mut tail = corpus.tail();
        while self.at < document.tokens() {
            let dropped = tail.unlink(document.id(self.at), self.surrogate, analyzer);
            self.at += 1;
            if !budget.spend(UNLINK_UNITS + if dropped { DROP_TOKEN_UNITS } else { 0 }) {
                return Some(Task::Unlink(self));
            }
        }
        None
    }
}

impl Reading {
    fn new(surrogate: u32, columns: Columns) -> Reading {
        Reading {
            surrogate,
            bytes: columns.iter().map(|text| text.len()).sum(),
            positions: Positions::new(columns.len() as u32),
            columns,
            column: 0,
            tokenizer: Tokenizer::default(),
            occurrences: Occurrences::default(),
        }
    }

    fn step(mut self, corpus: &mut Corpus, analyzer: &Analyzer, budget: &Budget) -> Task {
        let mut tail = corpus.tail();
        while let Some(text) = self.columns.get(self.column) {
            let before = self.tokenizer.at();
            let mut units = TOKEN_UNITS;
            match self.tokenizer.next(text, analyzer) {
                Some(token) if token.kind == Kind::Stop => {}
                Some(token) => {
                    let (id, new) = tail.intern(token.text, analyzer);
                    if new {
                        units += NEW_TOKEN_UNITS;
                    }
                    let position = self.positions.place(token.position);
                    units += self.occurrences.push(id, position);
                }
                None => {
                    self.positions.next_column();
                    self.column += 1;
                    self.tokenizer.restart();
                }
            }
            units += (self.tokenizer.at().saturating_sub(before) / BYTES_PER_UNIT) as u32;
            if !budget.spend(units) {
                return Task::Read(self);
            }
        }
        budget.spend(self.occurrences.finish());
        Task::Link(Linking {
            surrogate: self.surrogate,
            columns: self.columns,
            encoder: Encoder::with_capacity(self.occurrences.chunks.first().map_or(0, Vec::len)),
            id: 0,
            posting: Posting {
                row: self.surrogate,
                frequency: 0,
                length: self.occurrences.chunks.iter().map(Vec::len).sum::<usize>() as u32,
            },
            occurrences: self.occurrences,
            bytes: self.bytes,
        })
    }
}

impl Linking {
    /// Adds the posting of the token that was encoded last, if there is one.
    fn link(&mut self, tail: &mut Tail) {
        if self.posting.frequency > 0 {
            tail.link(self.id, self.posting);
            self.posting.frequency = 0;
        }
    }

    fn step(mut self, corpus: &mut Corpus, analyzer: &Analyzer, budget: &Budget) -> Option<Task> {
        let mut tail = corpus.tail();
        let mut encoded = 0;
        while let Some((id, position)) = self.occurrences.next() {
            encoded += 1;
            let mut units = u32::from(encoded % POSITIONS_PER_UNIT == 0);
            if self.encoder.push(id, position) {
                self.link(&mut tail);
                self.id = id;
                units += LINK_UNITS;
            }
            self.posting.frequency += analyzer.weight(position);
            if units > 0 && !budget.spend(units) {
                return Some(Task::Link(self));
            }
        }
        self.link(&mut tail);
        drop(tail);
        let mut document = Vec::new();
        self.encoder.finish(&mut document);
        corpus.put(self.surrogate, document.into_boxed_slice());
        None
    }
}
