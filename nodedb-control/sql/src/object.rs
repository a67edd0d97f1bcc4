//! Object literals: `{name: 'Ada', tags: ['x']}` is `jsonb_build_object('name', 'Ada', 'tags', jsonb_build_array('x'))`.
//!
//! A key without quotes is folded like a name of SQL. A value in double quotes is a JSON string, so JSON can be pasted.

use nodedb_types::json::Json;
use sqlparser::ast::{Expr, Value};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

use crate::grammar::Grammar;
use crate::query::call;

/// Parses an object literal such as `{name: 'Ada'}`, starting at its opening brace.
pub(crate) fn object(parser: &mut Parser) -> Result<Expr, ParserError> {
    container(parser, "jsonb_build_object", &Token::RBrace, |parser| {
        let key = match parser.ahead(0) {
            Token::SingleQuotedString(key) => key.clone(),
            Token::Word(word) if word.quote_style.is_some() => unescaped(&word.value),
            Token::Word(word) => word.value.to_ascii_lowercase(),
            _ => return parser.expected_ref("a key", parser.peek_token_ref()),
        };
        let key = string(parser, key);
        parser.expect_token(&Token::Colon)?;
        Ok(vec![key, value(parser)?])
    })
}

/// A call of `function` with what `member` reads between an opening token and `end`.
fn container(
    parser: &mut Parser,
    function: &str,
    end: &Token,
    member: impl FnMut(&mut Parser) -> Result<Vec<Expr>, ParserError>,
) -> Result<Expr, ParserError> {
    let span = parser.next_token().span;
    let members = parser.parse_comma_separated0(member, end.clone())?;
    parser.expect_token(end)?;
    Ok(call(function, span, members.into_iter().flatten()))
}

fn value(parser: &mut Parser) -> Result<Expr, ParserError> {
    match (parser.ahead(0), parser.ahead(1)) {
        (Token::LBracket, _) => {
            container(parser, "jsonb_build_array", &Token::RBracket, |parser| {
                Ok(vec![value(parser)?])
            })
        }
        (Token::Word(word), Token::Comma | Token::RBrace | Token::RBracket)
            if word.quote_style.is_some() =>
        {
            let text = unescaped(&word.value);
            Ok(string(parser, text))
        }
        _ => parser.parse_expr(),
    }
}

/// A literal in place of the next token.
fn string(parser: &mut Parser, text: String) -> Expr {
    Expr::Value(Value::SingleQuotedString(text).with_span(parser.next_token().span))
}

/// The text of a JSON string, which stood between double quotes.
fn unescaped(text: &str) -> String {
    match Json::parse(&format!("\"{text}\"")) {
        Ok(Json::String(text)) => text,
        _ => text.to_owned(),
    }
}
