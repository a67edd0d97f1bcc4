//! The memory that values take, and the limit on a value that is being built.

pub mod encoded;
pub mod shared;

use arrow::datatypes::DataType as Arrow;
use nodedb_types::{Failure, Result, SqlState, Value, budget, limits};

/// Checks the size of a value that is about to be built, and charges its memory. A function whose result can be much longer
/// than its arguments calls this first.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    check_length(bytes)?;
    budget::reserve(bytes);
    Ok(())
}

/// Fails with 54000 if a value of `bytes` bytes exceeds the size limit of a statement.
pub fn check_length(bytes: usize) -> Result<()> {
    if bytes > limits::STATEMENT_BYTES_MAX {
        Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "requested length too large",
        ))
    } else {
        Ok(())
    }
}

/// Returns the bytes that a value occupies on the heap, not counting the `Value` itself.
pub fn heap_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) | Value::Jsonb(text) => text.len(),
        Value::Logical(value) => value.byte_length(),
        Value::Bytea(bytes) | Value::Geometry(bytes) | Value::Geography(bytes) => bytes.len(),
        Value::Vector(elements) => elements.len() * size_of::<f32>(),
        Value::Array(array) => array.bytes().len(),
        Value::Record(row) => row.bytes().len(),
        Value::Numeric(number) => number.heap_bytes(),
        _ => 0,
    }
}

/// Returns the approximate bytes of a NULL in an Arrow array. A vector of a fixed size takes its full width.
pub fn null_bytes(of: &Arrow) -> usize {
    match of {
        Arrow::FixedSizeList(_, length) => *length as usize * size_of::<f32>(),
        other => other.primitive_width().unwrap_or(size_of::<u64>()),
    }
}
