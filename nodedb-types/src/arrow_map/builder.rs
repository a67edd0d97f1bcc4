//! Builds record batches row by row, one typed builder per column.

use std::sync::Arc;

use arrow::array::types::{
    BinaryType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, LargeBinaryType,
    TimestampMicrosecondType, Utf8Type,
};
use arrow::array::{
    ArrayRef, BooleanBuilder, FixedSizeBinaryBuilder, FixedSizeListBuilder, Float32Builder,
    ListBuilder, RecordBatch, RecordBatchOptions,
};
use arrow::datatypes::{DataType as Arrow, SchemaRef};

use super::buffers::{Fixed, ROWS, Varying};
use super::schemas::schema_of;
use super::{NANOS_PER_MICRO, arrow_type, item};
use crate::datatype::{Physical, RowType};
use crate::datetime::Interval;
use crate::failure::{Failure, Result};

use crate::row::{ValueRef, malformed};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value, one_nan_f32, one_nan_f64};

/// Collects rows into a [`RecordBatch`] of nullable columns.
///
/// Every column gets one cell per row, in any order, and [`BatchBuilder::end_row`] closes the row.
pub struct BatchBuilder {
    schema: SchemaRef,
    columns: Vec<ColumnBuilder>,
    bytes: usize,
    rows: usize,
}

impl BatchBuilder {
    /// Creates an empty builder for columns with these names and types.
    pub fn new(columns: &[(String, DataType)]) -> BatchBuilder {
        BatchBuilder::of(columns)
    }

    /// Creates an empty builder like [`BatchBuilder::new`], from borrowed names.
    pub fn named(columns: &[(&str, DataType)]) -> BatchBuilder {
        BatchBuilder::of(columns)
    }

    fn of(columns: &[(impl AsRef<str>, DataType)]) -> BatchBuilder {
        BatchBuilder {
            schema: schema_of(columns),
            columns: columns.iter().map(|(_, t)| ColumnBuilder::new(t)).collect(),
            bytes: 0,
            rows: 0,
        }
    }

    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Appends a value to `column` in the current row. Fails with XX000 if the value is not of the column's type, and with
    /// 22003 or 22008 if the Arrow type cannot hold it.
    pub fn push(&mut self, column: usize, value: ValueRef<'_>) -> Result<()> {
        self.bytes += self.columns[column].push(value)?;
        Ok(())
    }

    /// Appends an encoded value to `column`, like [`BatchBuilder::push`]. `stored` comes from
    /// [`RowView::column_bytes`](crate::row::RowView). Both the value and the column must have the type `data_type`.
    #[inline(always)]
    pub fn push_stored(
        &mut self,
        column: usize,
        stored: Option<&[u8]>,
        data_type: &DataType,
    ) -> Result<()> {
        self.bytes += self.columns[column].push_stored(stored, data_type)?;
        Ok(())
    }

    /// Appends a [`Value`] to `column` in the current row. It fails in the same cases as [`BatchBuilder::push`].
    pub fn push_value(&mut self, column: usize, value: &Value) -> Result<()> {
        self.push(column, ValueRef::from(value))
    }

    /// Completes the current row of the batch.
    #[inline]
    pub fn end_row(&mut self) {
        self.rows += 1;
    }

    /// The number of completed rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The approximate size in bytes of the values added to the batch.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batch and resets the builder for reuse. Fails with XX000 unless each column has one cell per row, and
    /// with XX001 if stored text is not UTF-8.
    pub fn finish(&mut self) -> Result<RecordBatch> {
        let columns = self.columns.iter_mut().zip(self.schema.fields());
        let (mut arrays, mut failed) = (Vec::with_capacity(columns.len()), None);
        // Every column is reset, also after a failure.
        for (column, field) in columns {
            match column.finish(field.data_type()) {
                Ok(array) => arrays.push(array),
                Err(failure) => failed = Some(failure),
            }
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.rows));
        self.bytes = 0;
        self.rows = 0;
        failed.map_or(Ok(()), Err)?;
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)
            .map_err(|error| Failure::internal(format!("rows do not make a batch: {error}")))
    }
}

/// Builds an Arrow array of `data_type` from one value for each row. It fails in the same cases as [`BatchBuilder::push`].
pub fn array_of_values(
    data_type: &DataType,
    values: &mut dyn Iterator<Item = &Value>,
) -> Result<ArrayRef> {
    let mut column = ColumnBuilder::new(data_type);
    for value in values {
        column.push(ValueRef::from(value))?;
    }
    column.finish(&arrow_type(data_type))
}

enum ColumnBuilder {
    Bool(BooleanBuilder),
    Int2(Fixed<Int16Type>),
    Int4(Fixed<Int32Type>),
    Int8(Fixed<Int64Type>),
    Float4(Fixed<Float32Type>),
    Float8(Fixed<Float64Type>),
    /// With precision and scale.
    Decimal(Fixed<Decimal128Type>, u8, u8),
    /// With room for the bytes of one value.
    OpenDecimal(Varying<i64>, Vec<u8>),
    /// Stored bytes are checked to be UTF-8 together, when the array is made.
    Text(Varying<i32>),
    Bytes(Varying<i32>),
    /// With the declared type.
    Record(Varying<i32>, RowType),
    Uuid(FixedSizeBinaryBuilder),
    Date(Fixed<Date32Type>),
    Timestamp(Fixed<TimestampMicrosecondType>),
    Interval(Fixed<IntervalMonthDayNanoType>),
    /// With its dimensions.
    Vector(FixedSizeListBuilder<Float32Builder>, usize),
    OpenVector(ListBuilder<Float32Builder>),
}

impl ColumnBuilder {
    fn new(data_type: &DataType) -> ColumnBuilder {
        match data_type.physical() {
            Physical::Bool => ColumnBuilder::Bool(BooleanBuilder::with_capacity(ROWS)),
            Physical::Int2 => ColumnBuilder::Int2(Fixed::new()),
            Physical::Int4 => ColumnBuilder::Int4(Fixed::new()),
            Physical::Int8 => ColumnBuilder::Int8(Fixed::new()),
            Physical::Float4 => ColumnBuilder::Float4(Fixed::new()),
            Physical::Float8 => ColumnBuilder::Float8(Fixed::new()),
            Physical::Numeric(Some((precision, scale))) => {
                ColumnBuilder::Decimal(Fixed::new(), precision, scale)
            }
            Physical::Numeric(None) => ColumnBuilder::OpenDecimal(Varying::new(), Vec::new()),
            Physical::Text | Physical::Jsonb => ColumnBuilder::Text(Varying::new()),
            Physical::Bytea | Physical::Geometry | Physical::Geography | Physical::Array(_) => {
                ColumnBuilder::Bytes(Varying::new())
            }
            Physical::Record(of) => ColumnBuilder::Record(Varying::new(), of),
            Physical::Uuid => ColumnBuilder::Uuid(FixedSizeBinaryBuilder::with_capacity(ROWS, 16)),
            Physical::Date => ColumnBuilder::Date(Fixed::new()),
            Physical::Timestamp | Physical::TimestampTz => ColumnBuilder::Timestamp(Fixed::new()),
            Physical::Interval => ColumnBuilder::Interval(Fixed::new()),
            Physical::Vector(Some(n)) => {
                let elements = Float32Builder::with_capacity(usize::from(n));
                let lists = FixedSizeListBuilder::with_capacity(elements, i32::from(n), ROWS);
                let lists = lists.with_field(item());
                ColumnBuilder::Vector(lists, usize::from(n))
            }
            Physical::Vector(None) => {
                let lists = ListBuilder::with_capacity(Float32Builder::with_capacity(0), ROWS);
                let lists = lists.with_field(item());
                ColumnBuilder::OpenVector(lists)
            }
        }
    }

    /// Appends NULL; gives the bytes it takes.
    fn push_null(&mut self) -> usize {
        match self {
            ColumnBuilder::Vector(lists, n) => {
                // A NULL of fixed size has its room among the elements, which are never NULL.
                crate::budget::reserve(*n * size_of::<f32>());
                lists.values().append_value_n(0.0, *n);
                lists.append(false);
                *n * size_of::<f32>()
            }
            ColumnBuilder::OpenVector(lists) => {
                lists.append(false);
                size_of::<i32>()
            }
            ColumnBuilder::Bool(b) => null(b, BooleanBuilder::append_null, 1),
            ColumnBuilder::Int2(b) => null(b, Fixed::append_null, 2),
            ColumnBuilder::Int4(b) => null(b, Fixed::append_null, 4),
            ColumnBuilder::Int8(b) => null(b, Fixed::append_null, 8),
            ColumnBuilder::Float4(b) => null(b, Fixed::append_null, 4),
            ColumnBuilder::Float8(b) => null(b, Fixed::append_null, 8),
            ColumnBuilder::Decimal(b, ..) => null(b, Fixed::append_null, 16),
            ColumnBuilder::OpenDecimal(b, _) => null(b, Varying::append_null, 8),
            ColumnBuilder::Text(b) => null(b, Varying::append_null, 4),
            ColumnBuilder::Bytes(b) | ColumnBuilder::Record(b, _) => {
                null(b, Varying::append_null, 4)
            }
            ColumnBuilder::Uuid(b) => null(b, FixedSizeBinaryBuilder::append_null, 16),
            ColumnBuilder::Date(b) => null(b, Fixed::append_null, 4),
            ColumnBuilder::Timestamp(b) => null(b, Fixed::append_null, 8),
            ColumnBuilder::Interval(b) => null(b, Fixed::append_null, 16),
        }
    }

    /// Appends a cell from its stored bytes; gives the bytes it takes.
    #[inline(always)]
    fn push_stored(&mut self, stored: Option<&[u8]>, data_type: &DataType) -> Result<usize> {
        let Some(bytes) = stored else {
            return Ok(self.push_null());
        };
        // What most columns are goes without a value in between.
        Ok(match (self, bytes.len()) {
            (ColumnBuilder::Int4(b), 4) => fixed(b, i32::from_le_bytes(array_of(bytes))),
            (ColumnBuilder::Int8(b), 8) => fixed(b, i64::from_le_bytes(array_of(bytes))),
            (ColumnBuilder::Float8(b), 8) => {
                fixed(b, one_nan_f64(f64::from_le_bytes(array_of(bytes))))
            }
            (ColumnBuilder::Date(b), 4) => fixed(b, i32::from_le_bytes(array_of(bytes))),
            (ColumnBuilder::Timestamp(b), 8) => fixed(b, i64::from_le_bytes(array_of(bytes))),
            (ColumnBuilder::Text(b), len) => {
                b.append_value(bytes);
                len + size_of::<i32>()
            }
            (column, _) => column.push(ValueRef::read(bytes, data_type)?)?,
        })
    }

    /// Appends a cell; gives the bytes it takes.
    fn push(&mut self, value: ValueRef<'_>) -> Result<usize> {
        Ok(match (self, value) {
            (column, ValueRef::Null) => column.push_null(),
            (column, ValueRef::Logical(v)) => column.push(v.physical())?,
            (ColumnBuilder::Bool(b), ValueRef::Bool(v)) => {
                b.append_value(v);
                1
            }
            (ColumnBuilder::Int2(b), ValueRef::Int2(v)) => fixed(b, v),
            (ColumnBuilder::Int4(b), ValueRef::Int4(v)) => fixed(b, v),
            (ColumnBuilder::Int8(b), ValueRef::Int8(v)) => fixed(b, v),
            (ColumnBuilder::Float4(b), ValueRef::Float4(v)) => fixed(b, one_nan_f32(v)),
            (ColumnBuilder::Float8(b), ValueRef::Float8(v)) => fixed(b, one_nan_f64(v)),
            (ColumnBuilder::Decimal(b, precision, scale), ValueRef::Numeric(v)) => {
                fixed(b, v.to_owned().to_decimal128(*precision, *scale)?)
            }
            (ColumnBuilder::OpenDecimal(b, bytes), ValueRef::Numeric(v)) => {
                bytes.clear();
                v.write(bytes);
                b.append_value(&bytes);
                bytes.len() + size_of::<i64>()
            }
            (ColumnBuilder::Text(b), ValueRef::Text(v) | ValueRef::Jsonb(v)) => {
                b.append_value(v);
                v.len() + size_of::<i32>()
            }
            (
                ColumnBuilder::Bytes(b),
                ValueRef::Bytea(v) | ValueRef::Geometry(v) | ValueRef::Geography(v),
            ) => {
                b.append_value(v);
                v.len() + size_of::<i32>()
            }
            (ColumnBuilder::Bytes(b), ValueRef::Array(v)) => {
                b.append_value(v.bytes());
                v.bytes().len() + size_of::<i32>()
            }
            (ColumnBuilder::Record(b, of), ValueRef::Record(v)) if v.fits(*of) => {
                let mut bytes = Vec::new();
                v.write(*of, &mut bytes);
                b.append_value(&bytes);
                bytes.len() + size_of::<i32>()
            }
            (ColumnBuilder::Uuid(b), ValueRef::Uuid(v)) => {
                b.append_value(v).expect("the builder is for 16 bytes");
                v.len()
            }
            (ColumnBuilder::Date(b), ValueRef::Date(v)) => fixed(b, v),
            (ColumnBuilder::Timestamp(b), ValueRef::Timestamp(v) | ValueRef::TimestampTz(v)) => {
                fixed(b, v)
            }
            (ColumnBuilder::Interval(b), ValueRef::Interval(v)) => fixed(b, arrow_interval(v)?),
            (ColumnBuilder::Vector(lists, n), ValueRef::Vector(v)) if v.len() == *n => {
                v.iter().for_each(|x| lists.values().append_value(x));
                lists.append(true);
                v.bytes().len()
            }
            (ColumnBuilder::OpenVector(lists), ValueRef::Vector(v)) => {
                v.iter().for_each(|x| lists.values().append_value(x));
                lists.append(true);
                v.bytes().len() + size_of::<i32>()
            }
            (column, other) => {
                let found = other
                    .to_owned()
                    .data_type_hint()
                    .map_or("NULL".into(), |t| t.name());
                return Err(Failure::internal(format!(
                    "a value of type {found} for a column of {}",
                    column.name()
                )));
            }
        })
    }

    fn name(&self) -> &'static str {
        match self {
            ColumnBuilder::Bool(_) => "booleans",
            ColumnBuilder::Int2(_) | ColumnBuilder::Int4(_) | ColumnBuilder::Int8(_) => "integers",
            ColumnBuilder::Float4(_) | ColumnBuilder::Float8(_) => "floats",
            ColumnBuilder::Decimal(..) | ColumnBuilder::OpenDecimal(..) => "numerics",
            ColumnBuilder::Text(_) => "text",
            ColumnBuilder::Bytes(_) => "bytes",
            ColumnBuilder::Record(..) => "rows",
            ColumnBuilder::Uuid(_) => "uuids",
            ColumnBuilder::Date(_) => "dates",
            ColumnBuilder::Timestamp(_) => "timestamps",
            ColumnBuilder::Interval(_) => "intervals",
            ColumnBuilder::Vector(..) | ColumnBuilder::OpenVector(_) => "vectors",
        }
    }

    /// Returns the array, which has the type `arrow`, and resets the builder.
    fn finish(&mut self, arrow: &Arrow) -> Result<ArrayRef> {
        let not_text = |_| malformed("text that is not UTF-8");
        let broken = |error| Failure::internal(format!("bytes do not make an array: {error}"));
        Ok(match self {
            ColumnBuilder::Bool(b) => Arc::new(b.finish()),
            ColumnBuilder::Int2(b) => Arc::new(b.finish()),
            ColumnBuilder::Int4(b) => Arc::new(b.finish()),
            ColumnBuilder::Int8(b) => Arc::new(b.finish()),
            ColumnBuilder::Float4(b) => Arc::new(b.finish()),
            ColumnBuilder::Float8(b) => Arc::new(b.finish()),
            ColumnBuilder::Decimal(b, ..) => Arc::new(b.finish().with_data_type(arrow.clone())),
            ColumnBuilder::OpenDecimal(b, _) => {
                Arc::new(b.finish::<LargeBinaryType>().map_err(broken)?)
            }
            ColumnBuilder::Text(b) => Arc::new(b.finish::<Utf8Type>().map_err(not_text)?),
            ColumnBuilder::Bytes(b) | ColumnBuilder::Record(b, _) => {
                Arc::new(b.finish::<BinaryType>().map_err(broken)?)
            }
            ColumnBuilder::Uuid(b) => Arc::new(b.finish()),
            ColumnBuilder::Date(b) => Arc::new(b.finish()),
            ColumnBuilder::Timestamp(b) => Arc::new(b.finish().with_data_type(arrow.clone())),
            ColumnBuilder::Interval(b) => Arc::new(b.finish()),
            ColumnBuilder::Vector(b, _) => Arc::new(b.finish()),
            ColumnBuilder::OpenVector(b) => Arc::new(b.finish()),
        })
    }
}

fn null<B>(builder: &mut B, append: fn(&mut B), bytes: usize) -> usize {
    append(builder);
    bytes
}

fn fixed<T: arrow::array::types::ArrowPrimitiveType>(
    builder: &mut Fixed<T>,
    value: T::Native,
) -> usize {
    builder.append_value(value);
    size_of::<T::Native>()
}

/// Bytes whose number was checked.
fn array_of<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.try_into().unwrap_or([0; N])
}

fn arrow_interval(interval: Interval) -> Result<IntervalMonthDayNano> {
    let nanos = interval.micros.checked_mul(NANOS_PER_MICRO);
    let nanos =
        nanos.ok_or_else(|| Failure::new(SqlState::DatetimeOverflow, "interval out of range"))?;
    Ok(IntervalMonthDayNano::new(
        interval.months,
        interval.days,
        nanos,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arrow_map::{data_type_of, value_at};
    use crate::numeric::Numeric;
    use crate::row::tests::any_value;
    use crate::value::ALL_TYPES;
    use proptest::prelude::*;

    fn columns(types: &[DataType]) -> Vec<(String, DataType)> {
        types
            .iter()
            .enumerate()
            .map(|(at, t)| (format!("c{at}"), *t))
            .collect()
    }

    #[test]
    fn stored_text_that_is_not_utf8_is_refused() {
        let text = DataType::Text(None);
        let mut builder = BatchBuilder::new(&columns(&[text]));
        // Together the two halves of a character are UTF-8.
        for half in "é".as_bytes().chunks(1) {
            builder.push_stored(0, Some(half), &text).unwrap();
            builder.end_row();
        }
        let failure = builder.finish().unwrap_err();
        assert_eq!(failure.code(), SqlState::DataCorrupted);
        assert_eq!(builder.finish().unwrap().num_rows(), 0);
    }

    /// A value as its column would store it.
    fn cell(data_type: DataType) -> BoxedStrategy<Value> {
        let fits = move |value: Value| match (value, data_type) {
            (Value::Vector(mut v), DataType::Vector(Some(n))) => {
                v.resize(usize::from(n), 0.5);
                Value::Vector(v)
            }
            (Value::Numeric(_), DataType::Numeric(Some(_))) => {
                Value::Numeric(Numeric::parse("-12345678.90").unwrap())
            }
            (Value::Interval(v), _) => Value::Interval(Interval {
                micros: v.micros / 1000,
                ..v
            }),
            (value, _) => value,
        };
        any_value(data_type).prop_map(fits).boxed()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn cells_come_back(rows in proptest::collection::vec(ALL_TYPES.map(cell), 0..4)) {
            let mut builder = BatchBuilder::new(&columns(&ALL_TYPES));
            for row in &rows {
                for (at, value) in row.iter().enumerate() {
                    builder.push_value(at, value).unwrap();
                }
                builder.end_row();
            }
            prop_assert_eq!(builder.rows(), rows.len());
            prop_assert_eq!(builder.bytes() > 0, !rows.is_empty());
            let batch = builder.finish().unwrap();
            for row in &rows {
                let stored = crate::row::encode(row, &ALL_TYPES).unwrap();
                let view = crate::row::RowView::new(&stored).unwrap();
                for (at, data_type) in ALL_TYPES.iter().enumerate() {
                    let bytes = view.column_bytes(at).unwrap();
                    builder.push_stored(at, bytes, data_type).unwrap();
                }
                builder.end_row();
            }
            prop_assert_eq!(&builder.finish().unwrap(), &batch);
            prop_assert_eq!(batch.num_rows(), rows.len());
            prop_assert_eq!(builder.finish().unwrap().num_rows(), 0);
            for (at, field) in batch.schema().fields().iter().enumerate() {
                let data_type = data_type_of(field).unwrap();
                prop_assert_eq!(data_type, ALL_TYPES[at]);
                for (row, values) in rows.iter().enumerate() {
                    let back = value_at(batch.column(at), row, &data_type).unwrap();
                    prop_assert_eq!(format!("{back:?}"), format!("{:?}", values[at]));
                }
            }
        }
    }

    #[test]
    fn foreign_values_and_open_rows_are_refused() {
        let mut builder = BatchBuilder::new(&columns(&[DataType::Int8, DataType::Vector(Some(2))]));
        let failure = builder.push_value(0, &Value::Int4(1)).unwrap_err();
        assert_eq!(
            failure.message(),
            "a value of type integer for a column of integers"
        );
        assert!(builder.push_value(1, &Value::Vector(vec![1.0])).is_err());
        builder.push_value(0, &Value::Int8(1)).unwrap();
        builder.end_row();
        assert_eq!(builder.finish().unwrap_err().code().code(), "XX000");
        let long = Value::Interval(Interval {
            months: 0,
            days: 0,
            micros: i64::MAX,
        });
        let mut builder = BatchBuilder::new(&columns(&[DataType::Interval]));
        assert_eq!(
            builder.push_value(0, &long).unwrap_err().code().code(),
            "22008"
        );
    }

    #[test]
    fn rows_without_columns_are_counted() {
        let mut builder = BatchBuilder::new(&[]);
        builder.end_row();
        builder.end_row();
        assert_eq!(builder.finish().unwrap().num_rows(), 2);
    }
}
