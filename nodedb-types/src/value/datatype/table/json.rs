//! `json`: validated JSON text that keeps its whitespace, key order and duplicate keys.
//!
//! It accepts the documents that `jsonb` accepts, so the cast to `jsonb` cannot fail. A [`Fragment`]
//! finds members and elements as slices of the text.

use super::{Comparison, TypeDefinition, array};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::json::{DEPTH_MAX, Json, canonical, validate};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 114,
    storage: Storage::Text,
};

pub const JSON: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a JSON document that keeps its text",
    array: array(199, "json[]", "_json"),
    comparison: Comparison::None,
    is_json: true,
    methods: Some(&Methods {
        input,
        output: |datum, out| out.push_str(text_of(datum)),
        receive,
        send: |datum| text_of(datum).as_bytes().to_vec(),
        casts: &[
            Cast {
                from: JSON,
                to: DataType::Jsonb,
                is_implicit: false,
                convert: |value| canonical(Fragment::of(value)?.0).map(Value::Jsonb),
            },
            Cast {
                from: DataType::Jsonb,
                to: JSON,
                is_implicit: false,
                convert: |value| match value {
                    Value::Jsonb(text) => check_depth(text).map(|()| Fragment(text).to_json()),
                    other => Err(Cast::wrong_value(other)),
                },
            },
        ],
    }),
    ..TypeDefinition::new(JSON, LOGICAL.oid, "json")
};

fn text_of<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("json is stored as text"),
    }
}

fn input(text: &str) -> Result<Datum> {
    check(text)?;
    Ok(Datum::Text(text.to_owned()))
}

fn check(text: &str) -> Result<()> {
    validate(text).map_err(|failure| match failure.code() {
        SqlState::UntranslatableCharacter => Failure::unsupported("\\u0000 in a json value"),
        SqlState::NumericOutOfRange => Failure::unsupported("an exponent of this size in json"),
        _ => failure,
    })
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    input(std::str::from_utf8(bytes).map_err(|_| {
        let message = "invalid byte sequence for encoding \"UTF8\"";
        Failure::new(SqlState::CharacterNotInRepertoire, message)
    })?)
}

/// Creates a `json` value from JSON text that a function has generated. Fails with 54001 if it is nested too deeply, and
/// with 0A000 if its exponents together are too large for the input function.
pub fn from_written(text: String) -> Result<Value> {
    check_depth(&text)?;
    if has_long_exponent(&text) {
        check(&text)?;
    }
    Ok(LOGICAL.value(Datum::Text(text)))
}

/// Wraps JSON text that the server has generated as a `jsonb` value. The text must already be in the form in which
/// `jsonb` is printed. Only the nesting depth is checked: it fails with 54001 if that is too great.
pub fn jsonb_from_written(text: String) -> Result<Value> {
    check_depth(&text)?;
    Ok(Value::Jsonb(text))
}

/// Whether a number may have an exponent of three or more digits. The check also looks into strings.
fn has_long_exponent(text: &str) -> bool {
    text.as_bytes().windows(5).any(|bytes| {
        matches!(
            bytes,
            [
                b'0'..=b'9',
                b'e' | b'E',
                b'0'..=b'9' | b'+' | b'-',
                b'0'..=b'9',
                b'0'..=b'9'
            ]
        )
    })
}

/// Fails with 54001 if valid JSON text is nested too deeply to be stored.
pub fn check_depth(text: &str) -> Result<()> {
    let mut depth = 0usize;
    for (_, byte) in punctuation(text) {
        match byte {
            b'[' | b'{' if depth == DEPTH_MAX => {
                let message = format!("JSON is nested more than {DEPTH_MAX} levels deep");
                return Err(Failure::new(SqlState::StatementTooComplex, message));
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
    }
    Ok(())
}

/// The brackets, braces, commas and colons outside of strings, with their offsets.
fn punctuation(text: &str) -> impl Iterator<Item = (usize, u8)> {
    budget::scan(text.len());
    let (mut in_string, mut is_escaped) = (false, false);
    text.bytes().enumerate().filter(move |(_, byte)| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'[' | b'{' | b']' | b'}' | b',' | b':' => return !in_string,
            _ => {}
        }
        false
    })
}

/// The text of one valid JSON value, without surrounding whitespace.
#[derive(Clone, Copy)]
pub struct Fragment<'a>(&'a str);

impl<'a> Fragment<'a> {
    /// Returns the whole document of a `json` value as a fragment. Fails with XX000 for a value of another type.
    pub fn of(value: &'a Value) -> Result<Fragment<'a>> {
        match value {
            Value::Logical(json) if json.data_type() == JSON => {
                Ok(Fragment(text_of(json.datum()).trim_ascii()))
            }
            other => Err(Cast::wrong_value(other)),
        }
    }

    /// Returns the JSON value's text exactly as it was written.
    pub fn text(self) -> &'a str {
        self.0
    }

    /// The name of the value's JSON type, as `json_typeof` returns it.
    pub fn kind(self) -> &'static str {
        match self.0.as_bytes().first() {
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b'"') => "string",
            Some(b't' | b'f') => "boolean",
            Some(b'n') => "null",
            _ => "number",
        }
    }

    /// Returns the members of a JSON object in their written order, including duplicate keys. Empty for other values.
    pub fn members(self) -> Vec<(String, Fragment<'a>)> {
        let children = self.children('{');
        let members = children.as_chunks().0.iter();
        let members = members.map(|[key, value]| (key.string().unwrap_or_default(), *value));
        members.collect()
    }

    /// The elements of an array. Empty for other values.
    pub fn elements(self) -> Vec<Fragment<'a>> {
        self.children('[')
    }

    pub fn to_json(self) -> Value {
        LOGICAL.value(Datum::Text(self.0.to_owned()))
    }

    /// Converts the JSON value to SQL text. A string loses its quotes and escapes, `null` becomes NULL, and any other value
    /// is kept as written.
    pub fn to_text(self) -> Value {
        match self.string() {
            Some(string) => Value::Text(string),
            None if self.0 == "null" => Value::Null,
            None => self.0.into(),
        }
    }

    /// Returns the value of `key` in an object. If the key occurs several times, the last one wins.
    pub fn member(self, key: &str) -> Option<Fragment<'a>> {
        let children = self.children('{');
        let mut members = children.as_chunks().0.iter();
        let found = members.rfind(|[name, _]| name.string().as_deref() == Some(key));
        found.map(|[_, value]| *value)
    }

    /// Returns the element at `index` of a JSON array, if there is one. A negative index counts from the end.
    pub fn element(self, index: i32) -> Option<Fragment<'a>> {
        let elements = self.children('[');
        let from_end = || elements.len().checked_sub(index.unsigned_abs() as usize);
        let at = usize::try_from(index).ok().or_else(from_end)?;
        elements.get(at).copied()
    }

    /// Follows one step of a path: a key in an object, or an index in an array.
    pub fn step(self, step: &str) -> Option<Fragment<'a>> {
        if self.0.starts_with('[') {
            self.element(step.parse().ok()?)
        } else {
            self.member(step)
        }
    }

    /// Returns the contents of a JSON string, without quotes and escapes. `None` for other JSON values.
    pub fn string(self) -> Option<String> {
        match self.0.starts_with('"').then(|| Json::parse(self.0))? {
            Ok(Json::String(string)) => Some(string),
            _ => None,
        }
    }

    /// The elements of an array, or the keys and values of an object in turn. Empty unless the
    /// fragment begins with `open`.
    fn children(self, open: char) -> Vec<Fragment<'a>> {
        let mut children = Vec::new();
        let Some(inner) = self.0.strip_prefix(open) else {
            return children;
        };
        let (mut start, mut depth) = (0, 0usize);
        for (at, byte) in punctuation(inner) {
            match byte {
                b'[' | b'{' => depth += 1,
                b']' | b'}' if depth > 0 => depth -= 1,
                b',' | b':' | b']' | b'}' if depth == 0 => {
                    budget::tick();
                    let child = inner[start..at].trim_ascii();
                    children.extend((!child.is_empty()).then_some(Fragment(child)));
                    start = at + 1;
                }
                _ => {}
            }
        }
        children
    }
}
