//! `CREATE TABLESPACE` and `ALTER TABLESPACE`. A tablespace makes the server write to a URL, so only a superuser creates one.

use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_sql::name::fold;
use nodedb_sql::statement::tablespace::{Action, TablespaceStatement};
use nodedb_transaction::catalog::model::invalid;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::file_set::{DEFAULT_TABLESPACE, Sharing, Tablespace};
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::Ident;

use crate::attempt::Definition;
use crate::change::{DdlContext, Outcome, duplicate};
use crate::lake::{ledger, protection};
use crate::object::{self, owned};
use crate::stop::Stop;

const KEEP: &str = "keep";

pub async fn run(
    ddl: &DdlContext,
    statement: TablespaceStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = key(&statement.name)?;
    let changed = match statement.action {
        Action::Create {
            owner,
            location,
            options,
        } => {
            let mut new = define(ddl, name, owner.as_ref(), &location, stop).await?;
            for (option, value) in &options {
                set(ddl, &mut new, option, Some(value))?;
            }
            let warning = ledger::warn_of_keep(ddl, &new);
            object::insert(ddl, Object::Tablespace(Arc::new(new))).await?;
            return Ok(Outcome::noted(Vec::from_iter(warning)));
        }
        Action::Owner(to) => {
            owned::change_owner(ddl, Kind::Tablespace, &name, &to, stop).await?;
            return Ok(Outcome::Done);
        }
        Action::Set(options) => {
            let mut changed = lock_own(ddl, &name, stop).await?;
            for (option, value) in &options {
                set(ddl, &mut changed, option, Some(value))?;
            }
            changed
        }
        Action::Reset(options) => {
            let mut changed = lock_own(ddl, &name, stop).await?;
            for option in &options {
                set(ddl, &mut changed, option, None)?;
            }
            changed
        }
        Action::Rename(to) => {
            let (old, name) = (lock_own(ddl, &name, stop).await?, key(&to)?);
            check_name(ddl, &name)?;
            ddl.note(Change::DropObject(Object::Tablespace(Arc::new(
                old.clone(),
            ))));
            Tablespace { name, ..old }
        }
    };
    let warning = ledger::warn_of_keep(ddl, &changed);
    ledger::set_keep(ddl, &changed).await?;
    object::replace(ddl, Object::Tablespace(Arc::new(changed))).await?;
    Ok(Outcome::noted(Vec::from_iter(warning)))
}

fn key(name: &Ident) -> Result<RelationName> {
    Ok(RelationName::new("", fold(name)?))
}

fn check_name(ddl: &DdlContext, name: &RelationName) -> Result<()> {
    if name.starts_with("pg_") {
        let message = format!("unacceptable tablespace name \"{name}\"");
        return Err(Failure::new(SqlState::ReservedName, message)
            .with_detail("The prefix \"pg_\" is reserved for system tablespaces."));
    }
    match ddl.catalog().object(Kind::Tablespace, name) {
        Some(_) => Err(duplicate(SqlState::DuplicateObject, "tablespace", name)),
        None => Ok(()),
    }
}

/// Checks that the current role can create this tablespace, and returns it with the default options.
async fn define(
    ddl: &DdlContext,
    name: RelationName,
    owner: Option<&Ident>,
    location: &str,
    stop: &mut Stop,
) -> Result<Tablespace> {
    if !ddl.who().is_superuser {
        let message = format!("permission denied to create tablespace \"{name}\"");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("Must be superuser to create a tablespace."));
    }
    // No tablespace has this name. Its lock keeps two transactions from each creating the only one.
    let only = RelationName::new("", DEFAULT_TABLESPACE);
    object::lock(ddl, Kind::Tablespace, &only, stop).await?;
    check_name(ddl, &name)?;
    if !location.contains("://") {
        return Err(Failure::unsupported("a tablespace for local rows").with_hint(
            "A tablespace holds cold tables as Parquet files. Write its location as s3://bucket/path or file:///path.",
        ));
    }
    if let Some(other) = ddl.catalog().tablespace() {
        return Err(
            Failure::unsupported("a second tablespace in one database").with_detail(format!(
                "The database has the tablespace \"{}\".",
                other.name
            )),
        );
    }
    let location = ddl.worker().node.file_sets()?.normalize(location)?;
    ledger::check_version(ddl)?;
    let owner = owner.map(|name| ddl.role(name)).transpose()?;
    let owner = owner.map_or(ddl.who().role, |role| role.id);
    ddl.keep_role(owner, stop).await?;
    Ok(Tablespace {
        id: object::new_id(ddl, stop).await?,
        name,
        location,
        keep_seconds: None,
        access: Access::of(owner),
        sharing: Sharing::default(),
    })
}

/// Sets an option, or resets it if `value` is `None`.
fn set(
    ddl: &DdlContext,
    tablespace: &mut Tablespace,
    option: &str,
    value: Option<&String>,
) -> Result<()> {
    if protection::set_option(ddl, tablespace, option, value)? {
        return Ok(());
    }
    if option != KEEP {
        return Err(invalid(format!("unrecognized parameter \"{option}\""))
            .with_hint("A tablespace has the parameters keep, group_read and plain_iceberg."));
    }
    tablespace.keep_seconds = value
        .map(|text| ledger::parse_keep(KEEP, text))
        .transpose()?;
    Ok(())
}

async fn lock_own(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<Tablespace> {
    match owned::require_own(ddl, Kind::Tablespace, name, stop).await? {
        Object::Tablespace(own) => Ok(Tablespace::clone(&own)),
        _ => Err(Failure::internal("an object of another kind")),
    }
}

/// Returns the database's tablespace, which then stays until the transaction ends. Fails with 42704 unless it has this
/// name, and with 42501 unless the current role has `CREATE` on it.
pub(crate) async fn lock_to_write(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Arc<Tablespace>> {
    let usable = || {
        let found = ddl
            .catalog()
            .tablespace()
            .filter(|own| own.name == *name)
            .cloned();
        let found = found.ok_or_else(|| object::undefined(ddl, Kind::Tablespace, name))?;
        let allowed = found.access.allows(ObjectKind::Tablespace, &ddl.who());
        allowed
            .has(Privilege::Create)
            .then_some(found)
            .ok_or_else(|| denied("tablespace", name))
    };
    // Also before the lock, so that a role without rights cannot block others.
    let before = usable()?;
    ddl.rely_on(Definition::Object(Kind::Tablespace, name.clone()), stop)
        .await?;
    let now = usable()?;
    if now.id == before.id {
        Ok(now)
    } else {
        Err(ddl.outdated())
    }
}
