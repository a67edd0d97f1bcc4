//! CSV and TSV: fields between commas or tabs, a header that names the columns.
//!
//! A field that begins with a double quote may hold the delimiter, line breaks, and quotes written twice. A quote
//! anywhere else stands for itself, as spreadsheets write it; `COPY` differs here, because PostgreSQL does. An unquoted
//! empty field is NULL, a quoted one an empty text. Lines end with LF, CR or both.

use std::io::BufRead;

use nodedb_types::Result;

use super::{FIELDS_MAX, Lines, malformed, too_many_columns, utf8};

/// The bytes of a CSV field. `None` is NULL.
pub type Field = Option<Vec<u8>>;

/// What may stand between the fields of a header without a comma, as programs in other locales write it.
const OTHER_DELIMITERS: [u8; 2] = *b";\t";

/// A reader of CSV or TSV records. A quoted field may span lines.
pub struct Records<R> {
    lines: Lines<R>,
    delimiter: u8,
    /// Fields of the header.
    width: usize,
    /// The line that is being read, with its end, and how far.
    line: Vec<u8>,
    at: usize,
    /// Empty lines before the next record.
    empty_lines: u64,
}

impl<R: BufRead> Records<R> {
    /// Reads the header. Returns a reader for the records that follow it, and the column names.
    pub fn open(lines: Lines<R>, delimiter: u8) -> Result<(Records<R>, Vec<String>)> {
        let mut records = Records {
            lines,
            delimiter,
            width: 0,
            line: Vec::new(),
            at: 0,
            empty_lines: 0,
        };
        if !records.skip_empty_lines()? {
            return Err(malformed("the file is empty: a header is expected"));
        }
        records.empty_lines = 0;
        if delimiter == b',' {
            records.delimiter = delimiter_of(&records.line[records.at..]);
        }
        let name = |field: Field| utf8(&field.unwrap_or_default()).map(str::to_owned);
        let names = records.record()?.into_iter().map(name);
        let names = names.collect::<Result<Vec<_>>>()?;
        records.width = names.len();
        Ok((records, names))
    }

    /// Reads the next record. Empty lines are skipped, except in a file with a single column, where an empty line between
    /// records is a NULL.
    pub fn next_record(&mut self) -> Result<Option<Vec<Field>>> {
        if !self.skip_empty_lines()? {
            return Ok(None);
        }
        if self.width == 1 && self.empty_lines > 0 {
            self.empty_lines -= 1;
            return Ok(Some(vec![None]));
        }
        let record = self.record()?;
        let (found, width) = (record.len(), self.width);
        if found == width {
            Ok(Some(record))
        } else {
            Err(malformed(format!(
                "{found} fields where the header has {width}"
            )))
        }
    }

    /// The next byte; `None` at the end of the text.
    fn peek(&mut self) -> Result<Option<u8>> {
        if self.at == self.line.len() {
            self.line.clear();
            self.at = 0;
            self.lines.add_to(&mut self.line)?;
        }
        Ok(self.line.get(self.at).copied())
    }

    /// Passes the end of a line, which must stand here.
    fn skip_line_end(&mut self) {
        self.at += 1 + usize::from(self.line[self.at..].starts_with(b"\r\n"));
    }

    /// False at the end of the text.
    fn skip_empty_lines(&mut self) -> Result<bool> {
        while matches!(self.peek()?, Some(b'\r' | b'\n')) {
            self.skip_line_end();
            self.empty_lines += 1;
        }
        Ok(self.at < self.line.len())
    }

    fn record(&mut self) -> Result<Vec<Field>> {
        let (mut fields, first_line) = (Vec::with_capacity(self.width), self.lines.number);
        let mut room = self.lines.record_bytes_max;
        loop {
            let field = match self.peek()? {
                Some(b'"') => Some(self.quoted(first_line, room)?),
                _ => self.unquoted(),
            };
            room = room.saturating_sub(field.as_ref().map_or(0, Vec::len) + 1);
            if fields.len() == FIELDS_MAX {
                return Err(too_many_columns());
            }
            fields.push(field);
            match self.peek()? {
                None => return Ok(fields),
                Some(b'\r' | b'\n') => {
                    self.skip_line_end();
                    return Ok(fields);
                }
                Some(byte) if byte == self.delimiter => self.at += 1,
                Some(_) => {
                    return Err(malformed(format!(
                        "field {} has characters after its closing quote",
                        fields.len()
                    )));
                }
            }
        }
    }

    fn unquoted(&mut self) -> Field {
        let rest = &self.line[self.at..];
        let ends = |byte: &u8| [self.delimiter, b'\r', b'\n'].contains(byte);
        let length = rest.iter().position(ends).unwrap_or(rest.len());
        self.at += length;
        // The width is 0 while the header is read.
        let is_marker = self.width > 0 && self.lines.notation.is_null(&rest[..length]);
        (length > 0 && !is_marker).then(|| rest[..length].to_vec())
    }

    /// A field from its first quote on. `room`: bytes that it may have.
    fn quoted(&mut self, first_line: u64, room: usize) -> Result<Vec<u8>> {
        let mut field = Vec::new();
        self.at += 1;
        while self.peek()?.is_some() {
            let rest = &self.line[self.at..];
            let quote = rest.iter().position(|byte| *byte == b'"');
            let length = quote.unwrap_or(rest.len());
            field.extend_from_slice(&rest[..length]);
            self.at += length;
            if field.len() > room {
                return Err(self.lines.too_long());
            }
            if self.line[self.at..].starts_with(b"\"\"") {
                field.push(b'"');
                self.at += 2;
            } else if quote.is_some() {
                self.at += 1;
                return Ok(field);
            }
        }
        Err(malformed(format!(
            "unterminated CSV quoted field; the row begins on line {first_line}"
        )))
    }
}

/// What stands between the names of a header.
fn delimiter_of(line: &[u8]) -> u8 {
    let header = line.split(|byte| *byte == b'\r').next().unwrap_or(line);
    let is_used = |delimiter: &u8| {
        let mut unquoted = header.split(|byte| *byte == b'"').step_by(2);
        unquoted.any(|part| part.contains(delimiter))
    };
    let mut all = std::iter::once(b',').chain(OTHER_DELIMITERS);
    all.find(is_used).unwrap_or(b',')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The header and the records, with `|` between fields and `/` between records.
    fn read(text: &[u8]) -> Result<String> {
        let (mut records, names) = Records::open(Lines::new(text)?, b',')?;
        let mut all = vec![names.join("|")];
        while let Some(record) = records.next_record()? {
            let shown = |field: Field| String::from_utf8(field.unwrap_or_else(|| "NULL".into()));
            let fields = record.into_iter().map(shown);
            all.push(
                fields
                    .collect::<Result<Vec<_>, _>>()
                    .expect("UTF-8")
                    .join("|"),
            );
        }
        Ok(all.join("/"))
    }

    #[test]
    fn records_and_their_fields() {
        for (text, expected) in [
            ("\u{feff}x,y\n\"a\nb\",2\n\n3,4", "x|y/a\nb|2/3|4"),
            ("x,y\r\n,\"\"\n\"\"\"\",\r1,", "x|y/NULL|/\"|NULL/1|NULL"),
            ("x,y\na,5\" long\nb,7\"\n", "x|y/a|5\" long/b|7\""),
            ("\"x,\";y\n1,5;2\n", "x,|y/1,5|2"),
            ("x\n1\n\n2\n\n", "x/1/NULL/2"),
        ] {
            assert_eq!(read(text.as_bytes()).expect(text), expected);
        }
    }

    #[test]
    fn malformed_records_are_errors() {
        for (text, message) in [
            (&b"x\n\"a\nb\nc\n"[..], "begins on line 2"),
            (b"x\n\"5\" long\n", "after its closing quote"),
            (b"caf\xe9\n", "after 3 bytes"),
        ] {
            let error = read(text).expect_err(message).to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
