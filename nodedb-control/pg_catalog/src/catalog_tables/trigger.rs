//! Triggers as `pg_trigger`, `information_schema.triggers` and `pg_get_triggerdef` show them.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::name::{PG_CATALOG, qualified};
use nodedb_expr::oid::{collection_oid, table_oid};
use nodedb_sql::name::ident;
use nodedb_sql::print;
use nodedb_sql::statement::trigger::{Action, Definition, TriggerStatement};
use nodedb_types::name::Sought;
use nodedb_types::quote::quoted;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::trigger::{Event, Timing, Trigger};
use nodedb_types::{Collection, RelationName, Value};
use sqlparser::ast::{Expr, Ident, ObjectName};

use super::{NULL, Snapshot, Table, Values, int, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "pg_trigger",
        "oid, tgrelid, tgparentid, tgname, tgfoid, tgtype, tgenabled, tgisinternal, tgconstrrelid,
         tgconstrindid, tgconstraint, tgdeferrable, tginitdeferred, tgnargs, tgattr, tgargs, tgqual,
         tgoldtable, tgnewtable",
        pg_trigger,
    ),
    table_of(
        "triggers",
        "trigger_catalog, trigger_schema, trigger_name, event_manipulation, event_object_catalog,
         event_object_schema, event_object_table, action_order, action_condition, action_statement,
         action_orientation, action_timing, action_reference_old_table, action_reference_new_table,
         action_reference_old_row, action_reference_new_row, created",
        triggers,
    ),
];

/// Every trigger with its table or view.
pub(super) fn all(catalog: &Arc<dyn Catalog>) -> Vec<(Arc<Collection>, Arc<Trigger>)> {
    let views = catalog
        .views()
        .into_iter()
        .filter(|view| !view.triggers.is_empty());
    let tables = catalog
        .collections()
        .into_iter()
        .chain(views.map(|view| Arc::new(view.as_table())));
    let of_table = |table: Arc<Collection>| {
        table
            .triggers
            .clone()
            .into_iter()
            .map(move |t| (table.clone(), t))
    };
    tables.flat_map(of_table).collect()
}

/// For a trigger that a partition has copied from its parent table, returns the OID of the parent's trigger.
pub(super) fn original(
    catalog: &Arc<dyn Catalog>,
    table: &Collection,
    trigger: &Trigger,
) -> Option<i64> {
    let parent = catalog.parent(table)?;
    let mut all = parent.triggers.iter();
    let found = all.find(|own| own.is_per_row && own.name == trigger.name)?;
    Some(collection_oid(found.id))
}

/// `pg_trigger.tgtype`.
fn type_bits(trigger: &Trigger) -> i16 {
    let event = |event: &Event| match event {
        Event::Insert => 4,
        Event::Delete => 8,
        Event::Update => 16,
        Event::Truncate => 32,
    };
    let timing = match trigger.timing {
        Timing::After => 0,
        Timing::Before => 2,
        Timing::InsteadOf => 64,
    };
    i16::from(trigger.is_per_row) + timing + trigger.events.iter().map(event).sum::<i16>()
}

fn pg_trigger(snapshot: &Snapshot) -> Vec<Values> {
    let row = |(table, trigger): (Arc<Collection>, Arc<Trigger>)| {
        let numbers: Vec<String> = trigger
            .columns
            .iter()
            .map(|at| (at + 1).to_string())
            .collect();
        let arguments = trigger
            .arguments
            .iter()
            .flat_map(|argument| argument.bytes().chain([0]));
        let original = original(&snapshot.catalog, &table, &trigger);
        vec![
            oid(collection_oid(trigger.id)),
            oid(table_oid(&table)),
            oid(original.unwrap_or(0)),
            text(&*trigger.name),
            oid(collection_oid(trigger.routine)),
            Value::Int2(type_bits(&trigger)),
            text(trigger.state.letter()),
            Value::Bool(false),
            oid(0),
            oid(0),
            oid(0),
            Value::Bool(
                trigger
                    .constraint
                    .is_some_and(|timing| timing != ReferenceTiming::Always),
            ),
            Value::Bool(trigger.constraint == Some(ReferenceTiming::Deferred)),
            Value::Int2(trigger.arguments.len() as i16),
            text(numbers.join(" ")),
            Value::Bytea(arguments.collect()),
            trigger.condition.as_deref().into(),
            trigger.old_table.as_deref().into(),
            trigger.new_table.as_deref().into(),
        ]
    };
    let tables = snapshot.catalog.collections().into_iter();
    let unchecked = tables.filter(|table| table.properties.ignores_foreign_keys);
    let declared = all(&snapshot.catalog).into_iter().map(row);
    declared
        .chain(unchecked.map(|table| disabled_keys(&table)))
        .collect()
}

/// The row of `pg_trigger` that shows `DISABLE TRIGGER ALL`. In PostgreSQL, foreign keys are internal triggers.
fn disabled_keys(table: &Collection) -> Values {
    const AFTER_EACH_WRITTEN_ROW: i16 = 1 + 4 + 8 + 16;
    vec![
        oid(table_oid(table)),
        oid(table_oid(table)),
        oid(0),
        text("RI_ConstraintTrigger"),
        oid(0),
        Value::Int2(AFTER_EACH_WRITTEN_ROW),
        text("D"),
        Value::Bool(true),
        oid(0),
        oid(0),
        oid(0),
        Value::Bool(false),
        Value::Bool(false),
        Value::Int2(0),
        text(""),
        Value::Bytea(Vec::new()),
        NULL,
        NULL,
        NULL,
    ]
}

fn triggers(snapshot: &Snapshot) -> Vec<Values> {
    let (mut rows, who) = (Vec::new(), snapshot.catalog.who());
    let is_visible = |table: &Collection| {
        use nodedb_types::access::Privilege::{
            Delete, Insert, References, Trigger, Truncate, Update,
        };
        let allowed = table
            .access
            .allows(nodedb_types::access::ObjectKind::Table, &who);
        [Insert, Update, Delete, Truncate, References, Trigger]
            .into_iter()
            .any(|one| allowed.has(one))
    };
    for (table, trigger) in all(&snapshot.catalog)
        .into_iter()
        .filter(|(table, _)| is_visible(table))
    {
        let shown = definition(snapshot, &table, &trigger, true);
        let call = shown
            .find("EXECUTE FUNCTION ")
            .map_or("", |at| &shown[at..]);
        for event in trigger
            .events
            .iter()
            .filter(|event| **event != Event::Truncate)
        {
            let is_earlier = |other: &&Arc<Trigger>| {
                (other.timing, other.is_per_row) == (trigger.timing, trigger.is_per_row)
                    && other.events.contains(event)
                    && other.name <= trigger.name
            };
            let (database, schema) = (text(&snapshot.session.database), text(table.name.schema()));
            rows.push(vec![
                database.clone(),
                schema.clone(),
                text(&*trigger.name),
                text(event.name()),
                database,
                schema,
                text(&*table.name),
                int(table.triggers.iter().filter(is_earlier).count() as i32),
                condition(snapshot, &table, &trigger, false).into(),
                text(call),
                text(if trigger.is_per_row {
                    "ROW"
                } else {
                    "STATEMENT"
                }),
                text(trigger.timing.name()),
                trigger.old_table.as_deref().into(),
                trigger.new_table.as_deref().into(),
                NULL,
                NULL,
                NULL,
            ]);
        }
    }
    rows
}

fn condition(
    snapshot: &Snapshot,
    table: &Collection,
    trigger: &Trigger,
    is_pretty: bool,
) -> Option<String> {
    Some(snapshot.printed_when(table, trigger.condition.as_ref()?, is_pretty))
}

/// Returns the `CREATE TRIGGER` statement of a trigger, as `pg_get_triggerdef` prints it.
pub(super) fn definition(
    snapshot: &Snapshot,
    table: &Collection,
    trigger: &Trigger,
    is_pretty: bool,
) -> String {
    // The printer copies an identifier without quotes as it is, so one can carry finished text.
    let finished = Ident::new::<String>;
    let function = snapshot.catalog.routine(trigger.routine);
    let function =
        function.map(|own| ObjectName::from(finished(snapshot.trigger_function(&own.name))));
    let condition = condition(snapshot, table, trigger, is_pretty);
    // The events have a fixed order.
    let mut events = trigger.events.clone();
    let order = [Event::Insert, Event::Delete, Event::Update, Event::Truncate];
    events.sort_by_key(|event| order.iter().position(|own| own == event));
    print::text(&TriggerStatement {
        name: ident(&trigger.name),
        table: finished(snapshot.name_in_definition(&table.name, is_pretty)).into(),
        action: Action::Create(Box::new(Definition {
            or_replace: false,
            constraint: trigger.constraint,
            timing: trigger.timing,
            events,
            columns: trigger
                .columns
                .iter()
                .map(|at| ident(&table.columns[*at].name))
                .collect(),
            old_table: trigger.old_table.as_deref().map(ident),
            new_table: trigger.new_table.as_deref().map(ident),
            is_per_row: trigger.is_per_row,
            is_async: trigger.is_async,
            condition: condition.map(|text| Expr::Identifier(finished(text))),
            function: function.unwrap_or(ObjectName(Vec::new())),
            arguments: trigger.arguments.to_vec(),
        })),
    })
}

impl Snapshot {
    /// Returns the name of a trigger's function, with its schema unless the search path finds the function.
    fn trigger_function(&self, name: &RelationName) -> String {
        let exists = |other: &RelationName| {
            let all = self.catalog.routines_named(other);
            all.iter().any(|own| own.inputs().next().is_none())
        };
        if name.schema() == PG_CATALOG || self.names().is_visible(Sought::Other, name, exists) {
            quoted(name)
        } else {
            qualified(name)
        }
    }
}
