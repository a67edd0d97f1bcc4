//! Tells whether a routine can use a table.
//!
//! The answer comes from the words of its body, and of the routines, views and tables that these words can name. It errs
//! on the side of yes, which costs time and cannot change a result.

use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine, Words};
use nodedb_types::Collection;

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
    let (catalog, mut words) = (&context.catalog, Words::default());
    called.iter().for_each(|own| words.add_routine(own));
    let root = |table: &Arc<Collection>| {
        let above = std::iter::successors(Some(table.clone()), |own| catalog.parent(own));
        above.last().map(|own| own.id)
    };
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
        for other in Vec::from_iter(tables.extract_if(.., |own| words.has(&own.name))) {
            if root(&other) == root(table) || other.references.iter().any(|key| key.to == table.id)
            {
                return true;
            }
            add_table(context, &other, &mut words);
        }
        if words.count() == known {
            return false;
        }
    }
    true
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
