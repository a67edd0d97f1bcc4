//! Aggregates that are defined by functions over a state of values.
//!
//! The same definition runs under `GROUP BY` (`nodedb-executor/src/run/fold.rs`) and over window frames
//! (`nodedb-executor/src/run/window/values.rs`). States can be combined, so a grouping can spill to disk and a
//! sliding frame need not read its rows again. It computes row by row; the common aggregates have
//! vectorized implementations instead.

use std::fmt;
use std::hash::{Hash, Hasher};

use arrow::array::ArrayRef;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Result, Value};

/// The transition, combine and final functions of an aggregate.
pub struct Fold {
    /// The name of the aggregate that this fold implements. It identifies the fold.
    pub name: &'static str,
    /// The initial state of the aggregate, before any row is added. Each value in a state has a fixed type and size, and is
    /// never NULL.
    pub initial: &'static [Value],
    /// Adds the arguments of a row to a state. Rows with a NULL argument are skipped.
    pub transition: fn(&mut [Value], &[Value]) -> Result<()>,
    /// Merges the second aggregate state into the first. The rows of the second state come later.
    pub combine: fn(&mut [Value], &[Value]) -> Result<()>,
    /// Computes the aggregate's result from a state. The result must be NULL for the initial state.
    pub finish: fn(&[Value]) -> Result<Value>,
}

impl Fold {
    /// Adds one row of the argument columns to a state.
    pub fn add<'a>(
        &self,
        state: &mut [Value],
        columns: impl Iterator<Item = (&'a ArrayRef, &'a DataType)>,
        row: usize,
    ) -> Result<()> {
        let arguments = columns.map(|(array, data_type)| value_at(array, row, data_type));
        let arguments = arguments.collect::<Result<Vec<Value>>>()?;
        match arguments.iter().any(Value::is_null) {
            true => Ok(()),
            false => (self.transition)(state, &arguments),
        }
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
