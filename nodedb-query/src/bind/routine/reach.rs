//! Tells which tables a routine or a row policy can use.
//!
//! The answer comes from the words of its body, and of the routines, views and tables that these words can name. It errs
//! on the side of yes, which costs time and cannot change a result.

use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine, Words};
use nodedb_types::{Collection, CollectionId};

use crate::context::BindContext;

/// With these words, a body can use a table whose name it does not contain.
const INDIRECT: [&str; 2] = ["execute", "graph_table"];

/// Whether one of the volatile routines among `called` may read or write `table`, or a table that refers to it.
pub(in crate::bind) fn may_see(
    context: &BindContext<'_>,
    mut called: Vec<Arc<Routine>>,
    table: &Arc<Collection>,
) -> bool {
    called.retain(|own| own.is_volatile() && !matches!(own.language, Language::Internal(_)));
    if called.is_empty() {
        return false;
    }
    called.sort_by_key(|own| own.id);
    called.dedup_by_key(|own| own.id);
    let mut words = Words::default();
    called.iter().for_each(|own| words.add_routine(own));
    let is_it = |other: &Arc<Collection>| {
        root(context, other) == root(context, table)
            || other.references.iter().any(|key| key.to == table.id)
    };
    reached(context, words).is_none_or(|all| all.iter().any(is_it))
}

/// Returns the tables that the row policies of `table` may read, through their subqueries and routines.
pub fn read_by_policies(context: &BindContext<'_>, table: &Collection) -> Vec<CollectionId> {
    let (mut written, mut words) = (Words::default(), Words::default());
    let policies = table.policies.all.iter();
    for condition in policies.flat_map(|own| own.using.iter().chain(&own.check)) {
        // The text itself also names the policy's own table, to qualify its columns.
        written.add(&condition.text);
        condition.reads.iter().for_each(|(name, _)| words.add(name));
    }
    let routines = context.catalog.routines();
    for routine in routines.iter().filter(|own| written.has(&own.name)) {
        words.add_routine(routine);
    }
    let roots =
        reached(context, words).map(|all| Vec::from_iter(all.iter().map(|own| root(context, own))));
    let mut all = context.catalog.collections();
    all.retain(|own| (roots.as_ref()).is_none_or(|roots| roots.contains(&root(context, own))));
    all.iter().map(|own| own.id).collect()
}

/// The topmost partitioned table above a table, or else the table itself.
fn root(context: &BindContext<'_>, table: &Arc<Collection>) -> CollectionId {
    let above = std::iter::successors(Some(table.clone()), |own| context.catalog.parent(own));
    above.last().map_or(table.id, |own| own.id)
}

/// Returns the tables that a text with these words may use, or `None` if it may use any.
fn reached(context: &BindContext<'_>, mut words: Words) -> Option<Vec<Arc<Collection>>> {
    let (catalog, mut found) = (&context.catalog, Vec::new());
    let (mut routines, mut views, mut tables) =
        (catalog.routines(), catalog.views(), catalog.collections());
    while !INDIRECT.iter().any(|word| words.has(word)) {
        let known = words.count();
        for routine in Vec::from_iter(routines.extract_if(.., |own| words.has(&own.name))) {
            words.add_routine(&routine);
        }
        for view in Vec::from_iter(views.extract_if(.., |own| words.has(&own.name))) {
            words.add(&view.query);
        }
        for table in Vec::from_iter(tables.extract_if(.., |own| words.has(&own.name))) {
            add_table(context, &table, &mut words);
            found.push(table);
        }
        if words.count() == known {
            return Some(found);
        }
    }
    None
}

/// Adds the words of what runs when a table is read or written.
fn add_table(context: &BindContext<'_>, table: &Collection, words: &mut Words) {
    let functions = table
        .triggers
        .iter()
        .filter_map(|own| context.catalog.routine(own.routine));
    functions.for_each(|function| words.add_routine(&function));
    let policies = table
        .policies
        .all
        .iter()
        .flat_map(|own| own.using.iter().chain(&own.check));
    let defaults = table
        .columns
        .iter()
        .filter_map(|own| own.default.as_deref());
    let checks = table.checks.iter().map(|own| &*own.condition);
    for text in policies.map(|own| &*own.text).chain(defaults).chain(checks) {
        words.add(text);
    }
}
