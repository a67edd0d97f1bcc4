//! The accumulators of many groups, for aggregates that add one row at a time.
//!
//! Without this, DataFusion gives each group a boxed accumulator, visits all groups for each batch, and copies the batch
//! to sort it by group. Here the accumulators lie in one vector, and each row goes to its own.

use arrow::array::{Array, ArrayRef, BooleanArray};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::{Accumulator, EmitTo, GroupsAccumulator};
use nodedb_types::budget;

/// An accumulator that can take single rows of a batch. Its `size` must take constant time, and include the value itself.
pub(super) trait RowAccumulator: Accumulator + Clone + 'static {
    /// Adds one row of the aggregate's arguments.
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()>;

    /// Returns a function that adds a row of `values` to an accumulator. It may look at the types of the arrays only once.
    fn reader(values: &[ArrayRef]) -> impl Fn(&mut Self, usize) -> Result<()> {
        |own, row| own.add_row(values, row)
    }

    /// Adds one row of the states of other accumulators.
    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()>;

    /// Adds all rows of the aggregate's arguments.
    fn add_rows(&mut self, values: &[ArrayRef]) -> Result<()> {
        let add = Self::reader(values);
        (0..values[0].len()).try_for_each(|row| add(self, row))
    }

    /// Adds all rows of the states of other accumulators.
    fn merge_rows(&mut self, states: &[ArrayRef]) -> Result<()> {
        (0..states[0].len()).try_for_each(|row| self.merge_row(states, row))
    }

    /// Returns the result of each of some groups. There is at least one.
    fn results(groups: Vec<Self>) -> Result<ArrayRef> {
        Ok(arrays(groups, |own| Ok(vec![own.evaluate()?]))?.remove(0))
    }

    /// Returns the states of some groups, with one row for each. There is at least one.
    fn states(groups: Vec<Self>) -> Result<Vec<ArrayRef>> {
        arrays(groups, Self::state)
    }
}

/// Makes an array of each of the values that `values_of` returns for a group.
fn arrays<A>(
    groups: Vec<A>,
    values_of: impl Fn(&mut A) -> Result<Vec<ScalarValue>>,
) -> Result<Vec<ArrayRef>> {
    let mut columns: Vec<Vec<ScalarValue>> = Vec::new();
    for mut group in budget::ticking(groups) {
        let values = values_of(&mut group)?;
        columns.resize_with(values.len(), Vec::new);
        for (column, value) in columns.iter_mut().zip(values) {
            column.push(value);
        }
    }
    let arrays = columns.into_iter().map(ScalarValue::iter_to_array);
    arrays.collect()
}

/// Creates the accumulator of many groups, each of which begins as a copy of `empty`.
pub(super) fn of<A: RowAccumulator>(empty: A) -> Box<dyn GroupsAccumulator> {
    Box::new(Groups {
        empty,
        groups: Vec::new(),
        bytes: 0,
    })
}

/// Whether a row passes the `FILTER` of an aggregate call.
pub(super) fn passes(filter: Option<&BooleanArray>, row: usize) -> bool {
    filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
}

struct Groups<A> {
    empty: A,
    groups: Vec<A>,
    /// The sum of the sizes of `groups`.
    bytes: usize,
}

impl<A: RowAccumulator> Groups<A> {
    /// Calls `add` with the accumulator of each row's group, and the row's number. There are `count` groups.
    fn each_row(
        &mut self,
        groups: &[usize],
        count: usize,
        add: impl Fn(&mut A, usize) -> Result<()>,
    ) -> Result<()> {
        while self.groups.len() < count {
            let new = self.empty.clone();
            self.bytes += new.size();
            self.groups.push(new);
        }
        for (row, group) in budget::ticking(groups).enumerate() {
            let own = &mut self.groups[*group];
            let before = own.size();
            add(own, row)?;
            self.bytes = self.bytes + own.size() - before;
        }
        Ok(())
    }

    fn take(&mut self, emit_to: EmitTo) -> Vec<A> {
        let taken = emit_to.take_needed(&mut self.groups);
        self.bytes -= taken.iter().map(|own| own.size()).sum::<usize>();
        taken
    }
}

impl<A: RowAccumulator> GroupsAccumulator for Groups<A> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        let add = A::reader(values);
        self.each_row(groups, count, |own, row| {
            if passes(filter, row) {
                add(own, row)
            } else {
                Ok(())
            }
        })
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.each_row(groups, count, |own, row| own.merge_row(states, row))
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let groups = self.take(emit_to);
        if groups.is_empty() {
            // Only values tell the types of the arrays.
            return Ok(A::results(vec![self.empty.clone()])?.slice(0, 0));
        }
        A::results(groups)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let groups = self.take(emit_to);
        if groups.is_empty() {
            let states = A::states(vec![self.empty.clone()])?;
            return Ok(Vec::from_iter(states.iter().map(|own| own.slice(0, 0))));
        }
        A::states(groups)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let rows = Vec::from_iter(0..values[0].len());
        let mut each = of(self.empty.clone());
        each.update_batch(values, &rows, filter, rows.len())?;
        each.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        let unused = self.groups.capacity() - self.groups.len();
        size_of::<Self>() + self.bytes + unused * size_of::<A>()
    }
}

#[cfg(test)]
mod tests;
