//! The statements that change the catalog, and the grammar of the short ones: schemas, `DROP` and `TRUNCATE`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::alter_table::AlterTable;
use super::comment::Comment;
use super::create_extension::CreateExtension;
use super::grant::GrantStatement;
use super::grant::Owned;
use super::index::CreateIndex;
use super::policy::PolicyStatement;
use super::role::RoleStatement;
use super::sequence::SequenceStatement;
use super::table::{CreateTable, phrase_of};
use super::user_type::TypeStatement;
use super::view::{CreateMaterializedView, CreateView, Refresh};
use crate::grammar::{Grammar, ParseResult};
use crate::grammar::{is_any, unsupported};
use crate::print::Spaced;
use crate::print::{Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub enum SchemaStatement {
    CreateTable(CreateTable),
    AlterTable(AlterTable),
    CreateIndex(CreateIndex),
    RenameIndex {
        name: ObjectName,
        to: Ident,
        if_exists: bool,
    },
    CreateView(CreateView),
    CreateMaterializedView(CreateMaterializedView),
    Refresh(Refresh),
    CreateTopic(super::topic::CreateTopic),
    Object(super::object::ObjectStatement),
    Subscription(super::subscription::SubscriptionStatement),
    CreateSchema {
        name: Ident,
        owner: Option<Ident>,
        if_not_exists: bool,
        /// The statements nested in `CREATE SCHEMA`. They create objects in the new schema.
        elements: Vec<SchemaStatement>,
    },
    RenameSchema {
        name: Ident,
        to: Ident,
    },
    Database(super::database::DatabaseStatement),
    Reindex(super::index::Reindex),
    CreateExtension(CreateExtension),
    Drop(DropStatement),
    Truncate {
        /// The tables to `TRUNCATE`. The flag is true if `ONLY` precedes the table's name.
        tables: Vec<(ObjectName, bool)>,
        restart: bool,
        cascade: bool,
    },
    Sequence(SequenceStatement),
    Comment(Comment),
    Role(RoleStatement),
    Grant(GrantStatement),
    Policy(PolicyStatement),
    Type(TypeStatement),
    Trigger(super::trigger::TriggerStatement),
}

impl SchemaStatement {
    /// The query of `CREATE TABLE … AS`.
    pub fn table_query(&self) -> Option<sqlparser::ast::Statement> {
        match self {
            SchemaStatement::CreateTable(table) => {
                table.query.clone().map(sqlparser::ast::Statement::Query)
            }
            _ => None,
        }
    }
}

impl From<SchemaStatement> for Statement {
    fn from(statement: SchemaStatement) -> Statement {
        Statement::Schema(Box::new(statement))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct DropStatement {
    pub kind: DropKind,
    pub names: Vec<ObjectName>,
    pub if_exists: bool,
    pub cascade: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropKind {
    Table,
    Array,
    Index,
    MaterializedView,
    Topic,
    Sequence,
    Extension,
    Schema,
    Type,
    Domain,
    /// Any other kind of catalog object. Holds the name of that kind in lower case, such as `consumer group`.
    Object(&'static str),
}

const DROP_KINDS: [(&str, DropKind); 11] = [
    ("TABLE", DropKind::Table),
    ("COLLECTION", DropKind::Table),
    ("ARRAY", DropKind::Array),
    ("INDEX", DropKind::Index),
    ("MATERIALIZED VIEW", DropKind::MaterializedView),
    ("TOPIC", DropKind::Topic),
    ("SEQUENCE", DropKind::Sequence),
    ("EXTENSION", DropKind::Extension),
    ("SCHEMA", DropKind::Schema),
    ("TYPE", DropKind::Type),
    ("DOMAIN", DropKind::Domain),
];

pub(super) fn create_schema(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create schema")?;
    let if_not_exists = parser.eat("if not exists");
    let name = (!parser.sees("authorization"))
        .then(|| parser.name())
        .transpose()?;
    let owner = parser.after("authorization", Grammar::name)?;
    let mut elements = Vec::new();
    while is_any(parser.ahead(0), "create grant") {
        if if_not_exists {
            return unsupported("CREATE SCHEMA IF NOT EXISTS with elements");
        }
        let syntax = super::find(parser)?;
        if ![
            "create table",
            "create view",
            "create recursive view",
            "create constraint trigger",
            "create index",
            "create sequence",
            "create trigger",
            "grant",
        ]
        .contains(&syntax.words)
        {
            return parser.unexpected("an element of a schema");
        }
        if let (_, Statement::Schema(element)) = super::statement(parser)? {
            elements.push(*element);
        }
    }
    match name.or(owner.clone()) {
        Some(name) => Ok(SchemaStatement::CreateSchema {
            name,
            owner,
            if_not_exists,
            elements,
        }
        .into()),
        None => parser.unexpected("a name"),
    }
}

pub(super) fn alter_schema(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter schema")?;
    let name = parser.name()?;
    if let Some(to) = parser.after("rename to", Grammar::name)? {
        return Ok(SchemaStatement::RenameSchema { name, to }.into());
    }
    parser.need("owner to")?;
    let (object, to, if_exists) = (Owned::Schema(name), parser.name()?, false);
    Ok(GrantStatement::Owner {
        object,
        to,
        if_exists,
    }
    .into())
}

pub(super) fn drop(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("drop")?;
    let Some(kind) = parser.choose(&DROP_KINDS) else {
        return parser.unexpected("a kind of object");
    };
    // It asks that reads and writes go on meanwhile. They do, unless the index enforces a constraint or has expressions.
    let _ = kind == DropKind::Index && parser.eat("concurrently");
    drop_names(parser, kind)
}

/// Parses the rest of `DROP`, after the kind of object.
pub(super) fn drop_names(parser: &mut Parser, kind: DropKind) -> ParseResult<Statement> {
    let (if_exists, names) = (
        parser.eat("if exists"),
        parser.list(Grammar::qualified_name)?,
    );
    if matches!(kind, DropKind::Type | DropKind::Domain)
        && (is_any(parser.ahead(0), "( array") || *parser.ahead(0) == Token::LBracket)
    {
        return unsupported("an array or a modifier in the name of a type to drop");
    }
    Ok(SchemaStatement::Drop(DropStatement {
        kind,
        names,
        if_exists,
        cascade: parser.cascade(),
    })
    .into())
}

pub(super) fn truncate(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("truncate")?;
    parser.eat("table");
    let tables = parser.list(Grammar::table_name)?;
    let restart =
        parser.choose(&[("restart identity", true), ("continue identity", false)]) == Some(true);
    Ok(SchemaStatement::Truncate {
        tables,
        restart,
        cascade: parser.cascade(),
    }
    .into())
}

/// Prints a list of tables, with `ONLY` before each table whose flag is set.
pub(super) fn printed_tables(tables: &[(ObjectName, bool)]) -> Vec<impl Print> {
    tables
        .iter()
        .map(|(name, is_only)| (when(*is_only, "ONLY "), name))
        .collect()
}

impl Print for SchemaStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            SchemaStatement::CreateTable(statement) => out.put(statement),
            SchemaStatement::AlterTable(statement) => out.put(statement),
            SchemaStatement::CreateIndex(statement) => out.put(statement),
            SchemaStatement::CreateExtension(statement) => out.put(statement),
            SchemaStatement::Sequence(statement) => out.put(statement),
            SchemaStatement::Comment(statement) => out.put(statement),
            SchemaStatement::Role(statement) => out.put(statement),
            SchemaStatement::Grant(statement) => out.put(statement),
            SchemaStatement::Trigger(statement) => out.put(statement),
            SchemaStatement::Policy(statement) => out.put(statement),
            SchemaStatement::Type(statement) => out.put(statement),
            SchemaStatement::RenameIndex {
                name,
                to,
                if_exists,
            } => {
                out.put((
                    "ALTER INDEX ",
                    when(*if_exists, "IF EXISTS "),
                    name,
                    " RENAME TO ",
                    to,
                ));
            }
            SchemaStatement::CreateView(statement) => out.put(statement),
            SchemaStatement::CreateMaterializedView(statement) => out.put(statement),
            SchemaStatement::Refresh(statement) => out.put(statement),
            SchemaStatement::CreateTopic(statement) => out.put(statement),
            SchemaStatement::Object(statement) => out.put(statement),
            SchemaStatement::Subscription(statement) => out.put(statement),
            SchemaStatement::CreateSchema {
                name,
                owner,
                if_not_exists,
                elements,
            } => {
                let condition = when(*if_not_exists, "IF NOT EXISTS ");
                out.put((
                    "CREATE SCHEMA ",
                    condition,
                    name,
                    clause(" AUTHORIZATION ", owner),
                    Spaced(elements),
                ));
            }
            SchemaStatement::RenameSchema { name, to } => {
                out.put(("ALTER SCHEMA ", name, " RENAME TO ", to))
            }
            SchemaStatement::Database(statement) => out.put(statement),
            SchemaStatement::Reindex(statement) => out.put(statement),
            SchemaStatement::Drop(drop) => {
                let kind = match drop.kind {
                    DropKind::Object(name) => name,
                    other => phrase_of(&DROP_KINDS, &other),
                };
                out.put((
                    "DROP ",
                    kind.to_uppercase().as_str(),
                    when(drop.if_exists, " IF EXISTS"),
                ));
                out.put((" ", &drop.names, when(drop.cascade, " CASCADE")));
            }
            SchemaStatement::Truncate {
                tables,
                restart,
                cascade,
            } => {
                let clauses = (
                    when(*restart, " RESTART IDENTITY"),
                    when(*cascade, " CASCADE"),
                );
                out.put(("TRUNCATE TABLE ", printed_tables(tables), clauses));
            }
        }
    }
}
