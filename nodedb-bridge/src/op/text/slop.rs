//! Finds the words of a phrase with slop among their positions in a document.
//!
//! A word's displacement is its position less its offset in the phrase. The words match if they are
//! in one column and their displacements differ by at most the slop. So a word between two others
//! costs 1, and swapping two neighbours costs 2. A term that the phrase repeats needs as many
//! occurrences.
//!
//! The search raises the least displacement until all words fit. It passes each position once, and
//! can stop after any step.

use super::compiled::Phrase;

/// A position's column stands above this bit, so no slop reaches from one column into another.
const COLUMN_SHIFT: u32 = 40;

struct Word {
    offset: i64,
    /// Ascending.
    places: Vec<i64>,
    /// The first of them that may still be part of a match.
    at: usize,
    /// The nearest word before this one with the same term.
    repeats: Option<usize>,
}

pub struct SlopSearch {
    words: Vec<Word>,
    slop: i64,
    columns: u32,
    /// No match has a displacement below this.
    least: i64,
}

impl SlopSearch {
    pub fn new(phrase: &Phrase, columns: u32) -> SlopSearch {
        SlopSearch {
            words: Vec::with_capacity(phrase.words.len()),
            slop: i64::from(phrase.slop),
            columns,
            least: i64::MIN / 2,
        }
    }

    /// Adds the next word of `phrase` to this proximity search. Call it once per word, in phrase order. `positions` are the
    /// word's occurrences in the document, in ascending order.
    pub fn push(&mut self, phrase: &Phrase, mut positions: Vec<u32>) {
        let (before, rest) = phrase.words.split_at(self.words.len());
        let ((offset, term), columns) = (rest[0], self.columns);
        phrase.keep_starts(&mut positions);
        let place = |at: u32| i64::from(at % columns) << COLUMN_SHIFT | i64::from(at / columns);
        let mut places: Vec<i64> = positions.into_iter().map(place).collect();
        places.sort_unstable();
        self.words.push(Word {
            offset: i64::from(offset / columns),
            places,
            at: 0,
            repeats: before.iter().rposition(|(_, other)| *other == term),
        });
    }

    /// Runs one pass of a proximity search, such as `"a b"~2`. Returns whether the phrase matches, or `None` if another
    /// pass is needed.
    pub fn step(&mut self) -> Option<bool> {
        for at in 0..self.words.len() {
            let repeated = self.words[at].repeats.map(|other| &self.words[other]);
            let free = repeated.map_or(i64::MIN, |other| other.places[other.at] + 1);
            let word = &mut self.words[at];
            let from = free.max(self.least + word.offset);
            word.at += word.places[word.at..].partition_point(|place| *place < from);
            let Some(place) = word.places.get(word.at) else {
                return Some(false);
            };
            let needed = place - word.offset - self.slop;
            if needed > self.least {
                self.least = needed;
                return None;
            }
        }
        Some(true)
    }

    /// Advances to the next place in the document where a proximity phrase, such as `"a b"~2`, matches. Returns false if
    /// there is none.
    pub fn find(&mut self) -> bool {
        loop {
            nodedb_types::budget::spend(self.words.len());
            if let Some(found) = self.step() {
                return found;
            }
        }
    }

    /// Consumes the phrase match that `find` has found. Calls `see` with the position of each matched word in the document,
    /// and moves on so that the next search finds a later match.
    pub fn take_match(&mut self, mut see: impl FnMut(u32)) {
        let mut least = i64::MAX;
        for word in &self.words {
            let place = word.places[word.at];
            see(place as u32 * self.columns + (place >> COLUMN_SHIFT) as u32);
            least = least.min(place - word.offset);
        }
        self.least = least + 1;
    }
}
