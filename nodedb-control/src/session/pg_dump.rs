//! Makes `pg_dump` fail if its output would lack something (C1). It knows only PostgreSQL's objects, and a job that runs it
//! sees only its exit code.
//!
//! Each check belongs to a step of `pg_dump`, so the tables and rows that a dump omits are not checked:
//!
//! 1. It sets the isolation of its transaction. The objects that belong to no table are checked, also if it dumps only
//!    some tables.
//! 2. It locks each table that it dumps. The table's definition is checked.
//! 3. It reads a table. The rows are checked.
//!
//! With the setting `allow_incomplete_dump`, the errors are warnings.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_ddl::table::incremental::{Analysis, State};
use nodedb_ddl::table::timeseries;
use nodedb_query::Bound;
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::transaction::Control;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::object::Kind;
use nodedb_transaction::node::Worker;
use nodedb_types::{Collection, Result};

const RESTRICTED_ACCESS: &str = "grants of restricted access";

/// Steps 1 and 2. Returns a message for the database, or for each table, of which the dump would lack something.
pub(super) fn omitted_definitions(
    worker: &Worker,
    catalog: &Arc<Snapshot>,
    statement: &Statement,
) -> Result<Vec<String>> {
    let mut all = Vec::new();
    match statement {
        Statement::Transaction(Control::Set(_)) => {
            all.extend(message(of_database(worker, catalog), "this database"));
        }
        Statement::Lock(lock) => {
            for (name, _) in &lock.tables {
                if let Some(table) = catalog.collection(&catalog.relation(name)?) {
                    all.extend(message(of_table(catalog, table), &place(table)));
                }
            }
        }
        _ => {}
    }
    Ok(all)
}

/// Step 3. Returns a message for each table of whose rows the dump would lack something.
pub(super) fn omitted_values(catalog: &Snapshot, bound: &Bound) -> Vec<String> {
    let of_rows = |table: &Arc<Collection>| {
        table.document().filter(|at| table.columns[*at].is_hidden)?;
        message(["undeclared fields of the documents"].into(), &place(table))
    };
    let read = bound.schema_versions().iter();
    Vec::from_iter(read.filter_map(|(id, _)| of_rows(catalog.collection_by_id(*id)?)))
}

fn place(table: &Collection) -> String {
    format!("table {}", shown(&table.name))
}

fn message(missing: BTreeSet<&str>, place: &str) -> Option<String> {
    let missing = Vec::from_iter(missing).join(", ");
    (!missing.is_empty()).then(|| format!("pg_dump leaves out the {missing} of {place}"))
}

/// Names the objects of a kind, unless `pg_dump` writes them.
fn of_kind(kind: Kind) -> Option<&'static str> {
    match kind {
        Kind::Type
        | Kind::Extension
        | Kind::View
        | Kind::Routine
        | Kind::Collation
        | Kind::Configuration
        | Kind::Publication
        | Kind::Subscription => None,
        // As in PostgreSQL, these belong to the server. Cold rows are dumped like any others.
        Kind::Tablespace | Kind::Slot => None,
        Kind::Schedule => Some("schedules"),
        Kind::Group => Some("consumer groups"),
        Kind::Webhook => Some("webhooks"),
        Kind::Graph => Some("property graphs"),
        Kind::Model => Some("models"),
        Kind::AuthProvider => Some("auth providers"),
        Kind::Peer => Some("peers"),
    }
}

fn of_database(worker: &Worker, catalog: &Arc<Snapshot>) -> BTreeSet<&'static str> {
    let mut missing = BTreeSet::new();
    for object in catalog.all_objects() {
        let header = object.header();
        missing.extend(of_kind(header.kind));
        missing.extend((!header.access.opened.is_empty()).then_some(RESTRICTED_ACCESS));
    }
    missing.extend(catalog.all_streams().next().map(|_| "change streams"));
    // `pg_dump` does not lock materialized views.
    for view in catalog
        .all_collections()
        .filter(|own| own.materialized.is_some())
    {
        missing.extend(of_table(catalog, view));
        missing.extend(freezes(worker, catalog, view).then_some("frozen buckets of views"));
    }
    missing
}

/// Whether a materialized view keeps the buckets whose rows the retention of its source deletes, or has deleted.
fn freezes(worker: &Worker, catalog: &Arc<Snapshot>, view: &Collection) -> bool {
    let Some(id) = view.consumer() else {
        return false;
    };
    let Ok(Analysis {
        query,
        bucket: Some(bucket),
        ..
    }) = Analysis::of(worker, catalog, view)
    else {
        return false;
    };
    let progress = worker.node.sessions.consumers.of(id).progress();
    State::of(&progress.position).deleted_before_us > i64::MIN
        || matches!(
            timeseries::retention(&query.sources[bucket.source]),
            Ok(Some(_))
        )
}

fn of_table(catalog: &Snapshot, table: &Collection) -> BTreeSet<&'static str> {
    let properties = &table.properties;
    let mut indexes = catalog.all_indexes();
    let has_invalid = indexes.any(|own| own.collection == table.id && catalog.is_invalid(own));
    let parts = [
        ("options of the topic", table.is_topic()),
        ("masks", !table.policies.masks.is_empty()),
        (RESTRICTED_ACCESS, !table.access.opened.is_empty()),
        ("embeddings", !properties.embeddings.is_empty()),
        ("sync options", properties.takes_part_in_sync()),
        ("history", properties.versioning.is_some()),
        ("period", properties.period.is_some()),
        (
            "disabled state of the foreign keys",
            properties.ignores_foreign_keys,
        ),
        ("invalid indexes and their constraints", has_invalid),
    ];
    let present = parts.into_iter().filter(|(_, exists)| *exists);
    present.map(|(name, _)| name).collect()
}
