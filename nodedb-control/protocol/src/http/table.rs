//! The rows of one statement as CSV or as an Arrow IPC stream.
//!
//! CSV is that of `COPY`, with a header. Arrow has standard types only, so that any library reads it: arrays are lists, and
//! what Arrow lacks is text. Each field's metadata has the SQL type.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType as Arrow, Decimal128Type, Field};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::arrow_map::{self, BatchBuilder};
use nodedb_types::delimited::Dialect;
use nodedb_types::numeric::DECIMAL_NAN;
use nodedb_types::text::{self, Style};
use nodedb_types::{DataType, Failure, Result, Value};

use crate::arrow_stream::{ArrowStream, encoding_failure};
use crate::pgwire::value::shown;

const TEXT: DataType = DataType::Text(None);
/// The number of rows that are encoded in one step, so that the worker's other sessions can run in between.
pub(super) const ROWS_AT_A_TIME: usize = 2048;

pub(super) struct TableWriter {
    columns: Arc<[ResultColumn]>,
    format: Format,
}

enum Format {
    Csv(Dialect, Style, Vec<u8>),
    Arrow(Box<ArrowStream>),
}

impl TableWriter {
    pub(super) fn csv(columns: Arc<[ResultColumn]>, style: &Style) -> TableWriter {
        let (dialect, mut out) = (Dialect::csv(b','), Vec::new());
        if !columns.is_empty() {
            dialect.write(
                columns.iter().map(|column| Some(&*column.name)),
                &[],
                &mut out,
            );
        }
        let format = Format::Csv(dialect, style.clone(), out);
        TableWriter { columns, format }
    }

    pub(super) fn arrow(columns: Arc<[ResultColumn]>) -> Result<TableWriter> {
        let fields = columns
            .iter()
            .map(|column| standard_field(&column.name, column.data_type));
        let format = Format::Arrow(Box::new(ArrowStream::new(fields.collect())?));
        Ok(TableWriter { columns, format })
    }

    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = || batch.columns().iter().zip(&*self.columns);
        match &mut self.format {
            Format::Csv(dialect, style, out) => {
                for row in 0..batch.num_rows() {
                    let cells =
                        columns().map(|(array, of)| shown(array, row, &of.data_type, style));
                    let cells = cells.collect::<Result<Vec<_>>>()?;
                    dialect.write(cells.iter().map(Option::as_deref), &[], out);
                }
                Ok(())
            }
            Format::Arrow(stream) => {
                let arrays = columns().map(|(array, of)| standard_array(array, of.data_type));
                stream.write(arrays, batch.num_rows())
            }
        }
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        match &mut self.format {
            Format::Csv(..) => Ok(()),
            Format::Arrow(stream) => stream.finish(),
        }
    }

    /// Returns the buffer of encoded output that the caller has not taken yet.
    pub(super) fn written(&mut self) -> &mut Vec<u8> {
        match &mut self.format {
            Format::Csv(.., out) => out,
            Format::Arrow(stream) => stream.written(),
        }
    }
}

/// The type as which a value that is no array is sent.
fn sent_as(data_type: DataType) -> DataType {
    match data_type {
        DataType::Numeric(None) | DataType::WideNumeric(..) => TEXT,
        DataType::Logical(_) | DataType::Record(_) => TEXT,
        other => other,
    }
}

/// Builds the Arrow field for a result column, using only types that every Arrow library can read.
pub fn standard_field(name: &str, data_type: DataType) -> Field {
    let arrow = match data_type {
        DataType::Array(element) => Arrow::List(Arc::new(standard_field("item", element.into()))),
        other => arrow_map::arrow_type(&sent_as(other)),
    };
    let extension = match data_type {
        DataType::Uuid => Some("arrow.uuid"),
        DataType::Geometry(_) | DataType::Geography(_) => Some("geoarrow.wkb"),
        _ => None,
    };
    let extension = extension.map(|name| ("ARROW:extension:name".to_owned(), name.to_owned()));
    let own = ("nodedb.sql_type".to_owned(), data_type.name().to_string());
    let metadata = arrow::datatypes::Metadata::from_iter(extension.into_iter().chain([own]));
    Field::new(name, arrow, true).with_metadata(metadata)
}

/// Converts a result column to an Arrow type that every Arrow library can read, for sending to a client. Fails with
/// 0A000 for a numeric NaN and for a multidimensional array.
pub fn standard_array(array: &ArrayRef, data_type: DataType) -> Result<ArrayRef> {
    let values = (0..array.len()).map(|row| arrow_map::value_at(array, row, &data_type));
    let DataType::Array(element) = data_type else {
        let is_ready = sent_as(data_type) == data_type
            && *array.data_type() == arrow_map::arrow_type(&data_type);
        return checked(if is_ready {
            array.clone()
        } else {
            built(values, data_type)?
        });
    };
    let (mut items, mut lengths, mut valid) = (Vec::new(), Vec::new(), Vec::new());
    for value in values {
        let before = items.len();
        match value? {
            Value::Array(array) if array.dimensions().len() > 1 => {
                return Err(
                    Failure::unsupported("an array of several dimensions in Arrow")
                        .with_hint("Cast it to text, or use to_jsonb."),
                );
            }
            Value::Array(array) => {
                items.extend(array.items()?);
                valid.push(true);
            }
            _ => valid.push(false),
        }
        lengths.push(items.len() - before);
    }
    let items = checked(built(items.into_iter().map(Ok), element.into())?)?;
    let (item, ends) = (
        Arc::new(standard_field("item", element.into())),
        OffsetBuffer::from_lengths(lengths),
    );
    let list = ListArray::try_new(item, ends, items, Some(NullBuffer::from(valid)));
    Ok(Arc::new(list.map_err(encoding_failure)?))
}

fn built(values: impl Iterator<Item = Result<Value>>, data_type: DataType) -> Result<ArrayRef> {
    let to = sent_as(data_type);
    let mut builder = BatchBuilder::new(&[(String::new(), to)]);
    for value in values {
        let mut value = value?;
        if to != data_type && !value.is_null() {
            let mut written = String::new();
            text::format(&arrow_map::portable_value(value, data_type)?, &mut written);
            value = Value::Text(written);
        }
        builder.push_value(0, &value)?;
        builder.end_row();
    }
    Ok(builder.finish()?.column(0).clone())
}

/// Arrow's decimals have no NaN.
fn checked(array: ArrayRef) -> Result<ArrayRef> {
    let decimals = array.as_primitive_opt::<Decimal128Type>();
    if decimals.is_some_and(|all| all.iter().any(|value| value == Some(DECIMAL_NAN))) {
        Err(Failure::unsupported("a numeric NaN in Arrow").with_hint("Cast the column to float8."))
    } else {
        Ok(array)
    }
}
