//! An input of a join, read in blocks.

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::SchemaRef;
use datafusion_common::Result;
use datafusion_execution::SendableRecordBatchStream;
use datafusion_execution::memory_pool::MemoryReservation;
use futures::StreamExt;

use super::emitter::Emitter;
use super::program::{Columns, Sizes, steps};
use super::size;
use crate::run::error::wrap;
use crate::run::heap::{self, Retained};

/// Some rows of a join input, with only the columns that the join needs.
pub(super) struct Rows {
    pub columns: Vec<ArrayRef>,
    pub count: usize,
}

impl Rows {
    pub(super) fn batch(self, schema: &SchemaRef) -> Result<RecordBatch> {
        let options = RecordBatchOptions::new().with_row_count(Some(self.count));
        let schema = schema.clone();
        Ok(RecordBatch::try_new_with_options(
            schema,
            self.columns,
            &options,
        )?)
    }
}

pub(super) struct Input<'a> {
    stream: SendableRecordBatchStream,
    /// `None` where the stream has the kept columns already.
    columns: Option<&'a Columns>,
    sizes: Sizes,
    emitter: &'a Emitter,
    /// What is left of the last batch, and how many rows of it are taken at a time.
    batch: Option<(RecordBatch, usize)>,
    /// Read already, and the next to be given.
    waiting: Option<Rows>,
    /// The memory of the rows that [`Input::has_rows`] has read ahead.
    read_ahead: Option<Retained>,
}

impl<'a> Input<'a> {
    pub(super) fn new(
        stream: SendableRecordBatchStream,
        columns: Option<&'a Columns>,
        sizes: Sizes,
        emitter: &'a Emitter,
    ) -> Input<'a> {
        Input {
            stream,
            columns,
            sizes,
            emitter,
            batch: None,
            waiting: None,
            read_ahead: None,
        }
    }

    /// Whether the input has any rows. It reads ahead to the first row without consuming it.
    pub(super) async fn has_rows(&mut self) -> Result<bool> {
        if self.waiting.is_none() {
            self.waiting = self.next().await?;
            let first = self.waiting.iter().map(|rows| &rows.columns[..]);
            let all = first.chain(self.batch.iter().map(|(rest, _)| rest.columns()));
            self.read_ahead = Some(heap::retain(all.map(size::used).sum()).map_err(wrap)?);
        }
        Ok(self.waiting.is_some())
    }

    /// Returns the next non-empty group of rows, or `None` at the end of the input.
    pub(super) async fn next(&mut self) -> Result<Option<Rows>> {
        if let Some(rows) = self.waiting.take() {
            self.read_ahead.take();
            return Ok(Some(rows));
        }
        loop {
            let Some((batch, step)) = self.batch.take() else {
                let Some(batch) = self.stream.next().await.transpose()? else {
                    return Ok(None);
                };
                let step = self.step(&batch);
                self.batch = Some((batch, step));
                continue;
            };
            let count = batch.num_rows().min(step);
            if count == 0 {
                continue;
            }
            let rest = batch.num_rows() - count;
            if rest > 0 {
                self.batch = Some((batch.slice(count, rest), step));
            }
            let batch = batch.slice(0, count);
            let (columns, cost) = match self.columns {
                Some(columns) => (columns.compute(&batch).map_err(wrap)?, columns.cost),
                None => (batch.columns().to_vec(), 1),
            };
            self.emitter.worked(count * cost).await;
            return Ok(Some(Rows { columns, count }));
        }
    }

    /// Returns the next rows with which to probe the join's hash table. When reading a spill file, it concatenates the
    /// small batches.
    pub(super) async fn next_block(&mut self, memory: &MemoryReservation) -> Result<Option<Rows>> {
        match self.columns {
            Some(_) => self.next().await,
            None => self.next_compact(memory).await,
        }
    }

    fn step(&self, batch: &RecordBatch) -> usize {
        let bytes = size::used(batch.columns()) / batch.num_rows().max(1);
        let rows = self.sizes.bytes / bytes.max(1);
        let cost = self.columns.map_or(1, |columns| columns.cost);
        rows.clamp(1, steps(cost, self.sizes))
    }

    /// Returns the next rows, compacted so that they do not keep larger buffers alive. Small batches are concatenated,
    /// which keeps the number of stored blocks low.
    pub(super) async fn next_compact(
        &mut self,
        memory: &MemoryReservation,
    ) -> Result<Option<Rows>> {
        let mut pieces: Vec<Rows> = Vec::new();
        let (mut count, mut bytes) = (0, 0);
        while count <= self.sizes.rows / 2 && bytes <= self.sizes.bytes / 2 {
            let Some(rows) = self.next().await? else {
                break;
            };
            if count + rows.count > self.sizes.rows {
                self.waiting = Some(rows);
                break;
            }
            let columns = size::compact(rows.columns)?;
            let used = size::used(&columns);
            memory.try_grow(used)?;
            count += rows.count;
            bytes += used;
            pieces.push(Rows {
                columns,
                count: rows.count,
            });
        }
        let rows = joined(pieces, count)?;
        memory.shrink(bytes);
        self.emitter.worked(count + bytes / 64).await;
        Ok(rows)
    }
}

/// All rows of the pieces as one.
fn joined(mut pieces: Vec<Rows>, count: usize) -> Result<Option<Rows>> {
    if pieces.len() < 2 {
        return Ok(pieces.pop());
    }
    let column = |at: usize| {
        let arrays: Vec<ArrayRef> = pieces.iter().map(|p| p.columns[at].clone()).collect();
        size::concat(&arrays)
    };
    let columns = (0..pieces[0].columns.len()).map(column);
    Ok(Some(Rows {
        columns: columns.collect::<Result<_>>()?,
        count,
    }))
}
