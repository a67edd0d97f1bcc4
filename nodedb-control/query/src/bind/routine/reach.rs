//! Tells which tables a routine or the rules of a table can use.
//!
//! The answer comes from the words of its body, and of the routines, views and tables that these words can name. It errs
//! on the side of yes, which costs time, or makes a push check its constraints earlier.

use std::sync::Arc;

use nodedb_expr::routine::{Language, Routine, Words};
use nodedb_expr::user_type::Body;
use nodedb_sql::normalize::{Piece, pieces};
use nodedb_types::trigger::Trigger;
use nodedb_types::{Collection, CollectionId};

use crate::context::BindContext;

const GRAPH_TABLE: &str = "graph_table";
const SEQUENCE_WORDS: [&str; 5] = ["nextval", "currval", "lastval", "setval", "last_value"];

/// Whether a text may read a property graph, and so tables whose names it does not contain.
fn reads_graph(context: &BindContext<'_>, words: &Words) -> bool {
    let graphs = context.catalog.property_graphs();
    words.has(GRAPH_TABLE) || graphs.iter().any(|own| words.has(&own.view.name))
}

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
    reached(context, words).is_none_or(|all| all.tables.iter().any(is_it))
}

/// Whether one of the `triggers` may notice the effects of other calls in its statement. It must use a table or a sequence
/// for that.
pub(in crate::bind) fn may_see_effects(context: &BindContext<'_>, triggers: &[&Trigger]) -> bool {
    let mut words = Words::default();
    for trigger in triggers {
        words.add(trigger.condition.as_deref().unwrap_or_default());
        if let Some(function) = context.catalog.routine(trigger.routine) {
            words.add_routine(&function);
        }
    }
    !triggers.is_empty()
        && reached(context, words).is_none_or(|all| all.uses_sequences || !all.tables.is_empty())
}

/// Whether `test` may hold for one of the routines `called`, or for a routine that runs during their calls.
pub(in crate::bind) fn may_run(
    context: &BindContext<'_>,
    called: &[Arc<Routine>],
    test: fn(&Routine) -> bool,
) -> bool {
    if called.is_empty() {
        return false;
    }
    let mut words = Words::default();
    called.iter().for_each(|own| words.add_routine(own));
    reached(context, words).is_none_or(|all| {
        let triggers = all.tables.iter().flat_map(|own| &own.triggers);
        let mut functions = triggers.filter_map(|own| context.catalog.routine(own.routine));
        called.iter().chain(&all.routines).any(|own| test(own)) || functions.any(|own| test(&own))
    })
}

/// Whether the rows of `table` may decide what a call of `routine` can access. That is so if a row policy, a view or a
/// `SECURITY DEFINER` routine may read them during the call.
pub fn may_grant_access(
    context: &BindContext<'_>,
    table: &Arc<Collection>,
    routine: &Routine,
) -> bool {
    let mut words = Words::default();
    words.add_routine(routine);
    reached(context, words).is_none_or(|all| {
        let is_it = |other: &Arc<Collection>| root(context, other) == root(context, table);
        let is_trusted = all.has_other_rights || routine.attributes.is_security_definer;
        let tables = Vec::from_iter(all.tables.iter().map(|own| &**own));
        is_trusted && all.tables.iter().any(is_it)
            || read_by_rules(context, &tables).contains(&table.id)
    })
}

/// Returns the tables that the rules of `tables` may read, through their subqueries and routines. The rules are the row
/// policies, the checks, the defaults, the generated columns and all domains.
pub fn read_by_rules(context: &BindContext<'_>, tables: &[&Collection]) -> Vec<CollectionId> {
    // The texts of rules also name their own table, to qualify its columns. So they do not count as `words`.
    let (mut written, mut words) = (Words::default(), Words::default());
    add_domains(context, &mut written);
    for table in tables {
        add_rules(table, &mut written);
        let policies = table.policies.all.iter();
        for condition in policies.flat_map(|own| own.using.iter().chain(&own.check)) {
            condition.reads.iter().for_each(|(name, _)| words.add(name));
        }
    }
    if reads_graph(context, &written) {
        words.add(GRAPH_TABLE);
    }
    let routines = context.catalog.routines();
    for routine in routines.iter().filter(|own| written.has(&own.name)) {
        words.add_routine(routine);
    }
    let roots = reached(context, words)
        .map(|all| Vec::from_iter(all.tables.iter().map(|own| root(context, own))));
    let mut all = context.catalog.collections();
    all.retain(|own| (roots.as_ref()).is_none_or(|roots| roots.contains(&root(context, own))));
    all.iter().map(|own| own.id).collect()
}

/// Whether the actions of a rule may read a table that they write, other than as the target of the write.
pub fn reads_own_writes(context: &BindContext<'_>, rule: &Routine) -> bool {
    let all = Vec::from_iter(pieces(&rule.source).filter(|own| !own.is_blank));
    // A name before a dot is a schema, or it qualifies a column.
    let is_name = |pair: &&[Piece<'_>]| pair[1].text != "." && pair[0].text != ".";
    let (mut written, mut read, mut before) = (Words::default(), Words::default(), ["", ""]);
    for name in all.windows(2).filter(is_name).map(|pair| pair[0].text) {
        match before {
            ["INSERT", "INTO"] | ["DELETE", "FROM"] | [_, "UPDATE"] => written.add(name),
            _ => read.add(name),
        }
        before = [before[1], name];
    }
    let tables = reached(context, read).map(|all| all.tables);
    tables.is_none_or(|all| all.iter().any(|own| written.has(&own.name)))
}

/// The topmost partitioned table above a table, or else the table itself.
fn root(context: &BindContext<'_>, table: &Arc<Collection>) -> CollectionId {
    let above = std::iter::successors(Some(table.clone()), |own| context.catalog.parent(own));
    above.last().map_or(table.id, |own| own.id)
}

/// What a text may use.
#[derive(Default)]
struct Reached {
    tables: Vec<Arc<Collection>>,
    /// The routines that it may call, without those of triggers.
    routines: Vec<Arc<Routine>>,
    /// Whether it may use a view or a routine that has the rights of its owner.
    has_other_rights: bool,
    uses_sequences: bool,
}

/// Returns what a text with these words may use, or `None` if it may use any table.
fn reached(context: &BindContext<'_>, mut words: Words) -> Option<Reached> {
    let (catalog, mut found) = (&context.catalog, Reached::default());
    let (mut routines, mut views, mut tables) =
        (catalog.routines(), catalog.views(), catalog.collections());
    // An operator or a cast calls a function that the text does not name.
    let indirect = catalog.indirect_routines().iter();
    indirect
        .filter(|own| own.function().is_some())
        .for_each(|own| words.add(&own.source));
    while !words.has("execute") && !reads_graph(context, &words) {
        let known = words.count();
        for routine in Vec::from_iter(routines.extract_if(.., |own| words.has(&own.name))) {
            found.has_other_rights |= routine.attributes.is_security_definer;
            words.add_routine(&routine);
            found.routines.push(routine);
        }
        for view in Vec::from_iter(views.extract_if(.., |own| words.has(&own.name))) {
            found.has_other_rights |= !view.options.is_invoker();
            words.add(&view.query);
        }
        for table in Vec::from_iter(tables.extract_if(.., |own| words.has(&own.name))) {
            add_table(context, &table, &mut words);
            found.tables.push(table);
        }
        if words.count() == known {
            found.uses_sequences = SEQUENCE_WORDS.iter().any(|word| words.has(word));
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
    add_rules(table, words);
}

/// Adds the words of the checks and defaults of all domains. A value can reach one without a text that names it.
fn add_domains(context: &BindContext<'_>, words: &mut Words) {
    for own in context.catalog.user_types() {
        if let Body::Domain(domain) = &own.body {
            let checks = domain.checks.iter().map(|check| &*check.condition);
            (checks.chain(domain.default.as_deref())).for_each(|text| words.add(text));
        }
    }
}

/// Adds the words of a table's policies, defaults, generated columns and checks.
fn add_rules(table: &Collection, words: &mut Words) {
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
