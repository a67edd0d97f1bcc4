//! The `pg_stat_*` and `pg_statio_*` views. They list their objects. The counters are not kept, and are NULL.

use super::lookup::table_oid;
use super::sequence::sequence_oid;
use super::{Row, Snapshot, Table, index, named};

pub(super) static TABLES: &[Table] = &[
    named("pg_stat_all_tables", tables),
    named("pg_stat_user_tables", tables),
    named("pg_statio_all_tables", tables),
    named("pg_statio_user_tables", tables),
    named("pg_stat_all_indexes", indexes),
    named("pg_stat_user_indexes", indexes),
    named("pg_statio_all_indexes", indexes),
    named("pg_statio_user_indexes", indexes),
    named("pg_statio_all_sequences", sequences),
    named("pg_statio_user_sequences", sequences),
    named("pg_stat_database", databases),
    named("pg_stat_database_conflicts", databases),
];

fn relation(oid: i64, name: &nodedb_types::RelationName) -> Row {
    row! { relid: oid, schemaname: name.schema(), relname: &**name }
}

fn tables(snapshot: &Snapshot) -> Vec<Row> {
    snapshot
        .catalog
        .collections()
        .iter()
        .map(|table| relation(table_oid(table), &table.name))
        .collect()
}

fn indexes(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: index::Listed| {
        [
            relation(table_oid(&own.table), &own.table.name),
            row! { indexrelid: own.oid, indexrelname: &*own.index.name },
        ]
        .concat()
    };
    index::all(&snapshot.catalog).into_iter().map(row).collect()
}

fn sequences(snapshot: &Snapshot) -> Vec<Row> {
    snapshot
        .catalog
        .sequences()
        .iter()
        .map(|state| relation(sequence_oid(&state.definition), &state.definition.name))
        .collect()
}

fn databases(snapshot: &Snapshot) -> Vec<Row> {
    snapshot
        .catalog
        .databases()
        .iter()
        .map(|own| row! { datid: i64::from(own.id.oid()), datname: &*own.name })
        .collect()
}
