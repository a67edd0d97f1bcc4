//! `CREATE ARRAY`. Its tree is that of the `CREATE TABLE` with the engine `array` that it stands for:
//!
//! ```text
//! CREATE ARRAY a DIMS (x INT [0..99]) ATTRS (v FLOAT8) TILE_EXTENTS (10)
//! CREATE TABLE a (x INT, v FLOAT8, PRIMARY KEY (x)) WITH (engine = 'array', bounds = '0..99', tile_extents = '10')
//! ```

use sqlparser::ast;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::schema::SchemaStatement;
use super::table::{self, ColumnDefinition, Constraint, ConstraintKind, CreateTable};
use crate::grammar::{Grammar, ParseResult, invalid};

/// The name of the `array` storage engine.
pub const ENGINE: &str = "array";
pub const BOUNDS: &str = "bounds";
pub const TILE_EXTENTS: &str = "tile_extents";

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    parser.refuse(&["or replace"], " for an array")?;
    let is_temporary = table::persistence(parser)? == table::Persistence::Temporary;
    parser.need("array")?;
    let mut array = CreateTable {
        is_temporary,
        if_not_exists: parser.eat("if not exists"),
        ..CreateTable::new(parser.qualified_name()?)
    };
    parser.need("dims")?;
    let dimensions = parser.in_parentheses(|parser| parser.list(dimension))?;
    let (columns, bounds): (Vec<_>, Vec<_>) = dimensions.into_iter().unzip();
    array.constraints.push(Constraint {
        name: None,
        attributes: Default::default(),
        kind: ConstraintKind::PrimaryKey(columns.iter().map(|c| c.name.clone()).collect()),
    });
    array.columns = columns;
    parser.need("attrs")?;
    let attributes = parser.in_parentheses(|parser| parser.list(table::column))?;
    array.columns.extend(attributes);
    parser.need("tile_extents")?;
    let extent = |parser: &mut Parser| match parser.number() {
        Some(number) => Ok(number),
        None => parser.unexpected("an integer"),
    };
    let extents = parser.in_parentheses(|parser| parser.list(extent))?;
    let given = parser.after("with", table::options)?.unwrap_or_default();
    let own = [
        ("engine", ENGINE.to_owned()),
        (BOUNDS, bounds.join(", ")),
        (TILE_EXTENTS, extents.join(", ")),
    ];
    for (name, value) in own {
        if given.iter().any(|(other, _)| other == name) {
            return invalid(format!(
                "the option \"{name}\" cannot be set, because the definition of the array determines it"
            ));
        }
        array.options.push((name.to_owned(), value));
    }
    array.options.extend(given);
    Ok(SchemaStatement::CreateTable(array).into())
}

/// `name type [low..high]`, with the bounds as text.
fn dimension(parser: &mut Parser) -> ParseResult<(ColumnDefinition, String)> {
    let name = parser.name()?;
    // The general grammar of types would read the bracket as part of an array type.
    let data_type = if parser.eat("smallint") || parser.eat("int2") {
        ast::DataType::SmallInt(None)
    } else if parser.eat("integer") || parser.eat("int") || parser.eat("int4") {
        ast::DataType::Integer(None)
    } else if parser.eat("bigint") || parser.eat("int8") {
        ast::DataType::BigInt(None)
    } else {
        return parser.unexpected("SMALLINT, INTEGER or BIGINT");
    };
    let column = ColumnDefinition {
        name,
        data_type,
        clauses: Vec::new(),
    };
    Ok((column, bounds(parser)?))
}

/// The tokenizer gives the periods of `0..9` to the numbers beside them, so the text is put together again.
fn bounds(parser: &mut Parser) -> ParseResult<String> {
    const EXPECTED: &str = "bounds such as [0..99]";
    if !parser.consume_token(&Token::LBracket) {
        return parser.unexpected(EXPECTED);
    }
    let mut text = String::new();
    while !parser.consume_token(&Token::RBracket) {
        let follows_digit = text.ends_with(|c: char| c.is_ascii_digit());
        match parser.ahead(0) {
            Token::Number(digits, _) if !follows_digit || digits.starts_with('.') => {
                text.push_str(digits);
            }
            Token::Period => text.push('.'),
            Token::Minus => text.push('-'),
            _ => return parser.unexpected(EXPECTED),
        }
        parser.skip();
    }
    Ok(text)
}
