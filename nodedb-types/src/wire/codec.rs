//! Fields of a payload: numbers little-endian, texts and lists with their length before them.
//!
//! A reader never allocates by a declared length: it takes what is there, or fails with 08P01.

use super::violation;
use crate::datatype::LogicalType;
use crate::datetime::Interval;
use crate::datetime::{DATE_MAX, DATE_MIN, check_timestamp, is_finite, is_finite_date};
use crate::failure::Object;
use crate::limits::NATIVE_ITEMS_MAX;
use crate::notice::{Level, Notice};
use crate::numeric::Numeric;
use crate::value::{Array, ArrayView, Element};
use crate::yield_point;
use crate::{DataType, Failure, RelationName, Result, SqlState, Value};

/// Encodes fields into the payload of a native protocol message.
#[derive(Default)]
pub struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub fn new() -> Writer {
        Writer::default()
    }

    pub fn finish(self) -> Vec<u8> {
        self.0
    }

    pub fn u8(&mut self, v: u8) {
        self.0.push(v);
    }

    pub fn bool(&mut self, v: bool) {
        self.0.push(u8::from(v));
    }

    pub fn u16(&mut self, v: u16) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }

    pub fn u32(&mut self, v: u32) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }

    pub fn u64(&mut self, v: u64) {
        self.0.extend_from_slice(&v.to_le_bytes());
    }

    pub fn bytes(&mut self, v: &[u8]) {
        self.u32(v.len() as u32);
        self.0.extend_from_slice(v);
    }

    pub fn text(&mut self, v: &str) {
        self.bytes(v.as_bytes());
    }

    pub fn option<T>(&mut self, v: Option<T>, write: impl FnOnce(&mut Writer, T)) {
        self.bool(v.is_some());
        if let Some(v) = v {
            write(self, v);
        }
    }

    pub fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Writer, &T)) {
        self.u32(items.len() as u32);
        for (at, item) in items.iter().enumerate() {
            if at.is_multiple_of(yield_point::ITEMS) {
                yield_point::yield_point();
            }
            write(self, item);
        }
    }

    /// Writes a value as a type tag and its bytes. See the table in `docs/format/native.md`.
    pub fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.u8(0),
            Value::Bool(v) => self.tagged(1, &[u8::from(*v)]),
            Value::Int2(v) => self.tagged(2, &v.to_le_bytes()),
            Value::Int4(v) => self.tagged(3, &v.to_le_bytes()),
            Value::Int8(v) => self.tagged(4, &v.to_le_bytes()),
            Value::Float4(v) => self.tagged(5, &v.to_le_bytes()),
            Value::Float8(v) => self.tagged(6, &v.to_le_bytes()),
            Value::Numeric(v) => match v.narrow() {
                Some((unscaled, scale)) => {
                    self.tagged(7, &unscaled.to_le_bytes());
                    self.u8(scale);
                }
                None => self.tagged_bytes(21, &v.send()),
            },
            Value::Text(v) => self.tagged_bytes(8, v.as_bytes()),
            Value::Bytea(v) => self.tagged_bytes(9, v),
            Value::Uuid(v) => self.tagged(10, v),
            Value::Date(v) => self.tagged(11, &v.to_le_bytes()),
            Value::Timestamp(v) => self.tagged(12, &v.to_le_bytes()),
            Value::TimestampTz(v) => self.tagged(13, &v.to_le_bytes()),
            Value::Interval(v) => {
                self.tagged(14, &v.months.to_le_bytes());
                self.0.extend_from_slice(&v.days.to_le_bytes());
                self.0.extend_from_slice(&v.micros.to_le_bytes());
            }
            Value::Jsonb(v) => self.tagged_bytes(15, v.as_bytes()),
            Value::Vector(v) => {
                self.u8(16);
                self.u32(v.len() as u32 * 4);
                let from = self.0.len();
                self.0.resize(from + v.len() * 4, 0);
                let (cells, _) = self.0[from..].as_chunks_mut::<4>();
                cells
                    .iter_mut()
                    .zip(v)
                    .for_each(|(c, x)| *c = x.to_le_bytes());
            }
            Value::Geometry(v) => self.tagged_bytes(17, v),
            Value::Geography(v) => self.tagged_bytes(18, v),
            // The reader has no definition of the type. It parses the text as the type that it needs.
            Value::Record(_) => self.as_text(value),
            Value::Logical(v) if v.data_type().is_enum() => self.as_text(value),
            Value::Array(v) if DataType::from(v.element()).needs_definition() => {
                self.as_text(value)
            }
            Value::Array(v) => {
                self.u8(19);
                self.text(&DataType::from(v.element()).spelling());
                self.bytes(v.bytes());
            }
            Value::Logical(v) => {
                self.tagged(20, &v.logical_type().oid().to_le_bytes());
                self.bytes(&v.send());
            }
        }
    }

    fn as_text(&mut self, value: &Value) {
        let mut text = String::new();
        crate::text::format(value, &mut text);
        self.tagged_bytes(8, text.as_bytes());
    }

    fn tagged(&mut self, tag: u8, bytes: &[u8]) {
        self.u8(tag);
        self.0.extend_from_slice(bytes);
    }

    fn tagged_bytes(&mut self, tag: u8, bytes: &[u8]) {
        self.u8(tag);
        self.bytes(bytes);
    }

    pub fn failure(&mut self, failure: &Failure) {
        self.text(failure.sqlstate());
        self.text(failure.message());
        self.option(failure.detail(), Writer::text);
        self.option(failure.hint(), Writer::text);
        self.option(failure.position(), Writer::u32);
        self.bool(failure.retry());
        let object = failure.object();
        let table = object.table.as_ref().map(RelationName::spelling);
        for part in [&table, &object.column, &object.constraint] {
            self.option(part.as_deref(), Writer::text);
        }
        self.text(failure.context().unwrap_or_default());
    }

    pub fn notice(&mut self, notice: &Notice) {
        self.text(notice.level.name());
        self.failure(&notice.report);
    }
}

/// Fails for a value that its Rust type can hold and its SQL type cannot. A dump with such a value would not load.
fn in_range(value: Value) -> Result<Value> {
    match value {
        Value::Text(ref text) => crate::text::check_text(text)?,
        Value::Date(days) if is_finite_date(days) && !(DATE_MIN..=DATE_MAX).contains(&days) => {
            return Err(Failure::new(
                SqlState::DatetimeOverflow,
                "date out of range",
            ));
        }
        Value::Timestamp(micros) | Value::TimestampTz(micros) if is_finite(micros) => {
            check_timestamp(micros)?;
        }
        _ => {}
    }
    Ok(value)
}

/// Decodes fields from the payload of a native protocol message.
pub struct Reader<'a> {
    rest: &'a [u8],
    items: usize,
    name_bytes: usize,
}

/// The bytes of all names in one request. A worker copies and prints them, and cannot pause meanwhile.
const NAMES_BYTES_MAX: usize = 512 << 10;

impl<'a> Reader<'a> {
    pub fn new(payload: &'a [u8]) -> Reader<'a> {
        Reader {
            rest: payload,
            items: 0,
            name_bytes: 0,
        }
    }

    /// The number of list items and predicate terms that have been read from the payload so far.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Counts one item that is about to be read. Fails with 54000 beyond [`NATIVE_ITEMS_MAX`].
    pub(super) fn count_item(&mut self) -> Result<()> {
        self.items += 1;
        if self.items > NATIVE_ITEMS_MAX {
            let message = format!("too many items in one request: the limit is {NATIVE_ITEMS_MAX}");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Send fewer rows at a time."));
        }
        Ok(())
    }

    /// Whether the whole payload has been read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Fails with 08P01 if unread bytes remain in the payload.
    pub fn finish(self) -> Result<()> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(violation("unexpected bytes after the end of a message"))
        }
    }

    fn take(&mut self, n: usize) -> Result<&'a [u8]> {
        if n > self.rest.len() {
            return Err(violation("a message ends too early"));
        }
        let (head, rest) = self.rest.split_at(n);
        self.rest = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?
            .try_into()
            .map_err(|_| violation("a message ends too early"))
    }

    pub fn u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    pub fn bool(&mut self) -> Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(violation("invalid Boolean value")),
        }
    }

    pub fn u16(&mut self) -> Result<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.u32()? as usize;
        self.take(length)
    }

    pub fn text(&mut self) -> Result<String> {
        let bytes = self.bytes()?;
        let text = std::str::from_utf8(bytes).map_err(|_| {
            Failure::new(
                SqlState::CharacterNotInRepertoire,
                "a text is not valid UTF-8",
            )
        })?;
        Ok(text.to_owned())
    }

    /// Reads the name of a table, a column or a function. Fails with 54000 beyond [`NAMES_BYTES_MAX`].
    pub(super) fn name(&mut self) -> Result<String> {
        let name = self.text()?;
        self.name_bytes += name.len();
        if self.name_bytes > NAMES_BYTES_MAX {
            let message = format!(
                "the names in one request are too long: the limit is {NAMES_BYTES_MAX} bytes"
            );
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        Ok(name)
    }

    pub fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<Option<T>> {
        if self.bool()? {
            read(self).map(Some)
        } else {
            Ok(None)
        }
    }

    pub fn list<T>(&mut self, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let length = self.u32()?;
        // Every item takes a byte at least, so a lying length ends the loop soon.
        let mut items = Vec::new();
        for at in 0..length {
            if (at as usize).is_multiple_of(yield_point::ITEMS) {
                yield_point::yield_point();
            }
            if self.rest.is_empty() {
                return Err(violation("a message ends too early"));
            }
            self.count_item()?;
            items.push(read(self)?);
        }
        Ok(items)
    }

    pub fn value(&mut self) -> Result<Value> {
        in_range(match self.u8()? {
            0 => Value::Null,
            1 => Value::Bool(self.bool()?),
            2 => Value::Int2(i16::from_le_bytes(self.array()?)),
            3 => Value::Int4(i32::from_le_bytes(self.array()?)),
            4 => Value::Int8(i64::from_le_bytes(self.array()?)),
            5 => Value::Float4(f32::from_le_bytes(self.array()?)),
            6 => Value::Float8(f64::from_le_bytes(self.array()?)),
            7 => {
                let unscaled = i128::from_le_bytes(self.array()?);
                Value::Numeric(Numeric::new(unscaled, self.u8()?)?)
            }
            8 => Value::Text(self.text()?),
            9 => Value::Bytea(self.bytes()?.to_vec()),
            10 => Value::Uuid(self.array()?),
            11 => Value::Date(i32::from_le_bytes(self.array()?)),
            12 => Value::Timestamp(i64::from_le_bytes(self.array()?)),
            13 => Value::TimestampTz(i64::from_le_bytes(self.array()?)),
            14 => Value::Interval(Interval {
                months: i32::from_le_bytes(self.array()?),
                days: i32::from_le_bytes(self.array()?),
                micros: i64::from_le_bytes(self.array()?),
            }),
            15 => Value::Jsonb(crate::json::canonical(&self.text()?)?),
            16 => {
                let bytes = self.bytes()?;
                let (chunks, rest) = bytes.as_chunks::<4>();
                if !rest.is_empty() {
                    return Err(violation("a vector's bytes are not a multiple of four"));
                }
                let vector: Vec<f32> = chunks.iter().map(|c| f32::from_le_bytes(*c)).collect();
                crate::vector::check_length(vector.len())?;
                crate::vector::check_elements(&vector)?;
                Value::Vector(vector)
            }
            17 => Value::Geometry(self.shape()?.to_ewkb()),
            18 => Value::Geography(self.shape()?.into_geography()?.to_ewkb()),
            19 => Value::Array(self.elements()?),
            21 => Value::Numeric(Numeric::receive(self.bytes()?)?),
            20 => match LogicalType::from_oid(self.u32()?) {
                Some(logical) => logical.receive(self.bytes()?)?,
                None => return Err(violation("a value of unknown type")),
            },
            _ => return Err(violation("a value of unknown type")),
        })
    }

    /// Written again, so that the bytes are those of values for certain.
    fn elements(&mut self) -> Result<Array> {
        let element = DataType::from_spelling(&self.text()?);
        let element = element
            .filter(|of| !of.needs_definition())
            .and_then(Element::of);
        let element = element.ok_or_else(|| violation("an array of an unknown type"))?;
        let array =
            ArrayView::new(element, self.bytes()?).and_then(|array| array.items().map(|_| array));
        let array = array
            .map_err(|_| violation("a malformed array"))?
            .to_owned();
        let checked = |item: Value| match item {
            Value::Logical(v) => v.logical_type().receive(&v.send()),
            Value::Jsonb(text) => crate::json::canonical(&text).map(Value::Jsonb),
            Value::Vector(_) | Value::Geometry(_) | Value::Geography(_) => {
                let mut text = String::new();
                crate::text::format(&item, &mut text);
                crate::text::parse(&text, &element.into())
            }
            other => in_range(other),
        };
        array.map(element, |item| checked(item)?.coerce(&element.into()))
    }

    fn shape(&mut self) -> Result<crate::geo::Geometry> {
        crate::geo::Geometry::from_ewkb(self.bytes()?)
    }

    pub fn failure(&mut self) -> Result<Failure> {
        let mut failure = Failure::received(&self.text()?, self.text()?);
        if let Some(detail) = self.option(Reader::text)? {
            failure = failure.with_detail(detail);
        }
        if let Some(hint) = self.option(Reader::text)? {
            failure = failure.with_hint(hint);
        }
        if let Some(position) = self.option(Reader::u32)? {
            failure = failure.at(position);
        }
        if self.bool()? {
            failure = failure.retryable();
        }
        let (table, column) = (self.option(Reader::text)?, self.option(Reader::text)?);
        let constraint = self.option(Reader::text)?;
        let context = self.text()?;
        if !context.is_empty() {
            failure = failure.with_context(context);
        }
        Ok(failure.with_object(Object {
            table: table.map(|name| RelationName::from_spelling(&name)),
            column,
            constraint,
        }))
    }

    pub fn notice(&mut self) -> Result<Notice> {
        let level = Level::named(&self.text()?).unwrap_or(Level::Notice);
        let report = self.failure()?;
        Ok(Notice { level, report })
    }
}
