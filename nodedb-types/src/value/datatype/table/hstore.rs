//! `hstore`: a set of text keys, each with a text value or NULL.
//!
//! The pairs are sorted by the length of the key and then by its bytes. The stored bytes sort as PostgreSQL sorts the
//! values, so their numbers are big-endian. An empty `hstore` has no bytes.
//!
//! | bytes | content |
//! |---|---|
//! | any | the first key, its value, the second key, and so on, without separators |
//! | 1 | zero |
//! | 4 | the number of pairs |
//! | 4 for each key and each value | twice the offset of its end, plus 1 for NULL |

use std::borrow::Cow;
use std::cmp::Ordering;

use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, oid};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;
use crate::{budget, json, text};

const LOGICAL: LogicalType = LogicalType::of_bytes(oid::HSTORE);

pub const HSTORE: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a set of text keys, each with a text value or NULL",
    array: array(oid::HSTORE + 1, "hstore[]", "_hstore"),
    methods: Some(&Methods {
        input: |text| encode(parse(text)?),
        output,
        receive: |bytes| encode(receive(bytes)?),
        send,
        casts: &[],
    }),
    ..TypeDefinition::new(HSTORE, oid::HSTORE, "hstore")
};

/// A key and its value, which is `None` for NULL.
pub type Pair<T> = (T, Option<T>);

/// Reads a stored `hstore` in place.
#[derive(Clone, Copy)]
pub struct Hstore<'a> {
    strings: &'a [u8],
    ends: &'a [[u8; 4]],
}

impl<'a> Hstore<'a> {
    /// Fails with XX000 for a value of another type.
    pub fn of(value: &'a Value) -> Result<Hstore<'a>> {
        match value {
            Value::Logical(own) if own.data_type() == HSTORE => {
                Ok(Hstore::new(own.datum().bytes()))
            }
            other => Err(Cast::wrong_value(other)),
        }
    }

    fn new(bytes: &'a [u8]) -> Hstore<'a> {
        let last = bytes.last_chunk().map_or(0, |end| u32::from_be_bytes(*end));
        let (strings, rest) = bytes.split_at(last as usize / 2);
        let ends = rest.get(5..).unwrap_or_default().as_chunks().0;
        Hstore { strings, ends }
    }

    /// The number of pairs.
    pub fn count(self) -> usize {
        self.ends.len() / 2
    }

    fn string(self, at: usize) -> Option<&'a str> {
        let word = |at: usize| u32::from_be_bytes(self.ends[at]) as usize;
        let start = at.checked_sub(1).map_or(0, word) / 2;
        let bytes = &self.strings[start..word(at) / 2];
        budget::scan(bytes.len());
        let string = std::str::from_utf8(bytes).expect("an hstore holds text");
        word(at).is_multiple_of(2).then_some(string)
    }

    fn pair(self, at: usize) -> Pair<&'a str> {
        let key = self.string(2 * at).unwrap_or_default();
        (key, self.string(2 * at + 1))
    }

    pub fn pairs(self) -> impl Iterator<Item = Pair<&'a str>> {
        (0..self.count()).map(move |at| self.pair(at))
    }

    /// Looks up a key, and returns it with its value.
    pub fn find(self, key: &str) -> Option<Pair<&'a str>> {
        let (mut low, mut high) = (0, self.count());
        while low < high {
            let middle = low.midpoint(high);
            match key_order(self.string(2 * middle)?, key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Some(self.pair(middle)),
            }
        }
        None
    }

    /// Appends a JSON object, which is also the canonical text of a `jsonb` if `write` appends canonical values.
    pub fn write_json(self, out: &mut String, write: impl Fn(&str, &mut String)) {
        out.push('{');
        for (at, (key, value)) in self.pairs().enumerate() {
            out.push_str(if at > 0 { ", " } else { "" });
            json::quote(key, out);
            out.push_str(": ");
            match value {
                Some(value) => write(value, out),
                None => out.push_str("null"),
            }
        }
        out.push('}');
    }
}

/// Creates an `hstore`. Of pairs with the same key, the first is kept.
pub fn value<T: AsRef<str>>(pairs: impl IntoIterator<Item = Pair<T>>) -> Result<Value> {
    Ok(LOGICAL.value(encode(pairs.into_iter().collect())?))
}

fn key_order(a: &str, b: &str) -> Ordering {
    (a.len(), a).cmp(&(b.len(), b))
}

fn encode<T: AsRef<str>>(mut pairs: Vec<Pair<T>>) -> Result<Datum> {
    pairs.sort_by(|(a, _), (b, _)| {
        budget::tick();
        key_order(a.as_ref(), b.as_ref())
    });
    pairs.dedup_by(|(a, _), (b, _)| T::as_ref(a) == T::as_ref(b));
    let (mut bytes, mut ends) = (Vec::new(), Vec::new());
    for string in pairs.iter().flat_map(|(k, v)| [Some(k), v.as_ref()]) {
        let text = string.map_or("", |string| string.as_ref());
        budget::scan(text.len());
        bytes.extend(text.as_bytes());
        let end = u32::try_from(2 * bytes.len() + usize::from(string.is_none()));
        let too_long = |_| Failure::new(SqlState::ProgramLimitExceeded, "hstore is too long");
        ends.extend(end.map_err(too_long)?.to_be_bytes());
    }
    if !pairs.is_empty() {
        bytes.push(0);
        bytes.extend((pairs.len() as u32).to_be_bytes());
        bytes.extend(ends);
    }
    Ok(Datum::Bytes(bytes.into()))
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    let quote = |string: &str, out: &mut String| {
        out.push('"');
        for c in string.chars() {
            if matches!(c, '"' | '\\') {
                out.push('\\');
            }
            out.push(c);
        }
        out.push('"');
    };
    for (at, (key, value)) in Hstore::new(datum.bytes()).pairs().enumerate() {
        out.push_str(if at > 0 { ", " } else { "" });
        quote(key, out);
        out.push_str("=>");
        match value {
            Some(value) => quote(value, out),
            None => out.push_str("NULL"),
        }
    }
}

fn is_blank(c: char) -> bool {
    c.is_ascii_whitespace()
}

/// Reads the text form.
struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn unexpected(&self) -> Failure {
        let position = self.text.len() - self.rest.len();
        let message = match self.rest.chars().next() {
            Some(c) => format!("syntax error in hstore, near \"{c}\" at position {position}"),
            None => "syntax error in hstore: unexpected end of string".to_owned(),
        };
        Failure::new(SqlState::SyntaxError, message)
    }

    /// Skips blanks, and returns whether text is left.
    fn has_more(&mut self) -> bool {
        self.rest = self.rest.trim_start_matches(is_blank);
        !self.rest.is_empty()
    }

    fn expect(&mut self, wanted: char) -> Result<()> {
        let rest = self.rest.strip_prefix(wanted);
        self.rest = rest.ok_or_else(|| self.unexpected())?;
        Ok(())
    }

    /// Reads a key or a value, and returns whether it was quoted. Without quotes it ends at a blank, or at `end` unless
    /// that is its first character.
    fn string(&mut self, end: char) -> Result<(Cow<'a, str>, bool)> {
        if !self.has_more() || end == '=' && self.rest.starts_with(end) {
            return Err(self.unexpected());
        }
        let is_quoted = self.rest.starts_with('"');
        let body = &self.rest[usize::from(is_quoted)..];
        let (mut length, mut is_escaped) = (body.len(), false);
        for (at, c) in budget::ticking(body.char_indices()) {
            let ends = if is_quoted {
                c == '"'
            } else {
                is_blank(c) || c == end && at > 0
            };
            if ends && !is_escaped {
                length = at;
                break;
            }
            is_escaped = !is_escaped && c == '\\';
        }
        self.rest = &body[length..];
        if is_escaped {
            return Err(self.unexpected());
        }
        if is_quoted {
            self.expect('"')?;
        }
        Ok((unescaped(&body[..length]), is_quoted))
    }
}

fn unescaped(written: &str) -> Cow<'_, str> {
    if !written.contains('\\') {
        return written.into();
    }
    let mut chars = written.chars();
    let next = || match chars.next()? {
        '\\' => chars.next(),
        c => Some(c),
    };
    std::iter::from_fn(next).collect::<String>().into()
}

fn parse(text: &str) -> Result<Vec<Pair<Cow<'_, str>>>> {
    text::check_text(text)?;
    let (mut reader, mut pairs) = (Reader { text, rest: text }, Vec::new());
    while reader.has_more() {
        let (key, _) = reader.string('=')?;
        reader.has_more();
        reader.expect('=')?;
        reader.expect('>')?;
        let (value, is_quoted) = reader.string(',')?;
        let is_null = !is_quoted && value.eq_ignore_ascii_case("null");
        pairs.push((key, (!is_null).then_some(value)));
        if reader.has_more() {
            reader.expect(',')?;
        }
    }
    Ok(pairs)
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let own = Hstore::new(datum.bytes());
    let mut bytes = (own.count() as u32).to_be_bytes().to_vec();
    for string in own.pairs().flat_map(|(key, value)| [Some(key), value]) {
        bytes.extend(string.map_or(-1, |own| own.len() as i32).to_be_bytes());
        bytes.extend(string.unwrap_or_default().as_bytes());
    }
    bytes
}

fn take_number(bytes: &mut &[u8]) -> Result<i32> {
    let (number, rest) = bytes
        .split_first_chunk()
        .ok_or_else(|| bad_binary("hstore"))?;
    *bytes = rest;
    Ok(i32::from_be_bytes(*number))
}

fn take_string<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a str>> {
    let Ok(length) = usize::try_from(take_number(bytes)?) else {
        return Ok(None);
    };
    let string = bytes.split_off(..length).map(std::str::from_utf8);
    let string = string
        .and_then(|own| own.ok())
        .ok_or_else(|| bad_binary("hstore"))?;
    text::check_text(string).map(|()| Some(string))
}

fn receive(mut bytes: &[u8]) -> Result<Vec<Pair<&str>>> {
    let (count, mut pairs) = (take_number(&mut bytes)?, Vec::new());
    for _ in budget::ticking(0..count) {
        let key = take_string(&mut bytes)?.ok_or_else(null_key)?;
        pairs.push((key, take_string(&mut bytes)?));
    }
    if count < 0 || !bytes.is_empty() {
        return Err(bad_binary("hstore"));
    }
    Ok(pairs)
}

/// The error 22004 for a key that is NULL.
pub fn null_key() -> Failure {
    let message = "null value not allowed for hstore key";
    Failure::new(SqlState::NullValueNotAllowed, message)
}
