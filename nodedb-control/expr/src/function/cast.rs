//! Casts between types, one value at a time, as PostgreSQL does them.

use nodedb_types::datatype::table::bit::{BIT, Bits, VARBIT, is_bit_string};
use nodedb_types::datatype::table::bpchar;
use nodedb_types::datatype::table::json::{JSON, from_written};
use nodedb_types::datatype::table::string::{CHAR, byte_of, text_of_byte};
use nodedb_types::geo::{Geometry, geojson};
use nodedb_types::numeric::Numeric;
use nodedb_types::vector::elements;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::coercion::{is_vector, plain};
use crate::function::record::internal;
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
