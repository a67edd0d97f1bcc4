//! Splits SQL into tokens, and finds where a statement ends: at a semicolon outside of quotes, comments, parentheses and
//! `BEGIN ATOMIC … END`.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A keyword, or a name without quotes.
    Word,
    QuotedName,
    /// A string literal, in single quotes or dollar quotes. Inside braces, double quotes also form a string.
    Text,
    Number,
    Comment,
    Space,
    /// A single character that is not part of any other kind of token, such as `;` or `(`.
    Symbol,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Token<'t> {
    pub kind: Kind,
    pub text: &'t str,
    /// The byte offset at which the token starts in the SQL text.
    pub start: usize,
    /// Whether the token is an unclosed quote or comment. It then extends to the end of the text.
    pub is_open: bool,
}

impl Token<'_> {
    /// Whether the token is the keyword or symbol `text`. Keywords are compared without regard to case.
    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }

    pub fn is_blank(&self) -> bool {
        matches!(self.kind, Kind::Space | Kind::Comment)
    }
}

/// Splits SQL text into tokens. It accepts any input, and every byte belongs to a token, including white space and
/// comments.
pub fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let (mut start, mut braces) = (0, 0usize);
    std::iter::from_fn(move || {
        let rest = &text.as_bytes()[start..];
        let run = |is_part: fn(u8) -> bool| Some(rest.iter().take_while(|b| is_part(**b)).count());
        let (kind, length) = match *rest.first()? {
            b'\'' => (Kind::Text, skip_quoted(rest, b'\'')),
            b'e' | b'E' if rest.get(1) == Some(&b'\'') => {
                (Kind::Text, skip_escaped(&rest[1..], b'\'').map(|n| n + 1))
            }
            // A word may hold dollars, and may end with an E before a quote.
            first if is_letter(first) => {
                let is_part = |b| is_letter(b) || b.is_ascii_digit() || b == b'$';
                (Kind::Word, run(is_part))
            }
            b'0'..=b'9' => (Kind::Number, run(|b| b.is_ascii_digit() || b == b'.')),
            b'"' if braces > 0 => (Kind::Text, skip_escaped(rest, b'"')),
            b'"' => (Kind::QuotedName, skip_quoted(rest, b'"')),
            b'-' if rest.starts_with(b"--") => (Kind::Comment, run(|b| b != b'\n' && b != b'\r')),
            b'/' if rest.starts_with(b"/*") => (Kind::Comment, skip_comment(rest)),
            b'$' => match skip_dollar(rest) {
                Some(1) => (Kind::Symbol, Some(1)),
                length => (Kind::Text, length),
            },
            first if first.is_ascii_whitespace() => (Kind::Space, run(|b| b.is_ascii_whitespace())),
            first => {
                braces += usize::from(first == b'{');
                braces = braces.saturating_sub(usize::from(first == b'}'));
                (Kind::Symbol, Some(1))
            }
        };
        let token = Token {
            kind,
            text: &text[start..start + length.unwrap_or(rest.len())],
            start,
            is_open: length.is_none(),
        };
        start = token.end();
        Some(token)
    })
}

/// The tokens that are neither spaces nor comments.
pub fn words(text: &str) -> impl Iterator<Item = Token<'_>> {
    tokens(text).filter(|token| !token.is_blank())
}

/// Returns the offset just after the first complete statement, or `None` if the statement is unfinished.
pub fn end_of_statement(text: &str) -> Option<usize> {
    let end = first_boundary(text, false)?;
    Some(end.end())
}

/// Returns the semicolon that ends the first statement. If `stops_at_backslash` is set and a backslash comes earlier,
/// returns the backslash instead.
pub fn first_boundary(text: &str, stops_at_backslash: bool) -> Option<Token<'_>> {
    let (mut depth, mut body) = (0usize, Body::default());
    for token in tokens(text) {
        match (token.kind, token.text) {
            (Kind::Word, word) if depth == 0 => body.see(word.as_bytes()),
            (Kind::Symbol, "(") => depth += 1,
            (Kind::Symbol, ")") => depth = depth.saturating_sub(1),
            (Kind::Symbol, ";") if depth == 0 && body.depth == 0 => return Some(token),
            (Kind::Symbol, "\\") if stops_at_backslash => return Some(token),
            _ => {}
        }
    }
    None
}

/// Whether a line is one of the commands `\restrict KEY` and `\unrestrict KEY`, between which pg_dump puts its output.
pub fn is_restriction(line: &str) -> bool {
    let words = Vec::from_iter(line.split_whitespace());
    matches!(words[..], ["\\restrict" | "\\unrestrict", key] if key.chars().all(char::is_alphanumeric))
}

/// Follows the words of a statement to tell whether they are in the unquoted body of a routine. Like psql, it takes
/// every unquoted `end` for the keyword, so both split a dump at the same places.
#[derive(Default)]
struct Body<'t> {
    last: &'t [u8],
    /// How many words it has seen.
    words: usize,
    is_routine: bool,
    /// The `END`s that are still to come.
    depth: usize,
}

impl<'t> Body<'t> {
    fn see(&mut self, word: &'t [u8]) {
        let last = std::mem::replace(&mut self.last, word);
        let is = |word: &[u8], one: &str| word.eq_ignore_ascii_case(one.as_bytes());
        self.words += 1;
        if self.words == 2 && is(last, "create") || self.words == 4 && is(last, "replace") {
            self.is_routine |= is(word, "function") || is(word, "procedure");
        } else if self.depth > 0 {
            self.depth += usize::from(is(word, "case") || is(word, "begin"));
            self.depth -= usize::from(is(word, "end"));
        } else if self.is_routine && is(last, "begin") && is(word, "atomic") {
            self.depth += 1;
        }
    }
}

/// True when there is nothing but blanks and comments.
pub fn is_blank(text: &str) -> bool {
    matches!(skip_blank(text).trim_end(), "" | ";")
}

/// Skips the white space and complete comments at the start of a text.
pub fn skip_blank(text: &str) -> &str {
    let mut rest = text.trim_start();
    loop {
        let after = if rest.starts_with("--") {
            rest.split_once(['\n', '\r']).map_or("", |(_, after)| after)
        } else if let Some(n) = rest
            .strip_prefix("/*")
            .and_then(|_| skip_comment(rest.as_bytes()))
        {
            &rest[n..]
        } else {
            return rest;
        };
        rest = after.trim_start();
    }
}

/// Length of a quoted run, doubled quotes inside; `None` while it is open.
fn skip_quoted(rest: &[u8], quote: u8) -> Option<usize> {
    let mut at = 1;
    loop {
        at += rest[at..].iter().position(|&b| b == quote)? + 1;
        if rest.get(at) != Some(&quote) {
            return Some(at);
        }
        at += 1;
    }
}

fn is_letter(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

/// Length of a quoted run in which a backslash escapes too; `None` while it is open.
fn skip_escaped(rest: &[u8], quote: u8) -> Option<usize> {
    let mut at = 1;
    loop {
        at += match *rest.get(at)? {
            b'\\' => 2,
            b if b == quote && rest.get(at + 1) == Some(&quote) => 2,
            b if b == quote => return Some(at + 1),
            _ => 1,
        };
    }
}

/// Length of a comment; comments nest.
fn skip_comment(rest: &[u8]) -> Option<usize> {
    let (mut depth, mut at) = (0usize, 0);
    while at + 1 < rest.len() {
        match &rest[at..at + 2] {
            b"/*" => {
                depth += 1;
                at += 2;
            }
            b"*/" => {
                depth -= 1;
                at += 2;
                if depth == 0 {
                    return Some(at);
                }
            }
            _ => at += 1,
        }
    }
    None
}

/// Length of a dollar-quoted text, or 1 when this dollar starts none (`$1`).
fn skip_dollar(rest: &[u8]) -> Option<usize> {
    let tag = rest[1..]
        .iter()
        .position(|&b| !(is_letter(b) || b.is_ascii_digit()));
    let Some(length) = tag else { return Some(1) };
    let names = !rest.get(1).is_some_and(u8::is_ascii_digit);
    if rest[length + 1] != b'$' || !names {
        return Some(1);
    }
    let tag = &rest[..length + 2];
    let body = &rest[tag.len()..];
    let end = body.windows(tag.len()).position(|window| window == tag)?;
    Some(tag.len() + end + tag.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends() {
        for (text, end) in [
            ("SELECT 1;", Some(9)),
            ("SELECT 1", None),
            ("SELECT ';';", Some(11)),
            ("SELECT 'it''s;", None),
            ("SELECT \";\";x", Some(11)),
            ("-- ;\nSELECT 1;", Some(14)),
            ("/* ; /* ; */ ; */;", Some(18)),
            ("/* ;", None),
            ("SELECT $1;", Some(10)),
            ("SELECT $$;$$;", Some(13)),
            ("SELECT $a$;$$;$a$;", Some(18)),
            ("f(;);", Some(5)),
            (r"E'\';''\\';", Some(11)),
            (r"date'\';", Some(8)),
            ("a$b$;$b$;", Some(5)),
            ("$é$;$é$;", Some(10)),
            ("--\r';\n", None),
            ("$", None),
            (
                "create function f() begin atomic select case 1 end; end;",
                Some(56),
            ),
            ("begin atomic; end;", Some(13)),
            (
                "create procedure p() begin atomic select 1 as end; end;",
                Some(50),
            ),
            (
                "create procedure p() begin atomic select 1 as \"end\"; end;",
                Some(57),
            ),
            (r#"{a: "\";"} "\";"#, Some(15)),
        ] {
            assert_eq!(end_of_statement(text), end, "{text}");
        }
    }

    #[test]
    fn tokens_cover_any_text() {
        let parts = [
            "é", "'", "\"", "$", "\\", "e", "--", "/*", "*/", "{", "1", "\n",
        ];
        for number in 0..parts.len().pow(4) {
            let part = |place| parts[number / parts.len().pow(place) % parts.len()];
            let text: String = (0..4).map(part).collect();
            assert_eq!(tokens(&text).map(|t| t.text).collect::<String>(), text);
        }
    }

    #[test]
    fn blanks() {
        assert!(is_blank(" -- x\n /* y */ ; "));
        assert!(is_blank(""));
        assert!(!is_blank("SELECT 1"));
        assert!(!is_blank("/* open"));
        assert!(!is_blank("SELECT '*/'"));
        assert_eq!(skip_blank(" -- x\n\\d t"), "\\d t");
    }
}
