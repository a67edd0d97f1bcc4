//! The checks of references that a restricted session cannot leave to the end of the statement (S1).
//!
//! A foreign key can decide which rows a client may write. Until it is checked, a forged reference could grant access
//! through a policy's function, or make a trigger look up a value for the client.

use std::sync::Arc;

use nodedb_planner::plan::{Change, Watched};
use nodedb_types::{Collection, Result, Value};

use super::{Check, are_ignored, check, new_references};
use crate::transaction::{Command, StatementContext};

/// In a restricted session, checks the new references of written rows, unless their foreign key is deferred.
pub(in crate::write) async fn check_before_routines(
    context: &StatementContext,
    command: &Command,
    (table, watched): (&Arc<Collection>, &[usize]),
    changes: &[Change],
) -> Result<()> {
    if !context.info.inputs.is_restricted || are_ignored(context, table) {
        return Ok(());
    }
    let deferred = &command.transaction.deferred;
    for reference in table.references.iter() {
        let keys = new_references((table, watched), changes, reference)?;
        if !keys.is_empty() && !deferred.is_deferred(&reference.name, reference.timing) {
            let present = Check::Present {
                of: table.clone(),
                reference: reference.clone(),
                keys,
            };
            Box::pin(check(context, command, present)).await?;
        }
    }
    Ok(())
}

/// Like [`check_before_routines`], for a row that has not been written. `values` has all columns of the table.
pub(in crate::write) async fn check_unwritten(
    context: &StatementContext,
    table: &Arc<Collection>,
    values: Vec<Value>,
) -> Result<()> {
    let (all, key) = (Vec::from_iter(0..values.len()), Box::default());
    let changes = [Change {
        before: None,
        after: Some(Watched { key, values }),
    }];
    check_before_routines(context, context.require_command()?, (table, &all), &changes).await
}
