//! Text to tokens.
//!
//! The tokenizer is sqlparser's, but for two rules. In PostgreSQL an operator ends where a comment
//! begins in it, and the tokenizer reads `>--` as one operator and the comment's text as SQL. So
//! such an operator is cut, and the text is read again from the comment on. What comes behind it
//! is read in pieces of twice the length each, which keeps the work linear in the text's length
//! however many such comments there are.
//!
//! Between braces a text in double quotes is a JSON string, which `\"` does not end. Such a string is
//! read here, and the text behind it is read again in the same way.
//!
//! The parsers get the tokens in a normal form: without white space, with one kind of string literal, and with
//! operators cut as PostgreSQL cuts them.

use sqlparser::tokenizer::{
    Location, Span, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace,
};

use nodedb_types::budget;

use crate::dialect::TOKENIZING;
use crate::operator;

/// Bytes of the first piece that is read behind a cut operator.
const PIECE_BYTES: usize = 64;

/// Work of reading one token, in the units of [`budget`].
const TOKEN_UNITS: usize = 8;

/// Splits SQL text into tokens with their positions. White space is dropped, all string literals get one form, and
/// operators are split as in PostgreSQL.
pub(crate) fn tokenize(text: &str) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    let read = read_all(text)?;
    budget::reserve(size_of_val(&read[..]));
    let mut read = crate::unicode::decode_all(read)?;
    join_operators(text, &mut read);
    continue_escapes(&mut read)?;
    let mut tokens: Vec<TokenWithSpan> = Vec::with_capacity(read.len());
    let mut is_new_line = false;
    for TokenWithSpan { token, span } in budget::ticking(read) {
        if let Some(symbol) = operator::symbol(&token) {
            let length = signs_begin(symbol);
            tokens.push(operator_at(&symbol[..length], span.start));
            for at in length..symbol.len() {
                tokens.push(operator_at(&symbol[at..=at], behind(span.start, at)));
            }
            is_new_line = false;
            continue;
        }
        let token = match (token, &mut tokens[..]) {
            (Token::Whitespace(space), _) => {
                is_new_line |= matches!(
                    space,
                    Whitespace::Newline | Whitespace::SingleLineComment { .. }
                );
                continue;
            }
            // A literal goes on in the next line.
            (
                Token::SingleQuotedString(more),
                [
                    ..,
                    TokenWithSpan {
                        token:
                            Token::SingleQuotedString(text)
                            | Token::SingleQuotedByteStringLiteral(text)
                            | Token::HexStringLiteral(text),
                        span: whole,
                    },
                ],
            ) if is_new_line => {
                text.push_str(&more);
                whole.end = span.end;
                is_new_line = false;
                continue;
            }
            (Token::EscapedStringLiteral(text), _) => Token::SingleQuotedString(text),
            // `N'text'` has the type `character`, whose trailing blanks do not count.
            (Token::NationalStringLiteral(text), _) => {
                let at = Span::new(span.start, behind(span.start, 1));
                tokens.push(TokenWithSpan::new(Token::make_word("bpchar", None), at));
                Token::SingleQuotedString(text)
            }
            (Token::DollarQuotedString(text), _) => Token::SingleQuotedString(text.value),
            // sqlparser reads `?1` as a parameter.
            (Token::Placeholder(name), _) if name.len() > 1 && name.starts_with('?') => {
                tokens.push(operator_at("?", span.start));
                Token::Number(name[1..].to_owned(), false)
            }
            // sqlparser has no negative type modifiers. GeoAlchemy writes an unknown SRID as in `geometry(Point, -1)`.
            (Token::Number(digits, _), [.., name, open, _, comma, minus])
                if minus.token == Token::Minus
                    && (&open.token, &comma.token) == (&Token::LParen, &Token::Comma)
                    && matches!(&name.token, Token::Word(word) if ["geometry", "geography"].iter().any(|own| word.value.eq_ignore_ascii_case(own))) =>
            {
                minus.token = Token::Number(format!("-{digits}"), false);
                continue;
            }
            (Token::SingleQuotedString(digits), before) if is_modifier(before, &digits) => {
                Token::Number(digits, false)
            }
            // The older form of `f(a => 1)`.
            (Token::Assignment, _) => Token::RArrow,
            (token, _) => token,
        };
        is_new_line = false;
        tokens.push(TokenWithSpan::new(token, span));
    }
    crate::word::clear_keywords(&mut tokens);
    Ok(tokens)
}

/// Whether a string after the tokens `before` is a precision or a scale, as in `numeric('5', '2')`.
fn is_modifier(before: &[TokenWithSpan], text: &str) -> bool {
    let opening = match before {
        [rest @ .., precision, comma]
            if comma.token == Token::Comma && matches!(precision.token, Token::Number(..)) =>
        {
            rest
        }
        _ => before,
    };
    matches!(opening, [.., previous, name, open] if open.token == Token::LParen
        && previous.token != Token::Period
        && crate::grammar::is_any(&name.token, "numeric decimal dec"))
        && text.bytes().all(|byte| byte.is_ascii_digit())
        && !text.is_empty()
}

/// Decodes the backslashes in the strings that continue an `E'…'` in the next lines.
fn continue_escapes(tokens: &mut [TokenWithSpan]) -> Result<(), TokenizerError> {
    let mut has_escapes = false;
    for TokenWithSpan { token, span } in tokens {
        match token {
            Token::Whitespace(_) => {}
            Token::SingleQuotedString(text) if has_escapes => {
                let written = format!("E'{}'", text.replace('\'', "''"));
                budget::scan(written.len());
                match Tokenizer::new(TOKENIZING, &written).tokenize().as_deref() {
                    Ok([Token::EscapedStringLiteral(decoded)]) => text.clone_from(decoded),
                    _ => {
                        let (message, location) =
                            ("invalid escape in a string".to_owned(), span.start);
                        return Err(TokenizerError { message, location });
                    }
                }
            }
            other => has_escapes = matches!(other, Token::EscapedStringLiteral(_)),
        }
    }
    Ok(())
}

/// Where the signs at the end of an operator begin that are not part of it: in `a>-1` and `j->-1` the sign belongs to
/// the number. As in PostgreSQL, an operator with one of the rarer characters keeps its signs.
fn signs_begin(operator: &str) -> usize {
    if operator.contains(['~', '!', '@', '#', '%', '^', '&', '|', '`', '?']) {
        operator.len()
    } else {
        operator.trim_end_matches(['+', '-']).len().max(1)
    }
}

/// All tokens, white space included.
fn read_all(text: &str) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    let mut tokens = Vec::new();
    let mut from = Location::new(1, 1);
    let mut rest = text;
    let mut piece = rest.len();
    let mut braces = 0;
    loop {
        let part = &rest[..rest.floor_char_boundary(piece)];
        let mut read = Vec::new();
        let counted = |token| {
            budget::spend(TOKEN_UNITS);
            token
        };
        budget::scan(part.len());
        let outcome = Tokenizer::new(TOKENIZING, part)
            .tokenize_with_location_into_buf_with_mapper(&mut read, counted);
        let comment = commented(&read);
        let trusted = comment.map_or(read.len(), |(at, _)| at);
        let has_failed = comment.is_none() && outcome.is_err();
        if let Some(at) = doubtful_string(&read[..trusted], braces, has_failed) {
            let start = read[..at]
                .last()
                .map_or(Location::new(1, 1), |token| token.span.end);
            let begin = LineStarts::new(rest).byte(start);
            if let Some((string, length)) = json_string(&rest[begin..], moved(start, from)) {
                braces = read[..at].iter().fold(braces, open_braces);
                tokens.extend(read.drain(..at).map(|token| token_moved(token, from)));
                from = string.span.end;
                tokens.push(string);
                (rest, piece) = (&rest[begin + length..], PIECE_BYTES);
                continue;
            }
            if at < read.len() {
                return Err(TokenizerError {
                    message: "Unterminated string literal".to_owned(),
                    location: moved(start, from),
                });
            }
        }
        // Of a part's tokens only the last may be another one in the whole, and an operator with a
        // comment in it is cut in the same place however long it is.
        let Some((at, length)) = comment else {
            if part.len() < rest.len() {
                piece *= 2;
                continue;
            }
            outcome.map_err(|error| TokenizerError {
                location: moved(error.location, from),
                ..error
            })?;
            if rest.len() == text.len() {
                return Ok(read);
            }
            budget::reserve(size_of_val(&read[..]));
            tokens.extend(read.into_iter().map(|token| token_moved(token, from)));
            return Ok(tokens);
        };
        let start = read[at].span.start;
        let begin = LineStarts::new(rest).byte(start);
        let end = begin + length;
        braces = read[..at].iter().fold(braces, open_braces);
        let kept = read.drain(..at);
        tokens.extend(kept.map(|token| token_moved(token, from)));
        let start = moved(start, from);
        tokens.push(operator_at(&rest[begin..end], start));
        from = behind(start, length);
        rest = &rest[end..];
        piece = PIECE_BYTES;
    }
}

/// The number of braces that are open behind a token.
fn open_braces(before: usize, token: &TokenWithSpan) -> usize {
    match token.token {
        Token::LBrace => before + 1,
        Token::RBrace => before.saturating_sub(1),
        _ => before,
    }
}

/// The first token between braces that may be a misread JSON string: one with a backslash, or the one
/// at which the tokenizer has failed.
fn doubtful_string(tokens: &[TokenWithSpan], mut braces: usize, has_failed: bool) -> Option<usize> {
    let found = tokens.iter().position(|token| {
        braces = open_braces(braces, token);
        braces > 0 && matches!(&token.token, Token::Word(word) if word.value.contains('\\'))
    });
    found.or((has_failed && braces > 0).then_some(tokens.len()))
}

/// The JSON string that a text begins with, as a quoted word that keeps its escapes, and its bytes.
fn json_string(text: &str, start: Location) -> Option<(TokenWithSpan, usize)> {
    let mut chars = text.strip_prefix('"')?.chars();
    let mut value = String::new();
    loop {
        match chars.next()? {
            '\\' => value.extend(['\\', chars.next()?]),
            '"' if chars.as_str().starts_with('"') => value.extend(chars.next()),
            '"' => break,
            other => value.push(other),
        }
    }
    let length = text.len() - chars.as_str().len();
    let end = text[..length].chars().fold(start, |at, c| match c {
        '\n' => Location::new(at.line + 1, 1),
        _ => behind(at, 1),
    });
    let word = Token::make_word(&value, Some('"'));
    Some((TokenWithSpan::new(word, Span::new(start, end)), length))
}

/// The first operator with a comment in it, and the bytes in front of that.
fn commented(tokens: &[TokenWithSpan]) -> Option<(usize, usize)> {
    tokens.iter().enumerate().find_map(|(i, token)| {
        let Token::CustomBinaryOperator(text) = &token.token else {
            return None;
        };
        let comment = [text.find("--"), text.find("/*")];
        Some((i, comment.into_iter().flatten().min()?))
    })
}

/// Makes one token of each run of operators. White space must still be among the tokens.
fn join_operators(text: &str, tokens: &mut Vec<TokenWithSpan>) {
    let mut lines = LineStarts::new(text);
    let mut source = |span: Span| {
        let found = text.get(lines.byte(span.start)..lines.byte(span.end));
        found.unwrap_or_default()
    };
    tokens.dedup_by(|next, last| {
        let is_open = matches!(last.token, Token::CustomBinaryOperator(_));
        if !is_open && operator::symbol(&last.token).is_none()
            || operator::symbol(&next.token).is_none()
        {
            return false;
        }
        // The text is needed, because `!=` and `<>` have one token.
        if !is_open {
            last.token = Token::CustomBinaryOperator(source(last.span).to_owned());
        }
        if let Token::CustomBinaryOperator(all) = &mut last.token {
            all.push_str(source(next.span));
        }
        last.span.end = next.span.end;
        true
    });
}

/// The token of an operator at a place.
fn operator_at(symbol: &str, at: Location) -> TokenWithSpan {
    let span = Span::new(at, behind(at, symbol.len()));
    TokenWithSpan::new(operator::token(symbol), span)
}

/// A place some characters further in the same line.
fn behind(at: Location, length: usize) -> Location {
    Location::new(at.line, at.column + length as u64)
}

fn token_moved(token: TokenWithSpan, from: Location) -> TokenWithSpan {
    let span = Span::new(moved(token.span.start, from), moved(token.span.end, from));
    TokenWithSpan::new(token.token, span)
}

/// A place in a piece of the text that begins at `from`, as one in the text.
fn moved(at: Location, from: Location) -> Location {
    match at.line {
        1 => Location::new(from.line, from.column + at.column - 1),
        line => Location::new(from.line + line - 1, at.column),
    }
}

/// Converts the tokenizer's line and column locations into byte offsets in the text.
pub(crate) struct LineStarts<'a> {
    text: &'a str,
    line: u64,
    start: usize,
    /// The last column that was asked for in this line, from 0, and its byte.
    last: (usize, usize),
}

impl<'a> LineStarts<'a> {
    pub(crate) fn new(text: &'a str) -> LineStarts<'a> {
        LineStarts {
            text,
            line: 1,
            start: 0,
            last: (0, 0),
        }
    }

    /// Returns the byte offset of a location. A call must not ask for an earlier line than the previous call did. Reading
    /// the statements in order satisfies this.
    pub(crate) fn byte(&mut self, at: Location) -> usize {
        while self.line < at.line {
            match self.text[self.start..].find('\n') {
                Some(n) => self.start += n + 1,
                None => return self.text.len(),
            }
            self.line += 1;
            self.last = (0, self.start);
        }
        let column = at.column.saturating_sub(1) as usize;
        let (passed, from) = if self.last.0 <= column {
            self.last
        } else {
            (0, self.start)
        };
        let rest = &self.text[from..];
        let within = rest.char_indices().nth(column - passed);
        self.last = (column, from + within.map_or(rest.len(), |(i, _)| i));
        self.last.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The visible tokens and where they begin.
    fn read(text: &str) -> Vec<(String, u64, u64)> {
        read_all(text)
            .unwrap()
            .into_iter()
            .filter(|t| !matches!(t.token, Token::Whitespace(_)))
            .map(|t| {
                let at = t.span.start;
                (t.token.to_string(), at.line, at.column)
            })
            .collect()
    }

    fn of(tokens: &[(&str, u64, u64)]) -> Vec<(String, u64, u64)> {
        let owned = |&(text, line, column): &(&str, u64, u64)| (text.to_owned(), line, column);
        tokens.iter().map(owned).collect()
    }

    #[test]
    fn a_comment_ends_an_operator() {
        let expected = of(&[
            ("é", 1, 1),
            (">", 1, 2),
            ("é", 2, 1),
            ("-", 2, 2),
            ("1", 2, 7),
        ]);
        assert_eq!(read("é>--it's\né-/**/1"), expected);
        let expected = of(&[("a", 1, 1), ("->>", 1, 2), ("1", 1, 10)]);
        assert_eq!(read("a->>/*;*/1"), expected);
        assert_eq!(
            read("'>--' \">--\" $$>--$$ /*>--*/ -- >--"),
            of(&[("'>--'", 1, 1), ("\">--\"", 1, 7), ("$$>--$$", 1, 13),])
        );
        assert_eq!(
            tokenize("1>-- '\n '").unwrap_err().location,
            Location::new(2, 2)
        );
    }

    #[test]
    fn many_comments_are_read_in_linear_time() {
        // Longer than a piece, so that strings and comments are cut by its end.
        let term = format!(
            "1>--it's {}\n'{}'<>/*'*/\n",
            "é".repeat(90),
            "x--y".repeat(50)
        );
        let tokens = read(&term.repeat(3000));
        assert_eq!(tokens.len(), 4 * 3000);
        for (i, four) in tokens.chunks(4).enumerate() {
            let line = 2 * i as u64 + 1;
            let text = format!("'{}'", "x--y".repeat(50));
            let expected = of(&[("1", line, 1), (">", line, 2), (&text, line + 1, 1)]);
            assert_eq!(four[..3], expected);
            assert_eq!(four[3], ("<>".to_owned(), line + 1, 203));
        }
    }
}
