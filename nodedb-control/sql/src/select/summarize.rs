//! `SUMMARIZE {table | query}`.
//!
//! In the tree it is always an item of `FROM`. Where it stands for a whole query, it is read as
//! `SELECT * FROM (SUMMARIZE …) AS summary`. The word is not reserved: this grammar only takes text that is no valid
//! PostgreSQL.

use sqlparser::ast::{self, SetExpr};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::{all_of, begins, from};
use crate::extension::clauses::summary_node;
use crate::grammar::{Grammar, Keywords, ParseResult, is, is_any};
use crate::name::ident;
use crate::query::of_body;

/// Parses `SUMMARIZE …` as a whole query.
pub(super) fn query(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    let token = parser.keyword("summarize")?;
    let alias = ast::TableAlias {
        explicit: true,
        name: ident("summary"),
        columns: Vec::new(),
        at: None,
    };
    let summary = summary_node(input(parser)?, Some(alias));
    Ok(of_body(SetExpr::Select(all_of(token, summary))))
}

/// Parses the table or the query after `SUMMARIZE`.
pub(super) fn input(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    if begins(parser, 0) || parser.sees("(") {
        return super::query(parser);
    }
    let token = parser.peek_token().into();
    let select = all_of(token, from::relation(parser)?);
    Ok(of_body(SetExpr::Select(select)))
}

/// Whether `(SUMMARIZE …)` comes next in `FROM`, and not a join that begins with a table or a function of that name.
pub(super) fn is_item(parser: &Parser) -> bool {
    if !parser.sees("( summarize") || is_any(parser.ahead(2), ". )") {
        return false;
    }
    let (mut depth, mut at) = (0u32, 2);
    loop {
        match parser.ahead(at) {
            Token::EOF => return false,
            Token::LParen => depth += 1,
            Token::RParen if depth == 0 => return true,
            Token::RParen => depth -= 1,
            token if is(token, "select") && depth == 0 => return true,
            token if is(token, "join") && depth == 0 => return false,
            _ => {}
        }
        at += 1;
    }
}
