//! `CREATE`, `ALTER` and `DROP ROLE`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use nodedb_bridge::budget::share::Claimant;
use nodedb_sql::statement::database::StoredSetting;
use nodedb_sql::statement::role::Options;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::role::row;
use nodedb_transaction::catalog::system;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::activity::Activity;
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::principal::Credential;
use nodedb_transaction::persist::store;
use nodedb_transaction::random::random;
use nodedb_transaction::transaction::{Command, StatementContext};
use nodedb_transaction::write::write_system;
use nodedb_types::datetime::parse_timestamptz_in;
use nodedb_types::limits::{DEFINITION_BYTES_MAX, ROW_BYTES_MAX, SETTINGS_BYTES_MAX};
use nodedb_types::role::{OWNER, Right, Role};
use nodedb_types::scram::Verifier;
use nodedb_types::{Failure, Result, RoleId, SqlState, Value};

use super::attempt::Definition;
use super::change::{DdlContext, Outcome};
use super::stop::Stop;
use super::{directory, grant, locks, owner};

/// The longest SCRAM verifier, in bytes. Its salt is sent to clients that have not logged in.
const VERIFIER_BYTES_MAX: usize = 512;

fn undefined(name: &str) -> Failure {
    let message = format!("role \"{name}\" does not exist");
    Failure::new(SqlState::UndefinedObject, message)
}

fn taken(name: &str) -> Failure {
    let message = format!("role \"{name}\" already exists");
    Failure::new(SqlState::DuplicateObject, message)
}

fn required(name: &str) -> Failure {
    let message = format!("cannot drop role {name} because it is required by the database system");
    Failure::new(SqlState::DependentObjectsStillExist, message)
}

/// Fails with 42939 for a name that means something else.
fn check_name(name: &str) -> Result<()> {
    let failure = |message: String| Err(Failure::new(SqlState::ReservedName, message));
    if name.starts_with("pg_") {
        return failure(format!("role name \"{name}\" is reserved"))
            .map_err(|f| f.with_detail("Role names starting with \"pg_\" are reserved."));
    }
    match name {
        "public" | "none" => failure(format!("role name \"{name}\" is reserved")),
        _ => Ok(()),
    }
}

fn refused(message: &str) -> Failure {
    Failure::new(SqlState::InsufficientPrivilege, message)
}

/// What a statement does to a role.
#[derive(Clone, Copy)]
enum Action<'a> {
    Create(&'a Options),
    Alter(&'a Options),
    Set,
    Rename,
    Comment,
    Drop,
}

/// Returns the message of the refusal if only a superuser may do `action` to `role`. The rules are those of PostgreSQL 15:
/// `CREATE ROLE` may name an attribute in its negative form, such as `NOSUPERUSER`, but `ALTER ROLE` may not.
fn needs_superuser(role: &Role, action: Action<'_>) -> Option<&'static str> {
    let is_superuser = role.has(Right::Superuser);
    match action {
        Action::Create(options) => {
            let gives = |right: Right| options.rights.contains(&(right, true));
            if gives(Right::Superuser) {
                Some("must be superuser to create superusers")
            } else if gives(Right::Replication) {
                Some("must be superuser to create replication users")
            } else {
                gives(Right::BypassRls).then_some("must be superuser to create bypassrls users")
            }
        }
        Action::Alter(options) => {
            let names = |right: Right| options.rights.iter().any(|(known, _)| *known == right);
            if is_superuser || names(Right::Superuser) {
                Some("must be superuser to alter superuser roles or change superuser attribute")
            } else if role.has(Right::Replication) || names(Right::Replication) {
                Some("must be superuser to alter replication roles or change replication attribute")
            } else {
                names(Right::BypassRls).then_some("must be superuser to change bypassrls attribute")
            }
        }
        Action::Set => is_superuser.then_some("must be superuser to alter superusers"),
        Action::Rename => is_superuser.then_some("must be superuser to rename superusers"),
        Action::Comment => is_superuser.then_some("must be superuser"),
        Action::Drop => is_superuser.then_some("must be superuser to drop superusers"),
    }
}

/// Fails with 42501 unless the current role may do `action` to `role`.
fn check_may(ddl: &DdlContext, role: &Role, action: Action<'_>) -> Result<()> {
    let who = ddl.who();
    if who.is_superuser {
        return Ok(());
    }
    if let Some(message) = needs_superuser(role, action) {
        return Err(refused(message));
    }
    if role.id != who.role && ddl.catalog().runs_scripts(role.id) {
        return Err(refused(
            "must be superuser to alter roles that may run scripts",
        ));
    }
    let own = ddl.catalog().role_by_id(who.role);
    if own.is_some_and(|own| own.has(Right::CreateRole)) {
        return Ok(());
    }
    let message = match action {
        Action::Alter(options) if role.id == who.role && options.is_password_only() => {
            return Ok(());
        }
        Action::Create(_) => "permission denied to create role",
        Action::Alter(_) | Action::Set => "permission denied",
        Action::Rename => "permission denied to rename role",
        Action::Comment => "must have CREATEROLE privilege",
        Action::Drop => "permission denied to drop role",
    };
    Err(refused(message))
}

/// Sets what a statement says; gives notices.
async fn apply(ddl: &DdlContext, role: &mut Role, options: Options) -> Result<Vec<Failure>> {
    let mut notices = Vec::new();
    let is_cleared = matches!(options.password, Some(None));
    for (right, is_given) in options.rights {
        role.set(right, is_given);
    }
    if let Some(most) = options.connections_max {
        role.connections_max = most;
    }
    if let Some(until) = options.valid_until {
        let zone = &ddl.context.info.inputs.style.zone;
        role.valid_until = if until.trim().eq_ignore_ascii_case("infinity") {
            None
        } else {
            Some(parse_timestamptz_in(&until, zone)?)
        };
    }
    if let Some(password) = options.password {
        role.password = match password {
            None => None,
            Some(secret) => verifier(ddl, secret.0).await?,
        };
        let mut notice = |message: &str| {
            notices.push(Failure::new(SqlState::SuccessfulCompletion, message));
        };
        if role.password.is_none() && !is_cleared {
            notice("empty string is not a valid password, clearing password");
        }
        if role.password.is_none() && role.id == RoleId::OWNER {
            notice(
                "root and the server's user of the operating system can now connect without a password",
            );
        }
    }
    let is_on_network = ddl.worker().node.is_on_network.load(Ordering::Relaxed);
    if role.id == RoleId::OWNER && role.password.is_none() && is_on_network {
        let message =
            format!("role \"{OWNER}\" needs a password while the server listens on a network");
        return Err(Failure::new(SqlState::ObjectInUse, message));
    }
    let is_usable = role.has(Right::Superuser) && role.has(Right::Login);
    if role.id == RoleId::OWNER && !(is_usable && role.valid_until.is_none()) {
        let message = format!("permission denied to alter role \"{OWNER}\"");
        return Err(
            Failure::new(SqlState::InsufficientPrivilege, message).with_detail(
                "This role must remain a superuser that can always log in, so that access can be recovered.",
            ),
        );
    }
    Ok(notices)
}

/// A verifier as clients send it that do not want to say the password, or that of a password; `None` for the
/// empty one.
async fn verifier(ddl: &DdlContext, password: String) -> Result<Option<Verifier>> {
    if password.is_empty() {
        return Ok(None);
    }
    if let Some(verifier) = Verifier::parse(&password) {
        if password.len() > VERIFIER_BYTES_MAX {
            return Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                "encrypted password is too long",
            )
            .with_detail(format!(
                "Encrypted passwords can have at most {VERIFIER_BYTES_MAX} bytes."
            )));
        }
        let not_empty = move || Ok((!verifier.fits("")).then_some(verifier));
        return offload(ddl.worker(), &ddl.context.deadline, not_empty).await;
    }
    let is_digest = |text: &str| text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    if password.strip_prefix("md5").is_some_and(is_digest) {
        return Err(Failure::unsupported("a password as an MD5 digest"));
    }
    let salt = random()?;
    let new = move || Ok(Some(Verifier::new(&password, salt)));
    offload(ddl.worker(), &ddl.context.deadline, new).await
}

/// With several Raft groups, group 0 limits most of a role's row, and each group its own default privileges. The two parts
/// must fit one definition wherever they meet.
const PART_BYTES_MAX: [usize; 2] = [DEFINITION_BYTES_MAX / 16 * 9, DEFINITION_BYTES_MAX / 16 * 6];

/// Only a superuser can make the row of a role more than half full, so a superuser can always change the role.
fn check_size(ddl: &DdlContext, role: &Role, values: &[Value]) -> Result<()> {
    let bytes = |row: &[Value]| {
        row.iter()
            .map(nodedb_expr::expr::simple::value_bytes)
            .sum::<usize>()
    };
    // The bytes of all but the default privileges, and of these.
    let parts = |role: &Role| {
        let mut shared = role.clone();
        shared.defaults.clear();
        let (all, shared) = (bytes(&row(role)?), bytes(&row(&shared)?));
        Result::Ok([shared, all - shared])
    };
    let old = ddl.catalog().role_by_id(role.id);
    let before = old.map_or(Ok([0; 2]), |old| parts(&old))?;
    let most = (before[0] + before[1]).max(ROW_BYTES_MAX / 2);
    let mut fits = bytes(values) <= most || ddl.who().is_superuser;
    if ddl.worker().node.has_groups() {
        let now = parts(role)?;
        fits &= (0..2).all(|at| now[at] <= before[at].max(PART_BYTES_MAX[at]));
    }
    if fits {
        return Ok(());
    }
    let message = format!("the definition of role \"{}\" is too large", role.name);
    Err(Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Remove some of its settings, tokens or default privileges."))
}

pub(super) async fn write(ddl: &DdlContext, role: Role) -> Result<()> {
    ddl.lock(Definition::Role(role.id)).await?;
    // Default privileges belong to the group of their database. The catalog of a new database may have an older role.
    let is_same = |catalog: &Snapshot| {
        catalog.role_by_id(role.id).is_some_and(|old| {
            let (mut old, defaults) = (Role::clone(&old), role.defaults.clone());
            old.defaults = defaults;
            old == role
        })
    };
    if !is_same(&ddl.catalog()) && !is_same(&ddl.worker().node.catalogs.shared()) {
        ddl.change_directory()?;
    }
    let values = row(&role)?;
    check_size(ddl, &role, &values)?;
    let (id, command) = (role.id, &ddl.command);
    super::quota::charge_pending(ddl)?;
    if ddl.may_hold_role(id) {
        write_row(&ddl.context, command, &values).await?;
    } else {
        // A later statement may change the role again, so the commit writes its newest version.
        let write = move |context: StatementContext, command: Command| {
            let written = async move {
                match command.transaction.catalog().role_by_id(id) {
                    Some(role) => write_row(&context, &command, &row(&role)?).await,
                    None => Ok(()),
                }
            };
            written.boxed_local()
        };
        let postponed = &command.transaction.deferred.borrowed_writes;
        postponed.add(command.transaction_ref.command, Box::new(write));
    }
    ddl.note(Change::MakeRole(Arc::new(role)));
    Ok(())
}

async fn write_row(context: &StatementContext, command: &Command, values: &[Value]) -> Result<()> {
    let replaced = store::row_replace(system::ROLES, values)?;
    // The superuser has no row before something of it is changed.
    if write_system(context, command, system::ROLES, vec![replaced]).await? == 0 {
        let new = store::row_write(system::ROLES, values)?;
        write_system(context, command, system::ROLES, vec![new]).await?;
    }
    Ok(())
}

/// Locks the role `name` until the transaction ends, and returns its definition. `may` checks that the current role is
/// allowed to change it. Fails with 42939 for a predefined role.
pub(super) async fn held(
    ddl: &DdlContext,
    name: &str,
    may: impl Fn(&Role) -> Result<()>,
    stop: &mut Stop,
) -> Result<Role> {
    let found = ddl.catalog().role(name).ok_or_else(|| undefined(name))?;
    check_name(name)?;
    // Also before the lock, so that a role without rights cannot block others.
    may(&found)?;
    stop.unless(ddl.lock(Definition::Role(found.id))).await??;
    may(&found).map(|()| Arc::unwrap_or_clone(found))
}

/// Keeps the memberships and the payer of a role from changing unnoticed. One test covers both, because a transaction keeps
/// only the newest test of a lock that it borrows.
async fn keep_links(
    ddl: &DdlContext,
    id: RoleId,
    is_entitled: bool,
    stop: &mut Stop,
) -> Result<()> {
    let links = move |catalog: &Snapshot| {
        let role = catalog.role_by_id(id);
        role.map(|own| (own.member_of.clone(), own.budget.payer))
    };
    let old = links(ddl.attempt.start());
    ddl.keep(
        locks::role(id),
        is_entitled,
        move |now| links(now) == old,
        stop,
    )
    .await
}

/// Call it before making `payer` the payer of another role. That role is not visible before the commit, so a concurrent
/// statement could drop the payer or give it a payer of its own, which would lift the role's budget (B2).
pub(super) async fn keep_payer(ddl: &DdlContext, payer: RoleId, stop: &mut Stop) -> Result<()> {
    // A role must not block a change of its own budget.
    keep_links(ddl, payer, false, stop).await?;
    match ddl.catalog().role_by_id(payer) {
        Some(now) if now.budget.payer.is_some() => Err(ddl.outdated()),
        _ => Ok(()),
    }
}

/// Locks the memberships of the role `of`, and of all roles that it is a member of, until the transaction ends. Otherwise
/// two concurrent grants could create a membership cycle.
pub(super) async fn keep_memberships(ddl: &DdlContext, of: RoleId, stop: &mut Stop) -> Result<()> {
    let above = ddl.catalog().roles_of(of, false);
    for id in &above {
        keep_links(ddl, *id, ddl.may_hold_role(*id), stop).await?;
    }
    if ddl.catalog().roles_of(of, false) == above {
        Ok(())
    } else {
        Err(ddl.outdated())
    }
}

pub async fn create(
    ddl: &DdlContext,
    name: String,
    options: Options,
    stop: &mut Stop,
) -> Result<Outcome> {
    check_name(&name)?;
    if ddl.catalog().role(&name).is_some() {
        return Err(taken(&name));
    }
    let mut role = Role {
        id: RoleId(0),
        name: (&*name).into(),
        rights: vec![Right::Inherit],
        connections_max: None,
        valid_until: None,
        password: None,
        member_of: Vec::new(),
        defaults: Vec::new(),
        settings: Default::default(),
        tokens: Vec::new(),
        budget: Default::default(),
        comment: None,
    };
    check_may(ddl, &role, Action::Create(&options))?;
    let claimant = ddl.catalog().claimant(ddl.who().role);
    if let Claimant::Role(payer) = claimant {
        keep_payer(ddl, payer, stop).await?;
        role.budget.payer = Some(payer);
    }
    role.member_of = grant::entered(ddl, &options.in_roles)?;
    let notices = apply(ddl, &mut role, options).await?;
    for membership in &role.member_of {
        ddl.keep_role(membership.of, stop).await?;
    }
    role.id = RoleId(ddl.draw(Counter::Role, 1).await?);
    insert(ddl, role, stop).await?;
    Ok(Outcome::noted(notices))
}

/// Stores a role under a new name. Fails with 42710 if another transaction has taken that name.
async fn insert(ddl: &DdlContext, role: Role, stop: &mut Stop) -> Result<()> {
    ddl.change_directory()?;
    let row = store::row_write(system::ROLES, &row(&role)?)?;
    let written = stop.unless(ddl.write(system::ROLES, vec![row])).await?;
    written.map_err(|failure| match failure.code() {
        SqlState::UniqueViolation => taken(&role.name),
        _ => failure,
    })?;
    ddl.note(Change::MakeRole(Arc::new(role)));
    Ok(())
}

/// Fails with 42501 in the background job of a role that is no superuser. A token can create such a job, which runs on
/// after the token has expired.
pub(super) fn check_not_job(ddl: &DdlContext, session: &Activity, action: &str) -> Result<()> {
    let is_job =
        matches!(session.credential, Credential::Internal) && session.origin.client.is_none();
    let role = ddl.worker().node.catalogs.shared().role_by_id(session.role);
    if !is_job || role.is_some_and(|own| own.has(Right::Superuser)) {
        return Ok(());
    }
    let message = format!("only a superuser's schedule or async trigger can {action}");
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

pub async fn alter(
    ddl: &DdlContext,
    name: &str,
    options: Options,
    stop: &mut Stop,
) -> Result<Outcome> {
    let may = |role: &Role| check_may(ddl, role, Action::Alter(&options));
    let mut role = held(ddl, name, may, stop).await?;
    let session = ddl.worker().node.sessions.activity(ddl.context.session);
    let own = session.filter(|own| own.role == role.id && options.password.is_some());
    if let Some(own) = &own {
        check_not_job(ddl, own, "set the password of its own role")?;
    }
    let own = own.map(|own| (own.credential.clone(), role.clone()));
    if let Some((Credential::Token(_), _)) = own {
        return Err(refused("a token cannot set the password of its own role")
            .with_detail("The password would outlive the token."));
    }
    let notices = apply(ddl, &mut role, options).await?;
    if let Some((credential, old)) = own {
        credential.change_password(&old, &role);
    }
    write(ddl, role).await?;
    Ok(Outcome::noted(notices))
}

/// Runs `ALTER ROLE … SET` or `RESET`. A role may change its own settings.
pub async fn set(
    ddl: &DdlContext,
    name: &str,
    database: Option<String>,
    setting: &StoredSetting,
    stop: &mut Stop,
) -> Result<Outcome> {
    let may = |role: &Role| {
        if role.id == ddl.context.info.role {
            Ok(())
        } else {
            check_may(ddl, role, Action::Set)
        }
    };
    let mut role = held(ddl, name, may, stop).await?;
    let catalog = ddl.catalog();
    let database = database
        .map(|name| catalog.database_named(&name).map(|found| found.id))
        .transpose()?;
    super::database::store_setting(ddl, role.settings.entry(database).or_default(), setting)?;
    role.settings.retain(|_, own| !own.is_empty());
    // The quota of the catalog does not count a role that a superuser has created (B2).
    let all = role.settings.values().flatten();
    let bytes: usize = all.map(|(name, value)| name.len() + value.len()).sum();
    let is_limited = matches!(setting, StoredSetting::Set { .. }) && !ddl.who().is_superuser;
    if is_limited && bytes > SETTINGS_BYTES_MAX / 2 {
        let message = "the stored settings of the role are too large";
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    write(ddl, role).await?;
    Ok(Outcome::Done)
}

/// `COMMENT ON ROLE`.
pub(super) async fn describe(
    ddl: &DdlContext,
    name: &str,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let may = |role: &Role| check_may(ddl, role, Action::Comment);
    let mut role = held(ddl, name, may, stop).await?;
    role.comment = text;
    write(ddl, role).await
}

pub async fn rename(ddl: &DdlContext, name: &str, to: String, stop: &mut Stop) -> Result<Outcome> {
    check_name(&to)?;
    let may = |role: &Role| check_may(ddl, role, Action::Rename);
    let mut role = held(ddl, name, may, stop).await?;
    if role.id == RoleId::OWNER {
        return Err(Failure::unsupported(format!(
            "renaming the role \"{OWNER}\""
        )));
    }
    let info = &ddl.context.info;
    if [&*info.user, &*info.session_user].contains(&&*role.name) {
        return Err(Failure::unsupported("renaming the session's own user"));
    }
    if ddl.catalog().role(&to).is_some() {
        return Err(taken(&to));
    }
    remove(ddl, name).await?;
    role.name = to.into();
    insert(ddl, role, stop).await?;
    Ok(Outcome::Done)
}

async fn remove(ddl: &DdlContext, name: &str) -> Result<()> {
    ddl.change_directory()?;
    let key = Value::Text(name.to_owned());
    ddl.delete(system::ROLES, key).await?;
    ddl.note(Change::DropRole(name.into()));
    Ok(())
}

/// Fails with 42501 if dropping `role` would lift the budget of the roles that it has created.
fn check_pays_for_none(ddl: &DdlContext, role: &Role) -> Result<()> {
    let is_paid = |other: &Arc<Role>| other.budget.payer == Some(role.id);
    if role.budget.is_empty()
        || ddl.who().is_superuser
        || !ddl.catalog().all_roles().iter().any(is_paid)
    {
        return Ok(());
    }
    Err(
        refused("must be superuser to drop a role whose budget other roles use")
            .with_hint("Drop the roles that it has created first."),
    )
}

pub async fn drop_roles(
    ddl: &DdlContext,
    names: &[String],
    if_exists: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut notices = Vec::new();
    for name in names {
        let may = |role: &Role| check_may(ddl, role, Action::Drop);
        if let Some(role) = ddl
            .catalog()
            .role(name)
            .filter(|own| own.id.is_predefined())
        {
            return may(&role).and(Err(required(name)));
        }
        let role = match held(ddl, name, may, stop).await {
            Err(failure) if if_exists && failure.code() == SqlState::UndefinedObject => {
                let message = format!("{}, skipping", failure.message());
                notices.push(Failure::new(SqlState::SuccessfulCompletion, message));
                continue;
            }
            role => role?,
        };
        let info = &ddl.context.info;
        if [&info.user, &info.session_user].contains(&&role.name.to_string()) {
            return Err(Failure::new(
                SqlState::ObjectInUse,
                "current user cannot be dropped",
            ));
        }
        if role.id == RoleId::OWNER {
            return Err(required(name));
        }
        check_pays_for_none(ddl, &role)?;
        ddl.change_directory()?;
        ddl.end_role(role.id, stop).await?;
        let mut dependents = owner::dependents(ddl, role.id);
        match Box::pin(directory::remote_dependents(ddl, role.id, stop)).await {
            Err(failure) if dependents.is_empty() => return Err(failure),
            remote => dependents.extend(remote.unwrap_or_default()),
        }
        if !dependents.is_empty() {
            let message =
                format!("role \"{name}\" cannot be dropped because some objects depend on it");
            let hint = "Use REASSIGN OWNED to transfer its objects to another role, then DROP OWNED to revoke its privileges.";
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_detail(dependents.join("\n"))
                .with_hint(hint));
        }
        remove(ddl, name).await?;
        for other in ddl.catalog().all_roles() {
            if other
                .member_of
                .iter()
                .any(|membership| membership.of == role.id)
            {
                let mut changed = Role::clone(&other);
                changed
                    .member_of
                    .retain(|membership| membership.of != role.id);
                write(ddl, changed).await?;
            }
        }
    }
    Ok(Outcome::noted(notices))
}
