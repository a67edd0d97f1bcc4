//! Functions and operators of arrays.
//!
//! Elements are compared as by `=`, except that a search for NULL finds NULL.

use std::cmp::Ordering;

use nodedb_types::budget;
use nodedb_types::budget::ticking;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::compare::order;
use super::{
    Argument, Function, INT4, Kernel, Returns, TEXT, TEXT_TYPE, arguments, row, wrong_arguments,
};
use crate::expr::fold::bytes;

/// The constructor's name, which SQL cannot call.
pub(crate) const MADE: &str = "ARRAY";

const A: Argument = Argument::Array;
const E: Argument = Argument::Element;
const I4: DataType = DataType::Int4;
const B: DataType = DataType::Bool;
pub(crate) const TEXTS: DataType = DataType::Array(Element::Text(None));

/// The type of the first argument, and so on.
const FIRST: Returns = Returns::Of(|types| types[0]);
const SECOND: Returns = Returns::Of(|types| types[1]);

fn array_of(data_type: DataType) -> DataType {
    Element::of(data_type).map_or(TEXTS, DataType::Array)
}

fn element_of(data_type: DataType) -> DataType {
    match data_type {
        DataType::Array(element) => element.into(),
        other => other,
    }
}

/// Elements of an array that `array_fill` makes.
const FILLED_MAX: usize = 1 << 20;

/// An array that has one value so many times.
fn filled(values: &[Value], returns: &DataType) -> Result<Value> {
    let [value, sizes, ..] = values else {
        return Err(wrong_arguments(values));
    };
    let null = || {
        let message = "dimension array or low bound array cannot be null";
        Failure::new(SqlState::NullValueNotAllowed, message)
    };
    if sizes.is_null() {
        return Err(null());
    }
    match items(sizes)?[..] {
        [] => made(&[], returns),
        [Value::Int4(size)] => {
            let size = usize::try_from(size)
                .ok()
                .filter(|size| *size <= FILLED_MAX);
            let size = size.ok_or_else(|| {
                let message = format!("array size exceeds the maximum allowed ({FILLED_MAX})");
                Failure::new(SqlState::ProgramLimitExceeded, message)
            })?;
            super::check_size(size.saturating_mul(size_of::<Value>() + 2 * bytes(value)))?;
            made(&vec![value.clone(); size], returns)
        }
        [Value::Null] => Err(null()),
        _ => Err(Failure::unsupported("an array of several dimensions")),
    }
}

const fn typed(
    name: &'static str,
    arguments: &'static [Argument],
    returns: Returns,
    kernel: fn(&[Value], &DataType) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(name, arguments, returns, Kernel::Typed(kernel), summary)
}

/// An array of the type that a call gives.
pub(crate) fn made(items: &[Value], returns: &DataType) -> Result<Value> {
    match returns {
        DataType::Array(element) => Array::new(*element, items).map(Value::Array),
        _ => Err(Failure::internal("an array of no array type")),
    }
}

/// NULL has no elements.
fn items(value: &Value) -> Result<Vec<Value>> {
    match value {
        Value::Null => Ok(Vec::new()),
        Value::Array(array) => array.items(),
        other => Err(wrong_arguments(std::slice::from_ref(other))),
    }
}

fn joined(values: &[Value], returns: &DataType) -> Result<Value> {
    let [left, right] = values else {
        return Err(wrong_arguments(values));
    };
    if left.is_null() && right.is_null() {
        return Ok(Value::Null);
    }
    chained(items(left)?, items(right)?, returns)
}

/// An array of the elements of both lists. They are moved: a copy would double the memory before it is charged.
fn chained(mut first: Vec<Value>, second: Vec<Value>, returns: &DataType) -> Result<Value> {
    nodedb_types::budget::reserve(size_of_val(&second[..]));
    first.reserve_exact(second.len());
    first.extend(second);
    made(&first, returns)
}

fn appended(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, array, item => chained(items(array)?, vec![item.clone()], returns))
}

fn prepended(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, item, array => chained(vec![item.clone()], items(array)?, returns))
}

/// Whether two elements are equal, NULL to NULL.
fn is_same(a: &Value, b: &Value) -> Result<bool> {
    match (a.is_null(), b.is_null()) {
        (false, false) => Ok(order(a, b)? == Ordering::Equal),
        (a, b) => Ok(a && b),
    }
}

/// The positions, from 1, of an element.
fn places(array: &Array, wanted: &Value) -> Result<Vec<i32>> {
    let mut found = Vec::new();
    for (at, item) in array.items()?.iter().enumerate() {
        if is_same(item, wanted)? {
            found.push(at as i32 + 1);
        }
    }
    Ok(found)
}

fn position(array: &Value, wanted: &Value, from: i32) -> Result<Value> {
    let Value::Array(array) = array else {
        return Ok(Value::Null);
    };
    let found = places(array, wanted)?.into_iter().find(|at| *at >= from);
    Ok(found.map_or(Value::Null, Value::Int4))
}

fn positions(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Array(array), wanted] => Ok(places(array, wanted)?.into()),
        _ => Ok(Value::Null),
    }
}

fn removed(values: &[Value], returns: &DataType) -> Result<Value> {
    let [Value::Array(array), unwanted] = values else {
        return Ok(Value::Null);
    };
    let mut kept = Vec::new();
    for item in array.items()? {
        if !is_same(&item, unwanted)? {
            kept.push(item);
        }
    }
    made(&kept, returns)
}

fn replaced(values: &[Value], returns: &DataType) -> Result<Value> {
    let [Value::Array(array), old, new] = values else {
        return Ok(Value::Null);
    };
    let mut items = array.items()?;
    for item in &mut items {
        if is_same(item, old)? {
            budget::reserve(bytes(new));
            item.clone_from(new);
        }
    }
    made(&items, returns)
}

/// Whether `a` has every element of `b`. NULLs are equal to nothing.
fn contains(a: &Array, b: &Array) -> Result<bool> {
    let mine = sorted(a)?;
    for wanted in b.items()? {
        if !holds(&mine, &wanted) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn overlaps(a: &Array, b: &Array) -> Result<bool> {
    let mine = sorted(a)?;
    for wanted in b.items()? {
        if holds(&mine, &wanted) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Elements have one type, so they can always be compared.
fn ordering(a: &Value, b: &Value) -> Ordering {
    order(a, b).unwrap_or(Ordering::Less)
}

/// The elements that are not NULL, in ascending order.
fn sorted(array: &Array) -> Result<Vec<Value>> {
    let mut items = array.items()?;
    items.retain(|item| !item.is_null());
    items.sort_unstable_by(ordering);
    Ok(items)
}

fn holds(sorted: &[Value], wanted: &Value) -> bool {
    !wanted.is_null()
        && sorted
            .binary_search_by(|item| ordering(item, wanted))
            .is_ok()
}

/// The order of two arrays: by their first elements that differ, NULLs last, then by their lengths.
pub(super) fn compared(a: &Array, b: &Array) -> Result<Ordering> {
    for (a, b) in a.items()?.iter().zip(&b.items()?) {
        let ordering = match (a.is_null(), b.is_null()) {
            (false, false) => order(a, b)?,
            (a, b) => a.cmp(&b),
        };
        if ordering.is_ne() {
            return Ok(ordering);
        }
    }
    Ok(a.len().cmp(&b.len()))
}

/// The number of elements along a dimension; NULL without any.
fn length(array: &Array, dimension: i32) -> Value {
    match dimension == 1 && !array.is_empty() {
        true => Value::Int4(array.len() as i32),
        false => Value::Null,
    }
}

fn element(array: &Array, place: i32) -> Result<Value> {
    match usize::try_from(i64::from(place) - 1) {
        Ok(at) => array.get(at),
        Err(_) => Ok(Value::Null),
    }
}

/// Elements `from` to `to`, as far as there are any. NULL bounds give NULL, open ones are those of the array.
fn slice(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, Value::Array(array), Value::Int4(from), Value::Int4(to) => {
        let from = usize::try_from(i64::from(*from) - 1).unwrap_or(0);
        let to = usize::try_from(*to).unwrap_or(0).min(array.len());
        let items = array.items()?;
        made(items.get(from..to).unwrap_or_default(), returns)
    })
}

fn trimmed(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, Value::Array(array), Value::Int4(count) => {
        let kept = usize::try_from(*count).ok().and_then(|count| array.len().checked_sub(count));
        let Some(kept) = kept else {
            let message = format!(
                "number of elements to trim must be between 0 and {}",
                array.len()
            );
            return Err(Failure::new(SqlState::ArraySubscriptError, message));
        };
        made(&array.items()?[..kept], returns)
    })
}

/// Elements with separators between them; NULLs as `null`, or left out without it.
fn to_text(array: &Array, separator: &str, null: Option<&str>) -> Result<Value> {
    let mut out = String::new();
    let mut is_first = true;
    for item in (0..array.len()).map(|at| array.shown(at)) {
        if item.is_null() && null.is_none() {
            continue;
        }
        if !std::mem::take(&mut is_first) {
            out.push_str(separator);
        }
        match (&item, null) {
            (Value::Null, Some(null)) => out.push_str(null),
            (item, _) => text::format(item, &mut out),
        }
        super::check_size(out.len())?;
    }
    Ok(Value::Text(out))
}

/// Parts between separators: characters without one, the whole text when it is empty.
fn parts(text: &str, separator: Option<&str>) -> Vec<String> {
    match separator {
        _ if text.is_empty() => Vec::new(),
        None => ticking(text.chars()).map(String::from).collect(),
        Some("") => vec![text.to_owned()],
        Some(separator) => ticking(text.split(separator)).map(str::to_owned).collect(),
    }
}

pub(super) fn of_text(values: &[Value]) -> Result<Value> {
    let (Some(Value::Text(text)), Some(separator)) = (values.first(), values.get(1)) else {
        return Ok(Value::Null);
    };
    let separator = match separator {
        Value::Text(separator) => Some(separator.as_str()),
        _ => None,
    };
    let null = values.get(2).filter(|null| !null.is_null());
    let count = match separator {
        None => text.len(),
        Some("") => 1,
        Some(separator) => text.matches(separator).count() + 1,
    };
    super::check_size(count.saturating_mul(2 * size_of::<Value>()))?;
    let items = parts(text, separator).into_iter().map(Value::Text);
    let items: Vec<Value> = items
        .map(|item| {
            if Some(&item) == null {
                Value::Null
            } else {
                item
            }
        })
        .collect();
    made(&items, &TEXTS)
}

pub(super) static FUNCTIONS: &[Function] = &[
    typed(
        MADE,
        &[E],
        Returns::Of(|types| array_of(types[0])),
        made,
        "an array of the values",
    )
    .variadic()
    .sees_null(),
    typed("||", &[A, A], FIRST, joined, "the elements of both").sees_null(),
    typed("||", &[A, E], FIRST, appended, "with one more element").sees_null(),
    typed(
        "||",
        &[E, A],
        SECOND,
        prepended,
        "with one more element before the others",
    )
    .sees_null(),
    typed(
        "array_fill",
        &[Argument::Any, Argument::Is(DataType::Array(Element::Int4))],
        Returns::Of(|types| array_of(types[0])),
        filled,
        "an array of one value so many times",
    )
    .sees_null(),
    typed("array_cat", &[A, A], FIRST, joined, "the elements of both").sees_null(),
    typed(
        "array_append",
        &[A, E],
        FIRST,
        appended,
        "with one more element",
    )
    .sees_null(),
    typed(
        "array_prepend",
        &[E, A],
        SECOND,
        prepended,
        "with one more element before the others",
    )
    .sees_null(),
    typed(
        "array_remove",
        &[A, E],
        FIRST,
        removed,
        "without the elements equal to a value",
    )
    .sees_null(),
    typed(
        "array_replace",
        &[A, E, E],
        FIRST,
        replaced,
        "with another value for the elements equal to one",
    )
    .sees_null(),
    typed(
        "trim_array",
        &[A, INT4],
        FIRST,
        trimmed,
        "without so many elements at the end",
    ),
    typed(
        "array_slice",
        &[A, INT4, INT4],
        FIRST,
        slice,
        "the elements from one position to another",
    ),
    Function::new(
        "array_element",
        &[A, INT4],
        Returns::Of(|types| element_of(types[0])),
        Kernel::Row(|v| arguments!(v, Value::Array(a), Value::Int4(at) => element(a, *at))),
        "the element at a position",
    ),
    row(
        "array_length",
        &[A, INT4],
        I4,
        |v| arguments!(v, Value::Array(a), Value::Int4(d) => Ok(length(a, *d))),
        "number of elements; NULL without any",
    ),
    row(
        "array_upper",
        &[A, INT4],
        I4,
        |v| arguments!(v, Value::Array(a), Value::Int4(d) => Ok(length(a, *d))),
        "the last position; NULL without any",
    ),
    row(
        "array_lower",
        &[A, INT4],
        I4,
        |v| arguments!(v, Value::Array(a), Value::Int4(d) => Ok(if length(a, *d).is_null() { Value::Null } else { Value::Int4(1) })),
        "the first position, 1; NULL without any",
    ),
    row(
        "array_ndims",
        &[A],
        I4,
        |v| arguments!(v, Value::Array(a) => Ok(if a.is_empty() { Value::Null } else { Value::Int4(1) })),
        "number of dimensions, 1; NULL without elements",
    ),
    row(
        "array_dims",
        &[A],
        TEXT_TYPE,
        |v| arguments!(v, Value::Array(a) => Ok(if a.is_empty() { Value::Null } else { Value::Text(format!("[1:{}]", a.len())) })),
        "the first and the last position; NULL without elements",
    ),
    row(
        "cardinality",
        &[A],
        I4,
        |v| arguments!(v, Value::Array(a) => Ok(Value::Int4(a.len() as i32))),
        "number of elements",
    ),
    row(
        "array_position",
        &[A, E],
        I4,
        |v| arguments!(v, a, e => position(a, e, 1)),
        "the first position of a value",
    )
    .sees_null(),
    row(
        "array_position",
        &[A, E, INT4],
        I4,
        |v| match v {
            [a, e, Value::Int4(from)] => position(a, e, *from),
            _ => Err(Failure::new(
                SqlState::NullValueNotAllowed,
                "initial position must not be null",
            )),
        },
        "the first position of a value, from a position on",
    )
    .sees_null(),
    row(
        "array_positions",
        &[A, E],
        DataType::Array(Element::Int4),
        positions,
        "all positions of a value",
    )
    .sees_null(),
    row(
        "@>",
        &[A, A],
        B,
        |v| arguments!(v, Value::Array(a), Value::Array(b) => contains(a, b).map(Value::Bool)),
        "has all elements",
    ),
    row(
        "<@",
        &[A, A],
        B,
        |v| arguments!(v, Value::Array(a), Value::Array(b) => contains(b, a).map(Value::Bool)),
        "has no other elements",
    ),
    row(
        "&&",
        &[A, A],
        B,
        |v| arguments!(v, Value::Array(a), Value::Array(b) => overlaps(a, b).map(Value::Bool)),
        "have an element in common",
    ),
    row(
        "array_to_string",
        &[A, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Array(a), Value::Text(s) => to_text(a, s, None)),
        "the elements in one text",
    ),
    row(
        "array_to_string",
        &[A, TEXT, TEXT],
        TEXT_TYPE,
        |v| match v {
            [Value::Array(a), Value::Text(s), Value::Text(null)] => to_text(a, s, Some(null)),
            [Value::Array(a), Value::Text(s), _] => to_text(a, s, None),
            _ => Ok(Value::Null),
        },
        "the elements in one text, with another for NULLs",
    )
    .sees_null(),
    row(
        "string_to_array",
        &[TEXT, TEXT],
        TEXTS,
        of_text,
        "the parts between separators",
    )
    .sees_null(),
    row(
        "string_to_array",
        &[TEXT, TEXT, TEXT],
        TEXTS,
        of_text,
        "the parts between separators, NULL for those equal to a text",
    )
    .sees_null(),
];
