//! `count`, `sum`, `avg`, variance and standard deviation.

use arrow::array::types::{Float64Type, Int64Type};
use arrow::array::{Array, AsArray};
use datafusion_common::{DataFusionError, Result};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::accumulator::{Accumulator, array};
use super::output::Outcome;
use super::store::{Location, Partition};
use crate::run::aggregate::ExactSum;
use crate::run::centroid;
use crate::run::error::wrap;
use crate::run::variance::{self, Statistic};

/// Frames of up to this many floats are summed in the same order as in PostgreSQL, which gives the same
/// rounding.
const FLOATS_IN_ORDER: usize = 64;

/// Counts rows, or the values of a column that are not NULL.
pub(super) struct Count(pub Option<usize>);

impl Accumulator for Count {
    type State = i64;

    const WORK: usize = 1;

    fn empty(&self) -> i64 {
        0
    }

    fn add(&self, state: &mut i64, partition: &Partition, location: Location) -> Result<()> {
        let is_counted = |column| array(partition, location, column).is_valid(location.at);
        *state += i64::from(self.0.is_none_or(is_counted));
        Ok(())
    }

    fn merge(&self, state: &mut i64, later: &i64, _: &Partition) -> Result<()> {
        *state += later;
        Ok(())
    }

    fn result(&self, state: &i64) -> Result<Outcome> {
        Ok(Outcome::Value(Value::Int8(*state)))
    }
}

/// The window accumulator for the `sum` of an integer column, as a `bigint`.
pub(super) struct Integers(pub usize);

impl Accumulator for Integers {
    type State = Option<i128>;

    const WORK: usize = 1;

    fn empty(&self) -> Option<i128> {
        None
    }

    fn add(
        &self,
        state: &mut Option<i128>,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        let values = array(partition, location, self.0).as_primitive::<Int64Type>();
        if values.is_valid(location.at) {
            *state = Some(state.unwrap_or(0) + i128::from(values.value(location.at)));
        }
        Ok(())
    }

    fn merge(&self, state: &mut Option<i128>, later: &Option<i128>, _: &Partition) -> Result<()> {
        if let Some(later) = later {
            *state = Some(state.unwrap_or(0) + later);
        }
        Ok(())
    }

    fn result(&self, state: &Option<i128>) -> Result<Outcome> {
        let Some(sum) = state else {
            return Ok(Outcome::Value(Value::Null));
        };
        let sum = i64::try_from(*sum).map_err(|_| out_of_range("bigint out of range"))?;
        Ok(Outcome::Value(Value::Int8(sum)))
    }
}

fn out_of_range(message: &str) -> DataFusionError {
    wrap(Failure::new(SqlState::NumericOutOfRange, message))
}

/// The sum or average of floats.
pub(super) struct Floats {
    column: usize,
    average: bool,
    returns: DataType,
}

impl Floats {
    pub(super) fn new(column: usize, average: bool, returns: DataType) -> Floats {
        Floats {
            column,
            average,
            returns,
        }
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct FloatSum {
    sum: f64,
    count: i64,
    /// Whether a value was infinite. If not, an infinite sum is an overflow.
    has_infinity: bool,
}

impl Accumulator for Floats {
    type State = FloatSum;

    const WORK: usize = 1;
    const ROWS_IN_ORDER: usize = FLOATS_IN_ORDER;

    fn empty(&self) -> FloatSum {
        FloatSum::default()
    }

    fn add(&self, state: &mut FloatSum, partition: &Partition, location: Location) -> Result<()> {
        let values = array(partition, location, self.column).as_primitive::<Float64Type>();
        if values.is_valid(location.at) {
            let value = values.value(location.at);
            state.sum += value;
            state.count += 1;
            state.has_infinity |= value.is_infinite();
        }
        Ok(())
    }

    fn merge(&self, state: &mut FloatSum, later: &FloatSum, _: &Partition) -> Result<()> {
        state.sum += later.sum;
        state.count += later.count;
        state.has_infinity |= later.has_infinity;
        Ok(())
    }

    fn result(&self, state: &FloatSum) -> Result<Outcome> {
        if state.count == 0 {
            return Ok(Outcome::Value(Value::Null));
        }
        let value = if self.average {
            Value::Float8(state.sum / state.count as f64)
        } else if self.returns == DataType::Float4 {
            // The sum of `real` is computed in double precision.
            Value::Float4(state.sum as f32)
        } else {
            Value::Float8(state.sum)
        };
        let is_infinite = match &value {
            Value::Float4(sum) => sum.is_infinite(),
            _ => state.sum.is_infinite(),
        };
        if is_infinite && !state.has_infinity {
            Err(out_of_range("value out of range: overflow"))
        } else {
            Ok(Outcome::Value(value))
        }
    }
}

/// The exact sum or average of integers and numerics.
pub(super) struct Exact {
    column: usize,
    average: bool,
    of: arrow::datatypes::DataType,
}

impl Exact {
    pub(super) fn new(column: usize, average: bool, of: DataType) -> Exact {
        Exact {
            column,
            average,
            of: arrow_type(&of),
        }
    }
}

impl Accumulator for Exact {
    type State = ExactSum;

    const WORK: usize = 3;

    fn empty(&self) -> ExactSum {
        ExactSum::default()
    }

    fn add(&self, state: &mut ExactSum, partition: &Partition, location: Location) -> Result<()> {
        state.add(array(partition, location, self.column), location.at)
    }

    fn merge(&self, state: &mut ExactSum, later: &ExactSum, _: &Partition) -> Result<()> {
        state.merge(later)
    }

    fn result(&self, state: &ExactSum) -> Result<Outcome> {
        let value = state.value(&self.of, self.average).map_err(wrap)?;
        Ok(Outcome::Value(value.map_or(Value::Null, Value::Numeric)))
    }

    fn held(&self, state: &ExactSum) -> usize {
        state.heap_bytes()
    }

    fn result_work(&self, _: &ExactSum) -> usize {
        20
    }
}

/// Variance and standard deviation of floats.
pub(super) struct FloatSpread {
    pub column: usize,
    pub statistic: Statistic,
}

impl Accumulator for FloatSpread {
    type State = variance::Floats;

    const WORK: usize = 2;
    const ROWS_IN_ORDER: usize = FLOATS_IN_ORDER;

    fn empty(&self) -> variance::Floats {
        variance::Floats::new(self.statistic)
    }

    fn add(
        &self,
        state: &mut variance::Floats,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        let values = array(partition, location, self.column).as_primitive::<Float64Type>();
        if values.is_valid(location.at) {
            state.add(values.value(location.at))
        } else {
            Ok(())
        }
    }

    fn merge(
        &self,
        state: &mut variance::Floats,
        later: &variance::Floats,
        _: &Partition,
    ) -> Result<()> {
        state.merge(later)
    }

    fn result(&self, state: &variance::Floats) -> Result<Outcome> {
        let value = state.value().map_or(Value::Null, Value::Float8);
        Ok(Outcome::Value(value))
    }
}

/// Variance and standard deviation of integers and numerics.
pub(super) struct ExactSpread {
    pub column: usize,
    pub statistic: Statistic,
}

impl Accumulator for ExactSpread {
    type State = variance::Exact;

    const WORK: usize = 10;

    fn empty(&self) -> variance::Exact {
        variance::Exact::new(self.statistic)
    }

    fn add(
        &self,
        state: &mut variance::Exact,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        state.add(array(partition, location, self.column), location.at)
    }

    fn merge(
        &self,
        state: &mut variance::Exact,
        later: &variance::Exact,
        _: &Partition,
    ) -> Result<()> {
        state.merge(later)
    }

    fn result(&self, state: &variance::Exact) -> Result<Outcome> {
        let value = state.value()?.map_or(Value::Null, Value::Numeric);
        Ok(Outcome::Value(value))
    }

    fn held(&self, state: &variance::Exact) -> usize {
        state.heap_bytes()
    }

    fn result_work(&self, _: &variance::Exact) -> usize {
        100
    }
}

/// The sum or average of vectors.
pub(super) struct Vectors {
    column: usize,
    empty: centroid::Total,
}

impl Vectors {
    pub(super) fn new(column: usize, average: bool, of: DataType) -> Vectors {
        Vectors {
            column,
            empty: centroid::Total::new(average, of),
        }
    }
}

impl Accumulator for Vectors {
    type State = centroid::Total;

    const WORK: usize = 100;

    fn empty(&self) -> centroid::Total {
        self.empty.clone()
    }

    fn add(
        &self,
        state: &mut centroid::Total,
        partition: &Partition,
        location: Location,
    ) -> Result<()> {
        state.push(array(partition, location, self.column), location.at)
    }

    fn merge(
        &self,
        state: &mut centroid::Total,
        later: &centroid::Total,
        _: &Partition,
    ) -> Result<()> {
        state.merge(later)
    }

    fn result(&self, state: &centroid::Total) -> Result<Outcome> {
        state.value().map(Outcome::Value)
    }

    fn result_work(&self, _: &centroid::Total) -> usize {
        100
    }

    fn held(&self, state: &centroid::Total) -> usize {
        state.bytes()
    }
}
