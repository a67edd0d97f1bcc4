//! Builds Arrow batches from the rows of reads by key and of `RETURNING`.

use std::sync::Arc;

use arrow::array::{Array, BooleanArray, RecordBatch};
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::plan::OutputColumn;
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::FRAME_BYTES_MAX;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::{Collection, CommitTs, DataType, Failure, Result, ShardId, Surrogate, Value};

use super::reply::Reply;
use super::state::State;
use crate::large::Purpose;
use crate::offload::Task;

/// One result row, with its key, row id and version, before it is added to a reply batch. Used for lookups by key and
/// for `RETURNING`.
pub struct OutputRow<'a> {
    pub shard: ShardId,
    pub surrogate: Surrogate,
    pub version: CommitTs,
    pub key: &'a [u8],
    pub row: &'a [u8],
}

/// A row whose batch still lacks its out-of-line values.
struct Stub {
    shard: ShardId,
    row: Vec<u8>,
}

/// Collects result rows into Arrow batches that each fit into one reply message. A row gets a batch of its own if one
/// of its output columns holds a large value that is stored separately from the row.
pub struct Output {
    collection: Arc<Collection>,
    columns: Arc<[OutputColumn]>,
    builder: BatchBuilder,
    /// Batches that come before the rows of the builder.
    ended: Vec<(RecordBatch, Option<Stub>)>,
}

impl Output {
    /// Creates a builder that turns rows of `collection` into Arrow batches with these `columns`. Fails if one of the
    /// columns cannot be taken from a row, but is computed by a set query.
    pub fn new(collection: Arc<Collection>, columns: Arc<[OutputColumn]>) -> Result<Output> {
        let fields = columns
            .iter()
            .map(|column| field(&collection, column))
            .collect::<Result<Vec<_>>>()?;
        Ok(Output {
            builder: BatchBuilder::named(&fields),
            collection,
            columns,
            ended: Vec::new(),
        })
    }

    pub fn push(&mut self, row: &OutputRow<'_>) -> Result<()> {
        let view = RowView::new(row.row)?;
        let is_large = view.has_out_of_line(self.columns.iter().filter_map(position));
        if is_large && self.builder.rows() > 0 {
            self.ended.push((self.builder.finish()?, None));
        }
        let view = view.inline();
        for (n, column) in self.columns.iter().enumerate() {
            match column {
                OutputColumn::Column(c) => {
                    let data_type = &self.collection.columns[*c].data_type;
                    self.builder
                        .push_stored(n, view.column_bytes(*c)?, data_type)?;
                }
                OutputColumn::Key => self.builder.push(n, ValueRef::Bytea(row.key))?,
                OutputColumn::Surrogate => {
                    let value = Value::Int8(i64::from(row.surrogate.get()));
                    self.builder.push_value(n, &value)?;
                }
                OutputColumn::Version => {
                    self.builder
                        .push_value(n, &Value::Int8(row.version.0 as i64))?;
                }
                OutputColumn::Shard => {
                    self.builder
                        .push_value(n, &Value::Int4(i32::from(row.shard.0)))?;
                }
                OutputColumn::Truth(_) | OutputColumn::Score => return Err(only_in_sets()),
            }
        }
        self.builder.end_row();
        if is_large {
            let (shard, row) = (row.shard, row.row.to_vec());
            self.ended
                .push((self.builder.finish()?, Some(Stub { shard, row })));
        }
        Ok(())
    }

    /// Whether enough rows have been collected that the caller should send them before adding more.
    pub fn is_full(&self) -> bool {
        self.builder.bytes() >= FRAME_BYTES_MAX / 2 || !self.ended.is_empty()
    }

    /// Sends the rows collected since the last call to the control plane, as Arrow batches on `reply`.
    pub async fn send(
        &mut self,
        state: &State,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        if !self.ended.is_empty() {
            Box::pin(self.send_ended(state, statement, reply)).await?;
        }
        match self.builder.rows() {
            0 => Ok(()),
            _ => reply.send(Frame::Batch(self.builder.finish()?)).await,
        }
    }

    async fn send_ended(
        &mut self,
        state: &State,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        let inputs: Vec<_> = self
            .columns
            .iter()
            .map(|c| position(c).map(Input::column))
            .collect();
        for (mut batch, stub) in std::mem::take(&mut self.ended) {
            if let Some(Stub { shard, row }) = stub {
                let (table, task) = (
                    state.table(shard, self.collection.id)?,
                    state.task(statement, reply),
                );
                batch = task
                    .complete(&*table, &RowView::new(&row)?, batch, &inputs, Purpose::Send)
                    .await?;
            }
            reply.send(Frame::Batch(batch)).await?;
        }
        Ok(())
    }
}

fn position(column: &OutputColumn) -> Option<usize> {
    match column {
        OutputColumn::Column(at) => Some(*at),
        _ => None,
    }
}

fn only_in_sets() -> Failure {
    Failure::internal("a read by key has neither scores nor predicates to show")
}

fn field<'a>(collection: &'a Collection, column: &OutputColumn) -> Result<(&'a str, DataType)> {
    Ok(match column {
        OutputColumn::Column(c) => {
            let column = collection
                .columns
                .get(*c)
                .ok_or_else(|| Failure::internal("a plan names an unknown column"))?;
            (&column.name, column.data_type)
        }
        OutputColumn::Key => ("key", DataType::Bytea),
        OutputColumn::Surrogate => ("surrogate", DataType::Int8),
        OutputColumn::Version => ("version", DataType::Int8),
        OutputColumn::Shard => ("shard", DataType::Int4),
        OutputColumn::Truth(_) | OutputColumn::Score => return Err(only_in_sets()),
    })
}

/// Evaluates a predicate on rows, and returns for each row whether it is true.
pub async fn filter(
    state: &State,
    task: Task<'_>,
    collection: &Collection,
    expression: &Arc<dyn BatchExpression>,
    rows: &[OutputRow<'_>],
) -> Result<Vec<bool>> {
    let inputs = expression.inputs();
    let fields: Vec<(String, DataType)> = inputs
        .iter()
        .map(|input| field(collection, &OutputColumn::Column(input.column)))
        .map(|found| found.map(|(name, data_type)| (name.to_owned(), data_type)))
        .collect::<Result<_>>()?;
    let mut builder = BatchBuilder::new(&fields);
    let mut kept = Vec::with_capacity(rows.len());
    for row in rows {
        let view = RowView::new(row.row)?;
        if view.has_out_of_line(inputs.iter().map(|input| input.column)) {
            test(task, expression, &builder.finish()?, &mut kept).await?;
            let table = state.table(row.shard, collection.id)?;
            let batch =
                Box::pin(task.batch_of(&*table, row.row, &inputs, &fields, Purpose::Compute))
                    .await?;
            test(task, expression, &batch, &mut kept).await?;
            continue;
        }
        for (n, input) in inputs.iter().enumerate() {
            builder.push_stored(n, input.stored(&view)?, &fields[n].1)?;
        }
        builder.end_row();
    }
    test(task, expression, &builder.finish()?, &mut kept).await?;
    Ok(kept)
}

/// Appends for each row of the batch whether the expression is true.
async fn test(
    task: Task<'_>,
    expression: &Arc<dyn BatchExpression>,
    batch: &RecordBatch,
    kept: &mut Vec<bool>,
) -> Result<()> {
    if batch.num_rows() == 0 {
        return Ok(());
    }
    let values = task.evaluate(expression, batch).await?;
    let values = values
        .as_any()
        .downcast_ref::<BooleanArray>()
        .ok_or_else(|| Failure::internal("a filter is not boolean"))?;
    kept.extend((0..batch.num_rows()).map(|n| values.is_valid(n) && values.value(n)));
    Ok(())
}
