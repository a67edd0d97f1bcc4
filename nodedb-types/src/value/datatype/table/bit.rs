//! `bit(n)` and `bit varying(n)`: strings of bits.
//!
//! The stored form has seven bits in each byte, below a set top bit, and is filled up with zeros. One more byte has the
//! number of bits in the last of these bytes. It is less than all of them, so the bytes sort as PostgreSQL sorts the
//! bits. Both types have the same form.

use super::{LengthModifier, TypeDefinition, array, bad_binary};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::limits::BITS_MAX;
use crate::sqlstate::SqlState;
use crate::value::Value;

const FIXED: LogicalType = LogicalType::of_bytes(1560);
const VARYING: LogicalType = LogicalType::of_bytes(1562);

/// The type `bit` without a length restriction. This differs from plain `bit` in SQL, which means `bit(1)`.
pub const BIT: DataType = DataType::Logical(FIXED);
pub const VARBIT: DataType = DataType::Logical(VARYING);

/// Bits in a stored byte.
const GROUP: usize = 7;
const MARK: u8 = 1 << GROUP;

static METHODS: Methods = Methods {
    input: |text| Ok(parse(text)?.datum()),
    output: |datum, out| {
        let bits = Bits(datum.bytes());
        budget::reserve(bits.len());
        out.extend(bits.iter().map(|bit| if bit { '1' } else { '0' }));
    },
    receive,
    send: |datum| {
        let bits = Bits(datum.bytes());
        let mut bytes = (bits.len() as u32).to_be_bytes().to_vec();
        bytes.resize(4 + bits.len().div_ceil(8), 0);
        for (at, bit) in bits.iter().enumerate() {
            bytes[4 + at / 8] |= u8::from(bit) << (7 - at % 8);
        }
        bytes
    },
    casts: &[
        Cast {
            from: BIT,
            to: VARBIT,
            is_implicit: true,
            convert: |value| Ok(VARYING.value(Datum::Bytes(Bits::of(value)?.0.into()))),
        },
        Cast {
            from: VARBIT,
            to: BIT,
            is_implicit: true,
            convert: |value| Ok(FIXED.value(Datum::Bytes(Bits::of(value)?.0.into()))),
        },
    ],
};

pub(super) static BIT_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a string of a fixed number of bits",
    array: array(1561, "bit[]", "_bit"),
    category: "V",
    methods: Some(&METHODS),
    length_modifier: Some(LengthModifier {
        max: BITS_MAX,
        check: |stored, length| match Bits(stored).len() {
            given if given == length => Ok(()),
            given => Err(Failure::new(
                SqlState::StringLengthMismatch,
                format!("bit string length {given} does not match type bit({length})"),
            )),
        },
    }),
    ..TypeDefinition::new(BIT, FIXED.oid, "bit")
};

pub(super) static VARBIT_DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "varbit",
    summary: "a string of bits with a maximum length",
    array: array(1563, "bit varying[]", "_varbit"),
    category: "V",
    is_preferred: true,
    methods: Some(&METHODS),
    length_modifier: Some(LengthModifier {
        max: BITS_MAX,
        check: |stored, length| {
            if Bits(stored).len() <= length {
                Ok(())
            } else {
                Err(Failure::new(
                    SqlState::StringTooLong,
                    format!("bit string too long for type bit varying({length})"),
                ))
            }
        },
    }),
    ..TypeDefinition::new(VARBIT, VARYING.oid, "bit varying")
};

/// Whether it is `bit` or `bit varying`, of any length.
pub fn is_bit_string(data_type: DataType) -> bool {
    matches!(data_type.without_length(), BIT | VARBIT)
}

/// A bit string in its stored form. Positions count from 0, at the left.
#[derive(Clone, Copy)]
pub struct Bits<'a>(pub &'a [u8]);

impl<'a> Bits<'a> {
    /// Borrows the bits of a `bit` or `bit varying` value. Fails with XX000 for a value of another type.
    pub fn of(value: &'a Value) -> Result<Bits<'a>> {
        match value {
            Value::Logical(bits) if is_bit_string(bits.data_type()) => {
                Ok(Bits(bits.datum().bytes()))
            }
            other => Err(Cast::wrong_value(other)),
        }
    }

    fn groups(self) -> &'a [u8] {
        self.0.split_last().map_or(&[], |(_, groups)| groups)
    }

    pub fn len(self) -> usize {
        match self.0 {
            [groups @ .., _, last] => groups.len() * GROUP + usize::from(*last).min(GROUP),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the bit at position `at`. Positions beyond the end give `false`.
    pub fn get(self, at: usize) -> bool {
        let group = self.groups().get(at / GROUP);
        group.is_some_and(|group| group >> (GROUP - 1 - at % GROUP) & 1 == 1)
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = bool> + use<'a> {
        budget::scan(self.len());
        (0..self.len()).map(move |at| self.get(at))
    }

    /// Applies the bitwise operation `combine` to two bit strings of equal length, and counts the ones in the result.
    /// For example, XOR gives the Hamming distance. `combine(0, 0)` must be 0.
    #[inline]
    pub fn count_with(self, other: Bits<'_>, combine: impl Fn(u64, u64) -> u64) -> u64 {
        const BITS: u64 = u64::from_le_bytes([!MARK; 8]);
        let count = |a: u64, b: u64| u64::from((combine(a, b) & BITS).count_ones());
        let ((a, a_rest), (b, b_rest)) = (self.groups().as_chunks(), other.groups().as_chunks());
        let words = a.iter().zip(b);
        let words = words.map(|(a, b)| count(u64::from_le_bytes(*a), u64::from_le_bytes(*b)));
        let rest = a_rest.iter().zip(b_rest);
        words.sum::<u64>()
            + rest
                .map(|(a, b)| count((*a).into(), (*b).into()))
                .sum::<u64>()
    }
}

/// A `bit` or `bit varying` value that owns its bytes. `Bits` is the borrowed form.
pub struct BitString(Box<[u8]>);

impl BitString {
    /// Creates a bit string of `length` bits by calling `bit` for each position. Fails with 54000 if it is too long.
    pub fn new(length: usize, bit: impl Fn(usize) -> bool) -> Result<BitString> {
        if length > BITS_MAX as usize {
            let message = format!("bit string length exceeds the maximum allowed ({BITS_MAX})");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let groups = length.div_ceil(GROUP);
        budget::reserve(groups);
        let mut bytes = Vec::with_capacity(groups + 1);
        bytes.extend(budget::ticking(0..groups).map(|group| {
            let positions = group * GROUP..(group + 1) * GROUP;
            positions.fold(1, |byte, at| byte << 1 | u8::from(at < length && bit(at)))
        }));
        bytes.push((length - groups.saturating_sub(1) * GROUP) as u8);
        Ok(BitString(bytes.into()))
    }

    fn datum(self) -> Datum {
        Datum::Bytes(self.0)
    }

    pub fn into_bit(self) -> Value {
        FIXED.value(self.datum())
    }

    pub fn into_varbit(self) -> Value {
        VARYING.value(self.datum())
    }
}

/// Reads binary digits, which may follow a `b`, or hexadecimal ones after an `x`.
fn parse(text: &str) -> Result<BitString> {
    let (digits, width, kind) = match text.as_bytes().first() {
        Some(b'x' | b'X') => (&text[1..], 4, "hexadecimal"),
        Some(b'b' | b'B') => (&text[1..], 1, "binary"),
        _ => (text, 1, "binary"),
    };
    if let Some(bad) = digits.chars().find(|digit| !digit.is_digit(1 << width)) {
        let message = format!("\"{bad}\" is not a valid {kind} digit");
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
    }
    BitString::new(digits.len() * width, |at| {
        let digit = char::from(digits.as_bytes()[at / width]).to_digit(16);
        digit.is_some_and(|digit| digit >> (width - 1 - at % width) & 1 == 1)
    })
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    let (length, bits) = bytes.split_first_chunk().ok_or_else(|| bad_binary("bit"))?;
    let length = u32::from_be_bytes(*length) as usize;
    if bits.len() != length.div_ceil(8) {
        return Err(bad_binary("bit"));
    }
    Ok(BitString::new(length, |at| bits[at / 8] >> (7 - at % 8) & 1 == 1)?.datum())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn stored_bytes_sort_like_the_bits(a in "0{0,15}[01]{0,3}", b in "0{0,15}[01]{0,3}") {
            let (stored_a, stored_b) = (parse(&a).unwrap().0, parse(&b).unwrap().0);
            prop_assert_eq!(stored_a.cmp(&stored_b), a.cmp(&b));
            prop_assert_eq!(Bits(&stored_a).len(), a.len());
        }
    }
}
