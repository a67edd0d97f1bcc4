//! Routines that run as another role than the session's current one, although nobody has declared them
//! `SECURITY DEFINER`: under a referential action or `TRUNCATE … CASCADE`, and deferred triggers.
//!
//! Neither role has agreed to trust the other (S3). So the routine does not see the session's search path, temporary
//! objects, prepared statements and cursors, and it leaves none behind. It reads the other settings, and its changes
//! of them end with the call.

use std::sync::Arc;

use nodedb_query::settings::Settings;

use nodedb_types::name::SearchPath;
use nodedb_types::{Failure, RelationName, Result, RoleId, SqlState};

use super::Definer;
use crate::session::Session;
use crate::session::cursor::Named;

/// A guard under which a routine runs as another role, isolated from the session's search path and temporary objects.
/// Dropping it restores the session, even if the call is abandoned.
pub(in crate::session) struct Isolated<'s> {
    pub session: &'s mut Session,
    /// `None` if the role has not changed.
    around: Option<Box<Around>>,
}

/// The state of the session before the call.
struct Around {
    definer: Definer,
    settings: Settings,
    local: Vec<(String, String)>,
    temporary: Option<Arc<str>>,
    named: Named,
    random_seed: Option<u64>,
    was_isolated: bool,
}

impl<'s> Isolated<'s> {
    /// Switches the session to `role` in order to run a trigger, until the guard is dropped. The trigger sees neither the
    /// session's search path nor its temporary objects. It finds names in the schemas of its `table` and its function
    /// `routine`, and then in `public`. Does nothing if `role` is `None` or is already the current role.
    pub fn enter(
        session: &'s mut Session,
        role: Option<RoleId>,
        table: Option<&RelationName>,
        routine: Option<&RelationName>,
    ) -> Result<Isolated<'s>> {
        let mut scope = Isolated {
            session,
            around: None,
        };
        let session = &mut *scope.session;
        let Some(id) = role.filter(|role| *role != session.info.role) else {
            return Ok(scope);
        };
        let role = session.catalog().role_by_id(id).ok_or_else(|| {
            let message = "the role as which a trigger has to run was dropped";
            Failure::new(SqlState::UndefinedObject, message)
        })?;
        let temporary = session.info.inputs.path.temporary().cloned();
        scope.around = Some(Box::new(Around {
            definer: session.definer.replace((role.id, role.name.clone())),
            settings: session.settings.clone(),
            local: session.replace_local(Vec::new()),
            temporary: temporary.clone(),
            named: std::mem::take(&mut session.named),
            random_seed: session.inner.random_seed.take(),
            was_isolated: session.inner.is_isolated.replace(true),
        }));
        let path = SearchPath::of_owner(table.into_iter().chain(routine));
        session.settings.set("search_path", &path.setting())?;
        if session.settings.system_time().is_some() {
            session.settings.restore("system_time", "");
        }
        // The trigger of a temporary table needs its table.
        let is_needed = table.is_some_and(RelationName::is_temporary);
        session.look_up_in(temporary.filter(|_| is_needed));
        session.settings_changed();
        Ok(scope)
    }
}

impl Drop for Isolated<'_> {
    fn drop(&mut self) {
        let Some(around) = self.around.take() else {
            return;
        };
        let (session, around) = (&mut *self.session, *around);
        session.definer = around.definer;
        session.settings.go_back_to(around.settings);
        session.replace_local(around.local);
        session.named = around.named;
        session.inner.random_seed.set(around.random_seed);
        session.inner.is_isolated.set(around.was_isolated);
        session.look_up_in(around.temporary);
        session.settings_changed();
    }
}

/// Fails with 0A000 if the current routine runs in isolation under another role. Such a routine must leave no state behind
/// in the session. `what` names the refused action.
pub(in crate::session) fn check_not_isolated(session: &Session, what: &str) -> Result<()> {
    if !session.inner.is_isolated.get() {
        return Ok(());
    }
    let message = format!(
        "{what} is not allowed in a function that runs as a different role than the calling statement"
    );
    Err(Failure::new(SqlState::FeatureNotSupported, message))
}
