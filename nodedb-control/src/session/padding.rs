//! Restores the trailing blanks of the `CHAR(n)` values in a result. They are stored and computed without them.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch, StringBuilder};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::arrow_map::text;
use nodedb_types::{DataType, Failure, Result, budget};

/// Padding holds a value twice: by itself and in its array.
pub const PADDED_COPIES: usize = 2;

/// The sum of the lengths of the `CHAR(n)` columns.
pub fn padded_row_bytes(columns: &[ResultColumn]) -> usize {
    let length = |column: &ResultColumn| match column.data_type {
        DataType::Char(length) => length as usize,
        _ => 0,
    };
    columns.iter().map(length).sum()
}

/// Returns the batch with its `CHAR(n)` values padded to n characters.
pub fn padded(batch: &RecordBatch, columns: &[ResultColumn]) -> Result<RecordBatch> {
    let mut arrays = batch.columns().to_vec();
    for (array, column) in arrays.iter_mut().zip(columns) {
        if let DataType::Char(length) = column.data_type {
            budget::reserve(PADDED_COPIES * array.len() * length as usize);
            let mut values = StringBuilder::with_capacity(
                array.len(),
                (array.len() - array.null_count()) * length as usize,
            );
            let blanks = " ".repeat(length as usize);
            for row in 0..array.len() {
                if array.is_null(row) {
                    values.append_null();
                    continue;
                }
                let text = text(&**array, row)?;
                std::fmt::Write::write_str(&mut values, text).expect("a builder takes all");
                values.append_value(blanks.get(text.chars().count()..).unwrap_or_default());
            }
            *array = Arc::new(values.finish());
        }
    }
    RecordBatch::try_new(batch.schema(), arrays)
        .map_err(|error| Failure::internal(error.to_string()))
}
