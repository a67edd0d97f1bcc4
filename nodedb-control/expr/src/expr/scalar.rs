//! Simple expressions over one row, without arrays.
//!
//! A write by key computes one value, and making arrays of one row costs many times as much as `n + 1` does. This is
//! a fast path: what it cannot do, and every failure, is left to [`super::eval`].

use nodedb_types::{DataType, Value};

use super::eval::pay_for_call;
use super::fold::may_be_long;
use super::{ColumnId, Expr};
use crate::function::{Kernel, cast};
use crate::size::check_length;

/// Whether values of the type stay the same when they are stored in an Arrow array and read back. This is false for
/// `numeric` (trailing zeros can be lost), `interval` (Arrow's range differs) and `char(n)` (blank padding).
pub fn is_same_in_arrow(data_type: &DataType) -> bool {
    match data_type {
        // What is shown has blanks that the row has not.
        DataType::Numeric(_)
        | DataType::WideNumeric(..)
        | DataType::Interval
        | DataType::Char(_) => false,
        DataType::Rounded(of, _) => is_same_in_arrow(&of.data_type()),
        DataType::Bool
        | DataType::Int2
        | DataType::Int4
        | DataType::Int8
        | DataType::Float4
        | DataType::Float8
        | DataType::Text(_)
        | DataType::Bytea
        | DataType::Uuid
        | DataType::Date
        | DataType::Timestamp
        | DataType::TimestampTz
        | DataType::Jsonb
        | DataType::Vector(_)
        | DataType::Geometry(_)
        | DataType::Geography(_)
        | DataType::Array(_)
        | DataType::Record(_)
        | DataType::Logical(_) => true,
    }
}

/// Evaluates an expression for one row without building Arrow arrays, as a fast path for writes by key. `column`
/// supplies the row's values.
///
/// Returns `None` if the expression fails or the fast path cannot handle it. The caller must then use [`super::eval`].
/// Any other result is the same as that of `eval`.
pub fn value(expr: &Expr, column: &impl Fn(ColumnId) -> Option<Value>) -> Option<Value> {
    if !is_same_in_arrow(&expr.data_type()) {
        return None;
    }
    match expr {
        Expr::Column { id, .. } => column(*id),
        Expr::Constant(value, _) => Some(value.clone()),
        Expr::Cast {
            operand,
            to,
            explicit,
        } => match value(operand, column)? {
            value if operand.data_type() == *to => Some(value),
            value => cast::cast(value, to, *explicit).ok(),
        },
        Expr::Call {
            function,
            arguments,
            returns,
        } if function.strict && (!may_be_long(returns) || is_plain_string(returns)) => {
            let values = arguments.iter().map(|argument| value(argument, column));
            let values = values.collect::<Option<Vec<Value>>>()?;
            match (function.kernel, &values[..]) {
                (_, values) if values.iter().any(Value::is_null) => None,
                (Kernel::Row(kernel), values) => {
                    pay_for_call(values);
                    let result = kernel(values).ok()?;
                    (!may_be_long(returns) || is_string_of(&result, returns)).then_some(result)
                }
                (Kernel::Array(_), [left, right]) => integers(function.name, left, right),
                _ => None,
            }
        }
        _ => None,
    }
}

fn is_plain_string(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Text(None) | DataType::Jsonb)
}

/// Whether a kernel's result has the form of its type, and is within the limit of length.
fn is_string_of(result: &Value, returns: &DataType) -> bool {
    match (result, returns) {
        (Value::Text(text), DataType::Text(None)) | (Value::Jsonb(text), DataType::Jsonb) => {
            check_length(text.len()).is_ok()
        }
        _ => false,
    }
}

/// The sum or the difference of two integers of one type.
fn integers(operator: &str, left: &Value, right: &Value) -> Option<Value> {
    match (operator, left, right) {
        ("+", Value::Int4(left), Value::Int4(right)) => left.checked_add(*right).map(Value::Int4),
        ("-", Value::Int4(left), Value::Int4(right)) => left.checked_sub(*right).map(Value::Int4),
        ("+", Value::Int8(left), Value::Int8(right)) => left.checked_add(*right).map(Value::Int8),
        ("-", Value::Int8(left), Value::Int8(right)) => left.checked_sub(*right).map(Value::Int8),
        _ => None,
    }
}
