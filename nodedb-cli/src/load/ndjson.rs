//! NDJSON: an object per line, its members are columns, or fields of a document.
//!
//! Values stay as they are written until their column's type is known, so no number loses digits.

use std::io::BufRead;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use nodedb_client::{Client, DataType, Failure, Value};
use nodedb_types::json::Json;
use nodedb_types::schema::DOCUMENT;
use nodedb_types::text::{self, push_element};

use super::source::{Lines, utf8};
use super::watch::Progress;
use super::{Loader, Rows, columns_of, holds_documents};

pub(super) async fn load(
    client: &Client,
    lines: Lines<impl BufRead>,
    collection: &str,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let is_document = holds_documents(client, collection).await?;
    let names = match is_document {
        true => vec![DOCUMENT.to_owned()],
        false => {
            let columns = columns_of(client, collection).await?;
            columns.into_iter().map(|(name, _)| name).collect()
        }
    };
    let loader = Loader::new(client, collection, &names, None, progress).await?;
    let mut objects = Objects {
        lines,
        names,
        is_document,
        line: Vec::new(),
    };
    loader.load(&mut objects).await
}

struct Objects<R> {
    lines: Lines<R>,
    /// Of the collection's columns.
    names: Vec<String>,
    /// A line is the only value; the server knows which of its members are columns.
    is_document: bool,
    /// Kept for its memory.
    line: Vec<u8>,
}

impl<R: BufRead> Rows for Objects<R> {
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Value>>> {
        let row = || format!("row {}", loader.row_number());
        let text = loop {
            self.line.clear();
            if !self.lines.add_to(&mut self.line).with_context(row)? {
                return Ok(None);
            }
            let text = utf8(&self.line).with_context(row)?.trim();
            if !text.is_empty() {
                break text;
            }
        };
        if self.is_document {
            return Ok(Some(vec![loader.cast(0, text)?]));
        }
        let mut written = vec!["null"; self.names.len()];
        for (name, value) in members(text).with_context(row)? {
            let Some(at) = self.names.iter().position(|known| *known == name) else {
                let collection = &loader.collection;
                bail!(
                    "{}: collection {collection} has no column \"{name}\"",
                    row()
                );
            };
            written[at] = value;
        }
        let cell = |(at, written): (usize, &str)| {
            value_of(written, loader.data_type(at)).map_err(|failure| loader.fault(at, &failure))
        };
        let values = written.into_iter().enumerate().map(cell);
        values.collect::<Result<_>>().map(Some)
    }
}

/// The names of an object's members, each with the text of its value. The values are not checked.
pub fn members(object: &str) -> Result<Vec<(String, &str)>> {
    let inner = object.strip_prefix('{').and_then(|o| o.strip_suffix('}'));
    let mut rest = inner.context("not a JSON object")?.trim();
    let mut members = Vec::new();
    while !rest.is_empty() {
        let (name, after) = split_at(rest, b':').context("not a JSON object")?;
        let name = serde_json::from_str(name).ok();
        let value = after.and_then(|after| split_at(after, b','));
        let value = value.filter(|(value, after)| !value.is_empty() && *after != Some(""));
        let (name, (value, after)) = name.zip(value).context("not a JSON object")?;
        members.push((name, value));
        rest = after.unwrap_or_default();
    }
    Ok(members)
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

/// The text of a JSON value as a value of a column.
pub fn value_of(written: &str, data_type: &DataType) -> Result<Value, Failure> {
    match (written, data_type) {
        ("null", _) => return Ok(Value::Null),
        _ if data_type.is_json() => return text::parse(written, data_type),
        _ => {}
    }
    match (Json::parse(written)?, data_type) {
        (Json::String(string), _) => text::parse(&string, data_type),
        (Json::Array(items), DataType::Array(_)) => text::parse(&array_text(&items), data_type),
        _ => text::parse(written, data_type),
    }
}

/// A JSON array as the text of an array.
fn array_text(items: &[Json]) -> String {
    let mut text = String::from("{");
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            text.push(',');
        }
        match item {
            Json::Null => text.push_str("NULL"),
            Json::String(item) => push_element(item, &mut text),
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
