//! The `pg_stat_get_*` functions. Each returns one column of a `pg_stat_*` view for one object.

use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::pseudo::{VOID, void};
use nodedb_types::{DataType, Result, Value};

use super::look;
use crate::catalog::lookup::CatalogLookup;
use crate::function::{Argument, Function, arguments, row};

/// The name of the function that shows the number of rows. They must be counted before a statement calls it.
pub const LIVE_ROWS: &str = "pg_stat_get_live_tuples";

const OBJECT: &[Argument] = &[Argument::Is(OID)];
const COUNT: DataType = DataType::Int8;
const TIME: DataType = DataType::TimestampTz;
const OF_TABLE: &str = "a column of `pg_stat_all_tables`";
const OF_DATABASE: &str = "a column of `pg_stat_database`";
const NO_EFFECT: &str = "no effect: the counters are always current";

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("pg_stat_get_numscans", OBJECT, COUNT, |v, l| of_relation(&["seq_scan", "idx_scan"], v, l), "the number of scans of a table or an index"),
    look(LIVE_ROWS, OBJECT, COUNT, |v, l| of_relation(&["n_live_tup"], v, l), OF_TABLE),
    look("pg_stat_get_dead_tuples", OBJECT, COUNT, |v, l| of_relation(&["n_dead_tup"], v, l), OF_TABLE),
    look("pg_stat_get_tuples_inserted", OBJECT, COUNT, |v, l| of_relation(&["n_tup_ins"], v, l), OF_TABLE),
    look("pg_stat_get_tuples_updated", OBJECT, COUNT, |v, l| of_relation(&["n_tup_upd"], v, l), OF_TABLE),
    look("pg_stat_get_tuples_hot_updated", OBJECT, COUNT, |v, l| of_relation(&["n_tup_hot_upd"], v, l), OF_TABLE),
    look("pg_stat_get_tuples_deleted", OBJECT, COUNT, |v, l| of_relation(&["n_tup_del"], v, l), OF_TABLE),
    look("pg_stat_get_vacuum_count", OBJECT, COUNT, |v, l| of_relation(&["vacuum_count"], v, l), OF_TABLE),
    look("pg_stat_get_autovacuum_count", OBJECT, COUNT, |v, l| of_relation(&["autovacuum_count"], v, l), OF_TABLE),
    look("pg_stat_get_analyze_count", OBJECT, COUNT, |v, l| of_relation(&["analyze_count"], v, l), OF_TABLE),
    look("pg_stat_get_autoanalyze_count", OBJECT, COUNT, |v, l| of_relation(&["autoanalyze_count"], v, l), OF_TABLE),
    look("pg_stat_get_last_vacuum_time", OBJECT, TIME, |v, l| of_relation(&["last_vacuum"], v, l), OF_TABLE),
    look("pg_stat_get_last_autovacuum_time", OBJECT, TIME, |v, l| of_relation(&["last_autovacuum"], v, l), OF_TABLE),
    look("pg_stat_get_last_analyze_time", OBJECT, TIME, |v, l| of_relation(&["last_analyze"], v, l), OF_TABLE),
    look("pg_stat_get_last_autoanalyze_time", OBJECT, TIME, |v, l| of_relation(&["last_autoanalyze"], v, l), OF_TABLE),
    look("pg_stat_get_db_numbackends", OBJECT, DataType::Int4, |v, l| of_database("numbackends", v, l), OF_DATABASE),
    look("pg_stat_get_db_xact_commit", OBJECT, COUNT, |v, l| of_database("xact_commit", v, l), OF_DATABASE),
    look("pg_stat_get_db_xact_rollback", OBJECT, COUNT, |v, l| of_database("xact_rollback", v, l), OF_DATABASE),
    look("pg_stat_get_db_tuples_inserted", OBJECT, COUNT, |v, l| of_database("tup_inserted", v, l), OF_DATABASE),
    look("pg_stat_get_db_tuples_updated", OBJECT, COUNT, |v, l| of_database("tup_updated", v, l), OF_DATABASE),
    look("pg_stat_get_db_tuples_deleted", OBJECT, COUNT, |v, l| of_database("tup_deleted", v, l), OF_DATABASE),
    look("pg_stat_get_db_conflict_all", OBJECT, COUNT, |v, l| of_database("conflicts", v, l), OF_DATABASE),
    look("pg_stat_get_db_deadlocks", OBJECT, COUNT, |v, l| of_database("deadlocks", v, l), OF_DATABASE),
    look("pg_stat_get_db_sessions", OBJECT, COUNT, |v, l| of_database("sessions", v, l), OF_DATABASE),
    row("pg_stat_clear_snapshot", &[], VOID, |_| Ok(void()), NO_EFFECT),
    row("pg_stat_force_next_flush", &[], VOID, |_| Ok(void()), NO_EFFECT),
];

/// Returns the first of `columns` that the relation has. Without one, a count is 0 and a time is NULL.
fn of_relation(columns: &[&str], values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => {
        let fields = lookup.relation_counters(*oid);
        let find = |column: &&str| fields.iter().find(|(name, _)| name == column);
        Ok(match columns.iter().find_map(find) {
            Some((_, value)) => value.clone(),
            None if columns[0].starts_with("last_") => Value::Null,
            None => Value::Int8(0),
        })
    })
}

fn of_database(column: &str, values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => {
        let mut fields = lookup.database_counters(*oid).into_iter();
        Ok(fields.find(|(name, _)| *name == column).map_or(Value::Null, |(_, value)| value))
    })
}
