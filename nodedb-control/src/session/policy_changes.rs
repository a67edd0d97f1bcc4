//! A session's side of [`crate::catalog::policy_changes`].

use nodedb_types::Result;

use super::Session;
use crate::catalog::policy_changes::Epoch;
use crate::node::cancel::Deadline;
use crate::transaction::{SchemaVersions, StatementContext};

/// Records the current value of the counter of row policy changes (the policy epoch). Call it before a plan is checked
/// against the catalog.
pub(super) fn note_policies(session: &Session) {
    session
        .preparing
        .policies
        .set(session.worker.node.policy_changes.epoch());
}

/// Creates the statement context for running a plan. The context carries the policy epoch that `note_policies` recorded
/// before the plan was checked, so later changes of row policies are detected.
pub(super) fn planned_context(
    session: &Session,
    tables: SchemaVersions,
    deadline: &Deadline,
) -> StatementContext {
    let mut context = session.statement_context(tables, deadline);
    context.policies = session.preparing.policies.get();
    context
}

/// Returns whether a commit has changed the row policies of `tables` since the policy epoch `seen`. If so, first waits
/// until the change is visible in the catalog.
pub(super) async fn wait_for_policies(
    session: &Session,
    seen: Epoch,
    tables: &SchemaVersions,
    deadline: &Deadline,
) -> Result<bool> {
    let (changes, ids) = (&session.worker.node.policy_changes, tables.iter());
    let ids = ids.map(|(id, _)| *id);
    let has_changed = changes.has_changed(seen, ids.clone());
    deadline.guard(changes.until_settled(ids)).await?;
    Ok(has_changed)
}
