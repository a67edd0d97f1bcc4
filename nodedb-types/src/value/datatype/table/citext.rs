//! `citext`: text that is compared without regard to case, and keeps its spelling.

use super::{TypeDefinition, array};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage, oid};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: oid::CITEXT,
    storage: Storage::Text,
};

pub const CITEXT: DataType = DataType::Logical(LOGICAL);

/// The methods of a type that is read and written as `text` is.
pub(super) const TEXT_METHODS: Methods = Methods {
    input,
    output: |datum, out| out.push_str(text_of(datum)),
    receive: |bytes| match std::str::from_utf8(bytes) {
        Ok(text) => input(text),
        Err(_) => Err(Failure::new(
            SqlState::CharacterNotInRepertoire,
            "invalid byte sequence for encoding \"UTF8\"",
        )),
    },
    send: |datum| text_of(datum).into(),
    casts: &[],
};

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "text that is compared without regard to case",
    array: array(oid::CITEXT + 1, "citext[]", "_citext"),
    category: "S",
    methods: Some(&Methods {
        casts: &[
            Cast {
                from: CITEXT,
                to: DataType::Text(None),
                is_implicit: true,
                convert: |value| match value {
                    Value::Logical(value) => Ok(text_of(value.datum()).into()),
                    other => Err(Cast::wrong_value(other)),
                },
            },
            Cast {
                from: DataType::Text(None),
                to: CITEXT,
                is_implicit: false,
                convert: from_text,
            },
            Cast {
                from: DataType::Bool,
                to: CITEXT,
                is_implicit: false,
                convert: from_text,
            },
            Cast {
                from: super::network::INET,
                to: CITEXT,
                is_implicit: false,
                convert: from_text,
            },
        ],
        ..TEXT_METHODS
    }),
    normal_form: Some(|datum| Datum::Text(folded(text_of(datum)))),
    ..TypeDefinition::new(CITEXT, oid::CITEXT, "citext")
};

/// Converts text to the lower-case form in which `citext` values are compared. The number of characters stays the
/// same.
pub fn folded(text: &str) -> String {
    if text.is_ascii() {
        text.to_ascii_lowercase()
    } else {
        text.chars()
            .flat_map(|c| c.to_lowercase().take(1))
            .collect()
    }
}

fn input(text: &str) -> Result<Datum> {
    crate::text::check_text(text).map(|()| Datum::Text(text.to_owned()))
}

fn from_text(value: &Value) -> Result<Value> {
    Ok(value
        .clone()
        .coerce(&DataType::Text(None))?
        .with_type(&CITEXT))
}

pub(super) fn text_of<'a>(datum: Datum<&'a str, &'a [u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("the type is stored as text"),
    }
}
