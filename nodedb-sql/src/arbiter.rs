//! `ON CONFLICT` over more than columns, and other clauses that the parser knows no form of.
//!
//! The parser takes a list of names there. Expressions, and the condition behind them, become names in quotes
//! whose text the binder parses. They follow a name that nobody can write.

use crate::extension::{ARBITER, ARBITER_WHERE};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::spelling::{is_keyword, is_word, visible};

/// `DROP EXPRESSION` comes as `SET DEFAULT` with this name, which cannot be written.
pub const DROP_EXPRESSION: &str = "\0drop expression";
/// The same with `IF EXISTS`.
pub const DROP_EXPRESSION_IF_EXISTS: &str = "\0drop expression if exists";

/// `ON CONFLICT (lower(a), b) WHERE c DO` with names in place of the expressions. Lists of plain names stay.
pub(super) fn conflict_targets(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    for n in (0..places.len()).rev() {
        if let Some((from, to, names)) = target(&tokens, &places, n) {
            tokens.splice(from..to, names);
        }
    }
    tokens
}

/// The tokens behind `ON CONFLICT`, which stands at the `n`th visible token, up to `DO`, and what takes their
/// place.
fn target(
    tokens: &[TokenWithSpan],
    places: &[usize],
    n: usize,
) -> Option<(usize, usize, Vec<TokenWithSpan>)> {
    let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
    let begins = is_keyword(token(n), Keyword::ON) && is_word(token(n + 1), "conflict");
    if !begins || token(n + 2) != &Token::LParen {
        return None;
    }
    let open = n + 2;
    let (mut depth, mut at, mut begin) = (0, open, open + 1);
    let mut items = Vec::new();
    let close = loop {
        match token(at) {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::EOF | Token::SemiColon => return None,
            _ => {}
        }
        let is_end = depth == 0;
        if is_end || depth == 1 && token(at) == &Token::Comma {
            items.push((begin, at));
            begin = at + 1;
        }
        if is_end {
            break at;
        }
        at += 1;
    };
    let mut end = close + 1;
    let condition = is_keyword(token(end), Keyword::WHERE).then(|| {
        let begin = end + 1;
        while !is_word(token(end), "do") && !matches!(token(end), Token::EOF | Token::SemiColon) {
            end += 1;
        }
        (begin, end)
    });
    let is_name =
        |(begin, end): &(usize, usize)| end - begin == 1 && matches!(token(*begin), Token::Word(_));
    if condition.is_none() && items.iter().all(is_name) {
        return None;
    }
    if items
        .iter()
        .chain(&condition)
        .any(|(begin, end)| begin >= end)
    {
        return None;
    }
    let span = tokens[places[open]].span;
    let text = |&(begin, end): &(usize, usize)| written(&tokens[places[begin]..=places[end - 1]]);
    let mut names = vec![ARBITER.to_owned()];
    names.extend(items.iter().map(text));
    if let Some(condition) = &condition {
        names.extend([ARBITER_WHERE.to_owned(), text(condition)]);
    }
    let new = |token| TokenWithSpan::new(token, span);
    let mut list = vec![new(Token::LParen)];
    for (at, name) in names.into_iter().enumerate() {
        if at > 0 {
            list.push(new(Token::Comma));
        }
        list.push(new(Token::make_word(&name, Some('"'))));
    }
    list.push(new(Token::RParen));
    Some((places[open], places[end - 1] + 1, list))
}

/// Tokens as a text that gives them again.
fn written(tokens: &[TokenWithSpan]) -> String {
    let mut text = String::new();
    for token in tokens {
        match &token.token {
            Token::Whitespace(_) => text.push(' '),
            // What an escape stood for needs none in plain quotes.
            Token::SingleQuotedString(value) | Token::EscapedStringLiteral(value) => {
                text.push_str(&format!("'{}'", value.replace('\'', "''")));
            }
            Token::Word(word) if word.quote_style.is_some() => {
                text.push_str(&format!("\"{}\"", word.value.replace('"', "\"\"")));
            }
            other => text.push_str(&other.to_string()),
        }
    }
    text
}

/// `ALTER COLUMN c DROP EXPRESSION [IF EXISTS]` sets a default that nobody can write.
pub(super) fn dropped_expressions(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    for n in (2..places.len()).rev() {
        let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
        // `ALTER TABLE t DROP expression` drops a column.
        let of_column =
            is_keyword(token(n - 2), Keyword::ALTER) || is_keyword(token(n - 2), Keyword::COLUMN);
        let is_drop = is_keyword(token(n), Keyword::DROP) && is_word(token(n + 1), "expression");
        if !of_column || !is_drop {
            continue;
        }
        let if_exists =
            is_keyword(token(n + 2), Keyword::IF) && is_keyword(token(n + 3), Keyword::EXISTS);
        let last = if if_exists { n + 3 } else { n + 1 };
        let span = tokens[places[n]].span;
        let name = match if_exists {
            true => DROP_EXPRESSION_IF_EXISTS,
            false => DROP_EXPRESSION,
        };
        let new = [
            Token::make_keyword("SET"),
            Token::make_keyword("DEFAULT"),
            Token::make_word(name, Some('"')),
        ];
        let new = new.map(|token| TokenWithSpan::new(token, span));
        tokens.splice(places[n]..=places[last], new);
    }
    tokens
}

#[cfg(test)]
mod tests {
    use sqlparser::ast;

    use super::*;
    use crate::parse::one;

    fn target_of(clause: &str) -> Vec<String> {
        let text = format!("INSERT INTO t VALUES (1) ON CONFLICT {clause} DO NOTHING");
        let Ok(ast::Statement::Insert(insert)) = one(&text) else {
            panic!("{text}");
        };
        match insert.on {
            Some(ast::OnInsert::OnConflict(on)) => match on.conflict_target {
                Some(ast::ConflictTarget::Columns(names)) => {
                    names.into_iter().map(|name| name.value).collect()
                }
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn targets_are_names_or_texts() {
        assert_eq!(target_of("(a, \"B\")"), ["a", "B"]);
        assert_eq!(
            target_of("(lower(a || 'it''s', 1), b)"),
            [ARBITER, "lower(a || 'it''s', 1)", "b"]
        );
        assert_eq!(
            target_of("(a) WHERE c > E'\\'' AND \"D\""),
            [ARBITER, "a", ARBITER_WHERE, "c > '''' AND \"D\""]
        );
        for bad in ["()", "(a", "(a,)", "(a) WHERE"] {
            let text = format!("INSERT INTO t VALUES (1) ON CONFLICT {bad} DO NOTHING");
            assert!(one(&text).is_err(), "{text}");
        }
    }
}
