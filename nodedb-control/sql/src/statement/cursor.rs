//! `DECLARE`, `FETCH`, `MOVE` and `CLOSE`, and statements that clients prepare in SQL.

use sqlparser::ast::{self, Ident};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::{ExplainOptions, Statement};
use crate::grammar::{Grammar, ParseResult, invalid, unsupported};
use crate::print::{Print, Printer, Words, items, when};

/// The direction and row count of a `FETCH` or `MOVE`. A count of `None` means all rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward(Option<u64>),
    Backward(Option<u64>),
    /// Moves to the row with this number. A negative number counts from the end.
    Absolute(i64),
    Relative(i64),
}

#[derive(Debug, Clone, PartialEq)]
pub enum CursorStatement {
    Declare {
        name: Ident,
        /// Set by `SCROLL` or `NO SCROLL`.
        scrolls: Option<bool>,
        /// `WITH HOLD`: the cursor outlives its transaction.
        is_held: bool,
        /// `BINARY`: the simple protocol sends its rows in the binary format.
        is_binary: bool,
        query: Box<ast::Statement>,
    },
    Fetch {
        name: Ident,
        direction: Direction,
        /// Whether the statement is `MOVE`, which repositions the cursor without returning rows.
        moves: bool,
    },
    /// `CLOSE name`, or `CLOSE ALL` if `name` is `None`.
    Close { name: Option<Ident> },
}

pub(super) fn fetch(parser: &mut Parser) -> ParseResult<Statement> {
    let moves = parser.sees("move");
    parser.skip();
    let direction = direction(parser)?;
    let _ = parser.eat("from") || parser.eat("in");
    let name = parser.name()?;
    Ok(Statement::Cursor(Box::new(CursorStatement::Fetch {
        name,
        direction,
        moves,
    })))
}

pub(super) fn close(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("close")?;
    let name = name_or_all(parser)?;
    Ok(Statement::Cursor(Box::new(CursorStatement::Close { name })))
}

fn name_or_all(parser: &mut Parser) -> ParseResult<Option<Ident>> {
    (!parser.eat("all")).then(|| parser.name()).transpose()
}

pub(super) fn declare(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("declare")?;
    let name = parser.name()?;
    let (mut scrolls, mut is_binary) = (None, false);
    loop {
        if parser.eat("no scroll") {
            scrolls = Some(false);
        } else if parser.eat("scroll") {
            scrolls = Some(true);
        } else if parser.eat("binary") {
            is_binary = true;
        } else if !parser.eat("insensitive") && !parser.eat("asensitive") {
            // What a cursor reads does not change while it is open, so those two words have no effect.
            break;
        }
    }
    if !parser.eat("cursor") {
        return parser.unexpected("CURSOR");
    }
    let is_held = parser.eat("with hold");
    parser.eat("without hold");
    parser.need("for")?;
    let query = Box::new(ast::Statement::Query(super::data::query(parser)?));
    Ok(Statement::Cursor(Box::new(CursorStatement::Declare {
        name,
        scrolls,
        is_held,
        is_binary,
        query,
    })))
}

/// A number with its sign; `None` where something else stands.
fn number(parser: &mut Parser) -> ParseResult<Option<i64>> {
    match parser.number().map(|number| number.parse()) {
        Some(Err(_)) => invalid("the count of a cursor must be an integer"),
        number => Ok(number.and_then(Result::ok)),
    }
}

fn direction(parser: &mut Parser) -> ParseResult<Direction> {
    let forward = |count: i64| {
        if count < 0 {
            Direction::Backward(Some(count.unsigned_abs()))
        } else {
            Direction::Forward(Some(count as u64))
        }
    };
    if let Some(count) = number(parser)? {
        return Ok(forward(count));
    }
    // A cursor may be called like a direction: then nothing follows.
    let behind = &parser.peek_nth_token_ref(1).token;
    if matches!(behind, Token::EOF | Token::SemiColon) {
        return Ok(Direction::Forward(Some(1)));
    }
    let first = parser.peek_token_ref().token.clone();
    let is = |word| crate::grammar::is(&first, word);
    let found = match () {
        () if is("next") => Direction::Forward(Some(1)),
        () if is("prior") => Direction::Backward(Some(1)),
        () if is("first") => Direction::Absolute(1),
        () if is("last") => Direction::Absolute(-1),
        () if is("all") => Direction::Forward(None),
        () if is("absolute") || is("relative") => {
            parser.next_token();
            let Some(count) = number(parser)? else {
                return parser.unexpected("a number");
            };
            return Ok(if is("absolute") {
                Direction::Absolute(count)
            } else {
                Direction::Relative(count)
            });
        }
        () if is("forward") || is("backward") => {
            parser.next_token();
            let count = if parser.eat("all") {
                None
            } else {
                Some(number(parser)?.unwrap_or(1))
            };
            return Ok(match (is("forward"), count) {
                (true, None) => Direction::Forward(None),
                (false, None) => Direction::Backward(None),
                (true, Some(count)) => forward(count),
                (false, Some(count)) => forward(-count),
            });
        }
        () => return Ok(Direction::Forward(Some(1))),
    };
    parser.next_token();
    Ok(found)
}

/// A `PREPARE`, `EXECUTE` or `DEALLOCATE` statement.
#[derive(Debug, Clone, PartialEq)]
pub enum PreparedStatement {
    Prepare {
        name: Ident,
        types: Vec<ast::DataType>,
        statement: Statement,
    },
    Execute {
        name: Ident,
        arguments: Vec<ast::Expr>,
        /// Set for `EXPLAIN EXECUTE`.
        explain: Option<ExplainOptions>,
    },
    /// `DEALLOCATE name`, or `DEALLOCATE ALL` if `name` is `None`.
    Deallocate { name: Option<Ident> },
}

impl PreparedStatement {
    /// Turns `EXECUTE` into `EXPLAIN EXECUTE`.
    pub(super) fn explained(mut self, options: ExplainOptions) -> PreparedStatement {
        if let PreparedStatement::Execute { explain, .. } = &mut self {
            *explain = Some(options);
        }
        self
    }
}

impl From<PreparedStatement> for Statement {
    fn from(statement: PreparedStatement) -> Statement {
        Statement::Prepared(Box::new(statement))
    }
}

pub(super) fn prepare(parser: &mut Parser) -> ParseResult<Statement> {
    if matches!(parser.ahead(2), Token::SingleQuotedString(_)) {
        parser.refuse(&["prepare transaction"], "")?;
    }
    parser.need("prepare")?;
    let name = parser.name()?;
    let types = optional_list(parser, super::table::data_type)?;
    parser.need("as")?;
    if super::find(parser)?.class != super::Class::Data || parser.sees("explain") {
        return unsupported("PREPARE of this kind of statement");
    }
    let (_, statement) = super::statement(parser)?;
    Ok(PreparedStatement::Prepare {
        name,
        types,
        statement,
    }
    .into())
}

/// Parses `EXECUTE name [(arguments)]`.
pub(super) fn execute_call(parser: &mut Parser) -> ParseResult<(Ident, Vec<ast::Expr>)> {
    parser.need("execute")?;
    Ok((parser.name()?, optional_list(parser, Grammar::expr)?))
}

pub(super) fn execute(parser: &mut Parser) -> ParseResult<Statement> {
    let (name, arguments) = execute_call(parser)?;
    Ok(PreparedStatement::Execute {
        name,
        arguments,
        explain: None,
    }
    .into())
}

pub(super) fn deallocate(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("deallocate")?;
    if *parser.ahead(1) != Token::EOF {
        parser.eat("prepare");
    }
    Ok(PreparedStatement::Deallocate {
        name: name_or_all(parser)?,
    }
    .into())
}

fn optional_list<'a, T>(
    parser: &mut Parser<'a>,
    item: fn(&mut Parser<'a>) -> ParseResult<T>,
) -> ParseResult<Vec<T>> {
    if parser.sees("(") {
        parser.in_parentheses(|parser| parser.list(item))
    } else {
        Ok(Vec::new())
    }
}

impl Print for CursorStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            CursorStatement::Declare {
                name,
                scrolls,
                is_held,
                is_binary,
                query,
            } => {
                let kind = (
                    when(*is_binary, " BINARY"),
                    scrolls.map(|scrolls| if scrolls { " SCROLL" } else { " NO SCROLL" }),
                    " CURSOR",
                    when(*is_held, " WITH HOLD"),
                );
                out.put(("DECLARE ", name, kind, " FOR ", query));
            }
            CursorStatement::Fetch {
                name,
                direction,
                moves,
            } => {
                out.put((
                    if *moves { "MOVE " } else { "FETCH " },
                    direction,
                    " FROM ",
                    name,
                ));
            }
            CursorStatement::Close { name } => {
                out.put(("CLOSE ", name, when(name.is_none(), "ALL")))
            }
        }
    }
}

impl Print for Direction {
    fn print(&self, out: &mut Printer<'_>) {
        let count = |count: &Option<u64>| (count.map(Words), when(count.is_none(), "ALL"));
        match self {
            Direction::Forward(rows) => out.put(("FORWARD ", count(rows))),
            Direction::Backward(rows) => out.put(("BACKWARD ", count(rows))),
            Direction::Absolute(row) => out.put(("ABSOLUTE ", Words(row))),
            Direction::Relative(rows) => out.put(("RELATIVE ", Words(rows))),
        }
    }
}

impl Print for PreparedStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            PreparedStatement::Prepare {
                name,
                types,
                statement,
            } => {
                out.put(("PREPARE ", name, items(" (", types, ")"), " AS ", statement));
            }
            PreparedStatement::Execute {
                name,
                arguments,
                explain,
            } => {
                out.put((explain, "EXECUTE ", name, items(" (", arguments, ")")));
            }
            PreparedStatement::Deallocate { name } => {
                out.put(("DEALLOCATE ", name, when(name.is_none(), "ALL")));
            }
        }
    }
}
