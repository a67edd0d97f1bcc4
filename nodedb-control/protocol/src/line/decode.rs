//! Reads points in InfluxDB's line protocol.
//!
//! ```text
//! measurement[,tag=value…] field=value[,field=value…] [time]
//! ```
//!
//! | part | ends at | may follow `\` |
//! |---|---|---|
//! | measurement | comma, space | comma, space |
//! | names and values of tags, names of fields | comma, space, `=` | comma, space, `=` |
//! | text of a field | `"` | `"`, `\`, and `n`, `r`, `t` for a line feed, a carriage return and a tab |
//!
//! A `\` before anything else stands for itself. Control characters are only allowed in the text of fields, which may
//! also contain line feeds. Lines that begin with `#` are comments.
//!
//! A point that cannot be read ends with its line, and the next line is read as if nothing had happened. An unterminated
//! string invalidates only the line in which it begins.

use std::borrow::Cow;

use nodedb_types::limits::COLUMNS_MAX;

/// The value of a field in InfluxDB's line protocol.
#[derive(Clone, Debug, PartialEq)]
pub enum Field<'a> {
    Float(f64),
    Integer(i64),
    Unsigned(u64),
    Bool(bool),
    Text(Cow<'a, str>),
}

/// One parsed line of line protocol. Its tags and fields are in the order in which they were written.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Point<'a> {
    pub measurement: Cow<'a, str>,
    pub tags: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    pub fields: Vec<(Cow<'a, str>, Field<'a>)>,
    /// The timestamp as written in the line, if it has one. Its unit is set by the request, such as seconds or nanoseconds.
    pub time: Option<i64>,
}

impl Point<'_> {
    /// The number of its tags and fields.
    fn width(&self) -> usize {
        self.tags.len() + self.fields.len()
    }

    /// Estimates the work of processing this line protocol point, in units of one typical point. The estimate grows with
    /// the square of the number of tags and fields, because their names are compared with each other.
    pub fn cost(&self) -> u64 {
        1 + (self.width() as u64 / 16).pow(2)
    }
}

/// A syntax error in a line of InfluxDB's line protocol.
#[derive(Clone, Debug, PartialEq)]
pub struct SyntaxError {
    /// The column of the error in its line, starting at 1.
    pub column: usize,
    pub message: String,
}

/// A parser that reads the points of a line protocol text, one line at a time.
pub struct Lines<'a> {
    text: &'a str,
    at: usize,
    /// Where the line of the last point began, and its number from 1.
    begin: usize,
    line: u64,
    /// Line feeds from there to `at`, once a line has been read.
    feeds: u64,
}

type Result<T> = std::result::Result<T, SyntaxError>;

fn is_control(byte: u8) -> bool {
    byte < b' ' || byte == 0x7f
}

/// Bytes at which a measurement, and a name or the value of a tag, may end: at `\` it depends on what follows.
static OF_MEASUREMENT: [bool; 256] = stops(b", \\");
pub static OF_NAME: [bool; 256] = stops(b",= \\");

const fn stops(special: &[u8]) -> [bool; 256] {
    let mut stops = [false; 256];
    stops[0x7f] = true;
    let mut at = 0;
    while at < 0x20 {
        stops[at] = true;
        at += 1;
    }
    at = 0;
    while at < special.len() {
        stops[special[at] as usize] = true;
        at += 1;
    }
    stops
}

#[inline]
pub fn ends_value(byte: u8) -> bool {
    matches!(byte, b',' | b' ' | b'\n' | b'\r')
}

impl<'a> Lines<'a> {
    pub fn new(text: &'a str) -> Lines<'a> {
        Lines {
            text,
            at: 0,
            begin: 0,
            line: 0,
            feeds: 1,
        }
    }

    /// Returns the number of the input line on which the most recently read line protocol point begins.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// Returns the input line on which the most recently read line protocol point begins. It is available even if that
    /// point had a syntax error.
    pub fn shown(&self) -> &'a str {
        let rest = &self.text[self.begin..];
        rest.lines().next().unwrap_or(rest)
    }

    /// Returns the remaining text, after the last line that was read.
    pub fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    /// Returns the line number of the first line that has not been read yet.
    pub fn next_line(&self) -> u64 {
        self.line + self.feeds
    }

    /// Skips the next line, which the caller has already parsed. `bytes` is the length of that line. The line must not
    /// contain a line feed, except as its last byte.
    pub fn pass(&mut self, bytes: usize) {
        (self.line, self.feeds) = (self.next_line(), 1);
        self.begin = self.at;
        self.at += bytes;
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn is_end_of_line(&self) -> bool {
        let rest = &self.text.as_bytes()[self.at..];
        matches!(rest, [] | [b'\n', ..] | [b'\r'] | [b'\r', b'\n', ..])
    }

    fn skip_spaces(&mut self) {
        while self.peek() == Some(b' ') {
            self.at += 1;
        }
    }

    /// Goes behind the next line feed.
    fn skip_line(&mut self) {
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| *byte == b'\n');
        self.at += length.map_or(rest.len(), |length| length + 1);
        let passed = &self.text.as_bytes()[self.begin..self.at];
        self.feeds = memchr::memchr_iter(b'\n', passed).count() as u64;
    }

    /// Parses the next line protocol point into `point`, skipping comments and empty lines. Returns `None` at the end of
    /// the text, and `Some(Err(_))` for a line with a syntax error.
    pub fn next(&mut self, point: &mut Point<'a>) -> Option<Result<()>> {
        loop {
            self.line = self.next_line();
            self.begin = self.at;
            self.skip_spaces();
            match self.peek() {
                None => return None,
                Some(b'#') => {
                    self.skip_line();
                    let comment = self.text[self.begin..self.at].trim_end();
                    if let Some(at) = comment.bytes().position(is_control) {
                        return Some(Err(SyntaxError {
                            column: at + 1,
                            message: "a comment has a control character".to_owned(),
                        }));
                    }
                }
                Some(_) if self.is_end_of_line() => self.skip_line(),
                Some(_) => break,
            }
        }
        point.tags.clear();
        point.fields.clear();
        let read = self.point(point);
        if read.is_err() && self.text.len() == self.at {
            // Perhaps a text without an end, which has taken the lines after it.
            self.at = self.begin;
        }
        self.skip_line();
        Some(read)
    }

    fn wrong<T>(&self, message: impl Into<String>) -> Result<T> {
        let before = &self.text[self.begin..self.at];
        let column = before
            .rsplit('\n')
            .next()
            .map_or(0, |line| line.chars().count());
        Err(SyntaxError {
            column: column + 1,
            message: message.into(),
        })
    }

    /// What stands here instead of something else.
    fn found(&self) -> String {
        match self.text[self.at..].chars().next() {
            None | Some('\n') => "the line ends".to_owned(),
            Some(other) => format!("found {other:?}"),
        }
    }

    fn check_width(&self, point: &Point<'_>) -> Result<()> {
        if point.width() > COLUMNS_MAX {
            return self.wrong(format!(
                "the line has more than {COLUMNS_MAX} tags and fields"
            ));
        }
        Ok(())
    }

    fn point(&mut self, point: &mut Point<'a>) -> Result<()> {
        point.measurement = self.name(&OF_MEASUREMENT, b", ");
        if point.measurement.is_empty() {
            return self.wrong(format!("expected a measurement, {}", self.found()));
        }
        while self.peek() == Some(b',') {
            self.at += 1;
            let start = self.at;
            let (name, value) = self.tag()?;
            if point.tags.iter().any(|(known, _)| *known == name) {
                self.at = start;
                return self.wrong(format!("the tag \"{name}\" is given twice"));
            }
            point.tags.push((name, value));
            self.check_width(point)?;
        }
        if self.peek() != Some(b' ') {
            return self.wrong(format!("expected a tag or a field, {}", self.found()));
        }
        self.skip_spaces();
        loop {
            let field = self.field()?;
            point.fields.push(field);
            self.check_width(point)?;
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b' ') => break,
                _ if self.is_end_of_line() => break,
                _ => return self.wrong(format!("expected a comma or a space, {}", self.found())),
            }
        }
        self.skip_spaces();
        point.time = if self.is_end_of_line() {
            None
        } else {
            Some(self.time()?)
        };
        Ok(())
    }

    /// Text up to a byte that ends it. `escaped`: what may follow `\`.
    #[inline]
    fn name(&mut self, stops: &[bool; 256], escaped: &[u8]) -> Cow<'a, str> {
        let bytes = self.text.as_bytes();
        let (start, mut at, mut has_escapes) = (self.at, self.at, false);
        loop {
            let rest = &bytes[at..];
            let length = rest.iter().position(|byte| stops[usize::from(*byte)]);
            at += length.unwrap_or(rest.len());
            if bytes.get(at) != Some(&b'\\') {
                break;
            }
            let is_escape = bytes.get(at + 1).is_some_and(|next| escaped.contains(next));
            has_escapes |= is_escape;
            at += 1 + usize::from(is_escape);
        }
        self.at = at;
        let raw = &self.text[start..at];
        if has_escapes {
            unescaped(raw, |next| escaped.contains(&(next as u8)).then_some(next)).into()
        } else {
            raw.into()
        }
    }

    fn tag(&mut self) -> Result<(Cow<'a, str>, Cow<'a, str>)> {
        let name = self.name(&OF_NAME, b",= ");
        if name.is_empty() {
            return self.wrong(format!("expected the name of a tag, {}", self.found()));
        }
        if self.peek() != Some(b'=') {
            return self.wrong(format!(
                "expected = after the tag \"{name}\", {}",
                self.found()
            ));
        }
        self.at += 1;
        let value = self.name(&OF_NAME, b",= ");
        if value.is_empty() {
            return self.wrong(format!(
                "expected a value of the tag \"{name}\", {}",
                self.found()
            ));
        }
        Ok((name, value))
    }

    fn field(&mut self) -> Result<(Cow<'a, str>, Field<'a>)> {
        let name = self.name(&OF_NAME, b",= ");
        if name.is_empty() {
            return self.wrong(format!("expected the name of a field, {}", self.found()));
        }
        if self.peek() != Some(b'=') {
            return self.wrong(format!(
                "expected = after the field \"{name}\", {}",
                self.found()
            ));
        }
        self.at += 1;
        if self.peek() == Some(b'"') {
            let start = self.at;
            let Some(text) = self.text() else {
                self.at = start;
                let wrong = self.wrong(format!("unterminated string in the field \"{name}\""));
                self.at = self.text.len();
                return wrong;
            };
            return Ok((name, Field::Text(text)));
        }
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| ends_value(*byte));
        let written = &self.text[self.at..self.at + length.unwrap_or(rest.len())];
        match value(written) {
            Ok(value) => {
                self.at += written.len();
                Ok((name, value))
            }
            Err(why) => self.wrong(format!("the value of the field \"{name}\" {why}")),
        }
    }

    /// The text of a field in quotes; `None` when it has no end.
    fn text(&mut self) -> Option<Cow<'a, str>> {
        let bytes = self.text.as_bytes();
        let start = self.at + 1;
        let (mut at, mut has_escapes) = (start, false);
        loop {
            match bytes.get(at)? {
                b'"' => break,
                b'\\' => {
                    has_escapes = true;
                    bytes.get(at + 1)?;
                    // The second byte may be the first one of a character.
                    at += if bytes[at + 1].is_ascii() { 2 } else { 1 };
                }
                _ => at += 1,
            }
        }
        self.at = at + 1;
        let raw = &self.text[start..at];
        let meant = |next| match next {
            '"' | '\\' => Some(next),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            _ => None,
        };
        Some(if has_escapes {
            unescaped(raw, meant).into()
        } else {
            raw.into()
        })
    }

    fn time(&mut self) -> Result<i64> {
        let rest = &self.text.as_bytes()[self.at..];
        let length = rest.iter().position(|byte| ends_value(*byte));
        let written = &self.text[self.at..self.at + length.unwrap_or(rest.len())];
        let Some(time) = integer(written) else {
            return self.wrong(format!("\"{written}\" is not a timestamp"));
        };
        self.at += written.len();
        self.skip_spaces();
        if self.is_end_of_line() {
            Ok(time)
        } else {
            self.wrong(format!("expected the end of the line, {}", self.found()))
        }
    }
}

/// Returns the length in bytes of the complete lines at the start of `text`. A line feed inside a string field does not end
/// a line.
pub fn complete(text: &[u8]) -> usize {
    let (mut end, mut at) = (0, 0);
    let (mut is_comment, mut has_fields) = (text.first() == Some(&b'#'), false);
    while let Some(byte) = text.get(at) {
        match byte {
            b'\n' => {
                end = at + 1;
                (is_comment, has_fields) = (text.get(end) == Some(&b'#'), false);
            }
            _ if is_comment => {}
            b'\\' => at += 1,
            b' ' => has_fields = true,
            b'"' if has_fields && text[at - 1] == b'=' => loop {
                at += 1;
                match text.get(at) {
                    None => return end,
                    Some(b'\\') => at += 1,
                    Some(b'"') => break,
                    Some(_) => {}
                }
            },
            _ => {}
        }
        at += 1;
    }
    end
}

/// A text without its escapes. `meant`: what a `\` and a character stand for; `None` for themselves.
fn unescaped(raw: &str, meant: impl Fn(char) -> Option<char>) -> String {
    let mut out = String::with_capacity(raw.len());
    let mut characters = raw.chars();
    while let Some(character) = characters.next() {
        let rest = characters.as_str();
        match rest.chars().next().and_then(&meant) {
            Some(meant) if character == '\\' => {
                out.push(meant);
                characters.next();
            }
            _ => out.push(character),
        }
    }
    out
}

fn integer(written: &str) -> Option<i64> {
    let is_plain = !written.starts_with('+');
    written.parse().ok().filter(|_| is_plain)
}

#[inline]
pub fn value(written: &str) -> std::result::Result<Field<'static>, &'static str> {
    let number = |digits: &str| digits.bytes().all(|b| b.is_ascii_digit()) && !digits.is_empty();
    match written.as_bytes() {
        [] => Err("is missing"),
        [b't' | b'T' | b'f' | b'F', ..] => match written {
            "t" | "T" | "true" | "True" | "TRUE" => Ok(Field::Bool(true)),
            "f" | "F" | "false" | "False" | "FALSE" => Ok(Field::Bool(false)),
            _ => Err("is not a Boolean"),
        },
        [b'-' | b'.' | b'0'..=b'9', .., b'i'] => {
            let digits = &written[..written.len() - 1];
            if number(digits.strip_prefix('-').unwrap_or(digits)) {
                digits
                    .parse()
                    .map(Field::Integer)
                    .map_err(|_| "is out of the range of integers")
            } else {
                Err("is not an integer")
            }
        }
        [b'-' | b'.' | b'0'..=b'9', .., b'u'] => {
            let digits = &written[..written.len() - 1];
            if number(digits) {
                digits
                    .parse()
                    .map(Field::Unsigned)
                    .map_err(|_| "is out of the range of unsigned integers")
            } else {
                Err("is not an unsigned integer")
            }
        }
        [b'-' | b'.' | b'0'..=b'9', ..] => match written.parse::<f64>() {
            Ok(value) if value.is_finite() => Ok(Field::Float(value)),
            Ok(_) if written.ends_with(|c: char| c.is_ascii_digit() || c == '.') => {
                Err("is out of the range of numbers")
            }
            _ => Err("is not a number"),
        },
        _ => Err("is neither a number nor a Boolean nor a text in quotes"),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::Value as Json;

    use super::*;

    fn read(text: &str) -> Vec<std::result::Result<Point<'_>, (u64, usize)>> {
        let (mut lines, mut point, mut all) = (Lines::new(text), Point::default(), Vec::new());
        while let Some(read) = lines.next(&mut point) {
            all.push(match read {
                Ok(()) => Ok(point.clone()),
                Err(wrong) => Err((lines.line(), wrong.column)),
            });
        }
        all
    }

    #[test]
    fn a_bad_line_does_not_take_others_with_it() {
        let text = "a v=1\nb v=\nc,x v=1\n\n# d\ne s=\"one\ntwo\" 7\nf s=\"open\ng v=2i\n";
        let lines = read(text);
        let names = lines.iter().map(|line| match line {
            Ok(point) => point.measurement.to_string(),
            Err((line, column)) => format!("{line}:{column}"),
        });
        let names: Vec<String> = names.collect();
        assert_eq!(names, ["a", "2:5", "3:4", "e", "8:5", "g"]);
        let text = Field::Text("one\ntwo".into());
        assert!(
            lines[3]
                .as_ref()
                .is_ok_and(|point| point.fields[0].1 == text)
        );
    }

    #[test]
    fn lines_are_complete_when_their_texts_are() {
        for (whole, rest) in [
            ("", ""),
            ("", "a v=1"),
            ("a v=1\n", "b v=\"x\ny"),
            ("a v=\"x\ny\\\"\n\"\n", "b"),
            ("\"a,b=\"c v=1\n# v=\"x\nd\\ e=\"f v=1\n", "g"),
        ] {
            assert_eq!(complete(format!("{whole}{rest}").as_bytes()), whole.len());
        }
    }

    /// The text of a value in the suite, which may be bytes.
    fn bytes(json: &Json) -> Vec<u8> {
        match json.as_str() {
            Some(text) => text.into(),
            None => {
                let encoded = json["binary"].as_str().expect("text or bytes");
                STANDARD.decode(encoded).expect("base64")
            }
        }
    }

    fn is_same(field: &Field<'_>, expected: &Json) -> bool {
        match field {
            Field::Float(value) => expected["float"].as_f64() == Some(*value),
            Field::Integer(value) => expected["int"].as_i64() == Some(*value),
            Field::Unsigned(value) => expected["uint"].as_u64() == Some(*value),
            Field::Bool(value) => expected["bool"].as_bool() == Some(*value),
            Field::Text(value) => {
                !expected["string"].is_null() && bytes(&expected["string"]) == value.as_bytes()
            }
        }
    }

    fn is_expected(point: &mut Point<'_>, expected: &Json, default: i64, unit: i64) -> bool {
        point.tags.sort();
        let (tags, fields) = (expected["tags"].as_array(), expected["fields"].as_array());
        let (tags, fields) = (tags.expect("tags"), fields.expect("fields"));
        let time = point.time.map_or(default / unit * unit, |time| time * unit);
        bytes(&expected["name"]) == point.measurement.as_bytes()
            && expected["time"].as_i64() == Some(time)
            && tags.len() == point.tags.len()
            && fields.len() == point.fields.len()
            && tags.iter().zip(&point.tags).all(|(tag, (name, value))| {
                bytes(&tag["key"]) == name.as_bytes() && bytes(&tag["value"]) == value.as_bytes()
            })
            && fields
                .iter()
                .zip(&point.fields)
                .all(|(field, (name, value))| {
                    bytes(&field["key"]) == name.as_bytes() && is_same(value, &field["value"])
                })
    }

    /// InfluxDB's own cases, where the public suites are at hand.
    #[test]
    fn the_public_suite_is_met() {
        let source = "the corpus of github.com/influxdata/line-protocol";
        let Some(folder) = nodedb_testing::suite("line_protocol", source) else {
            return;
        };
        let suite = std::fs::read(folder.join("corpus_200.json")).expect("the corpus");
        let suite: Json = serde_json::from_slice(&suite).expect("JSON");
        let cases = suite["decode"].as_object().expect("cases");
        assert!(!cases.is_empty());
        for (name, case) in cases {
            let text = bytes(&case["input"]["text"]);
            let expected = case["output"]["result"].as_array();
            let is_failure = !case["output"]["error"].is_null();
            let Ok(text) = String::from_utf8(text) else {
                assert!(is_failure, "{name}");
                continue;
            };
            let default = case["input"]["defaultTime"].as_i64().expect("a time");
            let unit = match case["input"]["precision"].as_str() {
                Some("1s") => 1_000_000_000,
                Some("1ms") => 1_000_000,
                Some("1µs") => 1_000,
                _ => 1,
            };
            let mut points = read(&text);
            assert_eq!(
                points.iter().any(|p| p.is_err()),
                is_failure,
                "{name}: {text:?}"
            );
            if is_failure {
                continue;
            }
            let expected = expected.map_or(&[][..], Vec::as_slice);
            assert_eq!(points.len(), expected.len(), "{name}: {text:?}");
            for (point, expected) in points.iter_mut().zip(expected) {
                let point = point.as_mut().expect("no failure");
                assert!(
                    is_expected(point, expected, default, unit),
                    "{name}: {point:?}"
                );
            }
        }
    }
}
