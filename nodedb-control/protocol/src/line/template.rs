//! Reads a line that has the same names in the same order as the one before, as most lines have.
//!
//! The names are compared and not parsed, and only plain values are read: no escapes, no control characters, single
//! spaces. Any other line is left to [`super::decode`], which gives the same values for a line that is read here.

use super::decode::{Field, OF_NAME, Point, ends_value, value};

/// A tag or field value of line protocol that contains no escapes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Plain<'a> {
    Text(&'a [u8]),
    Float(f64),
    Integer(i64),
    Bool(bool),
}

/// The fixed parts of a line in InfluxDB's line protocol: the measurement, the tag and field names, and the separators.
/// Lines that differ only in their values match the same template.
#[derive(Debug)]
pub struct Template {
    /// The text before each value, from the end of the value before it: `cpu,host=`, ` load=`, `,idle=`.
    before: Vec<Box<[u8]>>,
    tags: usize,
}

/// The length and the timestamp of a line that was read with a [`Template`].
#[derive(Debug, PartialEq)]
pub struct Line {
    /// The length of the line in bytes, including its line feed.
    pub bytes: usize,
    /// The timestamp as written in the line, if it has one. Its unit is set by the request, such as seconds or nanoseconds.
    pub time: Option<i64>,
}

impl Template {
    /// Records the measurement, tag and field names of a line protocol point, so that later lines with the same names can
    /// be parsed faster. Returns `None` if a name contains a character that must be escaped.
    pub fn of(point: &Point<'_>) -> Option<Template> {
        let is_plain = |name: &str| !name.bytes().any(|byte| OF_NAME[usize::from(byte)]);
        let names = point.tags.iter().map(|(name, _)| name);
        let names = names.chain(point.fields.iter().map(|(name, _)| name));
        let tags = point.tags.len();
        let mut before = Vec::with_capacity(tags + point.fields.len());
        for (at, name) in names.enumerate() {
            let measurement = if at == 0 { &*point.measurement } else { "" };
            if !is_plain(measurement) || !is_plain(name) {
                return None;
            }
            let separator = if at == tags { " " } else { "," };
            let text = [measurement, separator, name, "="].concat();
            before.push(text.into_bytes().into());
        }
        Some(Template { before, tags })
    }

    /// Parses the first line of the line protocol `text`, if it has the same measurement, tag names and field names as this
    /// template. `values` receives the tag values, then the field values. Returns `None` if the line does not match or
    /// needs the full parser, for example because of escapes.
    pub fn read<'a>(&self, text: &'a str, values: &mut Vec<Plain<'a>>) -> Option<Line> {
        values.clear();
        let (bytes, mut at) = (text.as_bytes(), 0);
        for (number, before) in self.before.iter().enumerate() {
            let rest = bytes[at..].strip_prefix(&**before)?;
            at += before.len();
            let (value, length) = match rest.first()? {
                _ if number < self.tags => tag(rest)?,
                b'"' => quoted(&rest[1..])?,
                _ => {
                    let length = rest.iter().position(|byte| ends_value(*byte));
                    let length = length.unwrap_or(rest.len());
                    (unquoted(&text[at..at + length])?, length)
                }
            };
            values.push(value);
            at += length;
        }
        let time = match bytes.get(at) {
            Some(b' ') => {
                let (time, digits) = digits(&bytes[at + 1..])?;
                at += 1 + digits;
                Some(time)
            }
            _ => None,
        };
        let end = match bytes[at..] {
            [] => 0,
            [b'\n', ..] => 1,
            [b'\r', b'\n', ..] => 2,
            _ => return None,
        };
        let bytes = at + end;
        Some(Line { bytes, time })
    }
}

/// The value of a tag and its length. If it ends at anything but a separator, the next name does not fit.
fn tag(text: &[u8]) -> Option<(Plain<'_>, usize)> {
    let length = text.iter().position(|byte| OF_NAME[usize::from(*byte)])?;
    (length > 0).then(|| (Plain::Text(&text[..length]), length))
}

/// A text from behind its first quote, and its length with both quotes.
fn quoted(text: &[u8]) -> Option<(Plain<'_>, usize)> {
    let length = memchr::memchr3(b'"', b'\\', b'\n', text)?;
    let is_plain = text[length] == b'"' && !text[..length].contains(&0);
    is_plain.then(|| (Plain::Text(&text[..length]), length + 2))
}

fn unquoted(written: &str) -> Option<Plain<'static>> {
    match value(written).ok()? {
        Field::Float(value) => Some(Plain::Float(value)),
        Field::Integer(value) => Some(Plain::Integer(value)),
        Field::Bool(value) => Some(Plain::Bool(value)),
        Field::Unsigned(_) | Field::Text(_) => None,
    }
}

/// The number that up to 19 digits at the beginning are, and how many there are.
fn digits(text: &[u8]) -> Option<(i64, usize)> {
    let (mut number, mut count) = (0_u64, 0);
    for byte in text.iter().take(19).take_while(|b| b.is_ascii_digit()) {
        number = number * 10 + u64::from(byte - b'0');
        count += 1;
    }
    Some((number.try_into().ok().filter(|_| count > 0)?, count))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::line::decode::Lines;

    fn plain<'a>(field: &'a Field<'_>) -> Option<Plain<'a>> {
        Some(match field {
            Field::Float(value) => Plain::Float(*value),
            Field::Integer(value) => Plain::Integer(*value),
            Field::Bool(value) => Plain::Bool(*value),
            Field::Text(text) => Plain::Text(text.as_bytes()),
            Field::Unsigned(_) => return None,
        })
    }

    /// Whether the template reads the first line. Then the decoder must find the same in it.
    fn agrees(template: &Template, text: &str) -> bool {
        let mut values = Vec::new();
        let Some(line) = template.read(text, &mut values) else {
            return false;
        };
        let (mut lines, mut point) = (Lines::new(text), Point::default());
        assert_eq!(lines.next(&mut point), Some(Ok(())), "{text:?}");
        let tags = point.tags.iter();
        let tags = tags.map(|(_, tag)| Some(Plain::Text(tag.as_bytes())));
        let all = tags.chain(point.fields.iter().map(|(_, field)| plain(field)));
        assert!(all.eq(values.into_iter().map(Some)), "{text:?}");
        let own = Template::of(&point).expect("plain names");
        assert_eq!((&own.before, own.tags), (&template.before, template.tags));
        let (bytes, time) = (text.len() - lines.rest().len(), point.time);
        assert_eq!(line, Line { bytes, time }, "{text:?}");
        true
    }

    #[test]
    fn lines_with_any_one_or_two_changes_are_read_as_the_decoder_reads_them() {
        let pieces = [
            "", " ", ",", "=", "\\", "\"", "\n", "\r", "\t", "\0", "#", "-", "+", ".", "9", "i",
            "u", "e", "é",
        ];
        let changed = |line: &str| -> Vec<String> {
            let places = (0..=line.len()).filter(|at| line.is_char_boundary(*at));
            let each = |at: usize| {
                let behind = line[at..].chars().next().map_or(at, |c| at + c.len_utf8());
                let both =
                    |piece| [at, behind].map(|to| [&line[..at], piece, &line[to..]].concat());
                pieces.map(both)
            };
            places.flat_map(each).flatten().collect()
        };
        let mut agreed = 0;
        for (line, is_changed_twice) in [
            (
                "m,a=x,b=y s=\"t u\",f=1.5,n=-2i,t=T 1700000000000000000\nm",
                false,
            ),
            ("m v=1 9223372036854775807\r\n", false),
            ("m,a=x v=\"\" 1", true),
        ] {
            let mut point = Point::default();
            assert_eq!(Lines::new(line).next(&mut point), Some(Ok(())));
            let template = Template::of(&point).expect("plain names");
            assert!(agrees(&template, line));
            let mut all = changed(line);
            if is_changed_twice {
                all = all.iter().flat_map(|line| changed(line)).collect();
            }
            agreed += all.iter().filter(|text| agrees(&template, text)).count();
        }
        assert!(agreed > 1000, "{agreed}");
    }

    #[test]
    fn names_with_escapes_have_no_template() {
        for line in ["a\\ b v=1", "a=b v=1", "m,t\\=u=x v=1", "m v\\w=1"] {
            let mut point = Point::default();
            assert_eq!(Lines::new(line).next(&mut point), Some(Ok(())));
            assert!(Template::of(&point).is_none(), "{line}");
        }
    }
}
