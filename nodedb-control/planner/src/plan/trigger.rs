//! The triggers that a write fires, and the form of a write whose rows pass `BEFORE` or `INSTEAD OF` triggers.
//!
//! Rows here are one value for each column of the table, hidden ones included.

use std::sync::Arc;

use arrow::array::types::Int32Type;
use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{Expected, LockRow, RowAction, RowWrite, StagedRow};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::{Expr, call, eval};
use nodedb_expr::routine::Callee;
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{Collection, DataType, Result, Value, budget};

use super::row_checks::Checks;
use super::write::{Identity, encode};
use super::{Command, Cost, Plan, Sink, SinkKind, shard_of};

/// The enabled triggers that one write can fire.
#[derive(Debug, Clone, Default)]
pub struct Triggers {
    /// The trigger events (such as `INSERT` and `UPDATE`) that the statement can cause. Its statement-level `BEFORE`
    /// triggers fire in the order of this list.
    pub events: Vec<Event>,
    /// The triggers in firing order. A trigger for several events has an entry for each.
    pub all: Vec<PlannedTrigger>,
}

#[derive(Debug, Clone)]
pub struct PlannedTrigger {
    pub definition: Arc<Trigger>,
    pub event: Event,
    pub callee: Arc<Callee>,
    pub condition: Option<Condition>,
    /// The row types of the condition, if no bound statement owns them.
    pub types: Vec<nodedb_types::datatype::Pin>,
}

/// The `WHEN` condition of a trigger. Its expression refers to `OLD` and `NEW` columns by their index in the list
/// `reads`.
#[derive(Debug, Clone)]
pub struct Condition {
    pub expr: Expr,
    /// The columns that the condition reads, as `(is_new, position, type)`. `is_new` is true for `NEW.x` and false for
    /// `OLD.x`.
    pub reads: Vec<(bool, usize, DataType)>,
}

impl Triggers {
    /// Whether the write has an `AFTER` trigger, for rows or for the statement.
    pub fn any_is_after(&self) -> bool {
        self.all
            .iter()
            .any(|own| own.definition.timing == Timing::After)
    }

    /// Returns the triggers with the given timing, level (row or statement) and event, in firing order.
    pub fn of(
        &self,
        timing: Timing,
        is_per_row: bool,
        event: Event,
    ) -> impl Iterator<Item = &PlannedTrigger> {
        self.all.iter().filter(move |trigger| {
            let definition = &trigger.definition;
            (definition.timing, definition.is_per_row, trigger.event) == (timing, is_per_row, event)
        })
    }

    /// Whether the write has a `BEFORE` or `INSTEAD OF` trigger. Rows are then written one at a time, because the trigger
    /// decides the outcome for each.
    pub fn is_row_by_row(&self) -> bool {
        let mut all = self.all.iter().map(|trigger| &trigger.definition);
        all.any(|trigger| trigger.timing != Timing::After)
    }

    /// Whether the triggers include an `INSTEAD OF` trigger, which performs the write to a view in place of the statement.
    pub fn are_instead(&self) -> bool {
        self.all
            .iter()
            .any(|trigger| trigger.definition.timing == Timing::InsteadOf)
    }

    /// Whether a trigger reads the written rows as a table.
    pub fn have_transition_tables(&self) -> bool {
        self.all
            .iter()
            .any(|trigger| trigger.definition.has_transition_tables())
    }

    /// Whether the write must provide whole rows to its triggers. This is so for row-level triggers, for triggers with
    /// transition tables, and whenever triggers make it write rows one at a time.
    pub fn need_rows(&self) -> bool {
        let mut all = self.all.iter().map(|trigger| &trigger.definition);
        self.is_row_by_row()
            || all.any(|trigger| trigger.is_per_row || trigger.has_transition_tables())
    }
}

impl PlannedTrigger {
    /// Returns how expensive the trigger's `WHEN` condition is, which decides on which thread it is evaluated. Returns
    /// `None` if the trigger has no condition.
    pub fn cost_of_condition(&self) -> Option<Cost> {
        (self.condition.as_ref()).map(|condition| Cost::of([&condition.expr]))
    }

    /// Whether the trigger fires for the given old and new row: it has no `WHEN` condition, or the condition is true.
    pub fn applies(&self, old: Option<&[Value]>, new: Option<&[Value]>) -> Result<bool> {
        let Some(condition) = &self.condition else {
            return Ok(true);
        };
        budget::scope(|| Ok(eval::holds(&condition.expr, &condition.input(old, new)?)?.value(0)))
    }

    /// Returns the trigger's `WHEN` condition if it calls a routine. [`PlannedTrigger::applies`] fails for such a condition.
    pub fn calling_condition(&self) -> Option<&Condition> {
        self.condition
            .as_ref()
            .filter(|own| own.expr.calls_routine())
    }
}

impl Condition {
    /// Whether the condition is true for the given old and new row. `routines` runs its calls.
    pub async fn holds(
        &self,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
        routines: &dyn Routines,
    ) -> Result<bool> {
        let input = budget::scope(|| self.input(old, new))?;
        Ok(call::filter(&self.expr, input, routines).await?.num_rows() > 0)
    }

    fn input(&self, old: Option<&[Value]>, new: Option<&[Value]>) -> Result<RecordBatch> {
        let value = |(is_new, column, _): &(bool, usize, DataType)| {
            let row = if *is_new { new } else { old };
            row.map_or(&Value::Null, |row| &row[*column])
        };
        match &self.reads[..] {
            [] => nodedb_expr::batch::rows_only(1),
            reads => batch_of(reads.iter().map(|read| read.2), [reads.iter().map(value)]),
        }
    }
}

/// Builds an Arrow batch from rows of values. `types` are the types of the columns.
pub fn batch_of<'a>(
    types: impl IntoIterator<Item = DataType>,
    rows: impl IntoIterator<Item = impl IntoIterator<Item = &'a Value>>,
) -> Result<RecordBatch> {
    let fields: Vec<_> = types
        .into_iter()
        .map(|data_type| (String::new(), data_type))
        .collect();
    let mut builder = BatchBuilder::new(&fields);
    for row in budget::ticking(rows) {
        for (at, value) in row.into_iter().enumerate() {
            builder.push_value(at, value)?;
        }
        builder.end_row();
    }
    builder.finish()
}

/// A write that processes one row at a time. For each row it fires the triggers, then computes generated columns, checks
/// the row and writes it.
pub struct RowByRow {
    pub input: Input,
    /// Whether each row must be written before the input makes its calls for the next row. That is so if the input calls a
    /// volatile routine that can see the table.
    pub is_paced: bool,
    pub sink: RowSink,
}

/// The input rows of a write: either batches that are already computed, or a query plan that produces them. Their
/// columns depend on the kind of statement, as `SinkKind` describes.
pub enum Input {
    Ready(Vec<RecordBatch>),
    Read(Box<Plan>),
}

/// The change that a statement is about to make to one row, as it is passed to triggers: the operation (insert, update
/// or delete), and the `OLD` and `NEW` rows.
pub struct Candidate {
    pub event: Event,
    pub old: Option<Vec<Value>>,
    /// The row that the statement wants to write. Its generated columns are NULL, because they are computed only after the
    /// `BEFORE` triggers have run.
    pub new: Option<Vec<Value>>,
}

/// Converts the input rows of a statement into writes one row at a time, so that triggers can run for each row first.
#[derive(Clone)]
pub struct RowSink {
    pub sink: Arc<Sink>,
    /// The constraint checks to run on rows that `ON CONFLICT DO UPDATE` changes, once the `BEFORE UPDATE` row triggers
    /// have run. `None` if there are no such triggers, because the checks then need not be delayed.
    pub upsert_checks: Option<Arc<Checks>>,
    /// The constraints of the columns' domains, if they must be checked before the triggers.
    pub domains: Option<Arc<Checks>>,
}

impl RowSink {
    pub fn cost(&self) -> Cost {
        self.sink.cost()
    }

    pub fn event(&self, batch: &RecordBatch, row: usize) -> Event {
        match &self.sink.kind {
            SinkKind::Insert { .. } => Event::Insert,
            SinkKind::Update => Event::Update,
            SinkKind::Delete => Event::Delete,
            SinkKind::Merge { commands } => {
                let chosen = batch
                    .column(batch.num_columns() - 1)
                    .as_primitive::<Int32Type>();
                match commands[chosen.value(row) as usize] {
                    Command::Update => Event::Update,
                    Command::Delete => Event::Delete,
                    _ => Event::Insert,
                }
            }
        }
    }

    /// Builds a lock request for the table row that is about to be updated or deleted. Its key and version are taken from
    /// position `row` of `batch`. Returns `None` for an insert, which has no existing row to lock.
    pub fn version(&self, batch: &RecordBatch, row: usize) -> Result<Option<LockRow>> {
        if self.event(batch, row) == Event::Insert {
            return Ok(None);
        }
        Ok(version_of(Identity::of(batch)?.staged(row, None)?))
    }

    pub fn candidate(&self, batch: &RecordBatch, row: usize) -> Result<Candidate> {
        let (event, table) = (self.event(batch, row), &self.sink.collection);
        let values = |first: usize| -> Result<Vec<Value>> {
            let columns = table.columns.iter().enumerate();
            columns
                .map(|(at, column)| value_at(batch.column(first + at), row, &column.data_type))
                .collect()
        };
        // All columns are tracked, and their old values come last, before the choice of a MERGE.
        let is_merge = matches!(self.sink.kind, SinkKind::Merge { .. });
        let old = || values(batch.num_columns() - usize::from(is_merge) - table.columns.len());
        let new = || self.new_values(batch, row);
        Ok(Candidate {
            event,
            old: (event != Event::Insert).then(old).transpose()?,
            new: (event != Event::Delete).then(new).transpose()?,
        })
    }

    /// Returns the values that a row of the input would get, without its generated columns.
    pub fn new_values(&self, batch: &RecordBatch, row: usize) -> Result<Vec<Value>> {
        let table = &self.sink.collection;
        let columns = table
            .columns
            .iter()
            .zip(&batch.columns()[self.sink.first_column()..]);
        let values = columns.map(|(column, all)| value_at(all, row, &column.data_type));
        Ok(without_generated(table, values.collect::<Result<_>>()?))
    }

    /// Returns one row of the input, with the values `new` that its triggers have returned.
    pub fn with_values(
        &self,
        batch: &RecordBatch,
        row: usize,
        new: Option<&[Value]>,
    ) -> Result<RecordBatch> {
        let one = batch.slice(row, 1);
        let Some(new) = new else {
            return Ok(one);
        };
        let new = batch_of(self.sink.collection.types(), [new])?;
        let mut columns = one.columns().to_vec();
        columns.splice(
            self.sink.first_column()..self.sink.first_column() + new.num_columns(),
            new.columns().iter().cloned(),
        );
        let named = columns.into_iter().map(|column| ("", column, true));
        RecordBatch::try_from_iter_with_nullable(named).map_err(arrow_failure)
    }

    /// Computes `RETURNING` for a row of a view that an `INSTEAD OF` trigger has handled.
    pub fn returned(
        &self,
        batch: &RecordBatch,
        row: usize,
        new: Option<&[Value]>,
    ) -> Result<Option<RecordBatch>> {
        budget::scope(|| {
            self.sink.returned(
                &self.with_values(batch, row, new)?,
                self.sink.first_column(),
                &[],
            )
        })
    }

    /// Whether the caller must pass each row that `ON CONFLICT DO UPDATE` updates to [`RowSink::upserted`], which computes
    /// the row's generated columns and checks its constraints.
    pub fn leaves_upserts_unchecked(&self) -> bool {
        self.upsert_checks.is_some()
    }

    /// Builds the write with which `ON CONFLICT DO UPDATE` replaces the row `old` by `new`. It first computes the generated
    /// columns of `new` and checks its constraints. `key` is the primary key of `old`.
    pub fn upserted(&self, key: &[u8], old: &[Value], mut new: Vec<Value>) -> Result<RowWrite> {
        let checks = self.upsert_checks.as_ref().unwrap_or(&self.sink.checks);
        budget::scope(|| checks.complete_update(&mut new, |at| Ok(old[at].clone())))?;
        self.replacement(key, &new)
    }

    /// Works like [`RowSink::upserted`] for a table whose rules call routines.
    pub async fn upserted_calling(
        &self,
        key: &[u8],
        old: &[Value],
        mut new: Vec<Value>,
        routines: &dyn Routines,
    ) -> Result<RowWrite> {
        let checks = self.upsert_checks.as_ref().unwrap_or(&self.sink.checks);
        checks
            .complete_update_calling(&mut new, old, routines)
            .await?;
        budget::scope(|| self.replacement(key, &new))
    }

    /// Fails with 23502 or 23514 if a value of a row that triggers are about to get violates its domain.
    pub async fn check_domains(&self, new: &[Value], routines: &dyn Routines) -> Result<()> {
        let Some(domains) = &self.domains else {
            return Ok(());
        };
        let row = budget::scope(|| batch_of(self.sink.collection.types(), [new]))?;
        (domains.check_calling(&row, 0, &vec![true].into(), routines)).await
    }

    /// Computes the generated columns of a row that has been refused. A column whose expression fails with a data exception
    /// stays NULL.
    pub async fn fill_generated(&self, new: &mut [Value], routines: &dyn Routines) -> Result<()> {
        self.sink.checks.fill_leniently(new, routines).await
    }

    fn replacement(&self, key: &[u8], new: &[Value]) -> Result<RowWrite> {
        let table = &self.sink.collection;
        Ok(RowWrite {
            shard: shard_of(table, key, &self.sink.environment),
            key: key.into(),
            action: RowAction::Put {
                row: encode(table, new)?.into(),
            },
        })
    }
}

/// Builds a request to lock the existing row version that `row` will replace. Returns `None` if `row` is new.
pub fn version_of(row: StagedRow) -> Option<LockRow> {
    let Expected::Version { surrogate, version } = row.expected else {
        return None;
    };
    Some(LockRow {
        shard: row.shard,
        key: row.key,
        read: Some((surrogate, version)),
    })
}

/// Sets the generated columns of a new row to NULL, which is how a `BEFORE` trigger sees them.
pub fn without_generated(table: &Collection, mut row: Vec<Value>) -> Vec<Value> {
    for (value, _) in row
        .iter_mut()
        .zip(&table.columns)
        .filter(|(_, column)| column.is_generated)
    {
        *value = Value::Null;
    }
    row
}
