//! `CREATE COLLATION` and `ALTER COLLATION`.

use std::collections::BTreeSet;

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::Statement;
use super::object::ObjectStatement;
use super::table::{ColumnClause, Options, options, put_options};
use crate::grammar::{Grammar, ParseResult, is};
use crate::print::{Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CollationStatement {
    pub name: ObjectName,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create { source: Source, if_not_exists: bool },
    Rename(Ident),
    SetSchema(Ident),
    Owner(Ident),
    RefreshVersion,
}

/// What a new collation is made from.
#[derive(Debug, Clone, PartialEq)]
pub enum Source {
    Options(Options),
    Copy(ObjectName),
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create collation")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.qualified_name()?);
    let source = match parser.after("from", Grammar::qualified_name)? {
        Some(other) => Source::Copy(other),
        None => Source::Options(options(parser)?),
    };
    let action = Action::Create {
        source,
        if_not_exists,
    };
    Ok(ObjectStatement::Collation(CollationStatement { name, action }).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter collation")?;
    let name = parser.qualified_name()?;
    let action = if parser.eat("rename to") {
        Action::Rename(parser.name()?)
    } else if parser.eat("set schema") {
        Action::SetSchema(parser.name()?)
    } else if parser.eat("owner to") {
        Action::Owner(parser.name()?)
    } else {
        parser.need("refresh version")?;
        Action::RefreshVersion
    };
    Ok(ObjectStatement::Collation(CollationStatement { name, action }).into())
}

/// Returns the schemas and the names in the `COLLATE` clauses of stored SQL.
pub fn names_in(text: &str) -> BTreeSet<(Option<String>, String)> {
    if !text.contains("COLLATE") {
        return BTreeSet::new();
    }
    let tokens = crate::parse::tokens(text).unwrap_or_default();
    let name_in = |rest: &[TokenWithSpan]| {
        let word = |at: usize| match &rest.get(at)?.token {
            Token::Word(word) => Some(crate::name::lowered(&word.to_ident(rest[at].span))),
            _ => None,
        };
        let periods = rest.iter().skip(1).step_by(2);
        let last = 2 * periods.take_while(|own| is(&own.token, ".")).count();
        Some((last.checked_sub(2).and_then(word), word(last)?))
    };
    let clauses = (0..tokens.len()).filter(|at| is(&tokens[*at].token, "collate"));
    clauses
        .filter_map(|at| name_in(&tokens[at + 1..]))
        .collect()
}

/// Parses the name in the `COLLATE` clause of a column, which follows the clauses `before`.
pub(super) fn of_column(parser: &mut Parser, before: &[ColumnClause]) -> ParseResult<ObjectName> {
    let name = parser.qualified_name()?;
    if matches!(before.last(), Some(ColumnClause::Constraint(_))) {
        let timings = ["deferrable", "not deferrable", "initially"];
        parser.refuse(&timings, " after COLLATE")?;
    }
    Ok(name)
}

impl Print for CollationStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let altered = ("ALTER COLLATION ", &self.name);
        match &self.action {
            Action::Create {
                source,
                if_not_exists,
            } => {
                out.put((
                    "CREATE COLLATION ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    &self.name,
                ));
                match source {
                    Source::Options(options) => put_options(" (", options, out),
                    Source::Copy(other) => out.put((" FROM ", other)),
                }
            }
            Action::Rename(to) => out.put((altered, " RENAME TO ", to)),
            Action::SetSchema(to) => out.put((altered, " SET SCHEMA ", to)),
            Action::Owner(to) => out.put((altered, " OWNER TO ", to)),
            Action::RefreshVersion => out.put((altered, " REFRESH VERSION")),
        }
    }
}
