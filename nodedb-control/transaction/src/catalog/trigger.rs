//! Triggers in the definition of a table or a view: their stored form, and the columns that they name.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_sql::print::Edits;
use nodedb_sql::{name, parse};
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::trigger::{Event, State, Timing, Trigger, Triggers};
use nodedb_types::{CollectionId, Result};
use serde_json::{Map, Value as Json, json};
use sqlparser::ast::Expr;

use super::Snapshot;
use super::object::Object;

const CONSTRAINTS: [(&str, ReferenceTiming); 3] = [
    ("not deferrable", ReferenceTiming::Always),
    ("immediate", ReferenceTiming::Immediate),
    ("deferred", ReferenceTiming::Deferred),
];

/// Stores `triggers` in the JSON definition of a table or a view, under the key `triggers`. Does nothing if there are none.
pub(super) fn put(definition: &mut Map<String, Json>, triggers: &Triggers) {
    let encode = |trigger: &Arc<Trigger>| {
        let constraint = CONSTRAINTS
            .iter()
            .find(|(_, timing)| trigger.constraint == Some(*timing));
        json!({
            "id": trigger.id.0,
            "name": &*trigger.name,
            "timing": trigger.timing.name(),
            "events": trigger.events.iter().map(|event| event.name()).collect::<Vec<_>>(),
            "columns": trigger.columns,
            "per_row": trigger.is_per_row,
            "async": trigger.is_async,
            "condition": trigger.condition,
            "routine": trigger.routine.0,
            "arguments": &*trigger.arguments,
            "old_table": trigger.old_table.as_deref(),
            "new_table": trigger.new_table.as_deref(),
            "constraint": constraint.map(|(name, _)| name),
            "state": trigger.state.letter(),
            "comment": trigger.comment,
        })
    };
    if !triggers.is_empty() {
        definition.insert("triggers".to_owned(), triggers.iter().map(encode).collect());
    }
}

/// Reads the triggers from the JSON definition of a table or a view. Returns `None` if they are corrupt.
pub(super) fn member(definition: &Json) -> Option<Triggers> {
    match definition.get("triggers") {
        None => Some(Vec::new()),
        Some(all) => all.as_array()?.iter().map(decode).collect(),
    }
}

fn decode(json: &Json) -> Option<Arc<Trigger>> {
    let text = |name: &str| json.get(name).and_then(Json::as_str);
    let id = |name: &str| Some(CollectionId(json.get(name)?.as_u64()?.try_into().ok()?));
    let list = |name: &str| Some(json.get(name)?.as_array()?.iter());
    let event = |name: &Json| Event::ALL.into_iter().find(|event| name == event.name());
    let constraint = |name| CONSTRAINTS.iter().find(|(known, _)| *known == name);
    Some(Arc::new(Trigger {
        id: id("id")?,
        name: text("name")?.into(),
        timing: Timing::ALL
            .into_iter()
            .find(|timing| text("timing") == Some(timing.name()))?,
        events: list("events")?.map(event).collect::<Option<_>>()?,
        columns: list("columns")?
            .map(|at| at.as_u64()?.try_into().ok())
            .collect::<Option<_>>()?,
        is_per_row: json.get("per_row")?.as_bool()?,
        is_async: json.get("async") == Some(&Json::Bool(true)),
        condition: text("condition").map(str::to_owned),
        routine: id("routine")?,
        arguments: list("arguments")?
            .map(|a| a.as_str().map(str::to_owned))
            .collect::<Option<_>>()?,
        old_table: text("old_table").map(Arc::from),
        new_table: text("new_table").map(Arc::from),
        constraint: match text("constraint") {
            Some(name) => Some(constraint(name)?.1),
            None => None,
        },
        state: State::ALL
            .into_iter()
            .find(|state| text("state") == Some(state.letter()))?,
        comment: text("comment").map(str::to_owned),
    }))
}

/// Returns the catalog without the triggers whose function no longer exists. A crash leaves such triggers behind if their
/// function was temporary. They stay in the stored rows, so `retire` gets the id of each such function, which must not be
/// given out again.
pub(crate) fn without_orphans(catalog: Snapshot, retire: &dyn Fn(CollectionId)) -> Snapshot {
    let built_in = nodedb_expr::routine::library().map(|routine| routine.id);
    let mut routines: BTreeSet<_> = built_in.collect();
    routines.extend(catalog.all_routines().map(|routine| routine.id));
    let kept = |all: &Triggers| {
        let functions = all.iter().map(|trigger| trigger.routine);
        functions
            .filter(|id| !routines.contains(id))
            .for_each(retire);
        let mut kept = all.clone();
        kept.retain(|trigger| routines.contains(&trigger.routine));
        (kept.len() < all.len()).then_some(kept)
    };
    let mut next = catalog.clone();
    for table in catalog.all_collections() {
        if let Some(triggers) = kept(&table.triggers) {
            let mut table = table.clone();
            Arc::make_mut(&mut table).triggers = triggers;
            next = next.with_collection(table);
        }
    }
    for view in catalog.all_views() {
        if let Some(triggers) = kept(&view.triggers) {
            let mut view = view.clone();
            Arc::make_mut(&mut view).triggers = triggers;
            next = next.with_object(Object::View(view));
        }
    }
    next
}

/// Renames a column in a trigger's `WHEN` condition. Returns `None` if the condition does not name that column.
///
/// A condition has no subqueries, so every column reference in it has the form `old.name` or `new.name`.
pub fn renamed_condition(condition: &str, from: &str, to: &str) -> Result<Option<String>> {
    let mut is_named = false;
    let text = Edits::default().text_with(&parse::expression(condition)?, &mut |part| {
        let Expr::CompoundIdentifier(parts) = part else {
            return None;
        };
        parts
            .get(1)
            .filter(|column| name::lowered(column) == from)?;
        is_named = true;
        let mut parts = parts.clone();
        parts[1] = name::ident(to);
        Some(Expr::CompoundIdentifier(parts))
    });
    Ok(is_named.then_some(text))
}

/// Whether a trigger's `UPDATE OF` list or `WHEN` condition uses the column `name`, which is at position `at`.
pub fn names_column(trigger: &Trigger, at: usize, name: &str) -> bool {
    let is_in =
        |condition: &String| matches!(renamed_condition(condition, name, name), Ok(Some(_)));
    trigger.columns.contains(&at) || trigger.condition.as_ref().is_some_and(is_in)
}
