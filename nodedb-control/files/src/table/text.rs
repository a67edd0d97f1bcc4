//! Text files as tables: CSV and TSV with a header, and NDJSON.
//!
//! Column types are inferred from the first [`SAMPLE_ROWS`] rows ([`crate::text`]). A later value that its column's
//! type cannot hold unchanged fails the statement.

use std::sync::Arc;

use nodedb_expr::catalog::Pieces;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text as values};

use super::{Columns, places};
use crate::format::FileFormat;
use crate::text::sample::{Reader, SAMPLE_ROWS, Source, in_row, next_object, position};
use crate::text::{Written, ndjson, utf8};

/// Rows and bytes of a piece.
const PIECE_ROWS: usize = 4096;
const PIECE_BYTES: usize = 1 << 20;

/// Reads the wanted columns of a file.
struct Scan {
    reader: Reader,
    /// Of all columns of the table.
    names: Vec<String>,
    /// The wanted ones, and where they are in a record, or in `names` for objects.
    chosen: Vec<(String, DataType)>,
    places: Vec<usize>,
}

pub(super) fn read(
    lines: Source,
    format: FileFormat,
    columns: &Columns,
    wanted: &Arc<[usize]>,
) -> Result<Pieces> {
    let reader = Reader::new(lines, format.text())?;
    let mut scan = Scan {
        places: match &reader {
            Reader::Fields(_, names) => places(columns, wanted, names)?,
            Reader::Objects(..) => wanted.to_vec(),
        },
        names: columns.iter().map(|(name, _)| name.clone()).collect(),
        chosen: wanted.iter().map(|at| columns[*at].clone()).collect(),
        reader,
    };
    let (mut number, mut is_over) = (0, false);
    Ok(Box::new(std::iter::from_fn(move || {
        let mut batch = BatchBuilder::new(&scan.chosen);
        while !is_over && batch.rows() < PIECE_ROWS && batch.bytes() < PIECE_BYTES {
            number += 1;
            match scan.push(&mut batch) {
                Ok(is_pushed) => is_over = !is_pushed,
                Err(failure) => {
                    is_over = true;
                    return Some(Err(in_row(number, &failure)));
                }
            }
        }
        (batch.rows() > 0).then(|| batch.finish())
    })))
}

impl Scan {
    /// Appends the wanted cells of the next row; false at the end.
    fn push(&mut self, batch: &mut BatchBuilder) -> Result<bool> {
        let (places, chosen) = (&self.places, &self.chosen);
        match &mut self.reader {
            Reader::Fields(records, _) => {
                let Some(record) = records.next_record()? else {
                    return Ok(false);
                };
                push_cells(batch, chosen, |at, data_type| {
                    let Some(field) = &record[places[at]] else {
                        return Ok(Value::Null);
                    };
                    let text = utf8(field)?;
                    check_suits((Written::Field, text), data_type)?;
                    values::parse(text, data_type)
                })?;
            }
            Reader::Objects(lines, line) => {
                let Some(members) = next_object(lines, line)? else {
                    return Ok(false);
                };
                let mut found = vec![None; self.names.len()];
                for (at, (name, value)) in members.into_iter().enumerate() {
                    match position(&self.names, &name, at) {
                        Some(place) => ndjson::place(&mut found[place], &name, value)?,
                        // A statement that reads all columns would lose it.
                        None if chosen.len() == self.names.len() && value != "null" => {
                            let message = format!("field \"{name}\" is not in the first rows");
                            return Err(sampled(Failure::new(SqlState::BadCopyFormat, message)));
                        }
                        None => {}
                    }
                }
                push_cells(batch, chosen, |at, data_type| match found[places[at]] {
                    None | Some("null") => Ok(Value::Null),
                    Some(value) => {
                        check_suits(Written::of_json(value), data_type)?;
                        ndjson::value_of(value, data_type)
                    }
                })?;
            }
        }
        Ok(true)
    }
}

/// Appends a row. `value` returns the cell at a position of `columns`.
fn push_cells(
    batch: &mut BatchBuilder,
    columns: &[(String, DataType)],
    value: impl Fn(usize, &DataType) -> Result<Value>,
) -> Result<()> {
    for (at, (name, data_type)) in columns.iter().enumerate() {
        let value = value(at, data_type).map_err(|failure| {
            let message = format!("column \"{name}\": {}", failure.message());
            sampled(Failure::new(failure.code(), message))
        })?;
        batch.push_value(at, &value)?;
    }
    batch.end_row();
    Ok(())
}

fn check_suits((written, text): (Written, &str), data_type: &DataType) -> Result<()> {
    if written.suits(text, data_type) {
        return Ok(());
    }
    let message = format!("type {} cannot hold \"{text}\" unchanged", data_type.name());
    Err(Failure::new(SqlState::InvalidTextRepresentation, message))
}

fn sampled(failure: Failure) -> Failure {
    failure.with_hint(format!(
        "The first {SAMPLE_ROWS} rows determine the columns and their types. Load the file into a table with ndb import."
    ))
}
