//! `CREATE`, `ALTER` and `DROP TRIGGER`.

use nodedb_types::schema::ReferenceTiming;
use nodedb_types::trigger::{Event, State, Timing};
use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::{phrase_of, timing};
use crate::grammar::{Grammar, ParseResult, invalid, unsupported};
use crate::name::lowered;
use crate::print::{Literal, Print, Printer, clause, items, when};

#[derive(Debug, Clone, PartialEq)]
pub struct TriggerStatement {
    pub name: Ident,
    pub table: ObjectName,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Create(Box<Definition>),
    Rename(Ident),
    Drop { if_exists: bool },
}

/// The clauses of `CREATE TRIGGER`.
#[derive(Debug, Clone, PartialEq)]
pub struct Definition {
    pub or_replace: bool,
    /// For `CREATE CONSTRAINT TRIGGER`, whether the trigger is `DEFERRABLE` or `INITIALLY DEFERRED`. `None` for an ordinary
    /// trigger.
    pub constraint: Option<ReferenceTiming>,
    pub timing: Timing,
    /// The operations that fire the trigger, such as `INSERT` and `UPDATE`. They are sorted, not in the order written.
    pub events: Vec<Event>,
    /// The columns listed in `UPDATE OF`.
    pub columns: Vec<Ident>,
    pub old_table: Option<Ident>,
    pub new_table: Option<Ident>,
    pub is_per_row: bool,
    pub is_async: bool,
    pub condition: Option<Expr>,
    pub function: ObjectName,
    pub arguments: Vec<String>,
}

/// `ALTER TABLE … ENABLE TRIGGER` and `DISABLE TRIGGER`.
#[derive(Debug, Clone, PartialEq)]
pub struct Switch {
    pub state: State,
    /// The trigger's name, or `None` for `ALL` and `USER`.
    pub name: Option<Ident>,
    /// `ALL`: the checks and actions of foreign keys are switched too.
    pub is_all: bool,
}

const STATES: [(&str, State); 4] = [
    ("ENABLE TRIGGER", State::Enabled),
    ("DISABLE TRIGGER", State::Disabled),
    ("ENABLE REPLICA TRIGGER", State::Replica),
    ("ENABLE ALWAYS TRIGGER", State::Always),
];

/// Parses `ENABLE TRIGGER` or `DISABLE TRIGGER` in `ALTER TABLE`. Returns `None` if another operation comes next.
pub(super) fn switch(parser: &mut Parser) -> ParseResult<Option<Switch>> {
    let Some(state) = parser.choose(&STATES) else {
        return Ok(None);
    };
    let takes_all = matches!(state, State::Enabled | State::Disabled);
    let is_all = takes_all && parser.eat("all");
    let name = if is_all || takes_all && parser.eat("user") {
        None
    } else {
        Some(parser.name()?)
    };
    Ok(Some(Switch {
        state,
        name,
        is_all,
    }))
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let (or_replace, is_constraint) = (parser.eat("or replace"), parser.eat("constraint"));
    parser.need("trigger")?;
    if or_replace && is_constraint {
        return unsupported("CREATE OR REPLACE CONSTRAINT TRIGGER");
    }
    let name = parser.name()?;
    let timings = Timing::ALL.map(|timing| (timing.name(), timing));
    let chosen = if is_constraint {
        parser.eat("after").then_some(Timing::After)
    } else {
        parser.choose(&timings)
    };
    let Some(chosen) = chosen else {
        return parser.unexpected("the timing of a trigger");
    };
    let (events, columns) = events(parser)?;
    parser.need("on")?;
    let table = parser.qualified_name()?;
    parser.refuse(&["from"], " in CREATE CONSTRAINT TRIGGER")?;
    let constraint = is_constraint.then(|| timing(parser)).transpose()?;
    let (old_table, new_table) = if !is_constraint && parser.eat("referencing") {
        transition_tables(parser)?
    } else {
        (None, None)
    };
    let is_per_row = level(parser, is_constraint)?;
    let is_async = parser.eat("async");
    let condition = parser.after("when", |parser| parser.in_parentheses(Grammar::expr))?;
    let is_async = is_async || parser.eat("async");
    parser.need("execute")?;
    if !parser.eat("procedure") {
        parser.need("function")?;
    }
    let function = parser.qualified_name()?;
    let arguments = parser.in_parentheses(|parser| {
        if parser.sees(")") {
            Ok(Vec::new())
        } else {
            parser.list(argument)
        }
    })?;
    let action = Action::Create(Box::new(Definition {
        or_replace,
        constraint,
        timing: chosen,
        events,
        columns,
        old_table,
        new_table,
        is_per_row,
        is_async,
        condition,
        function,
        arguments,
    }));
    Ok(SchemaStatement::Trigger(TriggerStatement {
        name,
        table,
        action,
    })
    .into())
}

/// The events, and the columns of `UPDATE OF`.
fn events(parser: &mut Parser) -> ParseResult<(Vec<Event>, Vec<Ident>)> {
    let (mut events, mut columns) = (Vec::new(), Vec::new());
    loop {
        let Some(event) = parser.choose(&Event::ALL.map(|event| (event.name(), event))) else {
            return parser.unexpected("INSERT, UPDATE, DELETE or TRUNCATE");
        };
        if events.contains(&event) {
            return invalid("duplicate trigger events specified");
        }
        if event == Event::Update && parser.eat("of") {
            columns = parser.list(Grammar::name)?;
        }
        events.push(event);
        if !parser.eat("or") {
            events.sort_unstable();
            return Ok((events, columns));
        }
    }
}

/// The names for `OLD TABLE` and `NEW TABLE`.
fn transition_tables(parser: &mut Parser) -> ParseResult<(Option<Ident>, Option<Ident>)> {
    let mut names = [None, None];
    loop {
        parser.refuse(&["old row", "new row"], " in the REFERENCING clause")?;
        match parser.choose(&[("old table", 0), ("new table", 1)]) {
            Some(at) if names[at].is_some() => {
                let message = format!(
                    "{} TABLE cannot be specified multiple times",
                    ["OLD", "NEW"][at]
                );
                let code = nodedb_types::SqlState::InvalidObjectDefinition;
                return Err(nodedb_types::Failure::new(code, message).into());
            }
            Some(at) => {
                parser.eat("as");
                names[at] = Some(parser.name()?);
            }
            None if names == [None, None] => return parser.unexpected("OLD TABLE or NEW TABLE"),
            None => return Ok(names.into()),
        }
    }
}

/// Whether the trigger is for each row.
fn level(parser: &mut Parser, is_constraint: bool) -> ParseResult<bool> {
    if is_constraint {
        return parser.need("for each row").map(|()| true);
    }
    if !parser.eat("for") {
        return Ok(false);
    }
    parser.eat("each");
    match parser.choose(&[("row", true), ("statement", false)]) {
        Some(is_per_row) => Ok(is_per_row),
        None => parser.unexpected("ROW or STATEMENT"),
    }
}

/// A number, a word or a string. The function gets it as text.
fn argument(parser: &mut Parser) -> ParseResult<String> {
    let text = match parser.ahead(0) {
        Token::Number(digits, _) => digits
            .parse::<i32>()
            .map_or(digits.clone(), |n| n.to_string()),
        Token::Word(word) => {
            lowered(&word.to_ident(sqlparser::tokenizer::Span::empty())).to_string()
        }
        _ => return parser.string(),
    };
    parser.skip();
    Ok(text)
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter trigger")?;
    about(parser, |parser| {
        parser.refuse(&["depends on", "no depends on"], " in ALTER TRIGGER")?;
        parser.need("rename to")?;
        parser.name().map(Action::Rename)
    })
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop trigger")?;
    let if_exists = parser.eat("if exists");
    about(parser, |parser| {
        // Nothing depends on a trigger.
        parser.cascade();
        Ok(Action::Drop { if_exists })
    })
}

/// `name ON table`, and then the action.
fn about(
    parser: &mut Parser,
    action: impl FnOnce(&mut Parser) -> ParseResult<Action>,
) -> ParseResult<Statement> {
    let (name, table) = parser.name_on_table()?;
    let action = action(parser)?;
    Ok(SchemaStatement::Trigger(TriggerStatement {
        name,
        table,
        action,
    })
    .into())
}

impl Print for TriggerStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let (name, table) = (&self.name, &self.table);
        match &self.action {
            Action::Create(new) => {
                let kind = when(new.constraint.is_some(), "CONSTRAINT ");
                out.put((
                    "CREATE ",
                    when(new.or_replace, "OR REPLACE "),
                    kind,
                    "TRIGGER ",
                    name,
                ));
                out.put((" ", new.timing.name()));
                for (at, event) in new.events.iter().enumerate() {
                    out.put((when(at > 0, " OR"), " ", event.name()));
                    if *event == Event::Update {
                        out.put(items(" OF ", &new.columns, ""));
                    }
                }
                out.put((" ON ", table, &**new));
            }
            Action::Rename(to) => {
                out.put(("ALTER TRIGGER ", name, " ON ", table, " RENAME TO ", to))
            }
            Action::Drop { if_exists } => {
                out.put((
                    "DROP TRIGGER ",
                    when(*if_exists, "IF EXISTS "),
                    name,
                    " ON ",
                    table,
                ));
            }
        }
    }
}

/// The clauses after the table's name, in the form of `pg_get_triggerdef`.
impl Print for Definition {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(match self.constraint {
            None => "",
            Some(ReferenceTiming::Always) => " NOT DEFERRABLE INITIALLY IMMEDIATE",
            Some(ReferenceTiming::Immediate) => " DEFERRABLE INITIALLY IMMEDIATE",
            Some(ReferenceTiming::Deferred) => " DEFERRABLE INITIALLY DEFERRED",
        });
        out.put(when(
            self.old_table.is_some() || self.new_table.is_some(),
            " REFERENCING",
        ));
        out.put((
            clause(" OLD TABLE AS ", &self.old_table),
            clause(" NEW TABLE AS ", &self.new_table),
        ));
        out.put((
            " FOR EACH ",
            if self.is_per_row { "ROW" } else { "STATEMENT" },
        ));
        out.put(
            self.condition
                .as_ref()
                .map(|condition| (" WHEN (", condition, ")")),
        );
        let arguments: Vec<_> = self.arguments.iter().map(|text| Literal(text)).collect();
        out.put((
            when(self.is_async, " ASYNC"),
            " EXECUTE FUNCTION ",
            &self.function,
            "(",
            items("", &arguments, ""),
            ")",
        ));
    }
}

impl Print for Switch {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((phrase_of(&STATES, &self.state), " "));
        match &self.name {
            Some(name) => out.put(name),
            None => out.put(if self.is_all { "ALL" } else { "USER" }),
        }
    }
}
