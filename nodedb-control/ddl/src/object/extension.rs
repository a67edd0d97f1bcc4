//! `CREATE`, `ALTER`, `DROP` and `COMMENT ON` of extensions. [`script`] has the steps for those that consist of scripts.

pub mod member;
pub mod script;

use std::sync::Arc;

use nodedb_expr::extension::{Extension, PACKAGES, PLPGSQL, Package};
use nodedb_expr::function::resolve::has_function_like;
use nodedb_expr::routine::Routine;
use nodedb_sql::name::fold;
use nodedb_sql::statement::create_extension::{Action, AlterExtension, CreateExtension};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::routines::broken_callers;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::name::PUBLIC;
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState};

use crate::change::{DdlContext, Outcome, duplicate, exists, missing};
use crate::namespace;
use crate::stop::Stop;

const PG_CATALOG: &str = "pg_catalog";

fn installed(ddl: &DdlContext, name: &str) -> Option<Arc<Extension>> {
    ddl.catalog().extension(name)
}

fn package(name: &str) -> Result<&'static Package> {
    Package::named(name).ok_or_else(|| unavailable(name))
}

fn unavailable(name: &str) -> Failure {
    let message = format!("extension \"{name}\" is not available");
    let names = PACKAGES.map(|package| package.name).join(", ");
    Failure::new(SqlState::FeatureNotSupported, message).with_hint(format!(
        "The built-in extensions are {names}. Others are read from the folder that the setting extension_dir names."
    ))
}

fn no_script(name: &str, version: &str) -> Failure {
    let message = format!(
        "extension \"{name}\" has no installation script nor update path for version \"{version}\""
    );
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Returns the notice for an update to the installed `version`, and fails with 22023 for an update to another one.
fn stays(name: &str, version: &str, wanted: &str) -> Result<Failure> {
    if wanted != version {
        let message = format!(
            "extension \"{name}\" has no update path from version \"{version}\" to version \"{wanted}\""
        );
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let message = format!("version \"{version}\" of extension \"{name}\" is already installed");
    Ok(Failure::new(SqlState::SuccessfulCompletion, message))
}

/// Fails with 42501 unless the role has the `CREATE` privilege on the database.
fn check_may_create(ddl: &DdlContext, name: &str) -> Result<()> {
    let database = ddl.catalog().database();
    let may = database.access.allows(ObjectKind::Database, &ddl.who());
    if may.has(Privilege::Create) {
        return Ok(());
    }
    let message = format!("permission denied to create extension \"{name}\"");
    let hint = "It needs the privilege CREATE on the database.";
    Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint(hint))
}

/// The schema that a new extension goes into.
fn schema_of(ddl: &DdlContext, new: &CreateExtension, package: &Package) -> Result<String> {
    let catalog = ddl.catalog();
    let schema = match &new.schema {
        Some(schema) => fold(schema)?,
        None if *package == PLPGSQL => PG_CATALOG.to_owned(),
        None => catalog.creation_schema(&new.name.clone().into())?,
    };
    check_schema(ddl, package, &schema).map(|()| schema)
}

/// Fails unless an extension can be in `schema`.
fn check_schema(ddl: &DdlContext, package: &Package, schema: &str) -> Result<()> {
    if schema != PG_CATALOG && ddl.catalog().schema(schema).is_none() {
        let message = format!("schema \"{schema}\" does not exist");
        return Err(Failure::new(SqlState::InvalidSchemaName, message));
    }
    if *package == PLPGSQL && schema != PG_CATALOG {
        let message = "extension \"plpgsql\" must be installed in schema \"pg_catalog\"";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if RelationName::new(schema, "").is_temporary() {
        Err(Failure::unsupported("an extension in a temporary schema"))
    } else {
        Ok(())
    }
}

/// Runs `CREATE EXTENSION` of a built-in extension. It requires the `CREATE` privilege on the database, and no superuser.
pub async fn create(ddl: &DdlContext, new: &CreateExtension, stop: &mut Stop) -> Result<Outcome> {
    let name = fold(&new.name)?;
    let taken = || {
        exists(
            duplicate(SqlState::DuplicateObject, "extension", &name),
            new.if_not_exists,
        )
    };
    if installed(ddl, &name).is_some() {
        return taken();
    }
    let package = package(&name)?;
    if let Some(version) = new.version.as_ref().filter(|v| *v != package.version) {
        return Err(no_script(&name, version));
    }
    let schema = schema_of(ddl, new, package)?;
    check_may_create(ddl, &name)?;
    let owner = ddl.context.info.role;
    ddl.keep_role(owner, stop).await?;
    namespace::share(ddl, &schema, stop).await?;
    let extension = Extension::new(package, &schema, owner);
    let mut relations = package.relations.iter();
    if let Some(taken) = relations.find(|own| {
        ddl.catalog()
            .has_relation(&RelationName::new(&schema, **own))
    }) {
        return Err(duplicate(SqlState::DuplicateTable, "relation", taken));
    }
    ddl.catalog()
        .all_routines()
        .try_for_each(|routine| check_distinct(&extension, routine))?;
    let stored = super::lock(ddl, Kind::Extension, &extension.name, stop).await?;
    let object = Object::Extension(Arc::new(extension));
    match stored {
        Some(Object::Extension(old)) if old.is_dropped => super::replace(ddl, object).await?,
        Some(_) => return taken(),
        None => match stop.unless(super::insert(ddl, object)).await? {
            Err(failure) if failure.code() == SqlState::UniqueViolation => return taken(),
            inserted => inserted?,
        },
    }
    Ok(Outcome::Done)
}

/// Fails with 42723 if the extension has a function like this routine in the same schema.
fn check_distinct(extension: &Extension, routine: &Routine) -> Result<()> {
    if extension.name.schema() == routine.name.schema()
        && has_function_like(extension.package, routine)
    {
        let message = format!(
            "function \"{}\" already exists with same argument types",
            routine.name
        );
        return Err(Failure::new(SqlState::DuplicateFunction, message));
    }
    Ok(())
}

/// Fails with 42723 if `routine` clashes with a function of an extension that is installed in the same schema.
pub(super) fn check_routine(ddl: &DdlContext, routine: &Routine) -> Result<()> {
    ddl.catalog()
        .extensions()
        .iter()
        .try_for_each(|extension| check_distinct(extension, routine))
}

/// Locks an extension, and fails unless the current role owns it. Returns `None` if the extension is not installed.
pub(crate) async fn lock_own(
    ddl: &DdlContext,
    name: &str,
    stop: &mut Stop,
) -> Result<Option<Arc<Extension>>> {
    let Some(found) = installed(ddl, name) else {
        return Ok(None);
    };
    ddl.owns(&found.access, "extension", name)?;
    // `plpgsql` gets its row when it is first changed.
    if *found.package == PLPGSQL && ddl.catalog().object(Kind::Extension, &found.name).is_none() {
        match stop
            .unless(super::insert(ddl, Object::Extension(found.clone())))
            .await?
        {
            Err(failure) if failure.code() == SqlState::UniqueViolation => {}
            inserted => inserted?,
        }
    }
    match super::lock(ddl, Kind::Extension, &found.name, stop).await? {
        Some(Object::Extension(locked)) if !locked.is_dropped => {
            ddl.owns(&locked.access, "extension", name)?;
            Ok(Some(locked))
        }
        _ => Ok(None),
    }
}

async fn redefine(
    ddl: &DdlContext,
    old: &Extension,
    change: impl FnOnce(&mut Extension),
) -> Result<()> {
    let mut new = old.clone();
    change(&mut new);
    super::replace(ddl, Object::Extension(Arc::new(new))).await
}

pub(crate) async fn describe(
    ddl: &DdlContext,
    name: &str,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let Some(extension) = lock_own(ddl, name, stop).await? else {
        let message = format!("extension \"{name}\" does not exist");
        return Err(Failure::new(SqlState::UndefinedObject, message));
    };
    redefine(ddl, &extension, |new| new.comment = text).await
}

/// Changes the owner of all extensions of the role `from` to `to`, for `REASSIGN OWNED`.
pub(crate) async fn reassign(
    ddl: &DdlContext,
    from: RoleId,
    to: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    let all = ddl.catalog().extensions();
    for extension in all
        .iter()
        .filter(|extension| extension.access.owner == from)
    {
        if let Some(Object::Extension(locked)) =
            super::lock(ddl, Kind::Extension, &extension.name, stop).await?
            && locked.access.owner == from
        {
            redefine(ddl, &locked, |new| new.access.give_to(to)).await?;
        }
    }
    Ok(())
}

/// Runs `ALTER EXTENSION`.
pub(super) async fn alter(
    ddl: &DdlContext,
    statement: &AlterExtension,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = fold(&statement.name)?;
    let schema = match &statement.action {
        Action::SetSchema(schema) => fold(schema)?,
        Action::Update(version) => return update(ddl, &name, version.as_deref()),
        Action::Add(object) => return member::change(ddl, &name, (object, true), stop).await,
        Action::Drop(object) => return member::change(ddl, &name, (object, false), stop).await,
    };
    let Some(old) = lock_own(ddl, &name, stop).await? else {
        return missing(SqlState::UndefinedObject, "extension", &name, false);
    };
    let (package, before) = (old.package, ddl.catalog());
    if *package == PLPGSQL || !package.relations.is_empty() || old.scripted.is_some() {
        let message = format!("extension \"{name}\" does not support SET SCHEMA");
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    check_schema(ddl, package, &schema)?;
    namespace::share(ddl, &schema, stop).await?;
    let name = RelationName::new(&schema, package.name);
    let new = Extension {
        name,
        ..Extension::clone(&old)
    };
    before
        .all_routines()
        .try_for_each(|routine| check_distinct(&new, routine))?;
    ddl.note(Change::DropObject(Object::Extension(old.clone())));
    super::replace(ddl, Object::Extension(Arc::new(new))).await?;
    // Stored definitions are text, which may have the old schema. The types and their functions stay known in `public`.
    let mut users = broken_callers(&ddl.catalog(), &before, package.functions);
    if !package.types.is_empty() && ![PUBLIC, &*schema].contains(&old.name.schema()) {
        users.extend((Kind::Extension.rules().dependents)(&before, &old.name));
    }
    match users.first() {
        Some(user) => Err(
            Failure::unsupported("moving an extension that a definition names")
                .with_detail(format!("{user} depends on it."))
                .with_hint("Drop that definition, move the extension, and create it again."),
        ),
        None => Ok(Outcome::Done),
    }
}

/// `ALTER EXTENSION … UPDATE` of a built-in extension. It always has the only version that the server contains.
fn update(ddl: &DdlContext, name: &str, wanted: Option<&str>) -> Result<Outcome> {
    let Some(own) = installed(ddl, name) else {
        return missing(SqlState::UndefinedObject, "extension", name, false);
    };
    ddl.owns(&own.access, "extension", name)?;
    stays(name, own.version(), wanted.unwrap_or(own.version())).map(Outcome::Skipped)
}
