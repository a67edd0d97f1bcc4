//! What `ndb dump` must know about stored definitions.
//!
//! * `ndb_view_dependencies`: the views that each view reads, materialized or not, which must be created before it.
//! * `ndb_shadowed_definitions`: views and row policies of earlier releases, whose names were stored unresolved, where a
//!   later column would now capture one. They work, but cannot be dumped.

use std::collections::BTreeMap;

use super::lookup::collection_oid;
use super::{Row, Snapshot, Table, oid, table_of, text};
use crate::bind::{BindContext, is_policy_shadowed, is_view_shadowed};

pub(super) static TABLES: &[Table] = &[
    table_of(
        "pg_catalog",
        "ndb_view_dependencies",
        "relid oid, refrelid oid",
        view_dependencies,
    ),
    table_of(
        "pg_catalog",
        "ndb_shadowed_definitions",
        "kind text, name name, relid oid",
        shadowed,
    ),
];

fn view_dependencies(snapshot: &Snapshot) -> Vec<Row> {
    let views = snapshot.catalog.view_definitions();
    let ids: BTreeMap<_, _> = views.iter().map(|view| (&view.name, view.id)).collect();
    let mut rows = Vec::new();
    for view in &views {
        let reads = view.reads.iter().filter_map(|(name, _)| ids.get(name));
        rows.extend(
            reads.map(|read| vec![oid(collection_oid(view.id)), oid(collection_oid(*read))]),
        );
    }
    rows
}

fn shadowed(snapshot: &Snapshot) -> Vec<Row> {
    let context = BindContext {
        catalog: snapshot.catalog.clone(),
        session: &snapshot.session,
        text: "",
    };
    let row = |kind: &str, name: &str, id| vec![text(kind), text(name), oid(collection_oid(id))];
    let mut rows = Vec::new();
    for view in snapshot.catalog.views() {
        if is_view_shadowed(&view, &context) {
            rows.push(row("view", &view.name, view.id));
        }
    }
    for table in snapshot.catalog.collections() {
        for policy in &table.policies.all {
            let mut conditions = [&policy.using, &policy.check].into_iter().flatten();
            if conditions.any(|condition| is_policy_shadowed(&table, condition, &context)) {
                rows.push(row("policy", &policy.name, table.id));
            }
        }
    }
    rows
}
