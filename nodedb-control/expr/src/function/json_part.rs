//! Assignment to a part of a `jsonb` value: `SET document['a'][2] = …`.
//!
//! Missing containers on the way are created: an array for an integer subscript, an object for a key. An array is
//! filled with `null` up to a position behind its end.

use nodedb_types::json::{DEPTH_MAX, Json, canonical};
use nodedb_types::{Failure, Result, SqlState, Value};

use super::record::internal;
use super::{Argument, Function, wrong_arguments};
use crate::size::check_size;

/// The function that replaces a part of a `jsonb` value. Its arguments are the document, the new part, and the subscripts
/// as integers or texts.
pub static WITH_JSON_PART: Function = internal("jsonb_with_part", &[Argument::Any], |values, _| {
    with_json_part(values)
})
.variadic()
.sees_null();

/// Returns a `jsonb` value in which a part is replaced. `values` are the arguments of [`WITH_JSON_PART`].
pub fn with_json_part(values: &[Value]) -> Result<Value> {
    let [document, part, subscripts @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let key = |subscript: &Value| match subscript {
        Value::Int4(position) => Ok(position.to_string()),
        Value::Text(key) => Ok(key.clone()),
        _ => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "jsonb subscript in assignment must not be null",
        )),
    };
    let path = subscripts.iter().map(key).collect::<Result<Vec<_>>>()?;
    if path.len() > DEPTH_MAX {
        return Err(Failure::new(
            SqlState::StatementTooComplex,
            "too many subscripts",
        ));
    }
    let mut document = match document {
        Value::Jsonb(text) => Json::parse(text)?,
        _ => container(matches!(subscripts, [Value::Int4(_), ..])),
    };
    let mut place = &mut document;
    for (at, step) in path.iter().enumerate() {
        let missing = path
            .get(at + 1)
            .map_or(Json::Null, |next| container(next.parse::<i32>().is_ok()));
        place = child(place, step, at + 1, missing)?;
    }
    *place = match part {
        Value::Jsonb(text) => Json::parse(text)?,
        _ => Json::Null,
    };
    let mut text = String::new();
    document.write(&mut text);
    canonical(&text).map(Value::Jsonb)
}

fn container(is_array: bool) -> Json {
    if is_array {
        Json::Array(Vec::new())
    } else {
        Json::Object(Vec::new())
    }
}

/// What the subscript with this number selects. `missing` is put there if there is nothing.
fn child<'j>(
    parent: &'j mut Json,
    step: &str,
    number: usize,
    missing: Json,
) -> Result<&'j mut Json> {
    let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
    match parent {
        Json::Object(members) => {
            let at = members
                .iter()
                .position(|(key, _)| key == step)
                .unwrap_or_else(|| {
                    members.push((step.to_owned(), missing));
                    members.len() - 1
                });
            Ok(&mut members[at].1)
        }
        Json::Array(items) => {
            let position: i32 = step.parse().map_err(|_| {
                let message =
                    format!("path element at position {number} is not an integer: \"{step}\"");
                Failure::new(SqlState::InvalidTextRepresentation, message)
            })?;
            let from_end = || items.len().checked_sub(position.unsigned_abs() as usize);
            let at = usize::try_from(position).ok().or_else(from_end);
            let at = at.ok_or_else(|| {
                invalid(format!(
                    "path element at position {number} is out of range: {step}"
                ))
            })?;
            if at >= items.len() {
                check_size(at * size_of::<Json>())?;
                items.resize(at, Json::Null);
                items.push(missing);
            }
            Ok(&mut items[at])
        }
        _ => Err(invalid("cannot replace existing key".to_owned())
            .with_detail("The path assumes key is a composite object, but it is a scalar value.")),
    }
}
