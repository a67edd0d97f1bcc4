//! `CREATE`, `ALTER` and `DROP DATABASE`.
//!
//! Creating and dropping are each one transaction in the catalog of that database, so a crash leaves all or nothing. A
//! statement that needs a database for itself takes [`locks::sessions_of`], which keeps new clients out, and waits for the
//! others to leave.

mod events;
pub mod remote;
mod template;

use std::sync::Arc;

use nodedb_sql::name::fold;
use nodedb_sql::statement::database::{Action, DatabaseStatement, StoredSetting};
use nodedb_transaction::catalog::dependency::{Address, contents};
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{database, system};
use nodedb_transaction::node::activity::Activity;
use nodedb_transaction::node::groups::messages::Removal;
use nodedb_transaction::persist::store;
use nodedb_types::access::Access;
use nodedb_types::database::{Database, StoredSettings};
use nodedb_types::limits::{DATABASE_LEAVE_WAIT_MS, DATABASES_MAX, SETTINGS_BYTES_MAX};
use nodedb_types::role::Right;
use nodedb_types::{DatabaseId, Failure, NamespaceId, Result, RoleId, SqlState, Value};

use super::attempt::Definition;
use super::change::{DdlContext, Outcome, duplicate};
use super::object::owned::check_member;
use super::stop::Stop;
use super::{cascade, locks, role};

/// The pause between two looks whether the sessions of a database have ended, nanoseconds.
const LOOK_AGAIN_NS: u64 = 5_000_000;
/// The cluster version that introduced quotas. An older leader would ignore them.
const QUOTA_VERSION: u16 = 5;

/// Runs `CREATE`, `ALTER` or `DROP DATABASE`. For `CREATE` and `DROP`, `ddl` must use the catalog of the database that
/// is being created or dropped, not that of the session's database.
pub async fn run(
    ddl: &DdlContext,
    statement: DatabaseStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = fold(&statement.name)?;
    let owns = |database: &Database| ddl.owns(&database.access, "database", &name);
    match statement.action {
        Action::Create(options) => create(ddl, &name, &options, stop).await?,
        Action::Drop { is_forced, .. } => drop(ddl, &name, is_forced, stop).await?,
        Action::Rename(to) => rename(ddl, &name, &fold(&to)?, stop).await?,
        Action::Quota(size) => set_quota(ddl, &name, size.as_deref(), stop).await?,
        Action::Set(setting) => {
            let change = |database: &mut Database| {
                owns(database).and_then(|()| store_setting(ddl, &mut database.settings, &setting))
            };
            redefine(ddl, &name, change, stop).await?;
        }
        Action::Alter(options) => {
            let change = |database: &mut Database| {
                owns(database)?;
                options
                    .iter()
                    .try_for_each(|(name, value)| set_option(database, name, value))?;
                let is_needed = [ddl.database(), DatabaseId::DEFAULT].contains(&database.id);
                if is_needed && !database.allows_connections {
                    Err(invalid(
                        "cannot disallow connections for the current or the default database"
                            .to_owned(),
                    ))
                } else {
                    Ok(())
                }
            };
            redefine(ddl, &name, change, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Runs `ALTER DATABASE … BUDGET`. The quota limits the owner too, so it needs a superuser.
async fn set_quota(
    ddl: &DdlContext,
    name: &str,
    size: Option<&str>,
    stop: &mut Stop,
) -> Result<()> {
    if !ddl.who().is_superuser {
        let message = "must be superuser to change the budget of a database";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    ddl.require_cluster_version(QUOTA_VERSION, "the budget of a database")?;
    let size = size.filter(|size| !size.eq_ignore_ascii_case("unlimited"));
    let parse =
        |size| nodedb_types::budget::scope(|| nodedb_expr::function::byte_count::bytes(size));
    let bytes_max = match size.map(parse).transpose()? {
        None => None,
        Some(Value::Int8(bytes @ 1..)) => Some(bytes as u64),
        Some(_) => return Err(invalid("the size of a budget must be positive".to_owned())),
    };
    let change = |database: &mut Database| {
        database.bytes_max = bytes_max;
        Ok(())
    };
    redefine(ddl, name, change, stop).await
}

/// Runs `ALTER ROLE ALL … SET` or `RESET`. In one database, that is the same as `ALTER DATABASE`.
pub(super) async fn set_for_all_roles(
    ddl: &DdlContext,
    database: Option<sqlparser::ast::Ident>,
    setting: StoredSetting,
    stop: &mut Stop,
) -> Result<Outcome> {
    if matches!(&setting, StoredSetting::Set { name, .. } if name == "role") {
        return Err(Failure::unsupported(
            "storing the setting role for all roles",
        ));
    }
    if let Some(name) = database {
        let action = Action::Set(setting);
        return Box::pin(run(ddl, DatabaseStatement { name, action }, stop)).await;
    }
    if !ddl.who().is_superuser {
        let message = "must be superuser to alter settings globally";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message));
    }
    let change =
        |database: &mut Database| store_setting(ddl, &mut database.global_settings, &setting);
    redefine(ddl, nodedb_types::database::DEFAULT_DATABASE, change, stop).await?;
    Ok(Outcome::Done)
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Fails with 42501 unless the role may create databases. `action` is the verb in the message "permission denied to …
/// database".
pub(super) fn check_may_create(ddl: &DdlContext, action: &str) -> Result<()> {
    let role = ddl.catalog().role_by_id(ddl.context.info.role);
    if role.is_some_and(|role| role.has(Right::Superuser) || role.has(Right::CreateDb)) {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::InsufficientPrivilege,
            format!("permission denied to {action} database"),
        ))
    }
}

/// Applies an option that `CREATE` and `ALTER` share.
fn set_option(database: &mut Database, name: &str, value: &str) -> Result<()> {
    let boolean = || match &*value.to_lowercase() {
        "true" | "on" | "1" => Ok(true),
        "false" | "off" | "0" => Ok(false),
        _ => Err(Failure::new(
            SqlState::SyntaxError,
            format!("{name} requires a Boolean value"),
        )),
    };
    match name {
        "allow_connections" => database.allows_connections = boolean()?,
        "is_template" => database.is_template = boolean()?,
        "connection_limit" => match value.parse::<i32>() {
            Ok(most @ -1..) => database.connections_max = most.try_into().ok(),
            _ => return Err(invalid(format!("invalid connection limit: {value}"))),
        },
        _ => {
            return Err(Failure::new(
                SqlState::SyntaxError,
                format!("option \"{name}\" not recognized"),
            ));
        }
    }
    Ok(())
}

/// Whether the option only repeats what every database has. Fails with 0A000 if it asks for something else.
fn is_fixed_option(name: &str, value: &str) -> Result<bool> {
    let plain: String = value.chars().filter(char::is_ascii_alphanumeric).collect();
    let (known, hint): (&[&str], _) = match name {
        "encoding" => (&["utf8", "unicode", "6"], "Every database is in UTF8."),
        "locale" | "lc_collate" | "lc_ctype" => (
            &["c", "posix", "cutf8"],
            "Every database orders text by code point, as the locale C.UTF-8 does. Use COLLATE for another order.",
        ),
        "locale_provider" => (&["libc"], "Use COLLATE for the collations of ICU."),
        "icu_locale" => (&[], "Use COLLATE for the collations of ICU."),
        "tablespace" => (&["pgdefault"], "Only the default tablespace exists."),
        "strategy" => (
            &["wallog", "filecopy"],
            "The strategies are wal_log and file_copy.",
        ),
        _ => return Ok(false),
    };
    if known.contains(&&*plain.to_lowercase()) {
        Ok(true)
    } else {
        Err(Failure::unsupported(format!("a database with {name} \"{value}\"")).with_hint(hint))
    }
}

/// Applies a `SET` or `RESET` to the stored settings of a database or a role. The session must have validated the value.
/// Only a superuser can store or remove a setting that only a superuser may set.
pub(super) fn store_setting(
    ddl: &DdlContext,
    all: &mut StoredSettings,
    setting: &StoredSetting,
) -> Result<()> {
    let may_set =
        |name: &str| nodedb_query::settings::check_may_set(name, || ddl.who().is_superuser);
    if let StoredSetting::Reset(Some(name)) | StoredSetting::Set { name, .. } = setting {
        may_set(name)?;
    }
    match setting {
        StoredSetting::Reset(name) => all.retain(|(known, _)| {
            name.as_ref()
                .is_some_and(|name| !known.eq_ignore_ascii_case(name))
                || may_set(known).is_err()
        }),
        StoredSetting::Set { name, value } => match all.iter_mut().find(|(known, _)| known == name)
        {
            Some((_, old)) => old.clone_from(value),
            None => all.push((name.clone(), value.clone())),
        },
        StoredSetting::Current(_) => return Err(Failure::internal("a setting without its value")),
    }
    // A session gets three such lists.
    if all
        .iter()
        .map(|(name, value)| name.len() + value.len() + 64)
        .sum::<usize>()
        > SETTINGS_BYTES_MAX / 4
    {
        Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "the stored settings are too large",
        ))
    } else {
        Ok(())
    }
}

/// The row of `sys.names` for which two transactions that want one name wait. A start deletes it.
fn name_key(name: &str) -> Value {
    Value::Text(format!("\0\0database\0{name}"))
}

async fn take_name(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<()> {
    let taken = || duplicate(SqlState::DuplicateDatabase, "database", name);
    if ddl
        .worker()
        .node
        .catalogs
        .shared()
        .database_named(name)
        .is_ok()
    {
        return Err(taken());
    }
    let row = store::row_write(system::NAMES, &[name_key(name), Value::Int8(0)])?;
    match stop.unless(ddl.write(system::NAMES, vec![row])).await? {
        Err(failure) if failure.code() == SqlState::UniqueViolation => Err(taken()),
        written => written.map(|_| ()),
    }
}

async fn write(ddl: &DdlContext, database: Database) -> Result<()> {
    let old = ddl.catalog().database_by_id(database.id).cloned();
    if old.is_none_or(|old| *old != database) {
        ddl.change_directory()?;
    }
    store(ddl, database).await
}

/// Writes the row of a database. A built-in one has no row before something of it is changed.
pub(super) async fn store(ddl: &DdlContext, database: Database) -> Result<()> {
    let values = database::row(&database)?;
    ddl.upsert(system::NAMESPACES, &values).await?;
    ddl.note(Change::PutDatabase(Arc::new(database)));
    Ok(())
}

/// Locks the definition of a database, and returns it as the previous holder of the lock has left it. `may` checks the
/// role's rights.
async fn lock(
    ddl: &DdlContext,
    name: &str,
    may: impl Fn(&Database) -> Result<()>,
    stop: &mut Stop,
) -> Result<Database> {
    let mut locked = None;
    loop {
        // The catalog of a database that is being created does not follow the others.
        let catalog = match ddl.catalog() {
            own if own.database_by_id(ddl.database()).is_some() => own,
            _ => ddl.worker().node.catalogs.shared(),
        };
        let found = catalog.database_named(name)?;
        may(found)?;
        if locked.replace(found.id) == Some(found.id) {
            return Ok(Database::clone(found));
        }
        stop.unless(ddl.lock(Definition::Database(found.id)))
            .await??;
    }
}

/// Locks a database and applies `change` to its definition. `change` must also check the role's privileges.
pub(super) async fn redefine<T>(
    ddl: &DdlContext,
    name: &str,
    change: impl Fn(&mut Database) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    let mut database = lock(
        ddl,
        name,
        |found| change(&mut found.clone()).map(|_| ()),
        stop,
    )
    .await?;
    let done = change(&mut database)?;
    write(ddl, database).await.map(|()| done)
}

/// Keeps clients out of a database until the transaction ends. Fails with 55006 unless its other clients leave soon.
/// With `is_forced` their sessions are ended.
async fn vacate(
    ddl: &DdlContext,
    database: &Database,
    is_forced: bool,
    stop: &mut Stop,
) -> Result<()> {
    ddl.take(locks::sessions_of(database.id), stop).await?;
    let (sessions, runtime) = (&ddl.worker().node.sessions, &ddl.worker().runtime);
    let is_other = |session: &Activity| {
        session.database == database.id
            && session.origin.client.is_some()
            && session.session != ddl.context.session
    };
    let others = || {
        sessions
            .activities()
            .into_iter()
            .filter(|session| is_other(session))
    };
    if is_forced {
        let (who, catalog) = (ddl.who(), ddl.catalog());
        if !others().all(|session| catalog.may_signal(&who, session.role)) {
            let message = "permission denied to terminate the session of another role";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        sessions.end_those(is_other);
    }
    let end = runtime.now_ns() + DATABASE_LEAVE_WAIT_MS * 1_000_000;
    while let count @ 1.. = others().count() {
        if runtime.now_ns() >= end {
            let message = format!(
                "database \"{}\" is being accessed by other users",
                database.name
            );
            return Err(
                Failure::new(SqlState::ObjectInUse, message).with_detail(match count {
                    1 => "There is 1 other session using the database.".to_owned(),
                    _ => format!("There are {count} other sessions using the database."),
                }),
            );
        }
        stop.unless(runtime.sleep_until(runtime.now_ns() + LOOK_AGAIN_NS))
            .await?;
    }
    Ok(())
}

/// Ends the sessions of schedules, consumers and other jobs in a database that has no clients, and waits for the schema
/// changes that are still open in it.
async fn end_background_work(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    let (id, sessions) = (ddl.database(), &ddl.worker().node.sessions);
    // In this order: the request for the lock already keeps new sessions out.
    let end = async { sessions.end_those(|session| session.database == id) };
    futures::future::join(ddl.take(locks::contents_of(id), stop), end)
        .await
        .0
}

async fn create(
    ddl: &DdlContext,
    name: &str,
    options: &[(String, String)],
    stop: &mut Stop,
) -> Result<()> {
    check_may_create(ddl, "create")?;
    let mut new = Database::new(ddl.database(), name, Access::of(ddl.context.info.role));
    let (mut template, mut group) = ("template1", None);
    for (option, value) in options {
        match &**option {
            "template" => template = value,
            "raft_group" => group = Some(&**value),
            "owner" => {
                let owner = ddl.role(&sqlparser::ast::Ident::with_quote('"', value))?;
                check_member(ddl, &owner)?;
                new.access = Access::of(owner.id);
            }
            _ if is_fixed_option(option, value)? => {}
            _ => set_option(&mut new, option, value)?,
        }
    }
    let catalogs = &ddl.worker().node.catalogs;
    let shared = catalogs.shared();
    let group = remote::choose(ddl, group, template)?;
    let all = shared.all_databases();
    let beside = all.filter(|known| shared.directory().placement(known.id).group == group);
    let owners = beside.map(|known| known.access.owner);
    if super::quota::room(ddl, DATABASES_MAX, owners, new.access.owner) == 0 {
        let message = format!(
            "a node can have at most {DATABASES_MAX} databases, and each role is limited to a share of them"
        );
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    take_name(ddl, name, stop).await?;
    ddl.change_directory()?;
    ddl.keep_role(new.access.owner, stop).await?;
    if catalogs.shared().role_by_id(new.access.owner).is_none() {
        return Err(Failure::new(
            SqlState::UndefinedObject,
            "the owner of the database was dropped concurrently",
        ));
    }
    let may_copy = |found: &Database| {
        if found.is_template || found.access.is_owned_by(&ddl.who()) {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::InsufficientPrivilege,
                format!("permission denied to copy database \"{template}\""),
            ))
        }
    };
    let source = lock(ddl, template, may_copy, stop)
        .await
        .map_err(|failure| match failure.code() {
            SqlState::InvalidCatalogName => {
                Failure::new(failure.code(), format!("template {}", failure.message()))
            }
            _ => failure,
        })?;
    if group == 0 {
        // A split may have taken the template away, and left an empty catalog.
        ddl.worker().node.check_served(source.id)?;
        fill(ddl, Some(source.id), new.access.owner, stop).await?;
    } else {
        Box::pin(remote::create(ddl, &new, (group, &source), stop)).await?;
    }
    write(ddl, new).await
}

/// Gives a new database of `owner` the contents of a template of this group.
async fn fill(
    ddl: &DdlContext,
    template: Option<DatabaseId>,
    owner: RoleId,
    stop: &mut Stop,
) -> Result<()> {
    if let Some(template) = template {
        let published = (ddl.worker().node.catalogs.get(template))
            .ok_or_else(|| Failure::internal("a database without a catalog"))?;
        let mut catalog = published.load();
        // Without rows, one snapshot of the catalog is a consistent copy.
        if catalog.all_collections().next().is_some() || catalog.all_sequences().next().is_some() {
            ddl.take(locks::schema_changes_in(template), stop).await?;
            catalog = published.load();
        }
        Box::pin(template::copy(ddl, &catalog, owner, stop)).await?;
    }
    // `public` belongs to the owner of the database, as in PostgreSQL.
    if let Some(public) = ddl
        .catalog()
        .public()
        .filter(|public| public.access.owner == RoleId::OWNER && owner != RoleId::OWNER)
    {
        let mut public = Arc::unwrap_or_clone(public);
        public.access.give_to(owner);
        super::namespace::write(ddl, &public).await?;
        ddl.note(Change::MakeNamespace(Arc::new(public)));
    }
    Ok(())
}

/// The rights to drop or rename a database.
fn check_may_remove(ddl: &DdlContext, database: &Database, action: &str) -> Result<()> {
    ddl.owns(&database.access, "database", &database.name)?;
    if database.is_built_in() {
        Err(Failure::unsupported(format!(
            "{action} the database \"{}\"",
            database.name
        )))
    } else {
        Ok(())
    }
}

async fn rename(ddl: &DdlContext, name: &str, to: &str, stop: &mut Stop) -> Result<()> {
    let mut database = lock(
        ddl,
        name,
        |found| check_may_remove(ddl, found, "renaming"),
        stop,
    )
    .await?;
    check_may_create(ddl, "rename")?;
    if database.id == ddl.database() {
        return Err(Failure::unsupported("renaming the current database"));
    }
    take_name(ddl, to, stop).await?;
    ddl.change_directory()?;
    Box::pin(remote::vacate(ddl, &database, Removal::Rename, stop)).await?;
    ddl.delete(system::NAMES, name_key(name)).await?;
    database.name = to.into();
    write(ddl, database).await
}

async fn drop(ddl: &DdlContext, name: &str, is_forced: bool, stop: &mut Stop) -> Result<()> {
    let may = |found: &Database| {
        if found.is_template {
            Err(Failure::new(
                SqlState::WrongObjectType,
                "cannot drop a template database",
            ))
        } else {
            check_may_remove(ddl, found, "dropping")
        }
    };
    let database = lock(ddl, name, may, stop).await?;
    if database.id != ddl.database() {
        return Err(Failure::new(
            SqlState::SerializationFailure,
            "another database with this name was created concurrently",
        )
        .without_retry());
    }
    ddl.change_directory()?;
    let removal = if is_forced {
        Removal::ForcedDrop
    } else {
        Removal::Drop
    };
    let is_remote = Box::pin(remote::vacate(ddl, &database, removal, stop)).await?;
    end_background_work(ddl, stop).await?;
    if is_remote {
        // This group may still have a copy from before a split.
        delete_objects_unchecked(ddl, stop).await?;
    } else {
        delete_objects(ddl, stop).await?;
    }
    delete_row(ddl, stop).await?;
    ddl.delete(system::NAMES, name_key(name)).await?;
    remote::record_drop(ddl, &database, is_remote, stop).await
}

/// Like [`delete_objects`], when another group has decided on the deletion. So the slot of a subscription does not stop it.
pub(super) async fn delete_objects_unchecked(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    for object in ddl.catalog().all_objects() {
        if matches!(object, Object::Subscription(_)) {
            super::object::delete_unchecked(ddl, object.clone()).await?;
        }
    }
    delete_objects(ddl, stop).await
}

/// Deletes all that the database of `ddl` contains. It must have no sessions.
async fn delete_objects(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    // Its owner drops what others own in it. No expression runs.
    let owner = &ddl.with_info(|info| info.role = RoleId::OWNER);
    let everything = || {
        let catalog = owner.catalog();
        let schemas = catalog
            .all_namespaces()
            .into_iter()
            .map(|schema| schema.name.to_string());
        let schemas: Vec<String> = schemas
            .chain([nodedb_types::name::PUBLIC.to_owned()])
            .collect();
        schemas
            .iter()
            .flat_map(|schema| contents(&catalog, schema))
            .collect()
    };
    let all: Vec<Address> = cascade::lock_all(owner, everything, stop).await?;
    for address in &all {
        Box::pin(cascade::delete(owner, address, stop)).await?;
    }
    let catalog = ddl.catalog();
    for object in catalog.all_objects() {
        let (header, key) = (object.header(), ddl.row_key(object.header().id.0));
        Box::pin(super::object::delete(owner, header.kind, header.name)).await?;
        // `plpgsql` leaves a row that says that it is dropped.
        ddl.delete(system::OBJECTS, key).await?;
    }
    for schema in catalog.all_namespaces() {
        super::namespace::delete(owner, &schema.name, stop).await?;
    }
    let public = ddl.row_key(NamespaceId::PUBLIC.0);
    ddl.delete(system::NAMESPACES, public).await.map(|_| ())
}

/// Deletes the row of the database of `ddl`, and what the roles have stored for it. Only group 0 changes their settings.
async fn delete_row(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    ddl.delete(system::NAMESPACES, ddl.row_key(NamespaceId::DATABASE.0))
        .await?;
    forget_in_roles(ddl, ddl.worker().node.group() == 0, stop).await?;
    ddl.note(Change::DropDatabase(ddl.database()));
    Ok(())
}

/// Deletes the roles' default privileges in the database of `ddl`. With `has_settings`, it also deletes their settings there.
pub(super) async fn forget_in_roles(
    ddl: &DdlContext,
    has_settings: bool,
    stop: &mut Stop,
) -> Result<()> {
    let id = ddl.database();
    for known in ddl.catalog().all_roles() {
        if has_settings && known.settings.contains_key(&Some(id))
            || known.defaults_in(id).next().is_some()
        {
            let mut role = role::held(ddl, &known.name, |_| Ok(()), stop).await?;
            role.settings
                .retain(|of, _| !has_settings || *of != Some(id));
            role.defaults.retain(|grant| grant.database != id);
            role::write(ddl, role).await?;
        }
    }
    Ok(())
}
