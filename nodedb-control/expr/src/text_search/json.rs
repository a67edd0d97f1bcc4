//! Text search in JSON documents, whose text is known to be valid.

use std::borrow::Cow;

use nodedb_types::json::{Json, quote};
use nodedb_types::{Failure, Result, SqlState, budget};

/// The kinds of parts that can be searched, by the names in a filter.
const FILTERS: [&str; 4] = ["key", "string", "numeric", "boolean"];

/// Keys, scalars and punctuation in their order. Each has its name in [`FILTERS`], or none.
fn parts(mut rest: &str) -> impl Iterator<Item = (&'static str, &str)> {
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let (first, mut is_escaped) = (*rest.as_bytes().first()?, false);
        let length = match first {
            b'"' => {
                let is_end = |byte| {
                    let was_escaped = is_escaped;
                    is_escaped = !was_escaped && byte == b'\\';
                    !was_escaped && byte == b'"'
                };
                2 + rest.bytes().skip(1).position(is_end)?
            }
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            _ => rest
                .find([',', '}', ']', ' ', '\t', '\r', '\n'])
                .unwrap_or(rest.len()),
        };
        budget::scan(length);
        let part;
        (part, rest) = rest.split_at(length);
        let kind = match first {
            b'"' if rest.trim_ascii_start().starts_with(':') => "key",
            b'"' => "string",
            b'-' | b'0'..=b'9' => "numeric",
            b't' | b'f' => "boolean",
            _ => "",
        };
        Some((kind, part))
    })
}

fn unquoted(part: &str) -> Cow<'_, str> {
    match part.starts_with('"').then(|| Json::parse(part)) {
        Some(Ok(Json::String(text))) => text.into(),
        _ => part.into(),
    }
}

/// Returns the texts to search in a JSON document. `filter` is JSON that selects which kinds of values to include: one
/// name, such as `"string"` or `"key"`, or an array of names. Any other filter fails with 22023.
pub(crate) fn texts<'a>(
    document: &'a str,
    filter: &str,
) -> Result<impl Iterator<Item = Cow<'a, str>>> {
    let invalid = |message: String| {
        Failure::new(SqlState::InvalidParameterValue, message).with_hint(
            "Possible values are: \"string\", \"numeric\", \"boolean\", \"key\", and \"all\".",
        )
    };
    let names = match Json::parse(filter)? {
        Json::Array(names) => names,
        name => vec![name],
    };
    let mut wanted = Vec::new();
    for name in names {
        let Json::String(name) = name else {
            return Err(invalid("flag array element is not a string".to_owned()));
        };
        let is_meant = |own: &&str| {
            [own, "all"]
                .iter()
                .any(|own| own.eq_ignore_ascii_case(&name))
        };
        if !FILTERS.iter().any(is_meant) {
            return Err(invalid(format!("wrong flag in flag array: \"{name}\"")));
        }
        wanted.extend(FILTERS.into_iter().filter(is_meant));
    }
    wanted.sort_unstable();
    wanted.dedup();
    Ok(parts(document)
        .filter(move |(kind, _)| wanted.contains(kind))
        .map(|(_, part)| unquoted(part)))
}

/// Returns the JSON document with `change` applied to each string value, and with white space removed.
pub(crate) fn with_strings(
    document: &str,
    change: impl Fn(&str) -> Result<String>,
) -> Result<String> {
    let mut out = String::new();
    for (kind, part) in parts(document) {
        match kind {
            "string" => quote(&change(&unquoted(part))?, &mut out),
            "key" => quote(&unquoted(part), &mut out),
            _ => out.push_str(part),
        }
        crate::size::check_length(out.len())?;
    }
    Ok(out)
}
