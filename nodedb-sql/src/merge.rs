//! Actions of MERGE that the parser does not read: `DO NOTHING` and `INSERT DEFAULT VALUES`. They become an
//! assignment to, or the insertion of, a column whose name cannot be written.

use crate::extension::{MERGE_DEFAULTS, MERGE_NOTHING};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::spelling::{is_keyword, is_word, visible};

pub(super) fn merge_actions(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let mut found = Vec::new();
    let mut is_matched = true;
    for n in 0..places.len() {
        let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
        let are = |from: usize, words: &[&str]| {
            let mut words = words.iter().enumerate();
            words.all(|(at, word)| is_word(token(from + at), word))
        };
        if are(n, &["when", "matched"]) {
            is_matched = true;
        } else if are(n, &["when", "not", "matched"]) {
            is_matched = false;
        }
        if !is_keyword(token(n), Keyword::THEN) {
            continue;
        }
        let (end, name) = if are(n + 1, &["do", "nothing"]) {
            (n + 2, MERGE_NOTHING)
        } else if are(n + 1, &["insert", "default", "values"]) {
            (n + 3, MERGE_DEFAULTS)
        } else {
            continue;
        };
        let name = Token::make_word(name, Some('"'));
        let zero = || Token::Number("0".to_owned(), false);
        let word = Token::make_keyword;
        let action = match is_matched {
            true => vec![word("UPDATE"), word("SET"), name, Token::Eq, zero()],
            false => vec![
                word("INSERT"),
                Token::LParen,
                name,
                Token::RParen,
                word("VALUES"),
                Token::LParen,
                zero(),
                Token::RParen,
            ],
        };
        found.push((places[n + 1], places[end], action));
    }
    for (from, to, action) in found.into_iter().rev() {
        let span = tokens[from].span;
        let action = action.into_iter().map(|t| TokenWithSpan::new(t, span));
        tokens.splice(from..=to, action);
    }
    tokens
}
