//! The range of texts that a pattern with a fixed prefix can match. Indexes sort text by code point, so the texts
//! with one prefix are adjacent.

use std::ops::Bound;

use nodedb_bridge::op::ordered::Op;
use nodedb_expr::expr::Expr;
use nodedb_types::Value;

/// Analyses a call of `LIKE`, `ILIKE`, `~`, `^@` or `starts_with`. Returns the tested operand, the range of its values
/// that can match, and whether all of them match. Returns `None` for other calls and for patterns without a prefix.
pub(super) fn of_call<'e>(name: &str, arguments: &'e [Expr]) -> Option<(&'e Expr, Op, bool)> {
    let [operand, Expr::Constant(Value::Text(pattern), _), rest @ ..] = arguments else {
        return None;
    };
    let escape = match rest {
        [] => Some('\\'),
        [Expr::Constant(Value::Text(escape), _)] if escape.len() <= 1 => escape.chars().next(),
        _ => return None,
    };
    let (prefix, is_exact) = match name {
        "^@" | "starts_with" => (pattern.clone(), true),
        "~~" => of_like(pattern, escape)?,
        "~~*" => {
            let has_no_case = |c: &char| c.is_ascii() && !c.is_ascii_alphabetic();
            (
                of_like(pattern, escape)?
                    .0
                    .chars()
                    .take_while(has_no_case)
                    .collect(),
                false,
            )
        }
        "~" => (of_regex(pattern)?, false),
        _ => return None,
    };
    match operand {
        // A `char(n)` is stored without its trailing blanks, and is padded for the match.
        Expr::Call {
            function,
            arguments,
            ..
        } if function.name == "rpad" && arguments.len() == 2 => {
            Some((&arguments[0], range(prefix.trim_end_matches(' '))?, false))
        }
        _ if name == "~~" && prefix == *pattern => {
            Some((operand, Op::In(vec![Value::Text(prefix)]), true))
        }
        _ => Some((operand, range(&prefix)?, is_exact)),
    }
}

fn range(prefix: &str) -> Option<Op> {
    let mut above = prefix.trim_end_matches(char::MAX).to_owned();
    let last = above.pop()?;
    above.push((last..=char::MAX).nth(1)?);
    Some(Op::Range {
        low: Bound::Included(Value::Text(prefix.to_owned())),
        high: Bound::Excluded(Value::Text(above)),
    })
}

/// The text before the first wildcard, and whether only `%` follows it.
fn of_like(pattern: &str, escape: Option<char>) -> Option<(String, bool)> {
    let (mut prefix, mut rest) = (String::new(), pattern.chars());
    while let Some(c) = rest.next() {
        match c {
            _ if Some(c) == escape => prefix.push(rest.next()?),
            '%' | '_' => return Some((prefix, c == '%' && rest.next().is_none())),
            _ => prefix.push(c),
        }
    }
    Some((prefix, false))
}

/// The literal text after the `^` of a regular expression without alternatives.
fn of_regex(pattern: &str) -> Option<String> {
    let body = pattern
        .strip_prefix('^')
        .filter(|body| !body.contains('|'))?;
    // `SIMILAR TO` and psql put the whole pattern into a group.
    let group = body.strip_prefix("(?:").or(body.strip_prefix('('));
    let group = group.and_then(|group| group.strip_suffix(")$"));
    let mut rest = group
        .filter(|group| !group.contains(')'))
        .unwrap_or(body)
        .chars();
    let mut prefix = String::new();
    while let Some(c) = rest.next() {
        match c {
            '\\' => match rest.next().filter(char::is_ascii_punctuation) {
                Some(literal) => prefix.push(literal),
                None => break,
            },
            // A quantifier can make the last character optional, also from behind a comment.
            '*' | '?' | '{' | '(' => {
                prefix.pop();
                break;
            }
            '.' | '[' | '+' | '^' | '$' | ')' => break,
            _ => prefix.push(c),
        }
    }
    Some(prefix)
}
