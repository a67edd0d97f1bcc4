//! Reports what the checks of `plpgsql.extra_warnings` and `plpgsql.extra_errors` have found.

use nodedb_query::settings::plpgsql::ExtraCheck;
use nodedb_sql::plpgsql::Body;
use nodedb_types::notice::Level;
use nodedb_types::{Failure, Result, SqlState};

use crate::session::Session;

/// Fails with `found`, or sends it as a warning, if `check` is on.
pub(super) fn report(
    session: &Session,
    check: ExtraCheck,
    found: impl FnOnce() -> Failure,
) -> Result<()> {
    match session.settings.extra_check(check) {
        Some(true) => return Err(found()),
        Some(false) => session.notify_client(Level::Warning, found()),
        None => {}
    }
    Ok(())
}

/// Reports the declarations of a new body that hide other variables.
pub(in crate::session) fn report_shadowing(session: &Session, body: &Body) -> Result<()> {
    body.shadowing().try_for_each(|name| {
        report(session, ExtraCheck::ShadowedVariables, || {
            let message = format!("variable \"{name}\" shadows a previously defined variable");
            Failure::new(SqlState::DuplicateAlias, message)
        })
    })
}
