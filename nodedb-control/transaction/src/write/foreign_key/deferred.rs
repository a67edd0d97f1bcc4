//! Deferred checks of foreign keys. [`crate::transaction::deferred`] keeps the queue.
//!
//! A later statement may repair what an earlier one has broken. So a key is looked up only if a row still refers to it.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::arrow_map::value_at;
use nodedb_types::schema::{Reference, ReferenceTiming};
use nodedb_types::{Collection, CollectionId, Result, SqlState, Value, threshold};

use super::{Check, KEYS_AT_A_TIME, Referring, RemovedKey, newest, present, target, unused};
use crate::execute::nested::RunAs;
use crate::transaction::deferred::{DeferredCheck, Rule};
use crate::transaction::{Command, StatementContext};
use crate::write::trigger::row_bytes;

/// Keys of one foreign key that are to be checked. It names the constraint, whose definition is looked up when the
/// check runs: tables and columns may be renamed until then, and the referenced table may be rewritten.
struct Queued {
    /// The referencing table.
    table: CollectionId,
    constraint: String,
    keys: Vec<Vec<Value>>,
    /// The referenced table, if the keys were removed from it; `None` if new rows refer to them.
    removed_from: Option<CollectionId>,
}

/// Queues a foreign key check if its constraint is deferred. Otherwise returns the check for the caller to run.
pub(super) fn defer(
    context: &StatementContext,
    command: &Command,
    check: Check,
) -> Result<Option<Check>> {
    let deferred = &command.transaction.deferred;
    let (Check::Present { reference, .. } | Check::Unused { reference, .. }) = &check;
    if !deferred.is_deferred(&reference.name, reference.timing) {
        return Ok(Some(check));
    }
    let constraint = reference.name.clone();
    let (table, keys, removed_from) = match check {
        Check::Present { of, keys, .. } => (of.id, keys.into_values(), None),
        Check::Unused { to, of, keys, .. } => (of.id, keys, Some(to.id)),
    };
    let queued = Queued {
        table,
        constraint,
        keys,
        removed_from,
    };
    deferred.push(context, command.transaction_ref.command, Rc::new(queued))?;
    Ok(None)
}

impl DeferredCheck for Queued {
    fn concerns(&self, table: CollectionId) -> bool {
        self.table == table || self.removed_from == Some(table)
    }

    fn bytes(&self) -> usize {
        size_of::<Queued>() + self.keys.iter().map(|key| row_bytes(key)).sum::<usize>()
    }

    fn keys(&self) -> Option<(Rule<'_>, &[Vec<Value>])> {
        let rule = Rule::ForeignKey(self.table, &self.constraint, self.removed_from);
        Some((rule, &self.keys))
    }

    fn run<'a>(
        &'a self,
        context: &'a StatementContext,
        command: &'a Command,
        keys: &'a [Vec<Value>],
        is_commit: bool,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let catalog = command.transaction.catalog();
            // A table or a constraint that was dropped since needs no check.
            if let Some(of) = catalog.collection_by_id(self.table)
                && let Some(reference) = of.references.iter().find(|r| r.name == self.constraint)
            {
                if !is_commit
                    && command
                        .transaction
                        .deferred
                        .is_deferred(&reference.name, reference.timing)
                {
                    return Ok(false);
                }
                let is_pushed = command
                    .transaction
                    .deferred
                    .replay
                    .replica
                    .borrow()
                    .is_some();
                let is_relaxed = is_pushed && reference.timing == ReferenceTiming::Always;
                match self.removed_from {
                    // A trigger may have acted on a row that the push has deleted again (S1).
                    None if is_relaxed && context.info.inputs.is_restricted => {
                        present(context, command, of, reference, keys).await?;
                    }
                    // Most new references hold, and the search for their rows may have to read the whole table.
                    None => present_if_used(context, command, of, reference, keys).await?,
                    Some(_) => check_removed(context, command, of, reference, keys).await?,
                }
            }
            Ok(true)
        })
    }
}

/// Fails with 23503 if a row refers to one of the keys and no row has it.
async fn check_removed(
    context: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    removed: &[Vec<Value>],
) -> Result<()> {
    let keys = still(context, command, of, reference, removed).await?;
    match present(context, command, of, reference, &keys).await {
        // The message names the statement's own side of the foreign key.
        Err(failure) if failure.code() == SqlState::ForeignKeyViolation => {
            let to = target(&command.transaction.catalog(), reference)?;
            unused(context, command, &to, of, reference, removed.to_vec()).await?;
            Err(failure)
        }
        present => present,
    }
}

/// Checks that the referenced keys exist, as [`present`] does, but accepts a missing key if no row refers to it any more.
pub(super) async fn present_if_used(
    context: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<()> {
    match present(context, command, of, reference, keys).await {
        Err(failure) if failure.code() == SqlState::ForeignKeyViolation => {
            let used = still(context, command, of, reference, keys).await?;
            present(context, command, of, reference, &used).await
        }
        present => present,
    }
}

/// Fails with 23503 if a key was removed from one row of the referenced table, but is still referenced and still exists in
/// a second row. A referential action would wrongly change the rows that refer to the second row (W4).
///
/// Such duplicate keys can exist while the changes from a sync replica are applied, because unique checks are then
/// postponed.
pub(super) async fn refuse_shared_keys(
    context: &StatementContext,
    command: &Command,
    of: &Collection,
    reference: &Reference,
    removed: &[RemovedKey],
) -> Result<()> {
    let to = target(&command.transaction.catalog(), reference)?;
    let gone = removed.iter().filter(|key| !key.is_there);
    let keys = Vec::from_iter(gone.map(|key| key.before.clone()));
    let to_itself = Reference {
        columns: reference.to_columns.clone(),
        ..reference.clone()
    };
    let shared = still(context, command, &to, &to_itself, &keys).await?;
    unused(context, command, &to, of, reference, shared).await
}

/// Returns the subset of `keys` that rows of the table `of` still reference.
async fn still(
    context: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<Vec<Vec<Value>>> {
    let (context, command) = newest(context, command);
    let catalog = command.transaction.catalog();
    let mut found = Vec::new();
    let to = target(&catalog, reference)?;
    for keys in keys.chunks(threshold(KEYS_AT_A_TIME, 2)) {
        let mut rows = Referring::new(of, reference, &to);
        let (table, condition) = (Sql::relation(&of.name), rows.is_one_of(keys.iter()));
        // Values of `citext` that are equal can refer to different texts.
        let compared = (0..reference.columns.len()).map(|at| rows.compared(at));
        let query = sql!(
            "SELECT DISTINCT {}, {} FROM {} WHERE {}",
            rows.columns(),
            Sql::list(compared),
            table,
            condition
        );
        for batch in RunAs::owner_of(of)
            .query(&context, &query, rows.parameters)
            .await?
        {
            for row in 0..batch.num_rows() {
                let columns = batch.columns().iter().zip(&reference.columns);
                let values =
                    columns.map(|(column, at)| value_at(column, row, &of.columns[*at].data_type));
                found.push(values.collect::<Result<_>>()?);
            }
        }
    }
    Ok(found)
}
