//! Loads the catalog at startup, before sessions are accepted.
//!
//! 1. Missing system collections and columns are created. An interrupted first startup or an older format has only some.
//! 2. The catalog is read from its rows.
//! 3. Objects on the cores without a row are left from uncommitted schema changes, and are dropped. On a full disk this
//!    continues in the background, since no statement can name them.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::report::CoreReport;
use nodedb_bridge::request::Op;
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::Stream;
use nodedb_types::{
    CollectionId, CommitTs, CoreId, DatabaseId, Failure, IndexId, NamespaceId, RelationName,
    Result, SqlState, Value,
};

use super::cores::{emit_step, sweep};
use super::scope::Scope;
use super::{audit, sequence, store, stream_history};
use crate::catalog::consumer::AT_COMMIT;
use crate::catalog::object::Object;
use crate::catalog::snapshot::Snapshot;
use crate::catalog::{database, directory, namespace, role, serial, stream, system, trigger};
use crate::node::Worker;

/// Loads and publishes the catalog at startup. Also drops orphans: objects that exist on the cores but not in the
/// catalog.
pub fn boot(worker: &Rc<Worker>) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let reports = reports(worker).await?;
        super::upgrade::note(worker, &reports).await?;
        make_system_collections(worker, &reports).await?;
        let mut catalogs = read(worker, &Scope::All).await?;
        if let Some(first) = catalogs.first()
            && super::directory::is_foreign(worker, first)
        {
            super::directory::detach(worker, first).await?;
            catalogs = read(worker, &Scope::All).await?;
        }
        drop_orphans(worker, &reports, &catalogs).await?;
        for catalog in &catalogs {
            reconcile_streams(worker, &reports, catalog).await?;
            super::subscription::load_all(worker, catalog).await?;
        }
        reconcile_names(worker, &catalogs).await?;
        super::consumer::load_all(worker).await?;
        super::restored::load(worker).await?;
        worker.node.catalogs.replace(catalogs, Snapshot::succeeding);
        // What a crash has left.
        audit::seal_soon(worker);
        Ok(())
    })
}

async fn reports(worker: &Worker) -> Result<Vec<CoreReport>> {
    let statement = worker.system_statement(worker.node.clock.now());
    let readers = worker
        .dispatcher
        .broadcast(&statement, |_| Op::Report)
        .await;
    let reports = readers.into_iter().map(|r| worker.dispatcher.report(r));
    futures::future::join_all(reports)
        .await
        .into_iter()
        .collect()
}

async fn step(worker: &Worker, core: CoreId, step: SchemaStep) -> Result<()> {
    let statement = worker.system_statement(worker.node.clock.now());
    let reader = worker
        .dispatcher
        .send(core, &statement, Op::Schema(step))
        .await;
    worker.dispatcher.done(reader).await
}

async fn make_system_collections(worker: &Worker, reports: &[CoreReport]) -> Result<()> {
    for collection in system::all() {
        for core in worker.dispatcher.all_cores() {
            let known = &reports[core.0 as usize].collections;
            let own = known.iter().find(|own| own.id == collection.id);
            if own.is_none_or(|own| own.columns.len() < collection.columns.len()) {
                let create = SchemaStep::CreateCollection(collection.clone());
                step(worker, core, create).await?;
            }
        }
    }
    Ok(())
}

/// Reads the catalog of each database in `scope` from the system tables. If the scope includes the roles and the list of
/// databases, the result has at least one catalog.
pub(super) async fn read(worker: &Worker, scope: &Scope) -> Result<Vec<Snapshot>> {
    let (published, mut shared) = (worker.node.catalogs.shared(), Snapshot::default());
    if scope.has_shared() {
        for row in store::scan(worker, system::ROLES).await? {
            shared = shared.with_role(Arc::new(role::read(&row)?));
        }
    } else {
        shared = shared.sharing_with(&published);
    }
    let mut schemas = Vec::new();
    for row in scope.scan(worker, system::NAMESPACES).await? {
        match database::split_key(&row[0])? {
            _ if directory::is_entry(system::integer(&row[0])?) => {
                shared = shared.with_entry(directory::Entry::read(&row)?)
            }
            (_, id) if id == NamespaceId::DATABASE.0 => {
                shared = shared.with_database(Arc::new(database::read(&row)?))
            }
            (of, _) => schemas.push((of, namespace::read(&row)?)),
        }
    }
    let empty = shared
        .stored_databases()
        .filter(|known| scope.has(known.id))
        .map(|known| (known.id, shared.empty_beside(known.id)));
    let mut all = Loading(empty.collect());
    for (of, schema) in schemas {
        if all.is_orphan(of) {
            forget(worker, system::NAMESPACES, &database::key(of, schema.id.0)).await?;
            continue;
        }
        all.add(of, |catalog| {
            if schema.name.is_empty() {
                catalog.without_namespace(PUBLIC)
            } else {
                catalog.with_namespace(Arc::new(schema))
            }
        })?;
    }
    let tables = read_tables(worker, scope, &mut all).await?;
    for (of, sequence) in sequence::read(worker, scope, |id| tables.contains_key(&id)).await? {
        let key = Value::Int8(sequence.definition.id.0.into());
        if all.is_orphan(of) {
            forget(worker, system::SEQUENCES, &key).await?
        } else {
            all.add(of, |catalog| catalog.with_sequence(sequence))?
        }
    }
    let mut catalogs: Vec<Snapshot> = all.0.into_values().collect();
    stream_history::load(worker, scope, &mut catalogs).await?;
    let mut all = Loading(
        catalogs
            .into_iter()
            .map(|catalog| (catalog.database_id(), catalog))
            .collect(),
    );
    for row in scope.scan(worker, system::OBJECTS).await? {
        match Object::from_row(&row)? {
            (of, object) if object.header().name.is_temporary() || all.is_orphan(of) => {
                forget(worker, system::OBJECTS, &row[0]).await?
            }
            (of, object) => all.add(of, |catalog| catalog.with_object(object))?,
        }
    }
    if scope.has_shared() && all.0.is_empty() {
        return Ok(vec![Snapshot::clone(&published).sharing_with(&shared)]);
    }
    let catalogs = all.0.into_values();
    let retire = |function| worker.node.ids.retire(function);
    Ok(catalogs
        .map(|own| trigger::without_orphans(own, &retire))
        .collect())
}

/// The catalogs while they are read.
struct Loading(BTreeMap<DatabaseId, Snapshot>);

impl Loading {
    /// Whether a row of this database has outlived it. Such a row is deleted, and does not fail the start (N1).
    fn is_orphan(&self, of: DatabaseId) -> bool {
        let is_orphan = !self.0.contains_key(&of);
        if is_orphan {
            tracing::warn!(
                database = of.0,
                "removing a catalog row of a dropped database"
            );
        }
        is_orphan
    }

    fn add(&mut self, to: DatabaseId, add: impl FnOnce(Snapshot) -> Snapshot) -> Result<()> {
        let catalog = self
            .0
            .remove(&to)
            .ok_or_else(|| system::corrupt("a dropped database"))?;
        self.0.insert(to, add(catalog));
        Ok(())
    }
}

/// Adds the tables with their indexes and streams, and returns the database of each. Rows of indexes and streams whose
/// table is gone are left from a `DROP` that was cut short after its commit point; they are deleted.
async fn read_tables(
    worker: &Worker,
    scope: &Scope,
    all: &mut Loading,
) -> Result<BTreeMap<CollectionId, DatabaseId>> {
    let mut tables = BTreeMap::new();
    for row in scope.scan(worker, system::COLLECTIONS).await? {
        let mut collection = system::read_collection(&row)?;
        let calls_temporary = |text: &String| {
            let (called, _) = serial::called(text, serial::kept);
            called.iter().any(RelationName::is_temporary)
        };
        for column in &mut collection.columns {
            column.default.take_if(|text| calls_temporary(text));
        }
        // Temporary tables end with their session, however that has ended.
        let of = database::of_row(&row)?;
        if collection.name.is_temporary() || all.is_orphan(of) {
            forget(worker, system::COLLECTIONS, &row[0]).await?
        } else {
            tables.insert(collection.id, of);
            all.add(of, |catalog| catalog.with_collection(Arc::new(collection)))?;
        }
    }

    for row in scope.scan(worker, system::INDEXES).await? {
        let index = system::read_index(&row)?;
        match tables.get(&index.collection) {
            Some(of) => all.add(*of, |catalog| catalog.with_index(Arc::new(index)))?,
            None => forget(worker, system::INDEXES, &row[0]).await?,
        }
    }
    let mut streams = Vec::new();
    for row in scope.scan_with_commits(worker, system::STREAMS).await? {
        let (row, commit_ts) = row.split_at(row.len() - 1);
        let mut stream = system::read_stream(row)?;
        if stream.created == AT_COMMIT {
            stream.created = CommitTs(system::integer(&commit_ts[0])? as u64);
        }
        if tables.contains_key(&stream.collection) {
            streams.push(stream)
        } else {
            forget(worker, system::STREAMS, &row[0]).await?
        }
    }
    for stream in with_options(worker, scope, streams).await? {
        all.add(tables[&stream.collection], |catalog| {
            catalog.with_stream(Arc::new(stream))
        })?;
    }
    Ok(tables)
}

/// Gives streams their options. A stream that has lost one of its tables is deleted.
async fn with_options(
    worker: &Worker,
    scope: &Scope,
    mut streams: Vec<Stream>,
) -> Result<Vec<Stream>> {
    for row in scope.scan(worker, system::STREAM_OPTIONS).await? {
        let (id, options) = stream::read_options(&row)?;
        match streams.iter_mut().find(|stream| stream.id == id) {
            Some(stream) => stream.options = options,
            None => forget(worker, system::STREAM_OPTIONS, &row[0]).await?,
        }
    }
    let mut whole = Vec::new();
    for stream in &streams {
        let tables = streams
            .iter()
            .filter(|other| other.first_id() == stream.first_id());
        if tables.count() > stream.options.other_tables {
            whole.push(stream.clone())
        } else {
            forget(worker, system::STREAMS, &Value::Int8(stream.id.0.into())).await?
        }
    }
    Ok(whole)
}

/// Deletes an orphaned row of a system collection. If the disk is full, the row stays until a later startup. On a follower
/// it does nothing.
pub async fn forget(worker: &Worker, collection: CollectionId, id: &Value) -> Result<()> {
    if worker.node.is_following() {
        return Ok(());
    }
    match store::delete(worker, collection, id).await {
        Err(failure) if failure.code() != SqlState::DiskFull => Err(failure),
        _ => Ok(()),
    }
}

/// A step that undoes what is left on a core; on a full disk it is taken when there is space.
async fn undo(worker: &Rc<Worker>, core: CoreId, undone: SchemaStep) -> Result<()> {
    match step(worker, core, undone.clone()).await {
        Err(failure) if failure.code() == SqlState::DiskFull => {
            sweep(worker, undone).await;
            Ok(())
        }
        done => done,
    }
}

async fn drop_orphans(
    worker: &Rc<Worker>,
    reports: &[CoreReport],
    catalogs: &[Snapshot],
) -> Result<()> {
    let all_indexes = || catalogs.iter().flat_map(Snapshot::all_indexes);
    let tables = catalogs.iter().flat_map(Snapshot::all_collections);
    let tables = tables
        .flat_map(|table| [Some(table.clone()), table.history().map(Arc::new)])
        .flatten();
    let tables: BTreeMap<_, _> = tables.map(|table| (table.id, table)).collect();
    let indexes: BTreeSet<IndexId> = all_indexes()
        .flat_map(|i| [Some(i.id), i.properties.history])
        .flatten()
        .collect();
    let unique = all_indexes().filter_map(|i| i.unique);
    let entries: BTreeSet<CollectionId> = unique.map(|unique| unique.entries).collect();
    for (core, report) in reports.iter().enumerate() {
        let core = CoreId(core as u16);
        for index in &report.indexes {
            let orphan = !indexes.contains(&index.id);
            if orphan && tables.contains_key(&index.collection) {
                undo(worker, core, SchemaStep::DropIndex(index.id)).await?;
            }
        }
        for collection in &report.collections {
            let user = !collection.id.is_system() && !entries.contains(&collection.id);
            if user && !tables.contains_key(&collection.id) {
                undo(worker, core, SchemaStep::DropCollection(collection.id)).await?;
            }
        }
        for collection in tables.values() {
            let known = report.collections.iter();
            let mut known = known.filter(|c| c.id == collection.id).peekable();
            known.peek().ok_or_else(|| {
                let name = &collection.name;
                Failure::new(
                    SqlState::DataCorrupted,
                    format!("collection \"{name}\" is in the catalog, but its data is missing on core {core}"),
                )
            })?;
            // An `ALTER TABLE` that was cut short has told it otherwise.
            let wanted = collection.of_cores();
            let is_set_aside = report.set_aside.contains(&collection.id);
            if !is_set_aside && known.any(|known| known.of_cores() != wanted) {
                let step = SchemaStep::CreateCollection(Arc::new(wanted));
                undo(worker, core, step).await?;
            }
        }
    }
    Ok(())
}

/// Streams are told to the cores before they have their row, and their row goes before the cores
/// are told, so a start may find a core that emits for no stream, or for one that is gone.
async fn reconcile_streams(
    worker: &Rc<Worker>,
    reports: &[CoreReport],
    catalog: &Snapshot,
) -> Result<()> {
    for (core, report) in reports.iter().enumerate() {
        for collection in catalog.all_collections() {
            let wanted = catalog.retention_of(collection.id);
            let mut emitting = report
                .emitting
                .iter()
                .filter(|(id, _)| *id == collection.id);
            let is_current = emitting.all(|(_, bytes)| bytes.map(NonZeroU64::get) == wanted);
            if !is_current {
                let step = emit_step(collection.id, wanted);
                undo(worker, CoreId(core as u16), step).await?;
            }
        }
    }
    Ok(())
}

/// The names that a catalog has taken, with the ids of their objects.
fn names_of(catalog: &Snapshot) -> impl Iterator<Item = (String, u32)> {
    let mut wanted = BTreeMap::new();
    for collection in catalog.all_collections() {
        for name in collection.relation_names() {
            wanted.insert(name, collection.id.0);
        }
    }
    for index in catalog.all_indexes() {
        wanted.insert(index.name.clone(), index.id.0);
    }
    for namespace in catalog.all_namespaces() {
        wanted.insert(RelationName::new(&namespace.name, ""), namespace.id.0);
    }
    for object in catalog.all_objects().map(Object::header) {
        if object.kind.is_relation() {
            wanted.insert(object.name.clone(), object.id.0);
        }
    }
    for sequence in catalog.all_sequences() {
        let definition = &sequence.definition;
        wanted.insert(definition.name.clone(), definition.id.0);
    }
    let key = |name: RelationName| database::name_key(catalog.database_id(), &name.spelling());
    wanted.into_iter().map(move |(name, id)| (key(name), id))
}

/// Makes `sys.names` match the catalogs: deletes the names that nothing has, and adds the missing ones.
async fn reconcile_names(worker: &Worker, catalogs: &[Snapshot]) -> Result<()> {
    let mut wanted: BTreeMap<String, u32> = catalogs.iter().flat_map(names_of).collect();
    for row in store::scan(worker, system::NAMES).await? {
        let is_wanted = match &row[0] {
            Value::Text(name) => wanted.remove(name).is_some(),
            _ => false,
        };
        if !is_wanted {
            forget(worker, system::NAMES, &row[0]).await?;
        }
    }
    for (name, id) in wanted {
        let row = vec![Value::Text(name), Value::Int8(i64::from(id))];
        match store::put(worker, system::NAMES, row).await {
            // The next start has space.
            Err(failure) if failure.code() != SqlState::DiskFull => return Err(failure),
            _ => {}
        }
    }
    Ok(())
}
