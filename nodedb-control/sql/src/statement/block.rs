//! `DO`: a block of procedural code without a name.

use nodedb_types::{Failure, SqlState};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use crate::grammar::{Grammar, ParseResult, invalid, unsupported};
use crate::name::lowered;
use crate::print::{Literal, Print, Printer};

/// A `DO` statement: an anonymous PL/pgSQL block. Its body is parsed when it runs.
#[derive(Debug, Clone, PartialEq)]
pub struct Do {
    pub body: String,
}

pub(super) fn anonymous(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("do")?;
    let (mut body, mut language) = (None, None);
    loop {
        let was_given = if !parser.eat("language") {
            body.replace(parser.string()?)
        } else if matches!(parser.ahead(0), Token::Word(_)) {
            language.replace(lowered(&parser.name()?))
        } else {
            language.replace(parser.string()?)
        };
        if was_given.is_some() {
            return invalid("conflicting or redundant options");
        }
        if parser.is_at_end() {
            break;
        }
    }
    let Some(body) = body else {
        return invalid("no inline code specified");
    };
    match language.as_deref() {
        None | Some("plpgsql") => Ok(Statement::Do(Box::new(Do { body }))),
        Some(name @ ("sql" | "c" | "internal")) => {
            unsupported(format!("DO in language \"{name}\""))
        }
        Some(name) => {
            let message = format!("language \"{name}\" does not exist");
            Err(Failure::new(SqlState::UndefinedObject, message).into())
        }
    }
}

impl Print for Do {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("DO ", Literal(&self.body)));
    }
}
