//! Functions and operators of arrays.
//!
//! Elements are compared as by `=`, except that a search for NULL finds NULL.

use std::cmp::Ordering;

use nodedb_types::budget::{self, ticking};
use nodedb_types::value::{Array, Dimension, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::compare::order;
use super::subscript::{self, subscript_error};
use super::{
    Argument, Function, INT4, Kernel, Returns, TEXT, TEXT_TYPE, arguments, row, wrong_arguments,
};
use crate::size::heap_bytes;

/// The name of the function behind `ARRAY[…]`. SQL cannot call it by this name.
pub const MADE: &str = "ARRAY";

const A: Argument = Argument::Array;
const E: Argument = Argument::Element;
const INTEGERS: Argument = Argument::Is(DataType::Array(Element::Int4));
const I4: DataType = DataType::Int4;
const B: DataType = DataType::Bool;
pub const TEXTS: DataType = DataType::Array(Element::Text(None));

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

/// An array that has one value so many times.
fn filled(values: &[Value], returns: &DataType) -> Result<Value> {
    if let Value::Array(own) = &values[0] {
        let name = DataType::Array(own.element()).name();
        let message = format!("could not find array type for data type {name}");
        return Err(Failure::new(SqlState::UndefinedObject, message));
    }
    let numbers = |list: &Value| {
        let null = |message| Failure::new(SqlState::NullValueNotAllowed, message);
        if list.is_null() {
            return Err(null("dimension array or low bound array cannot be null"));
        }
        if shape(list).len() > 1 {
            return Err(subscript_error("wrong number of array subscripts"));
        }
        integers(&items(list)?).map_err(|_| null("dimension values cannot be null"))
    };
    let lengths = numbers(&values[1])?;
    let lowers = values.get(2).map_or(Ok(vec![1; lengths.len()]), numbers)?;
    if lowers.len() != lengths.len() {
        return Err(subscript_error("wrong number of array subscripts"));
    }
    let all = lengths.into_iter().zip(lowers);
    let all: Vec<_> = all
        .map(|(length, lower)| Dimension { length, lower })
        .collect();
    let size = Dimension::elements(&all)?;
    crate::size::check_size(size.saturating_mul(size_of::<Value>() + 2 * heap_bytes(&values[0])))?;
    shaped(&all, &vec![values[0].clone(); size], returns)
}

pub(super) fn integers(values: &[Value]) -> Result<Vec<i32>> {
    let each = values.iter().map(std::slice::from_ref);
    each.map(|value| arguments!(value, Value::Int4(n) => Ok(*n)))
        .collect()
}

/// NULL has no dimensions.
fn shape(value: &Value) -> Vec<Dimension> {
    match value {
        Value::Array(array) => array.dimensions(),
        _ => Vec::new(),
    }
}

fn shaped(dimensions: &[Dimension], items: &[Value], returns: &DataType) -> Result<Value> {
    match returns {
        DataType::Array(element) => Array::shaped(*element, dimensions, items).map(Value::Array),
        _ => Err(Failure::internal("an array of no array type")),
    }
}

/// The function behind `ARRAY[…]` with arrays as elements. It stacks them into an array with one more dimension.
pub static STACKED: Function = super::record::internal(MADE, &[A], |parts, returns| {
    let message = "multidimensional arrays must have array expressions with matching dimensions";
    stacked(parts, returns, subscript_error(message))
})
.variadic()
.sees_null();

/// Stacks arrays into an array with one more dimension. Fails with `mismatch` if they have different shapes.
pub(super) fn stacked(parts: &[Value], returns: &DataType, mismatch: Failure) -> Result<Value> {
    let inner = parts.first().map(shape).unwrap_or_default();
    let mut all = Vec::new();
    for part in parts {
        if shape(part) != inner {
            return Err(mismatch);
        }
        all.extend(items(part)?);
    }
    if inner.is_empty() {
        made(&[], returns)
    } else {
        shaped(
            &[&[Dimension::of_length(parts.len())], &inner[..]].concat(),
            &all,
            returns,
        )
    }
}

/// Splits an array along its outermost dimension, into elements or into arrays with one dimension less.
pub(super) fn outer_parts(array: &Array) -> Result<Vec<Value>> {
    match (&array.dimensions()[..], array.items()?) {
        ([] | [_], items) => Ok(items),
        ([_, inner @ ..], items) => {
            let parts = items.chunks(Dimension::elements(inner)?);
            parts
                .map(|part| Array::shaped(array.element(), inner, part).map(Value::Array))
                .collect()
        }
    }
}

/// Computes the result of `array_agg` over arrays, by stacking them into an array with one more dimension.
pub fn accumulated(parts: &[Value], returns: &DataType) -> Result<Value> {
    if parts.iter().any(Value::is_null) {
        return Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "cannot accumulate null arrays",
        ));
    }
    if parts.first().is_some_and(|first| shape(first).is_empty()) {
        return Err(subscript_error("cannot accumulate empty arrays"));
    }
    stacked(
        parts,
        returns,
        subscript_error("cannot accumulate arrays of different dimensionality"),
    )
}

/// The first subscript of an array of at most one dimension. `refusal`: the error for others.
fn lower_of_list(dimensions: &[Dimension], (code, message): (SqlState, &str)) -> Result<i32> {
    match dimensions {
        [] => Ok(1),
        [only] => Ok(only.lower),
        _ => Err(Failure::new(code, message)),
    }
}

/// An array of one dimension.
fn list(lower: i32, items: &[Value], returns: &DataType) -> Result<Value> {
    shaped(
        &[Dimension {
            lower,
            ..Dimension::of_length(items.len())
        }],
        items,
        returns,
    )
}

/// The number of thresholds that are not above a value.
fn bucket(value: &Value, thresholds: &Array) -> Result<Value> {
    lower_of_list(
        &thresholds.dimensions(),
        (
            SqlState::ArraySubscriptError,
            "thresholds must be one-dimensional array",
        ),
    )?;
    let all = thresholds.items()?;
    if all.iter().any(Value::is_null) {
        return Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "thresholds array must not contain NULLs",
        ));
    }
    Ok(Value::Int4(
        all.partition_point(|threshold| ordering(threshold, value).is_le()) as i32,
    ))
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

/// Builds the value of `ARRAY[…]` from its elements `items`. `returns` is the array's type.
pub fn made(items: &[Value], returns: &DataType) -> Result<Value> {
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
    let (mut a, mut b) = (shape(left), shape(right));
    // An array of one dimension less is one part of the other.
    match (&a[..], &b[..]) {
        ([], _) if !right.is_null() => return Ok(right.clone()),
        (_, []) => return Ok(left.clone()),
        (_, [outer, inner @ ..]) if a.len() == inner.len() => a.insert(
            0,
            Dimension {
                length: 1,
                ..*outer
            },
        ),
        ([_, inner @ ..], _) if b.len() == inner.len() => b.insert(0, Dimension::of_length(1)),
        _ => {}
    }
    if a[1..] != b[1..] {
        return Err(subscript_error("cannot concatenate incompatible arrays"));
    }
    a[0].length += b[0].length;
    shaped(&a, &chained(items(left)?, items(right)?), returns)
}

/// The elements of both lists. They are moved: a copy would double the memory before it is charged.
fn chained(mut first: Vec<Value>, second: Vec<Value>) -> Vec<Value> {
    nodedb_types::budget::reserve(size_of_val(&second[..]));
    first.reserve_exact(second.len());
    first.extend(second);
    first
}

const NO_LIST: (SqlState, &str) = (
    SqlState::DataException,
    "argument must be empty or one-dimensional array",
);

fn appended(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, array, item => {
        list(lower_of_list(&shape(array), NO_LIST)?, &chained(items(array)?, vec![item.clone()]), returns)
    })
}

fn prepended(values: &[Value], returns: &DataType) -> Result<Value> {
    arguments!(values, item, array => {
        list(lower_of_list(&shape(array), NO_LIST)?, &chained(vec![item.clone()], items(array)?), returns)
    })
}

/// Whether two elements are equal, NULL to NULL.
fn is_same(a: &Value, b: &Value) -> Result<bool> {
    match (a.is_null(), b.is_null()) {
        (false, false) => Ok(order(a, b)? == Ordering::Equal),
        (a, b) => Ok(a && b),
    }
}

/// The subscripts of an element.
fn places(array: &Array, wanted: &Value) -> Result<Vec<i32>> {
    let message = "searching for elements in multidimensional arrays is not supported";
    let lower = lower_of_list(
        &array.dimensions(),
        (SqlState::FeatureNotSupported, message),
    )?;
    let mut found = Vec::new();
    for (at, item) in array.items()?.iter().enumerate() {
        if is_same(item, wanted)? {
            found.push(at as i32 + lower);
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
    let message = "removing elements from multidimensional arrays is not supported";
    let lower = lower_of_list(
        &array.dimensions(),
        (SqlState::FeatureNotSupported, message),
    )?;
    let mut kept = Vec::new();
    for item in array.items()? {
        if !is_same(&item, unwanted)? {
            kept.push(item);
        }
    }
    list(lower, &kept, returns)
}

fn replaced(values: &[Value], returns: &DataType) -> Result<Value> {
    let [Value::Array(array), old, new] = values else {
        return Ok(Value::Null);
    };
    let mut items = array.items()?;
    for item in &mut items {
        if is_same(item, old)? {
            budget::reserve(heap_bytes(new));
            item.clone_from(new);
        }
    }
    shaped(&array.dimensions(), &items, returns)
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

/// Compares two arrays element by element, with NULLs last. If no elements differ, it compares the arrays' shapes.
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
    let form = |array: &Array| {
        let (lengths, lowers): (Vec<i32>, Vec<i32>) = array
            .dimensions()
            .iter()
            .map(|d| (d.length, d.lower))
            .unzip();
        (array.len(), lengths.len(), lengths, lowers)
    };
    Ok(form(a).cmp(&form(b)))
}

/// A property of a dimension that is counted from 1; NULL if there is no such dimension.
fn of_dimension(values: &[Value], property: fn(Dimension) -> i32) -> Result<Value> {
    arguments!(values, Value::Array(array), Value::Int4(number) => {
        let at = usize::try_from(i64::from(*number) - 1).ok();
        Ok(at.and_then(|at| array.dimensions().get(at).copied()).map(property).into())
    })
}

fn element(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Array(array), subscripts @ ..] => subscript::element(array, &integers(subscripts)?),
        other => Err(wrong_arguments(other)),
    }
}

fn slice(values: &[Value], _: &DataType) -> Result<Value> {
    match values {
        [Value::Array(array), bounds @ ..] => {
            subscript::slice(array, integers(bounds)?.as_chunks().0)
        }
        other => Err(wrong_arguments(other)),
    }
}

fn trimmed(values: &[Value], _: &DataType) -> Result<Value> {
    arguments!(values, Value::Array(array), Value::Int4(count) => {
        let outer = array.dimensions().first().copied().unwrap_or(Dimension::of_length(0));
        if !(0..=outer.length).contains(count) {
            let length = outer.length;
            return Err(subscript_error(format!("number of elements to trim must be between 0 and {length}")));
        }
        subscript::slice(array, &[[outer.lower, outer.upper().saturating_sub(*count)]])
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
        crate::size::check_size(out.len())?;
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
    crate::size::check_size(count.saturating_mul(2 * size_of::<Value>()))?;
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
        &[Argument::Any, INTEGERS],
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
        "the elements from one position to another, in each dimension",
    )
    .variadic(),
    Function::new(
        "array_element",
        &[A, INT4],
        Returns::Of(|types| element_of(types[0])),
        Kernel::Row(element),
        "the element at a position",
    )
    .variadic(),
    row(
        "array_length",
        &[A, INT4],
        I4,
        |v| of_dimension(v, |d| d.length),
        "the length of a dimension; NULL if there is none",
    ),
    row(
        "array_upper",
        &[A, INT4],
        I4,
        |v| of_dimension(v, Dimension::upper),
        "the last subscript of a dimension; NULL if there is none",
    ),
    row(
        "array_lower",
        &[A, INT4],
        I4,
        |v| of_dimension(v, |d| d.lower),
        "the first subscript of a dimension; NULL if there is none",
    ),
    row(
        "array_ndims",
        &[A],
        I4,
        |v| Ok(Some(shape(&v[0]).len() as i32).filter(|n| *n > 0).into()),
        "number of dimensions; NULL without elements",
    ),
    row(
        "array_dims",
        &[A],
        TEXT_TYPE,
        |v| {
            Ok(shape(&v[0])
                .iter()
                .map(Dimension::to_string)
                .reduce(|a, b| a + &b)
                .into())
        },
        "the bounds of each dimension; NULL without elements",
    ),
    row(
        "width_bucket",
        &[E, A],
        I4,
        |v| arguments!(v, value, Value::Array(a) => bucket(value, a)),
        "number of the bucket, given their sorted lower bounds",
    ),
    typed(
        "array_fill",
        &[Argument::Any, INTEGERS, INTEGERS],
        Returns::Of(|types| array_of(types[0])),
        filled,
        "an array of one value, with lengths and lower bounds",
    )
    .sees_null(),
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
        |v| arguments!(v, a, e => position(a, e, i32::MIN)),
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
