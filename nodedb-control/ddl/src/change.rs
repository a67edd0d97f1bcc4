//! The context of a schema change, and the creation and deletion of tables and indexes.
//!
//! A new object is created on the cores at once, under an id that no other session knows. Its catalog rows belong to the
//! transaction ([`nodedb_transaction::catalog::pending`]). A dropped object leaves the cores after the commit. So a crash or a rollback
//! can only leave objects that no row names. A background task removes them, or else the next startup.
//!
//! A change runs as a task of its own, so a client that disconnects does not leave half of it. A cancel request or the
//! end of its session stops it while it waits for a lock or builds an index ([`Stop`]). It holds no lock of the whole node.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::plan::{RowWrite, SchemaStep};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_expr::catalog::SessionInfo;
use nodedb_expr::user_type::Body;
use nodedb_transaction::catalog::dependency::{Address, Part, edges_to};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, database, key_value, system, type_use};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::job::Job;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_transaction::persist::{ids, parts, store};
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{Command, StatementContext};
use nodedb_transaction::write::write_system;
use nodedb_types::index_limit;
use nodedb_types::schema::{IndexState, Reference};
use nodedb_types::{
    Collection, CollectionId, CommitTs, DatabaseId, Failure, Index, IndexId, RelationName, Result,
    SqlState, Value,
};

use super::attempt::{Attempt, Definition};
use super::index::entries::fill;
use super::index::{collated, computed, online};
use super::object::view::{self, Altering};
use super::object::{self, routine};
use super::stop::Stop;
use super::table::alter::revalidate_bodies;
use super::table::readers::Readers;
use super::table::rewrite::cold;
use super::{cascade, namespace, sequence};
use nodedb_dispatch::collect::{broken_off, unexpected};

/// The result of a schema change, which `IF NOT EXISTS` or `IF EXISTS` may have skipped.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The change was made, and these notices are sent to the client.
    Noted(Vec<Failure>),
    /// The change was skipped. The reason is sent to the client as a notice.
    Skipped(Failure),
}

impl Outcome {
    /// Returns the outcome of a completed change, with any notices for the client.
    pub fn noted(notices: Vec<Failure>) -> Outcome {
        if notices.is_empty() {
            Outcome::Done
        } else {
            Outcome::Noted(notices)
        }
    }

    pub fn into_notices(self) -> Vec<Failure> {
        match self {
            Outcome::Done => Vec::new(),
            Outcome::Noted(notices) => notices,
            Outcome::Skipped(notice) => vec![notice],
        }
    }
}

pub(super) fn duplicate(code: SqlState, what: &str, name: &str) -> Failure {
    Failure::new(code, format!("{what} \"{name}\" already exists"))
}

/// Handles an object that exists already. With `if_not_exists` it returns [`Outcome::Skipped`] with `failure` as a notice.
/// Otherwise it fails with `failure`.
pub(super) fn exists(failure: Failure, if_not_exists: bool) -> Result<Outcome> {
    if if_not_exists {
        Ok(Outcome::Skipped(Failure::new(
            failure.code(),
            format!("{}, skipping", failure.message()),
        )))
    } else {
        Err(failure)
    }
}

pub(super) fn missing(code: SqlState, what: &str, name: &str, if_exists: bool) -> Result<Outcome> {
    let message = format!("{what} \"{name}\" does not exist");
    if if_exists {
        Ok(Outcome::Skipped(Failure::new(
            SqlState::SuccessfulCompletion,
            format!("{message}, skipping"),
        )))
    } else {
        Err(Failure::new(code, message))
    }
}

/// Returns the 42P01 error for a collection that was dropped after the statement began.
pub(super) fn dropped() -> Failure {
    Failure::new(
        SqlState::UndefinedTable,
        "the collection was dropped concurrently",
    )
}

/// The context in which a schema change runs: its statement and its transaction. [`super::attempt::run`] creates it.
#[derive(Clone)]
pub struct DdlContext {
    pub context: StatementContext,
    pub command: Command,
    pub(super) attempt: Rc<Attempt>,
}

impl DdlContext {
    pub fn worker(&self) -> &Rc<Worker> {
        &self.context.worker
    }

    /// Allocates `count` consecutive ids for new objects, and returns the first.
    pub(super) async fn draw(&self, counter: Counter, count: u32) -> Result<u32> {
        let drawn = ids::draw(self.worker(), counter, count).await?;
        let (first, command) = (drawn.first, self.command.transaction_ref.command);
        let reserved = &self.command.transaction.deferred.ids;
        reserved.borrow_mut().push((command, drawn));
        Ok(first)
    }

    pub fn database(&self) -> DatabaseId {
        self.worker().database()
    }

    /// Returns the key under which `sys.schemas` or `sys.objects` stores the id `id` of this database.
    pub(super) fn row_key(&self, id: u32) -> Value {
        database::key(self.database(), id)
    }

    /// Returns the key under which `sys.names` stores the name `name` of this database.
    pub(super) fn name_key(&self, name: &str) -> Value {
        Value::Text(database::name_key(self.database(), name))
    }

    /// Returns a copy of this context with `change` applied to its session info, for example to use another role or search
    /// path.
    pub(super) fn with_info(&self, change: impl FnOnce(&mut SessionInfo)) -> DdlContext {
        let mut changed = self.clone();
        change(Arc::make_mut(&mut changed.context.info));
        changed
    }

    /// Replaces the stored definition of an index whose table is locked.
    pub(super) async fn replace_index(&self, index: Index) -> Result<()> {
        self.lock(Definition::Table(index.collection)).await?;
        let row = store::row_replace(system::INDEXES, &system::index_row(&index)?)?;
        self.write(system::INDEXES, vec![row]).await?;
        self.note(Change::ChangeIndex(Arc::new(index)));
        Ok(())
    }

    pub fn catalog(&self) -> Arc<Snapshot> {
        let info = &self.context.info;
        Arc::new(
            self.command
                .transaction
                .catalog()
                .along(&info.inputs.path, info.role),
        )
    }

    /// Returns a statement context that reads the latest committed data and this transaction's own writes.
    pub(super) fn reader(&self) -> StatementContext {
        let mut context = self.context.clone();
        context.command = Some(self.command.again().at_newest());
        context
    }

    /// Takes the exclusive lock of a collection. No other transaction can write the collection until the current
    /// transaction ends.
    pub(super) async fn take(&self, collection: CollectionId, stop: &mut Stop) -> Result<()> {
        let taken = table::take(&self.context, &self.command, collection);
        stop.unless(taken).await?
    }

    pub fn note(&self, change: Change) {
        let number = self.command.transaction_ref.command;
        self.command.transaction.schema.note(number, change);
    }

    /// Writes rows of a system collection, and returns the number of rows changed.
    pub async fn write(&self, collection: CollectionId, rows: Vec<RowWrite>) -> Result<u64> {
        super::quota::charge_pending(self)?;
        write_system(&self.context, &self.command, collection, rows).await
    }

    pub(super) async fn delete(&self, collection: CollectionId, key: Value) -> Result<u64> {
        self.write(collection, vec![store::row_delete(&key)?]).await
    }

    /// Deletes the rows that belong to the object `of` from a system collection, such as the partition rows of a topic.
    pub(super) async fn delete_parts(
        &self,
        collection: CollectionId,
        of: CollectionId,
    ) -> Result<()> {
        let (statement, _snapshot) = self.reader().snapshot();
        let keys = parts::keys(self.worker(), &statement, collection, of).await?;
        for keys in keys.chunks(parts::ROWS_AT_A_TIME) {
            self.write(
                collection,
                keys.iter().map(store::row_delete).collect::<Result<_>>()?,
            )
            .await?;
        }
        Ok(())
    }

    /// Reserves the names of a new relation in `sys.names`. It waits for concurrent transactions that may take the same
    /// names, and fails if a name is taken.
    pub(super) async fn name(&self, names: Vec<RelationName>, stop: &mut Stop) -> Result<()> {
        self.keep_role(self.context.info.role, stop).await?;
        for name in &names {
            self.may_create_in(name.schema())?;
            match self.catalog().user_type(name).map(|own| &own.body) {
                Some(Body::Composite(_)) => {
                    return Err(duplicate(SqlState::DuplicateTable, "relation", name));
                }
                Some(_) => return Err(duplicate(SqlState::DuplicateObject, "type", name)),
                None => {}
            }
            // A new schema takes the empty name in itself.
            if !name.is_empty() {
                namespace::share(self, name.schema(), stop).await?;
            }
        }
        let rows = names.iter().map(|name| {
            // Its id is not needed to tell names apart.
            let values = [self.name_key(&name.spelling()), Value::Int8(0)];
            store::row_write(system::NAMES, &values)
        });
        let rows = rows.collect::<Result<Vec<_>>>()?;
        let taken = stop.unless(self.write(system::NAMES, rows)).await?;
        match taken {
            Err(failure) if failure.code() == SqlState::UniqueViolation => {
                Err(duplicate(SqlState::DuplicateTable, "relation", &names[0]))
            }
            taken => taken.map(drop),
        }
    }

    /// Locks the definition of a collection until the transaction ends, and returns it. Other transactions can still write
    /// its rows, but cannot alter or drop it.
    pub(super) async fn hold(&self, id: CollectionId, stop: &mut Stop) -> Result<Arc<Collection>> {
        stop.unless(self.lock(Definition::Table(id))).await??;
        self.share(id, stop).await?;
        let now = self.catalog().collection_by_id(id).cloned();
        now.ok_or_else(|| self.outdated())
    }

    /// Takes the table lock with this id in shared mode, and holds it until the transaction ends.
    pub(super) async fn share(&self, id: CollectionId, stop: &mut Stop) -> Result<()> {
        let mut context = self.context.clone();
        context.command = Some(self.command.clone());
        stop.unless(table::share(&context, id)).await?.map(drop)
    }

    /// Locks a collection's definition and blocks other writers of its rows until the transaction ends. Returns the
    /// definition.
    pub(super) async fn lock_exclusive(
        &self,
        id: CollectionId,
        stop: &mut Stop,
    ) -> Result<Arc<Collection>> {
        self.command.transaction.check_unused(id)?;
        stop.unless(self.lock(Definition::Table(id))).await??;
        self.take(id, stop).await?;
        let now = self.catalog().collection_by_id(id).cloned();
        now.ok_or_else(|| self.outdated())
    }

    /// Locks the named table for a schema change, and returns its definition. The callback `may` must return an error if
    /// the current role is not allowed to make the change.
    pub async fn table(
        &self,
        name: &RelationName,
        may: impl Fn(&Collection) -> Result<()>,
        stop: &mut Stop,
    ) -> Result<Arc<Collection>> {
        let found = self.catalog().require(name)?.clone();
        // Also before the lock, so that a role without rights cannot block others.
        may(&found)?;
        let table = self.lock_exclusive(found.id, stop).await?;
        may(&table).map(|()| table)
    }

    /// Locks the table that a new foreign key references, with its partitions. Fails with 42501 before it waits, unless the
    /// role has the `REFERENCES` privilege.
    pub(super) async fn lock_referenced(&self, key: &Reference, stop: &mut Stop) -> Result<()> {
        let found = self.catalog().collection_by_id(key.to).cloned();
        let name = found.ok_or_else(|| self.outdated())?.name.clone();
        let to = self
            .table(&name, |to| self.may_refer(to, &key.to_columns), stop)
            .await?;
        key_value::check_referred(&to)?;
        to.refuse_cold("a referenced key")?;
        super::table::partition::referenced::lock_leaves(self, &to, key, stop).await
    }

    pub(super) async fn unname(&self, names: Vec<RelationName>) -> Result<()> {
        for name in names {
            self.delete(system::NAMES, self.name_key(&name.spelling()))
                .await?;
        }
        Ok(())
    }
}

/// Creates a collection together with its unique `indexes`. The ids of the collection and the indexes are allocated here.
pub fn create_collection<'a>(
    ddl: &'a DdlContext,
    mut collection: Collection,
    mut indexes: Vec<Index>,
    if_not_exists: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        super::table::sync::fit(&mut collection, || ddl.worker().node.clock.next().0)?;
        key_value::check_constraints(&collection, indexes.iter())?;
        collection.check_sharding()?;
        collated::check_key(&ddl.catalog(), &collection)?;
        for index in &mut indexes {
            collated::fit(&ddl.catalog(), &mut collection, index)?;
        }
        type_use::qualify_table(&ddl.catalog(), &mut collection);
        let name = &collection.name;
        if ddl.catalog().has_relation(name) {
            let failure = duplicate(SqlState::DuplicateTable, "relation", name);
            return exists(failure, if_not_exists);
        }
        match ddl.name(collection.relation_names(), stop).await {
            Err(failure) if failure.code() == SqlState::DuplicateTable => {
                return exists(failure, if_not_exists);
            }
            named => named?,
        }
        for index in &indexes {
            ddl.name(vec![index.name.clone()], stop).await?;
        }
        // A referenced table must not be dropped meanwhile, and later deletes there must see the new foreign keys.
        for reference in collection
            .references
            .iter()
            .filter(|r| r.to != collection.id)
        {
            ddl.lock_referenced(reference, stop).await?;
        }
        super::table::sync::invalidate_references(&mut collection, &ddl.catalog());
        let worker = ddl.worker();
        let own = collection.id;
        collection.id = object::new_id(ddl, stop).await?;
        let to_itself = collection.references.iter_mut().filter(|r| r.to == own);
        to_itself.for_each(|reference| reference.to = collection.id);
        let collection = Arc::new(collection);
        ddl.note(Change::MakeCollection(collection.clone()));
        everywhere(worker, &SchemaStep::CreateCollection(collection.clone())).await?;
        let row = system::collection_row(&collection, ddl.database())?;
        let row = store::row_write(system::COLLECTIONS, &row)?;
        ddl.write(system::COLLECTIONS, vec![row]).await?;
        for mut index in indexes {
            index.collection = collection.id;
            let job = index_job(&ddl.context, &index);
            let built = draw_and_build(ddl, &collection, index, Target::Locked, &job, stop).await;
            job.finish(built.as_ref().map(|_| ()));
            let row = store::row_write(system::INDEXES, &system::index_row(&built?)?)?;
            ddl.write(system::INDEXES, vec![row]).await?;
        }
        Ok(Outcome::Done)
    })
}

/// Locks a table and its sequences for dropping them. False if it does not exist.
pub(super) async fn lock_to_drop(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<bool> {
    // Temporary tables go with the session, whatever its role is by then.
    let is_own = ddl.context.info.inputs.path.is_own_temporary(name.schema());
    let may = |_: &Collection| if is_own { Ok(()) } else { ddl.may_drop(name) };
    let table = match ddl.table(name, may, stop).await {
        Err(failure) if failure.code() == SqlState::UndefinedTable => return Ok(false),
        Err(failure) if failure.code() == SqlState::WrongObjectType => return Ok(false),
        table => table?,
    };

    for owned in ddl.catalog().sequences_of(table.id) {
        sequence::lock_named(ddl, &owned.definition.name, stop).await?;
    }
    Ok(true)
}

/// Deletes a locked table that has no dependents, with its indexes and sequences.
pub(super) async fn delete_table(ddl: &DdlContext, name: &RelationName) -> Result<()> {
    let now = ddl.catalog();
    let Some(collection) = now.collection(name) else {
        return Ok(());
    };
    Box::pin(crate::stream_history::record_dropped(ddl, collection)).await?;
    for owned in now.sequences_of(collection.id) {
        sequence::delete(ddl, &owned.definition.name).await?;
    }
    let key = |id: u32| Value::Int8(i64::from(id));
    ddl.delete(system::COLLECTIONS, key(collection.id.0))
        .await?;
    if collection.is_topic() {
        ddl.delete_parts(system::PARTITIONS, collection.id).await?;
    }
    let mut names = collection.relation_names();
    for index in now.indexes_of(collection.id) {
        ddl.delete(system::INDEXES, key(index.id.0)).await?;
        if let Some(unique) = index.unique {
            ddl.note(Change::DropHidden(unique.entries));
        }
        names.push(index.name.clone());
    }
    ddl.unname(names).await?;
    ddl.note(Change::DropCollection(collection.id));
    if let Some(versioning) = &collection.properties.versioning {
        ddl.note(Change::DropHidden(versioning.history));
    }
    Ok(())
}

/// Creates an index and allocates its id. Existing rows are indexed while writes continue, and the index is ready for
/// queries when this returns.
pub async fn create_index(
    ddl: &DdlContext,
    index: Index,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    if ddl.catalog().has_relation(&index.name) {
        let failure = duplicate(SqlState::DuplicateTable, "relation", &index.name);
        return exists(failure, if_not_exists);
    }
    let unlocked = match index.unique {
        Some(_) => Box::pin(online::table_of(ddl, index.collection, stop)).await?,
        None => None,
    };
    let is_online = unlocked.is_some();
    let collection = match unlocked {
        Some(collection) => collection,
        None if index.is_enforcing() => ddl.lock_exclusive(index.collection, stop).await?,
        None => ddl.hold(index.collection, stop).await?,
    };
    if let Some(skipped) = admit_index(ddl, &collection, &index, if_not_exists, stop).await? {
        return Ok(skipped);
    }
    if is_online {
        let built = build_and_fill(ddl, &collection, index, Target::Written, stop);
        let built = Box::pin(built).await;
        let index = online::repeat_if_too_old(ddl, collection.id, built, stop).await?;
        store_index(ddl, &index).await?;
    } else {
        build_index(ddl, &collection, index, stop).await?;
    }
    Ok(Outcome::Done)
}

/// Reserves the name of a new index, and checks that the engine of `collection` allows the index. Returns an outcome if the
/// statement is skipped because the name is taken.
pub(super) async fn admit_index(
    ddl: &DdlContext,
    collection: &Collection,
    index: &Index,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Option<Outcome>> {
    match ddl.name(vec![index.name.clone()], stop).await {
        Err(failure) if failure.code() == SqlState::DuplicateTable => {
            return exists(failure, if_not_exists).map(Some);
        }
        named => named?,
    }
    key_value::check_constraints(collection, [index].into_iter())?;
    super::table::peers::check_index(collection, index)?;
    Ok(None)
}

/// Builds an index whose name the caller has reserved. If it is unique, the table must have no other writer.
pub(super) async fn build_index(
    ddl: &DdlContext,
    collection: &Collection,
    index: Index,
    stop: &mut Stop,
) -> Result<()> {
    let index = build_and_fill(ddl, collection, index, Target::Locked, stop).await?;
    store_index(ddl, &index).await
}

/// Writes the catalog row of a new index.
pub(super) async fn store_index(ddl: &DdlContext, index: &Index) -> Result<()> {
    let row = store::row_write(system::INDEXES, &system::index_row(index)?)?;
    ddl.write(system::INDEXES, vec![row]).await.map(drop)
}

/// Says who else can write the collection on which an index is built.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// A table that the transaction has locked. For a unique index the lock is exclusive.
    Locked,
    /// A table that others write. A unique index locks it at the end of its build ([`online`]).
    Written,
    /// A collection that is in no catalog yet. The caller adds the index to the catalog together with the collection.
    Hidden,
}

/// Builds an index and its unique entries, and returns it with its ids. The caller must [store](store_index) it.
pub(super) async fn build_and_fill(
    ddl: &DdlContext,
    collection: &Collection,
    index: Index,
    target: Target,
    stop: &mut Stop,
) -> Result<Index> {
    let fitted = Box::pin(super::index::partial::fitted(ddl, collection, index));
    let mut index = stop.unless(fitted).await??;
    if collection.is_cold() && index.unique.is_some() && target != Target::Hidden {
        let unique = [Arc::new(index.clone())];
        Box::pin(cold::inspect(
            ddl,
            collection,
            &unique,
            async |_, _| Ok(()),
            stop,
        ))
        .await?;
    }
    index.state = IndexState::WriteOnly;
    let job = index_job(&ddl.context, &index);
    let mut built = draw_and_build(ddl, collection, index, target, &job, stop).await;
    let is_online = target == Target::Written;
    if let Ok(index) = &built
        && let Err(failure) = stop
            .unless(Box::pin(fill(ddl, collection, index, is_online)))
            .await
            .flatten()
    {
        built = Err(failure);
    }
    job.finish(built.as_ref().map(|_| ()));
    built
}

/// Registers the job that shows the progress of an index build. Call it before the first step of the build, because even
/// allocating the index id can wait for the core that holds the catalog.
pub(super) fn index_job(context: &StatementContext, index: &Index) -> Arc<Job> {
    let node = &context.worker.node;
    let name = index.name.to_string();
    let (now, cores) = (node.clock.now(), node.config.cores);
    node.jobs.start(
        "create index",
        name,
        now,
        (context.info.role, context.worker.database()),
        cores,
    )
}

/// Gives the index an id and builds it; what a failed build leaves behind goes with the transaction.
async fn draw_and_build(
    ddl: &DdlContext,
    collection: &Collection,
    mut index: Index,
    target: Target,
    job: &Arc<Job>,
    stop: &mut Stop,
) -> Result<Index> {
    let (worker, catalog) = (ddl.worker(), ddl.catalog());
    let others = catalog.indexes_of(collection.id).map(|own| &**own);
    // An index that is rebuilt does not count twice.
    index_limit::check_room(&index, others.filter(|own| own.name != index.name), 1)?;
    index.condition = index
        .condition
        .map(|text| type_use::qualified(&catalog, &text));
    if let Some(unique) = &mut index.unique {
        unique.entries = object::new_id(ddl, stop).await?;
        ddl.note(Change::MakeHidden(unique.entries));
    }
    if let Some(entries) = index.entries(collection) {
        everywhere(worker, &SchemaStep::CreateCollection(Arc::new(entries))).await?;
    }
    index.properties.history = history_index_id(ddl, collection).await?;
    index.id = IndexId(ddl.draw(Counter::Index, 1).await?);
    // After a failure, the index of a hidden collection is dropped with that collection.
    if target != Target::Hidden {
        let mut public = index.clone();
        public.state = IndexState::Public;
        ddl.note(Change::MakeIndex(Arc::new(public)));
    }
    build_on_history(ddl, collection, &index, job, stop).await?;
    build(ddl, index, job, stop).await
}

/// Allocates an id for the counterpart of a new index on the history of a system-versioned table. Returns `None` for other
/// tables.
pub(super) async fn history_index_id(
    ddl: &DdlContext,
    table: &Collection,
) -> Result<Option<IndexId>> {
    if table.properties.versioning.is_none() {
        return Ok(None);
    }
    let id = IndexId(ddl.draw(Counter::Index, 1).await?);
    ddl.note(Change::MakeHiddenIndex(id));
    Ok(Some(id))
}

/// Builds the counterpart of `index` on the history of a system-versioned table. Does nothing for other tables.
pub(super) async fn build_on_history(
    ddl: &DdlContext,
    table: &Collection,
    index: &Index,
    job: &Arc<Job>,
    stop: &mut Stop,
) -> Result<()> {
    let versioning = table.properties.versioning.as_ref();
    if let Some(mut counterpart) = versioning.and_then(|own| index.of_history(own.history)) {
        counterpart.state = IndexState::WriteOnly;
        build(ddl, counterpart, job, stop).await?;
    }
    Ok(())
}

async fn build(
    ddl: &DdlContext,
    mut index: Index,
    job: &Arc<Job>,
    stop: &mut Stop,
) -> Result<Index> {
    let worker = ddl.worker();
    everywhere(worker, &SchemaStep::AddIndex(Arc::new(index.clone()))).await?;
    // Every row committed up to here is added by the build, every later one by its write.
    let snapshot = worker.slot.acquire();
    let (statement, by) = (
        worker.system_statement(snapshot.snapshot()),
        ddl.context.deadline.claimant(),
    );
    let filled = Box::pin(backfill(ddl, index.id, snapshot.snapshot(), job));
    let watched = Box::pin(worker.dispatcher.watch_index(&statement, by, &index));
    match stop.unless(select(filled, watched)).await? {
        Either::Left((done, _)) => done?,
        Either::Right((refused, _)) => match refused? {},
    };
    let txn = ddl.command.transaction.id;
    let charged = worker
        .dispatcher
        .charge_index(&statement, (by, txn), &index);
    stop.unless(Box::pin(charged)).await??;
    drop(snapshot);
    // The cores write a large index into a checkpoint first. One that is stopped here may log this
    // step still, before or behind the one that drops the index: there it says nothing.
    let public = SchemaStep::PublishIndex(index.id);
    stop.unless(everywhere(worker, &public)).await??;
    index.state = IndexState::Public;
    Ok(index)
}

async fn backfill(
    ddl: &DdlContext,
    index: IndexId,
    snapshot: CommitTs,
    job: &Arc<Job>,
) -> Result<()> {
    let worker = ddl.worker();
    let statement = worker.statement_for(ddl.context.deadline.claimant(), snapshot);
    let step = SchemaStep::BuildIndex { index, snapshot };
    let readers = worker
        .dispatcher
        .broadcast(&statement, |_| Op::Schema(step.clone()))
        .await;
    let builds = readers
        .into_iter()
        .enumerate()
        .map(|(core, mut reader)| async move {
            loop {
                match reader.next().await {
                    Some(Frame::Progress { done, total }) => job.report(core, done, total),
                    Some(Frame::End(_)) => return Ok(()),
                    Some(Frame::Failed(failure)) => return Err(failure),
                    Some(other) => return Err(unexpected(&other)),
                    None => return Err(broken_off()),
                }
            }
        });
    futures::future::join_all(builds)
        .await
        .into_iter()
        .collect()
}

pub async fn drop_index(
    ddl: &DdlContext,
    name: &RelationName,
    if_exists: bool,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let now = ddl.catalog();
    let Some(index) = now.index(name).cloned() else {
        if let Some(other) = now.of_other_kind(name, "index") {
            return Err(other);
        }
        return missing(SqlState::UndefinedObject, "index", name, if_exists);
    };
    if index.is_constraint() {
        let of = now.collection_by_id(index.collection);
        let table = of.map_or("", |collection| &collection.name);
        return Err(Failure::new(
            SqlState::DependentObjectsStillExist,
            format!(
                "cannot drop index {name} because constraint {name} on table {table} requires it"
            ),
        )
        .with_hint(format!(
            "You can drop constraint {name} on table {table} instead."
        )));
    }
    // Open transactions write the entries of a unique one, and hidden columns.
    let table = if index.is_enforcing() || computed::uses(&now, &index) {
        ddl.lock_exclusive(index.collection, stop).await?
    } else {
        ddl.hold(index.collection, stop).await?
    };
    super::table::array::check_droppable(&ddl.catalog(), &index)?;
    let what = Address::part(&table.name, Part::Index, name);
    let dependents = || {
        let catalog = ddl.catalog();
        let keys = references_by(&catalog, &index);
        let keys = keys.map(|(of, key)| Address::part(&of.name, Part::Constraint, &key.name));
        let literals = edges_to(&catalog, &what).into_iter();
        keys.chain(literals.map(|edge| edge.dependent)).collect()
    };
    let mut notices = cascade::drop_dependents(ddl, &what, dependents, cascade, stop).await?;
    // A text search cannot be bound without its index.
    let (readers, broken) = (Readers::of(ddl, &table, None), ddl.broken_policies());
    let bodies = routine::broken_over(ddl, &table.name);
    if remove_index(ddl, &ddl.catalog(), &index).await? != Outcome::Done {
        return missing(SqlState::UndefinedObject, "index", name, if_exists);
    }
    let altering = Altering::Drop { what, cascade };
    notices.extend(revalidate_bodies(ddl, &table.name, &bodies, &altering, stop).await?);
    notices.extend(view::revalidate(ddl, &readers, altering, stop).await?);
    notices.extend(ddl.revalidate_policies(&broken, cascade, stop).await?);
    Ok(Outcome::noted(notices))
}

/// Drops an index. Fails with 2BP01 if a foreign key needs it, and skips it if it was dropped in the meantime.
pub(super) async fn remove_index(
    ddl: &DdlContext,
    now: &Snapshot,
    index: &Index,
) -> Result<Outcome> {
    let name = &index.name;
    if let Some((of, reference)) = references_by(now, index).next() {
        return Err(Failure::new(
            SqlState::DependentObjectsStillExist,
            format!(
                "cannot drop {name} because constraint {} on table {} depends on it",
                reference.name, of.name
            ),
        ));
    }
    if !delete_index(ddl, index).await? {
        return missing(SqlState::UndefinedObject, "index", name, true);
    }
    ddl.unname(vec![name.clone()]).await?;
    computed::forget(ddl, index).await?;
    super::table::property::follow_index(ddl, index, None).await?;
    Ok(Outcome::Done)
}

/// Deletes an index and its entries, but does not free its name or its hidden columns. Returns false if the index was
/// dropped in the meantime.
pub(super) async fn delete_index(ddl: &DdlContext, index: &Index) -> Result<bool> {
    // A deferred check would not find the index that replaces it.
    if index.properties.exclusion.is_some() {
        ddl.command.transaction.check_settled(index.collection)?;
    }
    if ddl
        .delete(system::INDEXES, Value::Int8(i64::from(index.id.0)))
        .await?
        == 0
    {
        return Ok(false);
    }
    for id in [Some(index.id), index.properties.history]
        .into_iter()
        .flatten()
    {
        ddl.note(Change::DropIndex(id));
    }
    if let Some(unique) = index.unique {
        ddl.note(Change::DropHidden(unique.entries));
    }
    Ok(true)
}

/// Returns the foreign keys that depend on a unique index, because they reference its columns and not the table's primary
/// key.
pub(super) fn references_by<'a>(
    now: &'a Snapshot,
    index: &'a Index,
) -> impl Iterator<Item = (&'a Arc<Collection>, &'a Reference)> {
    let of = now.collection_by_id(index.collection);
    let references = now.references_to(index.collection);
    references.filter(move |(_, reference)| {
        nodedb_expr::catalog::is_referable(index)
            && of.is_some_and(|of| !reference.is_to(&of.key) && reference.is_to_index(of, index))
    })
}
