//! Statements without their constants, as `pg_stat_statements` groups and shows them.
//!
//! This works on the text of a statement that has been parsed already. It runs for each new text, so it has a scanner
//! of its own, which allocates no tokens and stops at a limit.

use std::hash::{DefaultHasher, Hasher};

use nodedb_types::limits::STATEMENT_STATISTICS_TEXT_BYTES_MAX;

/// Words after which a minus is a sign.
const BEFORE_OPERAND: [&str; 12] = [
    "and", "between", "by", "else", "limit", "not", "offset", "or", "select", "then", "when",
    "where",
];
/// Words that end the list of `GROUP BY` or `ORDER BY`.
const AFTER_BY: [&str; 7] = [
    "except",
    "fetch",
    "having",
    "intersect",
    "limit",
    "offset",
    "union",
];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// White space or a comment.
    Blank,
    Word,
    Parameter,
    Number,
    String,
    Other,
}

/// Hashes a statement's text, ignoring white space, comments and letter case. Constants are ignored too, unless
/// `keeps_constants` is set. Callers set it for statements other than queries and writes.
pub fn fingerprint(text: &str, keeps_constants: bool) -> u64 {
    let mut hasher = DefaultHasher::new();
    scan(text, |piece, kind, is_constant| {
        match kind {
            Kind::Blank => return,
            _ if is_constant && !keeps_constants => hasher.write_u8(0),
            Kind::Word => piece
                .bytes()
                .for_each(|b| hasher.write_u8(b.to_ascii_lowercase())),
            _ => hasher.write(piece.as_bytes()),
        }
        hasher.write_u8(0xff);
    });
    hasher.finish()
}

/// Replaces each constant in a statement's text with a parameter, numbered after the existing ones. For example,
/// `a = $1 AND b = 5` becomes `a = $1 AND b = $2`.
pub fn without_constants(text: &str) -> String {
    rewritten(text, true)
}

/// Replaces each constant in a statement's text with a parameter, and removes comments, which can also contain values.
pub fn without_constants_or_comments(text: &str) -> String {
    rewritten(text, false)
}

fn rewritten(text: &str, keeps_comments: bool) -> String {
    let mut last = 0u64;
    scan(text, |piece, kind, _| {
        if kind == Kind::Parameter {
            last = last.max(piece[1..].parse::<u32>().unwrap_or(0).into());
        }
    });
    let mut out = String::new();
    scan(text, |piece, kind, is_constant| {
        if is_constant {
            last += 1;
            out.push_str(&format!("${last}"));
        } else if kind == Kind::Blank && !keeps_comments && piece.starts_with(['-', '/']) {
            out.push(' ')
        } else {
            out.push_str(piece)
        }
    });
    out.truncate(out.floor_char_boundary(STATEMENT_STATISTICS_TEXT_BYTES_MAX));
    out.trim().to_owned()
}

/// Calls `visit` with each piece, its kind, and whether it is a constant. Positions in `ORDER BY` are none.
fn scan(mut text: &str, mut visit: impl FnMut(&str, Kind, bool)) {
    let (mut before, mut before_kind, mut is_in_by, mut read) = ("", Kind::Other, false, 0);
    let mut braces = 0usize;
    let is_any = |word: &str, all: &[&str]| all.iter().any(|one| one.eq_ignore_ascii_case(word));
    while !text.is_empty() && !text.starts_with('\0') && read < STATEMENT_STATISTICS_TEXT_BYTES_MAX
    {
        let may_be_signed = match before_kind {
            Kind::Other => !before.ends_with([')', ']', '"']),
            Kind::Word => text.starts_with('-') && is_any(before, &BEFORE_OPERAND),
            _ => false,
        };
        let (kind, length) = if braces > 0 && text.starts_with('"') {
            // In an object literal this is a string of JSON, not a name.
            (Kind::String, quoted(text.as_bytes(), 0, true))
        } else {
            next(text.as_bytes(), may_be_signed)
        };
        let (piece, rest) = text.split_at(text.ceil_char_boundary(length));
        let is_constant = match kind {
            Kind::String => true,
            Kind::Number => !(is_in_by && is_any(before, &["by", ","])),
            Kind::Word => {
                is_any(piece, &["true", "false", "null"]) && !is_any(before, &["is", "not"])
            }
            _ => false,
        };
        braces = (braces + usize::from(piece == "{")).saturating_sub(usize::from(piece == "}"));
        visit(piece, kind, is_constant);
        read += if is_constant { 2 } else { piece.len() };
        if kind != Kind::Blank {
            is_in_by = is_any(piece, &["by"])
                || is_in_by && !is_any(piece, &["(", ")"]) && !is_any(piece, &AFTER_BY);
            (before, before_kind) = (piece, kind);
        }
        text = rest;
    }
}

/// A word, a constant, a quoted name, a blank or a symbol.
pub struct Piece<'a> {
    pub text: &'a str,
    /// Whether it is a keyword or an unquoted name.
    pub is_word: bool,
    /// Whether it is white space or a comment.
    pub is_blank: bool,
}

/// Splits any text into pieces, which give the text again when they are joined. Each character of an operator is one.
pub fn pieces(mut rest: &str) -> impl Iterator<Item = Piece<'_>> {
    std::iter::from_fn(move || {
        let (kind, length) = (!rest.is_empty()).then(|| next(rest.as_bytes(), false))?;
        let text;
        (text, rest) = rest.split_at(rest.ceil_char_boundary(length));
        Some(Piece {
            text,
            is_word: kind == Kind::Word,
            is_blank: kind == Kind::Blank,
        })
    })
}

/// The kind and the length of the piece that the text begins with.
pub(crate) fn next(text: &[u8], may_be_signed: bool) -> (Kind, usize) {
    let run = |from: usize, wanted: fn(&u8) -> bool| {
        from + text[from..].iter().take_while(|b| wanted(b)).count()
    };
    let is_letter = |b: &u8| b.is_ascii_alphanumeric() || *b == b'_' || !b.is_ascii();
    match text {
        [b'-', b'-', ..] => (Kind::Blank, run(2, |b| *b != b'\n')),
        [b'/', b'*', ..] => (Kind::Blank, comment(text)),
        [b'"', ..] => (Kind::Other, quoted(text, 0, false)),
        [b'\'', ..] => (Kind::String, quoted(text, 0, false)),
        [b'e' | b'E', b'\'', ..] => (Kind::String, quoted(text, 1, true)),
        [b'b' | b'B' | b'x' | b'X' | b'n' | b'N', b'\'', ..] => {
            (Kind::String, quoted(text, 1, false))
        }
        [b'u' | b'U', b'&', b'\'', ..] => (Kind::String, quoted(text, 2, false)),
        [b'$', b'0'..=b'9', ..] => (Kind::Parameter, run(1, u8::is_ascii_digit)),
        [b'$', ..] if text.get(run(1, is_letter)) == Some(&b'$') => {
            let (tag, body) = text.split_at(run(1, is_letter) + 1);
            let end = body.windows(tag.len()).position(|window| window == tag);
            (
                Kind::String,
                end.map_or(text.len(), |end| end + 2 * tag.len()),
            )
        }
        [b'-', b'0'..=b'9', ..] if may_be_signed => (Kind::Number, 1 + next(&text[1..], false).1),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let end = run(0, |b| b.is_ascii_digit() || *b == b'.');
            match &text[end..] {
                [b'e' | b'E', b'+' | b'-' | b'0'..=b'9', ..] => {
                    (Kind::Number, run(end + 2, u8::is_ascii_digit))
                }
                _ => (Kind::Number, end),
            }
        }
        [first, ..] if first.is_ascii_whitespace() => {
            (Kind::Blank, run(0, u8::is_ascii_whitespace))
        }
        [first, ..] if is_letter(first) => (
            Kind::Word,
            text.iter()
                .take_while(|b| is_letter(b) || **b == b'$')
                .count(),
        ),
        _ => (Kind::Other, 1),
    }
}

/// The end of a quoted text whose opening quote is at `open`.
fn quoted(text: &[u8], open: usize, has_escapes: bool) -> usize {
    let (quote, mut at) = (text[open], open + 1);
    while let Some(&byte) = text.get(at) {
        at += match byte {
            b'\\' if has_escapes => 2,
            _ if byte != quote => 1,
            _ if text.get(at + 1) == Some(&quote) => 2,
            _ => return at + 1,
        };
    }
    text.len()
}

/// The end of a block comment. They nest.
fn comment(text: &[u8]) -> usize {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 && at < text.len() {
        match &text[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constants_become_parameters() {
        for (text, shown) in [
            (
                "SELECT a-1, -2.5e-3, t1.b FROM t1 WHERE c = $2",
                "SELECT a-$3, $4, t1.b FROM t1 WHERE c = $2",
            ),
            (
                r"select 'it''s', E'\'é', $x$ ' $x$, true, x IS NULL",
                "select $1, $2, $3, $4, x IS NULL",
            ),
            (
                "SELECT \"1'\" /* ' /* */ */ ORDER BY 1, 2 LIMIT 3",
                "SELECT \"1'\" /* ' /* */ */ ORDER BY 1, 2 LIMIT $1",
            ),
        ] {
            assert_eq!(without_constants(text), shown);
        }
    }

    #[test]
    fn documents_and_comments_can_hold_values() {
        let text = r#"INSERT/* pw */INTO "d" {"card": "4\"1", b: {c: "}"}} RETURNING "e" -- pw"#;
        let shown = r#"INSERT INTO "d" {$1: $2, b: {c: $3}} RETURNING "e""#;
        assert_eq!(without_constants_or_comments(text), shown);
    }

    #[test]
    fn fingerprints_ignore_constants_and_layout() {
        let of = |text| fingerprint(text, false);
        assert_eq!(
            of("SELECT a FROM t WHERE b = 1"),
            of("select a\nfrom t where b='x' -- why")
        );
        assert_ne!(
            of("SELECT a FROM t ORDER BY 1"),
            of("SELECT a FROM t ORDER BY 2")
        );
        assert_ne!(
            fingerprint("SET a = 1", true),
            fingerprint("SET a = 2", true)
        );
    }
}
