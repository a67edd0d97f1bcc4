//! The memory that a listener needs to encode one result row.
//!
//! The columns of a batch can share one array, so `SELECT a, a, a, …` costs its statement the size of `a` once. Its
//! encoded row holds every copy.

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use nodedb_types::{Result, budget};

/// Batches up to this size need no closer look, bytes.
const SMALL_BATCH_BYTES: usize = 1 << 20;

/// Fails with 53200 if the largest row of a batch does not fit into the memory for statements.
pub(super) fn check(batch: &RecordBatch) -> Result<()> {
    if batch.get_array_memory_size() <= SMALL_BATCH_BYTES {
        return Ok(());
    }
    let row_bytes = |row| {
        batch
            .columns()
            .iter()
            .map(|array| cell_bytes(array, row))
            .sum()
    };
    let largest: Option<usize> = (0..batch.num_rows()).map(row_bytes).max();
    budget::scope(|| {
        budget::reserve(largest.unwrap_or_default());
        Ok(())
    })
}

/// The size of a value that can be long; the average of the array for nested values.
fn cell_bytes(array: &ArrayRef, row: usize) -> usize {
    if let Some(texts) = array.as_string_opt::<i32>() {
        texts.value(row).len()
    } else if let Some(bytes) = array.as_binary_opt::<i32>() {
        bytes.value(row).len()
    } else if array.data_type().is_nested() {
        array.get_buffer_memory_size() / array.len()
    } else {
        0
    }
}
