//! Values into arrays and back.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute;
use arrow::datatypes::{Schema, SchemaRef};
use nodedb_types::arrow_map::{array_of_values, value_at};
use nodedb_types::{DataType, Failure, Result, Value, budget};

use crate::size::{heap_bytes, null_bytes};

/// Builds an Arrow array of `data_type` from one value per row.
pub fn array_of<'a>(
    data_type: &DataType,
    values: impl IntoIterator<Item = &'a Value>,
) -> Result<ArrayRef> {
    let reserve = |value: &&Value| budget::reserve(heap_bytes(value));
    array_of_values(data_type, &mut values.into_iter().inspect(reserve))
}

/// Returns the value in an Arrow array that has exactly one row.
pub fn single(array: &dyn Array, data_type: &DataType) -> Result<Value> {
    value_at(array, 0, data_type)
}

/// Creates a batch that has `rows` rows and no columns.
pub fn rows_only(rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)
        .map_err(|e| Failure::internal(format!("an empty batch: {e}")))
}

/// Builds the Arrow schema for result columns. All its fields are nullable.
pub fn result_schema(columns: &[crate::catalog::ResultColumn]) -> SchemaRef {
    let fields: Vec<_> = columns
        .iter()
        .map(|c| nodedb_types::arrow_map::field(&c.name, &c.data_type, true))
        .collect();
    Arc::new(Schema::new(fields))
}

/// Creates a batch from arrays that match `schema`, which comes from [`result_schema`].
pub fn batch_of(schema: SchemaRef, arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema, arrays, &options)
        .map_err(|e| Failure::internal(format!("a result batch: {e}")))
}

/// The result of evaluating an expression: an array with one value per row, or a single value for all rows.
#[derive(Clone, Debug)]
pub struct Evaluated {
    pub array: ArrayRef,
    pub scalar: bool,
}

impl Evaluated {
    pub fn per_row(array: ArrayRef) -> Evaluated {
        Evaluated {
            array,
            scalar: false,
        }
    }

    /// Returns the index at which this result's Arrow array holds the value for the input row `row`. That is `row` itself,
    /// or 0 if the result is a single value for all rows.
    pub fn at(&self, row: usize) -> usize {
        if self.scalar { 0 } else { row }
    }

    pub fn value(&self, row: usize, data_type: &DataType) -> Result<Value> {
        let value = value_at(&self.array, self.at(row), data_type)?;
        budget::scan(heap_bytes(&value));
        Ok(value)
    }

    /// Returns an array with a value for each of `rows` rows. A single shared value is repeated.
    pub(crate) fn into_array(self, rows: usize) -> Result<ArrayRef> {
        if !self.scalar {
            return Ok(self.array);
        }
        if rows == 1 {
            return Ok(self.array);
        }
        let bytes = self.array.to_data().get_slice_memory_size();
        budget::reserve(bytes.map_err(arrow_failure)?.saturating_mul(rows));
        let zeros = UInt32Array::from(vec![0; rows]);
        compute::take(&self.array, &zeros, None).map_err(arrow_failure)
    }
}

/// Marks those of `rows` rows as NULL in which any argument is NULL. Returns `None` if there is no such row.
pub(crate) fn nulls_of_any(arguments: &[Evaluated], rows: usize) -> Option<NullBuffer> {
    let mut all: Option<NullBuffer> = None;
    for argument in arguments {
        if !argument.scalar {
            all = NullBuffer::union(all.as_ref(), argument.array.nulls());
        } else if argument.array.is_null(0) {
            return Some(NullBuffer::new_null(rows));
        }
    }
    all.filter(|nulls| nulls.null_count() > 0)
}

/// Puts `values`, in their order, into the rows that `mask` selects. The other rows are NULL.
pub(crate) fn spread(values: &dyn Array, mask: &BooleanArray) -> Result<ArrayRef> {
    // `take` builds a position for each element of a vector.
    budget::reserve(2 * null_bytes(values.data_type()) * mask.len());
    let mut positions = 0u32..;
    let place = |is_selected| if is_selected { positions.next() } else { None };
    let places: UInt32Array = mask.values().iter().map(place).collect();
    compute::take(values, &places, None).map_err(arrow_failure)
}

pub fn arrow_failure(error: arrow::error::ArrowError) -> Failure {
    Failure::internal(format!("evaluating an expression: {error}"))
}
