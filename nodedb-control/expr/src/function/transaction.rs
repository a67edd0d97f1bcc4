//! Functions of transaction ids, snapshots and log positions. Those that need the session's transaction are in [`crate::routine`].

use nodedb_types::datatype::table::counter::{PG_LSN, XID, XID8};
use nodedb_types::datatype::table::snapshot::{PG_SNAPSHOT, Snapshot, TXID_SNAPSHOT};
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::set::{SetFunction, set};
use super::{Argument, Function, INT8, NUMERIC, NUMERIC_TYPE, arguments, row};

fn id(number: u64) -> Value {
    Value::Int8(number.cast_signed())
}

fn xmin(values: &[Value]) -> Result<Value> {
    arguments!(values, snapshot => Ok(id(Snapshot::of(snapshot)?.xmin)))
}

fn xmax(values: &[Value]) -> Result<Value> {
    arguments!(values, snapshot => Ok(id(Snapshot::of(snapshot)?.xmax)))
}

fn running(values: &[Value]) -> Result<Vec<Value>> {
    arguments!(values, snapshot => Ok(Snapshot::of(snapshot)?.running.into_iter().map(id).collect()))
}

fn is_visible(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Int8(id), snapshot => Ok(Snapshot::of(snapshot)?.has_ended(id.cast_unsigned()).into()))
}

/// The catalog shows ids below 3 where PostgreSQL has the oldest id that is not frozen. Nothing ages here.
fn age(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Int8(0..3)] => Ok(Value::Int4(0)),
        _ => Err(Failure::unsupported("the age of a transaction id")),
    }
}

fn number(position: i64) -> Result<Numeric> {
    Numeric::new(position.cast_unsigned().into(), 0)
}

/// Converts a number of bytes to a log position.
fn position(bytes: &Numeric) -> Result<Value> {
    if !bytes.is_finite() {
        return Err(Failure::unsupported("a pg_lsn that is not finite"));
    }
    let out_of_range = |_| Failure::new(SqlState::InvalidParameterValue, "pg_lsn out of range");
    u64::try_from(bytes.round_to_integer())
        .map(id)
        .map_err(out_of_range)
}

fn distance(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Int8(to), Value::Int8(from) => Ok(number(*to)?.checked_sub(&number(*from)?)?.into()))
}

const BETWEEN: &str = "the bytes between two log positions";
const LSN: Argument = Argument::Is(PG_LSN);
const NEW: Argument = Argument::Is(PG_SNAPSHOT);
const AGE: &str = "0 for the ids in the catalog: they never need to be frozen";
const LATER: &str = "a log position some bytes later";
const OLD: Argument = Argument::Is(TXID_SNAPSHOT);
const XMIN: &str = "the lowest transaction id that was running";
const XMAX: &str = "the transaction id from which on none had ended";
const VISIBLE: &str = "whether a transaction had ended when a snapshot was taken";

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("txid_snapshot_xmin", &[OLD], DataType::Int8, xmin, XMIN),
    row("txid_snapshot_xmax", &[OLD], DataType::Int8, xmax, XMAX),
    row("txid_visible_in_snapshot", &[INT8, OLD], DataType::Bool, is_visible, VISIBLE),
    row("pg_snapshot_xmin", &[NEW], XID8, xmin, XMIN),
    row("pg_snapshot_xmax", &[NEW], XID8, xmax, XMAX),
    row("pg_visible_in_snapshot", &[Argument::Is(XID8), NEW], DataType::Bool, is_visible, VISIBLE),
    row("age", &[Argument::Is(XID)], DataType::Int4, age, AGE),
    row("mxid_age", &[Argument::Is(XID)], DataType::Int4, age, AGE),
    row("pg_lsn", &[NUMERIC], PG_LSN, |v| arguments!(v, Value::Numeric(bytes) => position(bytes)), "the log position of a number of bytes"),
    row("+", &[LSN, NUMERIC], PG_LSN, |v| arguments!(v, Value::Int8(at), Value::Numeric(bytes) => position(&number(*at)?.checked_add(bytes)?)), LATER),
    row("+", &[NUMERIC, LSN], PG_LSN, |v| arguments!(v, Value::Numeric(bytes), Value::Int8(at) => position(&number(*at)?.checked_add(bytes)?)), LATER),
    row("-", &[LSN, NUMERIC], PG_LSN, |v| arguments!(v, Value::Int8(at), Value::Numeric(bytes) => position(&number(*at)?.checked_sub(bytes)?)), "a log position some bytes earlier"),
    row("-", &[LSN, LSN], NUMERIC_TYPE, distance, BETWEEN),
    row("pg_wal_lsn_diff", &[LSN, LSN], NUMERIC_TYPE, distance, BETWEEN),
];

pub(super) static SET_FUNCTIONS: &[SetFunction] = &[
    set(
        "txid_snapshot_xip",
        &[TXID_SNAPSHOT],
        DataType::Int8,
        running,
    ),
    set("pg_snapshot_xip", &[PG_SNAPSHOT], XID8, |v| {
        running(v)?.into_iter().map(|id| id.coerce(&XID8)).collect()
    }),
];
