//! `CREATE TABLESPACE`, `ALTER TABLESPACE` and `DROP TABLESPACE`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::schema::{DropKind, DropStatement, SchemaStatement};
use super::table::{Options, option_name, options, put_options};
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Literal, Name, Print, Printer};

#[derive(Debug, Clone, PartialEq)]
pub struct TablespaceStatement {
    pub name: Ident,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create {
        owner: Option<Ident>,
        location: String,
        options: Options,
    },
    Set(Options),
    Reset(Vec<String>),
    Rename(Ident),
    Owner(Ident),
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create tablespace")?;
    let (name, owner) = (parser.name()?, parser.after("owner", Grammar::name)?);
    parser.need("location")?;
    let action = Action::Create {
        owner,
        location: parser.string()?,
        options: parser.after("with", options)?.unwrap_or_default(),
    };
    Ok(ObjectStatement::Tablespace(TablespaceStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter tablespace")?;
    let name = parser.name()?;
    let action = if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else if parser.eat("reset") {
        Action::Reset(parser.in_parentheses(|parser| parser.list(option_name))?)
    } else {
        parser.need("set")?;
        Action::Set(options(parser)?)
    };
    Ok(ObjectStatement::Tablespace(TablespaceStatement { name, action }).into())
}

/// Unlike other forms of `DROP`, this one has no `CASCADE`.
pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop tablespace")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.name()?);
    Ok(SchemaStatement::Drop(DropStatement {
        kind: DropKind::Object("tablespace"),
        names: vec![ObjectName::from(vec![name])],
        if_exists,
        cascade: false,
    })
    .into())
}

impl Print for TablespaceStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let is_new = matches!(self.action, Action::Create { .. });
        let verb = if is_new { "CREATE" } else { "ALTER" };
        out.put((verb, " TABLESPACE ", &self.name));
        match &self.action {
            Action::Create {
                owner,
                location,
                options,
            } => {
                if let Some(owner) = owner {
                    out.put((" OWNER ", owner));
                }
                out.put((" LOCATION ", Literal(location)));
                put_options(" WITH (", options, out);
            }
            Action::Set(options) => put_options(" SET (", options, out),
            Action::Reset(names) => {
                let names = Vec::from_iter(names.iter().map(|name| Name(name)));
                out.put((" RESET (", names, ")"));
            }
            Action::Rename(to) => out.put((" RENAME TO ", to)),
            Action::Owner(to) => out.put((" OWNER TO ", to)),
        }
    }
}
