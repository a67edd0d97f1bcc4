//! Reads the rows of a text file, and infers its columns and their types from them ([`super::infer`]).

use std::io::{BufRead, BufReader, Read};

use nodedb_types::{DataType, Failure, Result};

use super::csv::Records;
use super::infer::{Guess, Written};
use super::{
    FIELDS_MAX, Lines, Notation, TextFormat, decompressed, malformed, ndjson, too_many_columns,
    utf8,
};

/// The number of rows that are sampled to infer the column types, over all files together.
pub const SAMPLE_ROWS: usize = 20_000;
const FILE_SAMPLE_ROWS_MIN: usize = 256;
/// Bounds the memory for the names of columns.
const NAME_BYTES_MAX: usize = 4096;

pub type Source = Lines<Box<dyn BufRead + Send>>;

/// Reads the lines of a text file, which may be compressed.
pub fn lines(file: impl Read + Send + 'static) -> Result<Source> {
    let plain: Box<dyn BufRead + Send> = Box::new(BufReader::new(decompressed(file, None)?));
    Lines::new(plain)
}

type Fields = Records<Box<dyn BufRead + Send>>;

/// Reads the rows of a CSV, TSV or NDJSON file in order.
pub enum Reader {
    /// A reader of CSV or TSV records, with the column names from the header.
    Fields(Fields, Vec<String>),
    /// A reader of NDJSON objects, with the line that was read last.
    Objects(Source, Vec<u8>),
}

impl Reader {
    pub fn new(lines: Source, format: TextFormat) -> Result<Reader> {
        let delimiter = match format {
            TextFormat::Tsv => b'\t',
            TextFormat::Csv => b',',
            TextFormat::Ndjson => return Ok(Reader::Objects(lines, Vec::new())),
        };
        let (records, header) = Records::open(lines, delimiter)?;
        let named = |(at, name): (usize, String)| {
            if name.is_empty() {
                format!("column{}", at + 1)
            } else {
                name
            }
        };
        let names = header.into_iter().enumerate().map(named).collect();
        Ok(Reader::Fields(records, names))
    }
}

/// Reads the next JSON object, and returns each member's name and raw value. Returns `None` at the end of the file.
pub fn next_object<'l>(
    lines: &mut Source,
    line: &'l mut Vec<u8>,
) -> Result<Option<Vec<(String, &'l str)>>> {
    if !lines.next_json(line)? {
        return Ok(None);
    }
    let members = utf8(line).and_then(|text| ndjson::members(text.trim()));
    members.map(Some)
}

/// Finds the position of the column `name` in `names`. It tries the position `guess` first, because the JSON objects of
/// one file usually list their fields in the same order.
pub fn position(names: &[String], name: &str, guess: usize) -> Option<usize> {
    if names.get(guess).is_some_and(|known| known == name) {
        Some(guess)
    } else {
        names.iter().position(|known| known == name)
    }
}

/// The column names and types that are inferred from the first rows of one or more files.
#[derive(Default)]
pub struct Sample {
    names: Vec<String>,
    guesses: Vec<Guess>,
    rows: usize,
}

impl Sample {
    /// Reads the first rows of a CSV, TSV or NDJSON file, and uses them to refine the inferred column names and types.
    pub fn add(&mut self, lines: Source, format: TextFormat) -> Result<()> {
        let most = SAMPLE_ROWS.saturating_sub(self.rows);
        self.add_rows(lines, format, most.max(FILE_SAMPLE_ROWS_MIN))
    }

    /// Reads up to `most` rows of a CSV, TSV or NDJSON file, and uses them to refine the inferred column names and types.
    pub fn add_rows(&mut self, lines: Source, format: TextFormat, most: usize) -> Result<()> {
        let notation = lines.notation.clone();
        let mut reader = Reader::new(lines, format)?;
        let mut places = Vec::new();
        if let Reader::Fields(_, names) = &reader {
            for at in 0..names.len() {
                let known = place_of(names, at, &self.names);
                places.push(known.map_or_else(|| self.add_column(&names[at]), Ok)?);
            }
        }
        for number in 1..=most {
            let seen = self.see_row(&mut reader, &places, &notation);
            if !seen.map_err(|failure| in_row(number, &failure))? {
                break;
            }
            self.rows += 1;
        }
        Ok(())
    }

    /// False at the end. `places`: the columns of a record's fields.
    fn see_row(
        &mut self,
        reader: &mut Reader,
        places: &[usize],
        notation: &Notation,
    ) -> Result<bool> {
        match reader {
            Reader::Fields(records, _) => {
                let Some(record) = records.next_record()? else {
                    return Ok(false);
                };
                for (place, field) in places.iter().zip(&record) {
                    if let Some(field) = field {
                        self.guesses[*place].see(
                            Written::Field,
                            &notation.in_iso(&String::from_utf8_lossy(field)),
                        );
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
                        self.guesses[place].see(written, &notation.in_iso(text));
                    }
                }
            }
        }
        Ok(true)
    }

    fn add_column(&mut self, name: &str) -> Result<usize> {
        if self.names.len() == FIELDS_MAX {
            return Err(too_many_columns());
        }
        if name.len() > NAME_BYTES_MAX {
            let message = format!("the name of a column is longer than {NAME_BYTES_MAX} bytes");
            return Err(malformed(message));
        }
        self.names.push(name.to_owned());
        self.guesses.push(Guess::default());
        Ok(self.names.len() - 1)
    }

    /// Returns the number of rows read so far from the input files to infer their column types.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Returns the columns with their types in a new table. Unlike in [`Sample::columns`], amounts of money are `numeric`.
    pub fn stored_columns(self) -> Vec<(String, DataType)> {
        let types = self.guesses.iter().map(Guess::stored_type);
        self.names.into_iter().zip(types).collect()
    }

    pub fn columns(self) -> Vec<(String, DataType)> {
        let types = self.guesses.iter().map(Guess::data_type);
        self.names.into_iter().zip(types).collect()
    }
}

/// Returns a copy of a failure whose message begins with the row number. Rows count from 1.
pub fn in_row(number: usize, failure: &Failure) -> Failure {
    let message = format!("row {number}: {}", failure.message());
    let numbered = Failure::new(failure.code(), message);
    match failure.hint() {
        Some(hint) => numbered.with_hint(hint),
        None => numbered,
    }
}

/// Finds the column name `names[at]` in `others`, and returns its position there. If a name is duplicated, its nth
/// occurrence in `names` matches its nth occurrence in `others`.
pub fn place_of(names: &[String], at: usize, others: &[String]) -> Option<usize> {
    let is_alike = |other: &String| *other == names[at];
    let before = names[..at].iter().filter(|name| is_alike(name)).count();
    let mut alike = (0..others.len()).filter(|place| is_alike(&others[*place]));
    alike.nth(before)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn types(text: &str, format: TextFormat) -> Vec<(String, DataType)> {
        let source: Box<dyn BufRead + Send> = Box::new(std::io::Cursor::new(text.to_owned()));
        let mut sample = Sample::default();
        let added = sample.add(Lines::new(source).expect("a text"), format);
        added.expect(text);
        sample.columns()
    }

    #[test]
    fn the_first_rows_tell_the_types() {
        let text = "a,b,c,d,e,f,g,\n1,1,true,2024-01-31,2024-01-31 10:00:00,2024-01-31T10:00:00Z,t,\n\
                    -2,2.5,FALSE,2024-02-01,2024-02-01 00:00:00,2024-01-31 10:00:00+02,,\n";
        let found = types(text, TextFormat::Csv);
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
        let found = types(text, TextFormat::Ndjson);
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
