//! Names with Unicode escapes, `U&"d\0061ta"`, and the clause `UESCAPE` after such a name or string.

use sqlparser::tokenizer::{Span, Token, TokenWithSpan, TokenizerError};

use crate::grammar::is;

/// Replaces each such name or string by one token with its decoded text. `tokens` still have their white space.
/// `source_of` returns the text of a token as it was written. It is called in the order of the tokens.
pub(crate) fn decode_all<'a>(
    mut source_of: impl FnMut(Span) -> Option<&'a str>,
    tokens: Vec<TokenWithSpan>,
) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    let is_candidate = |token: &TokenWithSpan| {
        matches!(
            token.token,
            Token::Ampersand | Token::UnicodeStringLiteral(_)
        )
    };
    if !tokens.iter().any(is_candidate) {
        return Ok(tokens);
    }
    let (mut done, mut rest) = (Vec::with_capacity(tokens.len()), &tokens[..]);
    while let [first, after @ ..] = rest {
        let (text, is_name, after) = match (&first.token, after) {
            (Token::UnicodeStringLiteral(text), _) => (text, false, after),
            (
                prefix,
                [
                    and,
                    TokenWithSpan {
                        token: Token::Word(name),
                        ..
                    },
                    after @ ..,
                ],
            ) if is(prefix, "u")
                && and.token == Token::Ampersand
                && name.quote_style == Some('"') =>
            {
                (&name.value, true, after)
            }
            _ => {
                done.push(first.clone());
                rest = after;
                continue;
            }
        };
        let (escape, length) = escape_clause(after).unwrap_or(("\\", 0));
        rest = &after[length..];
        // The tokenizer has decoded the backslashes of a string. With another escape, that must be undone.
        let decoded = match (escape, is_name) {
            ("\\", false) => Some(text.clone()),
            (_, false) => {
                let written = source_of(first.span);
                let inside = written.and_then(|own| own.get("U&'".len()..)?.strip_suffix('\''));
                inside.and_then(|own| decode(&own.replace("''", "'"), escape))
            }
            (_, true) => decode(text, escape),
        };
        let Some(decoded) = decoded else {
            let message = "invalid Unicode escape".to_owned();
            return Err(TokenizerError {
                message,
                location: first.span.start,
            });
        };
        let token = if is_name {
            Token::make_word(&decoded, Some('"'))
        } else {
            Token::SingleQuotedString(decoded)
        };
        let last = &tokens[tokens.len() - rest.len() - 1];
        done.push(TokenWithSpan::new(
            token,
            Span::new(first.span.start, last.span.end),
        ));
    }
    Ok(done)
}

/// Returns the escape of the `UESCAPE` clause at the start of `tokens`, and the number of its tokens.
fn escape_clause(tokens: &[TokenWithSpan]) -> Option<(&str, usize)> {
    let tokens = tokens.iter().map(|token| &token.token).zip(1..);
    let mut tokens = tokens.filter(|(token, _)| !matches!(token, Token::Whitespace(_)));
    match (tokens.next()?, tokens.next()?) {
        ((word, _), (Token::SingleQuotedString(escape), length)) if is(word, "uescape") => {
            Some((escape, length))
        }
        _ => None,
    }
}

fn decode(mut text: &str, escape: &str) -> Option<String> {
    let is_taken = |c: char| c.is_ascii_hexdigit() || c.is_ascii_whitespace() || "+'\"".contains(c);
    if escape.len() != 1 || escape.contains(is_taken) {
        return None;
    }
    // In UTF-16, so that two escapes can be a surrogate pair.
    let mut units: Vec<u16> = Vec::new();
    while let Some((plain, rest)) = text.split_once(escape) {
        units.extend(plain.encode_utf16());
        if let Some(rest) = rest.strip_prefix(escape) {
            units.extend(escape.encode_utf16());
            text = rest;
            continue;
        }
        let digits;
        (digits, text) = match rest.strip_prefix('+') {
            Some(long) => long.split_at_checked(6)?,
            None => rest.split_at_checked(4)?,
        };
        let code = u32::from_str_radix(digits, 16).ok();
        let code = code.filter(|code| *code > 0 && !digits.starts_with('+'))?;
        match u16::try_from(code) {
            Ok(unit) => units.push(unit),
            Err(_) => units.extend_from_slice(char::from_u32(code)?.encode_utf16(&mut [0; 2])),
        }
    }
    units.extend(text.encode_utf16());
    String::from_utf16(&units).ok()
}
