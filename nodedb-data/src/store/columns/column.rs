//! One column of a row group, in the encoding that takes the fewest bytes. Each value can be read
//! alone.
//!
//! Values are the bytes that a row has for them (`nodedb_types::row`). A column begins with 16 bytes:
//!
//! | at | size | field |
//! |---:|---:|---|
//! | 0 | 1 | form, see below |
//! | 1 | 1 | bytes of a number; of texts 1 when all are shorter than 256 bytes |
//! | 2 | 1 | digits behind the point of decimals |
//! | 3 | 1 | 1 when there are NULLs |
//! | 4 | 4 | number of values |
//! | 8 | 4 | bytes of the [integers](super::integers) |
//! | 12 | 4 | number of exceptions, or of words |
//!
//! Then follow a NULL bitmap if there are NULLs, the integers, and what the form needs:
//!
//! | form | integers | then |
//! |---|---|---|
//! | 1 numbers | the values, the lowest byte first | |
//! | 2 decimals | the values × 10^digits | exceptions: position (4) and bits (8), ascending |
//! | 3 dictionary | for each value the number of its word | the [dictionary](super::dictionary) |
//! | 4 texts | the values' lengths | where the bytes of every 64th begin (4), then all bytes |
//!
//! Decimals are floating-point numbers with few digits, such as prices and sensor readings. A
//! number that the division does not restore bit for bit is an exception. This follows ALP
//! (Afroozeh, Kuffó and Boncz, 2023), without its second form for other numbers.

use std::ops::Range;

use nodedb_types::datatype::Physical;
use nodedb_types::{DataType, Result};

use super::dictionary::{self, Dictionary, DictionaryBuilder};
use super::integers::{self, Integers, VECTOR};
use crate::fields::malformed;

const HEADER_BYTES: usize = 16;
/// The maximum number of values that one call may push to a column builder.
pub const PUSHED_MAX: usize = 32;

/// Texts from one whose place is known to the next.
const STRIDE: usize = 64;
const EXCEPTION_BYTES: usize = 12;
/// Numbers by which the digits of decimals are chosen.
const SAMPLE: usize = 64;
const DIGITS_MAX: usize = 14;
const POWERS: [f64; DIGITS_MAX + 1] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14,
];
/// Whole numbers above are not all floating-point numbers.
const WHOLE_MAX: f64 = (1u64 << 53) as f64;

/// The encoding of a column's values in a row group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    Numbers = 1,
    Decimals = 2,
    Dictionary = 3,
    Texts = 4,
}

/// What a column's values are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// Of so many bytes.
    Number(usize),
    Float(usize),
    Text,
}

impl Kind {
    fn of(data_type: &DataType) -> Kind {
        match data_type.physical() {
            Physical::Bool => Kind::Number(1),
            Physical::Int2 => Kind::Number(2),
            Physical::Int4 | Physical::Date => Kind::Number(4),
            Physical::Int8 | Physical::Timestamp | Physical::TimestampTz => Kind::Number(8),
            Physical::Float4 => Kind::Float(4),
            Physical::Float8 => Kind::Float(8),
            _ => Kind::Text,
        }
    }
}

/// The number that these 1, 2, 4 or 8 bytes are.
fn number(bytes: &[u8]) -> Option<i64> {
    Some(match *bytes {
        [a] => i64::from(a as i8),
        [a, b] => i64::from(i16::from_le_bytes([a, b])),
        [a, b, c, d] => i64::from(i32::from_le_bytes([a, b, c, d])),
        _ => i64::from_le_bytes(bytes.try_into().ok()?),
    })
}

/// Collects the values of one column for a new columnar row group, and then encodes them.
pub struct ColumnBuilder {
    kind: Kind,
    /// A bit for each value up to the last NULL.
    nulls: Vec<u8>,
    /// Numbers, the bits of floating-point numbers, or numbers of words. A NULL has that of the value
    /// before it.
    integers: Vec<i64>,
    words: DictionaryBuilder,
    /// Of the texts that the integers stand for, and of the last one.
    text_bytes: usize,
    last_text_bytes: usize,
}

impl ColumnBuilder {
    /// Creates a column builder with room for `rows` values.
    pub fn new(data_type: &DataType, rows: usize) -> ColumnBuilder {
        ColumnBuilder {
            kind: Kind::of(data_type),
            nulls: Vec::new(),
            integers: Vec::with_capacity(rows),
            words: DictionaryBuilder::default(),
            text_bytes: 0,
            last_text_bytes: 0,
        }
    }

    pub fn rows(&self) -> usize {
        self.integers.len()
    }

    /// An upper bound of the encoded size of a text column in bytes, without headers. It is 0 for a column of numbers.
    pub fn text_bytes_max(&self) -> usize {
        match self.kind {
            Kind::Text => self.rows() * 3 + self.words.bytes_max(),
            Kind::Number(_) | Kind::Float(_) => 0,
        }
    }

    /// Appends 8-byte numbers to the column.
    pub fn push_numbers(&mut self, numbers: impl Iterator<Item = i64>) {
        debug_assert_eq!(self.kind, Kind::Number(8));
        self.integers.extend(numbers);
    }

    /// Appends up to [`PUSHED_MAX`] values or NULLs. Fails with XX001 if a value is not of the column's type.
    pub fn push(&mut self, values: &[Option<&[u8]>]) -> Result<()> {
        let (Kind::Number(width) | Kind::Float(width)) = self.kind else {
            self.push_texts(values);
            return Ok(());
        };
        for value in values {
            let Some(bytes) = value else {
                self.push_null();
                continue;
            };
            match number(bytes).filter(|_| bytes.len() == width) {
                Some(number) => self.integers.push(number),
                None => return Err(malformed("a number of another length than its type's")),
            }
        }
        Ok(())
    }

    fn push_texts(&mut self, values: &[Option<&[u8]>]) {
        let mut hashes = [0; PUSHED_MAX];
        for (hash, text) in hashes[..values.len()].iter_mut().zip(values) {
            *hash = text.map_or(0, dictionary::hash);
            self.words.prefetch(*hash);
        }
        for (hash, text) in hashes.into_iter().zip(values) {
            match text {
                Some(text) => {
                    self.integers.push(self.words.number_of(text, hash) as i64);
                    self.last_text_bytes = text.len();
                }
                None => self.push_null(),
            }
            self.text_bytes += self.last_text_bytes;
        }
    }

    fn push_null(&mut self) {
        let at = self.rows();
        self.nulls.resize(at / 8 + 1, 0);
        self.nulls[at / 8] |= 1 << (at % 8);
        let before = self.integers.last().copied();
        self.integers.push(before.unwrap_or(0));
    }

    /// Encodes the column and appends it to `out`.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        let header_at = out.len();
        out.resize(header_at + HEADER_BYTES, 0);
        let has_nulls = !self.nulls.is_empty();
        self.nulls.resize(self.rows().div_ceil(8), 0);
        if has_nulls {
            out.extend_from_slice(&self.nulls);
        }
        let integers_at = out.len();
        let (form, width, digits, count, ends_at);
        match self.kind {
            Kind::Number(bytes) => {
                integers::encode(&self.integers, out);
                ends_at = out.len();
                (form, width, digits, count) = (Form::Numbers, bytes, 0, 0);
            }
            Kind::Float(bytes) => match Decimals::of(&self.integers, bytes) {
                Some(decimals) => {
                    integers::encode(&decimals.integers, out);
                    ends_at = out.len();
                    for (at, bits) in &decimals.exceptions {
                        out.extend_from_slice(&at.to_le_bytes());
                        out.extend_from_slice(&bits.to_le_bytes());
                    }
                    (form, width, digits) = (Form::Decimals, bytes, decimals.digits);
                    count = decimals.exceptions.len();
                }
                None => {
                    integers::encode(&self.integers, out);
                    ends_at = out.len();
                    (form, width, digits, count) = (Form::Numbers, bytes, 0, 0);
                }
            },
            Kind::Text => {
                let words = &self.words;
                (width, digits, count) = (usize::from(words.are_short()), 0, words.count());
                let codes = self.rows() * count.max(1).ilog2() as usize / 8;
                if words.encoded_bytes() + codes <= self.text_bytes {
                    form = Form::Dictionary;
                    integers::encode(&self.integers, out);
                    ends_at = out.len();
                    words.encode(out);
                } else {
                    form = Form::Texts;
                    ends_at = self.put_texts(out);
                }
            }
        }
        let integers = (ends_at - integers_at) as u32;
        let len = self.rows() as u32;
        let header = &mut out[header_at..][..HEADER_BYTES];
        header[..4].copy_from_slice(&[form as u8, width as u8, digits as u8, u8::from(has_nulls)]);
        header[4..8].copy_from_slice(&len.to_le_bytes());
        header[8..12].copy_from_slice(&integers.to_le_bytes());
        header[12..].copy_from_slice(&(count as u32).to_le_bytes());
        debug_assert_eq!(
            Column::new(&out[header_at..]).form(),
            form,
            "a column reads back in its form"
        );
    }

    /// Appends each value's own bytes; gives the end of the lengths.
    fn put_texts(&self, out: &mut Vec<u8>) -> usize {
        let text = |at: usize| {
            if is_set(&self.nulls, at) {
                &[][..]
            } else {
                self.words.get(self.integers[at] as usize)
            }
        };
        let lengths: Vec<i64> = (0..self.rows()).map(|at| text(at).len() as i64).collect();
        integers::encode(&lengths, out);
        let ends_at = out.len();
        let mut start = 0u32;
        for some in lengths.chunks(STRIDE) {
            out.extend_from_slice(&start.to_le_bytes());
            start += some.iter().sum::<i64>() as u32;
        }
        (0..self.rows()).for_each(|at| out.extend_from_slice(text(at)));
        ends_at
    }
}

fn is_set(bits: &[u8], at: usize) -> bool {
    bits[at / 8] >> (at % 8) & 1 == 1
}

/// Floating-point numbers as whole ones.
struct Decimals {
    digits: usize,
    integers: Vec<i64>,
    exceptions: Vec<(u32, i64)>,
}

/// Converts the bits of a floating-point number of `width` bytes, stored in an `i64`, to an `f64`.
pub fn float_of(bits: i64, width: usize) -> f64 {
    match width {
        4 => f64::from(f32::from_bits(bits as u32)),
        _ => f64::from_bits(bits as u64),
    }
}

/// The bits of a number that stands for a decimal.
fn bits_of(integer: i64, digits: usize, width: usize) -> i64 {
    let value = integer as f64 / POWERS[digits];
    match width {
        4 => i64::from((value as f32).to_bits() as i32),
        _ => value.to_bits() as i64,
    }
}

/// The whole number that gives these bits back, if there is one.
fn whole(bits: i64, digits: usize, width: usize) -> Option<i64> {
    let scaled = (float_of(bits, width) * POWERS[digits]).round();
    let integer = scaled as i64;
    (scaled.abs() <= WHOLE_MAX && bits_of(integer, digits, width) == bits).then_some(integer)
}

impl Decimals {
    /// `None` when too many of them have too many digits.
    fn of(numbers: &[i64], width: usize) -> Option<Decimals> {
        let step = numbers.len().div_ceil(SAMPLE).max(1);
        let sample = || numbers.iter().step_by(step);
        let misses = |digits: &usize| {
            let found = sample().filter(|bits| whole(**bits, *digits, width).is_some());
            sample().count() - found.count()
        };
        let digits = (0..=DIGITS_MAX).min_by_key(misses)?;
        let exceptions_max = numbers.len() / 16;
        let mut decimals = Decimals {
            digits,
            integers: Vec::with_capacity(numbers.len()),
            exceptions: Vec::new(),
        };
        let mut before = 0;
        for (at, &bits) in numbers.iter().enumerate() {
            match whole(bits, digits, width) {
                Some(integer) => before = integer,
                None if decimals.exceptions.len() < exceptions_max => {
                    decimals.exceptions.push((at as u32, bits));
                }
                None => return None,
            }
            decimals.integers.push(before);
        }
        Some(decimals)
    }
}

/// Reads the values of one column of a columnar row group directly from their encoded bytes.
#[derive(Clone, Copy)]
pub struct Column<'a> {
    form: Form,
    width: usize,
    digits: usize,
    len: usize,
    nulls: Option<&'a [u8]>,
    integers: Integers<'a>,
    /// Exceptions, words or texts.
    rest: &'a [u8],
    count: usize,
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes")) as usize
}

impl<'a> Column<'a> {
    /// Wraps the encoded column at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Column<'a> {
        let (header, rest) = bytes.split_at(HEADER_BYTES);
        let len = u32_at(header, 4);
        let (nulls, rest) = match header[3] {
            0 => (None, rest),
            _ => {
                let (nulls, rest) = rest.split_at(len.div_ceil(8));
                (Some(nulls), rest)
            }
        };
        let (integers, rest) = rest.split_at(u32_at(header, 8));
        Column {
            form: match header[0] {
                1 => Form::Numbers,
                2 => Form::Decimals,
                3 => Form::Dictionary,
                _ => Form::Texts,
            },
            width: usize::from(header[1]),
            digits: usize::from(header[2]),
            len,
            nulls,
            integers: Integers::new(integers, len),
            rest,
            count: u32_at(header, 12),
        }
    }

    pub fn rows(&self) -> usize {
        self.len
    }

    /// The size in bytes of each value in a column of numbers.
    pub fn width(&self) -> usize {
        self.width
    }

    pub fn form(&self) -> Form {
        self.form
    }

    /// Returns the NULL bitmap, in which a set bit means NULL. Returns `None` if the column has no NULLs.
    pub fn nulls(&self) -> Option<&'a [u8]> {
        self.nulls
    }

    pub fn is_null(&self, at: usize) -> bool {
        self.nulls.is_some_and(|nulls| is_set(nulls, at))
    }

    /// Appends the bytes of the value at position `at` to `out`. Returns false if the value is NULL.
    pub fn get(&self, at: usize, out: &mut Vec<u8>) -> bool {
        if self.is_null(at) {
            return false;
        }
        match self.form {
            Form::Numbers => {
                out.extend_from_slice(&self.integers.get(at).to_le_bytes()[..self.width])
            }
            Form::Decimals => {
                let bits = self.exception(at);
                let bits =
                    bits.unwrap_or_else(|| bits_of(self.integers.get(at), self.digits, self.width));
                out.extend_from_slice(&bits.to_le_bytes()[..self.width]);
            }
            Form::Dictionary => out.extend_from_slice(self.word(self.integers.get(at) as usize)),
            Form::Texts => out.extend_from_slice(self.text(at)),
        }
        true
    }

    /// Returns the raw integers in which a numeric column stores its values. NULL values have placeholder integers.
    pub fn integers(&self) -> Integers<'a> {
        self.integers
    }

    /// Returns the raw integer that this numeric column stores for row `at`. If the value is NULL, the integer is only a
    /// filler and has no meaning.
    pub fn integer(&self, at: usize) -> i64 {
        self.integers.get(at)
    }

    /// The divisor of a floating-point column that is stored as scaled integers. It is a power of ten. For example, with
    /// 100 the stored integer 1234 means 12.34.
    pub fn power(&self) -> f64 {
        POWERS[self.digits]
    }

    /// Iterates over the *exceptions* of a floating-point column that is stored as scaled decimal integers. These are the
    /// values that cannot be stored that way. Starts at row `at` of the column, and yields `(row, raw floating-point
    /// bits)`.
    pub fn exceptions_from(&self, at: usize) -> impl Iterator<Item = (usize, i64)> + use<'a> {
        let exceptions = &self.rest[..self.count * EXCEPTION_BYTES];
        let (exceptions, _) = exceptions.as_chunks::<EXCEPTION_BYTES>();
        let first = exceptions.partition_point(|exception| u32_at(exception, 0) < at);
        exceptions[first..].iter().map(|exception| {
            let (place, bits) = exception.split_at(4);
            let bits = i64::from_le_bytes(bits.try_into().expect("8 bytes"));
            (u32_at(place, 0), bits)
        })
    }

    fn exception(&self, at: usize) -> Option<i64> {
        let (place, bits) = self.exceptions_from(at).next()?;
        (place == at).then_some(bits)
    }

    /// The number of distinct texts in a dictionary-encoded column.
    pub fn words(&self) -> usize {
        self.count
    }

    pub fn word(&self, word: usize) -> &'a [u8] {
        self.all_words().get(word)
    }

    /// Returns the dictionary of a dictionary-encoded column.
    #[inline]
    pub fn all_words(&self) -> Dictionary<'a> {
        Dictionary::new(self.rest, self.count, self.width == 1)
    }

    /// Calls `see` with the text in each row of `run`, until it returns false. `run` is a range of row numbers within this
    /// column. The column must hold text that is not dictionary-encoded.
    pub fn each_text(&self, run: Range<usize>, mut see: impl FnMut(&'a [u8]) -> bool) {
        debug_assert!(self.form == Form::Texts, "only plain texts have lengths");
        let (starts, bytes) = self.rest.split_at(self.len.div_ceil(STRIDE) * 4);
        let first = run.start / STRIDE * STRIDE;
        let mut lengths = Vec::new();
        self.integers.read_run(first..run.end, &mut lengths);
        let mut start = u32_at(starts, first / STRIDE * 4);
        for (at, length) in (first..run.end).zip(lengths) {
            let end = start + length as usize;
            if at >= run.start && !see(&bytes[start..end]) {
                break;
            }
            start = end;
        }
    }

    /// Calls `see` with the text in each of the rows `places`, until it returns false. `places` are ascending row numbers
    /// within this column. The column must hold text that is not dictionary-encoded.
    pub fn texts_at(&self, places: &[u32], mut see: impl FnMut(&'a [u8]) -> bool) {
        debug_assert!(places.is_sorted(), "positions ascend");
        let (starts, bytes) = self.rest.split_at(self.len.div_ceil(STRIDE) * 4);
        let mut ends = Vec::new();
        for some in places.chunk_by(|a, b| *a as usize / VECTOR == *b as usize / VECTOR) {
            let vector = some[0] as usize / VECTOR;
            ends.clear();
            ends.push(u32_at(starts, vector * VECTOR / STRIDE * 4) as i64);
            self.integers.read(vector, &mut ends);
            let mut end = 0;
            for length in &mut ends {
                end += *length;
                *length = end;
            }
            let mut places = some.iter().map(|place| *place as usize % VECTOR);
            if !places.all(|at| see(&bytes[ends[at] as usize..ends[at + 1] as usize])) {
                return;
            }
        }
    }

    fn text(&self, at: usize) -> &'a [u8] {
        let length = |at| self.integers.get(at) as usize;
        let (starts, bytes) = self.rest.split_at(self.len.div_ceil(STRIDE) * 4);
        let before: usize = (at / STRIDE * STRIDE..at).map(length).sum();
        &bytes[u32_at(starts, at / STRIDE * 4) + before..][..length(at)]
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::{Value, row};
    use proptest::prelude::*;

    use super::*;

    /// Brings values through a column; gives its bytes.
    fn check(data_type: DataType, values: &[Value]) -> usize {
        let mut builder = ColumnBuilder::new(&data_type, 0);
        let rows = values
            .iter()
            .map(|v| row::encode(std::slice::from_ref(v), &[data_type]));
        let rows: Vec<Vec<u8>> = rows.map(Result::unwrap).collect();
        let mut places = Vec::new();
        for row in &rows {
            let cell = row::RowView::new(row).unwrap().column_bytes(0).unwrap();
            places.push((builder.rows(), cell));
            builder.push(&[cell]).unwrap();
        }
        let most = builder.text_bytes_max().max(builder.rows() * 8 * 9 / 8);
        let mut bytes = vec![9; 3];
        builder.finish(&mut bytes);
        assert!(bytes.len() < most + 600, "{} of {most}", bytes.len());
        let column = Column::new(&bytes[3..]);
        for (at, cell) in places {
            let mut found = Vec::new();
            let is_there = column.get(at, &mut found);
            assert_eq!(is_there.then_some(&found[..]), cell, "{at}: {data_type:?}");
        }
        bytes.len()
    }

    #[test]
    fn columns_are_small() {
        let floats = (0..3000).map(|n| Value::Float8(f64::from(n * 7919 % 1000) / 100.0));
        let bytes = check(DataType::Float8, &floats.collect::<Vec<_>>());
        assert!(bytes < 3000 * 10 / 8 + 500, "{bytes}");
        let names = (0..3000).map(|n| Value::Text(format!("resolver-{}", n * 7919 % 20)));
        let bytes = check(DataType::Text(None), &names.collect::<Vec<_>>());
        assert!(bytes < 3000 * 5 / 8 + 600, "{bytes}");
        let odd = [1.5, f64::NAN, -0.0, 0.1 + 0.2, f64::INFINITY, 1e300, 5e-324];
        let floats =
            (0..500).map(|n| Value::Float8(if n % 50 == 0 { odd[n / 50 % 7] } else { 0.5 }));
        check(DataType::Float8, &floats.collect::<Vec<_>>());
        check(DataType::Float4, &[0.1, -2.75, 1e10].map(Value::Float4));
        check(DataType::Int4, &[]);
        check(
            DataType::Text(None),
            &[
                Value::Null,
                Value::Null,
                Value::Null,
                Value::Text("a".into()),
            ],
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(256)))]

        #[test]
        fn values_come_back(
            texts in prop::collection::vec(prop::option::of(".{0,9}"), 0..1500),
            numbers in prop::collection::vec(prop::option::of(any::<i16>()), 0..50),
            floats in prop::collection::vec(prop::option::of(any::<f64>()), 0..50),
        ) {
            let value = |v: Option<Value>| v.unwrap_or(Value::Null);
            let texts = texts.into_iter().map(|t| value(t.map(Value::Text)));
            check(DataType::Text(None), &texts.collect::<Vec<_>>());
            let numbers = numbers.into_iter().map(|n| value(n.map(Value::Int2)));
            check(DataType::Int2, &numbers.collect::<Vec<_>>());
            let floats = floats.into_iter().map(|n| value(n.map(Value::Float8)));
            check(DataType::Float8, &floats.collect::<Vec<_>>());
        }
    }
}
