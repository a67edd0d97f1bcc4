//! `CREATE`, `ALTER` and `DROP STATISTICS`.

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use crate::grammar::{Grammar, ParseResult, unsupported};
use crate::print::{Print, Printer, Words, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum StatisticsStatement {
    Create(CreateStatistics),
    Alter {
        name: ObjectName,
        if_exists: bool,
        change: StatisticsChange,
    },
    Drop {
        names: Vec<ObjectName>,
        if_exists: bool,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateStatistics {
    pub name: ObjectName,
    pub if_not_exists: bool,
    pub kinds: Vec<Ident>,
    /// The columns and expressions.
    pub parts: Vec<Expr>,
    pub table: ObjectName,
}

#[derive(Debug, Clone, PartialEq)]
pub enum StatisticsChange {
    Rename(Ident),
    SetSchema(Ident),
    Owner(Ident),
    Target(i32),
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create statistics")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.qualified_name()?);
    let kinds = parser.optional_names()?;
    parser.need("on")?;
    let parts = parser.list(Grammar::expr)?;
    parser.need("from")?;
    let is_named = !parser.sees("(");
    let table = match is_named.then(|| parser.table_name()).transpose()? {
        Some((table, _)) if parser.is_at_end() => table,
        _ => {
            return unsupported(
                "anything but the name of one table after FROM in CREATE STATISTICS",
            );
        }
    };
    let new = CreateStatistics {
        name,
        if_not_exists,
        kinds,
        parts,
        table,
    };
    Ok(ObjectStatement::Statistics(StatisticsStatement::Create(new)).into())
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter statistics")?;
    let (if_exists, name) = (parser.eat("if exists"), parser.qualified_name()?);
    let change = if parser.eat("rename to") {
        StatisticsChange::Rename(parser.name()?)
    } else if parser.eat("set schema") {
        StatisticsChange::SetSchema(parser.name()?)
    } else if parser.eat("owner to") {
        StatisticsChange::Owner(parser.name()?)
    } else {
        parser.need("set statistics")?;
        match parser.number().and_then(|number| number.parse().ok()) {
            Some(target) => StatisticsChange::Target(target),
            None => return parser.unexpected("an integer"),
        }
    };
    Ok(ObjectStatement::Statistics(StatisticsStatement::Alter {
        name,
        if_exists,
        change,
    })
    .into())
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop statistics")?;
    let (if_exists, names) = (
        parser.eat("if exists"),
        parser.list(Grammar::qualified_name)?,
    );
    // Nothing depends on a statistics object.
    parser.cascade();
    Ok(ObjectStatement::Statistics(StatisticsStatement::Drop { names, if_exists }).into())
}

impl Print for StatisticsStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            StatisticsStatement::Create(new) => {
                out.put((
                    "CREATE STATISTICS ",
                    when(new.if_not_exists, "IF NOT EXISTS "),
                    &new.name,
                ));
                out.put((
                    items(" (", &new.kinds, ")"),
                    " ON ",
                    &new.parts,
                    " FROM ",
                    &new.table,
                ));
            }
            StatisticsStatement::Alter {
                name,
                if_exists,
                change,
            } => {
                out.put(("ALTER STATISTICS ", when(*if_exists, "IF EXISTS "), name));
                match change {
                    StatisticsChange::Rename(to) => out.put((" RENAME TO ", to)),
                    StatisticsChange::SetSchema(to) => out.put((" SET SCHEMA ", to)),
                    StatisticsChange::Owner(to) => out.put((" OWNER TO ", to)),
                    StatisticsChange::Target(target) => {
                        out.put((" SET STATISTICS ", Words(*target)))
                    }
                }
            }
            StatisticsStatement::Drop { names, if_exists } => {
                out.put(("DROP STATISTICS ", when(*if_exists, "IF EXISTS "), names));
            }
        }
    }
}
