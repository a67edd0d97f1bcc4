//! What a statement counts as read at `SERIALIZABLE`, so that a serialization failure does not show hidden rows (S1).
//!
//! Below a barrier, the cores test the statement's conditions on hidden rows. The rows that pass decide what the policy or
//! the view reads next. A client can probe such a read set with concurrent writes. So the statement counts all that it
//! might read, whether or not its scans run.

use super::state::{Source, Statement};
use super::with::Effects;

/// What a statement adds to the read set of a serializable transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadScope {
    /// The keys and predicates by which it reads.
    Predicates,
    /// All rows of the tables that it is bound to.
    Tables,
    /// All tables of the database, because a policy or a view calls a routine whose tables are unknown.
    Database,
}

pub(super) fn of(effects: &Effects) -> ReadScope {
    match (effects.tests_hidden_rows, effects.calls_on_hidden_rows) {
        (false, _) => ReadScope::Predicates,
        (true, false) => ReadScope::Tables,
        (true, true) => ReadScope::Database,
    }
}

/// Notes a call of a routine that is not inlined, and whether it may run for hidden rows.
pub(super) fn note_call(statement: &mut Statement, source: &Source) {
    statement.calls.routines = true;
    let effects = &mut statement.effects;
    effects.calls_on_hidden_rows |= effects.hiding_views > 0 || !source.guarding.is_empty();
}
