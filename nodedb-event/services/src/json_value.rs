//! Converts SQL values to and from the JSON of HTTP requests and sync messages.

use std::collections::BTreeMap;

use nodedb_types::value::{Array, Dimension, Element, Record};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text, untrusted_json};
use serde_json::Value as Json;

use crate::json_text;

/// Converts a JSON parameter to a value of `data_type`. `json` must be valid JSON without surrounding whitespace. It
/// is passed as text so that long numbers are not rounded.
///
/// A string or a number is parsed as a literal of the type. For example, `"[1]"` as `jsonb` gives the array `[1]`.
/// An array converts to a vector, an array or a document. An object converts to a row or a document. An array or
/// object for any other type fails with 42804.
pub fn parameter(json: &str, data_type: &DataType) -> Result<Value> {
    match data_type {
        DataType::Array(element) if json.starts_with('[') => array(json, *element, parameter),
        _ if json.starts_with('"') => text::parse(&string(json)?, data_type),
        _ => read(json, data_type),
    }
}

/// Converts JSON text to a SQL value of `data_type`. It is the inverse of [`write()`]. A JSON string that is converted
/// to `json` or `jsonb` stays a string: `"[1]"` does not become an array, as it does in [`parameter`].
pub fn read(json: &str, data_type: &DataType) -> Result<Value> {
    let mismatch = || {
        let message = format!(
            "invalid JSON value for a parameter of type {}",
            data_type.name()
        );
        Failure::new(SqlState::DatatypeMismatch, message)
    };
    match (json.as_bytes().first(), data_type) {
        (Some(b'n'), _) => Ok(Value::Null),
        _ if data_type.is_json() => text::parse(json, data_type),
        (Some(b'"'), _) => text::parse(&string(json)?, data_type),
        (Some(b'['), _) if data_type.is_dense_vector() => text::parse(json, data_type),
        (Some(b'['), DataType::Array(element)) => array(json, *element, read),
        (Some(b'{'), DataType::Record(of)) if let Some(fields) = of.fields() => {
            let mut members = BTreeMap::from_iter(json_text::members(json).map_err(malformed)?);
            let values = fields
                .iter()
                .map(|field| match members.remove(&field.name) {
                    Some(member) => read(member, &field.data_type),
                    None => Ok(Value::Null),
                });
            let values = values.collect::<Result<Vec<Value>>>()?;
            if members.is_empty() {
                Record::new(*of, &values).map(Value::Record)
            } else {
                Err(mismatch())
            }
        }
        (Some(b'[' | b'{'), _) => Err(mismatch()),
        _ => text::parse(json, data_type),
    }
}

/// Fails with 22P02, such as for half of a surrogate pair.
fn string(json: &str) -> Result<String> {
    serde_json::from_str(json).map_err(malformed)
}

fn malformed(error: serde_json::Error) -> Failure {
    Failure::new(
        SqlState::InvalidTextRepresentation,
        format!("invalid JSON in a parameter: {error}"),
    )
}

/// An array parameter. Nested JSON arrays are further dimensions, unless the elements are written as arrays themselves.
fn array(
    json: &str,
    element: Element,
    read: fn(&str, &DataType) -> Result<Value>,
) -> Result<Value> {
    let of = DataType::from(element);
    let is_nested = |item: &&str| item.starts_with('[') && !of.is_json() && !of.is_dense_vector();
    budget::scan(json.len());
    let mut items = json_text::elements(json).map_err(malformed)?;
    let mut shape = vec![Dimension::of_length(items.len())];
    while items.first().is_some_and(is_nested) {
        Dimension::check_count(shape.len() + 1)?;
        let mut length = None;
        for part in budget::ticking(std::mem::take(&mut items)) {
            match json_text::elements(part) {
                Ok(part) if part.len() == *length.get_or_insert(part.len()) => items.extend(part),
                _ => {
                    let message = "nested arrays must have matching dimensions";
                    return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
                }
            }
        }
        shape.extend(length.map(Dimension::of_length));
    }
    let items = budget::ticking(items).map(|item| read(item, &of));
    Array::shaped(element, &shape, &items.collect::<Result<Vec<_>>>()?).map(Value::Array)
}

/// Validates a JSON text and returns it without surrounding whitespace. Fails with 22P02 if it is malformed.
pub fn validated(json: &str) -> Result<&str> {
    json_text::validated(json).map_err(malformed)
}

/// Checks that parsing a valid JSON text into [`Json`] loses nothing. Fails with 22003 if a number would be rounded,
/// and with 22023 if an object has a key that the JSON parser reserves for its own use.
pub fn check_exact(json: &str) -> Result<()> {
    let digits = |number: &str| {
        let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
        mantissa
            .replace('.', "")
            .trim_matches(['-', '0'])
            .to_owned()
    };
    let is_rounded = |number: &str| {
        let is_short = number.len() <= f64::DIGITS as usize && !number.contains(['e', 'E']);
        !is_short
            && !number
                .parse::<serde_json::Number>()
                .is_ok_and(|parsed| digits(&parsed.to_string()) == digits(number))
    };
    untrusted_json::check_names(json.as_bytes())
        .map_err(|error| Failure::new(SqlState::InvalidParameterValue, error.to_string()))?;
    let (mut at, mut is_quoted) = (0, false);
    while let Some(byte) = json.as_bytes().get(at) {
        match byte {
            b'\\' => at += 1,
            b'"' => is_quoted = !is_quoted,
            b'-' | b'0'..=b'9' if !is_quoted => {
                let length = json[at..]
                    .bytes()
                    .take_while(|byte| b"0123456789+-.eE".contains(byte))
                    .count();
                if is_rounded(&json[at..at + length]) {
                    let message = "a number has too many digits for a sync message";
                    return Err(Failure::new(SqlState::NumericOutOfRange, message));
                }
                at += length - 1;
            }
            _ => {}
        }
        at += 1;
    }
    Ok(())
}

/// Appends a value to `out` as JSON. An `int8` becomes a number, JSON is embedded, vectors and arrays become arrays, and
/// values that JSON has no type for become strings.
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
        Value::Record(row) => nodedb_types::json::write_fields_with(row, ",", out, write),
        other => {
            let mut written = String::new();
            text::format(other, &mut written);
            out.push_str(&Json::String(written).to_string());
        }
    }
}
