//! Functions of sequences. They act on the node's sequences through [`Sequences`], once for each row.

use nodedb_types::{DataType, Result, Value};

use super::{Argument, Function, INT8, Kernel, Returns, TEXT, TEXT_TYPE, wrong_arguments};
use crate::catalog::{SequenceRef, Sequences};

const fn sequence(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: fn(&[Value], &dyn Sequences) -> Result<Value>,
    summary: &'static str,
) -> Function {
    let returns = Returns::Is(returns);
    Function::new(name, arguments, returns, Kernel::Sequence(kernel), summary)
}

/// The sequence that a first argument names: by its OID, or by its name as text.
fn named(value: &Value) -> Result<SequenceRef<'_>> {
    match value {
        Value::Int8(oid) => Ok(SequenceRef::Oid(*oid)),
        Value::Text(name) => Ok(SequenceRef::Name(name)),
        other => Err(wrong_arguments(std::slice::from_ref(other))),
    }
}

fn next(values: &[Value], sequences: &dyn Sequences) -> Result<Value> {
    match values {
        [name] => sequences.next(named(name)?).map(Value::Int8),
        other => Err(wrong_arguments(other)),
    }
}

fn current(values: &[Value], sequences: &dyn Sequences) -> Result<Value> {
    match values {
        [name] => sequences.current(named(name)?).map(Value::Int8),
        other => Err(wrong_arguments(other)),
    }
}

fn set(values: &[Value], sequences: &dyn Sequences) -> Result<Value> {
    let (name, value, is_called) = match values {
        [name, Value::Int8(value)] => (name, *value, true),
        [name, Value::Int8(value), Value::Bool(is_called)] => (name, *value, *is_called),
        other => return Err(wrong_arguments(other)),
    };
    sequences.set(named(name)?, value, is_called)?;
    Ok(Value::Int8(value))
}

fn owned(values: &[Value], sequences: &dyn Sequences) -> Result<Value> {
    match values {
        [Value::Text(table), Value::Text(column)] => {
            let found = sequences.owned(table, column)?;
            Ok(found.map_or(Value::Null, Value::Text))
        }
        other => Err(wrong_arguments(other)),
    }
}

fn last_value(values: &[Value], sequences: &dyn Sequences) -> Result<Value> {
    match values {
        [name] => sequences.last_value(named(name)?).map(Value::from),
        other => Err(wrong_arguments(other)),
    }
}

const LAST_VALUE: &str = "the value that a sequence has given last to any session, or NULL";
const I: DataType = DataType::Int8;
const BOOL: Argument = Argument::Is(DataType::Bool);

pub(super) static FUNCTIONS: &[Function] = &[
    sequence("nextval", &[INT8], I, next, "a sequence's next value"),
    sequence("nextval", &[TEXT], I, next, "a sequence's next value"),
    sequence(
        "currval",
        &[INT8],
        I,
        current,
        "the value that the session got last from a sequence",
    ),
    sequence(
        "currval",
        &[TEXT],
        I,
        current,
        "the value that the session got last from a sequence",
    ),
    sequence("pg_sequence_last_value", &[INT8], I, last_value, LAST_VALUE),
    sequence("pg_sequence_last_value", &[TEXT], I, last_value, LAST_VALUE),
    sequence(
        "lastval",
        &[],
        I,
        |_, s| s.last().map(Value::Int8),
        "the value that the session got last from any sequence",
    ),
    sequence(
        "setval",
        &[INT8, INT8],
        I,
        set,
        "sets a sequence's last value",
    ),
    sequence(
        "setval",
        &[TEXT, INT8],
        I,
        set,
        "sets a sequence's last value",
    ),
    sequence(
        "setval",
        &[INT8, INT8, BOOL],
        I,
        set,
        "sets a sequence's last value, or its next one",
    ),
    sequence(
        "setval",
        &[TEXT, INT8, BOOL],
        I,
        set,
        "sets a sequence's last value, or its next one",
    ),
    sequence(
        "pg_get_serial_sequence",
        &[TEXT, TEXT],
        TEXT_TYPE,
        owned,
        "the sequence that belongs to a table's column",
    ),
];
