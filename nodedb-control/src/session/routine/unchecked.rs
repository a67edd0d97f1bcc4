//! Keeps the rows that a restricted statement has written from granting access while they can still be refused (S1).
//!
//! A volatile routine takes new snapshots, and so sees these rows. If a policy or trusted code could read them for it, it
//! gets the snapshot of the statement instead, as if it were stable. A call in the statement's own text is refused, because
//! its result may depend on seeing them.

use std::rc::Rc;

use nodedb_expr::routine::{CallOrigin, Callee, Language, Routine};
use nodedb_query::{BindContext, may_grant_access};
use nodedb_transaction::transaction::routine_calls::UncheckedRows;
use nodedb_types::{Failure, RelationName, Result, SqlState, budget};

use crate::session::Session;

/// Which snapshot a call has.
pub(super) struct Visibility {
    /// Whether it has that of the calling statement, and cannot write.
    pub is_stable: bool,
    /// The rows that must stay hidden from the routines that it calls.
    pub hidden: Option<Rc<UncheckedRows>>,
}

impl Visibility {
    /// `written` are the unchecked rows of the calling statement. Fails with 42501 if the call is refused.
    pub fn of(
        session: &Session,
        callee: &Callee,
        written: Option<Rc<UncheckedRows>>,
    ) -> Result<Visibility> {
        let routine = &callee.routine;
        let written =
            written.filter(|own| callee.origin != CallOrigin::Definition || own.is_checking.get());
        let is_direct = written.is_some() && callee.origin == CallOrigin::Statement;
        let rows = written.or_else(|| session.inner.hidden_rows());
        let granting = match &rows {
            Some(rows) if routine.is_volatile() => granting_table(session, routine, rows)?,
            _ => None,
        };
        if let Some(table) = granting.as_ref().filter(|_| is_direct) {
            return Err(refused(routine, table));
        }
        if let Some(rows) = rows.as_ref().filter(|_| granting.is_some()) {
            rows.were_hidden.set(true);
        }
        let is_stable = !routine.is_volatile() || granting.is_some();
        Ok(Visibility {
            is_stable,
            hidden: rows.filter(|_| is_stable),
        })
    }
}

/// Returns a table of `rows` that may decide what a call of `routine` can access.
fn granting_table(
    session: &Session,
    routine: &Routine,
    rows: &UncheckedRows,
) -> Result<Option<RelationName>> {
    if matches!(routine.language, Language::Internal(_)) {
        return Ok(None);
    }
    let context = BindContext {
        catalog: session.session_catalog(session.catalog()),
        session: &session.info,
        text: "",
    };
    let (tables, mut known) = (rows.tables.borrow(), rows.grants_access.borrow_mut());
    budget::scope(|| {
        let found = tables.iter().find(|table| {
            let grants = known.entry((routine.id, table.id));
            *grants.or_insert_with(|| may_grant_access(&context, table, routine))
        });
        Ok(found.map(|table| table.name.clone()))
    })
}

fn refused(routine: &Routine, table: &RelationName) -> Failure {
    let message = format!(
        "a restricted session cannot call function {} while table \"{table}\" has unchecked rows",
        routine.signature(),
    );
    Failure::new(SqlState::InsufficientPrivilege, message)
        .with_detail(
            "They could grant access before an AFTER trigger or an exclusion constraint refuses them.",
        )
        .with_hint(
            "Declare it STABLE if it need not see the new rows. \
             Otherwise call it from a column default or in a statement of its own.",
        )
}
