//! Text. Lengths and positions count characters.

use std::collections::{HashMap, HashSet};

use arrow::array::ArrayRef;
use md5::{Digest, Md5};
use nodedb_types::budget::{self, ticking};
use nodedb_types::datatype::table::bpchar;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::typed::{Column, Output, compute, typed, written};
use super::{Argument, BYTEA, Function, INT4, INT8, TEXT, TEXT_TYPE, arguments, row};
use crate::batch::Evaluated;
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

/// Splits a text behind its first `count` characters, or at its end.
#[inline]
fn split_after(s: &str, count: usize) -> (&str, &str) {
    let bytes = count.min(s.len());
    if s.as_bytes()[..bytes].is_ascii() {
        return s.split_at(bytes);
    }
    s.split_at(s.char_indices().nth(count).map_or(s.len(), |(at, _)| at))
}

/// `substring(s, from, count)`: positions before the first character use the count up.
fn substring(s: &str, from: i32, count: Option<i32>) -> Result<&str> {
    let (skipped, taken) = span(from, count)?;
    let rest = split_after(s, skipped).1;
    Ok(count.map_or(rest, |_| split_after(rest, taken).0))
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

fn left(s: &str, count: i32) -> &str {
    let count = usize::try_from(count).unwrap_or_else(|_| kept(count, s.chars().count()));
    split_after(s, count).0
}

fn right(s: &str, count: i32) -> &str {
    let length = s.chars().count();
    split_after(s, length - kept(count, length)).1
}

/// Maps each character of a text. `of_ascii` does the same in place, for a text that is all ASCII.
fn recased(
    s: &str,
    of_ascii: impl Fn(&mut str),
    of_char: impl Fn(Case, char) -> char,
) -> impl Output {
    written(move |out| {
        if s.is_ascii() {
            let start = out.len();
            out.push_str(s);
            of_ascii(&mut out[start..]);
        } else {
            out.extend(ticking(s.chars()).map(|c| of_char(Case::Simple, c)));
        }
    })
}

fn joined_pair(first: &str, second: &str) -> impl Output {
    written(move |out| {
        out.reserve(first.len() + second.len());
        out.push_str(first);
        out.push_str(second);
    })
}

fn pad(s: &str, length: i32, fill: &str, is_left: bool) -> Result<impl Output> {
    let length = usize::try_from(length).unwrap_or(0);
    check_size(length)?;
    let s = split_after(s, length).0;
    let missing = length - s.chars().count();
    let (before, after) = if is_left { ("", s) } else { (s, "") };
    Ok(written(move |out| {
        out.push_str(before);
        out.extend(ticking(fill.chars().cycle().take(missing)));
        out.push_str(after);
    }))
}

fn replace(s: &str, part: &str, with: &str) -> Result<impl Output> {
    if !part.is_empty() && with.len() > part.len() {
        let grown = ticking(s.matches(part))
            .count()
            .saturating_mul(with.len() - part.len());
        check_size(s.len().saturating_add(grown))?;
    }
    Ok(written(move |out| {
        let mut end = 0;
        if !part.is_empty() {
            for (at, _) in s.match_indices(part) {
                out.push_str(&s[end..at]);
                out.push_str(with);
                end = at + part.len();
            }
        }
        out.push_str(&s[end..]);
    }))
}

fn repeat(s: &str, count: i32) -> Result<String> {
    let count = usize::try_from(count).unwrap_or(0);
    check_size(count.saturating_mul(s.len()))?;
    Ok(s.repeat(count))
}

fn position(s: &str, part: &str) -> i32 {
    s.find(part)
        .map_or(0, |at| s[..at].chars().count() as i32 + 1)
}

fn split_part<'s>(s: &'s str, separator: &str, n: i32) -> Result<&'s str> {
    if n == 0 {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "field position must not be zero",
        ));
    }
    if separator.is_empty() {
        return Ok(if n.unsigned_abs() == 1 { s } else { "" });
    }
    let mut parts = ticking(s.split(separator));
    let index = if n > 0 {
        Some(n as usize - 1)
    } else {
        (ticking(s.split(separator)).count()).checked_sub(n.unsigned_abs() as usize)
    };
    Ok(index.and_then(|index| parts.nth(index)).unwrap_or(""))
}

/// A set of characters that has at most this many bytes is searched, and a longer one is hashed.
const SEARCHED_BYTES_MAX: usize = 32;

fn translate(s: &str, from: &str, to: &str) -> String {
    if from.len() <= SEARCHED_BYTES_MAX {
        let changed = |c: char| match from.chars().position(|own| own == c) {
            Some(at) => to.chars().nth(at),
            None => Some(c),
        };
        return ticking(s.chars()).filter_map(changed).collect();
    }
    let (mut table, mut to) = (HashMap::new(), to.chars());
    for c in ticking(from.chars()) {
        table.entry(c).or_insert(to.next());
    }
    let changed = |c| table.get(&c).copied().unwrap_or(Some(c));
    ticking(s.chars()).filter_map(changed).collect()
}

/// Tells whether a character is one of `set`, in constant time.
fn is_in(set: &str) -> impl Fn(char) -> bool + '_ {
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

/// The fast path of `concat`, or of `concat_ws` if the first argument is a separator. It takes only texts.
fn join_all(arguments: &[Evaluated], returns: &DataType, has_separator: bool) -> Option<ArrayRef> {
    /// Each argument repeats the separator.
    const ARGUMENTS_MAX: usize = 16;
    if arguments.len() > ARGUMENTS_MAX {
        return None;
    }
    let columns = arguments.iter().map(Column::<&str>::new);
    let columns = columns.collect::<Option<Vec<_>>>()?;
    let (separators, parts) = columns.split_at(usize::from(has_separator));
    compute(arguments, None, returns, |row| {
        let separator = match separators.first() {
            Some(separators) => separators.get(row)?,
            None => Some(""),
        };
        let texts = parts.iter().filter_map(move |part| part.get(row).ok()?);
        Ok(separator.map(|separator| {
            written(move |out| {
                for (at, part) in texts.enumerate() {
                    out.push_str(if at > 0 { separator } else { "" });
                    out.push_str(part);
                }
            })
        }))
    })
}

/// Kept for compatibility; it protects nothing.
fn md5(input: &[u8]) -> String {
    hex::encode(Md5::digest(input))
}

const T: DataType = TEXT_TYPE;
const I4: DataType = DataType::Int4;

pub(super) static FUNCTIONS: &[Function] = &[
    typed!(
        "||",
        &[TEXT, TEXT],
        T,
        |a: &str, b: &str| Ok(joined_pair(a, b)),
        "concatenation"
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
    typed!(
        "lower",
        &[TEXT],
        T,
        |s: &str| Ok(recased(s, str::make_ascii_lowercase, Case::lower_char)),
        "in lower case"
    ),
    typed!(
        "upper",
        &[TEXT],
        T,
        |s: &str| Ok(recased(s, str::make_ascii_uppercase, Case::upper_char)),
        "in upper case"
    ),
    typed!(
        "initcap",
        &[TEXT],
        T,
        |s: &str| Ok(Case::Simple.capitalized(s)),
        "each word's first letter in upper case"
    )
    .quick(false),
    typed!(
        "length",
        &[TEXT],
        I4,
        |s: &str| Ok(s.chars().count() as i32),
        "number of characters"
    ),
    row(
        "length",
        &[BYTEA],
        I4,
        |v| arguments!(v, Value::Bytea(s) => Ok(Value::Int4(s.len() as i32))),
        "number of bytes",
    ),
    typed!(
        "char_length",
        &[TEXT],
        I4,
        |s: &str| Ok(s.chars().count() as i32),
        "number of characters"
    ),
    typed!(
        "character_length",
        &[TEXT],
        I4,
        |s: &str| Ok(s.chars().count() as i32),
        "number of characters"
    ),
    typed!(
        "octet_length",
        &[TEXT],
        I4,
        |s: &str| Ok(s.len() as i32),
        "number of bytes"
    ),
    typed!(
        "bit_length",
        &[TEXT],
        I4,
        |s: &str| Ok(s.len() as i32 * 8),
        "number of bits"
    ),
    row(
        "octet_length",
        &[BYTEA],
        I4,
        |v| arguments!(v, Value::Bytea(s) => Ok(Value::Int4(s.len() as i32))),
        "number of bytes",
    ),
    typed!(
        "substring",
        &[TEXT, INT4],
        T,
        |s: &str, from: i32| substring(s, from, None),
        "from a position on"
    ),
    typed!(
        "substring",
        &[TEXT, INT4, INT4],
        T,
        |s: &str, from: i32, n: i32| substring(s, from, Some(n)),
        "so many characters from a position on"
    ),
    row(
        "substring",
        &[TEXT, TEXT],
        T,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => super::regexp::first_match(s, p)),
        "what a regular expression matches first",
    ),
    typed!(
        "substr",
        &[TEXT, INT4],
        T,
        |s: &str, from: i32| substring(s, from, None),
        "from a position on"
    ),
    typed!(
        "substr",
        &[TEXT, INT4, INT4],
        T,
        |s: &str, from: i32, n: i32| substring(s, from, Some(n)),
        "so many characters from a position on"
    ),
    typed!(
        "left",
        &[TEXT, INT4],
        T,
        |s: &str, n: i32| Ok(left(s, n)),
        "the first characters"
    ),
    typed!(
        "right",
        &[TEXT, INT4],
        T,
        |s: &str, n: i32| Ok(right(s, n)),
        "the last characters"
    ),
    typed!(
        "lpad",
        &[TEXT, INT4],
        T,
        |s: &str, n: i32| pad(s, n, " ", true),
        "filled up on the left"
    )
    .quick(false),
    typed!(
        "lpad",
        &[TEXT, INT4, TEXT],
        T,
        |s: &str, n: i32, fill: &str| pad(s, n, fill, true),
        "filled up on the left"
    )
    .quick(false),
    typed!(
        "rpad",
        &[TEXT, INT4],
        T,
        |s: &str, n: i32| pad(s, n, " ", false),
        "filled up on the right"
    )
    .quick(false),
    typed!(
        "rpad",
        &[TEXT, INT4, TEXT],
        T,
        |s: &str, n: i32, fill: &str| pad(s, n, fill, false),
        "filled up on the right"
    )
    .quick(false),
    typed!(
        "btrim",
        &[TEXT],
        T,
        |s: &str| Ok(s.trim_matches(' ')),
        "without blanks at both ends"
    ),
    typed!(
        "btrim",
        &[TEXT, TEXT],
        T,
        |s: &str, set: &str| Ok(s.trim_matches(is_in(set))),
        "without these characters at both ends"
    ),
    typed!(
        "ltrim",
        &[TEXT],
        T,
        |s: &str| Ok(s.trim_start_matches(' ')),
        "without blanks at the start"
    ),
    typed!(
        "ltrim",
        &[TEXT, TEXT],
        T,
        |s: &str, set: &str| Ok(s.trim_start_matches(is_in(set))),
        "without these characters at the start"
    ),
    typed!(
        "rtrim",
        &[TEXT],
        T,
        |s: &str| Ok(s.trim_end_matches(' ')),
        "without blanks at the end"
    ),
    typed!(
        "rtrim",
        &[TEXT, TEXT],
        T,
        |s: &str, set: &str| Ok(s.trim_end_matches(is_in(set))),
        "without these characters at the end"
    ),
    typed!(
        "strpos",
        &[TEXT, TEXT],
        I4,
        |s: &str, part: &str| Ok(position(s, part)),
        "position of a part, 0 when there is none"
    ),
    typed!(
        "replace",
        &[TEXT, TEXT, TEXT],
        T,
        |s: &str, part: &str, with: &str| replace(s, part, with),
        "every part replaced"
    ),
    typed!(
        "translate",
        &[TEXT, TEXT, TEXT],
        T,
        |s: &str, from: &str, to: &str| Ok(translate(s, from, to)),
        "characters replaced one by one"
    )
    .quick(false),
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
    typed!(
        "split_part",
        &[TEXT, TEXT, INT4],
        T,
        |s: &str, separator: &str, n: i32| split_part(s, separator, n),
        "the n-th part between separators"
    ),
    typed!(
        "repeat",
        &[TEXT, INT4],
        T,
        |s: &str, n: i32| repeat(s, n),
        "repeated"
    )
    .quick(false),
    typed!(
        "reverse",
        &[TEXT],
        T,
        |s: &str| Ok(written(move |out| out.extend(s.chars().rev()))),
        "backwards"
    ),
    typed!(
        "starts_with",
        &[TEXT, TEXT],
        DataType::Bool,
        |s: &str, start: &str| Ok(s.starts_with(start)),
        "begins so"
    ),
    typed!(
        "^@",
        &[TEXT, TEXT],
        DataType::Bool,
        |s: &str, start: &str| Ok(s.starts_with(start)),
        "begins so"
    ),
    typed!(
        "ascii",
        &[TEXT],
        I4,
        |s: &str| Ok(s.chars().next().map_or(0, |c| c as i32)),
        "code point of the first character"
    ),
    row(
        "chr",
        &[INT4],
        T,
        |v| arguments!(v, Value::Int4(n) => character(*n)),
        "the character of a code point",
    ),
    typed!(
        "md5",
        &[TEXT],
        T,
        |s: &str| Ok(md5(s.as_bytes())),
        "MD5 as hexadecimal digits"
    )
    .quick(false),
    row(
        "md5",
        &[BYTEA],
        T,
        |v| arguments!(v, Value::Bytea(s) => text(md5(s))),
        "MD5 as hexadecimal digits",
    ),
    typed!(
        "to_hex",
        &[INT4],
        T,
        |n: i32| Ok(format!("{n:x}")),
        "hexadecimal digits"
    ),
    typed!(
        "to_hex",
        &[INT8],
        T,
        |n: i64| Ok(format!("{n:x}")),
        "hexadecimal digits"
    ),
    row(
        "concat",
        &[Argument::Any],
        T,
        concat,
        "values' texts, NULLs left out",
    )
    .with_fast_path(|a, returns| join_all(a, returns, false))
    .variadic()
    .sees_null(),
    row(
        "concat_ws",
        &[TEXT, Argument::Any],
        T,
        concat_ws,
        "values' texts with a separator, NULLs left out",
    )
    .with_fast_path(|a, returns| join_all(a, returns, true))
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
        assert_eq!(sub(2, Some(3)), "äll");
        assert_eq!(sub(-1, Some(3)), "h");
        assert_eq!(sub(0, None), "hällo");
        assert!(substring("x", 1, Some(-1)).is_err());
        assert_eq!(split_part("a,b,c", ",", -1).unwrap(), "c");
    }
}
