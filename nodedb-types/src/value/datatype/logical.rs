//! Logical types: an OID on top of a physical type.
//!
//! Codecs store the [`Datum`] of a value and never interpret it. In memory a value keeps its type
//! ([`LogicalValue`]), so code that expects a `bigint` or a `text` cannot accept it by mistake.
//! Values are compared and sorted by their datums, or by the normal forms of those.

use super::enumeration::Version;
use super::table::halfvec::HALFVEC;
use super::table::pseudo::ENUM_DEFINITION;
use super::{DataType, Enum, TYPES, TypeDefinition};
use crate::failure::{Failure, Result};
use crate::limits::VECTOR_DIMENSIONS_MAX;
use crate::row::ValueRef;
use crate::value::Value;

/// The underlying type that stores a logical type's values. For example, `bit` is stored as `bytea`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Storage {
    Int8,
    Text,
    /// The type's values are stored as `bytea`. The number is the declared length, such as the 8 in `bit(8)`, or 0 if
    /// there is none.
    Bytes(u32),
    /// Stored as an `int8` that stands for an enum label.
    Enum(Version),
}

/// A SQL type that has its own OID but is stored as `int8`, `text` or `bytea`. Examples are `bit` and enums.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogicalType {
    pub(super) oid: u32,
    pub(super) storage: Storage,
}

/// The stored form of a value of a logical type such as `bit` or `citext`: an integer, text or bytes. `T` and `B`
/// are the Rust types of the text and the bytes, which can be owned or borrowed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Datum<T = String, B = Box<[u8]>> {
    Int8(i64),
    Text(T),
    Bytes(B),
}

impl<'a> Datum<&'a str, &'a [u8]> {
    /// Returns the bytes of a datum that is stored as `bytea`. Panics for other datums.
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Datum::Bytes(bytes) => bytes,
            _ => unreachable!("the type is stored as bytea"),
        }
    }
}

/// A non-NULL value of a logical type, such as `bit` or an enum. It holds the stored data and the type, without any
/// length modifier.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LogicalValue<T = String, B = Box<[u8]>> {
    of: LogicalType,
    datum: Datum<T, B>,
}

/// The functions that parse, format and cast the values of a logical type, such as `bit` or `citext`. Both parsers
/// reject invalid values: `input` for text, and `receive` for PostgreSQL's binary format.
pub struct Methods {
    /// Parses text as a value of the type, and returns the value's stored form.
    pub input: fn(&str) -> Result<Datum>,
    /// Formats a stored value of the type as text, and appends it to the string.
    pub output: fn(Datum<&str, &[u8]>, &mut String),
    /// Decodes a value of the type from PostgreSQL's binary wire format.
    pub receive: fn(&[u8]) -> Result<Datum>,
    /// Encodes a stored value of the type in PostgreSQL's binary wire format.
    pub send: fn(Datum<&str, &[u8]>) -> Vec<u8>,
    /// The casts between this type and other types. Casts from and to `text` are not listed, because every type has
    /// them.
    pub casts: &'static [Cast],
}

/// A cast from or to a logical type, such as `bit` or `citext`. It can be written explicitly, and is applied
/// automatically when a value is assigned to a column.
pub struct Cast {
    pub from: DataType,
    pub to: DataType,
    /// Whether the cast is applied automatically to the arguments of functions and operators. If false, it is applied
    /// only on assignment to a column, or when it is written explicitly.
    pub is_implicit: bool,
    /// The function that performs the cast from type `from` to type `to`. Its argument must not be NULL.
    pub convert: fn(&Value) -> Result<Value>,
}

impl Cast {
    /// Looks up the cast between two types, at least one of which is a logical type such as `bit`. Declared lengths are
    /// ignored: the cast to `bit(8)` does not check that its result has 8 bits.
    pub fn find(from: DataType, to: DataType) -> Option<&'static Cast> {
        let (from, to) = (from.without_length(), to.without_length());
        let mut casts = [from, to].into_iter().flat_map(|side| match side {
            DataType::Logical(logical) if !logical.is_enum() => logical.methods().casts,
            _ => &[],
        });
        casts.find(|cast| cast.from == from && cast.to == to)
    }

    /// Creates the error for a cast function that was given a value of the wrong type.
    pub(super) fn wrong_value(value: &Value) -> Failure {
        Failure::internal(format!("unexpected value in a cast: {value:?}"))
    }
}

impl DataType {
    /// The declared length of the type: the dimensions of a vector type, or the number of bits of a bit string type.
    pub fn length(self) -> Option<u32> {
        match self {
            DataType::Vector(dimensions) => dimensions.map(u32::from),
            DataType::Logical(LogicalType {
                storage: Storage::Bytes(length @ 1..),
                ..
            }) => Some(length),
            _ => None,
        }
    }

    /// Returns this vector or bit string type with a declared length, such as `vector(3)` or `bit(8)`. `None` if the
    /// type does not allow that length.
    pub fn with_length(self, length: u32) -> Option<DataType> {
        if !(1..=self.length_max()?).contains(&length) {
            return None;
        }
        Some(match self {
            DataType::Logical(logical) => DataType::Logical(LogicalType {
                storage: Storage::Bytes(length),
                ..logical
            }),
            _ => DataType::Vector(u16::try_from(length).ok()),
        })
    }

    /// The largest `n` that this vector or bit string type accepts in `vector(n)`, `bit(n)` and so on. `None` for other
    /// types.
    pub fn length_max(self) -> Option<u32> {
        match self {
            DataType::Vector(_) => Some(VECTOR_DIMENSIONS_MAX as u32),
            DataType::Logical(logical) => Some(logical.definition().length_modifier?.max),
            _ => None,
        }
    }

    /// Returns the type without its declared [length](DataType::length), as in `vector(3)` or `bit(8)`. Other modifiers are
    /// kept.
    #[inline]
    pub fn without_length(self) -> DataType {
        match self {
            DataType::Vector(_) => DataType::Vector(None),
            DataType::Logical(logical) => DataType::Logical(logical.without_length()),
            other => other,
        }
    }

    /// Whether it is `vector` or `halfvec`.
    pub fn is_dense_vector(self) -> bool {
        matches!(self.without_length(), DataType::Vector(_) | HALFVEC)
    }
}

impl LogicalType {
    pub(super) const fn of_bytes(oid: u32) -> LogicalType {
        LogicalType {
            oid,
            storage: Storage::Bytes(0),
        }
    }

    #[inline]
    fn without_length(self) -> LogicalType {
        match self.storage {
            Storage::Bytes(_) => LogicalType::of_bytes(self.oid),
            _ => self,
        }
    }

    /// Fails unless a value of this type has the length that the type declares.
    pub(crate) fn check_length(self, value: Value) -> Result<Value> {
        if let (Storage::Bytes(length @ 1..), Value::Logical(own)) = (self.storage, &value)
            && let Some(modifier) = self.definition().length_modifier
        {
            (modifier.check)(own.datum().bytes(), length as usize)?;
        }
        Ok(value)
    }

    pub fn is_enum(self) -> bool {
        matches!(self.storage, Storage::Enum(_))
    }

    fn as_enum(self) -> Result<Enum> {
        let found = Enum::of(DataType::Logical(self));
        found.ok_or_else(|| Failure::internal("an enum without its definition"))
    }

    /// Looks up a built-in logical type, such as `bit` or `citext`, by its OID. `None` for any other OID, including
    /// that of an enum.
    pub fn from_oid(oid: u32) -> Option<LogicalType> {
        match DataType::from_oid(oid)? {
            DataType::Logical(logical) => Some(logical),
            _ => None,
        }
    }

    pub fn oid(self) -> u32 {
        self.oid
    }

    pub(super) fn definition(self) -> &'static TypeDefinition {
        if self.is_enum() {
            return &ENUM_DEFINITION;
        }
        let found = TYPES.iter().find(|known| known.oid == self.oid);
        found.expect("every logical type is in the table")
    }

    fn methods(self) -> &'static Methods {
        if DataType::Logical(self).is_named_form() {
            return &super::table::identifier::NAMED;
        }
        let methods = self.definition().methods;
        methods.expect("the definition of a logical type has methods")
    }

    /// Parses text as a value of this type, like a type's input function in PostgreSQL.
    pub fn input(self, text: &str) -> Result<Value> {
        if self.is_enum() {
            return self.as_enum()?.input(text);
        }
        self.check_length(self.value((self.methods().input)(text)?))
    }

    /// Decodes a value of this type from PostgreSQL's binary wire format.
    pub fn receive(self, bytes: &[u8]) -> Result<Value> {
        if self.is_enum() {
            return self.input(&String::from_utf8_lossy(bytes));
        }
        self.check_length(self.value((self.methods().receive)(bytes)?))
    }

    pub(super) fn value(self, datum: Datum) -> Value {
        let of = self.without_length();
        Value::Logical(LogicalValue { of, datum })
    }
}

impl<T: AsRef<str>, B: AsRef<[u8]>> LogicalValue<T, B> {
    pub fn logical_type(&self) -> LogicalType {
        self.of
    }

    pub fn data_type(&self) -> DataType {
        DataType::Logical(self.of)
    }

    pub fn datum(&self) -> Datum<&str, &[u8]> {
        match &self.datum {
            Datum::Int8(number) => Datum::Int8(*number),
            Datum::Text(text) => Datum::Text(text.as_ref()),
            Datum::Bytes(bytes) => Datum::Bytes(bytes.as_ref()),
        }
    }

    /// Returns the stored integer if the value's physical type is `int8`, and otherwise `None`.
    pub fn number(&self) -> Option<i64> {
        match self.datum {
            Datum::Int8(number) => Some(number),
            Datum::Text(_) | Datum::Bytes(_) => None,
        }
    }

    /// Returns the value in the canonical form that comparisons use, such as lower case for `citext`. `None` if its type
    /// has no [normal form](TypeDefinition::normal_form).
    pub fn normal_form(&self) -> Option<Datum> {
        match self.datum() {
            Datum::Int8(_) => None,
            datum => Some(self.of.definition().normal_form?(datum)),
        }
    }

    /// The size in bytes of the integer, text or byte string that stores this value.
    pub fn byte_length(&self) -> usize {
        match self.datum() {
            Datum::Int8(_) => size_of::<i64>(),
            Datum::Text(text) => text.len(),
            Datum::Bytes(bytes) => bytes.len(),
        }
    }

    /// Returns the label of an enum value. `None` if the enum is known only by its OID, without its catalog definition.
    pub fn label(&self) -> Option<std::sync::Arc<str>> {
        Enum::of(self.data_type())?.text(self.number()?)
    }

    /// Formats the value as the text that a SQL client sees, and appends it to `out`.
    pub fn output(&self, out: &mut String) {
        if self.of.is_enum() {
            return out.push_str(&self.label().expect("a stored enum value has a label"));
        }
        (self.of.methods().output)(self.datum(), out);
    }

    /// Encodes the value in PostgreSQL's binary wire format.
    pub fn send(&self) -> Vec<u8> {
        if self.of.is_enum() {
            let mut label = String::new();
            self.output(&mut label);
            return label.into_bytes();
        }
        (self.of.methods().send)(self.datum())
    }

    pub(crate) fn borrowed(&self) -> LogicalValue<&str, &[u8]> {
        LogicalValue {
            of: self.of,
            datum: self.datum(),
        }
    }

    pub(crate) fn to_value(&self) -> Value {
        self.of.value(match self.datum() {
            Datum::Int8(number) => Datum::Int8(number),
            Datum::Text(text) => Datum::Text(text.to_owned()),
            Datum::Bytes(bytes) => Datum::Bytes(bytes.into()),
        })
    }

    /// Borrows the value as a value of its underlying physical type, for encoding.
    pub(crate) fn physical(&self) -> ValueRef<'_> {
        match self.datum() {
            Datum::Int8(number) => ValueRef::Int8(number),
            Datum::Text(text) => ValueRef::Text(text),
            Datum::Bytes(bytes) => ValueRef::Bytea(bytes),
        }
    }
}

impl Value {
    /// Wraps a decoded physical value as a value of the logical type `data_type`. For other types the value is returned
    /// unchanged.
    #[inline(always)]
    pub(crate) fn with_type(self, data_type: &DataType) -> Value {
        match (self, data_type.unrounded()) {
            (Value::Int8(number), DataType::Logical(of)) => of.value(Datum::Int8(number)),
            (Value::Text(text), DataType::Logical(of)) => of.value(Datum::Text(text)),
            (Value::Bytea(bytes), DataType::Logical(of)) => of.value(Datum::Bytes(bytes.into())),
            (value, _) => value,
        }
    }
}

impl<'a> ValueRef<'a> {
    /// Like [`Value::with_type`], but for a borrowed value: wraps a decoded physical value as a value of the logical type
    /// `data_type`.
    #[inline(always)]
    pub(crate) fn with_type(self, data_type: &DataType) -> ValueRef<'a> {
        let (of, datum) = match (self, data_type.unrounded()) {
            (ValueRef::Int8(number), DataType::Logical(of)) => (of, Datum::Int8(number)),
            (ValueRef::Text(text), DataType::Logical(of)) => (of, Datum::Text(text)),
            (ValueRef::Bytea(bytes), DataType::Logical(of)) => {
                (of.without_length(), Datum::Bytes(bytes))
            }
            _ => return self,
        };
        ValueRef::Logical(LogicalValue { of, datum })
    }
}
