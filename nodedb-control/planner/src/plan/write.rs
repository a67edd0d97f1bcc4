//! Writes as control carries them out.
//!
//! A write whose keys are known comes as [`WriteSource::Keyed`]. When all its rows live on one core
//! they go there as one batch. When they do not, control reads the rows that are there at its
//! snapshot ([`existing_output`]) and [`Staging`] gives the rows to be staged. Every other write reads
//! first and hands each batch that comes back to its [`Sink`].
//!
//! Where other keys depend on columns that a write changes (entries of unique indexes, foreign keys), it
//! names these columns as watched. Control then stages it, and sees to those keys.
//!
//! [`existing_output`]: super::existing_output
//! [`Staging`]: super::Staging

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::types::{Int32Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Field, Schema};
use nodedb_bridge::plan::{
    Expected, LockRow, OnConflict, OutputColumn, RowAction, RowWrite, StagedRow,
};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::environment::Environment;
pub use nodedb_expr::function::clause::merged_twice;
use nodedb_types::arrow_map::value_at;
use nodedb_types::failure::Object;
use nodedb_types::{
    Collection, CommitTs, DataType, Failure, Result, ShardId, SqlState, Surrogate, Value, key, row,
};

use super::row_checks::Checks;
use super::stage::{Arbiters, Change, Watched};
use super::{CheckQueries, Plan, Projection};
use crate::plan::Cost;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Select,
    Insert,
    Update,
    Delete,
    Merge,
    /// `COPY … FROM`: an insertion of rows that the client sends.
    Copy,
}

/// The plan of a statement that changes the rows of one table, such as an `INSERT`, `UPDATE` or `DELETE`.
pub struct WritePlan {
    pub command: Command,
    pub collection: Arc<Collection>,
    pub returning: Option<Arc<Returning>>,
    pub source: WriteSource,
    /// The positions of the table columns that unique or foreign keys depend on. The control plane tracks their old and new
    /// values, in order to check those constraints. The list may be empty.
    pub watched: Arc<[usize]>,
    pub arbiters: Option<Arbiters>,
    /// Whether the write has `ON CONFLICT DO UPDATE … WHERE`, which locks a row before it tests the condition.
    pub is_conditional_upsert: bool,
    pub check_queries: Option<Box<CheckQueries>>,
    pub triggers: Option<Arc<super::trigger::Triggers>>,
    /// The two bounds of `FOR PORTION OF`. Where an old row's period extends beyond these bounds, the remainder must be
    /// inserted again as a new row.
    pub portion: Option<Box<[Value; 2]>>,
}

impl WritePlan {
    /// Whether the control plane must see the written rows, and so computes them itself instead of leaving that to a core.
    /// This is needed to check unique or foreign keys, to run queries for row policies or `WITH CHECK OPTION`, to call
    /// routines, and to write to a partitioned table.
    pub fn is_tracked(&self) -> bool {
        !self.watched.is_empty()
            || self.arbiters.is_some()
            || self.check_queries.is_some()
            || self.collection.is_partitioned()
            || matches!(
                self.source,
                WriteSource::Ready { .. } | WriteSource::RowByRow(_)
            )
    }

    pub fn takes_conflicts(&self) -> bool {
        !self.takes_conflicts_of().is_empty()
    }

    /// Returns the names of the constraints that the write's `ON CONFLICT` handles. A conflict on them is not an error.
    pub fn takes_conflicts_of(&self) -> Vec<String> {
        let by_key = match &self.source {
            WriteSource::Keyed(rows) => rows.iter().any(|row| match &row.action {
                RowAction::Insert { on_conflict, .. } => !matches!(on_conflict, OnConflict::Fail),
                RowAction::Put { .. } | RowAction::Rewrite(_) => false,
            }),
            WriteSource::Read { sink, .. } | WriteSource::Ready { sink, .. } => {
                sink.takes_conflicts()
            }
            WriteSource::Partitions(write) => return write.router.takes_conflicts_of(),
            WriteSource::RowByRow(rows) => rows.sink.sink.takes_conflicts(),
        };
        let key = by_key.then(|| self.collection.key_name());
        let indexes = self.arbiters.iter().flat_map(|arbiters| &*arbiters.indexes);
        let indexes = indexes.map(|index| index.name.to_string());
        key.into_iter().chain(indexes).collect()
    }
}

/// The plan of a `RETURNING` clause: which columns to take from the changed rows, and what to compute from them.
#[derive(Debug)]
pub struct Returning {
    /// The columns of each changed row that the `RETURNING` list needs. If the write addresses its rows by primary key, the
    /// core sends these columns back in its reply.
    pub output: Arc<[OutputColumn]>,
    /// The expressions of the `RETURNING` list. Their input is the changed rows, with the columns listed in `self.output`.
    pub projection: Arc<Projection>,
    /// The second stage of a `RETURNING` list that calls user-defined functions. It runs after the write, and makes those
    /// calls on the output of the first stage, `self.projection`. `None` if there are no such calls.
    pub calls: Option<Projection>,
}

pub enum WriteSource {
    /// Row writes whose full primary keys are already known. No key occurs twice.
    Keyed(Vec<RowWrite>),
    /// The input rows of the write come from running the query plan `read`. `sink` turns them into row writes.
    Read {
        read: Box<Plan>,
        sink: Arc<Sink>,
    },
    /// The input rows of the write are already computed, in `batches`. `sink` turns them into row writes.
    Ready {
        batches: Vec<RecordBatch>,
        sink: Arc<Sink>,
    },
    RowByRow(Box<super::trigger::RowByRow>),
    Partitions(Box<super::partition::PartitionedWrite>),
}

/// The writes that a [`Sink`] produces from one batch of input rows.
pub enum Folded {
    /// The row writes of an `INSERT … SELECT`. They may contain the same primary key twice. So the caller must collect all
    /// writes of the statement and pass them to [`check_distinct`](Sink::check_distinct).
    Writes(Vec<RowWrite>),
    /// The row changes of an `UPDATE` or `DELETE`, ready to be recorded as write intents.
    Staged(Staged),
}

/// The computed outcome of a write: the row changes to record as write intents, and the row count and `RETURNING` rows
/// for the client.
#[derive(Debug, Default)]
pub struct Staged {
    pub rows: Vec<StagedRow>,
    /// The number of changed rows, as reported in the command tag.
    pub affected: u64,
    /// Result rows of `RETURNING`.
    pub returning: Option<RecordBatch>,
    /// The old and new values of each changed row, in the columns that unique or foreign keys depend on.
    pub changes: Vec<Change>,
    /// The existing rows that `INSERT … ON CONFLICT DO UPDATE` conflicted with but left unchanged. The caller must still
    /// lock each of them, in the version that was read.
    pub unchanged: Vec<LockRow>,
}

/// The last step of a write that reads its input, such as `INSERT … SELECT` or `UPDATE … WHERE`. It turns each batch of
/// input rows into row writes.
#[derive(Clone)]
pub struct Sink {
    pub collection: Arc<Collection>,
    pub kind: SinkKind,
    pub returning: Option<Arc<Returning>>,
    pub checks: Arc<Checks>,
    pub environment: Environment,
    /// The positions of the table columns whose changes are tracked, in order to check unique and foreign keys. For an
    /// `UPDATE` or `DELETE`, each input row ends with the old values of these columns.
    pub watched: Arc<[usize]>,
}

#[derive(Clone)]
pub enum SinkKind {
    /// An `INSERT`. The input has one column for each column of the collection.
    Insert {
        on_conflict: OnConflict,
        /// Whether `ON CONFLICT` also looks for conflicts in unique indexes other than the primary key.
        has_arbiters: bool,
    },
    /// An `UPDATE`. Each input row holds the existing row's id, version, shard and key, followed by its new column values.
    Update,
    /// A `DELETE`. Each input row holds the id, version, shard and key of a row to delete. With `RETURNING`, the row's
    /// column values follow.
    Delete,
    /// A `MERGE`. Each input row has three parts: the existing row's id, version, shard and key (NULL for an insert); the
    /// new row; and an index into `commands`, which says whether to insert, update or delete.
    Merge { commands: Arc<[Command]> },
}

/// The columns that identify a row version. They precede the row's values in the input of an `UPDATE` or `DELETE`.
pub const ROW_IDENTITY: [OutputColumn; 4] = [
    OutputColumn::Surrogate,
    OutputColumn::Version,
    OutputColumn::Shard,
    OutputColumn::Key,
];

impl Returning {
    /// Returns the `Cost` of a write's expressions, which decides on which thread they are evaluated. It is
    /// `UnknownWithEffects` if `returning` has side effects, and otherwise `Unknown`. It is never `Small`, because
    /// constraints can contain arbitrary expressions.
    pub fn cost_of_write(returning: Option<&Returning>) -> Cost {
        if returning.is_some_and(|returning| returning.projection.has_effects()) {
            Cost::UnknownWithEffects
        } else {
            Cost::Unknown
        }
    }
}

impl Sink {
    /// Whether it has an `ON CONFLICT` for the primary key.
    fn takes_conflicts(&self) -> bool {
        match &self.kind {
            SinkKind::Insert { on_conflict, .. } => !matches!(on_conflict, OnConflict::Fail),
            SinkKind::Update | SinkKind::Delete | SinkKind::Merge { .. } => false,
        }
    }

    pub fn cost(&self) -> Cost {
        Returning::cost_of_write(self.returning.as_deref())
    }

    /// Turns a batch of input rows into row writes. Each new row is checked against the table's constraints, encoded, and
    /// assigned to its shard. Fails if a row is invalid, for example with 23502 (NULL), 22001 (too long) or 22003 (out of
    /// range).
    pub fn fold(&self, batch: &RecordBatch) -> Result<Folded> {
        match &self.kind {
            SinkKind::Insert { on_conflict, .. } => {
                let batch = &self.checks.generate(batch, 0)?;
                let mut writes = Vec::with_capacity(batch.num_rows());
                for i in 0..batch.num_rows() {
                    let values = self.row_at(batch, 0, i)?;
                    self.checks.check(&values)?;
                    writes.push(insert_row(
                        &self.collection,
                        values,
                        on_conflict.clone(),
                        &self.environment,
                    )?);
                }
                Ok(Folded::Writes(writes))
            }
            SinkKind::Update => {
                let batch = self.updated(batch)?;
                self.update(&batch).map(Folded::Staged)
            }
            SinkKind::Delete => self.delete(batch).map(Folded::Staged),
            SinkKind::Merge { commands } => self.merge(batch, commands).map(Folded::Staged),
        }
    }

    /// Handles writes that repeat a primary key within one statement. Depending on `ON CONFLICT`, a repeat is an error
    /// (23505 without it, 21000 for `DO UPDATE`) or is dropped (`DO NOTHING`). If `ON CONFLICT` also checks other unique
    /// indexes, `writes` is returned unchanged, because conflicts are then resolved later, row by row.
    pub fn check_distinct(&self, writes: Vec<RowWrite>) -> Result<Vec<RowWrite>> {
        // They are told apart row by row then.
        if let SinkKind::Insert {
            has_arbiters: true, ..
        } = self.kind
        {
            return Ok(writes);
        }
        distinct(&self.collection, writes)
    }

    fn row_at(&self, batch: &RecordBatch, first: usize, row: usize) -> Result<Vec<Value>> {
        self.collection
            .columns
            .iter()
            .enumerate()
            .map(|(c, column)| value_at(batch.column(first + c), row, &column.data_type))
            .collect()
    }

    /// The new rows of an `UPDATE` or a `MERGE` with their generated columns, and without the vectors of embedded texts that
    /// have changed. A text that the statement can change is watched.
    fn updated(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let first = ROW_IDENTITY.len();
        let batch = self.checks.generate(batch, first)?;
        match self.without_old_vectors(&batch)? {
            Some(cleared) => self.checks.generate(&cleared, first),
            None => Ok(batch),
        }
    }

    /// Clears the vectors of embedded texts that have changed. Returns `None` if the statement assigns no such text.
    pub(super) fn without_old_vectors(&self, batch: &RecordBatch) -> Result<Option<RecordBatch>> {
        let (first, mut columns) = (ROW_IDENTITY.len(), None);
        for own in &self.collection.properties.embeddings {
            let Some(at) = self.watched.iter().position(|column| *column == own.source) else {
                continue;
            };
            let old = batch.column(batch.num_columns() - self.watched.len() + at);
            let (new, of) = (
                batch.column(first + own.source),
                &self.collection.columns[own.source].data_type,
            );
            // A row that a MERGE inserts has no identity.
            let is_changed = |row| {
                Ok(batch.column(0).is_valid(row)
                    && value_at(old, row, of)? != value_at(new, row, of)?)
            };
            let changed: Vec<bool> = (0..batch.num_rows())
                .map(is_changed)
                .collect::<Result<_>>()?;
            let vectors =
                &mut columns.get_or_insert_with(|| batch.columns().to_vec())[first + own.column];
            *vectors =
                arrow::compute::nullif(&**vectors, &changed.into()).map_err(arrow_failure)?;
        }
        let Some(columns) = columns else {
            return Ok(None);
        };
        let named = columns.into_iter().map(|column| ("", column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(named).map_err(arrow_failure)?;
        Ok(Some(batch))
    }

    fn update(&self, batch: &RecordBatch) -> Result<Staged> {
        let (mut rows, mut changes) = (Vec::with_capacity(batch.num_rows()), Vec::new());
        let identity = Identity::of(batch)?;
        for i in 0..batch.num_rows() {
            self.update_row(&identity, i, &mut rows, &mut changes)?;
        }
        self.staged(rows, changes, batch)
    }

    fn update_row(
        &self,
        identity: &Identity<'_>,
        i: usize,
        rows: &mut Vec<StagedRow>,
        changes: &mut Vec<Change>,
    ) -> Result<()> {
        let batch = identity.batch;
        let values = self.row_at(batch, ROW_IDENTITY.len(), i)?;
        self.checks.check(&values)?;
        let encoded = encode(&self.collection, &values)?;
        let old_key = identity.key(i);
        let new_key = match key_of(&self.collection, &values)? {
            Some(key) => key,
            None if self.moves(batch, i, &values)? => {
                hidden_key(&self.collection, &values, &self.environment)?
            }
            None => old_key.into(),
        };
        if !self.watched.is_empty() {
            changes.push(Change {
                before: Some(self.before(batch, i, old_key)?),
                after: Some(self.after(&new_key, &values)),
            });
        }
        if *new_key == *old_key {
            rows.push(identity.staged(i, Some(encoded.into()))?);
        } else {
            rows.push(identity.staged(i, None)?);
            rows.push(StagedRow {
                shard: shard_of(&self.collection, &new_key, &self.environment),
                key: new_key,
                expected: Expected::Absent,
                row: Some(encoded.into()),
            });
        }
        Ok(())
    }

    /// Whether an update changes a `shard_by` column of a table without a primary key. An assigned one is watched.
    fn moves(&self, batch: &RecordBatch, row: usize, new: &[Value]) -> Result<bool> {
        for column in self.collection.shard_columns() {
            if let Some(at) = self.watched.iter().position(|own| own == column) {
                let old = batch.column(batch.num_columns() - self.watched.len() + at);
                let old = value_at(old, row, &self.collection.columns[*column].data_type)?;
                if key::of(&old)? != key::of(&new[*column])? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// A row as it will be.
    fn after(&self, key: &[u8], values: &[Value]) -> Watched {
        let watched = self.watched.iter().map(|column| values[*column].clone());
        Watched {
            key: key.into(),
            values: watched.collect(),
        }
    }

    fn merge(&self, batch: &RecordBatch, commands: &[Command]) -> Result<Staged> {
        let last = batch.num_columns().saturating_sub(1);
        let chosen = batch.column(last).as_primitive::<Int32Type>().clone();
        let rest: Vec<usize> = (0..last).collect();
        let batch = batch.project(&rest);
        let batch = batch.map_err(arrow_failure)?;
        let batch = self.updated(&batch)?;
        let identity = Identity::of(&batch)?;
        let (mut rows, mut changes) = (Vec::with_capacity(batch.num_rows()), Vec::new());
        for i in 0..batch.num_rows() {
            match commands.get(chosen.value(i) as usize) {
                Some(Command::Update) => {
                    self.update_row(&identity, i, &mut rows, &mut changes)?;
                }
                Some(Command::Delete) => {
                    rows.push(identity.staged(i, None)?);
                    if !self.watched.is_empty() {
                        let before = Some(self.before(&batch, i, identity.key(i))?);
                        let after = None;
                        changes.push(Change { before, after });
                    }
                }
                Some(Command::Insert) => {
                    let values = self.row_at(&batch, ROW_IDENTITY.len(), i)?;
                    self.checks.check(&values)?;
                    let after = (!self.watched.is_empty()).then(|| values.clone());
                    let environment = &self.environment;
                    let write =
                        insert_row(&self.collection, values, OnConflict::Fail, environment)?;
                    if let Some(values) = after {
                        let after = Some(self.after(&write.key, &values));
                        let before = None;
                        changes.push(Change { before, after });
                    }
                    let RowAction::Insert { row, .. } = write.action else {
                        return Err(Failure::internal("an insertion became something else"));
                    };
                    rows.push(StagedRow {
                        shard: write.shard,
                        key: write.key,
                        expected: Expected::Absent,
                        row: Some(row),
                    });
                }
                _ => return Err(Failure::internal("a row that no clause of MERGE is for")),
            }
        }
        self.staged(rows, changes, &batch)
    }

    /// Fails with 21000 if several source rows of a `MERGE` change the same row. `rows` must be all rows of the statement.
    pub fn check_once(&self, rows: &[StagedRow]) -> Result<()> {
        if !matches!(self.kind, SinkKind::Merge { .. }) {
            return Ok(());
        }
        let is_old = |row: &&StagedRow| matches!(row.expected, Expected::Version { .. });
        let mut seen = HashSet::new();
        if rows.iter().filter(is_old).all(|row| seen.insert(&row.key)) {
            return Ok(());
        }
        Err(merged_twice())
    }

    fn delete(&self, batch: &RecordBatch) -> Result<Staged> {
        let identity = Identity::of(batch)?;
        let rows = (0..batch.num_rows())
            .map(|i| identity.staged(i, None))
            .collect::<Result<Vec<_>>>()?;
        let mut changes = Vec::new();
        if !self.watched.is_empty() {
            for i in 0..batch.num_rows() {
                let before = Some(self.before(batch, i, identity.key(i))?);
                let after = None;
                changes.push(Change { before, after });
            }
        }
        self.staged(rows, changes, batch)
    }

    /// A row as it was.
    fn before(&self, batch: &RecordBatch, row: usize, key: &[u8]) -> Result<Watched> {
        let first = batch.num_columns() - self.watched.len();
        let value = |(at, column): (usize, &usize)| {
            let data_type = &self.collection.columns[*column].data_type;
            value_at(batch.column(first + at), row, data_type)
        };
        let values = self.watched.iter().enumerate().map(value);
        Ok(Watched {
            key: key.into(),
            values: values.collect::<Result<_>>()?,
        })
    }

    /// Computes `RETURNING` for a batch in which the table's columns begin at position `first`. `written` has the
    /// new versions of its rows.
    pub(super) fn returned(
        &self,
        batch: &RecordBatch,
        first: usize,
        written: &[StagedRow],
    ) -> Result<Option<RecordBatch>> {
        let Some(returning) = &self.returning else {
            return Ok(None);
        };
        let column = |output: &OutputColumn| match output {
            OutputColumn::Column(c) => Ok(batch.column(first + c).clone()),
            OutputColumn::Surrogate => Ok(batch.column(0).clone()),
            OutputColumn::Version => Ok(batch.column(1).clone()),
            OutputColumn::Key => {
                let new = written.iter().filter(|row| row.row.is_some());
                let keys: Vec<&[u8]> = new.map(|row| &*row.key).collect();
                Ok(Arc::new(BinaryArray::from(keys)) as ArrayRef)
            }
            other => Err(Failure::internal(format!("RETURNING {other:?}"))),
        };
        let columns: Vec<ArrayRef> = returning.output.iter().map(column).collect::<Result<_>>()?;
        let fields = columns.iter();
        let fields = fields.map(|own| Field::new("", own.data_type().clone(), true));
        let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let input = RecordBatch::try_new_with_options(schema, columns, &options);
        let input = input.map_err(arrow_failure)?;
        returning.projection.apply(&input).map(Some)
    }

    fn staged(
        &self,
        rows: Vec<StagedRow>,
        changes: Vec<Change>,
        batch: &RecordBatch,
    ) -> Result<Staged> {
        let returning = self.returned(batch, ROW_IDENTITY.len(), &rows)?;
        Ok(Staged {
            rows,
            affected: batch.num_rows() as u64,
            returning,
            changes,
            unchanged: Vec::new(),
        })
    }
}

/// An accessor for the leading columns of a batch, which identify each row and the version of it that was read.
pub(super) struct Identity<'a> {
    batch: &'a RecordBatch,
}

impl Identity<'_> {
    pub(super) fn of(batch: &RecordBatch) -> Result<Identity<'_>> {
        if batch.num_columns() < ROW_IDENTITY.len() {
            return Err(Failure::internal(
                "rows to be written came without their identity",
            ));
        }
        Ok(Identity { batch })
    }

    fn key(&self, row: usize) -> &[u8] {
        self.batch.column(3).as_binary::<i32>().value(row)
    }

    pub(super) fn staged(&self, row: usize, new: Option<Box<[u8]>>) -> Result<StagedRow> {
        let surrogate = self.batch.column(0).as_primitive::<Int64Type>().value(row);
        let version = self.batch.column(1).as_primitive::<Int64Type>().value(row);
        let shard = self.batch.column(2).as_primitive::<Int32Type>().value(row);
        Ok(StagedRow {
            shard: ShardId(shard as u16),
            key: self.key(row).into(),
            expected: expected(surrogate, version)?,
            row: new,
        })
    }
}

pub(super) fn expected(surrogate: i64, version: i64) -> Result<Expected> {
    let surrogate = u32::try_from(surrogate)
        .ok()
        .and_then(Surrogate::new)
        .ok_or_else(|| Failure::internal(format!("{surrogate} is no surrogate")))?;
    Ok(Expected::Version {
        surrogate,
        version: CommitTs(version as u64),
    })
}

pub fn shard_of(collection: &Collection, key: &[u8], environment: &Environment) -> ShardId {
    collection.shard_of(key, environment.key_seed, environment.shards)
}

/// Encodes the primary key of a row. Returns `None` if the table has hidden ids instead of a key. Fails with 54000 if the
/// key is too long.
pub(super) fn key_of(collection: &Collection, values: &[Value]) -> Result<Option<Box<[u8]>>> {
    if !collection.has_key() {
        return Ok(None);
    }
    let key = key::of_all(collection.key.iter().map(|column| &values[*column]))?;
    key::check_length(&key)?;
    Ok(Some(key.into()))
}

/// Generates the key of a new row in a table without a primary key.
fn hidden_key(table: &Collection, row: &[Value], environment: &Environment) -> Result<Box<[u8]>> {
    let timestamp = (environment.row_ids)(table.timestamps_per_hidden_key());
    let prefix = table.shard_prefix(row)?;
    Ok(table
        .hidden_key(timestamp, &prefix, environment.key_seed)
        .into())
}

/// Returns the key of a row that changes from the values `old` to `new`, if that is not `key` any more.
pub(super) fn changed_key(
    table: &Collection,
    key: &[u8],
    old: &[Value],
    new: &[Value],
    environment: &Environment,
) -> Result<Option<Box<[u8]>>> {
    match key_of(table, new)? {
        Some(new) => Ok((*new != *key).then_some(new)),
        None if table.shard_prefix(old)? == table.shard_prefix(new)? => Ok(None),
        None => hidden_key(table, new, environment).map(Some),
    }
}

pub(crate) fn encode(collection: &Collection, values: &[Value]) -> Result<Vec<u8>> {
    row::encode(values, &types(collection))
}

pub fn types(collection: &Collection) -> Vec<DataType> {
    collection.columns.iter().map(|c| c.data_type).collect()
}

/// Fails with 23502 if a NOT NULL column or a key column is NULL.
pub(crate) fn check_not_null(collection: &Collection, values: &[Value]) -> Result<()> {
    for (i, (column, value)) in collection.columns.iter().zip(values).enumerate() {
        if value.is_null() && (column.not_null || collection.is_key(i)) {
            return Err(Failure::new(
                SqlState::NotNullViolation,
                format!(
                    "null value in column \"{}\" of relation \"{}\" violates not-null constraint",
                    column.name, collection.name
                ),
            )
            .with_detail(failing_row(collection, values))
            .with_object(Object {
                table: Some(collection.name.clone()),
                column: Some(column.name.clone()),
                constraint: None,
            }));
        }
    }
    Ok(())
}

/// Formats a row for the error detail of a constraint violation. Values are cut to 64 characters, as in PostgreSQL. Dropped
/// columns and the hidden columns of indexes are left out.
pub(crate) fn failing_row(collection: &Collection, values: &[Value]) -> String {
    let is_shown =
        |at: usize| !collection.columns[at].is_hidden || collection.document() == Some(at);
    let cells: Vec<String> = values
        .iter()
        .enumerate()
        .filter(|(at, _)| is_shown(*at))
        .map(|(_, value)| {
            if value.is_null() {
                return "null".to_owned();
            }
            let mut text = String::new();
            nodedb_types::text::format(value, &mut text);
            match text.char_indices().nth(64) {
                Some((end, _)) => format!("{}...", &text[..end]),
                None => text,
            }
        })
        .collect();
    format!("Failing row contains ({}).", cells.join(", "))
}

/// Creates the write that inserts one row. `values` must already have the columns' types and have passed the checks.
pub fn insert_row(
    collection: &Collection,
    values: Vec<Value>,
    on_conflict: OnConflict,
    environment: &Environment,
) -> Result<RowWrite> {
    let key = match key_of(collection, &values)? {
        Some(key) => key,
        None => hidden_key(collection, &values, environment)?,
    };
    Ok(RowWrite {
        shard: shard_of(collection, &key, environment),
        action: RowAction::Insert {
            row: encode(collection, &values)?.into(),
            on_conflict,
        },
        key,
    })
}

/// Creates the 21000 error for an `ON CONFLICT DO UPDATE` that affects the same row twice.
pub fn affected_twice() -> Failure {
    Failure::new(
        SqlState::CardinalityViolation,
        "ON CONFLICT DO UPDATE command cannot affect row a second time",
    )
    .with_hint(
        "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.",
    )
}

/// Removes or rejects writes with duplicate primary keys. A duplicate fails with 23505 in a plain `INSERT`, and
/// with 21000 under `ON CONFLICT DO UPDATE`. In all other cases, only the first write is kept.
pub fn distinct(collection: &Collection, writes: Vec<RowWrite>) -> Result<Vec<RowWrite>> {
    if writes.len() < 2 {
        return Ok(writes);
    }
    let mut seen: HashSet<Box<[u8]>> = HashSet::with_capacity(writes.len());
    let mut kept = Vec::with_capacity(writes.len());
    for write in writes {
        if seen.insert(write.key.clone()) {
            kept.push(write);
            continue;
        }
        match &write.action {
            RowAction::Insert {
                on_conflict: OnConflict::Fail,
                ..
            } => return Err(collection.duplicate_key(&write.key)),
            RowAction::Insert {
                on_conflict: OnConflict::Rewrite(_),
                ..
            } => return Err(affected_twice()),
            RowAction::Insert {
                on_conflict: OnConflict::Nothing,
                ..
            }
            | RowAction::Put { .. }
            | RowAction::Rewrite(_) => {}
        }
    }
    Ok(kept)
}
