//! `ltree`, a path of labels in a tree, and the two types that search such paths: `lquery` and `ltxtquery`.
//!
//! All three are stored as their canonical text. A dot sorts before every character of a label, so paths sort label by
//! label, and a path is followed by its descendants.

pub mod pattern;
pub mod search;

use super::citext::text_of;
use super::{Comparison, TypeDefinition, array, bad_binary};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage, oid};
use crate::failure::{Failure, Result};
use crate::limits::{LTREE_LABEL_CHARACTERS_MAX, LTREE_LABELS_MAX};
use crate::sqlstate::SqlState;
use crate::value::Value;

const fn logical(oid: u32) -> LogicalType {
    let storage = Storage::Text;
    LogicalType { oid, storage }
}

pub const LTREE: DataType = DataType::Logical(logical(oid::LTREE));
pub const LQUERY: DataType = DataType::Logical(logical(oid::LQUERY));
pub const LTXTQUERY: DataType = DataType::Logical(logical(oid::LTXTQUERY));

/// The binary form is this byte and the text.
const BINARY_VERSION: u8 = 1;

const METHODS: Methods = Methods {
    input,
    output: |datum, out| out.push_str(text_of(datum)),
    receive: |bytes| input(received(bytes, "ltree")?),
    send: |datum| [&[BINARY_VERSION][..], text_of(datum).as_bytes()].concat(),
    casts: &[],
};

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a path of labels in a tree",
    array: array(oid::LTREE + 1, "ltree[]", "_ltree"),
    methods: Some(&METHODS),
    ..TypeDefinition::new(LTREE, oid::LTREE, "ltree")
};

pub(super) static PATTERN_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a pattern for `ltree` paths",
    array: array(oid::LQUERY + 1, "lquery[]", "_lquery"),
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: pattern::input,
        receive: |bytes| pattern::input(received(bytes, "lquery")?),
        ..METHODS
    }),
    ..TypeDefinition::new(LQUERY, oid::LQUERY, "lquery")
};

pub(super) static SEARCH_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a condition on the labels of an `ltree` path",
    array: array(oid::LTXTQUERY + 1, "ltxtquery[]", "_ltxtquery"),
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: search::input,
        receive: |bytes| search::input(received(bytes, "ltxtquery")?),
        ..METHODS
    }),
    ..TypeDefinition::new(LTXTQUERY, oid::LTXTQUERY, "ltxtquery")
};

/// Returns the text of an `ltree`, `lquery` or `ltxtquery`. Fails with XX000 for a value of another type.
pub fn text(value: &Value) -> Result<&str> {
    match value {
        Value::Logical(own) if matches!(own.data_type(), LTREE | LQUERY | LTXTQUERY) => {
            Ok(text_of(own.datum()))
        }
        other => Err(Cast::wrong_value(other)),
    }
}

/// Parses a path.
pub fn value(path: &str) -> Result<Value> {
    logical(oid::LTREE).input(path)
}

/// Iterates over the labels of a path. The empty path has none.
pub fn labels(path: &str) -> impl Iterator<Item = &str> {
    budget::scan(path.len());
    path.split_terminator('.')
}

fn received<'a>(bytes: &'a [u8], name: &str) -> Result<&'a str> {
    let text = bytes.strip_prefix(&[BINARY_VERSION]);
    let text = text.and_then(|text| std::str::from_utf8(text).ok());
    text.ok_or_else(|| bad_binary(name))
}

fn input(text: &str) -> Result<Datum> {
    let mut reader = Reader::new("ltree", text)?;
    if !text.is_empty() {
        reader.levels("labels", |reader| reader.label().map(|_| ()))?;
    }
    Ok(Datum::Text(text.to_owned()))
}

/// A label in a query, with the modifiers that say how it matches.
#[derive(Clone, Copy, Default)]
pub struct Word<'a> {
    pub label: &'a str,
    /// `%`: each of its parts between underscores must match some part of the path's label.
    pub by_parts: bool,
    /// `@`
    pub ignores_case: bool,
    /// `*`
    pub is_prefix: bool,
}

impl Word<'_> {
    /// Whether it matches only its own label.
    pub fn is_plain(&self) -> bool {
        !(self.by_parts || self.ignores_case || self.is_prefix)
    }

    fn write(&self, out: &mut String) {
        out.push_str(self.label);
        let modifiers = [
            (self.by_parts, '%'),
            (self.ignores_case, '@'),
            (self.is_prefix, '*'),
        ];
        out.extend(modifiers.iter().filter(|own| own.0).map(|own| own.1));
    }
}

fn is_of_label(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Reads the text of one of the three types.
struct Reader<'a> {
    type_name: &'static str,
    text: &'a str,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn new(type_name: &'static str, text: &'a str) -> Result<Reader<'a>> {
        crate::text::check_text(text)?;
        let rest = text;
        Ok(Reader {
            type_name,
            text,
            rest,
        })
    }

    fn unexpected(&self) -> Failure {
        let message = format!("{} syntax error", self.type_name);
        if self.rest.is_empty() {
            return Failure::new(SqlState::SyntaxError, message)
                .with_detail("Unexpected end of input.");
        }
        let position = self.text.chars().count() - self.rest.chars().count() + 1;
        Failure::new(
            SqlState::SyntaxError,
            format!("{message} at character {position}"),
        )
    }

    fn eat(&mut self, wanted: char) -> bool {
        budget::tick();
        let rest = self.rest.strip_prefix(wanted);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn take_while(&mut self, test: fn(char) -> bool) -> &'a str {
        let length = self.rest.len() - self.rest.trim_start_matches(test).len();
        let taken;
        (taken, self.rest) = self.rest.split_at(length);
        taken
    }

    fn label(&mut self) -> Result<&'a str> {
        let label = self.take_while(is_of_label);
        match label.chars().count() {
            0 => Err(self.unexpected()),
            length if length > LTREE_LABEL_CHARACTERS_MAX => {
                let detail = format!(
                    "Label length is {length}, must be at most {LTREE_LABEL_CHARACTERS_MAX}."
                );
                Err(
                    Failure::new(SqlState::NameTooLong, "label string is too long")
                        .with_detail(detail),
                )
            }
            _ => Ok(label),
        }
    }

    fn word(&mut self) -> Result<Word<'a>> {
        let label = self.label()?;
        let modifiers = self.take_while(|c| matches!(c, '%' | '@' | '*'));
        Ok(Word {
            label,
            by_parts: modifiers.contains('%'),
            ignores_case: modifiers.contains('@'),
            is_prefix: modifiers.contains('*'),
        })
    }

    /// Reads all the text as levels that are separated by dots. `what` names them in an error.
    fn levels<T>(&mut self, what: &str, level: fn(&mut Reader<'a>) -> Result<T>) -> Result<Vec<T>> {
        let count = self.text.split('.').count();
        if count > LTREE_LABELS_MAX {
            let name = self.type_name;
            let message = format!(
                "number of {name} {what} ({count}) exceeds the maximum allowed ({LTREE_LABELS_MAX})"
            );
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let mut levels = vec![level(self)?];
        while self.eat('.') {
            levels.push(level(self)?);
        }
        match self.rest {
            "" => Ok(levels),
            _ => Err(self.unexpected()),
        }
    }
}
