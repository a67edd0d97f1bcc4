//! Rows as an Arrow IPC stream, cut into frames.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::{DataType, Result, arrow_map};

use crate::arrow_stream::ArrowStream;

/// The maximum number of bytes of an Arrow stream that are sent in one frame.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// Encodes the batches of one result as an Arrow IPC stream, beginning with the schema.
pub(super) struct RowWriter {
    columns: Arc<[ResultColumn]>,
    stream: ArrowStream,
}

impl RowWriter {
    pub(super) fn new(columns: Arc<[ResultColumn]>) -> Result<RowWriter> {
        let fields = columns
            .iter()
            .map(|c| arrow_map::field(&c.name, &arrow_map::portable_type(c.data_type), true));
        let stream = ArrowStream::new(fields.collect())?;
        Ok(RowWriter { columns, stream })
    }

    /// Appends a batch to the Arrow stream. Columns whose Arrow layout differs from the stream's schema are converted
    /// first. The relational executor can produce such columns.
    pub(super) fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let columns = batch.columns().iter().zip(&*self.columns);
        let arrays = columns.map(|(array, column)| {
            let of = column.data_type;
            let is_ready = matches!(of, DataType::Text(_)) || arrow_map::portable_type(of) == of;
            if is_ready && *array.data_type() == arrow_map::arrow_type(&of) {
                Ok(array.clone())
            } else {
                arrow_map::portable(array, of)
            }
        });
        self.stream.write(arrays, batch.num_rows())
    }

    /// Ends the Arrow stream, also that of a result without rows.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.stream.finish()
    }

    /// Takes the bytes that were written since the last call.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(self.stream.written())
    }
}
