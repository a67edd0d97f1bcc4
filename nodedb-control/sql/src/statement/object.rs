//! The statements of the kinds of catalog object that exist only as a definition.
//!
//! Each kind parses its own `CREATE` and `ALTER` in a module beside this one. All share the grammar of `DROP`.

use sqlparser::parser::Parser;

use super::Statement;
use super::schema::{self, DropKind, SchemaStatement};
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer};

/// A statement that creates or alters a consumer group, a webhook, a model, a schedule, a property graph, a collation, a
/// text search configuration, a statistics object or an extension.
#[derive(Debug, Clone, PartialEq)]
pub enum ObjectStatement {
    Group(super::topic::GroupStatement),
    Webhook(super::webhook::WebhookStatement),
    Model(super::model::ModelStatement),
    Tablespace(super::tablespace::TablespaceStatement),
    Publication(super::publication::PublicationStatement),
    EndUser(super::end_user::EndUserStatement),
    Schedule(super::schedule::ScheduleStatement),
    Graph(super::property_graph::GraphStatement),
    Collation(super::collation::CollationStatement),
    Configuration(super::text_search::ConfigurationStatement),
    Statistics(super::statistics::StatisticsStatement),
    AlterExtension(super::create_extension::AlterExtension),
    DropAbsent(super::absent::DropAbsent),
    Peer(super::peer::PeerStatement),
}

impl From<ObjectStatement> for Statement {
    fn from(statement: ObjectStatement) -> Statement {
        SchemaStatement::Object(statement).into()
    }
}

/// Parses `DROP` of a catalog object such as a webhook or a model. The kind of object is taken from the statement's leading
/// keywords.
pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    let words = super::find(parser)?.words;
    parser.need(words)?;
    schema::drop_names(parser, DropKind::Object(words.trim_start_matches("drop ")))
}

impl Print for ObjectStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ObjectStatement::Group(statement) => out.put(statement),
            ObjectStatement::Webhook(statement) => out.put(statement),
            ObjectStatement::Model(statement) => out.put(statement),
            ObjectStatement::Tablespace(statement) => out.put(statement),
            ObjectStatement::Publication(statement) => out.put(statement),
            ObjectStatement::EndUser(statement) => out.put(statement),
            ObjectStatement::Schedule(statement) => out.put(statement),
            ObjectStatement::Graph(statement) => out.put(statement),
            ObjectStatement::Collation(statement) => out.put(statement),
            ObjectStatement::Configuration(statement) => out.put(statement),
            ObjectStatement::Statistics(statement) => out.put(statement),
            ObjectStatement::AlterExtension(statement) => out.put(statement),
            ObjectStatement::DropAbsent(statement) => out.put(statement),
            ObjectStatement::Peer(statement) => out.put(statement),
        }
    }
}
