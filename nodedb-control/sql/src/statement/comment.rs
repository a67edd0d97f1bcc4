//! `COMMENT ON … IS …`.

use sqlparser::ast::{Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::routine::{self, Signature};
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, unsupported};
use crate::print::{Literal, Print, Printer};

/// The object that a `COMMENT ON` statement describes.
#[derive(Debug, Clone, PartialEq)]
pub enum Subject {
    Table(ObjectName),
    View(ObjectName),
    MaterializedView(ObjectName),
    Index(ObjectName),
    Sequence(ObjectName),
    Schema(Ident),
    Database(Ident),
    Type(ObjectName),
    Domain(ObjectName),
    Extension(Ident),
    /// A column. The last part of the name is the column's own name.
    Column(ObjectName),
    Trigger {
        name: Ident,
        table: ObjectName,
    },
    Constraint {
        name: Ident,
        table: ObjectName,
    },
    Routine(Signature),
    Collation(ObjectName),
    /// A text search configuration.
    Configuration(ObjectName),
    Statistics(ObjectName),
    Role(Ident),
    Policy {
        name: Ident,
        table: ObjectName,
    },
    DomainConstraint {
        name: Ident,
        domain: ObjectName,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct Comment {
    pub subject: Subject,
    /// The comment's text. `None` removes the comment.
    pub text: Option<String>,
}

pub(super) fn comment(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("comment on")?;
    let subject = subject(parser, "COMMENT ON")?;
    parser.need("is")?;
    let text = if parser.eat("null") {
        None
    } else {
        Some(parser.string()?)
    };
    let text = text.filter(|text| !text.is_empty());
    Ok(SchemaStatement::Comment(Comment { subject, text }).into())
}

/// Reads the kind and the name of an object. `statement` has the words before them, for the error about another kind.
pub(super) fn subject(parser: &mut Parser, statement: &str) -> ParseResult<Subject> {
    let kind = parser.next_token();
    let Token::Word(word) = &kind.token else {
        return Ok(parser.expected("a kind of object", kind)?);
    };
    Ok(match word.value.to_ascii_lowercase().as_str() {
        "table" | "collection" => Subject::Table(parser.qualified_name()?),
        "view" => Subject::View(parser.qualified_name()?),
        "materialized" => {
            parser.need("view")?;
            Subject::MaterializedView(parser.qualified_name()?)
        }
        "index" => Subject::Index(parser.qualified_name()?),
        "sequence" => Subject::Sequence(parser.qualified_name()?),
        "schema" => Subject::Schema(parser.name()?),
        "database" => Subject::Database(parser.name()?),
        "type" => Subject::Type(parser.qualified_name()?),
        "domain" => Subject::Domain(parser.qualified_name()?),
        "trigger" => {
            let (name, table) = parser.name_on_table()?;
            Subject::Trigger { name, table }
        }
        "extension" => Subject::Extension(parser.name()?),
        "column" => Subject::Column(parser.qualified_name()?),
        "collation" => Subject::Collation(parser.qualified_name()?),
        "text" if parser.eat("search configuration") => {
            Subject::Configuration(parser.qualified_name()?)
        }
        "statistics" => Subject::Statistics(parser.qualified_name()?),
        "role" => Subject::Role(parser.name()?),
        "policy" => {
            let (name, table) = parser.name_on_table()?;
            Subject::Policy { name, table }
        }
        "aggregate" | "cast" | "function" | "operator" | "procedure" | "routine" | "rule" => {
            parser.prev_token();
            let kind = routine::kind(parser)?;
            Subject::Routine(routine::signature(parser, kind)?)
        }
        "constraint" => {
            let name = parser.name()?;
            parser.need("on")?;
            let is_named = matches!(parser.ahead(1), Token::Word(_)) && !parser.sees("domain is");
            match (is_named && parser.eat("domain"), parser.qualified_name()?) {
                (true, domain) => Subject::DomainConstraint { name, domain },
                (false, table) => Subject::Constraint { name, table },
            }
        }
        other => {
            let what = format!("{statement} {}", other.to_uppercase());
            return unsupported(what);
        }
    })
}

impl Print for Comment {
    fn print(&self, out: &mut Printer<'_>) {
        let text = Literal(self.text.as_deref().unwrap_or_default());
        out.put(("COMMENT ON ", &self.subject, " IS ", text));
    }
}

impl Print for Subject {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Subject::Table(name) => out.put(("TABLE ", name)),
            Subject::View(name) => out.put(("VIEW ", name)),
            Subject::MaterializedView(name) => out.put(("MATERIALIZED VIEW ", name)),
            Subject::Index(name) => out.put(("INDEX ", name)),
            Subject::Sequence(name) => out.put(("SEQUENCE ", name)),
            Subject::Schema(name) => out.put(("SCHEMA ", name)),
            Subject::Database(name) => out.put(("DATABASE ", name)),
            Subject::Routine(routine) => out.put((routine.word(), " ", routine)),
            Subject::Type(name) => out.put(("TYPE ", name)),
            Subject::Domain(name) => out.put(("DOMAIN ", name)),
            Subject::Trigger { name, table } => out.put(("TRIGGER ", name, " ON ", table)),
            Subject::Collation(name) => out.put(("COLLATION ", name)),
            Subject::Configuration(name) => out.put(("TEXT SEARCH CONFIGURATION ", name)),
            Subject::Statistics(name) => out.put(("STATISTICS ", name)),
            Subject::Role(name) => out.put(("ROLE ", name)),
            Subject::Policy { name, table } => out.put(("POLICY ", name, " ON ", table)),
            Subject::DomainConstraint { name, domain } => {
                out.put(("CONSTRAINT ", name, " ON DOMAIN ", domain))
            }
            Subject::Extension(name) => out.put(("EXTENSION ", name)),
            Subject::Column(name) => out.put(("COLUMN ", name)),
            Subject::Constraint { name, table } => out.put(("CONSTRAINT ", name, " ON ", table)),
        }
    }
}
