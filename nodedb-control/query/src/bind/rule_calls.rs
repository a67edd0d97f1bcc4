//! Tells the calls that a table's rules make from all others, in a restricted session (S4).
//!
//! The writes of a policy, a default or a check belong to the statement that has caused them. A view and a cast to a
//! domain only give the client a result, so their calls of trusted routines commit by themselves, as the client's own do.

use std::sync::Arc;

use nodedb_expr::routine::Routine;

use super::state::{Source, Statement};

/// Whether the text that is being bound belongs to a policy, a default or a check of a table, at any depth.
pub(super) fn is_in_rule(source: &Source) -> bool {
    source.is_in_rule || source.is_of_table || !source.guarding.is_empty()
}

/// Notes a call of `routine`, and returns whether a rule makes it.
pub(super) fn note(statement: &mut Statement, source: &Source, routine: &Arc<Routine>) -> bool {
    let is_of_rule = is_in_rule(source);
    if !is_of_rule && routine.is_volatile() && source.is_in_definition {
        let all = &mut statement.routines.indirect;
        if all.iter().all(|own| own.id != routine.id) {
            all.push(routine.clone());
        }
    }
    is_of_rule
}
