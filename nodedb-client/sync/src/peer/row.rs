//! The state of a row as peers exchange it, and its merge.
//!
//! | part | merge |
//! |---|---|
//! | [`Row::inserts`] | the union, without the deleted ones. A copy whose inserts are all deleted loses its cells. |
//! | [`Row::life`] | the larger one, plus one if that would not say whether the row exists. It decides for a row without inserts. |
//! | [`Cell::Value`] | a write that no deletion has seen wins, and then the largest time, writer and value |
//! | [`Cell::Counter`] | for each writer the later sum wins. The sums that no deletion has seen add up. |
//! | [`Row::time_us`], [`Row::deleted`] | the maximum |

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::tallies::{self, check_writers, node_of};
use super::{Stamp, Tally, Vector, Writer, sum_max};
use crate::Error;

/// Times and lives from a peer may exceed the clock by this much. The limit grows with the clock, so a write that follows
/// the largest accepted time is accepted too.
const AHEAD_MAX: u64 = 1 << 62;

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
    /// When the base was last written, while the column was no counter on some node. It is 0 if it never was.
    #[serde(rename = "w", default, skip_serializing_if = "is_zero")]
    pub written_us: u64,
    /// The age of the base, as a commit timestamp: when its table began to be shared. Zero, NULL and a default that a node
    /// has filled in get their age with the first addition, and have none before.
    #[serde(rename = "s")]
    pub since: Option<u64>,
    #[serde(rename = "t")]
    pub tallies: BTreeMap<Writer, Tally>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Counter {
    pub fn value(&self) -> Option<i128> {
        let sums = self.tallies.values().map(|tally| tally.1);
        self.base.map(|base| sums.fold(base, i128::saturating_add))
    }

    /// Orders the bases of two copies. The later write wins, as in any column. A copy that was loaded from a dump has the
    /// additions of the original in its base. They must not count twice, so among unwritten bases the older one wins.
    fn rank(&self) -> (u64, Option<Reverse<u64>>, Option<i128>) {
        (self.written_us, self.since.map(Reverse), self.base)
    }

    fn stamps(&self) -> impl Iterator<Item = Stamp> {
        (self.tallies.iter()).map(|(writer, tally)| Stamp(tally.0, *writer))
    }

    fn merge(&mut self, other: &Counter) -> Result<(), Error> {
        if other.rank() > self.rank() {
            (self.base, self.written_us, self.since) = (other.base, other.written_us, other.since);
        }
        tallies::merge(&mut self.tallies, &other.tallies)
    }
}

/// The state of one column of a row.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cell {
    /// The last write, its value in the text format, and the writes of other writers that it has replaced in this column.
    #[serde(rename = "v")]
    Value(Stamp, Option<String>, Vector),
    #[serde(rename = "c")]
    Counter(Counter),
}

impl Cell {
    pub fn plain(&self) -> Plain {
        match self {
            Cell::Value(_, text, _) => Plain::Text(text.clone()),
            Cell::Counter(counter) => Plain::Count(counter.value()),
        }
    }

    /// Whether both have the same value, whatever their stamps are.
    pub fn has_value_of(&self, other: &Cell) -> bool {
        match (self, other) {
            (Cell::Value(_, own, _), Cell::Value(_, theirs, _)) => own == theirs,
            (Cell::Counter(own), Cell::Counter(theirs)) => own.value() == theirs.value(),
            _ => false,
        }
    }

    /// Merges another copy of the cell into this one. Returns the value that loses, if the winner has not replaced it.
    fn merge(&mut self, other: &Cell, deleted: &Vector) -> Result<Option<(Stamp, Plain)>, Error> {
        let (own, theirs) = match (&mut *self, other) {
            (Cell::Counter(own), Cell::Counter(theirs)) => return own.merge(theirs).map(|()| None),
            (Cell::Value(a, b, c), Cell::Value(x, y, z)) => (
                (!deleted.has(*a), *a, &*b, &*c),
                (!deleted.has(*x), *x, y, z),
            ),
            _ => return Ok(None),
        };
        let is_replaced = theirs > own;
        let ((_, lost, text, _), (_, won, winner, replaced)) = (own.min(theirs), own.max(theirs));
        let is_conflict = if lost == won {
            // Two values from before sync. The node that has the loser lists it.
            is_replaced && text.is_some()
        } else {
            lost.1 != won.1 && !replaced.has(lost) && !deleted.has(lost)
        };
        let loss = (is_conflict && text != winner).then(|| (lost, Plain::Text(text.clone())));
        if is_replaced {
            self.clone_from(other);
        }
        Ok(loss)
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
    /// It grows with each insert and deletion of the key. The row exists if it is odd.
    #[serde(rename = "n")]
    pub life: u64,
    /// The time of the last write of the row.
    #[serde(rename = "t")]
    pub time_us: u64,
    /// The writes that the deletions of the key have seen.
    #[serde(rename = "d", default, skip_serializing_if = "Vector::is_empty")]
    pub deleted: Vector,
    /// The inserts of the key that no deletion has seen. A row from before sync has none, and neither has one that a release
    /// without this field has written.
    #[serde(rename = "i", default, skip_serializing_if = "Vector::is_empty")]
    pub inserts: Vector,
    /// Empty for a tombstone.
    #[serde(rename = "c")]
    pub cells: Vec<Cell>,
}

impl Row {
    pub fn exists(&self) -> bool {
        self.life % 2 == 1
    }

    /// Checks a row that a peer has sent. `counters` has an entry for each compared column: the largest value if it is a
    /// counter. Fails with 08P01 if no node can have written the row.
    pub fn check(&self, key: usize, counters: &[Option<i128>], now_us: u64) -> Result<(), Error> {
        let number_max = AHEAD_MAX.saturating_add(now_us);
        let is_valid = |(cell, value_max): (&Cell, &Option<i128>)| match (cell, *value_max) {
            (Cell::Value(stamp, _, replaced), None) => {
                stamp.0 <= self.time_us && replaced.is_within(stamp.0)
            }
            (Cell::Counter(own), Some(value_max)) => {
                let is_within = |sum: i128, max: i128| (-max..=max).contains(&sum);
                let is_tally = |tally: &Tally| {
                    (1..=self.time_us).contains(&tally.0) && is_within(tally.1, sum_max(value_max))
                };
                check_writers(&own.tallies).is_ok()
                    && match own.since {
                        Some(_) => own.base.is_some(),
                        None => own.tallies.is_empty() && own.written_us == 0,
                    }
                    && own.written_us <= self.time_us
                    && own.tallies.values().all(is_tally)
                    && (own.base).map_or(own.tallies.is_empty(), |base| {
                        is_within(base, value_max.saturating_mul(2))
                    })
            }
            _ => false,
        };
        let cells = if self.exists() { counters.len() } else { 0 };
        if (self.key.len(), self.cells.len()) == (key, cells)
            && (1..=number_max).contains(&self.life)
            && self.time_us <= number_max
            && self.deleted.is_within(self.time_us)
            && self.inserts.is_within(self.time_us)
            && (self.exists() || self.inserts.is_empty())
            && self.cells.iter().zip(counters).all(is_valid)
        {
            Ok(())
        } else {
            Err(Error::new("08P01", "the peer has sent an invalid row"))
        }
    }

    /// Makes a tombstone without stamps remove only the rows without inserts. The stamp belongs to no writer.
    pub fn mark_exact(&mut self) {
        if self.deleted.is_empty() {
            self.deleted.extend([Stamp(self.time_us, 0)]);
        }
    }

    /// Whether this row exists, and the deletions in `other` have not removed it.
    pub fn survives(&self, other: &Row) -> bool {
        let is_earlier = self.life < other.life;
        // The lives decide where the stamps cannot tell what a deletion has seen.
        let is_deleted = |insert: Stamp| {
            other.deleted.has(insert)
                || is_earlier
                    && (other.deleted.is_empty() || other.deleted.may_have_forgotten(insert))
        };
        if self.inserts.is_empty() {
            self.exists() && !is_earlier
        } else {
            !self.inserts.stamps().all(is_deleted)
        }
    }

    /// Merges another copy of the row into this one. Returns the values of either copy that lose to a write which had not
    /// seen them. Fails with 54000 if a counter would have too many writers. The row must then be discarded.
    pub fn merge(&mut self, other: &Row) -> Result<Vec<Loss>, Error> {
        let (keeps_own, keeps_theirs) = (self.survives(other), other.survives(self));
        let (mut losses, mut deleted) = (Vec::new(), self.deleted.clone());
        deleted.extend(other.deleted.stamps());
        if !keeps_theirs {
            losses.extend(other.deleted_by(self));
            deleted.extend(other.inserts.stamps());
        }
        if !keeps_own {
            losses.extend(self.deleted_by(other));
            deleted.extend(self.inserts.stamps());
            self.cells.clear();
        }
        if keeps_own && keeps_theirs {
            for (cell, (own, theirs)) in self.cells.iter_mut().zip(&other.cells).enumerate() {
                losses.extend(own.merge(theirs, &deleted)?.map(|(stamp, value)| Loss {
                    cell,
                    value,
                    stamp,
                    is_deleted: false,
                }));
            }
        } else if keeps_theirs {
            self.cells.clone_from(&other.cells);
        }
        for cell in &mut self.cells {
            if let Cell::Counter(counter) = cell {
                (counter.tallies).retain(|writer, tally| !deleted.has(Stamp(tally.0, *writer)));
            }
        }
        self.life = self.life.max(other.life);
        self.life += u64::from(self.exists() != (keeps_own || keeps_theirs));
        self.inserts.extend(other.inserts.stamps());
        self.inserts.subtract(&deleted);
        if !self.exists() {
            self.inserts = Vector::default();
        }
        (self.time_us, self.deleted) = (self.time_us.max(other.time_us), deleted);
        Ok(losses)
    }

    /// Returns the values of this row that the deletions in `winner`, which have removed it, have not seen.
    pub fn deleted_by(&self, winner: &Row) -> Vec<Loss> {
        let is_unseen = |stamp: &Stamp| !winner.deleted.has(*stamp);
        let loss = |(at, cell): (usize, &Cell)| {
            let stamp = match cell {
                Cell::Value(stamp, text, _) => text.as_ref().and(Some(*stamp)).filter(is_unseen),
                Cell::Counter(counter) => (counter.stamps().filter(is_unseen))
                    // A deletion that has seen a compacted sum has seen the additions in it.
                    .filter(|own| is_unseen(&Stamp(own.0, node_of(own.1))))
                    .max(),
            };
            stamp.map(|stamp| Loss {
                cell: at,
                value: cell.plain(),
                stamp,
                is_deleted: true,
            })
        };
        self.cells.iter().enumerate().filter_map(loss).collect()
    }
}
