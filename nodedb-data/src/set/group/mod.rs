//! Partial aggregation on a core ([`Grouping`]): it sends groups instead of rows.
//!
//! 1. The needed columns of the matching rows are read in batches.
//! 2. The remaining row-wise conditions are tested, and each value is computed once. A columnar table has none left,
//!    because [`super::filter`] tests them before the other columns are read.
//! 3. [`table`] finds the group of each row; [`totals`] adds the values to their groups.
//! 4. The groups are sent at the end, or earlier when they take too much memory. Control merges
//!    them.
//!
//! With grouping sets, steps 3 and 4 are done for each set ([`set`]), and the rows are read once.

mod extremes;
mod set;
mod table;
mod totals;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::plan::{Grouping, Operand};
use nodedb_types::limits::EXPRESSION_ROWS_MAX;
use nodedb_types::{Failure, Result, threshold};

use self::extremes::Extremes;
use self::set::GroupingSet;
use super::columns::{Columns, ROWS_MAX};
use super::context::Context;
use super::evaluator::Evaluator;
use super::part::Part;
use super::send::MemoryCharge;
use crate::offload::is_large;
use crate::pace::{EXPRESSION_CALL, ROWS_PER_UNIT};

/// What the groups of a statement may take on one core before they are sent, bytes.
const GROUPS_BYTES_MAX: usize = 16 << 20;
/// A computed value may be held in its batch, twice in a growing table of groups, and in what is sent.
const VALUE_COPIES: usize = 4;

fn arrow_failure(error: arrow::error::ArrowError) -> Failure {
    Failure::internal(format!("groups: {error}"))
}

/// An expression over columns of a batch, by position.
struct Computed {
    evaluator: Evaluator,
    columns: Vec<usize>,
}

enum Value {
    /// A column of the batch.
    Column(usize),
    Computed(Computed),
}

/// The columns and document fields that a partial aggregation reads from each row, without duplicates.
#[derive(Default)]
pub(super) struct GroupInputs(pub(super) Vec<Input>);

impl GroupInputs {
    pub(super) fn place(&mut self, input: Input) -> usize {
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
            evaluator: Evaluator::new(expression.clone()),
        }
    }
}

impl Computed {
    fn is_light(&self) -> bool {
        self.evaluator.is_light()
    }

    async fn evaluate(&mut self, cx: &Context, batch: &RecordBatch) -> Result<ArrayRef> {
        let own = batch.project(&self.columns).map_err(arrow_failure)?;
        self.evaluator.evaluate(cx, &own).await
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

/// The filter conditions that a partial aggregation tests on batches of rows. Each condition is stored with its position in
/// the query's list of predicates.
pub(super) struct Conditions(Vec<(usize, Computed)>);

impl Conditions {
    /// Prepares the filter conditions of a partial aggregation, and adds the columns that they read to `inputs`. `sources`
    /// has their positions in the query's list of predicates. Each must be an expression that is evaluated row by row.
    /// `part` may belong to any shard.
    pub(super) fn new(
        sources: &[usize],
        part: &Part,
        inputs: &mut GroupInputs,
    ) -> Result<Conditions> {
        let mut conditions = Vec::new();
        for at in sources {
            let expression = part.leaf(*at)?.expression();
            let expression = expression.ok_or_else(|| Failure::internal("no expression"))?;
            conditions.push((*at, inputs.computed(expression)));
        }
        Ok(Conditions(conditions))
    }

    pub(super) fn is_light(&self) -> bool {
        self.0.iter().all(|(_, condition)| condition.is_light())
    }

    /// Filters a batch, and returns the rows that meet all conditions.
    pub(super) async fn test(
        &mut self,
        cx: &Context,
        part: &Part,
        mut batch: RecordBatch,
    ) -> Result<RecordBatch> {
        for (at, condition) in &mut self.0 {
            if batch.num_rows() == 0 {
                break;
            }
            let from_ns = cx.metered_ns();
            let met = condition.evaluate(cx, &batch).await?;
            part.leaf(*at)?.add_time(cx, from_ns);
            let met = BooleanArray::new(truth(&met)?, None);
            let count = met.true_count();
            part.leaf(*at)?.add_to_tally(count, 0);
            if count < batch.num_rows() {
                batch = filter_record_batch(&batch, &met).map_err(arrow_failure)?;
            }
        }
        Ok(batch)
    }
}

/// The state of one statement's partial aggregation on this core.
pub(super) struct Groups<'a> {
    cx: &'a Context,
    /// The columns and document fields that the aggregation reads from each row.
    pub(super) inputs: Vec<Input>,
    columns: Columns,
    conditions: Conditions,
    values: Vec<Value>,
    sets: Vec<GroupingSet>,
    /// Set if [`Groups::add`] can skip most rows by their zone maps.
    extremes: Option<Extremes>,
    pub(super) batch_rows: usize,
    held: MemoryCharge<'a>,
    /// The number of rows that were added to groups.
    pub(super) rows: u64,
    /// The number of rows that were read.
    pub(super) fetched: u64,
}

impl<'a> Groups<'a> {
    /// Creates the state of a partial aggregation. `tested` lists the predicates that a row must satisfy to be aggregated,
    /// by their positions in the query. They are evaluated row by row. `part` may belong to any shard.
    pub(super) fn new(
        cx: &'a Context,
        grouping: &Grouping,
        tested: &[usize],
        part: &Part,
    ) -> Result<Groups<'a>> {
        let collection = &part.collection;
        let mut wanted = GroupInputs::default();
        let conditions = Conditions::new(tested, part, &mut wanted)?;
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
        let numbered = (0..).zip(&grouping.sets);
        let mut sets: Vec<_> = numbered.map(|(at, keys)| (Some(at), keys)).collect();
        if sets.is_empty() {
            sets.push((None, &grouping.keys));
        }
        let sets = sets
            .into_iter()
            .map(|(number, keys)| GroupingSet::new(number, keys, &grouping.aggregates, &types));
        let sets = sets.collect::<Result<Vec<_>>>()?;
        for (at, value) in values.iter_mut().enumerate() {
            if let Value::Computed(computed) = value {
                let mut aggregates = grouping.aggregates.iter();
                computed.evaluator.keeps_words = aggregates.all(|own| own.of != Some(at));
            }
        }
        let computed = values.iter().filter_map(|value| match value {
            Value::Computed(computed) => Some(computed),
            Value::Column(_) => None,
        });
        let is_light = conditions.is_light() && computed.into_iter().all(Computed::is_light);
        let mut columns = Columns::new(collection, &wanted.0)?;
        // Keys, and the only input of an expression, can stay dictionary codes.
        let mut by_value: Vec<usize> = Vec::new();
        for aggregate in &grouping.aggregates {
            if let Some(Value::Column(at)) = aggregate.of.map(|of| &values[of]) {
                by_value.push(*at);
            }
        }
        for value in &values {
            if let Value::Computed(computed) = value
                && (computed.columns.len() > 1 || !part.evaluates_words())
            {
                by_value.extend(&computed.columns);
            }
        }
        for (_, condition) in &conditions.0 {
            by_value.extend(&condition.columns);
        }
        for at in (0..wanted.0.len()).filter(|at| !by_value.contains(at)) {
            columns.take_by_word(at);
        }
        Ok(Groups {
            cx,
            inputs: wanted.0,
            columns,
            batch_rows: if is_light {
                ROWS_MAX
            } else {
                EXPRESSION_ROWS_MAX
            },
            conditions,
            values,
            sets,
            extremes: Extremes::of(grouping, collection)?.filter(|_| tested.is_empty()),
            held: MemoryCharge::new(cx),
            rows: 0,
            fetched: 0,
        })
    }

    /// Reads rows and adds them to their groups. The ids must ascend, and each row must be visible.
    pub(super) async fn add(&mut self, part: &Part, ids: &[u32]) -> Result<()> {
        if let Some(extremes) = &mut self.extremes
            && !ids.is_empty()
        {
            self.rows += ids.len() as u64;
            self.fetched += extremes.add(self.cx, part, ids, &mut self.sets[0]).await?;
            return Ok(());
        }
        self.columns.expect_rows(ids.len());
        let mut left = ids;
        while !left.is_empty() {
            // A columnar scan decodes whole vectors, however few of their rows are wanted.
            let rows_max = if part.collection.engine.has_columns() {
                ROWS_MAX
            } else {
                self.batch_rows
            };
            let piece = &left[..left.len().min(rows_max)];
            let Some(mut batch) = part
                .columns_to_test(self.cx, piece, &mut self.columns)
                .await?
            else {
                left = &left[1..];
                continue;
            };
            left = &left[batch.num_rows()..];
            self.fetched += batch.num_rows() as u64;
            while batch.num_rows() > self.batch_rows {
                let rows = self.batch_rows;
                self.add_batch(part, batch.slice(0, rows)).await?;
                batch = batch.slice(rows, batch.num_rows() - rows);
            }
            self.add_batch(part, batch).await?;
        }
        Ok(())
    }

    /// Adds the rows of a batch to their groups. The batch has the columns of [`Groups::inputs`].
    pub(super) async fn add_batch(&mut self, part: &Part, batch: RecordBatch) -> Result<()> {
        let batch = self.conditions.test(self.cx, part, batch).await?;
        self.rows += batch.num_rows() as u64;
        if batch.num_rows() > 0 {
            self.group(&batch).await?;
        }
        let calls = self.conditions.0.len() + self.values.len();
        let units = batch.num_rows() * calls / (ROWS_PER_UNIT as usize * 4);
        self.cx.spend(EXPRESSION_CALL + units as u32).await?;
        self.charge().await
    }

    async fn group(&mut self, batch: &RecordBatch) -> Result<()> {
        let mut values = Vec::with_capacity(self.values.len());
        let mut computed_bytes = 0;
        for value in &mut self.values {
            values.push(match value {
                Value::Column(at) => batch.column(*at).clone(),
                Value::Computed(computed) => {
                    let array = computed.evaluate(self.cx, batch).await?;
                    computed_bytes += array.get_buffer_memory_size();
                    array
                }
            });
            if computed_bytes > GROUPS_BYTES_MAX {
                self.held.set(computed_bytes * VALUE_COPIES)?;
            }
        }
        if computed_bytes > GROUPS_BYTES_MAX {
            self.batch_rows = (batch.num_rows() / computed_bytes.div_ceil(GROUPS_BYTES_MAX)).max(1);
        }
        if batch.num_rows() == 1 && values.iter().any(is_large) {
            for set in &self.sets {
                Box::pin(set.send_row(self.cx, &values)).await?;
            }
            self.cx.task().discard(values);
            return Ok(());
        }
        // Each set may keep a copy of all values, so they are sent as soon as they take too much together.
        let (mut unsent, mut bytes) = (0, 0);
        for at in 0..self.sets.len() {
            if bytes > threshold(GROUPS_BYTES_MAX, 1) {
                for set in &mut self.sets[unsent..at] {
                    set.send(self.cx).await?;
                }
                (unsent, bytes) = (at, 0);
            }
            self.sets[at]
                .add(self.cx, &values, batch.num_rows())
                .await?;
            bytes += self.sets[at].bytes();
        }
        Ok(())
    }

    /// Charges the statement for what is held; sends it where that is too much.
    async fn charge(&mut self) -> Result<()> {
        let bytes = self.sets.iter().map(GroupingSet::bytes).sum();
        if bytes > threshold(GROUPS_BYTES_MAX, 1) || self.held.set(bytes).is_err() {
            self.send().await?;
        }
        Ok(())
    }

    /// Sends the partial aggregates of all groups, and then clears the groups.
    pub(super) async fn send(&mut self) -> Result<()> {
        for set in &mut self.sets {
            set.send(self.cx).await?;
        }
        self.held.set(0)
    }
}
