//! The context of a running statement, which every layer from here upwards receives.

use std::any::Any;
use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::TransactionRef;
use nodedb_bridge::request::Statement;
use nodedb_executor::Reports;
use nodedb_expr::catalog::{SessionInfo, Setting};
use nodedb_planner::plan::relational::Parallelism;
use nodedb_planner::plan::small::Mode;
use nodedb_query::ReadScope;
use nodedb_query::settings::Settings;
use nodedb_query::settings::accuracy::Accuracy;
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Collection, CollectionId, Failure, Result, SchemaVersion, ShardId, SqlState};

use super::read_set::Reads;
use super::routine_calls::RoutineCalls;
use super::sequence_calls::{Calls, SessionEffects};
use super::{Command, CommitCounter};
use crate::catalog::policy_changes::Epoch;
use crate::node::Worker;
use crate::node::cancel::Deadline;

/// The collections that a statement uses, each with the schema version that it had when the statement was prepared.
pub type SchemaVersions = Arc<[(CollectionId, SchemaVersion)]>;

/// No collection has this version.
const NO_VERSION: SchemaVersion = SchemaVersion(u32::MAX);

/// A callback that lists the session's settings. Nested statements need the settings for binding.
pub type ShownSettings = Rc<dyn Fn() -> Vec<Setting>>;

/// How the queries of a statement are executed.
#[derive(Clone)]
pub struct ReadOptions {
    /// The accuracy that the statement's nearest-neighbour searches must have.
    pub accuracy: Accuracy,
    /// When the small executor is tried.
    pub small_executor: Mode,
    /// How many threads the general executor may use for a query.
    pub parallelism: Parallelism,
    /// The plan that `EXPLAIN ANALYZE` shows, which records the executor that has run the statement.
    pub explained: Option<Reports>,
    /// The snapshot of all reads, if a query outside of a transaction runs in several pieces.
    pub(crate) snapshot: Option<nodedb_bridge::clock::SnapshotGuard>,
    /// The lazy executor's state of those parts of the statement that run as far as they are read.
    pub(crate) lazy_slots: Option<Rc<dyn Any>>,
}

impl ReadOptions {
    pub fn of(settings: &Settings) -> ReadOptions {
        ReadOptions {
            accuracy: settings.accuracy(),
            small_executor: settings.small_executor(),
            parallelism: settings.parallelism(),
            explained: None,
            snapshot: None,
            lazy_slots: None,
        }
    }
}

/// The session, the transaction and the limits of a running statement.
#[derive(Clone)]
pub struct StatementContext {
    pub worker: Rc<Worker>,
    pub info: Arc<SessionInfo>,
    pub settings: ShownSettings,
    pub session: nodedb_types::SessionId,
    /// The author of the statement's writes, as recorded in the WAL and in CDC events.
    pub actor: nodedb_types::ActorId,
    pub deadline: Deadline,
    pub schema_versions: SchemaVersions,
    /// The version of the catalog that the statement was planned for.
    pub catalog_version: u64,
    /// The value of the change counter of row policies when the statement's plan was last validated. It is used to detect
    /// that a policy of the statement's tables has changed since.
    pub policies: Epoch,
    /// The statement's transaction and its command number in that transaction. `None` outside of a transaction.
    pub command: Option<Command>,
    pub lock_timeouts: LockTimeouts,
    pub reading: ReadOptions,
    /// The isolation level to use if the statement runs in autocommit mode.
    pub isolation: Isolation,
    /// What the statement counts as read if its transaction is serializable.
    pub read_scope: ReadScope,
    /// A guard for the table locks that an autocommit write holds in shared mode. The locks are released when the last
    /// clone of the guard is dropped, so they last until the whole write has finished.
    pub shared: Option<Rc<dyn Any>>,
    /// The state of the statement's calls to sequence functions. `None` if it calls none.
    pub sequences: Option<Arc<Calls>>,
    /// The channel through which the running statement asks its session to execute user-defined functions and triggers.
    /// `None` if the statement cannot call any.
    pub routines: Option<RoutineCalls>,
    /// The session's advisory locks, and its values of `currval`.
    pub effects: Arc<SessionEffects>,
    /// Where a commit of the statement is recorded.
    pub commits: CommitCounter,
    pub nesting: Nesting,
}

/// How deeply a statement is nested.
#[derive(Clone, Copy)]
pub struct Nesting {
    /// The number of statements that this one is nested in.
    pub statements: u8,
    /// The value of `pg_trigger_depth()`. As in PostgreSQL, a referential action counts as a trigger.
    pub triggers: usize,
}

impl StatementContext {
    /// Returns the statement's handle on its open transaction. Fails with an internal error if it is not in a transaction.
    pub fn require_command(&self) -> Result<&Command> {
        let command = self.command.as_ref();
        command.ok_or_else(|| Failure::internal("a nested statement has no transaction"))
    }

    /// The role under which a nested statement calls routines (S2). `None` for a top-level statement of the session.
    pub(crate) fn nested_role(&self) -> Option<nodedb_types::RoleId> {
        (self.nesting.statements > 0).then_some(self.info.role)
    }

    /// Returns the channel through which the statement asks its session to run routines. Fails with 0A000 if the statement
    /// has no such channel.
    pub(crate) fn require_routines(&self) -> Result<&RoutineCalls> {
        let routines = self.routines.as_ref();
        routines.ok_or_else(|| Failure::unsupported("calling a routine in this statement"))
    }

    /// Returns a context that sees the writes of the routines called so far. If those routines have run statements, the
    /// result has a new command number. Otherwise it is this context.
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

    /// Returns the shard that stores the row of `collection` with the encoded key `key`.
    pub fn shard_of(&self, collection: &Collection, key: &[u8]) -> ShardId {
        let config = &self.worker.node.config;
        collection.shard_of(key, config.key_seed, config.shards)
    }

    /// The read set of the statement's transaction. `None` unless the transaction is serializable.
    pub fn reads(&self) -> Option<&Reads> {
        self.command.as_ref()?.reads()
    }

    /// Sets the statement's read scope. In a serializable transaction, the tables of that scope now count as read (S1).
    pub fn set_read_scope(&mut self, scope: ReadScope) {
        self.read_scope = scope;
        let reads = self.reads().filter(|_| scope != ReadScope::Predicates);
        let (Some(reads), Some(command)) = (reads, &self.command) else {
            return;
        };
        let catalog = command.transaction.catalog();
        let tables = if scope == ReadScope::Database {
            Vec::from_iter(catalog.all_collections())
        } else {
            Vec::from_iter(self.tables().filter_map(|id| catalog.collection_by_id(id)))
        };
        for table in tables {
            // Partitions are tables of their own. Sessions do not share temporary tables.
            if !table.is_partitioned() && !table.name.is_temporary() {
                reads.note_whole(table.id);
                if let Some(versioning) = &table.properties.versioning {
                    reads.note_whole(versioning.history);
                }
            }
        }
    }

    /// Begins a read at the current MVCC snapshot. Returns the statement description to send to the cores, and a guard that
    /// keeps the snapshot's row versions from being freed.
    pub fn snapshot(
        &self,
    ) -> (
        Arc<nodedb_bridge::request::Statement>,
        nodedb_bridge::clock::SnapshotGuard,
    ) {
        let command = self.command.as_ref();
        let guard = match (command, &self.reading.snapshot) {
            (Some(command), _) => command.snapshot(),
            (None, Some(snapshot)) => snapshot.clone(),
            (None, None) => self.worker.slot.acquire(),
        };
        let schema_versions = if self.has_old_policies() {
            // The cores refuse it like any plan for an old schema.
            self.tables().map(|id| (id, NO_VERSION)).collect()
        } else {
            self.schema_versions.clone()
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

    /// Builds the statement description to send to the cores with a write by key. Such a write reads the newest row
    /// versions, so it holds no snapshot.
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

    /// Builds the statement description to send to the cores with a write inside a transaction. Its snapshot is the
    /// transaction's, if the transaction keeps a single one. Otherwise it is the current time of the commit clock.
    pub(crate) fn within_statement(&self) -> Arc<Statement> {
        self.statement_of(self.command.as_ref().map(|own| self.writes_as(own)))
    }

    /// Returns the numbers under which `command` writes now. They change when a routine has run statements.
    pub(crate) fn writes_as(&self, command: &Command) -> Arc<TransactionRef> {
        match &self.routines {
            Some(routines) if routines.have_passed(command) => command.renumbered(),
            _ => command.transaction_ref.clone(),
        }
    }

    /// Builds the statement description to send to the cores with a write that belongs to `transaction_ref`.
    pub(crate) fn statement_of(
        &self,
        transaction_ref: Option<Arc<TransactionRef>>,
    ) -> Arc<Statement> {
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
    pub async fn wait_for_sequences(&self) -> Result<()> {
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

    /// Fails with 40001 (retry) if row policies have changed since the statement was planned. This only detects the change
    /// early: the cores would reject a read begun with [`StatementContext::snapshot`] with the same error.
    pub fn check_policies(&self) -> Result<()> {
        let message = "the row policies have changed since the statement was planned";
        if self.has_old_policies() {
            Err(Failure::new(SqlState::SerializationFailure, message))
        } else {
            Ok(())
        }
    }

    /// Whether the schema version or the row policies of one of the statement's collections have changed since planning.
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
