//! The context of a running statement, which every layer from here upwards receives.

use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::request::Statement;
use nodedb_expr::catalog::{SessionInfo, Setting};
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{CollectionId, Failure, Result, SchemaVersion, SqlState};

use super::locks::advisory::SessionLocks;
use super::read_set::Reads;
use super::routine_calls::RoutineCalls;
use super::sequence_calls::Calls;
use super::{Command, LockTimeouts};
use crate::catalog::policy_changes::Epoch;
use crate::node::Worker;
use crate::node::cancel::Deadline;
use crate::node::recall::Accuracy;

/// Collections that a statement names, each with the schema version it was prepared for.
pub type SchemaVersions = Arc<[(CollectionId, SchemaVersion)]>;

/// No collection has this version.
const NO_VERSION: SchemaVersion = SchemaVersion(u32::MAX);

/// Lists the session's settings, which nested statements need for binding.
pub type ShownSettings = Rc<dyn Fn() -> Vec<Setting>>;

/// The session, the transaction and the limits of a running statement.
#[derive(Clone)]
pub struct StatementContext {
    pub worker: Rc<Worker>,
    pub info: Arc<SessionInfo>,
    pub settings: ShownSettings,
    pub session: nodedb_types::SessionId,
    /// Recorded with its writes, in the WAL and in CDC events.
    pub actor: nodedb_types::ActorId,
    pub deadline: Deadline,
    pub schema_versions: SchemaVersions,
    /// The version of the catalog that the statement was planned for.
    pub catalog_version: u64,
    /// The changes of row policies that its plan knows.
    pub policies: Epoch,
    /// Set when the statement broadcasts a query.
    pub asked_all: Rc<Cell<bool>>,
    /// Set inside a transaction.
    pub command: Option<Command>,
    pub lock_timeouts: LockTimeouts,
    /// How exact its nearest-neighbour searches are.
    pub accuracy: Accuracy,
    /// The isolation level for autocommit.
    pub isolation: Isolation,
    /// The table locks of a write outside of a transaction. They are held while any part of it runs.
    pub shared: Option<Rc<dyn Any>>,
    /// Set for a statement that calls sequences.
    pub(crate) sequences: Option<Arc<Calls>>,
    /// Set if the session serves calls of routines while the statement runs.
    pub routines: Option<RoutineCalls>,
    /// The session's advisory locks.
    pub locks: Arc<SessionLocks>,
    /// The number of statements that this one is nested in.
    pub depth: u8,
    /// What `pg_trigger_depth()` returns. As in PostgreSQL, a referential action counts as a trigger.
    pub trigger_depth: usize,
}

impl StatementContext {
    /// The command of a statement that must be in a transaction.
    pub(crate) fn require_command(&self) -> Result<&Command> {
        let command = self.command.as_ref();
        command.ok_or_else(|| Failure::internal("a nested statement has no transaction"))
    }

    /// The role as which a nested statement calls routines (S2). `None` for a statement of the session.
    pub(crate) fn nested_role(&self) -> Option<nodedb_types::RoleId> {
        (self.depth > 0).then_some(self.info.role)
    }

    /// Fails with 0A000 for a statement whose session does not serve calls.
    pub(crate) fn require_routines(&self) -> Result<&RoutineCalls> {
        let routines = self.routines.as_ref();
        routines.ok_or_else(|| Failure::unsupported("calling a routine in this statement"))
    }

    /// The context with a new command if routines have run statements, so that it sees what they have written.
    pub(crate) fn after_routines(&self) -> Cow<'_, StatementContext> {
        match (&self.routines, &self.command) {
            (Some(routines), Some(command)) if routines.have_passed(command) => {
                Cow::Owned(StatementContext {
                    command: Some(command.again()),
                    ..self.clone()
                })
            }
            _ => Cow::Borrowed(self),
        }
    }

    /// The read set of its transaction, if that is serializable.
    pub(crate) fn reads(&self) -> Option<&Reads> {
        self.command.as_ref()?.reads()
    }

    /// Begins a read at the present snapshot; the guard keeps its versions readable.
    pub fn snapshot(
        &self,
    ) -> (
        Arc<nodedb_bridge::request::Statement>,
        nodedb_bridge::clock::SnapshotGuard,
    ) {
        let command = self.command.as_ref();
        let guard = match command {
            Some(command) => command.snapshot(),
            None => self.worker.slot.acquire(),
        };
        let schema_versions = match self.has_old_policies() {
            false => self.schema_versions.clone(),
            // The cores refuse it like any plan for an old schema.
            true => self.tables().map(|id| (id, NO_VERSION)).collect(),
        };
        let statement = self.worker.statement(
            self.session,
            self.actor,
            guard.snapshot(),
            &self.deadline,
            schema_versions,
            command.map(|command| command.transaction_ref.clone()),
        );
        (statement, guard)
    }

    /// A statement that writes by key: it reads the newest versions, so it holds no snapshot.
    pub(crate) fn write_statement(&self) -> Arc<Statement> {
        self.worker.statement(
            self.session,
            self.actor,
            self.worker.node.clock.now(),
            &self.deadline,
            self.schema_versions.clone(),
            None,
        )
    }

    /// A statement that writes within its transaction, and looks at what that has read.
    pub(crate) fn within_statement(&self) -> Arc<Statement> {
        let transaction_ref = self.command.as_ref().map(|command| match &self.routines {
            Some(routines) if routines.have_passed(command) => command.renumbered(),
            _ => command.transaction_ref.clone(),
        });
        let snapshot = match &self.command {
            Some(command) if command.transaction_ref.keeps_snapshot => {
                command.transaction.snapshot().snapshot()
            }
            _ => self.worker.node.clock.now(),
        };
        self.worker.statement(
            self.session,
            self.actor,
            snapshot,
            &self.deadline,
            self.schema_versions.clone(),
            transaction_ref,
        )
    }

    /// Waits until the sequence values that the statement has taken are reserved on disk.
    pub(crate) async fn wait_for_sequences(&self) -> Result<()> {
        let Some(calls) = &self.sequences else {
            return Ok(());
        };
        let reserved = Box::pin(calls.wait_reserved(&self.worker));
        self.deadline.guard(reserved).await?
    }

    fn tables(&self) -> impl Iterator<Item = CollectionId> + Clone {
        self.schema_versions.iter().map(|(id, _)| *id)
    }

    fn has_old_policies(&self) -> bool {
        let changes = &self.worker.node.policy_changes;
        changes.has_changed(self.policies, self.tables())
    }

    /// Fails with 40001 (retry) at once where [`StatementContext::snapshot`] would let the cores fail later.
    pub(crate) fn check_policies(&self) -> Result<()> {
        let message = "the row policies have changed since the statement was planned";
        match self.has_old_policies() {
            true => Err(Failure::new(SqlState::SerializationFailure, message)),
            false => Ok(()),
        }
    }

    /// Whether one of the collections has another schema version or other row policies by now.
    pub(crate) fn stale(&self) -> bool {
        if self.has_old_policies() {
            return true;
        }
        let catalog = match &self.command {
            Some(command) => command.transaction.catalog(),
            None => self.worker.catalog.load(),
        };
        self.schema_versions.iter().any(|(id, version)| {
            !id.is_system() && catalog.collection_by_id(*id).map(|c| c.version) != Some(*version)
        })
    }
}
