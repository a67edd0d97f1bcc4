//! `CREATE` and `ALTER TEXT SEARCH CONFIGURATION`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::object::ObjectStatement;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::print::{Print, Printer, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct ConfigurationStatement {
    pub name: ObjectName,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Creates a configuration without a mapping, for this parser.
    CreateFor(ObjectName),
    /// Creates a copy of this configuration.
    Copy(ObjectName),
    /// Changes the dictionaries of these kinds of token. An empty list stands for all kinds.
    Map(Vec<Ident>, MappingChange),
    Rename(Ident),
    SetSchema(Ident),
    Owner(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub enum MappingChange {
    Add(Vec<ObjectName>),
    Set(Vec<ObjectName>),
    /// Replaces the first dictionary by the second.
    Replace(ObjectName, ObjectName),
    Drop {
        if_exists: bool,
    },
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create text search configuration")?;
    let name = parser.qualified_name()?;
    let options = parser.in_parentheses(|parser| parser.list(option))?;
    let Ok([action]) = <[Action; 1]>::try_from(options) else {
        return invalid("cannot specify both PARSER and COPY options");
    };
    Ok(ObjectStatement::Configuration(ConfigurationStatement { name, action }).into())
}

fn option(parser: &mut Parser) -> ParseResult<Action> {
    let option = crate::name::lowered(&parser.name()?);
    parser.need("=")?;
    let value = match parser.ahead(0) {
        Token::SingleQuotedString(_) => {
            let text = parser.string()?;
            ObjectName::from(Vec::from_iter(text.split('.').map(crate::name::ident)))
        }
        _ => parser.qualified_name()?,
    };
    match &*option {
        "parser" => Ok(Action::CreateFor(value)),
        "copy" => Ok(Action::Copy(value)),
        _ => invalid(format!(
            "text search configuration parameter \"{option}\" not recognized"
        )),
    }
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter text search configuration")?;
    let name = parser.qualified_name()?;
    let action = if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else if parser.eat("set schema") {
        Action::SetSchema(parser.name()?)
    } else if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else if parser.eat("drop mapping") {
        let if_exists = parser.eat("if exists");
        Action::Map(kinds(parser)?, MappingChange::Drop { if_exists })
    } else if parser.eat("add mapping") {
        Action::Map(kinds(parser)?, MappingChange::Add(dictionaries(parser)?))
    } else {
        parser.need("alter mapping")?;
        let kinds = if parser.sees("replace") {
            Vec::new()
        } else {
            kinds(parser)?
        };
        let change = match parser.after("replace", Grammar::qualified_name)? {
            Some(old) => {
                parser.need("with")?;
                MappingChange::Replace(old, parser.qualified_name()?)
            }
            None => MappingChange::Set(dictionaries(parser)?),
        };
        Action::Map(kinds, change)
    };
    Ok(ObjectStatement::Configuration(ConfigurationStatement { name, action }).into())
}

fn kinds(parser: &mut Parser) -> ParseResult<Vec<Ident>> {
    parser.need("for")?;
    parser.list(Grammar::name)
}

fn dictionaries(parser: &mut Parser) -> ParseResult<Vec<ObjectName>> {
    parser.need("with")?;
    parser.list(Grammar::qualified_name)
}

impl Print for ConfigurationStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let is_new = matches!(self.action, Action::CreateFor(_) | Action::Copy(_));
        let verb = if is_new { "CREATE" } else { "ALTER" };
        out.put((verb, " TEXT SEARCH CONFIGURATION ", &self.name));
        match &self.action {
            Action::CreateFor(parser) => out.put((" (PARSER = ", parser, ")")),
            Action::Copy(other) => out.put((" (COPY = ", other, ")")),
            Action::Map(kinds, change) => {
                let kinds = items(" FOR ", kinds, "");
                match change {
                    MappingChange::Add(all) => {
                        out.put((" ADD MAPPING", kinds, items(" WITH ", all, "")))
                    }
                    MappingChange::Set(all) => {
                        out.put((" ALTER MAPPING", kinds, items(" WITH ", all, "")))
                    }
                    MappingChange::Replace(old, new) => {
                        out.put((" ALTER MAPPING", kinds));
                        out.put((" REPLACE ", old, " WITH ", new));
                    }
                    MappingChange::Drop { if_exists } => {
                        out.put((" DROP MAPPING", when(*if_exists, " IF EXISTS"), kinds))
                    }
                }
            }
            Action::Rename(to) => out.put((" RENAME TO ", to)),
            Action::SetSchema(to) => out.put((" SET SCHEMA ", to)),
            Action::Owner(to) => out.put((" OWNER TO ", to)),
        }
    }
}
