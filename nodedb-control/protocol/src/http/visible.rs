//! Which relations and columns MCP and the REST API tell a session about. The binder still checks every statement (S1).

use std::sync::Arc;

use nodedb_control::session::{Session, end_user};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{Access, Authority, ObjectKind, Part, Privilege};
use nodedb_types::comment::Comments;
use nodedb_types::{Failure, RelationName, SqlState};

use crate::client_schema::is_shown;

/// The catalog as one session may see it.
pub(super) struct Visible {
    pub(super) catalog: Arc<Snapshot>,
    pub(super) who: Arc<Authority>,
    /// False for a token that is limited to routines.
    may_list: bool,
}

impl Visible {
    pub(super) fn to(session: &Session) -> Visible {
        Visible {
            catalog: session.catalog(),
            who: session.who(),
            may_list: end_user::check_beyond_routines(session).is_ok(),
        }
    }

    /// Whether the session may learn of objects in the schema of `name`.
    pub(super) fn may_look_up(&self, name: &RelationName) -> bool {
        self.may_list
            && !name.is_temporary()
            && self.catalog.check_uses(Some(name.schema())).is_ok()
    }

    /// Returns the privileges and the comments of a table or view, or `None` if it is missing or closed to the session.
    pub(super) fn relation(&self, name: &RelationName) -> Option<(&Access, &Comments)> {
        if !self.may_look_up(name) || !is_shown(&self.catalog, &self.who, name) {
            return None;
        }
        match self.catalog.collection(name) {
            Some(table) => (!table.id.is_system()).then_some((&table.access, &table.comments)),
            None => self
                .catalog
                .view(name)
                .map(|view| (&view.access, &view.comments)),
        }
    }

    /// Whether the session may select at least one column of a table or view.
    pub(super) fn may_read_any(&self, name: &RelationName) -> bool {
        self.relation(name).is_some_and(|(access, _)| {
            let mut parts = access.parts.iter();
            access
                .allows(ObjectKind::Table, &self.who)
                .has(Privilege::Select)
                || parts
                    .any(|grant| self.who.has_role(grant.to) && grant.what.has(Privilege::Select))
        })
    }

    /// Whether the session may select the column at position `at` of the relation with these privileges.
    pub(super) fn may_read(&self, access: &Access, at: usize) -> bool {
        let whole = access.allows(ObjectKind::Table, &self.who);
        whole
            .and(access.allows_part(Part::Column(at), &self.who))
            .has(Privilege::Select)
    }
}

pub(super) fn no_table(table: &str) -> Failure {
    let message = format!("there is no table or view \"{table}\" that you may read");
    Failure::new(SqlState::UndefinedTable, message).with_hint("list_tables shows the names.")
}
