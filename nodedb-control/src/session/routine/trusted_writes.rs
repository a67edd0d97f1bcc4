//! Tells whether a call can write with the rights of a routine's owner (S4).
//!
//! Such a call of a restricted session commits by itself, before anything sees its result. Otherwise the client could learn
//! the result and undo the writes, by a rollback or by an error. The answer comes from the words of the bodies, before the
//! call begins. A refusal at the first write would tell which branch the routine has taken.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine, Words};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::transaction::routine_calls::Invocation;
use nodedb_types::{CollectionId, Failure, Result, SqlState, budget};

/// A body without these words has no statement whose effect a rollback would undo.
const WRITING_WORDS: [&str; 9] = [
    "delete",
    "execute",
    "insert",
    "merge",
    "ndb_publish",
    "notify",
    "pg_notify",
    "publish",
    "update",
];

/// Whether a call is a part of a table's rules. Its writes belong to the statement that has caused it.
pub(super) fn is_of_rule(call: &Invocation) -> bool {
    call.trigger.is_some() || call.callee.is_of_rule
}

/// A routine, and whether its caller is trusted.
type Question = (CollectionId, bool);

/// A session's answers for one version of the catalog.
#[derive(Default)]
pub(in crate::session) struct Answers(RefCell<(u64, HashMap<Question, bool>)>);

impl Answers {
    /// Whether `routine`, or one that it calls, may write as trusted code. It errs on the side of yes.
    pub(super) fn may_write(
        &self,
        catalog: &Snapshot,
        routine: &Arc<Routine>,
        is_trusted: bool,
    ) -> Result<bool> {
        let (version, known) = &mut *self.0.borrow_mut();
        if std::mem::replace(version, catalog.version()) != catalog.version() {
            known.clear();
        }
        if let Some(answer) = known.get(&(routine.id, is_trusted)) {
            return Ok(*answer);
        }
        let answer = budget::scope(|| Ok(search(catalog, routine, is_trusted)))?;
        known.insert((routine.id, is_trusted), answer);
        Ok(answer)
    }
}

fn search(catalog: &Snapshot, first: &Arc<Routine>, is_trusted: bool) -> bool {
    let (mut waiting, mut seen) = (vec![(first.clone(), is_trusted)], HashSet::new());
    while let Some((routine, is_trusted)) = waiting.pop() {
        budget::tick();
        let is_trusted = is_trusted || routine.attributes.is_security_definer;
        if matches!(routine.language, Language::Internal(_))
            || !seen.insert((routine.id, is_trusted))
        {
            continue;
        }
        let mut words = Words::default();
        words.add_routine(&routine);
        if is_trusted && routine.is_volatile() && WRITING_WORDS.iter().any(|own| words.has(own)) {
            return true;
        }
        let called = catalog.all_routines().filter(|own| words.has(&own.name));
        waiting.extend(called.map(|own| (own.clone(), is_trusted)));
    }
    false
}

/// The error for a call that cannot commit by itself, because it would not see the rows of its transaction, or wait for them.
pub(super) fn after_writes(routine: &Routine) -> Failure {
    let message = format!(
        "a restricted session cannot call {} in a transaction that writes or locks rows",
        routine.signature()
    );
    Failure::new(SqlState::ActiveTransaction, message)
        .with_detail(
            "The routine can write with the rights of an owner, so its call commits by itself.",
        )
        .with_hint(
            "Call it in a transaction of its own, or declare it STABLE if it does not write.",
        )
}
