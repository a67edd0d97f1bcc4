//! `CREATE FORK`, `ALTER FORK` and `DROP FORK`.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;

use super::Statement;
use super::maintenance::Maintenance;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Print, Printer, when};

/// A statement about one fork of the node.
#[derive(Debug, Clone, PartialEq)]
pub struct ForkStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// `CREATE FORK name [AS OF moment] [VALID FOR 'interval']`.
    Create {
        /// A time, or the digits of a commit timestamp.
        as_of: Option<String>,
        valid_for: Option<String>,
    },
    /// `ALTER FORK name RESET`.
    Reset,
    /// `ALTER FORK name VALID FOR 'interval'`.
    Renew(String),
    /// `DROP FORK [IF EXISTS] name`.
    Drop { if_exists: bool },
}

impl ForkStatement {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self.action {
            Action::Create { .. } => "CREATE FORK",
            Action::Reset | Action::Renew(_) => "ALTER FORK",
            Action::Drop { .. } => "DROP FORK",
        }
    }
}

fn statement(name: Ident, action: Action) -> ParseResult<Statement> {
    Ok(Maintenance::Fork(ForkStatement { name, action }).into())
}

fn moment(parser: &mut Parser) -> ParseResult<String> {
    parser.number().map_or_else(|| parser.string(), Ok)
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create fork")?;
    let name = parser.name()?;
    let as_of = parser.after("as of", moment)?;
    let valid_for = parser.after("valid for", Grammar::string)?;
    statement(name, Action::Create { as_of, valid_for })
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter fork")?;
    let name = parser.name()?;
    if parser.eat("reset") {
        statement(name, Action::Reset)
    } else if parser.eat("valid for") {
        statement(name, Action::Renew(parser.string()?))
    } else {
        parser.unexpected("RESET or VALID FOR")
    }
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop fork")?;
    let if_exists = parser.eat("if exists");
    statement(parser.name()?, Action::Drop { if_exists })
}

impl Print for ForkStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let if_exists = self.action == Action::Drop { if_exists: true };
        out.put((self.tag(), when(if_exists, " IF EXISTS"), " ", &self.name));
        match &self.action {
            Action::Create { as_of, valid_for } => {
                if let Some(moment) = as_of {
                    out.put((" AS OF ", Literal(moment)));
                }
                if let Some(interval) = valid_for {
                    out.put((" VALID FOR ", Literal(interval)));
                }
            }
            Action::Reset => out.put(" RESET"),
            Action::Renew(interval) => out.put((" VALID FOR ", Literal(interval))),
            Action::Drop { .. } => {}
        }
    }
}
