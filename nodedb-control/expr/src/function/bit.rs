//! Bit strings: PostgreSQL's operators and functions, their casts, and pgvector's two distances.

use arrow::array::ArrayRef;
use nodedb_types::datatype::table::bit::{BIT, BitString, Bits, VARBIT};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::bytes::index;
use super::string::span;
use super::vector::stored_distances;
use super::{Argument, Function, INT4, array, row, wrong_arguments};
use crate::batch::Evaluated;

const BITS: Argument = Argument::Is(BIT);
const VARYING: Argument = Argument::Is(VARBIT);

/// Casts a value explicitly to a bit string type. The value is truncated or padded to the type's length.
pub(crate) fn cast_to(value: &Value, to: DataType) -> Result<Value> {
    let is_fixed = to.without_length() == BIT;
    let length = to.length().map(|length| length as usize);
    let integer = match value {
        Value::Int4(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        _ => None,
    };
    if let Some(integer) = integer {
        // The rightmost bits, with the sign repeated to their left.
        let length = length.unwrap_or(1);
        let bit = |at: usize| integer >> (length - 1 - at).min(63) & 1 == 1;
        return Ok(BitString::new(length, bit)?.into_bit());
    }
    let bits = Bits::of(value)?;
    let length = length.unwrap_or(bits.len());
    Ok(if is_fixed {
        BitString::new(length, |at| bits.get(at))?.into_bit()
    } else {
        BitString::new(length.min(bits.len()), |at| bits.get(at))?.into_varbit()
    })
}

/// Casts a bit string to `integer` or `bigint`. If the string has the full width of the type, its first bit is the sign.
pub(crate) fn cast_to_integer(bits: Bits<'_>, to: DataType) -> Result<Value> {
    let number = || bits.iter().fold(0, |all, bit| all << 1 | u64::from(bit));
    match (to, bits.len()) {
        (DataType::Int4, ..=32) => Ok(Value::Int4(number() as i32)),
        (DataType::Int8, ..=64) => Ok(Value::Int8(number() as i64)),
        _ => Err(Failure::new(
            SqlState::NumericOutOfRange,
            format!("{} out of range", to.plain_name()),
        )),
    }
}

fn bitwise(values: &[Value], name: &str, combine: fn(bool, bool) -> bool) -> Result<Value> {
    let (a, b) = (Bits::of(&values[0])?, Bits::of(&values[1])?);
    if a.len() != b.len() {
        let message = format!("cannot {name} bit strings of different sizes");
        return Err(Failure::new(SqlState::StringLengthMismatch, message));
    }
    Ok(BitString::new(a.len(), |at| combine(a.get(at), b.get(at)))?.into_bit())
}

/// The operation with which `bit_and`, `bit_or` or `bit_xor` combines bit strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Bitwise {
    And,
    Or,
    Xor,
}

impl Bitwise {
    pub(crate) fn aggregate_name(self) -> &'static str {
        match self {
            Bitwise::And => "bit_and",
            Bitwise::Or => "bit_or",
            Bitwise::Xor => "bit_xor",
        }
    }

    /// Combines the bit strings that are not NULL. Fails with 22026 if their lengths differ.
    pub fn of<'a>(self, values: impl Iterator<Item = &'a Value>) -> Result<Value> {
        let mut present = values.filter(|value| !value.is_null()).cloned();
        let Some(first) = present.next() else {
            return Ok(Value::Null);
        };
        present.try_fold(cast_to(&first, BIT)?, |all, next| match self {
            Bitwise::And => bitwise(&[all, next], "AND", |a, b| a & b),
            Bitwise::Or => bitwise(&[all, next], "OR", |a, b| a | b),
            Bitwise::Xor => bitwise(&[all, next], "XOR", |a, b| a ^ b),
        })
    }
}

fn not(values: &[Value]) -> Result<Value> {
    let bits = Bits::of(&values[0])?;
    Ok(BitString::new(bits.len(), |at| !bits.get(at))?.into_bit())
}

fn integer(values: &[Value], at: usize) -> Result<i32> {
    match values.get(at) {
        Some(Value::Int4(n)) => Ok(*n),
        _ => Err(wrong_arguments(values)),
    }
}

/// `direction` is 1 for a shift to the left, and -1 for one to the right.
fn shift(values: &[Value], direction: isize) -> Result<Value> {
    let (bits, by) = (Bits::of(&values[0])?, integer(values, 1)? as isize);
    let bit = |at: usize| {
        let from = at.checked_add_signed(by * direction);
        from.is_some_and(|from| bits.get(from))
    };
    Ok(BitString::new(bits.len(), bit)?.into_bit())
}

/// The first `kept` bits of `bits`, then `new`, then `bits` from the position `rest` on.
fn spliced(bits: Bits<'_>, kept: usize, new: Bits<'_>, rest: usize) -> Result<BitString> {
    let (kept, rest) = (kept.min(bits.len()), rest.min(bits.len()));
    let end = kept + new.len();
    BitString::new(end + bits.len() - rest, |at| match at {
        _ if at < kept => bits.get(at),
        _ if at < end => new.get(at - kept),
        _ => bits.get(at - end + rest),
    })
}

fn concat(values: &[Value]) -> Result<Value> {
    let (a, b) = (Bits::of(&values[0])?, Bits::of(&values[1])?);
    Ok(spliced(a, a.len(), b, a.len())?.into_varbit())
}

fn overlay(values: &[Value]) -> Result<Value> {
    let (bits, new) = (Bits::of(&values[0])?, Bits::of(&values[1])?);
    let from = integer(values, 2)?;
    let count = match values.len() {
        3 => new.len() as i32,
        _ => integer(values, 3)?,
    };
    if from <= 0 {
        let message = "negative substring length not allowed";
        return Err(Failure::new(SqlState::SubstringError, message));
    }
    let rest = from.checked_add(count);
    let rest =
        rest.ok_or_else(|| Failure::new(SqlState::NumericOutOfRange, "integer out of range"))?;
    Ok(spliced(bits, from as usize - 1, new, rest.max(1) as usize - 1)?.into_bit())
}

fn substring(values: &[Value]) -> Result<Value> {
    let bits = Bits::of(&values[0])?;
    let count = (values.len() > 2).then(|| integer(values, 2)).transpose()?;
    let (skipped, taken) = span(integer(values, 1)?, count)?;
    let length = taken.min(bits.len().saturating_sub(skipped));
    Ok(BitString::new(length, |at| bits.get(skipped + at))?.into_bit())
}

fn position(values: &[Value]) -> Result<Value> {
    let (bits, part) = (Bits::of(&values[0])?, Bits::of(&values[1])?);
    let is_at = |from: &usize| {
        let mut positions = budget::ticking(0..part.len());
        positions.all(|at| bits.get(from + at) == part.get(at))
    };
    let found = (0..(bits.len() + 1).saturating_sub(part.len())).find(is_at);
    let found = found.filter(|_| !bits.is_empty());
    Ok(Value::Int4(found.map_or(0, |at| at as i32 + 1)))
}

fn length(values: &[Value], bits_per_unit: usize) -> Result<Value> {
    let units = Bits::of(&values[0])?.len().div_ceil(bits_per_unit);
    Ok(Value::Int4(units as i32))
}

fn bit_count(values: &[Value]) -> Result<Value> {
    let bits = Bits::of(&values[0])?;
    Ok(Value::Int8(bits.count_with(bits, |a, _| a) as i64))
}

fn get_bit(values: &[Value]) -> Result<Value> {
    let bits = Bits::of(&values[0])?;
    let at = index(integer(values, 1)?.into(), bits.len())?;
    Ok(Value::Int4(bits.get(at).into()))
}

fn set_bit(values: &[Value]) -> Result<Value> {
    let bits = Bits::of(&values[0])?;
    let changed = index(integer(values, 1)?.into(), bits.len())?;
    let new @ 0..=1 = integer(values, 2)? else {
        let message = "new bit must be 0 or 1";
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    };
    let bit = |at| {
        if at == changed {
            new == 1
        } else {
            bits.get(at)
        }
    };
    Ok(BitString::new(bits.len(), bit)?.into_bit())
}

fn distances(
    arguments: &[Evaluated],
    rows: usize,
    distance: impl Fn(Bits<'_>, Bits<'_>) -> f64,
) -> Result<ArrayRef> {
    stored_distances(arguments, rows, |a, b| {
        let (a, b) = (Bits(a), Bits(b));
        if a.len() != b.len() {
            let message = format!("different bit lengths {} and {}", a.len(), b.len());
            return Err(Failure::new(SqlState::DataException, message));
        }
        Ok(distance(a, b))
    })
}

fn hamming(arguments: &[Evaluated], rows: usize, _: &DataType) -> Result<ArrayRef> {
    distances(arguments, rows, |a, b| a.count_with(b, |a, b| a ^ b) as f64)
}

fn jaccard(arguments: &[Evaluated], rows: usize, _: &DataType) -> Result<ArrayRef> {
    distances(arguments, rows, |a, b| {
        match a.count_with(b, |a, b| a & b) {
            0 => 1.0,
            both => 1.0 - both as f64 / a.count_with(b, |a, b| a | b) as f64,
        }
    })
}

const I4: DataType = DataType::Int4;
const F8: DataType = DataType::Float8;

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("&", &[BITS, BITS], BIT, |v| bitwise(v, "AND", |a, b| a & b), "bitwise AND"),
    row("|", &[BITS, BITS], BIT, |v| bitwise(v, "OR", |a, b| a | b), "bitwise OR"),
    row("#", &[BITS, BITS], BIT, |v| bitwise(v, "XOR", |a, b| a ^ b), "bitwise XOR"),
    row("~", &[BITS], BIT, not, "bitwise NOT"),
    row("<<", &[BITS, INT4], BIT, |v| shift(v, 1), "shifted to the left, with the same length"),
    row(">>", &[BITS, INT4], BIT, |v| shift(v, -1), "shifted to the right, with the same length"),
    row("||", &[VARYING, VARYING], VARBIT, concat, "concatenation"),
    row("length", &[BITS], I4, |v| length(v, 1), "number of bits"),
    row("bit_length", &[BITS], I4, |v| length(v, 1), "number of bits"),
    row("octet_length", &[BITS], I4, |v| length(v, 8), "number of bytes"),
    row("bit_count", &[BITS], DataType::Int8, bit_count, "number of ones"),
    row("substring", &[BITS, INT4], BIT, substring, "the bits from a position on"),
    row("substring", &[BITS, INT4, INT4], BIT, substring, "some of the bits"),
    row("overlay", &[BITS, BITS, INT4], BIT, overlay, "with some bits replaced"),
    row("overlay", &[BITS, BITS, INT4, INT4], BIT, overlay, "with some bits replaced"),
    row("strpos", &[BITS, BITS], I4, position, "first position of a part, or 0"),
    row("get_bit", &[BITS, INT4], I4, get_bit, "one bit, counted from 0 at the left"),
    row("set_bit", &[BITS, INT4, INT4], BIT, set_bit, "with one bit set or cleared"),
    array("<~>", &[BITS, BITS], F8, hamming, "Hamming distance"),
    array("<%>", &[BITS, BITS], F8, jaccard, "Jaccard distance"),
    array("hamming_distance", &[BITS, BITS], F8, hamming, "Hamming distance"),
    array("jaccard_distance", &[BITS, BITS], F8, jaccard, "Jaccard distance"),
];
