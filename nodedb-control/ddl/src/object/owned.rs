//! What schedules, consumer groups and webhooks share: a name of their own kind, an owner, no privileges, and rows of state.
//! Property graphs are owned in the same way.

use nodedb_transaction::catalog::group::Source;
use nodedb_transaction::catalog::object::{Kind, Object, Ownership};
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::persist::store;
use nodedb_types::limits::OWNED_CONSUMERS_MAX;
use nodedb_types::role::Role;
use nodedb_types::{CollectionId, Failure, RelationName, Result, RoleId, SqlState, Value};
use sqlparser::ast::Ident;

use crate::change::{DdlContext, duplicate};
use crate::consumer::{self, Start};
use crate::stop::Stop;

/// Returns the `sys.names` key that reserves an object's name. No relation can have this key. The row exists only to
/// serialize transactions that want the same name, so startup may delete it.
pub(super) fn name_key(ddl: &DdlContext, kind: Kind, name: &RelationName) -> Value {
    ddl.name_key(&format!("{}\0\0{}", name.spelling(), kind.name()))
}

/// Reserves a name for a new object of the given kind. Fails with 42710 if the name is taken.
pub(super) async fn reserve_name(
    ddl: &DdlContext,
    (kind, name): (Kind, &RelationName),
    stop: &mut Stop,
) -> Result<()> {
    let taken = || duplicate(SqlState::DuplicateObject, kind.name(), name);
    if ddl.catalog().object(kind, name).is_some() {
        return Err(taken());
    }
    let row = store::row_write(system::NAMES, &[name_key(ddl, kind, name), Value::Int8(0)])?;
    match stop.unless(ddl.write(system::NAMES, vec![row])).await? {
        Err(failure) if failure.code() == SqlState::UniqueViolation => Err(taken()),
        written => written.map(drop),
    }
}

/// Reserves a name for a new object that `owner` will own, and returns a new id for the object. Fails with 42710 if the
/// name is taken.
pub(super) async fn reserve(
    ddl: &DdlContext,
    (kind, name): (Kind, &RelationName),
    owner: RoleId,
    stop: &mut Stop,
) -> Result<CollectionId> {
    reserve_name(ddl, (kind, name), stop).await?;
    if of_role(&ddl.catalog(), owner)
        .filter(|(own, _)| *own == kind)
        .count()
        >= OWNED_CONSUMERS_MAX
    {
        let message = format!(
            "a role can own at most {OWNED_CONSUMERS_MAX} {}s",
            kind.name()
        );
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    ddl.keep_role(owner, stop).await?;
    let id = super::new_id(ddl, stop).await?;
    consumer::create(ddl, id, &[], Start::Now, stop)
        .await
        .map(|()| id)
}

/// Locks an object after checking that the role owns it. The check is skipped if `is_exempt` returns true. `None` if the
/// object does not exist.
pub(super) async fn lock_own(
    ddl: &DdlContext,
    (kind, name): (Kind, &RelationName),
    is_exempt: impl Fn(&Object) -> bool,
    stop: &mut Stop,
) -> Result<Option<Object>> {
    let check = |object: &Object| {
        if is_exempt(object) {
            Ok(())
        } else {
            ddl.owns(object.header().access, kind.name(), name)
        }
    };
    ddl.catalog().object(kind, name).map(check).transpose()?;
    let locked = super::lock(ddl, kind, name, stop).await?;
    locked.as_ref().map(check).transpose()?;
    Ok(locked)
}

/// Locks an object for `DROP`, and returns `None` if it does not exist. The role must own the object, or own the topic or
/// stream that the object reads. So another role's consumer cannot prevent an owner from dropping a topic or stream.
pub(crate) async fn lock_to_drop(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Object>> {
    let reads_own_source = |object: &Object| {
        let (catalog, Some(source)) = (ddl.catalog(), object.source()) else {
            return false;
        };
        let table = match source {
            Source::Topic(id) => Some(id),
            Source::Stream(id) => {
                let stream = catalog.all_streams().find(|stream| stream.id == id);
                stream.map(|stream| stream.collection)
            }
        };
        let table = table.and_then(|id| catalog.collection_by_id(id));
        table.is_some_and(|table| table.access.is_owned_by(&ddl.who()))
    };
    lock_own(ddl, (kind, name), reads_own_source, stop).await
}

/// Locks an object that the role owns. Fails with 42704 if it does not exist.
pub(super) async fn require_own(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Object> {
    lock_own(ddl, (kind, name), |_| false, stop)
        .await?
        .ok_or_else(|| super::undefined(ddl, kind, name))
}

/// Fails with 42501 unless the current role is a superuser or a member of the role `of`.
pub(crate) fn check_member(ddl: &DdlContext, of: &Role) -> Result<()> {
    let who = ddl.who();
    if who.is_superuser || ddl.catalog().roles_of(who.role, false).contains(&of.id) {
        return Ok(());
    }
    let message = format!("must be member of role \"{}\"", of.name);
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

/// Runs `ALTER … OWNER TO`. The current role must own the object, and be a member of the role `to`.
pub(super) async fn change_owner(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    to: &Ident,
    stop: &mut Stop,
) -> Result<()> {
    let to = ddl.role(to)?;
    check_member(ddl, &to)?;
    let object = require_own(ddl, kind, name, stop).await?;
    give(ddl, object, to.id, stop).await
}

/// Changes the owner of a locked object to the role `to`.
pub(super) async fn give(
    ddl: &DdlContext,
    mut object: Object,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    ddl.keep_role(to, stop).await?;
    object.access_mut().give_to(to);
    super::replace(ddl, object).await
}

/// Lists the consumer groups, property graphs, schedules and webhooks that `role` owns. These are the kinds of object
/// that have an owner but no grantable privileges ([`Ownership::OwnerOnly`]).
pub fn of_role(catalog: &Snapshot, role: RoleId) -> impl Iterator<Item = (Kind, RelationName)> {
    let all = Kind::all()
        .filter(|kind| kind.rules().ownership == Ownership::OwnerOnly)
        .flat_map(|kind| catalog.objects_of(kind))
        .map(Object::header);
    all.filter(move |own| own.access.owner == role)
        .map(|own| (own.kind, own.name.clone()))
}

pub(super) async fn reassign(
    ddl: &DdlContext,
    from: RoleId,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    for (kind, name) in of_role(&ddl.catalog(), from) {
        let locked = super::lock(ddl, kind, &name, stop).await?;
        if let Some(object) = locked.filter(|object| object.header().access.owner == from) {
            give(ddl, object, to, stop).await?;
        }
    }
    Ok(())
}
