//! `halfvec(n)`: pgvector's vector of 16-bit floats.
//!
//! An element is stored in two bytes that sort like it: big-endian, with the sign bit flipped if it is positive and all
//! bits flipped otherwise. So values compare by their bytes, and -0 is stored as 0. Computations widen the elements to
//! `f32`, which is exact, and use [`crate::vector`].

use half::f16;

use super::{LengthModifier, TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, oid};
use crate::failure::{Failure, Result};
use crate::limits::VECTOR_DIMENSIONS_MAX;
use crate::sqlstate::SqlState;
use crate::text::format_float4;
use crate::value::Value;
use crate::vector;

const NAME: &str = "halfvec";
const LOGICAL: LogicalType = LogicalType::of_bytes(oid::HALFVEC);

pub const HALFVEC: DataType = DataType::Logical(LOGICAL);

const SIGN: u16 = 1 << 15;

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a vector of 16-bit floating-point numbers",
    array: array(oid::HALFVEC + 1, "halfvec[]", "_halfvec"),
    methods: Some(&Methods {
        input: |text| narrow(&vector::parse_as(NAME, text)?),
        output: |datum, out| vector::format(&widen(datum.bytes()).collect::<Vec<_>>(), out),
        receive,
        send: |datum| {
            let elements = halves(datum.bytes());
            let words = [elements.len() as u16, 0].into_iter().chain(elements);
            words.flat_map(u16::to_be_bytes).collect()
        },
        casts: &[
            Cast {
                from: DataType::Vector(None),
                to: HALFVEC,
                is_implicit: true,
                convert: |value| from_elements(&vector::elements(value)?),
            },
            Cast {
                from: HALFVEC,
                to: DataType::Vector(None),
                is_implicit: false,
                convert: |value| Ok(Value::Vector(vector::elements(value)?.into_owned())),
            },
        ],
    }),
    length_modifier: Some(LengthModifier {
        max: VECTOR_DIMENSIONS_MAX as u32,
        check: |stored, length| vector::check_dimensions(length, stored.len() / 2),
    }),
    ..TypeDefinition::new(HALFVEC, LOGICAL.oid, NAME)
};

/// The bits of the elements of a stored value.
#[inline]
fn halves(stored: &[u8]) -> impl ExactSizeIterator<Item = u16> {
    let words = stored.as_chunks().0.iter();
    let words = words.map(|bytes| u16::from_be_bytes(*bytes));
    words.map(|word| if word & SIGN == 0 { !word } else { word ^ SIGN })
}

/// Iterates over the elements of a stored `halfvec`, widened to `f32`.
#[inline]
pub fn widen(stored: &[u8]) -> impl ExactSizeIterator<Item = f32> {
    // The biases of the two exponents differ by 112. This has no branch, and is exact for all finite numbers.
    const SCALE: f32 = (1u128 << 112) as f32;
    halves(stored).map(|bits| {
        f32::from_bits(u32::from(bits & SIGN) << 16 | u32::from(bits & !SIGN) << 13) * SCALE
    })
}

/// Decodes a stored `halfvec` into `elements` as `f32` values, replacing the previous contents.
pub fn widen_into(stored: &[u8], elements: &mut Vec<f32>) {
    elements.clear();
    elements.extend(widen(stored));
}

/// Rounds `x` to the nearest 16-bit float. The result is infinite if `x` is out of range.
pub fn rounded(x: f32) -> f32 {
    f16::from_f32(x).to_f32()
}

fn narrow(elements: &[f32]) -> Result<Datum> {
    vector::check_as(NAME, elements)?;
    let mut stored = Vec::with_capacity(2 * elements.len());
    for x in elements {
        let half = f16::from_f32(*x);
        if half.is_infinite() {
            let mut shown = String::new();
            format_float4(*x, &mut shown);
            let message = format!("\"{shown}\" is out of range for type {NAME}");
            return Err(Failure::new(SqlState::NumericOutOfRange, message));
        }
        let word = match half.to_bits() {
            bits @ ..=SIGN => bits | SIGN,
            negative => !negative,
        };
        stored.extend(word.to_be_bytes());
    }
    Ok(Datum::Bytes(stored.into()))
}

/// Creates a `halfvec` value by rounding the elements to 16 bits. Fails with the same errors as the type's input function.
pub fn from_elements(elements: &[f32]) -> Result<Value> {
    narrow(elements).map(|datum| LOGICAL.value(datum))
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    match bytes.as_chunks() {
        ([count, [0, 0], elements @ ..], [])
            if usize::from(u16::from_be_bytes(*count)) == elements.len() =>
        {
            let elements = elements.iter().map(|x| f16::from_be_bytes(*x).to_f32());
            narrow(&elements.collect::<Vec<_>>())
        }
        _ => Err(bad_binary(NAME)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_element_comes_back_and_sorts_by_its_bytes() {
        let all = (0..=u16::MAX).map(|bits| f16::from_bits(bits).to_f32());
        let mut all: Vec<f32> = all.filter(|x| x.is_finite()).collect();
        all.sort_by(f32::total_cmp);
        let stored: Vec<Datum> = all.iter().map(|x| narrow(&[*x]).unwrap()).collect();
        for (x, stored) in all.iter().zip(&stored) {
            let Datum::Bytes(bytes) = stored else {
                panic!("{stored:?}");
            };
            assert_eq!(widen(bytes).collect::<Vec<_>>(), [*x]);
        }
        for (x, stored) in all.windows(2).zip(stored.windows(2)) {
            assert_eq!(x[0].partial_cmp(&x[1]), Some(stored[0].cmp(&stored[1])));
        }
    }
}
