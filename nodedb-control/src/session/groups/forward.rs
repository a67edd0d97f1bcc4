//! Runs the statements on roles, tokens and databases in group 0 (G4).
//!
//! There the statement gets a session with the same roles in the same database, whose catalog is empty in that group. So
//! all checks are those of a single server. A statement that is missed here fails where it would write
//! (`nodedb_ddl::directory::needs_group_zero`).

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nodedb_query::settings::{SESSION_USER, Settings};
use nodedb_sql::name::fold;
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::comment::Subject;
use nodedb_sql::statement::database::{Action, DatabaseStatement, StoredSetting};
use nodedb_sql::statement::end_user::EndUserStatement;
use nodedb_sql::statement::grant::{GrantStatement, Objects, Owned};
use nodedb_sql::statement::object::ObjectStatement;
use nodedb_sql::statement::role::RoleStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::{Activity, Origin, Protocol};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::groups::messages::{Forwarded, Report};
use nodedb_transaction::node::groups::{Answer, Message};
use nodedb_transaction::node::principal::{Credential, Principal};
use nodedb_types::role::{Right, Role};
use nodedb_types::{DatabaseId, Failure, RelationName, Result, RoleId, SqlState};

use super::dropped_role;
use crate::session::{Session, access_token};

/// The settings on which such a statement depends.
const SETTINGS: [&str; 5] = [
    "check_function_bodies",
    "datestyle",
    "intervalstyle",
    "lock_timeout",
    "timezone",
];

/// Whether a statement changes nothing but the directory.
pub(in crate::session) fn is_on_directory(statement: &SchemaStatement) -> bool {
    match statement {
        SchemaStatement::Role(_) | SchemaStatement::Database(_) => true,
        SchemaStatement::Comment(own) => {
            matches!(own.subject, Subject::Role(_) | Subject::Database(_))
        }
        SchemaStatement::Grant(own) => matches!(
            own,
            GrantStatement::Roles { .. }
                | GrantStatement::Privileges {
                    on: Objects::Databases(_),
                    ..
                }
                | GrantStatement::Owner {
                    object: Owned::Database(_),
                    ..
                }
        ),
        SchemaStatement::Object(ObjectStatement::EndUser(own)) => {
            matches!(own, EndUserStatement::Budget { .. })
        }
        _ => false,
    }
}

/// Whether a statement works on the objects of its database, and on the owners and privileges of all databases.
pub(in crate::session) fn is_on_owned(statement: &SchemaStatement) -> bool {
    matches!(
        statement,
        SchemaStatement::Grant(GrantStatement::Reassign { .. } | GrantStatement::DropOwned { .. })
    )
}

/// The setting of `SET … FROM CURRENT`.
fn current_setting(statement: &Statement) -> Option<&str> {
    let Statement::Schema(statement) = statement else {
        return None;
    };
    match &**statement {
        SchemaStatement::Database(DatabaseStatement {
            action: Action::Set(StoredSetting::Current(name)),
            ..
        })
        | SchemaStatement::Role(RoleStatement::Set {
            setting: StoredSetting::Current(name),
            ..
        }) => Some(name),
        _ => None,
    }
}

/// The values of the settings that group 0 needs for a statement.
pub(in crate::session) fn settings(
    of: &Settings,
    statement: &Statement,
) -> Result<Vec<(String, String)>> {
    let names = SETTINGS.into_iter().chain(current_setting(statement));
    names
        .map(|name| Ok((name.to_owned(), of.get(name)?)))
        .collect()
}

/// Whether a statement sets the password of `login`. `roles` are those of [`Forwarded`].
fn sets_password(statement: &Statement, login: &Role, roles: [u32; 3]) -> bool {
    let Statement::Schema(statement) = statement else {
        return false;
    };
    let SchemaStatement::Role(RoleStatement::Alter { name, options }) = &**statement else {
        return false;
    };
    let is_own = match fold(name).as_deref() {
        Ok("session_user") if name.quote_style.is_none() => roles[1] == login.id.0,
        Ok("current_user" | "current_role") if name.quote_style.is_none() => roles[2] == login.id.0,
        folded => folded.is_ok_and(|own| *own == *login.name),
    };
    is_own && options.password.is_some()
}

/// Runs a statement in group 0. Returns its notices, and the token if it has created one. Fails with 57P03 if group 0 does
/// not answer, and with 40003 if the outcome is unknown.
pub(in crate::session) async fn send(
    worker: &Worker,
    session: &Activity,
    forwarded: Forwarded,
    statement: &Statement,
    deadline: &Deadline,
) -> Result<(Vec<Failure>, Option<String>)> {
    let own_role = || worker.node.catalogs.shared().role_by_id(session.role);
    let before = own_role().filter(|own| sets_password(statement, own, forwarded.roles));
    // This group gets the change before the session gets the answer.
    if session.credential.can_expire()
        && (before.is_some() || matches!(statement, Statement::AccessToken(_)))
    {
        session.has_grace.store(true, Ordering::Relaxed);
    }
    let message = Message::Statement(Box::new(forwarded));
    let answer = deadline.guard(worker.node.ask(0, &message)).await;
    let answer = answer.map_err(|why| {
        let message = "the statement was interrupted, and may have taken effect in group 0";
        Failure::new(SqlState::StatementCompletionUnknown, message).with_detail(why.message())
    });
    match answer?? {
        Answer::Ran { notices, token } => {
            if let Some((before, after)) = before.zip(own_role()) {
                session.credential.change_password(&before, &after);
            }
            let notices = notices.into_iter().map(Report::into_failure);
            Ok((notices.collect(), token))
        }
        other => Err(other.unexpected()),
    }
}

/// Opens the session of a forwarded statement. It fails if the roles may no longer be switched to.
fn open(worker: &Rc<Worker>, of: &Forwarded) -> Result<Session> {
    let (worker, catalog) = (
        worker.with_database(DatabaseId(of.database))?,
        worker.node.catalogs.shared(),
    );
    let [login, user, current] =
        (of.roles).map(|id| catalog.role_by_id(RoleId(id)).ok_or_else(dropped_role));
    let (login, user, current) = (login?, user?, current?);
    let settings = of.settings.iter().map(|(name, value)| (&**name, &**value));
    let mut settings = Vec::from_iter(settings);
    settings.extend((user.id != login.id).then_some((SESSION_USER, &*user.name)));
    settings.extend((current.id != user.id).then_some(("role", &*current.name)));
    let mut protocols = Protocol::ALL.into_iter();
    let origin = Origin {
        protocol: (protocols.find(|own| own.name() == of.protocol)).unwrap_or_default(),
        client: of.client,
        ..Origin::default()
    };
    let credential = of.token.map_or(Credential::Internal, Credential::Token);
    let principal = Principal::proved_by(credential, login);
    let session = Session::start(&worker, origin, &principal, None, settings, Vec::new())?;
    // The other group may not have the change yet. The session is registered, so a later one ends it.
    let now = worker
        .node
        .catalogs
        .shared()
        .role_by_id(RoleId(of.roles[0]));
    if of.needs_login && !now.is_some_and(|own| own.has(Right::Login)) {
        let message = format!(
            "role \"{}\" is not permitted to log in",
            session.activity().user
        );
        return Err(Failure::new(SqlState::InvalidAuthorization, message));
    }
    principal.check(&worker.node)?;
    if [session.login.id, session.info.role] == [user.id, current.id] {
        Ok(session)
    } else {
        let message = format!("permission denied to set role \"{}\"", current.name);
        Err(Failure::new(SqlState::InsufficientPrivilege, message))
    }
}

/// Runs a statement that another group has forwarded.
pub(super) async fn run(worker: &Rc<Worker>, forwarded: Forwarded) -> Result<Answer> {
    let mut session = open(worker, &forwarded)?;
    let (all, none) = (session.parse(&forwarded.text).await?, Arc::default());
    let other = || Failure::internal("another group has forwarded a statement of its own database");
    let [parsed] = &all[..] else {
        return Err(other());
    };
    let deadline = session.deadline();
    let running = session.activity().run(&parsed.text, &none);
    let done = match &parsed.statement {
        Statement::AccessToken(statement) => {
            let routines = forwarded.routines.iter();
            let routines = routines.map(|(schema, name)| RelationName::new(schema, name));
            access_token::change(&session, statement, routines.collect(), &deadline).await
        }
        Statement::Schema(own) if is_on_directory(own) || is_on_owned(own) => {
            let prepared = session.prepare(parsed, &[]).await?;
            let run = session.run_schema_change(own, (&prepared, &none), &deadline);
            let done = Box::pin(run).await;
            done.map(|mut own| (std::mem::take(&mut own.notices), None))
        }
        _ => Err(other()),
    };
    drop(running);
    let (notices, token) = done?;
    let notices = notices.into_iter().map(Into::into).collect();
    Ok(Answer::Ran { notices, token })
}
