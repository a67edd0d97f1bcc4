//! The trigger stages of the write pipeline.
//!
//! A trigger function runs in the session, which the statement calls through its channel
//! ([`crate::transaction::routine_calls`]). The order is PostgreSQL's:
//!
//! 1. `BEFORE` statement triggers, once for each table and event of a statement.
//! 2. For each row, its `BEFORE` or `INSTEAD OF` triggers and then its write ([`row_by_row`]).
//! 3. After the foreign keys, the `AFTER` triggers of each row. A deferred one is queued for the commit ([`deferred`]). Some
//!    fire before the foreign keys ([`before_references`]).
//! 4. `AFTER` statement triggers, once for all levels of a cascade within one table.
//!
//! Each trigger runs as the role of the write that has caused it, however late it fires (S3).
//!
//! The node's own writes, which are those of retention, fire nothing: its authority never runs a user's code (S2).

mod deferred;
pub(super) mod row_by_row;

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_planner::plan::trigger::{PlannedTrigger, Triggers};
use nodedb_planner::plan::{Change, Watched};
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{
    ActorId, Collection, CollectionId, Failure, Result, RoleId, SqlState, Value, budget,
};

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
            is_second_row: false,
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

/// The old and the new rows of one event, as far as triggers ask for them.
#[derive(Default)]
struct TransitionRows {
    old: Vec<Vec<Value>>,
    new: Vec<Vec<Value>>,
}

/// Whether one of the triggers reads the old rows, and whether one reads the new rows.
fn wanted_tables<'t>(triggers: impl Iterator<Item = &'t PlannedTrigger>) -> (bool, bool) {
    triggers.fold((false, false), |(old, new), own| {
        let own = &own.definition;
        (
            old || own.old_table.is_some(),
            new || own.new_table.is_some(),
        )
    })
}

impl TransitionRows {
    /// Adds the rows that `event` has changed in a write.
    fn add(&mut self, written: &Written, event: Event, (old, new): (bool, bool)) {
        // An update that moves a row to another partition is a deletion and an insertion there.
        let is_update = written.command == nodedb_planner::plan::Command::Update;
        let all = written.changes.iter().chain(&written.of_partitions);
        for change in all.filter(|change| (old || new) && (is_update || event_of(change) == event))
        {
            let copy = |row, is_wanted: bool| values(row).filter(|_| is_wanted).map(<[_]>::to_vec);
            self.old.extend(copy(&change.before, old));
            self.new.extend(copy(&change.after, new));
        }
    }

    fn into_tables(self, of: &Collection, (old, new): (bool, bool)) -> Result<Transitions> {
        let table = |rows: Vec<Vec<Value>>| {
            budget::scope(|| TransitionTable::new("", of, rows)).map(|table| table.rows)
        };
        Ok(Transitions {
            old: old.then(|| table(self.old)).transpose()?,
            new: new.then(|| table(self.new)).transpose()?,
        })
    }
}

/// The `AFTER` statement triggers that wait for a later write of their statement, such as the next level of a cascade. Each
/// entry has the role of the first write, and the rows of all writes so far.
#[derive(Default)]
pub(super) struct Postponed(Vec<(Firing, Option<RoleId>, TransitionRows)>);

/// A table, an event, and the ids of the statement triggers that a write fires for them.
type Firing = (CollectionId, Event, Vec<CollectionId>);

fn firing(written: &Written, event: Event) -> Option<Firing> {
    let triggers = written.triggers.as_deref()?;
    let ids = triggers.of(Timing::After, false, event);
    let ids = Vec::from_iter(ids.map(|own| own.definition.id));
    (triggers.events.contains(&event) && !ids.is_empty()).then_some((
        written.collection.id,
        event,
        ids,
    ))
}

/// In PostgreSQL a referential action is a trigger whose name begins so, and triggers fire in the order of their names.
const REFERENTIAL_TRIGGER: &str = "RI_ConstraintTrigger";

/// Whether an `AFTER` row trigger fires before the foreign keys that refer to its table are enforced.
fn is_early(command: &Command, table: &Arc<Collection>, trigger: &PlannedTrigger) -> bool {
    let is_referenced = || {
        let catalog = command.transaction.catalog();
        let mut family = catalog.ancestors(table).chain([table]);
        family.any(|own| catalog.references_to(own.id).next().is_some())
    };
    trigger.event != Event::Insert
        && &*trigger.definition.name < REFERENTIAL_TRIGGER
        && is_referenced()
}

/// The triggers of a write, if [`before_references`] has any to fire.
pub(super) fn with_early<'a>(command: &Command, written: &'a Written) -> Option<&'a Triggers> {
    let is_due = |own| is_early(command, &written.collection, own);
    (written.triggers.as_deref()).filter(|triggers| triggers.all.iter().any(is_due))
}

/// Fires the `AFTER` row triggers of a write that still see the referencing rows.
pub(super) async fn before_references(
    context: &StatementContext,
    command: &Command,
    (written, triggers): (&Written, &Triggers),
) -> Result<()> {
    let is_due = |own: &PlannedTrigger| is_early(command, &written.collection, own);
    after_rows(context, command, (written, triggers), &is_due).await
}

/// Fires some of the `AFTER` row triggers for each row of a write.
async fn after_rows(
    context: &StatementContext,
    command: &Command,
    (written, triggers): (&Written, &Triggers),
    is_due: &dyn Fn(&PlannedTrigger) -> bool,
) -> Result<()> {
    let table = &written.collection;
    let mut transitions = Vec::new();
    for event in &triggers.events {
        let wanted = wanted_tables(triggers.of(Timing::After, true, *event));
        let mut rows = TransitionRows::default();
        rows.add(written, *event, wanted);
        transitions.push((*event, rows.into_tables(table, wanted)?));
    }
    for change in &written.changes {
        let (event, old, new) = (
            event_of(change),
            values(&change.before),
            values(&change.after),
        );
        for trigger in triggers
            .of(Timing::After, true, event)
            .filter(|own| is_due(own))
        {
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
    Ok(())
}

/// Fires the other `AFTER` triggers of a write. As in PostgreSQL, a statement trigger fires once, after the last of the writes
/// that are known by then. `later` has the writes that follow this one.
pub(super) async fn after(
    context: &StatementContext,
    command: &Command,
    (written, triggers): (&Written, &Triggers),
    later: &VecDeque<Written>,
    postponed: &mut Postponed,
) -> Result<()> {
    let table = &written.collection;
    let is_due = |own: &PlannedTrigger| !is_early(command, table, own);
    after_rows(context, command, (written, triggers), &is_due).await?;
    for event in triggers.events.iter().rev().copied() {
        let Some(own) = firing(written, event) else {
            continue;
        };
        let known = postponed.0.iter().position(|(known, ..)| *known == own);
        let (own, role, mut rows) = match known {
            Some(at) => postponed.0.swap_remove(at),
            None => (own, written.role, TransitionRows::default()),
        };
        let wanted = wanted_tables(triggers.of(Timing::After, false, event));
        rows.add(written, event, wanted);
        if later
            .iter()
            .any(|next| firing(next, event).as_ref() == Some(&own))
        {
            postponed.0.push((own, role, rows));
        } else {
            let tables = rows.into_tables(table, wanted)?;
            for_statement(
                context,
                table,
                triggers,
                (Timing::After, event),
                &tables,
                role,
            )
            .await?;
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
