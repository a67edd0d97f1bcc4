//! What `ndb dump` must know about stored definitions.
//!
//! * `ndb_view_dependencies`: the views, materialized views and property graphs that each of these reads.
//! * `ndb_versioned_tables` and `ndb_periods`: system time and valid time.
//! * `ndb_property_graphs`: each graph with the statement that creates it.
//! * `ndb_shadowed_definitions`: views and row policies with a name that is stored unqualified, because one alias hides
//!   another, and that a later column would now capture. They work, but cannot be dumped.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::oid::collection_oid;
use nodedb_expr::property_graph::PropertyGraph;
use nodedb_sql::print;
use nodedb_types::name::PUBLIC;
use nodedb_types::{Collection, RelationName, Value};
use sqlparser::ast::ObjectName;

use super::{NULL, Snapshot, Table, Values, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "ndb_view_dependencies",
        "relid, refrelid",
        view_dependencies,
    ),
    table_of(
        "ndb_versioned_tables",
        "relid, schema_name, table_name, since, retention",
        versioned_tables,
    ),
    table_of(
        "ndb_periods",
        "relid, schema_name, table_name, period_name, start_column, end_column",
        periods,
    ),
    table_of("ndb_shadowed_definitions", "kind, name, relid", shadowed),
    table_of(
        "ndb_property_graphs",
        "oid, schema_name, name, owner, definition",
        property_graphs,
    ),
];

/// The OID, the schema and the name of a table.
fn table_columns(table: &Collection) -> Values {
    vec![
        nodedb_expr::oid::table_oid(table).into(),
        table.name.schema().into(),
        (*table.name).into(),
    ]
}

fn versioned_tables(snapshot: &Snapshot) -> Vec<Values> {
    let row = |table: &Arc<Collection>| {
        let own = table.properties.versioning.as_ref()?;
        let retention = own
            .retention
            .as_ref()
            .map_or(Value::Null, |(text, _)| text.as_str().into());
        Some(
            [
                table_columns(table),
                vec![Value::TimestampTz(own.since_us), retention],
            ]
            .concat(),
        )
    };
    snapshot
        .catalog
        .collections()
        .iter()
        .filter_map(row)
        .collect()
}

fn periods(snapshot: &Snapshot) -> Vec<Values> {
    let row = |table: &Arc<Collection>| {
        let period = table.properties.period.as_ref()?;
        let [start, end] = period
            .columns
            .map(|at| table.columns[at].name.as_str().into());
        Some(
            [
                table_columns(table),
                vec![period.name.as_str().into(), start, end],
            ]
            .concat(),
        )
    };
    snapshot
        .catalog
        .collections()
        .iter()
        .filter_map(row)
        .collect()
}

fn property_graphs(snapshot: &Snapshot) -> Vec<Values> {
    let roles = snapshot.catalog.roles();
    let row = |graph: Arc<PropertyGraph>| {
        let owner = roles.iter().find(|role| role.id == graph.view.access.owner);
        let mut shown = PropertyGraph::clone(&graph);
        Arc::make_mut(&mut shown.view).query = snapshot.view_text(&graph.view);
        vec![
            oid(collection_oid(graph.view.id)),
            text(graph.name().schema()),
            text(&**graph.name()),
            owner.map_or(NULL, |role| text(&*role.name)),
            shown.definition().map_or(NULL, |mut tree| {
                let tables = tree.tables.iter_mut();
                tables.for_each(|element| omit_public(snapshot, &mut element.table));
                text(print::text(&tree))
            }),
        ]
    };
    let graphs = snapshot.catalog.property_graphs();
    graphs.into_iter().map(row).collect()
}

/// Removes the schema `public` from a table's name where the name alone means that table. A dump adds the schema.
fn omit_public(snapshot: &Snapshot, table: &mut ObjectName) {
    let parts = table.0.iter().filter_map(|part| part.as_ident());
    if let [schema, own] = Vec::from_iter(parts)[..]
        && schema.value == PUBLIC
        && snapshot.shown_name(&RelationName::new(PUBLIC, &own.value))
            == nodedb_types::quote::quoted(&own.value)
    {
        table.0.remove(0);
    }
}

fn view_dependencies(snapshot: &Snapshot) -> Vec<Values> {
    let mut views = super::pg_class::all_views(snapshot);
    views.extend(
        snapshot
            .catalog
            .property_graphs()
            .iter()
            .map(|graph| (collection_oid(graph.view.id), graph.view.clone())),
    );
    let oids: BTreeMap<_, _> = views.iter().map(|(oid, view)| (&view.name, *oid)).collect();
    let mut rows = Vec::new();
    for (own, view) in &views {
        let reads = view.reads.iter().filter_map(|(name, _)| oids.get(name));
        rows.extend(reads.map(|read| vec![oid(*own), oid(*read)]));
    }
    rows
}

fn shadowed(snapshot: &Snapshot) -> Vec<Values> {
    let row = |kind: &str, name: &str, id| vec![text(kind), text(name), oid(collection_oid(id))];
    let mut rows = Vec::new();
    for view in snapshot.catalog.views() {
        if snapshot.binder.is_view_shadowed(&view, snapshot) {
            rows.push(row("view", &view.name, view.id));
        }
    }
    for table in snapshot.catalog.collections() {
        for policy in &table.policies.all {
            let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
            if conditions.any(|condition| {
                snapshot
                    .binder
                    .is_policy_shadowed(&table, condition, snapshot)
            }) {
                rows.push(row("policy", &policy.name, table.first_id()));
            }
        }
    }
    rows
}
