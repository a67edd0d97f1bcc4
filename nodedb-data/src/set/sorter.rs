//! Incremental sorting and top-k, in steps that fit a turn.
//!
//! Items are sorted in runs of [`RUN`] as they come; the runs are merged one item at a time when
//! they are taken out. With a small limit only the best are kept, in a heap with the worst of
//! them on top.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Items sorted in one go: some 0.3 ms.
pub(super) const RUN: usize = 4096;
/// Units of sorting a run.
const RUN_UNITS: u32 = 3_000;

/// An incremental sorter. It accepts items in any order and returns them in ascending order.
pub(super) struct Sorter<T> {
    keep: SortBuffer<T>,
}

enum SortBuffer<T> {
    /// At most `limit`, which is not above [`RUN`].
    Best {
        limit: usize,
        heap: BinaryHeap<T>,
    },
    Runs {
        sorted: Vec<Vec<T>>,
        tail: Vec<T>,
    },
}

impl<T: Ord> Sorter<T> {
    /// Creates a sorter. If `limit` is given, only that many of the smallest items are needed.
    pub(super) fn new(limit: Option<u64>) -> Sorter<T> {
        let keep = match limit.map(usize::try_from) {
            Some(Ok(limit)) if limit <= RUN => SortBuffer::Best {
                limit,
                heap: BinaryHeap::new(),
            },
            _ => SortBuffer::Runs {
                sorted: Vec::new(),
                tail: Vec::new(),
            },
        };
        Sorter { keep }
    }

    /// Whether a new item would be kept. `compare` compares that item with the worst item kept so far. This lets the caller
    /// avoid building an item that would be dropped at once.
    pub(super) fn wants(&self, compare: impl Fn(&T) -> std::cmp::Ordering) -> bool {
        match &self.keep {
            SortBuffer::Best { limit, heap } if heap.len() >= *limit => {
                heap.peek().is_some_and(|worst| compare(worst).is_lt())
            }
            SortBuffer::Best { .. } | SortBuffer::Runs { .. } => true,
        }
    }

    /// Returns the greatest item that is kept, if the sorter has as many items as its limit.
    pub(super) fn last_if_full(&self) -> Option<&T> {
        match &self.keep {
            SortBuffer::Best { limit, heap } if heap.len() >= *limit => heap.peek(),
            SortBuffer::Best { .. } | SortBuffer::Runs { .. } => None,
        }
    }

    /// Adds an item. Returns the cost in work units, and the item that was dropped to stay within the limit, if any.
    pub(super) fn push(&mut self, item: T) -> (u32, Option<T>) {
        match &mut self.keep {
            SortBuffer::Best { limit, heap } => {
                heap.push(item);
                let over = if heap.len() > *limit {
                    heap.pop()
                } else {
                    None
                };
                (1, over)
            }
            SortBuffer::Runs { sorted, tail } => {
                tail.push(item);
                if tail.len() < RUN {
                    return (0, None);
                }
                let mut run = std::mem::take(tail);
                run.sort_unstable();
                sorted.push(run);
                (RUN_UNITS, None)
            }
        }
    }

    /// The cost of [`Sorter::finish`], in work units.
    pub(super) fn finish_units(&self) -> u32 {
        let items = match &self.keep {
            SortBuffer::Best { heap, .. } => heap.len(),
            SortBuffer::Runs { sorted, tail } => tail.len() + sorted.len(),
        };
        (items * RUN_UNITS as usize / RUN) as u32
    }

    /// Ends the input and returns the items in ascending order.
    pub(super) fn finish(self) -> Sorted<T> {
        let runs = match self.keep {
            SortBuffer::Best { heap, .. } => vec![heap.into_sorted_vec()],
            SortBuffer::Runs {
                mut sorted,
                mut tail,
            } => {
                tail.sort_unstable();
                sorted.push(tail);
                sorted
            }
        };
        let mut runs: Vec<_> = runs.into_iter().map(Vec::into_iter).collect();
        let heads = runs.iter_mut().enumerate();
        let heads = heads.filter_map(|(at, run)| Some(Reverse((run.next()?, at))));
        Sorted {
            heads: heads.collect(),
            runs,
        }
    }
}

/// The output of a [`Sorter`]. It yields the items in ascending order by merging sorted runs.
pub(super) struct Sorted<T> {
    heads: BinaryHeap<Reverse<(T, usize)>>,
    runs: Vec<std::vec::IntoIter<T>>,
}

impl<T: Ord> Iterator for Sorted<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        let Reverse((item, at)) = self.heads.pop()?;
        if let Some(next) = self.runs[at].next() {
            self.heads.push(Reverse((next, at)));
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mixed(n: u64) -> Vec<u64> {
        (0..n).map(|i| i * 7919 % 10_007).collect()
    }

    #[test]
    fn runs_merge_into_one_order() {
        for n in [0, 1, RUN as u64, RUN as u64 * 2 + 5] {
            let mut sorter = Sorter::new(None);
            let mut units = 0;
            for item in mixed(n) {
                units += sorter.push(item).0;
            }
            assert_eq!(units, (n / RUN as u64) as u32 * RUN_UNITS);
            let mut expected = mixed(n);
            expected.sort_unstable();
            assert!(sorter.finish().eq(expected));
        }
    }

    #[test]
    fn a_limit_keeps_the_best() {
        let mut sorter = Sorter::new(Some(3));
        for item in mixed(100) {
            if sorter.wants(|worst| item.cmp(worst)) {
                sorter.push(item);
            }
        }
        let mut expected = mixed(100);
        expected.sort_unstable();
        assert!(sorter.finish().eq(expected.into_iter().take(3)));
        let mut none = Sorter::new(Some(0));
        assert_eq!(none.push(1).1, Some(1));
        assert_eq!(none.finish().count(), 0);
    }
}
