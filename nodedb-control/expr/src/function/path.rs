//! The functions that check `TRAIL` and `ACYCLIC` across the edge patterns of a path. SQL cannot call them.

use nodedb_types::{DataType, Result, Value, key};

use super::{Argument, Function, row, wrong_arguments};

/// The function that returns a byte string which identifies a vertex or an edge within its property graph. Its
/// arguments are the position of the vertex or edge table in the graph, followed by the row's key values.
pub static ELEMENT_ID: Function = row(
    "element_id",
    &[Argument::Any],
    DataType::Bytea,
    element_id,
    "bytes that identify a vertex or an edge in its graph",
)
.variadic()
.sees_null();

pub static ALL_DIFFERENT: Function = row(
    "all_different",
    &[Argument::Any],
    DataType::Bool,
    all_different,
    "whether no element occurs twice in an array of their ids",
);

fn element_id(parts: &[Value]) -> Result<Value> {
    let parts = parts.iter().map(key::of).collect::<Result<Vec<_>>>()?;
    Ok(Value::Bytea(parts.concat()))
}

fn all_different(arguments: &[Value]) -> Result<Value> {
    let [Value::Array(ids)] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    let ids = ids.items()?.into_iter().map(|id| match id {
        Value::Bytea(bytes) => bytes,
        _ => Vec::new(),
    });
    let mut ids: Vec<Vec<u8>> = ids.collect();
    ids.sort_unstable();
    Ok(Value::Bool(ids.windows(2).all(|pair| pair[0] != pair[1])))
}
