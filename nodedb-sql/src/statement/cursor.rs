//! `DECLARE`, `FETCH`, `MOVE` and `CLOSE`, and statements that clients prepare in SQL.

use sqlparser::ast::{self, Ident};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::parse::{ParseResult, Statement, parse_one, words};
use crate::spelling::is_word;

/// Where a cursor goes from where it is. A count of `None` stands for all rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward(Option<u64>),
    Backward(Option<u64>),
    /// To this row, from the end if it is negative.
    Absolute(i64),
    Relative(i64),
}

#[derive(Debug, Clone)]
pub enum CursorStatement {
    Declare {
        name: Ident,
        scrolls: bool,
        /// It outlives its transaction.
        is_held: bool,
        query: Box<ast::Statement>,
    },
    Fetch {
        name: Ident,
        direction: Direction,
        /// `MOVE`: no rows are given.
        moves: bool,
    },
    /// `None`: all of them.
    Close { name: Option<Ident> },
}

/// Reads one of these; `None` where another statement stands.
pub(crate) fn cursor(parser: &mut Parser) -> ParseResult<Option<CursorStatement>> {
    if words(parser, &["declare"]) {
        return declare(parser).map(Some);
    }
    let moves = words(parser, &["move"]);
    if moves || words(parser, &["fetch"]) {
        let direction = direction(parser)?;
        let _ = parser.parse_keyword(Keyword::FROM) || parser.parse_keyword(Keyword::IN);
        let name = parser.parse_identifier()?;
        return Ok(Some(CursorStatement::Fetch {
            name,
            direction,
            moves,
        }));
    }
    if words(parser, &["close"]) {
        let name = match words(parser, &["all"]) {
            true => None,
            false => Some(parser.parse_identifier()?),
        };
        return Ok(Some(CursorStatement::Close { name }));
    }
    Ok(None)
}

fn declare(parser: &mut Parser) -> ParseResult<CursorStatement> {
    let name = parser.parse_identifier()?;
    let mut scrolls = false;
    // What a cursor reads does not change while it is open, whatever is said of that.
    loop {
        if words(parser, &["no", "scroll"]) {
            scrolls = false;
        } else if words(parser, &["scroll"]) {
            scrolls = true;
        } else if !["binary", "insensitive", "asensitive"]
            .iter()
            .any(|word| words(parser, &[word]))
        {
            break;
        }
    }
    if !words(parser, &["cursor"]) {
        return Ok(parser.expected_ref("CURSOR", parser.peek_token_ref())?);
    }
    let is_held = words(parser, &["with", "hold"]);
    words(parser, &["without", "hold"]);
    parser.expect_keyword(Keyword::FOR)?;
    let query = Box::new(ast::Statement::Query(parser.parse_query()?));
    Ok(CursorStatement::Declare {
        name,
        scrolls,
        is_held,
        query,
    })
}

/// A number with its sign; `None` where something else stands.
fn number(parser: &mut Parser) -> ParseResult<Option<i64>> {
    let is_negative = parser.consume_token(&Token::Minus);
    let _ = !is_negative && parser.consume_token(&Token::Plus);
    let Token::Number(digits, _) = &parser.peek_token_ref().token else {
        return match is_negative {
            true => Ok(parser.expected_ref("a number", parser.peek_token_ref())?),
            false => Ok(None),
        };
    };
    let Ok(number) = digits.parse::<i64>() else {
        return Ok(parser.expected_ref("a number", parser.peek_token_ref())?);
    };
    parser.next_token();
    Ok(Some(if is_negative { -number } else { number }))
}

fn direction(parser: &mut Parser) -> ParseResult<Direction> {
    let forward = |count: i64| match count < 0 {
        true => Direction::Backward(Some(count.unsigned_abs())),
        false => Direction::Forward(Some(count as u64)),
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
    let is = |word| is_word(&first, word);
    let found = match () {
        () if is("next") => Direction::Forward(Some(1)),
        () if is("prior") => Direction::Backward(Some(1)),
        () if is("first") => Direction::Absolute(1),
        () if is("last") => Direction::Absolute(-1),
        () if is("all") => Direction::Forward(None),
        () if is("absolute") || is("relative") => {
            parser.next_token();
            let Some(count) = number(parser)? else {
                return Ok(parser.expected_ref("a number", parser.peek_token_ref())?);
            };
            return Ok(match is("absolute") {
                true => Direction::Absolute(count),
                false => Direction::Relative(count),
            });
        }
        () if is("forward") || is("backward") => {
            parser.next_token();
            let count = match words(parser, &["all"]) {
                true => None,
                false => Some(number(parser)?.unwrap_or(1)),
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

/// A statement that a client gives a name.
#[derive(Debug, Clone)]
pub enum PreparedStatement {
    Prepare {
        name: Ident,
        types: Vec<ast::DataType>,
        statement: Statement,
    },
    Execute {
        name: Ident,
        arguments: Vec<ast::Expr>,
    },
}

/// Reads `PREPARE` or `EXECUTE`; `None` where another statement stands.
pub(crate) fn prepared(parser: &mut Parser) -> ParseResult<Option<PreparedStatement>> {
    if words(parser, &["execute"]) {
        let name = parser.parse_identifier()?;
        let mut arguments = Vec::new();
        if parser.consume_token(&Token::LParen) {
            arguments = parser.parse_comma_separated(|p| p.parse_expr())?;
            parser.expect_token(&Token::RParen)?;
        }
        return Ok(Some(PreparedStatement::Execute { name, arguments }));
    }
    let is_of_transaction = is_word(&parser.peek_nth_token_ref(1).token, "transaction");
    if is_of_transaction || !words(parser, &["prepare"]) {
        return Ok(None);
    }
    let name = parser.parse_identifier()?;
    let mut types = Vec::new();
    if parser.consume_token(&Token::LParen) {
        types = parser.parse_comma_separated(|p| p.parse_data_type())?;
        parser.expect_token(&Token::RParen)?;
    }
    parser.expect_keyword(Keyword::AS)?;
    let statement = parse_one(parser)?;
    Ok(Some(PreparedStatement::Prepare {
        name,
        types,
        statement,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse;

    fn fetched(text: &str) -> (String, Direction) {
        match parse(text).expect(text).remove(0).statement {
            Statement::Cursor(cursor) => match *cursor {
                CursorStatement::Fetch {
                    name, direction, ..
                } => (name.value, direction),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn directions_are_postgresqls() {
        use Direction::{Absolute, Backward, Forward, Relative};
        for (text, expected) in [
            ("FETCH c", Forward(Some(1))),
            ("FETCH FROM c", Forward(Some(1))),
            ("FETCH NEXT FROM c", Forward(Some(1))),
            ("FETCH 20 c", Forward(Some(20))),
            ("FETCH -2 IN c", Backward(Some(2))),
            ("FETCH ALL c", Forward(None)),
            ("FETCH FORWARD 5 FROM c", Forward(Some(5))),
            ("FETCH FORWARD ALL FROM c", Forward(None)),
            ("FETCH BACKWARD c", Backward(Some(1))),
            ("FETCH BACKWARD ALL c", Backward(None)),
            ("MOVE ABSOLUTE -3 c", Absolute(-3)),
            ("MOVE RELATIVE 0 FROM c", Relative(0)),
            ("MOVE LAST c", Absolute(-1)),
        ] {
            assert_eq!(fetched(text), ("c".to_owned(), expected), "{text}");
        }
        assert_eq!(fetched("FETCH next"), ("next".to_owned(), Forward(Some(1))));
        parse("FETCH 5").expect_err("no cursor");
    }
}
