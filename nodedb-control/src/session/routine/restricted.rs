//! Routines that run while a schema change fills or tests a table, while a dump is loaded, or for a background job.
//!
//! They run as the role of that query. For a refresh or an index this is the table's owner, who must not leave a setting,
//! temporary table, prepared statement or deferred check in the session of a more privileged role (S2). So they
//! can only read. That also keeps them from changing the definitions on which the schema change is working.

use nodedb_expr::name::denied;
use nodedb_expr::routine::{Callee, Routine};
use nodedb_sql::name::ident;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::name::PUBLIC;
use nodedb_types::{Failure, Result, RoleId, SqlState};

use super::Definer;
use super::calling::serving;
use crate::session::Session;
use crate::session::cursor::Named;

/// A guard that restricts the session's routines to reading while a schema change fills a table from a query. Dropping the
/// guard lifts the restriction, even if the call is abandoned.
pub(super) struct Restricted<'s> {
    pub session: &'s mut Session,
    /// The session's previous definer, and whether it was already restricted. `None` if the guard does nothing.
    around: Option<(Definer, bool)>,
    /// The session's empty search path, if it was replaced.
    path: Option<String>,
    /// The session's cursors and prepared statements, if they are hidden from another role.
    named: Option<Box<Named>>,
}

impl<'s> Restricted<'s> {
    /// Switches the session to `role` and restricts it to reading. Does nothing if `role` is `None`.
    ///
    /// Tools and jobs have an empty search path, with which few bodies work. It is replaced by the schema of `routine` and
    /// `public`, where an inlined body finds its names too (C1). A schema in which a third role could capture a name is
    /// left out (S3).
    pub fn enter(
        session: &'s mut Session,
        role: Option<RoleId>,
        routine: Option<&Routine>,
    ) -> Result<Restricted<'s>> {
        let mut scope = Restricted {
            session,
            around: None,
            path: None,
            named: None,
        };
        let (Some(id), session) = (role, &mut *scope.session) else {
            return Ok(scope);
        };
        let role = session.catalog().role_by_id(id);
        let role = role.ok_or_else(|| Failure::internal("a query without its role"))?;
        if id != session.info.role {
            scope.named = Some(Box::new(std::mem::take(&mut session.named)));
        }
        let definer = session.definer.replace((role.id, role.name.clone()));
        scope.around = Some((definer, session.inner.is_restricted.replace(true)));
        let path = session.settings.get("search_path")?;
        if let Some(routine) = routine.filter(|_| path.trim_matches('"').is_empty()) {
            let (catalog, trusted) = (session.catalog(), [id, routine.access.owner]);
            let mut schemas = Vec::new();
            for schema in [routine.name.schema(), PUBLIC] {
                if catalog.is_schema_trusted(schema, &trusted) {
                    schemas.push(ident(schema).to_string());
                }
            }
            if !schemas.is_empty() {
                scope.path = Some(path);
                session.settings.set("search_path", &schemas.join(", "))?;
            }
        }
        session.settings_changed();
        Ok(scope)
    }
}

impl Drop for Restricted<'_> {
    fn drop(&mut self) {
        if let Some((definer, was_restricted)) = self.around.take() {
            self.session.definer = definer;
            if let Some(named) = self.named.take() {
                self.session.named = *named;
            }
            if let Some(path) = self.path.take() {
                self.session.settings.restore("search_path", &path);
            }
            self.session.inner.is_restricted.set(was_restricted);
            self.session.settings_changed();
        }
    }
}

/// Returns the owner of the domain that makes a call, if the call must run as that role instead of `role` (S3). It must if
/// `role` has the owner's privileges, so that neither of them gains any. Fails with 42501 if the owner may not call the routine.
pub(super) fn domain_owner(
    session: &Session,
    callee: &Callee,
    role: RoleId,
) -> Result<Option<RoleId>> {
    let Some(owner) = callee.domain_owner else {
        return Ok(None);
    };
    let who = session.catalog().authority(role);
    if !who.is_superuser && !who.has_role(owner) {
        return Ok(None);
    }
    check_may_call(session, owner, &callee.routine)?;
    Ok(Some(owner))
}

/// Fails with 42501 if `role` lacks the `EXECUTE` privilege on a routine.
pub(super) fn check_may_call(session: &Session, role: RoleId, routine: &Routine) -> Result<()> {
    let who = session.catalog().authority(role);
    let allowed = routine.access.allows(ObjectKind::Routine, &who);
    if allowed.has(Privilege::Execute) {
        Ok(())
    } else {
        Err(denied(routine.kind.name(), &routine.name))
    }
}

impl Session {
    /// Runs `work`, a statement that the server has built, with a new context in the session's transaction. The routines that
    /// it calls run as `role` and can only read (S3).
    pub async fn run_restricted<T>(
        &mut self,
        role: RoleId,
        deadline: &Deadline,
        work: impl AsyncFnOnce(StatementContext) -> T,
    ) -> T {
        let mut context = self.statement_context([].into(), deadline);
        if !self.catalog().has_routines() {
            return work(context).await;
        }
        let requests = context.open_channel();
        requests.shared.restricted_to.set(Some(role));
        Box::pin(serving(self, requests, deadline, work(context))).await
    }

    /// Fails with 0A000 inside a function that a schema change calls to fill a table, as in `REFRESH MATERIALIZED VIEW`.
    /// Such a function may only read. `what` names the refused statement or function in the error message.
    pub fn check_unrestricted(&self, what: &str) -> Result<()> {
        if !self.inner.is_restricted.get() {
            return Ok(());
        }
        let message = format!(
            "{what} is not allowed in a function that is called to fill or check a table or a materialized view"
        );
        Err(Failure::new(SqlState::FeatureNotSupported, message))
    }
}
