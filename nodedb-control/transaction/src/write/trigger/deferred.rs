//! Constraint triggers that wait for the commit, or for `SET CONSTRAINTS … IMMEDIATE`.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_expr::routine::Callee;
use nodedb_types::trigger::Trigger;
use nodedb_types::{CollectionId, Result, RoleId, Value};

use super::{call, row_bytes};
use crate::transaction::deferred::DeferredCheck;
use crate::transaction::routine_calls::{Invocation, TriggerData};
use crate::transaction::{Command, StatementContext};

/// One firing of a trigger.
struct Queued {
    data: TriggerData,
    /// The role that was current when it was queued.
    role: RoleId,
}

fn is_deferred(command: &Command, trigger: &Trigger) -> bool {
    let deferred = &command.transaction.deferred;
    trigger
        .constraint
        .is_some_and(|timing| deferred.is_deferred(&trigger.name, timing))
}

/// Queues a trigger call if the trigger is currently deferred. Otherwise returns the call for the caller to run.
pub(super) fn defer(
    context: &StatementContext,
    command: &Command,
    mut call: Invocation,
) -> Result<Option<Invocation>> {
    let Some(data) = call
        .trigger
        .take_if(|data| is_deferred(command, &data.definition))
    else {
        return Ok(Some(call));
    };
    let role = call.role.unwrap_or(context.info.role);
    let queued = Rc::new(Queued { data, role });
    (command.transaction.deferred).push(context, command.transaction_ref.command, queued)?;
    Ok(None)
}

impl DeferredCheck for Queued {
    fn concerns(&self, table: CollectionId) -> bool {
        self.data.table.id == table
    }

    fn bytes(&self) -> usize {
        let rows = [&self.data.old, &self.data.new].into_iter().flatten();
        size_of::<Queued>() + rows.map(|row| row_bytes(row)).sum::<usize>()
    }

    fn run<'a>(
        &'a self,
        context: &'a StatementContext,
        command: &'a Command,
        _: &'a [Vec<Value>],
        is_commit: bool,
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            // The trigger may have been renamed or dropped since, and its function replaced.
            let catalog = command.transaction.catalog();
            let table = catalog.collection_by_id(self.data.table.id);
            let mut triggers = table.into_iter().flat_map(|table| &table.triggers);
            let Some(trigger) = triggers.find(|trigger| trigger.id == self.data.definition.id)
            else {
                return Ok(true);
            };
            if !is_commit && is_deferred(command, trigger) {
                return Ok(false);
            }
            let Some(routine) = catalog.routine_by_id(trigger.routine) else {
                return Ok(true);
            };
            let invocation = Invocation {
                callee: Callee::of_trigger(routine.clone()).into(),
                arguments: Vec::new(),
                role: Some(self.role),
                trigger: Some(TriggerData {
                    is_second_row: false,
                    definition: trigger.clone(),
                    ..self.data.clone()
                }),
            };
            call(context, invocation).await.map(|_| true)
        })
    }
}
