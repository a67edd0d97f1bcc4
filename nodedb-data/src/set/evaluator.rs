//! Evaluates an expression for batches of any size, and once for each word of a dictionary.
//!
//! If the only input comes as a dictionary array, the expression is evaluated for all words, and the rows look their
//! results up. A word may belong only to rows that the query does not read. So if a word fails, the results are
//! discarded and the rows are evaluated one by one.

use std::sync::Arc;

use arrow::array::types::Int32Type;
use arrow::array::{Array, ArrayRef, AsArray, Int32Array, RecordBatch, new_null_array};
use arrow::compute::{concat, take};
use arrow::datatypes::{DataType as Arrow, Schema};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::expression::BatchExpression;
use nodedb_types::limits::EXPRESSION_ROWS_MAX;
use nodedb_types::{Failure, Result};

use super::columns::{ROWS_MAX, by_value, failure};
use super::context::Context;
use super::part::Part;
use crate::pace::{EXPRESSION_CALL, ROWS_PER_UNIT};

/// The most bytes of the results for one dictionary.
const RESULTS_BYTES_MAX: usize = 2 << 20;
/// The longest text among the results for a dictionary. Each row of a batch may get a copy of it.
const RESULT_BYTES_MAX: usize = 512;

/// An expression, with its results for the dictionary that it has met last.
pub(super) struct Evaluator {
    expression: Arc<dyn BatchExpression>,
    /// The words, and their results unless the rows must be evaluated instead.
    known: Option<(ArrayRef, Option<WordResults>)>,
}

struct WordResults {
    /// The result for each word, and then that for NULL.
    values: ArrayRef,
    _memory: Charge,
}

impl Evaluator {
    pub(super) fn new(expression: Arc<dyn BatchExpression>) -> Evaluator {
        Evaluator {
            expression,
            known: None,
        }
    }

    pub(super) fn is_light(&self) -> bool {
        self.expression.is_light()
    }

    /// Returns one value for each row of the batch, which has the expression's inputs.
    pub(super) async fn evaluate(&mut self, cx: &Context, batch: &RecordBatch) -> Result<ArrayRef> {
        let [texts] = batch.columns() else {
            return self.by_row(cx, batch).await;
        };
        let Some(coded) = texts.as_dictionary_opt::<Int32Type>() else {
            return self.by_row(cx, batch).await;
        };
        let words = coded.values();
        if !matches!(&self.known, Some((known, _)) if Arc::ptr_eq(known, words)) {
            self.known = None;
            let results = Box::pin(self.by_word(cx, batch, words)).await?;
            self.known = Some((words.clone(), results));
        }
        let Some((_, Some(results))) = &self.known else {
            let expanded = with_column(batch, by_value(texts)?)?;
            return self.by_row(cx, &expanded).await;
        };
        let Some(nulls) = coded.keys().nulls() else {
            return take(&*results.values, coded.keys(), None).map_err(failure);
        };
        let mut numbers = coded.keys().values().to_vec();
        let missing = !nulls.inner();
        for row in missing.set_indices() {
            numbers[row] = words.len() as i32;
        }
        take(&*results.values, &Int32Array::from(numbers), None).map_err(failure)
    }

    async fn by_row(&self, cx: &Context, batch: &RecordBatch) -> Result<ArrayRef> {
        let step = if self.is_light() {
            ROWS_MAX
        } else {
            EXPRESSION_ROWS_MAX
        };
        if batch.num_rows() <= step {
            return self.call(cx, batch).await;
        }
        let mut pieces = Vec::new();
        for from in (0..batch.num_rows()).step_by(step) {
            let rows = step.min(batch.num_rows() - from);
            pieces.push(self.call(cx, &batch.slice(from, rows)).await?);
            cx.spend(EXPRESSION_CALL + rows as u32 / ROWS_PER_UNIT)
                .await?;
        }
        joined(&pieces)
    }

    /// Evaluates the expression for all words and for NULL. Returns `None` if that fails or takes too much memory.
    async fn by_word(
        &self,
        cx: &Context,
        batch: &RecordBatch,
        words: &ArrayRef,
    ) -> Result<Option<WordResults>> {
        let mut memory = Charge::new(cx.statement().account.clone());
        let starts = (0..words.len()).step_by(EXPRESSION_ROWS_MAX);
        let slices =
            starts.map(|from| words.slice(from, EXPRESSION_ROWS_MAX.min(words.len() - from)));
        let mut pieces = Vec::new();
        for some in slices.chain([new_null_array(words.data_type(), 1)]) {
            let units = EXPRESSION_CALL + some.len() as u32 / ROWS_PER_UNIT;
            let Ok(values) = self.call(cx, &with_column(batch, some)?).await else {
                return cx.check().map(|()| None);
            };
            let fits = copied_bytes(&values).is_some_and(|bytes| memory.add(bytes).is_ok());
            if !fits || memory.bytes() > RESULTS_BYTES_MAX {
                return Ok(None);
            }
            pieces.push(values);
            cx.spend(units).await?;
        }
        Ok(Some(WordResults {
            values: joined(&pieces)?,
            _memory: memory,
        }))
    }

    async fn call(&self, cx: &Context, batch: &RecordBatch) -> Result<ArrayRef> {
        let values = cx.evaluate(&self.expression, batch).await?;
        if values.len() == batch.num_rows() {
            Ok(values)
        } else {
            Err(Failure::internal(
                "an expression must give one value per row",
            ))
        }
    }
}

impl Part {
    /// Whether expressions may be evaluated for whole dictionaries. Those have the words of hidden rows too (S1).
    pub(super) fn evaluates_words(&self) -> bool {
        !self.hints.is_oblivious && self.hints.policy.is_none()
    }
}

/// Returns the size of a copy of `values`, or `None` if one of them may be too long to copy for many rows.
fn copied_bytes(values: &ArrayRef) -> Option<usize> {
    match values.data_type() {
        Arrow::Boolean => Some(values.len()),
        Arrow::Utf8 => {
            let mut lengths = values.as_string::<i32>().offsets().lengths();
            lengths.try_fold(0, |bytes, length| {
                (length <= RESULT_BYTES_MAX).then_some(bytes + length + size_of::<i32>())
            })
        }
        other => Some(other.primitive_width()? * values.len()),
    }
}

/// Returns a batch like `batch`, which has one column, with other values in that column.
fn with_column(batch: &RecordBatch, values: ArrayRef) -> Result<RecordBatch> {
    let field = batch.schema_ref().field(0).clone().with_nullable(true);
    let schema = Schema::new(vec![field.with_data_type(values.data_type().clone())]);
    RecordBatch::try_new(Arc::new(schema), vec![values]).map_err(failure)
}

fn joined(pieces: &[ArrayRef]) -> Result<ArrayRef> {
    let pieces: Vec<&dyn Array> = pieces.iter().map(|piece| &**piece).collect();
    concat(&pieces).map_err(failure)
}
