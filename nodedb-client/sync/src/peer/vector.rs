//! Stamps of writes, and version vectors. They tell which inserts a deletion has seen, and which losses are conflicts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Writer;

/// The most writers in a vector. It forgets the oldest, so that a stale value of theirs would count as a conflict.
const ENTRIES_MAX: usize = 64;

/// The time of a write in microseconds since 1970, and its writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64, pub Writer);

impl Stamp {
    /// The stamp of a default that a node has filled in, because a row lacked the column.
    pub const FILLED: Stamp = Stamp(0, 0);
    /// The stamp of a value from before sync. It wins over a default, and loses to every write.
    pub const ORIGINAL: Stamp = Stamp(0, 1);
}

/// A set of writes: for each writer, those up to a time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Vector(BTreeMap<Writer, u64>);

impl Vector {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the write is in the set. A value from before sync is in every set.
    pub fn has(&self, Stamp(time_us, writer): Stamp) -> bool {
        time_us <= self.0.get(&writer).copied().unwrap_or(0)
    }

    /// Whether the write is so old that the vector may have had it, and dropped its writer.
    pub fn may_have_forgotten(&self, stamp: Stamp) -> bool {
        self.0.len() == ENTRIES_MAX && self.stamps().all(|own| stamp < own)
    }

    /// Removes the writes that `other` has.
    pub fn subtract(&mut self, other: &Vector) {
        (self.0).retain(|writer, time_us| !other.has(Stamp(*time_us, *writer)));
    }

    pub fn stamps(&self) -> impl Iterator<Item = Stamp> {
        (self.0.iter()).map(|(writer, time_us)| Stamp(*time_us, *writer))
    }

    /// Whether it has no more entries than a node keeps, and no time after `time_max_us`.
    pub fn is_within(&self, time_max_us: u64) -> bool {
        self.0.len() <= ENTRIES_MAX && self.0.values().all(|time_us| *time_us <= time_max_us)
    }
}

impl Extend<Stamp> for Vector {
    fn extend<T: IntoIterator<Item = Stamp>>(&mut self, stamps: T) {
        for stamp in stamps {
            if !self.has(stamp) {
                self.0.insert(stamp.1, stamp.0);
            }
            if self.0.len() > ENTRIES_MAX {
                let oldest = self.stamps().min().unwrap_or_default();
                self.0.remove(&oldest.1);
            }
        }
    }
}
