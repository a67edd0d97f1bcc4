//! The entry of a priority queue in a best-first search.

use std::cmp::Ordering;

/// An item and a lower bound of its distance. A `BinaryHeap` gives the least bound first, and of equal bounds the
/// least item.
pub(super) struct Candidate<T> {
    /// Never NaN.
    pub bound: f64,
    pub item: T,
}

impl<T: Ord> Ord for Candidate<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        let bounds = other.bound.total_cmp(&self.bound);
        bounds.then_with(|| other.item.cmp(&self.item))
    }
}

impl<T: Ord> PartialOrd for Candidate<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Ord> PartialEq for Candidate<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T: Ord> Eq for Candidate<T> {}
