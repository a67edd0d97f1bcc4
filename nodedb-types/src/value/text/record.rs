//! Row values as text: `(1,,"a, b")`. An empty field is NULL.

use std::iter::Peekable;
use std::str::Chars;

use super::array::is_blank;
use crate::budget;
use crate::datatype::RowType;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Record, Value};

/// Parses the text form of a row, using `read` to parse each field. Fails with 22P02 if the text is not a row with these
/// fields.
pub(super) fn parse(
    text: &str,
    of: RowType,
    read: impl Fn(&str, &DataType) -> Result<Value>,
) -> Result<Value> {
    let Some(fields) = of.fields().filter(|_| !of.is_anonymous()) else {
        let message = "input of anonymous composite types is not implemented";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    };
    let bad = |detail: &str| {
        let message = format!("malformed record literal: \"{text}\"");
        Failure::new(SqlState::InvalidTextRepresentation, message).with_detail(detail)
    };
    let mut chars = text.trim_start_matches(is_blank).chars().peekable();
    if chars.next() != Some('(') {
        return Err(bad("Missing left parenthesis."));
    }
    let mut values = Vec::with_capacity(fields.len());
    for field in fields.iter() {
        if !values.is_empty() && chars.next() != Some(',') {
            return Err(bad("Too few columns."));
        }
        values.push(match chars.peek() {
            Some(',' | ')') => Value::Null,
            _ => {
                let written = unquoted(&mut chars).ok_or_else(|| bad("Unexpected end of input."));
                read(&written?, &field.data_type)?
            }
        });
    }
    if chars.next() != Some(')') {
        return Err(bad("Too many columns."));
    }
    if !chars.all(is_blank) {
        return Err(bad("Junk after right parenthesis."));
    }
    Record::new(of, &values).map(Value::Record)
}

/// The text of one field, up to the comma or parenthesis that ends it. `None` if there is no such end.
fn unquoted(chars: &mut Peekable<Chars<'_>>) -> Option<String> {
    let (mut field, mut is_quoted) = (String::new(), false);
    while is_quoted || !matches!(chars.peek()?, ',' | ')') {
        match chars.next()? {
            '\\' => field.push(chars.next()?),
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            other => field.push(other),
        }
    }
    Some(field)
}

/// Appends the text form of a row, using `show` to format each field.
pub(super) fn format(record: &Record, out: &mut String, show: impl Fn(&Value, &mut String)) {
    let mut shown = String::new();
    out.push('(');
    record.shown(|at, _, value| {
        if at > 0 {
            out.push(',');
        }
        if !value.is_null() {
            shown.clear();
            show(&value, &mut shown);
            push_field(&shown, out);
        }
    });
    out.push(')');
}

fn push_field(field: &str, out: &mut String) {
    budget::scan(field.len());
    let is_special = |c: char| "(),\"\\".contains(c) || is_blank(c);
    if !field.is_empty() && !field.contains(is_special) {
        out.push_str(field);
        return;
    }
    out.push('"');
    for c in field.chars() {
        if matches!(c, '"' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('"');
}
