//! Deferred checks of foreign keys. [`crate::transaction::deferred`] keeps the queue.
//!
//! A later statement may repair what an earlier one has broken. So a key is looked up only if a row still refers to it.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::arrow_map::value_at;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, CollectionId, Result, SqlState, Value, key};

use super::{Check, KEYS_AT_A_TIME, Referring, newest, present, referred, target, unused};
use crate::execute::nested::RunAs;
use crate::transaction::deferred::DeferredCheck;
use crate::transaction::{Command, StatementContext};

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

/// Queues a check if its constraint is deferred, and returns it otherwise.
pub(super) fn defer(command: &Command, check: Check) -> Result<Option<Check>> {
    let deferred = &command.open.deferred;
    let (Check::Present { reference, .. } | Check::Unused { reference, .. }) = &check;
    if !deferred.is_deferred(&reference.name, reference.timing) {
        return Ok(Some(check));
    }
    let constraint = reference.name.clone();
    let (table, keys, removed_from) = match check {
        Check::Present {
            of,
            reference,
            keys,
        } => (of.id, values_of(command, &reference, &keys)?, None),
        Check::Unused { to, of, keys, .. } => (of.id, keys, Some(to.id)),
    };
    let queued = Queued {
        table,
        constraint,
        keys,
        removed_from,
    };
    deferred.push(command.within.command, Rc::new(queued));
    Ok(None)
}

impl DeferredCheck for Queued {
    fn concerns(&self, table: CollectionId) -> bool {
        self.table == table || self.removed_from == Some(table)
    }

    fn run<'a>(
        &'a self,
        caller: &'a StatementContext,
        command: &'a Command,
        is_commit: bool,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let catalog = command.open.catalog();
            // A table or a constraint that was dropped since needs no check.
            if let Some(of) = catalog.collection_by_id(self.table)
                && let Some(reference) = of.references.iter().find(|r| r.name == self.constraint)
            {
                if !is_commit
                    && command
                        .open
                        .deferred
                        .is_deferred(&reference.name, reference.timing)
                {
                    return Ok(false);
                }
                run(caller, command, of, reference, self).await?;
            }
            Ok(true)
        })
    }
}

/// Fails with 23503 if a row refers to one of the keys and no row has it.
async fn run(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    queued: &Queued,
) -> Result<()> {
    // Most new references hold, and the search for their rows may have to read the whole table.
    if queued.removed_from.is_none()
        && let Ok(keys) = bytes_of(command, reference, &queued.keys)
    {
        match present(caller, command, of, reference, keys).await {
            Err(failure) if failure.code() == SqlState::ForeignKeyViolation => {}
            present => return present,
        }
    }
    let keys = still(caller, command, of, reference, &queued.keys).await?;
    match present(caller, command, of, reference, keys).await {
        // The message names the statement's own side of the foreign key.
        Err(failure)
            if failure.code() == SqlState::ForeignKeyViolation && queued.removed_from.is_some() =>
        {
            let to = target(&command.open.catalog(), reference)?;
            unused(caller, command, &to, of, reference, queued.keys.clone()).await?;
            Err(failure)
        }
        present => present,
    }
}

/// Like [`present`], but a key may be missing if no row refers to it any more.
pub(super) async fn present_if_used(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: BTreeSet<Box<[u8]>>,
) -> Result<()> {
    match present(caller, command, of, reference, keys.clone()).await {
        Err(failure) if failure.code() == SqlState::ForeignKeyViolation => {
            let keys = values_of(command, reference, &keys)?;
            let used = still(caller, command, of, reference, &keys).await?;
            present(caller, command, of, reference, used).await
        }
        present => present,
    }
}

/// Keys of the collection that a foreign key refers to, as values of the foreign key.
fn values_of(
    command: &Command,
    reference: &Reference,
    keys: &BTreeSet<Box<[u8]>>,
) -> Result<Vec<Vec<Value>>> {
    let catalog = command.open.catalog();
    let to = target(&catalog, reference)?;
    let (_, order) = referred(&catalog, &to, reference)?;
    let decoded = keys.iter().map(|bytes| {
        let mut values = vec![Value::Null; order.len()];
        let mut rest = &bytes[..];
        for at in &order {
            let data_type = &to.columns[reference.to_columns[*at]].data_type;
            let (value, used) = key::decode(rest, data_type)?;
            values[*at] = value;
            rest = &rest[used..];
        }
        Ok(values)
    });
    decoded.collect()
}

/// The reverse of [`values_of`].
fn bytes_of(
    command: &Command,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<BTreeSet<Box<[u8]>>> {
    let catalog = command.open.catalog();
    let to = target(&catalog, reference)?;
    let (_, order) = referred(&catalog, &to, reference)?;
    let encoded = keys.iter().map(|values| {
        let ordered = Vec::from_iter(order.iter().map(|at| values[*at].clone()));
        Ok(key::of_all(&ordered)?.into())
    });
    encoded.collect()
}

/// Those of some keys that rows refer to now.
async fn still(
    caller: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<BTreeSet<Box<[u8]>>> {
    let (caller, command) = newest(caller, command);
    let catalog = command.open.catalog();
    let mut found = BTreeSet::new();
    let to = target(&catalog, reference)?;
    let (_, order) = referred(&catalog, &to, reference)?;
    for keys in keys.chunks(KEYS_AT_A_TIME) {
        let mut rows = Referring::new(of, reference);
        let (table, condition) = (Sql::relation(&of.name), rows.is_one_of(keys.iter()));
        let query = sql!(
            "SELECT DISTINCT {} FROM {} WHERE {}",
            rows.columns(),
            table,
            condition
        );
        for batch in RunAs::owner_of(of)
            .query(&caller, &query, rows.parameters)
            .await?
        {
            for row in 0..batch.num_rows() {
                let mut bytes = Vec::new();
                for at in &order {
                    let data_type = &of.columns[reference.columns[*at]].data_type;
                    let value = value_at(RecordBatch::column(&batch, *at), row, data_type)?;
                    let to = &to.columns[reference.to_columns[*at]].data_type;
                    key::encode(&value.coerce(to)?, &mut bytes)?;
                }
                found.insert(bytes.into());
            }
        }
    }
    Ok(found)
}
