//! `CREATE`, `ALTER` and `DROP TRIGGER`, and what other schema changes do to triggers.
//!
//! A trigger is part of the definition of its table or view. Changing one takes the exclusive table lock, so no write that
//! was planned without it commits afterwards.

use std::sync::Arc;

use nodedb_bridge::runtime::until;
use nodedb_sql::name::fold;
use nodedb_sql::statement::trigger::{Action, Definition, Switch, TriggerStatement};
use nodedb_transaction::catalog::consumer::find;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::trigger::{names_column, renamed_condition};
use nodedb_transaction::catalog::type_use;
use nodedb_transaction::persist::changed::newest_commits;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::schema::View;
use nodedb_types::trigger::{Event, State, Timing, Trigger, Triggers};
use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState};
use sqlparser::ast::Ident;

use super::change::{DdlContext, Outcome};
use super::consumer::{self, Start};
use super::object::view::{self, Altering};
use super::object::{new_id, routine};
use super::stop::Stop;
use super::table::alter::revalidate_bodies;
use super::table::unchecked::{check_edges, may_skip_rows};

/// How long a type change waits for an async trigger. The trigger may itself be waiting for the table.
const EVENTS_WAIT_NS: u64 = 10_000_000_000;

/// A locked table or view.
struct Subject {
    /// For a view, [`View::as_table`].
    table: Arc<Collection>,
    view: Option<Arc<View>>,
}

impl Subject {
    /// `may`: checks the role's right, before and after the wait for the lock.
    async fn lock(
        ddl: &DdlContext,
        name: &RelationName,
        may: impl Fn(&Collection, &str) -> Result<()>,
        stop: &mut Stop,
    ) -> Result<Subject> {
        if let Some(found) = ddl.catalog().view(name) {
            may(&found.as_table(), "view")?;
            // Writes through the view hold the shared lock of its id.
            ddl.take(found.id, stop).await?;
            if let Some(view) = view::lock(ddl, name, stop).await? {
                let table = Arc::new(view.as_table());
                may(&table, "view")?;
                return Ok(Subject {
                    table,
                    view: Some(view),
                });
            }
        }
        let table = ddl.table(name, |table| may(table, "table"), stop).await?;
        Ok(Subject { table, view: None })
    }

    async fn lock_as_owner(
        ddl: &DdlContext,
        name: &RelationName,
        stop: &mut Stop,
    ) -> Result<Subject> {
        Subject::lock(
            ddl,
            name,
            |table, kind| ddl.owns(&table.access, kind, name),
            stop,
        )
        .await
    }

    /// Stores the definition with changed triggers. Fails with 2BP01 if a routine needs a trigger that is gone then.
    async fn change(
        &self,
        ddl: &DdlContext,
        change: impl FnOnce(&mut Triggers) -> Result<()>,
    ) -> Result<()> {
        let broken = routine::broken_over(ddl, &self.table.name);
        self.store(ddl, change).await?;
        refuse_broken_bodies(ddl, &self.table.name, &broken)
    }

    /// Stores the definition with changed triggers.
    async fn store(
        &self,
        ddl: &DdlContext,
        change: impl FnOnce(&mut Triggers) -> Result<()>,
    ) -> Result<()> {
        let mut triggers = self.table.triggers.clone();
        change(&mut triggers)?;
        triggers.sort_by(|a, b| a.name.cmp(&b.name));
        match &self.view {
            Some(old) => {
                let changed = View {
                    triggers,
                    ..View::clone(old)
                };
                view::replace(ddl, changed).await
            }
            None => {
                let changed = Collection {
                    triggers,
                    ..Collection::clone(&self.table)
                };
                let is_trusted_now = may_skip_rows(&self.table) && !may_skip_rows(&changed);
                ddl.replace(changed).await?;
                if is_trusted_now {
                    Box::pin(check_edges(ddl, &self.table)).await?;
                }
                Ok(())
            }
        }
    }

    /// The position of a trigger; 42704 if there is none of this name.
    fn find(&self, name: &str) -> Result<usize> {
        let found = self
            .table
            .triggers
            .iter()
            .position(|known| *known.name == *name);
        found.ok_or_else(|| {
            let table = &self.table.name;
            let message = format!("trigger \"{name}\" for table \"{table}\" does not exist");
            Failure::new(SqlState::UndefinedObject, message)
        })
    }

    fn taken(&self, name: &str) -> Failure {
        let table = &self.table.name;
        let message = format!("trigger \"{name}\" for relation \"{table}\" already exists");
        Failure::new(SqlState::DuplicateObject, message)
    }
}

/// Fails with 2BP01 if the unquoted body of a routine writes to a view that has lost the trigger or the rule for it (C1). `before`:
/// the routines that were invalid already.
pub(crate) fn refuse_broken_bodies(
    ddl: &DdlContext,
    view: &RelationName,
    before: &[Address],
) -> Result<()> {
    let mut broken = routine::broken_over(ddl, view).into_iter();
    let Some(routine) = broken.find(|routine| !before.contains(routine)) else {
        return Ok(());
    };
    let message = format!("{routine} needs a rule or an INSTEAD OF trigger of view \"{view}\"");
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Drop the function first."))
}

pub async fn run(
    ddl: &DdlContext,
    statement: TriggerStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = fold(&statement.name)?;
    let table = ddl.catalog().relation(&statement.table);
    match statement.action {
        Action::Create(definition) => create(ddl, &table?, &name, &definition, stop).await?,
        Action::Rename(to) => {
            let subject = Subject::lock_as_owner(ddl, &table?, stop).await?;
            let (at, to) = (subject.find(&name)?, fold(&to)?);
            if subject.find(&to).is_ok_and(|other| other != at) {
                return Err(subject.taken(&to));
            }
            let rename = |all: &mut Triggers| {
                Arc::make_mut(&mut all[at]).name = to.into();
                Ok(())
            };
            subject.change(ddl, rename).await?;
        }
        Action::Drop { if_exists } => {
            let dropped = async {
                delete(
                    ddl,
                    &Subject::lock_as_owner(ddl, &table?, stop).await?,
                    &name,
                )
                .await
            };
            let absent = [
                SqlState::UndefinedObject,
                SqlState::UndefinedTable,
                SqlState::InvalidSchemaName,
            ];
            match dropped.await {
                Err(failure) if if_exists && absent.contains(&failure.code()) => {
                    let message = failure
                        .message()
                        .replacen(" for table ", " for relation ", 1);
                    let notice =
                        Failure::new(SqlState::SuccessfulCompletion, message + ", skipping");
                    return Ok(Outcome::Skipped(notice));
                }
                dropped => dropped?,
            }
        }
    }
    Ok(Outcome::Done)
}

async fn create(
    ddl: &DdlContext,
    table: &RelationName,
    name: &str,
    definition: &Definition,
    stop: &mut Stop,
) -> Result<()> {
    let may = |found: &Collection, kind: &str| {
        let allowed = found.access.allows(ObjectKind::Table, &ddl.who());
        if allowed.has(Privilege::Trigger) {
            found.require_unmasked(found.kept(), &ddl.who(), "Creating a trigger")
        } else {
            Err(nodedb_expr::name::denied(kind, table))
        }
    };
    let subject = Subject::lock(ddl, table, may, stop).await?;
    check_clauses(&subject, definition)?;
    let optional = |name: &Option<Ident>| {
        name.as_ref()
            .map(|name| fold(name).map(Arc::from))
            .transpose()
    };
    let (old_table, new_table) = (
        optional(&definition.old_table)?,
        optional(&definition.new_table)?,
    );
    if old_table.is_some() && old_table == new_table {
        let message = "OLD TABLE name and NEW TABLE name cannot be the same";
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    let condition = definition.condition.as_ref().map(|written| {
        let catalog = ddl.catalog();
        let versions = nodedb_query::Operands::Versions(&subject.table);
        let written = catalog.with_routine_schemas(written, versions)?;
        let mut written = type_use::with_schemas(&catalog, written)?;
        let place = nodedb_query::Place::When(&subject.table);
        super::literals::fix_expression(ddl, place, &mut written)?;
        ddl.bind(|context| {
            nodedb_query::trigger_condition(&subject.table, definition, &written, context)
        })
    });
    let condition = condition.transpose()?;
    let routine = lock_function(ddl, definition, stop).await?;
    let old = subject
        .find(name)
        .ok()
        .map(|at| subject.table.triggers[at].clone());
    let was_async = old.as_ref().is_some_and(|old| old.is_async);
    if definition.is_async || was_async {
        // Its function runs as the owner.
        ddl.owns(&subject.table.access, "table", table)?;
    }
    let id = match &old {
        Some(_) if !definition.or_replace => return Err(subject.taken(name)),
        Some(old) if old.constraint.is_some() => {
            let message =
                format!("trigger \"{name}\" for relation \"{table}\" is a constraint trigger");
            return Err(Failure::new(SqlState::DuplicateObject, message));
        }
        Some(_) if was_async != definition.is_async => {
            let what = "replacing a trigger by one that differs in ASYNC";
            return Err(
                Failure::unsupported(what).with_hint("Drop the trigger and create it again.")
            );
        }
        Some(old) => old.id,
        None => new_id(ddl, stop).await?,
    };
    let trigger = Trigger {
        id,
        name: name.into(),
        timing: definition.timing,
        events: definition.events.clone(),
        columns: positions(&subject.table, &definition.columns)?,
        is_per_row: definition.is_per_row,
        is_async: definition.is_async,
        condition,
        routine,
        arguments: definition.arguments.clone().into(),
        old_table,
        new_table,
        constraint: definition.constraint,
        state: State::Enabled,
        comment: old.and_then(|old| old.comment.clone()),
    };
    let put = |all: &mut Triggers| {
        all.retain(|known| known.id != id);
        all.push(Arc::new(trigger));
        Ok(())
    };
    subject.change(ddl, put).await?;
    if definition.is_async && !was_async {
        subject.table.refuse_partitioned("an async trigger")?;
        consumer::create(ddl, id, &[subject.table.id], Start::AfterCommit, stop).await?;
    }
    Ok(())
}

/// Updates a locked partition's copies of its parent's row triggers. A changed trigger is in both `removed` and `added`.
/// Fails with 42710 if an added trigger has the same name as one of the partition's own triggers.
pub(super) async fn replace_copies(
    ddl: &DdlContext,
    (parent, table): (&Collection, Arc<Collection>),
    (removed, added): (&[Arc<Trigger>], &[Arc<Trigger>]),
    stop: &mut Stop,
) -> Result<()> {
    let (subject, mut copies) = (Subject { table, view: None }, Vec::new());
    let is_removed = |name: &str| removed.iter().any(|old| *old.name == *name);
    for trigger in added {
        if subject.find(&trigger.name).is_ok() && !is_removed(&trigger.name) {
            return Err(subject.taken(&trigger.name));
        }
        let columns = trigger
            .columns
            .iter()
            .filter_map(|at| subject.table.column(&parent.columns[*at].name));
        // A copy keeps its state unless that is what has changed.
        let old = removed
            .iter()
            .find(|old| (old.id, old.state) == (trigger.id, trigger.state));
        let state = old
            .and_then(|old| subject.find(&old.name).ok())
            .map_or(trigger.state, |at| subject.table.triggers[at].state);
        copies.push(Arc::new(Trigger {
            id: new_id(ddl, stop).await?,
            columns: columns.collect(),
            comment: None,
            state,
            ..Trigger::clone(trigger)
        }));
    }
    let replace = |all: &mut Triggers| {
        all.retain(|known| !is_removed(&known.name));
        all.extend(copies);
        Ok(())
    };
    subject.change(ddl, replace).await
}

/// The id of the trigger's function, which cannot be dropped before the commit.
async fn lock_function(
    ddl: &DdlContext,
    definition: &Definition,
    stop: &mut Stop,
) -> Result<CollectionId> {
    // Dumps write a built-in function with its schema.
    let parts = definition
        .function
        .0
        .iter()
        .filter_map(|part| part.as_ident());
    let (schema, name) = match &Vec::from_iter(parts.map(nodedb_sql::name::lowered))[..] {
        [schema, name] if schema == "pg_catalog" => (Some(schema.clone()), name.clone()),
        _ => ddl.catalog().schema_and_name(&definition.function)?,
    };
    let missing = || {
        let message = format!(
            "function {}() does not exist",
            nodedb_sql::print::text(&definition.function)
        );
        Failure::new(SqlState::UndefinedFunction, message)
    };
    let mut built_in = nodedb_expr::routine::library().filter(|own| own.is_trigger());
    let is_named = |own: &RelationName| {
        **own == *name && schema.as_ref().is_none_or(|given| given == own.schema())
    };
    if let Some(routine) = built_in.find(|own| is_named(&own.name)) {
        return Ok(routine.id);
    }
    let overloads = ddl.catalog().routines_called(schema.as_deref(), &name)?;
    let Some(found) = overloads
        .iter()
        .find(|routine| routine.inputs().next().is_none())
    else {
        return Err(missing());
    };
    if !found
        .access
        .allows(ObjectKind::Routine, &ddl.who())
        .has(Privilege::Execute)
    {
        return Err(nodedb_expr::name::denied("function", &found.name));
    }
    let routine = super::object::routine::refer_to(ddl, &found.key(), stop)
        .await?
        .ok_or_else(missing)?;
    if !routine.is_trigger() {
        let message = format!("function {} must return type trigger", routine.name);
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    Ok(routine.id)
}

/// Refuses combinations of clauses that PostgreSQL refuses.
fn check_clauses(subject: &Subject, new: &Definition) -> Result<()> {
    let (name, is_view) = (&subject.table.name, subject.view.is_some());
    if subject.table.require_table().is_err() {
        let message = format!("relation \"{name}\" cannot have triggers");
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    let (is_instead, has) = (new.timing == Timing::InsteadOf, |event| {
        new.events.contains(&event)
    });
    let has_transitions = new.old_table.is_some() || new.new_table.is_some();
    let wrong_kind = [
        (
            !is_view && is_instead,
            "Tables cannot have INSTEAD OF triggers.",
        ),
        (
            is_view && !is_instead && new.is_per_row,
            "Views cannot have row-level BEFORE or AFTER triggers.",
        ),
        (
            is_view && has(Event::Truncate),
            "Views cannot have TRUNCATE triggers.",
        ),
        (
            is_view && has_transitions,
            "Triggers on views cannot have transition tables.",
        ),
    ];
    if let Some((_, detail)) = wrong_kind.iter().find(|(is_so, _)| *is_so) {
        let message = format!("\"{name}\" is a {}", if is_view { "view" } else { "table" });
        return Err(Failure::new(SqlState::WrongObjectType, message).with_detail(*detail));
    }
    let (unsupported, invalid) = (
        SqlState::FeatureNotSupported,
        SqlState::InvalidObjectDefinition,
    );
    #[rustfmt::skip]
    let rules = [
        (new.is_per_row && has(Event::Truncate), unsupported, "TRUNCATE FOR EACH ROW triggers are not supported"),
        (is_instead && !new.is_per_row, unsupported, "INSTEAD OF triggers must be FOR EACH ROW"),
        (is_instead && new.condition.is_some(), unsupported, "INSTEAD OF triggers cannot have WHEN conditions"),
        (is_instead && !new.columns.is_empty(), unsupported, "INSTEAD OF triggers cannot have column lists"),
        (has_transitions && new.timing != Timing::After, invalid, "transition table name can only be specified for an AFTER trigger"),
        (has_transitions && has(Event::Truncate), unsupported, "TRUNCATE triggers with transition tables are not supported"),
        (has_transitions && new.events.len() > 1, unsupported, "transition tables cannot be specified for triggers with more than one event"),
        (has_transitions && !new.columns.is_empty(), unsupported, "transition tables cannot be specified for triggers with column lists"),
        (new.new_table.is_some() && has(Event::Delete), invalid, "NEW TABLE can only be specified for an INSERT or UPDATE trigger"),
        (new.old_table.is_some() && has(Event::Insert), invalid, "OLD TABLE can only be specified for a DELETE or UPDATE trigger"),
        (new.is_async && (new.timing != Timing::After || !new.is_per_row), unsupported, "ASYNC triggers must be AFTER and FOR EACH ROW"),
        (new.is_async && !new.columns.is_empty(), unsupported, "ASYNC triggers cannot have column lists; compare OLD and NEW in WHEN"),
        (new.is_async && has_transitions, unsupported, "ASYNC triggers cannot have transition tables"),
        (new.is_async && new.constraint.is_some(), unsupported, "constraint triggers cannot be ASYNC"),
        (has_transitions && new.is_per_row && (subject.table.is_partitioned() || subject.table.bound().is_some()), unsupported, "ROW triggers with transition tables are not supported on partitioned tables and partitions"),
        (subject.table.columns.is_empty(), unsupported, "triggers on a table without columns are not supported"),
    ];
    match rules.iter().find(|(is_broken, ..)| *is_broken) {
        Some((_, code, message)) => Err(Failure::new(*code, *message)),
        None => Ok(()),
    }
}

/// The columns of `UPDATE OF`.
fn positions(table: &Collection, names: &[Ident]) -> Result<Vec<usize>> {
    let mut all = Vec::new();
    for name in names {
        let name = fold(name)?;
        let Some(at) = table.target_column(&name) else {
            let message = format!(
                "column \"{name}\" of relation \"{}\" does not exist",
                table.name
            );
            return Err(Failure::new(SqlState::UndefinedColumn, message));
        };
        if all.contains(&at) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        all.push(at);
    }
    Ok(all)
}

async fn delete(ddl: &DdlContext, subject: &Subject, name: &str) -> Result<()> {
    let at = subject.find(name)?;
    let remove = |all: &mut Triggers| {
        all.remove(at);
        Ok(())
    };
    subject.change(ddl, remove).await
}

/// Locks the table or view that a trigger is defined on, when the trigger depends on an object that is being dropped.
pub(super) async fn lock_dependent(
    ddl: &DdlContext,
    table: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    Subject::lock(ddl, table, |_, _| Ok(()), stop)
        .await
        .map(drop)
}

/// Deletes a trigger that depends on a dropped object, unless the trigger is gone already. Routines that need the trigger
/// to write to its relation are dropped too, and the returned notices name them.
pub(super) async fn delete_dependent(
    ddl: &DdlContext,
    table: &RelationName,
    name: &str,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    if !ddl.catalog().has_relation(table) {
        return Ok(Vec::new());
    }
    let subject = Subject::lock(ddl, table, |_, _| Ok(()), stop).await?;
    let Ok(at) = subject.find(name) else {
        return Ok(Vec::new());
    };
    let broken = routine::broken_over(ddl, table);
    let remove = |all: &mut Triggers| {
        all.remove(at);
        Ok(())
    };
    subject.store(ddl, remove).await?;
    let altering = Altering::Drop {
        what: Address::part(table, Part::Trigger, name),
        cascade: true,
    };
    Box::pin(revalidate_bodies(ddl, table, &broken, &altering, stop)).await
}

/// Runs `COMMENT ON TRIGGER`.
pub(super) async fn describe(
    ddl: &DdlContext,
    table: &RelationName,
    name: &str,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let subject = Subject::lock_as_owner(ddl, table, stop).await?;
    let at = subject.find(name)?;
    let set = |all: &mut Triggers| {
        Arc::make_mut(&mut all[at]).comment = text;
        Ok(())
    };
    subject.change(ddl, set).await
}

/// `ALTER TABLE … ENABLE TRIGGER` and `DISABLE TRIGGER`, on a locked table.
pub(super) async fn switch(
    ddl: &DdlContext,
    table: Arc<Collection>,
    switch: &Switch,
) -> Result<Outcome> {
    let table = if switch.is_all {
        super::table::unchecked::switch(ddl, table, switch.state.fires()).await?
    } else {
        table
    };
    let subject = Subject { table, view: None };
    let named = switch
        .name
        .as_ref()
        .map(|name| subject.find(&fold(name)?))
        .transpose()?;
    let set = |all: &mut Triggers| {
        for (_, trigger) in all
            .iter_mut()
            .enumerate()
            .filter(|(at, _)| named.is_none_or(|named| named == *at))
        {
            if trigger.is_async && !switch.state.fires() {
                let what = format!("disabling the async trigger \"{}\"", trigger.name);
                return Err(Failure::unsupported(what)
                    .with_hint("Pause it with ALTER CONSUMER, or drop it."));
            }
            Arc::make_mut(trigger).state = switch.state;
        }
        Ok(())
    };
    subject.change(ddl, set).await.map(|()| Outcome::Done)
}

/// Returns the table's triggers that use the column at position `at`.
pub(super) fn dependents(table: &Collection, at: usize) -> Vec<Address> {
    let name = &table.columns[at].name;
    let triggers = table
        .triggers
        .iter()
        .filter(|trigger| names_column(trigger, at, name));
    triggers
        .map(|trigger| Address::part(&table.name, Part::Trigger, &trigger.name))
        .collect()
}

/// Fails with 0A000 if a trigger names a column whose type is about to change.
pub(super) fn refuse_new_type(table: &Collection, at: usize) -> Result<()> {
    let Some(trigger) = dependents(table, at).into_iter().next() else {
        return Ok(());
    };
    let message = "cannot alter type of a column used in a trigger definition";
    let detail = format!("{trigger} depends on column \"{}\"", table.columns[at].name);
    Err(Failure::new(SqlState::FeatureNotSupported, message).with_detail(detail))
}

/// Waits until the async triggers of a locked table have read all its events, or fails with 55000. A type change needs that,
/// because waiting events are cast without its `USING`.
pub(super) async fn wait_for_events(
    ddl: &DdlContext,
    table: &Collection,
    stop: &mut Stop,
) -> Result<()> {
    let worker = ddl.worker();
    let (runtime, committed) = (&*worker.runtime, worker.catalog.load());
    let triggers = table.triggers.iter().filter(|own| own.is_async);
    for trigger in triggers.filter_map(|own| find(&committed, own.id)) {
        let status = worker.node.sessions.consumers.of(trigger.id);
        let (now, progress) = (worker.node.clock.next(), status.progress());
        if progress.is_paused
            && !table.is_partitioned()
            && let Ok(newest) = newest_commits(worker, &[table.id], now).await
            && newest.iter().all(|at| *at < progress.position.commit_ts)
        {
            continue;
        }
        let due_ns = Some(runtime.now_ns() + EVENTS_WAIT_NS);
        let waited = until(runtime, due_ns, status.wait_for(now, 0));
        if !matches!(stop.unless(waited).await?, Some(Ok(()))) {
            let message = format!(
                "cannot convert a column with USING while events wait for trigger {}",
                trigger.name
            );
            let hint = "Resume the trigger if it is paused, and run WAIT FOR CONSUMER first.";
            let failure = Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
            return Err(failure.with_hint(hint));
        }
    }
    Ok(())
}

/// Renames a column in the `WHEN` conditions of a table's triggers.
pub(super) fn rename_column(table: &mut Collection, from: &str, to: &str) -> Result<()> {
    for trigger in &mut table.triggers {
        let Some(condition) = &trigger.condition else {
            continue;
        };
        if let Some(renamed) = renamed_condition(condition, from, to)? {
            Arc::make_mut(trigger).condition = Some(renamed);
        }
    }
    Ok(())
}
