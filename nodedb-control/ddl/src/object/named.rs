//! What collations and text search configurations share: a name of their own kind in a schema, an owner and a comment.

use std::sync::Arc;

use nodedb_sql::name::ident;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::system;
use nodedb_types::access::Access;
use nodedb_types::{CollectionId, Failure, RelationName, Result};
use sqlparser::ast::Ident;

use super::owned;
use crate::change::DdlContext;
use crate::namespace;
use crate::stop::Stop;

fn name_and_comment(object: &mut Object) -> (&mut RelationName, &mut Option<String>) {
    match object {
        Object::Collation(own) => {
            let own = Arc::make_mut(own);
            (&mut own.name, &mut own.comment)
        }
        Object::Configuration(own) => {
            let own = Arc::make_mut(own);
            (&mut own.name, &mut own.comment)
        }
        _ => unreachable!("other kinds of object have their own statements"),
    }
}

async fn reserve_name(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    if name.is_temporary() {
        return Err(Failure::unsupported(format!("a temporary {}", kind.name())));
    }
    ddl.may_create_in(name.schema())?;
    namespace::share(ddl, name.schema(), stop).await?;
    owned::reserve_name(ddl, (kind, name), stop).await
}

/// Reserves the name of a new object of the current role. Returns its id and its owner.
pub(super) async fn reserve(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<(CollectionId, Access)> {
    let role = ddl.context.info.role;
    reserve_name(ddl, kind, name, stop).await?;
    ddl.keep_role(role, stop).await?;
    Ok((super::new_id(ddl, stop).await?, Access::of(role)))
}

/// Returns the name that `SET SCHEMA` gives an object.
pub(super) fn moved(ddl: &DdlContext, name: &str, schema: Ident) -> Result<RelationName> {
    ddl.catalog()
        .new_relation(&vec![schema, ident(name)].into())
}

/// Gives an object that the role owns another name or another schema.
pub(crate) async fn rename(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    to: RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let old = owned::require_own(ddl, kind, name, stop).await?;
    if to == *name {
        return Ok(());
    }
    reserve_name(ddl, kind, &to, stop).await?;
    ddl.delete(system::NAMES, owned::name_key(ddl, kind, name))
        .await?;
    if let Object::Collation(own) = &old {
        Box::pin(super::collation::rename_in_definitions(ddl, own, &to, stop)).await?;
    }
    let mut new = old.clone();
    *name_and_comment(&mut new).0 = to;
    ddl.note(Change::DropObject(old));
    super::replace(ddl, new).await
}

/// Sets or removes the comment of an object that the role owns.
pub(super) async fn describe(
    ddl: &DdlContext,
    kind: Kind,
    name: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let mut object = owned::require_own(ddl, kind, name, stop).await?;
    *name_and_comment(&mut object).1 = text;
    super::replace(ddl, object).await
}
