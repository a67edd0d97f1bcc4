//! `CREATE TOKEN` and `DROP TOKEN`.

use std::sync::atomic::Ordering;

use futures::future::LocalBoxFuture;
use nodedb_expr::function::add_in;
use nodedb_transaction::node::activity::now_us;
use nodedb_transaction::node::principal::Credential;
use nodedb_transaction::random::random;
use nodedb_types::access_token::{self, AccessToken};
use nodedb_types::datetime::{Interval, TimeZone};
use nodedb_types::limits::ACCESS_TOKENS_MAX;
use nodedb_types::role::Role;
use nodedb_types::{Failure, Result, SqlState};

use super::change::{DdlContext, Outcome, duplicate, missing};
use super::object::end_user;
use super::role::{check_not_job, held, write};
use super::stop::Stop;

/// Longest time for which a token is valid: 10 years.
const MONTHS_MAX: i32 = 120;

/// When a token expires that is made now. Fails with 22023 for a time that is not positive or too long.
fn expiry(now: i64, valid_for: Interval, zone: &TimeZone) -> Result<i64> {
    let most = Interval {
        months: MONTHS_MAX,
        ..Interval::default()
    };
    let until = add_in(zone, now, valid_for, 1)?;
    if now < until && until <= add_in(zone, now, most, 1)? {
        Ok(until)
    } else {
        Err(Failure::new(
            SqlState::InvalidParameterValue,
            "the validity of a token must be positive and at most 10 years",
        ))
    }
}

/// Fails with 42501 unless the current role is a superuser, or is this role and has logged in. A token allows everything that
/// its role may do, so code that runs as another role in a session must not get one of the session's user (S3).
fn check_permitted(ddl: &DdlContext, role: &Role) -> Result<()> {
    let info = &ddl.context.info;
    let is_own = role.id == info.role && *role.name == *info.session_user;
    if is_own || ddl.who().is_superuser {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::InsufficientPrivilege,
            format!("permission denied for the tokens of role \"{}\"", role.name),
        ))
    }
}

/// Fails with 42501 if the session has logged in with a token that expires before `valid_until`, or may stem from one.
fn check_not_outliving(ddl: &DdlContext, valid_until: i64) -> Result<()> {
    let node = &ddl.worker().node;
    let Some(session) = node.sessions.activity(ddl.context.session) else {
        return Ok(());
    };
    check_not_job(ddl, &session, "create a token")?;
    let Credential::Token(hash) = &session.credential else {
        return Ok(());
    };
    let role = node.catalogs.shared().role_by_id(session.role);
    let mut tokens = role.iter().flat_map(|role| &role.tokens);
    if tokens.any(|own| own.hash == *hash && valid_until <= own.valid_until) {
        return Ok(());
    }
    let message = "a token cannot create a token that outlives it";
    Err(Failure::new(SqlState::InsufficientPrivilege, message)
        .with_hint("Specify a shorter time, or log in with a password or a certificate."))
}

/// Creates an access token for a role, and returns the secret that clients log in with. Only a hash is stored, so the
/// secret cannot be retrieved later.
pub fn create<'a>(
    ddl: &'a DdlContext,
    name: String,
    role: &'a str,
    valid_for: Interval,
    restriction: Option<access_token::Restriction>,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<String>> {
    Box::pin(async move {
        let may = |role: &Role| check_permitted(ddl, role);
        let mut role = held(ddl, role, may, stop).await?;
        if role.tokens.iter().any(|token| token.name == name) {
            return Err(duplicate(SqlState::DuplicateObject, "token", &name));
        }
        if role.tokens.len() >= ACCESS_TOKENS_MAX {
            let message = format!("a role has at most {ACCESS_TOKENS_MAX} tokens");
            let hint = "Use DROP TOKEN to remove tokens that are no longer needed.";
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message).with_hint(hint));
        }
        if restriction.is_some() {
            end_user::check_version(ddl)?;
            end_user::check_restrictable(&role)?;
        }
        let created = now_us(&ddl.worker().node.clock);
        let valid_until = expiry(created, valid_for, &ddl.context.info.inputs.style.zone)?;
        check_not_outliving(ddl, valid_until)?;
        let text = access_token::new_text(role.id, random()?);
        let session = ddl.worker().node.sessions.activity(ddl.context.session);
        let parent = session.and_then(|own| match own.credential {
            Credential::Token(hash) if own.role == role.id => Some(hash),
            _ => None,
        });
        // The role is locked now, so a concurrent DROP TOKEN either has committed or will see the new token.
        if parent.is_some_and(|hash| !role.tokens.iter().any(|own| own.hash == hash)) {
            let message = "the token of this session was dropped";
            return Err(Failure::new(SqlState::InvalidAuthorization, message));
        }
        role.tokens.push(AccessToken {
            parent,
            name,
            hash: access_token::hash(&text),
            created,
            valid_until,
            restriction,
        });
        write(ddl, role).await?;
        Ok(text)
    })
}

pub fn drop_token<'a>(
    ddl: &'a DdlContext,
    name: &'a str,
    role: &'a str,
    if_exists: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let may = |role: &Role| check_permitted(ddl, role);
        let mut role = match held(ddl, role, may, stop).await {
            Err(failure) if failure.code() == SqlState::UndefinedObject => {
                return missing(SqlState::UndefinedObject, "role", role, if_exists);
            }
            held => held?,
        };
        check_permitted(ddl, &role)?;
        let Some(at) = role.tokens.iter().position(|token| token.name == name) else {
            return missing(SqlState::UndefinedObject, "token", name, if_exists);
        };
        let mut dropped = vec![role.tokens.remove(at).hash];
        // A token comes after its parent.
        role.tokens.retain(|own| {
            let is_orphan = own.parent.is_some_and(|hash| dropped.contains(&hash));
            dropped.extend(is_orphan.then_some(own.hash));
            !is_orphan
        });
        if let Some(session) = ddl.worker().node.sessions.activity(ddl.context.session)
            && matches!(session.credential, Credential::Token(own) if dropped.contains(&own))
        {
            session.has_grace.store(true, Ordering::Relaxed);
        }
        write(ddl, role).await?;
        Ok(Outcome::Done)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_expire() {
        let zone = TimeZone::default();
        let until = |months, micros| {
            let valid_for = Interval {
                months,
                days: 0,
                micros,
            };
            expiry(0, valid_for, &zone).ok()
        };
        assert_eq!(until(0, 1), Some(1));
        assert!(until(MONTHS_MAX, 0).is_some());
        for (months, micros) in [(0, 0), (0, -1), (-1, 0), (MONTHS_MAX, 1), (i32::MAX, 0)] {
            assert_eq!(until(months, micros), None, "{months} {micros}");
        }
    }
}
