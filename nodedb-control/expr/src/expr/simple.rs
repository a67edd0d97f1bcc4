//! Expressions over one row, without arrays: those of routines that need no query, and the assignments of a write by key.
//! Arrays of one row cost many times as much as `n + 1` does.
//!
//! They are evaluated over [`Value`]s, with the kernels of [`eval`]. A node that has no such form here is left to
//! [`eval`] with its operands filled in, which also reports all failures of arithmetic.

use std::cmp::Ordering;

use nodedb_types::text::{self, Style};
use nodedb_types::{DataType, Failure, Result, Value, budget};

use super::eval::{self, pay_for_call};
use super::fold::{Given, may_be_long};
use super::{ColumnId, Expr};
use crate::batch::{rows_only, single};
use crate::catalog::environment::Environment;
use crate::coercion::{casts_on_assignment, is_integer, plain};
use crate::function::compare::CompareOp;
use crate::function::{Function, Kernel, cast};
use crate::size::{check_length, heap_bytes};

/// Most nodes of an expression that counts as light.
const LIGHT_NODES_MAX: usize = 64;

/// Supplies the parameter values and the environment (time, session) for evaluating a `SimpleExpression`, which is an
/// expression that needs no query plan.
pub trait Inputs {
    /// Returns the value of the expression's parameter `index`. The value must have the type that was declared for that
    /// parameter.
    fn parameter(&self, index: usize) -> Result<Value>;

    /// Creates a new environment for one evaluation, so that `random()` returns a different value each time.
    fn environment(&self) -> Environment;

    /// Returns the value of a column of the row. The expression of a routine has no row.
    fn column(&self, _: ColumnId) -> Result<Value> {
        Err(Failure::internal("a column without a row"))
    }
}

/// An expression in a user-defined routine that is evaluated directly, without a query plan. It has no subqueries and
/// no side effects.
pub struct SimpleExpression {
    expr: Expr,
    data_type: DataType,
    is_light: bool,
}

impl SimpleExpression {
    pub fn of(expr: &Expr) -> Option<SimpleExpression> {
        if expr.has_subquery() || expr.has_effects() {
            return None;
        }
        let (mut nodes, mut is_light) = (0, true);
        expr.visit(&mut |node| {
            nodes += 1;
            let data_type = node.data_type();
            is_light &= is_integer(data_type) || data_type == DataType::Bool;
            is_light &= !matches!(node, Expr::Call { function, .. } if !function.is_operator());
            is_light &= !matches!(node, Expr::Access { .. } | Expr::Volatile { .. });
        });
        Some(SimpleExpression {
            expr: expr.clone(),
            data_type: expr.data_type(),
            is_light: is_light && nodes <= LIGHT_NODES_MAX,
        })
    }

    /// Whether the expression is only a few operations on integers and Booleans. It is then cheap enough to evaluate
    /// without tracking its time and memory in a [`budget`].
    pub fn is_light(&self) -> bool {
        self.is_light
    }

    pub fn data_type(&self) -> DataType {
        self.data_type
    }

    pub fn evaluate(&self, inputs: &impl Inputs) -> Result<Value> {
        value(&self.expr, inputs)
    }
}

/// Evaluates an expression without subqueries and side effects. A node that only [`eval`] knows must not read a column.
pub fn of_inputs(expr: &Expr, inputs: &impl Inputs) -> Result<Value> {
    value(expr, inputs)
}

/// Evaluates an expression for the row whose values `column` supplies.
///
/// Returns `None` if the expression fails or is not of a plain form. The caller must then use [`eval`]. Any other result
/// is the same as that of `eval`.
pub fn of_row(expr: &Expr, column: &impl Fn(ColumnId) -> Option<Value>) -> Option<Value> {
    struct Row<F>(F);
    impl<F: Fn(ColumnId) -> Option<Value>> Inputs for Row<F> {
        fn parameter(&self, _: usize) -> Result<Value> {
            unreachable!("a plain expression has no parameters")
        }

        fn environment(&self) -> Environment {
            unreachable!("a plain expression calls only immutable functions")
        }

        fn column(&self, id: ColumnId) -> Result<Value> {
            self.0(id).ok_or_else(|| Failure::internal("a column without a value"))
        }
    }
    if !is_plain(expr) {
        return None;
    }
    // A kernel may return a string in another form than its type has, which an array would convert.
    value(expr, &Row(column)).ok().filter(|result| match expr {
        Expr::Call {
            returns: DataType::Text(_),
            ..
        } => matches!(result, Value::Text(_)),
        Expr::Call {
            returns: DataType::Jsonb,
            ..
        } => matches!(result, Value::Jsonb(_)),
        _ => true,
    })
}

/// Whether an expression has only columns, constants, casts and strict calls whose values an array would not change.
fn is_plain(expr: &Expr) -> bool {
    is_same_in_arrow(&expr.data_type())
        && match expr {
            Expr::Column { .. } | Expr::Constant(..) => true,
            Expr::Cast { operand, .. } => is_plain(operand),
            Expr::Call {
                function,
                arguments,
                returns,
            } => {
                let has_row_form = match function.kernel {
                    Kernel::Row(_) => {
                        !may_be_long(returns)
                            || matches!(returns, DataType::Text(None) | DataType::Jsonb)
                    }
                    Kernel::Array(_) => matches!(
                        (function.name, returns),
                        ("+" | "-", DataType::Int4 | DataType::Int8)
                    ),
                    _ => false,
                };
                function.strict && has_row_form && arguments.iter().all(is_plain)
            }
            _ => false,
        }
}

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

fn value(expr: &Expr, inputs: &impl Inputs) -> Result<Value> {
    match expr {
        Expr::Column { id, .. } => inputs.column(*id),
        Expr::Parameter(index, _) => inputs.parameter(*index),
        Expr::Constant(value, _) => Ok(value.clone()),
        Expr::Call {
            function,
            arguments,
            returns,
        } => match &arguments[..] {
            [left, right] => {
                let values = [value(left, inputs)?, value(right, inputs)?];
                match arithmetic(function, &values, returns) {
                    Some(result) => Ok(result),
                    None => call(function, arguments, &values, returns, inputs),
                }
            }
            _ => {
                let values = arguments.iter().map(|argument| value(argument, inputs));
                let values = values.collect::<Result<Vec<_>>>()?;
                call(function, arguments, &values, returns, inputs)
            }
        },
        Expr::Cast {
            operand,
            to,
            explicit,
        } => match (value(operand, inputs)?, to) {
            (Value::Int4(number), DataType::Int8) => Ok(Value::Int8(number.into())),
            (value, _) if operand.data_type() == *to => Ok(value),
            (value, _) => {
                pay_for_call(std::slice::from_ref(&value));
                cast::cast(value, to, *explicit)
            }
        },
        Expr::Compare(op, left, right) => {
            let values = (value(left, inputs)?, value(right, inputs)?);
            compare(*op, values, left)
        }
        Expr::InList(operand, items) => {
            let items = items.iter().map(|item| value(item, inputs));
            is_among(&value(operand, inputs)?, items, operand)
        }
        Expr::InArray(operand, array) if are_elements_alike(operand, array) => {
            match (value(operand, inputs)?, value(array, inputs)?) {
                (wanted, Value::Array(all)) => {
                    is_among(&wanted, all.items()?.into_iter().map(Ok), operand)
                }
                _ => Ok(Value::Null),
            }
        }
        Expr::And(terms) => junction(terms, false, inputs),
        Expr::Or(terms) => junction(terms, true, inputs),
        Expr::Not(operand) => Ok(match value(operand, inputs)? {
            Value::Bool(truth) => Value::Bool(!truth),
            _ => Value::Null,
        }),
        Expr::IsNull(operand) => Ok(Value::Bool(value(operand, inputs)?.is_null())),
        Expr::Same(left, right) => match (value(left, inputs)?, value(right, inputs)?) {
            (Value::Null, other) | (other, Value::Null) => Ok(Value::Bool(other.is_null())),
            values => compare(CompareOp::Eq, values, left),
        },
        Expr::Case {
            branches,
            otherwise,
            ..
        } => {
            for (condition, result) in branches {
                if matches!(value(condition, inputs)?, Value::Bool(true)) {
                    return value(result, inputs);
                }
            }
            value(otherwise, inputs)
        }
        Expr::Coalesce(items, _) => {
            let mut values = items.iter().map(|item| value(item, inputs));
            let found = values.find(|value| !matches!(value, Ok(Value::Null)));
            found.unwrap_or(Ok(Value::Null))
        }
        other => over_arrays(other, inputs),
    }
}

/// Evaluates a whole subtree as a statement would.
#[cold]
fn over_arrays(expr: &Expr, inputs: &impl Inputs) -> Result<Value> {
    let filled = expr.clone().transform(&mut |node| match node {
        Expr::Parameter(index, data_type) => {
            let value = inputs.parameter(index);
            value.map(|value| Expr::Constant(value, data_type))
        }
        other => Ok(other),
    })?;
    Given::new(&[], &inputs.environment()).value(&filled)
}

/// Evaluates a node whose operands are constants.
pub(crate) fn of_constants(node: &Expr) -> Result<Value> {
    single(&eval::evaluate(node, &rows_only(1)?)?, &node.data_type())
}

fn call(
    function: &'static Function,
    arguments: &[Expr],
    values: &[Value],
    returns: &DataType,
    inputs: &impl Inputs,
) -> Result<Value> {
    pay_for_call(values);
    let result = match function.kernel {
        Kernel::Stable(kernel) => return kernel(values, &inputs.environment()),
        Kernel::Row(_) | Kernel::Typed(_)
            if function.strict && values.iter().any(Value::is_null) =>
        {
            return Ok(Value::Null);
        }
        Kernel::Row(kernel) => kernel(values)?,
        Kernel::Typed(kernel) => kernel(values, returns)?,
        _ => {
            let constant =
                |(e, value): (&Expr, &Value)| Expr::Constant(value.clone(), e.data_type());
            return of_constants(&Expr::Call {
                function,
                arguments: arguments.iter().zip(values).map(constant).collect(),
                returns: *returns,
            });
        }
    };
    check_length(heap_bytes(&result))?;
    match (result, returns) {
        (result, DataType::Numeric(Some(_))) => result.coerce(returns),
        // An array holds both as strings.
        (Value::Text(text), DataType::Jsonb) => Ok(Value::Jsonb(text)),
        (Value::Jsonb(text), DataType::Text(_)) => Ok(Value::Text(text)),
        (result, _) => Ok(result),
    }
}

/// The result of an operator on numbers of one type. `None` for other calls, and for results that may be failures.
#[inline]
fn arithmetic(function: &Function, values: &[Value; 2], returns: &DataType) -> Option<Value> {
    let &[operator] = function.name.as_bytes() else {
        return None;
    };
    let integer = |left: i64, right: i64| match operator {
        b'+' => left.checked_add(right),
        b'-' => left.checked_sub(right),
        b'*' => left.checked_mul(right),
        b'/' => left.checked_div(right),
        b'%' => left.checked_rem(right),
        _ => None,
    };
    // Other types are stored as these values too, and their operators may return something else, as `pg_lsn - pg_lsn` does.
    match *values {
        [Value::Int4(left), Value::Int4(right)] if *returns == DataType::Int4 => {
            let result = integer(left.into(), right.into())?;
            i32::try_from(result).ok().map(Value::Int4)
        }
        [Value::Int8(left), Value::Int8(right)] if *returns == DataType::Int8 => {
            integer(left, right).map(Value::Int8)
        }
        [Value::Float8(left), Value::Float8(right)] if *returns == DataType::Float8 => {
            let result = match operator {
                b'+' => left + right,
                b'-' => left - right,
                b'*' => left * right,
                b'/' => left / right,
                _ => return None,
            };
            result.is_normal().then_some(Value::Float8(result))
        }
        _ => None,
    }
}

/// `left`: the expression of the first value, for the type of both.
fn compare(op: CompareOp, values: (Value, Value), left: &Expr) -> Result<Value> {
    let order: Option<Ordering> = match &values {
        (Value::Null, _) | (_, Value::Null) => return Ok(Value::Null),
        (Value::Int4(l), Value::Int4(r)) | (Value::Date(l), Value::Date(r)) => Some(l.cmp(r)),
        (Value::Int8(l), Value::Int8(r))
        | (Value::Timestamp(l), Value::Timestamp(r))
        | (Value::TimestampTz(l), Value::TimestampTz(r)) => Some(l.cmp(r)),
        (Value::Int2(l), Value::Int2(r)) => Some(l.cmp(r)),
        (Value::Uuid(l), Value::Uuid(r)) => Some(l.cmp(r)),
        (Value::Bool(l), Value::Bool(r)) => Some(l.cmp(r)),
        (Value::Float8(l), Value::Float8(r)) => l.partial_cmp(r),
        (Value::Numeric(l), Value::Numeric(r)) => Some(l.cmp(r)),
        (Value::Text(l), Value::Text(r)) => Some(l.cmp(r)),
        _ => None,
    };
    if let Some(order) = order {
        return Ok(Value::Bool(op.holds(order)));
    }
    let constant = |value| Box::new(Expr::Constant(value, left.data_type()));
    of_constants(&Expr::Compare(op, constant(values.0), constant(values.1)))
}

/// Whether `operand = ANY (array)` needs no conversion of the elements.
pub fn are_elements_alike(operand: &Expr, array: &Expr) -> bool {
    use DataType::{Array, Date, Int2, Int4, Int8, Text, Uuid};
    let of = operand.data_type().without_modifier();
    matches!(of, Int2 | Int4 | Int8 | Text(_) | Uuid | Date)
        && matches!(array.data_type(), Array(element) if DataType::from(element) == of)
}

/// `wanted IN (items)`. `operand` is the expression of `wanted`.
fn is_among(
    wanted: &Value,
    items: impl Iterator<Item = Result<Value>>,
    operand: &Expr,
) -> Result<Value> {
    let mut result = Value::Bool(false);
    for item in budget::ticking(items) {
        match compare(CompareOp::Eq, (wanted.clone(), item?), operand)? {
            Value::Bool(true) => return Ok(Value::Bool(true)),
            Value::Bool(false) => {}
            _ => result = Value::Null,
        }
        budget::scan(heap_bytes(wanted));
    }
    Ok(result)
}

/// `AND` or `OR`, which stops at the first term that has the value `deciding`.
fn junction(terms: &[Expr], deciding: bool, inputs: &impl Inputs) -> Result<Value> {
    let mut result = Value::Bool(!deciding);
    for term in terms {
        match value(term, inputs)? {
            Value::Bool(truth) if truth == deciding => return Ok(Value::Bool(truth)),
            Value::Bool(_) => {}
            _ => result = Value::Null,
        }
    }
    Ok(result)
}

/// Converts a value as PL/pgSQL assigns it: by the assignment cast if there is one, and otherwise through its text.
pub fn assigned(value: Value, to: &DataType, style: &Style) -> Result<Value> {
    let Some(from) = value.data_type_hint() else {
        return Ok(Value::Null);
    };
    if from == *to {
        return Ok(value);
    }
    // Casts compute in UTC. The text of a moment has the local time.
    let is_moment = |of: DataType| {
        matches!(
            plain(of.element_or_self()),
            DataType::TimestampTz | DataType::Record(_)
        )
    };
    let is_text = |of: DataType| plain(of.element_or_self()) == DataType::Text(None);
    let is_styled = !style.zone.is_utc() && (is_moment(from) || is_moment(*to))
        || is_text(*to) && style.formats.change_output(from)
        || is_text(from) && style.formats.change_input(*to);
    budget::scope(|| {
        pay_for_call(std::slice::from_ref(&value));
        if let (Value::Record(row), DataType::Record(to)) = (&value, to) {
            let converted = row
                .clone()
                .converted(*to, |field, to| assigned(field, to, style));
            return converted.map(Value::Record);
        }
        if casts_on_assignment(from, *to) && !is_styled {
            return cast::cast(value, to, false);
        }
        // Only the default formats are read back as the same value.
        let exact = Style::in_zone(style.zone.clone());
        let style = if is_text(from) || is_text(*to) {
            style
        } else {
            &exact
        };
        let mut written = String::new();
        text::format_in(&value, style, &mut written);
        text::parse_in(&written, to, style)
    })
}

/// Whether two types differ at most in a length or a precision.
pub fn is_same_type(left: DataType, right: DataType) -> bool {
    plain(left) == plain(right)
}

/// Returns the heap memory that a value owns, in bytes.
pub fn value_bytes(value: &Value) -> usize {
    heap_bytes(value)
}
