//! A set of intervals that finds those which hold a point: the relational interval tree of Kriegel, Pötke and Seidl.
//!
//! The numbers form an implicit binary tree. An interval belongs to the lowest node that covers both of its ends, so it
//! holds the middle of that node. A point in the lower half of a node is therefore in exactly those of the node's
//! intervals that begin at or before it, and the same holds for the upper half and the ends. A search scans one range of
//! a B-tree for each level that is in use, and every entry that it visits is a result.

use std::collections::{BTreeMap, BTreeSet};

/// The level of an interval's node, one of its ends, and its owner.
type Entry = (u32, u128, u64);

/// An interval tree, which finds the intervals that contain a point. Each interval has an owner id. Intervals with the same
/// owner must not repeat or overlap.
#[derive(Default)]
pub(super) struct Intervals {
    by_low: BTreeSet<Entry>,
    by_high: BTreeSet<Entry>,
    /// The number of intervals on each level that is in use.
    levels: BTreeMap<u32, usize>,
}

/// The number of low bits in which the numbers below a node differ.
fn level(low: u128, high: u128) -> u32 {
    u128::BITS - (low ^ high).leading_zeros()
}

impl Intervals {
    pub(super) fn insert(&mut self, low: u128, high: u128, owner: u64) {
        let level = level(low, high);
        self.by_low.insert((level, low, owner));
        if level > 0 {
            self.by_high.insert((level, high, owner));
        }
        *self.levels.entry(level).or_default() += 1;
    }

    pub(super) fn remove(&mut self, low: u128, high: u128, owner: u64) {
        let level = level(low, high);
        self.by_low.remove(&(level, low, owner));
        self.by_high.remove(&(level, high, owner));
        let count = self.levels.entry(level).or_default();
        *count -= 1;
        if *count == 0 {
            self.levels.remove(&level);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.levels.is_empty()
    }

    /// Iterates over the owners of the intervals that contain `point`.
    pub(super) fn holding(&self, point: u128) -> impl Iterator<Item = u64> {
        self.levels.keys().flat_map(move |&level| {
            let below = u128::MAX.checked_shr(u128::BITS - level).unwrap_or(0);
            let (ends, from, to) = if point & below > below / 2 {
                (&self.by_high, point, point | below)
            } else {
                (&self.by_low, point & !below, point)
            };
            let entries = ends.range((level, from, 0)..=(level, to, u64::MAX));
            entries.map(|(_, _, owner)| *owner)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_finds_what_a_scan_finds() {
        let points = (0..20).chain([1 << 64, 1 << 127, u128::MAX - 1, u128::MAX]);
        let points: Vec<u128> = points.collect();
        let pairs = points
            .iter()
            .flat_map(|a| points.iter().map(move |b| (*a, *b)));
        let all: Vec<_> = pairs.filter(|(a, b)| a <= b).zip(0..).collect();
        let mut intervals = Intervals::default();
        for ((low, high), owner) in &all {
            intervals.insert(*low, *high, *owner);
        }
        for ((low, high), owner) in all.iter().filter(|(_, owner)| owner % 3 == 0) {
            intervals.remove(*low, *high, *owner);
        }
        for point in &points {
            let mut found: Vec<u64> = intervals.holding(*point).collect();
            found.sort_unstable();
            let kept = all.iter().filter(|(_, owner)| owner % 3 != 0);
            let holding = kept.filter(|((low, high), _)| (low..=high).contains(&point));
            assert_eq!(found, holding.map(|(_, owner)| *owner).collect::<Vec<_>>());
        }
    }
}
