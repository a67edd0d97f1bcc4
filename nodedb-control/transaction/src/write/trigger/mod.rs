//! The trigger stages of the write pipeline.
//!
//! A trigger function runs in the session, which the statement calls through its channel
//! ([`crate::transaction::routine_calls`]). The order is PostgreSQL's:
//!
//! 1. `BEFORE` statement triggers, once for each table and event of a statement.
//! 2. For each row, its `BEFORE` or `INSTEAD OF` triggers and then its write ([`row_by_row`]).
//! 3. After the foreign keys, the `AFTER` triggers of each row. A deferred one is queued for the commit ([`deferred`]).
//! 4. `AFTER` statement triggers.
//!
//! Each trigger runs as the role of the write that has caused it, however late it fires (S3).
//!
//! The node's own writes, which are those of retention, fire nothing: its authority never runs a user's code (S2).

mod deferred;
pub(super) mod row_by_row;

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_planner::plan::trigger::{PlannedTrigger, Triggers};
use nodedb_planner::plan::{Change, Watched};
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{ActorId, Collection, Failure, Result, RoleId, SqlState, Value, budget};

use super::tracked::Written;
use crate::transaction::routine_calls::{Invocation, Returned, TransitionTable, TriggerData};
use crate::transaction::{Command, StatementContext};

/// The transition tables of one trigger event: an array of the old rows and an array of the new rows. Each is present only
/// if a trigger asks for it.
#[derive(Default)]
pub struct Transitions {
    old: Option<Arc<Value>>,
    new: Option<Arc<Value>>,
}

impl Transitions {
    fn named_by(&self, trigger: &Trigger) -> Vec<TransitionTable> {
        let both = [
            (&trigger.old_table, &self.old),
            (&trigger.new_table, &self.new),
        ];
        let table = |(name, rows): (&Option<Arc<str>>, &Option<Arc<Value>>)| {
            Some(TransitionTable {
                name: name.clone()?,
                rows: rows.clone()?,
            })
        };
        both.into_iter().filter_map(table).collect()
    }
}

/// Whether two writes run the same command on the same table and fire the same triggers.
pub(super) fn fire_alike(one: &Written, other: &Written) -> bool {
    let (Some(own), Some(others)) = (&one.triggers, &other.triggers) else {
        return false;
    };
    let key = |trigger: &PlannedTrigger| (trigger.definition.id, trigger.event);
    (one.collection.id, one.command, &one.watched)
        == (other.collection.id, other.command, &other.watched)
        && own.all.iter().map(key).eq(others.all.iter().map(key))
}

/// Whether the statement's writes fire triggers.
pub(super) fn are_fired(context: &StatementContext) -> bool {
    context.actor != ActorId::SYSTEM
}

/// The call of a trigger's function, without rows. `role`: see [`Invocation::role`].
fn invocation(
    table: &Arc<Collection>,
    trigger: &PlannedTrigger,
    role: Option<RoleId>,
) -> Invocation {
    Invocation {
        callee: trigger.callee.clone(),
        arguments: Vec::new(),
        role,
        trigger: Some(TriggerData {
            definition: trigger.definition.clone(),
            table: table.clone(),
            event: trigger.event,
            old: None,
            new: None,
            tables: Vec::new(),
            depth: 0,
        }),
    }
}

/// Runs a trigger function. Returns the row that it has returned.
async fn call(context: &StatementContext, mut call: Invocation) -> Result<Option<Vec<Value>>> {
    if let Some(data) = &mut call.trigger {
        data.depth = context.nesting.triggers + 1;
    }
    // The outer statement was planned before a referencing table got its first trigger.
    let routines = context.routines.as_ref().ok_or_else(|| {
        let message = "could not serialize access due to a concurrent change of a trigger";
        Failure::new(SqlState::SerializationFailure, message).without_retry()
    })?;
    let _firing = super::sync::Firing::enter(context, call.trigger.as_ref());
    match routines.invoke(call).await? {
        Returned::Trigger(row) => Ok(row),
        _ => Err(Failure::internal("a trigger function has returned no row")),
    }
}

/// Fires the statement-level triggers for one timing and event. They run as `role`; see [`Invocation::role`].
pub fn for_statement<'a>(
    context: &'a StatementContext,
    table: &'a Arc<Collection>,
    triggers: &'a Triggers,
    (timing, event): (Timing, Event),
    transitions: &'a Transitions,
    role: Option<RoleId>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        for trigger in triggers.of(timing, false, event) {
            if !context.fires(trigger, (None, None), role).await? {
                continue;
            }
            let mut invocation = invocation(table, trigger, role);
            if let Some(data) = &mut invocation.trigger {
                data.tables = transitions.named_by(&trigger.definition);
            }
            if call(context, invocation).await?.is_some() && timing == Timing::Before {
                let message = "BEFORE STATEMENT trigger cannot return a value";
                return Err(Failure::new(SqlState::TriggerProtocolViolated, message));
            }
        }
        Ok(())
    })
}

fn event_of(change: &Change) -> Event {
    match (&change.before, &change.after) {
        (None, _) => Event::Insert,
        (_, None) => Event::Delete,
        _ => Event::Update,
    }
}

fn values(row: &Option<Watched>) -> Option<&[Value]> {
    row.as_ref().map(|row| &row.values[..])
}

/// The rows that an event has changed, as far as a trigger asks for them.
fn transition_tables(written: &Written, triggers: &Triggers, event: Event) -> Result<Transitions> {
    let of_event = || {
        triggers
            .all
            .iter()
            .filter(move |trigger| trigger.event == event)
    };
    // An update that moves a row to another partition is a deletion and an insertion there.
    let is_update = written.command == nodedb_planner::plan::Command::Update;
    let changes = || {
        let all = written.changes.iter().chain(&written.of_partitions);
        all.filter(move |change| is_update || event_of(change) == event)
    };
    let table = |rows: Vec<&[Value]>| {
        let rows = rows.into_iter().map(<[_]>::to_vec);
        budget::scope(|| TransitionTable::new("", &written.collection, rows))
            .map(|table| table.rows)
    };
    let old = of_event().any(|trigger| trigger.definition.old_table.is_some());
    let new = of_event().any(|trigger| trigger.definition.new_table.is_some());
    Ok(Transitions {
        old: old
            .then(|| table(changes().filter_map(|c| values(&c.before)).collect()))
            .transpose()?,
        new: new
            .then(|| table(changes().filter_map(|c| values(&c.after)).collect()))
            .transpose()?,
    })
}

/// Fires the `AFTER` triggers of a write. `is_last` is true if no later write of the statement runs the same command on
/// this table.
pub(super) async fn after(
    context: &StatementContext,
    command: &Command,
    written: &Written,
    triggers: &Triggers,
    is_last: bool,
) -> Result<()> {
    let table = &written.collection;
    let transitions = triggers
        .events
        .iter()
        .map(|event| Ok((*event, transition_tables(written, triggers, *event)?)));
    let transitions = transitions.collect::<Result<Vec<_>>>()?;
    for change in &written.changes {
        let (event, old, new) = (
            event_of(change),
            values(&change.before),
            values(&change.after),
        );
        for trigger in triggers.of(Timing::After, true, event) {
            context.deadline.check()?;
            if !context.fires(trigger, (old, new), written.role).await? {
                continue;
            }
            let mut invocation = invocation(table, trigger, written.role);
            if let Some(data) = &mut invocation.trigger {
                (data.old, data.new) = (old.map(<[_]>::to_vec), new.map(<[_]>::to_vec));
                let own = transitions.iter().find(|(of, _)| *of == event);
                data.tables = own
                    .map(|(_, all)| all.named_by(&trigger.definition))
                    .unwrap_or_default();
            }
            if let Some(now) = deferred::defer(context, command, invocation)? {
                call(context, now).await?;
            }
        }
    }
    for (event, tables) in transitions.iter().rev() {
        // Transition tables have the rows of this write only, so their triggers cannot wait for a later one.
        if is_last || tables.old.is_some() || tables.new.is_some() {
            let firing = (Timing::After, *event);
            for_statement(context, table, triggers, firing, tables, written.role).await?;
        }
    }
    Ok(())
}

/// The approximate memory of a row, in bytes.
pub(super) fn row_bytes(row: &[Value]) -> usize {
    row.iter()
        .map(|value| size_of::<Value>() + nodedb_expr::expr::simple::value_bytes(value))
        .sum()
}
