//! The state of a row as peers exchange it, and its merge.
//!
//! | part | merge |
//! |---|---|
//! | [`Row::life`] | the larger one wins, with its cells |
//! | [`Cell::Value`] | the largest time, writer and value wins |
//! | [`Cell::Counter`] | for each writer the later sum wins, and the sums add up |
//! | [`Row::seen`] | the maximum for each writer |

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{WRITERS_MAX, Writer, sum_max};
use crate::Error;

/// Times and lives from a peer may exceed the clock by this much. The limit grows with the clock, so a write that follows
/// the largest accepted time is accepted too.
const AHEAD_MAX: u64 = 1 << 62;

/// The time of a write in microseconds since 1970, and its writer. The default is that of a value from before sync.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64, pub Writer);

/// The time of a writer's last addition to a counter, and the sum of all its additions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Tally(pub u64, pub i128);

/// A column's value without its stamps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Plain {
    /// In the text format. `None` is NULL.
    Text(Option<String>),
    /// The value of a counter, as a multiple of its smallest unit. `None` is NULL.
    Count(Option<i128>),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Counter {
    /// The part of the value that no writer has added, such as the value from before sync.
    #[serde(rename = "b")]
    pub base: Option<i128>,
    #[serde(rename = "t")]
    pub tallies: BTreeMap<Writer, Tally>,
}

impl Counter {
    pub fn value(&self) -> Option<i128> {
        let sums = self.tallies.values().map(|tally| tally.1);
        self.base.map(|base| sums.fold(base, i128::saturating_add))
    }

    /// Orders the bases of two copies. A copy that was loaded from a dump has the additions of the original in its base.
    /// They must not count twice, so a base with additions wins over one without, and then the one nearer to zero.
    fn rank(&self) -> (Option<std::cmp::Reverse<u128>>, Option<i128>) {
        let added_to = self.base.filter(|_| !self.tallies.is_empty());
        let nearness = added_to.map(|base| std::cmp::Reverse(base.unsigned_abs()));
        (nearness, self.base)
    }

    fn merge(&mut self, other: &Counter) {
        if other.rank() > self.rank() {
            self.base = other.base;
        }
        for (writer, theirs) in &other.tallies {
            let own = self.tallies.entry(*writer).or_insert(*theirs);
            *own = (*own).max(*theirs);
        }
    }
}

/// The state of one column of a row.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cell {
    /// The last write, and its value in the text format.
    #[serde(rename = "v")]
    Value(Stamp, Option<String>),
    #[serde(rename = "c")]
    Counter(Counter),
}

impl Cell {
    pub fn plain(&self) -> Plain {
        match self {
            Cell::Value(_, text) => Plain::Text(text.clone()),
            Cell::Counter(counter) => Plain::Count(counter.value()),
        }
    }

    /// Whether both have the same value, whatever their stamps are.
    pub fn has_value_of(&self, other: &Cell) -> bool {
        match (self, other) {
            (Cell::Value(_, own), Cell::Value(_, theirs)) => own == theirs,
            (Cell::Counter(own), Cell::Counter(theirs)) => own.value() == theirs.value(),
            _ => false,
        }
    }

    /// The last of the writes that have made its value, among those that `other` has not seen.
    fn unseen_by(&self, other: &Row) -> Option<Stamp> {
        let is_unseen = |stamp: &Stamp| !other.has_seen(*stamp);
        match self {
            Cell::Value(stamp, _) => Some(*stamp).filter(is_unseen),
            Cell::Counter(counter) => (counter.tallies.iter())
                .map(|(writer, tally)| Stamp(tally.0, *writer))
                .filter(is_unseen)
                .max(),
        }
    }
}

/// A value that has lost to a concurrent write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The index of its cell.
    pub cell: usize,
    pub value: Plain,
    pub stamp: Stamp,
    /// Whether it has lost to a deletion of its row, and not to another value.
    pub is_deleted: bool,
}

/// A row or a tombstone, in the columns that two peers have in common.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Row {
    /// The primary key, in the text format.
    #[serde(rename = "k")]
    pub key: Vec<String>,
    /// The number of inserts and deletions of the key. The row exists if it is odd.
    #[serde(rename = "n")]
    pub life: u64,
    /// The version vector: the time of each writer's last write of the row. It only tells which losses are conflicts.
    #[serde(rename = "s")]
    pub seen: BTreeMap<Writer, u64>,
    /// Empty for a tombstone.
    #[serde(rename = "c")]
    pub cells: Vec<Cell>,
}

pub(super) fn too_many_writers() -> Error {
    let message = format!("a row can be written by at most {WRITERS_MAX} peers");
    Error::new("54000", message)
}

impl Row {
    pub fn exists(&self) -> bool {
        self.life % 2 == 1
    }

    fn has_seen(&self, Stamp(time_us, writer): Stamp) -> bool {
        time_us <= self.seen.get(&writer).copied().unwrap_or(0)
    }

    /// Checks a row that a peer has sent. `counters` has an entry for each compared column: the largest value if it is a
    /// counter. Fails with 08P01 if no node can have written the row.
    pub fn check(&self, key: usize, counters: &[Option<i128>], now_us: u64) -> Result<(), Error> {
        let number_max = AHEAD_MAX.saturating_add(now_us);
        let is_valid = |(cell, value_max): (&Cell, &Option<i128>)| match (cell, *value_max) {
            (Cell::Value(stamp, _), None) => self.has_seen(*stamp),
            (Cell::Counter(own), Some(value_max)) => {
                let is_within = |sum: i128, max: i128| (-max..=max).contains(&sum);
                let is_tally = |(writer, tally): (&Writer, &Tally)| {
                    tally.0 > 0
                        && self.has_seen(Stamp(tally.0, *writer))
                        && is_within(tally.1, sum_max(value_max))
                };
                own.tallies.iter().all(is_tally)
                    && (own.base).map_or(own.tallies.is_empty(), |base| {
                        is_within(base, value_max.saturating_mul(2))
                    })
            }
            _ => false,
        };
        let cells = if self.exists() { counters.len() } else { 0 };
        if (self.key.len(), self.cells.len()) == (key, cells)
            && (1..=number_max).contains(&self.life)
            && self.seen.len() <= WRITERS_MAX
            && self.seen.values().all(|time_us| *time_us <= number_max)
            && self.cells.iter().zip(counters).all(is_valid)
        {
            Ok(())
        } else {
            Err(Error::new("08P01", "the peer has sent an invalid row"))
        }
    }

    /// Merges another copy of the row into this one. Returns the values of either copy that lose to a write which had not
    /// seen them. Fails with 54000 if the row would have too many writers, and then changes nothing.
    pub fn merge(&mut self, other: &Row) -> Result<Vec<Loss>, Error> {
        let is_new = |writer: &&Writer| !self.seen.contains_key(writer);
        if self.seen.len() + other.seen.keys().filter(is_new).count() > WRITERS_MAX {
            return Err(too_many_writers());
        }
        let losses = match self.life.cmp(&other.life) {
            std::cmp::Ordering::Less => {
                let losses = self.deleted_by(other);
                self.life = other.life;
                self.cells.clone_from(&other.cells);
                losses
            }
            std::cmp::Ordering::Equal => self.merge_cells(other),
            std::cmp::Ordering::Greater => other.deleted_by(self),
        };
        for (writer, theirs) in &other.seen {
            let own = self.seen.entry(*writer).or_default();
            *own = (*own).max(*theirs);
        }
        Ok(losses)
    }

    fn deleted_by(&self, winner: &Row) -> Vec<Loss> {
        let loss = |(at, cell): (usize, &Cell)| {
            let stamp = cell.unseen_by(winner)?;
            (!matches!(cell, Cell::Value(_, None))).then(|| Loss {
                cell: at,
                value: cell.plain(),
                stamp,
                is_deleted: true,
            })
        };
        self.cells.iter().enumerate().filter_map(loss).collect()
    }

    fn merge_cells(&mut self, other: &Row) -> Vec<Loss> {
        let (mut cells, mut losses) = (std::mem::take(&mut self.cells), Vec::new());
        for (at, pair) in cells.iter_mut().zip(&other.cells).enumerate() {
            let mut lose = |stamp: Stamp, text: &Option<String>| {
                losses.push(Loss {
                    cell: at,
                    value: Plain::Text(text.clone()),
                    stamp,
                    is_deleted: false,
                });
            };
            match pair {
                (Cell::Counter(own), Cell::Counter(theirs)) => own.merge(theirs),
                (Cell::Value(stamp, text), Cell::Value(their_stamp, their_text)) => {
                    if (their_stamp, their_text) > (&*stamp, &*text) {
                        // Values from before sync have the same stamp, which says nothing about who has seen them.
                        let is_tie = stamp == their_stamp && text.is_some();
                        if text != their_text && (is_tie || !other.has_seen(*stamp)) {
                            lose(*stamp, text);
                        }
                        *stamp = *their_stamp;
                        text.clone_from(their_text);
                    } else if text != their_text && !self.has_seen(*their_stamp) {
                        lose(*their_stamp, their_text);
                    }
                }
                _ => {}
            }
        }
        self.cells = cells;
        losses
    }
}
