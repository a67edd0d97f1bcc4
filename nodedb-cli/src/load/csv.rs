//! Loads CSV and TSV: a header names the columns.

use std::io::BufRead;
use std::sync::Arc;

use anyhow::{Context, Result};
use nodedb_client::{Client, Value};
use nodedb_files::text::csv::{Field, Records};
use nodedb_files::text::{Lines, utf8};

use super::mapping::Mapping;
use super::source::plain;
use super::watch::Progress;
use super::{Loader, Rows};

pub(super) async fn load(
    client: &Client,
    lines: Lines<impl BufRead>,
    delimiter: u8,
    collection: &str,
    mapping: &Mapping,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let (records, mut names) = Records::open(lines, delimiter)
        .map_err(plain)
        .context("the header")?;
    for (number, name) in (1..).zip(&mut names).filter(|(_, name)| name.is_empty()) {
        *name = format!("column{number}");
    }
    mapping.check_headers(&names)?;
    let mut loader =
        Loader::new(client, collection, &mapping.names(&names), None, progress).await?;
    loader.notation = mapping.notation.clone();
    loader.load(&mut Table { records }).await
}

/// The rows below the header.
struct Table<R> {
    records: Records<R>,
}

impl<R: BufRead> Rows for Table<R> {
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>> {
        let row = || format!("row {}", loader.row_number());
        let Some(record) = self
            .records
            .next_record()
            .map_err(plain)
            .with_context(row)?
        else {
            return Ok(None);
        };
        let cell = |(at, field): (usize, Field)| match field {
            None => Ok(Value::Null),
            Some(field) => loader.cast(at, utf8(&field).map_err(plain).with_context(row)?),
        };
        record
            .into_iter()
            .enumerate()
            .map(|field| cell(field).map(Some))
            .collect::<Result<_>>()
            .map(Some)
    }
}
