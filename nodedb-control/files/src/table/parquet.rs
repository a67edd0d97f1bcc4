//! Reads and writes Parquet files. [`values`] maps their columns to SQL types.
//!
//! Types that Parquet lacks are written as text: numerics without a scale, intervals, uuids, arrays and spatial types.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringBuilder};
use arrow::compute::cast;
use arrow::datatypes::Decimal128Type;
use arrow::datatypes::{DataType as Arrow, Field, Schema};
use nodedb_expr::catalog::{FileWriter, Pieces, ResultColumn};
use nodedb_types::arrow_map::{self, BatchBuilder, arrow_type, value_at};
use nodedb_types::numeric::DECIMAL_NAN;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use parquet::arrow::{ArrowWriter, ProjectionMask};
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;
use parquet::file::reader::ChunkReader;

use super::{Columns, Scan, places, statistics};
use crate::bucket::OpenBucket;
use crate::location::Location;
use crate::output::Destination;
use crate::parquet::pages::CheckedBatches;
use crate::parquet::values::{self, Nanoseconds};
use crate::text::sample::place_of;

/// Rows of a piece.
const PIECE_ROWS: usize = 8192;

/// Bytes that a piece should not exceed, unless it is a single row.
const PIECE_BYTES: usize = 4 << 20;

/// A row group that is written ends with so many rows or bytes. Readers skip whole groups, and the writer holds one in memory.
const GROUP_ROWS_MAX: usize = 128 << 10;
const GROUP_BYTES_MAX: usize = 64 << 20;

/// Runs a step of the decoder, which panics on some damaged files.
fn decoded<T, E: std::fmt::Display>(step: impl FnOnce() -> Result<T, E>) -> Result<T> {
    match catch_unwind(AssertUnwindSafe(step)) {
        Ok(outcome) => outcome.map_err(|error| unread(&error)),
        Err(panic) if panic.is::<String>() || panic.is::<&str>() => {
            Err(unread(&"the file is damaged"))
        }
        // The statement was cancelled while the decoder waited for a bucket.
        Err(interrupt) => resume_unwind(interrupt),
    }
}

/// Rows to decode at a time, judged by the row group with the largest rows.
fn batch_rows(footer: &ArrowReaderMetadata, mask: &ProjectionMask) -> usize {
    let row_bytes = footer.metadata().row_groups().iter().map(|group| {
        let chunks = group.columns().iter().enumerate();
        let bytes = chunks
            .filter(|(leaf, _)| mask.leaf_included(*leaf))
            .map(|(_, chunk)| {
                // A few bytes can encode many values. The decoded size of strings is optional.
                let values = chunk.num_values().saturating_mul(8);
                let strings = chunk.unencoded_byte_array_data_bytes().unwrap_or(0);
                chunk.uncompressed_size().max(values).max(strings)
            });
        bytes.fold(0, i64::saturating_add) / group.num_rows().max(1)
    });
    let row_bytes = usize::try_from(row_bytes.max().unwrap_or(0)).unwrap_or(0);
    (PIECE_BYTES / row_bytes.max(1)).clamp(1, PIECE_ROWS)
}

/// Cuts a batch into pieces of about [`PIECE_BYTES`]. Its strings are views, and many may show one long value of a
/// dictionary.
fn cut(batch: &RecordBatch) -> Vec<RecordBatch> {
    let views = batch.columns().iter().filter_map(|array| {
        let strings = array.as_string_view_opt().map(|strings| strings.views());
        strings.or(array.as_binary_view_opt().map(|bytes| bytes.views()))
    });
    let views: Vec<_> = views.collect();
    let (mut pieces, mut first, mut bytes) = (Vec::new(), 0, 0);
    for row in 0..batch.num_rows() {
        // The low 32 bits of a view are its length.
        bytes += views
            .iter()
            .map(|views| views[row] as u32 as usize)
            .sum::<usize>();
        if bytes >= PIECE_BYTES || row + 1 == batch.num_rows() {
            pieces.push(batch.slice(first, row + 1 - first));
            (first, bytes) = (row + 1, 0);
        }
    }
    pieces
}

fn unread(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(SqlState::DataCorrupted, format!("cannot be read: {error}"))
}

/// The column names, column types and row count of the Parquet files that were inspected so far.
#[derive(Default)]
pub(super) struct Survey {
    names: Vec<String>,
    /// `None`: only NULLs so far.
    types: Vec<Option<DataType>>,
    pub rows: u64,
}

impl Survey {
    pub(super) fn add(&mut self, file: impl ChunkReader + 'static) -> Result<()> {
        let footer = decoded(|| values::footer(&file))?;
        let rows = footer.metadata().file_metadata().num_rows();
        self.rows = self.rows.saturating_add(rows.try_into().unwrap_or(0));
        let (names, types): (Vec<_>, Vec<_>) = values::columns(&footer).into_iter().unzip();
        for (at, own) in types.into_iter().enumerate() {
            match place_of(&names, at, &self.names) {
                Some(place) => {
                    let known = self.types[place];
                    // Without a common type, only a statement that reads the column fails.
                    let common = known.zip(own).and_then(|(a, b)| common_type(a, b));
                    self.types[place] = common.or(known).or(own);
                }
                None => {
                    self.names.push(names[at].clone());
                    self.types.push(own);
                }
            }
        }
        Ok(())
    }

    pub(super) fn columns(self) -> Columns {
        let types = self.types.into_iter();
        let types = types.map(|known| known.unwrap_or(DataType::Text(None)));
        self.names.into_iter().zip(types).collect()
    }
}

/// The type that holds the values of two others.
fn common_type(a: DataType, b: DataType) -> Option<DataType> {
    use DataType::*;
    let wider = |a, b| match (a, b) {
        _ if a == b => Some(a),
        (Int2, Int4) | (Int2 | Int4, Int8) | (Date, Timestamp) => Some(b),
        (Int2 | Int4 | Int8 | Float4, Float4 | Float8) => Some(Float8),
        (Int2 | Int4 | Int8 | Numeric(_), Numeric(_)) => Some(Numeric(None)),
        (Vector(_), Vector(_)) => Some(Vector(None)),
        (Array(a), Array(b)) => Element::of(common_type(a.into(), b.into())?).map(Array),
        _ => None,
    };
    wider(a, b).or_else(|| wider(b, a))
}

/// Reads the wanted columns of a Parquet file, in the row groups that the scan's condition does not exclude. `announce` first
/// gets the ranges of the file that will be read, for each of these groups.
pub(super) fn read(
    file: impl ChunkReader + 'static,
    scan: &Scan,
    nanos: Nanoseconds,
    announce: impl FnOnce(Vec<Vec<Range<u64>>>),
) -> Result<Pieces> {
    let (columns, wanted) = (&scan.columns, &scan.wanted);
    let footer = decoded(|| values::footer(&file))?;
    let (names, own): (Vec<_>, Vec<_>) = values::columns(&footer).into_iter().unzip();
    let places = places(columns, wanted, &names)?;
    for (at, place) in wanted.iter().zip(&places) {
        let (name, to) = &columns[*at];
        if let Some(own) = own[*place].filter(|own| common_type(*own, *to) != Some(*to)) {
            let (own, to) = (own.name(), to.name());
            let message = format!(
                "column \"{name}\" is of type {own} here, but of type {to} in an earlier file"
            );
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
    }
    // A batch has its columns in the order of the file.
    let rank = |place: &usize| places.iter().filter(|other| *other < place).count();
    let ranks: Vec<usize> = places.iter().map(rank).collect();
    let mask = ProjectionMask::roots(footer.parquet_schema(), places);
    let rows = batch_rows(&footer, &mask);
    let groups = decoded(|| {
        let groups = statistics::row_groups(&footer, columns, &scan.pruning);
        let chunks = groups.iter().map(|number| {
            let chunks = footer
                .metadata()
                .row_group(*number)
                .columns()
                .iter()
                .enumerate();
            let ranges = chunks
                .filter(|(leaf, _)| mask.leaf_included(*leaf))
                .map(|(_, chunk)| chunk.byte_range());
            ranges.map(|(start, bytes)| start..start + bytes).collect()
        });
        announce(chunks.collect());
        Ok::<_, Failure>(groups)
    })?;
    let mut reader = decoded(|| CheckedBatches::new(file, &footer, mask, groups, rows))?;
    let batches = std::iter::from_fn(move || decoded(|| reader.next().transpose()).transpose());
    let pieces = batches.flat_map(|batch| match batch {
        Ok(batch) => cut(&batch).into_iter().map(Ok).collect(),
        Err(failure) => vec![Err(failure)],
    });
    let types: Vec<_> = wanted.iter().map(|at| columns[*at].clone()).collect();
    let fields = types
        .iter()
        .map(|(name, t)| arrow_map::field(name, t, true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    Ok(Box::new(pieces.map(move |batch| {
        let batch = batch?;
        let arrays = ranks.iter().map(|at| batch.column(*at)).zip(&types);
        let arrays = arrays.map(|(array, (name, data_type))| {
            budget::scope(|| converted(array, data_type, nanos)).map_err(|failure| {
                let message = format!("column \"{name}\": {}", failure.message());
                Failure::new(failure.code(), message)
            })
        });
        let arrays = arrays.collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        RecordBatch::try_new_with_options(schema.clone(), arrays, &options)
            .map_err(|error| unread(&error))
    })))
}

/// A writer for a Parquet file. The file appears only when it is complete.
pub(super) struct Writer {
    writer: Option<ArrowWriter<Destination>>,
    types: Vec<DataType>,
    schema: Arc<Schema>,
    location: Location,
}

/// Whether values are written as they travel, and not as text.
fn is_native(data_type: &DataType) -> bool {
    use DataType::*;
    match data_type {
        Numeric(None) | WideNumeric(..) | Interval | Uuid | Array(_) | Geometry(_)
        | Geography(_) | Vector(None) | Logical(_) | Record(_) => false,
        Rounded(of, _) => is_native(&of.data_type()),
        Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Numeric(Some(_)) | Text(_) | Char(_)
        | Jsonb | Bytea | Date | Timestamp | TimestampTz | Vector(Some(_)) => true,
    }
}

impl Writer {
    pub(super) fn create(
        location: Location,
        buckets: OpenBucket,
        columns: &[ResultColumn],
    ) -> Result<Writer> {
        let fields = columns.iter().map(|column| {
            let data_type = if is_native(&column.data_type) {
                arrow_type(&column.data_type)
            } else {
                Arrow::Utf8
            };
            Field::new(&column.name, data_type, true)
        });
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let file = Destination::create(&location, buckets)?;
        let compression = Compression::ZSTD(ZstdLevel::default());
        let properties = WriterProperties::builder()
            .set_compression(compression)
            .set_max_row_group_row_count(Some(GROUP_ROWS_MAX))
            .set_max_row_group_bytes(Some(GROUP_BYTES_MAX))
            .build();
        let mut writer = Writer {
            writer: None,
            types: columns.iter().map(|column| column.data_type).collect(),
            schema: schema.clone(),
            location,
        };
        let made = ArrowWriter::try_new(file, schema, Some(properties));
        writer.writer = Some(made.map_err(|error| Failure::unsupported(error.to_string()))?);
        Ok(writer)
    }

    fn failed(&self, error: &dyn std::fmt::Display) -> Failure {
        let path = &self.location;
        Failure::new(
            SqlState::IoError,
            format!("cannot write \"{path}\": {error}"),
        )
    }
}

impl FileWriter for Writer {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let arrays = batch.columns().iter().zip(&self.types);
        let arrays = arrays.map(|(array, data_type)| {
            if !is_native(data_type) {
                texts(array, data_type)
            } else if array
                .as_primitive_opt::<Decimal128Type>()
                .is_some_and(|all| all.iter().any(|n| n == Some(DECIMAL_NAN)))
            {
                Err(
                    Failure::unsupported("NaN in a decimal column of a Parquet file").with_hint(
                        "Cast the column to numeric without a precision, which is written as text.",
                    ),
                )
            } else {
                Ok(array.clone())
            }
        });
        let arrays = arrays.collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options);
        let batch = batch.map_err(|error| Failure::internal(format!("rows of a file: {error}")))?;
        let written = self.writer.as_mut().map(|writer| writer.write(&batch));
        written.transpose().map_err(|error| self.failed(&error))?;
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        let writer = self.writer.take();
        let writer = writer.ok_or_else(|| Failure::internal("a file is finished twice"))?;
        let file = writer.into_inner().map_err(|error| self.failed(&error))?;
        file.publish()
    }
}

fn texts(array: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    let mut texts = StringBuilder::new();
    for row in 0..array.len() {
        match value_at(array, row, data_type)? {
            Value::Null => texts.append_null(),
            value => {
                let mut shown = String::new();
                text::format(&value, &mut shown);
                texts.append_value(shown);
            }
        }
    }
    Ok(Arc::new(texts.finish()))
}

/// An array as values of `data_type` travel.
fn converted(array: &ArrayRef, data_type: &DataType, nanos: Nanoseconds) -> Result<ArrayRef> {
    // Arrow converts these without a loss, and much faster than value by value.
    let array = &match (array.data_type(), data_type) {
        (own, DataType::Text(_)) if is_string(own) => {
            cast(array, &Arrow::Utf8).map_err(|error| unread(&error))?
        }
        (Arrow::BinaryView, DataType::Bytea) => {
            cast(array, &Arrow::Binary).map_err(|error| unread(&error))?
        }
        (own, DataType::Int2 | DataType::Int4 | DataType::Int8) if own.is_integer() => {
            cast(array, &arrow_type(data_type)).map_err(|error| unread(&error))?
        }
        _ => array.clone(),
    };
    let is_ready = *array.data_type() == arrow_type(data_type)
        && match data_type {
            DataType::Text(_) => !array.as_string::<i32>().value_data().contains(&0),
            DataType::Vector(_) => false,
            _ => true,
        };
    if is_ready {
        return Ok(array.clone());
    }
    let mut builder = BatchBuilder::new(&[(String::new(), *data_type)]);
    for row in 0..array.len() {
        let value = values::read(array, row, data_type, nanos)?;
        builder.push_value(0, &value)?;
        builder.end_row();
    }
    Ok(builder.finish()?.column(0).clone())
}

fn is_string(arrow: &Arrow) -> bool {
    match arrow {
        Arrow::Dictionary(_, values) => is_string(values),
        other => matches!(other, Arrow::Utf8 | Arrow::LargeUtf8 | Arrow::Utf8View),
    }
}
