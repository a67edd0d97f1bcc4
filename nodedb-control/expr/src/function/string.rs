//! Text. Lengths and positions count characters.

use std::collections::{HashMap, HashSet};

use md5::{Digest, Md5};
use nodedb_types::budget::{self, ticking};
use nodedb_types::datatype::table::bpchar;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, BYTEA, Function, INT4, INT8, TEXT, TEXT_TYPE, arguments, row};
use crate::case::Case;
use crate::size::check_size;

fn text(s: impl Into<String>) -> Result<Value> {
    Ok(Value::Text(s.into()))
}

pub(super) fn shown(value: &Value) -> String {
    let mut out = String::new();
    nodedb_types::text::format(value, &mut out);
    out
}

/// Converts a value to text as a cast does. Unlike in the output format, a Boolean becomes `true` or `false`.
pub(super) fn as_text(value: &Value) -> String {
    match value {
        Value::Text(s) => s.clone(),
        Value::Bool(b) => if *b { "true" } else { "false" }.to_owned(),
        other if let Some(Value::Text(trimmed)) = bpchar::trimmed(other) => trimmed,
        other => shown(other),
    }
}

/// `substring(s, from, count)`: positions before the first character use the count up.
fn substring(s: &str, from: i32, count: Option<i32>) -> Result<Value> {
    let (skipped, taken) = span(from, count)?;
    text(s.chars().skip(skipped).take(taken).collect::<String>())
}

/// Converts the start and count arguments of `substring` into the number of characters to skip and the number to take.
pub(super) fn span(from: i32, count: Option<i32>) -> Result<(usize, usize)> {
    let start = i64::from(from);
    let end = match count {
        Some(count) if count < 0 => {
            return Err(Failure::new(
                SqlState::SubstringError,
                "negative substring length not allowed",
            ));
        }
        Some(count) => start + i64::from(count),
        None => i64::MAX,
    };
    let first = start.max(1) - 1;
    let length = (end - 1 - first).max(0);
    Ok((
        first as usize,
        usize::try_from(length).unwrap_or(usize::MAX),
    ))
}

/// `left` and `right`: a negative count leaves that many out at the other end.
fn kept(count: i32, length: usize) -> usize {
    if count >= 0 {
        (count as usize).min(length)
    } else {
        length.saturating_sub(count.unsigned_abs() as usize)
    }
}

fn pad(s: &str, length: i32, fill: &str, left: bool) -> Result<Value> {
    let length = usize::try_from(length).unwrap_or(0);
    check_size(length)?;
    let have = s.chars().count();
    if have >= length {
        return text(s.chars().take(length).collect::<String>());
    }
    let padding: String = ticking(fill.chars().cycle())
        .take(if fill.is_empty() { 0 } else { length - have })
        .collect();
    text(if left {
        padding + s
    } else {
        s.to_owned() + &padding
    })
}

fn replace(s: &str, part: &str, with: &str) -> Result<Value> {
    if part.is_empty() {
        return text(s);
    }
    if with.len() > part.len() {
        let grown = ticking(s.matches(part))
            .count()
            .saturating_mul(with.len() - part.len());
        check_size(s.len().saturating_add(grown))?;
    }
    text(s.replace(part, with))
}

fn split_part(s: &str, separator: &str, n: i32) -> Result<Value> {
    if n == 0 {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "field position must not be zero",
        ));
    }
    if separator.is_empty() {
        return text(if n.unsigned_abs() == 1 { s } else { "" });
    }
    let mut parts = ticking(s.split(separator));
    let index = if n > 0 {
        Some(n as usize - 1)
    } else {
        (ticking(s.split(separator)).count()).checked_sub(n.unsigned_abs() as usize)
    };
    text(index.and_then(|index| parts.nth(index)).unwrap_or(""))
}

fn translate(s: &str, from: &str, to: &str) -> String {
    let (mut table, mut to) = (HashMap::new(), to.chars());
    for c in ticking(from.chars()) {
        table.entry(c).or_insert(to.next());
    }
    let changed = |c| table.get(&c).copied().unwrap_or(Some(c));
    ticking(s.chars()).filter_map(changed).collect()
}

/// Tells whether a character is one of `set`, in constant time.
fn is_in(set: &str) -> impl Fn(char) -> bool + '_ {
    const SEARCHED_BYTES_MAX: usize = 32;
    let is_long = set.len() > SEARCHED_BYTES_MAX;
    let hashed: Option<HashSet<char>> = is_long.then(|| ticking(set.chars()).collect());
    move |c| {
        budget::tick();
        hashed
            .as_ref()
            .map_or_else(|| set.contains(c), |hashed| hashed.contains(&c))
    }
}

/// The values' text, without NULLs.
fn joined(values: &[Value], separator: &str) -> Result<Value> {
    let mut out = String::new();
    for (at, value) in values.iter().filter(|v| !v.is_null()).enumerate() {
        if at > 0 {
            out.push_str(separator);
        }
        nodedb_types::text::format(value, &mut out);
        check_size(out.len())?;
    }
    text(out)
}

fn concat(values: &[Value]) -> Result<Value> {
    joined(values, "")
}

fn concat_ws(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Text(separator), rest @ ..] => joined(rest, separator),
        _ => Ok(Value::Null),
    }
}

/// Kept for compatibility; it protects nothing.
fn md5(input: &[u8]) -> String {
    hex::encode(Md5::digest(input))
}

const T: DataType = TEXT_TYPE;
const I4: DataType = DataType::Int4;

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "||",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(a), Value::Text(b) => text(format!("{a}{b}"))),
        "concatenation",
    ),
    row(
        "||",
        &[TEXT, Argument::Any],
        T,
        |v| arguments!(v, Value::Text(a), b => text(format!("{a}{}", as_text(b)))),
        "concatenation with a value's text",
    ),
    row(
        "||",
        &[Argument::Any, TEXT],
        T,
        |v| arguments!(v, a, Value::Text(b) => text(format!("{}{b}", as_text(a)))),
        "concatenation with a value's text",
    ),
    row(
        "||",
        &[BYTEA, BYTEA],
        DataType::Bytea,
        |v| arguments!(v, Value::Bytea(a), Value::Bytea(b) => Ok(Value::Bytea([a.as_slice(), b].concat()))),
        "concatenation",
    ),
    row(
        "lower",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(Case::Simple.lower(s))),
        "in lower case",
    ),
    row(
        "upper",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(Case::Simple.upper(s))),
        "in upper case",
    ),
    row(
        "initcap",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(Case::Simple.capitalized(s))),
        "each word's first letter in upper case",
    ),
    row(
        "length",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.chars().count() as i32))),
        "number of characters",
    ),
    row(
        "length",
        &[BYTEA],
        I4,
        |v| arguments!(v, Value::Bytea(s) => Ok(Value::Int4(s.len() as i32))),
        "number of bytes",
    ),
    row(
        "char_length",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.chars().count() as i32))),
        "number of characters",
    ),
    row(
        "character_length",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.chars().count() as i32))),
        "number of characters",
    ),
    row(
        "octet_length",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.len() as i32))),
        "number of bytes",
    ),
    row(
        "bit_length",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.len() as i32 * 8))),
        "number of bits",
    ),
    row(
        "octet_length",
        &[BYTEA],
        I4,
        |v| arguments!(v, Value::Bytea(s) => Ok(Value::Int4(s.len() as i32))),
        "number of bytes",
    ),
    row(
        "substring",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(from) => substring(s, *from, None)),
        "from a position on",
    ),
    row(
        "substring",
        &[TEXT, INT4, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(from), Value::Int4(n) => substring(s, *from, Some(*n))),
        "so many characters from a position on",
    ),
    row(
        "substring",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => super::regexp::first_match(s, p)),
        "what a regular expression matches first",
    ),
    row(
        "substr",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(from) => substring(s, *from, None)),
        "from a position on",
    ),
    row(
        "substr",
        &[TEXT, INT4, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(from), Value::Int4(n) => substring(s, *from, Some(*n))),
        "so many characters from a position on",
    ),
    row(
        "left",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n) => text(s.chars().take(kept(*n, s.chars().count())).collect::<String>())),
        "the first characters",
    ),
    row(
        "right",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n) => { let all = s.chars().count(); text(s.chars().skip(all - kept(*n, all)).collect::<String>()) }),
        "the last characters",
    ),
    row(
        "lpad",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n) => pad(s, *n, " ", true)),
        "filled up on the left",
    ),
    row(
        "lpad",
        &[TEXT, INT4, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n), Value::Text(f) => pad(s, *n, f, true)),
        "filled up on the left",
    ),
    row(
        "rpad",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n) => pad(s, *n, " ", false)),
        "filled up on the right",
    ),
    row(
        "rpad",
        &[TEXT, INT4, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n), Value::Text(f) => pad(s, *n, f, false)),
        "filled up on the right",
    ),
    row(
        "btrim",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(s.trim_matches(' '))),
        "without blanks at both ends",
    ),
    row(
        "btrim",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(c) => text(s.trim_matches(is_in(c)))),
        "without these characters at both ends",
    ),
    row(
        "ltrim",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(s.trim_start_matches(' '))),
        "without blanks at the start",
    ),
    row(
        "ltrim",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(c) => text(s.trim_start_matches(is_in(c)))),
        "without these characters at the start",
    ),
    row(
        "rtrim",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(s.trim_end_matches(' '))),
        "without blanks at the end",
    ),
    row(
        "rtrim",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(c) => text(s.trim_end_matches(is_in(c)))),
        "without these characters at the end",
    ),
    row(
        "strpos",
        &[TEXT, TEXT],
        I4,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => Ok(Value::Int4(s.find(p.as_str()).map_or(0, |at| s[..at].chars().count() as i32 + 1)))),
        "position of a part, 0 when there is none",
    ),
    row(
        "replace",
        &[TEXT, TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(a), Value::Text(b) => replace(s, a, b)),
        "every part replaced",
    ),
    row(
        "translate",
        &[TEXT, TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(a), Value::Text(b) => text(translate(s, a, b))),
        "characters replaced one by one",
    ),
    row(
        "overlay",
        &[TEXT, TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(n), Value::Int4(from) => overlay(s, n, *from, n.chars().count() as i32)),
        "a part replaced by position",
    ),
    row(
        "overlay",
        &[TEXT, TEXT, INT4, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(n), Value::Int4(from), Value::Int4(count) => overlay(s, n, *from, *count)),
        "a part replaced by position",
    ),
    row(
        "split_part",
        &[TEXT, TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(d), Value::Int4(n) => split_part(s, d, *n)),
        "the n-th part between separators",
    ),
    row(
        "repeat",
        &[TEXT, INT4],
        T,
        |v| arguments!(v, Value::Text(s), Value::Int4(n) => { let n = (*n).max(0) as usize; check_size(n.saturating_mul(s.len()))?; text(s.repeat(n)) }),
        "repeated",
    ),
    row(
        "reverse",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(s.chars().rev().collect::<String>())),
        "backwards",
    ),
    row(
        "starts_with",
        &[TEXT, TEXT],
        DataType::Bool,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => Ok(Value::Bool(s.starts_with(p.as_str())))),
        "begins so",
    ),
    row(
        "^@",
        &[TEXT, TEXT],
        DataType::Bool,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => Ok(Value::Bool(s.starts_with(p.as_str())))),
        "begins so",
    ),
    row(
        "ascii",
        &[TEXT],
        I4,
        |v| arguments!(v, Value::Text(s) => Ok(Value::Int4(s.chars().next().map_or(0, |c| c as i32)))),
        "code point of the first character",
    ),
    row(
        "chr",
        &[INT4],
        T,
        |v| arguments!(v, Value::Int4(n) => character(*n)),
        "the character of a code point",
    ),
    row(
        "md5",
        &[TEXT],
        T,
        |v| arguments!(v, Value::Text(s) => text(md5(s.as_bytes()))),
        "MD5 as hexadecimal digits",
    ),
    row(
        "md5",
        &[BYTEA],
        T,
        |v| arguments!(v, Value::Bytea(s) => text(md5(s))),
        "MD5 as hexadecimal digits",
    ),
    row(
        "to_hex",
        &[INT4],
        T,
        |v| arguments!(v, Value::Int4(n) => text(format!("{n:x}"))),
        "hexadecimal digits",
    ),
    row(
        "to_hex",
        &[INT8],
        T,
        |v| arguments!(v, Value::Int8(n) => text(format!("{n:x}"))),
        "hexadecimal digits",
    ),
    row(
        "concat",
        &[Argument::Any],
        T,
        concat,
        "values' texts, NULLs left out",
    )
    .variadic()
    .sees_null(),
    row(
        "concat_ws",
        &[TEXT, Argument::Any],
        T,
        concat_ws,
        "values' texts with a separator, NULLs left out",
    )
    .variadic()
    .sees_null(),
];

fn character(code: i32) -> Result<Value> {
    let refused = |what: &str| Err(Failure::new(SqlState::ProgramLimitExceeded, what));
    match u32::try_from(code) {
        Ok(0) => refused("null character not permitted"),
        Err(_) => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "character number must be positive",
        )),
        Ok(code) if code > 0x10_ffff => refused(&format!(
            "requested character too large for encoding: {code}"
        )),
        Ok(code) => match char::from_u32(code) {
            Some(c) => text(c),
            None => refused("requested character not valid for encoding: surrogate"),
        },
    }
}

fn overlay(s: &str, new: &str, from: i32, count: i32) -> Result<Value> {
    if from <= 0 {
        return Err(Failure::new(
            SqlState::SubstringError,
            "negative substring length not allowed",
        ));
    }
    let start: String = s.chars().take(from as usize - 1).collect();
    let end = from
        .checked_add(count)
        .ok_or_else(|| super::arithmetic::out_of_range("integer"))?;
    let skip = end.max(1) as usize - 1;
    let end: String = s.chars().skip(skip).collect();
    text(start + new + &end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn md5_of_rfc_1321() {
        assert_eq!(md5(b""), "d41d8cd98f00b204e9800998ecf8427e");
        assert_eq!(md5(b"message digest"), "f96b697d7cb7938d525a2f31aaf161d0");
        let long =
            "12345678901234567890123456789012345678901234567890123456789012345678901234567890";
        assert_eq!(md5(long.as_bytes()), "57edf4a22be3c955ac49da2e2107b67a");
    }

    #[test]
    fn substrings_count_as_postgres_does() {
        let sub = |from, count| substring("hällo", from, count).unwrap();
        assert_eq!(sub(2, Some(3)), Value::Text("äll".into()));
        assert_eq!(sub(-1, Some(3)), Value::Text("h".into()));
        assert_eq!(sub(0, None), Value::Text("hällo".into()));
        assert!(substring("x", 1, Some(-1)).is_err());
        assert_eq!(
            split_part("a,b,c", ",", -1).unwrap(),
            Value::Text("c".into())
        );
    }
}
