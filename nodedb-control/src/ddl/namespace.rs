//! Schemas.
//!
//! A relation has its schema in its name. A statement that creates one takes a shared lock on the schema, and
//! `DROP SCHEMA` takes an exclusive lock.

use std::sync::Arc;

use nodedb_query::denied;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::comment::{Comments, Described};
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::Namespace;
use nodedb_types::{CollectionId, Failure, NamespaceId, RelationName, Result, SqlState, Value};

use super::change::{DdlContext, Outcome, duplicate, exists};
use super::stop::Stop;
use super::{comment, locks};
use crate::catalog::namespace::row;
use crate::catalog::pending::Change;
use crate::catalog::{DATABASE, system};
use crate::persist::{boot, store};
use crate::transaction::locks::table;

/// What a schema is locked under: an id that no collection has.
fn lock_id(namespace: &Namespace) -> CollectionId {
    CollectionId(u32::MAX - namespace.id.0)
}

/// Keeps a schema until the transaction ends, which makes something in it.
pub(super) async fn share(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    let Some(namespace) = ddl.catalog().namespace(name).cloned() else {
        // That of a session's temporary tables stays for as long as the session.
        return Ok(());
    };
    let mut caller = ddl.caller.clone();
    caller.command = Some(ddl.command.clone());
    let shared = table::share(&caller, lock_id(&namespace));
    stop.unless(shared).await?.map(drop)?;
    match ddl.catalog().has_namespace(name) {
        true => Ok(()),
        false => Err(undefined(name)),
    }
}

fn undefined(name: &str) -> Failure {
    Failure::new(
        SqlState::InvalidSchemaName,
        format!("schema \"{name}\" does not exist"),
    )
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
        return Err(denied("database", DATABASE));
    }
    if name.starts_with("pg_") || ["information_schema", "sys"].contains(&&*name) {
        let message = format!("unacceptable schema name \"{name}\"");
        return Err(Failure::new(SqlState::ReservedName, message)
            .with_detail("The prefix \"pg_\" is reserved for system schemas."));
    }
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
    let lock = stop.unless(ddl.worker().node.changes.lock()).await?;
    let id = boot::next_id(ddl.worker(), "schema", 1).await?;
    drop(lock);
    if id >= NamespaceId::MADE_MAX {
        let message = "no schema id is left";
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let made = Namespace {
        id: NamespaceId(id),
        name: name.into(),
        comments: Comments::new(),
        access: ddl.access_of_new(ObjectKind::Schema, ""),
    };
    let row = store::row_write(system::NAMESPACES, &row(&made)?)?;
    ddl.write(system::NAMESPACES, vec![row]).await?;
    ddl.note(Change::MakeNamespace(Arc::new(made)));
    Ok(Outcome::Done)
}

/// Locks a schema until the transaction ends, so that nothing is created in it. False if it does not exist.
pub(super) async fn lock(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<bool> {
    let Some(namespace) = ddl.catalog().namespace(name).cloned() else {
        return Ok(false);
    };
    ddl.take(lock_id(&namespace), stop).await?;
    Ok(ddl
        .catalog()
        .namespace(name)
        .is_some_and(|now| now.id == namespace.id))
}

/// Deletes a locked schema that is empty.
pub(super) async fn delete(ddl: &DdlContext, name: &str) -> Result<()> {
    let Some(namespace) = ddl.catalog().namespace(name).cloned() else {
        return Ok(());
    };
    let id = Value::Int8(i64::from(namespace.id.0));
    ddl.delete(system::NAMESPACES, id).await?;
    ddl.unname(vec![RelationName::new(name, "")]).await?;
    ddl.note(Change::DropNamespace(name.into()));
    Ok(())
}

/// `COMMENT ON SCHEMA`.
pub(super) async fn describe(
    ddl: &DdlContext,
    name: &str,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    if name == PUBLIC {
        return Err(Failure::unsupported("a comment on the schema \"public\""));
    }
    let describe = |namespace: &mut Namespace| {
        ddl.owns(&namespace.access, "schema", name)?;
        comment::set(&mut namespace.comments, Described::Object, text);
        Ok(())
    };
    redefine(ddl, name, describe, stop).await
}

/// Gives a schema another definition; the empty name stands for the database.
pub(super) async fn redefine<T>(
    ddl: &DdlContext,
    name: &str,
    change: impl FnOnce(&mut Namespace) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    share(ddl, name, stop).await?;
    let find = || match name {
        "" => Ok(ddl.catalog().database()),
        name => ddl.catalog().schema(name).ok_or_else(|| undefined(name)),
    };
    let row_id = Value::Int8(i64::from(find()?.id.0));
    let held = ddl.write(system::NAMESPACES, vec![store::row_touch(&row_id)?]);
    let is_there = stop.unless(held).await?? > 0;
    ddl.take(locks::schema(find()?.id), stop).await?;
    let mut changed = Namespace::clone(&*find()?);
    let done = change(&mut changed)?;
    let values = row(&changed)?;
    // `public` and the database have no row before something of them is changed.
    let row = match is_there {
        true => store::row_replace(system::NAMESPACES, &values)?,
        false => store::row_write(system::NAMESPACES, &values)?,
    };
    ddl.write(system::NAMESPACES, vec![row]).await?;
    ddl.note(Change::MakeNamespace(Arc::new(changed)));
    Ok(done)
}
