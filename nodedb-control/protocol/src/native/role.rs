//! Tells a client when its session has changed its role. The SDK gives that role to the sessions that it opens for live
//! queries and transactions.

use nodedb_control::session::Session;
use nodedb_types::RoleId;
use nodedb_types::wire::{Kind, Writer};

use super::{Connection, End};

/// The session's user and its current role: at the start of the session, and as the client knows them.
pub(super) struct Reported {
    first: (RoleId, RoleId),
    last: (RoleId, RoleId),
}

fn roles_of(session: &Session) -> (RoleId, RoleId) {
    (session.login_role(), session.info().role)
}

impl Reported {
    pub(super) fn new(session: &Session) -> Reported {
        let first = roles_of(session);
        Reported { first, last: first }
    }
}

impl Connection {
    /// Reports a change of the role, if the client has asked for that. Call it before the last frame of an answer.
    pub(super) async fn report_role(
        &mut self,
        reported: &mut Reported,
        session: &Session,
    ) -> Result<(), End> {
        let roles = roles_of(session);
        if !self.wants_roles || roles == reported.last {
            return Ok(());
        }
        reported.last = roles;
        let mut writer = Writer::new();
        if roles != reported.first {
            writer.text(&session.info().session_user);
            writer.text(&session.info().user);
        }
        self.send(0, Kind::Login, &writer.finish()).await
    }
}
