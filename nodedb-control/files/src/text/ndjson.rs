//! NDJSON: an object per line.
//!
//! Values stay as they are written until their column's type is known, so no number loses digits.

use std::borrow::Cow;

use nodedb_types::json::Json;
use nodedb_types::text::push_element;
use nodedb_types::{DataType, Result, Value};

use super::shape::Shape;
use super::{FIELDS_MAX, exact, malformed, too_many_columns};

/// Splits a JSON object into its members. Returns each name with the raw text of its value, which is not validated.
pub fn members(object: &str) -> Result<Vec<(String, &str)>> {
    let no_object = || malformed("not a JSON object");
    let inner = object.strip_prefix('{').and_then(|o| o.strip_suffix('}'));
    let mut rest = inner.ok_or_else(no_object)?.trim();
    let mut members = Vec::new();
    while !rest.is_empty() {
        let (name, after) = split_at(rest, b':').ok_or_else(no_object)?;
        let name = serde_json::from_str(name).ok();
        let value = after.and_then(|after| split_at(after, b','));
        let value = value.filter(|(value, after)| !value.is_empty() && *after != Some(""));
        let (name, (value, after)) = name.zip(value).ok_or_else(no_object)?;
        if members.len() == FIELDS_MAX {
            return Err(too_many_columns());
        }
        members.push((name, value));
        rest = after.unwrap_or_default();
    }
    Ok(members)
}

/// Stores `value`, the raw text of the JSON field `name`, in `place`. Fails if `place` already has a value, because the
/// JSON object then has this field twice.
pub fn place<'a>(place: &mut Option<&'a str>, name: &str, value: &'a str) -> Result<()> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(malformed(format!("the object has \"{name}\" twice"))),
    }
}

/// The text before the first separator outside of strings and brackets, and that behind it if there is one. `None`
/// when a string or a bracket is not closed.
fn split_at(text: &str, separator: u8) -> Option<(&str, Option<&str>)> {
    let (mut depth, mut in_string) = (0_usize, false);
    let mut bytes = text.bytes().enumerate();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => {
                bytes.next()?;
            }
            _ if in_string => {}
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.checked_sub(1)?,
            _ if byte == separator && depth == 0 => {
                return Some((text[..at].trim(), Some(text[at + 1..].trim_start())));
            }
            _ => {}
        }
    }
    (depth == 0 && !in_string).then(|| (text.trim(), None))
}

/// Converts the text of a JSON value to a value of a column's type.
pub fn value_of(written: &str, data_type: &DataType) -> Result<Value> {
    match text_of(written, data_type)? {
        Some(text) => exact::parse(&text, data_type),
        None => Ok(Value::Null),
    }
}

/// Converts the text of a JSON value to the input text of a column's type. Returns `None` for NULL.
pub fn text_of<'a>(written: &'a str, data_type: &DataType) -> Result<Option<Cow<'a, str>>> {
    match written {
        "null" => return Ok(None),
        _ if data_type.is_json() => return Ok(Some(written.into())),
        _ => {}
    }
    Ok(Some(match (Json::parse(written)?, data_type) {
        (Json::String(string), _) => string.into(),
        (Json::Array(items), DataType::Array(element)) => {
            array_text(&items, &(*element).into()).into()
        }
        _ => written.into(),
    }))
}

/// Checks that a JSON object can be imported into a document collection without loss. Fails if one of the
/// `declared` columns would round or truncate its value.
pub fn check_document(object: &str, declared: &[(String, Shape)]) -> Result<()> {
    let is_cast = |of: &Shape| of.may_change() && !of.written_as().is_json();
    if !declared.iter().any(|(_, of)| is_cast(of)) {
        return Ok(());
    }
    for (name, written) in members(object)? {
        if let Some((_, of)) = declared
            .iter()
            .find(|(own, of)| *own == name && is_cast(of))
            && let Some(text) = text_of(written, &of.written_as())?
        {
            of.check(&text)?;
        }
    }
    Ok(())
}

/// A JSON array as the text of an array with elements of this type.
fn array_text(items: &[Json], of: &DataType) -> String {
    let mut text = String::from("{");
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            text.push(',');
        }
        match item {
            Json::Null => text.push_str("NULL"),
            Json::String(item) if !of.is_json() => push_element(item, &mut text),
            Json::Array(inner) if !of.is_json() && !of.is_dense_vector() => {
                text.push_str(&array_text(inner, of));
            }
            other => {
                let mut written = String::new();
                other.write(&mut written);
                push_element(&written, &mut text);
            }
        }
    }
    text.push('}');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_their_text() {
        let found = members(r#"{ "a\":": [1, {"b": "},"}], "n" : 1.10e+400 }"#);
        let expected = [("a\":", r#"[1, {"b": "},"}]"#), ("n", "1.10e+400")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value));
        assert_eq!(found.expect("an object"), expected);
        for wrong in [
            "[1]",
            "{a: 1}",
            r#"{"a"}"#,
            r#"{"a": 1,}"#,
            r#"{"a": 1} {"a": 2}"#,
        ] {
            members(wrong).expect_err(wrong);
        }
    }
}
