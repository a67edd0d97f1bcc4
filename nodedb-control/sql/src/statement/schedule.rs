//! `CREATE SCHEDULE` and `ALTER SCHEDULE`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;

use super::object::ObjectStatement;
use super::table::{Options, options, put_options};
use super::{Class, Statement, Syntax};
use crate::grammar::{Grammar, ParseResult, unsupported};
use crate::print::{Literal, Print, Printer, when};

#[derive(Debug, Clone, PartialEq)]
pub enum Recurrence {
    Cron {
        expression: String,
        zone: Option<String>,
    },
    /// A schedule that repeats at this interval.
    Every(String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateSchedule {
    pub name: ObjectName,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub recurrence: Recurrence,
    pub options: Options,
    pub statement: Statement,
}

#[derive(Debug, Clone, PartialEq)]
pub enum ScheduleStatement {
    Create(Box<CreateSchedule>),
    Owner(ObjectName, Ident),
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let or_replace = parser.eat("or replace");
    parser.need("schedule")?;
    let if_not_exists = !or_replace && parser.eat("if not exists");
    let name = parser.qualified_name()?;
    let recurrence = match parser.after("every", Grammar::string)? {
        Some(interval) => Recurrence::Every(interval),
        None => {
            parser.need("cron")?;
            Recurrence::Cron {
                expression: parser.string()?,
                zone: parser.after("time zone", Grammar::string)?,
            }
        }
    };
    let options = parser.after("with", options)?.unwrap_or_default();
    parser.need("as")?;
    // Checked before the statement is read, so schedules cannot nest.
    let syntax = super::find(parser)?;
    if !can_be_scheduled(syntax) {
        return unsupported(format!("{} in a schedule", syntax.tag));
    }
    let (_, statement) = super::statement(parser)?;
    if matches!(&statement, Statement::Copy(copy) if copy.file.is_none())
        || matches!(&statement, Statement::CopyTo(copy) if copy.file.is_none())
    {
        return unsupported("COPY FROM STDIN or COPY TO STDOUT in a schedule");
    }
    let new = CreateSchedule {
        name,
        or_replace,
        if_not_exists,
        recurrence,
        options,
        statement,
    };
    Ok(ObjectStatement::Schedule(ScheduleStatement::Create(Box::new(new))).into())
}

/// False for statements that only concern their session, and for those that may hold a secret.
fn can_be_scheduled(syntax: &Syntax) -> bool {
    let kinds = [
        "ROLE",
        "TOKEN",
        "WEBHOOK",
        "SCHEDULE",
        "FUNCTION",
        "PROCEDURE",
    ];
    match syntax.class {
        Class::Data => syntax.tag != "EXPLAIN" && syntax.words != "live",
        Class::Schema => !kinds.iter().any(|kind| syntax.tag.ends_with(kind)),
        Class::Superuser => true,
        _ => ["DO", "NOTIFY", "VACUUM", "ANALYZE"].contains(&syntax.tag),
    }
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter schedule")?;
    let name = parser.qualified_name()?;
    parser.refuse(&["rename", "set"], " in ALTER SCHEDULE")?;
    super::topic::refuse_pause(parser)?;
    parser.need("owner to")?;
    let statement = ScheduleStatement::Owner(name, parser.name()?);
    Ok(ObjectStatement::Schedule(statement).into())
}

impl Print for Recurrence {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Recurrence::Cron { expression, zone } => {
                let zone = zone.as_ref().map(|zone| (" TIME ZONE ", Literal(zone)));
                out.put(("CRON ", Literal(expression), zone));
            }
            Recurrence::Every(interval) => out.put(("EVERY ", Literal(interval))),
        }
    }
}

impl Print for ScheduleStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ScheduleStatement::Create(new) => {
                out.put(("CREATE ", when(new.or_replace, "OR REPLACE "), "SCHEDULE "));
                out.put((
                    when(new.if_not_exists, "IF NOT EXISTS "),
                    &new.name,
                    " ",
                    &new.recurrence,
                ));
                put_options(" WITH (", &new.options, out);
                out.put((" AS ", &new.statement));
            }
            ScheduleStatement::Owner(name, to) => {
                out.put(("ALTER SCHEDULE ", name, " OWNER TO ", to))
            }
        }
    }
}
