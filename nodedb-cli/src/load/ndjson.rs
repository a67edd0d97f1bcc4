//! NDJSON: an object per line, its members are columns, or fields of a document. An omitted column gets its default.
//!
//! Values stay as they are written until their column's type is known, so no number loses digits.

use std::io::BufRead;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use nodedb_client::{Client, Value};
use nodedb_server::text_file::ndjson::{check_document, members, place, value_of};
use nodedb_server::text_file::{Lines, utf8};
use nodedb_types::schema::DOCUMENT;

use super::source::plain;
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
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>> {
        let row = || format!("row {}", loader.row_number());
        let text = loop {
            self.line.clear();
            if !self
                .lines
                .add_to(&mut self.line)
                .map_err(plain)
                .with_context(row)?
            {
                return Ok(None);
            }
            let text = utf8(&self.line).map_err(plain).with_context(row)?.trim();
            if !text.is_empty() {
                break text;
            }
        };
        if self.is_document {
            check_document(text, &loader.shapes)
                .map_err(plain)
                .with_context(row)?;
            return Ok(Some(vec![Some(loader.cast(0, text)?)]));
        }
        let mut written = vec![None; self.names.len()];
        for (name, value) in members(text).map_err(plain).with_context(row)? {
            let Some(at) = self.names.iter().position(|known| *known == name) else {
                let collection = &loader.collection;
                bail!(
                    "{}: collection {collection} has no column \"{name}\"",
                    row()
                );
            };
            place(&mut written[at], &name, value)
                .map_err(plain)
                .with_context(row)?;
        }
        let cell = |(at, written): (usize, Option<&str>)| {
            let value = written.map(|written| value_of(written, loader.data_type(at)));
            value
                .transpose()
                .map_err(|failure| loader.fault(at, &failure))
        };
        let values = written.into_iter().enumerate().map(cell);
        values.collect::<Result<_>>().map(Some)
    }
}
