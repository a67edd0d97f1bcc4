//! Arrays as text: `{1,NULL,"a, b"}`, `{{1,2},{3,4}}` and `[0:1]={1,2}`.

use std::iter::Peekable;
use std::str::Chars;

use crate::budget;
use crate::datatype::table::geometric::BOX;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::{Array, DataType, Dimension, Element, Value};

/// Whether PostgreSQL treats the character as white space between array elements.
pub(super) fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0b' | '\x0c')
}

/// The character between elements, as in PostgreSQL and PostGIS.
fn delimiter(element: Element) -> char {
    match DataType::from(element) {
        BOX => ';',
        DataType::Geometry(_) | DataType::Geography(_) => ':',
        _ => ',',
    }
}

/// Reads the text of an array.
struct Reader<'a> {
    text: &'a str,
    chars: Peekable<Chars<'a>>,
    delimiter: char,
    /// The texts of the elements, `None` for NULL.
    items: Vec<Option<String>>,
}

impl Reader<'_> {
    fn bad(&self) -> Failure {
        let message = format!("malformed array literal: \"{}\"", self.text);
        Failure::new(SqlState::InvalidTextRepresentation, message)
    }

    /// The next character that is not a blank.
    fn peek(&mut self) -> Option<char> {
        while self.chars.next_if(|c| is_blank(*c)).is_some() {}
        self.chars.peek().copied()
    }

    fn eat(&mut self, wanted: char) -> bool {
        self.peek() == Some(wanted) && self.chars.next().is_some()
    }

    fn expect(&mut self, wanted: char) -> Result<()> {
        self.eat(wanted).then_some(()).ok_or_else(|| self.bad())
    }

    fn next(&mut self) -> Result<char> {
        self.chars.next().ok_or_else(|| self.bad())
    }

    fn subscript(&mut self) -> Result<i32> {
        let digits =
            std::iter::from_fn(|| self.chars.next_if(|c| matches!(c, '0'..='9' | '+' | '-')));
        digits.collect::<String>().parse().map_err(|_| self.bad())
    }

    /// `[1:2][3]=`, if it is there.
    fn bounds(&mut self) -> Result<Vec<Dimension>> {
        let mut dimensions = Vec::new();
        while self.eat('[') {
            Dimension::check_count(dimensions.len() + 1)?;
            let first = self.subscript()?;
            let (lower, upper) = if self.eat(':') {
                (first, self.subscript()?)
            } else {
                (1, first)
            };
            self.expect(']')?;
            if upper < lower {
                let message = "upper bound cannot be less than lower bound";
                return Err(Failure::new(SqlState::ArraySubscriptError, message));
            }
            dimensions.push(Dimension::between(lower, upper)?);
        }
        if !dimensions.is_empty() {
            self.expect('=')?;
        }
        Ok(dimensions)
    }

    /// Reads a pair of braces at a depth from 1, and returns the lengths of its dimensions.
    fn braces(&mut self, depth: usize) -> Result<Vec<usize>> {
        self.expect('{')?;
        Dimension::check_count(depth)?;
        if self.eat('}') {
            return Ok(vec![0]);
        }
        let (mut count, mut inner) = (0, None);
        while count == 0 || self.eat(self.delimiter) {
            let own = match self.peek() {
                Some('{') => self.braces(depth + 1)?,
                _ => self.element().map(|()| Vec::new())?,
            };
            if inner
                .as_ref()
                .is_some_and(|first| *first != own || own.contains(&0))
            {
                return Err(self.bad());
            }
            (count, inner) = (count + 1, Some(own));
        }
        self.expect('}')?;
        Ok([count]
            .into_iter()
            .chain(inner.into_iter().flatten())
            .collect())
    }

    fn element(&mut self) -> Result<()> {
        budget::tick();
        let mut item = String::new();
        let mut is_quoted = self.eat('"');
        if is_quoted {
            loop {
                match self.next()? {
                    '"' => break,
                    '\\' => item.push(self.next()?),
                    c => item.push(c),
                }
            }
        } else {
            // Blanks at the end mean nothing unless a backslash says otherwise.
            let (mut kept, ends) = (0, [self.delimiter, '}']);
            while let Some(c) = self.chars.next_if(|c| !ends.contains(c)) {
                match c {
                    '{' | '"' => return Err(self.bad()),
                    '\\' => item.push(self.next()?),
                    c => item.push(c),
                }
                is_quoted |= c == '\\';
                kept = if is_blank(c) { kept } else { item.len() };
            }
            item.truncate(kept);
            if item.is_empty() {
                return Err(self.bad());
            }
        }
        let is_null = !is_quoted && item.eq_ignore_ascii_case("null");
        self.items.push((!is_null).then_some(item));
        Ok(())
    }
}

/// The shape of an array and the texts of its elements, `None` for NULL. 22P02 for text that is no array.
fn read(text: &str, delimiter: char) -> Result<(Vec<Dimension>, Vec<Option<String>>)> {
    let mut reader = Reader {
        text,
        chars: text.chars().peekable(),
        delimiter,
        items: Vec::new(),
    };
    let declared = reader.bounds()?;
    let found: Vec<Dimension> = reader
        .braces(1)?
        .into_iter()
        .map(Dimension::of_length)
        .collect();
    let fits = declared
        .iter()
        .map(|d| d.length)
        .eq(found.iter().map(|d| d.length));
    match (reader.peek(), declared.is_empty()) {
        (None, true) => Ok((found, reader.items)),
        (None, false) if fits => Ok((declared, reader.items)),
        _ => Err(reader.bad()),
    }
}

/// Appends an element to the text form of an array. It is quoted if it would be misread without quotes.
pub fn push_element(element: &str, out: &mut String) {
    push_delimited(element, ',', out);
}

fn push_delimited(element: &str, delimiter: char, out: &mut String) {
    let special = |c: char| c == delimiter || "{}\"\\".contains(c) || is_blank(c);
    let bare =
        !element.is_empty() && !element.contains(special) && !element.eq_ignore_ascii_case("null");
    if bare {
        out.push_str(element);
        return;
    }
    out.push('"');
    for c in element.chars() {
        if matches!(c, '"' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
    out.push('"');
}

/// Parses the text form of an array, using `read` to parse each element.
pub(super) fn parse(
    text: &str,
    element: Element,
    read: impl Fn(&str, &DataType) -> Result<Value>,
) -> Result<Value> {
    let data_type = DataType::from(element);
    let split_at = |delimiter: char| {
        let (dimensions, items) = self::read(text, delimiter)?;
        let items = items.into_iter();
        let items = items.map(|item| item.map_or(Ok(Value::Null), |text| read(&text, &data_type)));
        let items = items.collect::<Result<Vec<Value>>>()?;
        Array::shaped(element, &dimensions, &items).map(Value::Array)
    };
    match delimiter(element) {
        // Older dumps have commas between geometries.
        ':' => split_at(':').or_else(|failure| split_at(',').map_err(|_| failure)),
        other => split_at(other),
    }
}

/// Appends the text form of an array, using `show` to format each element.
pub(super) fn format(array: &Array, out: &mut String, show: impl Fn(&Value, &mut String)) {
    let dimensions = array.dimensions();
    if dimensions.iter().any(|dimension| dimension.lower != 1) {
        out.extend(dimensions.iter().map(Dimension::to_string));
        out.push('=');
    }
    let mut shown = String::new();
    let (delimiter, mut bytes) = (delimiter(array.element()), [0; 4]);
    let separator: &str = delimiter.encode_utf8(&mut bytes);
    array.write_nested(["{", separator, "}"], out, |value, out| match value {
        Value::Null => out.push_str("NULL"),
        value => {
            shown.clear();
            show(value, &mut shown);
            push_delimited(&shown, delimiter, out);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_text() {
        let some = |items: &[&str]| items.iter().map(|i| Some((*i).to_owned())).collect();
        let read = |text| {
            read(text, ',')
                .map(|(_, items)| items)
                .map_err(|f| f.code().code())
        };
        assert_eq!(read("{}"), Ok(Vec::new()));
        assert_eq!(read(" { } "), Ok(Vec::new()));
        assert_eq!(read("{1, 2 ,3}"), Ok(some(&["1", "2", "3"])));
        assert_eq!(
            read(r#"{"a, b" ,"",c\,d,"\"q\\"}"#),
            Ok(some(&["a, b", "", "c,d", r#""q\"#]))
        );
        assert_eq!(read(r"{a\ , b }"), Ok(some(&["a ", "b"])));
        assert_eq!(read("{NULL,null}"), Ok(vec![None, None]));
        assert_eq!(read(r#"{"NULL",nul\l}"#), Ok(some(&["NULL", "null"])));
        for text in ["", "1,2", "{1,}", "{,1}", "{1", r#"{"a}"#, r#"{"a"b}"#] {
            assert_eq!(read(text), Err("22P02"), "{text}");
        }
        for text in ["{{1},2}", "{{1},{2,3}}", "[0:2]={1,2}"] {
            assert_eq!(read(text), Err("22P02"), "{text}");
        }
    }

    #[test]
    fn what_is_quoted_is_read_back() {
        let all = [
            "a", "", "null", "a b", "a,b", "{}", r#""q\"#, "é", " x ", "\u{a0}",
        ];
        for element in all {
            let mut text = "{".to_owned();
            push_element(element, &mut text);
            text.push(',');
            push_element(element, &mut text);
            text.push('}');
            let (_, read) = read(&text, ',').expect("an array");
            let wanted = Some(element.to_owned());
            assert_eq!(read, [wanted.clone(), wanted], "{text}");
        }
    }
}
