//! Comparisons, by PostgreSQL's order of each type.
//!
//! Floats: NaN equals itself and is the largest, -0 equals 0. Text compares by code point, jsonb
//! by its own order ([`json::order`]).

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::types::{
    ArrowPrimitiveType, Decimal128Type, Float32Type, Float64Type, IntervalMonthDayNanoType,
};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryBuilder, BooleanArray, BooleanBuilder, Datum, Scalar,
};
use arrow::compute::kernels::cmp;
use arrow::datatypes::{DataType as Arrow, IntervalUnit};
use nodedb_types::arrow_map::{OPEN_NUMERIC, open_numeric_at, value_at};
use nodedb_types::datatype::Comparison;
use nodedb_types::datatype::table::bpchar;
use nodedb_types::datetime::Interval;
use nodedb_types::numeric::Numeric;
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, json, key};

use crate::batch::{Evaluated, arrow_failure};

/// Computes `l op r` for each of `rows` rows. Both operands have the type `data_type`.
pub fn compare(
    op: CompareOp,
    l: &Evaluated,
    r: &Evaluated,
    data_type: &DataType,
    rows: usize,
) -> Result<BooleanArray> {
    match data_type {
        DataType::Jsonb => documents(op, l, r, rows),
        DataType::Interval
        | DataType::Vector(_)
        | DataType::Geometry(_)
        | DataType::Geography(_)
        | DataType::Array(_)
        | DataType::Record(_) => by_value(op, l, r, data_type, rows),
        DataType::Float4 | DataType::Float8 => {
            by_arrow(op, &canonical_operand(l), &canonical_operand(r), rows)
        }
        DataType::Numeric(None) => numerics(op, l, r, rows),
        _ if data_type.has_normal_form() => by_value(op, l, r, data_type, rows),
        _ => by_arrow(op, l, r, rows),
    }
}

fn by_arrow(op: CompareOp, l: &Evaluated, r: &Evaluated, rows: usize) -> Result<BooleanArray> {
    let f = match op {
        CompareOp::Eq => cmp::eq,
        CompareOp::NotEq => cmp::neq,
        CompareOp::Lt => cmp::lt,
        CompareOp::LtEq => cmp::lt_eq,
        CompareOp::Gt => cmp::gt,
        CompareOp::GtEq => cmp::gt_eq,
    };
    // Two scalars compare as arrays of one row; else a scalar is told apart.
    let scalar = |e: &Evaluated| (e.scalar && rows != 1).then(|| Scalar::new(e.array.clone()));
    let (ls, rs) = (scalar(l), scalar(r));
    let left: &dyn Datum = ls.as_ref().map_or(&l.array, |s| s);
    let right: &dyn Datum = rs.as_ref().map_or(&r.array, |s| s);
    f(left, right).map_err(arrow_failure)
}

/// Normalizes floats so that Arrow compares and hashes them as SQL does. -0 becomes 0, and every NaN becomes the NaN that
/// sorts above infinity. Arrays of other types are returned unchanged.
pub fn canonical(array: &ArrayRef) -> ArrayRef {
    match array.data_type() {
        Arrow::Float64 => Arc::new(
            array
                .as_primitive::<Float64Type>()
                .unary::<_, Float64Type>(|v| one_nan_f64(v) + 0.0),
        ),
        Arrow::Float32 => Arc::new(
            array
                .as_primitive::<Float32Type>()
                .unary::<_, Float32Type>(|v| one_nan_f32(v) + 0.0),
        ),
        _ => array.clone(),
    }
}

/// Converts values so that Arrow sorts them in SQL order. Floats are normalized by [`canonical`], intervals become their
/// lengths in microseconds, and numerics without a fixed scale become their sort keys.
pub fn sortable(array: &ArrayRef) -> ArrayRef {
    match array.data_type() {
        Arrow::Interval(IntervalUnit::MonthDayNano) => {
            let spans = array
                .as_primitive::<IntervalMonthDayNanoType>()
                .unary::<_, Decimal128Type>(|v| {
                    let interval = Interval {
                        months: v.months,
                        days: v.days,
                        micros: v.nanoseconds / 1000,
                    };
                    interval.span()
                });
            Arc::new(spans)
        }
        data_type if *data_type == OPEN_NUMERIC => keys(array, &DataType::Numeric(None)),
        _ => canonical(array),
    }
}

/// Converts an Arrow array to a form that can be hashed and sorted directly. Values that are equal in SQL, such as 0.0
/// and -0.0, get the same bits, and Arrow's sort order becomes SQL's.
pub fn key_form(array: &ArrayRef, data_type: &DataType) -> ArrayRef {
    if is_compared_by_key(data_type) {
        keys(array, data_type)
    } else {
        sortable(array)
    }
}

/// Whether values of this type are compared by first encoding them as sortable bytes ([`key::sortable`]). This is true
/// for arrays, records and `jsonb`, among others.
pub fn is_compared_by_key(data_type: &DataType) -> bool {
    use DataType::{Array, Jsonb, Numeric, Record};
    matches!(data_type, Array(_) | Record(_) | Jsonb | Numeric(None)) || data_type.has_normal_form()
}

fn keys(array: &ArrayRef, data_type: &DataType) -> ArrayRef {
    let (mut keys, mut key) = (BinaryBuilder::with_capacity(array.len(), 0), Vec::new());
    let numerics = array.as_binary_opt::<i64>();
    let numerics = numerics.filter(|_| *data_type == DataType::Numeric(None));
    for row in 0..array.len() {
        let value = match numerics {
            _ if array.is_null(row) => {
                keys.append_null();
                continue;
            }
            Some(numerics) => Numeric::from_bytes(numerics.value(row)).map(Value::Numeric),
            None => value_at(array, row, data_type),
        };
        key.clear();
        // Bytes that are no value cannot come from a builder of ours.
        match value.and_then(|value| key::append_sortable(&value, &mut key)) {
            Ok(()) => keys.append_value(&key),
            Err(_) => keys.append_null(),
        }
    }
    Arc::new(keys.finish())
}

/// Returns the Arrow type that an array of type `arrow` has after [`sortable`] has converted it for sorting in SQL
/// order.
pub fn sortable_type(arrow: &Arrow) -> Arrow {
    match arrow {
        Arrow::Interval(IntervalUnit::MonthDayNano) => Decimal128Type::DATA_TYPE,
        open if *open == OPEN_NUMERIC => Arrow::Binary,
        other => other.clone(),
    }
}

/// Replaces every NaN in an array with the positive NaN. The array is copied only if it contains a NaN.
pub(crate) fn with_one_nan(array: ArrayRef) -> ArrayRef {
    match array.data_type() {
        Arrow::Float64 => {
            let floats = array.as_primitive::<Float64Type>();
            if floats.values().iter().any(|v| v.is_nan()) {
                Arc::new(floats.unary::<_, Float64Type>(one_nan_f64))
            } else {
                array
            }
        }
        Arrow::Float32 => {
            let floats = array.as_primitive::<Float32Type>();
            if floats.values().iter().any(|v| v.is_nan()) {
                Arc::new(floats.unary::<_, Float32Type>(one_nan_f32))
            } else {
                array
            }
        }
        _ => array,
    }
}

fn numerics(op: CompareOp, l: &Evaluated, r: &Evaluated, rows: usize) -> Result<BooleanArray> {
    let mut results = BooleanBuilder::with_capacity(rows);
    for row in 0..rows {
        let (a, b) = (l.at(row), r.at(row));
        results.append_option(if l.array.is_valid(a) && r.array.is_valid(b) {
            Some(op.holds(open_numeric_at(&l.array, a)?.cmp(&open_numeric_at(&r.array, b)?)))
        } else {
            None
        });
    }
    Ok(results.finish())
}

fn canonical_operand(e: &Evaluated) -> Evaluated {
    Evaluated {
        array: canonical(&e.array),
        scalar: e.scalar,
    }
}

fn documents(op: CompareOp, l: &Evaluated, r: &Evaluated, rows: usize) -> Result<BooleanArray> {
    let (left, right) = (l.array.as_string::<i32>(), r.array.as_string::<i32>());
    let mut results = BooleanBuilder::with_capacity(rows);
    for row in 0..rows {
        let (a, b) = (l.at(row), r.at(row));
        results.append_option(if left.is_valid(a) && right.is_valid(b) {
            Some(op.holds(json::order::compare(left.value(a), right.value(b))?))
        } else {
            None
        });
    }
    Ok(results.finish())
}

fn by_value(
    op: CompareOp,
    l: &Evaluated,
    r: &Evaluated,
    data_type: &DataType,
    rows: usize,
) -> Result<BooleanArray> {
    let mut results = Vec::with_capacity(rows);
    for row in 0..rows {
        let (a, b) = (l.value(row, data_type)?, r.value(row, data_type)?);
        results.push(if a.is_null() || b.is_null() {
            None
        } else {
            Some(op.holds(order(&a, &b)?))
        });
    }
    Ok(results.into())
}

/// Compares two values in SQL sort order. They must have the same type, and neither may be NULL.
pub fn order(a: &Value, b: &Value) -> Result<Ordering> {
    budget::tick();
    Ok(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Int2(a), Value::Int2(b)) => a.cmp(b),
        (Value::Int4(a), Value::Int4(b)) => a.cmp(b),
        (Value::Int8(a), Value::Int8(b)) => a.cmp(b),
        (Value::Float4(a), Value::Float4(b)) => floats(f64::from(*a), f64::from(*b)),
        (Value::Float8(a), Value::Float8(b)) => floats(*a, *b),
        (Value::Numeric(a), Value::Numeric(b)) => a.cmp(b),
        (Value::Text(a), Value::Text(b)) => a.cmp(b),
        (Value::Jsonb(a), Value::Jsonb(b)) => json::order::compare(a, b)?,
        (Value::Bytea(a), Value::Bytea(b))
        | (Value::Geometry(a), Value::Geometry(b))
        | (Value::Geography(a), Value::Geography(b)) => a.cmp(b),
        (Value::Uuid(a), Value::Uuid(b)) => a.cmp(b),
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b))
        | (Value::TimestampTz(a), Value::TimestampTz(b)) => a.cmp(b),
        (Value::Interval(a), Value::Interval(b)) => a.span().cmp(&b.span()),
        (Value::Vector(a), Value::Vector(b)) => nodedb_types::vector::compare(a, b),
        (Value::Array(a), Value::Array(b)) => super::array::compared(a, b)?,
        (Value::Record(a), Value::Record(b)) => super::record::compared(a, b)?,
        (Value::Logical(a), Value::Logical(b)) if a.data_type() == b.data_type() => {
            match a.normal_form() {
                Some(normal) => Some(normal).cmp(&b.normal_form()),
                None => a.datum().cmp(&b.datum()),
            }
        }
        // A field of a row is a `bpchar`, and that of the other row a `char(n)`.
        (_, Value::Text(_)) if let Some(a) = bpchar::trimmed(a) => order(&a, b)?,
        (Value::Text(_), _) if let Some(b) = bpchar::trimmed(b) => order(a, &b)?,
        _ => {
            return Err(Failure::internal(
                "values of different types were compared".to_owned(),
            ));
        }
    })
}

/// Compares two floats in SQL sort order.
pub(super) fn floats(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b)
        .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Whether values of this type have a sort order, so that they can be used in `ORDER BY`.
pub fn is_ordered(data_type: DataType) -> bool {
    data_type.comparison() == Comparison::Order
}

/// Whether the type has the operator `=`.
pub fn has_equality(data_type: DataType) -> bool {
    data_type.comparison() != Comparison::None
}

/// Fails with 42883 if one of `types` has no equality operator, which `GROUP BY` and `DISTINCT` need.
pub fn require_equality(types: impl IntoIterator<Item = DataType>) -> Result<()> {
    let mut types = types.into_iter();
    types.try_for_each(|of| require_comparison(of, "an equality operator"))
}

/// Fails with 42883 if values of the type cannot be compared for equality. The message is "could not identify `what`
/// for type …".
pub fn require_comparison(data_type: DataType, what: &str) -> Result<()> {
    if has_equality(data_type) {
        return Ok(());
    }
    let name = data_type.plain_name();
    let message = format!("could not identify {what} for type {name}");
    Err(Failure::new(SqlState::UndefinedFunction, message))
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum CompareOp {
    Eq,
    NotEq,
    Lt,
    LtEq,
    Gt,
    GtEq,
}

impl CompareOp {
    pub fn symbol(self) -> &'static str {
        match self {
            CompareOp::Eq => "=",
            CompareOp::NotEq => "<>",
            CompareOp::Lt => "<",
            CompareOp::LtEq => "<=",
            CompareOp::Gt => ">",
            CompareOp::GtEq => ">=",
        }
    }

    /// Returns the operator that gives the same result when the operands are swapped, such as `>` for `<`.
    pub fn flipped(self) -> CompareOp {
        match self {
            CompareOp::Lt => CompareOp::Gt,
            CompareOp::LtEq => CompareOp::GtEq,
            CompareOp::Gt => CompareOp::Lt,
            CompareOp::GtEq => CompareOp::LtEq,
            same => same,
        }
    }

    pub fn holds(self, order: std::cmp::Ordering) -> bool {
        match self {
            CompareOp::Eq => order.is_eq(),
            CompareOp::NotEq => order.is_ne(),
            CompareOp::Lt => order.is_lt(),
            CompareOp::LtEq => order.is_le(),
            CompareOp::Gt => order.is_gt(),
            CompareOp::GtEq => order.is_ge(),
        }
    }
}

/// Whether values of this type can be grouped and compared as they are, without a conversion to sort keys.
pub fn is_its_key(data_type: DataType) -> bool {
    let has_form = data_type == DataType::Interval || is_compared_by_key(&data_type);
    !has_form && !has_canonical(data_type)
}

pub fn is_float(data_type: DataType) -> bool {
    matches!(data_type, DataType::Float4 | DataType::Float8)
}

/// Whether values of this type need normalizing, because equal values may have different bits. This is true for floats (see
/// [`canonical`]) and for `numeric` without a fixed scale.
pub fn has_canonical(data_type: DataType) -> bool {
    is_float(data_type) || data_type == DataType::Numeric(None)
}
