//! The stored row: one version of a row's columns as bytes.
//!
//! [`encode`] writes it, [`RowView`] reads single columns without copying or touching the others.
//! Columns are found by position; positions beyond the stored count read as NULL, so a column
//! added later needs no rewrite. The checksum is that of the frame or page around the row.
//!
//! All integers are little-endian.
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 1 | version, 1; 2 for a [stub] |
//! | 1 | 1 | width of an end offset: 2 or 4 bytes |
//! | 2 | 2 | n, the number of columns |
//! | 4 | ⌈n/8⌉ | NULL bits, column i at bit i mod 8 of byte i / 8; unused bits are 0 |
//! | … | n × width | end of each column's bytes, counted from the start of the data |
//! | … | … | the columns' bytes, one behind another; none for NULL |
//!
//! | physical type | bytes |
//! |---|---|
//! | bool | 1: 0 or 1 |
//! | int2, int4, int8, float4, float8 | 2, 4 or 8; a NaN is the positive quiet one |
//! | numeric | see [`crate::numeric`] |
//! | text, jsonb | UTF-8 |
//! | bytea, geometry, geography | as they are (EWKB) |
//! | uuid | 16 |
//! | date | 4: days; timestamps 8: microseconds |
//! | interval | 16: months (4), days (4), microseconds (8) |
//! | vector | 4 per element |
//! | array | see [`Array`](crate::value::Array) |
//! | row | another row like this one, see [`Record`](crate::value::Record) |

mod list;
pub mod stub;
mod value_ref;

use std::borrow::Cow;

use crate::budget;
use crate::datatype::Datum;
use crate::failure::{Failure, Result};
use crate::limits::{COLUMNS_MAX, LARGE_ROW_BYTES_MAX, ROW_BYTES_MAX, VALUE_BYTES_MAX};
use crate::simd::distance::bytes_of;
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value, one_nan_f32, one_nan_f64};

pub use list::EncodedRows;
pub use value_ref::{ValueRef, VectorRef};

const VERSION: u8 = 1;
const HEADER: usize = 4;
const NARROW: usize = 2;
const WIDE: usize = 4;

const _: () = assert!(LARGE_ROW_BYTES_MAX < u32::MAX as usize && COLUMNS_MAX < u16::MAX as usize);

/// Encodes a row. Each value must already have its column's type, see [`Value::coerce`].
///
/// Fails with 54000 above [`VALUE_BYTES_MAX`] or [`LARGE_ROW_BYTES_MAX`], with 54011 above [`COLUMNS_MAX`], and with XX000
/// for a value of the wrong type.
pub fn encode(values: &[Value], types: &[DataType]) -> Result<Vec<u8>> {
    let mut row = Vec::new();
    encode_into(values, types, &mut row)?;
    Ok(row)
}

/// Like [`encode`], but writes the row into a reusable buffer, replacing its contents.
pub fn encode_into(values: &[Value], types: &[DataType], row: &mut Vec<u8>) -> Result<()> {
    if values.len() != types.len() {
        let message = format!(
            "a row of {} values for {} columns",
            values.len(),
            types.len()
        );
        return Err(Failure::internal(message));
    }
    if values.len() > COLUMNS_MAX {
        return Err(Failure::new(
            SqlState::TooManyColumns,
            format!("a row can have at most {COLUMNS_MAX} columns"),
        ));
    }
    let data: usize = values.iter().map(length_bound).sum();
    let width = width_for(data);
    let ends_at = HEADER + values.len().div_ceil(8);
    let data_at = ends_at + values.len() * width;
    if data > ROW_BYTES_MAX {
        admit_large(values.iter().map(length_bound), data_at + data)?;
    }
    row.clear();
    row.reserve_exact(data_at + data);
    row.extend([VERSION, width as u8]);
    row.extend((values.len() as u16).to_le_bytes());
    row.resize(data_at, 0);
    for (at, (value, data_type)) in values.iter().zip(types).enumerate() {
        if value.is_null() {
            row[HEADER + at / 8] |= 1 << (at % 8);
        } else {
            append(value, data_type, row)?;
        }
        put_end(row, ends_at + at * width, width, data_at);
    }
    Ok(())
}

/// Checks the limits of a row of `bytes` with values of these lengths, and counts the work of building it.
#[cold]
fn admit_large(lengths: impl Iterator<Item = usize>, bytes: usize) -> Result<()> {
    let longest = lengths.max().unwrap_or(0);
    if longest > VALUE_BYTES_MAX {
        return Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            format!("value is too big: size {longest}, maximum size {VALUE_BYTES_MAX}"),
        ));
    }
    if bytes > LARGE_ROW_BYTES_MAX {
        return Err(too_big(bytes, LARGE_ROW_BYTES_MAX));
    }
    budget::scan(bytes);
    budget::reserve(bytes);
    Ok(())
}

/// Fails with 54000 if the row exceeds [`ROW_BYTES_MAX`]. It is for callers that cannot store values out of line.
pub fn check_inline(row: &[u8]) -> Result<()> {
    if row.len() <= ROW_BYTES_MAX {
        Ok(())
    } else {
        Err(too_big(row.len(), ROW_BYTES_MAX))
    }
}

/// Builds a row from the given columns of an encoded row, in the given order. A column may be repeated. The bytes are
/// copied unchanged, so no types are needed.
///
/// Fails with XX001 if the row is malformed, and with 54000 above [`ROW_BYTES_MAX`].
pub fn project(row: &[u8], columns: &[usize]) -> Result<Box<[u8]>> {
    let view = RowView::new(row)?;
    let projected = assembled(columns.len(), |at| view.column_bytes(columns[at]))?;
    check_inline(&projected)?;
    Ok(projected.into_boxed_slice())
}

/// Extends an encoded `row` with the columns that were added to its table after it was written. Their values are
/// taken from the same positions in the encoded row `added`. A malformed row is returned unchanged, and fails later
/// when its columns are read.
pub fn extended<'a>(row: &'a [u8], added: &[u8]) -> Cow<'a, [u8]> {
    let (Ok(own), Ok(more)) = (RowView::new(row), RowView::new(added)) else {
        return Cow::Borrowed(row);
    };
    if own.columns() >= more.columns() {
        return Cow::Borrowed(row);
    }
    let all = assembled(more.columns(), |at| {
        if at < own.columns() {
            own.inline().column_bytes(at)
        } else {
            more.column_bytes(at)
        }
    });
    let all = all.map(|all| own.with_trailer(all));
    all.map_or(Cow::Borrowed(row), Cow::Owned)
}

/// Assembles an encoded row from the encoded bytes of its columns. `None` stands for NULL.
pub fn of_cells(cells: &[Option<&[u8]>]) -> Result<Vec<u8>> {
    assembled(cells.len(), |at| Ok(cells[at]))
}

/// Assembles a row for storage from the encoded bytes of its columns. `None` stands for NULL. Fails with 54000 if
/// the row is too large, with the same size limits as [`encode`].
pub fn encode_cells(cells: &[Option<&[u8]>]) -> Result<Vec<u8>> {
    let mut row = Vec::new();
    encode_cells_into(cells, &mut row)?;
    Ok(row)
}

/// Like [`encode_cells`], but writes the row into a reusable buffer, replacing its contents.
pub fn encode_cells_into(cells: &[Option<&[u8]>], row: &mut Vec<u8>) -> Result<()> {
    let lengths = || cells.iter().flatten().map(|cell| cell.len());
    let data: usize = lengths().sum();
    if data > ROW_BYTES_MAX {
        admit_large(lengths(), header_bytes(cells.len(), data) + data)?;
    }
    assemble(cells.len(), |at| Ok(cells[at]), row)
}

/// A row of so many columns, each with the bytes that `cell` gives for it.
fn assembled<'a>(
    columns: usize,
    cell: impl Fn(usize) -> Result<Option<&'a [u8]>>,
) -> Result<Vec<u8>> {
    let mut row = Vec::new();
    assemble(columns, cell, &mut row)?;
    Ok(row)
}

fn assemble<'a>(
    columns: usize,
    cell: impl Fn(usize) -> Result<Option<&'a [u8]>>,
    row: &mut Vec<u8>,
) -> Result<()> {
    let mut data = 0;
    for at in 0..columns {
        data += cell(at)?.map_or(0, <[u8]>::len);
    }
    let width = width_for(data);
    let ends_at = HEADER + columns.div_ceil(8);
    let data_at = ends_at + columns * width;
    row.clear();
    row.reserve_exact(data_at + data);
    let [low, high] = (columns as u16).to_le_bytes();
    row.extend_from_slice(&[VERSION, width as u8, low, high]);
    row.resize(data_at, 0);
    for at in 0..columns {
        match cell(at)? {
            Some(bytes) => row.extend_from_slice(bytes),
            None => row[HEADER + at / 8] |= 1 << (at % 8),
        }
        put_end(row, ends_at + at * width, width, data_at);
    }
    Ok(())
}

/// Writes the end offset of the column that was appended last.
#[inline(always)]
fn put_end(row: &mut [u8], at: usize, width: usize, data_at: usize) {
    let end = row.len() - data_at;
    // With constant lengths these are plain stores.
    match width {
        NARROW => row[at..at + NARROW].copy_from_slice(&(end as u16).to_le_bytes()),
        _ => row[at..at + WIDE].copy_from_slice(&(end as u32).to_le_bytes()),
    }
}

/// The width of an end offset for so many bytes of data.
fn width_for(data: usize) -> usize {
    if data <= usize::from(u16::MAX) {
        NARROW
    } else {
        WIDE
    }
}

/// Bytes before the data of a row.
fn header_bytes(columns: usize, data: usize) -> usize {
    HEADER + columns.div_ceil(8) + columns * width_for(data)
}

fn too_big(bytes: usize, max: usize) -> Failure {
    Failure::new(
        SqlState::ProgramLimitExceeded,
        format!("row is too big: size {bytes}, maximum size {max}"),
    )
}

/// At least the bytes that the value takes.
fn length_bound(value: &Value) -> usize {
    match value {
        Value::Null => 0,
        Value::Bool(_) => 1,
        Value::Int2(_) => 2,
        Value::Int4(_) | Value::Float4(_) | Value::Date(_) => 4,
        Value::Int8(_) | Value::Float8(_) | Value::Timestamp(_) | Value::TimestampTz(_) => 8,
        Value::Uuid(_) | Value::Interval(_) => 16,
        Value::Numeric(number) => number.bytes_max(),
        Value::Text(text) | Value::Jsonb(text) => text.len(),
        Value::Bytea(bytes) | Value::Geometry(bytes) | Value::Geography(bytes) => bytes.len(),
        Value::Vector(elements) => elements.len() * 4,
        Value::Array(array) => array.bytes().len(),
        Value::Logical(value) => value.byte_length(),
        Value::Record(record) => record.bytes().len() + 5,
    }
}

/// Appends the encoded bytes of a non-NULL value to a row. Fails with XX000 if the value is not of `data_type`.
pub fn append(value: &Value, data_type: &DataType, row: &mut Vec<u8>) -> Result<()> {
    match (value, data_type) {
        (Value::Bool(v), DataType::Bool) => row.push(u8::from(*v)),
        (Value::Int2(v), DataType::Int2) => row.extend(v.to_le_bytes()),
        (Value::Int4(v), DataType::Int4) | (Value::Date(v), DataType::Date) => {
            row.extend(v.to_le_bytes());
        }
        (Value::Int8(v), DataType::Int8)
        | (Value::Timestamp(v), DataType::Timestamp)
        | (Value::TimestampTz(v), DataType::TimestampTz) => row.extend(v.to_le_bytes()),
        (Value::Float4(v), DataType::Float4) => row.extend(one_nan_f32(*v).to_le_bytes()),
        (Value::Float8(v), DataType::Float8) => row.extend(one_nan_f64(*v).to_le_bytes()),
        (Value::Numeric(v), DataType::Numeric(_) | DataType::WideNumeric(..)) => {
            v.borrowed().write(row)
        }
        (Value::Text(v), DataType::Text(_) | DataType::Char(_))
        | (Value::Jsonb(v), DataType::Jsonb) => {
            row.extend(v.as_bytes());
        }
        (Value::Bytea(v), DataType::Bytea)
        | (Value::Geometry(v), DataType::Geometry(_))
        | (Value::Geography(v), DataType::Geography(_)) => row.extend(v),
        (Value::Uuid(v), DataType::Uuid) => row.extend(v),
        (Value::Interval(v), DataType::Interval) => {
            row.extend(v.months.to_le_bytes());
            row.extend(v.days.to_le_bytes());
            row.extend(v.micros.to_le_bytes());
        }
        (Value::Vector(v), DataType::Vector(_)) => row.extend(bytes_of(v)),
        (Value::Array(v), DataType::Array(element)) if v.element() == *element => {
            row.extend(v.bytes());
        }
        (Value::Record(v), DataType::Record(of)) if v.view().fits(*of) => v.view().write(*of, row),
        (Value::Logical(v), _) if v.data_type() == data_type.without_length() => match v.datum() {
            Datum::Int8(number) => row.extend(number.to_le_bytes()),
            Datum::Text(text) => row.extend(text.as_bytes()),
            Datum::Bytes(bytes) => row.extend(bytes),
        },
        (value, DataType::Rounded(of, _)) => return append(value, &of.data_type(), row),
        (other, _) => {
            let found = other.type_name();
            let message = format!(
                "a value of type {found} in a column of type {}",
                data_type.name()
            );
            return Err(Failure::internal(message));
        }
    }
    Ok(())
}

/// A borrowed view of an encoded row. It reads single columns without decoding or copying the whole row.
#[derive(Clone, Copy, Debug)]
pub struct RowView<'a> {
    nulls: &'a [u8],
    /// End offsets, `width` bytes each.
    ends: &'a [u8],
    width: usize,
    columns: usize,
    data: &'a [u8],
    /// What a [stub] says of its out-of-line values; empty for other rows.
    trailer: &'a [u8],
}

#[cold]
pub(crate) fn malformed(what: &str) -> Failure {
    Failure::new(SqlState::DataCorrupted, format!("malformed row: {what}"))
}

impl<'a> RowView<'a> {
    /// Wraps an encoded row. Fails with XX001 if the header is malformed or does not match the length of the data. Each
    /// column is checked when it is read.
    #[inline(always)]
    pub fn new(row: &'a [u8]) -> Result<RowView<'a>> {
        let Some(([version, width, low, high], rest)) = row.split_first_chunk::<HEADER>() else {
            return Err(malformed("no header"));
        };
        if *version != VERSION && *version != stub::VERSION {
            return Err(malformed("unknown version"));
        }
        let width = usize::from(*width);
        if width != NARROW && width != WIDE {
            return Err(malformed("unknown offset width"));
        }
        let columns = usize::from(u16::from_le_bytes([*low, *high]));
        let nulls_len = columns.div_ceil(8);
        let ends_len = columns * width;
        if rest.len() < nulls_len + ends_len {
            return Err(malformed("cut short"));
        }
        let (nulls, rest) = rest.split_at(nulls_len);
        let (ends, data) = rest.split_at(ends_len);
        let view = RowView {
            nulls,
            ends,
            width,
            columns,
            data,
            trailer: &[],
        };
        let end = columns.checked_sub(1).map_or(0, |last| view.end(last));
        if *version == stub::VERSION {
            return view.split_trailer(end);
        }
        if end != data.len() {
            return Err(malformed("another length than its columns"));
        }
        Ok(view)
    }

    /// The number of columns in this encoded row. Reading a column at this position or a higher one gives NULL.
    #[inline]
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Whether the column is NULL or out of line.
    #[inline(always)]
    fn is_absent(&self, column: usize) -> bool {
        column >= self.columns() || self.nulls[column / 8] >> (column % 8) & 1 == 1
    }

    #[inline(always)]
    fn end(&self, column: usize) -> usize {
        // `new` has checked that there are as many as columns.
        match self.width {
            NARROW => usize::from(u16::from_le_bytes(self.ends.as_chunks().0[column])),
            _ => u32::from_le_bytes(self.ends.as_chunks().0[column]) as usize,
        }
    }

    /// Returns the encoded bytes of one column, or `None` for NULL. Fails with XX001 if its offsets are out of bounds, and
    /// with 54000 if it is stored out of line.
    #[inline(always)]
    pub fn column_bytes(&self, column: usize) -> Result<Option<&'a [u8]>> {
        if self.is_absent(column) {
            if self.is_stub() {
                self.check_not_out_of_line(column)?;
            }
            return Ok(None);
        }
        let start = column.checked_sub(1).map_or(0, |before| self.end(before));
        let bytes = self.data.get(start..self.end(column));
        bytes
            .map(Some)
            .ok_or_else(|| malformed("column out of bounds"))
    }

    /// Reads one column as a value of `data_type`. Fails with XX001 if its bytes are not a valid value of that type.
    pub fn column(&self, column: usize, data_type: &DataType) -> Result<ValueRef<'a>> {
        match self.column_bytes(column)? {
            Some(bytes) => ValueRef::read(bytes, data_type),
            None => Ok(ValueRef::Null),
        }
    }

    /// Decodes the row into owned values, one for each of `types`.
    pub fn to_values(&self, types: &[DataType]) -> Result<Vec<Value>> {
        let column = |(at, data_type)| Ok(self.column(at, data_type)?.to_owned());
        types.iter().enumerate().map(column).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::datetime::Interval;
    use crate::numeric::Numeric;
    use crate::value::{ALL_TYPES, Array};
    use proptest::prelude::*;

    pub(crate) fn any_value(data_type: DataType) -> BoxedStrategy<Value> {
        let full = match data_type {
            DataType::Bool => any::<bool>().prop_map(Value::Bool).boxed(),
            DataType::Int2 => any::<i16>().prop_map(Value::Int2).boxed(),
            DataType::Int4 => any::<i32>().prop_map(Value::Int4).boxed(),
            DataType::Int8 => any::<i64>().prop_map(Value::Int8).boxed(),
            DataType::Float4 => any::<f32>().prop_map(Value::Float4).boxed(),
            DataType::Float8 => any::<f64>().prop_map(Value::Float8).boxed(),
            DataType::Numeric(_) => (any::<i128>(), 0u32..=38, 0u8..=38)
                .prop_map(|(v, digits, scale)| {
                    Value::Numeric(Numeric::new(v % 10i128.pow(digits), scale).unwrap())
                })
                .boxed(),
            DataType::Text(_) | DataType::Char(_) => ".{0,9}".prop_map(Value::Text).boxed(),
            DataType::Record(_) => Just(Value::Null).boxed(),
            DataType::Rounded(..) | DataType::WideNumeric(..) => any_value(data_type.unrounded()),
            DataType::Jsonb => "[0-9]{1,9}".prop_map(Value::Jsonb).boxed(),
            DataType::Bytea => any::<Vec<u8>>().prop_map(Value::Bytea).boxed(),
            DataType::Uuid => any::<[u8; 16]>().prop_map(Value::Uuid).boxed(),
            DataType::Date => any::<i32>().prop_map(Value::Date).boxed(),
            DataType::Timestamp => any::<i64>().prop_map(Value::Timestamp).boxed(),
            DataType::TimestampTz => any::<i64>().prop_map(Value::TimestampTz).boxed(),
            DataType::Interval => any::<(i32, i32, i64)>()
                .prop_map(|(months, days, micros)| {
                    Value::Interval(Interval {
                        months,
                        days,
                        micros,
                    })
                })
                .boxed(),
            DataType::Vector(_) => proptest::collection::vec(any::<f32>(), 1..20)
                .prop_map(Value::Vector)
                .boxed(),
            DataType::Geometry(_) => any::<Vec<u8>>().prop_map(Value::Geometry).boxed(),
            DataType::Geography(_) => any::<Vec<u8>>().prop_map(Value::Geography).boxed(),
            DataType::Array(element) => proptest::collection::vec(any_value(element.into()), 0..4)
                .prop_map(move |items| Value::Array(Array::new(element, &items).unwrap()))
                .boxed(),
            DataType::Logical(_) => match data_type.physical() {
                crate::datatype::Physical::Int8 => any_value(DataType::Int8),
                crate::datatype::Physical::Bytea => any_value(DataType::Bytea),
                _ => any_value(DataType::Text(None)),
            }
            .prop_map(move |value| value.with_type(&data_type))
            .boxed(),
        };
        prop_oneof![1 => Just(Value::Null), 4 => full].boxed()
    }

    fn any_row() -> impl Strategy<Value = Vec<(DataType, Value)>> {
        let cell = proptest::sample::select(ALL_TYPES.to_vec())
            .prop_flat_map(|data_type| any_value(data_type).prop_map(move |v| (data_type, v)));
        proptest::collection::vec(cell, 0..20)
    }

    /// Bits rather than values, since NaN differs from itself and 1.0 equals 1.00.
    fn same(a: &Value, b: &Value) -> bool {
        format!("{a:?}") == format!("{b:?}")
    }

    proptest! {
        #[test]
        fn rows_come_back(cells in any_row()) {
            let (types, values): (Vec<_>, Vec<_>) = cells.into_iter().unzip();
            let row = encode(&values, &types).unwrap();
            let view = RowView::new(&row).unwrap();
            prop_assert_eq!(view.columns(), values.len());
            // Backwards and with one column more than there are, which is NULL.
            let order: Vec<usize> = (0..=types.len()).rev().collect();
            let projected = project(&row, &order).unwrap();
            let backwards = RowView::new(&projected).unwrap();
            prop_assert_eq!(backwards.columns(), order.len());
            prop_assert!(backwards.is_absent(0));
            for (at, data_type) in types.iter().enumerate().rev() {
                let moved = backwards.column(types.len() - at, data_type).unwrap().to_owned();
                prop_assert!(same(&moved, &values[at]));
                prop_assert!(same(&view.column(at, data_type).unwrap().to_owned(), &values[at]));
            }
            prop_assert_eq!(view.column(values.len(), &DataType::Text(None)).unwrap(), ValueRef::Null);
        }

        #[test]
        fn rows_get_the_columns_that_were_added_later(cells in any_row(), first in any::<prop::sample::Index>()) {
            let (types, values): (Vec<_>, Vec<_>) = cells.into_iter().unzip();
            let whole = encode(&values, &types).unwrap();
            let first = first.index(values.len() + 1);
            let short = encode(&values[..first], &types[..first]).unwrap();
            // What is added says nothing of the columns before.
            let mut later = vec![Value::Null; first];
            later.extend_from_slice(&values[first..]);
            let added = encode(&later, &types).unwrap();
            prop_assert_eq!(&extended(&short, &added)[..], &whole[..]);
            prop_assert!(matches!(extended(&whole, &added), Cow::Borrowed(_)));
        }

        #[test]
        fn damaged_rows_never_panic(
            cells in any_row(),
            damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
            cut in any::<prop::sample::Index>(),
        ) {
            let (types, values): (Vec<_>, Vec<_>) = cells.into_iter().unzip();
            let mut row = encode(&values, &types).unwrap();
            for (at, byte) in damage {
                let at = at.index(row.len());
                row[at] = byte;
            }
            for row in [&row[..], &row[..cut.index(row.len())]] {
                let Ok(view) = RowView::new(row) else { continue };
                for at in 0..view.columns().min(100) {
                    for data_type in ALL_TYPES {
                        if let Err(failure) = view.column(at, &data_type) {
                            prop_assert_eq!(failure.code(), SqlState::DataCorrupted);
                        }
                    }
                }
            }
        }

        #[test]
        fn random_bytes_never_panic(row in proptest::collection::vec(0u8..8, 0..60)) {
            if let Ok(view) = RowView::new(&row) {
                for at in 0..view.columns() {
                    for data_type in ALL_TYPES {
                        let _ = view.column(at, &data_type);
                    }
                }
            }
        }
    }

    #[test]
    fn big_rows_have_wide_offsets_and_a_limit() {
        let types = [DataType::Text(None), DataType::Int4];
        let row = |bytes: usize| [Value::Text("x".repeat(bytes)), Value::Int4(7)];
        for bytes in [65_530, 65_531, 65_532, 65_536, 400_000] {
            let encoded = encode(&row(bytes), &types).unwrap();
            let view = RowView::new(&encoded).unwrap();
            assert_eq!(view.column(1, &types[1]).unwrap(), ValueRef::Int4(7));
            assert!(
                matches!(view.column(0, &types[0]).unwrap(), ValueRef::Text(t) if t.len() == bytes)
            );
        }
        let overhead = HEADER + 1 + 2 * WIDE + 4;
        assert_eq!(
            encode(&row(ROW_BYTES_MAX - overhead), &types)
                .unwrap()
                .len(),
            ROW_BYTES_MAX
        );
        let large = encode(&row(ROW_BYTES_MAX - overhead + 1), &types).unwrap();
        assert_eq!(check_inline(&large).unwrap_err().code().code(), "54000");
        let failure = encode(&row(VALUE_BYTES_MAX + 1), &types).unwrap_err();
        assert_eq!(failure.code().code(), "54000");
    }

    #[test]
    fn values_must_have_their_columns_type() {
        let failure = encode(&[Value::Int4(1)], &[DataType::Int8]).unwrap_err();
        assert_eq!(failure.code().code(), "XX000");
        assert_eq!(
            encode(&[], &[DataType::Int8]).unwrap_err().code().code(),
            "XX000"
        );
        let many = vec![Value::Null; COLUMNS_MAX + 1];
        let types = vec![DataType::Bool; COLUMNS_MAX + 1];
        assert_eq!(encode(&many, &types).unwrap_err().code().code(), "54011");
    }

    #[test]
    fn small_numerics_take_few_bytes() {
        for (value, bytes) in [
            (0, 0),
            (1, 1),
            (-1, 1),
            (127, 1),
            (128, 2),
            (-128, 1),
            (-129, 2),
            (10i128.pow(38) - 1, 16),
            (1 - 10i128.pow(38), 16),
        ] {
            let stored = crate::numeric::Numeric::new(value, 0).unwrap().to_bytes();
            assert_eq!(stored.len(), 1 + bytes, "{value}");
        }
    }
}
