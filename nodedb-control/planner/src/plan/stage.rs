//! Applies writes by key to the existing rows in control, as a core would. It serves statements that span
//! cores or that change columns of unique indexes and foreign keys.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::types::{Int32Type, Int64Type};
use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::expression::Rewrite;
use nodedb_bridge::plan::{
    Expected, LockRow, OnConflict, OutputColumn, RowAction, RowWrite, StagedRow,
};
use nodedb_expr::catalog::environment::Environment;
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, DataType, Index, Result, ShardId, Value, key};

use super::Returning;
use super::upsert::{Conflict, QueriedUpdate};
use super::write::{Staged, affected_twice, changed_key, expected, shard_of, types};

/// The old and new values of one changed row, for checking unique and foreign keys. It holds only the columns that
/// these keys need.
#[derive(Debug)]
pub struct Change {
    pub before: Option<Watched>,
    pub after: Option<Watched>,
}

/// A row's primary key, and its values in the watched columns (those that unique or foreign keys depend on).
#[derive(Debug, Clone)]
pub struct Watched {
    pub key: Box<[u8]>,
    pub values: Vec<Value>,
}

impl Watched {
    /// Returns the row's values in `columns`, such as the columns of a foreign key, or `None` if one is NULL. `self` stores
    /// only some of the table's columns. `watched` must list their positions, and `columns` must be among them.
    pub fn known(&self, watched: &[usize], columns: &[usize]) -> Option<Vec<&Value>> {
        let value = |column: &usize| {
            let at = watched.iter().position(|w| w == column)?;
            self.values.get(at).filter(|value| !value.is_null())
        };
        columns.iter().map(value).collect()
    }

    /// Returns the row's values in `columns`, such as the columns of a foreign key. `self` stores only some of the table's
    /// columns. `watched` must list their positions, and `columns` must be among them.
    pub fn of(&self, watched: &[usize], columns: &[usize]) -> Vec<Value> {
        let value = |column: &usize| {
            self.values
                .get(watched.iter().position(|w| w == column)?)
                .cloned()
        };
        columns
            .iter()
            .map(|column| value(column).unwrap_or(Value::Null))
            .collect()
    }
}

/// How control resolves the conflicts of an `ON CONFLICT` clause. A write without this leaves them to the cores.
#[derive(Clone)]
pub struct Arbiters {
    /// The unique indexes, other than the primary key, in which conflicting rows are looked for.
    pub indexes: Arc<[Arc<Index>]>,
    /// The exclusion constraints for which `DO NOTHING` skips a row. A write with any runs row by row.
    pub exclusions: Arc<[Arc<Index>]>,
    pub on_conflict: OnConflict,
    /// Set if `on_conflict` gets its new values from a query.
    pub queried: Option<Arc<QueriedUpdate>>,
    /// Set if `DO UPDATE` can give a row another key. It tells where that key belongs.
    pub moving: Option<Arc<Environment>>,
}

/// Maps the entries of one unique index to the primary keys of the rows that hold them.
pub type Taken = HashMap<Box<[u8]>, Box<[u8]>>;

/// The key of a row's entry in a unique index; `None` when a value is NULL.
fn entry_of(row: &[u8], index: &Index, types: &[DataType]) -> Result<Option<Box<[u8]>>> {
    let view = RowView::new(row)?;
    let values = index
        .entry_columns()
        .into_iter()
        .map(|column| Ok(view.column(column, &types[column])?.to_owned()));
    let entry = index.entry(values.collect::<Result<_>>()?)?;
    entry
        .map(|values| Ok(key::of_all(&values)?.into()))
        .transpose()
}

impl Arbiters {
    /// Returns the arbiters for writing the outcome of a conflict that is resolved already.
    pub fn resolved(&self) -> Arbiters {
        Arbiters {
            indexes: [].into(),
            queried: None,
            ..self.clone()
        }
    }

    /// Returns the index keys of the rows that `writes` inserts, for looking up conflicts. There is one list for each
    /// unique index that `ON CONFLICT` checks.
    pub fn entries(
        &self,
        collection: &Collection,
        writes: &[RowWrite],
    ) -> Result<Vec<Vec<Box<[u8]>>>> {
        let types = types(collection);
        let of_index = |index: &Arc<Index>| {
            let rows = writes.iter().filter_map(|write| match &write.action {
                RowAction::Insert { row, .. } => entry_of(row, index, &types).transpose(),
                RowAction::Put { .. } | RowAction::Rewrite(_) => None,
            });
            let entries = rows.collect::<Result<HashSet<_>>>()?;
            Ok(entries.into_iter().collect())
        };
        self.indexes.iter().map(of_index).collect()
    }
}

/// Returns the columns to fetch from an existing row in order to compute its new version. They are the row id
/// (surrogate), version, key and shard, followed by all table columns.
pub fn existing_output(collection: &Collection) -> Arc<[OutputColumn]> {
    [
        OutputColumn::Surrogate,
        OutputColumn::Version,
        OutputColumn::Key,
        OutputColumn::Shard,
    ]
    .into_iter()
    .chain((0..collection.columns.len()).map(OutputColumn::Column))
    .collect()
}

struct Existing {
    expected: Expected,
    shard: ShardId,
    values: Vec<Value>,
}

fn read_existing(
    collection: &Collection,
    batches: &[RecordBatch],
    now_us: i64,
) -> Result<HashMap<Box<[u8]>, Existing>> {
    let expiry = collection.expiry();
    let is_expired = |values: &[Value]| {
        let moment = expiry.and_then(|column| values.get(column));
        matches!(moment, Some(Value::TimestampTz(at)) if *at <= now_us)
    };
    let mut found = HashMap::new();
    for batch in batches {
        for i in 0..batch.num_rows() {
            let surrogate = batch.column(0).as_primitive::<Int64Type>().value(i);
            let version = batch.column(1).as_primitive::<Int64Type>().value(i);
            let key: Box<[u8]> = batch.column(2).as_binary::<i32>().value(i).into();
            let shard = batch.column(3).as_primitive::<Int32Type>().value(i);
            let values = collection
                .columns
                .iter()
                .enumerate()
                .map(|(c, column)| value_at(batch.column(4 + c), i, &column.data_type))
                .collect::<Result<Vec<_>>>()?;
            if is_expired(&values) {
                continue;
            }
            let existing = Existing {
                expected: expected(surrogate, version)?,
                shard: ShardId(shard as u16),
                values,
            };
            found.insert(key, existing);
        }
    }
    Ok(found)
}

/// Computes the new rows of a write in the control plane, instead of on a core. It applies each change to the
/// existing row with the same primary key. The results become the transaction's pending (staged) rows.
pub struct Staging<'a> {
    pub collection: &'a Collection,
    /// The current time in microseconds since 1970. Rows that have expired by then count as absent.
    pub now_us: i64,
    pub returning: Option<&'a Returning>,
    /// The positions of the table columns that unique or foreign keys depend on. Their old and new values are reported for
    /// each written row, so that those constraints can be checked.
    pub watched: &'a [usize],
    /// The unique indexes that `ON CONFLICT` checks, and one map per index with the conflicts found there. Each map leads
    /// from an index entry to the primary key of the row that already has it.
    pub arbiters: Option<(&'a Arbiters, Vec<Taken>)>,
}

impl Staging<'_> {
    /// Returns the rows of `existing` that `writes` conflict with and may update, each with its proposed row.
    pub fn conflicts(
        &self,
        writes: &[RowWrite],
        existing: &[RecordBatch],
    ) -> Result<Vec<Conflict>> {
        let existing = read_existing(self.collection, existing, self.now_us)?;
        let (types, mut conflicts) = (types(self.collection), Vec::new());
        for write in writes {
            let RowAction::Insert { row, on_conflict } = &write.action else {
                continue;
            };
            let old = match self.in_the_way(row, &types)? {
                Some((key, _)) => existing.get(&key),
                None => existing
                    .get(&write.key)
                    .filter(|_| matches!(on_conflict, OnConflict::Rewrite(_))),
            };
            conflicts.extend(old.map(|old| Conflict {
                existing: old.values.clone(),
                proposed: row.clone(),
            }));
        }
        Ok(conflicts)
    }

    /// Computes the new row versions that result from applying `writes` to the table's current rows. `existing` must hold
    /// every current row that a write matches, by primary key or in a unique index that `ON CONFLICT` checks. Its batches
    /// must have the columns that [`existing_output`] returns.
    pub fn stage(mut self, writes: Vec<RowWrite>, existing: &[RecordBatch]) -> Result<Staged> {
        let collection = self.collection;
        let existing = read_existing(collection, existing, self.now_us)?;
        let types = types(collection);
        let mut staged = Staged::default();
        let mut shown: Vec<Vec<Value>> = Vec::new();
        let mut written: HashSet<Box<[u8]>> = HashSet::new();
        // The keys that rows have given up for others.
        let mut vacated: HashSet<Box<[u8]>> = HashSet::new();
        for write in writes {
            let (mut key, mut shard, mut action) = (write.key, write.shard, write.action);
            if let RowAction::Insert { row, .. } = &action
                && let Some((other, on_conflict)) = self.in_the_way(row, &types)?
            {
                if matches!(on_conflict, OnConflict::Nothing) {
                    continue;
                }
                if written.contains(&other) {
                    return Err(affected_twice());
                }
                let row = row.clone();
                action = RowAction::Insert { row, on_conflict };
                shard = existing.get(&other).map_or(shard, |old| old.shard);
                key = other;
            } else if let RowAction::Insert { on_conflict, .. } = &action
                && written.contains(&key)
            {
                match on_conflict {
                    OnConflict::Nothing => continue,
                    OnConflict::Fail => return Err(collection.duplicate_key(&key)),
                    OnConflict::Rewrite(_) => return Err(affected_twice()),
                }
            }
            let old = existing.get(&key).filter(|_| !vacated.contains(&key));
            let is_upsert = is_upsert(&action);
            let Some((row, mut expected)) = decide(collection, &key, action, old, &types)? else {
                if let Some(Expected::Version { surrogate, version }) = old.map(|old| old.expected)
                    && is_upsert
                {
                    let read = Some((surrogate, version));
                    staged.unchanged.push(LockRow { shard, key, read });
                }
                continue;
            };
            staged.affected += 1;
            if self.returning.is_some() {
                shown.push(shown_row(row.as_deref(), old, &types)?);
            }
            let before = old
                .filter(|_| !self.watched.is_empty())
                .map(|old| self.watched_of(&key, &old.values));
            if let Some((new_shard, new_key)) =
                self.destination(&key, old, row.as_deref(), &types)?
            {
                if written.contains(&new_key) {
                    return Err(collection.duplicate_key(&new_key));
                }
                vacated.insert(key.clone());
                staged.rows.push(StagedRow {
                    shard,
                    key,
                    expected,
                    row: None,
                });
                (shard, key, expected) = (new_shard, new_key, Expected::Absent);
            }
            if !self.watched.is_empty() {
                let values = row
                    .as_deref()
                    .map(|row| RowView::new(row)?.to_values(&types))
                    .transpose()?;
                let after = values.map(|values| self.watched_of(&key, &values));
                staged.changes.push(Change { before, after });
            }
            if let Some(values) = shown.last_mut() {
                values.push(Value::Bytea(key.to_vec()));
            }
            if self.arbiters.is_some() {
                let old = old
                    .map(|old| row::encode(&old.values, &types))
                    .transpose()?;
                self.note(&key, old.as_deref(), row.as_deref(), &types)?;
                written.insert(key.clone());
            }
            staged.rows.push(StagedRow {
                shard,
                key,
                expected,
                row,
            });
        }
        if let Some(returning) = self.returning {
            staged.returning = Some(returned(collection, returning, &shown)?);
        }
        Ok(staged)
    }

    /// The new shard and key of the row `old`, if an upsert moves it.
    fn destination(
        &self,
        key: &[u8],
        old: Option<&Existing>,
        new: Option<&[u8]>,
        types: &[DataType],
    ) -> Result<Option<Place>> {
        let moving = self
            .arbiters
            .as_ref()
            .and_then(|(arbiters, _)| arbiters.moving.as_deref());
        let (Some(environment), Some(old), Some(new)) = (moving, old, new) else {
            return Ok(None);
        };
        let new = RowView::new(new)?.to_values(types)?;
        let key = changed_key(self.collection, key, &old.values, &new, environment)?;
        Ok(key.map(|key| (shard_of(self.collection, &key, environment), key)))
    }

    fn watched_of(&self, key: &[u8], values: &[Value]) -> Watched {
        let values = self.watched.iter().map(|column| values[*column].clone());
        Watched {
            key: key.into(),
            values: values.collect(),
        }
    }

    /// The key of a row that has a new row's values in a unique index, and what is to be done then.
    fn in_the_way(
        &self,
        row: &[u8],
        types: &[DataType],
    ) -> Result<Option<(Box<[u8]>, OnConflict)>> {
        let Some((arbiters, taken)) = &self.arbiters else {
            return Ok(None);
        };
        for (index, taken) in arbiters.indexes.iter().zip(taken) {
            if let Some(entry) = entry_of(row, index, types)?
                && let Some(key) = taken.get(&entry)
            {
                return Ok(Some((key.clone(), arbiters.on_conflict.clone())));
            }
        }
        Ok(None)
    }

    /// Later rows of the statement meet this one as it is now.
    fn note(
        &mut self,
        key: &[u8],
        old: Option<&[u8]>,
        new: Option<&[u8]>,
        types: &[DataType],
    ) -> Result<()> {
        let Some((arbiters, all)) = &mut self.arbiters else {
            return Ok(());
        };
        for (index, taken) in arbiters.indexes.iter().zip(all) {
            if let Some(old) = old
                && let Some(entry) = entry_of(old, index, types)?
            {
                taken.remove(&entry);
            }
            if let Some(new) = new
                && let Some(entry) = entry_of(new, index, types)?
            {
                taken.insert(entry, key.into());
            }
        }
        Ok(())
    }
}

type Place = (ShardId, Box<[u8]>);

/// Whether an action is an insert with `ON CONFLICT DO UPDATE`.
fn is_upsert(action: &RowAction) -> bool {
    matches!(
        action,
        RowAction::Insert {
            on_conflict: OnConflict::Rewrite(_),
            ..
        }
    )
}

/// The input of `RETURNING` for a written row: its columns, then 1 if the row existed and 0 if it is new. Its key follows.
fn shown_row(new: Option<&[u8]>, old: Option<&Existing>, types: &[DataType]) -> Result<Vec<Value>> {
    let mut values = match new {
        Some(row) => RowView::new(row)?.to_values(types)?,
        None => old.map_or_else(Vec::new, |old| old.values.clone()),
    };
    values.push(Value::Int8(old.is_some().into()));
    Ok(values)
}

/// What becomes of a row, and what must be there for it; `None` when it stays as it is.
type Decided = Option<(Option<Box<[u8]>>, Expected)>;

fn decide(
    collection: &Collection,
    key: &[u8],
    action: RowAction,
    old: Option<&Existing>,
    types: &[DataType],
) -> Result<Decided> {
    Ok(match (action, old) {
        (RowAction::Insert { row, .. } | RowAction::Put { row }, None) => {
            Some((Some(row), Expected::Absent))
        }
        (RowAction::Put { row }, Some(old)) => Some((Some(row), old.expected)),
        (RowAction::Insert { row, on_conflict }, Some(old)) => match on_conflict {
            OnConflict::Fail => return Err(collection.duplicate_key(key)),
            OnConflict::Nothing => None,
            OnConflict::Rewrite(rewrite) => {
                let current = row::encode(&old.values, types)?;
                replaced(rewrite.rewrite(&current, Some(&row))?, old.expected)
            }
        },
        (RowAction::Rewrite(_), None) => None,
        (RowAction::Rewrite(rewrite), Some(old)) => {
            let current = row::encode(&old.values, types)?;
            replaced(rewrite.rewrite(&current, None)?, old.expected)
        }
    })
}

fn replaced(rewrite: Rewrite, expected: Expected) -> Decided {
    match rewrite {
        Rewrite::Keep => None,
        Rewrite::Replace(row) => Some((Some(row.into()), expected)),
        Rewrite::Delete => Some((None, expected)),
    }
}

fn returned(
    collection: &Collection,
    returning: &Returning,
    rows: &[Vec<Value>],
) -> Result<RecordBatch> {
    let positions: Vec<usize> = returning
        .output
        .iter()
        .filter_map(|output| match output {
            OutputColumn::Column(c) => Some(*c),
            OutputColumn::Key => Some(collection.columns.len() + 1),
            _ => None,
        })
        .collect();
    let fields: Vec<(String, DataType)> = positions
        .iter()
        .map(|c| match collection.columns.get(*c) {
            Some(column) => (column.name.clone(), column.data_type),
            None if *c == collection.columns.len() => (String::new(), DataType::Int8),
            None => (String::new(), DataType::Bytea),
        })
        .collect();
    let mut builder = BatchBuilder::new(&fields);
    for row in rows {
        for (i, c) in positions.iter().enumerate() {
            builder.push_value(i, &row[*c])?;
        }
        builder.end_row();
    }
    returning.projection.apply(&builder.finish()?)
}
