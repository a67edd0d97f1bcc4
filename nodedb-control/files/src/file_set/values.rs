//! Converts the arrays of `arrow_map` to those of the [`Stored`] types, and back.
//!
//! Most types pass unchanged. What is converted value by value is converted back at once and compared (H4). Text forms are
//! those of `text::format`, which no setting affects.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, FixedSizeListArray, Float32Array, ListArray, StringBuilder,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{
    DataType as Arrow, Date32Type, Decimal128Type, Float32Type, Int16Type, Int32Type,
    TimestampMicrosecondType,
};
use nodedb_types::arrow_map::{BatchBuilder, arrow_type, value_at};
use nodedb_types::datatype::table::{citext, json};
use nodedb_types::file_set::Field;
use nodedb_types::value::{self, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, datetime, text};

use super::types::{Primitive, Stored, element_field, unexpected};

/// A message shows so many characters of a value.
const SHOWN_CHARACTERS: usize = 100;

/// How the values of a type are converted.
#[derive(Clone, Copy)]
enum Conversion {
    /// The arrays have the same bytes.
    None,
    /// Iceberg has no integers of 16 bits.
    Widened,
    Vector,
    List(Element),
    Text,
}

impl Conversion {
    fn of(data_type: DataType) -> Conversion {
        match data_type {
            DataType::Int2 => Conversion::Widened,
            DataType::Vector(_) => Conversion::Vector,
            DataType::Array(element) if Stored::of(data_type).is_list => Conversion::List(element),
            DataType::Geometry(_) | DataType::Geography(_) => Conversion::None,
            // These travel as their text forms.
            DataType::Jsonb | DataType::BPCHAR | json::JSON | citext::CITEXT => Conversion::None,
            other if Primitive::of(other).is_some() => Conversion::None,
            _ => Conversion::Text,
        }
    }
}

/// Converts a column to its stored type. Fails with 22003 for a value that would not come back exactly.
pub(super) fn encode(array: &ArrayRef, field: &Field) -> Result<ArrayRef> {
    let of = field.data_type;
    let array = &conformed(array, of)?;
    let refused = |row: usize, reason: &str| match value_at(array, row, &of) {
        Ok(value) => inexact(field, &value, reason),
        Err(failure) => failure,
    };
    let conversion = Conversion::of(of);
    let stored = match conversion {
        Conversion::List(element) => lists(array, element, field)?,
        Conversion::Text => texts(array, of)?,
        Conversion::Vector => vector_lists(array)?,
        Conversion::None | Conversion::Widened => widened(array),
    };
    if let Some((row, reason)) = first_unsupported(&stored) {
        return Err(refused(row, reason));
    }
    if matches!(conversion, Conversion::List(_) | Conversion::Text)
        && !decode(&stored, of).is_ok_and(|back| back.to_data() == array.to_data())
    {
        for row in 0..array.len() {
            let back = decode(&stored.slice(row, 1), of).and_then(|back| value_at(&back, 0, &of));
            let value = value_at(array, row, &of)?;
            if !back.is_ok_and(|back| is_same(&value, &back)) {
                return Err(refused(row, "It would be read back as another value."));
            }
        }
    }
    Ok(stored)
}

/// Converts a stored column to the Arrow type of `of`.
pub(super) fn decode(stored: &ArrayRef, of: DataType) -> Result<ArrayRef> {
    match Conversion::of(of) {
        Conversion::None => match (stored.as_primitive_opt::<Decimal128Type>(), arrow_type(&of)) {
            // The precision may have grown.
            (Some(decimals), wanted) => Ok(Arc::new(decimals.clone().with_data_type(wanted))),
            (None, _) => Ok(stored.clone()),
        },
        Conversion::Widened => {
            let wide = stored.as_primitive::<Int32Type>();
            Ok(Arc::new(wide.unary::<_, Int16Type>(|n| n as i16)))
        }
        Conversion::Vector => vectors(stored.as_list(), of),
        Conversion::List(element) => {
            let (lists, item) = (stored.as_list::<i32>(), DataType::from(element));
            built(stored, of, |row| {
                let ends = lists.value_offsets();
                let items = ends[row] as usize..ends[row + 1] as usize;
                let items = items.map(|at| value_at(lists.values(), at, &item));
                let items = items.collect::<Result<Vec<_>>>()?;
                value::Array::new(element, &items).map(Value::Array)
            })
        }
        Conversion::Text => {
            // A value has its modifiers already.
            let plain = of.unrounded();
            let texts = stored.as_string::<i32>();
            built(stored, of, |row| text::parse(texts.value(row), &plain))
        }
    }
}

/// The memory that the values of an array take, roughly. It leaves out what a slice does not show.
pub(super) fn bytes_of(array: &dyn Array) -> usize {
    let span = |ends: &[i32]| (ends[ends.len() - 1] - ends[0]) as usize;
    let own = array.len() * array.data_type().primitive_width().unwrap_or(4);
    own + match array.data_type() {
        Arrow::Utf8 => span(array.as_string::<i32>().value_offsets()),
        Arrow::Binary => span(array.as_binary::<i32>().value_offsets()),
        Arrow::LargeBinary => {
            let ends = array.as_binary::<i64>().value_offsets();
            (ends[ends.len() - 1] - ends[0]) as usize
        }
        Arrow::FixedSizeBinary(width) => array.len() * *width as usize,
        Arrow::FixedSizeList(..) => bytes_of(array.as_fixed_size_list().values()),
        Arrow::List(_) => {
            let lists = array.as_list::<i32>();
            let ends = lists.value_offsets();
            bytes_of(&lists.values().slice(ends[0] as usize, span(ends)))
        }
        _ => 0,
    }
}

/// Builds an array of `of` that is NULL where `like` is. `value` gives the other rows.
fn built(
    like: &dyn Array,
    of: DataType,
    mut value: impl FnMut(usize) -> Result<Value>,
) -> Result<ArrayRef> {
    let mut builder = BatchBuilder::named(&[("", of)]);
    for row in 0..like.len() {
        budget::tick();
        if like.is_null(row) {
            builder.push_value(0, &Value::Null)?;
        } else {
            builder.push_value(0, &value(row)?)?;
        }
        builder.end_row();
    }
    Ok(builder.finish()?.column(0).clone())
}

/// Operators may give other Arrow types than `arrow_map` does, such as dictionaries.
fn conformed(array: &ArrayRef, of: DataType) -> Result<ArrayRef> {
    if *array.data_type() == arrow_type(&of) {
        return Ok(array.clone());
    }
    built(array, of, |row| value_at(array, row, &of))
}

fn widened(array: &ArrayRef) -> ArrayRef {
    match array.as_primitive_opt::<Int16Type>() {
        Some(narrow) => Arc::new(narrow.unary::<_, Int32Type>(i32::from)),
        None => array.clone(),
    }
}

fn texts(array: &ArrayRef, of: DataType) -> Result<ArrayRef> {
    let (mut texts, mut shown) = (StringBuilder::new(), String::new());
    for row in 0..array.len() {
        let value = value_at(array, row, &of)?;
        shown.clear();
        text::format(&value, &mut shown);
        texts.append_option((!value.is_null()).then_some(&shown));
    }
    Ok(Arc::new(texts.finish()))
}

fn lists(array: &ArrayRef, element: Element, field: &Field) -> Result<ArrayRef> {
    let mut items = BatchBuilder::named(&[("", element.into())]);
    let mut lengths = vec![0; array.len()];
    for (row, length) in lengths.iter_mut().enumerate() {
        let value = value_at(array, row, &field.data_type)?;
        let Value::Array(list) = &value else { continue };
        if !list.is_list() {
            let reason = "Iceberg's lists have one dimension, and their subscripts start at 1.";
            return Err(inexact(field, &value, reason));
        }
        *length = list.len();
        for at in 0..list.len() {
            items.push(0, list.view().get(at)?)?;
            items.end_row();
        }
    }
    let items = widened(items.finish()?.column(0));
    list_of(OffsetBuffer::from_lengths(lengths), items, array)
}

/// Builds lists that are NULL where `like` is.
fn list_of(ends: OffsetBuffer<i32>, items: ArrayRef, like: &dyn Array) -> Result<ArrayRef> {
    let element = element_field(items.data_type().clone());
    let lists = ListArray::try_new(element, ends, items, like.nulls().cloned());
    Ok(Arc::new(lists.map_err(unexpected)?))
}

fn vector_lists(array: &ArrayRef) -> Result<ArrayRef> {
    let Some(fixed) = array.as_fixed_size_list_opt() else {
        let lists = array.as_list::<i32>();
        return list_of(lists.offsets().clone(), lists.values().clone(), array);
    };
    let lengths = std::iter::repeat_n(fixed.value_length() as usize, fixed.len());
    let ends = OffsetBuffer::from_lengths(lengths);
    list_of(ends, fixed.values().clone(), array)
}

fn vectors(lists: &ListArray, of: DataType) -> Result<ArrayRef> {
    let mut numbers = lists
        .values()
        .as_primitive::<Float32Type>()
        .values()
        .clone();
    let nulls = lists.nulls().cloned();
    match arrow_type(&of) {
        Arrow::FixedSizeList(item, length) => {
            // A NULL has no elements in a list, but it takes room here.
            if lists.null_count() > 0 {
                let mut padded = Vec::with_capacity(lists.len() * length as usize);
                for (row, ends) in lists.value_offsets().windows(2).enumerate() {
                    if lists.is_null(row) {
                        padded.resize(padded.len() + length as usize, 0.0);
                    } else {
                        padded.extend_from_slice(&numbers[ends[0] as usize..ends[1] as usize]);
                    }
                }
                numbers = padded.into();
            }
            if numbers.len() != lists.len() * length as usize {
                return Err(unexpected("vectors have another dimension"));
            }
            let numbers = Arc::new(Float32Array::new(numbers, None));
            let vectors = FixedSizeListArray::try_new(item, length, numbers, nulls);
            Ok(Arc::new(vectors.map_err(unexpected)?))
        }
        Arrow::List(item) => {
            let numbers = Arc::new(Float32Array::new(numbers, None));
            let vectors = ListArray::try_new(item, lists.offsets().clone(), numbers, nulls);
            Ok(Arc::new(vectors.map_err(unexpected)?))
        }
        other => Err(unexpected(other)),
    }
}

/// Finds the first row with a value that Iceberg's type lacks, and returns it with the reason.
fn first_unsupported(stored: &dyn Array) -> Option<(usize, &'static str)> {
    const INFINITE: &str = "Iceberg has no infinite dates and timestamps.";
    match stored.data_type() {
        Arrow::Date32 => {
            let mut days = stored.as_primitive::<Date32Type>().iter();
            let row = days.position(|n| n.is_some_and(|n| !datetime::is_finite_date(n)))?;
            Some((row, INFINITE))
        }
        Arrow::Timestamp(..) => {
            let mut micros = stored.as_primitive::<TimestampMicrosecondType>().iter();
            let row = micros.position(|n| n.is_some_and(|n| !datetime::is_finite(n)))?;
            Some((row, INFINITE))
        }
        Arrow::Decimal128(precision, _) => {
            let limit = 10_u128.pow((*precision).into());
            let mut numbers = stored.as_primitive::<Decimal128Type>().iter();
            let row = numbers.position(|n| n.is_some_and(|n| n.unsigned_abs() >= limit))?;
            Some((row, "Iceberg's decimals have no NaN."))
        }
        Arrow::List(_) => {
            let lists = stored.as_list::<i32>();
            let (at, reason) = first_unsupported(lists.values())?;
            let starts = lists.value_offsets();
            Some((
                starts.partition_point(|start| *start as usize <= at) - 1,
                reason,
            ))
        }
        _ => None,
    }
}

/// Whether no statement can tell two values apart. Their bytes may differ, as after a change of a composite type.
fn is_same(a: &Value, b: &Value) -> bool {
    let are_same = |a: Result<Vec<Value>>, b: Result<Vec<Value>>| match (a, b) {
        (Ok(a), Ok(b)) => a.len() == b.len() && a.iter().zip(&b).all(|(a, b)| is_same(a, b)),
        _ => false,
    };
    let same_float = |a: f64, b: f64| a.to_bits() == b.to_bits() || a.is_nan() && b.is_nan();
    match (a, b) {
        (Value::Float4(a), Value::Float4(b)) => same_float((*a).into(), (*b).into()),
        (Value::Float8(a), Value::Float8(b)) => same_float(*a, *b),
        (Value::Numeric(a), Value::Numeric(b)) => a == b && a.scale() == b.scale(),
        (Value::Interval(a), Value::Interval(b)) => {
            (a.months, a.days, a.micros) == (b.months, b.days, b.micros)
        }
        (Value::Vector(a), Value::Vector(b)) => {
            (a.iter().map(|n| n.to_bits())).eq(b.iter().map(|n| n.to_bits()))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.dimensions() == b.dimensions() && are_same(a.items(), b.items())
        }
        (Value::Record(a), Value::Record(b)) => are_same(a.values(), b.values()),
        (Value::Logical(a), Value::Logical(b)) if a.logical_type().is_enum() => {
            a.label() == b.label()
        }
        (Value::Logical(a), Value::Logical(b)) => a.datum() == b.datum(),
        _ => a == b,
    }
}

fn inexact(field: &Field, value: &Value, reason: &str) -> Failure {
    let mut shown = String::new();
    text::format(value, &mut shown);
    if let Some((end, _)) = shown.char_indices().nth(SHOWN_CHARACTERS) {
        shown.replace_range(end.., "...");
    }
    let name = &field.name;
    let message =
        format!("value \"{shown}\" of column \"{name}\" cannot be stored in a tablespace");
    Failure::new(SqlState::NumericOutOfRange, message).with_detail(reason)
}
