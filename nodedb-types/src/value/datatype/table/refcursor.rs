//! `refcursor`: the name of a cursor, as PL/pgSQL passes it around.

use super::{Comparison, TypeDefinition, array};
use crate::datatype::{DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

const LOGICAL: LogicalType = LogicalType {
    oid: 1790,
    storage: Storage::Text,
};

pub const REFCURSOR: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the name of a cursor",
    array: array(2201, "refcursor[]", "_refcursor"),
    comparison: Comparison::None,
    methods: Some(&Methods {
        input,
        output: |datum, out| out.push_str(text_of(datum)),
        receive,
        send: |datum| text_of(datum).as_bytes().to_vec(),
        casts: &[],
    }),
    ..TypeDefinition::new(REFCURSOR, 1790, "refcursor")
};

fn text_of<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("refcursor is stored as text"),
    }
}

fn input(text: &str) -> Result<Datum> {
    crate::text::check_text(text)?;
    Ok(Datum::Text(text.to_owned()))
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    input(std::str::from_utf8(bytes).map_err(|_| {
        let message = "invalid byte sequence for encoding \"UTF8\"";
        Failure::new(SqlState::CharacterNotInRepertoire, message)
    })?)
}
