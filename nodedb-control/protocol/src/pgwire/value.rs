//! Values on the wire: parameters in, rows out, as text or as PostgreSQL's binary formats.
//!
//! | type | binary form (big-endian) |
//! |---|---|
//! | bool | 1 byte |
//! | int2/4/8, float4/8 | the number |
//! | numeric | u16 digits, i16 weight, u16 sign, u16 display scale, base-10000 digits |
//! | text, varchar, name | UTF-8 |
//! | "char" | 1 byte |
//! | bytea, uuid | the bytes |
//! | date, timestamp, timestamptz | i32 days, i64 microseconds since 2000-01-01; the least and the greatest number are the infinities |
//! | interval | i64 microseconds, i32 days, i32 months |
//! | jsonb | byte 1, then text |
//! | vector | u16 dimensions, u16 zero, float4 each |
//! | geometry, geography | EWKB |
//! | logical types | defined by their `Methods` |
//! | array | i32 dimensions, i32 whether there are NULLs, u32 OID of the elements' type; i32 length and i32 first place of each dimension; each element as i32 length (-1 for NULL) and its bytes |
//! | row | i32 fields; each as u32 OID of its type, i32 length (-1 for NULL) and its bytes |

mod record;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType as Arrow, Decimal128Type, Int16Type, Int32Type, Int64Type};
use bytes::{BufMut, BytesMut};
use nodedb_control::session::Session;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::function::relative_time::parse_at;
use nodedb_types::datatype::table::string::{CHAR, byte_of, text_of_byte};
use nodedb_types::datetime::{
    DATE_MAX, DATE_MIN, Interval, check_timestamp, is_finite, is_finite_date,
};
use nodedb_types::numeric::Numeric;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::text::encoding::Encoding;
use nodedb_types::text::{self, Style};
use nodedb_types::value::{self, Dimension, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, arrow_map, budget, vector};

use super::encoding::{Conversion, convert_row};
use super::frame::Format;
use super::reply::{format_of, message};

/// 2000-01-01 in days and microseconds since 1970-01-01.
const EPOCH_DAYS: i32 = 10_957;
const EPOCH_US: i64 = EPOCH_DAYS as i64 * 86_400_000_000;

/// The settings for encoding result rows: the column formats, the text style and the client encoding.
#[derive(Clone, Copy)]
pub struct Form<'a> {
    /// Whether each result column is sent as text or binary. There is one entry per column, or a single entry that applies
    /// to all. An empty list means that all columns are text.
    pub formats: &'a [Format],
    /// The session's settings for formatting values as text, such as its time zone. Columns in binary format ignore them.
    pub style: &'a Style,
    pub encoding: Encoding,
}

impl<'a> Form<'a> {
    pub fn of(session: &'a Session, formats: &'a [Format]) -> Form<'a> {
        Form {
            formats,
            style: session.style(),
            encoding: session.settings.encoding(),
        }
    }

    /// Converts the row that `out` has from `start` on.
    fn encode(&self, out: &mut BytesMut, start: usize, columns: &[ResultColumn]) -> Result<()> {
        if self.encoding.is_unconverted() {
            Ok(())
        } else {
            convert_row(out, start, columns, (self.formats, self.encoding))
        }
    }
}

/// Decodes a value from its binary form, in which text is in the client's encoding.
pub fn decode_encoded(bytes: &[u8], data_type: &DataType, encoding: Encoding) -> Result<Value> {
    if encoding.is_unconverted() {
        decode_binary(bytes, data_type)
    } else {
        decode_binary(
            &Conversion::FromClient(encoding).binary(bytes, *data_type, 0)?,
            data_type,
        )
    }
}

/// Decodes a statement parameter from a pgwire Bind message into a value of `data_type`. `bytes` is `None` for NULL.
pub fn decode_parameter(
    bytes: Option<&[u8]>,
    format: Format,
    data_type: &DataType,
    (style, encoding, now_us): (&Style, Encoding, i64),
) -> Result<Value> {
    match (format, bytes) {
        (Format::Text, Some(bytes)) => parse_at(&encoding.decode(bytes)?, data_type, style, now_us),
        (Format::Binary, Some(bytes)) => decode_encoded(bytes, data_type, encoding),
        (_, None) => Ok(Value::Null),
    }
}

fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|e| {
        Failure::new(
            SqlState::CharacterNotInRepertoire,
            format!(
                "invalid byte sequence for encoding \"UTF8\": 0x{:02x}",
                bytes[e.valid_up_to()]
            ),
        )
    })
}

fn bad_binary(data_type: &DataType) -> Failure {
    Failure::new(
        SqlState::InvalidBinaryRepresentation,
        format!("incorrect binary data format for type {}", data_type.name()),
    )
}

/// Exactly `N` bytes.
fn fixed<const N: usize>(bytes: &[u8], data_type: &DataType) -> Result<[u8; N]> {
    bytes.try_into().map_err(|_| bad_binary(data_type))
}

/// Decodes a value from PostgreSQL's binary format.
pub fn decode_binary(bytes: &[u8], data_type: &DataType) -> Result<Value> {
    let value = match data_type {
        DataType::Bool => match fixed::<1>(bytes, data_type)? {
            [0] => Value::Bool(false),
            [1] => Value::Bool(true),
            _ => return Err(bad_binary(data_type)),
        },
        DataType::Int2 => Value::Int2(i16::from_be_bytes(fixed(bytes, data_type)?)),
        DataType::Int4 => Value::Int4(i32::from_be_bytes(fixed(bytes, data_type)?)),
        DataType::Int8 => Value::Int8(i64::from_be_bytes(fixed(bytes, data_type)?)),
        DataType::Float4 => Value::Float4(f32::from_be_bytes(fixed(bytes, data_type)?)),
        DataType::Float8 => Value::Float8(f64::from_be_bytes(fixed(bytes, data_type)?)),
        DataType::Numeric(_) | DataType::WideNumeric(..) => {
            Value::Numeric(Numeric::receive(bytes)?)
        }
        DataType::Text(_) | DataType::Char(_) | DataType::Uuid | DataType::Bytea => {
            decode_bytes(bytes, data_type)?
        }
        DataType::Date => Value::Date(date(bytes, data_type)?),
        DataType::Rounded(of, _) => decode_binary(bytes, &of.data_type())?,
        DataType::Timestamp => Value::Timestamp(timestamp(bytes, data_type)?),
        DataType::TimestampTz => Value::TimestampTz(timestamp(bytes, data_type)?),
        DataType::Interval => {
            let all: [u8; 16] = fixed(bytes, data_type)?;
            let (micros, rest) = all.split_at(8);
            let (days, months) = rest.split_at(4);
            Value::Interval(Interval {
                micros: i64::from_be_bytes(fixed(micros, data_type)?),
                days: i32::from_be_bytes(fixed(days, data_type)?),
                months: i32::from_be_bytes(fixed(months, data_type)?),
            })
        }
        DataType::Jsonb => match bytes.split_first() {
            Some((1, json)) => return text::parse(utf8(json)?, data_type),
            _ => return Err(bad_binary(data_type)),
        },
        DataType::Logical(logical) => return logical.receive(bytes),
        DataType::Vector(_) => Value::Vector(decode_vector(bytes, data_type)?),
        DataType::Geometry(_) | DataType::Geography(_) => {
            let mut hex = String::new();
            nodedb_types::geo::push_hex(bytes, &mut hex);
            return text::parse(&hex, data_type);
        }
        DataType::Array(element) => {
            let item = |bytes: &[u8]| decode_binary(bytes, &DataType::from(*element));
            Value::Array(decode_array(bytes, *element, item)?)
        }
        DataType::Record(of) => return record::decode(bytes, *of),
    };
    value.coerce(data_type)
}

fn decode_array(
    bytes: &[u8],
    element: Element,
    item: impl Fn(&[u8]) -> Result<Value>,
) -> Result<value::Array> {
    let bad = || {
        let message = "incorrect binary data format for an array";
        Failure::new(SqlState::InvalidBinaryRepresentation, message)
    };
    let mut rest = bytes;
    let mut take = |length: usize| {
        let (taken, behind) = rest.split_at_checked(length).ok_or_else(bad)?;
        rest = behind;
        Ok::<_, Failure>(taken)
    };
    let word = |bytes: &[u8]| bytes.try_into().map(i32::from_be_bytes).map_err(|_| bad());
    let dimensions = word(take(4)?)?;
    take(8)?;
    Dimension::check_count(usize::try_from(dimensions).map_err(|_| bad())?)?;
    let mut shape = Vec::new();
    for _ in 0..dimensions {
        shape.push(Dimension {
            length: word(take(4)?)?,
            lower: word(take(4)?)?,
        });
    }
    let mut items = Vec::new();
    for _ in budget::ticking(0..Dimension::elements(&shape)?) {
        items.push(match usize::try_from(word(take(4)?)?) {
            Err(_) => Value::Null,
            Ok(length) => item(take(length)?)?,
        });
    }
    if !rest.is_empty() {
        return Err(bad());
    }
    value::Array::shaped(element, &shape, &items)
}

fn decode_bytes(bytes: &[u8], data_type: &DataType) -> Result<Value> {
    Ok(match data_type {
        DataType::Uuid => Value::Uuid(fixed(bytes, data_type)?),
        DataType::Bytea => Value::Bytea(bytes.to_vec()),
        &CHAR => Value::Text(text_of_byte(fixed::<1>(bytes, data_type)?[0])),
        _ => {
            let string = utf8(bytes)?;
            text::check_text(string)?;
            Value::Text(string.to_owned())
        }
    })
}

fn out_of_range(what: &str) -> Failure {
    Failure::new(SqlState::DatetimeOverflow, format!("{what} out of range"))
}

fn date(bytes: &[u8], data_type: &DataType) -> Result<i32> {
    match i32::from_be_bytes(fixed(bytes, data_type)?) {
        days if !is_finite_date(days) => Ok(days),
        days => (days.checked_add(EPOCH_DAYS))
            .filter(|days| (DATE_MIN..=DATE_MAX).contains(days))
            .ok_or_else(|| out_of_range("date")),
    }
}

fn timestamp(bytes: &[u8], data_type: &DataType) -> Result<i64> {
    match i64::from_be_bytes(fixed(bytes, data_type)?) {
        micros if !is_finite(micros) => Ok(micros),
        micros => check_timestamp(micros.saturating_add(EPOCH_US)),
    }
}

fn decode_vector(bytes: &[u8], data_type: &DataType) -> Result<Vec<f32>> {
    let Some((head, elements)) = bytes.split_at_checked(4) else {
        return Err(bad_binary(data_type));
    };
    let dimensions = u16::from_be_bytes([head[0], head[1]]) as usize;
    vector::check_length(dimensions)?;
    if [head[2], head[3]] != [0, 0] || elements.len() != dimensions * 4 {
        return Err(bad_binary(data_type));
    }
    let elements: Vec<f32> = elements
        .as_chunks::<4>()
        .0
        .iter()
        .map(|b| f32::from_be_bytes(*b))
        .collect();
    vector::check_elements(&elements)?;
    Ok(elements)
}

/// Writes the range `rows` of a batch as DataRow messages, and stops early once `out` holds `bytes_max` bytes. Returns the
/// number of rows written. `scratch` is reused between calls.
pub fn data_rows(
    out: &mut BytesMut,
    batch: &RecordBatch,
    columns: &[ResultColumn],
    form: Form<'_>,
    rows: std::ops::Range<usize>,
    bytes_max: usize,
    scratch: &mut String,
) -> Result<usize> {
    let from = rows.start;
    for row in rows.clone() {
        if out.len() >= bytes_max {
            return Ok(row - from);
        }
        let start = out.len();
        let mut failed = None;
        message(out, b'D', |out| {
            failed = fields(out, batch, columns, form, row, scratch).err();
        });
        if let Some(failure) = failed {
            out.truncate(start);
            return Err(failure);
        }
    }
    Ok(rows.len())
}

/// The fields of a row, their number in front.
fn fields(
    out: &mut BytesMut,
    batch: &RecordBatch,
    columns: &[ResultColumn],
    form: Form<'_>,
    row: usize,
    scratch: &mut String,
) -> Result<()> {
    let start = out.len();
    out.put_u16(columns.len() as u16);
    for (i, column) in columns.iter().enumerate() {
        let array = batch.column(i).as_ref();
        let format = format_of(form.formats, i);
        let at = out.len();
        match format {
            Format::Text if form.style.changes_output(column.data_type) => {
                styled(out, array, row, &column.data_type, form.style, scratch)?;
            }
            _ => cell(out, array, row, &column.data_type, format, scratch)?,
        }
        if format == Format::Binary {
            name_domain(&mut out[at..], column);
        }
    }
    form.encode(out, start, columns)
}

/// Writes one row of a batch in the binary format of `COPY`.
pub fn copy_row(
    out: &mut BytesMut,
    batch: &RecordBatch,
    columns: &[ResultColumn],
    row: usize,
    encoding: Encoding,
) -> Result<()> {
    let form = Form {
        encoding,
        formats: &[Format::Binary],
        style: &Style::default(),
    };
    fields(out, batch, columns, form, row, &mut String::new())
}

/// If a column is an array of a domain, writes the domain's OID into the header of its binary value. `cell` is that value with
/// its length in front.
fn name_domain(cell: &mut [u8], column: &ResultColumn) {
    if let Some(declared) = column.shown_as.filter(|own| own.is_domain_array)
        && let Some(element) = cell.get_mut(12..16)
    {
        element.copy_from_slice(&declared.element().oid().to_be_bytes());
    }
}

/// Encodes a value that is not NULL in its binary form, without its length.
pub fn binary(
    value: &Value,
    of: nodedb_types::datatype::Declared,
    encoding: Encoding,
) -> Result<Vec<u8>> {
    let mut out = BytesMut::new();
    encode_as(&mut out, value, of.data_type);
    if let Some(element) = out.get_mut(8..12).filter(|_| of.is_domain_array) {
        element.copy_from_slice(&of.element().oid().to_be_bytes());
    }
    if encoding.is_unconverted() {
        Ok(out.into())
    } else {
        Conversion::ToClient(encoding).binary(&out, of.data_type, 0)
    }
}

/// Encodes a value of the type `of`. Only a `"char"` needs its type for that.
fn encode_as(out: &mut BytesMut, value: &Value, of: DataType) {
    match (value, of) {
        (Value::Text(text), CHAR) => out.put_u8(byte_of(text)),
        _ => encode_value(out, value),
    }
}

/// `of`: the OID of the elements' type.
fn encode_items(
    out: &mut BytesMut,
    items: &[Value],
    of: u32,
    shape: &[Dimension],
    encode: impl Fn(&mut BytesMut, &Value),
) {
    out.put_i32(shape.len() as i32);
    out.put_i32(i32::from(items.iter().any(Value::is_null)));
    out.put_u32(of);
    for dimension in shape {
        out.put_i32(dimension.length);
        out.put_i32(dimension.lower);
    }
    for item in items {
        if item.is_null() {
            out.put_i32(-1);
            continue;
        }
        let start = out.len();
        out.put_u32(0);
        encode(out, item);
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Converts one row from the storage format to a DataRow message. [`data_rows`] produces the same bytes from an
/// Arrow batch.
pub fn data_row(
    out: &mut BytesMut,
    row: &[u8],
    columns: &[ResultColumn],
    form: Form<'_>,
    scratch: &mut String,
) -> Result<()> {
    let view = RowView::new(row)?;
    let start = out.len();
    let mut written = Ok(());
    message(out, b'D', |out| {
        let fields = out.len();
        out.put_u16(columns.len() as u16);
        for (i, column) in columns.iter().enumerate() {
            written =
                view.column(i, &column.data_type)
                    .map(|value| match (value, column.data_type) {
                        (ValueRef::Text(text), DataType::Char(length)) => {
                            let blanks = (length as usize).saturating_sub(text.chars().count());
                            out.put_u32((text.len() + blanks) as u32);
                            out.put_slice(text.as_bytes());
                            out.put_bytes(b' ', blanks);
                        }
                        (ValueRef::Text(text), CHAR)
                            if format_of(form.formats, i) == Format::Binary =>
                        {
                            out.put_u32(1);
                            out.put_u8(byte_of(text));
                        }
                        (value, _) => {
                            let at = out.len();
                            row_cell(out, value, format_of(form.formats, i), form, scratch);
                            if format_of(form.formats, i) == Format::Binary {
                                name_domain(&mut out[at..], column);
                            }
                        }
                    });
            if written.is_err() {
                return;
            }
        }
        written = form.encode(out, fields, columns);
    });
    if written.is_err() {
        out.truncate(start);
    }
    written
}

/// A value of an encoded row with its length in front.
fn row_cell(
    out: &mut BytesMut,
    value: ValueRef<'_>,
    format: Format,
    form: Form<'_>,
    scratch: &mut String,
) {
    match value {
        ValueRef::Null => out.put_i32(-1),
        ValueRef::Text(text) => {
            out.put_u32(text.len() as u32);
            out.put_slice(text.as_bytes());
        }
        ValueRef::Jsonb(text) if format == Format::Text => {
            out.put_u32(text.len() as u32);
            out.put_slice(text.as_bytes());
        }
        value => {
            let at = out.len();
            out.put_u32(0);
            match format {
                Format::Text => {
                    scratch.clear();
                    text::format_in(&value.to_owned(), form.style, scratch);
                    out.put_slice(scratch.as_bytes());
                }
                Format::Binary => encode_value(out, &value.to_owned()),
            }
            let length = (out.len() - at - 4) as u32;
            out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        }
    }
}

/// Formats the value at `row` of an Arrow array as text. Returns `None` for NULL.
pub fn shown(
    array: &dyn Array,
    row: usize,
    data_type: &DataType,
    style: &Style,
) -> Result<Option<String>> {
    let value = arrow_map::value_at(array, row, data_type)?;
    if value.is_null() {
        return Ok(None);
    }
    let mut shown = String::new();
    text::format_in(&value, style, &mut shown);
    Ok(Some(shown))
}

/// The text of a value in a session's style, with its length in front.
fn styled(
    out: &mut BytesMut,
    array: &dyn Array,
    row: usize,
    data_type: &DataType,
    style: &Style,
    scratch: &mut String,
) -> Result<()> {
    let value = arrow_map::value_at(array, row, data_type)?;
    if value.is_null() {
        out.put_i32(-1);
        return Ok(());
    }
    scratch.clear();
    text::format_in(&value, style, scratch);
    out.put_u32(scratch.len() as u32);
    out.put_slice(scratch.as_bytes());
    Ok(())
}

/// A value with its length in front.
fn cell(
    out: &mut BytesMut,
    array: &dyn Array,
    row: usize,
    data_type: &DataType,
    format: Format,
    scratch: &mut String,
) -> Result<()> {
    if array.is_null(row) || matches!(array.data_type(), Arrow::Null) {
        out.put_i32(-1);
        return Ok(());
    }
    if matches!(data_type, DataType::Text(_) | DataType::Char(_))
        && (format == Format::Text || *data_type != CHAR)
    {
        let bytes = arrow_map::text(array, row)?.as_bytes();
        out.put_u32(bytes.len() as u32);
        out.put_slice(bytes);
        return Ok(());
    }
    let at = out.len();
    out.put_u32(0);
    match format {
        Format::Text if let Some((units, scale)) = fixed_point(array, row, data_type) => {
            put_digits(out, units, scale);
        }
        Format::Text => {
            scratch.clear();
            text::format(&arrow_map::value_at(array, row, data_type)?, scratch);
            out.put_slice(scratch.as_bytes());
        }
        Format::Binary => encode_binary(out, array, row, data_type)?,
    }
    let length = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// Returns an integer or a short `numeric(p, s)` as its digits and its scale, which is at most 18.
fn fixed_point(array: &dyn Array, row: usize, data_type: &DataType) -> Option<(i64, i8)> {
    Some(match (data_type, array.data_type()) {
        (DataType::Int4, Arrow::Int32) => (array.as_primitive::<Int32Type>().value(row).into(), 0),
        (DataType::Int8, Arrow::Int64) => (array.as_primitive::<Int64Type>().value(row), 0),
        (DataType::Numeric(Some(_)), Arrow::Decimal128(_, scale @ 0..=18)) => (
            array
                .as_primitive::<Decimal128Type>()
                .value(row)
                .try_into()
                .ok()?,
            *scale,
        ),
        _ => return None,
    })
}

/// Writes a result of [`fixed_point`] as text.
fn put_digits(out: &mut BytesMut, units: i64, mut scale: i8) {
    let mut text = [b'-'; 21];
    let (mut at, mut rest) = (text.len(), units.unsigned_abs());
    while rest > 0 || scale >= 0 {
        at -= 1;
        text[at] = b'0' + (rest % 10) as u8;
        (rest, scale) = (rest / 10, scale - 1);
        if scale == 0 {
            at -= 1;
            text[at] = b'.';
        }
    }
    out.put_slice(&text[at - usize::from(units < 0)..]);
}

fn encode_binary(
    out: &mut BytesMut,
    array: &dyn Array,
    row: usize,
    data_type: &DataType,
) -> Result<()> {
    // The commonest types skip the detour over a value.
    match array.data_type() {
        Arrow::Int16 if *data_type == DataType::Int2 => {
            out.put_i16(array.as_primitive::<Int16Type>().value(row));
        }
        Arrow::Int32 if *data_type == DataType::Int4 => {
            out.put_i32(array.as_primitive::<Int32Type>().value(row));
        }
        Arrow::Int64 if *data_type == DataType::Int8 => {
            out.put_i64(array.as_primitive::<Int64Type>().value(row));
        }
        _ => encode_as(
            out,
            &arrow_map::value_at(array, row, data_type)?,
            *data_type,
        ),
    }
    Ok(())
}

fn encode_value(out: &mut BytesMut, value: &Value) {
    match value {
        // The caller has dealt with NULL; it has no bytes.
        Value::Null => {}
        Value::Bool(v) => out.put_u8(u8::from(*v)),
        Value::Int2(v) => out.put_i16(*v),
        Value::Int4(v) => out.put_i32(*v),
        Value::Int8(v) => out.put_i64(*v),
        Value::Float4(v) => out.put_f32(*v),
        Value::Float8(v) => out.put_f64(*v),
        Value::Numeric(v) => out.put_slice(&v.send()),
        Value::Text(v) => out.put_slice(v.as_bytes()),
        Value::Bytea(v) | Value::Geometry(v) | Value::Geography(v) => out.put_slice(v),
        Value::Uuid(v) => out.put_slice(v),
        Value::Logical(v) => out.put_slice(&v.send()),
        Value::Date(v) if !is_finite_date(*v) => out.put_i32(*v),
        Value::Timestamp(v) | Value::TimestampTz(v) if !is_finite(*v) => out.put_i64(*v),
        Value::Date(v) => out.put_i32(v.wrapping_sub(EPOCH_DAYS)),
        Value::Timestamp(v) | Value::TimestampTz(v) => out.put_i64(v.wrapping_sub(EPOCH_US)),
        Value::Interval(v) => {
            out.put_i64(v.micros);
            out.put_i32(v.days);
            out.put_i32(v.months);
        }
        Value::Jsonb(v) => {
            out.put_u8(1);
            out.put_slice(v.as_bytes());
        }
        Value::Vector(v) => {
            out.put_u16(v.len() as u16);
            out.put_u16(0);
            for element in v {
                out.put_f32(*element);
            }
        }
        Value::Array(v) => {
            let of = DataType::from(v.element());
            let items: Vec<Value> = (0..v.len()).map(|at| v.shown(at)).collect();
            encode_items(out, &items, of.oid(), &v.dimensions(), |out, item| {
                encode_as(out, item, of)
            });
        }
        Value::Record(v) => record::encode(out, v),
    }
}

#[cfg(test)]
mod tests;
