//! Functions of transaction ids and snapshots. Those that need the session's transaction are in [`crate::routine`].

use nodedb_types::datatype::table::snapshot::{Snapshot, TXID_SNAPSHOT};
use nodedb_types::{DataType, Result, Value};

use super::set::{SetFunction, set};
use super::{Argument, Function, INT8, arguments, row};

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

const OLD: Argument = Argument::Is(TXID_SNAPSHOT);
const XMIN: &str = "the lowest transaction id that was running";
const XMAX: &str = "the transaction id from which on none had ended";
const VISIBLE: &str = "whether a transaction had ended when a snapshot was taken";

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("txid_snapshot_xmin", &[OLD], DataType::Int8, xmin, XMIN),
    row("txid_snapshot_xmax", &[OLD], DataType::Int8, xmax, XMAX),
    row("txid_visible_in_snapshot", &[INT8, OLD], DataType::Bool, is_visible, VISIBLE),
];

pub(super) static SET_FUNCTIONS: &[SetFunction] = &[set(
    "txid_snapshot_xip",
    &[TXID_SNAPSHOT],
    DataType::Int8,
    running,
)];
