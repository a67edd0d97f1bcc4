//! A command: one statement of a transaction, with the snapshot at which it reads.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::{Expected, StagedRow, TransactionRef};
use nodedb_expr::batch::arrow_failure;
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CollectionId, Failure, Result};

use super::read_set::Reads;
use super::{Cursor, Transaction, changed_meanwhile};

/// The handle through which one statement reads and writes in an open transaction. It holds the transaction and the
/// statement's number within it.
#[derive(Clone)]
pub struct Command {
    pub transaction: Rc<Transaction>,
    pub transaction_ref: Arc<TransactionRef>,
    pub(crate) lock_timeouts: LockTimeouts,
    /// It reads what is committed by now, whatever the isolation.
    pub(super) is_newest: bool,
    /// All its parts read here.
    pub(super) snapshot: Option<SnapshotGuard>,
    /// Set if several parts of the statement write one table. A part skips the rows that an earlier one has changed.
    pub(crate) changed: Option<Rc<ChangedRows>>,
}

/// The keys of the rows that a statement has updated or deleted so far, by table.
pub(crate) type ChangedRows = RefCell<HashMap<CollectionId, HashSet<Box<[u8]>>>>;

impl Command {
    /// Returns a guard that keeps the row versions that this statement sees, even if later statements of the transaction
    /// change those rows. Hold it for as long as the statement's result is being read.
    pub fn cursor(&self) -> Cursor {
        self.transaction.cursor_at(self.transaction_ref.command)
    }

    /// Returns the read set in which a serializable transaction records what it reads, to detect conflicts. Returns `None`
    /// at other isolation levels, and if this command reads the latest committed data instead of the transaction's
    /// snapshot.
    pub fn reads(&self) -> Option<&Reads> {
        let is_serializable = self.transaction.isolation() == Isolation::Serializable;
        (is_serializable && !self.is_newest).then_some(&self.transaction.reads)
    }

    /// Whether all rows visible to this command are guaranteed to satisfy the foreign keys.
    ///
    /// Returns false if the command may read an older snapshot. Such a snapshot may predate a foreign key, or show
    /// references to a row that the transaction has deleted. Also returns false if the transaction may have writes of its
    /// own that are not checked yet.
    pub(crate) fn sees_foreign_keys_hold(&self) -> bool {
        self.snapshot.is_none()
            && self.transaction.isolation() == Isolation::ReadCommitted
            && self.transaction.held.relations.borrow().is_empty()
    }

    /// Returns this command, changed to read the latest committed data at any isolation level.
    pub fn at_newest(mut self) -> Command {
        self.is_newest = true;
        self
    }

    /// Returns this command with its snapshot fixed, so that all parts of a statement read at the same snapshot.
    pub(crate) fn at_one_snapshot(mut self) -> Command {
        self.snapshot = Some(self.snapshot());
        self
    }

    /// Whether several writes share the command, as the parts of a `WITH` clause do.
    pub(crate) fn has_parts(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Returns the MVCC snapshot at which the command reads.
    pub fn snapshot(&self) -> SnapshotGuard {
        match &self.snapshot {
            Some(snapshot) => snapshot.clone(),
            None if self.is_newest => self.transaction.worker.slot.acquire(),
            None => self.transaction.snapshot(),
        }
    }

    /// Fails with 40001 if any of `rows` was changed after the transaction took its snapshot. The check applies only to a
    /// command that reads the latest committed data in a transaction that keeps a single snapshot.
    pub(crate) fn check_seen(&self, rows: &[StagedRow]) -> Result<()> {
        if !self.is_newest || !self.transaction_ref.keeps_snapshot {
            return Ok(());
        }
        let snapshot = self.transaction.snapshot().snapshot();
        let is_seen = |row: &StagedRow| match row.expected {
            Expected::Version { version, .. } => version <= snapshot,
            Expected::Absent => true,
        };
        if rows.iter().all(is_seen) {
            Ok(())
        } else {
            Err(changed_meanwhile())
        }
    }

    /// Chooses the error for a duplicate key that another transaction inserted after this one took its snapshot.
    ///
    /// Normally returns the 23505 error. Returns 40001 in two cases, where 23505 would be inconsistent. Either the
    /// statement has an `ON CONFLICT` on the violated constraint (one of `arbiters`), or the transaction is serializable
    /// and has read the table without seeing the row.
    pub(crate) fn unseen_duplicate(&self, failure: Failure, arbiters: &[String]) -> Failure {
        let object = failure.object();
        let is_arbiter = object
            .constraint
            .as_ref()
            .is_some_and(|name| arbiters.contains(name));
        let catalog = self.transaction.catalog();
        let table = object
            .table
            .as_ref()
            .and_then(|name| catalog.collection(name));
        let is_read = table.is_some_and(|table| self.transaction.reads.has_read(table.id));
        if is_arbiter || is_read {
            changed_meanwhile()
        } else {
            failure.without_retry()
        }
    }

    /// Returns this command, changed to read at `snapshot`.
    pub fn at(mut self, snapshot: SnapshotGuard) -> Command {
        self.snapshot = Some(snapshot);
        self
    }

    /// What it writes under after routines have run statements, because the cores need ascending numbers.
    pub(super) fn renumbered(&self) -> Arc<TransactionRef> {
        let mut transaction_ref = Arc::unwrap_or_clone(self.again().transaction_ref);
        transaction_ref.first = self.transaction_ref.command;
        assert!(
            transaction_ref.first <= transaction_ref.command,
            "command numbers ascend"
        );
        Arc::new(transaction_ref)
    }

    /// Returns the command with which `ON CONFLICT` looks for existing rows. It sees everything that the transaction has
    /// written so far, and at READ COMMITTED all that has been committed.
    pub(crate) fn for_conflicts(&self) -> Command {
        let keeps_snapshot = self.transaction_ref.keeps_snapshot;
        Command {
            transaction_ref: self.again().transaction_ref,
            snapshot: self.snapshot.clone().filter(|_| keeps_snapshot),
            ..self.clone()
        }
    }

    /// Whether an earlier part of the statement has updated or deleted this row.
    pub(crate) fn has_changed(&self, table: CollectionId, key: &[u8]) -> bool {
        let mut all = self.changed.iter();
        all.any(|all| {
            all.borrow()
                .get(&table)
                .is_some_and(|keys| keys.contains(key))
        })
    }

    /// Removes those rows from the input of an `UPDATE` or a `DELETE` that an earlier part of the statement has changed.
    pub(crate) fn without_changed(
        &self,
        table: CollectionId,
        rows: RecordBatch,
    ) -> Result<RecordBatch> {
        if self.changed.is_none() {
            return Ok(rows);
        }
        let keys = rows.column(3).as_binary::<i32>().iter();
        let is_kept = keys.map(|key| !key.is_some_and(|key| self.has_changed(table, key)));
        let is_kept = BooleanArray::from(is_kept.collect::<Vec<_>>());
        filter_record_batch(&rows, &is_kept).map_err(arrow_failure)
    }

    /// Records the deleted and moved rows of a write, for the cursors on its table and the later parts of its statement.
    pub(crate) fn record_moves(
        &self,
        table: &nodedb_types::Collection,
        kind: nodedb_planner::plan::Command,
        rows: &[StagedRow],
    ) {
        if let Some(changed) = &self.changed {
            let old = rows.iter().filter(|row| row.expected != Expected::Absent);
            let mut changed = changed.borrow_mut();
            changed
                .entry(table.id)
                .or_default()
                .extend(old.map(|row| row.key.clone()));
        }
        let number = self.transaction_ref.command;
        self.transaction
            .moved_rows
            .record(number, table, kind, rows);
    }

    /// Returns a command with a new number in the same transaction, for example to retry this statement.
    pub fn again(&self) -> Command {
        self.transaction.command(self.lock_timeouts)
    }
}
