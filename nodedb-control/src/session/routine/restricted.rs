//! Routines that run while a schema change fills a table from a query.
//!
//! They run as the role of that query. For a refresh this is the view's owner, who must not leave a setting,
//! temporary table, prepared statement or deferred check in the session of a more privileged role (S2). So they
//! can only read. That also keeps them from changing the definitions on which the schema change is working.

use nodedb_types::{Failure, Result, RoleId, SqlState};

use super::Definer;
use crate::session::Session;

/// A guard that restricts the session's routines to reading while a schema change fills a table from a query. Dropping the
/// guard lifts the restriction, even if the call is abandoned.
pub(super) struct Restricted<'s> {
    pub session: &'s mut Session,
    /// The definer before, if there is a restriction.
    around: Option<Definer>,
}

impl<'s> Restricted<'s> {
    /// Switches the session to `role` and restricts it to reading. Does nothing if `role` is `None`.
    pub fn enter(session: &'s mut Session, role: Option<RoleId>) -> Result<Restricted<'s>> {
        let mut around = None;
        if let Some(id) = role {
            let role = session.catalog().role_by_id(id);
            let role = role.ok_or_else(|| Failure::internal("a query without its role"))?;
            around = Some(session.definer.replace((role.id, role.name.clone())));
            session.inner.is_restricted.set(true);
            session.settings_changed();
        }
        Ok(Restricted { session, around })
    }
}

impl Drop for Restricted<'_> {
    fn drop(&mut self) {
        if let Some(definer) = self.around.take() {
            self.session.definer = definer;
            // A restricted routine cannot begin another schema change.
            self.session.inner.is_restricted.set(false);
            self.session.settings_changed();
        }
    }
}

impl Session {
    /// Fails with 0A000 inside a function that a schema change calls to fill a table, as in `REFRESH MATERIALIZED VIEW`.
    /// Such a function may only read. `what` names the refused statement or function in the error message.
    pub fn check_unrestricted(&self, what: &str) -> Result<()> {
        if !self.inner.is_restricted.get() {
            return Ok(());
        }
        let message = format!(
            "{what} is not allowed in a function that is called to fill a new table or a materialized view"
        );
        Err(Failure::new(SqlState::FeatureNotSupported, message))
    }
}
