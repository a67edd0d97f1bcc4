//! The `DROP` statement: finds its targets and checks the role's rights. [`cascade`] drops them.

use nodedb_expr::array::{is_array, not_an_array};
use nodedb_expr::user_type::UserType;
use nodedb_sql::name;
use nodedb_sql::statement::schema::{DropKind, DropStatement};
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{Kind, Namespace};
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::ObjectName;

use super::change::{self, DdlContext, Outcome, missing};
use super::stop::Stop;
use super::{cascade, namespace, object, sequence};

/// What a name of the statement stands for.
enum Target {
    Locked(Address),
    /// It does not exist, or is an index, which is dropped already with its dependents.
    Finished(Outcome),
}

pub async fn run(ddl: &DdlContext, statement: DropStatement, stop: &mut Stop) -> Result<Outcome> {
    let (mut targets, mut notices) = (Vec::new(), Vec::new());
    for name in &statement.names {
        stop.step().await?;
        match target(ddl, &statement, name, stop).await? {
            Target::Locked(address) => targets.push(address),
            Target::Finished(outcome) if statement.names.len() == 1 => return Ok(outcome),
            Target::Finished(outcome) => notices.extend(outcome.into_notices()),
        }
    }
    notices.extend(cascade::drop_all(ddl, &targets, statement.cascade, stop).await?);
    Ok(Outcome::noted(notices))
}

async fn target(
    ddl: &DdlContext,
    statement: &DropStatement,
    name: &ObjectName,
    stop: &mut Stop,
) -> Result<Target> {
    let (if_exists, cascade) = (statement.if_exists, statement.cascade);
    let relation = || -> Result<RelationName> {
        let name = ddl.catalog().relation(name)?;
        ddl.may_drop(&name)?;
        Ok(name)
    };
    let (name, what, address) = match statement.kind {
        DropKind::Schema => return schema(ddl, name, if_exists, stop).await,
        DropKind::Type | DropKind::Domain => {
            return user_type(ddl, statement.kind, name, if_exists, stop).await;
        }
        DropKind::Extension => return extension(ddl, name, if_exists, stop).await,
        DropKind::Index => {
            let dropped = Box::pin(super::table::partition::inherit::drop_index(
                ddl,
                &relation()?,
                (if_exists, cascade),
                stop,
            ))
            .await;
            return dropped.map(Target::Finished);
        }
        DropKind::Table | DropKind::Array | DropKind::MaterializedView | DropKind::Topic => {
            let name = relation()?;
            let what = match statement.kind {
                DropKind::Table | DropKind::Array => "table",
                DropKind::Topic => "topic",
                _ => "materialized view",
            };
            let exists = change::lock_to_drop(ddl, &name, stop).await?;
            let found = ddl.catalog().collection(&name).cloned();
            if statement.kind == DropKind::Array && found.as_ref().is_some_and(|c| !is_array(c)) {
                return Err(not_an_array(&name));
            }
            let found = found.map(|c| c.kind_name());
            let exists = exists && found == Some(what);
            (name.clone(), what, exists.then_some(Address::Table(name)))
        }
        DropKind::Sequence => {
            let name = relation()?;
            sequence::refuse_identity(&ddl.catalog(), &name)?;
            let exists = sequence::lock_named(ddl, &name, stop).await?;
            (
                name.clone(),
                "sequence",
                exists.then_some(Address::Sequence(name)),
            )
        }
        DropKind::Object(kind) => {
            let kind =
                Kind::named(kind).ok_or_else(|| Failure::internal("DROP of an unknown kind"))?;
            if kind.rules().namespace != Namespace::Relations {
                let name = ddl.catalog().object_name(kind, name)?;
                return owned(ddl, kind, name, if_exists, stop).await;
            }
            let name = relation()?;
            let found = object::lock(ddl, kind, &name, stop).await?;
            let address = found.map(|_| Address::Object(kind, name.clone()));
            (name, kind.name(), address)
        }
    };
    // The previous holder of the lock may have changed the owner.
    ddl.may_drop(&name)?;
    match (address, ddl.catalog().of_other_kind(&name, what)) {
        (Some(address), _) => Ok(Target::Locked(address)),
        (None, Some(other)) => Err(other),
        (None, None) => {
            missing(SqlState::UndefinedTable, what, &name, if_exists).map(Target::Finished)
        }
    }
}

/// Locks an object that is no relation, such as a schedule or a model.
async fn owned(
    ddl: &DdlContext,
    kind: Kind,
    name: RelationName,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Target> {
    match object::owned::lock_to_drop(ddl, kind, &name, stop).await? {
        Some(_) => Ok(Target::Locked(Address::Object(kind, name))),
        None => {
            missing(SqlState::UndefinedObject, kind.name(), &name, if_exists).map(Target::Finished)
        }
    }
}

async fn user_type(
    ddl: &DdlContext,
    kind: DropKind,
    written: &ObjectName,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Target> {
    let may = |own: &UserType| {
        let schema = ddl.catalog().schema(own.name.schema());
        if schema.is_some_and(|schema| schema.access.is_owned_by(&ddl.who())) {
            Ok(())
        } else {
            ddl.owns(&own.access, "type", &own.name)
        }
    };
    match object::user_type::find_and_lock(ddl, written, kind == DropKind::Domain, may, stop)
        .await?
    {
        Some(own) => Ok(Target::Locked(Address::Object(
            Kind::Type,
            own.name.clone(),
        ))),
        None => {
            let name = ddl.catalog().type_name(written)?.wanted();
            missing(SqlState::UndefinedObject, "type", &name, if_exists).map(Target::Finished)
        }
    }
}

async fn extension(
    ddl: &DdlContext,
    name: &ObjectName,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Target> {
    let (None, name) = name::relation(name)? else {
        return Err(Failure::new(
            SqlState::SyntaxError,
            "syntax error at or near \".\"",
        ));
    };
    match object::extension::lock_own(ddl, &name, stop).await? {
        Some(own) => Ok(Target::Locked(Address::Object(
            Kind::Extension,
            own.name.clone(),
        ))),
        None => {
            missing(SqlState::UndefinedObject, "extension", &name, if_exists).map(Target::Finished)
        }
    }
}

async fn schema(
    ddl: &DdlContext,
    name: &ObjectName,
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Target> {
    let (None, name) = name::relation(name)? else {
        return Err(Failure::unsupported("a schema in another database"));
    };

    if let Some(namespace) = ddl.catalog().schema(&name) {
        ddl.owns(&namespace.access, "schema", &name)?;
    }
    if namespace::lock(ddl, &name, stop).await? {
        Ok(Target::Locked(Address::Schema(name)))
    } else {
        missing(SqlState::InvalidSchemaName, "schema", &name, if_exists).map(Target::Finished)
    }
}
