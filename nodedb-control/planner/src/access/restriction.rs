//! Restrictions: what one condition says about the values of one column, in the column's own type.
//!
//! The binder casts the column if the constant has a wider type, as in `small::numeric < 2.5`. Here the constant is
//! converted instead, to `small <= 2`. A restriction describes only the rows for which its condition is true. It does not
//! tell false from unknown.

use std::ops::Bound::{self, Excluded, Included, Unbounded};

use nodedb_bridge::op::ordered::{Op, exact};
use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::Kernel;
use nodedb_expr::function::cast::cast;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Scan;
use nodedb_types::datatype::table::bit::{BIT, VARBIT};
use nodedb_types::datatype::table::network::{CIDR, INET};
use nodedb_types::datetime::{date_of_timestamp, timestamp_of_date};
use nodedb_types::numeric::Numeric;
use nodedb_types::value::Array;
use nodedb_types::{DataType, Value, key};

use super::{bare_column, text_prefix};

/// The most keys of a subquery that are combined with conditions on other columns.
const COMPUTED_KEYS_MAX: usize = 4096;
const DAY_US: i64 = 86_400_000_000;
/// From this magnitude on, several integers are cast to the same `double precision`.
const FLOAT_EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
const NO_VALUE: Op = Op::In(Vec::new());

/// The values that a column can have in the rows for which a condition is true.
#[derive(Clone)]
pub(super) struct Restriction {
    /// The column's position in the table.
    pub column: usize,
    /// A list of values without NULL, a range, or `IS NULL`.
    pub op: Op,
    /// Whether the condition is true for all of these values. Otherwise it must still be tested.
    pub is_exact: bool,
    /// Whether a subquery returned the values. `EXPLAIN` must not show those.
    pub is_computed: bool,
}

impl Restriction {
    /// Derives the restriction of a condition. Returns `None` unless the condition compares a column with constants, and
    /// `is_wanted` accepts the column's position.
    pub(super) fn of(
        scan: &Scan,
        e: &Expr,
        is_wanted: &dyn Fn(usize) -> bool,
    ) -> Option<Restriction> {
        Restriction::among(e, &|id| {
            let at = scan.position(id)?;
            is_wanted(at).then(|| (at, scan.collection.columns[at].data_type.unrounded()))
        })
    }

    /// Like [`Restriction::of`]. `find` returns the position and the type of a column that is wanted.
    fn among(
        e: &Expr,
        find: &dyn Fn(ColumnId) -> Option<(usize, DataType)>,
    ) -> Option<Restriction> {
        let column = |e: &Expr| find(bare_column(without_monotonic_cast(e))?);
        let is = |truth| Op::In(vec![Value::Bool(truth)]);
        let (column, op, is_exact) = match e {
            Expr::Column { .. } => (column(e)?.0, is(true), true),
            Expr::IsNull(operand) => (column(operand)?.0, Op::IsNull, true),
            Expr::Not(inner) => match &**inner {
                Expr::IsNull(operand) => (column(operand)?.0, Op::NOT_NULL, true),
                operand => (column(operand)?.0, is(false), true),
            },
            Expr::Same(left, right) => match sides(CompareOp::Eq, left, right)? {
                (_, operand, Value::Null) => (column(operand)?.0, Op::IsNull, true),
                (op, operand, value) => {
                    let (at, data_type) = column(operand)?;
                    (at, compared(op, value, data_type)?, true)
                }
            },
            Expr::Compare(op, left, right) => match sides(*op, left, right)? {
                (op, call @ Expr::Call { arguments, .. }, Value::TimestampTz(moment)) => {
                    let (at, data_type) = column(arguments.first()?)?;
                    (at, in_local_time(op, call, *moment, data_type)?, false)
                }
                (op, operand, Value::Array(array)) if op != CompareOp::Eq => {
                    let (at, data_type) = column(operand)?;
                    (at, by_first_element(op, array, data_type)?, false)
                }
                (op, operand, value) => {
                    let (at, data_type) = column(operand)?;
                    (at, compared(op, value, data_type)?, true)
                }
            },
            Expr::InList(operand, list) => {
                let (at, data_type) = column(operand)?;
                (
                    at,
                    one_of(list.iter().map(Expr::constant), data_type)?,
                    true,
                )
            }
            Expr::InSet(operand, set)
                if !set.is_computed() || set.values().len() <= COMPUTED_KEYS_MAX =>
            {
                let (at, data_type) = column(operand)?;
                (at, one_of(set.values().iter().map(Some), data_type)?, true)
            }
            Expr::Call {
                function,
                arguments,
                ..
            } => {
                let (operand, op, is_exact) = text_prefix::of_call(function.name, arguments)?;
                let (at, DataType::Text(_) | DataType::Char(_)) = column(operand)? else {
                    return None;
                };
                (at, op, is_exact)
            }
            _ => return None,
        };
        Some(Restriction {
            column,
            op,
            is_exact,
            is_computed: matches!(e, Expr::InSet(_, set) if set.is_computed()),
        })
    }

    /// Whether the column has the same value, or NULL, in all rows that the restriction allows.
    pub(super) fn is_fixed(&self) -> bool {
        match &self.op {
            Op::In(values) => values.len() <= 1,
            op => *op == Op::IsNull,
        }
    }
}

/// Returns comparisons of columns with constants that are true wherever `e` is, such as a range for `name LIKE 'ab%'`.
/// They can pass a security barrier although `e` cannot, and depend on nothing but the constants of `e`.
pub(crate) fn implied_comparisons(e: &Expr) -> Option<Expr> {
    match e {
        Expr::And(terms) => {
            let all = Vec::from_iter(terms.iter().filter_map(implied_comparisons));
            (!all.is_empty()).then(|| Expr::all(all))
        }
        Expr::Or(terms) => {
            let any = terms.iter().map(implied_comparisons);
            any.collect::<Option<_>>().map(Expr::Or)
        }
        _ => comparisons_of_column(e),
    }
}

/// Converts the restriction of a condition on one column back into a condition.
fn comparisons_of_column(e: &Expr) -> Option<Expr> {
    let [(id, data_type)] = e.columns()[..] else {
        return None;
    };
    let of_constants = match data_type {
        // The bound of a prefix may end with a blank, which a comparison would ignore.
        DataType::Char(_) => return None,
        DataType::Text(_) => DataType::Text(None),
        other if other == other.unrounded() => other.without_length(),
        _ => return None,
    };
    let column = || Box::new(Expr::column(id, data_type));
    let constant = |value| Expr::Constant(value, of_constants);
    let bound = |end, [included, excluded]: [CompareOp; 2]| match end {
        Included(value) => Some(Expr::Compare(included, column(), Box::new(constant(value)))),
        Excluded(value) => Some(Expr::Compare(excluded, column(), Box::new(constant(value)))),
        Unbounded => None,
    };
    let own = Restriction::among(e, &|_| Some((0, data_type)));
    match own.filter(|own| !own.is_computed)?.op {
        Op::In(values) if values.is_empty() => Some(Expr::bool(false)),
        Op::In(values) => {
            let list = values.into_iter().map(constant).collect();
            Some(Expr::InList(column(), list))
        }
        Op::Range { low, high } => {
            let low = bound(low, [CompareOp::GtEq, CompareOp::Gt]);
            let high = bound(high, [CompareOp::LtEq, CompareOp::Lt]);
            let ends = Vec::from_iter(low.into_iter().chain(high));
            (!ends.is_empty()).then(|| Expr::all(ends))
        }
        _ => None,
    }
}

/// A comparison with its constant on the right.
fn sides<'e>(
    op: CompareOp,
    left: &'e Expr,
    right: &'e Expr,
) -> Option<(CompareOp, &'e Expr, &'e Value)> {
    match right.constant() {
        Some(value) => Some((op, left, value)),
        None => Some((op.flipped(), right, left.constant()?)),
    }
}

/// Removes a cast that keeps the order of values, and that [`floor`] can reverse.
fn without_monotonic_cast(e: &Expr) -> &Expr {
    use DataType::{Date, Float4, Float8, Int2, Int4, Int8, Timestamp, TimestampTz};
    match e {
        Expr::Cast { operand, to, .. } => match (operand.data_type(), to) {
            (Int2 | Int4 | Int8 | Float4, Float8)
            | (Date, Timestamp)
            | (CIDR, &INET)
            | (Date | Timestamp, TimestampTz) => operand,
            (from, &VARBIT) if from.without_length() == BIT => operand,
            _ => e,
        },
        _ => e,
    }
}

/// Where a constant lies among the values of a column's type.
enum Floor {
    Equal(Value),
    /// Between this value and the next.
    Above(Value),
    BelowAll,
}

/// Rounds a constant down to a value of `data_type`. Returns `None` if the two types have no common order.
fn floor(value: &Value, data_type: DataType) -> Option<Floor> {
    if let Some(own) = exact(value, &data_type) {
        return Some(Floor::Equal(own));
    }
    let (own, is_equal) = match (value, data_type.unrounded()) {
        (_, data_type) if is_integer(data_type) => {
            let (whole, is_equal) = integer_floor(value, data_type)?;
            let max = match data_type {
                DataType::Int2 => i128::from(i16::MAX),
                DataType::Int4 => i128::from(i32::MAX),
                _ => i128::from(i64::MAX),
            };
            if whole < -max - 1 {
                return Some(Floor::BelowAll);
            }
            (
                exact(&Value::Int8(whole.min(max) as i64), &data_type)?,
                is_equal && whole <= max,
            )
        }
        (Value::Float8(x), DataType::Float4) => match *x as f32 {
            near if f64::from(near) > *x => (Value::Float4(near.next_down()), false),
            near => (Value::Float4(near), f64::from(near) == *x || x.is_nan()),
        },
        (Value::Timestamp(us) | Value::TimestampTz(us), DataType::Date) => {
            let day = date_of_timestamp(*us);
            (Value::Date(day), timestamp_of_date(day).ok()? == *us)
        }
        (Value::TimestampTz(us), DataType::Timestamp) => (Value::Timestamp(*us), true),
        (Value::Logical(address), CIDR) if address.data_type() == INET => {
            let network = cast(value.clone(), &CIDR, true).ok()?;
            let is_equal = cast(network.clone(), &INET, true).ok()? == *value;
            (network, is_equal)
        }
        (Value::Logical(bits), to) if bits.data_type() == VARBIT && to.without_length() == BIT => {
            (cast(value.clone(), &BIT, false).ok()?, true)
        }
        (Value::Array(array), DataType::Array(element)) if array.element() == element => {
            (value.clone(), true)
        }
        _ => return None,
    };
    Some(if is_equal {
        Floor::Equal(own)
    } else {
        Floor::Above(own)
    })
}

/// Rounds a number down, and tells whether it was whole. NaN is above all numbers.
fn integer_floor(value: &Value, data_type: DataType) -> Option<(i128, bool)> {
    Some(match value {
        Value::Int4(n) => (i128::from(*n), true),
        Value::Int8(n) => (i128::from(*n), true),
        Value::Numeric(n) if *n > Numeric::from_i64(i64::MAX) => (i128::MAX, false),
        Value::Numeric(n) if *n < Numeric::from_i64(i64::MIN) => (i128::MIN, false),
        Value::Numeric(n) => {
            let near = n.round_to_integer();
            let order = Numeric::from_i64(near as i64).cmp(n);
            (near - i128::from(order.is_gt()), order.is_eq())
        }
        Value::Float8(x) if x.is_nan() => (i128::MAX, false),
        Value::Float8(x) if data_type != DataType::Int8 || x.abs() < FLOAT_EXACT_MAX => {
            (x.floor() as i128, x.floor() == *x)
        }
        _ => return None,
    })
}

/// Converts a constant to a column's type. Returns `Some(None)` if no value of that type equals it, and `None` if the
/// two cannot be compared in that type.
pub(crate) fn within(value: &Value, data_type: &DataType) -> Option<Option<Value>> {
    if value.is_null() {
        return Some(None);
    }
    Some(match floor(value, *data_type)? {
        Floor::Equal(own) => Some(own),
        Floor::Above(_) | Floor::BelowAll => None,
    })
}

fn one_of<'v>(values: impl Iterator<Item = Option<&'v Value>>, data_type: DataType) -> Option<Op> {
    let mut own = Vec::new();
    for value in values {
        own.extend(within(value?, &data_type)?);
    }
    Some(Op::In(own))
}

fn range(low: Bound<Value>, high: Bound<Value>) -> Op {
    Op::Range { low, high }
}

fn compared(op: CompareOp, value: &Value, data_type: DataType) -> Option<Op> {
    use CompareOp::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    if value.is_null() {
        return Some(NO_VALUE);
    }
    Some(match (op, floor(value, data_type)?) {
        (NotEq, Floor::Equal(Value::Bool(truth))) => Op::In(vec![Value::Bool(!truth)]),
        (NotEq, _) => return None,
        (Eq, Floor::Equal(own)) => Op::In(vec![own]),
        (Eq, _) | (Lt | LtEq, Floor::BelowAll) => NO_VALUE,
        _ if !key::is_in_order(&data_type) => return None,
        (Gt | GtEq, Floor::BelowAll) => Op::NOT_NULL,
        (Lt, Floor::Equal(own)) => range(Unbounded, Excluded(own)),
        (GtEq, Floor::Equal(own)) => range(Included(own), Unbounded),
        (Lt | LtEq, Floor::Equal(own) | Floor::Above(own)) => range(Unbounded, Included(own)),
        (Gt | GtEq, Floor::Equal(own) | Floor::Above(own)) => range(Excluded(own), Unbounded),
    })
}

/// A range with all arrays that compare with `array` as `op` says. The keys of arrays with other bounds or dimensions are
/// out of order, but only among those with the same first element. So the range has all or none of these.
fn by_first_element(op: CompareOp, array: &Array, data_type: DataType) -> Option<Op> {
    let element = array.element();
    let first = array.items().ok()?.into_iter().next()?;
    let alone = |first: Value| Array::new(element, [&first]).ok().map(Value::Array);
    Some(match op {
        _ if data_type != DataType::Array(element) => return None,
        CompareOp::Eq | CompareOp::NotEq => return None,
        CompareOp::Gt | CompareOp::GtEq => range(Included(alone(first)?), Unbounded),
        CompareOp::Lt | CompareOp::LtEq => {
            let next = match first {
                Value::Int2(n) => Value::Int2(n.checked_add(1)?),
                Value::Int4(n) => Value::Int4(n.checked_add(1)?),
                Value::Int8(n) => Value::Int8(n.checked_add(1)?),
                // A text has no zero byte.
                Value::Text(text) if DataType::from(element) == DataType::Text(None) => {
                    Value::Text(text + "\u{1}")
                }
                _ => return None,
            };
            range(Unbounded, Excluded(alone(next)?))
        }
    })
}

/// The range of a `date` or `timestamp` column that `call` casts to `timestamptz` in the session's time zone.
///
/// That cast is not monotonic where the zone's offset changes. So the range allows for every offset of the days around
/// `moment`.
fn in_local_time(op: CompareOp, call: &Expr, moment: i64, data_type: DataType) -> Option<Op> {
    let Expr::Call {
        function,
        arguments,
        ..
    } = call
    else {
        return None;
    };
    let ("session_moment", Kernel::Row(cast), [_, zone]) =
        (function.name, function.kernel, &arguments[..])
    else {
        return None;
    };
    // The local time of `moment`, at the offset that the zone has at the local time `near`.
    let local = |near: i64| match cast(&[Value::Timestamp(near), zone.constant()?.clone()]) {
        Ok(Value::TimestampTz(cast)) => moment.checked_add(near.checked_sub(cast)?),
        _ => None,
    };
    let guess = local(moment)?;
    let around = (-2..=2).map(|days| local(guess.checked_add(days * DAY_US)?));
    let around = around.collect::<Option<Vec<i64>>>()?;
    let bound = |us: &i64| match data_type {
        DataType::Date => Included(Value::Date(date_of_timestamp(*us))),
        _ => Included(Value::Timestamp(*us)),
    };
    let (low, high) = (bound(around.iter().min()?), bound(around.iter().max()?));
    match op {
        CompareOp::Eq => Some(range(low, high)),
        CompareOp::Lt | CompareOp::LtEq => Some(range(Unbounded, high)),
        CompareOp::Gt | CompareOp::GtEq => Some(range(low, Unbounded)),
        CompareOp::NotEq => None,
    }
}
