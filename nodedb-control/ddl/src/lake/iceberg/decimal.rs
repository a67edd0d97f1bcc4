//! Publishes every `numeric` as a decimal of Iceberg, so that other engines compare and add numbers.
//!
//! Iceberg's decimals have a fixed scale and at most 38 digits. A cold table stores the other kinds of `numeric` as text,
//! which keeps the scale of each value. Its copy for Iceberg has decimals instead.

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::file_set::Field;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};

const PRECISION: u8 = 38;
/// The scale for a `numeric` without one. It is the scale that Spark gives to a decimal of unknown size.
const DEFAULT_SCALE: u8 = 18;

/// Returns the type that a column has in Iceberg's files.
pub(in crate::lake) fn published(of: DataType) -> DataType {
    of.map_element(|element| {
        let scale = match element {
            DataType::Numeric(None) => DEFAULT_SCALE,
            DataType::WideNumeric(_, scale) => scale.clamp(0, PRECISION.into()) as u8,
            other => return other,
        };
        DataType::Numeric(Some((PRECISION, scale)))
    })
}

/// Converts rows with the columns `fields` to their [`published`] types. Fails with 22003 if that would change a number.
pub(in crate::lake) fn converted(batch: RecordBatch, fields: &[Field]) -> Result<RecordBatch> {
    let is_kept = |field: &Field| published(field.data_type) == field.data_type;
    if fields.iter().all(is_kept) {
        return Ok(batch);
    }
    let mut columns = Vec::new();
    for (array, field) in batch.columns().iter().zip(fields) {
        let array = if is_kept(field) {
            array.clone()
        } else {
            decimals(array, field)?
        };
        columns.push((&field.name, array));
    }
    RecordBatch::try_from_iter(columns).map_err(|error| Failure::internal(error.to_string()))
}

fn decimals(array: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    let to = published(field.data_type);
    let mut builder = BatchBuilder::named(&[("", to)]);
    for row in 0..array.len() {
        budget::tick();
        let value = value_at(array, row, &field.data_type)?;
        let is_exact = |own: &Value| are_equal(own, &value);
        let Some(decimal) = value.clone().coerce(&to).ok().filter(is_exact) else {
            let mut shown = String::new();
            text::format(&value, &mut shown);
            let (name, to) = (&field.name, to.spelling());
            let message = format!(
                "value \"{shown:.100}\" of column \"{name}\" does not fit into Iceberg's {to}"
            );
            return Err(
                Failure::new(SqlState::NumericOutOfRange, message).with_detail(
                    "A column with a precision of at most 38 is published with its own scale.",
                ),
            );
        };
        builder.push_value(0, &decimal)?;
        builder.end_row();
    }
    Ok(builder.finish()?.column(0).clone())
}

/// Compares numbers, or arrays of them, without regard to their scales.
fn are_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => a.items().ok() == b.items().ok(),
        _ => a == b,
    }
}
