//! The `pg_stat_*` and `pg_statio_*` views. They list their objects, with the counters that control keeps. The others
//! are NULL.

use std::sync::Arc;

use nodedb_expr::catalog::{Counted, StateView};
use nodedb_expr::oid::{sequence_oid, table_oid};
use nodedb_types::Collection;
use nodedb_types::database::Database;

use super::monitoring::state;
use super::{Row, Snapshot, Table, index, named};

pub(super) static TABLES: &[Table] = &[
    named("pg_stat_all_tables", counted_tables),
    named("pg_stat_user_tables", counted_tables),
    named("pg_statio_all_tables", tables),
    named("pg_statio_user_tables", tables),
    named("pg_stat_all_indexes", counted_indexes),
    named("pg_stat_user_indexes", counted_indexes),
    named("pg_statio_all_indexes", indexes),
    named("pg_statio_user_indexes", indexes),
    named("pg_statio_all_sequences", sequences),
    named("pg_statio_user_sequences", sequences),
    named("pg_stat_xact_all_tables", tables),
    named("pg_stat_xact_user_tables", tables),
    // These views always have one row.
    named("pg_stat_archiver", |own| state(own, StateView::Archiver)),
    named("pg_stat_bgwriter", |own| state(own, StateView::Checkpoints)),
    named("pg_stat_recovery_prefetch", |_| vec![Row::new()]),
    named("pg_stat_wal", |own| state(own, StateView::Wal)),
    named("pg_stat_database", databases),
    named("pg_stat_database_conflicts", conflicts),
    named("pg_stat_replication", |own| {
        state(own, StateView::Replication)
    }),
];

/// Whether the view `name` of `pg_catalog` shows counters that the cores keep.
pub fn has_core_counters(name: &str) -> bool {
    [
        "ndb_groups",
        "pg_stat_bgwriter",
        "pg_stat_database",
        "pg_stat_wal",
    ]
    .contains(&name)
}

fn relation(oid: i64, name: &nodedb_types::RelationName) -> Row {
    row! { relid: oid, schemaname: name.schema(), relname: &**name }
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    let all = snapshot.catalog.collections();
    all.iter()
        .map(|table| relation(table_oid(table), &table.name))
        .collect()
}

fn counted_tables(snapshot: &Snapshot) -> Vec<Row> {
    let row = |table: &Arc<Collection>| {
        let counters = snapshot.catalog.counters(Counted::Table(table));
        [relation(table_oid(table), &table.name), counters].concat()
    };
    snapshot.catalog.collections().iter().map(row).collect()
}

fn index_row(own: &index::Listed) -> Row {
    let index = row! { indexrelid: own.oid, indexrelname: &*own.index.name };
    [relation(table_oid(&own.table), &own.table.name), index].concat()
}

fn counted_indexes(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: &index::Listed| {
        let counted = Counted::Index(&own.table, (!own.is_primary).then_some(own.index.id));
        [index_row(own), snapshot.catalog.counters(counted)].concat()
    };
    index::all(&snapshot.catalog).iter().map(row).collect()
}

fn indexes(snapshot: &Snapshot) -> Vec<Row> {
    index::all(&snapshot.catalog)
        .iter()
        .map(index_row)
        .collect()
}

fn sequences(snapshot: &Snapshot) -> Vec<Row> {
    snapshot
        .catalog
        .sequences()
        .iter()
        .map(|state| relation(sequence_oid(&state.definition), &state.definition.name))
        .collect()
}

fn database_row(own: &Database) -> Row {
    row! { datid: i64::from(own.id.oid()), datname: &*own.name }
}

fn databases(snapshot: &Snapshot) -> Vec<Row> {
    let counters = |own: &Database| snapshot.catalog.counters(Counted::Database(own.id));
    let all = snapshot.catalog.databases();
    all.iter()
        .map(|own| [database_row(own), counters(own)].concat())
        .chain(state(snapshot, StateView::SharedByDatabases))
        .collect()
}

/// Replication cancels no statement.
fn conflicts(snapshot: &Snapshot) -> Vec<Row> {
    let none = row! { confl_tablespace: 0, confl_lock: 0, confl_snapshot: 0, confl_bufferpin: 0, confl_deadlock: 0 };
    let all = snapshot.catalog.databases();
    all.iter()
        .map(|own| [database_row(own), none.clone()].concat())
        .collect()
}
