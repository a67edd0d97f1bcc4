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
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, Expr, Ident, ObjectName, TableFactor, TableWithJoins};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use crate::grammar::{Grammar, ParseResult, is, is_any};
use crate::name::{fold, ident};
use crate::query::of_body;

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
    match is_ours {
        true => select(parser),
        false => Ok(parser.parse_query()?),
    }
}

fn select(parser: &mut Parser) -> ParseResult<Box<ast::Query>> {
    let select_token = AttachedToken::from(parser.next_token());
    let distinct = parser.parse_all_or_distinct()?;
    let projection = parser.parse_projection()?;
    parser.need("from")?;
    let (first, is_consuming) = relation(parser)?;
    let mut from = vec![first];
    while parser.eat(",") {
        from.push(parser.parse_table_and_joins()?);
    }
    let selection = parser.after("where", Grammar::expr)?;
    let group_by = parser.parse_optional_group_by()?;
    let mut query = of_body(ast::SetExpr::Select(Box::new(ast::Select {
        select_token,
        distinct,
        projection,
        from,
        selection,
        group_by: group_by.unwrap_or(ast::GroupByExpr::Expressions(Vec::new(), Vec::new())),
        having: parser.after("having", Grammar::expr)?,
        optimizer_hints: Vec::new(),
        select_modifiers: None,
        top: None,
        top_before_distinct: false,
        exclude: None,
        into: None,
        lateral_views: Vec::new(),
        prewhere: None,
        connect_by: Vec::new(),
        cluster_by: Vec::new(),
        distribute_by: Vec::new(),
        sort_by: Vec::new(),
        named_window: Vec::new(),
        qualify: None,
        window_before_qualify: false,
        value_table_mode: None,
        flavor: ast::SelectFlavor::Standard,
    })));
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
    let written = match is_topic {
        true => parser.qualified_name()?,
        false => parser.name()?.into(),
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
    let source = string(match is_topic {
        true => folded
            .iter()
            .map(|part| quoted(part))
            .collect::<Vec<_>>()
            .join("."),
        false => folded.concat(),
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
    // sqlparser reads the alias as the name of a table, and the joins after it.
    let has_alias = parser.eat("as") || is_name(parser.ahead(0));
    let (alias, joins) = if has_alias {
        let alias = parser.name()?;
        let mut joins = Vec::new();
        if is_any(parser.ahead(0), JOINS) {
            parser.prev_token();
            joins = parser.parse_table_and_joins()?.joins;
        }
        (alias, joins)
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
    TableFactor::Table {
        name,
        alias: alias.map(|name| ast::TableAlias {
            explicit: true,
            name,
            columns: Vec::new(),
            at: None,
        }),
        args: arguments.map(|all| ast::TableFunctionArgs {
            args: all.into_iter().map(argument).collect(),
            settings: None,
        }),
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_hints: Vec::new(),
    }
}
