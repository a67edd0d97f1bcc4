//! A session's side of [`nodedb_transaction::catalog::policy_changes`].

use nodedb_query::Bound;
use nodedb_transaction::catalog::policy_changes::Epoch;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::transaction::{SchemaVersions, StatementContext};
use nodedb_types::Result;

use super::Session;

/// Saves the current policy epoch (a counter of row policy changes) in the session. Call it before checking a plan against
/// the catalog.
pub(super) fn note_policies(session: &Session) {
    session
        .preparing
        .policies
        .set(session.worker.node.policy_changes.epoch());
}

/// Creates the statement context for running a plan. The context can detect row policy changes made since the last call of
/// `note_policies`.
pub(super) fn planned_context(
    session: &Session,
    tables: SchemaVersions,
    deadline: &Deadline,
) -> StatementContext {
    let mut context = session.statement_context(tables, deadline);
    context.policies = session.preparing.policies.get();
    context
}

/// Like [`planned_context`], with the tables and the read scope of a bound statement.
pub(super) fn bound_context(
    session: &Session,
    bound: &Bound,
    deadline: &Deadline,
) -> StatementContext {
    let mut context = planned_context(session, bound.schema_versions().clone(), deadline);
    context.set_read_scope(bound.read_scope());
    context
}

/// Returns whether the row policies of `tables` have changed since `seen`, an earlier value of the policy change counter.
/// If they have, waits until the change is visible in the catalog before returning.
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
