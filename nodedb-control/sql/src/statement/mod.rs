//! The grammar of statements.
//!
//! [`STATEMENTS`] has a row for each statement of PostgreSQL and for each of our own. The row names a parser, which reads
//! the statement from its first word into a [`Statement`]. Each module has the trees, the parsers and the printing of one
//! family of statements.

pub mod absent;
pub mod access_token;
pub mod aggregate;
pub mod alter_table;
pub mod array;
pub mod block;
pub mod build;
pub mod collation;
pub mod comment;
pub mod consumer;
pub mod copy;
pub mod create_extension;
pub mod cursor;
mod data;
pub mod database;
pub mod end_user;
pub mod fork;
pub mod grant;
pub mod index;
pub mod indirect;
pub mod maintenance;
pub mod model;
pub mod notification;
pub mod object;
pub mod parse;
pub mod partition;
pub mod peer;
pub mod policy;
pub mod property_graph;
pub mod publication;
pub mod role;
pub mod routine;
pub mod schedule;
pub mod schema;
pub mod sequence;
pub mod setting;
mod source;
pub mod statistics;
pub mod stream;
pub mod subscription;
mod syntax;
pub mod table;
pub mod tablespace;
pub mod text_search;
pub mod topic;
pub mod transaction;
pub mod trigger;
pub mod user_type;
pub mod view;
pub mod webhook;

use sqlparser::ast;

use crate::print::{Print, Printer, when};
pub use syntax::{Class, STATEMENTS, Syntax, UNSUPPORTED, UNSUPPORTED_OBJECTS};
pub(crate) use syntax::{QUERY, find, statement};

/// The options of an `EXPLAIN` statement, such as `ANALYZE`. Options that NodeDB accepts but ignores are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExplainOptions {
    /// `ANALYZE`: the statement is executed, not only planned.
    pub analyze: bool,
    pub format: ExplainFormat,
    /// `COSTS OFF`: the plan is shown without estimates.
    pub hides_estimates: bool,
}

/// The option `FORMAT` of `EXPLAIN`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExplainFormat {
    #[default]
    Text,
    Json,
    Xml,
    Yaml,
}

impl Print for ExplainOptions {
    fn print(&self, out: &mut Printer<'_>) {
        let format = match self.format {
            ExplainFormat::Text if !self.hides_estimates => {
                return out.put(("EXPLAIN ", when(self.analyze, "ANALYZE ")));
            }
            ExplainFormat::Text => None,
            ExplainFormat::Json => Some("FORMAT JSON"),
            ExplainFormat::Xml => Some("FORMAT XML"),
            ExplainFormat::Yaml => Some("FORMAT YAML"),
        };
        let analyze = self.analyze.then_some("ANALYZE");
        let costs = self.hides_estimates.then_some("COSTS OFF");
        let all = Vec::from_iter([analyze, format, costs].into_iter().flatten());
        out.put(crate::print::items("EXPLAIN (", &all, ") "));
    }
}

/// The syntax tree of one SQL statement.
#[derive(Debug, Clone, PartialEq)]
pub enum Statement {
    /// A query, `INSERT`, `UPDATE`, `DELETE`, `MERGE`, `CALL` or `EXPLAIN WHY`.
    Sql(Box<ast::Statement>),
    /// `EXPLAIN` of a query or a write.
    Explain {
        options: ExplainOptions,
        statement: Box<ast::Statement>,
    },
    /// `LIVE SELECT …`: a query that keeps sending updates to the client as its result changes.
    Live(Box<ast::Statement>),
    ExplainAlter(Box<alter_table::AlterTable>),
    /// A read of a change stream: `SELECT columns FROM STREAM name [SINCE ts] [LIMIT n]`.
    ReadStream(Box<stream::StreamRead>),
    /// A query that only changes settings: `SELECT set_config(…)`.
    SetConfig(Box<setting::SetConfig>),
    Copy(Box<copy::CopyFrom>),
    CopyTo(Box<copy::CopyTo>),
    /// A DDL statement that changes the catalog as part of a transaction.
    Schema(Box<schema::SchemaStatement>),
    /// A statement that creates, alters or drops a function or procedure as part of a transaction.
    Routine(Box<routine::RoutineStatement>),
    Stream(Box<stream::StreamStatement>),
    Consumer(Box<consumer::ConsumerStatement>),
    Publish(Box<topic::Publish>),
    AccessToken(Box<access_token::TokenStatement>),
    Setting(Box<setting::SettingStatement>),
    Cursor(Box<cursor::CursorStatement>),
    Prepared(Box<cursor::PreparedStatement>),
    Do(Box<block::Do>),
    Transaction(transaction::Control),
    Lock(Box<transaction::Lock>),
    Notification(Box<notification::NotificationStatement>),
    Maintenance(Box<maintenance::Maintenance>),
}

impl Print for Statement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Statement::Sql(statement) => out.put(statement),
            Statement::Explain { options, statement } => out.put((options, statement)),
            Statement::Live(query) => out.put(("LIVE ", query)),
            Statement::ExplainAlter(statement) => out.put(("EXPLAIN ", statement)),
            Statement::ReadStream(statement) => out.put(statement),
            Statement::SetConfig(statement) => out.put(&statement.query),
            Statement::Copy(statement) => out.put(statement),
            Statement::CopyTo(statement) => out.put(statement),
            Statement::Schema(statement) => out.put(statement),
            Statement::Routine(statement) => out.put(statement),
            Statement::Stream(statement) => out.put(statement),
            Statement::Consumer(statement) => out.put(statement),
            Statement::Publish(statement) => out.put(statement),
            Statement::AccessToken(statement) => out.put(statement),
            Statement::Setting(statement) => out.put(statement),
            Statement::Cursor(statement) => out.put(statement),
            Statement::Prepared(statement) => out.put(statement),
            Statement::Transaction(statement) => out.put(statement),
            Statement::Do(statement) => out.put(statement),
            Statement::Lock(statement) => out.put(statement),
            Statement::Notification(statement) => out.put(statement),
            Statement::Maintenance(statement) => out.put(statement),
        }
    }
}
