//! The forms of `TRIM` and `SUBSTRING` that sqlparser does not read, or misreads.

use sqlparser::ast::{Expr, TrimWhereField};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::grammar::{Grammar, ParseResult, is, is_any};

/// `TRIM` with a side, or with `FROM` at its start. sqlparser drops the side of `TRIM(LEADING text, characters)`.
pub(crate) fn trim(parser: &mut Parser) -> Option<ParseResult<Expr>> {
    let trim_where = if parser.sees("trim ( from") {
        parser.eat("trim (");
        None
    } else {
        Some(parser.choose(&[
            ("trim ( both", TrimWhereField::Both),
            ("trim ( leading", TrimWhereField::Leading),
            ("trim ( trailing", TrimWhereField::Trailing),
        ])?)
    };
    let mut parse = || -> ParseResult<Expr> {
        let is_text_first = parser.eat("from");
        let first = parser.expr()?;
        let (text, characters) = if !is_text_first && parser.eat("from") {
            (parser.expr()?, Some(first))
        } else {
            (first, parser.after(",", Grammar::expr)?)
        };
        parser.need(")")?;
        Ok(Expr::Trim {
            trim_where,
            trim_what: characters.map(Box::new),
            expr: Box::new(text),
            trim_characters: None,
        })
    };
    Some(parse())
}

/// `SUBSTRING(text FOR count [FROM start])`, and `SUBSTRING(text SIMILAR pattern ESCAPE escape)`, which means the same with
/// `FROM` and `FOR`. `between` is the precedence of `BETWEEN`, at which the text before `SIMILAR` ends.
pub(crate) fn substring(parser: &mut Parser, between: u8) -> Option<ParseResult<Expr>> {
    let mut depth = 0isize;
    let end = (1..).find(|at| {
        nodedb_types::budget::tick();
        let token = parser.ahead(*at);
        depth += isize::from(*token == Token::LParen) - isize::from(*token == Token::RParen);
        depth <= 0 || *token == Token::EOF || depth == 1 && is_any(token, "similar for from")
    })?;
    let is_similar = is(parser.ahead(end), "similar") && !is(parser.ahead(end + 1), "to");
    if !is_similar && !is(parser.ahead(end), "for") || !parser.eat("substring (") {
        return None;
    }
    let mut parse = || -> ParseResult<Expr> {
        let (text, from, count);
        if is_similar {
            text = parser.parse_subexpr(between)?;
            parser.need("similar")?;
            from = Some(parser.expr()?);
            parser.need("escape")?;
            count = Some(parser.expr()?);
        } else {
            text = parser.expr()?;
            count = parser.after("for", Grammar::expr)?;
            from = parser.after("from", Grammar::expr)?;
        }
        parser.need(")")?;
        Ok(Expr::Substring {
            expr: Box::new(text),
            substring_from: from.map(Box::new),
            substring_for: count.map(Box::new),
            special: false,
            shorthand: false,
        })
    };
    Some(parse())
}
