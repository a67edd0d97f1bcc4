//! The sync stage: records a write in the same transaction.
//!
//! In a synced table it stamps the changed fields with the present time. A push replaces these stamps afterwards for the
//! fields that it has set. In a subscribed table it adds the write to the outbox. [`super::peer`] has the stamps that
//! peers compare.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{
    CommandNumber, Lock, LockRow, LockRows, LockWaiting, Locked, OnConflict, RowWrite,
};
use nodedb_planner::plan::{Change, Watched};
use nodedb_sync::merge::Stamps;
use nodedb_sync::{CHANGE_BYTES_MAX, Edit, Op, Trigger, Write, to_json};
use nodedb_types::limits::SYNC_KEYS_MAX;
use nodedb_types::properties::Subscribed;
use nodedb_types::{Collection, Column, Failure, Result, SqlState, Value, budget};
use serde::{Deserialize, Serialize};

use super::tracked::{Written, formatted, is_identical};
use super::{peer, write_bytes, write_system};
use crate::catalog::sync::{Kind, shared_columns, stamps_key};
use crate::catalog::system::SYNC;
use crate::persist::store;
use crate::persist::sync::{Entry, PAGE_ROWS, now_us};
use crate::transaction::locks::row::lock_rows;
use crate::transaction::payments::pay_for_rows;
use crate::transaction::routine_calls::TriggerData;
use crate::transaction::{Command, StatementContext, Transaction};
use nodedb_dispatch::route::into_requests;

/// Offline sync: a write that was made on this node to a table that it replicates from another server. It waits in the
/// outbox until it is sent to that server. Its column values are stored as text.
#[derive(Serialize, Deserialize)]
pub struct LocalWrite {
    #[serde(flatten)]
    pub write: Write,
    /// Which statement of its transaction made this write, given as that statement's number.
    #[serde(default)]
    pub statement: Option<u32>,
    /// What an update has added to each integer column. Only the server's schema says which of them are counters.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub differences: BTreeMap<String, i64>,
}

/// A guard that is held while a trigger runs. Writes that enter the sync outbox during that time are marked as made by the
/// trigger.
pub(super) struct Firing {
    transaction: Rc<Transaction>,
    outer: Option<Trigger>,
}

impl Firing {
    pub fn enter(context: &StatementContext, data: Option<&TriggerData>) -> Option<Firing> {
        let (transaction, data) = (context.command.as_ref()?.transaction.clone(), data?);
        let subscribed = data.table.properties.subscribed.as_ref();
        let outer = transaction
            .deferred
            .firing
            .replace(subscribed.map(|own| Trigger {
                table: own.remote.clone(),
                name: data.definition.name.to_string(),
            }));
        Some(Firing { transaction, outer })
    }
}

impl Drop for Firing {
    fn drop(&mut self) {
        self.transaction.deferred.firing.replace(self.outer.take());
    }
}

/// Whether the write applies rows that were pulled from a subscription's server or from a peer. Such rows have already
/// passed the foreign key checks of the node that wrote them.
pub(super) fn is_pulled(context: &StatementContext, table: &Collection) -> bool {
    let is_pull = |command: &Command| command.transaction.deferred.replay.is_pull.get();
    is_recorded_at_once(table) && context.command.as_ref().is_some_and(is_pull)
}

/// Whether the order of a table's writes matters to sync, so that each must pass [`record_at_once`].
pub(super) fn is_recorded_at_once(table: &Collection) -> bool {
    table.properties.subscribed.is_some() || table.properties.has_peers()
}

/// Writes rows to the system table `sys.sync`. No two of `rows` may have the same key.
pub fn put<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    rows: Vec<RowWrite>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        for rows in into_requests(rows, write_bytes) {
            if !rows.is_empty() {
                write_system(context, command, SYNC, rows).await?;
            }
        }
        Ok(())
    })
}

/// Locks the rows with these key bytes until the transaction ends. Returns whether all of them exist.
pub fn lock<'a>(
    context: &'a StatementContext,
    table: &'a Collection,
    keys: &'a [&'a [u8]],
) -> LocalBoxFuture<'a, Result<bool>> {
    Box::pin(async move {
        let config = &context.worker.node.config;
        let row = |key: &&[u8]| LockRow {
            shard: table.shard_of(key, config.key_seed, config.shards),
            key: (*key).into(),
            read: None,
        };
        let rows = LockRows {
            collection: table.id,
            rows: keys.iter().map(row).collect(),
            lock: Lock::NoKeyUpdate,
            waiting: LockWaiting::Wait,
        };
        let locked = lock_rows(context, context.require_command()?, rows).await?;
        let is_held = |own: &Locked| matches!(own, Locked::Held | Locked::Rewritten);
        Ok(locked.len() == keys.len() && locked.iter().all(is_held))
    })
}

/// What has happened to one key. All columns are tracked, so a column's position is that of its value.
struct Step<'a> {
    op: Op,
    row: &'a Watched,
    /// The row before an update.
    old: Option<&'a Watched>,
    /// The positions of the columns that have a new value.
    columns: Vec<usize>,
}

/// A changed key is a deletion and an insert. All deletions come first, because rows can exchange their keys.
fn steps<'a>(changes: &'a [Change], columns: &[usize]) -> [Vec<Step<'a>>; 2] {
    let (mut deletions, mut others) = (Vec::new(), Vec::new());
    for change in changes {
        match (&change.before, &change.after) {
            (Some(old), Some(row)) if old.key == row.key => {
                let columns = Vec::from_iter(
                    columns
                        .iter()
                        .copied()
                        .filter(|at| !is_identical(&old.values[*at], &row.values[*at])),
                );
                others.extend((!columns.is_empty()).then_some(Step {
                    op: Op::Update,
                    row,
                    old: Some(old),
                    columns,
                }));
            }
            (old, new) => {
                deletions.extend(old.iter().map(|row| Step {
                    op: Op::Delete,
                    row,
                    old: None,
                    columns: Vec::new(),
                }));
                others.extend(new.iter().map(|row| Step {
                    op: Op::Insert,
                    row,
                    old: None,
                    columns: columns.to_vec(),
                }));
            }
        }
    }
    [deletions, others]
}

/// Also to an equal one with another text, such as from 1.0 to 1.00: a replica knows a row by that text.
fn changes_key(table: &Collection, change: &Change) -> bool {
    let rows = change.before.as_ref().zip(change.after.as_ref());
    rows.is_some_and(|(old, new)| {
        table
            .key
            .iter()
            .any(|at| !is_identical(&old.values[*at], &new.values[*at]))
    })
}

/// Notes the written keys for pulls and subscriptions, and stamps the rows of a synced table.
pub(super) async fn record(
    context: &StatementContext,
    command: &Command,
    written: &Written,
) -> Result<()> {
    let (table, changes) = (&written.collection, &written.changes);
    if written.affected == 0 || is_pulled(context, table) {
        return Ok(());
    }
    let rows = changes
        .iter()
        .flat_map(|change| [&change.before, &change.after])
        .flatten();
    let mut keys = Vec::from_iter(
        rows.take(4 * SYNC_KEYS_MAX)
            .map(|row| row.of(&written.watched, &table.key)),
    );
    keys.dedup();
    // A load does not report its rows.
    command
        .transaction
        .note_synced(table.id, (!changes.is_empty()).then_some(keys));
    if table.properties.has_peers() && changes.is_empty() {
        return Err(Failure::unsupported("a write that peers cannot see"));
    }
    if is_recorded_at_once(table) {
        return Ok(());
    }
    stamp_all(context, command, table, changes).await
}

async fn stamp_all(
    context: &StatementContext,
    command: &Command,
    table: &Collection,
    changes: &[Change],
) -> Result<()> {
    let columns = Vec::from_iter(table.kept().filter(|at| !table.is_key(*at)));
    for steps in steps(changes, &columns) {
        for steps in steps.chunks(PAGE_ROWS) {
            stamp(context, command, table, steps).await?;
        }
    }
    Ok(())
}

/// Adds the changes of a subscribed table to the outbox, and stamps those of a table with peers. Does nothing for other
/// tables.
///
/// Both must have the order of the writes. So this must be called before any routine can write the same rows again.
/// `statement` is the same for a statement and its referential actions.
pub(super) async fn record_at_once(
    context: &StatementContext,
    command: &Command,
    statement: CommandNumber,
    table: &Collection,
    changes: &[Change],
) -> Result<()> {
    if table.properties.has_peers() && !is_pulled(context, table) {
        return stamp_all(context, command, table, changes).await;
    }
    let subscribed = table.properties.subscribed.as_ref();
    let Some(subscribed) = subscribed.filter(|_| !is_pulled(context, table)) else {
        return Ok(());
    };
    if changes.iter().any(|change| changes_key(table, change)) {
        return Err(
            Failure::unsupported("changing the key of a row of a subscribed table")
                .with_hint("Insert a new row, and delete the old one."),
        );
    }
    let mut columns = shared_columns(table);
    columns.retain(|at| !table.is_key(*at));
    for steps in steps(changes, &columns) {
        for steps in steps.chunks(PAGE_ROWS) {
            let row = |step| queued(context, command, statement, (table, subscribed), step);
            put(
                context,
                command,
                budget::scope(|| steps.iter().map(row).collect())?,
            )
            .await?;
        }
    }
    Ok(())
}

/// Adds a write of the server to the stamps of a row.
#[derive(Debug)]
struct Stamping {
    op: Op,
    columns: Vec<usize>,
    /// The replica whose push has caused it. Its later changes are not concurrent with this write.
    replica: Option<String>,
    role: u32,
    now_us: u64,
    for_peers: Option<nodedb_sync::peer::Write>,
}

pub fn stamps_entry(key: Vec<u8>, stamps: &Stamps) -> Entry {
    Entry::new(key, stamps.version(), stamps.is_deleted(), stamps)
}

impl Stamping {
    fn after(&self, key: Vec<u8>, mut stamps: Stamps) -> Result<Entry> {
        if let Some(write) = &self.for_peers {
            let written = stamps.peers.write(write, self.now_us);
            written.map_err(|error| Failure::received(error.code, error.message))?;
        }
        match self.op {
            Op::Delete => stamps.delete(self.now_us),
            Op::Insert => stamps.insert(self.now_us),
            Op::Update => {}
        }
        if self.op != Op::Delete {
            let pushed = self.replica.as_deref().map(|id| (id, self.now_us));
            stamps.write(&self.columns, pushed, self.role, self.now_us);
        }
        Ok(stamps_entry(key, &stamps))
    }
}

impl RowRewrite for Stamping {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let entry = Entry::decode(current)?;
        let stamps = entry.parse()?;
        self.after(entry.key, stamps)?
            .encode()
            .map(Rewrite::Replace)
    }
}

/// One statement can delete a key and insert it again, which an upsert would refuse. So it changes the stamps that exist,
/// and then inserts the others.
async fn stamp(
    context: &StatementContext,
    command: &Command,
    table: &Collection,
    steps: &[Step<'_>],
) -> Result<()> {
    let (worker, role) = (&context.worker, context.info.role.0);
    let for_peers = (table.properties.has_peers())
        .then(|| (peer::writer(worker, table), shared_columns(table)));
    let runs_kept = peer::runs_kept(worker, table);
    let stamping = |step: &Step<'_>| {
        let for_peers = for_peers.as_ref().map(|(writer, shared)| {
            let columns = step
                .columns
                .iter()
                .copied()
                .filter(|at| shared.contains(at));
            let by = (*writer, worker.node.clock.now(), runs_kept);
            peer::local_write(table, by, step.op, (step.old, step.row), columns)
        });
        let stamping = Stamping {
            op: step.op,
            columns: step.columns.clone(),
            replica: command.transaction.deferred.replay.replica.borrow().clone(),
            role,
            now_us: for_peers
                .as_ref()
                .map_or_else(|| now_us(worker), |_| peer::now_us(worker)),
            for_peers: for_peers.transpose()?.flatten(),
        };
        let key = stamps_key(worker.database(), table, &step.row.key);
        Ok((key, Arc::new(stamping)))
    };
    let all: Vec<_> = budget::scope(|| steps.iter().map(stamping).collect())?;
    if for_peers.is_some() {
        // No row lock has kept a merge from adding the tombstone of a new key. It must not come between the two steps below.
        let new = all.iter().filter(|(_, stamping)| stamping.op == Op::Insert);
        let empty = new.map(|(key, _)| {
            stamps_entry(key.clone(), &Stamps::default()).insert(OnConflict::Nothing)
        });
        put(context, command, empty.collect::<Result<_>>()?).await?;
    }
    // A tombstone stays when the quota of the database no longer counts its row.
    let tombstones = all.iter().filter(|(_, stamping)| stamping.op == Op::Delete);
    pay_for_rows(context, tombstones.map(|(key, _)| key.len()))?;
    let rewrites = all
        .iter()
        .map(|(key, stamping)| store::row_rewrite(&Value::Bytea(key.clone()), stamping.clone()));
    if write_system(context, command, SYNC, rewrites.collect::<Result<_>>()?).await?
        == all.len() as u64
    {
        return Ok(());
    }
    let inserts = all.into_iter().map(|(key, stamping)| {
        stamping
            .after(key, Stamps::default())?
            .insert(OnConflict::Nothing)
    });
    put(context, command, inserts.collect::<Result<_>>()?).await
}

/// Converts a value to a JSON string that holds its text format. NULL becomes JSON `null`.
pub fn as_text(value: &Value) -> serde_json::Value {
    (!value.is_null()).then(|| formatted(value)).into()
}

/// Returns `new - old` for integers. An old NULL counts as 0.
fn difference(old: &Value, new: &Value) -> Option<i64> {
    let integer = |value: &Value| match value {
        Value::Int2(number) => Some(i64::from(*number)),
        Value::Int4(number) => Some(i64::from(*number)),
        Value::Int8(number) => Some(*number),
        _ => None,
    };
    integer(new)?.checked_sub(integer(old).unwrap_or(0))
}

/// Whether a column has a default of its own or from its domain.
fn has_default(command: &Command, column: &Column) -> bool {
    let of_domain = |id| {
        let catalog = command.transaction.catalog();
        let domain = |id| catalog.type_by_id(id).and_then(|own| own.as_domain());
        let mut chain = std::iter::successors(domain(id), |outer| domain(outer.base.domain?));
        chain.any(|own| own.default.is_some())
    };
    column.default.is_some() || column.domain.is_some_and(of_domain)
}

fn queued(
    context: &StatementContext,
    command: &Command,
    statement: CommandNumber,
    (table, subscribed): (&Collection, &Subscribed),
    step: &Step<'_>,
) -> Result<RowWrite> {
    let (worker, values) = (&context.worker, &step.row.values);
    let member = |at: &usize| (table.columns[*at].name.clone(), as_text(&values[*at]));
    // The server computes a column that has neither a value nor a default here.
    let is_given = |at: &&usize| {
        step.op != Op::Insert
            || !values[**at].is_null()
            || has_default(command, &table.columns[**at])
    };
    let edit = Edit {
        op: step.op,
        set: step.columns.iter().filter(is_given).map(member).collect(),
        add: Default::default(),
    };
    let added = |at: &usize| {
        let amount = difference(&step.old?.values[*at], &values[*at])?;
        Some((table.columns[*at].name.clone(), amount))
    };
    let write = LocalWrite {
        write: Write {
            table: subscribed.remote.clone(),
            key: table.key.iter().map(member).collect(),
            edit,
            trigger: command.transaction.deferred.firing.borrow().clone(),
        },
        statement: Some(statement),
        differences: step.columns.iter().filter_map(added).collect(),
    };
    let data = to_json(&write).into_bytes();
    if data.len() > CHANGE_BYTES_MAX {
        let message =
            format!("a change of a subscribed table can have at most {CHANGE_BYTES_MAX} bytes");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    // The row is locked, so its writes get ascending timestamps.
    let key = Kind::Outbox.key(
        worker.database(),
        subscribed.id,
        &worker.node.clock.next().0.to_be_bytes(),
    );
    Entry {
        key,
        time_us: now_us(worker),
        data,
        ..Entry::default()
    }
    .put()
}
