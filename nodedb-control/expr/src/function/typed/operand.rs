//! The Rust types in which a typed kernel takes its arguments.
//!
//! | Rust | SQL |
//! |---|---|
//! | `i16`, `f32`, `f64` | `smallint`, `real`, `double precision` |
//! | `i32` | `integer`, `date` |
//! | `i64` | `bigint`, `timestamp`, `timestamptz` |
//! | `&str` | `text`, `jsonb` |
//! | [`Numeric`], [`Interval`] | `numeric`, `interval` |
//! | [`Narrow`] | `numeric`, in a fast path that leaves other values to the row kernel |

use arrow::array::types::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type,
    IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType,
};
use arrow::array::{Array, AsArray, LargeBinaryArray, StringArray};
use arrow::buffer::NullBuffer;
use nodedb_types::datetime::Interval;
use nodedb_types::numeric::{Narrow, Numeric};
use nodedb_types::{Result, Value};

use crate::batch::Evaluated;
use crate::function::wrong_arguments;

/// A Rust type that can be read from a [`Value`] and from an Arrow array.
pub(in crate::function) trait Operand<'a>: Sized {
    /// The buffers of an array, after its type was checked.
    type Values: Copy;

    fn from_value(value: &'a Value) -> Option<Self>;

    /// Returns `None` for an array of another type.
    fn buffers(array: &'a dyn Array) -> Option<Self::Values>;

    fn read(values: Self::Values, at: usize) -> Result<Self>;
}

/// Converts an argument of a row kernel. Fails with XX000 if it has another type.
#[inline]
pub(in crate::function) fn operand<'a, T: Operand<'a>>(value: &'a Value) -> Result<T> {
    T::from_value(value).ok_or_else(|| wrong_arguments(std::slice::from_ref(value)))
}

/// One argument of a call, for all rows.
pub(in crate::function) struct Column<'a, T: Operand<'a>> {
    values: T::Values,
    nulls: Option<&'a NullBuffer>,
    /// Maps a row to its position in the array: all bits are set, or none for a constant.
    mask: usize,
}

impl<'a, T: Operand<'a>> Column<'a, T> {
    /// Returns `None` if the argument's array does not hold values of `T`.
    pub(in crate::function) fn new(argument: &'a Evaluated) -> Option<Column<'a, T>> {
        Some(Column {
            values: T::buffers(&*argument.array)?,
            nulls: argument.array.nulls(),
            mask: if argument.scalar { 0 } else { usize::MAX },
        })
    }

    /// The value of a row that is not NULL.
    #[inline(always)]
    pub(in crate::function) fn at(&self, row: usize) -> Result<T> {
        T::read(self.values, row & self.mask)
    }

    /// The value of a row, or `None` for NULL.
    #[inline]
    pub(in crate::function) fn get(&self, row: usize) -> Result<Option<T>> {
        match self.nulls {
            Some(nulls) if nulls.is_null(row & self.mask) => Ok(None),
            _ => self.at(row).map(Some),
        }
    }
}

macro_rules! fixed_width {
    ($($native:ty: $($variant:ident)|+, $($arrow:ty)|+;)*) => {$(
        impl<'a> Operand<'a> for $native {
            type Values = &'a [$native];

            #[inline]
            fn from_value(value: &'a Value) -> Option<$native> {
                match value {
                    $(Value::$variant(number))|+ => Some(*number),
                    _ => None,
                }
            }

            fn buffers(array: &'a dyn Array) -> Option<&'a [$native]> {
                $(if let Some(numbers) = array.as_primitive_opt::<$arrow>() {
                    let numbers: &[$native] = numbers.values();
                    return Some(numbers);
                })+
                None
            }

            #[inline]
            fn read(values: &'a [$native], at: usize) -> Result<$native> {
                Ok(values[at])
            }
        }
    )*};
}

fixed_width! {
    i16: Int2, Int16Type;
    i32: Int4 | Date, Int32Type | Date32Type;
    i64: Int8 | Timestamp | TimestampTz, Int64Type | TimestampMicrosecondType;
    f32: Float4, Float32Type;
    f64: Float8, Float64Type;
}

impl<'a> Operand<'a> for &'a str {
    type Values = &'a StringArray;

    #[inline]
    fn from_value(value: &'a Value) -> Option<&'a str> {
        match value {
            Value::Text(text) | Value::Jsonb(text) => Some(text.as_str()),
            _ => None,
        }
    }

    fn buffers(array: &'a dyn Array) -> Option<&'a StringArray> {
        array.as_string_opt::<i32>()
    }

    #[inline]
    fn read(values: &'a StringArray, at: usize) -> Result<&'a str> {
        Ok(values.value(at))
    }
}

impl<'a> Operand<'a> for Interval {
    type Values = &'a [IntervalMonthDayNano];

    fn from_value(value: &'a Value) -> Option<Interval> {
        match value {
            Value::Interval(interval) => Some(*interval),
            _ => None,
        }
    }

    fn buffers(array: &'a dyn Array) -> Option<&'a [IntervalMonthDayNano]> {
        let intervals = array.as_primitive_opt::<IntervalMonthDayNanoType>()?;
        let intervals: &[IntervalMonthDayNano] = intervals.values();
        Some(intervals)
    }

    #[inline]
    fn read(values: &'a [IntervalMonthDayNano], at: usize) -> Result<Interval> {
        let own = values[at];
        Ok(Interval {
            months: own.months,
            days: own.days,
            micros: own.nanoseconds / 1000,
        })
    }
}

/// The two forms of an array of numerics.
#[derive(Clone, Copy)]
pub(in crate::function) enum Numerics<'a> {
    /// The unscaled values, and their scale.
    Fixed(&'a [i128], u8),
    Encoded(&'a LargeBinaryArray),
}

impl<'a> Operand<'a> for Numeric {
    type Values = Numerics<'a>;

    fn from_value(value: &'a Value) -> Option<Numeric> {
        match value {
            Value::Numeric(number) => Some(number.clone()),
            _ => None,
        }
    }

    fn buffers(array: &'a dyn Array) -> Option<Numerics<'a>> {
        let Some(decimals) = array.as_primitive_opt::<Decimal128Type>() else {
            return array.as_binary_opt::<i64>().map(Numerics::Encoded);
        };
        let unscaled: &[i128] = decimals.values();
        Some(Numerics::Fixed(
            unscaled,
            u8::try_from(decimals.scale()).ok()?,
        ))
    }

    #[inline]
    fn read(values: Numerics<'a>, at: usize) -> Result<Numeric> {
        match values {
            Numerics::Fixed(unscaled, scale) => Numeric::from_decimal128(unscaled[at], scale),
            Numerics::Encoded(encoded) => Numeric::from_bytes(encoded.value(at)),
        }
    }
}

impl<'a> Operand<'a> for Narrow {
    type Values = Numerics<'a>;

    fn from_value(value: &'a Value) -> Option<Narrow> {
        Numeric::from_value(value)?.to_narrow()
    }

    fn buffers(array: &'a dyn Array) -> Option<Numerics<'a>> {
        Numeric::buffers(array)
    }

    #[inline(always)]
    fn read(values: Numerics<'a>, at: usize) -> Result<Narrow> {
        narrow(match values {
            Numerics::Fixed(unscaled, scale) => Narrow::new(unscaled[at], scale),
            Numerics::Encoded(encoded) => Narrow::from_bytes(encoded.value(at)),
        })
    }
}

/// Ends a fast path if an operation on [`Narrow`] values has no result.
#[inline(always)]
pub(in crate::function) fn narrow<T>(result: Option<T>) -> Result<T> {
    result.ok_or_else(nodedb_types::numeric::overflow)
}
