//! Rows in a temporary file, as batches that are read in any order and any number of times.
//!
//! Each batch is a message of Arrow's IPC format. Where it lies in the file is kept in memory.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::MutableBuffer;
use arrow::datatypes::SchemaRef;
use arrow_ipc::reader::FileDecoder;
use arrow_ipc::writer::{DictionaryTracker, IpcDataGenerator, IpcWriteOptions, write_message};
use arrow_ipc::{Block, MetadataVersion};
use datafusion_common::Result;
use datafusion_execution::SendableRecordBatchStream;
use datafusion_physical_plan::stream::RecordBatchStreamAdapter;
use futures::stream;
use nodedb_types::Failure;

use super::error::wrap;
use super::temporary::{TemporaryFile, TemporaryFiles};

pub(super) struct RowFile {
    files: Arc<TemporaryFiles>,
    /// Made with the first batch.
    file: Option<TemporaryFile>,
    schema: SchemaRef,
    batches: Vec<Block>,
    rows: usize,
}

impl RowFile {
    pub(super) fn new(files: Arc<TemporaryFiles>, schema: SchemaRef) -> RowFile {
        RowFile {
            files,
            file: None,
            schema,
            batches: Vec::new(),
            rows: 0,
        }
    }

    pub(super) fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// The total number of rows in the file.
    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    /// Appends a batch with columns of the schema's types.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<()> {
        let options = IpcWriteOptions::default();
        let (dictionaries, encoded) = IpcDataGenerator::default().encode(
            batch,
            &mut DictionaryTracker::new(false),
            &options,
            &mut Default::default(),
        )?;
        if !dictionaries.is_empty() {
            let what = "a column with a dictionary cannot go to a temporary file";
            return Err(wrap(Failure::internal(what)));
        }
        let mut bytes =
            Vec::with_capacity(encoded.arrow_data.len() + 2 * encoded.ipc_message.len());
        let (message, body) = write_message(&mut bytes, encoded, &options)?;
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(self.files.create().map_err(wrap)?),
        };
        let start = file.append(&bytes).map_err(wrap)?;
        let block = Block::new(start as i64, message as i32, body as i64);
        self.batches.push(block);
        self.rows += batch.num_rows();
        Ok(())
    }

    /// Reads batch number `at` from the file. Returns `None` past the last batch.
    pub(super) fn read(&self, at: usize) -> Result<Option<RecordBatch>> {
        let (Some(file), Some(block)) = (&self.file, self.batches.get(at)) else {
            return Ok(None);
        };
        let count = block.metaDataLength() as usize + block.bodyLength() as usize;
        let mut bytes = MutableBuffer::from_len_zeroed(count);
        file.read(block.offset() as u64, &mut bytes).map_err(wrap)?;
        let decoder = FileDecoder::new(self.schema.clone(), MetadataVersion::V5);
        Ok(decoder.read_record_batch(block, &bytes.into())?)
    }

    /// Returns a stream of all batches in the file, in the order in which they were appended.
    pub(super) fn stream(self: &Arc<RowFile>) -> SendableRecordBatchStream {
        let file = self.clone();
        let batches = (0..).map_while(move |at| file.read(at).transpose());
        let batches = stream::iter(batches);
        Box::pin(RecordBatchStreamAdapter::new(self.schema.clone(), batches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::temporary::tests::temporary_files;
    use arrow::array::{ArrayRef, Int32Array, RecordBatchOptions, StringArray};
    use arrow::datatypes::{DataType, Field, Schema};

    #[test]
    fn batches_come_back_as_they_were() {
        let fields = vec![
            Field::new("n", DataType::Int32, true),
            Field::new("t", DataType::Utf8, true),
        ];
        let schema = Arc::new(Schema::new(fields));
        let batch = |from: i32, to: i32| {
            let numbers = (from..to).map(|n| (n % 3 != 0).then_some(n));
            let texts = (from..to).map(|n| (n % 5 != 0).then(|| "x".repeat(n as usize % 40)));
            let columns: Vec<ArrayRef> = vec![
                Arc::new(numbers.collect::<Int32Array>()),
                Arc::new(texts.collect::<StringArray>()),
            ];
            RecordBatch::try_new(schema.clone(), columns).expect("a batch")
        };
        let files = Arc::new(temporary_files(1 << 20));
        let mut file = RowFile::new(files.clone(), schema.clone());
        assert!(file.read(0).expect("no rows").is_none());
        // Part of a larger batch, an empty one, and a whole one.
        let batches = [batch(0, 1000).slice(7, 100), batch(0, 0), batch(5, 900)];
        for batch in &batches {
            file.push(batch).expect("room");
        }
        for at in [2, 0, 1, 2] {
            let read = file.read(at).expect("a batch");
            assert_eq!(read.as_ref(), Some(&batches[at]));
        }
        assert_eq!(file.rows(), 995);
        drop(file);
        assert_eq!(files.used_bytes(), 0);
    }

    #[test]
    fn rows_without_columns_are_counted() {
        let schema = Arc::new(Schema::empty());
        let options = RecordBatchOptions::new().with_row_count(Some(3));
        let rows = RecordBatch::try_new_with_options(schema.clone(), Vec::new(), &options);
        let files = Arc::new(temporary_files(1 << 20));
        let mut file = RowFile::new(files, schema);
        file.push(&rows.expect("rows")).expect("room");
        assert_eq!(file.read(0).unwrap().unwrap().num_rows(), 3);
    }
}
