//! Quoting of identifiers and literals, and `format`.

use nodedb_types::quote::quoted_as_postgres as quoted;
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::string::{as_text, shown};
use super::{Argument, Function, TEXT, TEXT_TYPE, arguments, row};

/// A placeholder of `format`'s template: which argument, how it is quoted, how wide.
struct Placeholder {
    argument: Option<usize>,
    width: i64,
    kind: char,
}

fn unterminated() -> Failure {
    Failure::new(
        SqlState::InvalidParameterValue,
        "unterminated format() type specifier",
    )
    .with_hint("For a single \"%\" use \"%%\".")
}

/// Digits at the front, and what follows.
fn leading_number(text: &str) -> (Option<i64>, &str) {
    let end = text.bytes().take_while(u8::is_ascii_digit).count();
    (text[..end].parse().ok(), &text[end..])
}

/// `format(template, …)`: `%s`, `%I`, `%L`, each with a position (`%2$s`) and a width (`%-10s`,
/// `%*s`) if so written.
fn format(values: &[Value]) -> Result<Value> {
    let [template, arguments @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let Value::Text(template) = template else {
        return Ok(Value::Null);
    };
    let too_few = || {
        Failure::new(
            SqlState::InvalidParameterValue,
            "too few arguments for format()",
        )
    };
    let mut out = String::new();
    let mut next = 0;
    let mut rest = template.as_str();
    while let Some(at) = rest.find('%') {
        budget::tick();
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        let (placeholder, after) = placeholder(rest, arguments, &mut next)?;
        rest = after;
        let index = placeholder.argument.unwrap_or(next);
        next = index + 1;
        let value = arguments.get(index).ok_or_else(too_few)?;
        let shown = match (placeholder.kind, value) {
            ('s', Value::Null) => String::new(),
            ('s', value) => shown(value),
            ('I', Value::Null) => {
                return Err(Failure::new(
                    SqlState::NullValueNotAllowed,
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            ('I', value) => quoted(&self::shown(value)),
            ('L', Value::Null) => "NULL".to_owned(),
            ('L', value) => quote_literal(&self::shown(value)),
            (other, _) => {
                return Err(Failure::new(
                    SqlState::InvalidParameterValue,
                    format!("unrecognized format() type specifier \"{other}\""),
                )
                .with_hint("For a single \"%\" use \"%%\"."));
            }
        };
        let width = usize::try_from(placeholder.width.unsigned_abs()).unwrap_or(usize::MAX);
        if width > FORMAT_WIDTH_MAX {
            return Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                "the width in format() is too large",
            ));
        }
        crate::size::check_size(out.len() + shown.len().max(width))?;
        let blanks = " ".repeat(width.saturating_sub(shown.chars().count()));
        if placeholder.width < 0 {
            out.extend([shown, blanks])
        } else {
            out.extend([blanks, shown])
        }
    }
    out.push_str(rest);
    Ok(Value::Text(out))
}

/// Widest field that `format` pads to, characters.
const FORMAT_WIDTH_MAX: usize = 1 << 20;

/// Reads a placeholder behind its `%`; `next` moves on by a width that is an argument.
fn placeholder<'t>(
    text: &'t str,
    arguments: &[Value],
    next: &mut usize,
) -> Result<(Placeholder, &'t str)> {
    let mut placeholder = Placeholder {
        argument: None,
        width: 0,
        kind: 's',
    };
    let mut rest = text;
    if let (Some(n), after) = leading_number(rest)
        && let Some(after) = after.strip_prefix('$')
    {
        if n == 0 {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                "format specifies argument 0, but arguments are numbered from 1",
            ));
        }
        placeholder.argument = usize::try_from(n - 1).ok();
        rest = after;
    }
    let mut is_left = false;
    while let Some(after) = rest.strip_prefix('-') {
        is_left = true;
        rest = after;
    }
    if let Some(after) = rest.strip_prefix('*') {
        let (position, behind) = match leading_number(after) {
            (Some(n), behind) if behind.starts_with('$') => (Some(n), &behind[1..]),
            _ => (None, after),
        };
        let index = match position {
            Some(n) => usize::try_from(n - 1).unwrap_or(usize::MAX),
            None => *next,
        };
        *next = index.saturating_add(1);
        placeholder.width = match arguments.get(index) {
            Some(Value::Null) => 0,
            Some(Value::Int2(n)) => i64::from(*n),
            Some(Value::Int4(n)) => i64::from(*n),
            Some(value) => shown(value).trim().parse().map_err(|_| {
                Failure::new(
                    SqlState::InvalidTextRepresentation,
                    format!(
                        "invalid input syntax for type integer: \"{}\"",
                        shown(value)
                    ),
                )
            })?,
            None => {
                return Err(Failure::new(
                    SqlState::InvalidParameterValue,
                    "too few arguments for format()",
                ));
            }
        };
        rest = behind;
    } else if let (Some(n), after) = leading_number(rest) {
        placeholder.width = n;
        rest = after;
    }
    if is_left {
        placeholder.width = -placeholder.width.abs();
    }
    let mut chars = rest.chars();
    placeholder.kind = chars.next().ok_or_else(unterminated)?;
    Ok((placeholder, chars.as_str()))
}

/// A backslash makes it an escape string, which reads the same under every setting.
fn quote_literal(s: &str) -> String {
    let doubled = s.replace('\'', "''");
    if s.contains('\\') {
        format!("E'{}'", doubled.replace('\\', "\\\\"))
    } else {
        format!("'{doubled}'")
    }
}

fn text(s: impl Into<String>) -> Result<Value> {
    Ok(Value::Text(s.into()))
}

fn nullable(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Null] => text("NULL"),
        [value] => text(quote_literal(&as_text(value))),
        other => Err(super::wrong_arguments(other)),
    }
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "format",
        &[TEXT, Argument::Any],
        super::TEXT_TYPE,
        format,
        "values put into a template",
    )
    .variadic()
    .sees_null(),
    row(
        "format",
        &[TEXT],
        super::TEXT_TYPE,
        format,
        "a template without placeholders",
    ),
    row(
        "quote_ident",
        &[TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::Text(s) => text(quoted(s))),
        "quoted as a name",
    ),
    row(
        "quote_literal",
        &[Argument::Any],
        TEXT_TYPE,
        |v| arguments!(v, value => text(quote_literal(&as_text(value)))),
        "quoted as a literal",
    ),
    row(
        "quote_nullable",
        &[Argument::Any],
        TEXT_TYPE,
        nullable,
        "quoted as a literal, or the word NULL",
    )
    .sees_null(),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_as_postgres_quotes() {
        assert_eq!(quoted("abc_1"), "abc_1");
        assert_eq!(quoted("select"), "\"select\"");
        assert_eq!(quoted("a\"b"), "\"a\"\"b\"");
        assert_eq!(quote_literal("O'Reilly"), "'O''Reilly'");
        assert_eq!(quote_literal("a\\b"), "E'a\\\\b'");
    }
}
