//! Operators and functions of `hstore`.

use std::cmp::Ordering;
use std::collections::HashSet;

use nodedb_types::datatype::table::hstore::{HSTORE, Hstore, Pair, null_key, value};
use nodedb_types::datatype::table::json::{JSON, from_written};
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::value::{Array, Dimension, Element, Record};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, json, text};

use super::compare::order;
use super::record::{internal, named_style};
use super::set::{Columns, SetFunction, set};
use super::{Argument, Function, TEXT, TEXT_TYPE, TEXTS, arguments, array, row, wrong_arguments};

const H: Argument = Argument::Is(HSTORE);
const B: DataType = DataType::Bool;

fn text_of(value: &Value) -> Option<&str> {
    match value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

fn texts<'a>(items: impl Iterator<Item = Option<&'a str>>) -> Vec<Value> {
    items.map(Value::from).collect()
}

fn list(items: &[Value]) -> Result<Value> {
    Array::new(Element::Text(None), items).map(Value::Array)
}

fn keys(values: &[Value]) -> Result<Vec<Value>> {
    Ok(texts(
        Hstore::of(&values[0])?.pairs().map(|pair| Some(pair.0)),
    ))
}

fn members(values: &[Value]) -> Result<Vec<Value>> {
    Ok(texts(Hstore::of(&values[0])?.pairs().map(|pair| pair.1)))
}

fn alternating(values: &[Value]) -> Result<Vec<Value>> {
    let pairs = Hstore::of(&values[0])?.pairs();
    Ok(texts(pairs.flat_map(|(key, value)| [Some(key), value])))
}

fn matrix(values: &[Value]) -> Result<Value> {
    let items = alternating(values)?;
    if items.is_empty() {
        return list(&items);
    }
    let dimensions = [items.len() / 2, 2].map(Dimension::of_length);
    Array::shaped(Element::Text(None), &dimensions, &items).map(Value::Array)
}

fn find<'a>(own: &'a Value, key: &Value) -> Result<Option<Pair<&'a str>>> {
    let own = Hstore::of(own)?;
    Ok(text_of(key).and_then(|key| own.find(key)))
}

fn fetch(own: &Value, key: &Value) -> Result<Value> {
    Ok(find(own, key)?.and_then(|pair| pair.1).into())
}

fn fetch_all(values: &[Value]) -> Result<Value> {
    arguments!(values, own, Value::Array(keys) => {
        keys.map(Element::Text(None), |key| fetch(own, &key)).map(Value::Array)
    })
}

/// Looks up each key of the second argument, which is a text or an array. NULL keys are left out.
fn found(values: &[Value]) -> Result<Vec<Option<Pair<&str>>>> {
    let keys = match &values[1] {
        Value::Array(keys) => keys.items()?,
        key => vec![key.clone()],
    };
    let keys = keys.iter().filter(|key| !key.is_null());
    keys.map(|key| find(&values[0], key)).collect()
}

fn exists(values: &[Value]) -> Result<Value> {
    Ok(find(&values[0], &values[1])?.is_some().into())
}

fn is_defined(values: &[Value]) -> Result<Value> {
    Ok((!fetch(&values[0], &values[1])?.is_null()).into())
}

fn without_keys(values: &[Value]) -> Result<Value> {
    let keys: HashSet<&str> = found(values)?
        .into_iter()
        .flatten()
        .map(|pair| pair.0)
        .collect();
    value(
        Hstore::of(&values[0])?
            .pairs()
            .filter(|pair| !keys.contains(pair.0)),
    )
}

fn without_pairs(values: &[Value]) -> Result<Value> {
    let (own, other) = (Hstore::of(&values[0])?, Hstore::of(&values[1])?);
    value(own.pairs().filter(|pair| other.find(pair.0) != Some(*pair)))
}

fn contains(whole: &Value, part: &Value) -> Result<Value> {
    let (whole, mut part) = (Hstore::of(whole)?, Hstore::of(part)?.pairs());
    Ok(part.all(|pair| whole.find(pair.0) == Some(pair)).into())
}

fn concatenated(values: &[Value]) -> Result<Value> {
    value(
        Hstore::of(&values[1])?
            .pairs()
            .chain(Hstore::of(&values[0])?.pairs()),
    )
}

fn sorts(values: &[Value], test: fn(Ordering) -> bool) -> Result<Value> {
    Ok(test(order(&values[0], &values[1])?).into())
}

fn of_pair(values: &[Value]) -> Result<Value> {
    text_of(&values[0]).map_or(Ok(Value::Null), |key| value([(key, text_of(&values[1]))]))
}

fn of_pairs<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Result<Value> {
    let pairs = pairs.map(|(key, value)| Ok((text_of(key).ok_or_else(null_key)?, text_of(value))));
    value(pairs.collect::<Result<Vec<_>>>()?)
}

fn bad_shape(message: &str) -> Result<Value> {
    Err(Failure::new(SqlState::ArraySubscriptError, message))
}

fn of_array(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Array(all) => match &all.dimensions()[..] {
        [_] if !all.len().is_multiple_of(2) => bad_shape("array must have even number of elements"),
        [_, columns] if columns.length != 2 => bad_shape("array must have two columns"),
        [_, _, _, ..] => bad_shape("wrong number of array subscripts"),
        _ => of_pairs(all.items()?.chunks(2).map(|pair| (&pair[0], &pair[1]))),
    })
}

fn of_arrays(values: &[Value]) -> Result<Value> {
    let is_nested = |own: &Value| matches!(own, Value::Array(own) if own.dimensions().len() > 1);
    match values {
        [Value::Null, _] => Ok(Value::Null),
        _ if values.iter().any(is_nested) => bad_shape("wrong number of array subscripts"),
        [Value::Array(keys), Value::Null] => {
            of_pairs(keys.items()?.iter().map(|key| (key, &values[1])))
        }
        [Value::Array(keys), Value::Array(all)] if keys.dimensions() == all.dimensions() => {
            of_pairs(keys.items()?.iter().zip(&all.items()?))
        }
        _ => bad_shape("arrays must have same bounds"),
    }
}

fn object(values: &[Value], write: fn(&str, &mut String)) -> Result<String> {
    let mut out = String::new();
    Hstore::of(&values[0])?.write_json(&mut out, write);
    Ok(out)
}

/// Writes `t`, `f` and numbers as JSON's booleans and numbers.
fn write_loosely(value: &str, out: &mut String) {
    match value {
        "t" => out.push_str("true"),
        "f" => out.push_str("false"),
        _ if is_json_number(value) => out.push_str(value),
        _ => json::quote(value, out),
    }
}

fn is_json_number(value: &str) -> bool {
    value.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && value.ends_with(|c: char| c.is_ascii_digit())
        && json::validate(value).is_ok()
}

/// `hstore(row)`. Its arguments are the row, the names of its fields in case it is NULL, and the session's style.
pub static OF_ROW: Function = internal(
    "hstore_of_row",
    &[Argument::Any, TEXTS, TEXT],
    |values, _| {
        let (own, style) = match values {
            [Value::Record(own), _, Value::Text(style)] => (own, named_style(style)?),
            [_, names, _] => return of_arrays(&[names.clone(), Value::Null]),
            _ => return Err(wrong_arguments(values)),
        };
        let mut pairs = Vec::new();
        own.shown(|_, field, member| {
            let mut shown = String::new();
            text::format_in(&member, &style, &mut shown);
            pairs.push((field.name.to_string(), (!member.is_null()).then_some(shown)));
        });
        value(pairs)
    },
)
.sees_null();

/// `populate_record(row, hstore)`. Its third argument is the session's style.
pub static POPULATE: Function = internal(
    "populate_record",
    &[Argument::Any, H, TEXT],
    |values, returns| {
        let ([base, given, Value::Text(style)], DataType::Record(of)) = (values, returns) else {
            return Err(wrong_arguments(values));
        };
        if given.is_null() {
            return Ok(base.clone());
        }
        let (given, style) = (Hstore::of(given)?, named_style(style)?);
        let fields = of.fields().unwrap_or_default();
        let mut members = match base {
            Value::Record(base) => base.values()?,
            _ => vec![Value::Null; fields.len()],
        };
        for (member, field) in members.iter_mut().zip(fields.iter()) {
            if let Some((_, written)) = given.find(&field.name) {
                let parse = |written| text::parse_in(written, &field.data_type, &style);
                *member = written.map_or(Ok(Value::Null), parse)?;
            }
        }
        Record::new(*of, &members).map(Value::Record)
    },
)
.sees_null();

/// `SET column[key] = value`. Its arguments are the column, the value and the key.
pub static WITH_KEY: Function = internal("hstore_with_key", &[H, TEXT, TEXT], |values, _| {
    with_key(values)
})
.sees_null();

/// Computes [`WITH_KEY`].
pub fn with_key(values: &[Value]) -> Result<Value> {
    let message = "hstore subscript in assignment must not be null";
    let key =
        text_of(&values[2]).ok_or_else(|| Failure::new(SqlState::NullValueNotAllowed, message))?;
    let old = (!values[0].is_null())
        .then(|| Hstore::of(&values[0]))
        .transpose()?;
    value(
        [(key, text_of(&values[1]))]
            .into_iter()
            .chain(old.into_iter().flat_map(Hstore::pairs)),
    )
}

/// The binder replaces a call with a row by [`OF_ROW`], because its result depends on the row's type.
fn of_binder(values: &[Value]) -> Result<Value> {
    Err(wrong_arguments(values))
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("->", &[H, TEXT], TEXT_TYPE, |v| fetch(&v[0], &v[1]), "the value of a key"),
    row("->", &[H, TEXTS], array::TEXTS, fetch_all, "the values of keys"),
    row("||", &[H, H], HSTORE, concatenated, "the pairs of both; the second wins"),
    row("?", &[H, TEXT], B, exists, "has a key"),
    row("?|", &[H, TEXTS], B, |v| Ok(found(v)?.iter().any(Option::is_some).into()), "has one of the keys"),
    row("?&", &[H, TEXTS], B, |v| Ok(found(v)?.iter().all(Option::is_some).into()), "has all of the keys"),
    row("@>", &[H, H], B, |v| contains(&v[0], &v[1]), "has all pairs of the second"),
    row("<@", &[H, H], B, |v| contains(&v[1], &v[0]), "has only pairs of the second"),
    row("-", &[H, TEXT], HSTORE, without_keys, "without a key"),
    row("-", &[H, TEXTS], HSTORE, without_keys, "without the keys"),
    row("-", &[H, H], HSTORE, without_pairs, "without the pairs"),
    row("%%", &[H], array::TEXTS, |v| list(&alternating(v)?), "keys and values in turn"),
    row("%#", &[H], array::TEXTS, matrix, "an array with a row for each pair"),
    row("#<#", &[H, H], B, |v| sorts(v, Ordering::is_lt), "sorts before"),
    row("#<=#", &[H, H], B, |v| sorts(v, Ordering::is_le), "sorts before, or is equal"),
    row("#>#", &[H, H], B, |v| sorts(v, Ordering::is_gt), "sorts after"),
    row("#>=#", &[H, H], B, |v| sorts(v, Ordering::is_ge), "sorts after, or is equal"),
    row("hstore", &[TEXT, TEXT], HSTORE, of_pair, "one pair").sees_null(),
    row("hstore", &[TEXTS], HSTORE, of_array, "from keys and values in turn, or from rows of two"),
    row("hstore", &[TEXTS, TEXTS], HSTORE, of_arrays, "from keys and their values").sees_null(),
    row("hstore", &[Argument::Is(RECORD)], HSTORE, of_binder, "the fields of a row").sees_null(),
    row("tconvert", &[TEXT, TEXT], HSTORE, of_pair, "one pair").sees_null(),
    row("akeys", &[H], array::TEXTS, |v| list(&keys(v)?), "the keys"),
    row("avals", &[H], array::TEXTS, |v| list(&members(v)?), "the values"),
    row("hstore_to_array", &[H], array::TEXTS, |v| list(&alternating(v)?), "keys and values in turn"),
    row("hstore_to_matrix", &[H], array::TEXTS, matrix, "an array with a row for each pair"),
    row("hstore_to_json", &[H], JSON, |v| from_written(object(v, json::quote)?), "an object of strings"),
    row("hstore_to_jsonb", &[H], DataType::Jsonb, |v| object(v, json::quote).map(Value::Jsonb), "an object of strings"),
    row("hstore_to_json_loose", &[H], JSON, |v| from_written(object(v, write_loosely)?), "an object with numbers and booleans"),
    row("hstore_to_jsonb_loose", &[H], DataType::Jsonb, |v| json::canonical(&object(v, write_loosely)?).map(Value::Jsonb), "an object with numbers and booleans"),
    row("slice", &[H, TEXTS], HSTORE, |v| value(found(v)?.into_iter().flatten()), "only the pairs with these keys"),
    row("exist", &[H, TEXT], B, exists, "whether it has a key"),
    row("isexists", &[H, TEXT], B, exists, "whether it has a key"),
    row("defined", &[H, TEXT], B, is_defined, "whether a key has a value that is not NULL"),
    row("isdefined", &[H, TEXT], B, is_defined, "whether a key has a value that is not NULL"),
    row("delete", &[H, TEXT], HSTORE, without_keys, "without a key"),
    row("delete", &[H, TEXTS], HSTORE, without_keys, "without the keys"),
    row("delete", &[H, H], HSTORE, without_pairs, "without the pairs"),
    row("hstore_cmp", &[H, H], DataType::Int4, |v| Ok(Value::Int4(order(&v[0], &v[1])? as i32)), "-1, 0 or 1"),
];

/// The columns of `each`, under names that no call can have.
pub(super) const EACH: Columns = &[("key", "each.key"), ("value", "each.value")];

pub(super) static SET_FUNCTIONS: &[SetFunction] = &[
    set("skeys", &[HSTORE], TEXT_TYPE, keys),
    set("svals", &[HSTORE], TEXT_TYPE, members),
    set(EACH[0].1, &[HSTORE], TEXT_TYPE, keys),
    set(EACH[1].1, &[HSTORE], TEXT_TYPE, members),
];
