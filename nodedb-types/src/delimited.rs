//! Rows of delimited text: CSV, and the text format of PostgreSQL's COPY.
//!
//! [`Rows`] takes the text in pieces, cut anywhere, and gives its rows. It looks at each byte once,
//! however many pieces a row comes in. [`Dialect::fields`] cuts a row into fields.
//!
//! As in PostgreSQL, all lines of a text must have the same line ending.

use std::borrow::Cow;

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// Bytes that are looked at together: the compiler makes one comparison of them.
const RUN: usize = 16;

/// The options of a CSV or `COPY` text format, such as its delimiter, quoting and NULL marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dialect {
    pub delimiter: u8,
    /// The text that stands for NULL when it is not quoted.
    pub null: String,
    pub quoting: Quoting,
    /// Whether a row that consists of `\.` ends the data. Anything after it is then ignored.
    pub has_end_mark: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quoting {
    /// Special characters are escaped with a backslash.
    Backslash,
    /// CSV quoting. A quoted field may contain any character, and `escape` precedes a quote inside it.
    Csv { quote: u8, escape: u8 },
}

/// The bytes of one field, or `None` for NULL. They are borrowed from the row unless they had to be unescaped.
pub type Field<'a> = Option<Cow<'a, [u8]>>;

impl Dialect {
    pub fn csv(delimiter: u8) -> Dialect {
        Dialect {
            delimiter,
            null: String::new(),
            quoting: Quoting::Csv {
                quote: b'"',
                escape: b'"',
            },
            has_end_mark: true,
        }
    }

    /// Returns the dialect of `COPY`'s text format: fields are separated by tabs, and `\N` stands for NULL.
    pub fn text() -> Dialect {
        Dialect {
            delimiter: b'\t',
            null: "\\N".to_owned(),
            quoting: Quoting::Backslash,
            has_end_mark: true,
        }
    }

    /// Appends `fields` to `out` as one row of CSV or `COPY` text, with a line ending. A field that is `None` is written as
    /// NULL. In CSV, `quoted[i]` forces quotes around field `i`. [`Dialect::fields`] parses the row back.
    pub fn write<'a>(
        &self,
        fields: impl Iterator<Item = Option<&'a str>>,
        quoted: &[bool],
        out: &mut Vec<u8>,
    ) {
        for (at, field) in fields.enumerate() {
            if at > 0 {
                out.push(self.delimiter);
            }
            match (field, self.quoting) {
                (None, _) => out.extend_from_slice(self.null.as_bytes()),
                (Some(field), Quoting::Backslash) => self.escape(field, out),
                (Some(field), Quoting::Csv { quote, escape }) => {
                    let is_special = |byte: u8| {
                        byte == self.delimiter || byte == quote || byte == b'\n' || byte == b'\r'
                    };
                    let needs_quotes = quoted.get(at) == Some(&true)
                        || field == self.null
                        || at == 0 && field == "\\."
                        || field.bytes().any(is_special);
                    if !needs_quotes {
                        out.extend_from_slice(field.as_bytes());
                        continue;
                    }
                    out.push(quote);
                    for byte in field.bytes() {
                        if byte == quote || byte == escape {
                            out.push(escape);
                        }
                        out.push(byte);
                    }
                    out.push(quote);
                }
            }
        }
        out.push(b'\n');
    }

    /// A field of the text format.
    fn escape(&self, field: &str, out: &mut Vec<u8>) {
        for byte in field.bytes() {
            let letter = match byte {
                b'\\' => b'\\',
                8 => b'b',
                9 => b't',
                b'\n' => b'n',
                11 => b'v',
                12 => b'f',
                b'\r' => b'r',
                byte if byte == self.delimiter => byte,
                plain => {
                    out.push(plain);
                    continue;
                }
            };
            out.extend([b'\\', letter]);
        }
    }

    fn is_csv(&self) -> bool {
        matches!(self.quoting, Quoting::Csv { .. })
    }

    /// Splits a row that [`Rows`] returned into its fields.
    pub fn fields<'a>(&self, row: &'a [u8]) -> Vec<Field<'a>> {
        match self.quoting {
            Quoting::Backslash => self.escaped_fields(row),
            Quoting::Csv { quote, escape } => self.quoted_fields(row, quote, escape),
        }
    }

    fn escaped_fields<'a>(&self, row: &'a [u8]) -> Vec<Field<'a>> {
        let mut fields = Vec::new();
        let (mut from, mut at) = (0, 0);
        let mut has_escapes = false;
        loop {
            if at >= row.len() || row[at] == self.delimiter {
                let raw = &row[from..at.min(row.len())];
                fields.push(if raw == self.null.as_bytes() {
                    None
                } else if has_escapes {
                    Some(Cow::Owned(unescaped(raw)))
                } else {
                    Some(Cow::Borrowed(raw))
                });
                if at >= row.len() {
                    return fields;
                }
                from = at + 1;
                has_escapes = false;
            } else if row[at] == b'\\' {
                has_escapes = true;
                at += 1;
            }
            at += 1;
        }
    }

    fn quoted_fields<'a>(&self, row: &'a [u8], quote: u8, escape: u8) -> Vec<Field<'a>> {
        if !row.contains(&quote) {
            let fields = row.split(|byte| *byte == self.delimiter);
            let is_value = |field: &&[u8]| *field != self.null.as_bytes();
            return fields
                .map(|field| Some(field).filter(is_value).map(Cow::Borrowed))
                .collect();
        }
        let mut fields = Vec::new();
        let mut field = Vec::new();
        let (mut in_quotes, mut was_quoted) = (false, false);
        let mut bytes = row.iter().copied().peekable();
        loop {
            let next = bytes.next();
            match next {
                Some(byte) if in_quotes => {
                    let escaped = |next: &u8| byte == escape && (*next == quote || *next == escape);
                    if let Some(escaped) = bytes.next_if(escaped) {
                        field.push(escaped);
                    } else if byte == quote {
                        in_quotes = false;
                    } else {
                        field.push(byte);
                    }
                }
                Some(byte) if byte == quote => (in_quotes, was_quoted) = (true, true),
                Some(byte) if byte != self.delimiter => field.push(byte),
                end => {
                    let done = std::mem::take(&mut field);
                    let is_value = was_quoted || done != self.null.as_bytes();
                    fields.push(is_value.then_some(Cow::Owned(done)));
                    was_quoted = false;
                    if end.is_none() {
                        return fields;
                    }
                }
            }
        }
    }
}

/// How many bytes at the front are none of these.
fn run_without(bytes: &[u8], special: [u8; 4]) -> usize {
    let is_special = |byte: &u8| special.contains(byte);
    let has_none = |run: &&[u8; RUN]| !run.iter().fold(false, |any, byte| any | is_special(byte));
    let plain = bytes.as_chunks().0.iter().take_while(has_none).count() * RUN;
    let rest = &bytes[plain..];
    plain + rest.iter().position(is_special).unwrap_or(rest.len())
}

/// Reads the escapes of the text format.
fn unescaped(raw: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(raw.len());
    let mut at = 0;
    while at < raw.len() {
        if raw[at] != b'\\' || at + 1 == raw.len() {
            out.push(raw[at]);
            at += 1;
            continue;
        }
        at += 2;
        match raw[at - 1] {
            b'b' => out.push(8),
            b'f' => out.push(12),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            b'v' => out.push(11),
            b'x' => {
                let (value, digits) = number(&raw[at..], 16, 2);
                at += digits;
                out.push(if digits == 0 { b'x' } else { value });
            }
            b'0'..=b'7' => {
                let (value, digits) = number(&raw[at - 1..], 8, 3);
                at += digits - 1;
                out.push(value);
            }
            other => out.push(other),
        }
    }
    out
}

/// The number that at most `digits_max` digits at the front are, and how many there are.
fn number(raw: &[u8], base: u32, digits_max: usize) -> (u8, usize) {
    let digits = raw.iter().take(digits_max);
    let digits = digits.map_while(|b| char::from(*b).to_digit(base));
    let (value, count) = digits.fold((0, 0), |(value, count), digit| {
        (value * base + digit, count + 1)
    });
    (value as u8, count)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LineEnd {
    Lf,
    Cr,
    CrLf,
}

/// An incremental parser that splits delimited text into rows as its chunks arrive.
#[derive(Debug)]
pub struct Rows {
    dialect: Dialect,
    /// From the first row that was not given yet.
    buffer: Vec<u8>,
    /// Where that row begins.
    start: usize,
    /// How far it has been read.
    scanned: usize,
    in_quotes: bool,
    /// The byte before was an escape: in the text format a backslash, in CSV one in quotes.
    after_escape: bool,
    /// Text format: where `\.` begins, when it is what was read last.
    marker: Option<usize>,
    /// As the first line ended.
    line_end: Option<LineEnd>,
    /// A byte of the row has been seen.
    has_begun: bool,
    /// Of that row, its first and its last line so far.
    lines: (u64, u64),
    has_ended: bool,
}

impl Rows {
    pub fn new(dialect: Dialect) -> Rows {
        Rows {
            dialect,
            buffer: Vec::new(),
            start: 0,
            scanned: 0,
            in_quotes: false,
            after_escape: false,
            marker: None,
            line_end: None,
            has_begun: false,
            lines: (0, 0),
            has_ended: false,
        }
    }

    pub fn dialect(&self) -> &Dialect {
        &self.dialect
    }

    /// The number of input bytes that are buffered but have not been returned as a row yet.
    pub fn pending_bytes(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// The line number, counted from 1, on which the most recently returned row ends.
    pub fn line(&self) -> u64 {
        self.lines.1
    }

    /// Appends the next piece of CSV or `COPY` text to the parser's buffer. Read all complete rows with `next_row` before
    /// adding another piece.
    pub fn add(&mut self, piece: &[u8]) {
        if self.has_ended {
            return;
        }
        self.buffer.drain(..self.start);
        self.scanned -= self.start;
        self.marker = self.marker.map(|at| at - self.start);
        self.start = 0;
        self.buffer.extend_from_slice(piece);
    }

    /// Returns the next row without its line ending, ready for [`Dialect::fields`]. `None` if more input is needed. Fails
    /// with 22P04 for malformed text.
    pub fn next_row(&mut self) -> Result<Option<&[u8]>> {
        self.row(false)
    }

    /// At the end of the input, returns the final row that has no line ending, if there is one. Call it after
    /// [`Rows::next_row`] has returned `None`.
    pub fn last_row(&mut self) -> Result<Option<&[u8]>> {
        self.row(true)
    }

    fn row(&mut self, is_last: bool) -> Result<Option<&[u8]>> {
        if self.has_ended {
            return Ok(None);
        }
        let Some((mut end, next)) = self.end_of_row(is_last)? else {
            return Ok(None);
        };
        let from = self.start;
        (self.start, self.scanned) = (next, next);
        self.has_begun = false;
        let marker = if self.dialect.is_csv() {
            let is_mark = self.dialect.has_end_mark && self.buffer[from..end] == *b"\\.";
            is_mark.then_some(from)
        } else {
            self.marker.take()
        };
        if let Some(marker) = marker {
            self.has_ended = true;
            if marker == from {
                return Ok(None);
            }
            // What stands in front of the mark is a row.
            end = marker;
        }
        Ok(Some(&self.buffer[from..end]))
    }

    /// Where the row ends, and where the one behind it begins.
    fn end_of_row(&mut self, is_last: bool) -> Result<Option<(usize, usize)>> {
        while let Some(&byte) = self.buffer.get(self.scanned) {
            let at = self.scanned;
            if !std::mem::replace(&mut self.has_begun, true) {
                self.lines = (self.lines.1 + 1, self.lines.1 + 1);
            }
            let run = self.plain_bytes();
            if run > 0 {
                self.scanned += run;
                continue;
            }
            if !self.is_data(byte) {
                let following = self.buffer.get(at + 1).copied();
                if byte == b'\r' && following.is_none() && !is_last {
                    // A line feed may belong to it.
                    return Ok(None);
                }
                let end = match (byte, following) {
                    (b'\r', Some(b'\n')) if self.line_end != Some(LineEnd::Cr) => LineEnd::CrLf,
                    (b'\r', _) => LineEnd::Cr,
                    _ => LineEnd::Lf,
                };
                if *self.line_end.get_or_insert(end) != end {
                    return Err(self.other_line_end(byte));
                }
                let length = if end == LineEnd::CrLf { 2 } else { 1 };
                return Ok(Some((at, at + length)));
            }
            if self.marker.is_some() {
                return Err(bad("end-of-copy marker corrupt"));
            }
            self.step(byte);
        }
        if !is_last || self.start == self.buffer.len() {
            return Ok(None);
        }
        if self.in_quotes {
            return Err(bad("unterminated CSV quoted field")
                .with_detail(format!("The row begins on line {}.", self.lines.0)));
        }
        Ok(Some((self.buffer.len(), self.buffer.len())))
    }

    /// How many bytes from here on are nothing but themselves.
    fn plain_bytes(&self) -> usize {
        if self.after_escape || self.marker.is_some() {
            return 0;
        }
        let [one, other] = match self.dialect.quoting {
            Quoting::Backslash => [b'\\'; 2],
            Quoting::Csv { quote, escape } => [quote, escape],
        };
        run_without(&self.buffer[self.scanned..], [b'\n', b'\r', one, other])
    }

    /// Whether a byte belongs to a field; otherwise it ends the line.
    fn is_data(&self, byte: u8) -> bool {
        let is_protected = match self.dialect.quoting {
            Quoting::Backslash => self.after_escape,
            Quoting::Csv { .. } => self.in_quotes,
        };
        is_protected || !matches!(byte, b'\n' | b'\r')
    }

    /// Goes on by a byte that belongs to a field.
    fn step(&mut self, byte: u8) {
        let newline = match self.line_end {
            Some(LineEnd::Cr) => b'\r',
            _ => b'\n',
        };
        self.lines.1 += u64::from(byte == newline);
        match self.dialect.quoting {
            Quoting::Backslash => {
                if self.after_escape && byte == b'.' {
                    self.marker = Some(self.scanned - 1);
                }
                self.after_escape = byte == b'\\' && !self.after_escape;
            }
            Quoting::Csv { quote, escape } => {
                let is_escaped = self.after_escape;
                self.after_escape = self.in_quotes && byte == escape && !is_escaped;
                // Where quotes escape themselves, two of them open and close once more.
                if byte == quote && (escape == quote || !is_escaped) {
                    self.in_quotes = !self.in_quotes;
                }
            }
        }
        self.scanned += 1;
    }

    fn other_line_end(&self, byte: u8) -> Failure {
        let (name, escape) = match byte {
            b'\r' => ("carriage return", "\\r"),
            _ => ("newline", "\\n"),
        };
        if self.dialect.is_csv() {
            bad(format!("unquoted {name} found in data"))
                .with_hint(format!("Use quoted CSV field to represent {name}."))
        } else {
            bad(format!("literal {name} found in data"))
                .with_hint(format!("Use \"{escape}\" to represent {name}."))
        }
    }
}

fn bad(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::BadCopyFormat, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_is_written_is_read_again(
            rows in prop::collection::vec(
                prop::collection::vec(prop::option::of("[a-c\\\\N;,\"'\t\n\r .é]{0,5}"), 2..4),
                1..5,
            ),
            quoted in any::<bool>(),
        ) {
            let mut odd = Dialect::csv(b';');
            odd.null = "N".to_owned();
            odd.quoting = Quoting::Csv { quote: b'\'', escape: b'\\' };
            for dialect in [Dialect::text(), Dialect::csv(b','), odd] {
                let mut text = Vec::new();
                for row in &rows {
                    dialect.write(row.iter().map(Option::as_deref), &[quoted], &mut text);
                }
                let mut reader = Rows::new(dialect.clone());
                reader.add(&text);
                for row in &rows {
                    let read = match reader.next_row().unwrap() {
                        Some(read) => dialect.fields(read),
                        None => dialect.fields(reader.last_row().unwrap().unwrap()),
                    };
                    let expected = row.iter().map(|f| f.as_ref().map(|f| f.as_bytes().into()));
                    prop_assert_eq!(read, expected.collect::<Vec<Field<'_>>>());
                }
            }
        }
    }

    /// The fields of all rows, NULL as `-`, the text cut into pieces of so many bytes.
    fn read(dialect: &Dialect, text: &str, piece: usize) -> Result<Vec<Vec<String>>> {
        let mut rows = Rows::new(dialect.clone());
        let mut read = Vec::new();
        let mut take = |row: &[u8]| {
            let fields = dialect.fields(row).into_iter();
            let shown = |field: Field<'_>| match field {
                Some(field) => String::from_utf8(field.into_owned()).expect("UTF-8"),
                None => "-".to_owned(),
            };
            read.push(fields.map(shown).collect());
        };
        for piece in text.as_bytes().chunks(piece) {
            rows.add(piece);
            while let Some(row) = rows.next_row()? {
                take(row);
            }
            // What has been read is not read again.
            assert!(rows.has_ended || rows.scanned + 1 >= rows.buffer.len());
        }
        if let Some(row) = rows.last_row()? {
            take(row);
        }
        Ok(read)
    }

    fn check(dialect: &Dialect, text: &str, expected: &[&[&str]]) {
        for piece in 1..=text.len() {
            let read = read(dialect, text, piece).unwrap_or_else(|e| panic!("{text:?}: {e}"));
            assert_eq!(read, expected, "{text:?} in pieces of {piece}");
        }
    }

    #[test]
    fn csv_in_pieces_of_any_size() {
        let csv = Dialect::csv(b',');
        check(&csv, "a,,\"\"\nb", &[&["a", "-", ""], &["b"]]);
        check(
            &csv,
            "\"x \"\"y\"\"\n\",b\"c,d\"e\n",
            &[&["x \"y\"\n", "bc,de"]],
        );
        check(&csv, "1\r\n\"a\r\nb\"\r\n", &[&["1"], &["a\r\nb"]]);
        check(&csv, "1\r2\r", &[&["1"], &["2"]]);
        check(&csv, "1\n\n2", &[&["1"], &["-"], &["2"]]);
        check(&csv, "1\n\\.\n2\n", &[&["1"]]);
        check(&csv, "\"\\.\"\n2\\.\n\\.", &[&["\\."], &["2\\."]]);
        let quoting = Quoting::Csv {
            quote: b'\'',
            escape: b'\\',
        };
        let other = Dialect { quoting, ..csv };
        check(
            &other,
            "'a\\'\n',b\\\n'\\\\',c\n",
            &[&["a'\n", "b\\"], &["\\", "c"]],
        );
    }

    #[test]
    fn text_in_pieces_of_any_size() {
        let text = Dialect::text();
        check(&text, "a\\tb\t\\N\t\t\\\\N\n", &[&["a\tb", "-", "", "\\N"]]);
        check(&text, "\\x41\\101\\q\\\nb\nc", &[&["AAq\nb"], &["c"]]);
        check(&text, "a\n\\.\nb", &[&["a"]]);
        check(&text, "a\\.\nb", &[&["a"]]);
        check(&text, "a\\\\.\n", &[&["a\\."]]);
    }

    #[test]
    fn what_is_not_in_the_format_is_refused() {
        for (dialect, text, message) in [
            (
                Dialect::csv(b','),
                "a\r\nb\n",
                "unquoted newline found in data",
            ),
            (
                Dialect::csv(b','),
                "a\nb\r\n",
                "unquoted carriage return found in data",
            ),
            (
                Dialect::csv(b','),
                "a\n\"b\n",
                "unterminated CSV quoted field",
            ),
            (
                Dialect::text(),
                "a\r\nb\rc\r\n",
                "literal carriage return found in data",
            ),
            (Dialect::text(), "a\n\\.x\n", "end-of-copy marker corrupt"),
        ] {
            for piece in 1..=text.len() {
                let failure = read(&dialect, text, piece).expect_err(text);
                assert_eq!(failure.code(), SqlState::BadCopyFormat);
                assert_eq!(failure.message(), message, "{text:?} in pieces of {piece}");
            }
        }
    }

    #[test]
    fn lines_are_counted_within_quotes_too() {
        let mut rows = Rows::new(Dialect::csv(b','));
        rows.add(b"a\n\"b\nc\"\nd\n");
        let mut lines = Vec::new();
        while rows.next_row().expect("CSV").is_some() {
            lines.push(rows.line());
        }
        assert_eq!(lines, [1, 3, 4]);
    }
}
