//! Names of types, with the forms that sqlparser does not read, and the casts that name them.

use sqlparser::ast::{ArrayElemTypeDef, CastKind, CharacterLength, DataType, Expr};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::grammar::Grammar;

/// Other spellings of `character`, with whether they are `varying`. Plain `nchar` is a name like any other.
pub(crate) const NATIONAL: [(&str, bool); 5] = [
    ("national character varying", true),
    ("national char varying", true),
    ("nchar varying", true),
    ("national character", false),
    ("national char", false),
];

/// Parses a type name, including the form `type ARRAY`.
pub(crate) fn data_type(parser: &mut Parser) -> Result<DataType, ParserError> {
    let element = match parser.choose(&NATIONAL) {
        Some(is_varying) => national(parser, is_varying)?,
        None => parser.parse_data_type()?,
    };
    // Both spellings of an array get one tree.
    if let DataType::Array(ArrayElemTypeDef::Qualified(element, length)) = element {
        return Ok(DataType::Array(ArrayElemTypeDef::SquareBracket(
            element, length,
        )));
    }
    if !parser.eat("array") && *parser.ahead(0) != Token::LBracket {
        return Ok(element);
    }
    let mut length = None;
    if parser.consume_token(&Token::LBracket) && !parser.consume_token(&Token::RBracket) {
        length = Some(parser.parse_literal_uint()?);
        parser.expect_token(&Token::RBracket)?;
    }
    let array = ArrayElemTypeDef::SquareBracket(Box::new(element), length);
    Ok(DataType::Array(array))
}

fn national(parser: &mut Parser, is_varying: bool) -> Result<DataType, ParserError> {
    let length = parser.parse_optional_precision()?;
    let length = length.map(|length| CharacterLength::IntegerLength { length, unit: None });
    Ok(if is_varying {
        DataType::CharacterVarying(length)
    } else {
        DataType::Character(length)
    })
}

/// Whether the word `ARRAY` follows the next type name. The longest name is `timestamp(6) without time zone`. It may also
/// say yes for a word that does not belong to the type, which [`data_type`] then leaves alone.
fn sees_array_word(parser: &Parser) -> bool {
    (1..=7)
        .any(|at| matches!(parser.ahead(at), Token::Word(word) if word.keyword == Keyword::ARRAY))
}

fn cast(kind: CastKind, operand: Expr, data_type: DataType) -> Expr {
    Expr::Cast {
        kind,
        expr: Box::new(operand),
        data_type,
        format: None,
    }
}

/// Parses `CAST(operand AS type)`, or `TREAT`, which means the same.
pub(crate) fn cast_call(parser: &mut Parser) -> Result<Expr, ParserError> {
    parser.skip();
    parser.expect_token(&Token::LParen)?;
    let operand = parser.parse_expr()?;
    parser.expect_keyword_is(Keyword::AS)?;
    let to = data_type(parser)?;
    parser.expect_token(&Token::RParen)?;
    Ok(cast(CastKind::Cast, operand, to))
}

/// Parses a cast such as `::national character` or `::int ARRAY[4]`. Returns `None` for casts to other types. Those are left to sqlparser,
/// which avoids copying the operand.
pub(crate) fn uncommon_cast(
    parser: &mut Parser,
    operand: &Expr,
) -> Option<Result<Expr, ParserError>> {
    if *parser.ahead(0) != Token::DoubleColon {
        return None;
    }
    parser.advance_token();
    if !NATIONAL.iter().any(|(phrase, _)| parser.sees(phrase)) && !sees_array_word(parser) {
        parser.prev_token();
        return None;
    }
    Some(data_type(parser).map(|to| cast(CastKind::DoubleColon, operand.clone(), to)))
}
