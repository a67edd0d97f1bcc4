//! The columns of a Parquet file as SQL types, and their cells as values: for `ndb import` and for files as tables.
//!
//! | Parquet | type |
//! |---|---|
//! | unsigned integers | the next larger integer; `numeric(20, 0)` for 64 bits |
//! | decimals of more than 38 digits, times of day | `text` |
//! | timestamps of any unit, also INT96 | `timestamp` or `timestamptz` |
//! | lists of 16-bit or 32-bit floats | `vector` |
//! | lists of other plain values | an array |
//! | structs, maps, and lists of anything nested | `jsonb` |
//!
//! A value that the wanted type cannot hold is an error, as its text would be: a fraction as an integer, a time of day
//! as a date. Only a fraction is rounded, and only to a float; for times see [`Nanoseconds`].

use std::sync::Arc;

use arrow::array::types::{
    Date64Type, Decimal256Type, DurationNanosecondType, Float16Type, Float32Type, Float64Type,
    Time32MillisecondType, Time32SecondType, Time64MicrosecondType, Time64NanosecondType,
    TimestampNanosecondType, UInt64Type,
};
use arrow::array::{Array, ArrayRef, AsArray, DurationNanosecondArray, TimestampNanosecondArray};
use arrow::datatypes::{DataType as Arrow, Field, FieldRef, Schema, TimeUnit};
use nodedb_types::datetime::{DAY_US, check_timestamp, is_finite};
use nodedb_types::limits::VECTOR_DIMENSIONS_MAX;
use nodedb_types::numeric::{DIGITS_MAX, Numeric};
use nodedb_types::value::{self, Element};
use nodedb_types::{
    DataType, Failure, Result, SqlState, Value, arrow_map, budget, json, text, vector,
};
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::basic::{LogicalType, Type as Physical};
use parquet::file::metadata::ParquetMetaDataReader;
use parquet::file::reader::ChunkReader;

use super::limits::check_file;
use crate::text::exact as exactly;

const NANOS_PER_MICRO: i64 = 1_000;
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Reads and checks the footer of a Parquet file.
pub fn footer(source: &impl ChunkReader) -> parquet::errors::Result<ArrowReaderMetadata> {
    check_file(source)?;
    let decoded = ParquetMetaDataReader::new().parse_and_finish(source)?;
    super::arrow_schema::check(&decoded)?;
    let metadata = ArrowReaderMetadata::try_new(Arc::new(decoded), ArrowReaderOptions::new())?;
    let leaves = metadata.parquet_schema().columns().iter();
    let is_int96 = leaves.map(|leaf| leaf.physical_type() == Physical::INT96);
    let is_int96: Vec<bool> = is_int96.collect();
    // As nanoseconds, which is the default, times before 1677 and after 2262 would wrap around.
    let mut is_int96 = is_int96.into_iter();
    let fields = metadata.schema().fields().iter();
    let fields: Vec<_> = fields.map(|f| as_decoded(f, &mut is_int96)).collect();
    let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
    ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)
}

/// The type that reads strings as views, so that the values of a dictionary are not copied for each row.
fn as_views(leaf: &Arrow) -> Arrow {
    let plain = match leaf {
        Arrow::Dictionary(_, values) => &**values,
        other => other,
    };
    match plain {
        Arrow::Utf8 | Arrow::LargeUtf8 => Arrow::Utf8View,
        Arrow::Binary | Arrow::LargeBinary => Arrow::BinaryView,
        _ => leaf.clone(),
    }
}

/// A field whose INT96 leaves are read as microseconds, and whose strings as views. `is_int96`: of each leaf from the
/// field's first one on.
fn as_decoded(field: &FieldRef, is_int96: &mut dyn Iterator<Item = bool>) -> FieldRef {
    let data_type = match field.data_type() {
        Arrow::Struct(all) => Arrow::Struct(all.iter().map(|f| as_decoded(f, is_int96)).collect()),
        Arrow::List(item) => Arrow::List(as_decoded(item, is_int96)),
        Arrow::LargeList(item) => Arrow::LargeList(as_decoded(item, is_int96)),
        Arrow::ListView(item) => Arrow::ListView(as_decoded(item, is_int96)),
        Arrow::LargeListView(item) => Arrow::LargeListView(as_decoded(item, is_int96)),
        Arrow::FixedSizeList(item, n) => Arrow::FixedSizeList(as_decoded(item, is_int96), *n),
        Arrow::Map(entries, is_sorted) => Arrow::Map(as_decoded(entries, is_int96), *is_sorted),
        leaf => match (is_int96.next(), leaf) {
            (Some(true), Arrow::Timestamp(_, zone)) => {
                Arrow::Timestamp(TimeUnit::Microsecond, zone.clone())
            }
            _ => as_views(leaf),
        },
    };
    Arc::new(Field::clone(field).with_data_type(data_type))
}

/// Returns the names and types of a Parquet file's columns. The type is `None` if the file says that the column has only
/// NULLs.
pub fn columns(footer: &ArrowReaderMetadata) -> Vec<(String, Option<DataType>)> {
    let stored = footer.parquet_schema().root_schema().get_fields();
    let both = footer.schema().fields().iter().zip(stored);
    both.map(|(field, stored)| {
        let data_type = match (
            field.data_type(),
            stored.get_basic_info().logical_type_ref(),
        ) {
            (Arrow::Null, _) => None,
            (_, Some(LogicalType::Uuid)) => Some(DataType::Uuid),
            (other, _) => Some(type_of(other)),
        };
        (field.name().clone(), data_type)
    })
    .collect()
}

fn type_of(arrow: &Arrow) -> DataType {
    let list = |item: &Field, length: Option<usize>| match (item.data_type(), length) {
        (Arrow::Float16 | Arrow::Float32, None | Some(1..=VECTOR_DIMENSIONS_MAX)) => {
            DataType::Vector(length.map(|length| length as u16))
        }
        (item, _) => Element::of(type_of(item)).map_or(DataType::Jsonb, DataType::Array),
    };
    match arrow {
        Arrow::FixedSizeList(item, length) => list(item, Some(*length as usize)),
        Arrow::List(item) | Arrow::LargeList(item) => list(item, None),
        Arrow::ListView(item) | Arrow::LargeListView(item) => list(item, None),
        Arrow::Struct(_) | Arrow::Map(..) => DataType::Jsonb,
        Arrow::Dictionary(_, values) => type_of(values),
        Arrow::UInt64 => DataType::Numeric(Some((20, 0))),
        Arrow::Float16 => DataType::Float4,
        Arrow::Date64 => DataType::Date,
        Arrow::FixedSizeBinary(_) | Arrow::BinaryView => DataType::Bytea,
        Arrow::Decimal256(precision, _) if *precision > DIGITS_MAX => DataType::Text(None),
        Arrow::Decimal32(precision, scale) | Arrow::Decimal64(precision, scale) => {
            type_of(&Arrow::Decimal128(*precision, *scale))
        }
        plain => arrow_map::data_type_of(&Field::new("", plain.clone(), true))
            .unwrap_or(DataType::Text(None)),
    }
}

/// Whether to refuse or round a Parquet timestamp with nanoseconds, which SQL timestamps cannot store. A conversion
/// to text always keeps the nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Nanoseconds {
    Refused,
    /// To the nearest microsecond, and a tie to the even one, as the text of a timestamp is.
    Rounded,
}

/// Converts one cell of an Arrow array to a value of the type `to`.
pub fn read(array: &dyn Array, row: usize, to: &DataType, nanos: Nanoseconds) -> Result<Value> {
    budget::tick();
    if *array.data_type() == Arrow::Null || array.is_null(row) {
        return Ok(Value::Null);
    }
    if let Arrow::Dictionary(_, values) = array.data_type() {
        return read(&cell_as(array, row, values)?, 0, to, nanos);
    }
    match (to, items(array, row)) {
        (_, Some(items)) if to.is_dense_vector() => return vector_of(&items)?.coerce(to),
        (DataType::Array(element), Some(items)) => {
            let each = (0..items.len()).map(|at| read(&items, at, &(*element).into(), nanos));
            let values = each.collect::<Result<Vec<_>>>()?;
            return value::Array::new(*element, &values).map(Value::Array);
        }
        _ => {}
    }
    if array.data_type().is_nested() {
        let mut written = String::new();
        write_json(array, row, &mut written)?;
        return match to {
            DataType::Text(_) => Value::Text(json::canonical(&written)?).coerce(to),
            _ => exactly::parse(&written, &DataType::Jsonb)?.coerce(to),
        };
    }
    let value = plain(array, row)?;
    match (beyond_micros(array, row), to) {
        (0, _) => exact(value, to),
        (_, DataType::Text(_)) => {
            let mut written = String::new();
            text::format(&value, &mut written);
            Value::Text(with_nanos(&written, array, row)).coerce(to)
        }
        _ if nanos == Nanoseconds::Rounded => exact(plain(&rounded(array, row), 0)?, to),
        (nanos, _) => {
            let to = to.name();
            let message =
                format!("the time has {nanos} nanoseconds, but type {to} stores only microseconds");
            Err(Failure::new(SqlState::DatetimeOverflow, message))
        }
    }
}

/// The elements of a cell that is a list.
fn items(array: &dyn Array, row: usize) -> Option<ArrayRef> {
    Some(match array.data_type() {
        Arrow::FixedSizeList(..) => array.as_fixed_size_list().value(row),
        Arrow::List(_) => array.as_list::<i32>().value(row),
        Arrow::LargeList(_) => array.as_list::<i64>().value(row),
        Arrow::ListView(_) => array.as_list_view::<i32>().value(row),
        Arrow::LargeListView(_) => array.as_list_view::<i64>().value(row),
        _ => return None,
    })
}

/// One cell as an array of another Arrow type.
fn cell_as(array: &dyn Array, row: usize, to: &Arrow) -> Result<ArrayRef> {
    arrow::compute::cast(&array.slice(row, 1), to)
        .map_err(|error| Failure::new(SqlState::DataCorrupted, error.to_string()))
}

/// A cell that is neither NULL nor nested, as a value of its own type.
fn plain(array: &dyn Array, row: usize) -> Result<Value> {
    let own = type_of(array.data_type());
    let recast = |to: &Arrow| cell_as(array, row, to);
    let value = match array.data_type() {
        Arrow::Dictionary(_, values) => {
            return read(&recast(values)?, 0, &own, Nanoseconds::Rounded);
        }
        Arrow::Decimal32(precision, scale) | Arrow::Decimal64(precision, scale) => {
            return plain(&recast(&Arrow::Decimal128(*precision, *scale))?, 0);
        }
        Arrow::UInt64 => {
            let number = array.as_primitive::<UInt64Type>().value(row);
            Value::Numeric(Numeric::new(number.into(), 0)?)
        }
        Arrow::Utf8View => Value::Text(array.as_string_view().value(row).to_owned()),
        Arrow::BinaryView => Value::Bytea(array.as_binary_view().value(row).into()),
        Arrow::Float16 => Value::Float4(array.as_primitive::<Float16Type>().value(row).to_f32()),
        Arrow::Decimal256(precision, _) if *precision > DIGITS_MAX => {
            Value::Text(array.as_primitive::<Decimal256Type>().value_as_string(row))
        }
        Arrow::Date64 => {
            let millis = array.as_primitive::<Date64Type>().value(row);
            Value::Timestamp(check_timestamp(millis.saturating_mul(1_000))?).coerce(&own)?
        }
        Arrow::Time32(unit) | Arrow::Time64(unit) => Value::Text(time_of_day(array, row, *unit)),
        _ => arrow_map::value_at(array, row, &own)?,
    };
    if let Value::Text(string) = &value {
        text::check_text(string)?;
    }
    Ok(value)
}

fn time_of_day(array: &dyn Array, row: usize, unit: TimeUnit) -> String {
    let (count, nanos) = match unit {
        TimeUnit::Second => {
            let seconds = array.as_primitive::<Time32SecondType>().value(row);
            (seconds.into(), NANOS_PER_SECOND)
        }
        TimeUnit::Millisecond => {
            let millis = array.as_primitive::<Time32MillisecondType>().value(row);
            (millis.into(), 1_000_000)
        }
        TimeUnit::Microsecond => {
            let micros = array.as_primitive::<Time64MicrosecondType>().value(row);
            (micros, NANOS_PER_MICRO)
        }
        TimeUnit::Nanosecond => (array.as_primitive::<Time64NanosecondType>().value(row), 1),
    };
    let nanos = i64::saturating_mul(count, nanos);
    let (seconds, fraction) = (nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND);
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    let full = format!("{hours:02}:{minutes:02}:{:02}.{fraction:09}", seconds % 60);
    full.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// The nanoseconds of a time or a duration that [`plain`] leaves out.
fn beyond_micros(array: &dyn Array, row: usize) -> i64 {
    if let Some(times) = array.as_primitive_opt::<TimestampNanosecondType>() {
        return times.value(row).rem_euclid(NANOS_PER_MICRO);
    }
    let durations = array.as_primitive_opt::<DurationNanosecondType>();
    durations.map_or(0, |all| (all.value(row) % NANOS_PER_MICRO).abs())
}

/// A time or a duration in nanoseconds, rounded to microseconds, as an array of one cell.
fn rounded(array: &dyn Array, row: usize) -> ArrayRef {
    let round = |nanos: i64| {
        let (micros, rest) = (
            nanos.div_euclid(NANOS_PER_MICRO),
            nanos.rem_euclid(NANOS_PER_MICRO),
        );
        let is_up = rest + (micros & 1) > NANOS_PER_MICRO / 2;
        vec![(micros + i64::from(is_up)).saturating_mul(NANOS_PER_MICRO)]
    };
    if let Some(times) = array.as_primitive_opt::<TimestampNanosecondType>() {
        let time = TimestampNanosecondArray::from(round(times.value(row)));
        return Arc::new(time.with_data_type(array.data_type().clone()));
    }
    let nanos = array.as_primitive::<DurationNanosecondType>().value(row);
    Arc::new(DurationNanosecondArray::from(round(nanos)))
}

/// The text of a cell in nanoseconds with all its digits. `written`: its text without the last three.
fn with_nanos(written: &str, array: &dyn Array, row: usize) -> String {
    if let Some(durations) = array.as_primitive_opt::<DurationNanosecondType>() {
        let nanos = durations.value(row);
        let sign = if nanos < 0 { "-" } else { "" };
        let (seconds, nanos) = (nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND);
        return format!("{sign}{}.{:09} seconds", seconds.abs(), nanos.abs());
    }
    let nanos = array.as_primitive::<TimestampNanosecondType>().value(row);
    // Times in nanoseconds have years of four digits.
    let (before, rest) = written.split_at("1970-01-01 00:00:00".len());
    let zone = rest.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
    format!("{before}.{:09}{zone}", nanos.rem_euclid(NANOS_PER_SECOND))
}

/// Appends a cell as JSON. The keys of a map become texts.
fn write_json(array: &dyn Array, row: usize, out: &mut String) -> Result<()> {
    budget::tick();
    let separate = |at: usize, out: &mut String| out.push_str(if at > 0 { "," } else { "" });
    if *array.data_type() == Arrow::Null || array.is_null(row) {
        out.push_str("null");
    } else if let Some(items) = items(array, row) {
        out.push('[');
        for at in 0..items.len() {
            separate(at, out);
            write_json(&items, at, out)?;
        }
        out.push(']');
    } else if let Some(record) = array.as_struct_opt() {
        out.push('{');
        for (at, (field, column)) in record.fields().iter().zip(record.columns()).enumerate() {
            separate(at, out);
            json::quote(field.name(), out);
            out.push(':');
            write_json(column, row, out)?;
        }
        out.push('}');
    } else if let Some(map) = array.as_map_opt() {
        let entries = map.value(row);
        out.push('{');
        for at in 0..entries.len() {
            separate(at, out);
            let key = read(
                entries.column(0),
                at,
                &DataType::Text(None),
                Nanoseconds::Refused,
            )?;
            let mut name = String::new();
            text::format(&key, &mut name);
            json::quote(&name, out);
            out.push(':');
            write_json(entries.column(1), at, out)?;
        }
        out.push('}');
    } else if beyond_micros(array, row) == 0 {
        json::write_value(&plain(array, row)?, out);
    } else {
        let mut written = String::new();
        json::write_value(&plain(array, row)?, &mut written);
        json::quote(&with_nanos(written.trim_matches('"'), array, row), out);
    }
    Ok(())
}

/// Converts a value to the column type `to` without silently losing information. A text value is cast. For any other value,
/// a lossy conversion fails, unless casting the value's text form would allow the same loss.
pub fn exact(value: Value, to: &DataType) -> Result<Value> {
    let shown = |value: &Value| {
        let mut shown = String::new();
        text::format(value, &mut shown);
        shown
    };
    let is_integer = matches!(to, DataType::Int2 | DataType::Int4 | DataType::Int8);
    let is_kept = match (&value, to) {
        (Value::Text(cell), to) => return exactly::parse(cell, to),
        // A cast would keep 15 digits.
        (Value::Float4(_) | Value::Float8(_), DataType::Numeric(_) | DataType::WideNumeric(..)) => {
            return exactly::parse(&shown(&value), to);
        }
        (Value::Bytea(bytes), DataType::Uuid) => match <[u8; 16]>::try_from(&bytes[..]) {
            Ok(uuid) => return Ok(Value::Uuid(uuid)),
            Err(_) => false,
        },
        (Value::Float4(v), _) if is_integer => v.fract() == 0.0,
        (Value::Float8(v), _) if is_integer => v.fract() == 0.0,
        (Value::Numeric(v), _) if is_integer => {
            Numeric::new(v.round_to_integer(), 0).is_ok_and(|whole| whole == *v)
        }
        (Value::Timestamp(us) | Value::TimestampTz(us), DataType::Date) => {
            us % DAY_US == 0 || !is_finite(*us)
        }
        _ => true,
    };
    if is_kept {
        if value.data_type_hint() != Some(*to) && exactly::may_change(to) {
            exactly::check(&shown(&value), to)?;
        }
        return value.coerce(to);
    }
    let (code, kind) = match to {
        DataType::Date => (SqlState::DatetimeFormat, "date".into()),
        to => (SqlState::InvalidTextRepresentation, to.plain_name()),
    };
    let message = format!(
        "invalid input syntax for type {kind}: \"{}\"",
        shown(&value)
    );
    Err(Failure::new(code, message))
}

/// A list of numbers as a vector.
fn vector_of(items: &dyn Array) -> Result<Value> {
    let null = || {
        let message = "an element of the vector is NULL";
        Failure::new(SqlState::NullValueNotAllowed, message)
    };
    if items.null_count() > 0 {
        return Err(null());
    }
    let elements: Vec<f32> = if let Some(v) = items.as_primitive_opt::<Float32Type>() {
        v.values().to_vec()
    } else if let Some(v) = items.as_primitive_opt::<Float64Type>() {
        v.values().iter().map(|x| *x as f32).collect()
    } else if let Some(v) = items.as_primitive_opt::<Float16Type>() {
        v.values().iter().map(|x| x.to_f32()).collect()
    } else {
        let element = |at| match read(items, at, &DataType::Float4, Nanoseconds::Refused)? {
            Value::Float4(element) => Ok(element),
            _ => Err(null()),
        };
        (0..items.len()).map(element).collect::<Result<_>>()?
    };
    vector::check_elements(&elements)?;
    Ok(Value::Vector(elements))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_column_cannot_hold_is_an_error() {
        let numeric = |text: &str| text::parse(text, &DataType::Numeric(None)).expect("a number");
        for (value, to, kept) in [
            (Value::Float8(5000.0), DataType::Int8, Value::Int8(5000)),
            (Value::Float4(-3.0), DataType::Int2, Value::Int2(-3)),
            (numeric("7.00"), DataType::Int4, Value::Int4(7)),
            (Value::Timestamp(2 * DAY_US), DataType::Date, Value::Date(2)),
            (Value::Int8(5), DataType::Float8, Value::Float8(5.0)),
            (Value::Float8(0.1), DataType::Float4, Value::Float4(0.1)),
            (Value::Text("12".into()), DataType::Int4, Value::Int4(12)),
        ] {
            assert_eq!(exact(value, &to).expect("it fits"), kept);
        }
        for (value, to, code) in [
            (Value::Float8(5001.5), DataType::Int8, "22P02"),
            (Value::Float8(f64::NAN), DataType::Int8, "22P02"),
            (Value::Float8(f64::INFINITY), DataType::Int8, "22P02"),
            (Value::Float8(1e19), DataType::Int8, "22003"),
            (Value::Float8(1e300), DataType::Float4, "22003"),
            (Value::Int8((1 << 53) + 1), DataType::Float8, "22000"),
            (Value::Int8(70_000), DataType::Int2, "22003"),
            (numeric("7.01"), DataType::Int4, "22P02"),
            (Value::Timestamp(DAY_US + 1), DataType::Date, "22007"),
            (Value::Text("x".into()), DataType::Int4, "22P02"),
        ] {
            let failure = exact(value, &to).expect_err("it does not fit");
            assert_eq!(failure.code().code(), code, "{failure}");
        }
    }

    #[test]
    fn nanoseconds_are_rounded_to_the_nearest_microsecond() {
        let at = |nanos, mode| {
            let times = TimestampNanosecondArray::from(vec![nanos]).with_timezone("UTC");
            read(&times, 0, &DataType::TimestampTz, mode).unwrap()
        };
        for (nanos, micros) in [(1_499, 1), (1_500, 2), (1_999, 2), (2_500, 2), (-1, 0)] {
            let expected = at(micros * NANOS_PER_MICRO, Nanoseconds::Refused);
            assert_eq!(at(nanos, Nanoseconds::Rounded), expected, "{nanos}");
        }
    }
}
