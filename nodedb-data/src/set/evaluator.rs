//! Evaluates an expression for batches of any size, and once for each word of a dictionary.
//!
//! If the only input comes as a dictionary array, the expression is evaluated for a word when the first row has it, and the
//! rows look their results up. Other words may belong to hidden or rejected rows, and must not cost any time (S1). If a word
//! fails, the results are discarded and the rows are evaluated one by one, which decides the order of errors.

use std::sync::Arc;

use arrow::array::types::Int32Type;
use arrow::array::{Array, ArrayRef, AsArray, DictionaryArray, Int32Array, RecordBatch};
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
/// Bytes of earlier results that are copied for a unit.
const BYTES_PER_UNIT: usize = 1024;
/// The position of a result that was not computed yet.
const UNKNOWN: i32 = -1;

/// An expression, with its results for the dictionary that it has met last.
pub(super) struct Evaluator {
    expression: Arc<dyn BatchExpression>,
    /// The words, and their results unless the rows must be evaluated instead.
    known: Option<(ArrayRef, Option<WordResults>)>,
    /// Whether texts that were computed for words may be returned as a dictionary array.
    pub(super) keeps_words: bool,
}

struct WordResults {
    /// The results so far. `None` before the first one.
    values: Option<ArrayRef>,
    /// The position in `values` for each word, and then that for NULL.
    positions: Vec<i32>,
    memory: Charge,
}

impl WordResults {
    /// Returns `None` if there is no memory for so many words.
    fn new(cx: &Context, words: usize) -> Option<WordResults> {
        let mut memory = Charge::new(cx.statement().account.clone());
        memory.add((words + 1) * size_of::<i32>()).ok()?;
        Some(WordResults {
            values: None,
            positions: vec![UNKNOWN; words + 1],
            memory,
        })
    }

    fn positions_of(&self, numbers: &[i32]) -> Vec<i32> {
        let all = numbers.iter();
        Vec::from_iter(all.map(|number| self.positions[*number as usize]))
    }

    /// Gives the next positions to those of the words that have none, and returns these words in that order.
    fn place_new(&mut self, numbers: &[i32]) -> Vec<i32> {
        let known = self.values.as_ref().map_or(0, |values| values.len());
        let mut new = Vec::new();
        for number in numbers {
            let position = &mut self.positions[*number as usize];
            if *position == UNKNOWN {
                *position = (known + new.len()) as i32;
                new.push(*number);
            }
        }
        new
    }
}

impl Evaluator {
    pub(super) fn new(expression: Arc<dyn BatchExpression>) -> Evaluator {
        Evaluator {
            expression,
            known: None,
            keeps_words: false,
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
        let results = match self.known.take() {
            Some((known, results)) if Arc::ptr_eq(&known, words) => results,
            _ => WordResults::new(cx, words.len()),
        };
        if let Some(mut results) = results
            && let Some(values) = self.by_word(cx, batch, coded, &mut results).await?
        {
            self.known = Some((words.clone(), Some(results)));
            return Ok(values);
        }
        self.known = Some((words.clone(), None));
        let expanded = with_column(batch, by_value(texts)?)?;
        self.by_row(cx, &expanded).await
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

    /// Looks up the result of each row. Returns `None` if a new word fails or takes too much memory.
    async fn by_word(
        &self,
        cx: &Context,
        batch: &RecordBatch,
        coded: &DictionaryArray<Int32Type>,
        results: &mut WordResults,
    ) -> Result<Option<ArrayRef>> {
        let (words, mut numbers) = (coded.values(), coded.keys().values().to_vec());
        if let Some(nulls) = coded.keys().nulls() {
            let missing = !nulls.inner();
            for row in missing.set_indices() {
                numbers[row] = words.len() as i32;
            }
        }
        let mut positions = results.positions_of(&numbers);
        if positions.contains(&UNKNOWN) {
            let new = results.place_new(&numbers);
            if !Box::pin(self.add_words(cx, batch, words, &new, results)).await? {
                return Ok(None);
            }
            positions = results.positions_of(&numbers);
        }
        let Some(values) = &results.values else {
            return Ok(None);
        };
        let positions = Int32Array::from(positions);
        if self.keeps_words && *values.data_type() == Arrow::Utf8 && values.null_count() == 0 {
            let coded = DictionaryArray::try_new(positions, values.clone()).map_err(failure)?;
            return Ok(Some(Arc::new(coded)));
        }
        take(&**values, &positions, None).map(Some).map_err(failure)
    }

    /// Appends the results for the words with these numbers. Returns false if one fails or they take too much memory.
    async fn add_words(
        &self,
        cx: &Context,
        batch: &RecordBatch,
        words: &ArrayRef,
        numbers: &[i32],
        results: &mut WordResults,
    ) -> Result<bool> {
        let (mut pieces, memory) = (Vec::from_iter(results.values.take()), &mut results.memory);
        for some in numbers.chunks(EXPRESSION_ROWS_MAX) {
            let units = EXPRESSION_CALL + some.len() as u32 / ROWS_PER_UNIT;
            let or_null = |number: &i32| (*number < words.len() as i32).then_some(*number);
            let wanted: Int32Array = some.iter().map(or_null).collect();
            let texts = take(&**words, &wanted, None).map_err(failure)?;
            let Ok(values) = self.call(cx, &with_column(batch, texts)?).await else {
                return cx.check().map(|()| false);
            };
            let fits = copied_bytes(&values).is_some_and(|bytes| memory.add(bytes).is_ok());
            if !fits || memory.bytes() > RESULTS_BYTES_MAX {
                return Ok(false);
            }
            pieces.push(values);
            cx.spend(units).await?;
        }
        cx.spend((memory.bytes() / BYTES_PER_UNIT) as u32).await?;
        results.values = Some(joined(&pieces)?);
        Ok(true)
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
    /// Whether expressions may be evaluated by word. Hidden rows would decide which rows share a dictionary (S1).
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
