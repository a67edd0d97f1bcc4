//! Schemas.
//!
//! A relation has its schema in its name. A statement that creates one takes a shared lock on the schema, and
//! `DROP SCHEMA` takes an exclusive lock.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::contents;
use nodedb_transaction::catalog::namespace::row;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::system;
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::persist::store;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::comment::{Comments, Described};
use nodedb_types::name::PUBLIC;
use nodedb_types::role::DefaultGrant;
use nodedb_types::schema::Namespace;
use nodedb_types::{CollectionId, Failure, NamespaceId, RelationName, Result, RoleId, SqlState};

use super::attempt::Definition;
use super::change::{DdlContext, Outcome, duplicate, exists};
use super::object::literals;
use super::stop::Stop;
use super::{cascade, comment, role};

/// What a schema is locked under: an id that no collection has.
fn lock_id(namespace: &Namespace) -> CollectionId {
    CollectionId(u32::MAX - namespace.id.0)
}

/// Takes a shared lock on a schema, so that it is not dropped while the transaction creates an object in it. Fails with
/// 3F000 if the schema does not exist.
pub(super) async fn share(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    // The schema of a session's temporary tables stays for as long as the session.
    if name == "pg_catalog" || RelationName::new(name, "").is_temporary() {
        return Ok(());
    }
    let namespace = ddl.catalog().schema(name).ok_or_else(|| undefined(name))?;
    let (own, id) = (name.to_owned(), namespace.id);
    let is_intact = move |now: &Snapshot| now.schema(&own).is_some_and(|new| new.id == id);
    let is_entitled = namespace.access.is_owned_by(&ddl.who()) || !is_intact(ddl.attempt.start());
    ddl.keep(lock_id(&namespace), is_entitled, is_intact, stop)
        .await?;
    if ddl
        .catalog()
        .schema(name)
        .is_some_and(|now| now.id == namespace.id)
    {
        Ok(())
    } else {
        Err(ddl.outdated())
    }
}

fn undefined(name: &str) -> Failure {
    Failure::new(
        SqlState::InvalidSchemaName,
        format!("schema \"{name}\" does not exist"),
    )
}

fn check_name(name: &str) -> Result<()> {
    if name.starts_with("pg_") || ["information_schema", "sys"].contains(&name) {
        let message = format!("unacceptable schema name \"{name}\"");
        return Err(Failure::new(SqlState::ReservedName, message)
            .with_detail("The prefix \"pg_\" is reserved for system schemas."));
    }
    Ok(())
}

/// Writes the catalog row of a schema, inserting it if needed. `public` has no row until it is first changed.
pub(super) async fn write(ddl: &DdlContext, schema: &Namespace) -> Result<()> {
    let values = row(schema, ddl.database())?;
    if ddl
        .write(
            system::NAMESPACES,
            vec![store::row_replace(system::NAMESPACES, &values)?],
        )
        .await?
        == 0
    {
        ddl.write(
            system::NAMESPACES,
            vec![store::row_write(system::NAMESPACES, &values)?],
        )
        .await?;
    }
    Ok(())
}

pub async fn create(
    ddl: &DdlContext,
    name: String,
    if_not_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let taken = || duplicate(SqlState::DuplicateSchema, "schema", &name);
    let database = ddl.catalog().database();
    let may = database.access.allows(ObjectKind::Database, &ddl.who());
    if !may.has(Privilege::Create) {
        return Err(denied("database", &ddl.catalog().database().name));
    }
    check_name(&name)?;
    if ddl.catalog().has_namespace(&name) {
        return exists(taken(), if_not_exists);
    }
    // Its name is one in no schema, so that two transactions cannot both make it.
    let of_schema = RelationName::new(&name, "");
    match ddl.name(vec![of_schema], stop).await {
        Err(failure) if failure.code() == SqlState::DuplicateTable => {
            return exists(taken(), if_not_exists);
        }
        named => named?,
    }

    let id = match &*name {
        PUBLIC => NamespaceId::PUBLIC,
        _ => free_id(ddl, stop).await?,
    };
    let made = Namespace {
        id,
        name: name.into(),
        comments: Comments::new(),
        access: ddl.access_of_new(ObjectKind::Schema, ""),
    };
    write(ddl, &made).await?;
    ddl.note(Change::MakeNamespace(Arc::new(made)));
    Ok(Outcome::Done)
}

/// Locks a schema until the transaction ends, so that nothing is created in it. False if it does not exist.
pub(super) async fn lock(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<bool> {
    let Some(namespace) = ddl.catalog().schema(name) else {
        return Ok(false);
    };
    ddl.take(lock_id(&namespace), stop).await?;
    stop.unless(ddl.lock(Definition::Schema(name.to_owned())))
        .await??;
    Ok(ddl.catalog().has_namespace(name))
}

/// Deletes a locked, empty schema together with its default privileges.
pub(super) async fn delete(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    let Some(namespace) = ddl.catalog().schema(name) else {
        return Ok(());
    };
    move_defaults(ddl, namespace.id, None, stop).await?;
    if name == PUBLIC {
        write(
            ddl,
            &Namespace {
                name: "".into(),
                ..Namespace::public()
            },
        )
        .await?;
    } else {
        ddl.delete(system::NAMESPACES, ddl.row_key(namespace.id.0))
            .await?;
    }
    ddl.unname(vec![RelationName::new(name, "")]).await?;
    ddl.note(Change::DropNamespace(name.into()));
    Ok(())
}

/// Runs `COMMENT ON SCHEMA`.
pub(super) async fn describe(
    ddl: &DdlContext,
    name: &str,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    // Also before the lock, so that a role without rights cannot block others.
    if let Some(namespace) = ddl.catalog().schema(name) {
        ddl.owns(&namespace.access, "schema", name)?;
    }
    let describe = |namespace: &mut Namespace| {
        ddl.owns(&namespace.access, "schema", name)?;
        comment::set(&mut namespace.comments, Described::Object, text);
        Ok(())
    };
    redefine(ddl, name, describe, stop).await
}

/// Locks a schema, applies `change` to its definition, and stores the result.
pub(super) async fn redefine<T>(
    ddl: &DdlContext,
    name: &str,
    change: impl FnOnce(&mut Namespace) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    share(ddl, name, stop).await?;
    stop.unless(ddl.lock(Definition::Schema(name.to_owned())))
        .await??;
    let found = ddl.catalog().schema(name).ok_or_else(|| undefined(name))?;
    let mut changed = Arc::unwrap_or_clone(found);
    let done = change(&mut changed)?;
    write(ddl, &changed).await?;
    ddl.note(Change::MakeNamespace(Arc::new(changed)));
    Ok(done)
}

/// `ALTER SCHEMA … RENAME TO`: creates the new schema, moves everything into it, and drops the old one.
pub async fn rename(ddl: &DdlContext, name: &str, to: String, stop: &mut Stop) -> Result<Outcome> {
    let find = || ddl.catalog().schema(name).ok_or_else(|| undefined(name));
    ddl.owns(&find()?.access, "schema", name)?;
    lock(ddl, name, stop).await?;
    let old = find()?;
    ddl.owns(&old.access, "schema", name)?;
    create(ddl, to.clone(), false, stop).await?;
    // Its owner may move what others own in it. None of their expressions runs.
    let owner = &ddl.with_info(|info| info.role = RoleId::OWNER);
    let mut all = cascade::lock_all(owner, || contents(&owner.catalog(), name), stop).await?;
    literals::follow_schema(owner, name, &to, stop).await?;
    while let Some(address) = all.pop() {
        let before = owner.catalog();
        Box::pin(super::table::rename::move_object(
            owner, &address, &to, stop,
        ))
        .await?;
        literals::follow(owner, &before, stop).await?;
        // The key of a routine changes when a type of its arguments moves.
        all = contents(&owner.catalog(), name);
    }
    let keep = |new: &mut Namespace| {
        (new.comments, new.access) = (old.comments.clone(), old.access.clone());
        Ok(new.id)
    };
    let new = redefine(ddl, &to, keep, stop).await?;
    move_defaults(ddl, old.id, Some(new), stop).await?;
    super::object::publication::follow_schema(ddl, old.id, new, stop).await?;
    delete(ddl, name, stop).await?;
    Ok(Outcome::Done)
}

/// Moves the default privileges of all roles in a locked schema to another one. Without one, it removes them.
async fn move_defaults(
    ddl: &DdlContext,
    from: NamespaceId,
    to: Option<NamespaceId>,
    stop: &mut Stop,
) -> Result<()> {
    let is_in_old =
        |grant: &DefaultGrant| (grant.database, grant.schema) == (ddl.database(), Some(from));
    for known in ddl
        .catalog()
        .all_roles()
        .iter()
        .filter(|role| role.defaults.iter().any(is_in_old))
    {
        let mut role = role::held(ddl, &known.name, |_| Ok(()), stop).await?;
        role.defaults
            .retain(|grant| to.is_some() || !is_in_old(grant));
        role.defaults
            .iter_mut()
            .filter(|grant| is_in_old(grant))
            .for_each(|grant| grant.schema = to);
        role::write(ddl, role).await?;
    }
    Ok(())
}

/// An id that no schema of this database has. There are few ids, so the counter wraps around and skips those in use.
async fn free_id(ddl: &DdlContext, stop: &mut Stop) -> Result<NamespaceId> {
    let count = NamespaceId::MADE_MAX - 1;
    let drawn = ddl.draw(Counter::Schema, 1).await? - 1;
    let used = || BTreeSet::from_iter(ddl.catalog().all_namespaces().iter().map(|own| own.id.0));
    let before = used();
    let mut ids = (0..count).map(|step| (drawn % count + step) % count + 1);
    let id = ids.find(|id| !before.contains(id)).map(NamespaceId);
    let id =
        id.ok_or_else(|| Failure::new(SqlState::ProgramLimitExceeded, "no schema id is left"))?;
    // An open transaction may have chosen this id too.
    ddl.take(super::locks::schema(id), stop).await?;
    if used().contains(&id.0) {
        return Err(ddl.outdated());
    }
    Ok(id)
}
