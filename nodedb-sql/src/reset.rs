//! `RESET` in `ALTER TABLE`.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::extension::RESET;
use crate::spelling::{is_word, visible};

/// `RESET (a, b)`, which the parser does not read, as a `SET` of both to [`RESET`].
pub(crate) fn resets(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(&token.token, "reset")) {
        return tokens;
    }
    let places = visible(&tokens);
    let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
    let (mut is_alter, mut depth) = (false, 0);
    // Words that become SET, and names that get a value.
    let (mut words, mut names) = (Vec::new(), Vec::new());
    for n in 0..places.len() {
        if n == 0 || *token(n - 1) == Token::SemiColon {
            is_alter = is_word(token(n), "alter") && is_word(token(n + 1), "table");
            depth = 0;
        }
        match token(n) {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        let begins = is_word(token(n), "reset") && *token(n + 1) == Token::LParen;
        if !is_alter || depth != 0 || !begins {
            continue;
        }
        words.push(places[n]);
        let mut at = n + 2;
        while matches!(token(at), Token::Word(_)) {
            names.push(places[at]);
            at += if *token(at + 1) == Token::Comma { 2 } else { 1 };
        }
    }
    for at in words {
        tokens[at].token = Token::make_keyword("SET");
    }
    // From the last on, so that those before keep their places.
    for at in names.into_iter().rev() {
        let span = tokens[at].span;
        let value = [Token::Eq, Token::make_word(RESET, Some('"'))];
        let value = value.map(|token| TokenWithSpan::new(token, span));
        tokens.splice(at + 1..at + 1, value);
    }
    tokens
}
