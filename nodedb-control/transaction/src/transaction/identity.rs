//! What other transactions can know of a transaction: its id, and the snapshots that it exports or has imported.
//!
//! See [`crate::node::transactions`] for the node's side.

use std::sync::Arc;

use futures::channel::oneshot;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::limits::EXPORTED_SNAPSHOTS_MAX;
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use super::Transaction;
use crate::node::Node;
use crate::node::transactions::{Exported, Outcome};

/// A transaction's entries in [`Node::transactions`]. Dropping it removes them, and notes the transaction as ended.
pub(super) struct Identity {
    node: Arc<Node>,
    id: Option<u64>,
    outcome: Outcome,
    /// The names of the snapshots that it has exported.
    exported: Vec<String>,
    imported: Option<Arc<Exported>>,
}

impl Drop for Identity {
    fn drop(&mut self) {
        let all = &self.node.transactions;
        if let Some(id) = self.id {
            all.end(id, self.outcome, &self.node.clock);
        }
        for name in &self.exported {
            all.withdraw(name);
        }
    }
}

/// Notes a transaction as ended. `failure` is that of its commit, if that has failed.
pub(super) fn end(identity: Option<Box<Identity>>, failure: Option<&Failure>) {
    if let Some(mut identity) = identity {
        identity.outcome = match failure.map(Failure::code) {
            None => Outcome::Committed,
            Some(SqlState::StatementCompletionUnknown) => Outcome::Unknown,
            Some(_) => Outcome::Aborted,
        };
    }
}

/// Records the commit timestamp of a transaction that has an id, so that its rows keep that id as their `xmin`.
pub(super) fn note_commit(identity: Option<&Identity>, commit_ts: CommitTs) {
    if let Some(identity) = identity
        && let Some(id) = identity.id
    {
        identity.node.transactions.note_commit(id, commit_ts);
    }
}

impl Transaction {
    /// Returns the id that `pg_current_xact_id` shows, if it has been assigned.
    pub fn assigned_id(&self) -> Option<u64> {
        self.identity.borrow().as_ref()?.id
    }

    fn with_identity<T>(&self, change: impl FnOnce(&mut Identity) -> T) -> T {
        let new = || {
            Box::new(Identity {
                node: self.worker.node.clone(),
                id: None,
                outcome: Outcome::Aborted,
                exported: Vec::new(),
                imported: None,
            })
        };
        let mut identity = self.identity.borrow_mut();
        change(identity.get_or_insert_with(new).as_mut())
    }

    /// Returns the id that `pg_current_xact_id` shows. The first call assigns it.
    pub fn public_id(&self) -> u64 {
        let node = &self.worker.node;
        self.with_identity(|own| {
            *own.id
                .get_or_insert_with(|| node.transactions.begin(&node.clock))
        })
    }

    /// Whether the transaction would have an id in PostgreSQL: it has asked for one, or has written or locked a row.
    pub fn has_public_id(&self) -> bool {
        self.has_row_locks() || self.assigned_id().is_some()
    }

    /// Lets other transactions import `snapshot` until this one ends. Returns the name under which they find it.
    pub fn export_snapshot(&self, snapshot: SnapshotGuard) -> Result<String> {
        if self.has_savepoints() {
            let message = "cannot export a snapshot from a subtransaction";
            return Err(Failure::new(SqlState::ActiveTransaction, message));
        }
        let number = self.with_identity(|own| own.exported.len()) + 1;
        if number > EXPORTED_SNAPSHOTS_MAX {
            let message =
                format!("a transaction exports at most {EXPORTED_SNAPSHOTS_MAX} snapshots");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let name = format!("{:08X}-{:08X}-{number}", self.id.0 >> 32, self.id.0 as u32);
        let (keeper, released) = oneshot::channel();
        let exported = Exported {
            snapshot: snapshot.snapshot(),
            database: self.worker.database(),
            is_serializable: self.isolation() == Isolation::Serializable,
            _keeper: keeper,
        };
        // Cores read the workers' oldest snapshots one after another, so they could miss one that moves between workers.
        self.worker.runtime.spawn(Box::pin(async move {
            let _ = released.await;
            drop(snapshot);
        }));
        self.worker.node.transactions.export(name.clone(), exported);
        self.with_identity(|own| own.exported.push(name.clone()));
        Ok(name)
    }

    /// Makes all statements read at the snapshot at which a new replication slot begins. None may have run yet.
    pub fn adopt_snapshot(&self, snapshot: SnapshotGuard) {
        self.snapshots.main.replace(Some(snapshot));
    }

    /// Runs `SET TRANSACTION SNAPSHOT`: all statements will read at the snapshot that was exported under this name.
    pub fn import_snapshot(&self, name: &str) -> Result<()> {
        let refused = |message: &str| Err(Failure::new(SqlState::FeatureNotSupported, message));
        if self.last_command() > 0
            || self.has_savepoints()
            || self.snapshots.main.borrow().is_some()
        {
            let message = "SET TRANSACTION SNAPSHOT must be called before any query";
            return Err(Failure::new(SqlState::ActiveTransaction, message));
        }
        if self.isolation() == Isolation::ReadCommitted {
            return refused(
                "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE READ",
            );
        }
        let Some(exported) = self.worker.node.transactions.exported(name) else {
            let message = format!("invalid snapshot identifier: \"{name}\"");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        };
        if self.isolation() == Isolation::Serializable && !exported.is_serializable {
            return refused(
                "a serializable transaction cannot import a snapshot from a non-serializable transaction",
            );
        }
        if exported.database != self.worker.database() {
            return refused("cannot import a snapshot from a different database");
        }
        self.snapshots
            .main
            .replace(Some(self.worker.slot.share(exported.snapshot)));
        self.with_identity(|own| own.imported = Some(exported));
        Ok(())
    }
}
