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
