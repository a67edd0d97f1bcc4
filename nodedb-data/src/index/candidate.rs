//! The entry of a priority queue in a best-first search.

use std::cmp::Ordering;

/// A priority queue entry: an item and a lower bound of its distance. A `BinaryHeap` pops the smallest bound first, and
/// breaks ties by the smallest item.
pub(super) struct Candidate<T> {
    /// A lower bound of the distance between `item` and the target of the search. The smallest bound is visited first. It
    /// is never NaN.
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
