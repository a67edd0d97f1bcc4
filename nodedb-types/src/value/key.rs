//! Key bytes: canonical and in the order of the values.
//!
//! Two values of a type have the same bytes exactly when SQL calls them equal (1.0 = 1.00,
//! -0 = 0), and comparing bytes compares values, NULLs last. No key is a prefix of another of the
//! same type, so keys may be put one behind another. Values must have the column's own type
//! first, see [`Value::coerce`]: an `int4` and an `int8` of the same number differ in bytes.
//!
//! | bytes | meaning |
//! |---|---|
//! | `01` … | a value, in its type's form below |
//! | `02` | NULL |
//!
//! | physical type | form |
//! |---|---|
//! | bool | one byte, 0 or 1 |
//! | int2, int4, int8, date, timestamp(tz) | big-endian with the sign bit flipped |
//! | interval | its span in microseconds (30-day months) as 16 bytes like an integer |
//! | float4, float8 | big-endian bits; the sign bit flipped for positive, all bits for negative; -0 as 0, one NaN, above infinity |
//! | numeric | `40` negative, `80` zero, `C0` positive; then exponent + 64 and pairs of digits + 1, ended by `00`; complemented for negative. `20` -Infinity, `E0` Infinity, `F0` NaN |
//! | text, bytea, geometry, geography | the bytes, `00` as `00 FF`, ended by `00 01`; text thus sorts by code point |
//! | uuid | its 16 bytes |
//! | array, row | the keys of its elements or fields, ended by `00`; an array with other bounds than `[1:n]` ends with `03` and its shape instead |
//! | jsonb | see [`crate::json::order`] |
//!
//! One exception from the order: an array that ends with `03` sorts behind the longer arrays that it begins. [`sortable`]
//! has no exception.
//!
//! Vectors have a key form only inside of arrays and rows. Such keys are not stored or decoded.

mod decimal;
pub mod sort;

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::datatype::{Comparison, Datum, Physical};
use crate::datetime::{Interval, check_timestamp, is_finite};
use crate::failure::{Failure, Result};
use crate::id::ShardId;
use crate::json::order;
use crate::limits::KEY_BYTES_MAX;
use crate::sqlstate::SqlState;
use crate::value::{Array, DataType, Dimension, Value, one_nan_f32, one_nan_f64};

const TAG_VALUE: u8 = 0x01;
const TAG_NULL: u8 = 0x02;
/// Ends an array. Below the tags, so that a shorter one comes before those that it begins.
const END: u8 = 0x00;
/// Ends an array whose shape follows.
const END_BEFORE_SHAPE: u8 = 0x03;
/// The longest key that a hash index stores as it is. It is part of the disk format.
const UNDIGESTED_BYTES_MAX: usize = 64;

/// True for types that a primary key or a B-tree index can have.
pub fn is_key_type(data_type: &DataType) -> bool {
    data_type.definition().comparison == Comparison::Order
        && !matches!(
            data_type.element_or_self(),
            DataType::Vector(_) | DataType::Record(_)
        )
}

/// Encodes a value as an order-preserving key, and appends the key to `out`. Fails with 0A000, and appends nothing,
/// if the type cannot be a key. Call [`check_length`] to see whether the key is short enough for an index.
pub fn encode(value: &Value, out: &mut Vec<u8>) -> Result<()> {
    if let Value::Vector(_) = value {
        let name = value.type_name();
        return Err(Failure::unsupported(format_args!("a key of type {name}")));
    }
    encode_any(value, false, out)
}

/// Returns a sort key for a value of any type. Comparing two such keys bytewise gives the order of the values. The keys are
/// never stored or decoded.
pub fn sortable(value: &Value) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    append_sortable(value, &mut out)?;
    Ok(out)
}

/// Appends the key that [`sortable`] returns to `out`.
pub fn append_sortable(value: &Value, out: &mut Vec<u8>) -> Result<()> {
    encode_any(value, true, out)
}

/// Whether the encoded index keys of this type, compared bytewise, sort exactly as SQL sorts the values. This is
/// true for all types except arrays.
pub fn is_in_order(data_type: &DataType) -> bool {
    !matches!(data_type, DataType::Array(_))
}

/// Appends the key bytes of a value of any type. Arrays and rows are grouped and sorted by these bytes, whatever their
/// element types.
fn encode_any(value: &Value, is_sortable: bool, out: &mut Vec<u8>) -> Result<()> {
    out.push(if value.is_null() { TAG_NULL } else { TAG_VALUE });
    match value {
        Value::Null => {}
        Value::Bool(v) => out.push(u8::from(*v)),
        Value::Int2(v) => out.extend((*v ^ i16::MIN).to_be_bytes()),
        Value::Int4(v) | Value::Date(v) => out.extend((*v ^ i32::MIN).to_be_bytes()),
        Value::Int8(v) | Value::Timestamp(v) | Value::TimestampTz(v) => {
            out.extend((*v ^ i64::MIN).to_be_bytes());
        }
        Value::Float4(v) => {
            let v = one_nan_f32(*v) + 0.0;
            let bits = v.to_bits();
            let flip = if bits >> 31 == 1 { u32::MAX } else { 1 << 31 };
            out.extend((bits ^ flip).to_be_bytes());
        }
        Value::Float8(v) => {
            let v = one_nan_f64(*v) + 0.0;
            let bits = v.to_bits();
            let flip = if bits >> 63 == 1 { u64::MAX } else { 1 << 63 };
            out.extend((bits ^ flip).to_be_bytes());
        }
        Value::Numeric(v) => decimal::encode(v, out),
        Value::Text(v) => escape(v.as_bytes(), out),
        Value::Bytea(v) => escape(v, out),
        Value::Uuid(v) => out.extend(v),
        Value::Interval(v) => out.extend((v.span() ^ i128::MIN).to_be_bytes()),
        Value::Array(v) => {
            encode_list(v.items()?, is_sortable, out)?;
            if !is_sortable && !v.is_list() {
                out.pop();
                out.push(END_BEFORE_SHAPE);
            }
            if is_sortable || !v.is_list() {
                encode_shape(&v.dimensions(), out);
            }
        }
        Value::Record(v) => encode_list(v.values()?, is_sortable, out)?,
        Value::Jsonb(v) => order::encode(v, out)?,
        Value::Logical(v) if let Some(normal) = v.normal_form() => match normal {
            Datum::Int8(number) => out.extend((number ^ i64::MIN).to_be_bytes()),
            Datum::Text(text) => escape(text.as_bytes(), out),
            Datum::Bytes(bytes) => escape(&bytes, out),
        },
        Value::Logical(v) => match v.datum() {
            Datum::Int8(number) => out.extend((number ^ i64::MIN).to_be_bytes()),
            Datum::Text(text) => escape(text.as_bytes(), out),
            Datum::Bytes(bytes) => escape(bytes, out),
        },
        Value::Vector(v) => encode_list(
            v.iter().copied().map(Value::Float4).collect(),
            is_sortable,
            out,
        )?,
        Value::Geometry(v) | Value::Geography(v) => escape(v, out),
    }
    Ok(())
}

/// The number of dimensions, their lengths, and their lower bounds.
fn encode_shape(dimensions: &[Dimension], out: &mut Vec<u8>) {
    out.push(dimensions.len() as u8);
    let lengths = dimensions.iter().map(|d| d.length);
    let numbers = lengths.chain(dimensions.iter().map(|d| d.lower));
    out.extend(numbers.flat_map(|number| (number ^ i32::MIN).to_be_bytes()));
}

fn encode_list(items: Vec<Value>, is_sortable: bool, out: &mut Vec<u8>) -> Result<()> {
    items
        .iter()
        .try_for_each(|item| encode_any(item, is_sortable, out))?;
    out.push(END);
    Ok(())
}

/// Encodes a `bytea` value as an order-preserving key, and appends the key to `out`.
pub fn encode_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(TAG_VALUE);
    escape(bytes, out);
}

/// Encodes a `bigint` value as an order-preserving key, and appends the key to `out`.
pub(crate) fn encode_int8(number: i64, out: &mut Vec<u8>) {
    out.push(TAG_VALUE);
    out.extend((number ^ i64::MIN).to_be_bytes());
}

/// Encodes one value as an order-preserving key.
pub fn of(value: &Value) -> Result<Vec<u8>> {
    // Exact for the commonest keys, which then need no second allocation to lose their slack.
    let bytes = match value {
        Value::Int2(_) => 3,
        Value::Int4(_) | Value::Date(_) => 5,
        Value::Int8(_) | Value::Timestamp(_) | Value::TimestampTz(_) => 9,
        Value::Uuid(_) => 17,
        Value::Text(text) => text.len() + 3,
        _ => 16,
    };
    let mut out = Vec::with_capacity(bytes);
    encode(value, &mut out)?;
    Ok(out)
}

/// Encodes several values as one order-preserving key, by concatenating their keys.
pub fn of_all<'a>(values: impl IntoIterator<Item = &'a Value>) -> Result<Vec<u8>> {
    let mut values = values.into_iter();
    let mut out = values.next().map_or_else(|| Ok(Vec::new()), of)?;
    for value in values {
        encode(value, &mut out)?;
    }
    Ok(out)
}

/// Returns what a hash index stores for a key: the key itself if it is short, and else its SHA-256. A digest begins with a
/// byte that no key begins with.
pub fn digested(key: &[u8]) -> Box<[u8]> {
    if key.len() <= UNDIGESTED_BYTES_MAX {
        key.into()
    } else {
        std::iter::once(END).chain(Sha256::digest(key)).collect()
    }
}

/// Fails with 54000 if the key is too long to be indexed.
pub fn check_length(key: &[u8]) -> Result<()> {
    if key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::ProgramLimitExceeded,
        format!(
            "index row size {} exceeds maximum {KEY_BYTES_MAX}",
            key.len()
        ),
    )
    .with_hint("Values larger than this cannot be keys or be indexed by btree."))
}

/// Decodes one key from the start of `bytes`. Returns the value and the number of bytes read. Numerics and intervals come
/// back normalised, but compare equal to the original. Fails with XX001 for bytes that [`encode`] did not write.
pub fn decode(bytes: &[u8], data_type: &DataType) -> Result<(Value, usize)> {
    let mut rest = Rest { bytes };
    let value = match rest.array::<1>()? {
        [TAG_NULL] => Value::Null,
        [TAG_VALUE] => rest.value(data_type)?,
        _ => return Err(malformed()),
    };
    Ok((value, bytes.len() - rest.bytes.len()))
}

fn malformed() -> Failure {
    Failure::new(SqlState::DataCorrupted, "malformed key bytes")
}

struct Rest<'a> {
    bytes: &'a [u8],
}

impl Rest<'_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (array, rest) = self.bytes.split_first_chunk().ok_or_else(malformed)?;
        self.bytes = rest;
        Ok(*array)
    }

    fn value(&mut self, data_type: &DataType) -> Result<Value> {
        Ok(match data_type.physical() {
            Physical::Bool => match self.array()? {
                [bit @ 0..=1] => Value::Bool(bit == 1),
                _ => return Err(malformed()),
            },
            Physical::Int2 => Value::Int2(i16::from_be_bytes(self.array()?) ^ i16::MIN),
            Physical::Int4 => Value::Int4(i32::from_be_bytes(self.array()?) ^ i32::MIN),
            Physical::Int8 => Value::Int8(self.int8()?).with_type(data_type),
            Physical::Float4 => {
                let bits = u32::from_be_bytes(self.array()?);
                let flip = if bits >> 31 == 1 { 1 << 31 } else { u32::MAX };
                Value::Float4(f32::from_bits(bits ^ flip))
            }
            Physical::Float8 => {
                let bits = u64::from_be_bytes(self.array()?);
                let flip = if bits >> 63 == 1 { 1 << 63 } else { u64::MAX };
                Value::Float8(f64::from_bits(bits ^ flip))
            }
            Physical::Numeric(_) => {
                let (value, used) = decimal::decode(self.bytes).ok_or_else(malformed)?;
                self.bytes = &self.bytes[used..];
                Value::Numeric(value)
            }
            Physical::Text => {
                let text = String::from_utf8(self.unescape()?).map_err(|_| malformed())?;
                Value::Text(text).with_type(data_type)
            }
            Physical::Bytea => Value::Bytea(self.unescape()?).with_type(data_type),
            Physical::Uuid => Value::Uuid(self.array()?),
            Physical::Date => Value::Date(i32::from_be_bytes(self.array()?) ^ i32::MIN),
            Physical::Timestamp => Value::Timestamp(self.timestamp()?),
            Physical::TimestampTz => Value::TimestampTz(self.timestamp()?),
            Physical::Interval => {
                let span = i128::from_be_bytes(self.array()?) ^ i128::MIN;
                Value::Interval(Interval::of_span(span).ok_or_else(malformed)?)
            }
            Physical::Array(element) => {
                let (item_type, mut items) = (DataType::from(element), Vec::new());
                while !matches!(self.bytes.first(), Some(&(END | END_BEFORE_SHAPE))) {
                    let (item, used) = decode(self.bytes, &item_type)?;
                    self.bytes = &self.bytes[used..];
                    items.push(item);
                }
                Value::Array(match self.array()? {
                    [END] => Array::new(element, &items)?,
                    _ => Array::shaped(element, &self.shape()?, &items).map_err(|_| malformed())?,
                })
            }
            Physical::Jsonb => {
                let (document, used) = order::decode(self.bytes).ok_or_else(malformed)?;
                self.bytes = &self.bytes[used..];
                let mut text = String::new();
                document.write(&mut text);
                Value::Jsonb(text)
            }
            Physical::Geometry => Value::Geometry(self.unescape()?),
            Physical::Geography => Value::Geography(self.unescape()?),
            Physical::Vector(_) | Physical::Record(_) => {
                let name = data_type.plain_name();
                return Err(Failure::unsupported(format_args!("a key of type {name}")));
            }
        })
    }

    fn shape(&mut self) -> Result<Vec<Dimension>> {
        let count = usize::from(self.array::<1>()?[0]);
        let numbers = (0..2 * count).map(|_| Ok(i32::from_be_bytes(self.array()?) ^ i32::MIN));
        let numbers = numbers.collect::<Result<Vec<i32>>>()?;
        let dimension = |at| Dimension {
            length: numbers[at],
            lower: numbers[count + at],
        };
        Ok((0..count).map(dimension).collect())
    }

    fn int8(&mut self) -> Result<i64> {
        Ok(i64::from_be_bytes(self.array()?) ^ i64::MIN)
    }

    fn timestamp(&mut self) -> Result<i64> {
        match self.int8()? {
            micros if !is_finite(micros) => Ok(micros),
            micros => check_timestamp(micros).map_err(|_| malformed()),
        }
    }

    fn unescape(&mut self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        loop {
            let zero = self
                .bytes
                .iter()
                .position(|b| *b == 0)
                .ok_or_else(malformed)?;
            out.extend(&self.bytes[..zero]);
            let mark = *self.bytes.get(zero + 1).ok_or_else(malformed)?;
            self.bytes = &self.bytes[zero + 2..];
            match mark {
                0x01 => return Ok(out),
                0xff => out.push(0),
                _ => return Err(malformed()),
            }
        }
    }
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + 2);
    let mut rest = bytes;
    while let Some(zero) = memchr::memchr(0, rest) {
        out.extend_from_slice(&rest[..=zero]);
        out.push(0xff);
        rest = &rest[zero + 1..];
    }
    out.extend_from_slice(rest);
    out.extend([0x00, 0x01]);
}

/// Returns the shard that the top bits of the hash of `key` select. `seed` is the data directory's hash seed.
/// `shards` must be a power of two. For the shard of a row, call [`crate::Collection::shard_of`].
pub fn shard_of(key: &[u8], seed: u64, shards: u16) -> ShardId {
    debug_assert!(shards.is_power_of_two());
    let hash = xxh3_64_with_seed(key, seed);
    // In two steps, since a shift by 64 bits (one shard) is not defined.
    ShardId((hash >> 32 >> (32 - shards.trailing_zeros())) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::numeric::Numeric;
    use proptest::prelude::*;
    use std::cmp::Ordering;

    fn key(value: &Value) -> Vec<u8> {
        of(value).unwrap()
    }

    fn numeric(text: &str) -> Value {
        Value::Numeric(Numeric::parse(text).unwrap())
    }

    #[test]
    fn equal_values_have_equal_bytes() {
        assert_eq!(key(&numeric("1.0")), key(&numeric("1.00")));
        assert_eq!(key(&numeric("-0.00")), key(&numeric("0")));
        assert_eq!(key(&Value::Float8(-0.0)), key(&Value::Float8(0.0)));
        assert_eq!(
            key(&Value::Float8(-f64::NAN)),
            key(&Value::Float8(f64::NAN))
        );
        let (month, days) = (
            Interval {
                months: 1,
                days: 0,
                micros: 0,
            },
            Interval {
                months: 0,
                days: 30,
                micros: 0,
            },
        );
        assert_eq!(key(&Value::Interval(month)), key(&Value::Interval(days)));
    }

    #[test]
    fn nulls_and_nans_are_last() {
        assert!(key(&Value::Int8(i64::MAX)) < key(&Value::Null));
        assert!(key(&Value::Text("\u{10ffff}".into())) < key(&Value::Null));
        assert!(key(&Value::Float8(f64::INFINITY)) < key(&Value::Float8(f64::NAN)));
        assert!(key(&Value::Float4(f32::NAN)) < key(&Value::Null));
    }

    #[test]
    fn types_without_key_form_are_refused() {
        let mut out = Vec::new();
        let failure = encode(&Value::Vector(vec![1.0]), &mut out).unwrap_err();
        assert_eq!(
            failure.to_string(),
            "a key of type vector is not supported (0A000)"
        );
        assert!(out.is_empty());
        assert_eq!(
            check_length(&[0; KEY_BYTES_MAX + 1])
                .unwrap_err()
                .code()
                .code(),
            "54000"
        );
    }

    #[test]
    fn shards_share_keys_evenly() {
        assert_eq!(shard_of(b"x", 7, 1), ShardId(0));
        let mut counts = [0u32; 16];
        for id in 0..16_000 {
            counts[usize::from(shard_of(&key(&Value::Int8(id)), 7, 16).0)] += 1;
        }
        assert!(counts.iter().all(|n| (800..1200).contains(n)), "{counts:?}");
        // Twice the shards split each shard in two.
        for id in 0..100 {
            let bytes = key(&Value::Int8(id));
            assert_eq!(shard_of(&bytes, 7, 8).0, shard_of(&bytes, 7, 16).0 / 2);
        }
    }

    fn any_numeric() -> impl Strategy<Value = Numeric> {
        let bound = 10i128.pow(38) - 1;
        (
            prop_oneof![-bound..=bound, -1000i128..1000, Just(0)],
            0u8..=38,
        )
            .prop_map(|(unscaled, scale)| Numeric::new(unscaled, scale).unwrap())
    }

    /// Pairs of one type.
    fn pair() -> impl Strategy<Value = (DataType, Value, Value)> {
        fn two<T: std::fmt::Debug + Clone + 'static>(
            data_type: DataType,
            strategy: impl Strategy<Value = T> + Clone + 'static,
            make: fn(T) -> Value,
        ) -> BoxedStrategy<(DataType, Value, Value)> {
            (strategy.clone(), strategy)
                .prop_map(move |(a, b)| (data_type, make(a), make(b)))
                .boxed()
        }
        let bytes = proptest::collection::vec(
            prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()],
            0..6,
        );
        let text = "[\\x00-\\x02a-bü😀]{0,5}".boxed();
        prop_oneof![
            two(DataType::Int2, any::<i16>(), Value::Int2),
            two(DataType::Int8, any::<i64>(), Value::Int8),
            two(DataType::Date, any::<i32>(), Value::Date),
            two(DataType::Float8, any::<f64>(), Value::Float8),
            two(DataType::Float4, any::<f32>(), Value::Float4),
            (any_numeric(), any_numeric()).prop_map(|(a, b)| {
                (
                    DataType::Numeric(None),
                    Value::Numeric(a),
                    Value::Numeric(b),
                )
            }),
            two(DataType::Bytea, bytes, Value::Bytea),
            (text.clone(), text)
                .prop_map(|(a, b)| { (DataType::Text(None), Value::Text(a), Value::Text(b)) }),
            (any::<(i32, i32, i64)>(), any::<(i32, i32, i64)>()).prop_map(|(a, b)| {
                let make = |(months, days, micros)| {
                    Value::Interval(Interval {
                        months,
                        days,
                        micros,
                    })
                };
                (DataType::Interval, make(a), make(b))
            }),
        ]
    }

    fn compare(a: &Value, b: &Value) -> Ordering {
        match (a, b) {
            (Value::Int2(a), Value::Int2(b)) => a.cmp(b),
            (Value::Int8(a), Value::Int8(b)) => a.cmp(b),
            (Value::Date(a), Value::Date(b)) => a.cmp(b),
            (Value::Float4(a), Value::Float4(b)) => a
                .partial_cmp(b)
                .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Value::Float8(a), Value::Float8(b)) => a
                .partial_cmp(b)
                .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Value::Numeric(a), Value::Numeric(b)) => a.cmp(b),
            (Value::Bytea(a), Value::Bytea(b)) => a.cmp(b),
            (Value::Text(a), Value::Text(b)) => a.chars().cmp(b.chars()),
            (Value::Interval(a), Value::Interval(b)) => a.cmp(b),
            _ => unreachable!("pairs have one type"),
        }
    }

    proptest! {
        #[test]
        fn bytes_sort_as_values((data_type, a, b) in pair()) {
            prop_assert_eq!(key(&a).cmp(&key(&b)), compare(&a, &b));
            // Whatever follows, the first key decides.
            let (mut first, mut second) = (key(&a), key(&b));
            encode(&b, &mut first).unwrap();
            encode(&a, &mut second).unwrap();
            let expected = compare(&a, &b).then(compare(&b, &a));
            prop_assert_eq!(first.cmp(&second), expected);
            let (back, used) = decode(&first, &data_type).unwrap();
            prop_assert_eq!(compare(&back, &a), Ordering::Equal);
            prop_assert_eq!(used, key(&a).len());
            prop_assert_eq!(key(&back), key(&a));
        }

        #[test]
        fn random_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            for data_type in crate::value::ALL_TYPES {
                if let Ok((value, used)) = decode(&bytes, &data_type) {
                    prop_assert!(used <= bytes.len());
                    prop_assert!(encode(&value, &mut Vec::new()).is_ok());
                }
            }
        }
    }
}
