//! Selects the triggers that a write can fire, and binds their `WHEN` conditions.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::ColumnId;
use nodedb_expr::routine::Callee;
use nodedb_planner::plan::trigger::{Condition, PlannedTrigger, Triggers};
use nodedb_sql::parse;
use nodedb_sql::statement::trigger::Definition;
use nodedb_sql::stored::stored_expression;
use nodedb_types::schema::ReferenceAction;
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState};
use sqlparser::ast;

use crate::bind::from::named;
use crate::bind::name::{NamedColumn, NamedRelation, Scope};
use crate::bind::{Binder, derived, resolve};
use crate::context::BindContext;

/// The column ids of a table's `OLD` and `NEW` rows in a trigger.
pub(in crate::bind) struct Versions {
    pub old: Vec<ColumnId>,
    pub new: Vec<ColumnId>,
}

impl Versions {
    /// Finds the column `id` in a trigger's `OLD` and `NEW` rows. Returns `(is_new, position in that row)`, or `None` if it
    /// is in neither.
    pub fn find(&self, id: ColumnId) -> Option<(bool, usize)> {
        let position = |row: &[ColumnId]| row.iter().position(|known| *known == id);
        let new = position(&self.new).map(|at| (true, at));
        new.or_else(|| Some((false, position(&self.old)?)))
    }
}

/// Validates the `WHEN` condition of a new trigger and returns the text to store. An invalid condition fails with the same
/// SQLSTATE as in PostgreSQL.
pub fn trigger_condition(
    table: &Collection,
    trigger: &Definition,
    written: &ast::Expr,
    context: &BindContext<'_>,
) -> Result<String> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_trigger_condition = true;
    let text = stored_expression(written)?;
    let (versions, bound) = when(&mut binder, table, written)?;
    if !binder.statement.parameters.types.is_empty() {
        return Err(Failure::new(
            SqlState::UndefinedParameter,
            "there is no parameter $1",
        ));
    }
    for (is_new, at) in bound
        .columns()
        .into_iter()
        .filter_map(|(id, _)| versions.find(id))
    {
        let column = &table.columns[at];
        let message = if !trigger.is_per_row {
            "statement trigger's WHEN condition cannot reference column values"
        } else if !is_new && trigger.events.contains(&Event::Insert) {
            "INSERT trigger's WHEN condition cannot reference OLD values"
        } else if is_new && trigger.events.contains(&Event::Delete) {
            "DELETE trigger's WHEN condition cannot reference NEW values"
        } else if is_new && trigger.timing == Timing::Before && column.is_generated {
            "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
        } else {
            continue;
        };
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    Ok(text)
}

/// Returns the triggers that `TRUNCATE` fires on this table, if any.
pub fn truncate_triggers(
    table: &Collection,
    context: &BindContext<'_>,
    environment: &nodedb_expr::catalog::environment::Environment,
) -> Result<Option<Arc<Triggers>>> {
    let bound = triggers(
        &mut Binder::new(context, &[]),
        table,
        &[Event::Truncate],
        &[],
        false,
    )?;
    bound
        .map(|bound| fold(&bound, &Given::new(&[], environment)))
        .transpose()
}

/// Plans an asynchronous trigger. Returns one `PlannedTrigger` for each kind of write that fires it, so a trigger on
/// `INSERT OR UPDATE` gives two.
pub fn async_trigger(
    table: &Collection,
    definition: &Arc<Trigger>,
    context: &BindContext<'_>,
    environment: &nodedb_expr::catalog::environment::Environment,
) -> Result<Vec<PlannedTrigger>> {
    let mut binder = Binder::new(context, &[]);
    let callee = Arc::new(Callee::of_trigger(trigger_function(
        binder.context,
        definition,
    )?));
    let mut condition = condition_of(&mut binder, table, definition)?;
    if let Some(condition) = &mut condition {
        condition.expr = Given::new(&[], environment).fold(condition.expr.clone())?;
    }
    let planned = |event: &Event| PlannedTrigger {
        definition: definition.clone(),
        event: *event,
        callee: callee.clone(),
        condition: condition.clone(),
        types: binder.statement.rows.pins.clone(),
    };
    Ok(definition.events.iter().map(planned).collect())
}

/// Prepares the triggers for one execution by constant-folding their `WHEN` conditions.
pub(super) fn fold(triggers: &Arc<Triggers>, given: &Given<'_>) -> Result<Arc<Triggers>> {
    if triggers
        .all
        .iter()
        .all(|trigger| trigger.condition.is_none())
    {
        return Ok(triggers.clone());
    }
    let mut folded = Triggers::clone(triggers);
    for condition in folded
        .all
        .iter_mut()
        .filter_map(|trigger| trigger.condition.as_mut())
    {
        condition.expr = given.fold(condition.expr.clone())?;
    }
    Ok(Arc::new(folded))
}

/// Whether `trigger` fires on `event`. `assigned` lists the columns that the write updates.
pub(super) fn is_fired(
    context: &BindContext<'_>,
    table: &Collection,
    trigger: &Trigger,
    event: Event,
    assigned: &[usize],
) -> bool {
    // A `BEFORE` row trigger can change the inputs of any generated column. As in PostgreSQL, a disabled one counts too.
    let changes_rows = |own: &Arc<Trigger>| {
        own.timing == Timing::Before && own.is_per_row && own.events.contains(&Event::Update)
    };
    let is_updated = |at: &usize| {
        assigned.contains(at)
            || table.columns[*at].is_generated && table.triggers.iter().any(changes_rows)
    };
    let is_named = trigger.columns.is_empty() || trigger.columns.iter().any(is_updated);
    let inputs = &context.session.inputs;
    let skipped = inputs.skipped_triggers.as_deref().unwrap_or_default();
    trigger.fires_in(inputs.is_replica, event)
        && (event != Event::Update || is_named && !skipped.contains(&trigger.id))
}

/// Binds the triggers that a write can fire for `events`. `assigned` lists the columns that it updates, including
/// dependent generated columns. `are_inlined` means that the `BEFORE` row triggers have already become assignments.
pub(super) fn triggers(
    binder: &mut Binder<'_>,
    table: &Collection,
    events: &[Event],
    assigned: &[usize],
    are_inlined: bool,
) -> Result<Option<Arc<Triggers>>> {
    let (context, mut all) = (binder.context, Vec::new());
    // Each partition has a copy of the row triggers of its table.
    let is_elsewhere = |trigger: &Trigger| {
        trigger.is_per_row
            && (table.is_partitioned() || are_inlined && trigger.timing == Timing::Before)
    };
    for definition in table
        .triggers
        .iter()
        .filter(|trigger| !is_elsewhere(trigger))
    {
        for event in events
            .iter()
            .filter(|event| is_fired(context, table, definition, **event, assigned))
        {
            let function = trigger_function(binder.context, definition)?;
            binder.note_owner(&function.access, &function.name);
            if definition.timing != Timing::After {
                let settings = &mut binder.statement.effects.settings;
                settings.early_triggers.push(function.id);
            }
            all.push(PlannedTrigger {
                definition: definition.clone(),
                event: *event,
                callee: Arc::new(Callee::of_trigger(function)),
                condition: condition_of(binder, table, definition)?,
                types: Vec::new(),
            });
        }
    }
    binder.statement.calls.routines |= !all.is_empty();
    note_cascades(binder, table, events, assigned);
    let events = events.to_vec();
    Ok((!all.is_empty()).then(|| Arc::new(Triggers { events, all })))
}

pub(super) fn trigger_function(
    context: &BindContext<'_>,
    trigger: &Trigger,
) -> Result<Arc<nodedb_expr::routine::Routine>> {
    let found = context.catalog.routine(trigger.routine);
    found.ok_or_else(|| Failure::internal(format!("trigger \"{}\" has no function", trigger.name)))
}

/// Marks the statement as calling routines if its foreign key actions can do that.
pub(super) fn note_cascades(
    binder: &mut Binder<'_>,
    table: &Collection,
    events: &[Event],
    assigned: &[usize],
) {
    binder.statement.calls.routines |=
        cascades_to_routines(binder.context, table, events, assigned);
}

/// Whether referential actions of a write can reach a table that has triggers, or defaults or rules that may call a routine.
fn cascades_to_routines(
    context: &BindContext<'_>,
    table: &Collection,
    events: &[Event],
    assigned: &[usize],
) -> bool {
    let catalog = &context.catalog;
    let removes_keys = |referred: std::collections::BTreeSet<usize>| {
        !referred.is_empty()
            && (events.contains(&Event::Delete) || assigned.iter().any(|at| referred.contains(at)))
    };
    if events == [Event::Insert] || !removes_keys(catalog.referred(table.id)) {
        return false;
    }
    let tables = catalog.collections();
    let has_routines = !catalog.routines().is_empty();
    let may_call = |table: &Collection| {
        let mut actions = table
            .references
            .iter()
            .flat_map(|key| [key.on_delete, key.on_update]);
        table.triggers.iter().any(|trigger| !trigger.is_async)
            || actions.any(|action| action == ReferenceAction::SetDefault)
    };
    if !has_routines && !tables.iter().any(|table| may_call(table)) {
        return false;
    }
    let acts = |action| {
        !matches!(
            action,
            ReferenceAction::NoAction | ReferenceAction::Restrict
        )
    };
    // A foreign key to a partitioned table also acts for its partitions.
    let with_ancestors = |table: &Collection| {
        let above = std::iter::successors(catalog.parent(table), |own| catalog.parent(own));
        Vec::from_iter(above.map(|own| own.id).chain([table.id]))
    };
    let (mut reached, mut next): (Vec<CollectionId>, _) = (Vec::new(), with_ancestors(table));
    while let Some(id) = next.pop() {
        for other in &tables {
            let mut keys = other.references.iter().filter(|key| key.to == id);
            let updates = keys
                .clone()
                .any(|key| acts(key.on_update) || key.on_delete == ReferenceAction::SetNull);
            if has_routines && updates && derived::has_calling_rules(other, context) {
                return true;
            }
            if keys.any(|key| acts(key.on_delete) || acts(key.on_update))
                && !reached.contains(&other.id)
            {
                if may_call(other) {
                    return true;
                }
                reached.push(other.id);
                next.push(other.id);
            }
        }
    }
    false
}

fn condition_of(
    binder: &mut Binder<'_>,
    table: &Collection,
    trigger: &Trigger,
) -> Result<Option<Condition>> {
    let Some(text) = &trigger.condition else {
        return Ok(None);
    };
    let (versions, bound) = when(binder, table, &parse::expression(text)?)?;
    let mut reads = Vec::new();
    let expr = positioned(bound, &mut |id| {
        let (is_new, at) = versions.find(id)?;
        let read = (is_new, at, table.columns[at].data_type);
        Some(
            reads
                .iter()
                .position(|known| *known == read)
                .unwrap_or_else(|| {
                    reads.push(read);
                    reads.len() - 1
                }),
        )
    })?;
    Ok(Some(Condition { expr, reads }))
}

/// Builds the scope of a trigger's condition: the relations `old` and `new`, with fresh column ids.
pub(in crate::bind) fn versions(
    binder: &mut Binder<'_>,
    table: &Collection,
) -> Result<(Versions, Scope)> {
    let mut row = |name: &str| -> Result<(Vec<ColumnId>, NamedRelation)> {
        let ids = Vec::from_iter(binder.columns_of(table).iter().map(|own| own.id));
        let columns = table.shown().map(|(at, column)| NamedColumn {
            name: column.name.clone(),
            id: ids[at],
            data_type: column.data_type,
        });
        let mut relation = named(name.to_owned(), columns.collect(), None)?;
        relation.document = table.document().map(|at| ids[at]);
        Ok((ids, relation))
    };
    let ((old, old_relation), (new, new_relation)) = (row("old")?, row("new")?);
    let scope = Scope {
        relations: vec![old_relation, new_relation],
        merged: Vec::new(),
    };
    Ok((Versions { old, new }, scope))
}

/// Binds a trigger's `WHEN` condition, which cannot reference the enclosing statement. Unqualified names resolve in
/// `public`.
pub(in crate::bind) fn when(
    binder: &mut Binder<'_>,
    table: &Collection,
    written: &ast::Expr,
) -> Result<(Versions, Expr)> {
    let (versions, scope) = versions(binder, table)?;
    let (scopes, path) = (
        std::mem::replace(&mut binder.levels.scopes, vec![scope]),
        std::mem::take(&mut binder.source.path),
    );
    let bound = resolve::unresolved(binder, |binder| {
        binder.clause_condition(written, "WHEN", "trigger WHEN conditions")
    });
    (binder.levels.scopes, binder.source.path) = (scopes, path);
    let bound = bound?;
    if bound.has_subquery() {
        let message = "cannot use subquery in trigger WHEN condition";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if bound.sequence_calls() > 0 {
        let what = "a built-in function with side effects in a trigger's WHEN condition";
        return Err(Failure::unsupported(what).with_hint("Test it in the trigger function."));
    }
    Ok((versions, bound))
}
