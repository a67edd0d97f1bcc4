//! The object identifier types: `oid`, and `regclass` and the other types whose text is the name of an object.
//!
//! A value is stored, compared and indexed as its number. Only the catalog knows its name, so each `reg*` type has a second
//! form with the same OID, the *named form*. It holds the number together with the name, and prints the name. The binder
//! converts a value to that form wherever it is written out. Input from a client has that form too, without a number, until
//! the binder's call has looked the name up. No column stores the named form.

use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::{Element, Value};

const fn numbered(oid: u32) -> LogicalType {
    let storage = Storage::Int8;
    LogicalType { oid, storage }
}

const fn named(oid: u32) -> LogicalType {
    let storage = Storage::Text;
    LogicalType { oid, storage }
}

pub const OID: DataType = DataType::Logical(numbered(26));
pub const REGCLASS: DataType = Registry::Relation.data_type();
pub const REGTYPE: DataType = Registry::Type.data_type();
pub const REGNAMESPACE: DataType = Registry::Schema.data_type();
pub const REGROLE: DataType = Registry::Role.data_type();
pub const REGPROC: DataType = Registry::Routine.data_type();
pub const REGPROCEDURE: DataType = Registry::Signature.data_type();
pub const REGOPER: DataType = Registry::Operator.data_type();
pub const REGOPERATOR: DataType = Registry::OperatorSignature.data_type();
pub const REGCOLLATION: DataType = Registry::Collation.data_type();
/// `oid[]`.
pub const OIDS: DataType = DataType::Array(Element::Logical(numbered(26)));

/// The kind of object that a type such as `regclass` refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Registry {
    Relation,
    Type,
    Schema,
    Role,
    /// `regproc`: a routine that is identified by its name alone.
    Routine,
    /// `regprocedure`: a routine that is identified by its name and argument types.
    Signature,
    /// `regoper`: an operator that is identified by its symbol alone.
    Operator,
    /// `regoperator`: an operator that is identified by its symbol and operand types.
    OperatorSignature,
    Collation,
    /// `regconfig`: a text search configuration.
    Configuration,
    /// `regdictionary`: a text search dictionary.
    Dictionary,
}

impl Registry {
    pub const ALL: [Registry; 11] = [
        Registry::Relation,
        Registry::Type,
        Registry::Schema,
        Registry::Role,
        Registry::Routine,
        Registry::Signature,
        Registry::Operator,
        Registry::OperatorSignature,
        Registry::Collation,
        Registry::Configuration,
        Registry::Dictionary,
    ];

    const fn oid(self) -> u32 {
        match self {
            Registry::Relation => 2205,
            Registry::Type => 2206,
            Registry::Schema => 4089,
            Registry::Role => 4096,
            Registry::Routine => 24,
            Registry::Signature => 2202,
            Registry::Operator => 2203,
            Registry::OperatorSignature => 2204,
            Registry::Collation => 4191,
            Registry::Configuration => 3734,
            Registry::Dictionary => 3769,
        }
    }

    pub const fn data_type(self) -> DataType {
        DataType::Logical(numbered(self.oid()))
    }

    pub fn type_name(self) -> &'static str {
        self.data_type().definition().name
    }

    /// Looks up the kind of object by the name of its type, such as `regclass`.
    pub fn named(type_name: &str) -> Option<Registry> {
        let mut all = Registry::ALL.into_iter();
        all.find(|own| own.type_name() == type_name)
    }

    /// Returns the kind of object that a type such as `regclass` refers to, in either form. `None` for other types,
    /// including arrays.
    #[inline]
    pub fn of(data_type: DataType) -> Option<Registry> {
        let DataType::Logical(logical) = data_type else {
            return None;
        };
        let mut all = Registry::ALL.into_iter();
        all.find(|own| own.oid() == logical.oid)
    }

    /// Whether the objects are text search configurations or dictionaries.
    pub fn is_of_text_search(self) -> bool {
        matches!(self, Registry::Configuration | Registry::Dictionary)
    }

    /// Returns the OID of a built-in text search configuration or dictionary, whose name needs no catalog.
    pub fn built_in_oid(self, name: &str) -> Option<i64> {
        let of = self.is_of_text_search().then(|| numbered(self.oid()))?;
        super::regconfig::oid_of(of, name).ok()
    }

    /// Creates the value for an OID.
    pub fn value(self, oid: i64) -> Value {
        numbered(self.oid()).value(Datum::Int8(oid))
    }

    /// Creates the named form of the value for an OID.
    pub fn named_value(self, oid: i64, name: &str) -> Value {
        named(self.oid()).value(named_datum(oid, name))
    }
}

/// The named form is the OID in this many digits, followed by the name. So it sorts like the OID.
const DIGITS: usize = 10;
/// It stands in place of the digits until the name has been looked up.
const UNRESOLVED: char = '?';

fn named_datum(oid: i64, name: &str) -> Datum {
    Datum::Text(format!("{oid:0DIGITS$}{name}"))
}

/// Returns the OID in a value of either form, or else the name that has not been looked up.
fn number<'a>(datum: Datum<&'a str, &[u8]>) -> std::result::Result<i64, &'a str> {
    match datum {
        Datum::Int8(oid) => Ok(oid),
        Datum::Text(text) => match text.get(..DIGITS).map(str::parse::<i64>) {
            Some(Ok(oid)) => Ok(oid),
            _ => Err(text.strip_prefix(UNRESOLVED).unwrap_or(text)),
        },
        Datum::Bytes(_) => unreachable!("an OID is not stored as bytea"),
    }
}

/// Returns the OID in a value of an object identifier type. `None` for any other value, and for a name that has not been
/// looked up.
pub fn oid_in(value: &Value) -> Option<i64> {
    match value {
        Value::Logical(own) if is_identifier(own.data_type()) => number(own.datum()).ok(),
        _ => None,
    }
}

/// Returns the name in a value of a named form, if it has not been looked up yet.
pub fn unresolved_name(value: &Value) -> Option<&str> {
    match value {
        Value::Logical(own) if own.data_type().is_named_form() => number(own.datum()).err(),
        _ => None,
    }
}

/// Whether a type is `oid` or one of the `reg*` types.
#[inline]
pub fn is_identifier(of: DataType) -> bool {
    of == OID || Registry::of(of).is_some()
}

/// A negative integer stands for the OID that has the same bits.
fn checked(number: i64) -> Option<i64> {
    let oid = u32::try_from(number).or_else(|_| i32::try_from(number).map(i32::cast_unsigned));
    oid.ok().map(i64::from)
}

/// Parses the text of an `oid`.
pub(super) fn parse(text: &str) -> Result<i64> {
    let digits = text.trim();
    let unsigned = digits.strip_prefix(['+', '-']).unwrap_or(digits);
    if unsigned.is_empty() || !unsigned.bytes().all(|byte| byte.is_ascii_digit()) {
        let message = format!("invalid input syntax for type oid: \"{text}\"");
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
    }
    digits.parse().ok().and_then(checked).ok_or_else(|| {
        let message = format!("value \"{text}\" is out of range for type oid");
        Failure::new(SqlState::NumericOutOfRange, message)
    })
}

/// Applies a cast between two object identifier types, or between one of them and an integer type. Returns `None` for
/// any other cast.
pub(crate) fn cast(value: &Value, to: DataType) -> Option<Result<Value>> {
    let oid = match value {
        Value::Logical(own) if is_identifier(own.data_type()) => number(own.datum()).or_else(parse),
        _ if !is_identifier(to) => return None,
        Value::Int2(number) => from_integer((*number).into()),
        Value::Int4(number) => from_integer((*number).into()),
        Value::Int8(number) => from_integer(*number),
        _ => return None,
    };
    Some(match to {
        DataType::Int4 => oid.map(|oid| Value::Int4(oid as i32)),
        DataType::Int8 => oid.map(Value::Int8),
        DataType::Logical(own) if to.is_named_form() => {
            oid.map(|oid| own.value(named_datum(oid, &oid.to_string())))
        }
        DataType::Logical(own) if is_identifier(to) => oid.map(|oid| own.value(Datum::Int8(oid))),
        _ => return None,
    })
}

fn from_integer(number: i64) -> Result<i64> {
    checked(number).ok_or_else(|| Failure::new(SqlState::NumericOutOfRange, "OID out of range"))
}

fn receive(bytes: &[u8]) -> Result<i64> {
    let oid = bytes.try_into().map_err(|_| bad_binary("oid"))?;
    Ok(u32::from_be_bytes(oid).into())
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    (number(datum).unwrap_or(0) as u32).to_be_bytes().to_vec()
}

const NUMBERED: Methods = Methods {
    input: |text| parse(text).map(Datum::Int8),
    output: |datum, out| out.push_str(&number(datum).unwrap_or(0).to_string()),
    receive: |bytes| receive(bytes).map(Datum::Int8),
    send,
    casts: &[],
};

/// The methods of all named forms.
pub(in crate::value::datatype) static NAMED: Methods = Methods {
    input: |text| {
        crate::text::check_text(text)?;
        Ok(Datum::Text(format!("{UNRESOLVED}{text}")))
    },
    output: |datum, out| match (number(datum), datum) {
        (Err(name), _) => out.push_str(name),
        (Ok(_), Datum::Text(text)) => out.push_str(&text[DIGITS..]),
        (Ok(oid), _) => out.push_str(&oid.to_string()),
    },
    receive: |bytes| receive(bytes).map(|oid| named_datum(oid, &oid.to_string())),
    send,
    casts: &[],
};

macro_rules! definition {
    ($of:expr, $oid:literal, $name:literal, $array:literal, $summary:literal) => {
        TypeDefinition {
            summary: $summary,
            array: array($array, concat!($name, "[]"), concat!("_", $name)),
            length: 4,
            category: "N",
            is_preferred: $oid == 26,
            methods: Some(&NUMBERED),
            ..TypeDefinition::new($of, $oid, $name)
        }
    };
}

#[rustfmt::skip]
pub(super) static DEFINITIONS: [TypeDefinition; 10] = [
    definition!(OID, 26, "oid", 1028, "the number of a catalog object"),
    definition!(REGCLASS, 2205, "regclass", 2210, "a relation"),
    definition!(REGTYPE, 2206, "regtype", 2211, "a type"),
    definition!(REGNAMESPACE, 4089, "regnamespace", 4090, "a schema"),
    definition!(REGROLE, 4096, "regrole", 4097, "a role"),
    definition!(REGPROC, 24, "regproc", 1008, "a routine, by its name"),
    definition!(REGPROCEDURE, 2202, "regprocedure", 2207, "a routine, by its signature"),
    definition!(REGOPER, 2203, "regoper", 2208, "an operator, by its symbol"),
    definition!(REGOPERATOR, 2204, "regoperator", 2209, "an operator, by its signature"),
    definition!(REGCOLLATION, 4191, "regcollation", 4192, "a collation"),
];

impl DataType {
    /// Whether this is the form of a type such as `regclass` that holds the names of objects.
    #[inline]
    pub fn is_named_form(self) -> bool {
        matches!(self, DataType::Logical(own) if own.storage == Storage::Text)
            && Registry::of(self).is_some()
    }

    /// Whether values of this type, their elements or their fields are OIDs that only the catalog can turn into text, like
    /// those of `regclass`.
    pub fn needs_names(self) -> bool {
        match self.element_or_self() {
            DataType::Record(row) => row
                .fields()
                .is_some_and(|all| all.iter().any(|field| field.data_type.needs_names())),
            other => Registry::of(other).is_some() && !other.is_named_form(),
        }
    }

    /// Returns the type with each `reg*` type in it replaced by its named form.
    pub fn named_form(self) -> DataType {
        match self {
            _ if !self.needs_names() => self,
            DataType::Logical(own) => DataType::Logical(named(own.oid)),
            DataType::Record(row) => DataType::Record(row.with_types(DataType::named_form)),
            other => other.map_element(DataType::named_form),
        }
    }

    /// Returns the stored form of a `reg*` type or of an array of one. Other types are unchanged.
    pub fn numbered_form(self) -> DataType {
        self.map_element(|own| Registry::of(own).map_or(own, Registry::data_type))
    }
}
