//! Names and strings with Unicode escapes, as in `U&"d\0061ta"`, and the clause `UESCAPE` after them.

use sqlparser::tokenizer::{Span, Token, TokenWithSpan, TokenizerError};

use crate::grammar::is;

/// Replaces each such name or string by one token with its decoded text. `tokens` still have their white space.
pub(crate) fn decode_all(tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, TokenizerError> {
    if !tokens.iter().any(|own| own.token == Token::Ampersand) {
        return Ok(tokens);
    }
    let (mut done, mut rest) = (Vec::with_capacity(tokens.len()), &tokens[..]);
    while let [first, after @ ..] = rest {
        let Some((text, is_name)) = escaped_text(rest) else {
            done.push(first.clone());
            rest = after;
            continue;
        };
        let (escape, length) = escape_clause(&rest[3..]).unwrap_or(("\\", 0));
        rest = &rest[3 + length..];
        let Some(decoded) = decode(text, escape) else {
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

/// If the first three of `tokens` are `U`, `&` and a quoted text, returns that text and whether it is a name.
fn escaped_text(tokens: &[TokenWithSpan]) -> Option<(&str, bool)> {
    let [prefix, and, quoted, ..] = tokens else {
        return None;
    };
    match &quoted.token {
        _ if and.token != Token::Ampersand || !is(&prefix.token, "u") => None,
        Token::SingleQuotedString(text) => Some((text, false)),
        Token::Word(name) if name.quote_style == Some('"') => Some((&name.value, true)),
        _ => None,
    }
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
