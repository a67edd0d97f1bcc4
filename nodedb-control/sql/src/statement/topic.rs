//! `CREATE TOPIC`, `PUBLISH`, and the statements of consumer groups. `ALTER TOPIC` has the grammar of `ALTER TABLE`.

use sqlparser::ast::{self, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::object::ObjectStatement;
use super::schema::SchemaStatement;
use super::table::{Options, options, put_options};
use super::{Statement, source};
use crate::build::Sql;
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer, Words, clause, when};
use crate::sql;

#[derive(Debug, Clone, PartialEq)]
pub struct CreateTopic {
    pub name: ObjectName,
    pub if_not_exists: bool,
    /// Whether the statement converts an existing table of the same name into a topic. Dumps use this to restore a
    /// topic's messages.
    pub is_from_table: bool,
    pub options: Options,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Publish {
    pub topic: ObjectName,
    /// A query that returns one row per message to publish. A row is either a value, or a key and a value.
    pub messages: ast::Statement,
}

#[derive(Debug, Clone, PartialEq)]
pub enum GroupSource {
    Topic(ObjectName),
    Stream(Ident),
}

/// The position from which a consumer group continues reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    Beginning,
    End,
    /// An explicit position: an offset in a topic, or a commit timestamp in a change stream.
    At(u64),
}

#[derive(Debug, Clone, PartialEq)]
pub enum GroupAction {
    Create {
        if_not_exists: bool,
        source: GroupSource,
        start: Start,
    },
    Reset {
        start: Start,
        partition: Option<u64>,
    },
    Owner(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub struct GroupStatement {
    pub name: Ident,
    pub action: GroupAction,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create topic")?;
    Ok(SchemaStatement::CreateTopic(CreateTopic {
        if_not_exists: parser.eat("if not exists"),
        name: parser.qualified_name()?,
        is_from_table: parser.eat("from table"),
        options: parser.after("with", options)?.unwrap_or_default(),
    })
    .into())
}

pub(super) fn publish(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("publish to")?;
    let topic = parser.qualified_name()?;
    let messages = if parser.sees("key") || parser.sees("value") {
        let key = parser.after("key", Grammar::expr)?;
        let key = key.as_ref().map_or_else(|| sql!("NULL"), Sql::expression);
        parser.need("value")?;
        let value = Sql::expression(&parser.expr()?);
        sql!("SELECT CAST({} AS text), CAST({} AS jsonb)", key, value).tree()?
    } else {
        ast::Statement::Query(source::query(parser)?)
    };
    Ok(Statement::Publish(Box::new(Publish { topic, messages })))
}

/// Parses `SHOW TOPICS`, `SHOW SCHEDULES` or `SHOW CONSUMER GROUPS` into the equivalent catalog query.
pub(super) fn show(parser: &mut Parser) -> ParseResult<Statement> {
    let query = if parser.eat("show topics") {
        sql!(
            "SELECT schema_name, name, partitions, retention, retention_bytes, messages, bytes \
             FROM pg_catalog.ndb_topics"
        )
    } else if parser.eat("show schedules") {
        sql!(
            "SELECT schema_name, name, timing, next_run, last_run, last_result, statement \
             FROM pg_catalog.ndb_schedules"
        )
    } else {
        parser.need("show consumer groups")?;
        sql!(
            "SELECT name, kind, source, partition, \"position\", lag \
             FROM pg_catalog.ndb_consumer_groups"
        )
    };
    Ok(Statement::Sql(Box::new(query.tree()?)))
}

fn whole_number(parser: &mut Parser) -> ParseResult<u64> {
    match parser
        .number()
        .and_then(|digits| digits.parse::<i64>().ok())
    {
        Some(number @ 0..) => Ok(number as u64),
        _ => parser.unexpected("a non-negative integer"),
    }
}

fn start(parser: &mut Parser) -> ParseResult<Start> {
    match parser.choose(&[("beginning", Start::Beginning), ("end", Start::End)]) {
        Some(start) => Ok(start),
        None => whole_number(parser).map(Start::At),
    }
}

pub(super) fn create_group(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create consumer group")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.need("on")?;
    let source = if parser.eat("stream") {
        GroupSource::Stream(parser.name()?)
    } else {
        parser.need("topic")?;
        GroupSource::Topic(parser.qualified_name()?)
    };
    let start = parser.after("start at", start)?.unwrap_or(Start::Beginning);
    let action = GroupAction::Create {
        if_not_exists,
        source,
        start,
    };
    Ok(ObjectStatement::Group(GroupStatement { name, action }).into())
}

/// Fails if `PAUSE` or `RESUME` comes next. All kinds of consumers are paused and resumed with `ALTER CONSUMER`.
pub(super) fn refuse_pause(parser: &Parser) -> ParseResult<()> {
    if !parser.sees("pause") && !parser.sees("resume") {
        return Ok(());
    }
    let failure = nodedb_types::Failure::unsupported("PAUSE or RESUME in this statement");
    Err(failure
        .with_hint("Use ALTER CONSUMER name PAUSE or RESUME.")
        .into())
}

pub(super) fn alter_group(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter consumer group")?;
    let name = parser.name()?;
    refuse_pause(parser)?;
    let action = match parser.after("owner to", Grammar::name)? {
        Some(owner) => GroupAction::Owner(owner),
        None => {
            parser.need("reset to")?;
            GroupAction::Reset {
                start: start(parser)?,
                partition: parser.after("partition", whole_number)?,
            }
        }
    };
    Ok(ObjectStatement::Group(GroupStatement { name, action }).into())
}

impl Print for CreateTopic {
    fn print(&self, out: &mut Printer<'_>) {
        let condition = when(self.if_not_exists, "IF NOT EXISTS ");
        out.put((
            "CREATE TOPIC ",
            condition,
            &self.name,
            when(self.is_from_table, " FROM TABLE"),
        ));
        put_options(" WITH (", &self.options, out);
    }
}

impl Print for Publish {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("PUBLISH TO ", &self.topic, " ", &self.messages));
    }
}

impl Print for Start {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Start::Beginning => out.put("BEGINNING"),
            Start::End => out.put("END"),
            Start::At(position) => out.put(Words(position)),
        }
    }
}

impl Print for GroupStatement {
    fn print(&self, out: &mut Printer<'_>) {
        let alter = ("ALTER CONSUMER GROUP ", &self.name);
        match &self.action {
            GroupAction::Create {
                if_not_exists,
                source,
                start,
            } => {
                out.put((
                    "CREATE CONSUMER GROUP ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    &self.name,
                ));
                match source {
                    GroupSource::Topic(topic) => out.put((" ON TOPIC ", topic)),
                    GroupSource::Stream(stream) => out.put((" ON STREAM ", stream)),
                }
                out.put((" START AT ", start));
            }
            GroupAction::Reset { start, partition } => {
                out.put((
                    alter,
                    " RESET TO ",
                    start,
                    clause(" PARTITION ", &partition.map(Words)),
                ));
            }
            GroupAction::Owner(owner) => out.put((alter, " OWNER TO ", owner)),
        }
    }
}
