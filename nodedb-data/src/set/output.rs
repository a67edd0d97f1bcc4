//! Builds the output batches of a query, in frames of bounded size.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::expression::Input;
use nodedb_bridge::plan::OutputColumn;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::FRAME_BYTES_MAX;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::{Collection, DataType, Failure, Result, ShardId};

use super::context::Context;
use super::part::{Expression, truth_at};
use crate::large::Purpose;
use crate::rows::{Rows, Version};

/// What a cell is filled from.
enum Cell {
    Column(usize, DataType),
    Key,
    Surrogate,
    Version,
    Shard,
    /// An index source answers for the row at once.
    Truth(usize),
    /// An expression answers for many rows at a time.
    Deferred(usize),
    Score,
}

impl Cell {
    fn column(&self) -> Option<usize> {
        match self {
            Cell::Column(column, _) => Some(*column),
            _ => None,
        }
    }
}

/// Collects rows into one batch.
pub(super) struct Batcher {
    cells: Vec<Cell>,
    batch: BatchBuilder,
    deferred: Vec<Deferred>,
}

/// A truth column whose values come in pieces.
struct Deferred {
    /// Position in the output.
    column: usize,
    expression: Expression,
    rows: BatchBuilder,
}

fn name_and_type<'a>(
    collection: &'a Collection,
    column: &OutputColumn,
) -> Result<(&'a str, DataType)> {
    Ok(match column {
        OutputColumn::Column(at) => match collection.columns.get(*at) {
            Some(column) => (&column.name, column.data_type),
            None => return Err(Failure::internal("the output names an unknown column")),
        },
        OutputColumn::Key => ("key", DataType::Bytea),
        OutputColumn::Surrogate => ("surrogate", DataType::Int8),
        OutputColumn::Version => ("version", DataType::Int8),
        OutputColumn::Shard => ("shard", DataType::Int4),
        OutputColumn::Truth(_) => ("truth", DataType::Bool),
        OutputColumn::Score => ("score", DataType::Float8),
    })
}

impl Batcher {
    /// Creates a builder for output batches with these columns. The callback `source` takes the position of one of the
    /// query's predicates and returns its expression. It returns `None` if that predicate is not evaluated row by row.
    pub(super) fn new(
        collection: &Collection,
        columns: &[OutputColumn],
        source: impl Fn(usize) -> Result<Option<Expression>>,
    ) -> Result<Batcher> {
        let mut deferred = Vec::new();
        let mut cells = Vec::with_capacity(columns.len());
        let mut named = Vec::with_capacity(columns.len());
        for (column, output) in columns.iter().enumerate() {
            let (name, data_type) = name_and_type(collection, output)?;
            cells.push(match output {
                OutputColumn::Column(at) => Cell::Column(*at, data_type),
                OutputColumn::Key => Cell::Key,
                OutputColumn::Surrogate => Cell::Surrogate,
                OutputColumn::Version => Cell::Version,
                OutputColumn::Shard => Cell::Shard,
                OutputColumn::Score => Cell::Score,
                OutputColumn::Truth(at) => match source(*at)? {
                    None => Cell::Truth(*at),
                    Some(expression) => {
                        let rows = expression.batch();
                        deferred.push(Deferred {
                            column,
                            expression,
                            rows,
                        });
                        Cell::Deferred(deferred.len() - 1)
                    }
                },
            });
            named.push((name, data_type));
        }
        Ok(Batcher {
            batch: BatchBuilder::named(&named),
            cells,
            deferred,
        })
    }

    pub(super) fn rows(&self) -> usize {
        self.batch.rows()
    }

    /// Whether the batch may be too full for this row. If so, the caller should finish the batch before it adds the row.
    pub(super) fn is_full_for(&self, version: &Version<'_>) -> bool {
        let cells = self.cells.len() * 16 + version.row.len() + version.key.len();
        self.batch.rows() > 0 && self.batch.bytes() + cells > FRAME_BYTES_MAX
    }

    /// Whether the output needs an out-of-line value of the row. Such a row must be alone in its batch.
    pub(super) fn is_large(&self, row: &RowView<'_>) -> bool {
        let shown = self.cells.iter().filter_map(Cell::column);
        let tested = self.deferred.iter().flat_map(|d| d.expression.columns());
        row.has_out_of_line(shown.chain(tested))
    }

    /// Appends a row of `shard` to the output batch. The callback `truth` takes the position of an index predicate and
    /// returns whether the row satisfies it.
    ///
    /// Afterwards the caller must call [`Batcher::evaluate_full`], or [`Batcher::finish_large`] if the row is large.
    pub(super) fn push(
        &mut self,
        shard: ShardId,
        version: &Version<'_>,
        row: &RowView<'_>,
        score: Option<f64>,
        truth: impl Fn(usize) -> Result<Option<bool>>,
    ) -> Result<()> {
        let (is_large, row) = (self.is_large(row), &row.inline());
        // A text match may interrupt this call, which must not have added a cell by then.
        let mut truths = Vec::new();
        for cell in self.cells.iter().rev() {
            if let Cell::Truth(source) = cell {
                truths.push(truth(*source)?);
            }
        }
        for (at, cell) in self.cells.iter().enumerate() {
            let value = match cell {
                Cell::Column(column, data_type) => {
                    self.batch
                        .push_stored(at, row.column_bytes(*column)?, data_type)?;
                    continue;
                }
                Cell::Key => ValueRef::Bytea(version.key),
                Cell::Surrogate => ValueRef::Int8(i64::from(version.surrogate.get())),
                // Timestamps stay below 2^63 until the year 4199.
                Cell::Version => ValueRef::Int8(version.version.0 as i64),
                Cell::Shard => ValueRef::Int4(i32::from(shard.0)),
                Cell::Truth(_) => truths
                    .pop()
                    .flatten()
                    .map_or(ValueRef::Null, ValueRef::Bool),
                Cell::Score => score.map_or(ValueRef::Null, ValueRef::Float8),
                Cell::Deferred(_) if is_large => ValueRef::Null,
                Cell::Deferred(slot) => {
                    let deferred = &mut self.deferred[*slot];
                    deferred.expression.push(&mut deferred.rows, row)?;
                    continue;
                }
            };
            self.batch.push(at, value)?;
        }
        self.batch.end_row();
        Ok(())
    }

    /// Evaluates the output expressions that have collected a full batch of input rows. The other expressions keep
    /// collecting rows.
    pub(super) async fn evaluate_full(&mut self, cx: &Context) -> Result<()> {
        for deferred in &mut self.deferred {
            if Expression::is_full(&deferred.rows) {
                deferred.evaluate_pending(cx, &mut self.batch).await?;
            }
        }
        Ok(())
    }

    /// Returns the finished batch. The batcher is then empty and can be reused.
    pub(super) async fn finish(&mut self, cx: &Context) -> Result<RecordBatch> {
        for deferred in &mut self.deferred {
            deferred.evaluate_pending(cx, &mut self.batch).await?;
        }
        self.batch.finish()
    }

    /// Finishes a batch that holds one large row, and reads the row's out-of-line values into it.
    pub(super) async fn finish_large(
        &mut self,
        cx: &Context,
        rows: &dyn Rows,
        stub: &[u8],
    ) -> Result<RecordBatch> {
        let (schema, mut arrays, _) = self.batch.finish()?.into_parts();
        for deferred in &self.deferred {
            arrays[deferred.column] =
                Arc::new(deferred.expression.evaluate_stub(cx, rows, stub).await?);
        }
        let batch = RecordBatch::try_new(schema, arrays)
            .map_err(|error| Failure::internal(error.to_string()))?;
        let inputs: Vec<_> = self
            .cells
            .iter()
            .map(|cell| cell.column().map(Input::column))
            .collect();
        cx.task()
            .complete(rows, &RowView::new(stub)?, batch, &inputs, Purpose::Send)
            .await
    }
}

impl Deferred {
    async fn evaluate_pending(&mut self, cx: &Context, batch: &mut BatchBuilder) -> Result<()> {
        if self.rows.rows() == 0 {
            return Ok(());
        }
        let values = self.expression.evaluate(cx, &mut self.rows).await?;
        for row in 0..values.len() {
            let value = truth_at(&values, row).map_or(ValueRef::Null, ValueRef::Bool);
            batch.push(self.column, value)?;
        }
        Ok(())
    }
}
