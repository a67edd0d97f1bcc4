//! `sum` and `avg` of `vector` and `halfvec`, element by element, in double precision.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType as Arrow, Field, FieldRef};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, GroupsAccumulator, Signature, Volatility,
};
use nodedb_expr::batch::array_of;
use nodedb_expr::function::vector::computed_halfvec;
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::vector::as_elements;
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::error::wrap;
use super::groups::{self, RowAccumulator};

#[derive(Debug, PartialEq, Eq, Hash)]
struct Centroid {
    average: bool,
    of: DataType,
    signature: Signature,
}

/// Creates the `sum` or `avg` aggregate for vectors of the type `of`. The result has the same type.
pub(super) fn of(average: bool, of: DataType) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::from(Centroid {
        average,
        of,
        signature: Signature::any(1, Volatility::Immutable),
    }))
}

fn elements() -> FieldRef {
    Arc::new(Field::new_list_field(Arrow::Float64, true))
}

impl AggregateUDFImpl for Centroid {
    fn name(&self) -> &str {
        if self.average {
            "average_vector"
        } else {
            "sum_of_vectors"
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[Arrow]) -> Result<Arrow> {
        Ok(arrow_type(&self.of))
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Total::new(self.average, self.of)))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(groups::of(Total::new(self.average, self.of)))
    }

    fn state_fields(&self, arguments: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let name = arguments.name;
        Ok(vec![
            Arc::new(Field::new(
                format!("{name}[sums]"),
                Arrow::List(elements()),
                true,
            )),
            Arc::new(Field::new(format!("{name}[count]"), Arrow::Int64, true)),
        ])
    }
}

#[derive(Clone, Debug)]
pub(super) struct Total {
    average: bool,
    of: DataType,
    sums: Vec<f64>,
    count: i64,
}

impl Total {
    /// Creates an empty running sum or average of vectors of the type `of`.
    pub(super) fn new(average: bool, of: DataType) -> Total {
        Total {
            average,
            of,
            sums: Vec::new(),
            count: 0,
        }
    }

    /// Adds as many vectors as `count` says, whose sums these are.
    fn add(&mut self, values: impl ExactSizeIterator<Item = f64>, count: i64) -> Result<()> {
        if self.count == 0 {
            self.sums = vec![0.0; values.len()];
        }
        if self.sums.len() != values.len() {
            return Err(wrap(Failure::new(
                SqlState::DataException,
                format!(
                    "different vector dimensions {} and {}",
                    self.sums.len(),
                    values.len()
                ),
            )));
        }
        for (sum, value) in self.sums.iter_mut().zip(values) {
            *sum += value;
        }
        self.count += count;
        Ok(())
    }

    /// Adds the vector of a row, unless it is NULL.
    pub(super) fn push(&mut self, values: &ArrayRef, row: usize) -> Result<()> {
        match as_elements(&value_at(values, row, &self.of).map_err(wrap)?) {
            Some(vector) => self.add(vector.iter().map(|x| f64::from(*x)), 1),
            None => Ok(()),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.sums.capacity() * size_of::<f64>()
    }

    pub(super) fn merge(&mut self, other: &Total) -> Result<()> {
        match other.count {
            0 => Ok(()),
            count => self.add(other.sums.iter().copied(), count),
        }
    }

    pub(super) fn value(&self) -> Result<Value> {
        if self.count == 0 {
            return Ok(Value::Null);
        }
        let divisor = if self.average { self.count as f64 } else { 1.0 };
        let elements: Vec<f32> = self.sums.iter().map(|sum| (sum / divisor) as f32).collect();
        if elements.iter().any(|x| !x.is_finite()) {
            return Err(wrap(Failure::new(
                SqlState::NumericOutOfRange,
                "value out of range: overflow",
            )));
        }
        match self.of {
            DataType::Vector(_) => Ok(Value::Vector(elements)),
            _ => computed_halfvec(&elements).map_err(wrap),
        }
    }
}

impl RowAccumulator for Total {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        self.push(&values[0], row)
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        let counts = states[1].as_primitive::<arrow::datatypes::Int64Type>();
        if counts.is_null(row) || counts.value(row) == 0 {
            return Ok(());
        }
        let sums = states[0].as_list::<i32>().value(row);
        let sums = sums.as_primitive::<arrow::datatypes::Float64Type>();
        self.add(sums.values().iter().copied(), counts.value(row))
    }
}

impl Accumulator for Total {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let array = array_of(&self.of, [&self.value()?]).map_err(wrap)?;
        ScalarValue::try_from_array(&array, 0)
    }

    fn size(&self) -> usize {
        size_of::<Total>() + super::size::with_result(self.bytes(), self.of)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let sums = arrow::array::Float64Array::from(self.sums.clone());
        let offsets = OffsetBuffer::from_lengths([sums.len()]);
        let list = ListArray::try_new(elements(), offsets, Arc::new(sums), None)?;
        Ok(vec![
            ScalarValue::List(Arc::new(list)),
            ScalarValue::Int64(Some(self.count)),
        ])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }
}
