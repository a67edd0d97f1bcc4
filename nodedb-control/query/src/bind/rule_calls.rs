//! Tells the calls that a table's rules make from all others, in a restricted session (S4).
//!
//! The writes of a policy, a default or a check belong to the statement that has caused them. A view and a cast to a
//! domain only give the client a result, so their calls of trusted routines commit by themselves, as the client's own do.

use std::sync::Arc;

use nodedb_expr::routine::Routine;

use super::{Binder, end_user};

/// Whether the text that is being bound belongs to a policy, a default or a check of a table, at any depth.
pub(super) fn is_in_rule(binder: &Binder<'_>) -> bool {
    let source = &binder.source;
    source.is_in_rule || source.is_of_table || !source.guarding.is_empty()
}

/// Notes a call of `routine`, and returns whether a rule makes it in a restricted session.
pub(super) fn note(binder: &mut Binder<'_>, routine: &Arc<Routine>) -> bool {
    if !binder.context.session.inputs.is_restricted {
        return false;
    }
    let is_of_rule = is_in_rule(binder);
    if !is_of_rule && routine.is_volatile() && end_user::is_in_definition(binder) {
        let all = &mut binder.statement.effects.indirect_calls;
        if all.iter().all(|own| own.id != routine.id) {
            all.push(routine.clone());
        }
    }
    is_of_rule
}
