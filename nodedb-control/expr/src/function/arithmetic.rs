//! Arithmetic: results that do not fit fail with 22003, divisors of zero with 22012.

use std::sync::Arc;

use arrow::array::types::{
    ArrowPrimitiveType, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type,
};
use arrow::array::{ArrayRef, AsArray, PrimitiveArray};
use nodedb_types::numeric::{DIGITS_MAX, Numeric};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::typed::typed;
use super::{
    Argument, FLOAT4, FLOAT8, Function, INT2, INT4, INT8, Kernel, NUMERIC, NUMERIC_TYPE, Returns,
    arguments, array, decimal,
};
use crate::batch::{Evaluated, nulls_of_any};
use crate::coercion::digits;

#[cold]
pub(crate) fn out_of_range(data_type: &str) -> Failure {
    Failure::new(
        SqlState::NumericOutOfRange,
        format!("{data_type} out of range"),
    )
}

pub(super) fn underflow() -> Failure {
    Failure::new(SqlState::NumericOutOfRange, "value out of range: underflow")
}

#[cold]
pub(crate) fn division_by_zero() -> Failure {
    Failure::new(SqlState::DivisionByZero, "division by zero")
}

/// Applies `f` row by row to two operands of primitive Arrow types. The result is NULL if either operand is NULL.
pub(crate) fn binary<A, B, O>(
    arguments: &[Evaluated],
    rows: usize,
    f: impl Fn(A::Native, B::Native) -> Result<O::Native>,
) -> Result<ArrayRef>
where
    A: ArrowPrimitiveType,
    B: ArrowPrimitiveType,
    O: ArrowPrimitiveType,
{
    let [l, r] = arguments else {
        return Err(Failure::internal("an operator takes two operands"));
    };
    let left: &[A::Native] = l.array.as_primitive::<A>().values();
    let right: &[B::Native] = r.array.as_primitive::<B>().values();
    let nulls = nulls_of_any(arguments, rows);
    let mut results = vec![O::default_value(); rows];
    match (&nulls, l.scalar, r.scalar) {
        // The number behind a NULL is arbitrary, and must not cause an error.
        (Some(nulls), ..) => {
            for row in nulls.valid_indices() {
                results[row] = f(left[l.at(row)], right[r.at(row)])?;
            }
        }
        (None, true, false) => {
            let x = left[0];
            for (result, y) in results.iter_mut().zip(right) {
                *result = f(x, *y)?;
            }
        }
        (None, false, true) => {
            let y = right[0];
            for (result, x) in results.iter_mut().zip(left) {
                *result = f(*x, y)?;
            }
        }
        (None, ..) => {
            for (result, (x, y)) in results.iter_mut().zip(left.iter().zip(right)) {
                *result = f(*x, *y)?;
            }
        }
    }
    Ok(Arc::new(PrimitiveArray::<O>::new(results.into(), nulls)))
}

/// Applies `f` row by row to one operand of a primitive Arrow type.
pub(crate) fn unary<A, O>(
    arguments: &[Evaluated],
    f: impl Fn(A::Native) -> Result<O::Native>,
) -> Result<ArrayRef>
where
    A: ArrowPrimitiveType,
    O: ArrowPrimitiveType,
{
    let operand = arguments
        .first()
        .ok_or_else(|| Failure::internal("an operator takes an operand"))?;
    Ok(Arc::new(
        operand
            .array
            .as_primitive::<A>()
            .try_unary::<_, O, Failure>(f)?,
    ))
}

macro_rules! integer {
    ($arrow:ty, $name:literal, $checked:ident) => {
        |a, rows, _| {
            binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| {
                x.$checked(y).ok_or_else(|| out_of_range($name))
            })
        }
    };
}

macro_rules! divide {
    ($arrow:ty, $name:literal, $checked:ident) => {
        |a, rows, _| {
            binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| {
                if y == 0 {
                    return Err(division_by_zero());
                }
                x.$checked(y).ok_or_else(|| out_of_range($name))
            })
        }
    };
}

macro_rules! remainder {
    ($arrow:ty) => {
        |a, rows, _| {
            binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| match y {
                0 => Err(division_by_zero()),
                _ => Ok(x.wrapping_rem(y)),
            })
        }
    };
}

/// A float operation overflows when finite operands give infinity, and underflows when a result
/// that cannot be zero is.
macro_rules! float {
    ($arrow:ty, $f:expr, $zero:expr) => {
        |a, rows, _| {
            binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| {
                let result = $f(x, y);
                if result.is_infinite() && !x.is_infinite() && !y.is_infinite() {
                    return Err(Failure::new(
                        SqlState::NumericOutOfRange,
                        "value out of range: overflow",
                    ));
                }
                if result == 0.0 && !$zero(x, y) {
                    return Err(underflow());
                }
                Ok(result)
            })
        }
    };
}

macro_rules! float_divide {
    ($arrow:ty) => {
        |a, rows, _| {
            binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| {
                if y == 0.0 {
                    return if x.is_nan() {
                        Ok(x)
                    } else {
                        Err(division_by_zero())
                    };
                }
                let result = x / y;
                if result.is_infinite() && !x.is_infinite() {
                    return Err(Failure::new(
                        SqlState::NumericOutOfRange,
                        "value out of range: overflow",
                    ));
                }
                if result == 0.0 && x != 0.0 && !y.is_infinite() {
                    return Err(underflow());
                }
                Ok(result)
            })
        }
    };
}

macro_rules! negate {
    ($arrow:ty, $name:literal) => {
        |a, _, _| unary::<$arrow, $arrow>(a, |x| x.checked_neg().ok_or_else(|| out_of_range($name)))
    };
}

const ANY_F4: fn(f32, f32) -> bool = |_, _| true;
const ANY_F8: fn(f64, f64) -> bool = |_, _| true;
const FACTOR_F4: fn(f32, f32) -> bool = |x, y| x == 0.0 || y == 0.0;
const FACTOR_F8: fn(f64, f64) -> bool = |x, y| x == 0.0 || y == 0.0;

/// Returns the numeric type with `whole` digits before the point and `scale` digits after it. Beyond 38 digits in total, it
/// returns an unconstrained `numeric`.
pub(super) fn sized(whole: u8, scale: u8) -> DataType {
    match whole + scale {
        all @ ..=DIGITS_MAX => DataType::Numeric(Some((all, scale))),
        _ => NUMERIC_TYPE,
    }
}

fn sum_type(types: &[DataType]) -> DataType {
    match types {
        [l, r] if let (Some((p, a)), Some((q, b))) = (digits(*l), digits(*r)) => {
            sized((p - a).max(q - b) + 1, a.max(b))
        }
        [one] => *one,
        _ => NUMERIC_TYPE,
    }
}

fn product_type(types: &[DataType]) -> DataType {
    match types {
        [l, r] if let (Some((p, a)), Some((q, b))) = (digits(*l), digits(*r)) => {
            sized(p - a + q - b, a + b)
        }
        _ => NUMERIC_TYPE,
    }
}

const fn numeric(
    name: &'static str,
    arguments: &'static [Argument],
    returns: fn(&[DataType]) -> DataType,
    kernel: fn(&[Value]) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Of(returns),
        Kernel::Row(kernel),
        summary,
    )
}

const I2: DataType = DataType::Int2;
const I4: DataType = DataType::Int4;
const I8: DataType = DataType::Int8;
const F4: DataType = DataType::Float4;
const F8: DataType = DataType::Float8;

macro_rules! bits {
    ($arrow:ty, $f:expr) => {
        |a, rows, _| binary::<$arrow, $arrow, $arrow>(a, rows, |x, y| Ok($f(x, y)))
    };
}
macro_rules! shift {
    ($arrow:ty, $f:expr) => {
        |a, rows, _| binary::<$arrow, Int32Type, $arrow>(a, rows, |x, y| Ok($f(x, y as u32)))
    };
}

pub(super) static FUNCTIONS: &[Function] = &[
    array(
        "+",
        &[INT2, INT2],
        I2,
        integer!(Int16Type, "smallint", checked_add),
        "sum",
    ),
    array(
        "+",
        &[INT4, INT4],
        I4,
        integer!(Int32Type, "integer", checked_add),
        "sum",
    ),
    array(
        "+",
        &[INT8, INT8],
        I8,
        integer!(Int64Type, "bigint", checked_add),
        "sum",
    ),
    array(
        "+",
        &[FLOAT4, FLOAT4],
        F4,
        float!(Float32Type, |x, y| x + y, ANY_F4),
        "sum",
    ),
    array(
        "+",
        &[FLOAT8, FLOAT8],
        F8,
        float!(Float64Type, |x, y| x + y, ANY_F8),
        "sum",
    ),
    numeric(
        "+",
        &[NUMERIC, NUMERIC],
        sum_type,
        |v| arguments!(v, Value::Numeric(a), Value::Numeric(b) => a.checked_add(b).map(Value::Numeric)),
        "sum",
    )
    .with_fast_path(decimal::add)
    .quick(true),
    array(
        "-",
        &[INT2, INT2],
        I2,
        integer!(Int16Type, "smallint", checked_sub),
        "difference",
    ),
    array(
        "-",
        &[INT4, INT4],
        I4,
        integer!(Int32Type, "integer", checked_sub),
        "difference",
    ),
    array(
        "-",
        &[INT8, INT8],
        I8,
        integer!(Int64Type, "bigint", checked_sub),
        "difference",
    ),
    array(
        "-",
        &[FLOAT4, FLOAT4],
        F4,
        float!(Float32Type, |x, y| x - y, ANY_F4),
        "difference",
    ),
    array(
        "-",
        &[FLOAT8, FLOAT8],
        F8,
        float!(Float64Type, |x, y| x - y, ANY_F8),
        "difference",
    ),
    numeric(
        "-",
        &[NUMERIC, NUMERIC],
        sum_type,
        |v| arguments!(v, Value::Numeric(a), Value::Numeric(b) => a.checked_sub(b).map(Value::Numeric)),
        "difference",
    )
    .with_fast_path(decimal::subtract)
    .quick(true),
    array(
        "*",
        &[INT2, INT2],
        I2,
        integer!(Int16Type, "smallint", checked_mul),
        "product",
    ),
    array(
        "*",
        &[INT4, INT4],
        I4,
        integer!(Int32Type, "integer", checked_mul),
        "product",
    ),
    array(
        "*",
        &[INT8, INT8],
        I8,
        integer!(Int64Type, "bigint", checked_mul),
        "product",
    ),
    array(
        "*",
        &[FLOAT4, FLOAT4],
        F4,
        float!(Float32Type, |x, y| x * y, FACTOR_F4),
        "product",
    ),
    array(
        "*",
        &[FLOAT8, FLOAT8],
        F8,
        float!(Float64Type, |x, y| x * y, FACTOR_F8),
        "product",
    ),
    numeric(
        "*",
        &[NUMERIC, NUMERIC],
        product_type,
        |v| arguments!(v, Value::Numeric(a), Value::Numeric(b) => a.checked_mul(b).map(Value::Numeric)),
        "product",
    )
    .with_fast_path(decimal::multiply)
    .quick(true),
    array(
        "/",
        &[INT2, INT2],
        I2,
        divide!(Int16Type, "smallint", checked_div),
        "quotient, towards zero",
    ),
    array(
        "/",
        &[INT4, INT4],
        I4,
        divide!(Int32Type, "integer", checked_div),
        "quotient, towards zero",
    ),
    array(
        "/",
        &[INT8, INT8],
        I8,
        divide!(Int64Type, "bigint", checked_div),
        "quotient, towards zero",
    ),
    array(
        "/",
        &[FLOAT4, FLOAT4],
        F4,
        float_divide!(Float32Type),
        "quotient",
    ),
    array(
        "/",
        &[FLOAT8, FLOAT8],
        F8,
        float_divide!(Float64Type),
        "quotient",
    ),
    typed!(
        "/",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |a: Numeric, b: Numeric| a.checked_div(&b),
        "quotient",
    )
    .quick(false),
    array("%", &[INT2, INT2], I2, remainder!(Int16Type), "remainder"),
    array("%", &[INT4, INT4], I4, remainder!(Int32Type), "remainder"),
    array("%", &[INT8, INT8], I8, remainder!(Int64Type), "remainder"),
    typed!(
        "%",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |a: Numeric, b: Numeric| a.checked_rem(&b),
        "remainder",
    )
    .returning(sum_type)
    .quick(false),
    array("mod", &[INT4, INT4], I4, remainder!(Int32Type), "remainder"),
    array("mod", &[INT8, INT8], I8, remainder!(Int64Type), "remainder"),
    typed!(
        "mod",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |a: Numeric, b: Numeric| a.checked_rem(&b),
        "remainder",
    )
    .returning(sum_type)
    .quick(false),
    array("-", &[INT2], I2, negate!(Int16Type, "smallint"), "negation"),
    array("-", &[INT4], I4, negate!(Int32Type, "integer"), "negation"),
    array("-", &[INT8], I8, negate!(Int64Type, "bigint"), "negation"),
    array(
        "-",
        &[FLOAT4],
        F4,
        |a, _, _| unary::<Float32Type, Float32Type>(a, |x| Ok(-x)),
        "negation",
    ),
    array(
        "-",
        &[FLOAT8],
        F8,
        |a, _, _| unary::<Float64Type, Float64Type>(a, |x| Ok(-x)),
        "negation",
    ),
    typed!(
        "-",
        &[NUMERIC],
        NUMERIC_TYPE,
        |a: Numeric| Ok(a.negated()),
        "negation",
    )
    .returning(sum_type),
    array(
        "&",
        &[INT4, INT4],
        I4,
        bits!(Int32Type, |x: i32, y: i32| x & y),
        "bitwise and",
    ),
    array(
        "&",
        &[INT8, INT8],
        I8,
        bits!(Int64Type, |x: i64, y: i64| x & y),
        "bitwise and",
    ),
    array(
        "|",
        &[INT4, INT4],
        I4,
        bits!(Int32Type, |x: i32, y: i32| x | y),
        "bitwise or",
    ),
    array(
        "|",
        &[INT8, INT8],
        I8,
        bits!(Int64Type, |x: i64, y: i64| x | y),
        "bitwise or",
    ),
    array(
        "#",
        &[INT4, INT4],
        I4,
        bits!(Int32Type, |x: i32, y: i32| x ^ y),
        "bitwise exclusive or",
    ),
    array(
        "#",
        &[INT8, INT8],
        I8,
        bits!(Int64Type, |x: i64, y: i64| x ^ y),
        "bitwise exclusive or",
    ),
    array(
        "&",
        &[INT2, INT2],
        I2,
        bits!(Int16Type, |x: i16, y: i16| x & y),
        "bitwise and",
    ),
    array(
        "|",
        &[INT2, INT2],
        I2,
        bits!(Int16Type, |x: i16, y: i16| x | y),
        "bitwise or",
    ),
    array(
        "#",
        &[INT2, INT2],
        I2,
        bits!(Int16Type, |x: i16, y: i16| x ^ y),
        "bitwise exclusive or",
    ),
    array(
        "~",
        &[INT2],
        I2,
        |a, _, _| unary::<Int16Type, Int16Type>(a, |x| Ok(!x)),
        "bitwise not",
    ),
    // A smallint is shifted as an integer and cut, as in C.
    array(
        "<<",
        &[INT2, INT4],
        I2,
        shift!(Int16Type, |x: i16, y: u32| i32::from(x).wrapping_shl(y)
            as i16),
        "bits shifted left",
    ),
    array(
        ">>",
        &[INT2, INT4],
        I2,
        shift!(Int16Type, |x: i16, y: u32| i32::from(x).wrapping_shr(y)
            as i16),
        "bits shifted right",
    ),
    array("mod", &[INT2, INT2], I2, remainder!(Int16Type), "remainder"),
    array(
        "<<",
        &[INT4, INT4],
        I4,
        shift!(Int32Type, |x: i32, y: u32| x.wrapping_shl(y)),
        "bits shifted left",
    ),
    array(
        "<<",
        &[INT8, INT4],
        I8,
        shift!(Int64Type, |x: i64, y: u32| x.wrapping_shl(y)),
        "bits shifted left",
    ),
    array(
        ">>",
        &[INT4, INT4],
        I4,
        shift!(Int32Type, |x: i32, y: u32| x.wrapping_shr(y)),
        "bits shifted right",
    ),
    array(
        ">>",
        &[INT8, INT4],
        I8,
        shift!(Int64Type, |x: i64, y: u32| x.wrapping_shr(y)),
        "bits shifted right",
    ),
    array(
        "~",
        &[INT4],
        I4,
        |a, _, _| unary::<Int32Type, Int32Type>(a, |x| Ok(!x)),
        "bitwise not",
    ),
    array(
        "~",
        &[INT8],
        I8,
        |a, _, _| unary::<Int64Type, Int64Type>(a, |x| Ok(!x)),
        "bitwise not",
    ),
];

#[cfg(test)]
mod tests {
    use nodedb_types::numeric::Numeric;

    fn quotient(a: &str, b: &str) -> String {
        Numeric::parse(a)
            .unwrap()
            .checked_div(&Numeric::parse(b).unwrap())
            .unwrap()
            .to_string()
    }

    #[test]
    fn quotients_have_postgres_scale() {
        assert_eq!(quotient("1", "3"), "0.33333333333333333333");
        assert_eq!(quotient("10", "4"), "2.5000000000000000");
        assert_eq!(quotient("2", "3"), "0.66666666666666666667");
        assert_eq!(quotient("-7.5", "2"), "-3.7500000000000000");
        assert_eq!(quotient("100000", "7"), "14285.714285714286");
    }
}
