//! Numerics of a known scale over whole arrays: they are integers of 128 bits.
//!
//! These are fast paths. They return `None` for NaN, for what needs rounding and for results that
//! do not fit. The batch is then computed value by value.

use std::sync::Arc;

use arrow::array::types::{Decimal128Type, Int16Type, Int32Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::buffer::NullBuffer;
use nodedb_types::DataType;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::numeric::{DECIMAL_NAN, Narrow, Rounding, product};

use super::typed::{Column, each, narrow, strict};
use crate::batch::Evaluated;
use crate::coercion::{digits, is_widening};

pub(super) fn add(operands: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    if *returns == DataType::Numeric(None) {
        return open(operands, Narrow::checked_add);
    }
    binary(&aligned(operands, returns)?, returns, i128::checked_add)
}

pub(super) fn subtract(operands: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    if *returns == DataType::Numeric(None) {
        return open(operands, Narrow::checked_sub);
    }
    binary(&aligned(operands, returns)?, returns, i128::checked_sub)
}

pub(super) fn multiply(operands: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    if *returns == DataType::Numeric(None) {
        return open(operands, Narrow::checked_mul);
    }
    let scales = operands.iter().map(|e| Some(decimals(e)?.scale() as u8));
    if scales.sum::<Option<u8>>()? != digits(*returns)?.1 {
        return None;
    }
    binary(operands, returns, product)
}

pub(super) fn abs(operands: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    each(operands.first()?, returns, |x: Narrow| Ok(x.abs()))
}

/// Rounds the first operand to the decimal places that the second one gives, or to a whole number if there is none.
pub(super) fn round(
    operands: &[Evaluated],
    returns: &DataType,
    rounding: Rounding,
) -> Option<ArrayRef> {
    let values = Column::<Narrow>::new(operands.first()?)?;
    let scales = match operands.get(1) {
        Some(scales) => Some(Column::<i32>::new(scales)?),
        None => None,
    };
    strict(operands, returns, |row| {
        let scale = scales.as_ref().map_or(Ok(0), |scales| scales.at(row))?;
        narrow(values.at(row)?.round(scale, rounding))
    })
}

/// The fast path for casting a whole Arrow array of integers or numerics to `numeric(p, s)`. Returns `None` if it
/// cannot do the cast, for example because `to` has fewer decimal places than `from`.
pub fn cast(array: &ArrayRef, from: &DataType, to: &DataType) -> Option<ArrayRef> {
    let more = digits(*to)?.1.checked_sub(digits(*from)?.1)?;
    let wide: Decimal128Array = match from {
        DataType::Int2 => array.as_primitive::<Int16Type>().unary(i128::from),
        DataType::Int4 => array.as_primitive::<Int32Type>().unary(i128::from),
        DataType::Int8 => array.as_primitive::<Int64Type>().unary(i128::from),
        _ => array.as_primitive_opt()?.clone(),
    };
    if more == 0 && is_widening(*from, *to) {
        return Some(Arc::new(wide.with_data_type(arrow_type(to))));
    }
    let factor = 10i128.pow(more.into());
    let values = wide.values().iter().map(|n| product(*n, factor));
    collect(values, wide.nulls().cloned(), to)
}

fn decimals(e: &Evaluated) -> Option<&Decimal128Array> {
    let all = e.array.as_primitive_opt::<Decimal128Type>()?;
    (!all.values().contains(&DECIMAL_NAN)).then_some(all)
}

/// An operation whose result has no fixed scale, or may need more than 38 digits.
fn open(operands: &[Evaluated], f: impl Fn(Narrow, Narrow) -> Option<Narrow>) -> Option<ArrayRef> {
    let [l, r] = operands else {
        return None;
    };
    let (left, right) = (Column::<Narrow>::new(l)?, Column::<Narrow>::new(r)?);
    strict(operands, &DataType::Numeric(None), |row| {
        narrow(f(left.at(row)?, right.at(row)?))
    })
}

/// The operands with the scale of the result.
fn aligned(operands: &[Evaluated], returns: &DataType) -> Option<Vec<Evaluated>> {
    let align = |e: &Evaluated| {
        let own = e.array.as_primitive_opt::<Decimal128Type>()?;
        let from = DataType::Numeric(Some((own.precision(), own.scale() as u8)));
        Some(Evaluated {
            array: cast(&e.array, &from, returns)?,
            scalar: e.scalar,
        })
    };
    operands.iter().map(align).collect()
}

fn binary(
    operands: &[Evaluated],
    returns: &DataType,
    f: impl Fn(i128, i128) -> Option<i128>,
) -> Option<ArrayRef> {
    let [l, r] = operands else {
        return None;
    };
    let (left, right) = (decimals(l)?, decimals(r)?);
    let (lefts, rights) = (left.values().iter(), right.values().iter());
    match (l.scalar, r.scalar) {
        (true, false) => {
            let a = left.iter().next()??;
            collect(rights.map(|b| f(a, *b)), right.nulls().cloned(), returns)
        }
        (false, true) => {
            let b = right.iter().next()??;
            collect(lefts.map(|a| f(*a, b)), left.nulls().cloned(), returns)
        }
        _ => {
            let nulls = NullBuffer::union(left.nulls(), right.nulls());
            collect(lefts.zip(rights).map(|(a, b)| f(*a, *b)), nulls, returns)
        }
    }
}

/// The values as an array, if all of them fit the type.
fn collect(
    values: impl Iterator<Item = Option<i128>>,
    nulls: Option<NullBuffer>,
    to: &DataType,
) -> Option<ArrayRef> {
    let bound = 10u128.pow(digits(*to)?.0.into());
    let values: Vec<i128> = values.map(|n| n.unwrap_or(i128::MAX)).collect();
    if values.iter().any(|n| n.unsigned_abs() >= bound) {
        return None;
    }
    let array = Decimal128Array::new(values.into(), nulls);
    Some(Arc::new(array.with_data_type(arrow_type(to))))
}
