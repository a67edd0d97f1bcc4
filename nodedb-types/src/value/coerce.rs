//! Assignment casts: what `INSERT` and `UPDATE` do to a value on its way into a column.
//!
//! As in PostgreSQL: numbers convert into one another when the value fits (integers by rounding),
//! dates and timestamps likewise, anything becomes text, geometry becomes geography, and the
//! column's length, precision, dimension or subtype is applied. All other pairs need an explicit
//! cast, text to a number among them; a literal of unknown type is not text and goes through
//! [`crate::text::parse`] instead.

use crate::datatype::Cast;
use crate::datatype::table::{bpchar, identifier, numbers, string};
use crate::datetime::{date_of_timestamp, timestamp_of_date};
use crate::failure::{Failure, Result};
use crate::geo::{Geometry, Subtype};
use crate::numeric::Numeric;
use crate::sqlstate::SqlState;
use crate::text;
use crate::value::{DataType, Value};
use crate::vector;

impl Value {
    /// Applies the assignment cast to a column of type `to`. NULL stays NULL.
    ///
    /// Fails with 42804 if there is no assignment cast, 22003 for a number out of range, 22001 for a string that is too
    /// long (excess trailing blanks are cut), 22000 for the wrong vector dimension, and 22023 for the wrong spatial
    /// subtype.
    pub fn coerce(self, to: &DataType) -> Result<Value> {
        match (self, to) {
            (Value::Null, _) => Ok(Value::Null),
            (value, _) if let Some(text) = bpchar::trimmed(&value) => match *to {
                DataType::BPCHAR => Ok(value),
                _ => text.coerce(to),
            },
            (value, &DataType::BPCHAR) => Ok(value.coerce(&DataType::Text(None))?.with_type(to)),
            (value, DataType::Rounded(of, digits)) => {
                value.coerce(&of.data_type())?.rounded(*digits)
            }
            (value, DataType::WideNumeric(precision, scale)) => numeric(value, to)?
                .rescale(*precision, *scale)
                .map(Value::Numeric),
            (Value::Logical(value), DataType::Text(_) | DataType::Char(_))
                if let Some(cast) = Cast::find(value.data_type(), DataType::Text(None)) =>
            {
                (cast.convert)(&Value::Logical(value))?.coerce(to)
            }
            (Value::Text(string), DataType::Text(limit)) => limited(string, *limit),
            (value, DataType::Char(length)) => {
                let string = match value {
                    Value::Text(string) => string,
                    other => as_text(&other),
                };
                blank_padded(string, *length)
            }
            (value, DataType::Text(limit)) => limited(as_text(&value), *limit),

            (Value::Record(record), DataType::Record(to)) => {
                record.converted(*to, Value::coerce).map(Value::Record)
            }
            (Value::Logical(value), DataType::Logical(of))
                if value.data_type() == to.without_length() =>
            {
                of.check_length(Value::Logical(value))
            }
            (value @ Value::Logical(_), DataType::Geometry(Some(_))) => {
                value.coerce(&DataType::Geometry(None))?.coerce(to)
            }
            (value @ Value::Logical(_), _) | (value, DataType::Logical(_)) => {
                if let Some(converted) = identifier::cast(&value, *to) {
                    return converted;
                }
                if let (Some(array), DataType::Array(_)) = (numbers::as_array(&value), to) {
                    return array.coerce(to);
                }
                match value
                    .data_type_hint()
                    .and_then(|from| Cast::find(from, *to))
                {
                    Some(cast) if to.length().is_some() => (cast.convert)(&value)?.coerce(to),
                    Some(cast) => (cast.convert)(&value),
                    None => Err(mismatch(&value, to)),
                }
            }

            (value @ Value::Bool(_), DataType::Bool)
            | (value @ Value::Bytea(_), DataType::Bytea)
            | (value @ Value::Uuid(_), DataType::Uuid)
            | (value @ Value::Interval(_), DataType::Interval)
            | (value @ Value::Jsonb(_), DataType::Jsonb) => Ok(value),

            (value, DataType::Int2) => {
                let wide = integer(value, to)?;
                i16::try_from(wide)
                    .map(Value::Int2)
                    .map_err(|_| out_of_range(to))
            }
            (value, DataType::Int4) => {
                let wide = integer(value, to)?;
                i32::try_from(wide)
                    .map(Value::Int4)
                    .map_err(|_| out_of_range(to))
            }
            (value, DataType::Int8) => {
                let wide = integer(value, to)?;
                i64::try_from(wide)
                    .map(Value::Int8)
                    .map_err(|_| out_of_range(to))
            }
            (value, DataType::Float4) => float4(value, to).map(Value::Float4),
            (value, DataType::Float8) => float8(value, to).map(Value::Float8),
            (value, DataType::Numeric(size)) => {
                let exact = numeric(value, to)?;
                let sized = match size {
                    Some((precision, scale)) => {
                        exact.rescale((*precision).into(), (*scale).into())?
                    }
                    None => exact,
                };
                Ok(Value::Numeric(sized))
            }

            (Value::Date(days), DataType::Date) => Ok(Value::Date(days)),
            (Value::Timestamp(us) | Value::TimestampTz(us), DataType::Date) => {
                Ok(Value::Date(date_of_timestamp(us)))
            }
            // The session's zone is UTC, so both kinds of timestamp have the same number.
            (Value::Timestamp(us) | Value::TimestampTz(us), DataType::Timestamp) => {
                Ok(Value::Timestamp(us))
            }
            (Value::Timestamp(us) | Value::TimestampTz(us), DataType::TimestampTz) => {
                Ok(Value::TimestampTz(us))
            }
            (Value::Date(days), DataType::Timestamp) => {
                Ok(Value::Timestamp(timestamp_of_date(days)?))
            }
            (Value::Date(days), DataType::TimestampTz) => {
                Ok(Value::TimestampTz(timestamp_of_date(days)?))
            }

            (Value::Vector(elements), DataType::Vector(dimensions)) => {
                if let Some(expected) = dimensions {
                    vector::check_dimensions(usize::from(*expected), elements.len())?;
                }
                Ok(Value::Vector(elements))
            }
            (value @ Value::Geometry(_), DataType::Geometry(None)) => Ok(value),
            (Value::Geometry(ewkb), DataType::Geometry(subtype)) => {
                fitted(&ewkb, *subtype).map(Value::Geometry)
            }
            (value @ Value::Geography(_), DataType::Geography(None)) => Ok(value),
            (Value::Geography(ewkb), DataType::Geography(subtype)) => {
                fitted(&ewkb, *subtype).map(Value::Geography)
            }
            (Value::Geometry(ewkb), DataType::Geography(subtype)) => {
                let geography = Geometry::from_ewkb(&ewkb)?.into_geography()?;
                Ok(Value::Geography(
                    Subtype::fit(*subtype, geography)?.to_ewkb(),
                ))
            }

            (Value::Array(array), DataType::Array(element)) if array.element() == *element => {
                Ok(Value::Array(array))
            }
            (Value::Array(array), DataType::Array(element)) => {
                let (from, to) = (DataType::from(array.element()), DataType::from(*element));
                array
                    .map(*element, |item| match to {
                        DataType::BPCHAR => item.padded(&from).coerce(&to),
                        _ => item.coerce(&to),
                    })
                    .map(Value::Array)
            }

            (
                value,
                DataType::Bool
                | DataType::Bytea
                | DataType::Uuid
                | DataType::Date
                | DataType::Timestamp
                | DataType::TimestampTz
                | DataType::Interval
                | DataType::Jsonb
                | DataType::Vector(_)
                | DataType::Geometry(_)
                | DataType::Geography(_)
                | DataType::Array(_)
                | DataType::Record(_),
            ) => Err(mismatch(&value, to)),
        }
    }
}

fn mismatch(value: &Value, to: &DataType) -> Failure {
    let from = value.type_name();
    Failure::new(
        SqlState::DatatypeMismatch,
        format!(
            "a value of type {} is needed but the expression is of type {from}",
            to.name()
        ),
    )
    .with_hint("You will need to rewrite or cast the expression.")
}

/// Creates PostgreSQL's error for a number that is out of range for the type `to`.
pub(crate) fn out_of_range(to: &DataType) -> Failure {
    Failure::new(
        SqlState::NumericOutOfRange,
        format!("{} out of range", to.plain_name()),
    )
}

fn integer(value: Value, to: &DataType) -> Result<i128> {
    match value {
        Value::Int2(v) => Ok(i128::from(v)),
        Value::Int4(v) => Ok(i128::from(v)),
        Value::Int8(v) => Ok(i128::from(v)),
        Value::Numeric(v) if !v.is_finite() => {
            let what = if v.is_nan() { "NaN" } else { "infinity" };
            let message = format!("cannot convert {what} to {}", to.plain_name());
            Err(Failure::new(SqlState::FeatureNotSupported, message))
        }
        Value::Numeric(v) => Ok(v.round_to_integer()),
        // Half to even, as PostgreSQL's casts of floats; `as` saturates, so that what is too big
        // is still too big for any integer type, and NaN is refused here.
        Value::Float4(v) if !v.is_nan() => Ok(f64::from(v).round_ties_even() as i128),
        Value::Float8(v) if !v.is_nan() => Ok(v.round_ties_even() as i128),
        Value::Float4(_) | Value::Float8(_) => Err(out_of_range(to)),
        other => Err(mismatch(&other, to)),
    }
}

fn float8(value: Value, to: &DataType) -> Result<f64> {
    match value {
        Value::Int2(v) => Ok(f64::from(v)),
        Value::Int4(v) => Ok(f64::from(v)),
        Value::Int8(v) => Ok(v as f64),
        Value::Float4(v) => Ok(f64::from(v)),
        Value::Float8(v) => Ok(v),
        Value::Numeric(v) => checked_float(&v, v.to_f64(), to),
        other => Err(mismatch(&other, to)),
    }
}

/// The float of a numeric, unless it has overflowed or underflowed.
fn checked_float(exact: &Numeric, float: f64, to: &DataType) -> Result<f64> {
    if float.is_infinite() == exact.is_infinite() && (float == 0.0) == exact.is_zero() {
        return Ok(float);
    }
    let message = format!("\"{exact}\" is out of range for type {}", to.plain_name());
    Err(Failure::new(SqlState::NumericOutOfRange, message))
}

fn float4(value: Value, to: &DataType) -> Result<f32> {
    match value {
        Value::Float4(v) => Ok(v),
        Value::Int8(v) => Ok(v as f32),
        // Through the text, since two roundings may differ from one.
        Value::Numeric(v) => {
            let narrow: f32 = v.to_string().parse().expect("our own spelling is a number");
            checked_float(&v, narrow.into(), to).map(|_| narrow)
        }
        other => {
            let wide = float8(other, to)?;
            let narrow = wide as f32;
            if narrow.is_infinite() && wide.is_finite() {
                let message = "value out of range: overflow";
                return Err(Failure::new(SqlState::NumericOutOfRange, message));
            }
            if narrow == 0.0 && wide != 0.0 {
                let message = "value out of range: underflow";
                return Err(Failure::new(SqlState::NumericOutOfRange, message));
            }
            Ok(narrow)
        }
    }
}

fn numeric(value: Value, to: &DataType) -> Result<Numeric> {
    match value {
        Value::Int2(v) => Ok(Numeric::from_i64(i64::from(v))),
        Value::Int4(v) => Ok(Numeric::from_i64(i64::from(v))),
        Value::Int8(v) => Ok(Numeric::from_i64(v)),
        Value::Float4(v) => Numeric::from_f32(v),
        Value::Float8(v) => Numeric::from_f64(v),
        Value::Numeric(v) => Ok(v),
        other => Err(mismatch(&other, to)),
    }
}

/// As the cast to text, which spells booleans out where their output function has a letter.
fn as_text(value: &Value) -> String {
    if let Value::Bool(v) = value {
        return v.to_string();
    }
    let mut out = String::new();
    text::format(value, &mut out);
    out
}

/// Cuts blanks beyond `limit` characters; 22001 when more than blanks would go.
fn limited(mut string: String, limit: Option<u32>) -> Result<Value> {
    if limit.is_some() && DataType::Text(limit).characters().is_none() {
        return string::fitted(string, DataType::Text(limit)).map(Value::Text);
    }
    // No string has more characters than bytes.
    if let Some(limit) = limit.filter(|limit| string.len() > *limit as usize)
        && let Some((end, _)) = string.char_indices().nth(limit as usize)
    {
        if string[end..].bytes().any(|b| b != b' ') {
            return Err(Failure::new(
                SqlState::StringTooLong,
                format!("value too long for type character varying({limit})"),
            ));
        }
        string.truncate(end);
    }
    Ok(Value::Text(string))
}

/// A value of `CHAR(n)`: 22001 when more than blanks is too much.
fn blank_padded(mut string: String, length: u32) -> Result<Value> {
    string.truncate(string.trim_end_matches(' ').len());
    if string.len() > length as usize && string.chars().count() > length as usize {
        Err(Failure::new(
            SqlState::StringTooLong,
            format!("value too long for type character({length})"),
        ))
    } else {
        Ok(Value::Text(string))
    }
}

fn fitted(ewkb: &[u8], subtype: Option<Subtype>) -> Result<Vec<u8>> {
    Ok(Subtype::fit(subtype, Geometry::from_ewkb(ewkb)?)?.to_ewkb())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::geo::Kind;

    fn fails(value: Value, to: DataType) -> &'static str {
        value.coerce(&to).unwrap_err().code().code()
    }

    fn text(value: &str) -> Value {
        Value::Text(value.to_string())
    }

    fn exact(value: &str) -> Value {
        Value::Numeric(Numeric::parse(value).unwrap())
    }

    #[test]
    fn numbers_convert_when_they_fit() {
        assert_eq!(
            Value::Int8(7).coerce(&DataType::Int2).unwrap(),
            Value::Int2(7)
        );
        assert_eq!(fails(Value::Int8(70_000), DataType::Int2), "22003");
        assert_eq!(
            exact("2.5").coerce(&DataType::Int4).unwrap(),
            Value::Int4(3)
        );
        assert_eq!(
            exact("-2.5").coerce(&DataType::Int4).unwrap(),
            Value::Int4(-3)
        );
        assert_eq!(
            Value::Float8(2.5).coerce(&DataType::Int4).unwrap(),
            Value::Int4(2)
        );
        assert_eq!(
            Value::Float8(3.5).coerce(&DataType::Int4).unwrap(),
            Value::Int4(4)
        );
        assert_eq!(fails(Value::Float8(f64::NAN), DataType::Int8), "22003");
        assert_eq!(fails(Value::Float8(1e19), DataType::Int8), "22003");
        assert_eq!(
            fails(Value::Float8(9_223_372_036_854_775_808.0), DataType::Int8),
            "22003"
        );
        assert_eq!(fails(Value::Float8(1e300), DataType::Float4), "22003");
        assert_eq!(fails(Value::Float8(1e-300), DataType::Float4), "22003");
        let two = Value::Int4(2)
            .coerce(&DataType::Numeric(Some((5, 2))))
            .unwrap();
        assert!(matches!(two, Value::Numeric(n) if n.to_string() == "2.00"));
        assert_eq!(
            fails(Value::Int4(1000), DataType::Numeric(Some((5, 2)))),
            "22003"
        );
    }

    #[test]
    fn strings_have_a_limit_in_characters() {
        let five = DataType::Text(Some(5));
        assert_eq!(text("grün!").coerce(&five).unwrap(), text("grün!"));
        assert_eq!(text("ab      ").coerce(&five).unwrap(), text("ab   "));
        assert_eq!(fails(text("grün!!"), five), "22001");
        assert_eq!(
            Value::Int4(12).coerce(&DataType::Text(None)).unwrap(),
            text("12")
        );
        assert_eq!(
            Value::Bool(true).coerce(&DataType::Text(None)).unwrap(),
            text("true")
        );
    }

    #[test]
    fn blanks_at_the_end_are_no_part_of_a_char() {
        let three = DataType::Char(3);
        assert_eq!(text("é  ").coerce(&three).unwrap(), text("é"));
        assert_eq!(text(" éé     ").coerce(&three).unwrap(), text(" éé"));
        assert_eq!(fails(text("four"), three), "22001");
        assert_eq!(Value::Int4(12).coerce(&three).unwrap(), text("12"));
    }

    #[test]
    fn other_pairs_need_an_explicit_cast() {
        for (value, to) in [
            (text("1"), DataType::Int4),
            (Value::Int4(1), DataType::Bool),
            (Value::Bool(true), DataType::Int4),
            (text("{}"), DataType::Jsonb),
            (Value::Date(0), DataType::Interval),
            (text("[1]"), DataType::Vector(None)),
        ] {
            assert_eq!(fails(value, to), "42804", "{to:?}");
        }
        assert_eq!(Value::Null.coerce(&DataType::Bool).unwrap(), Value::Null);
    }

    #[test]
    fn dates_vectors_and_geometries_take_the_columns_shape() {
        assert_eq!(
            Value::Date(1).coerce(&DataType::TimestampTz).unwrap(),
            Value::TimestampTz(86_400_000_000)
        );
        assert_eq!(
            Value::Timestamp(-1).coerce(&DataType::Date).unwrap(),
            Value::Date(-1)
        );
        assert_eq!(
            fails(Value::Vector(vec![1.0, 2.0]), DataType::Vector(Some(3))),
            "22000"
        );
        let point = crate::geo::parse_text("POINT(1 2)", false, None).unwrap();
        let line = DataType::Geography(Some(Subtype::of_kind(Kind::LineString).on_globe()));
        assert_eq!(fails(Value::Geometry(point.clone()), line), "22023");
        let expected = crate::geo::parse_text("POINT(1 2)", true, None).unwrap();
        let there = Value::Geometry(point).coerce(&DataType::Geography(Some(
            Subtype::of_kind(Kind::Point).on_globe(),
        )));
        assert_eq!(there.unwrap(), Value::Geography(expected));
    }
}
