//! Offline sync: the server's side of pushes and pulls, and subscriptions, which make this node a replica.
//!
//! `nodedb-sync` has the messages and the rules. Decision 0048 has the reasons.
//!
//! | file | holds |
//! |---|---|
//! | `push` | the transaction of a push, and the ledger of its replica |
//! | `change` | one change: its merge, its statement and its conflicts |
//! | `pull` | the long poll, and the comparison of a copy with its table |
//! | `source` | the query of one subscribed table |
//! | `values` | values as messages have them |
//! | `listing` | the views of synced tables, conflicts and subscriptions |
//! | `subscription`, `local` | the task of a subscription, and its replica in the local tables |
//! | `peer` | sync between peers, without a server |
//! | `cleanup` | the job that deletes what is past its retention |

mod change;
pub mod cleanup;
pub(super) mod listing;
mod local;
pub mod peer;
mod pull;
mod push;
mod source;
pub mod subscription;
mod values;

use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::end_user;
use nodedb_query::restricted;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::{Collection, Failure, Result, SqlState};

pub use pull::pull;
pub use push::push;

fn failure_of(error: nodedb_sync::Error) -> Failure {
    Failure::received(error.code, error.message)
}

fn column(table: &Collection, at: usize) -> Sql {
    Sql::name(&table.columns[at].name)
}

/// Fails with 42703 if there is none.
fn position_of(table: &Collection, name: &str) -> Result<usize> {
    table.column(name).ok_or_else(|| {
        let message = format!(
            "column \"{name}\" of relation \"{}\" does not exist",
            table.name
        );
        Failure::new(SqlState::UndefinedColumn, message)
    })
}

/// The condition that a row has the key which the parameters from `$first` on give.
fn has_key(table: &Collection, first: usize) -> Sql {
    let term =
        |(number, at): (usize, &usize)| sql!("{} = {}", column(table, *at), Sql::parameter(number));
    Sql::join(" AND ", (first..).zip(&table.key).map(term))
}

fn may_read(who: &Authority, table: &Collection, at: usize) -> bool {
    table
        .access
        .allows(ObjectKind::Table, who)
        .has(Privilege::Select)
        || table
            .access
            .allows_part(Part::Column(at), who)
            .has(Privilege::Select)
}

/// Whether a role may write anything in a table.
fn may_write(who: &Authority, table: &Collection) -> bool {
    let of_columns = table
        .shown()
        .map(|(at, _)| table.access.allows_part(Part::Column(at), who));
    let mut all = of_columns.chain([table.access.allows(ObjectKind::Table, who)]);
    all.any(|own| {
        [Privilege::Insert, Privilege::Update, Privilege::Delete]
            .iter()
            .any(|one| own.has(*one))
    })
}

/// The context of a new statement in the session's transaction.
fn next_command(session: &Session) -> StatementContext {
    session.statement_context([].into(), &session.deadline())
}

/// The table that a message names. Fails with 55000 if it is not synced.
fn synced_table(session: &Session, name: &str) -> Result<Arc<Collection>> {
    let catalog = session.catalog();
    let table = catalog.require(&catalog.relation_in(name)?)?;
    end_user::check_beyond_routines(session)?;
    if session.info().inputs.is_restricted && !restricted::is_table_open(table, &session.who()) {
        return Err(restricted::closed("table", &table.name));
    }
    if table.properties.synced.is_none() {
        let message = format!("table \"{}\" is not synced", table.name);
        return Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Its owner can run ALTER TABLE ... SET (sync = true)."),
        );
    }
    Ok(table.clone())
}

/// The text under which the state of sync stores a login's subject. It is empty for a login that is not restricted. The
/// restricted tokens of a role share one text, so that a replica can go on with a new token.
fn subject_key(principal: &Principal) -> String {
    match principal.subject() {
        Some(subject) => format!("{:x}", subject.id),
        None if principal.is_restricted() => "token".to_owned(),
        None => String::new(),
    }
}

/// The name of a replica in stamps and conflicts: its id, and for an end user a slash and the [`subject_key`]. Several
/// subjects can use the same id.
fn stamped_name(session: &Session, replica: &str) -> String {
    match &*subject_key(session.principal()) {
        "" => replica.to_owned(),
        subject => format!("{replica}/{subject}"),
    }
}

/// Splits a [`stamped_name`] into the replica's id and the [`subject_key`].
fn split_stamped(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((name, ""))
}
