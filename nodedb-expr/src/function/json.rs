//! Functions of `jsonb`: members, elements, containment.

use nodedb_types::budget;
use nodedb_types::datatype::table::json::jsonb_from_written;
use nodedb_types::json::{Json, write_jsonb};
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{
    Argument, Function, INT4, JSONB, TEXT, TEXT_TYPE, TEXTS, arguments, equality_key, row,
};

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

fn member<'j>(j: &'j Json, key: &str) -> Option<&'j Json> {
    match j {
        Json::Object(_) => j.get(key),
        _ => None,
    }
}

fn element(j: &Json, index: i32) -> Option<&Json> {
    let Json::Array(items) = j else {
        // A value alone is the only element of itself.
        let is_scalar = !matches!(j, Json::Object(_));
        return Some(j).filter(|_| is_scalar && matches!(index, 0 | -1));
    };
    let index = if index < 0 {
        items.len().checked_sub(index.unsigned_abs() as usize)?
    } else {
        index as usize
    };
    items.get(index)
}

/// `{a,2,b}`: a path of members and elements.
fn along<'j>(j: &'j Json, path: &Array) -> Result<Option<&'j Json>> {
    let steps: Option<Vec<String>> = path_steps(path)?.into_iter().collect();
    Ok(steps.and_then(|steps| walk(j, steps.iter().map(String::as_str))))
}

fn walk<'j, 's>(j: &'j Json, mut steps: impl Iterator<Item = &'s str>) -> Option<&'j Json> {
    steps.try_fold(j, |at, step| match at {
        Json::Array(_) => step.parse().ok().and_then(|i| element(at, i)),
        _ => member(at, step),
    })
}

/// A document and the steps of a path as arguments of their own.
fn extract(values: &[Value], shown: fn(&Json) -> Value) -> Result<Value> {
    let Some((Value::Jsonb(text), steps)) = values.split_first() else {
        return Ok(Value::Null);
    };
    let step = |value: &Value| match value {
        Value::Text(step) => Ok(step.clone()),
        _ => Err(Failure::internal("a step of a path that is no text")),
    };
    let steps = steps.iter().map(step).collect::<Result<Vec<_>>>()?;
    let document = Json::parse(text)?;
    let found = walk(&document, steps.iter().map(String::as_str));
    Ok(found.map_or(Value::Null, shown))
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

/// `a @> b`. At the top an array may also contain a bare scalar.
fn contains(a: &Json, b: &Json) -> bool {
    match (a, b) {
        (Json::Array(mine), b) if !is_container(b) => mine.iter().any(|m| is_equal(m, b)),
        (a, b) => is_within(a, b),
    }
}

fn is_container(document: &Json) -> bool {
    matches!(document, Json::Object(_) | Json::Array(_))
}

/// Whether two scalars are equal; of numbers, trailing zeros do not count.
fn is_equal(a: &Json, b: &Json) -> bool {
    match (a, b) {
        (Json::Number(a), Json::Number(b)) => equality_key(a) == equality_key(b),
        (a, b) => a == b,
    }
}

fn is_within(a: &Json, b: &Json) -> bool {
    budget::tick();
    match (a, b) {
        (Json::Object(_), Json::Object(members)) => members
            .iter()
            .all(|(key, value)| a.get(key).is_some_and(|mine| is_within(mine, value))),
        (Json::Array(mine), Json::Array(theirs)) => {
            theirs.iter().all(|t| mine.iter().any(|m| is_within(m, t)))
        }
        (a, b) => is_equal(a, b),
    }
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

pub(super) fn has_key(j: &Json, key: &str) -> bool {
    match j {
        Json::Object(_) => j.get(key).is_some(),
        Json::Array(items) => {
            budget::ticking(items).any(|i| matches!(i, Json::String(s) if s == key))
        }
        Json::String(s) => s == key,
        _ => false,
    }
}

/// [`has_key`] of a canonical text. An object is not parsed.
fn text_has_key(text: &str, key: &str) -> Result<bool> {
    budget::scan(text.len());
    match text.starts_with('{') {
        true => Ok(nodedb_types::json::Path::new([key]).find(text).is_some()),
        false => Ok(has_key(&Json::parse(text)?, key)),
    }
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

fn array_length(j: &Json) -> Result<Value> {
    match j {
        Json::Array(items) => Ok(Value::Int4(items.len() as i32)),
        Json::Object(_) => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "cannot get array length of a non-array",
        )),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "cannot get array length of a scalar",
        )),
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

fn contains_second(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(a), Value::Jsonb(b) => Ok(Value::Bool(contains(&Json::parse(a)?, &Json::parse(b)?))))
}

fn is_in_second(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(a), Value::Jsonb(b) => Ok(Value::Bool(contains(&Json::parse(b)?, &Json::parse(a)?))))
}

fn exists(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Text(k) => text_has_key(j, k).map(Value::Bool))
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
        |v| arguments!(v, Value::Jsonb(j), Value::Text(k) => Ok(member(&Json::parse(j)?, k).map_or(Value::Null, json))),
        "member",
    ),
    row(
        "->",
        &[JSONB, INT4],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Int4(i) => Ok(element(&Json::parse(j)?, *i).map_or(Value::Null, json))),
        "element",
    ),
    row(
        "->>",
        &[JSONB, TEXT],
        T,
        |v| arguments!(v, Value::Jsonb(j), Value::Text(k) => Ok(member(&Json::parse(j)?, k).map_or(Value::Null, plain))),
        "member as text",
    ),
    row(
        "->>",
        &[JSONB, INT4],
        T,
        |v| arguments!(v, Value::Jsonb(j), Value::Int4(i) => Ok(element(&Json::parse(j)?, *i).map_or(Value::Null, plain))),
        "element as text",
    ),
    row(
        "#>",
        &[JSONB, TEXTS],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => Ok(along(&Json::parse(j)?, p)?.map_or(Value::Null, json))),
        "what a path leads to",
    ),
    row(
        "jsonb_extract_path",
        &[JSONB, TEXT],
        J,
        |v| extract(v, json),
        "what the steps of a path lead to",
    )
    .variadic(),
    row(
        "jsonb_extract_path_text",
        &[JSONB, TEXT],
        T,
        |v| extract(v, plain),
        "what the steps of a path lead to, as text",
    )
    .variadic(),
    row(
        "#>>",
        &[JSONB, TEXTS],
        T,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => Ok(along(&Json::parse(j)?, p)?.map_or(Value::Null, plain))),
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
    row(
        "jsonb_typeof",
        &[JSONB],
        T,
        |v| arguments!(v, Value::Jsonb(j) => Ok(Value::Text(kind(&Json::parse(j)?).to_owned()))),
        "kind of value",
    ),
    row(
        "jsonb_array_length",
        &[JSONB],
        DataType::Int4,
        |v| arguments!(v, Value::Jsonb(j) => array_length(&Json::parse(j)?)),
        "number of elements",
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
