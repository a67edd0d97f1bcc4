//! Copies a template into a database that is being created.
//!
//! Schemas and the objects of `sys.objects` keep their ids, so stored values of enums and composite types stay valid.
//! Tables, indexes, sequences, streams and consumers get new ones. Rows are copied as they are, so no expression of a user runs (S2).

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{OnConflict, OutputColumn, RowAction, RowWrite};
use nodedb_bridge::request::Statement;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::ledger::PRIVACY_VERSION;
use nodedb_transaction::persist::store;
use nodedb_types::arrow_map::value_at;
use nodedb_types::name::PUBLIC;
use nodedb_types::role::DefaultGrant;
use nodedb_types::schema::Namespace;
use nodedb_types::{
    Collection, CollectionId, Failure, Index, IndexId, RelationName, Result, RoleId, Value, row,
};

use super::events::Events;
use crate::change::{self, DdlContext};
use crate::index::{entries, placeholder};
use crate::stop::Stop;
use crate::table::{history, rewrite};
use crate::{namespace, object, role, sequence};

/// Copies the definitions and rows of a database. The caller must keep the template's schema from changing. `owner` owns
/// the new database.
pub(super) async fn copy(
    ddl: &DdlContext,
    template: &Snapshot,
    owner: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    check_copyable(template)?;
    // One snapshot for all tables and consumers, because the template's clients and jobs go on writing.
    let (statement, _snapshot) = ddl.reader().snapshot();
    let events = Events::new(ddl, template, &statement, stop).await?;
    let mut names = Vec::new();
    copy_public(ddl, template, stop).await?;
    for schema in template.all_namespaces() {
        let name = RelationName::new(&schema.name, "");
        if !name.is_temporary() {
            names.push(name);
            put_schema(ddl, schema).await?;
        }
    }
    for object in template
        .all_objects()
        .filter(|object| !object.header().name.is_temporary() && !events.has(object))
        .filter(|object| !matches!(object, Object::Slot(_)))
    {
        names.extend(
            object
                .header()
                .kind
                .is_relation()
                .then(|| object.header().name.clone()),
        );
        object::insert(ddl, copy_of(ddl, object)?).await?;
    }
    let tables: Vec<_> = template
        .all_collections()
        .filter(|table| !table.name.is_temporary())
        .collect();
    let mut copies = BTreeMap::new();
    for table in &tables {
        let mut new = Collection::clone(table);
        events.renumber(&mut new);
        new.properties.first_id = Some(table.first_id());
        // Nobody has decided to publish the copy (H7).
        new.properties.iceberg = None;
        if let Some(versioning) = &mut new.properties.versioning {
            versioning.history = object::new_id(ddl, stop).await?;
        }
        let new = rewrite::create_hidden(ddl, new, stop).await?;
        let mut copy = async |old: &Collection, new: &Collection| {
            let copied = async { stop.unless(copy_rows(ddl, &statement, old, new)).await? };
            let indexes = template.indexes_by_age(table.id);
            placeholder::during(ddl, indexes, new, Box::pin(copied)).await
        };
        copy(table, &new).await?;
        if let (Some(old), Some(new)) = (table.history(), new.history()) {
            history::create(ddl, &new).await?;
            copy(&old, &new).await?;
        }
        copies.insert(table.id, new);
    }
    let id_of = |old: CollectionId| copies.get(&old).map_or(old, |new| new.id);
    for table in &tables {
        let mut new = Collection::clone(&copies[&table.id]);
        new.references
            .iter_mut()
            .for_each(|key| key.to = id_of(key.to));
        let row = store::row_write(
            system::COLLECTIONS,
            &system::collection_row(&new, ddl.database())?,
        )?;
        ddl.write(system::COLLECTIONS, vec![row]).await?;
        names.extend(new.relation_names());
        ddl.note(Change::MakeCollection(Arc::new(new.clone())));
        for index in template.indexes_by_age(table.id) {
            names.push(index.name.clone());
            let index = Index {
                id: IndexId(0),
                collection: new.id,
                ..Index::clone(index)
            };
            change::build_index(ddl, &new, index, stop).await?;
        }
    }
    let sequences = template
        .all_sequences()
        .filter(|sequence| !sequence.definition.name.is_temporary());
    names.extend(
        sequences
            .clone()
            .map(|sequence| sequence.definition.name.clone()),
    );
    sequence::copy(ddl, sequences.collect(), id_of, stop).await?;
    object::extension::member::follow_copy(ddl, template).await?;
    Box::pin(events.copy(id_of, owner, stop)).await?;
    put_names(ddl, &names).await?;
    copy_default_privileges(ddl, template, stop).await
}

/// An auth provider is copied disabled, so that the template's end users do not log in to the copy unasked.
fn copy_of(ddl: &DdlContext, object: &Object) -> Result<Object> {
    let mut copy = object.clone();
    if let Object::AuthProvider(provider) = &mut copy {
        ddl.require_cluster_version(PRIVACY_VERSION, "copying an auth provider")?;
        Arc::make_mut(provider).is_enabled = false;
    }
    Ok(copy)
}

/// Fails with 0A000 if the database has something that a copy cannot have.
fn check_copyable(template: &Snapshot) -> Result<()> {
    if template.all_subscribed().next().is_some() || template.all_subscriptions().next().is_some() {
        return Err(Failure::unsupported(
            "copying a database with subscriptions",
        ));
    }
    if template.all_peers().next().is_some() {
        return Err(Failure::unsupported("copying a database with peers"));
    }
    if template.all_collections().any(|table| table.is_cold()) {
        return Err(Failure::unsupported("copying a database with cold tables"));
    }
    Ok(())
}

async fn copy_public(ddl: &DdlContext, template: &Snapshot, stop: &mut Stop) -> Result<()> {
    match template.public() {
        Some(public) if *public == Namespace::public() => Ok(()),
        Some(public) => put_schema(ddl, public).await,
        None => namespace::delete(ddl, PUBLIC, stop).await,
    }
}

async fn put_names(ddl: &DdlContext, names: &[RelationName]) -> Result<()> {
    for names in names.chunks(nodedb_transaction::persist::parts::ROWS_AT_A_TIME) {
        let row = |name: &RelationName| {
            store::row_write(
                system::NAMES,
                &[ddl.name_key(&name.spelling()), Value::Int8(0)],
            )
        };
        ddl.write(system::NAMES, names.iter().map(row).collect::<Result<_>>()?)
            .await?;
    }
    Ok(())
}

async fn put_schema(ddl: &DdlContext, schema: Arc<Namespace>) -> Result<()> {
    namespace::write(ddl, &schema).await?;
    ddl.note(Change::MakeNamespace(schema));
    Ok(())
}

async fn copy_default_privileges(
    ddl: &DdlContext,
    template: &Snapshot,
    stop: &mut Stop,
) -> Result<()> {
    let (from, database) = (template.database_id(), ddl.database());
    for known in template
        .all_roles()
        .iter()
        .filter(|role| role.defaults_in(from).next().is_some())
    {
        // This catalog does not follow the changes of roles yet.
        ddl.take(crate::locks::role(known.id), stop).await?;
        if let Some(newest) = ddl.worker().node.catalogs.shared().role_by_id(known.id) {
            let mut changed = Arc::unwrap_or_clone(newest);
            changed.defaults.extend(
                known
                    .defaults_in(from)
                    .map(|grant| DefaultGrant { database, ..*grant }),
            );
            role::write(ddl, changed).await?;
        }
    }
    Ok(())
}

async fn copy_rows(
    ddl: &DdlContext,
    statement: &Arc<Statement>,
    old: &Collection,
    new: &Collection,
) -> Result<()> {
    let (types, config) = (old.types(), &ddl.worker().node.config);
    let write = |batch: &RecordBatch, at: usize| {
        let values = types
            .iter()
            .enumerate()
            .map(|(column, of)| value_at(batch.column(column), at, of));
        let row = row::encode(&values.collect::<Result<Vec<_>>>()?, &types)?.into();
        let key = batch.column(types.len()).as_binary::<i32>().value(at);
        Ok(RowWrite {
            shard: new.shard_of(key, config.key_seed, config.shards),
            key: key.into(),
            action: RowAction::Insert {
                row,
                on_conflict: OnConflict::Fail,
            },
        })
    };
    let columns = (0..types.len())
        .map(OutputColumn::Column)
        .chain([OutputColumn::Key]);
    entries::for_each_batch_in(ddl, statement, old.id, columns.collect(), async |batch| {
        let writes = (0..batch.num_rows())
            .map(|at| write(&batch, at))
            .collect::<Result<_>>()?;
        entries::autocommit(&ddl.context, new.id, writes).await
    })
    .await
}
