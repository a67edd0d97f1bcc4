//! Aggregates that are defined by functions over a state of values.
//!
//! The same definition runs under `GROUP BY` (`nodedb-control/executor/src/run/fold.rs`) and over window frames
//! (`nodedb-control/executor/src/run/window/values.rs`). States can be combined, so a grouping can spill to disk and a
//! sliding frame need not read its rows again. It computes row by row; the common aggregates have
//! vectorized implementations instead.

use std::fmt;
use std::hash::{Hash, Hasher};

use arrow::array::types::Float64Type;
use arrow::array::{Array, ArrayRef, AsArray};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Result, Value};

/// The most arguments of a fold.
const ARGUMENTS_MAX: usize = 2;

/// An aggregate implemented as a fold over its input rows. It has an initial state, and functions to add a row to a
/// state, merge two states, and compute the result.
pub struct Fold {
    /// The name of the aggregate that this fold implements. It identifies the fold.
    pub name: &'static str,
    /// The initial state of the aggregate, before any row is added. Each value in a state has a fixed type and size, and is
    /// never NULL.
    pub initial: &'static [Value],
    /// Updates the aggregate's state (first parameter) with one row's argument values (second parameter). It is not called
    /// for a row with a NULL argument.
    pub transition: fn(&mut [Value], &[Value]) -> Result<()>,
    /// Merges two partial states of the aggregate, and stores the result in the first. The first state must cover earlier
    /// input rows than the second.
    pub combine: fn(&mut [Value], &[Value]) -> Result<()>,
    /// Computes the aggregate's result from a state. The result must be NULL for the initial state.
    pub finish: fn(&[Value]) -> Result<Value>,
}

impl Fold {
    /// Updates the aggregate's running `state` with one input row. The aggregate's arguments are the values at position
    /// `row` of `columns`. The row is skipped if any of them is NULL.
    pub fn add<'a>(
        &self,
        state: &mut [Value],
        columns: impl Iterator<Item = (&'a ArrayRef, &'a DataType)>,
        row: usize,
    ) -> Result<()> {
        let (mut arguments, mut count) = ([const { Value::Null }; ARGUMENTS_MAX], 0);
        for (array, data_type) in columns {
            arguments[count] = match array.as_primitive_opt::<Float64Type>() {
                Some(floats) if floats.is_valid(row) => Value::Float8(floats.value(row)),
                _ => value_at(array, row, data_type)?,
            };
            if arguments[count].is_null() {
                return Ok(());
            }
            count += 1;
        }
        (self.transition)(state, &arguments[..count])
    }
}

impl fmt::Debug for Fold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for Fold {
    fn eq(&self, other: &Fold) -> bool {
        self.name == other.name
    }
}

impl Eq for Fold {}

impl Hash for Fold {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}
