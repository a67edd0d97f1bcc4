//! Functions of `json`, which keep the text of their arguments, and `json_object` for both JSON types.
//!
//! Clients compare and hash this text, so each function puts blanks exactly where PostgreSQL does.

use nodedb_types::budget;
use nodedb_types::datatype::table::json::{self as json_type, Fragment, from_written};
use nodedb_types::json::{canonical, quote, write_text};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::json::{check_pairs, key_of};
use super::{
    Argument, BOOL, Function, INT4, TEXT, TEXT_TYPE, TEXTS, arguments, row, wrong_arguments,
};

const JSON: Argument = Argument::Is(json_type::JSON);
const J: DataType = json_type::JSON;
const T: DataType = TEXT_TYPE;

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

/// Whether `json_agg` starts a new line before the value.
fn is_structured(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Record(_))
}

/// An array whose elements come after `separator(element)`, except for the first one.
fn array<'a>(
    items: impl IntoIterator<Item = &'a Value>,
    separator: impl Fn(&Value) -> &'static str,
) -> Result<Value> {
    let mut out = String::from("[");
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.push_str(separator(item));
        }
        write_text(item, &mut out);
    }
    out.push(']');
    from_written(out)
}

/// The members of an object, without braces. No key may be NULL.
fn members<'a>(pairs: impl IntoIterator<Item = (&'a Value, &'a Value)>) -> Result<String> {
    let mut out = String::new();
    for (at, (key, value)) in pairs.into_iter().enumerate() {
        if at > 0 {
            out.push_str(", ");
        }
        quote(&key_of(key, write_text)?, &mut out);
        out.push_str(" : ");
        write_text(value, &mut out);
    }
    Ok(out)
}

/// Builds the result of `json_agg`: a JSON array of the aggregated values `items`.
pub fn aggregated_array<'a>(items: impl IntoIterator<Item = &'a Value>) -> Result<Value> {
    array(
        items,
        |item| if is_structured(item) { ", \n " } else { ", " },
    )
}

/// Builds the result of `json_object_agg`: a JSON object from the aggregated `(key, value)` pairs. No key may be NULL.
pub fn aggregated_object<'a>(
    pairs: impl IntoIterator<Item = (&'a Value, &'a Value)>,
) -> Result<Value> {
    from_written(format!("{{ {} }}", members(pairs)?))
}

fn to_json(values: &[Value]) -> Result<Value> {
    let mut out = String::new();
    arguments!(values, value => {
        write_text(value, &mut out);
        from_written(out)
    })
}

fn array_to_json(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Array(items), Value::Bool(true)] => {
            array(&super::array::outer_parts(items)?, |_| ",\n ")
        }
        _ => to_json(&values[..1]),
    }
}

fn build_object(values: &[Value]) -> Result<Value> {
    check_pairs(values, "json_build_object")?;
    if let Some(at) = values.iter().step_by(2).position(Value::is_null) {
        let message = format!("argument {} cannot be null", at * 2 + 1);
        return Err(invalid(message).with_hint("Object keys should be text."));
    }
    let pairs = values.as_chunks().0.iter().map(|[key, value]| (key, value));
    from_written(format!("{{{}}}", members(pairs)?))
}

/// The text of an object from keys and values, in two arrays or in turn in one.
fn object(values: &[Value]) -> Result<String> {
    let mismatch = |message| Err(Failure::new(SqlState::ArraySubscriptError, message));
    let (keys, values): (Vec<Value>, Vec<Value>) = match values {
        [Value::Array(both)] if both.dimensions().len() > 2 => {
            return mismatch("wrong number of array subscripts");
        }
        [Value::Array(both)]
            if both
                .dimensions()
                .get(1)
                .is_some_and(|inner| inner.length != 2) =>
        {
            return mismatch("array must have two columns");
        }
        [Value::Array(keys), Value::Array(values)]
            if keys.dimensions().len().max(values.dimensions().len()) > 1 =>
        {
            return mismatch("wrong number of array subscripts");
        }
        [Value::Array(both)] if both.len() % 2 == 1 => {
            return mismatch("array must have even number of elements");
        }
        [Value::Array(both)] => {
            let both = both.items()?;
            let pairs = both.as_chunks().0.iter();
            pairs
                .map(|[key, value]| (key.clone(), value.clone()))
                .unzip()
        }
        [Value::Array(keys), Value::Array(values)] if keys.is_empty() != values.is_empty() => {
            return mismatch("wrong number of array subscripts");
        }
        [Value::Array(keys), Value::Array(values)] if keys.len() != values.len() => {
            return mismatch("mismatched array dimensions");
        }
        [Value::Array(keys), Value::Array(values)] => (keys.items()?, values.items()?),
        other => return Err(wrong_arguments(other)),
    };
    if keys.iter().any(Value::is_null) {
        let message = "null value not allowed for object key";
        return Err(Failure::new(SqlState::NullValueNotAllowed, message));
    }
    Ok(format!("{{{}}}", members(keys.iter().zip(&values))?))
}

/// Appends a value without blanks, and without the members that are null. The input function has limited
/// the depth.
fn strip_nulls(value: Fragment<'_>, out: &mut String) {
    budget::tick();
    let separate = |at: usize, out: &mut String| out.extend((at > 0).then_some(','));
    match value.kind() {
        "object" => {
            out.push('{');
            let members = value.members().into_iter();
            let members = members.filter(|(_, member)| member.kind() != "null");
            for (at, (key, member)) in members.enumerate() {
                separate(at, out);
                quote(&key, out);
                out.push(':');
                strip_nulls(member, out);
            }
            out.push('}');
        }
        "array" => {
            out.push('[');
            for (at, element) in value.elements().into_iter().enumerate() {
                separate(at, out);
                strip_nulls(element, out);
            }
            out.push(']');
        }
        _ => match value.string() {
            Some(string) => quote(&string, out),
            None => out.push_str(value.text()),
        },
    }
}

fn without_nulls(values: &[Value]) -> Result<Value> {
    let mut out = String::new();
    strip_nulls(document(values)?, &mut out);
    from_written(out)
}

fn document(values: &[Value]) -> Result<Fragment<'_>> {
    arguments!(values, json => Fragment::of(json))
}

/// The part of a document that the other arguments select: an index, keys, or a path.
fn fragment(values: &[Value]) -> Result<Option<Fragment<'_>>> {
    let Some((document, selectors)) = values.split_first() else {
        return Err(wrong_arguments(values));
    };
    let document = Fragment::of(document)?;
    let steps = match selectors {
        [Value::Int4(index)] => return Ok(document.element(*index)),
        [Value::Array(path)] => path.items()?,
        steps => steps.to_vec(),
    };
    Ok(steps.iter().try_fold(document, |at, step| match step {
        Value::Text(step) => at.step(step),
        _ => None,
    }))
}

fn part_as_json(values: &[Value]) -> Result<Value> {
    Ok(fragment(values)?.map_or(Value::Null, Fragment::to_json))
}

fn part_as_text(values: &[Value]) -> Result<Value> {
    Ok(fragment(values)?.map_or(Value::Null, Fragment::to_text))
}

fn array_length(values: &[Value]) -> Result<Value> {
    let document = document(values)?;
    match document.kind() {
        "array" => Ok(Value::Int4(document.elements().len() as i32)),
        "object" => Err(invalid("cannot get array length of a non-array")),
        _ => Err(invalid("cannot get array length of a scalar")),
    }
}

/// The rows of `json_array_elements`, or of its `_text` form.
pub(super) fn elements(values: &[Value], as_text: bool) -> Result<Vec<Value>> {
    let document = document(values)?;
    let suffix = if as_text { "_text" } else { "" };
    let refused = |what| invalid(format!("cannot call json_array_elements{suffix} on {what}"));
    let show = if as_text {
        Fragment::to_text
    } else {
        Fragment::to_json
    };
    match document.kind() {
        "array" => Ok(document.elements().into_iter().map(show).collect()),
        "object" => Err(refused("a non-array")),
        _ => Err(refused("a scalar")),
    }
}

/// Computes one result column of `json_each`. `column` turns each member of the JSON object into that column's value.
pub(super) fn each(
    values: &[Value],
    column: fn((String, Fragment<'_>)) -> Value,
) -> Result<Vec<Value>> {
    let document = document(values)?;
    match document.kind() {
        "object" => Ok(document.members().into_iter().map(column).collect()),
        "array" => Err(invalid("cannot deconstruct an array as an object")),
        _ => Err(invalid("cannot deconstruct a scalar")),
    }
}

pub(super) fn object_keys(values: &[Value]) -> Result<Vec<Value>> {
    match document(values)?.kind() {
        "object" => each(values, |(key, _)| Value::Text(key)),
        "array" => Err(invalid("cannot call json_object_keys on an array")),
        _ => Err(invalid("cannot call json_object_keys on a scalar")),
    }
}

const OF_PAIRS: &str = "an object of keys and values in turn";
const OF_ARRAYS: &str = "an object of an array of keys and one of values";

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "->",
        &[JSON, TEXT],
        J,
        |v| arguments!(v, j, Value::Text(k) => Ok(Fragment::of(j)?.member(k).map_or(Value::Null, Fragment::to_json))),
        "member",
    ),
    row(
        "->>",
        &[JSON, TEXT],
        T,
        |v| arguments!(v, j, Value::Text(k) => Ok(Fragment::of(j)?.member(k).map_or(Value::Null, Fragment::to_text))),
        "member as text",
    ),
    row("->", &[JSON, INT4], J, part_as_json, "element"),
    row("->>", &[JSON, INT4], T, part_as_text, "element as text"),
    row("#>", &[JSON, TEXTS], J, part_as_json, "the value at a path"),
    row(
        "#>>",
        &[JSON, TEXTS],
        T,
        part_as_text,
        "the value at a path, as text",
    ),
    row(
        "json_extract_path",
        &[JSON, TEXT],
        J,
        part_as_json,
        "the value at a path",
    )
    .variadic(),
    row(
        "json_extract_path_text",
        &[JSON, TEXT],
        T,
        part_as_text,
        "the value at a path, as text",
    )
    .variadic(),
    row(
        "json_typeof",
        &[JSON],
        T,
        |v| Ok(document(v)?.kind().into()),
        "kind of value",
    ),
    row(
        "json_array_length",
        &[JSON],
        DataType::Int4,
        array_length,
        "number of elements",
    ),
    row(
        "json_strip_nulls",
        &[JSON],
        J,
        without_nulls,
        "without the members that are null",
    ),
    row("to_json", &[Argument::Any], J, to_json, "a value as json"),
    row(
        "array_to_json",
        &[Argument::Array],
        J,
        array_to_json,
        "an array as json",
    ),
    row(
        "array_to_json",
        &[Argument::Array, BOOL],
        J,
        array_to_json,
        "an array as json, with a line for each element if true",
    ),
    row(
        "json_build_array",
        &[],
        J,
        |v| array(v, |_| ", "),
        "an empty array",
    ),
    row(
        "json_build_array",
        &[Argument::Any],
        J,
        |v| array(v, |_| ", "),
        "an array of values",
    )
    .variadic()
    .sees_null(),
    row("json_build_object", &[], J, build_object, "an empty object"),
    row(
        "json_build_object",
        &[Argument::Any],
        J,
        build_object,
        OF_PAIRS,
    )
    .variadic()
    .sees_null(),
    row(
        "json_object",
        &[TEXTS],
        J,
        |v| from_written(object(v)?),
        OF_PAIRS,
    ),
    row(
        "json_object",
        &[TEXTS, TEXTS],
        J,
        |v| from_written(object(v)?),
        OF_ARRAYS,
    ),
    row(
        "jsonb_object",
        &[TEXTS],
        DataType::Jsonb,
        |v| canonical(&object(v)?).map(Value::Jsonb),
        OF_PAIRS,
    ),
    row(
        "jsonb_object",
        &[TEXTS, TEXTS],
        DataType::Jsonb,
        |v| canonical(&object(v)?).map(Value::Jsonb),
        OF_ARRAYS,
    ),
];
