//! `CREATE PEER` and `ALTER PEER`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::subscription::ListChange;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Literal, Print, Printer};

#[derive(Debug, Clone, PartialEq)]
pub struct PeerStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create(Target, Vec<ObjectName>),
    Connect(Target),
    Enable(bool),
    Tables(ListChange, Vec<ObjectName>),
    Rename(Ident),
}

/// How a peer is reached.
#[derive(Debug, Clone, PartialEq)]
pub enum Target {
    /// The URL of its HTTP port, which may contain a password.
    Connection(String),
    Key {
        key: String,
        address: Option<String>,
        database: Option<Ident>,
    },
}

/// The error does not quote what stands there, which may be a secret.
fn target(parser: &mut Parser) -> ParseResult<Target> {
    if parser.eat("key") {
        return Ok(Target::Key {
            key: parser.string()?,
            address: parser.after("address", Grammar::string)?,
            database: parser.after("database", Grammar::name)?,
        });
    }
    match parser.need("connection").and_then(|()| parser.string()) {
        Ok(text) => Ok(Target::Connection(text)),
        Err(_) => invalid("syntax error: expected CONNECTION or KEY, and a string"),
    }
}

fn tables(parser: &mut Parser) -> ParseResult<Vec<ObjectName>> {
    parser.list(Grammar::qualified_name)
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create peer")?;
    let (name, target) = (parser.name()?, target(parser)?);
    let tables = parser.after("for table", tables)?.unwrap_or_default();
    let action = Action::Create(target, tables);
    Ok(ObjectStatement::Peer(PeerStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter peer")?;
    let name = parser.name()?;
    let changes = [
        ("set table", ListChange::Set),
        ("add table", ListChange::Add),
        ("drop table", ListChange::Drop),
    ];
    let action = if let Some(change) = parser.choose(&changes) {
        Action::Tables(change, tables(parser)?)
    } else if let Some(is_enabled) = parser.choose(&[("enable", true), ("disable", false)]) {
        Action::Enable(is_enabled)
    } else if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else {
        Action::Connect(target(parser)?)
    };
    Ok(ObjectStatement::Peer(PeerStatement { name, action }).into())
}

impl Print for PeerStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let name = &self.name;
        match &self.action {
            Action::Create(target, tables) => {
                out.put(("CREATE PEER ", name, target));
                if !tables.is_empty() {
                    out.put((" FOR TABLE ", tables));
                }
            }
            Action::Connect(target) => out.put(("ALTER PEER ", name, target)),
            Action::Enable(true) => out.put(("ALTER PEER ", name, " ENABLE")),
            Action::Enable(false) => out.put(("ALTER PEER ", name, " DISABLE")),
            Action::Tables(change, tables) => {
                let words = match change {
                    ListChange::Set => " SET TABLE ",
                    ListChange::Add => " ADD TABLE ",
                    ListChange::Drop => " DROP TABLE ",
                };
                out.put(("ALTER PEER ", name, words, tables));
            }
            Action::Rename(to) => out.put(("ALTER PEER ", name, " RENAME TO ", to)),
        }
    }
}

impl Print for Target {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Target::Connection(url) => out.put((" CONNECTION ", Literal(url))),
            Target::Key {
                key,
                address,
                database,
            } => {
                out.put((" KEY ", Literal(key)));
                if let Some(address) = address {
                    out.put((" ADDRESS ", Literal(address)));
                }
                if let Some(database) = database {
                    out.put((" DATABASE ", database));
                }
            }
        }
    }
}
