//! Reads the rows that a query has found and sends them, in the order in which they are given.

use std::sync::Arc;
use std::task::Poll;

use arrow::array::{BinaryArray, RecordBatch};
use arrow::datatypes::Schema;
use nodedb_bridge::expression::Input;
use nodedb_bridge::plan::OutputColumn;
use nodedb_bridge::reply::Frame;
use nodedb_types::arrow_map::field;
use nodedb_types::limits::FRAME_BYTES_MAX;
use nodedb_types::row::RowView;
use nodedb_types::{DataType, Failure, Result, Surrogate};

use super::columns::{Columns, ROWS_MAX, failure};
use super::context::Context;
use super::copies::RowCopy;
use super::output::Batcher;
use super::part::{Form, Part};
use crate::pace::ROW_READ;
use crate::rows::{PREFETCHED_ROWS, Version};
use crate::store::buffer_pool::PendingRead;

/// Fewer neighbouring rows are gathered with others before they are sent, unless they are stored in columns.
const BATCH_ROWS_MIN: usize = 256;

pub(super) struct Sender<'a> {
    cx: &'a Context,
    output: &'a [OutputColumn],
    /// Reads many rows at once, if the output has only columns and a hidden key. Most queries find too few rows to need it.
    columns: Option<Columns>,
    /// Made for the first row, because most cores find none for a lookup.
    batcher: Option<Batcher>,
    /// Units of filling the cells of a row.
    units: u32,
    /// Rows still to be sent at the most.
    left: u64,
    /// The number of rows that were read in order to be sent.
    pub(super) fetched: u64,
}

impl<'a> Sender<'a> {
    pub(super) fn new(
        cx: &'a Context,
        columns: &'a [OutputColumn],
        limit: Option<u64>,
    ) -> Sender<'a> {
        Sender {
            cx,
            output: columns,
            columns: None,
            batcher: None,
            units: 2 + columns.len() as u32 / 2,
            left: limit.unwrap_or(u64::MAX),
            fetched: 0,
        }
    }

    /// True when the limit is reached.
    pub(super) fn is_done(&self) -> bool {
        self.left == 0
    }

    /// The number of rows that are still wanted, or `None` if there is no limit.
    pub(super) fn limit(&self) -> Option<u64> {
        (self.left < u64::MAX).then_some(self.left)
    }

    /// Sends the rows `ids` in any order, until the limit is reached. The ids must ascend, and the rows must be visible.
    pub(super) async fn rows(&mut self, part: &Part, ids: &[u32]) -> Result<()> {
        let mut left = &ids[..ids
            .len()
            .min(usize::try_from(self.left).unwrap_or(usize::MAX))];
        let is_batch = left.len() >= BATCH_ROWS_MIN || part.collection.engine.has_columns();
        let stores_keys = part.collection.engine.has_columns() && !part.collection.has_key();
        let is_key = |column: &OutputColumn| stores_keys && *column == OutputColumn::Key;
        let key_at = self.output.iter().position(is_key);
        if is_batch
            && self.columns.is_none()
            && let Some(inputs) = plain_columns(self.output, key_at)
        {
            self.columns = Some(Columns::to_send(&part.collection, &inputs)?);
        }
        // The order of the rows must not depend on their number, which may include hidden ones (S1).
        if is_batch && self.columns.is_some() {
            self.flush().await?;
        }
        let Some(columns) = self.columns.as_mut().filter(|_| is_batch) else {
            for some in left.chunks(PREFETCHED_ROWS) {
                part.rows.prefetch(some);
                for id in some {
                    self.row(part, *id, None).await?;
                }
            }
            return Ok(());
        };
        let rows_max = (FRAME_BYTES_MAX / 32 / self.output.len()).clamp(1, ROWS_MAX);
        while !left.is_empty() {
            let piece = &left[..left.len().min(rows_max)];
            let mut batch = part.columns(self.cx, piece, columns).await?;
            let rows = batch.num_rows();
            if let Some(at) = key_at {
                let keys = Box::pin(part.hidden_keys(self.cx, &piece[..rows])).await?;
                let keys = keys.iter().map(|key| key.to_be_bytes());
                batch = with_keys(batch, at, BinaryArray::from_iter_values(keys))?;
            }
            left = &left[rows..];
            self.left -= rows as u64;
            self.fetched += rows as u64;
            self.cx.send(Frame::Batch(batch)).await?;
        }
        Ok(())
    }

    /// Sends one row with its score. The query must already have found the row to be visible.
    pub(super) async fn row(&mut self, part: &Part, id: u32, score: Option<f64>) -> Result<()> {
        self.row_or_copy(part, id, None, score).await
    }

    /// Like [`Sender::row`]. If the row's `copy` is given, the row is not read again.
    pub(super) async fn row_or_copy(
        &mut self,
        part: &Part,
        id: u32,
        copy: Option<&RowCopy>,
        score: Option<f64>,
    ) -> Result<()> {
        if self.left == 0 {
            return Ok(());
        }
        let surrogate = Surrogate::new(id).ok_or_else(|| Failure::internal("0 names no row"))?;
        loop {
            let batcher = match &mut self.batcher {
                Some(batcher) => batcher,
                none => none.insert(batcher_of(part, self.output)?),
            };
            let (mut full, mut stub) = (false, None);
            let mut show = |version: Version<'_>| {
                let row = RowView::new(version.row)?;
                let is_large = batcher.is_large(&row);
                if batcher.is_full_for(&version) || is_large && batcher.rows() > 0 {
                    full = true;
                    return Ok(());
                }
                stub = is_large.then(|| version.row.to_vec());
                let truth = |at: usize| part.leaf(at)?.truth(&version, &row);
                batcher.push(part.shard(), &version, &row, score, truth)
            };
            let snapshot = self.cx.snapshot();
            let mut reading = PendingRead::default();
            let found = self.cx.drive(|turn| {
                if let Some(copy) = copy {
                    return Poll::Ready(show(copy.version()).map(|()| true));
                }
                let rows = &part.rows;
                rows.poll_read(surrogate, snapshot, &mut reading, turn, &mut show)
            });
            if !found.await? {
                return Err(Failure::internal(format!("row {id} is no longer visible")));
            }
            if let Some(stub) = stub {
                let batch = Box::pin(batcher.finish_large(self.cx, &*part.rows, &stub)).await?;
                self.cx.send(Frame::Batch(batch)).await?;
            }
            batcher.evaluate_full(self.cx).await?;
            self.cx.spend(ROW_READ + self.units).await?;
            if !full {
                break;
            }
            self.flush().await?;
        }
        self.left -= 1;
        self.fetched += 1;
        self.cx.examine(u64::from(copy.is_none()));
        Ok(())
    }

    /// Sends the buffered rows, if there are any.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if let Some(batcher) = self.batcher.as_mut().filter(|batcher| batcher.rows() > 0) {
            let batch = batcher.finish(self.cx).await?;
            self.cx.send(Frame::Batch(batch)).await?;
        }
        Ok(())
    }
}

fn batcher_of(part: &Part, output: &[OutputColumn]) -> Result<Batcher> {
    Batcher::new(&part.collection, output, |at| {
        Ok(match part.leaf(at)?.form() {
            Form::Index { .. } | Form::Keys(_) | Form::RowIds(_) => None,
            Form::Expression(expression) => Some(expression.clone()),
        })
    })
}

/// The table columns of an output that is not empty, and has nothing else but the key at `key_at`.
fn plain_columns(output: &[OutputColumn], key_at: Option<usize>) -> Option<Vec<Input>> {
    let others = output
        .iter()
        .enumerate()
        .filter(|(at, _)| Some(*at) != key_at);
    let plain = others.map(|(_, column)| match column {
        OutputColumn::Column(at) => Some(Input::column(*at)),
        _ => None,
    });
    plain
        .collect::<Option<Vec<_>>>()
        .filter(|_| !output.is_empty())
}

/// Inserts encoded keys into a batch, as its column `at`.
pub(super) fn with_keys(batch: RecordBatch, at: usize, keys: BinaryArray) -> Result<RecordBatch> {
    let (schema, mut arrays, _) = batch.into_parts();
    let mut fields = schema.fields().to_vec();
    fields.insert(at, Arc::new(field("key", &DataType::Bytea, true)));
    arrays.insert(at, Arc::new(keys));
    RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).map_err(failure)
}

/// Rounds a charge up. All cores share the account, so it must not change for each row.
fn charged(bytes: usize) -> usize {
    bytes.next_multiple_of(2048)
}

/// Bytes of memory charged to a statement's account. They are released when this value is dropped.
pub(super) struct MemoryCharge<'a> {
    cx: &'a Context,
    bytes: usize,
}

impl<'a> MemoryCharge<'a> {
    pub(super) fn new(cx: &'a Context) -> MemoryCharge<'a> {
        MemoryCharge { cx, bytes: 0 }
    }

    /// Sets the charge to `bytes`, by charging or releasing the difference. Fails with 53200 if the statement is out of
    /// memory.
    pub(super) fn set(&mut self, bytes: usize) -> Result<()> {
        let account = &self.cx.statement().account;
        match charged(bytes).checked_sub(charged(self.bytes)) {
            Some(0) => {}
            Some(more) => account.charge(more)?,
            None => account.release(charged(self.bytes) - charged(bytes)),
        }
        self.bytes = bytes;
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(&mut self, bytes: usize) -> Result<()> {
        self.set(self.bytes + bytes)
    }

    pub(super) fn remove(&mut self, bytes: usize) -> Result<()> {
        self.set(self.bytes.saturating_sub(bytes))
    }
}

impl Drop for MemoryCharge<'_> {
    fn drop(&mut self) {
        self.cx.statement().account.release(charged(self.bytes));
    }
}
