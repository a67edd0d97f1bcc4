//! Answers: a stream of rows that ends with a command tag.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::buffer::Buffer;
use arrow::datatypes::SchemaRef;
use arrow_ipc::reader::StreamDecoder;
use nodedb_types::notice::Notice;
use nodedb_types::wire::{Done, Kind, Reader};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, arrow_map};

use crate::connection::{Answer, Canceller, Piece};

/// The rows of a response, streamed as they arrive. Dropping the stream before its end cancels the request.
pub struct Rows {
    pub(crate) answer: Answer,
    /// The most recently received piece of `COPY` data.
    pub(crate) data: Option<Vec<u8>>,
    decoder: StreamDecoder,
    ready: VecDeque<RecordBatch>,
    done: Option<Done>,
    notices: Vec<Notice>,
    names: Option<Arc<[(String, DataType)]>>,
    batch: Option<(RecordBatch, usize)>,
}

impl Rows {
    pub(crate) fn new(answer: Answer) -> Rows {
        Rows {
            answer,
            data: None,
            decoder: StreamDecoder::new(),
            ready: VecDeque::new(),
            done: None,
            notices: Vec::new(),
            names: None,
            batch: None,
        }
    }

    /// Returns the next rows as an Arrow batch, or `None` at the end. SQL types that Arrow lacks are named in the fields'
    /// metadata; see `nodedb_types::arrow_map`.
    pub async fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Ok(Some(batch));
            }
            if self.done.is_some() {
                return Ok(None);
            }
            self.receive().await?;
        }
    }

    /// The next row; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        loop {
            if let Some((batch, at)) = &mut self.batch
                && *at < batch.num_rows()
            {
                let names = match &self.names {
                    Some(names) => names.clone(),
                    None => self.names.insert(columns(&batch.schema())?).clone(),
                };
                let row = row_of(batch, *at, names)?;
                *at += 1;
                return Ok(Some(row));
            }
            match self.next_batch().await? {
                Some(batch) => self.batch = Some((batch, 0)),
                None => return Ok(None),
            }
        }
    }

    /// Reads all remaining rows of the response into a vector.
    pub async fn collect(mut self) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.push(row);
        }
        Ok(rows)
    }

    /// Discards the remaining rows, and returns the server's final message with the command tag and the row count.
    pub async fn finish(mut self) -> Result<Done> {
        while self.next_batch().await?.is_some() {}
        self.done
            .take()
            .ok_or_else(|| Failure::internal("an answer without an end"))
    }

    /// Waits until the response has begun, and returns the names and types of its columns.
    pub async fn columns(&mut self) -> Result<Arc<[(String, DataType)]>> {
        loop {
            if let Some(names) = &self.names {
                return Ok(names.clone());
            }
            if let Some(schema) = self.decoder.schema() {
                return Ok(self.names.insert(columns(&schema)?).clone());
            }
            if self.done.is_some() {
                return Ok(Arc::new([]));
            }
            self.receive().await?;
        }
    }

    /// Returns the server's final message, with the command tag and the row count. `None` until all rows have been read.
    pub fn done(&self) -> Option<&Done> {
        self.done.as_ref()
    }

    /// Returns the notices that the server has sent for this request so far. The list is complete once the response has
    /// ended or failed.
    pub fn notices(&self) -> &[Notice] {
        &self.notices
    }

    /// Returns a handle that cancels the request. Use it instead of dropping the rows if you need to know whether a write
    /// took effect.
    pub fn canceller(&self) -> Canceller {
        self.answer.canceller()
    }

    pub(crate) async fn receive(&mut self) -> Result<()> {
        let Piece { kind, payload } = self.answer.next().await?;
        match kind {
            Kind::Rows => {
                let mut buffer = Buffer::from(payload);
                while !buffer.is_empty() {
                    let batch = self.decoder.decode(&mut buffer).map_err(|e| {
                        Failure::new(
                            SqlState::ProtocolViolation,
                            format!("could not decode rows: {e}"),
                        )
                    })?;
                    self.ready.extend(batch);
                }
            }
            Kind::Data => self.data = Some(payload),
            Kind::Done => self.done = Some(Done::decode(&payload)?),
            Kind::Notice => self.notices.push(Reader::new(&payload).notice()?),
            Kind::Failed => return Err(Reader::new(&payload).failure()?),
            Kind::Hello | Kind::Login | Kind::Request | Kind::Cancel => {
                return Err(Failure::new(
                    SqlState::ProtocolViolation,
                    "an answer of unknown kind",
                ));
            }
        }
        Ok(())
    }
}

fn columns(schema: &SchemaRef) -> Result<Arc<[(String, DataType)]>> {
    let column = |field: &Arc<arrow::datatypes::Field>| {
        Ok((field.name().clone(), arrow_map::data_type_of(field)?))
    };
    schema.fields().iter().map(column).collect()
}

fn row_of(batch: &RecordBatch, at: usize, columns: Arc<[(String, DataType)]>) -> Result<Row> {
    let cell = |(array, (_, data_type)): (&Arc<dyn arrow::array::Array>, &(String, DataType))| {
        arrow_map::value_at(array, at, data_type)
    };
    let values = batch
        .columns()
        .iter()
        .zip(columns.iter())
        .map(cell)
        .collect::<Result<_>>()?;
    Ok(Row { columns, values })
}

/// One result row, with its values and their columns.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    columns: Arc<[(String, DataType)]>,
    values: Vec<Value>,
}

impl Row {
    pub(crate) fn new(columns: Arc<[(String, DataType)]>, values: Vec<Value>) -> Row {
        Row { columns, values }
    }

    pub fn columns(&self) -> &[(String, DataType)] {
        &self.columns
    }

    pub fn values(&self) -> &[Value] {
        &self.values
    }

    /// The value of the first column of that name.
    pub fn get(&self, name: &str) -> Option<&Value> {
        let at = self.columns.iter().position(|(column, _)| column == name)?;
        self.values.get(at)
    }
}
