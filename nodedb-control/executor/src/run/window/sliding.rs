//! The aggregate of a range of rows whose ends only move forward.
//!
//! Values are never subtracted from a state, because floats would not give the exact sum of what is
//! left. Instead the range is split (the two-stack queue): there is one state for each row before the
//! split, with the rows from this one to the split, and a single state for all rows after it. When the
//! range starts after the split, the new split is the end of the range. So every row is added at most
//! twice and merged once, whatever the length of the ranges.
//!
//! Sums of floats depend on the order of additions. Short ranges of them are added row by row from the
//! first to the last, as PostgreSQL does.

use std::borrow::Cow;
use std::ops::Range;

use datafusion_common::Result;

use super::accumulator::Accumulator;
use super::function::Work;
use super::store::{Block, Partition};

pub(super) struct Sliding<S> {
    /// The states of the rows from each row to the split. The row next to the split comes first.
    before: Vec<S>,
    /// The heap memory of the states in `before`.
    before_bytes: usize,
    split: usize,
    /// The state of the rows from the split to `end`.
    after: S,
    end: usize,
    /// For [`super::store::Store::location`].
    near: usize,
}

impl<S: Clone> Sliding<S> {
    pub(super) fn new(empty: S) -> Sliding<S> {
        Sliding {
            before: Vec::new(),
            before_bytes: 0,
            split: 0,
            after: empty,
            end: 0,
            near: 0,
        }
    }

    /// Removes all rows.
    fn restart(&mut self, empty: S, split: usize) {
        self.before.clear();
        self.before_bytes = 0;
        self.split = split;
        self.after = empty;
        self.end = split;
    }

    pub(super) fn begin<A: Accumulator<State = S>>(
        &mut self,
        accumulator: &A,
        partition: &Partition,
    ) {
        self.restart(accumulator.empty(), partition.start);
    }

    /// Slides the aggregate forward to the range `rows`. Returns false if the step's work budget is used up; the next step
    /// then continues.
    pub(super) fn advance<A: Accumulator<State = S>>(
        &mut self,
        accumulator: &A,
        partition: &Partition,
        rows: &Range<usize>,
        work: &mut Work,
    ) -> Result<bool> {
        let in_order = rows.len() <= A::ROWS_IN_ORDER;
        if rows.start > self.split || in_order && rows.start < self.split {
            let split = if in_order { rows.start } else { rows.end };
            self.restart(accumulator.empty(), split);
        }
        while self.split - self.before.len() > rows.start {
            if !work.take(A::WORK) {
                return Ok(false);
            }
            let row = self.split - self.before.len() - 1;
            let mut state = accumulator.empty();
            let location = partition.rows.location(row, &mut self.near);
            accumulator.add(&mut state, partition, location)?;
            if let Some(next) = self.before.last() {
                accumulator.merge(&mut state, next, partition)?;
            }
            self.before_bytes += accumulator.held(&state);
            self.before.push(state);
        }
        while self.end < rows.end {
            if !work.take(A::WORK) {
                return Ok(false);
            }
            let location = partition.rows.location(self.end, &mut self.near);
            accumulator.add(&mut self.after, partition, location)?;
            self.end += 1;
        }
        Ok(true)
    }

    /// Returns the aggregate state of the rows from `start` to the end of the current range.
    pub(super) fn state<A: Accumulator<State = S>>(
        &self,
        accumulator: &A,
        partition: &Partition,
        start: usize,
    ) -> Result<Cow<'_, S>> {
        if start >= self.split {
            return Ok(Cow::Borrowed(&self.after));
        }
        let before = &self.before[self.split - start - 1];
        if self.end == self.split {
            return Ok(Cow::Borrowed(before));
        }
        let mut state = before.clone();
        accumulator.merge(&mut state, &self.after, partition)?;
        Ok(Cow::Owned(state))
    }

    /// Returns the exclusive end of the range of rows that were added to the sliding aggregate.
    pub(super) fn end(&self) -> usize {
        self.end
    }

    /// Whether the sliding aggregate's state for the most recently added rows holds a reference to a row of `block`.
    pub(super) fn refers<A: Accumulator<State = S>>(&self, accumulator: &A, block: &Block) -> bool {
        accumulator.refers(&self.after, block)
    }

    /// The memory that the sliding aggregate uses, in bytes.
    pub(super) fn held<A: Accumulator<State = S>>(&self, accumulator: &A) -> usize {
        let before = self.before.capacity() * size_of::<S>() + self.before_bytes;
        before + accumulator.held(&self.after)
    }
}
