//! `pg_catalog.ndb_shadowed_definitions`: views and row policies whose text no longer says what they mean, because
//! a column that was added later would capture one of its names. They work, but cannot be dumped.

use super::lookup::collection_oid;
use super::{Row, Snapshot, Table, oid, table_of, text};
use crate::bind::{BindContext, is_policy_shadowed, is_view_shadowed};

pub(super) static TABLES: &[Table] = &[table_of(
    "pg_catalog",
    "ndb_shadowed_definitions",
    "kind text, name name, relid oid",
    rows,
)];

fn rows(snapshot: &Snapshot) -> Vec<Row> {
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
