//! `COPY`, in PostgreSQL's present syntax and in the one from before release 9.0.
//!
//! Either way the options become one list of names and values, which `session::copy` understands.

use sqlparser::ast;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use nodedb_types::Failure;

use crate::parse::{ParseError, ParseResult, Statement, parse, words};

/// `COPY relation [(columns)] FROM STDIN [options]`.
#[derive(Debug, Clone)]
pub struct CopyFrom {
    pub relation: ast::ObjectName,
    pub columns: Vec<ast::Ident>,
    /// Names in lower case.
    pub options: Vec<(String, CopyValue)>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum CopyValue {
    None,
    /// A word, a text or a number.
    Text(String),
    Columns(Vec<ast::Ident>),
}

/// `COPY relation [(columns)] TO { STDOUT | 'file' } [options]`, and the same of a query.
#[derive(Debug, Clone)]
pub struct CopyTo {
    /// What is sent if it is a whole table.
    pub table: Option<ast::ObjectName>,
    pub query: ast::Statement,
    /// The file of the server that it goes to; `None` for the client.
    pub file: Option<String>,
    /// Names in lower case.
    pub options: Vec<(String, CopyValue)>,
}

/// Reads what follows the word COPY.
pub(crate) fn copy(parser: &mut Parser) -> ParseResult<Statement> {
    let refused = |what: &str| ParseError::Refused(Failure::unsupported(what));
    if parser.consume_token(&Token::LParen) {
        let query = ast::Statement::Query(parser.parse_query()?);
        parser.expect_token(&Token::RParen)?;
        parser.expect_keyword(Keyword::TO)?;
        return copy_to(parser, None, query);
    }
    let relation = parser.parse_object_name(false)?;
    let columns =
        parser.parse_parenthesized_column_list(sqlparser::parser::IsOptional::Optional, false)?;
    if parser.parse_keyword(Keyword::TO) {
        let table = columns.is_empty().then(|| relation.clone());
        let columns = columns.iter().map(ToString::to_string);
        let columns = match columns.len() {
            0 => "*".to_owned(),
            _ => columns.collect::<Vec<_>>().join(", "),
        };
        let text = format!("SELECT {columns} FROM {relation}");
        let parsed = parse(&text).map_err(ParseError::Refused)?.remove(0);
        let Statement::Sql(query) = parsed.statement else {
            return Err(refused("COPY of this relation"));
        };
        return copy_to(parser, table, *query);
    }
    parser.expect_keyword(Keyword::FROM)?;
    if !parser.parse_keyword(Keyword::STDIN) {
        return Err(refused("COPY from anything but STDIN"));
    }
    let options = options(parser)?;
    if parser.parse_keyword(Keyword::WHERE) {
        return Err(refused("WHERE in COPY"));
    }
    Ok(Statement::Copy(Box::new(CopyFrom {
        relation,
        columns,
        options,
    })))
}

fn copy_to(
    parser: &mut Parser,
    table: Option<ast::ObjectName>,
    query: ast::Statement,
) -> ParseResult<Statement> {
    let file = match parser.parse_keyword(Keyword::STDOUT) {
        true => None,
        false if parser.parse_keyword(Keyword::PROGRAM) => {
            return Err(ParseError::Refused(Failure::unsupported(
                "COPY to a program",
            )));
        }
        false => Some(parser.parse_literal_string()?),
    };
    let options = options(parser)?;
    Ok(Statement::CopyTo(Box::new(CopyTo {
        table,
        query,
        file,
        options,
    })))
}

fn options(parser: &mut Parser) -> ParseResult<Vec<(String, CopyValue)>> {
    let with = parser.parse_keyword(Keyword::WITH);
    if !parser.consume_token(&Token::LParen) {
        return old_options(parser, with);
    }
    let mut options = vec![option(parser)?];
    while parser.consume_token(&Token::Comma) {
        options.push(option(parser)?);
    }
    parser.expect_token(&Token::RParen)?;
    Ok(options)
}

fn is_end(token: &Token) -> bool {
    matches!(token, Token::Comma | Token::RParen)
}

/// `name`, `name value` or `name (columns)`.
fn option(parser: &mut Parser) -> ParseResult<(String, CopyValue)> {
    let name = parser.parse_identifier()?.value.to_lowercase();
    let value = match parser.peek_token_ref().token {
        ref token if is_end(token) => CopyValue::None,
        Token::LParen => CopyValue::Columns(
            parser
                .parse_parenthesized_column_list(sqlparser::parser::IsOptional::Mandatory, false)?,
        ),
        _ => CopyValue::Text(text(parser)?),
    };
    Ok((name, value))
}

/// A literal or a word.
fn text(parser: &mut Parser) -> ParseResult<String> {
    let next = parser.next_token();
    match next.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => Ok(text),
        Token::Number(number, _) => Ok(number),
        Token::Word(word) => Ok(match word.quote_style {
            Some(_) => word.value,
            None => word.value.to_lowercase(),
        }),
        _ => Ok(parser.expected("a value", next)?),
    }
}

/// Words without parentheses, as they were before release 9.0: `CSV HEADER DELIMITER ';'`.
fn old_options(parser: &mut Parser, with: bool) -> ParseResult<Vec<(String, CopyValue)>> {
    let mut options = Vec::new();
    let mut add = |name: &str, value| options.push((name.to_owned(), value));
    let word = |word: &str| CopyValue::Text(word.to_owned());
    loop {
        let list = |parser: &mut Parser| -> ParseResult<CopyValue> {
            let columns = parser.parse_comma_separated(|p| p.parse_identifier())?;
            Ok(CopyValue::Columns(columns))
        };
        if words(parser, &["csv"]) {
            add("format", word("csv"));
        } else if words(parser, &["binary"]) {
            add("format", word("binary"));
        } else if words(parser, &["header"]) {
            add("header", word("true"));
        } else if words(parser, &["freeze"]) {
            add("freeze", word("true"));
        } else if words(parser, &["force", "not", "null"]) {
            add("force_not_null", list(parser)?);
        } else if words(parser, &["force", "null"]) {
            add("force_null", list(parser)?);
        } else if words(parser, &["force", "quote"]) {
            add("force_quote", list(parser)?);
        } else {
            let names = ["delimiter", "null", "quote", "escape", "encoding"];
            let Some(name) = names.into_iter().find(|name| words(parser, &[name])) else {
                break;
            };
            let _ = parser.parse_keyword(Keyword::AS);
            add(name, CopyValue::Text(text(parser)?));
        }
    }
    if options.is_empty() && with {
        let next = parser.peek_token();
        return Ok(parser.expected("an option", next)?);
    }
    Ok(options)
}
