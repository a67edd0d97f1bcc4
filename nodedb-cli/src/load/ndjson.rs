//! NDJSON and JSON arrays: the members of each object are columns, or fields of a document. An omitted column gets its default.
//!
//! Values stay as they are written until their column's type is known, so no number loses digits.

use std::collections::HashMap;
use std::io::BufRead;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use nodedb_client::{Client, Value};
use nodedb_files::text::ndjson::{check_document, members, place, text_of};
use nodedb_files::text::{Lines, utf8};
use nodedb_types::schema::DOCUMENT;

use super::mapping::Mapping;
use super::source::plain;
use super::watch::Progress;
use super::{Loader, Rows, column_for, columns_of, holds_documents};

pub(super) async fn load(
    client: &Client,
    lines: Lines<impl BufRead>,
    collection: &str,
    mapping: &Mapping,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let is_document = holds_documents(client, collection).await?;
    if is_document && !mapping.is_default() {
        bail!("--column and --date-format are not for a collection of documents");
    }
    let names = if is_document {
        vec![DOCUMENT.to_owned()]
    } else {
        let columns = columns_of(client, collection).await?;
        columns.into_iter().map(|(name, _)| name).collect()
    };
    let mut loader = Loader::new(client, collection, &names, None, progress).await?;
    loader.notation = mapping.notation.clone();
    let mut objects = Objects {
        mapping,
        places: HashMap::new(),
        lines,
        names,
        is_document,
        line: Vec::new(),
    };
    loader.load(&mut objects).await
}

struct Objects<'a, R> {
    mapping: &'a Mapping,
    /// The position in `names` for each member that has occurred.
    places: HashMap<String, usize>,
    lines: Lines<R>,
    /// Of the collection's columns.
    names: Vec<String>,
    /// A line is the only value; the server knows which of its members are columns.
    is_document: bool,
    /// Kept for its memory.
    line: Vec<u8>,
}

impl<R: BufRead> Rows for Objects<'_, R> {
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>> {
        let row = || format!("row {}", loader.row_number());
        if !self
            .lines
            .next_json(&mut self.line)
            .map_err(plain)
            .with_context(row)?
        {
            return Ok(None);
        }
        let text = utf8(&self.line).map_err(plain).with_context(row)?.trim();
        if self.is_document {
            check_document(text, &loader.shapes)
                .map_err(plain)
                .with_context(row)?;
            return Ok(Some(vec![Some(loader.cast(0, text)?)]));
        }
        let mut written = vec![None; self.names.len()];
        for (name, value) in members(text).map_err(plain).with_context(row)? {
            if !self.places.contains_key(&name) {
                let known = Vec::from_iter(self.names.iter().map(String::as_str));
                let mapped = self.mapping.name_of_member(&name).with_context(row)?;
                let at = column_for(mapped, &known, &loader.collection).with_context(row)?;
                self.places.insert(name.clone(), at);
            }
            let at = self.places[&name];
            place(&mut written[at], &name, value)
                .map_err(plain)
                .with_context(row)?;
        }
        let cell = |(at, written): (usize, Option<&str>)| {
            let text = written.map(|written| text_of(written, loader.data_type(at)));
            let text = text
                .transpose()
                .map_err(|failure| loader.fault(at, &failure))?;
            text.map(|text| text.map_or(Ok(Value::Null), |text| loader.cast(at, &text)))
                .transpose()
        };
        let values = written.into_iter().enumerate().map(cell);
        values.collect::<Result<_>>().map(Some)
    }
}
