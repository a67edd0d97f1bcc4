//! The syntax of `lquery`, such as `top.!a|b*.*{1,2}`.

use super::{Reader, Word};
use crate::datatype::Datum;
use crate::failure::{Failure, Result};
use crate::limits::LTREE_LABELS_MAX;
use crate::sqlstate::SqlState;

/// The part of a pattern between two dots.
#[derive(Default)]
pub struct Level<'a> {
    /// The alternatives. `*` has none, and matches every label.
    pub words: Vec<Word<'a>>,
    pub is_negated: bool,
    written_count: Option<(usize, usize)>,
}

impl Level<'_> {
    /// The least and the greatest number of labels that the level matches.
    pub fn count(&self) -> (usize, usize) {
        match self.written_count {
            Some(count) => count,
            None if self.words.is_empty() => (0, LTREE_LABELS_MAX),
            None => (1, 1),
        }
    }

    fn write(&self, out: &mut String) {
        out.push_str(if self.is_negated { "!" } else { "" });
        out.push_str(if self.words.is_empty() { "*" } else { "" });
        for (at, word) in self.words.iter().enumerate() {
            out.push_str(if at > 0 { "|" } else { "" });
            word.write(out);
        }
        out.push_str(&match self.written_count {
            None => return,
            Some((0, LTREE_LABELS_MAX)) if self.words.is_empty() => return,
            Some((0, LTREE_LABELS_MAX)) => "{,}".to_owned(),
            Some((low, high)) if low == high => format!("{{{low}}}"),
            Some((0, high)) => format!("{{,{high}}}"),
            Some((low, LTREE_LABELS_MAX)) => format!("{{{low},}}"),
            Some((low, high)) => format!("{{{low},{high}}}"),
        });
    }
}

/// Parses a pattern. Fails with 42601 if it is malformed.
pub fn parse(text: &str) -> Result<Vec<Level<'_>>> {
    Reader::new("lquery", text)?.levels("items", level)
}

pub(super) fn input(text: &str) -> Result<Datum> {
    let mut out = String::new();
    for (at, level) in parse(text)?.iter().enumerate() {
        out.push_str(if at > 0 { "." } else { "" });
        level.write(&mut out);
    }
    Ok(Datum::Text(out))
}

fn level<'a>(reader: &mut Reader<'a>) -> Result<Level<'a>> {
    let mut level = Level::default();
    if !reader.eat('*') {
        level.is_negated = reader.eat('!');
        while level.words.is_empty() || reader.eat('|') {
            level.words.push(reader.word()?);
        }
    }
    if reader.eat('{') {
        level.written_count = Some(count(reader)?);
    }
    Ok(level)
}

fn count(reader: &mut Reader<'_>) -> Result<(usize, usize)> {
    let low = limit(reader)?;
    let high = if reader.eat(',') {
        limit(reader)?.unwrap_or(LTREE_LABELS_MAX)
    } else {
        low.ok_or_else(|| reader.unexpected())?
    };
    let low = low.unwrap_or(0);
    if low > high {
        let detail = format!("Low limit ({low}) is greater than high limit ({high}).");
        return Err(Failure::new(SqlState::SyntaxError, "lquery syntax error").with_detail(detail));
    }
    let is_closed = reader.eat('}');
    is_closed
        .then_some((low, high))
        .ok_or_else(|| reader.unexpected())
}

fn limit(reader: &mut Reader<'_>) -> Result<Option<usize>> {
    let digits = reader.take_while(|c| c.is_ascii_digit());
    match digits.parse::<usize>() {
        _ if digits.is_empty() => Ok(None),
        Ok(limit) if limit <= LTREE_LABELS_MAX => Ok(Some(limit)),
        _ => Err(
            Failure::new(SqlState::ProgramLimitExceeded, "lquery syntax error").with_detail(
                format!("A limit exceeds the maximum allowed ({LTREE_LABELS_MAX})."),
            ),
        ),
    }
}
