//! `COMMENT ON … IS …`.

use nodedb_types::Failure;
use sqlparser::ast::{Ident, ObjectName};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::parse::{ParseError, ParseResult, words};

/// What a comment is about.
#[derive(Debug, Clone)]
pub enum Subject {
    Table(ObjectName),
    View(ObjectName),
    Index(ObjectName),
    Sequence(ObjectName),
    Schema(Ident),
    /// The column's name is the last part.
    Column(ObjectName),
    Constraint {
        name: Ident,
        table: ObjectName,
    },
}

#[derive(Debug, Clone)]
pub struct Comment {
    pub subject: Subject,
    /// `None` takes away what was said.
    pub text: Option<String>,
}

/// Reads a COMMENT; `None` where another statement stands.
pub(crate) fn comment(parser: &mut Parser) -> ParseResult<Option<Comment>> {
    if !words(parser, &["comment", "on"]) {
        return Ok(None);
    }
    let kind = parser.next_token();
    let Token::Word(word) = &kind.token else {
        return Ok(parser.expected("a kind of object", kind)?);
    };
    let subject = match word.value.to_lowercase().as_str() {
        "table" | "collection" => Subject::Table(parser.parse_object_name(false)?),
        "view" => Subject::View(parser.parse_object_name(false)?),
        "index" => Subject::Index(parser.parse_object_name(false)?),
        "sequence" => Subject::Sequence(parser.parse_object_name(false)?),
        "schema" => Subject::Schema(parser.parse_identifier()?),
        "column" => Subject::Column(parser.parse_object_name(false)?),
        "constraint" => {
            let name = parser.parse_identifier()?;
            parser.expect_keyword(Keyword::ON)?;
            let table = parser.parse_object_name(false)?;
            Subject::Constraint { name, table }
        }
        other => {
            let what = format!("COMMENT ON {}", other.to_uppercase());
            return Err(ParseError::Refused(Failure::unsupported(what)));
        }
    };
    parser.expect_keyword(Keyword::IS)?;
    let text = match parser.parse_keyword(Keyword::NULL) {
        true => None,
        false => Some(parser.parse_literal_string()?),
    };
    let text = text.filter(|text| !text.is_empty());
    Ok(Some(Comment { subject, text }))
}
