//! Partial aggregation on a core ([`Grouping`]): it sends groups instead of rows.
//!
//! 1. The needed columns of the matching rows are read in batches.
//! 2. The remaining row-wise conditions are tested, and each value is computed once.
//! 3. [`table`] finds the group of each row; [`totals`] adds the values to their groups.
//! 4. The groups are sent at the end, or earlier when they take too much memory. Control merges
//!    them.

mod table;
mod totals;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{concat, filter_record_batch, take};
use arrow::datatypes::{Field, Schema, SchemaRef};
use nodedb_bridge::expression::{BatchExpression, Bounds, Input};
use nodedb_bridge::plan::{Grouping, Operand, PartialAggregate};
use nodedb_bridge::reply::Frame;
use nodedb_types::arrow_map::{arrow_type, field};
use nodedb_types::limits::{EXPRESSION_ROWS_MAX, FRAME_BYTES_MAX};
use nodedb_types::{DataType, Failure, Result};

use self::table::Table;
use self::totals::Totals;
use super::block::BlockSet;
use super::columns::{Columns, ROWS_MAX, by_value};
use super::context::Context;
use super::part::Part;
use super::send::MemoryCharge;
use crate::pace::{EXPRESSION_CALL, ROWS_PER_UNIT};

/// What the groups of a statement may take on one core before they are sent, bytes.
const GROUPS_BYTES_MAX: usize = 16 << 20;
/// Groups of a frame.
const FRAME_GROUPS: usize = 1024;

fn arrow_failure(error: arrow::error::ArrowError) -> Failure {
    Failure::internal(format!("groups: {error}"))
}

/// An expression over columns of a batch, by position.
struct Computed {
    expression: Arc<dyn BatchExpression>,
    columns: Vec<usize>,
}

enum Value {
    /// A column of the batch.
    Column(usize),
    Computed(Computed),
}

/// What is read of each row, each once.
#[derive(Default)]
struct GroupInputs(Vec<Input>);

impl GroupInputs {
    fn place(&mut self, input: Input) -> usize {
        let known = self.0.iter().position(|known| *known == input);
        known.unwrap_or_else(|| {
            self.0.push(input);
            self.0.len() - 1
        })
    }

    fn computed(&mut self, expression: &Arc<dyn BatchExpression>) -> Computed {
        let inputs = expression.inputs().into_iter();
        Computed {
            columns: inputs.map(|input| self.place(input)).collect(),
            expression: expression.clone(),
        }
    }
}

impl Computed {
    async fn evaluate(&self, cx: &Context, batch: &RecordBatch) -> Result<ArrayRef> {
        let own = batch.project(&self.columns).map_err(arrow_failure)?;
        let values = cx.evaluate(&self.expression, &own).await?;
        match values.len() == batch.num_rows() {
            true => Ok(values),
            false => Err(Failure::internal(
                "an expression must give one value per row",
            )),
        }
    }
}

/// The rows for which a condition is true.
fn truth(values: &ArrayRef) -> Result<BooleanBuffer> {
    let values = values.as_boolean_opt();
    let values = values.ok_or_else(|| Failure::internal("a condition must be boolean"))?;
    Ok(match values.nulls() {
        Some(nulls) => values.values() & nulls.inner(),
        None => values.values().clone(),
    })
}

/// Groups of one statement on this core.
pub(super) struct Groups<'a> {
    cx: &'a Context,
    columns: Columns,
    /// Conditions on the rows, with their sources.
    conditions: Vec<(usize, Computed)>,
    /// What they say of columns.
    bounds: Vec<Bounds>,
    values: Vec<Value>,
    keys: Vec<usize>,
    aggregates: Vec<(PartialAggregate, Totals)>,
    schema: SchemaRef,
    batch_rows: usize,
    table: Table,
    /// Keys of the groups in their order, as arrays of some of them each.
    shown: Vec<Vec<ArrayRef>>,
    shown_bytes: usize,
    held: MemoryCharge<'a>,
    /// Whether rows were added since groups were sent.
    is_begun: bool,
    /// Rows that were added to groups.
    pub(super) rows: u64,
    /// Rows read.
    pub(super) fetched: u64,
}

impl<'a> Groups<'a> {
    /// `tested`: sources that are expressions; all of them must be true of a row. `part`: any one.
    pub(super) fn new(
        cx: &'a Context,
        grouping: &Grouping,
        tested: &[usize],
        part: &Part,
    ) -> Result<Groups<'a>> {
        let collection = &part.collection;
        let mut wanted = GroupInputs::default();
        let mut conditions = Vec::new();
        for at in tested {
            let expression = part.leaf(*at)?.expression();
            let expression = expression.ok_or_else(|| Failure::internal("no expression"))?;
            conditions.push((*at, wanted.computed(expression)));
        }
        let type_of = |column: &usize| collection.columns.get(*column).map(|c| c.data_type);
        let (mut values, mut types) = (Vec::new(), Vec::new());
        for operand in &grouping.values {
            let (value, data_type) = match operand {
                Operand::Column(column) => (
                    Value::Column(wanted.place(Input::column(*column))),
                    type_of(column),
                ),
                Operand::Expression(expression) => {
                    let computed = wanted.computed(expression);
                    (Value::Computed(computed), Some(expression.output()))
                }
            };
            let data_type = data_type.ok_or_else(|| Failure::internal("no such column"))?;
            values.push(value);
            types.push(data_type);
        }
        let type_at = |at: usize| -> Result<DataType> {
            let found = types.get(at).copied();
            found.ok_or_else(|| Failure::internal("a grouping names an unknown value"))
        };
        let mut aggregates = Vec::new();
        for aggregate in &grouping.aggregates {
            let of = aggregate.of.map(type_at).transpose()?;
            aggregate.filter.map(type_at).transpose()?;
            let totals = Totals::new(aggregate.measure, of.map(|of| arrow_type(&of)).as_ref())?;
            aggregates.push((*aggregate, totals));
        }
        let mut fields = Vec::new();
        for (at, key) in grouping.keys.iter().enumerate() {
            fields.push(field(&format!("key_{at}"), &type_at(*key)?, true));
        }
        for (at, (_, totals)) in aggregates.iter().enumerate() {
            let data_type = totals.values(0..0)?.data_type().clone();
            fields.push(Field::new(format!("aggregate_{at}"), data_type, true));
        }
        let computed = values.iter().filter_map(|value| match value {
            Value::Computed(computed) => Some(computed),
            Value::Column(_) => None,
        });
        let mut computed = computed.chain(conditions.iter().map(|(_, condition)| condition));
        let is_light = computed.all(|computed| computed.expression.is_light());
        let mut columns = Columns::new(collection, &wanted.0)?;
        let read = |at: &usize| match &values[*at] {
            Value::Column(at) => std::slice::from_ref(at),
            Value::Computed(computed) => &computed.columns[..],
        };
        let summed = aggregates
            .iter()
            .flat_map(|(aggregate, _)| aggregate.of.into_iter().chain(aggregate.filter));
        let computed = (0..values.len()).filter(|at| matches!(values[*at], Value::Computed(_)));
        let by_value: Vec<usize> = summed.chain(computed).collect();
        let by_value = by_value.iter().flat_map(read).copied();
        let tested = conditions
            .iter()
            .flat_map(|(_, c)| c.columns.iter().copied());
        let by_value: Vec<usize> = by_value.chain(tested).collect();
        for at in grouping.keys.iter().flat_map(read) {
            if !by_value.contains(at) {
                columns.take_by_word(*at);
            }
        }
        Ok(Groups {
            cx,
            columns,
            batch_rows: if is_light {
                ROWS_MAX
            } else {
                EXPRESSION_ROWS_MAX
            },
            bounds: conditions
                .iter()
                .flat_map(|(_, condition)| condition.expression.bounds().iter().copied())
                .collect(),
            conditions,
            values,
            keys: grouping.keys.clone(),
            aggregates,
            schema: Arc::new(Schema::new(fields)),
            table: Table::new(),
            shown: Vec::new(),
            shown_bytes: 0,
            held: MemoryCharge::new(cx),
            is_begun: false,
            rows: 0,
            fetched: 0,
        })
    }

    /// Adds rows of a block.
    pub(super) async fn add(&mut self, part: &Part, block: u16, rows: &BlockSet) -> Result<()> {
        let rows = rows.to_surrogates(block);
        let mut left = &rows[..];
        while !left.is_empty() {
            let outside = part.count_pruned(self.cx, left, &self.bounds).await?;
            if outside > 0 {
                left = &left[outside..];
                continue;
            }
            let piece = &left[..left.len().min(self.batch_rows)];
            let batch = part.columns(self.cx, piece, &mut self.columns).await?;
            left = &left[batch.num_rows()..];
            self.fetched += batch.num_rows() as u64;
            let batch = self.tested(part, batch).await?;
            self.rows += batch.num_rows() as u64;
            if batch.num_rows() > 0 {
                self.is_begun = true;
                if !self.keys.is_empty() {
                    self.table.reserve(batch.num_rows(), self.cx).await?;
                }
                self.group(&batch).await?;
            }
            let calls = self.conditions.len() + self.values.len() + self.aggregates.len();
            let units = batch.num_rows() * calls / (ROWS_PER_UNIT as usize * 4);
            self.cx.spend(EXPRESSION_CALL + units as u32).await?;
            self.charge().await?;
        }
        Ok(())
    }

    /// The rows that meet the conditions.
    async fn tested(&self, part: &Part, mut batch: RecordBatch) -> Result<RecordBatch> {
        for (at, condition) in &self.conditions {
            if batch.num_rows() == 0 {
                break;
            }
            let met = condition.evaluate(self.cx, &batch).await?;
            let met = BooleanArray::new(truth(&met)?, None);
            let count = met.true_count();
            part.leaf(*at)?.add_to_tally(count, 0);
            if count < batch.num_rows() {
                batch = filter_record_batch(&batch, &met).map_err(arrow_failure)?;
            }
        }
        Ok(batch)
    }

    async fn group(&mut self, batch: &RecordBatch) -> Result<()> {
        if self.keys.is_empty() && self.aggregates.is_empty() {
            return Ok(());
        }
        let rows = batch.num_rows();
        let mut values = Vec::with_capacity(self.values.len());
        for value in &self.values {
            values.push(match value {
                Value::Column(at) => batch.column(*at).clone(),
                Value::Computed(computed) => computed.evaluate(self.cx, batch).await?,
            });
        }
        let mut groups = Vec::with_capacity(rows);
        if self.keys.is_empty() {
            groups.resize(rows, 0);
        } else {
            let keys = self.keys.iter().map(|at| values[*at].clone());
            let keys: Vec<ArrayRef> = keys.collect();
            let mut new = Vec::new();
            self.table.find(&keys, rows, &mut groups, &mut new)?;
            if !new.is_empty() {
                let new = arrow::array::UInt32Array::from(new);
                let begun = keys.iter().map(|key| {
                    let begun = take(key, &new, None).map_err(arrow_failure)?;
                    by_value(&begun)
                });
                let begun = begun.collect::<Result<Vec<_>>>()?;
                let bytes = begun.iter().map(|key| key.get_array_memory_size());
                self.shown_bytes += bytes.sum::<usize>();
                self.shown.push(begun);
            }
        }
        let count = self.len();
        for (aggregate, totals) in &mut self.aggregates {
            let filter = aggregate.filter.map(|at| truth(&values[at])).transpose()?;
            totals.grow(count);
            totals.add(&groups, aggregate.of.map(|at| &values[at]), filter.as_ref())?;
        }
        Ok(())
    }

    /// Groups held.
    fn len(&self) -> usize {
        match self.keys.is_empty() {
            true => usize::from(self.is_begun),
            false => self.table.len(),
        }
    }

    /// Charges the statement for what is held; sends it where that is too much.
    async fn charge(&mut self) -> Result<()> {
        let totals = self.aggregates.iter().map(|(_, totals)| totals.bytes());
        let bytes = self.table.bytes() + self.shown_bytes + totals.sum::<usize>();
        if bytes > GROUPS_BYTES_MAX || self.held.set(bytes).is_err() {
            self.send().await?;
        }
        Ok(())
    }

    /// Sends the groups and forgets them.
    pub(super) async fn send(&mut self) -> Result<()> {
        let shown = std::mem::take(&mut self.shown);
        if self.keys.is_empty() {
            self.send_some(0..self.len(), &[]).await?;
        }
        let (mut left, mut sent) = (&shown[..], 0);
        while !left.is_empty() {
            // Few groups begin in most batches.
            let (mut taken, mut groups) = (0, 0);
            while taken < left.len()
                && (taken == 0 || groups + left[taken][0].len() <= FRAME_GROUPS)
            {
                groups += left[taken][0].len();
                taken += 1;
            }
            self.send_some(sent..sent + groups, &left[..taken]).await?;
            sent += groups;
            left = &left[taken..];
        }
        self.table = Table::new();
        self.shown_bytes = 0;
        self.is_begun = false;
        for (_, totals) in &mut self.aggregates {
            totals.clear();
        }
        self.held.set(0)
    }

    /// Sends neighbouring groups, whose keys are in `shown`.
    async fn send_some(&mut self, groups: Range<usize>, shown: &[Vec<ArrayRef>]) -> Result<()> {
        if groups.is_empty() {
            return Ok(());
        }
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for key in 0..self.keys.len() {
            let parts: Vec<&dyn Array> = shown.iter().map(|keys| &*keys[key]).collect();
            columns.push(concat(&parts).map_err(arrow_failure)?);
        }
        for (_, totals) in &self.aggregates {
            columns.push(totals.values(groups.clone())?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(groups.len()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options);
        let batch = batch.map_err(arrow_failure)?;
        let mut from = 0;
        while from < batch.num_rows() {
            let mut bytes = 0;
            let fits = |row: &usize| {
                let totals = self
                    .aggregates
                    .iter()
                    .map(|(_, t)| t.width(groups.start + row));
                bytes += totals.sum::<usize>();
                *row == from || bytes <= FRAME_BYTES_MAX / 2
            };
            let count = (from..batch.num_rows()).take_while(fits).count();
            self.cx.send(Frame::Batch(batch.slice(from, count))).await?;
            from += count;
        }
        let units = groups.len() * self.schema.fields().len() / ROWS_PER_UNIT as usize;
        self.cx.spend(units as u32).await
    }
}
