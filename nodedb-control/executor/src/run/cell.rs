//! Columns that an operator computes, and the operator that filters and computes.
//!
//! A cell is an expression over the input's positions, in a [`Form`] that the operator above asks
//! for: DataFusion's operators compare what Arrow gives them, so what they group, sort or match by
//! comes in a form in which values that SQL takes as equal have equal bits.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::{concat_batches, filter_record_batch};
use arrow::datatypes::{DataType as Arrow, Field, Schema, SchemaRef};
use datafusion_common::{DataFusionError, Result};
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::expr::{Expr, eval};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure, SqlState, budget};

use super::error::wrap;
use super::key;
use super::operator::{Input, Rows, operator};
use super::size::Kept;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// The value is left unchanged.
    Plain,
    /// The value is normalized, so that equal values have equal bits. Its type stays the same. This is used for grouping
    /// keys that are also output.
    Canonical,
    /// The value is converted to a sort key: equal values have equal bits, and the bits sort in SQL order. This is used for
    /// grouping, sorting and matching.
    Key,
    /// A float is converted to an integer with the same sort order. `OfRank` converts it back.
    Rank,
    OfRank,
    /// The value is converted to this type with Arrow's cast.
    As(DataType),
}

/// A computed column: an expression, and the conversion that is applied to its results.
#[derive(Clone, Debug)]
pub(super) struct Cell {
    pub expr: Expr,
    pub form: Form,
}

impl Cell {
    pub(super) fn new(expr: Expr, form: Form) -> Cell {
        Cell { expr, form }
    }

    pub(super) fn arrow_type(&self) -> Arrow {
        let own = self.expr.data_type();
        match self.form {
            Form::Plain | Form::Canonical => arrow_type(&own),
            Form::Key => key::type_of_key(&own),
            Form::Rank => key::type_of_rank(&own),
            Form::OfRank => arrow_type(&own),
            Form::As(to) => arrow_type(&to),
        }
    }

    pub(super) fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let array = eval::evaluate(&self.expr, batch).map_err(wrap)?;
        let own = self.expr.data_type();
        Ok(match self.form {
            Form::Plain => array,
            Form::Canonical => key::canonical(&array, &own).map_err(wrap)?,
            Form::Key => key::of(&array, &own),
            Form::Rank => key::rank(&array),
            Form::OfRank => key::ranked(&array),
            Form::As(to) => arrow::compute::cast(&array, &arrow_type(&to))?,
        })
    }
}

/// An optional filter condition and the output columns to compute from an input's columns.
#[derive(Clone, Debug, Default)]
pub(super) struct Computed {
    /// The filter condition. Only rows for which it is true are kept.
    pub condition: Option<Expr>,
    /// The output columns to compute. With `None`, the input's columns pass unchanged.
    pub cells: Option<Vec<Cell>>,
}

impl Computed {
    pub(super) fn apply(&self, batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        budget::scope(|| Ok(self.compute(batch, schema))).map_err(wrap)?
    }

    fn has_effects(&self) -> bool {
        let cells = self.cells.iter().flatten().map(|cell| &cell.expr);
        cells.chain(&self.condition).any(Expr::has_effects)
    }

    fn compute(&self, batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let batch = match &self.condition {
            None => batch,
            Some(condition) => {
                let mask = eval::holds(condition, &batch).map_err(wrap)?;
                filter_record_batch(&batch, &mask)?
            }
        };
        let Some(cells) = &self.cells else {
            return Ok(batch);
        };
        // No row may reach an expression that fails.
        if batch.num_rows() == 0 {
            return Ok(RecordBatch::new_empty(schema.clone()));
        }
        if let Some(rows) = eval::row_by_row(cells.iter().map(|cell| &cell.expr), &batch) {
            let cells = Computed {
                condition: None,
                cells: Some(cells.clone()),
            };
            let rows = rows.map(|row| cells.apply(row, schema));
            return Ok(concat_batches(schema, &rows.collect::<Result<Vec<_>>>()?)?);
        }
        let arrays = cells
            .iter()
            .map(|cell| cell.evaluate(&batch))
            .collect::<Result<Vec<_>>>()?;
        super::size::reserve_shared(batch.columns(), &arrays);
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        Ok(RecordBatch::try_new_with_options(
            schema.clone(),
            arrays,
            &options,
        )?)
    }
}

/// Returns the Arrow schema of computed columns. Each column is named after its position.
pub(super) fn schema_of_cells(cells: &[Cell]) -> SchemaRef {
    let fields = cells.iter().enumerate();
    let fields = fields.map(|(i, cell)| Field::new(i.to_string(), cell.arrow_type(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Creates an operator that filters the input's rows and computes columns from them.
pub(super) fn compute(input: Input, computed: Computed) -> Input {
    let schema = match &computed.cells {
        Some(cells) => schema_of_cells(cells),
        None => input.schema(),
    };
    let cells = computed.cells.iter().flatten().map(|cell| &cell.expr);
    if cells.chain(&computed.condition).any(Expr::calls_routine) {
        return super::call::compute(input, computed, schema);
    }
    let given = schema.clone();
    operator("Compute", vec![input], schema, move |inputs, context| {
        let (computed, schema) = (computed.clone(), given.clone());
        let rows = inputs[0].execute(0, context)?;
        let rows = in_halves(rows.boxed(), move |batch| {
            let done = computed.apply(batch.clone(), &schema);
            let is_split = batch.num_rows() > 1
                && done.as_ref().is_err_and(is_crowded_out)
                && !computed.has_effects();
            (!is_split).then_some(done)
        });
        Ok(rows
            .filter(|batch| {
                let is_empty = matches!(batch, Ok(batch) if batch.num_rows() == 0);
                std::future::ready(!is_empty)
            })
            .boxed())
    })
}

/// Whether a computation has run out of memory while operators hold a large part of it. They spill only when they need more
/// themselves, so the computation must continue with fewer rows.
fn is_crowded_out(error: &DataFusionError) -> bool {
    let DataFusionError::External(inner) = error else {
        return false;
    };
    let code = inner.downcast_ref::<Failure>().map(Failure::code);
    code == Some(SqlState::OutOfMemory)
        && super::heap::account().is_some_and(|own| own.used() > own.limit() / 16)
}

/// Maps each batch by `step`. Where that returns `None`, it is called for the two halves of the batch instead. It must not
/// return `None` for a single row.
pub(super) fn in_halves(
    rows: Rows,
    step: impl Fn(&RecordBatch) -> Option<Result<RecordBatch>> + Send + Sync + 'static,
) -> Rows {
    let step = Arc::new(step);
    let parts = rows.map_ok(move |batch| {
        let (step, mut waiting) = (step.clone(), vec![batch]);
        stream::iter(std::iter::from_fn(move || {
            loop {
                let part = waiting.pop()?;
                if let Some(done) = step(&part) {
                    return Some(done);
                }
                let half = part.num_rows() / 2;
                assert!(half > 0, "a single row cannot be split");
                waiting.push(part.slice(half, part.num_rows() - half));
                waiting.push(part.slice(0, half));
            }
        }))
    });
    parts.try_flatten().boxed()
}

/// Creates an operator that emits each input row as a separate batch.
pub(super) fn single_rows(input: Input) -> Input {
    let schema = input.schema();
    operator("Single Rows", vec![input], schema, |inputs, context| {
        let rows = inputs[0].execute(0, context)?.map_ok(|batch| {
            stream::iter((0..batch.num_rows()).map(move |row| Ok(batch.slice(row, 1))))
        });
        Ok(rows.try_flatten().boxed())
    })
}

/// Creates an operator that cuts large batches into parts, for a reader that keeps much for each row.
pub(super) fn parts_to_copy(input: Input, kept: Kept) -> Input {
    let schema = input.schema();
    operator("Parts", vec![input], schema, move |inputs, context| {
        let rows = inputs[0].execute(0, context)?.flat_map(move |batch| {
            let parts: Vec<Result<RecordBatch>> = match batch.and_then(|own| cut(&own, kept)) {
                Ok(parts) => parts.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            stream::iter(parts).map(|part| super::stop::check().map_err(wrap).and(part))
        });
        Ok(rows.boxed())
    })
}

fn cut(batch: &RecordBatch, kept: Kept) -> Result<Vec<RecordBatch>> {
    let step = super::size::rows_to_copy(batch, kept).map_err(wrap)?;
    let part = |from: usize| batch.slice(from, step.min(batch.num_rows() - from));
    Ok((0..batch.num_rows()).step_by(step).map(part).collect())
}
