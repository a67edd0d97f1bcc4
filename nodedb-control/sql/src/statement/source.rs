//! Queries whose first relation is a change stream or a topic.
//!
//! ```text
//! FROM STREAM name [SINCE ts]
//! FROM STREAM name GROUP g [LIMIT n] [WAIT interval]
//! FROM TOPIC name [GROUP g [LIMIT n] [WAIT interval]]
//! ```
//!
//! Each becomes a call of a built-in function, which any query can also write itself. Tables may be called `stream` or
//! `topic`, so this grammar only takes text that is no valid PostgreSQL. `FROM STREAM s WHERE …` is valid: it is the
//! table `stream` with an alias, and the binder reads the change stream if there is no such table.

use nodedb_types::Failure;
use nodedb_types::quote::quoted;

use sqlparser::ast::{self, Expr, Ident, ObjectName, TableFactor, TableWithJoins};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::grammar::{Grammar, ParseResult, is, is_any};
use crate::name::{fold, ident};
use crate::query::of_body;
use crate::select::from;

/// Words that begin a clause after a relation.
const CLAUSES: &str = "where order group limit offset fetch join left right full inner cross natural as having \
                       union except intersect window for on using returning with asof tablesample latest qualify into";
const JOINS: &str = "join left right full inner cross natural";

pub(super) fn is_name(token: &Token) -> bool {
    matches!(token, Token::Word(_)) && !is_any(token, CLAUSES)
}

/// Looks ahead in the upcoming `SELECT`, and returns the offset of the token after its `FROM`. Returns `None` if there is
/// no such `SELECT` or `FROM`.
pub(super) fn after_from(parser: &Parser) -> Option<usize> {
    if !parser.sees("select") {
        return None;
    }
    let mut depth = 0u32;
    for at in 1.. {
        match parser.ahead(at) {
            Token::EOF => break,
            Token::LParen => depth += 1,
            Token::RParen => depth = depth.checked_sub(1)?,
            token if depth == 0 && is_any(token, "union except intersect") => break,
            token if depth == 0 && is(token, "from") && !is(parser.ahead(at - 1), "distinct") => {
                return Some(at + 1);
            }
            _ => {}
        }
    }
    None
}

/// Parses a query, whose first relation may be written as `FROM STREAM name` or `FROM TOPIC name`.
pub(super) fn query(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    let is_ours = after_from(parser).is_some_and(|at| {
        let next = parser.ahead(at + 2);
        is_any(parser.ahead(at), "stream topic")
            && is_name(parser.ahead(at + 1))
            && (is_name(next)
                || is_any(next, "as .")
                || is(next, "group") && !is(parser.ahead(at + 3), "by"))
    });
    if is_ours {
        select(parser)
    } else {
        crate::select::query(parser)
    }
}

fn select(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    let mut select = crate::select::head(parser)?;
    parser.need("from")?;
    let (first, is_consuming) = relation(parser)?;
    select.from.push(first);
    select
        .from
        .extend(parser.after(",", from::list)?.unwrap_or_default());
    crate::select::conditions(parser, &mut select)?;
    let mut query = of_body(ast::SetExpr::Select(select));
    query.order_by = parser.parse_optional_order_by()?;
    if is_consuming && is_any(parser.ahead(0), "limit offset") {
        let failure =
            Failure::unsupported("LIMIT or OFFSET on the rows that a consumer group has taken");
        return Err(failure
            .with_hint("Write LIMIT directly after the name of the group.")
            .into());
    }
    let limit = parser
        .after("limit", |parser| Ok(parser.parse_limit()?))?
        .flatten();
    let offset = parser.after("offset", |parser| Ok(parser.parse_offset()?))?;
    if limit.is_some() || offset.is_some() {
        query.limit_clause = Some(ast::LimitClause::LimitOffset {
            limit,
            offset,
            limit_by: Vec::new(),
        });
    }
    let others = ["union", "except", "intersect", "window", "fetch", "for"];
    parser.refuse(&others, " after FROM STREAM or FROM TOPIC with clauses")?;
    Ok(query)
}

/// The stream or topic with its joins, and whether a consumer group reads it.
fn relation(parser: &mut Parser) -> ParseResult<(TableWithJoins, bool)> {
    let is_topic = parser.sees("topic");
    parser.skip();
    let written = if is_topic {
        parser.qualified_name()?
    } else {
        parser.name()?.into()
    };
    let parts: Vec<&Ident> = written
        .0
        .iter()
        .filter_map(|part| part.as_ident())
        .collect();
    let folded = parts
        .iter()
        .map(|part| fold(part))
        .collect::<Result<Vec<_>, _>>()?;
    let source = string(if is_topic {
        folded
            .iter()
            .map(|part| quoted(part))
            .collect::<Vec<_>>()
            .join(".")
    } else {
        folded.concat()
    });
    let is_consuming = !parser.sees("group by") && parser.eat("group");
    let call = if is_consuming {
        let group = string(fold(&parser.name()?)?);
        let null = || Expr::value(ast::Value::Null);
        let limit = parser.after("limit", Grammar::expr)?.unwrap_or_else(null);
        let wait = parser.after("wait", Grammar::expr)?.unwrap_or_else(null);
        let function = if is_topic {
            "ndb_consume_topic"
        } else {
            "ndb_consume_stream"
        };
        Some((function, vec![source, group, limit, wait]))
    } else if is_topic {
        None
    } else {
        let since = parser.after("since", Grammar::expr)?;
        Some(("ndb_stream", [source].into_iter().chain(since).collect()))
    };

    let has_alias = parser.eat("as") || is_name(parser.ahead(0));
    let (alias, joins) = if has_alias {
        (parser.name()?, from::joins(parser, 0)?)
    } else if is_any(parser.ahead(0), JOINS) {
        return parser.unexpected("AS and an alias before a join");
    } else {
        (ident(folded.last().map_or("", String::as_str)), Vec::new())
    };
    let relation = match call {
        Some((function, arguments)) => table(built_in(function), Some(arguments), Some(alias)),
        None => table(written, None, Some(alias)),
    };
    Ok((TableWithJoins { relation, joins }, is_consuming))
}

fn string(text: String) -> Expr {
    Expr::value(ast::Value::SingleQuotedString(text))
}

fn built_in(name: &str) -> ObjectName {
    vec![Ident::new("pg_catalog"), Ident::new(name)].into()
}

fn table(name: ObjectName, arguments: Option<Vec<Expr>>, alias: Option<Ident>) -> TableFactor {
    let argument = |value| ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(value));
    let alias = alias.map(|name| ast::TableAlias {
        explicit: true,
        name,
        columns: Vec::new(),
        at: None,
    });
    let arguments = arguments.map(|all| all.into_iter().map(argument).collect());
    from::table(name, arguments, false, alias)
}
