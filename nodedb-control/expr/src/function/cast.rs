//! Casts between types, as PostgreSQL does them: one value at a time, and the common ones over whole arrays.

use std::str::FromStr;

use arrow::array::ArrayRef;
use nodedb_types::datatype::table::bit::{BIT, Bits, VARBIT, is_bit_string};
use nodedb_types::datatype::table::bpchar;
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::datatype::table::identifier::is_identifier;
use nodedb_types::datatype::table::json::{JSON, from_written};
use nodedb_types::datatype::table::string::{CHAR, byte_of, text_of_byte};
use nodedb_types::datetime::{date_of_timestamp, timestamp_of_date};
use nodedb_types::geo::{Geometry, geojson};
use nodedb_types::numeric::{Narrow, Numeric, Rounding};
use nodedb_types::vector::elements;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::batch::Evaluated;
use crate::coercion::{casts_by_function, is_vector, plain};
use crate::function::geometric::spatial::to_geometry;
use crate::function::record::internal;
use crate::function::typed::{Operand, Output, each, narrow, operand, written};
use crate::function::{Argument, Function, bit, vector};

/// The cast from `"char"` to `integer`, which gives the byte as a signed number. [`cast`] cannot do this, because the value
/// looks like any text.
pub static CHAR_TO_INTEGER: Function =
    internal("int4", &[Argument::Is(CHAR)], |values, _| match values {
        [Value::Text(text)] => Ok(Value::Int4(i32::from(byte_of(text) as i8))),
        _ => Err(super::wrong_arguments(values)),
    });

/// Converts a `bpchar` to a `text` that has its trailing blanks. The cast removes them.
pub static WITH_BLANKS: Function = internal("bpcharout", &[Argument::Any], |values, _| {
    let text = values.first().and_then(bpchar::with_blanks);
    text.map(Value::from)
        .ok_or_else(|| super::wrong_arguments(values))
});

/// Converts the result of an `ARRAY[…]` to an `int2vector` or an `oidvector`.
pub static TO_VECTOR: Function = internal("vector_of", &[Argument::Array], |values, to| {
    let [Value::Array(array)] = values else {
        return Err(super::wrong_arguments(values));
    };
    let items = array.items()?;
    if array.dimensions().len() != 1 || items.iter().any(Value::is_null) {
        let message = format!("array is not a valid {}", to.plain_name());
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    let mut text = String::new();
    for item in &items {
        nodedb_types::text::format(item, &mut text);
        text.push(' ');
    }
    nodedb_types::text::parse(&text, to)
});

/// Converts a value to the type `to`. An explicit cast truncates text and bit strings that are too long, whereas an
/// assignment cast fails. Otherwise the two are the same.
pub fn cast(value: Value, to: &DataType, explicit: bool) -> Result<Value> {
    if explicit && let (DataType::Text(_), Some(limit)) = (to, to.characters()) {
        let Value::Text(mut text) = value.coerce(&DataType::Text(None))? else {
            return Ok(Value::Null);
        };
        if let Some((end, _)) = text.char_indices().nth(limit as usize) {
            text.truncate(end);
        }
        return Ok(Value::Text(text));
    }
    if let DataType::Rounded(..) | DataType::WideNumeric(..) = to {
        return cast(value, &to.unrounded(), explicit)?.coerce(to);
    }
    if explicit && let DataType::Char(length) = to {
        let cut = cast(value, &DataType::Text(Some(*length)), true)?;
        return cut.coerce(to);
    }
    match (value, to) {
        (Value::Null, _) => Ok(Value::Null),
        (value, _)
            if to.element_or_self() == DataType::BPCHAR && matches!(value, Value::Array(_)) =>
        {
            value.coerce(to)
        }
        (value, &DataType::BPCHAR) => value.coerce(to),
        (value, _) if let Some(text) = bpchar::trimmed(&value) => cast(text, to, explicit),
        (value @ Value::Text(_), DataType::Text(_) | DataType::Char(_)) => value.coerce(to),
        (Value::Text(text), to) if explicit && is_bit_string(*to) => {
            bit::cast_to(&nodedb_types::text::parse(&text, &VARBIT)?, *to)
        }
        (Value::Text(text), to) => nodedb_types::text::parse(&text, to),
        (value, to) if explicit && is_bit_string(*to) => bit::cast_to(&value, *to),
        (Value::Logical(bits), DataType::Int4 | DataType::Int8) if bits.data_type() == BIT => {
            bit::cast_to_integer(Bits(bits.datum().bytes()), *to)
        }
        (value, to)
            if let Some(convert) = value
                .data_type_hint()
                .and_then(|from| cast_function(from, *to)) =>
        {
            convert(&[value])?.coerce(to)
        }
        (Value::Array(array), DataType::Array(element)) if array.element() != *element => {
            let to = DataType::from(*element);
            array
                .map(*element, |item| cast(item, &to, explicit))
                .map(Value::Array)
        }
        (Value::Record(row), DataType::Record(to)) => {
            let converted = row.converted(*to, |field, to| cast(field, to, explicit));
            converted.map(Value::Record)
        }
        (Value::Array(array), to) if is_vector(*to) => vector::cast_from_array(&array, to),
        (value, DataType::Array(_))
            if value
                .data_type_hint()
                .is_some_and(DataType::is_dense_vector) =>
        {
            vector::cast_to_array(&elements(&value)?)?.coerce(to)
        }
        (Value::Int4(number), &CHAR) if explicit => match i8::try_from(number) {
            Ok(byte) => Ok(Value::Text(text_of_byte(byte.cast_unsigned()))),
            Err(_) => Err(super::arithmetic::out_of_range("\"char\"")),
        },
        // Only a negative `integer` stands for the OID with the same bits.
        (Value::Int8(..0), to) if is_identifier(*to) => Err(super::arithmetic::out_of_range("OID")),
        (Value::Bool(b), DataType::Int4) => Ok(Value::Int4(i32::from(b))),
        (Value::Int4(i), DataType::Bool) => Ok(Value::Bool(i != 0)),
        // Text of a bool is a word here, unlike in its output form.
        (Value::Bool(b), DataType::Text(_) | DataType::Char(_)) => {
            Value::Text(if b { "true" } else { "false" }.to_owned()).coerce(to)
        }
        (Value::Geography(bytes), DataType::Geometry(_)) => Value::Geometry(bytes).coerce(to),
        (Value::Geometry(bytes) | Value::Geography(bytes), DataType::Bytea) => {
            Ok(Value::Bytea(bytes))
        }
        (Value::Bytea(bytes), DataType::Geometry(_) | DataType::Geography(_)) => {
            Value::Geometry(Geometry::from_ewkb(&bytes)?.to_ewkb()).coerce(to)
        }
        (Value::Geometry(ewkb), &JSON) => from_written(geojson::format_cast(&ewkb)?),
        (shape @ Value::Geometry(_), DataType::Jsonb) => super::jsonb_of(&shape),
        (Value::Jsonb(text), to)
            if !matches!(
                to,
                DataType::Text(_) | DataType::Char(_) | DataType::Jsonb | DataType::Logical(_)
            ) =>
        {
            json_scalar(&text, to)
        }
        (value, to) => value.coerce(to),
    }
}

type Convert = fn(&[Value]) -> Result<Value>;

/// Returns the function behind a cast of `hstore` or of a geometric type.
fn cast_function(from: DataType, to: DataType) -> Option<Convert> {
    let name = match (from, to) {
        _ if !casts_by_function(from, to) => return None,
        (HSTORE, JSON) => "hstore_to_json",
        (HSTORE, _) => "hstore_to_jsonb",
        (_, DataType::Geometry(_)) => return Some(to_geometry),
        _ => to.definition().name,
    };
    let mut all = super::overloads(name).iter();
    match all
        .find(|own| own.arguments == [Argument::Is(plain(from))])?
        .kernel
    {
        super::Kernel::Row(convert) => Some(convert),
        _ => None,
    }
}

/// Casts a whole array to a type. `None` leaves it to [`cast`], which also reports all failures.
pub(crate) type FastCast = fn(&Evaluated, &DataType) -> Option<ArrayRef>;

/// Returns the fast path of a cast, if it has one. Such a cast is the same whether it is explicit or not.
pub(crate) fn fast_path(from: DataType, to: DataType) -> Option<FastCast> {
    use DataType::{Date, Float8, Int2, Int4, Int8, Text, Timestamp, TimestampTz};
    let fast: FastCast = match (from, to) {
        (Int4, Int2) => |a, to| each(a, to, |n: i32| narrowed::<i16>(n.into(), to)),
        (Int8, Int4) => |a, to| each(a, to, |n: i64| narrowed::<i32>(n.into(), to)),
        (Float8, Int4) => |a, to| each(a, to, |x: f64| narrowed::<i32>(rounded(x), to)),
        (Float8, Int8) => |a, to| each(a, to, |x: f64| narrowed::<i64>(rounded(x), to)),
        (Timestamp | TimestampTz, Date) => |a, to| each(a, to, |at: i64| Ok(date_of_timestamp(at))),
        (Timestamp | TimestampTz, Timestamp | TimestampTz) => |a, to| each(a, to, |at: i64| Ok(at)),
        (Date, Timestamp | TimestampTz) => |a, to| each(a, to, timestamp_of_date),
        (Text(None), Int4) => |a, to| each(a, to, |text: &str| integer::<i32>(text, to)),
        (Text(None), Int8) => |a, to| each(a, to, |text: &str| integer::<i64>(text, to)),
        (Text(None), Float8) => |a, to| each(a, to, |text: &str| parsed::<f64>(text, to)),
        (Int4, Text(None)) => |a, to| each(a, to, |n: i32| shown(Value::Int4(n))),
        (Int8, Text(None)) => |a, to| each(a, to, |n: i64| shown(Value::Int8(n))),
        (Float8, Text(None)) => |a, to| each(a, to, |x: f64| shown(Value::Float8(x))),
        (Date, Text(None)) => |a, to| each(a, to, |date: i32| shown(Value::Date(date))),
        (Timestamp, Text(None)) => |a, to| each(a, to, |at: i64| shown(Value::Timestamp(at))),
        (DataType::Numeric(_), Int4) => |a, to| {
            each(a, to, |n: Narrow| {
                narrowed::<i32>(narrow(n.round(0, Rounding::HalfAwayFromZero))?.digits(), to)
            })
        },
        (DataType::Numeric(_), Int8) => |a, to| {
            each(a, to, |n: Narrow| {
                narrowed::<i64>(narrow(n.round(0, Rounding::HalfAwayFromZero))?.digits(), to)
            })
        },
        (DataType::Numeric(_), Float8) => {
            |a, to| each(a, to, |n: Narrow| narrow(n.to_f64())).or_else(|| each(a, to, float_of))
        }
        (DataType::Numeric(_), Text(None)) => {
            |a, to| each(a, to, |n: Numeric| shown(Value::Numeric(n)))
        }
        (DataType::Numeric(_), DataType::Numeric(_)) => {
            |a, to| each(a, to, |n: Narrow| Ok(n)).or_else(|| each(a, to, |n: Numeric| Ok(n)))
        }
        (Int4, DataType::Numeric(_)) => {
            |a, to| each(a, to, |n: i32| narrow(Narrow::new(n.into(), 0)))
        }
        (Int8, DataType::Numeric(_)) => {
            |a, to| each(a, to, |n: i64| narrow(Narrow::new(n.into(), 0)))
        }
        (Text(None), DataType::Numeric(_)) => {
            |a, to| each(a, to, |text: &str| Numeric::parse(text))
        }
        _ => return None,
    };
    Some(fast)
}

/// Whether a cast has a fast path that takes only some nanoseconds for a row. Parsing and printing take longer.
pub(crate) fn is_quick(from: DataType, to: DataType) -> bool {
    ![from, to].contains(&DataType::Text(None)) && fast_path(from, to).is_some()
}

#[inline]
fn narrowed<T: TryFrom<i128>>(number: i128, to: &DataType) -> Result<T> {
    T::try_from(number).map_err(|_| super::arithmetic::out_of_range(&to.plain_name()))
}

/// Rounds halves to even. NaN becomes a number that no integer type holds.
#[inline]
fn rounded(x: f64) -> i128 {
    if x.is_nan() {
        i128::MAX
    } else {
        x.round_ties_even() as i128
    }
}

fn float_of(number: Numeric) -> Result<f64> {
    if number.narrow().is_some() {
        return Ok(number.to_f64());
    }
    let float = Value::Numeric(number).coerce(&DataType::Float8)?;
    operand(&float)
}

fn parsed<T: for<'a> Operand<'a>>(text: &str, to: &DataType) -> Result<T> {
    let value = nodedb_types::text::parse(text, to)?;
    operand(&value)
}

/// Rust reads an integer as PostgreSQL does, unless it has blanks around it.
fn integer<T: FromStr + for<'a> Operand<'a>>(text: &str, to: &DataType) -> Result<T> {
    text.parse::<T>().or_else(|_| parsed(text, to))
}

fn shown(value: Value) -> Result<impl Output> {
    Ok(written(move |out| nodedb_types::text::format(&value, out)))
}

/// `'5'::jsonb::int`: the JSON number or bool itself, nothing else.
fn json_scalar(text: &str, to: &DataType) -> Result<Value> {
    let kind = match text.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b'n') => "null",
        Some(b't' | b'f') => {
            if plain(*to) == DataType::Bool {
                return Ok(Value::Bool(text == "true"));
            }
            "boolean"
        }
        _ => {
            if plain(*to) != DataType::Bool {
                return Value::Numeric(Numeric::parse(text)?).coerce(to);
            }
            "numeric"
        }
    };
    Err(Failure::new(
        SqlState::InvalidParameterValue,
        format!("cannot cast jsonb {kind} to type {}", to.plain_name()),
    ))
}
