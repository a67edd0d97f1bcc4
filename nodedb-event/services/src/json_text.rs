//! Splits a JSON text into the texts of its parts, so that numbers keep their digits and no depth is too great.
//!
//! `serde_json`'s `RawValue` does the same, but refuses valid documents that have a certain member. A row may hold any document.

use serde::de::{Error as _, IgnoredAny};
use serde_json::{Error, Result};

/// Returns a JSON text without surrounding whitespace. Fails if it is malformed.
pub fn validated(json: &str) -> Result<&str> {
    serde_json::from_str::<IgnoredAny>(json).map(|_| json.trim_ascii())
}

/// Returns the elements of an array. Fails if `json` is malformed or no array.
pub fn elements(json: &str) -> Result<Vec<&str>> {
    let inner = validated(json)?.strip_circumfix('[', ']');
    inner
        .map(split)
        .ok_or_else(|| Error::custom("expected an array"))
}

/// Returns the members of an object in their order, also those that repeat a name. Fails if `json` is malformed or no object.
pub fn members(json: &str) -> Result<Vec<(String, &str)>> {
    let inner = validated(json)?.strip_circumfix('{', '}');
    let parts = split(inner.ok_or_else(|| Error::custom("expected an object"))?);
    (parts.as_chunks().0.iter())
        .map(|[name, value]| Ok((serde_json::from_str(name)?, *value)))
        .collect()
}

/// Splits the inside of a valid array or object at its own commas and colons.
fn split(inner: &str) -> Vec<&str> {
    let (mut parts, mut start, mut depth, mut is_quoted) = (Vec::new(), 0, 0_usize, false);
    let mut bytes = inner.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => _ = bytes.next(),
            _ if is_quoted => {}
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            b',' | b':' if depth == 0 => {
                parts.push(inner[start..at].trim_ascii());
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.extend(Some(inner[start..].trim_ascii()).filter(|last| !last.is_empty()));
    parts
}
