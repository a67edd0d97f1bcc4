//! `CREATE SUBSCRIPTION`, `ALTER SUBSCRIPTION` and `DROP SUBSCRIPTION`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::{Options, options, put_options};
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
    /// `CREATE SUBSCRIPTION … PUBLICATION`. The actions from here on are those of logical replication only.
    Follow {
        connection: String,
        publications: Vec<Ident>,
        options: Options,
    },
    Publications {
        change: ListChange,
        names: Vec<Ident>,
        options: Options,
    },
    Refresh(Options),
    Set(Options),
    Skip(Options),
    Owner(Ident),
    Rename(Ident),
}

/// How `ALTER` changes a list: the publications of a subscription, or the tables of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListChange {
    Set,
    Add,
    Drop,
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

fn with(parser: &mut Parser) -> ParseResult<Options> {
    Ok(parser.after("with", options)?.unwrap_or_default())
}

fn statement(name: Ident, action: Action) -> ParseResult<Statement> {
    Ok(SchemaStatement::Subscription(SubscriptionStatement { name, action }).into())
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create subscription")?;
    let (name, connection) = (parser.name()?, connection(parser)?);
    if parser.eat("publication") {
        let action = Action::Follow {
            connection,
            publications: parser.list(Grammar::name)?,
            options: with(parser)?,
        };
        return statement(name, action);
    }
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
    let changes = [
        ("set publication", ListChange::Set),
        ("add publication", ListChange::Add),
        ("drop publication", ListChange::Drop),
    ];
    let action = if let Some(change) = parser.choose(&changes) {
        Action::Publications {
            change,
            names: parser.list(Grammar::name)?,
            options: with(parser)?,
        }
    } else if let Some(is_enabled) = parser.choose(&[("enable", true), ("disable", false)]) {
        Action::Enable(is_enabled)
    } else if parser.eat("refresh publication") {
        Action::Refresh(with(parser)?)
    } else if parser.eat("set") {
        Action::Set(options(parser)?)
    } else if parser.eat("skip") {
        Action::Skip(options(parser)?)
    } else if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else {
        Action::Connect(connection(parser)?)
    };
    statement(name, action)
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
            Action::Follow {
                connection,
                publications,
                options,
            } => {
                out.put(("CREATE SUBSCRIPTION ", name, " CONNECTION "));
                out.put((Literal(connection), " PUBLICATION ", publications));
                put_options(" WITH (", options, out);
            }
            Action::Publications {
                change,
                names,
                options,
            } => {
                let words = match change {
                    ListChange::Set => " SET PUBLICATION ",
                    ListChange::Add => " ADD PUBLICATION ",
                    ListChange::Drop => " DROP PUBLICATION ",
                };
                out.put(("ALTER SUBSCRIPTION ", name, words, names));
                put_options(" WITH (", options, out);
            }
            Action::Refresh(options) => {
                out.put(("ALTER SUBSCRIPTION ", name, " REFRESH PUBLICATION"));
                put_options(" WITH (", options, out);
            }
            Action::Set(options) => {
                out.put(("ALTER SUBSCRIPTION ", name));
                put_options(" SET (", options, out);
            }
            Action::Skip(options) => {
                out.put(("ALTER SUBSCRIPTION ", name));
                put_options(" SKIP (", options, out);
            }
            Action::Owner(to) => out.put(("ALTER SUBSCRIPTION ", name, " OWNER TO ", to)),
            Action::Rename(to) => out.put(("ALTER SUBSCRIPTION ", name, " RENAME TO ", to)),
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
