//! The k smallest scores seen so far and every row that ties with the k-th.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::task::Poll;

use crate::pace::Turn;

/// Ties that are appended for a unit; taking one row out of the heap is another.
const TIES_PER_UNIT: usize = 64;

/// A score with SQL's order: NaN is the largest and equals itself, -0 equals 0.
#[derive(Clone, Copy, Debug)]
struct Score(f64);

impl Ord for Score {
    fn cmp(&self, other: &Score) -> Ordering {
        self.0
            .partial_cmp(&other.0)
            .unwrap_or_else(|| self.0.is_nan().cmp(&other.0.is_nan()))
    }
}

impl PartialOrd for Score {
    fn partial_cmp(&self, other: &Score) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Score {
    fn eq(&self, other: &Score) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Score {}

pub(crate) struct Top {
    k: usize,
    /// Larger scores are not wanted.
    bound: Option<Score>,
    /// The worst on top.
    best: BinaryHeap<(Score, u32)>,
    /// Rows outside of `best` whose score equals the worst of it.
    ties: Vec<(f64, u32)>,
    /// The result, worst first, while it is being put in order.
    sorted: Vec<(f64, u32)>,
}

impl Top {
    /// Creates a collector for the `k` smallest scores. Scores above `bound` are left out.
    pub(crate) fn new(k: usize, bound: Option<f64>) -> Top {
        Top {
            k,
            bound: bound.map(Score),
            best: BinaryHeap::new(),
            ties: Vec::new(),
            sorted: Vec::new(),
        }
    }

    pub(crate) fn offer(&mut self, score: f64, surrogate: u32) {
        if self.bound.is_some_and(|bound| Score(score) > bound) {
            return;
        }
        if self.best.len() < self.k {
            self.best.push((Score(score), surrogate));
            return;
        }
        let Some(mut worst) = self.best.peek_mut() else {
            return;
        };
        match Score(score).cmp(&worst.0) {
            Ordering::Greater => {}
            Ordering::Equal => self.ties.push((score, surrogate)),
            Ordering::Less => {
                let out = std::mem::replace(&mut *worst, (Score(score), surrogate));
                drop(worst);
                if self.best.peek().is_some_and(|worst| worst.0 == out.0) {
                    self.ties.push((out.0.0, out.1));
                } else {
                    self.ties.clear();
                }
            }
        }
    }

    /// Returns the k-th smallest score, or `None` if fewer than k rows have been collected.
    pub(crate) fn kth(&self) -> Option<f64> {
        let worst = self.best.peek().filter(|_| self.best.len() >= self.k);
        worst.map(|(score, _)| score.0)
    }

    /// Iterates over the rows that have been collected so far, in any order.
    pub(crate) fn rows(&self) -> impl Iterator<Item = u32> {
        let best = self.best.iter().map(|(_, row)| *row);
        best.chain(self.ties.iter().map(|(_, row)| *row))
    }

    /// Whether a cut-off score is known: either `k` rows have been collected, or a bound was given.
    pub(crate) fn has_bound(&self) -> bool {
        self.bound.is_some() || self.best.len() >= self.k
    }

    /// Whether rows with this score or a larger one cannot be in the result. Once that is true for a score, it stays true.
    pub(crate) fn is_beyond(&self, score: f64) -> bool {
        if self.bound.is_some_and(|bound| Score(score) > bound) {
            return true;
        }
        let worst = || self.best.peek().map(|worst| worst.0);
        self.best.len() >= self.k && worst().is_none_or(|worst| Score(score) > worst)
    }

    /// Returns the collected rows, best first. No row may be offered after the first call.
    pub(crate) fn poll_sorted(&mut self, turn: &Turn<'_>) -> Poll<Vec<(f64, u32)>> {
        loop {
            if !self.ties.is_empty() {
                let from = self.ties.len().saturating_sub(TIES_PER_UNIT);
                self.sorted.extend(self.ties.drain(from..));
            } else if let Some((score, surrogate)) = self.best.pop() {
                self.sorted.push((score.0, surrogate));
            } else {
                break;
            }
            if !turn.spend(1) {
                return Poll::Pending;
            }
        }
        let mut sorted = std::mem::take(&mut self.sorted);
        sorted.reverse();
        Poll::Ready(sorted)
    }
}
