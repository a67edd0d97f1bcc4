//! The functions behind `TABLESAMPLE`, `WHERE CURRENT OF`, `MERGE` and `xmin`. Only the binder calls them.

use std::hash::{DefaultHasher, Hasher};

use nodedb_types::{DataType, Failure, Result, SqlState, Value, key};

use super::{BOOL, FLOAT8, Function, INT8, Kernel, Returns, TEXT, row, stable, wrong_arguments};
use crate::catalog::Sessions;
use crate::catalog::environment::{CursorRow, Environment, RowState};
use crate::volatility::Volatility;

/// Converts the percentage of `TABLESAMPLE` to a fraction. Fails with 2202H if it is NULL or out of range.
pub static SAMPLE_FRACTION: Function = row(
    "sample_fraction",
    &[FLOAT8],
    DataType::Float8,
    fraction,
    "the share of rows in a sample",
)
.sees_null();

/// Maps a row's `ctid` and a seed evenly to a number from 0 up to 1. Fails with 2202G if the seed is NULL.
pub static SAMPLE_POSITION: Function = row(
    "sample_position",
    &[INT8, FLOAT8],
    DataType::Float8,
    position,
    "the place of a row in a sample",
)
.sees_null();

/// Returns the key of the row that a cursor is on. The arguments are the cursor's name and the OID of a table.
pub static CURSOR_KEY: Function = stable(
    "cursor_key",
    &[TEXT, INT8],
    DataType::Bytea,
    |values, environment| Ok(current_row(values, environment)?.key.clone()),
    "the key of a cursor's row",
);

/// Like [`CURSOR_KEY`], but returns the OID of the partition that has the row.
pub static CURSOR_PARTITION: Function = stable(
    "cursor_partition",
    &[TEXT, INT8],
    DataType::Int8,
    |values, environment| Ok(current_row(values, environment)?.stored_in.clone()),
    "the partition of a cursor's row",
);

/// Like [`CURSOR_KEY`], but returns the id that the row must have. It is NULL if any id fits, and 0 if the row is deleted.
pub static CURSOR_ROW_ID: Function = stable(
    "cursor_row_id",
    &[TEXT, INT8],
    DataType::Int8,
    cursor_row_id,
    "the id of a cursor's row",
);

/// Returns true unless `MERGE` must fail for a row. The arguments say whether another source row changes the row too,
/// whether row policies forbid the change, and what the table is called.
pub static MERGE_CHECK: Function = row(
    "merge_check",
    &[BOOL, BOOL, TEXT],
    DataType::Bool,
    merge_check,
    "whether MERGE may change a row",
);

/// Returns the id of the statement's transaction, or 0 if it has none.
pub static OWN_XID: Function = stable(
    "own_xid",
    &[],
    DataType::Int8,
    |_, environment| Ok(Value::Int8(environment.transaction_id.cast_signed())),
    "the id of the statement's transaction",
);

/// Returns the `xmin` of a row. The arguments are the row's commit timestamp, which is 0 before the commit, and
/// [`OWN_XID`]. It needs the node's state like a volatile function, but the planner may copy and move it.
pub static XMIN_OF_VERSION: Function = Function {
    volatility: Volatility::Stable,
    ..Function::new(
        "xmin",
        &[INT8, INT8],
        Returns::Is(DataType::Int8),
        Kernel::PerRow(xmin),
        "the transaction that has written a row",
    )
};

fn xmin(values: &[Value], node: &dyn Sessions) -> Result<Value> {
    let id = match values {
        [Value::Int8(0), Value::Int8(own)] => *own as u32,
        [Value::Int8(version), _] => {
            let known = node.writer_of(version.cast_unsigned());
            known.unwrap_or(*version as u32)
        }
        other => return Err(wrong_arguments(other)),
    };
    Ok(Value::Int8(id.into()))
}

fn fraction(values: &[Value]) -> Result<Value> {
    let message = match values {
        [Value::Float8(percent)] if (0.0..=100.0).contains(percent) => {
            return Ok(Value::Float8(percent / 100.0));
        }
        [Value::Null] => "TABLESAMPLE parameter cannot be null",
        _ => "sample percentage must be between 0 and 100",
    };
    Err(Failure::new(SqlState::InvalidTablesampleArgument, message))
}

fn position(values: &[Value]) -> Result<Value> {
    let [row, Value::Float8(seed)] = values else {
        let message = "TABLESAMPLE REPEATABLE parameter cannot be null";
        return Err(Failure::new(SqlState::InvalidTablesampleRepeat, message));
    };
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(seed.to_bits());
    hasher.write(&key::of(row)?);
    let bits = hasher.finish() >> (u64::BITS - f64::MANTISSA_DIGITS);
    Ok(Value::Float8(
        bits as f64 / (1u64 << f64::MANTISSA_DIGITS) as f64,
    ))
}

fn current_row<'a>(values: &[Value], environment: &'a Environment) -> Result<&'a CursorRow> {
    let (name, table) = match values {
        [Value::Text(name), Value::Int8(table)] => (name, *table),
        [Value::Null, _] => {
            return Err(Failure::new(
                SqlState::NullValueNotAllowed,
                "the cursor variable is null",
            ));
        }
        other => return Err(wrong_arguments(other)),
    };
    let Some(cursor) = environment
        .cursors
        .iter()
        .find(|cursor| *cursor.name == **name)
    else {
        return Err(Failure::new(
            SqlState::InvalidCursorName,
            format!("cursor \"{name}\" does not exist"),
        ));
    };
    let is_meant = |row: &&CursorRow| row.table == table || row.stored_in == Value::Int8(table);
    let mut rows = cursor.rows.iter().filter(is_meant);
    let problem = match (rows.next(), rows.next()) {
        (Some(row), None) if !row.key.is_null() => return Ok(row),
        (Some(_), None) => "is not positioned on a row",
        _ => "is not a simply updatable scan of the table",
    };
    Err(Failure::new(
        SqlState::InvalidCursorState,
        format!("cursor \"{name}\" {problem}"),
    ))
}

fn cursor_row_id(values: &[Value], environment: &Environment) -> Result<Value> {
    let row = current_row(values, environment)?;
    let may_have_left = |id: i64| match (&row.may_have_left, &row.stored_in, &row.key) {
        (Some(test), Value::Int8(table), Value::Bytea(key)) => test(*table, key, id),
        _ => false,
    };
    match row.state {
        RowState::Read(id) if may_have_left(id) => {
            let message = "could not serialize access due to concurrent update";
            Err(Failure::new(SqlState::SerializationFailure, message)
                .with_detail("The cursor's row may have another key now, or its key another row.")
                .with_hint("Declare the cursor with FOR UPDATE.")
                .without_retry())
        }
        RowState::Read(id) => Ok(Value::Int8(id)),
        RowState::Moved => Ok(Value::Null),
        RowState::Deleted => Ok(Value::Int8(0)),
        RowState::Lost => Err(Failure::unsupported(
            "WHERE CURRENT OF for a row that has left its partition, or has lost its key in a MERGE",
        )),
    }
}

fn merge_check(values: &[Value]) -> Result<Value> {
    match values {
        [_, Value::Bool(true), Value::Text(table)] => {
            let message = format!(
                "target row violates row-level security policy (USING expression) for table \"{table}\""
            );
            Err(Failure::new(SqlState::InsufficientPrivilege, message))
        }
        [Value::Bool(true), ..] => Err(merged_twice()),
        _ => Ok(Value::Bool(true)),
    }
}

/// Creates the 21000 error for a `MERGE` in which several source rows change the same row.
pub fn merged_twice() -> Failure {
    Failure::new(
        SqlState::CardinalityViolation,
        "MERGE command cannot affect row a second time",
    )
    .with_hint("Ensure that not more than one source row matches any one target row.")
}
