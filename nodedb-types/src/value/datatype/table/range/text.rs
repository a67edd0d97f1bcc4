//! Ranges as text: `[1,5)`, `(,"a b"]`, `empty`; and multiranges: `{[1,2), [4,5)}`.

use std::iter::Peekable;
use std::str::Chars;

use super::{Bound, Kind, Range, merged, ranges, value};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::text::Style;
use crate::value::{DataType, Value};
use crate::{budget, text};

/// Parses the text of a range or multirange value, using a session's settings.
pub(crate) fn parse_in(text: &str, of: DataType, style: &Style) -> Result<Value> {
    let kind = Kind::of_either(of).ok_or_else(|| Failure::internal("no range type"))?;
    Ok(value(of, &parse(text, kind, of, style)?))
}

/// Appends the text of a range or multirange value, using a session's settings.
pub(crate) fn format_in(value: &Value, style: &Style, out: &mut String) {
    let of = value.data_type_hint();
    let is_multirange = of.and_then(Kind::of_either).map(|kind| kind.multirange) == of;
    format(
        &ranges(value).unwrap_or_default(),
        is_multirange,
        style,
        out,
    );
}

pub(super) fn parse(text: &str, kind: Kind, of: DataType, style: &Style) -> Result<Vec<Range>> {
    let mut reader = Reader(text.chars().peekable());
    let (what, written) = if of == kind.multirange {
        ("multirange", reader.list())
    } else {
        ("range", reader.range().map(|range| vec![range]))
    };
    let Some(written) = written.filter(|_| reader.next().is_none()) else {
        let message = format!("malformed {what} literal: \"{text}\"");
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
    };
    let read = |text: Option<String>| {
        text.map_or(Ok(Value::Null), |text| {
            text::parse_in(&text, &kind.subtype, style)
        })
    };
    let mut all = Vec::new();
    for [(lower, has_lower), (upper, has_upper)] in written.into_iter().flatten() {
        let lower = Bound::lower(read(lower)?, has_lower)?;
        all.extend(Range::new(lower, Bound::upper(read(upper)?, has_upper)?)?);
    }
    Ok(merged(all))
}

/// The text of each bound, if it has one, and whether it is inclusive. `None` for `empty`.
type Written = Option<[(Option<String>, bool); 2]>;

/// Its methods return `None` for malformed text.
struct Reader<'a>(Peekable<Chars<'a>>);

impl Reader<'_> {
    /// The next character that is not a blank.
    fn next(&mut self) -> Option<char> {
        self.0.find(|c| !c.is_ascii_whitespace())
    }

    fn list(&mut self) -> Option<Vec<Written>> {
        self.next().filter(|c| *c == '{')?;
        while self.0.next_if(char::is_ascii_whitespace).is_some() {}
        let mut all = Vec::new();
        let mut behind = self.0.next_if_eq(&'}').unwrap_or(',');
        while behind == ',' {
            budget::tick();
            all.push(self.range()?);
            behind = self.next()?;
        }
        (behind == '}').then_some(all)
    }

    fn range(&mut self) -> Option<Written> {
        let open = self.next()?;
        if !matches!(open, '[' | '(') {
            let word: String = [open].into_iter().chain(self.0.by_ref().take(4)).collect();
            return word.eq_ignore_ascii_case("empty").then_some(None);
        }
        let (lower, comma) = self.bound()?;
        let (upper, close) = self.bound()?;
        (comma == ',' && close != ',')
            .then_some(Some([(lower, open == '['), (upper, close == ']')]))
    }

    /// The text of a bound and the character that ends it.
    fn bound(&mut self) -> Option<(Option<String>, char)> {
        let (mut text, mut is_quoted) = (None::<String>, false);
        loop {
            let own = match self.0.next()? {
                end @ (',' | ')' | ']') if !is_quoted => return Some((text, end)),
                '\\' => Some(self.0.next()?),
                '"' if is_quoted && self.0.next_if_eq(&'"').is_some() => Some('"'),
                '"' => {
                    is_quoted = !is_quoted;
                    None
                }
                other => Some(other),
            };
            text.get_or_insert_default().extend(own);
        }
    }
}

pub(super) fn format(all: &[Range], is_multirange: bool, style: &Style, out: &mut String) {
    // Of the characters that need quotes, the subtypes have only blanks.
    let bound = |bound: &Bound, out: &mut String| {
        let start = out.len();
        text::format_in(&bound.value, style, out);
        if out[start..].contains(' ') {
            out.insert(start, '"');
            out.push('"');
        }
    };
    if all.is_empty() && !is_multirange {
        return out.push_str("empty");
    }
    out.extend(is_multirange.then_some('{'));
    for (at, Range { lower, upper }) in all.iter().enumerate() {
        out.extend((at > 0).then_some(','));
        out.push(if lower.is_inclusive() { '[' } else { '(' });
        bound(lower, out);
        out.push(',');
        bound(upper, out);
        out.push(if upper.is_inclusive() { ']' } else { ')' });
    }
    out.extend(is_multirange.then_some('}'));
}
