//! `LIKE` in `CREATE TABLE`.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::extension::LIKE;
use crate::spelling::{is_keyword, is_word, visible};

/// What can be included. There is no compression, storage or extended statistics to copy.
const OPTIONS: [&str; 9] = [
    "comments",
    "compression",
    "constraints",
    "defaults",
    "generated",
    "identity",
    "indexes",
    "statistics",
    "storage",
];

/// Each `LIKE` in the definition of a table as a column.
pub(crate) fn like_columns(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let mut found = Vec::new();
    let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
    let (mut depth, mut in_table) = (0, false);
    for n in 0..places.len() {
        let starts = n == 0 || token(n - 1) == &Token::SemiColon;
        if starts {
            let is_table = |t: &Token| is_keyword(t, Keyword::TABLE) || is_word(t, "collection");
            let words = (n + 1..n + 4).map(token);
            in_table = is_keyword(token(n), Keyword::CREATE) && words.into_iter().any(is_table);
            depth = 0;
        }
        match token(n) {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Word(word)
                if in_table
                    && depth == 1
                    && word.keyword == Keyword::LIKE
                    && matches!(token(n - 1), Token::LParen | Token::Comma) =>
            {
                found.extend(like(&token, n).map(|(end, new)| (places[n], places[end - 1], new)));
            }
            _ => {}
        }
    }
    for (from, to, new) in found.into_iter().rev() {
        let span = tokens[from].span;
        let new = new.into_iter().map(|token| TokenWithSpan::new(token, span));
        tokens.splice(from..=to, new);
    }
    tokens
}

/// Where a LIKE ends that stands at the `n`th token, and its column.
fn like<'a>(token: &impl Fn(usize) -> &'a Token, n: usize) -> Option<(usize, Vec<Token>)> {
    let mut named = Vec::new();
    let mut at = n + 1;
    loop {
        let Token::Word(word) = token(at) else {
            return None;
        };
        let name = match word.quote_style {
            Some(_) => word.value.clone(),
            None => word.value.to_lowercase(),
        };
        named.push(Token::make_word(&name, Some('"')));
        at += 1;
        if token(at) != &Token::Period {
            break;
        }
        named.push(Token::Period);
        at += 1;
    }
    let mut included = [false; OPTIONS.len()];
    loop {
        let is_included = is_word(token(at), "including");
        if !is_included && !is_word(token(at), "excluding") {
            break;
        }
        let is_meant = |option: &str| is_word(token(at + 1), option);
        if is_meant("all") {
            included = [is_included; OPTIONS.len()];
        } else {
            included[OPTIONS.iter().position(|option| is_meant(option))?] = is_included;
        }
        at += 2;
    }
    let mut name = LIKE.to_owned();
    for (option, _) in OPTIONS.iter().zip(included).filter(|(_, is_it)| *is_it) {
        name.push(' ');
        name.push_str(option);
    }
    let column = std::iter::once(Token::make_word(&name, Some('"')));
    Some((at, column.chain(named).collect()))
}
