//! `regexp_*` functions and SQL's own patterns (SIMILAR TO), which become regular expressions.
//!
//! Positions count characters from 1.

use std::ops::Range;

use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::array::{TEXTS, made};
use super::pattern::{escape_of, with_regex};
use super::posix::{Groups, Options, Pattern, director, without_director};
use super::{Function, INT4, TEXT, TEXT_TYPE, row};
use crate::size::check_size;

/// A function that allows the flag `g` removes it first.
fn with<T>(pattern: &str, flags: &str, f: impl FnOnce(&Pattern) -> Result<T>) -> Result<T> {
    let mut options = Options::default();
    for flag in budget::ticking(flags.chars()) {
        if !options.set(flag) {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid regular expression option: \"{flag}\""),
            ));
        }
    }
    with_regex(pattern, options, f)
}

fn positive(n: i32, what: &str) -> Result<usize> {
    match usize::try_from(n) {
        Ok(n) if n > 0 => Ok(n),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid value for parameter \"{what}\": {n}"),
        )),
    }
}

fn not_negative(n: i32, what: &str) -> Result<usize> {
    usize::try_from(n).map_err(|_| {
        Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid value for parameter \"{what}\": {n}"),
        )
    })
}

/// The byte where a character position begins. No match begins at a position beyond the end.
fn byte_at(text: &str, position: usize) -> usize {
    let mut starts = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    starts.nth(position - 1).unwrap_or(usize::MAX)
}

/// The bytes of the match that the arguments ask for, or of one of its groups.
fn find(at: &Occurrence<'_>, group: usize, regex: &Pattern) -> Result<Option<Range<usize>>> {
    let mut matches = regex.matches(at.text, byte_at(at.text, at.start))?;
    for _ in 1..at.number {
        if matches.next_match()?.is_none() {
            return Ok(None);
        }
    }
    let Some(found) = matches.next_match()? else {
        return Ok(None);
    };
    let groups = matches.groups(found)?;
    // A pattern without groups is its own first group.
    let group = if (group, groups.len()) == (1, 1) {
        0
    } else {
        group
    };
    Ok(groups.get(group).cloned().flatten())
}

fn text_of(text: &str, found: Option<Range<usize>>) -> Value {
    found.map_or(Value::Null, |found| Value::Text(text[found].to_owned()))
}

/// Returns the text of the first match of `pattern`. If the pattern has capture groups, returns the text of the first group
/// instead.
pub(super) fn first_match(text: &str, pattern: &str) -> Result<Value> {
    let groups = with(pattern, "", |r| r.first(text))?.unwrap_or_default();
    let found = groups.get(1).or(groups.first());
    Ok(text_of(text, found.cloned().flatten()))
}

/// `regexp_replace(text, pattern, replacement [, start [, n]] [, flags])`. An `n` of 0 means all matches.
fn replace(values: &[Value]) -> Result<Value> {
    let [
        Value::Text(text),
        Value::Text(pattern),
        Value::Text(new),
        rest @ ..,
    ] = values
    else {
        return Err(super::wrong_arguments(values));
    };
    let flags = text_at(rest, rest.len().saturating_sub(1));
    let start = match rest.first() {
        Some(Value::Int4(start)) => positive(*start, "start")?,
        _ => 1,
    };
    let wanted = match rest.get(1) {
        Some(Value::Int4(n)) => not_negative(*n, "n")?,
        _ => usize::from(!flags.contains('g')),
    };
    with(pattern, &flags.replace('g', ""), |r| {
        let mut matches = r.matches(text, byte_at(text, start))?;
        let (mut out, mut end, mut number) = (String::new(), 0, 0);
        while let Some(found) = matches.next_match()? {
            budget::scan(new.len());
            number += 1;
            if number < wanted {
                continue;
            }
            out.push_str(&text[end..found.start]);
            end = found.end;
            let groups = if new.contains('\\') {
                matches.groups(found)?
            } else {
                Groups::new()
            };
            expand(new, text, &groups, &mut out)?;
            if number == wanted {
                break;
            }
        }
        out.push_str(&text[end..]);
        Ok(Value::Text(out))
    })
}

/// Appends a replacement in which `\1` to `\9` are groups, `\&` is the match and `\\` is a backslash.
fn expand(replacement: &str, text: &str, groups: &Groups, out: &mut String) -> Result<()> {
    let mut push = |piece: &str| check_size(out.len() + piece.len()).map(|()| out.push_str(piece));
    let group = |number: u8| {
        let found = groups.get(usize::from(number)).cloned().flatten();
        found.map_or("", |found| &text[found])
    };
    let mut rest = replacement;
    while let Some((before, after)) = rest.split_once('\\') {
        let (piece, length) = match after.as_bytes() {
            [digit @ b'1'..=b'9', ..] => (group(digit - b'0'), 1),
            [b'&', ..] => (group(0), 1),
            [b'\\', ..] => ("\\", 1),
            _ => ("\\", 0),
        };
        push(before)?;
        push(piece)?;
        rest = &after[length..];
    }
    push(rest)
}

/// Arguments that may be left out, with what they are then.
struct Occurrence<'v> {
    text: &'v str,
    pattern: &'v str,
    start: usize,
    number: usize,
    rest: &'v [Value],
}

fn occurrence(values: &[Value]) -> Result<Occurrence<'_>> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let number = |at: usize, what: &str| match rest.get(at) {
        Some(Value::Int4(n)) => positive(*n, what),
        None => Ok(1),
        Some(_) => Err(super::wrong_arguments(values)),
    };
    Ok(Occurrence {
        text,
        pattern,
        start: number(0, "start")?,
        number: number(1, "n")?,
        rest,
    })
}

fn text_at(rest: &[Value], at: usize) -> &str {
    match rest.get(at) {
        Some(Value::Text(text)) => text,
        _ => "",
    }
}

fn count(values: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let start = match rest.first() {
        Some(Value::Int4(n)) => positive(*n, "start")?,
        _ => 1,
    };
    let from = byte_at(text, start);
    with(pattern, text_at(rest, 1), |r| {
        let (mut matches, mut found) = (r.matches(text, from)?, 0);
        while matches.next_match()?.is_some() {
            found += 1;
        }
        Ok(Value::Int4(found))
    })
}

fn is_like(values: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    with(pattern, text_at(rest, 0), |r| {
        Ok(Value::Bool(r.is_match(text)))
    })
}

fn group_of(rest: &[Value], at: usize) -> Result<usize> {
    match rest.get(at) {
        Some(Value::Int4(n)) => not_negative(*n, "subexpr"),
        _ => Ok(0),
    }
}

/// `regexp_substr(text, pattern [, start [, n [, flags [, group]]]])`.
fn substr(values: &[Value]) -> Result<Value> {
    let at = occurrence(values)?;
    let group = group_of(at.rest, 3)?;
    with(at.pattern, text_at(at.rest, 2), |r| {
        Ok(text_of(at.text, find(&at, group, r)?))
    })
}

/// `regexp_instr(text, pattern [, start [, n [, end [, flags [, group]]]]])`.
fn instr(values: &[Value]) -> Result<Value> {
    let at = occurrence(values)?;
    let past = match at.rest.get(2) {
        None | Some(Value::Int4(0)) => false,
        Some(Value::Int4(1)) => true,
        Some(Value::Int4(n)) => {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid value for parameter \"endoption\": {n}"),
            ));
        }
        Some(_) => return Err(super::wrong_arguments(values)),
    };
    let group = group_of(at.rest, 4)?;
    with(at.pattern, text_at(at.rest, 3), |r| {
        let position = find(&at, group, r)?.map_or(0, |found| {
            let byte = if past { found.end } else { found.start };
            at.text[..byte].chars().count() + 1
        });
        Ok(Value::Int4(i32::try_from(position).unwrap_or(i32::MAX)))
    })
}

/// `regexp_split_to_table(text, pattern [, flags])`. An empty match splits between characters, but not before the first or
/// after the last.
pub(super) fn split(values: &[Value]) -> Result<Vec<Value>> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    with(pattern, text_at(rest, 0), |r| {
        let mut parts = Vec::new();
        let mut from = 0;
        let mut matches = r.matches(text, 0)?;
        while let Some(found) = matches.next_match()? {
            if found.is_empty() && (found.start == from || found.start == text.len()) {
                continue;
            }
            parts.push(Value::Text(text[from..found.start].to_owned()));
            from = found.end;
        }
        parts.push(Value::Text(text[from..].to_owned()));
        Ok(parts)
    })
}

/// What a match has captured: its groups, or all of it where there are none.
fn captured(text: &str, groups: Groups) -> Result<Value> {
    let first = usize::from(groups.len() > 1);
    let groups = groups.into_iter().skip(first);
    let texts: Vec<Value> = groups.map(|group| text_of(text, group)).collect();
    made(&texts, &TEXTS)
}

/// `regexp_match(text, pattern [, flags])`.
fn match_of(values: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let flags = text_at(rest, 0);
    if flags.contains('g') {
        let message = "regexp_match() does not support the \"global\" option";
        return Err(Failure::new(SqlState::InvalidParameterValue, message)
            .with_hint("Use the regexp_matches function instead."));
    }
    let found = with(pattern, flags, |r| r.first(text))?;
    found.map_or(Ok(Value::Null), |groups| captured(text, groups))
}

/// `regexp_matches(text, pattern [, flags])`. Returns the first match, or all matches with the flag `g`.
pub(super) fn matches_of(values: &[Value]) -> Result<Vec<Value>> {
    let [Value::Text(text), Value::Text(pattern), rest @ ..] = values else {
        return Err(super::wrong_arguments(values));
    };
    let flags = text_at(rest, 0);
    let most = if flags.contains('g') { usize::MAX } else { 1 };
    with(pattern, &flags.replace('g', ""), |r| {
        let (mut matches, mut rows) = (r.matches(text, 0)?, Vec::new());
        while rows.len() < most
            && let Some(found) = matches.next_match()?
        {
            rows.push(captured(text, matches.groups(found)?)?);
        }
        Ok(rows)
    })
}

fn split_to_array(values: &[Value]) -> Result<Value> {
    made(&split(values)?, &TEXTS)
}

fn bad_escape() -> Failure {
    Failure::new(SqlState::InvalidEscape, "invalid escape string")
        .with_hint("Escape string must be empty or one character.")
}

/// A pattern of SIMILAR TO as a regular expression over the whole text. Two separators (the escape
/// character and a double quote) cut it into three parts, of which the middle one is the result of
/// `substring`: it becomes the only group that captures.
fn similar(pattern: &str, escape: char) -> Result<String> {
    let mut source = String::from("^(?:");
    let mut separators = 0;
    // Brackets that are open: a class may hold one such as `[:alpha:]`.
    let mut brackets = 0;
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        budget::tick();
        if c == escape && escape != '\0' {
            let Some(next) = chars.next() else {
                return Err(bad_escape());
            };
            if next == '"' && brackets == 0 {
                separators += 1;
                match separators {
                    // What stands before matches as little as it can.
                    1 => source.push_str("){1,1}?("),
                    2 => source.push_str("){1,1}(?:"),
                    _ => {
                        return Err(Failure::new(
                            SqlState::InvalidUseOfEscape,
                            "SQL regular expression may not contain more than two escape-double-quote separators",
                        ));
                    }
                }
            } else {
                source.extend(['\\', next]);
            }
            continue;
        }
        match c {
            '\\' => source.push_str(r"\\"),
            _ if brackets > 0 => {
                brackets += i32::from(c == '[' && matches!(chars.peek(), Some(':' | '.' | '=')));
                brackets -= i32::from(c == ']');
                source.push(c);
            }
            '[' => {
                brackets = 1;
                source.push('[');
                source.extend(chars.next_if_eq(&'^'));
                source.extend(chars.next_if_eq(&']'));
            }
            '%' => source.push_str(".*"),
            '_' => source.push('.'),
            // A group of the pattern captures nothing.
            '(' => source.push_str("(?:"),
            '.' | '^' | '$' => {
                source.push('\\');
                source.push(c);
            }
            c => source.push(c),
        }
    }
    source.push_str(")$");
    Ok(source)
}

fn similar_to_escape(values: &[Value]) -> Result<Value> {
    let source = match values {
        [Value::Text(pattern)] => similar(pattern, '\\')?,
        [Value::Text(pattern), Value::Text(escape)] => similar(pattern, escape_of(escape)?)?,
        other => return Err(super::wrong_arguments(other)),
    };
    Ok(Value::Text(source))
}

/// `substring(text FROM pattern FOR escape)`.
fn similar_substring(values: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Text(pattern), Value::Text(escape)] = values else {
        return Err(super::wrong_arguments(values));
    };
    let (case, pattern) = without_director(pattern).unwrap_or((Default::default(), pattern));
    let source = similar(pattern, escape_of(escape)?)?;
    first_match(text, &[director(case), &source].concat())
}

const B: DataType = DataType::Bool;
const I: DataType = DataType::Int4;

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "regexp_replace",
        &[TEXT, TEXT, TEXT],
        TEXT_TYPE,
        replace,
        "the first match replaced",
    ),
    row(
        "regexp_replace",
        &[TEXT, TEXT, TEXT, TEXT],
        TEXT_TYPE,
        replace,
        "matches replaced, with flags",
    ),
    row(
        "regexp_replace",
        &[TEXT, TEXT, TEXT, INT4],
        TEXT_TYPE,
        replace,
        "the first match from a position on replaced",
    ),
    row(
        "regexp_replace",
        &[TEXT, TEXT, TEXT, INT4, INT4],
        TEXT_TYPE,
        replace,
        "a match by number replaced",
    ),
    row(
        "regexp_replace",
        &[TEXT, TEXT, TEXT, INT4, INT4, TEXT],
        TEXT_TYPE,
        replace,
        "a match by number replaced, with flags",
    ),
    row(
        "regexp_match",
        &[TEXT, TEXT],
        TEXTS,
        match_of,
        "what the first match captures",
    ),
    row(
        "regexp_match",
        &[TEXT, TEXT, TEXT],
        TEXTS,
        match_of,
        "what the first match captures, with flags",
    ),
    row(
        "regexp_split_to_array",
        &[TEXT, TEXT],
        TEXTS,
        split_to_array,
        "the parts between matches",
    ),
    row(
        "regexp_split_to_array",
        &[TEXT, TEXT, TEXT],
        TEXTS,
        split_to_array,
        "the parts between matches, with flags",
    ),
    row(
        "similar_escape",
        &[TEXT, TEXT],
        TEXT_TYPE,
        |values| match values {
            [Value::Null, _] => Ok(Value::Null),
            [_, Value::Null] => similar_to_escape(&values[..1]),
            _ => similar_to_escape(values),
        },
        "`similar_to_escape` as old dumps have it: NULL stands for the usual escape character",
    )
    .sees_null(),
    row(
        "similar_to_escape",
        &[TEXT],
        TEXT_TYPE,
        similar_to_escape,
        "a pattern of SIMILAR TO as a regular expression",
    ),
    row(
        "similar_to_escape",
        &[TEXT, TEXT],
        TEXT_TYPE,
        similar_to_escape,
        "a pattern of SIMILAR TO with its escape character as a regular expression",
    ),
    row(
        "substring",
        &[TEXT, TEXT, TEXT],
        TEXT_TYPE,
        similar_substring,
        "the part that a pattern of SIMILAR TO marks",
    ),
    row(
        "regexp_like",
        &[TEXT, TEXT],
        B,
        is_like,
        "matches a regular expression",
    ),
    row(
        "regexp_like",
        &[TEXT, TEXT, TEXT],
        B,
        is_like,
        "matches a regular expression, with flags",
    ),
    row("regexp_count", &[TEXT, TEXT], I, count, "number of matches"),
    row(
        "regexp_count",
        &[TEXT, TEXT, INT4],
        I,
        count,
        "number of matches from a position on",
    ),
    row(
        "regexp_count",
        &[TEXT, TEXT, INT4, TEXT],
        I,
        count,
        "number of matches, with flags",
    ),
    row(
        "regexp_substr",
        &[TEXT, TEXT],
        TEXT_TYPE,
        substr,
        "the first match",
    ),
    row(
        "regexp_substr",
        &[TEXT, TEXT, INT4],
        TEXT_TYPE,
        substr,
        "the first match from a position on",
    ),
    row(
        "regexp_substr",
        &[TEXT, TEXT, INT4, INT4],
        TEXT_TYPE,
        substr,
        "a match by number",
    ),
    row(
        "regexp_substr",
        &[TEXT, TEXT, INT4, INT4, TEXT],
        TEXT_TYPE,
        substr,
        "a match by number, with flags",
    ),
    row(
        "regexp_substr",
        &[TEXT, TEXT, INT4, INT4, TEXT, INT4],
        TEXT_TYPE,
        substr,
        "a group of a match by number",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT],
        I,
        instr,
        "where the first match begins",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT, INT4],
        I,
        instr,
        "where the first match from a position on begins",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT, INT4, INT4],
        I,
        instr,
        "where a match by number begins",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT, INT4, INT4, INT4],
        I,
        instr,
        "where a match begins (0) or what follows it (1)",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT, INT4, INT4, INT4, TEXT],
        I,
        instr,
        "where a match begins or ends, with flags",
    ),
    row(
        "regexp_instr",
        &[TEXT, TEXT, INT4, INT4, INT4, TEXT, INT4],
        I,
        instr,
        "where a group of a match begins or ends",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sql_patterns_become_anchored_regular_expressions() {
        assert_eq!(similar("a_c%", '\\').unwrap(), "^(?:a.c.*)$");
        assert_eq!(similar("a.c", '\\').unwrap(), r"^(?:a\.c)$");
        assert_eq!(similar("(b|c)%", '\\').unwrap(), "^(?:(?:b|c).*)$");
        assert_eq!(similar("[^_%]", '\\').unwrap(), "^(?:[^_%])$");
        assert_eq!(similar("a#%b", '#').unwrap(), r"^(?:a\%b)$");
        assert!(similar("a#", '#').is_err());
    }

    #[test]
    fn separators_mark_the_part_that_substring_gives() {
        let part = |text: &str, pattern: &str| {
            let texts = [text, pattern, "#"].map(|s| Value::Text(s.to_owned()));
            similar_substring(&texts).unwrap()
        };
        assert_eq!(
            part("abcdefg", "a#\"(b_d)#\"%"),
            Value::Text("bcd".to_owned())
        );
        assert_eq!(part("abcdefg", "#\"(b_d)#\"%"), Value::Null);
        assert_eq!(
            part("abcdefg", "a#\"%#\"g"),
            Value::Text("bcdef".to_owned())
        );
    }
}
