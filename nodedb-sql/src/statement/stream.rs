//! Change streams: `CREATE`, `DROP`, and `SELECT columns FROM STREAM name [SINCE ts] [LIMIT n]`.
//!
//! A table may be called `stream`. So `FROM STREAM` reads a change stream only if a name follows that
//! does not begin another clause. The columns are names
//! or `*`; whatever else a query may have is refused (0A000), not misread.

use nodedb_types::Failure;
use sqlparser::ast;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::table::{Options, options, put_options};
use crate::grammar::ParseError;
use crate::grammar::{Grammar, ParseResult, is};
use crate::print::{Print, Printer, clause, when};
use sqlparser::keywords::Keyword;

/// A read of a change stream as it is written.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamRead {
    /// As they are asked for; `None`: all.
    pub columns: Option<Vec<ast::Ident>>,
    pub name: ast::Ident,
    pub since: Option<ast::Expr>,
    pub limit: Option<ast::Expr>,
}

/// Words that begin a clause behind a collection.
const CLAUSES: [Keyword; 20] = [
    Keyword::WHERE,
    Keyword::ORDER,
    Keyword::GROUP,
    Keyword::LIMIT,
    Keyword::OFFSET,
    Keyword::FETCH,
    Keyword::JOIN,
    Keyword::LEFT,
    Keyword::RIGHT,
    Keyword::FULL,
    Keyword::INNER,
    Keyword::CROSS,
    Keyword::NATURAL,
    Keyword::AS,
    Keyword::HAVING,
    Keyword::UNION,
    Keyword::EXCEPT,
    Keyword::INTERSECT,
    Keyword::WINDOW,
    Keyword::FOR,
];

/// Whether the next tokens read a change stream: `SELECT`, anything outside of parentheses up to
/// `FROM`, `STREAM`, a name.
pub(super) fn is_read(parser: &Parser) -> bool {
    if !parser.sees("select") {
        return false;
    }
    let mut tokens = (1..).map(|at| parser.ahead(at));
    let mut depth = 0u32;
    for token in &mut tokens {
        match token {
            Token::EOF => return false,
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.saturating_sub(1),
            token if depth == 0 && is(token, "from") => break,
            _ => {}
        }
    }
    tokens.next().is_some_and(|token| is(token, "stream"))
        && tokens.next().is_some_and(|token| match token {
            Token::Word(w) => w.quote_style.is_some() || !CLAUSES.contains(&w.keyword),
            _ => false,
        })
}

pub(super) fn read(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("select")?;
    let columns = columns(parser)?;
    parser.need("from")?;
    parser.need("stream")?;
    let name = parser.name()?;
    let since = match parser.eat("since") {
        true => Some(parser.expr()?),
        false => None,
    };
    let limit = match parser.eat("limit") {
        true => Some(parser.expr()?),
        false => None,
    };
    let more = match &parser.peek_token_ref().token {
        Token::Comma => Some(",".to_owned()),
        Token::Word(w) if CLAUSES.contains(&w.keyword) => Some(w.value.to_uppercase()),
        _ => None,
    };
    match more {
        Some(clause) => Err(refused(&format!("{clause} behind a change stream"))),
        None => Ok(Statement::ReadStream(Box::new(StreamRead {
            columns,
            name,
            since,
            limit,
        }))),
    }
}

/// `*`, or names.
fn columns(parser: &mut Parser) -> ParseResult<Option<Vec<ast::Ident>>> {
    if parser.consume_token(&Token::Mul) {
        return match is(&parser.peek_token_ref().token, "from") {
            true => Ok(None),
            false => Err(refused("more than * or columns of a change stream")),
        };
    }
    let mut columns = Vec::new();
    loop {
        let is_name = matches!(&parser.peek_nth_token_ref(0).token, Token::Word(_));
        let ends = |token: &Token| *token == Token::Comma || is(token, "from");
        if !is_name || !ends(&parser.peek_nth_token_ref(1).token) {
            return Err(refused("more than * or columns of a change stream"));
        }
        columns.push(parser.name()?);
        if !parser.eat(",") {
            return Ok(Some(columns));
        }
    }
}

fn refused(what: &str) -> ParseError {
    let hint = "SELECT * or columns FROM STREAM name [SINCE ts] [LIMIT n] is the only form.";
    ParseError::Refused(Failure::unsupported(what).with_hint(hint))
}

#[derive(Debug, Clone, PartialEq)]
pub enum StreamStatement {
    Create {
        name: ast::Ident,
        table: ast::ObjectName,
        if_not_exists: bool,
        options: Options,
    },
    Drop {
        names: Vec<ast::Ident>,
        if_exists: bool,
    },
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create change stream")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.need("on")?;
    let table = parser.qualified_name()?;
    let options = parser.after("with", options)?.unwrap_or_default();
    Ok(Statement::Stream(Box::new(StreamStatement::Create {
        name,
        table,
        if_not_exists,
        options,
    })))
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop change stream")?;
    let (if_exists, names) = (parser.eat("if exists"), parser.list(Grammar::name)?);
    Ok(Statement::Stream(Box::new(StreamStatement::Drop {
        names,
        if_exists,
    })))
}

impl Print for StreamStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            StreamStatement::Create {
                name,
                table,
                if_not_exists,
                options,
            } => {
                out.put((
                    "CREATE CHANGE STREAM ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    name,
                    " ON ",
                    table,
                ));
                put_options(" WITH (", options, out);
            }
            StreamStatement::Drop { names, if_exists } => {
                out.put(("DROP CHANGE STREAM ", when(*if_exists, "IF EXISTS "), names));
            }
        }
    }
}

impl Print for StreamRead {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "SELECT ",
            &self.columns,
            when(self.columns.is_none(), "*"),
            " FROM STREAM ",
            &self.name,
        ));
        out.put((
            clause(" SINCE ", &self.since),
            clause(" LIMIT ", &self.limit),
        ));
    }
}
