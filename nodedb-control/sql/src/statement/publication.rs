//! `CREATE PUBLICATION` and `ALTER PUBLICATION`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct PublicationStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        is_for_all_tables: bool,
        objects: Vec<Published>,
        options: Options,
    },
    Add(Vec<Published>),
    Set(Vec<Published>),
    Drop(Vec<Published>),
    SetOptions(Options),
    Rename(Ident),
    Owner(Ident),
}

/// An item in the list of a publication.
#[derive(Debug, Clone, PartialEq)]
pub enum Published {
    Table {
        name: ObjectName,
        /// Empty means all columns.
        columns: Vec<Ident>,
        filter: Option<Box<Expr>>,
    },
    /// `TABLES IN SCHEMA`. `None` stands for `CURRENT_SCHEMA`.
    Schema(Option<Ident>),
}

/// Parses the list. An item without keywords is of the same kind as the one before.
fn objects(parser: &mut Parser) -> ParseResult<Vec<Published>> {
    let mut is_table = None;
    parser.list(|parser| {
        is_table = parser
            .choose(&[("tables in schema", false), ("table", true)])
            .or(is_table);
        match is_table {
            None => invalid("invalid publication object list"),
            Some(false) if parser.eat("current_schema") => Ok(Published::Schema(None)),
            Some(false) => Ok(Published::Schema(Some(parser.name()?))),
            // `ONLY` concerns inheritance. It does not exclude partitions.
            Some(true) => Ok(Published::Table {
                name: parser.table_name()?.0,
                columns: parser.optional_names()?,
                filter: parser
                    .after("where", |parser| parser.in_parentheses(Grammar::expr))?
                    .map(Box::new),
            }),
        }
    })
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create publication")?;
    let (name, is_for_all_tables) = (parser.name()?, parser.eat("for all tables"));
    let action = Action::Create {
        is_for_all_tables,
        objects: if !is_for_all_tables && parser.eat("for") {
            objects(parser)?
        } else {
            Vec::new()
        },
        options: parser.after("with", options)?.unwrap_or_default(),
    };
    Ok(ObjectStatement::Publication(PublicationStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter publication")?;
    let name = parser.name()?;
    let action = if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else if parser.eat("add") {
        Action::Add(objects(parser)?)
    } else if parser.eat("drop") {
        Action::Drop(objects(parser)?)
    } else {
        parser.need("set")?;
        if parser.sees("(") {
            Action::SetOptions(options(parser)?)
        } else {
            Action::Set(objects(parser)?)
        }
    };
    Ok(ObjectStatement::Publication(PublicationStatement { name, action }).into())
}

impl Print for Published {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Published::Table {
                name,
                columns,
                filter,
            } => {
                out.put(("TABLE ", name, items(" (", columns, ")")));
                out.put(filter.as_ref().map(|filter| (" WHERE (", filter, ")")));
            }
            Published::Schema(Some(name)) => out.put(("TABLES IN SCHEMA ", name)),
            Published::Schema(None) => out.put("TABLES IN SCHEMA CURRENT_SCHEMA"),
        }
    }
}

impl Print for PublicationStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let is_new = matches!(self.action, Action::Create { .. });
        let verb = if is_new { "CREATE" } else { "ALTER" };
        out.put((verb, " PUBLICATION ", &self.name));
        match &self.action {
            Action::Create {
                is_for_all_tables,
                objects,
                options,
            } => {
                out.put(when(*is_for_all_tables, " FOR ALL TABLES"));
                out.put(items(" FOR ", objects, ""));
                put_options(" WITH (", options, out);
            }
            Action::Add(objects) => out.put((" ADD ", objects)),
            Action::Set(objects) => out.put((" SET ", objects)),
            Action::Drop(objects) => out.put((" DROP ", objects)),
            Action::SetOptions(options) => put_options(" SET (", options, out),
            Action::Rename(to) => out.put((" RENAME TO ", to)),
            Action::Owner(to) => out.put((" OWNER TO ", to)),
        }
    }
}
