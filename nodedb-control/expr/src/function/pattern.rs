//! LIKE, ILIKE and regular expressions.
//!
//! All of them become a [`Pattern`]. Compiled patterns are kept, since a pattern is usually one for all rows.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::posix::{Options, Pattern};
use super::typed::typed;
use super::{BYTEA, Function, TEXT, arguments, row};
use crate::batch::Evaluated;
use crate::case::Case;

/// Patterns that a thread keeps compiled.
const PATTERNS_MAX: usize = 32;
/// What they take together beside the newest one, bytes.
const KEPT_BYTES: usize = 4 << 20;

#[derive(PartialEq, Eq, Clone, Copy)]
enum Dialect {
    Regex,
    Like(char),
}

struct Kept {
    dialect: Dialect,
    pattern: String,
    options: Options,
    regex: Pattern,
}

thread_local! {
    static KEPT: RefCell<Vec<Kept>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn with_regex<T>(
    pattern: &str,
    options: Options,
    f: impl FnOnce(&Pattern) -> Result<T>,
) -> Result<T> {
    with(Dialect::Regex, pattern, options, f)?
}

fn with<T>(
    dialect: Dialect,
    pattern: &str,
    options: Options,
    f: impl FnOnce(&Pattern) -> T,
) -> Result<T> {
    KEPT.with_borrow_mut(|kept| {
        let found = kept
            .iter()
            .position(|k| k.dialect == dialect && k.options == options && k.pattern == pattern);
        let at = match found {
            Some(at) => at,
            None => {
                let regex = match dialect {
                    Dialect::Regex => Pattern::new(pattern, options)?,
                    Dialect::Like(escape) => Pattern::new(&like_source(pattern, escape)?, options)?,
                };
                let bytes = |kept: &Kept| kept.regex.bytes() + kept.pattern.len();
                while kept.len() == PATTERNS_MAX
                    || kept.iter().map(bytes).sum::<usize>() > KEPT_BYTES
                {
                    kept.remove(0);
                }
                kept.push(Kept {
                    dialect,
                    pattern: pattern.to_owned(),
                    options,
                    regex,
                });
                if kept.last().is_some_and(|newest| bytes(newest) > KEPT_BYTES) {
                    nodedb_bridge::threads::after_job(|| KEPT.set(Vec::new()));
                }
                kept.len() - 1
            }
        };
        Ok(f(&kept[at].regex))
    })
}

fn like_source(pattern: &str, escape: char) -> Result<String> {
    let mut source = String::from("^");
    let mut chars = pattern.chars();
    let mut literal = [0u8; 4];
    while let Some(c) = chars.next() {
        budget::tick();
        match c {
            c if c == escape && escape != '\0' => {
                let next = chars.next().ok_or_else(|| {
                    Failure::new(
                        SqlState::InvalidEscape,
                        "LIKE pattern must not end with escape character",
                    )
                })?;
                source.push_str(&regex::escape(next.encode_utf8(&mut literal)));
            }
            '%' => source.push_str(".*"),
            '_' => source.push('.'),
            c => source.push_str(&regex::escape(c.encode_utf8(&mut literal))),
        }
    }
    source.push('$');
    // Without these anchors the library can search for the literal parts.
    let source = source.strip_prefix("^.*").unwrap_or(&source);
    Ok(source.strip_suffix(".*$").unwrap_or(source).to_owned())
}

pub(super) fn escape_of(text: &str) -> Result<char> {
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (None, _) => Ok('\0'),
        (Some(c), None) => Ok(c),
        _ => Err(
            Failure::new(SqlState::InvalidEscape, "invalid escape string")
                .with_hint("Escape string must be empty or one character."),
        ),
    }
}

fn like(values: &[Value], fold: bool) -> Result<Value> {
    let (text, pattern, escape) = match values {
        [Value::Text(text), Value::Text(pattern)] => (text, pattern, '\\'),
        [Value::Text(text), Value::Text(pattern), Value::Text(escape)] => {
            (text, pattern, escape_of(escape)?)
        }
        other => return Err(super::wrong_arguments(other)),
    };
    let matches = if fold {
        is_like_in_any_case(text, pattern, escape, Case::Simple)
    } else {
        with(Dialect::Like(escape), pattern, Options::default(), |r| {
            r.is_match(text)
        })
    };
    matches.map(Value::Bool)
}

/// `ILIKE` is `LIKE` with both sides in lower case.
pub(super) fn is_like_in_any_case(
    text: &str,
    pattern: &str,
    escape: char,
    case: Case,
) -> Result<bool> {
    with_lowered(pattern, escape, case, |regex| {
        matches_lowered(regex, text, case)
    })
}

/// Compiles a pattern of `ILIKE`. It ignores the case of ASCII letters, so that most texts need no copy.
fn with_lowered<T>(
    pattern: &str,
    escape: char,
    case: Case,
    f: impl FnOnce(&Pattern) -> T,
) -> Result<T> {
    let (lowered, escape) = match escape {
        '\\' if case == Case::Simple && pattern.is_ascii() => (Cow::Borrowed(pattern), escape),
        '\\' => (Cow::Owned(case.lower(pattern)), escape),
        other => (
            Cow::Owned(case.lower(&with_backslash(pattern, other))),
            '\\',
        ),
    };
    with(
        Dialect::Like(escape),
        &lowered,
        Options::ignoring_ascii_case(),
        f,
    )
}

fn matches_lowered(regex: &Pattern, text: &str, case: Case) -> bool {
    if case == Case::Simple && text.is_ascii() {
        regex.is_match(text)
    } else {
        regex.is_match(&case.lower(text))
    }
}

/// Rewrites a pattern of `LIKE` for the backslash as its escape character.
fn with_backslash(pattern: &str, escape: char) -> String {
    budget::scan(pattern.len());
    let (mut changed, mut is_escaped) = (String::new(), false);
    for c in pattern.chars() {
        let is_escape = c == escape && !is_escaped;
        if is_escape || c == '\\' && !is_escaped {
            changed.push('\\');
        }
        changed.extend((!is_escape).then_some(c));
        is_escaped = is_escape;
    }
    changed
}

fn like_escape(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(pattern), Value::Text(escape) => {
        Ok(Value::Text(with_backslash(pattern, escape_of(escape)?)))
    })
}

/// Each byte is matched as the character that has its number. NUL stands for "no escape", so it gets another one.
fn like_bytes(values: &[Value]) -> Result<Value> {
    let character = |byte: &u8| {
        if *byte == 0 {
            '\u{100}'
        } else {
            char::from(*byte)
        }
    };
    let text = |value: &Value| match value {
        Value::Bytea(bytes) => Value::Text(bytes.iter().map(character).collect()),
        _ => Value::Null,
    };
    like(&values.iter().map(text).collect::<Vec<_>>(), false)
}

/// LIKE with one pattern for all rows.
fn like_all(arguments: &[Evaluated], fold: bool) -> Option<ArrayRef> {
    let [texts, pattern @ Evaluated { scalar: true, .. }] = arguments else {
        return None;
    };
    let pattern = pattern.array.as_string_opt::<i32>()?.iter().next()??;
    let texts = texts.array.as_string_opt::<i32>()?;
    let found = if fold {
        with_lowered(pattern, '\\', Case::Simple, |regex| {
            BooleanArray::from_unary(texts, |text| matches_lowered(regex, text, Case::Simple))
        })
    } else {
        with(Dialect::Like('\\'), pattern, Options::default(), |regex| {
            BooleanArray::from_unary(texts, |text| regex.is_match(text))
        })
    };
    Some(Arc::new(found.ok()?))
}

fn matches(text: &str, pattern: &str, fold: bool) -> Result<bool> {
    with(Dialect::Regex, pattern, Options::with_case(fold), |r| {
        r.is_match(text)
    })
}

const B: DataType = DataType::Bool;

pub(super) static FUNCTIONS: &[Function] = &[
    row("~~", &[TEXT, TEXT], B, |v| like(v, false), "LIKE")
        .with_fast_path(|a, _| like_all(a, false)),
    row(
        "~~",
        &[TEXT, TEXT, TEXT],
        B,
        |v| like(v, false),
        "LIKE with an escape character",
    ),
    row(
        "like_escape",
        &[TEXT, TEXT],
        super::TEXT_TYPE,
        like_escape,
        "a pattern of LIKE with the backslash as its escape character",
    ),
    row("~~", &[BYTEA, BYTEA], B, like_bytes, "LIKE"),
    row(
        "~~",
        &[BYTEA, BYTEA, BYTEA],
        B,
        like_bytes,
        "LIKE with an escape byte",
    ),
    row("~~*", &[TEXT, TEXT], B, |v| like(v, true), "ILIKE")
        .with_fast_path(|a, _| like_all(a, true)),
    row(
        "~~*",
        &[TEXT, TEXT, TEXT],
        B,
        |v| like(v, true),
        "ILIKE with an escape character",
    ),
    typed!(
        "~",
        &[TEXT, TEXT],
        B,
        |text: &str, pattern: &str| matches(text, pattern, false),
        "matches a regular expression"
    )
    .quick(false),
    typed!(
        "~*",
        &[TEXT, TEXT],
        B,
        |text: &str, pattern: &str| matches(text, pattern, true),
        "matches a regular expression in any case"
    )
    .quick(false),
];
