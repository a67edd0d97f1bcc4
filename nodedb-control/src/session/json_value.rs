//! Values as the JSON of requests and replies has them.

use nodedb_types::value::{Array, Dimension, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};
use serde_json::Value as Json;

/// A parameter as JSON has it: its text is read as a literal of the type would be. An array of
/// numbers is a vector or an array, as the type says; for jsonb anything is a value, strings included.
pub fn parameter(json: &Json, data_type: &DataType) -> Result<Value> {
    let written = match json {
        Json::Null => return Ok(Value::Null),
        json if data_type.is_json() => match json {
            // A string is JSON text, as it would be in SQL.
            Json::String(text) => text.clone(),
            json => json.to_string(),
        },
        Json::String(text) => text.clone(),
        Json::Bool(_) | Json::Number(_) => json.to_string(),
        Json::Array(_) if data_type.is_dense_vector() => json.to_string(),
        Json::Array(items) if let DataType::Array(element) = data_type => {
            return array(items, *element).map(Value::Array);
        }
        Json::Object(members)
            if let DataType::Record(of) = data_type
                && let Some(fields) = of.fields()
                && members
                    .keys()
                    .all(|key| fields.iter().any(|field| field.name == *key)) =>
        {
            let values = fields.iter();
            let values = values.map(|field| parameter(&json[&field.name], &field.data_type));
            let values = values.collect::<Result<Vec<Value>>>()?;
            return nodedb_types::value::Record::new(*of, &values).map(Value::Record);
        }
        Json::Array(_) | Json::Object(_) => {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "invalid JSON value for a parameter of type {}",
                    data_type.name()
                ),
            ));
        }
    };
    text::parse(&written, data_type)
}

/// An array parameter. Nested JSON arrays are further dimensions, unless the elements are written as arrays themselves.
fn array(items: &[Json], element: Element) -> Result<Array> {
    let of = DataType::from(element);
    let mut shape = vec![Dimension::of_length(items.len())];
    let mut items: Vec<&Json> = items.iter().collect();
    while let Some(Json::Array(first)) = items
        .first()
        .filter(|_| !of.is_json() && !of.is_dense_vector())
    {
        let length = first.len();
        shape.push(Dimension::of_length(length));
        let parts = items
            .iter()
            .map(|part| part.as_array().filter(|part| part.len() == length));
        let parts = parts.collect::<Option<Vec<_>>>().ok_or_else(|| {
            Failure::new(
                SqlState::InvalidTextRepresentation,
                "nested arrays must have matching dimensions",
            )
        })?;
        items = parts.into_iter().flatten().collect();
    }
    let items = items.into_iter().map(|item| parameter(item, &of));
    Array::shaped(element, &shape, &items.collect::<Result<Vec<_>>>()?)
}

/// Appends a value: int8 as a number, JSON embedded, vectors and arrays as arrays, and what JSON lacks as a string.
pub fn write(value: &Value, out: &mut String) {
    match value {
        Value::Null => out.push_str("null"),
        Value::Bool(v) => out.push_str(if *v { "true" } else { "false" }),
        Value::Int2(v) => out.push_str(&v.to_string()),
        Value::Int4(v) => out.push_str(&v.to_string()),
        Value::Int8(v) => out.push_str(&v.to_string()),
        Value::Float4(v) if v.is_finite() => text::format(value, out),
        Value::Float8(v) if v.is_finite() => text::format(value, out),
        Value::Jsonb(json) => out.push_str(json),
        Value::Logical(v) if v.data_type().is_json() => {
            let mut document = String::new();
            v.output(&mut document);
            // A streamed row is one line. JSON has line breaks only between tokens.
            out.push_str(&document.replace(['\n', '\r'], " "));
        }
        // Elements are finite, and their text form is that of a JSON array.
        Value::Vector(_) => text::format(value, out),
        Value::Logical(v) if v.data_type().is_dense_vector() => v.output(out),
        Value::Array(array) => array.write_nested(["[", ",", "]"], out, write),
        Value::Record(row) => {
            out.push('{');
            row.shown(|at, field, value| {
                if at > 0 {
                    out.push(',');
                }
                nodedb_types::json::quote(&field.name, out);
                out.push(':');
                write(&value, out);
            });
            out.push('}');
        }
        other => {
            let mut written = String::new();
            text::format(other, &mut written);
            out.push_str(&Json::String(written).to_string());
        }
    }
}
