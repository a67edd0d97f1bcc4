//! A session's part of restricted logins (S4): its claims, the list of statements, and its end.
//!
//! The lists themselves are in [`nodedb_query::restricted`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nodedb_planner::plan::Command;
use nodedb_query::{Bound, restricted};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_transaction::node::principal::Basis;
use nodedb_types::role_budget::Limit;
use nodedb_types::{RelationName, Result, untrusted_json};

use super::{Session, budget};

/// How often [`watch`] checks a session.
const WATCH_NS: u64 = 500_000_000;
/// The number of failed checks of a login before a session with a grace period is terminated.
const GRACE_CHECKS: u32 = 4;

/// Updates what statements see of the end user, after a change of the settings or of the current role.
pub(super) fn refresh(session: &mut Session) {
    let (login, known) = (&session.login, &session.info.end_user);
    let is_own_role = session
        .definer
        .as_ref()
        .is_none_or(|(id, _)| *id == login.principal.role.id);
    let is_restricted = login.principal.is_restricted() && is_own_role;
    let claims = match &login.principal.restricted {
        Some(own) => own.claims.as_deref(),
        None => session.settings.claims(),
    };
    if known.claims.as_deref() != claims {
        let own = &mut Arc::make_mut(&mut session.info).end_user;
        own.claims = claims.map(Arc::from);
        own.subject = login.principal.subject().cloned();
        own.uid = own
            .subject
            .as_ref()
            // The subject of an anonymous client is its address, which serves only its budget.
            .filter(|_| !matches!(login.principal.basis(), Some(Basis::Anonymous)))
            .map(|own| own.name.clone())
            .or_else(|| {
                let claims = untrusted_json::parse(claims?).ok()?;
                claims["sub"]
                    .as_str()
                    .filter(|own| !own.contains('\0'))
                    .map(Arc::from)
            });
    }
    if session.info.inputs.is_restricted != is_restricted {
        Arc::make_mut(&mut session.info).inputs.is_restricted = is_restricted;
    }
}

/// Fails with 42501 if the session is restricted and the statement is not on the list. The statements of routines and
/// triggers come here too.
pub(super) fn check_statement(session: &Session, parsed: &Parsed) -> Result<()> {
    if !session.principal().is_restricted() {
        return Ok(());
    }
    restricted::check_statement(parsed, !session.info.inputs.is_restricted)?;
    match parsed.statement {
        Statement::Sql(_) | Statement::Transaction(_) | Statement::Setting(_) => Ok(()),
        _ => check_beyond_routines(session),
    }
}

/// Whether a restricted session runs code of another role, which can read what the client cannot.
pub(super) fn is_in_trusted_code(session: &Session) -> bool {
    session.principal().is_restricted() && !session.info.inputs.is_restricted
}

/// The routines to which the session's token limits it. `None` if there is no such limit, or inside a routine.
fn only_routines(session: &Session) -> Option<&[RelationName]> {
    let routines = &session
        .principal()
        .restricted
        .as_ref()?
        .restriction
        .routines;
    (!routines.is_empty() && session.inner.deadline().is_none()).then_some(routines)
}

/// Fails with 42501 if the session's token is limited to some routines. Call it before any other kind of work.
pub fn check_beyond_routines(session: &Session) -> Result<()> {
    match only_routines(session) {
        Some(_) => Err(restricted::refused(
            "anything but a call of the token's routines",
        )),
        None => Ok(()),
    }
}

/// Fails with 42501 if a statement uses more than the routines to which the session's token is limited. Call it
/// just before the statement runs.
pub(super) fn check_bound(session: &Session, bound: &Bound) -> Result<()> {
    note_writes(session, bound);
    match only_routines(session) {
        Some(routines) if !bound.calls_only(routines) => check_beyond_routines(session),
        _ => Ok(()),
    }
}

/// Notes in the transaction of a restricted session that a statement writes or locks rows, if it does.
pub(super) fn note_writes(session: &Session, bound: &Bound) {
    if session.principal().is_restricted()
        && (bound.command() != Command::Select
            || bound.locks_rows()
            || !bound.writes_before().is_empty())
    {
        session.block.has_written.set(true);
    }
}

/// Starts a task that terminates a client's session soon after its login has expired, or when a transaction lasts
/// longer than its budget allows. So neither depends on the protocol, or on a client that reads.
pub(super) fn watch(session: &Session) {
    let most_ms = budget::limit(session, Limit::TransactionTimeout);
    if most_ms.is_none()
        && !session.principal().credential.can_expire()
        && !session.principal().is_restricted()
    {
        return;
    }
    let (worker, principal) = (session.worker.clone(), session.principal().clone());
    let (id, cancel) = (session.registered.id, session.cancel().clone());
    session.worker.runtime.spawn(Box::pin(async move {
        let (node, runtime, mut late) = (&worker.node, &worker.runtime, 0);
        while late < GRACE_CHECKS {
            runtime.sleep_until(runtime.now_ns() + WATCH_NS).await;
            let Some(activity) = node.sessions.activity(id) else {
                return;
            };
            if let (Some(ms), Some(begun_us)) = (most_ms, activity.present().transaction_begun_us())
                && node.clock.time().unix_us() - begun_us > ms.cast_signed() * 1000
            {
                activity.failed("", &Limit::TransactionTimeout.exceeded(ms));
                break;
            }
            match principal.check(node) {
                Ok(()) => late = 0,
                Err(_) if activity.has_grace.load(Ordering::Relaxed) => late += 1,
                Err(reason) => return node.sessions.terminate(id, reason),
            }
        }
        cancel.terminate();
    }));
}
