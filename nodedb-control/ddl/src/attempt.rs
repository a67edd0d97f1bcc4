//! Runs a schema change so that it works on what it has locked (D1).
//!
//! A statement has to read definitions to find out what to lock, and another transaction can change them until it has
//! the lock. So a statement runs in attempts:
//!
//! 1. An attempt begins with the catalog that is published at that moment.
//! 2. [`DdlContext::lock`] takes the lock of a definition, then compares the published definition with that catalog.
//! 3. If they differ, the attempt is undone and the statement runs again. It keeps its locks, so it makes progress.
//! 4. Before an attempt ends, every definition that it has changed goes through step 2.
//!
//! So whatever a statement has read of a definition that it locks or changes is current, whenever it was read.
//! [`run`] is the only source of a [`DdlContext`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::offload;
use nodedb_expr::catalog::Files;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::Kind;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{Command, Cursor, StatementContext};
use nodedb_types::limits::{SCHEMA_CHANGE_ATTEMPTS_MAX, SCHEMA_STEP_FACTOR};
use nodedb_types::{CollectionId, DatabaseId, Failure, RelationName, Result, RoleId, SqlState};

use super::change::DdlContext;
use super::lake::iceberg;
use super::remote_files::RemoteFiles;
use super::stop::Stop;
use super::{locks, object, replication_history, stream_history};

/// A part of the catalog that has a lock of its own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Definition {
    /// The definition of a table, including its indexes.
    Table(CollectionId),
    Object(Kind, RelationName),
    Sequence(RelationName),
    Schema(String),
    Role(RoleId),
    Database(DatabaseId),
}

impl Definition {
    /// The existing definition that a change replaces or deletes, if there can be one.
    fn changed_by(change: &Change, start: &Snapshot) -> Option<Definition> {
        Some(match change {
            Change::MakeCollection(_)
            | Change::MakeSequence(_)
            | Change::FillCollection(_)
            | Change::KeepRows(..)
            | Change::Redefine(_)
            | Change::MakeHidden(_)
            | Change::DropHidden(_)
            | Change::Stream(_)
            | Change::StartEvents(_)
            | Change::StopEvents(_)
            | Change::Written(_)
            | Change::PutEntry(_)
            | Change::DropEntry(_)
            | Change::MakeHiddenIndex(_) => return None,
            Change::ChangeCollection(table) => Definition::Table(table.id),
            Change::DropCollection(id) => Definition::Table(*id),
            Change::MakeIndex(index) | Change::ChangeIndex(index) => {
                Definition::Table(index.collection)
            }
            Change::DropIndex(id) => {
                Definition::Table(start.all_indexes().find(|own| own.id == *id)?.collection)
            }
            Change::PutFeed { feed: stream, .. }
            | Change::DropFeed(stream)
            | Change::ChangeStream(stream) => Definition::Table(stream.collection),
            Change::AlterSequence { old, .. } | Change::DropSequence(old) => {
                Definition::Sequence(old.definition.name.clone())
            }
            Change::PutObject(object) | Change::DropObject(object) => {
                Definition::Object(object.header().kind, object.header().name.clone())
            }
            Change::MakeNamespace(schema) => Definition::Schema(schema.name.to_string()),
            Change::DropNamespace(name) => Definition::Schema(name.to_string()),
            Change::MakeRole(role) => Definition::Role(role.id),
            Change::DropRole(name) => Definition::Role(start.role(name)?.id),
            Change::PutDatabase(database) => Definition::Database(database.id),
            Change::DropDatabase(id) => Definition::Database(*id),
        })
    }

    /// The id of its lock. `None` if the catalog does not have it.
    pub(super) fn lock_id(&self, catalog: &Snapshot) -> Option<CollectionId> {
        Some(match self {
            Definition::Table(id) => locks::relation(catalog.collection_by_id(*id)?.id),
            Definition::Object(kind, name) => {
                locks::relation(catalog.object(*kind, name)?.header().id)
            }
            Definition::Sequence(name) => locks::sequence(catalog.sequence(name)?.definition.id),
            Definition::Schema(name) => locks::schema(catalog.schema(name)?.id),
            Definition::Role(id) => locks::role(catalog.role_by_id(*id)?.id),
            Definition::Database(id) => locks::database(catalog.database_by_id(*id)?.id),
        })
    }

    /// Whether two published catalogs have the same version of it, or both have none.
    fn is_same(&self, catalogs: [&Snapshot; 2]) -> bool {
        fn are_equal<T: PartialEq>([a, b]: [T; 2]) -> bool {
            a == b
        }
        match self {
            Definition::Table(id) => are_equal(catalogs.map(|catalog| {
                let indexes: Vec<_> = catalog.indexes_of(*id).map(Arc::as_ptr).collect();
                (catalog.collection_by_id(*id).map(Arc::as_ptr), indexes)
            })),
            Definition::Object(kind, name) => are_equal(catalogs.map(|c| c.object(*kind, name))),
            Definition::Sequence(name) => are_equal(
                catalogs.map(|c| c.sequence(name).map(|own| Arc::as_ptr(&own.definition))),
            ),
            Definition::Schema(name) => are_equal(catalogs.map(|c| c.schema(name))),
            Definition::Role(id) => are_equal(catalogs.map(|c| c.role_by_id(*id))),
            Definition::Database(id) => {
                are_equal(catalogs.map(|c| c.database_by_id(*id).map(Arc::as_ptr)))
            }
        }
    }
}

/// One attempt to run a schema change. The change starts over if another transaction alters a definition that the attempt
/// has read.
pub(super) struct Attempt {
    /// The published catalog at its beginning.
    start: Snapshot,
    /// The definitions that are locked, and were then as in `start`.
    current: RefCell<BTreeSet<Definition>>,
    is_outdated: Cell<bool>,
    /// Whether the statement must run again although no definition has changed.
    is_repeated: Cell<bool>,
    /// Makes the cores keep the row versions from before the attempt. It also shows that the transaction has not ended.
    undo_point: Cursor,
    files: Option<Arc<RemoteFiles>>,
}

impl Attempt {
    pub(super) fn start(&self) -> &Snapshot {
        &self.start
    }
}

/// The newest published catalog. That of a database which is being created does not follow the changes of roles itself.
fn published(context: &StatementContext) -> Snapshot {
    let (own, shared) = (
        context.worker.catalog.load(),
        context.worker.node.catalogs.shared(),
    );
    match own.database_by_id(own.database_id()) {
        Some(_) => Snapshot::clone(&own),
        None => Snapshot::clone(&own).sharing_with(&shared),
    }
}

/// Runs `task`, which carries out one DDL statement. `command` identifies that statement within its transaction. The
/// task is retried if another transaction has changed a definition that it read. Fails with 40001 after
/// [`SCHEMA_CHANGE_ATTEMPTS_MAX`] attempts.
pub async fn run<T>(
    mut context: StatementContext,
    mut command: Command,
    stop: &mut Stop,
    task: impl AsyncFn(&DdlContext, &mut Stop) -> Result<T>,
) -> Result<T> {
    Arc::make_mut(&mut context.info).inputs.schema_change_us = Some(command.transaction.now_us);
    let (mut attempts, files) = (1, RemoteFiles::of(&context));
    loop {
        let attempt = Rc::new(Attempt {
            start: published(&context),
            current: RefCell::default(),
            is_outdated: Cell::new(false),
            is_repeated: Cell::new(false),
            undo_point: command.cursor(),
            files: files.clone(),
        });
        let ddl = DdlContext {
            context,
            command,
            attempt,
        };
        let whole = async {
            let before = ddl.catalog();
            ddl.keep_database(stop).await?;
            let output = task(&ddl, stop).await?;
            finish(&ddl, &before, stop).await?;
            Ok(output)
        };
        let deadline = ddl.context.deadline.clone();
        let factor = (!ddl.who().is_superuser).then_some(SCHEMA_STEP_FACTOR);
        let check = Box::new(move || deadline.check());
        let outcome: Result<T> = offload::interruptible(check, factor, Box::pin(whole)).await;
        // Types are locked last. Until then, the binder can meet a column whose type is gone.
        let has_lost_type =
            matches!(&outcome, Err(f) if f.code() == SqlState::Internal) && ddl.has_lost_type();
        if (ddl.command.transaction.schema)
            .check_borrowed(&ddl.context.worker.catalog)
            .is_err()
        {
            ddl.attempt.is_outdated.set(true);
        }
        let has_opened_files = match &files {
            Some(files) => files.open_wanted(&ddl.context).await?,
            None => false,
        };
        if !has_opened_files {
            let is_repeated = ddl.attempt.is_repeated.get();
            if !has_lost_type && !is_repeated && !ddl.attempt.is_outdated.get() {
                return outcome;
            }
            if attempts == SCHEMA_CHANGE_ATTEMPTS_MAX || !(is_repeated || ddl.has_catalog_changed())
            {
                return Err(ddl.outdated());
            }
            attempts += 1;
        }
        ddl.context.deadline.check()?;
        Box::pin(ddl.command.transaction.undo(&ddl.attempt.undo_point, true)).await?;
        (context, command) = (ddl.context, ddl.command.again());
        if context.command.is_some() {
            context.command = Some(command.clone());
        }
    }
}

impl DdlContext {
    /// The files that the schema change may read as tables. Opening one never waits for an object store.
    pub(super) fn files(&self) -> Option<Arc<dyn Files>> {
        Some(self.attempt.files.clone()?)
    }

    /// Locks a definition until the transaction has ended and its catalog changes are published. If the definition has
    /// changed since this attempt of the statement began, the statement starts over. A definition that does not exist is
    /// not locked. The lock of a role is only borrowed unless the current role administers it.
    pub(super) async fn lock(&self, definition: Definition) -> Result<()> {
        self.attempt.undo_point.check()?;
        if self.attempt.current.borrow().contains(&definition) {
            return Ok(());
        }
        if let Definition::Role(id) = definition
            && !self.may_hold_role(id)
        {
            return Box::pin(self.borrow_role(id)).await;
        }
        let find = || {
            let own = definition.lock_id(&self.command.transaction.catalog());
            own.or_else(|| definition.lock_id(&published(&self.context)))
        };
        let found = find();
        if let Some(id) = found {
            table::take(&self.context, &self.command, id).await?;
        }
        if find() != found || !definition.is_same([&self.attempt.start, &published(&self.context)])
        {
            return Err(self.outdated());
        }
        if found.is_some() {
            self.attempt.current.borrow_mut().insert(definition);
        }
        Ok(())
    }

    /// Marks this attempt of the schema change as outdated, and returns a serialization failure. Call it when another
    /// transaction has changed something that the attempt has read. The statement runs again even if the caller discards
    /// the failure.
    pub(super) fn outdated(&self) -> Failure {
        self.attempt.is_outdated.set(true);
        let message = "could not serialize access due to a concurrent schema change";
        Failure::new(SqlState::SerializationFailure, message)
    }

    /// Makes the statement run again after this attempt. It keeps the locks that it has taken.
    pub(super) fn repeat(&self) {
        self.attempt.is_repeated.set(true);
    }

    /// Whether another transaction has published a catalog change since this attempt of the schema change began.
    pub(super) fn has_catalog_changed(&self) -> bool {
        let (start, now) = (&self.attempt.start, published(&self.context));
        start.version() != now.version() || !start.shares_with(&now)
    }

    fn has_lost_type(&self) -> bool {
        let (mut types, now) = (self.attempt.start.all_types(), published(&self.context));
        types.any(|own| now.type_by_id(own.id).is_none())
    }

    /// Locks every published definition that the attempt has changed. Most are locked already.
    async fn lock_changed(&self, stop: &mut Stop) -> Result<()> {
        let (start, now) = (&self.attempt.start, published(&self.context));
        let changes = self
            .command
            .transaction
            .schema
            .since(self.command.transaction_ref.command);
        let changed = changes
            .iter()
            .filter_map(|change| Definition::changed_by(change, start));
        for definition in changed.collect::<BTreeSet<_>>() {
            if definition.lock_id(start).is_some() || definition.lock_id(&now).is_some() {
                stop.unless(self.lock(definition)).await??;
            }
        }
        Ok(())
    }
}

/// Updates and locks what depends on the changes of an attempt. `before` is the catalog at its beginning.
fn finish<'a>(
    ddl: &'a DdlContext,
    before: &'a Arc<Snapshot>,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        Box::pin(object::literals::follow(ddl, before, stop)).await?;
        Box::pin(object::indirect::after_statement(ddl, before, stop)).await?;
        Box::pin(object::user_type::check_cascaded(ddl, before, stop)).await?;
        Box::pin(iceberg::option::check_statement(ddl, before, stop)).await?;
        Box::pin(stream_history::record_leaves(ddl)).await?;
        Box::pin(object::publication::after_statement(ddl, before, stop)).await?;
        Box::pin(crate::table::peers::after_statement(ddl, before, stop)).await?;
        Box::pin(ddl.lock_changed(stop)).await?;
        Box::pin(object::hold_used(ddl, before, stop)).await?;
        Box::pin(replication_history::after_statement(ddl, before)).await
    })
}
