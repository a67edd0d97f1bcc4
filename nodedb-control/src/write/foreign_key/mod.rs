//! Keys that depend on rows: the entries of unique indexes, and foreign keys.
//!
//! A write that changes them is staged in a transaction. When its rows are locked and written, the entries
//! of its unique indexes follow, then its foreign keys are looked after:
//!
//! * The row that a new foreign key refers to is locked in the weakest way ([`Lock::KeyShare`]), so it
//!   stays. In a unique index it is the entry that is locked.
//! * When a key goes that others refer to, their rows are looked for at the newest snapshot. Whoever
//!   adds one meanwhile needs the lock that the statement has. These rows are changed or deleted as their
//!   foreign key says, by statements whose own changes are looked after in turn.
//! * What may not be at the end of the statement is looked at last; what a foreign key defers, when the
//!   transaction commits ([`deferred`]).

mod deferred;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{
    Get, Lock, LockRow, LockRows, LockWaiting, Locked, OnConflict, OutputColumn, RowAction,
    RowWrite, WriteBatch,
};
use nodedb_bridge::request::Op;
use nodedb_query::catalog::{qualified, quoted};
use nodedb_query::plan::{Arbiters, Change, Plan, Staged, Taken, Watched, WritePlan, WriteSource};
use nodedb_types::failure::Object;
use nodedb_types::schema::{Reference, ReferenceAction};
use nodedb_types::{
    Collection, CollectionId, CoreId, Failure, Index, Result, ShardId, SqlState, Value, key, row,
};

use super::row_locks::lock_rows;
use super::{Done, Drained, Target, audit, check_size, done_of, drain, existing, write_bytes};
use crate::catalog::Snapshot;
use crate::execute::nested::RunAs;
use crate::execute::read;
use crate::persist::store;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::two_phase::cut;
use crate::transaction::{self, Command, StatementContext};

pub(super) use super::new_rows::NewRows;

/// Keys that one statement about the rows of a foreign key names.
const KEYS_AT_A_TIME: usize = 256;

/// What a statement has changed of a collection, as far as keys depend on it.
pub(super) struct Step {
    collection: Arc<Collection>,
    watched: Arc<[usize]>,
    changes: Vec<Change>,
}

/// What must be so at the end of the statement.
enum Check {
    /// Keys of a collection are there. They stand in a foreign key of `of`.
    Present {
        of: Arc<Collection>,
        reference: Reference,
        keys: BTreeSet<Box<[u8]>>,
    },
    /// No row of `of` refers to these keys.
    Unused {
        to: Arc<Collection>,
        of: Arc<Collection>,
        reference: Reference,
        keys: Vec<Vec<Value>>,
    },
}

/// Runs a write on whose rows other keys depend.
pub(super) async fn write(
    caller: &StatementContext,
    command: &Command,
    plan: WritePlan,
) -> Result<Done> {
    let (done, step) = rows(caller, command, plan).await?;
    settle(caller, command, [step].into()).await?;
    Ok(done)
}

/// Writes the rows alone.
pub(super) async fn rows(
    caller: &StatementContext,
    command: &Command,
    plan: WritePlan,
) -> Result<(Done, Step)> {
    let target = Target {
        collection: plan.collection,
        returning: plan.returning,
    };
    let watched = plan.watched;
    let step = |changes| Step {
        collection: target.collection.clone(),
        watched: watched.clone(),
        changes,
    };
    let drained = match plan.source {
        WriteSource::Keyed(writes) => Drained::Writes(writes),
        WriteSource::Read { read, sink } => drain(caller, *read, &sink).await?,
    };
    let (staged, done, changes) = match drained {
        Drained::Writes(writes) => {
            let staged = decided(caller, &target, &watched, plan.arbiters, writes).await?;
            lock_unchanged(caller, command, &target, staged.unchanged).await?;
            let done = done_of(caller, staged.affected, staged.returning)?;
            (staged.rows, done, staged.changes)
        }
        Drained::Staged {
            rows,
            done,
            changes,
        } => (rows, done, changes),
    };
    command.check_seen(&staged)?;
    super::staged::stage(caller, command, &target, staged).await?;
    let table = &target.collection;
    if table.is_audited && done.affected > 0 {
        let written = audit::written(caller, command, table, plan.command, done.affected);
        Box::pin(written).await?;
    }
    Ok((done, step(changes)))
}

/// Locks the rows that an upsert has left unchanged. If one has a newer version, the statement runs again and tests
/// its condition on that version.
async fn lock_unchanged(
    caller: &StatementContext,
    command: &Command,
    target: &Target,
    rows: Vec<LockRow>,
) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let all = LockRows {
        collection: target.collection.id,
        rows,
        lock: Lock::NoKeyUpdate,
        waiting: LockWaiting::Wait,
    };
    let locked = Box::pin(lock_rows(caller, command, all)).await?;
    match locked.contains(&Locked::Changed) {
        true => Err(transaction::changed_meanwhile().retryable()),
        false => Ok(()),
    }
}

/// Decides on writes by key from the rows that are there.
async fn decided(
    caller: &StatementContext,
    target: &Target,
    watched: &[usize],
    arbiters: Option<Arbiters>,
    writes: Vec<RowWrite>,
) -> Result<Staged> {
    check_size(caller, writes.iter().map(write_bytes).sum())?;
    let (statement, _guard) = caller.snapshot();
    let mut others = Vec::new();
    let taken = match &arbiters {
        None => None,
        Some(arbiters) => {
            let entries = arbiters.entries(&target.collection, &writes)?;
            let mut all: Vec<Taken> = Vec::new();
            for (index, entries) in arbiters.indexes.iter().zip(entries) {
                let taken = taken(caller, &statement, &target.collection, index, entries).await?;
                others.extend(taken.values().cloned());
                all.push(taken);
            }
            Some((arbiters, all))
        }
    };
    let facts = &caller.worker.node.facts;
    let place = |key: &[u8]| {
        let collection = &target.collection;
        collection.shard_of(key, facts.key_seed, facts.shards)
    };
    let others = others.into_iter().map(|key| (place(&key), key));
    let existing = existing(caller, &statement, target, &writes, others.collect()).await?;
    let arbiters = taken.map(|(arbiters, taken)| (arbiters.clone(), taken));
    super::stage(caller, target, watched, arbiters, writes, existing).await
}

fn shard_of(caller: &StatementContext, key: &[u8]) -> ShardId {
    let facts = &caller.worker.node.facts;
    key::shard_of(key, facts.key_seed, facts.shards)
}

/// The keys of the rows that have these entries in a unique index.
async fn taken(
    caller: &StatementContext,
    statement: &Arc<nodedb_bridge::request::Statement>,
    collection: &Collection,
    index: &Index,
    entries: Vec<Box<[u8]>>,
) -> Result<Taken> {
    let Some(unique) = index.entries(collection) else {
        return Err(Failure::internal("an arbiter that is not unique"));
    };
    let keys = entries.into_iter().map(|key| (shard_of(caller, &key), key));
    let get = Get {
        collection: unique.id,
        keys: keys.collect(),
        filter: None,
        output: [
            OutputColumn::Key,
            OutputColumn::Column(unique.columns.len() - 1),
        ]
        .into(),
    };
    let batches = read::fetch(caller, statement, get).await?;
    let bytes = |batch: &RecordBatch, column: usize, row: usize| -> Box<[u8]> {
        batch.column(column).as_binary::<i32>().value(row).into()
    };
    let of_batch = |batch| {
        let rows = 0..RecordBatch::num_rows(batch);
        rows.map(move |row| (bytes(batch, 0, row), bytes(batch, 1, row)))
    };
    Ok(batches.iter().flat_map(of_batch).collect())
}

/// Brings every key that depends on a change up to date, and checks what must be.
pub(super) async fn settle(
    caller: &StatementContext,
    command: &Command,
    mut steps: VecDeque<Step>,
) -> Result<()> {
    let mut checks = Vec::new();
    while let Some(step) = steps.pop_front() {
        if step.changes.is_empty() {
            continue;
        }
        let catalog = command.open.catalog();
        for index in catalog.indexes_of(step.collection.id) {
            enter(caller, command, &step, index).await?;
        }
        for reference in &step.collection.references {
            let keys = new_references(&catalog, &step, reference)?;
            if !keys.is_empty() {
                checks.push(Check::Present {
                    of: step.collection.clone(),
                    reference: reference.clone(),
                    keys,
                });
            }
        }
        for (of, reference, gone) in &referring(caller, command, &step).await? {
            for (action, gone) in by_action(reference, gone) {
                let unused = |keys| Check::Unused {
                    to: step.collection.clone(),
                    of: of.clone(),
                    reference: reference.clone(),
                    keys,
                };
                match action {
                    ReferenceAction::NoAction => {
                        let keys = gone.into_iter().filter(|gone| !gone.is_there);
                        checks.push(unused(keys.map(|gone| gone.before).collect()));
                    }
                    ReferenceAction::Restrict => {
                        let keys = gone.into_iter().map(|gone| gone.before).collect();
                        check(caller, command, unused(keys)).await?;
                    }
                    _ => {
                        // The default may be the very key that goes.
                        if action == ReferenceAction::SetDefault {
                            checks.push(unused(gone.iter().map(|g| g.before.clone()).collect()));
                        }
                        steps.extend(follow(caller, command, of, reference, action, gone).await?);
                    }
                }
            }
        }
    }
    for one in checks {
        if let Some(now) = deferred::defer(command, one)? {
            check(caller, command, now).await?;
        }
    }
    Ok(())
}

/// A foreign key with its collection, and keys that it may refer to and that have gone.
type Referred = (Arc<Collection>, Reference, Vec<Gone>);

/// The foreign keys that a step concerns. Nobody changes their collections from now on.
async fn referring(
    caller: &StatementContext,
    command: &Command,
    step: &Step,
) -> Result<Vec<Referred>> {
    loop {
        let catalog = command.open.catalog();
        let mut all = Vec::new();
        for (of, reference) in catalog.references_to(step.collection.id) {
            let gone = gone(step, reference)?;
            if !gone.is_empty() {
                table::share(caller, of.id).await?;
                all.push((of.clone(), reference.clone(), gone));
            }
        }
        // Who had one of them before may have put another in its place.
        if command.open.catalog_version() == catalog.version() {
            return Ok(all);
        }
    }
}

/// Writes the entries of a unique index: those that go before those that come, so that rows can
/// exchange their values.
async fn enter(
    caller: &StatementContext,
    command: &Command,
    step: &Step,
    index: &Index,
) -> Result<()> {
    let Some(entries) = index.entries(&step.collection) else {
        return Ok(());
    };
    let columns = index.entry_columns();
    let types: Vec<_> = entries.columns.iter().map(|c| c.data_type).collect();
    let (mut old, mut new) = (Vec::new(), Vec::new());
    let entry = |row: &Option<Watched>| match row {
        Some(row) => row.key_of(&step.watched, &columns),
        None => Ok(None),
    };
    for change in &step.changes {
        let (before, after) = (entry(&change.before)?, entry(&change.after)?);
        let key = |row: &Option<Watched>| row.as_ref().map(|row| row.key.clone());
        if before == after && key(&change.before) == key(&change.after) {
            continue;
        }
        if let Some(before) = before {
            old.push(store::deletion(shard_of(caller, &before), before));
        }
        if let (Some(after), Some(row)) = (after, &change.after) {
            key::check_length(&after)?;
            let values = row.known(&step.watched, &columns).unwrap_or_default();
            let values = values.into_iter().cloned();
            let values: Vec<Value> = values.chain([Value::Bytea(row.key.to_vec())]).collect();
            new.push(RowWrite {
                shard: shard_of(caller, &after),
                key: after,
                action: RowAction::Insert {
                    row: row::encode(&values, &types)?.into(),
                    on_conflict: OnConflict::Fail,
                },
            });
        }
    }
    for writes in [old, new] {
        let written = put(caller, command, entries.id, writes).await;
        written.map_err(|failure| match failure.code() {
            SqlState::UniqueViolation => {
                let mut duplicate = step.collection.duplicate(index.name.to_string());
                if failure.retry() {
                    duplicate = duplicate.retryable();
                }
                match failure.detail() {
                    Some(detail) => duplicate.with_detail(detail),
                    None => duplicate,
                }
            }
            _ => failure,
        })?;
    }
    Ok(())
}

/// Writes rows of a hidden collection by their keys.
pub(crate) async fn put(
    caller: &StatementContext,
    command: &Command,
    collection: CollectionId,
    writes: Vec<RowWrite>,
) -> Result<()> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = &caller.within_statement();
    let mut by_core: BTreeMap<CoreId, Vec<RowWrite>> = BTreeMap::new();
    for write in writes {
        command.open.write(write.shard);
        let core = dispatcher.core_of(write.shard);
        by_core.entry(core).or_default().push(write);
    }
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        for rows in cut(rows, write_bytes) {
            let op = Op::Write(WriteBatch {
                collection,
                rows,
                returning: None,
            });
            let reader = dispatcher.send(core, statement, op).await;
            dispatcher.written(reader).await?;
        }
        Ok(())
    });
    let all = futures::future::try_join_all(lanes);
    unless_deadlocked(caller, command, all).await.map(drop)
}

/// The collection whose keys a foreign key refers to, and the order of its columns in these keys: the
/// collection itself, or the entries of a unique index.
fn referred(
    catalog: &Snapshot,
    to: &Collection,
    reference: &Reference,
) -> Result<(CollectionId, Vec<usize>)> {
    let order = |key: &[usize]| -> Vec<usize> {
        let columns = &reference.to_columns;
        let place = |column: &usize| columns.iter().position(|c| c == column);
        key.iter().filter_map(place).collect()
    };
    if reference.is_to(&to.key) {
        return Ok((to.id, order(&to.key)));
    }
    let unique = catalog.indexes_of(to.id).find_map(|index| {
        let is_meant = index.is_key() && reference.is_to(&index.columns);
        let unique = index.unique.filter(|_| is_meant)?;
        Some((unique.entries, order(&index.columns)))
    });
    unique.ok_or_else(|| Failure::internal("a foreign key to columns that are not unique"))
}

/// Keys that a statement's rows refer to by now, as bytes of the collection that has them.
fn new_references(
    catalog: &Snapshot,
    step: &Step,
    reference: &Reference,
) -> Result<BTreeSet<Box<[u8]>>> {
    let to = target(catalog, reference)?;
    let (_, order) = referred(catalog, &to, reference)?;
    let mut keys = BTreeSet::new();
    for change in &step.changes {
        let values = |row: &Option<Watched>| {
            let values = row.as_ref()?.known(&step.watched, &reference.columns)?;
            Some(values.into_iter().cloned().collect::<Vec<_>>())
        };
        let Some(after) = values(&change.after) else {
            continue;
        };
        if values(&change.before).as_ref() == Some(&after) {
            continue;
        }
        let mut bytes = Vec::new();
        for at in &order {
            let column = &to.columns[reference.to_columns[*at]];
            let value = after[*at].clone();
            let Ok(value) = value.coerce(&column.data_type) else {
                return Err(not_present(&step.collection, reference, &to, &after));
            };
            key::encode(&value, &mut bytes)?;
        }
        keys.insert(bytes.into());
    }
    Ok(keys)
}

fn target(catalog: &Snapshot, reference: &Reference) -> Result<Arc<Collection>> {
    let to = catalog.collection_by_id(reference.to).cloned();
    to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))
}

/// A key that a row had and has no more.
#[derive(Clone)]
struct Gone {
    before: Vec<Value>,
    /// What the row has now; `None` when it was deleted.
    after: Option<Vec<Value>>,
    /// Another row of the statement has it now.
    is_there: bool,
}

/// Keys that foreign keys refer to and that their rows have no more.
fn gone(step: &Step, reference: &Reference) -> Result<Vec<Gone>> {
    let values = |row: &Option<Watched>| {
        let values = row.as_ref()?.known(&step.watched, &reference.to_columns)?;
        Some(values.into_iter().cloned().collect::<Vec<_>>())
    };
    let key = |values: &Vec<Value>| key::of_all(values);
    let mut gone: HashMap<Vec<u8>, Gone> = HashMap::new();
    let mut there = BTreeSet::new();
    for change in &step.changes {
        let (before, after) = (values(&change.before), values(&change.after));
        if let Some(after) = &after {
            there.insert(key(after)?);
        }
        let Some(before) = before else {
            continue;
        };
        let bytes = key(&before)?;
        let is_same = after.as_ref().map(key).transpose()?.as_ref() == Some(&bytes);
        if !is_same {
            // What an update leaves NULL refers to nothing.
            let nulls = || reference.to_columns.iter().map(|_| Value::Null).collect();
            let after = change.after.as_ref().map(|_| after.unwrap_or_else(nulls));
            let is_there = false;
            gone.insert(
                bytes,
                Gone {
                    before,
                    after,
                    is_there,
                },
            );
        }
    }
    let gone = gone.into_iter().map(|(bytes, mut gone)| {
        gone.is_there = there.contains(&bytes);
        gone
    });
    Ok(gone.collect())
}

/// Keys by what becomes of the rows that refer to them.
fn by_action(reference: &Reference, gone: &[Gone]) -> Vec<(ReferenceAction, Vec<Gone>)> {
    let (changed, deleted): (Vec<_>, Vec<_>) =
        gone.iter().cloned().partition(|gone| gone.after.is_some());
    [
        (reference.on_delete, deleted),
        (reference.on_update, changed),
    ]
    .into_iter()
    .filter(|(_, keys)| !keys.is_empty())
    .collect()
}

/// Names and parameters of the condition that a row refers to one of some keys.
struct Referring<'a> {
    of: &'a Collection,
    reference: &'a Reference,
    parameters: Vec<Value>,
}

impl Referring<'_> {
    fn parameter(&mut self, value: Value) -> String {
        self.parameters.push(value);
        format!("${}", self.parameters.len())
    }

    fn column(&self, at: usize) -> String {
        quoted(&self.of.columns[self.reference.columns[at]].name)
    }

    fn is(&mut self, key: &[Value]) -> String {
        let values = key.iter().enumerate();
        let terms = values.map(|(at, value)| {
            let column = self.column(at);
            format!("{column} = {}", self.parameter(value.clone()))
        });
        terms.collect::<Vec<_>>().join(" AND ")
    }

    fn is_one_of<'k>(&mut self, keys: impl Iterator<Item = &'k Vec<Value>>) -> String {
        if self.reference.columns.len() == 1 {
            let values = keys.map(|key| self.parameter(key[0].clone()));
            let values: Vec<String> = values.collect();
            return format!("{} IN ({})", self.column(0), values.join(", "));
        }
        let terms: Vec<String> = keys.map(|key| format!("({})", self.is(key))).collect();
        terms.join(" OR ")
    }
}

/// Changes or deletes the rows that refer to keys which have gone; gives what that has changed.
async fn follow(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    action: ReferenceAction,
    gone: Vec<Gone>,
) -> Result<Vec<Step>> {
    // None of the statements sees what another has changed.
    let (caller, command) = newest(caller, command);
    let mut steps = Vec::new();
    for keys in gone.chunks(KEYS_AT_A_TIME) {
        let mut rows = Referring {
            of,
            reference,
            parameters: Vec::new(),
        };
        let is_cascade = action == ReferenceAction::Cascade;
        let is_deleted = is_cascade && keys[0].after.is_none();
        let table = qualified(&of.name);
        let mut text = match is_deleted {
            true => format!("DELETE FROM {table}"),
            false => format!("UPDATE {table} SET "),
        };
        if !is_deleted {
            let mut assigned = Vec::new();
            for at in 0..reference.columns.len() {
                let value = match action {
                    ReferenceAction::SetNull => "NULL".to_owned(),
                    ReferenceAction::SetDefault => "DEFAULT".to_owned(),
                    _ => {
                        let mut cases = String::from("CASE");
                        for key in keys {
                            let new = key.after.as_ref().and_then(|after| after.get(at));
                            let new = new.cloned().unwrap_or(Value::Null);
                            let data_type = of.columns[reference.columns[at]].data_type;
                            let condition = rows.is(&key.before);
                            let new = rows.parameter(new.coerce(&data_type)?);
                            cases.push_str(&format!(" WHEN {condition} THEN {new}"));
                        }
                        cases + " END"
                    }
                };
                assigned.push(format!("{} = {value}", rows.column(at)));
            }
            text.push_str(&assigned.join(", "));
        }
        let condition = rows.is_one_of(keys.iter().map(|key| &key.before));
        text.push_str(&format!(" WHERE {condition}"));
        let mut caller = caller.clone();
        let Plan::Write(plan) = RunAs::owner_of(of).plan(&mut caller, &text, rows.parameters)?
        else {
            return Err(Failure::internal("a write became a read"));
        };
        let (_, step) = Box::pin(self::rows(&caller, &command, *plan)).await?;
        steps.push(step);
    }
    Ok(steps)
}

/// The next statement of the transaction, which reads what is committed by now.
fn newest(caller: &StatementContext, command: &Command) -> (StatementContext, Command) {
    let command = command.again().at_newest();
    let mut caller = caller.clone();
    caller.command = Some(command.clone());
    (caller, command)
}

async fn check(caller: &StatementContext, command: &Command, check: Check) -> Result<()> {
    match check {
        Check::Present {
            of,
            reference,
            keys,
        } => present(caller, command, &of, &reference, keys).await,
        Check::Unused {
            to,
            of,
            reference,
            keys,
        } => unused(caller, command, &to, &of, &reference, keys).await,
    }
}

/// Locks the rows that a foreign key refers to; 23503 when one of them is not there.
async fn present(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: BTreeSet<Box<[u8]>>,
) -> Result<()> {
    let catalog = command.open.catalog();
    let to = target(&catalog, reference)?;
    let (collection, order) = referred(&catalog, &to, reference)?;
    let dispatcher = &caller.worker.dispatcher;
    let statement = &caller.within_statement();
    let mut by_core: BTreeMap<CoreId, Vec<LockRow>> = BTreeMap::new();
    let facts = &caller.worker.node.facts;
    for key in keys {
        let shard = match collection == to.id {
            true => to.shard_of(&key, facts.key_seed, facts.shards),
            false => shard_of(caller, &key),
        };
        command.open.enter(shard);
        let read = None;
        let row = LockRow { shard, key, read };
        let core = dispatcher.core_of(shard);
        by_core.entry(core).or_default().push(row);
    }
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        for rows in cut(rows, |row| row.key.len() + 32) {
            let keys: Vec<_> = rows.iter().map(|row| row.key.clone()).collect();
            let op = Op::Lock(LockRows {
                collection,
                rows,
                lock: Lock::KeyShare,
                waiting: LockWaiting::Wait,
            });
            let reader = dispatcher.send(core, statement, op).await;
            let locked = dispatcher.locked(reader).await?;
            let mut each = keys.into_iter().zip(locked);
            if let Some((key, _)) = each.find(|(_, locked)| *locked != Locked::Held) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    });
    let all = futures::future::try_join_all(lanes);
    let missing = unless_deadlocked(caller, command, all).await?;
    let Some(missing) = missing.into_iter().flatten().next() else {
        return Ok(());
    };
    let mut values = vec![Value::Null; order.len()];
    let mut rest = &missing[..];
    for at in order {
        let column = &to.columns[reference.to_columns[at]];
        let (value, used) = key::decode(rest, &column.data_type)?;
        values[at] = value;
        rest = &rest[used..];
    }
    Err(not_present(of, reference, &to, &values))
}

fn violation(message: String, of: &Collection, reference: &Reference) -> Failure {
    Failure::new(SqlState::ForeignKeyViolation, message).with_object(Object {
        table: Some(of.name.clone()),
        column: None,
        constraint: Some(reference.name.clone()),
    })
}

fn shown(collection: &Collection, columns: &[usize], values: &[Value]) -> String {
    let shown = values.iter().map(|value| {
        let mut text = String::new();
        nodedb_types::text::format(value, &mut text);
        text
    });
    let shown: Vec<String> = shown.collect();
    let names = collection.names_of(columns);
    format!("Key ({names})=({})", shown.join(", "))
}

/// The 23503 of a foreign key that refers to nothing.
pub(crate) fn not_present(
    of: &Collection,
    reference: &Reference,
    to: &Collection,
    key: &[Value],
) -> Failure {
    let message = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
        of.name, reference.name
    );
    let key = shown(of, &reference.columns, key);
    let detail = format!("{key} is not present in table \"{}\".", to.name);
    violation(message, of, reference).with_detail(detail)
}

/// 23503 when a row refers to one of the keys.
async fn unused(
    caller: &StatementContext,
    command: &Command,
    to: &Collection,
    of: &Collection,
    reference: &Reference,
    keys: Vec<Vec<Value>>,
) -> Result<()> {
    let (caller, _) = newest(caller, command);
    for keys in keys.chunks(KEYS_AT_A_TIME) {
        let mut rows = Referring {
            of,
            reference,
            parameters: Vec::new(),
        };
        let columns: Vec<String> = (0..reference.columns.len())
            .map(|at| rows.column(at))
            .collect();
        let condition = rows.is_one_of(keys.iter());
        let text = format!(
            "SELECT {} FROM {} WHERE {condition} LIMIT 1",
            columns.join(", "),
            qualified(&of.name)
        );
        let found = RunAs::owner_of(of)
            .query(&caller, &text, rows.parameters)
            .await?;
        let Some(batch) = found.iter().find(|batch| batch.num_rows() > 0) else {
            continue;
        };
        let mut key = Vec::new();
        for (at, column) in reference.columns.iter().enumerate() {
            let data_type = &of.columns[*column].data_type;
            key.push(nodedb_types::arrow_map::value_at(
                batch.column(at),
                0,
                data_type,
            )?);
        }
        let message = format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
            to.name, reference.name, of.name
        );
        let key = shown(to, &reference.to_columns, &key);
        let detail = format!("{key} is still referenced from table \"{}\".", of.name);
        return Err(violation(message, of, reference).with_detail(detail));
    }
    Ok(())
}
