//! Rows as an Arrow IPC stream, cut into frames.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow_ipc::writer::StreamWriter;
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::DataType;
use nodedb_types::{Failure, Result, arrow_map};

/// The maximum number of bytes of an Arrow stream that are sent in one frame.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// Encodes the batches of one result as an Arrow IPC stream, beginning with the schema.
pub(super) struct RowWriter {
    columns: Arc<[ResultColumn]>,
    schema: SchemaRef,
    stream: StreamWriter<Vec<u8>>,
}

fn internal(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("rows could not be encoded: {error}"))
}

impl RowWriter {
    pub(super) fn new(columns: Arc<[ResultColumn]>) -> Result<RowWriter> {
        let fields: Vec<Field> = columns
            .iter()
            .map(|c| arrow_map::field(&c.name, &arrow_map::portable_type(c.data_type), true))
            .collect();
        let schema = Arc::new(Schema::new(fields));
        let stream = StreamWriter::try_new(Vec::new(), &schema).map_err(internal)?;
        Ok(RowWriter {
            columns,
            schema,
            stream,
        })
    }

    /// Appends a batch to the Arrow stream. Columns whose Arrow layout differs from the stream's schema are converted
    /// first. The relational executor can produce such columns.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let arrays: Vec<ArrayRef> = batch
            .columns()
            .iter()
            .zip(self.columns.iter().zip(self.schema.fields()))
            .map(|(array, (column, field))| {
                let of = column.data_type;
                let is_ready =
                    matches!(of, DataType::Text(_)) || arrow_map::portable_type(of) == of;
                match array.data_type() == field.data_type() && is_ready {
                    true => Ok(array.clone()),
                    false => arrow_map::portable(array, column.data_type),
                }
            })
            .collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options);
        self.stream
            .write(&batch.map_err(internal)?)
            .map_err(internal)
    }

    /// Ends the Arrow stream. For a result without rows, this is what lets the client see the columns: Arrow's decoder does
    /// not process the schema until more bytes follow it.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.stream.finish().map_err(internal)
    }

    /// Takes the bytes that were written since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(self.stream.get_mut())
    }
}
