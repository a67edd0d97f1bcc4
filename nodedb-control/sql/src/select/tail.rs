//! The clauses at the end of a query: `ORDER BY`, `LIMIT`, `OFFSET`, `FETCH` and the locking clauses.

use sqlparser::ast::{self, Expr, NonBlock, OffsetRows};
use sqlparser::parser::Parser;

use crate::extension::{self, LockStrength};
use crate::grammar::{Grammar, ParseResult, invalid, is_any};

const STRENGTHS: [(&str, LockStrength); 4] = [
    ("for update", LockStrength::Update),
    ("for no key update", LockStrength::NoKeyUpdate),
    ("for share", LockStrength::Share),
    ("for key share", LockStrength::KeyShare),
];

/// Adds the clauses that come next to `query`. Those after `ORDER BY` may have any order.
pub(super) fn parse(parser: &mut Parser, query: &mut ast::Query) -> ParseResult<()> {
    query.order_by = parser.parse_optional_order_by()?;
    let (mut limit, mut offset, mut has_count) = (None, None, false);
    loop {
        if !has_count && parser.eat("limit") {
            has_count = true;
            limit = (!parser.eat("all")).then(|| parser.expr()).transpose()?;
            if parser.sees(",") {
                return invalid("LIMIT #,# syntax is not supported");
            }
        } else if !has_count && parser.eat("fetch") {
            has_count = true;
            query.fetch = Some(fetch(parser)?);
        } else if offset.is_none() && parser.eat("offset") {
            let value = parser.expr()?;
            let rows = parser.choose(&[("row", OffsetRows::Row), ("rows", OffsetRows::Rows)]);
            offset = Some(ast::Offset {
                value,
                rows: rows.unwrap_or(OffsetRows::None),
            });
        } else if let Some(strength) = parser.choose(&STRENGTHS) {
            query.locks.push(lock(parser, strength)?);
        } else if !parser.eat("for read only") {
            break;
        }
    }
    if limit.is_some() || offset.is_some() {
        let limit_by = Vec::new();
        query.limit_clause = Some(ast::LimitClause::LimitOffset {
            limit,
            offset,
            limit_by,
        });
    }
    Ok(())
}

/// Makes the clauses after `(SELECT …)` clauses of that `SELECT`, as PostgreSQL does. So `(… LIMIT 1) OFFSET 1` skips a row
/// before it applies the limit. Nothing is merged if both have the same clause.
pub(super) fn merge(query: &mut ast::Query) {
    fn counts(query: &ast::Query) -> [bool; 2] {
        match &query.limit_clause {
            Some(ast::LimitClause::LimitOffset { limit, offset, .. }) => {
                [limit.is_some(), offset.is_some()]
            }
            _ => [false; 2],
        }
    }
    fn clauses(query: &ast::Query) -> [bool; 4] {
        let [has_limit, has_offset] = counts(query);
        [
            query.with.is_some(),
            query.order_by.is_some(),
            has_limit || query.fetch.is_some(),
            has_offset,
        ]
    }
    while let ast::SetExpr::Query(inner) = &*query.body {
        let (outside, inside) = (clauses(query), clauses(inner));
        if !outside[1..].contains(&true) || outside.into_iter().zip(inside).any(|(a, b)| a && b) {
            return;
        }
        let empty = ast::SetExpr::Values(ast::Values {
            explicit_row: false,
            value_keyword: false,
            rows: Vec::new(),
        });
        let ast::SetExpr::Query(inner) = std::mem::replace(&mut *query.body, empty) else {
            return;
        };
        let inner = *inner;
        query.body = inner.body;
        query.with = query.with.take().or(inner.with);
        query.order_by = query.order_by.take().or(inner.order_by);
        query.fetch = query.fetch.take().or(inner.fetch);
        query.locks.extend(inner.locks);
        match (&mut query.limit_clause, inner.limit_clause) {
            (
                Some(ast::LimitClause::LimitOffset { limit, offset, .. }),
                Some(ast::LimitClause::LimitOffset {
                    limit: inner_limit,
                    offset: inner_offset,
                    ..
                }),
            ) => {
                *limit = limit.take().or(inner_limit);
                *offset = offset.take().or(inner_offset);
            }
            (own @ None, other) => *own = other,
            _ => {}
        }
    }
}

fn fetch(parser: &mut Parser) -> ParseResult<ast::Fetch> {
    if !parser.eat("first") {
        parser.need("next")?;
    }
    let has_count = !is_any(parser.ahead(0), "row rows");
    let quantity: Option<Expr> = has_count.then(|| parser.expr()).transpose()?;
    let percent = parser.eat("percent");
    if !parser.eat("row") {
        parser.need("rows")?;
    }
    let with_ties = parser.eat("with ties");
    if !with_ties {
        parser.need("only")?;
    }
    Ok(ast::Fetch {
        with_ties,
        percent,
        quantity,
    })
}

fn lock(parser: &mut Parser, strength: LockStrength) -> ParseResult<ast::LockClause> {
    let tables = parser.after("of", |parser| parser.list(Grammar::name))?;
    if parser.sees(".") {
        return invalid("FOR UPDATE must specify unqualified relation names");
    }
    let waiting = parser.choose(&[
        ("nowait", NonBlock::Nowait),
        ("skip locked", NonBlock::SkipLocked),
    ]);
    Ok(extension::lock_clause(
        strength,
        tables.unwrap_or_default(),
        waiting,
    ))
}
