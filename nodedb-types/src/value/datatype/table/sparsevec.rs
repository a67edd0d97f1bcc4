//! `sparsevec(n)`: pgvector's vector that keeps only the elements that are not zero. Its text is `{1:0.5,7:2}/10`.
//!
//! Values sort like their dense vectors, and so do their stored bytes. These are big-endian words of four bytes:
//!
//! | words | meaning |
//! |---|---|
//! | 2 for each element | its position from 0, with all bits flipped if the element is positive; then its bits, with the sign bit flipped if it is positive and all bits flipped otherwise |
//! | 1 | the number of dimensions. It sorts like the position of an element that is less than all others. |

use super::halfvec::{self, HALFVEC};
use super::{LengthModifier, TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, oid};
use crate::failure::{Failure, Result};
use crate::limits::{SPARSE_DIMENSIONS_MAX, VECTOR_DIMENSIONS_MAX};
use crate::sqlstate::SqlState;
use crate::text::format_float4;
use crate::value::Value;
use crate::vector::{self, Metric};

const NAME: &str = "sparsevec";
const LOGICAL: LogicalType = LogicalType::of_bytes(oid::SPARSEVEC);

pub const SPARSEVEC: DataType = DataType::Logical(LOGICAL);

const SIGN: u32 = 1 << 31;

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a vector of which only the non-zero elements are stored",
    array: array(oid::SPARSEVEC + 1, "sparsevec[]", "_sparsevec"),
    methods: Some(&Methods {
        input,
        output,
        receive,
        send,
        casts: &[
            Cast {
                from: DataType::Vector(None),
                to: SPARSEVEC,
                is_implicit: true,
                convert: |value| from_elements(&vector::elements(value)?),
            },
            Cast {
                from: HALFVEC,
                to: SPARSEVEC,
                is_implicit: true,
                convert: |value| from_elements(&vector::elements(value)?),
            },
            Cast {
                from: SPARSEVEC,
                to: DataType::Vector(None),
                is_implicit: false,
                convert: |value| Sparse::of(value)?.dense("vector").map(Value::Vector),
            },
            Cast {
                from: SPARSEVEC,
                to: HALFVEC,
                is_implicit: false,
                convert: |value| halfvec::from_elements(&Sparse::of(value)?.dense("halfvec")?),
            },
        ],
    }),
    length_modifier: Some(LengthModifier {
        max: SPARSE_DIMENSIONS_MAX,
        check: |stored, length| vector::check_dimensions(length, Sparse(stored).dimensions()),
    }),
    ..TypeDefinition::new(SPARSEVEC, LOGICAL.oid, NAME)
};

/// A sparse vector in its stored form.
#[derive(Clone, Copy)]
pub struct Sparse<'a>(pub &'a [u8]);

impl<'a> Sparse<'a> {
    /// Borrows the stored form of a `sparsevec` value. Fails with XX000 for a value of another type.
    pub fn of(value: &'a Value) -> Result<Sparse<'a>> {
        match value {
            Value::Logical(v) if v.data_type() == SPARSEVEC => Ok(Sparse(v.datum().bytes())),
            other => Err(Cast::wrong_value(other)),
        }
    }

    pub fn dimensions(self) -> usize {
        let last = self.0.last_chunk();
        last.map_or(0, |word| u32::from_be_bytes(*word) as usize)
    }

    /// Iterates over the non-zero elements as pairs of 0-based position and value, in order of position.
    pub fn entries(self) -> impl ExactSizeIterator<Item = (u32, f32)> + use<'a> {
        self.0.as_chunks().0.iter().map(|entry| {
            let entry = u64::from_be_bytes(*entry);
            match ((entry >> 32) as u32, entry as u32) {
                (position @ ..SIGN, bits) => (position, f32::from_bits(!bits)),
                (position, bits) => (!position, f32::from_bits(bits ^ SIGN)),
            }
        })
    }

    /// All elements, for a value of the type `name`.
    fn dense(self, name: &str) -> Result<Vec<f32>> {
        vector::check_length_as(name, self.dimensions())?;
        let mut elements = vec![0.0; self.dimensions()];
        for (position, x) in self.entries() {
            let element = elements.get_mut(position as usize);
            *element.ok_or_else(out_of_bounds)? = x;
        }
        Ok(elements)
    }

    /// The sum of `term` over the positions where one of two vectors is not zero.
    fn sum_with(self, other: Sparse<'_>, term: impl Fn(f32, f32) -> f32) -> f32 {
        let (mut others, mut sum) = (other.entries().peekable(), 0.0);
        for (position, x) in self.entries() {
            while let Some((_, y)) = others.next_if(|(at, _)| *at < position) {
                sum += term(0.0, y);
            }
            let beside = others.next_if(|(at, _)| *at == position);
            sum += term(x, beside.map_or(0.0, |(_, y)| y));
        }
        others.fold(sum, |sum, (_, y)| sum + term(0.0, y))
    }

    /// Returns the distance between two sparse vectors. Like [`vector::distance_checked`], it fails if their dimensions
    /// differ.
    pub fn distance(self, metric: Metric, other: Sparse<'_>) -> Result<f64> {
        vector::check_same_as(NAME, self.dimensions(), other.dimensions())?;
        let dot = || self.sum_with(other, |x, y| x * y);
        let squares = |v: Sparse<'_>| v.entries().fold(0.0, |sum, (_, x)| sum + x * x);
        Ok(match metric {
            Metric::L2 => f64::from(self.sum_with(other, |x, y| (x - y) * (x - y))).sqrt(),
            Metric::Cosine => vector::cosine(dot(), squares(self), squares(other)),
            Metric::NegativeInner => -f64::from(dot()),
            Metric::L1 => f64::from(self.sum_with(other, |x, y| (x - y).abs())),
        })
    }

    pub fn norm(self) -> f64 {
        let squares = self.entries().map(|(_, x)| f64::from(x) * f64::from(x));
        squares.fold(0.0, |sum, square| sum + square).sqrt()
    }

    /// Scales the vector to length one. A zero vector is returned unchanged.
    pub fn normalized(self) -> Result<Value> {
        let norm = self.norm();
        let scaled = |(position, x)| (i64::from(position), (f64::from(x) / norm) as f32);
        let entries: Vec<_> = self.entries().map(scaled).collect();
        stored(self.dimensions() as i64, &entries).map(|datum| LOGICAL.value(datum))
    }
}

fn data(message: &str) -> Failure {
    Failure::new(SqlState::DataException, message)
}

fn out_of_bounds() -> Failure {
    data("sparsevec index out of bounds")
}

fn check_count(elements: usize) -> Result<()> {
    if elements <= VECTOR_DIMENSIONS_MAX {
        return Ok(());
    }
    let message = format!("{NAME} cannot have more than {VECTOR_DIMENSIONS_MAX} non-zero elements");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// Validates and encodes elements with their positions from 0. Zeros are left out.
fn stored(dimensions: i64, entries: &[(i64, f32)]) -> Result<Datum> {
    if dimensions < 1 {
        return Err(data("sparsevec must have at least 1 dimension"));
    }
    if dimensions > SPARSE_DIMENSIONS_MAX.into() {
        let message = format!("{NAME} cannot have more than {SPARSE_DIMENSIONS_MAX} dimensions");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    check_count(entries.len())?;
    let (mut bytes, mut last) = (Vec::with_capacity(8 * entries.len() + 4), -1);
    for &(position, x) in entries {
        if !(0..dimensions).contains(&position) {
            return Err(out_of_bounds());
        }
        if position <= last {
            return Err(data(if position == last {
                "sparsevec indices must not contain duplicates"
            } else {
                "sparsevec indices must be in ascending order"
            }));
        }
        last = position;
        vector::check_element_as(NAME, x)?;
        let words = if x > 0.0 {
            [!(position as u32), x.to_bits() ^ SIGN]
        } else if x == 0.0 {
            continue;
        } else {
            [position as u32, !x.to_bits()]
        };
        bytes.extend(words.map(u32::to_be_bytes).as_flattened());
    }
    bytes.extend((dimensions as u32).to_be_bytes());
    Ok(Datum::Bytes(bytes.into()))
}

/// Creates a `sparsevec` value from the elements of a dense vector.
pub fn from_elements(elements: &[f32]) -> Result<Value> {
    let entries = (0..).zip(elements.iter().copied());
    let entries: Vec<_> = entries.filter(|(_, x)| *x != 0.0).collect();
    stored(elements.len() as i64, &entries).map(|datum| LOGICAL.value(datum))
}

fn input(text: &str) -> Result<Datum> {
    let bad = || {
        let message = format!("invalid input syntax for type {NAME}: \"{text}\"");
        Failure::new(SqlState::InvalidTextRepresentation, message)
    };
    let integer = |digits: &str| match digits.trim_ascii().parse::<i64>() {
        Ok(number) => Ok(number),
        Err(error) => match error.kind() {
            std::num::IntErrorKind::PosOverflow => Ok(i64::MAX),
            std::num::IntErrorKind::NegOverflow => Ok(i64::MIN),
            _ => Err(bad()),
        },
    };
    let Some(rest) = text.trim_ascii_start().strip_prefix('{') else {
        return Err(bad().with_detail("Vector contents must start with \"{\"."));
    };
    let (list, rest) = rest.split_once('}').ok_or_else(bad)?;
    let mut entries = Vec::new();
    for entry in list.split(',').filter(|_| !list.trim_ascii().is_empty()) {
        check_count(entries.len() + 1)?;
        let (position, token) = entry.split_once(':').ok_or_else(bad)?;
        let (position, token) = (integer(position)?, token.trim_ascii());
        let x = vector::parse_element(NAME, token, bad)?;
        let mut mantissa = token.bytes().take_while(|byte| !b"eE".contains(byte));
        if x == 0.0 && mantissa.any(|byte| matches!(byte, b'1'..=b'9')) {
            let message = format!("\"{token}\" is out of range for type {NAME}");
            return Err(Failure::new(SqlState::NumericOutOfRange, message));
        }
        entries.push((position.saturating_sub(1), x));
    }
    let dimensions = rest.trim_ascii_start().strip_prefix('/').ok_or_else(bad)?;
    entries.sort_by_key(|(position, _)| *position);
    stored(integer(dimensions)?, &entries)
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    let vector = Sparse(datum.bytes());
    out.push('{');
    for (at, (position, x)) in vector.entries().enumerate() {
        if at > 0 {
            out.push(',');
        }
        out.push_str(&(position + 1).to_string());
        out.push(':');
        format_float4(x, out);
    }
    out.push_str("}/");
    out.push_str(&vector.dimensions().to_string());
}

/// The binary form has the dimensions, the number of elements, a zero, all positions, and all elements.
fn receive(bytes: &[u8]) -> Result<Datum> {
    let ([dimensions, count, [0, 0, 0, 0], rest @ ..], []) = bytes.as_chunks() else {
        return Err(bad_binary(NAME));
    };
    let count = u32::from_be_bytes(*count) as usize;
    check_count(count)?;
    if rest.len() != 2 * count {
        return Err(bad_binary(NAME));
    }
    let entries = rest.iter().zip(&rest[count..]);
    let entries = entries.map(|(at, x)| (i32::from_be_bytes(*at).into(), f32::from_be_bytes(*x)));
    let entries: Vec<(i64, f32)> = entries.collect();
    if entries.iter().any(|(_, x)| *x == 0.0) {
        return Err(data(
            "binary representation of sparsevec cannot contain zero values",
        ));
    }
    stored(i32::from_be_bytes(*dimensions).into(), &entries)
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let vector = Sparse(datum.bytes());
    let header = [vector.dimensions() as u32, vector.entries().len() as u32, 0];
    let positions = vector.entries().map(|(position, _)| position);
    let elements = vector.entries().map(|(_, x)| x.to_bits());
    let words = header.into_iter().chain(positions).chain(elements);
    words.flat_map(u32::to_be_bytes).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn dense() -> impl Strategy<Value = Vec<f32>> {
        proptest::collection::vec(
            proptest::sample::select(vec![-2., -1., 0., 0., 1., 2.]),
            1..5,
        )
    }

    proptest! {
        #[test]
        fn stored_bytes_sort_like_the_dense_vectors(a in dense(), b in dense()) {
            let values = [from_elements(&a).unwrap(), from_elements(&b).unwrap()];
            let [sparse_a, sparse_b] = values.each_ref().map(|value| Sparse::of(value).unwrap());
            prop_assert_eq!(sparse_a.0.cmp(sparse_b.0), vector::compare(&a, &b));
            prop_assert_eq!(sparse_a.dense("vector").unwrap(), a);
        }
    }
}
