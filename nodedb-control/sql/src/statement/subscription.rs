//! `CREATE SUBSCRIPTION`, `ALTER SUBSCRIPTION` and `DROP SUBSCRIPTION`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Literal, Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub struct SubscriptionStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        connection: String,
        tables: Vec<SubscribedTable>,
    },
    Connect(String),
    Enable(bool),
    Drop {
        if_exists: bool,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct SubscribedTable {
    pub name: ObjectName,
    pub condition: Option<Expr>,
}

/// The error does not quote what stands there, which may be a secret.
fn connection(parser: &mut Parser) -> ParseResult<String> {
    match parser.need("connection").and_then(|()| parser.string()) {
        Ok(text) => Ok(text),
        Err(_) => invalid("syntax error: expected CONNECTION and a string"),
    }
}

fn table(parser: &mut Parser) -> ParseResult<SubscribedTable> {
    let name = parser.qualified_name()?;
    let condition = parser.after("where", |parser| parser.in_parentheses(Grammar::expr))?;
    Ok(SubscribedTable { name, condition })
}

fn statement(name: Ident, action: Action) -> ParseResult<Statement> {
    Ok(SchemaStatement::Subscription(SubscriptionStatement { name, action }).into())
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create subscription")?;
    let (name, connection) = (parser.name()?, connection(parser)?);
    parser.refuse(&["publication"], " in a subscription")?;
    parser.need("for table")?;
    statement(
        name,
        Action::Create {
            connection,
            tables: parser.list(table)?,
        },
    )
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter subscription")?;
    let name = parser.name()?;
    parser.refuse(
        &["add", "drop", "owner", "refresh", "rename", "set", "skip"],
        " in ALTER SUBSCRIPTION",
    )?;
    match parser.choose(&[("enable", true), ("disable", false)]) {
        Some(is_enabled) => statement(name, Action::Enable(is_enabled)),
        None => statement(name, Action::Connect(connection(parser)?)),
    }
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop subscription")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
    // Nothing depends on a subscription.
    parser.cascade();
    statement(name, Action::Drop { if_exists })
}

impl Print for SubscriptionStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let name = &self.name;
        match &self.action {
            Action::Create { connection, tables } => {
                out.put((
                    "CREATE SUBSCRIPTION ",
                    name,
                    " CONNECTION ",
                    Literal(connection),
                ));
                out.put((" FOR TABLE ", tables));
            }
            Action::Connect(connection) => out.put((
                "ALTER SUBSCRIPTION ",
                name,
                " CONNECTION ",
                Literal(connection),
            )),
            Action::Enable(true) => out.put(("ALTER SUBSCRIPTION ", name, " ENABLE")),
            Action::Enable(false) => out.put(("ALTER SUBSCRIPTION ", name, " DISABLE")),
            Action::Drop { if_exists } => {
                out.put(("DROP SUBSCRIPTION ", when(*if_exists, "IF EXISTS "), name))
            }
        }
    }
}

impl Print for SubscribedTable {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(&self.name);
        if let Some(condition) = &self.condition {
            out.put((" WHERE (", condition, ")"));
        }
    }
}
