//! `CREATE EXTENSION`.

use sqlparser::ast::Ident;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::schema::SchemaStatement;
use crate::grammar::{Grammar, ParseResult, invalid};
use crate::name::lowered;
use crate::print::{Literal, Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateExtension {
    pub name: Ident,
    pub if_not_exists: bool,
    pub schema: Option<Ident>,
    pub version: Option<String>,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create extension")?;
    let (if_not_exists, name) = (parser.eat("if not exists"), parser.name()?);
    parser.eat("with");
    let (mut schema, mut version, mut cascades) = (None, None, false);
    loop {
        let is_repeated = if parser.eat("schema") {
            schema.replace(parser.name()?).is_some()
        } else if parser.eat("version") {
            version.replace(self::version(parser)?).is_some()
        } else if parser.eat("cascade") {
            // No extension here requires another one.
            std::mem::replace(&mut cascades, true)
        } else {
            break;
        };
        if is_repeated {
            return invalid("conflicting or redundant options");
        }
    }
    let extension = CreateExtension {
        name,
        if_not_exists,
        schema,
        version,
    };
    Ok(SchemaStatement::CreateExtension(extension).into())
}

impl Print for CreateExtension {
    fn print(&self, out: &mut Printer<'_>) {
        let condition = when(self.if_not_exists, "IF NOT EXISTS ");
        out.put((
            "CREATE EXTENSION ",
            condition,
            &self.name,
            clause(" SCHEMA ", &self.schema),
        ));
        if let Some(version) = &self.version {
            out.put((" VERSION ", Literal(version)));
        }
    }
}

/// `ALTER EXTENSION name UPDATE [TO version]`, or `SET SCHEMA` if it has a schema.
#[derive(Debug, Clone, PartialEq)]
pub struct AlterExtension {
    pub name: Ident,
    pub schema: Option<Ident>,
    pub version: Option<String>,
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter extension")?;
    let name = parser.name()?;
    parser.refuse(&["add", "drop"], " in ALTER EXTENSION")?;
    let (schema, mut wanted) = (parser.after("set schema", Grammar::name)?, None);
    if schema.is_none() {
        parser.need("update")?;
        wanted = parser.after("to", version)?;
    }
    let statement = AlterExtension {
        name,
        schema,
        version: wanted,
    };
    Ok(super::object::ObjectStatement::AlterExtension(statement).into())
}

fn version(parser: &mut Parser) -> ParseResult<String> {
    match parser.ahead(0) {
        Token::Word(_) => Ok(lowered(&parser.name()?)),
        _ => parser.string(),
    }
}

impl Print for AlterExtension {
    fn print(&self, out: &mut Printer<'_>) {
        let version = self.version.as_ref().map(|own| (" TO ", Literal(own)));
        out.put((
            "ALTER EXTENSION ",
            &self.name,
            clause(" SET SCHEMA ", &self.schema),
        ));
        out.put((when(self.schema.is_none(), " UPDATE"), version));
    }
}
