//! Fields of documents: what a path leads to, read as a value of a type, and set or removed.
//!
//! Names that are no column of a collection with the engine `document` are bound to these functions
//! (`nodedb_query::bind::document`). A field that is `null` is NULL, as a missing one is.

use std::sync::Arc;

use arrow::array::{Array as _, ArrayRef, AsArray, StringBuilder};
use nodedb_types::datatype::table::json::jsonb_from_written;
use nodedb_types::json::{self, Json, Path};
use nodedb_types::numeric::Numeric;
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};

use super::cast::cast;
use super::json::{json, plain};
use super::{Argument, Function, JSONB, Kernel, Returns, TEXT, TEXT_TYPE, arguments, array, row};
use crate::batch::{Evaluated, array_of};

/// The name of the function that returns the value at a path in a document.
pub const FIELD: &str = "field";
/// The name of the function that reads a document's field as a given type. It returns NULL if the field has another type.
pub const READ: &str = "field_as";
/// The name of the function that reads a document's field as a given type, and fails if the field has another type. It is
/// used in assignments such as `SET n = n + 1`, where a field is computed from its own value.
pub const READ_OWN: &str = "field_strictly_as";
/// The name of the function that converts a document's field to a given type. It fails if the value cannot be converted.
pub const INTO: &str = "field_into";
/// The name of the function that parses text as a JSON number, and returns a fallback value if that fails. The related
/// function [`SCALAR`] also accepts `true` and `false`.
pub const NUMBER: &str = "json_number";
pub const SCALAR: &str = "json_scalar";
/// The name of the function that sets a field of a JSON object. [`UNSET`] removes a field.
pub const SET: &str = "field_set";
pub const UNSET: &str = "field_unset";
/// The name of the function that removes the named fields from a JSON object. The function [`CHECKED`] instead fails if the
/// object has any of these fields.
pub const REST: &str = "document_rest";
pub const CHECKED: &str = "document_checked";

fn field(given: &[Evaluated], rows: usize, _: &DataType) -> Result<ArrayRef> {
    let Some((document, steps)) = given.split_first() else {
        return Err(Failure::internal("a field of nothing"));
    };
    let path_at = |row: usize| {
        let step = |step: &Evaluated| {
            let (texts, at) = (step.array.as_string::<i32>().clone(), step.at(row));
            texts.is_valid(at).then(|| texts.value(at).to_owned())
        };
        let steps: Option<Vec<String>> = steps.iter().map(step).collect();
        steps.map(|steps| Path::new(steps.iter().map(String::as_str)))
    };
    let is_fixed = steps.iter().all(|step| step.scalar);
    let fixed = if is_fixed { path_at(0) } else { None };
    let texts = document.array.as_string::<i32>();
    let mut found = StringBuilder::with_capacity(rows, 0);
    for row in 0..rows {
        let at = document.at(row);
        budget::scan(texts.value(at).len());
        let value = if !texts.is_valid(at) {
            None
        } else if is_fixed {
            fixed.as_ref().and_then(|path| path.find(texts.value(at)))
        } else {
            path_at(row).and_then(|path| path.find(texts.value(at)))
        };
        found.append_option(value.filter(|value| *value != "null"));
    }
    Ok(Arc::new(found.finish()))
}

/// The text of a JSON string.
fn string(value: &str) -> Result<String> {
    let inner = value.get(1..value.len() - 1).unwrap_or_default();
    if !inner.contains('\\') {
        return Ok(inner.to_owned());
    }
    match Json::parse(value)? {
        Json::String(text) => Ok(text),
        _ => Err(Failure::internal("a string that is none")),
    }
}

fn read_one(value: &str, to: &DataType) -> Result<Value> {
    let kind = value.as_bytes().first();
    Ok(match (to, kind) {
        (DataType::Jsonb, _) => Value::Jsonb(value.to_owned()),
        (DataType::Bool, Some(b't' | b'f')) => Value::Bool(value == "true"),
        (DataType::Text(_) | DataType::Char(_), Some(b'"')) => {
            cast(Value::Text(string(value)?), to, true)?
        }
        (DataType::Float4 | DataType::Float8, Some(b'-' | b'0'..=b'9')) => text::parse(value, to)?,
        (
            DataType::Int2 | DataType::Int4 | DataType::Int8 | DataType::Numeric(_),
            Some(b'-' | b'0'..=b'9'),
        ) => {
            let number = Numeric::parse(value)?;
            let is_whole = !value.contains('.') || number.normalized().scale() == 0;
            if is_whole || matches!(to, DataType::Numeric(_)) {
                cast(Value::Numeric(number), to, true).unwrap_or(Value::Null)
            } else {
                Value::Null
            }
        }
        (DataType::Array(element), Some(b'[')) => {
            let Json::Array(items) = Json::parse(value)? else {
                return Ok(Value::Null);
            };
            let element_type = DataType::from(*element);
            let items = items.iter().map(|item| {
                let mut text = String::new();
                item.write(&mut text);
                read_one(&text, &element_type)
            });
            Value::Array(Array::new(*element, &items.collect::<Result<Vec<_>>>()?)?)
        }
        (
            DataType::Bool
            | DataType::Text(_)
            | DataType::Char(_)
            | DataType::Float4
            | DataType::Float8
            | DataType::Int2
            | DataType::Int4
            | DataType::Int8
            | DataType::Numeric(_)
            | DataType::Array(_),
            _,
        ) => Value::Null,
        // Everything else is written as a string.
        (to, Some(b'"')) => text::parse(&string(value)?, to).unwrap_or(Value::Null),
        _ => Value::Null,
    })
}

fn read(given: &[Evaluated], rows: usize, to: &DataType) -> Result<ArrayRef> {
    each(given, rows, to, read_one)
}

fn read_own(given: &[Evaluated], rows: usize, to: &DataType) -> Result<ArrayRef> {
    each(given, rows, to, |value, to| match read_one(value, to)? {
        Value::Null => Err(invalid(format!(
            "the field to be changed holds a JSON {}, not a value of type {}",
            super::json::kind(&Json::parse(value)?),
            to.plain_name()
        ))),
        value => Ok(value),
    })
}

/// A function of one document for each row.
fn each(
    given: &[Evaluated],
    rows: usize,
    to: &DataType,
    of: fn(&str, &DataType) -> Result<Value>,
) -> Result<ArrayRef> {
    let [document] = given else {
        return Err(Failure::internal("a field of several documents"));
    };
    let texts = document.array.as_string::<i32>();
    let mut values = Vec::with_capacity(rows);
    for row in 0..rows {
        let at = document.at(row);
        budget::scan(texts.value(at).len());
        values.push(if texts.is_valid(at) {
            of(texts.value(at), to)?
        } else {
            Value::Null
        });
    }
    array_of(to, &values)
}

fn into_one(value: &str, to: &DataType) -> Result<Value> {
    match (to, Json::parse(value)?) {
        (_, Json::Null) => Ok(Value::Null),
        (DataType::Jsonb, _) => Ok(Value::Jsonb(value.to_owned())),
        _ if to.is_json() => text::parse(value, to),
        (DataType::Array(element), Json::Array(items)) => {
            let element_type = DataType::from(*element);
            let items = items.iter().map(|item| {
                let mut text = String::new();
                item.write(&mut text);
                into_one(&text, &element_type)
            });
            Array::new(*element, &items.collect::<Result<Vec<_>>>()?).map(Value::Array)
        }
        (to, document) => cast(plain(&document), to, false),
    }
}

fn into(given: &[Evaluated], rows: usize, to: &DataType) -> Result<ArrayRef> {
    each(given, rows, to, into_one)
}

/// `truths`: whether they count as well.
fn scalar(values: &[Value], truths: bool) -> Result<Value> {
    arguments!(values, Value::Text(text), Value::Jsonb(otherwise) => {
        Ok(match Json::parse(text) {
            Ok(number @ Json::Number(_)) => json(&number),
            Ok(truth @ Json::Bool(_)) if truths => json(&truth),
            _ => Value::Jsonb(otherwise.clone()),
        })
    })
}

fn steps_of(values: &[Value]) -> Result<Vec<&str>> {
    fn step(value: &Value) -> Result<&str> {
        match value {
            Value::Text(step) => Ok(step),
            other => Err(super::wrong_arguments(std::slice::from_ref(other))),
        }
    }
    values.iter().map(step).collect()
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The position of a member in an object, or where it belongs.
fn place(members: &[(String, Json)], key: &str) -> std::result::Result<usize, usize> {
    members.binary_search_by(|(known, _)| json::key_order(known, key))
}

/// Sets what a path leads to. Objects on the way are made; an array takes an element at its end.
fn set_at(at: &mut Json, steps: &[&str], value: Json) -> Result<()> {
    budget::tick();
    let Some((step, rest)) = steps.split_first() else {
        *at = value;
        return Ok(());
    };
    if *at == Json::Null {
        *at = Json::Object(Vec::new());
    }
    match at {
        Json::Object(members) => {
            let found = place(members, step).unwrap_or_else(|free| {
                members.insert(free, ((*step).to_owned(), Json::Null));
                free
            });
            set_at(&mut members[found].1, rest, value)
        }
        Json::Array(items) => {
            let length = items.len();
            let found = step.parse::<i64>().ok().and_then(|place| {
                if place < 0 {
                    length.checked_sub(usize::try_from(place.unsigned_abs()).ok()?)
                } else {
                    usize::try_from(place).ok().filter(|place| *place <= length)
                }
            });
            let Some(found) = found else {
                return Err(invalid(format!(
                    "\"{step}\" is not an index into an array of {length} elements"
                )));
            };
            if found == length {
                items.push(Json::Null);
            }
            set_at(&mut items[found], rest, value)
        }
        _ => Err(invalid(format!(
            "cannot set the field \"{step}\" of a value that is not an object"
        ))),
    }
}

fn set(values: &[Value]) -> Result<Value> {
    let [document, value, steps @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    if steps.iter().any(Value::is_null) {
        return Err(invalid("a step of a path is NULL".to_owned()));
    }
    let parsed = |value: &Value| match value {
        Value::Jsonb(text) => Json::parse(text),
        _ => Ok(Json::Null),
    };
    let steps = steps_of(steps)?;
    if steps.len() > json::DEPTH_MAX {
        let message = format!("a path has more than {} steps", json::DEPTH_MAX);
        return Err(Failure::new(SqlState::StatementTooComplex, message));
    }
    // Of an object only the member that changes is parsed.
    if let (Value::Jsonb(object), [key, rest @ ..]) = (document, &steps[..])
        && object.starts_with('{')
    {
        let mut member = Json::parse(Path::new([*key]).find(object).unwrap_or("null"))?;
        set_at(&mut member, rest, parsed(value)?)?;
        let mut text = String::new();
        member.write(&mut text);
        let changed = json::with_member(object, key, Some(&text));
        return jsonb_from_written(changed.ok_or_else(no_object)?);
    }
    let mut changed = parsed(document)?;
    set_at(&mut changed, &steps, parsed(value)?)?;
    let mut text = String::new();
    changed.write(&mut text);
    jsonb_from_written(text)
}

fn unset_at(at: &mut Json, steps: &[&str]) {
    let Some((step, rest)) = steps.split_first() else {
        return;
    };
    match at {
        Json::Object(members) => match place(members, step) {
            Ok(found) if rest.is_empty() => drop(members.remove(found)),
            Ok(found) => unset_at(&mut members[found].1, rest),
            Err(_) => {}
        },
        Json::Array(items) => {
            let found = step.parse::<i64>().ok().and_then(|place| {
                if place < 0 {
                    items
                        .len()
                        .checked_sub(usize::try_from(place.unsigned_abs()).ok()?)
                } else {
                    usize::try_from(place).ok()
                }
            });
            match found.filter(|found| *found < items.len()) {
                Some(found) if rest.is_empty() => drop(items.remove(found)),
                Some(found) => unset_at(&mut items[found], rest),
                None => {}
            }
        }
        _ => {}
    }
}

fn unset(values: &[Value]) -> Result<Value> {
    let [Value::Jsonb(document), steps @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let mut changed = Json::parse(document)?;
    unset_at(&mut changed, &steps_of(steps)?);
    Ok(json(&changed))
}

fn no_object() -> Failure {
    invalid("a document must be a JSON object".to_owned())
}

fn members_of(document: &str) -> Result<Vec<(String, Json)>> {
    match Json::parse(document)? {
        Json::Object(members) => Ok(members),
        _ => Err(no_object()),
    }
}

fn rest(values: &[Value]) -> Result<Value> {
    let [Value::Jsonb(document), names @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let mut rest = document.starts_with('{').then(|| document.clone());
    for name in steps_of(names)? {
        budget::scan(document.len());
        rest = rest.and_then(|object| json::with_member(&object, name, None));
    }
    rest.map(Value::Jsonb).ok_or_else(no_object)
}

fn checked(values: &[Value]) -> Result<Value> {
    let [Value::Jsonb(document), names @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let (members, names) = (members_of(document)?, steps_of(names)?);
    budget::spend(members.len() * names.len());
    let mut own = members
        .iter()
        .filter(|(name, _)| names.contains(&name.as_str()));
    match own.next() {
        None => Ok(Value::Jsonb(document.clone())),
        Some((name, _)) => Err(invalid(format!("the field \"{name}\" is a column"))
            .with_hint(format!("Set it by its name: SET {name} = …"))),
    }
}

/// Lists the fields of a JSON document at every depth, each with its path and its JSON type. The fields of objects inside
/// an array are listed under the array's path followed by `[]`.
pub(super) fn fields(values: &[Value]) -> Result<Vec<(String, &'static str)>> {
    arguments!(values, Value::Jsonb(document) => {
        let mut found = Vec::new();
        note_fields(&Json::parse(document)?, "", &mut found);
        found.sort_unstable();
        found.dedup();
        Ok(found)
    })
}

fn note_fields(at: &Json, path: &str, found: &mut Vec<(String, &'static str)>) {
    budget::tick();
    match at {
        Json::Object(members) => {
            for (name, value) in members {
                let name = nodedb_types::quote::quoted(name);
                let path = match path {
                    "" => name,
                    path => format!("{path}.{name}"),
                };
                found.push((path.clone(), super::json::kind(value)));
                note_fields(value, &path, found);
            }
        }
        Json::Array(items) => {
            for item in items.iter().filter(|item| matches!(item, Json::Object(_))) {
                note_fields(item, &format!("{path}[]"), found);
            }
        }
        _ => {}
    }
}

const J: DataType = DataType::Jsonb;

const fn typed(
    name: &'static str,
    kernel: fn(&[Evaluated], usize, &DataType) -> Result<ArrayRef>,
    summary: &'static str,
) -> Function {
    // The binder says of which type the result is.
    Function::new(
        name,
        &[Argument::Is(J)],
        Returns::Is(TEXT_TYPE),
        Kernel::Array(kernel),
        summary,
    )
}

pub(super) static FUNCTIONS: &[Function] = &[
    array(
        FIELD,
        &[JSONB, TEXT],
        J,
        field,
        "what the steps of a path lead to; NULL for null",
    )
    .variadic(),
    typed(
        READ,
        read,
        "the text of a JSON string, NULL for anything else",
    ),
    typed(
        READ_OWN,
        read_own,
        "the text of a JSON string; fails for anything else",
    ),
    typed(INTO, into, "a JSON value as text"),
    row(
        NUMBER,
        &[TEXT, JSONB],
        J,
        |v| scalar(v, false),
        "the JSON number that a text is, else the other value",
    ),
    row(
        SCALAR,
        &[TEXT, JSONB],
        J,
        |v| scalar(v, true),
        "the JSON number, true or false that a text is, else the other value",
    ),
    row(
        SET,
        &[JSONB, JSONB, TEXT],
        J,
        set,
        "a document with a value where the steps of a path lead to",
    )
    .variadic()
    .sees_null(),
    row(
        UNSET,
        &[JSONB, TEXT],
        J,
        unset,
        "a document without what the steps of a path lead to",
    )
    .variadic(),
    row(
        REST,
        &[JSONB, TEXT],
        J,
        rest,
        "an object without some of its members",
    )
    .variadic(),
    row(REST, &[JSONB], J, rest, "an object, and nothing else"),
    row(
        CHECKED,
        &[JSONB, TEXT],
        J,
        checked,
        "an object that must not have some members",
    )
    .variadic(),
    row(CHECKED, &[JSONB], J, checked, "an object, and nothing else"),
];
