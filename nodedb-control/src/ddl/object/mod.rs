//! Creates, locks, replaces and deletes the objects of `sys.objects`. Each kind's statements have a module here.

mod called;
pub mod extension;
pub mod group;
mod inlined;
mod literals;
pub mod model;
pub(super) mod owned;
pub mod property_graph;
pub mod routine;
pub mod schedule;
pub mod user_type;
pub mod view;
pub mod webhook;

use nodedb_types::{CollectionId, RelationName, Result, RoleId};

use super::attempt::Definition;
use super::change::DdlContext;
use super::stop::Stop;
use crate::catalog::dependency::Address;
use crate::catalog::object::{Kind, Object};
use crate::catalog::pending::Change;
use crate::catalog::{Snapshot, system};
use crate::persist::{boot, store};

/// Locks the types, routines and extensions that a statement's new definitions use. `before` is the catalog at the start of
/// the statement. If one of the objects has changed since then, the attempt ends and the statement runs again.
pub async fn hold_used(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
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

/// Allocates an id that no collection, object or trigger has had before.
pub(super) async fn new_id(ddl: &DdlContext, stop: &mut Stop) -> Result<CollectionId> {
    let drawn = boot::next_id(ddl.worker(), "collection", CollectionId::FIRST_USER.0);
    stop.unless(drawn).await?.map(CollectionId)
}

/// Stores a new object, whose name and id are reserved.
pub(super) async fn insert(ddl: &DdlContext, object: Object) -> Result<()> {
    let row = store::row_write(system::OBJECTS, &object.row(ddl.catalog().database_id())?)?;
    ddl.write(system::OBJECTS, vec![row]).await?;
    ddl.note(Change::PutObject(object));
    Ok(())
}

/// Locks an object until the transaction ends, and returns its definition as of getting the lock. `None` if it does not
/// exist.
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

/// Deletes a locked object that has no dependents.
pub(super) async fn delete(ddl: &DdlContext, kind: Kind, name: &RelationName) -> Result<()> {
    match kind {
        Kind::Extension => extension::delete(ddl, name).await,
        Kind::Schedule => owned::delete(ddl, kind, name, system::SCHEDULE_RUNS).await,
        Kind::Webhook | Kind::Model => {
            ddl.delete(system::NAMES, owned::name_key(ddl, kind, name))
                .await?;
            delete_row(ddl, kind, name).await
        }
        Kind::Group => owned::delete(ddl, kind, name, system::GROUP_POSITIONS).await,
        _ => delete_row(ddl, kind, name).await,
    }
}

/// Returns a role's objects of the kinds that have an owner but no privileges, such as extensions and schedules.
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

/// Changes the owner from `from` to `to` for all objects of the kinds without privileges, such as extensions and schedules.
pub(super) async fn reassign(
    ddl: &DdlContext,
    from: RoleId,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    owned::reassign(ddl, from, to, stop).await?;
    extension::reassign(ddl, from, to, stop).await
}

async fn delete_row(ddl: &DdlContext, kind: Kind, name: &RelationName) -> Result<()> {
    let Some(object) = ddl.catalog().object(kind, name).cloned() else {
        return Ok(());
    };
    ddl.delete(system::OBJECTS, ddl.row_key(object.header().id.0))
        .await?;
    if kind.is_relation() {
        ddl.unname(vec![name.clone()]).await?;
    }
    ddl.note(Change::DropObject(object));
    Ok(())
}
