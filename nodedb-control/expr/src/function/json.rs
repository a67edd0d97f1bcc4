//! Functions of `jsonb`: members, elements, containment.

use arrow::array::ArrayRef;
use nodedb_types::datatype::table::json::jsonb_from_written;
use nodedb_types::json::{Json, Path, write_jsonb};
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::json_lookup::{self as lookup, as_jsonb, as_text, contains, element, has_key, member};
use super::typed::{Output, constant, each, typed};
use super::{Argument, Function, INT4, JSONB, TEXT, TEXT_TYPE, TEXTS, arguments, row};
use crate::batch::Evaluated;

/// Converts a JSON document to a `jsonb` value without checking its nesting depth. If the calling function may have
/// deepened the nesting of its input, use `jsonb_from_written` instead.
pub(super) fn json(j: &Json) -> Value {
    let mut out = String::new();
    j.write(&mut out);
    Value::Jsonb(out)
}

/// Converts a JSON value to text as `->>` does: a string loses its quotes, and JSON `null` becomes NULL.
pub(super) fn plain(j: &Json) -> Value {
    match j {
        Json::Null => Value::Null,
        Json::String(s) => Value::Text(s.clone()),
        other => {
            let mut out = String::new();
            other.write(&mut out);
            Value::Text(out)
        }
    }
}

/// `{a,2,b}`: a path of members and elements.
fn along<'t>(text: &'t str, path: &Array) -> Result<Option<&'t str>> {
    let steps: Option<Vec<String>> = path_steps(path)?.into_iter().collect();
    Ok(steps.and_then(|steps| lookup::along(text, steps.iter().map(String::as_str))))
}

/// A document and the steps of a path as arguments of their own.
fn extract(values: &[Value]) -> Result<Option<&str>> {
    let Some((Value::Jsonb(text), steps)) = values.split_first() else {
        return Ok(None);
    };
    let steps = steps.iter().map(|value| match value {
        Value::Text(step) => Ok(step.as_str()),
        _ => Err(Failure::internal("a step of a path that is no text")),
    });
    Ok(lookup::along(text, steps.collect::<Result<Vec<_>>>()?))
}

/// Returns the steps of a JSON path that is given as a text array. A NULL element becomes `None`.
pub(super) fn path_steps(path: &Array) -> Result<Vec<Option<String>>> {
    let steps = path.items()?.into_iter();
    Ok(steps
        .map(|step| match step {
            Value::Text(step) => Some(step),
            _ => None,
        })
        .collect())
}

fn merged(a: Json, b: Json) -> Json {
    match (a, b) {
        (Json::Object(mut members), Json::Object(more)) => {
            // Of equal keys the canonical form keeps the last.
            members.extend(more);
            Json::Object(members)
        }
        (Json::Array(mut items), Json::Array(more)) => {
            items.extend(more);
            Json::Array(items)
        }
        (Json::Array(mut items), one) => {
            items.push(one);
            Json::Array(items)
        }
        (one, Json::Array(mut items)) => {
            items.insert(0, one);
            Json::Array(items)
        }
        (a, b) => Json::Array(vec![a, b]),
    }
}

fn concatenated(a: &str, b: &str) -> Result<Value> {
    let whole = merged(Json::parse(a)?, Json::parse(b)?);
    let mut out = String::new();
    whole.write(&mut out);
    nodedb_types::json::canonical(&out).map(Value::Jsonb)
}

pub(super) fn kind(j: &Json) -> &'static str {
    match j {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}

/// Converts a value to `jsonb`, as `to_jsonb` does.
pub fn jsonb_of(value: &Value) -> Result<Value> {
    match value {
        Value::Null => Ok(Value::Null),
        value => to_jsonb(std::slice::from_ref(value)),
    }
}

fn to_jsonb(values: &[Value]) -> Result<Value> {
    let [value] = values else {
        return Err(super::wrong_arguments(values));
    };
    let mut out = String::new();
    write_jsonb(value, &mut out);
    nodedb_types::json::canonical_event(&out).map(Value::Jsonb)
}

/// Converts a non-NULL value to a key for a JSON object. Text is used as it is, and other values are formatted as JSON by
/// `write`.
pub fn key_of(value: &Value, write: fn(&Value, &mut String)) -> Result<String> {
    if let Value::Text(key) = value {
        return Ok(key.clone());
    }
    let mut text = String::new();
    write(value, &mut text);
    let is_json = value.data_type_hint().is_some_and(|of| of.is_json());
    match Json::parse(&text)? {
        Json::String(key) if !is_json => Ok(key),
        Json::Number(_) | Json::Bool(_) if !is_json => Ok(text),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "key value must be scalar, not array, composite, or json",
        )),
    }
}

/// Fails with 22023 unless the arguments of a function are pairs of a key and a value.
pub(super) fn check_pairs(values: &[Value], function: &str) -> Result<()> {
    if values.len().is_multiple_of(2) {
        return Ok(());
    }
    let message = "argument list must have even number of elements";
    let hint =
        format!("The arguments of {function}() must consist of alternating keys and values.");
    Err(Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint))
}

/// Returns the members of an object if their text needs no normalization: the keys are distinct texts, and each value is
/// written in its canonical form.
fn plain_members(values: &[Value]) -> Option<Vec<(&str, &Value)>> {
    use Value::{Bool, Int2, Int4, Int8, Jsonb, Null, Text};
    let members = values.chunks(2).map(|pair| match pair {
        [
            Text(key),
            value @ (Null | Bool(_) | Int2(_) | Int4(_) | Int8(_) | Text(_) | Jsonb(_)),
        ] => Some((key.as_str(), value)),
        _ => None,
    });
    let mut members: Vec<_> = members.collect::<Option<_>>()?;
    members.sort_unstable_by_key(|(key, _)| *key);
    members.is_sorted_by(|a, b| a.0 < b.0).then_some(members)
}

fn build_object(values: &[Value]) -> Result<Value> {
    check_pairs(values, "jsonb_build_object")?;
    if let Some(members) = plain_members(values) {
        return jsonb_from_written(nodedb_types::json::object(members));
    }
    let mut out = String::from("{");
    for (i, pair) in values.chunks(2).enumerate() {
        if pair[0].is_null() {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("argument {}: key must not be null", i * 2 + 1),
            ));
        }
        if i > 0 {
            out.push_str(", ");
        }
        nodedb_types::json::quote(&key_of(&pair[0], write_jsonb)?, &mut out);
        out.push_str(": ");
        write_jsonb(&pair[1], &mut out);
    }
    out.push('}');
    nodedb_types::json::canonical(&out).map(Value::Jsonb)
}

fn build_array(values: &[Value]) -> Result<Value> {
    let mut out = String::from("[");
    for (i, value) in values.iter().enumerate() {
        if i > 0 {
            out.push_str(", ");
        }
        write_jsonb(value, &mut out);
    }
    out.push(']');
    nodedb_types::json::canonical(&out).map(Value::Jsonb)
}

/// The fast path of `->` and `->>` with a constant key. `convert` makes the result of the member that was found.
fn members<'a, O: Output>(
    arguments: &'a [Evaluated],
    returns: &DataType,
    convert: impl Fn(Option<&'a str>) -> Result<O>,
) -> Option<ArrayRef> {
    let path = Path::new([constant(arguments, 1)?]).for_many();
    each(&arguments[0], returns, |text: &'a str| {
        let object = Some(text).filter(|text| text.starts_with('{'));
        convert(object.and_then(|object| path.find(object)))
    })
}

fn contains_second(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(a), Value::Jsonb(b) => contains(a, b).map(Value::Bool))
}

fn is_in_second(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(a), Value::Jsonb(b) => contains(b, a).map(Value::Bool))
}

fn exists(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Text(k) => Ok(Value::Bool(has_key(j, k))))
}

fn concat(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(a), Value::Jsonb(b) => concatenated(a, b))
}

const J: DataType = DataType::Jsonb;
const T: DataType = TEXT_TYPE;
const B: DataType = DataType::Bool;

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "->",
        &[JSONB, TEXT],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Text(k) => as_jsonb(member(j, k))),
        "member",
    )
    .with_fast_path(|a, returns| members(a, returns, Ok)),
    typed!(
        "->",
        &[JSONB, INT4],
        J,
        |json: &str, index: i32| Ok(element(json, index)),
        "element"
    )
    .quick(false),
    row(
        "->>",
        &[JSONB, TEXT],
        T,
        |v| arguments!(v, Value::Jsonb(j), Value::Text(k) => as_text(member(j, k))),
        "member as text",
    )
    .with_fast_path(|a, returns| members(a, returns, lookup::text_of)),
    typed!(
        "->>",
        &[JSONB, INT4],
        T,
        |json: &str, index: i32| lookup::text_of(element(json, index)),
        "element as text"
    )
    .quick(false),
    row(
        "#>",
        &[JSONB, TEXTS],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => as_jsonb(along(j, p)?)),
        "what a path leads to",
    ),
    row(
        "jsonb_extract_path",
        &[JSONB, TEXT],
        J,
        |v| as_jsonb(extract(v)?),
        "what the steps of a path lead to",
    )
    .variadic(),
    row(
        "jsonb_extract_path_text",
        &[JSONB, TEXT],
        T,
        |v| as_text(extract(v)?),
        "what the steps of a path lead to, as text",
    )
    .variadic(),
    row(
        "#>>",
        &[JSONB, TEXTS],
        T,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => as_text(along(j, p)?)),
        "what a path leads to, as text",
    ),
    row("@>", &[JSONB, JSONB], B, contains_second, "contains"),
    row("<@", &[JSONB, JSONB], B, is_in_second, "is contained in"),
    row("?", &[JSONB, TEXT], B, exists, "has the key"),
    row("||", &[JSONB, JSONB], J, concat, "joined"),
    // The functions behind operators. Drivers for which `?` is a parameter call them by name.
    row(
        "jsonb_contains",
        &[JSONB, JSONB],
        B,
        contains_second,
        "the operator `@>`",
    ),
    row(
        "jsonb_contained",
        &[JSONB, JSONB],
        B,
        is_in_second,
        "the operator `<@`",
    ),
    row(
        "jsonb_exists",
        &[JSONB, TEXT],
        B,
        exists,
        "the operator `?`",
    ),
    row(
        "jsonb_concat",
        &[JSONB, JSONB],
        J,
        concat,
        "the operator `||`",
    ),
    typed!(
        "jsonb_typeof",
        &[JSONB],
        T,
        |json: &str| Ok(lookup::kind(json)),
        "kind of value"
    ),
    typed!(
        "jsonb_array_length",
        &[JSONB],
        DataType::Int4,
        |json: &str| lookup::array_length(json),
        "number of elements"
    ),
    row(
        "to_jsonb",
        &[Argument::Any],
        J,
        to_jsonb,
        "a value as jsonb",
    ),
    row(
        "jsonb_build_object",
        &[Argument::Any],
        J,
        build_object,
        "an object of keys and values",
    )
    .variadic()
    .sees_null(),
    row(
        "jsonb_build_object",
        &[],
        J,
        build_object,
        "an empty object",
    ),
    row(
        "jsonb_build_array",
        &[Argument::Any],
        J,
        build_array,
        "an array of values",
    )
    .variadic()
    .sees_null(),
    row("jsonb_build_array", &[], J, build_array, "an empty array"),
];
