//! Logical types: an OID on top of a physical type.
//!
//! Codecs store the [`Datum`] of a value and never interpret it. In memory a value keeps its type
//! ([`LogicalValue`]), so code that expects a `bigint` or a `text` cannot accept it by mistake.
//! Values are compared and sorted by their datums.

use super::enumeration::Version;
use super::table::pseudo::ENUM_DEFINITION;
use super::{DataType, Enum, TYPES, TypeDefinition};
use crate::failure::{Failure, Result};
use crate::row::ValueRef;
use crate::value::Value;

/// The physical types that a logical type can have.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Storage {
    Int8,
    Text,
    /// An `int8` that stands for a label.
    Enum(Version),
}

/// A type that is identified by its OID and encoded as a physical type.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogicalType {
    pub(super) oid: u32,
    pub(super) storage: Storage,
}

/// The stored form of a value of a logical type. `T` is `String` or `&str`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Datum<T = String> {
    Int8(i64),
    Text(T),
}

/// A value of a logical type that is not NULL. `T` is `String` or `&str`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LogicalValue<T = String> {
    of: LogicalType,
    datum: Datum<T>,
}

/// Input, output and casts of a logical type. Both input functions validate the value.
pub struct Methods {
    /// Reads the text form.
    pub input: fn(&str) -> Result<Datum>,
    /// Appends the text form.
    pub output: fn(Datum<&str>, &mut String),
    /// Reads PostgreSQL's binary form.
    pub receive: fn(&[u8]) -> Result<Datum>,
    /// Returns PostgreSQL's binary form.
    pub send: fn(Datum<&str>) -> Vec<u8>,
    /// Casts from and to the type, except those from and to text, which every type has.
    pub casts: &'static [Cast],
}

/// A cast that is applied on assignment and on request.
pub struct Cast {
    pub from: DataType,
    pub to: DataType,
    /// Whether it is also applied to the arguments of functions and operators.
    pub is_implicit: bool,
    /// Converts a value that is not NULL.
    pub convert: fn(&Value) -> Result<Value>,
}

impl Cast {
    /// The cast between two types without modifiers, of which at least one is a logical type.
    pub fn find(from: DataType, to: DataType) -> Option<&'static Cast> {
        let mut casts = [from, to].into_iter().flat_map(|side| match side {
            DataType::Logical(logical) if !logical.is_enum() => logical.methods().casts,
            _ => &[],
        });
        casts.find(|cast| cast.from == from && cast.to == to)
    }

    /// The error of a conversion that was called with a value of another type.
    pub(super) fn wrong_value(value: &Value) -> Failure {
        Failure::internal(format!("unexpected value in a cast: {value:?}"))
    }
}

impl LogicalType {
    pub fn is_enum(self) -> bool {
        matches!(self.storage, Storage::Enum(_))
    }

    fn as_enum(self) -> Result<Enum> {
        let found = Enum::of(DataType::Logical(self));
        found.ok_or_else(|| Failure::internal("an enum without its definition"))
    }

    /// The logical type that has this OID.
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
        let methods = self.definition().methods;
        methods.expect("the definition of a logical type has methods")
    }

    /// Reads the text form of a value.
    pub fn input(self, text: &str) -> Result<Value> {
        if self.is_enum() {
            return self.as_enum()?.input(text);
        }
        (self.methods().input)(text).map(|datum| self.value(datum))
    }

    /// Reads PostgreSQL's binary form of a value.
    pub fn receive(self, bytes: &[u8]) -> Result<Value> {
        if self.is_enum() {
            return self.input(&String::from_utf8_lossy(bytes));
        }
        (self.methods().receive)(bytes).map(|datum| self.value(datum))
    }

    pub(super) fn value(self, datum: Datum) -> Value {
        Value::Logical(LogicalValue { of: self, datum })
    }
}

impl<T: AsRef<str>> LogicalValue<T> {
    pub fn logical_type(&self) -> LogicalType {
        self.of
    }

    pub fn data_type(&self) -> DataType {
        DataType::Logical(self.of)
    }

    pub fn datum(&self) -> Datum<&str> {
        match &self.datum {
            Datum::Int8(number) => Datum::Int8(*number),
            Datum::Text(text) => Datum::Text(text.as_ref()),
        }
    }

    /// The datum, if the physical type is `int8`.
    pub fn number(&self) -> Option<i64> {
        match self.datum {
            Datum::Int8(number) => Some(number),
            Datum::Text(_) => None,
        }
    }

    /// The length of the datum in bytes.
    pub fn byte_length(&self) -> usize {
        match self.datum() {
            Datum::Int8(_) => size_of::<i64>(),
            Datum::Text(text) => text.len(),
        }
    }

    /// The label of an enum value. `None` if its type is not linked to the catalog.
    pub fn label(&self) -> Option<std::sync::Arc<str>> {
        Enum::of(self.data_type())?.text(self.number()?)
    }

    /// Appends the text form.
    pub fn output(&self, out: &mut String) {
        if self.of.is_enum() {
            return out.push_str(&self.label().expect("a stored enum value has a label"));
        }
        (self.of.methods().output)(self.datum(), out);
    }

    /// PostgreSQL's binary form.
    pub fn send(&self) -> Vec<u8> {
        if self.of.is_enum() {
            let mut label = String::new();
            self.output(&mut label);
            return label.into_bytes();
        }
        (self.of.methods().send)(self.datum())
    }

    pub(crate) fn borrowed(&self) -> LogicalValue<&str> {
        LogicalValue {
            of: self.of,
            datum: self.datum(),
        }
    }

    pub(crate) fn to_value(&self) -> Value {
        self.of.value(match self.datum() {
            Datum::Int8(number) => Datum::Int8(number),
            Datum::Text(text) => Datum::Text(text.to_owned()),
        })
    }

    /// The datum as a value of the physical type, for an encoder.
    pub(crate) fn physical(&self) -> ValueRef<'_> {
        match self.datum() {
            Datum::Int8(number) => ValueRef::Int8(number),
            Datum::Text(text) => ValueRef::Text(text),
        }
    }
}

impl Value {
    /// For a decoder: turns a value of the physical type of `data_type` into one of `data_type`.
    #[inline(always)]
    pub(crate) fn with_type(self, data_type: &DataType) -> Value {
        match (self, data_type.unrounded()) {
            (Value::Int8(number), DataType::Logical(of)) => of.value(Datum::Int8(number)),
            (Value::Text(text), DataType::Logical(of)) => of.value(Datum::Text(text)),
            (value, _) => value,
        }
    }
}

impl<'a> ValueRef<'a> {
    /// [`Value::with_type`] for a borrowed value.
    #[inline(always)]
    pub(crate) fn with_type(self, data_type: &DataType) -> ValueRef<'a> {
        let (of, datum) = match (self, data_type.unrounded()) {
            (ValueRef::Int8(number), DataType::Logical(of)) => (of, Datum::Int8(number)),
            (ValueRef::Text(text), DataType::Logical(of)) => (of, Datum::Text(text)),
            _ => return self,
        };
        ValueRef::Logical(LogicalValue { of, datum })
    }
}
