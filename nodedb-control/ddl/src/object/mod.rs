//! Creates, locks, replaces and deletes the objects of `sys.objects`. Each kind's statements have a module here.

mod called;
pub mod collation;
pub mod configuration;
pub(super) mod end_user;
pub mod extension;
pub mod group;
pub(super) mod indirect;
mod inlined;
pub(super) mod literals;
pub mod model;
pub(super) mod named;
pub(super) mod owned;
pub(crate) mod peer;
pub mod property_graph;
pub(super) mod publication;
mod recorded;
pub mod routine;
pub mod schedule;
pub mod subscription;
pub(crate) mod tablespace;
pub mod upgrade;
pub mod user_type;
pub mod view;
pub mod webhook;

use nodedb_sql::statement::absent::DropAbsent;
use nodedb_sql::statement::object::ObjectStatement;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{Kind, Namespace, Object, OnDrop};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::persist::store;
use nodedb_types::{CollectionId, Failure, RelationName, Result, RoleId, SqlState};

use super::attempt::Definition;
use super::change::{DdlContext, Outcome};
use super::stop::Stop;

/// Runs a schema statement for a consumer group, a webhook, a model, a schedule or a property graph.
pub(super) async fn run(
    ddl: &DdlContext,
    statement: ObjectStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    // On the heap, so that this future is not as large as the largest of them.
    match statement {
        ObjectStatement::Group(own) => Box::pin(group::run(ddl, own, stop)).await,
        ObjectStatement::Webhook(own) => Box::pin(webhook::run(ddl, own, stop)).await,
        ObjectStatement::Model(own) => Box::pin(model::run(ddl, own, stop)).await,
        ObjectStatement::Tablespace(own) => Box::pin(tablespace::run(ddl, own, stop)).await,
        ObjectStatement::Publication(own) => Box::pin(publication::run(ddl, own, stop)).await,
        ObjectStatement::EndUser(own) => Box::pin(end_user::run(ddl, own, stop)).await,
        ObjectStatement::Schedule(own) => Box::pin(schedule::run(ddl, own, stop)).await,
        ObjectStatement::Graph(own) => Box::pin(property_graph::run(ddl, own, stop)).await,
        ObjectStatement::Collation(own) => Box::pin(collation::run(ddl, own, stop)).await,
        ObjectStatement::Configuration(own) => Box::pin(configuration::run(ddl, own, stop)).await,
        ObjectStatement::Statistics(own) => {
            Box::pin(super::table::statistics::run(ddl, own, stop)).await
        }
        ObjectStatement::AlterExtension(own) => extension::alter(ddl, &own, stop).await,
        ObjectStatement::Peer(own) => Box::pin(peer::run(ddl, own, stop)).await,
        ObjectStatement::DropAbsent(own) => drop_absent(&ddl.catalog(), &own),
    }
}

/// Runs `DROP … IF EXISTS` for a kind of object that cannot exist. Fails with 42809 if another relation has the name of a
/// foreign table.
fn drop_absent(catalog: &Snapshot, statement: &DropAbsent) -> Result<Outcome> {
    if let kind @ "foreign table" = statement.kind {
        for name in &statement.names {
            if let Some(failure) = catalog.of_other_kind(&catalog.relation(name)?, kind) {
                return Err(failure);
            }
        }
    }
    let name = nodedb_sql::print::text(&statement.names);
    super::change::missing(SqlState::UndefinedObject, statement.kind, &name, true)
}

/// Returns the error for an object that does not exist.
pub(super) fn undefined(ddl: &DdlContext, kind: Kind, name: &RelationName) -> Failure {
    match kind.rules().namespace {
        Namespace::Relations => super::comment::absent(&ddl.catalog(), name, kind.name()),
        Namespace::Types => user_type::undefined(&nodedb_sql::name::written(name)),
        Namespace::Schema | Namespace::Database => {
            let message = format!("{} \"{name}\" does not exist", kind.name());
            Failure::new(SqlState::UndefinedObject, message)
        }
    }
}

/// Records and locks the types, routines and extensions that a statement's new definitions use. `before` is the catalog at the
/// start of the statement. If one of the objects has changed since then, the attempt ends and the statement runs again.
pub async fn hold_used(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    Box::pin(recorded::store(ddl, before, stop)).await?;
    called::refuse_temporary(ddl)?;
    inlined::refuse_broken(ddl, before)?;
    literals::hold(ddl, before, stop).await?;
    user_type::hold_used(ddl, before, stop).await?;
    called::hold(ddl, before, stop).await
}

/// Reserves a name, and returns the id of a new object. Fails with 42P07 if the name is taken, and with 42501 if the
/// role may not create objects in its schema.
async fn reserve(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<CollectionId> {
    ddl.name(vec![name.clone()], stop).await?;
    new_id(ddl, stop).await
}

/// Allocates an id that no collection, object or trigger has.
pub(super) async fn new_id(ddl: &DdlContext, stop: &mut Stop) -> Result<CollectionId> {
    let drawn = ddl.draw(Counter::Collection, 1);
    stop.unless(drawn).await?.map(CollectionId)
}

/// Stores a new object in `sys.objects`. The caller must have reserved its name and its id.
pub(super) async fn insert(ddl: &DdlContext, object: Object) -> Result<()> {
    let row = store::row_write(system::OBJECTS, &object.row(ddl.catalog().database_id())?)?;
    ddl.write(system::OBJECTS, vec![row]).await?;
    ddl.note(Change::PutObject(object));
    Ok(())
}

/// Locks an object until the transaction ends. Returns the definition that is current once the lock is held, or `None` if
/// the object does not exist.
pub(super) async fn lock(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Object>> {
    stop.unless(ddl.lock(Definition::Object(kind, name.clone())))
        .await??;
    Ok(ddl.catalog().object(kind, name).cloned())
}

/// Replaces the stored definition of a locked object.
pub(super) async fn replace(ddl: &DdlContext, object: Object) -> Result<()> {
    let row = store::row_replace(system::OBJECTS, &object.row(ddl.catalog().database_id())?)?;
    ddl.write(system::OBJECTS, vec![row]).await?;
    ddl.note(Change::PutObject(object));
    Ok(())
}

/// Deletes a locked object that has no dependents. An object that is gone already is skipped.
pub(super) async fn delete(ddl: &DdlContext, kind: Kind, name: &RelationName) -> Result<()> {
    if let OnDrop::Tombstone(tombstone) = kind.rules().on_drop
        && let Some(tombstone) = tombstone(&ddl.catalog(), name)
    {
        return replace(ddl, tombstone).await;
    }
    let Some(object) = ddl.catalog().object(kind, name).cloned() else {
        return Ok(());
    };
    if let Object::Subscription(own) = &object {
        Box::pin(subscription::check_deletion(ddl, own)).await?;
    }
    if kind == Kind::Peer {
        peer::require_superuser(ddl)?;
    }
    delete_unchecked(ddl, object).await
}

/// Deletes the rows of an object, whatever it has on other servers.
pub(super) async fn delete_unchecked(ddl: &DdlContext, object: Object) -> Result<()> {
    let header = object.header();
    let (id, kind, name) = (header.id, header.kind, header.name);
    let rules = kind.rules();
    if let OnDrop::DeleteWithState(state) = rules.on_drop {
        ddl.delete_parts(state, id).await?;
    }
    if rules.has_name_lock {
        ddl.delete(system::NAMES, owned::name_key(ddl, kind, name))
            .await?;
    }
    ddl.delete(system::OBJECTS, ddl.row_key(id.0)).await?;
    if kind.is_relation() {
        ddl.unname(vec![name.clone()]).await?;
    }
    ddl.note(Change::DropObject(object));
    Ok(())
}

/// Returns the objects that a role owns and on which no privileges can be granted, such as extensions and schedules.
/// `ddl::grant` handles the other kinds.
pub(super) fn owned_without_privileges(catalog: &Snapshot, role: RoleId) -> Vec<Address> {
    let extensions = catalog
        .extensions()
        .into_iter()
        .filter(|own| own.access.owner == role);
    extensions
        .map(|own| Address::Object(Kind::Extension, own.name.clone()))
        .chain(owned::of_role(catalog, role).map(|(kind, name)| Address::Object(kind, name)))
        .collect()
}

/// Transfers objects from the role `from` to the role `to`. It covers the kinds on which no privileges can be granted, such
/// as extensions and schedules.
pub(super) async fn reassign(
    ddl: &DdlContext,
    from: RoleId,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    owned::reassign(ddl, from, to, stop).await?;
    extension::reassign(ddl, from, to, stop).await
}
