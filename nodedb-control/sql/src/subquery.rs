//! The hooks by which sqlparser's expressions reach our grammar of queries, and the operators that take a subquery.

use sqlparser::ast::{self, BinaryOperator, Expr};
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::grammar::{Grammar, ParseResult, is, is_any};
use crate::query::call;
use crate::select::{enclosed, is_enclosed, is_subquery};

/// Parses a subquery, `[NOT] EXISTS (…)`, `ARRAY (…)`, or the `ALL (…)` after `LIKE`, if one of them comes next.
pub(crate) fn operand(parser: &mut Parser) -> Option<ParseResult<Expr>> {
    let span = parser.peek_token_ref().span;
    let keyword = match parser.ahead(0) {
        Token::LParen if is_subquery(parser, 0) => {
            return Some(enclosed(parser).map(Expr::Subquery));
        }
        Token::Word(word) => word.keyword,
        _ => return None,
    };
    let word = match keyword {
        Keyword::EXISTS | Keyword::NOT => {
            let negated = keyword == Keyword::NOT;
            if !parser.sees(if negated { "not exists (" } else { "exists (" }) {
                return None;
            }
            parser.eat("not");
            parser.skip();
            return Some(enclosed(parser).map(|subquery| Expr::Exists { subquery, negated }));
        }
        Keyword::ARRAY if is(parser.ahead(1), "(") => "ARRAY",
        Keyword::ALL if is_subquery(parser, 1) => "ALL",
        Keyword::SOME if is_subquery(parser, 1) => "SOME",
        _ => return None,
    };
    parser.skip();
    Some(enclosed(parser).map(|query| {
        if keyword != Keyword::ARRAY {
            return call(word, span, std::iter::once(Expr::Subquery(query)));
        }
        let mut array = call(word, span, std::iter::empty());
        if let Expr::Function(function) = &mut array {
            function.args = ast::FunctionArguments::Subquery(query);
        }
        array
    }))
}

/// Parses `[NOT] IN (…)` after `left`, if the list is a query or begins with a parenthesis.
pub(crate) fn membership(parser: &mut Parser, left: &Expr) -> Option<ParseResult<Expr>> {
    let negated = parser.sees("not in");
    let open = 1 + usize::from(negated);
    if !negated && !parser.sees("in") {
        return None;
    }
    let is_query = is_enclosed(parser, open);
    if !is_query && !is(parser.ahead(open + 1), "(") {
        return None;
    }
    (0..open).for_each(|_| parser.skip());
    let expr = Box::new(left.clone());
    Some(if is_query {
        enclosed(parser).map(|subquery| Expr::In {
            expr,
            target: ast::InTarget::Subquery(subquery),
            negated,
            global: false,
        })
    } else {
        let list = parser.in_parentheses(|parser| parser.list(Grammar::expr));
        list.map(|list| Expr::In {
            expr,
            target: ast::InTarget::List(list),
            negated,
            global: false,
        })
    })
}

/// Parses `operator ANY (…)` or `operator ALL (…)` after `left`.
pub(crate) fn quantified(parser: &mut Parser, left: &Expr) -> Option<ParseResult<Expr>> {
    // The position of the operator's symbol, and the number of the operator's tokens. It may be written `OPERATOR(schema.=)`.
    let is_spelled_out = is(parser.ahead(0), "operator") && is(parser.ahead(1), "(");
    let (at, length) = if is_spelled_out && is(parser.ahead(3), ".") && is(parser.ahead(5), ")") {
        (4, 6)
    } else if is_spelled_out && is(parser.ahead(3), ")") {
        (2, 4)
    } else {
        (0, 1)
    };
    let word = parser.ahead(length);
    if !is(parser.ahead(length + 1), "(") || !is_any(word, "any all some") {
        return None;
    }
    let compare_op = match parser.ahead(at) {
        Token::Word(_) => return None,
        symbol if at == 4 && !is(parser.ahead(2), "pg_catalog") => {
            let parts = [parser.ahead(2), symbol].map(Token::to_string);
            BinaryOperator::PGCustomBinaryOperator(parts.into())
        }
        Token::Eq => BinaryOperator::Eq,
        Token::Neq => BinaryOperator::NotEq,
        Token::Lt => BinaryOperator::Lt,
        Token::LtEq => BinaryOperator::LtEq,
        Token::Gt => BinaryOperator::Gt,
        Token::GtEq => BinaryOperator::GtEq,
        other => BinaryOperator::Custom(other.to_string()),
    };
    let (is_all, is_some) = (is(word, "all"), is(word, "some"));
    for _ in 0..=length {
        parser.skip();
    }
    let right = if is_subquery(parser, 0) {
        enclosed(parser).map(Expr::Subquery)
    } else {
        parser.in_parentheses(Grammar::expr)
    };
    let left = Box::new(left.clone());
    Some(right.map(Box::new).map(|right| {
        if is_all {
            Expr::AllOp {
                left,
                compare_op,
                right,
            }
        } else {
            Expr::AnyOp {
                left,
                compare_op,
                right,
                is_some,
            }
        }
    }))
}
