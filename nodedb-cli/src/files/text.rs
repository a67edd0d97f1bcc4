//! Text files as tables: CSV and TSV with a header, and NDJSON.
//!
//! Column types are inferred from the first [`SAMPLE_ROWS`] rows ([`super::infer`]). A later value that its column's
//! type cannot hold unchanged fails the statement.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::sync::Arc;

use nodedb_server::Pieces;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text as values};

use super::infer::{Guess, Written};
use super::{Columns, place_of, places};
use crate::load::csv::Records;
use crate::load::ndjson;
use crate::load::source::{FileFormat, Lines, utf8};

/// Rows that tell the types of the columns, of all files together; and those of each file at the least.
const SAMPLE_ROWS: usize = 20_000;
const FILE_SAMPLE_ROWS_MIN: usize = 256;
/// Rows and bytes of a piece.
const PIECE_ROWS: usize = 4096;
const PIECE_BYTES: usize = 1 << 20;

pub(super) type Source = Lines<Box<dyn BufRead + Send>>;

pub(super) fn lines(file: File, is_compressed: bool) -> Result<Source> {
    let plain: Box<dyn BufRead + Send> = match is_compressed {
        false => Box::new(BufReader::new(file)),
        true => {
            let decoder = zstd::stream::read::Decoder::new(file);
            let decoder = decoder.map_err(|error| malformed(&error.into()))?;
            Box::new(BufReader::new(decoder))
        }
    };
    Lines::new(plain).map_err(|error| malformed(&error))
}

fn malformed(error: &anyhow::Error) -> Failure {
    Failure::new(SqlState::BadCopyFormat, format!("{error:#}"))
}

type Fields = Records<Box<dyn BufRead + Send>>;

/// Reads rows one after the other.
enum Reader {
    /// With the names of the header.
    Fields(Fields, Vec<String>),
    /// With the line that was read last.
    Objects(Source, Vec<u8>),
}

impl Reader {
    fn new(lines: Source, format: FileFormat) -> Result<Reader> {
        let delimiter = match format {
            FileFormat::Tsv => b'\t',
            FileFormat::Csv => b',',
            _ => {
                return Ok(Reader::Objects(lines, Vec::new()));
            }
        };
        let (records, header) = Records::open(lines, delimiter).map_err(|e| malformed(&e))?;
        let named = |(at, name): (usize, String)| match name.is_empty() {
            true => format!("column{}", at + 1),
            false => name,
        };
        let names = header.into_iter().enumerate().map(named).collect();
        Ok(Reader::Fields(records, names))
    }
}

/// The members of the next object.
fn next_object<'l>(
    lines: &mut Source,
    line: &'l mut Vec<u8>,
) -> Result<Option<Vec<(String, &'l str)>>> {
    loop {
        line.clear();
        if !lines.add_to(line).map_err(|error| malformed(&error))? {
            return Ok(None);
        }
        if !line.trim_ascii().is_empty() {
            break;
        }
    }
    let members = utf8(line).and_then(|text| ndjson::members(text.trim()));
    members.map(Some).map_err(|error| malformed(&error))
}

/// The position of a name that is probably at `guess`, as rows mostly have their members in one order.
fn position(names: &[String], name: &str, guess: usize) -> Option<usize> {
    match names.get(guess).is_some_and(|known| known == name) {
        true => Some(guess),
        false => names.iter().position(|known| known == name),
    }
}

/// What the first rows of files say of their columns.
#[derive(Default)]
pub(super) struct Sample {
    names: Vec<String>,
    guesses: Vec<Guess>,
    rows: usize,
}

impl Sample {
    pub(super) fn add(&mut self, lines: Source, format: FileFormat) -> Result<()> {
        let mut reader = Reader::new(lines, format)?;
        let mut places = Vec::new();
        if let Reader::Fields(_, names) = &reader {
            for at in 0..names.len() {
                let known = place_of(names, at, &self.names);
                places.push(known.map_or_else(|| self.add_column(&names[at]), Ok)?);
            }
        }
        let most = SAMPLE_ROWS.saturating_sub(self.rows);
        for number in 1..=most.max(FILE_SAMPLE_ROWS_MIN) {
            let seen = self.see_row(&mut reader, &places);
            if !seen.map_err(|failure| in_row(number, &failure))? {
                break;
            }
            self.rows += 1;
        }
        Ok(())
    }

    /// False at the end. `places`: the columns of a record's fields.
    fn see_row(&mut self, reader: &mut Reader, places: &[usize]) -> Result<bool> {
        match reader {
            Reader::Fields(records, _) => {
                let Some(record) = records.next().map_err(|error| malformed(&error))? else {
                    return Ok(false);
                };
                for (place, field) in places.iter().zip(&record) {
                    if let Some(field) = field {
                        self.guesses[*place].see(Written::Field, &String::from_utf8_lossy(field));
                    }
                }
            }
            Reader::Objects(lines, line) => {
                let Some(members) = next_object(lines, line)? else {
                    return Ok(false);
                };
                for (at, (name, value)) in members.into_iter().enumerate() {
                    let place = position(&self.names, &name, at);
                    let place = place.map_or_else(|| self.add_column(&name), Ok)?;
                    if value != "null" {
                        let (written, text) = Written::of_json(value);
                        self.guesses[place].see(written, text);
                    }
                }
            }
        }
        Ok(true)
    }

    fn add_column(&mut self, name: &str) -> Result<usize> {
        // Columns are matched by their names, which takes quadratic time.
        let most = 4 * COLUMNS_MAX;
        if self.names.len() == most {
            let message = format!("a text file can have at most {most} columns");
            return Err(Failure::new(SqlState::TooManyColumns, message));
        }
        self.names.push(name.to_owned());
        self.guesses.push(Guess::default());
        Ok(self.names.len() - 1)
    }

    pub(super) fn columns(self) -> Columns {
        let types = self.guesses.iter().map(Guess::data_type);
        self.names.into_iter().zip(types).collect()
    }
}

fn in_row(number: usize, failure: &Failure) -> Failure {
    let message = format!("row {number}: {}", failure.message());
    let numbered = Failure::new(failure.code(), message);
    match failure.hint() {
        Some(hint) => numbered.with_hint(hint),
        None => numbered,
    }
}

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
    let reader = Reader::new(lines, format)?;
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
                let Some(record) = records.next().map_err(|error| malformed(&error))? else {
                    return Ok(false);
                };
                push_cells(batch, chosen, |at, data_type| {
                    let Some(field) = &record[places[at]] else {
                        return Ok(Value::Null);
                    };
                    let text = utf8(field).map_err(|error| malformed(&error))?;
                    check_suits((Written::Field, text), data_type)?;
                    values::parse(text, data_type)
                })?;
            }
            Reader::Objects(lines, line) => {
                let Some(members) = next_object(lines, line)? else {
                    return Ok(false);
                };
                let mut found = vec!["null"; self.names.len()];
                for (at, (name, value)) in members.into_iter().enumerate() {
                    match position(&self.names, &name, at) {
                        Some(place) => found[place] = value,
                        // A statement that reads all columns would lose it.
                        None if chosen.len() == self.names.len() && value != "null" => {
                            let message = format!("field \"{name}\" is not in the first rows");
                            return Err(sampled(Failure::new(SqlState::BadCopyFormat, message)));
                        }
                        None => {}
                    }
                }
                push_cells(batch, chosen, |at, data_type| match found[places[at]] {
                    "null" => Ok(Value::Null),
                    value => {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn types(text: &str, format: FileFormat) -> Vec<(String, DataType)> {
        let source: Box<dyn BufRead + Send> = Box::new(std::io::Cursor::new(text.to_owned()));
        let mut sample = Sample::default();
        let added = sample.add(Lines::new(source).expect("a text"), format);
        added.expect(text);
        sample.columns().to_vec()
    }

    #[test]
    fn the_first_rows_tell_the_types() {
        let text = "a,b,c,d,e,f,g,\n1,1,true,2024-01-31,2024-01-31 10:00:00,2024-01-31T10:00:00Z,t,\n\
                    -2,2.5,FALSE,2024-02-01,2024-02-01 00:00:00,2024-01-31 10:00:00+02,,\n";
        let found = types(text, FileFormat::Csv);
        let expected = [
            ("a", DataType::Int8),
            ("b", DataType::Float8),
            ("c", DataType::Bool),
            ("d", DataType::Date),
            ("e", DataType::Timestamp),
            ("f", DataType::TimestampTz),
            ("g", DataType::Text(None)),
            ("column8", DataType::Text(None)),
        ];
        let expected = expected.map(|(name, data_type)| (name.to_owned(), data_type));
        assert_eq!(found, expected);
    }

    #[test]
    fn objects_have_the_fields_of_all() {
        let text =
            "{\"a\": 1, \"b\": \"x\"}\n{\"c\": [1], \"a\": 2.5}\n{\"b\": \"7\", \"d\": null}\n";
        let found = types(text, FileFormat::Ndjson);
        let expected = [
            ("a", DataType::Float8),
            ("b", DataType::Text(None)),
            ("c", DataType::Jsonb),
            ("d", DataType::Text(None)),
        ];
        let expected = expected.map(|(name, data_type)| (name.to_owned(), data_type));
        assert_eq!(found, expected);
    }
}
