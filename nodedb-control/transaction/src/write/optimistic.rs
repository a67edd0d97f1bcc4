//! Writes a few rows, their unique entries and their foreign key locks in one round trip.
//!
//! The write pipeline sends these one after another, which fixes the order of its errors and of its lock waits. Most writes
//! meet neither. So each core first gets its share as one request, which does not wait for an open transaction. If any
//! fails, all are undone and the stages run in order. The attempt therefore reports no violation and causes no deadlock.
//!
//! If nothing follows the write in its transaction, the same requests commit it ([`one_shot`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::plan::{
    Lock, LockRows, LockWaiting, RowWrite, StageRows, StagedRow, WriteBatch,
};
use nodedb_bridge::request::{AfterSteps, Op, Steps};
use nodedb_planner::plan::Change;
use nodedb_types::{Collection, CollectionId, CoreId, Result, ShardId, TxnId};

use super::foreign_key::{self, Referenced};
use super::unique::{self, Entries};
use crate::transaction::pinned::PinnedRows;
use crate::transaction::two_phase::one_shot::{self, OneShot};
use crate::transaction::{Command, StatementContext, two_phase};

/// The stages of the write pipeline that an optimistic attempt has completed. Each variant includes those before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Completed {
    Nothing,
    /// The rows and their unique entries are written.
    Entries,
    /// The rows that the written rows refer to are locked.
    References,
    /// The write is committed, and no stage is left.
    Commit,
}

/// What the constraints of a table need for one write.
struct Constraints {
    entries: Vec<(CollectionId, Vec<RowWrite>)>,
    /// `None` if the foreign keys are checked later.
    referenced: Option<Vec<Referenced>>,
}

/// Tries to write `rows` and to enforce their unique and foreign keys in one round trip to the cores. `changes` has the
/// values of the rows in the `watched` columns. The write must be the only one of its statement so far.
///
/// `may_commit` says that the write is the whole transaction, and needs no stage but those of unique and foreign keys. The
/// attempt then commits it, unless it may remove a referenced key.
pub(super) async fn attempt(
    context: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    rows: &[StagedRow],
    changes: &[Change],
    may_commit: bool,
) -> Result<Completed> {
    let (transaction, dispatcher) = (&command.transaction, &context.worker.dispatcher);
    let mut by = Arc::unwrap_or_clone(context.writes_as(command));
    let number = by.command;
    if !two_phase::are_few(rows)
        || by.lock_timeout_ns.is_some()
        // Undoing a failed attempt would also undo this statement's earlier writes and locks.
        || transaction.has_rows_from(number)
        || transaction.deferred.replay.is_relaxed.get()
        || table.properties.takes_part_in_sync()
    {
        return Ok(Completed::Nothing);
    }
    let Ok(mut constraints) = Constraints::of(context, command, (table, watched), changes) else {
        return Ok(Completed::Nothing);
    };
    let only_inserts = changes.iter().all(|change| change.before.is_none());
    let is_referenced = || {
        transaction
            .catalog()
            .references_reaching(table)
            .next()
            .is_some()
    };
    if may_commit
        && !rows.is_empty()
        && constraints.referenced.is_some()
        && (only_inserts || !is_referenced())
        && one_shot::is_possible(context, command)
    {
        return commit(context, table, rows, constraints).await;
    }
    if constraints.is_empty() {
        return Ok(Completed::Nothing);
    }
    let mut completed = match constraints.referenced {
        Some(_) => Completed::References,
        None => Completed::Entries,
    };
    let pinned = only_inserts.then(|| constraints.skip_pinned(transaction.take_pinned()));
    by.lock_timeout_ns = Some(0);
    let statement = context.statement_of(Some(Arc::new(by)));
    let mut readers = Vec::new();
    let locked = constraints
        .referenced
        .iter()
        .flatten()
        .flat_map(|own| &own.rows);
    locked.for_each(|row| transaction.enter(row.shard));
    constraints
        .written_shards(rows)
        .for_each(|shard| transaction.write(table.id, shard));
    for (core, ops) in requests(context, transaction.id, table, rows.to_vec(), constraints) {
        let then = AfterSteps::Continue;
        readers.push(
            dispatcher
                .send_steps(core, &statement, Steps { ops, then })
                .await,
        );
    }
    // Every reply is read, so that no request is running when the undo is sent.
    for reader in readers {
        let reply = dispatcher.written(reader);
        if context.deadline.guard(reply).await?.is_err() {
            completed = Completed::Nothing;
        }
    }
    if completed == Completed::Nothing {
        Box::pin(transaction.undo_rows(number, false)).await?;
    } else if let Some(mut pinned) = pinned {
        // The next statement may insert its children.
        if let [row] = rows {
            pinned.insert(table.id, &row.key);
        }
        transaction.set_pinned(pinned);
    }
    Ok(completed)
}

/// Tries to write and commit `rows` as a one-shot transaction.
async fn commit(
    context: &StatementContext,
    table: &Collection,
    rows: &[StagedRow],
    constraints: Constraints,
) -> Result<Completed> {
    let mut whole = OneShot::new(context, constraints.written_shards(rows));
    whole.moves.add_staged(table.id, rows);
    whole.steps = requests(context, whole.txn, table, rows.to_vec(), constraints);
    Ok(match whole.commit(context).await? {
        Some(_) => Completed::Commit,
        None => Completed::Nothing,
    })
}

impl Constraints {
    fn of(
        context: &StatementContext,
        command: &Command,
        (table, watched): (&Collection, &[usize]),
        changes: &[Change],
    ) -> Result<Constraints> {
        let catalog = command.transaction.catalog();
        catalog.check_enforcing_indexes(table.id)?;
        let mut entries = Vec::new();
        let indexes = catalog.indexes_of(table.id);
        for index in indexes.filter_map(|index| Entries::of(table, index)) {
            let lists = unique::entry_writes(context, command, (table, watched), changes, &index)?;
            let writes = Vec::from_iter(lists.into_iter().flatten());
            if !writes.is_empty() {
                entries.push((index.collection.id, writes));
            }
        }
        let referenced =
            foreign_key::newly_referenced(context, command, (table, watched), changes)?;
        Ok(Constraints {
            entries,
            referenced,
        })
    }

    /// Leaves out the referenced rows that are locked already. Returns the rows that are pinned if the attempt succeeds.
    fn skip_pinned(&mut self, mut pinned: PinnedRows) -> PinnedRows {
        for Referenced { collection, rows } in self.referenced.iter_mut().flatten() {
            rows.retain(|row| pinned.insert(*collection, &row.key));
        }
        pinned
    }

    /// The shard of each of `rows`, and of each unique entry.
    fn written_shards(&self, rows: &[StagedRow]) -> impl Iterator<Item = ShardId> {
        let entries = self.entries.iter().flat_map(|(_, rows)| rows);
        (rows.iter().map(|row| row.shard)).chain(entries.map(|row| row.shard))
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.referenced.as_ref().is_none_or(Vec::is_empty)
    }
}

/// Builds the steps of an attempt for each core.
fn requests(
    context: &StatementContext,
    txn: TxnId,
    table: &Collection,
    mut rows: Vec<StagedRow>,
    constraints: Constraints,
) -> BTreeMap<CoreId, Vec<Op>> {
    let dispatcher = &context.worker.dispatcher;
    let mut all = BTreeMap::<CoreId, Vec<Op>>::new();
    // Deletions go first, because a statement may move a key to another row.
    rows.sort_by_key(|row| row.row.is_some());
    for (core, rows) in dispatcher.scatter(rows) {
        let op = Op::Stage(StageRows {
            txn,
            collection: table.id,
            rows,
        });
        all.entry(core).or_default().push(op);
    }
    for (collection, rows) in constraints.entries {
        for (core, rows) in dispatcher.scatter(rows) {
            let op = Op::Write(WriteBatch {
                collection,
                rows,
                returning: None,
            });
            all.entry(core).or_default().push(op);
        }
    }
    for Referenced { collection, rows } in constraints.referenced.unwrap_or_default() {
        for (core, rows) in dispatcher.scatter(rows) {
            let op = Op::Lock(LockRows {
                collection,
                rows,
                lock: Lock::KeyShare,
                waiting: LockWaiting::Wait,
            });
            all.entry(core).or_default().push(op);
        }
    }
    all
}
