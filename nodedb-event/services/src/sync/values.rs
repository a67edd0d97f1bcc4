//! Values in messages: JSON as `/v1/query` has it, or strings in the text format, which are exact for every type.
//!
//! JSON that the parser of messages would change is sent as a string in a [`WRAPPED`] object (W4).

use arrow::array::RecordBatch;
use nodedb_sync::{Object, WRAPPED, is_too_deep, unwrapped};
use nodedb_transaction::write::sync::as_text;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, budget, text};
use serde_json::Value as Json;

use crate::json_size::decoded_bytes;
use crate::json_value;

#[derive(Clone, Copy)]
pub(super) struct Format {
    pub is_text: bool,
}

impl Format {
    pub fn write(self, value: &Value) -> Json {
        match value {
            _ if self.is_text => as_text(value),
            Value::Null => Json::Null,
            Value::Text(text) => text.clone().into(),
            _ => {
                let mut written = String::new();
                json_value::write(value, &mut written);
                budget::reserve(decoded_bytes(written.as_bytes(), usize::MAX));
                let is_plain = |json: &Json| {
                    !json.is_null() && !is_too_deep(json) && unwrapped(json).is_none()
                };
                let parsed = json_value::check_exact(&written).ok();
                parsed
                    .and_then(|()| serde_json::from_str(&written).ok())
                    .filter(is_plain)
                    .unwrap_or_else(|| serde_json::json!({ WRAPPED: written }))
            }
        }
    }

    pub fn read(self, json: &Json, data_type: &DataType) -> Result<Value> {
        budget::scope(|| match json {
            Json::String(text) if self.is_text => text::parse(text, data_type),
            _ if let Some(written) = unwrapped(json) => {
                if data_type.is_json() {
                    text::parse(written, data_type)
                } else {
                    json_value::read(json_value::validated(written)?, data_type)
                }
            }
            // What was pulled must be the same when it is pushed.
            _ => json_value::read(&json.to_string(), data_type),
        })
    }

    /// Encodes a row for a sync message, as a JSON object keyed by column name. `columns` gives the position in `table` of
    /// each of the `values`.
    pub fn object<'a>(
        self,
        table: &Collection,
        columns: &[usize],
        values: impl IntoIterator<Item = &'a Value>,
    ) -> Object {
        let member =
            |(at, value): (&usize, &Value)| (table.columns[*at].name.clone(), self.write(value));
        columns.iter().zip(values).map(member).collect()
    }

    /// Reads the values of a primary key from a JSON object, in key order. Fails with 22023 unless the object has exactly
    /// the key's columns.
    pub fn key(self, table: &Collection, key: &Object) -> Result<Vec<Value>> {
        let wrong = || {
            let message = format!(
                "a key of table \"{}\" needs a value for exactly ({})",
                table.name,
                table.names_of(&table.key)
            );
            Failure::new(SqlState::InvalidParameterValue, message)
        };
        let value = |at: &usize| match key.get(&table.columns[*at].name) {
            Some(json) if !json.is_null() && key.len() == table.key.len() => {
                self.read(json, &table.columns[*at].data_type)
            }
            _ => Err(wrong()),
        };
        table.key.iter().map(value).collect()
    }
}

/// One row of a result, as the table stores it: without the padding of `CHAR(n)`.
pub(super) fn row_at(batch: &RecordBatch, row: usize, types: &[DataType]) -> Result<Vec<Value>> {
    let value = |(array, data_type): (&arrow::array::ArrayRef, &DataType)| {
        let mut value = value_at(array, row, data_type)?;
        if let (Value::Text(text), DataType::Char(_)) = (&mut value, data_type) {
            text.truncate(text.trim_end_matches(' ').len());
        }
        Ok(value)
    };
    batch.columns().iter().zip(types).map(value).collect()
}
