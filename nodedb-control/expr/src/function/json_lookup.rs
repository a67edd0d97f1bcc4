//! Finds the parts of a `jsonb` value in its canonical text.
//!
//! The tree of a document can take 70 times the memory of its text. Row policies and stream filters use these operators on
//! the documents of other clients, so they parse only the scalars that they compare (B2).

use std::borrow::Cow;

use nodedb_types::json::{Json, Path, canonical_event, elements, quote};
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::equality_key;

/// Each wanted key or element is searched for in the whole text. For more of them, a tree is faster.
const SEARCHES_MAX: usize = 16;

fn is_container(text: &str) -> bool {
    text.starts_with(['{', '['])
}

/// Follows keys of objects and positions in arrays, as `#>` does.
pub(super) fn along<'t, 's>(
    text: &'t str,
    steps: impl IntoIterator<Item = &'s str>,
) -> Option<&'t str> {
    debug_assert!(text.len() > 200 || canonical_event(text).is_ok_and(|own| own == text));
    steps.into_iter().try_fold(text, |part, step| {
        budget::scan(part.len());
        // As in PostgreSQL, a position may begin with blanks.
        let step = if part.starts_with('[') {
            step.trim_ascii_start()
        } else {
            step
        };
        Path::new([step]).find(part)
    })
}

pub(super) fn member<'t>(text: &'t str, key: &str) -> Option<&'t str> {
    text.starts_with('{').then(|| along(text, [key]))?
}

/// A negative `index` counts from the end. A scalar is the only element of itself.
pub(super) fn element(text: &str, index: i32) -> Option<&str> {
    if text.starts_with('[') {
        along(text, [&*index.to_string()])
    } else {
        (!is_container(text) && matches!(index, 0 | -1)).then_some(text)
    }
}

/// Converts a part to `jsonb`, as `->` does.
pub(super) fn as_jsonb(part: Option<&str>) -> Result<Value> {
    Ok(part.map_or(Value::Null, |text| Value::Jsonb(text.to_owned())))
}

/// Converts a part to text, as `->>` does.
pub(super) fn as_text(part: Option<&str>) -> Result<Value> {
    Ok(text_of(part)?.map(Cow::into_owned).into())
}

/// The text that `->>` returns for a part: a string loses its quotes, and JSON `null` becomes NULL.
pub(super) fn text_of(part: Option<&str>) -> Result<Option<Cow<'_, str>>> {
    let Some(text) = part.filter(|text| *text != "null") else {
        return Ok(None);
    };
    let inner = text
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    Ok(match inner {
        None => Some(Cow::Borrowed(text)),
        Some(inner) if !inner.contains('\\') => Some(Cow::Borrowed(inner)),
        Some(_) => match Json::parse(text)? {
            Json::String(string) => Some(Cow::Owned(string)),
            _ => None,
        },
    })
}

pub(super) fn kind(text: &str) -> &'static str {
    match text.as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

pub(super) fn array_length(text: &str) -> Result<i32> {
    budget::scan(text.len());
    let other = match kind(text) {
        "array" => return Ok(elements(text).count() as i32),
        "object" => "a non-array",
        _ => "a scalar",
    };
    let message = format!("cannot get array length of {other}");
    Err(Failure::new(SqlState::InvalidParameterValue, message))
}

/// Whether an object has the key, an array has it as a string, or the value is that string.
pub(super) fn has_key(text: &str, key: &str) -> bool {
    if text.starts_with('{') {
        return member(text, key).is_some();
    }
    let mut quoted = String::new();
    quote(key, &mut quoted);
    budget::scan(text.len());
    text == quoted || elements(text).any(|own| own == quoted)
}

/// `a @> b`. At the top an array may also contain a bare scalar.
pub(super) fn contains(a: &str, b: &str) -> Result<bool> {
    if is_container(b) && kind(a) != kind(b) {
        return Ok(false);
    }
    match Json::parse(b)? {
        scalar if a.starts_with('[') && !is_container(b) => has_element(a, &scalar),
        wanted => has_all(a, &wanted),
    }
}

fn has_element(array: &str, wanted: &Json) -> Result<bool> {
    budget::scan(array.len());
    let mut found = budget::ticking(elements(array)).map(|own| has_all(own, wanted));
    found
        .find(|own| !matches!(own, Ok(false)))
        .unwrap_or(Ok(false))
}

/// Like [`is_within`], for a text.
fn has_all(text: &str, wanted: &Json) -> Result<bool> {
    fn all(mut tests: impl Iterator<Item = Result<bool>>) -> Result<bool> {
        tests
            .find(|own| !matches!(own, Ok(true)))
            .unwrap_or(Ok(true))
    }
    match wanted {
        _ if kind(text) != super::json::kind(wanted) => Ok(false),
        Json::Object(members) if members.len() <= SEARCHES_MAX => all(members
            .iter()
            .map(|(key, value)| member(text, key).map_or(Ok(false), |own| has_all(own, value)))),
        Json::Array(items) if items.len() <= SEARCHES_MAX => {
            all(items.iter().map(|item| has_element(text, item)))
        }
        _ => Ok(is_within(&Json::parse(text)?, wanted)),
    }
}

/// Whether `a` has all members and elements of `b`, at each level. Trailing zeros of numbers do not count.
fn is_within(a: &Json, b: &Json) -> bool {
    budget::tick();
    match (a, b) {
        (Json::Object(_), Json::Object(members)) => members
            .iter()
            .all(|(key, value)| a.get(key).is_some_and(|mine| is_within(mine, value))),
        (Json::Array(mine), Json::Array(theirs)) => {
            theirs.iter().all(|t| mine.iter().any(|m| is_within(m, t)))
        }
        (Json::Number(a), Json::Number(b)) => equality_key(a) == equality_key(b),
        (a, b) => a == b,
    }
}
