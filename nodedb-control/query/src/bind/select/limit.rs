//! LIMIT, OFFSET and FETCH.
//!
//! A count that is known at planning time becomes a limit, which can be pushed down to a scan. For a
//! count from a subquery, and for `WITH TIES`, a window numbers the rows and a filter keeps the wanted
//! ones. Ties share their rank, so the ties of the last row are kept.

use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{WindowCall, WindowKind};
use sqlparser::ast;

use super::search::{bigint, compared};
use super::*;

/// The bound `LIMIT`, `OFFSET` and `FETCH` clauses of a query.
#[derive(Clone, Default)]
pub(super) struct Limits {
    pub limit: Option<Expr>,
    pub offset: Option<Expr>,
    pub with_ties: bool,
    /// Whether the limit counts locked rows. A count that is a subquery then reads an earlier part of the statement.
    pub counts_locked: bool,
}

impl Limits {
    pub(super) fn is_some(&self) -> bool {
        self.limit.is_some() || self.offset.is_some()
    }

    /// Whether the limit or the offset is known only at run time, because it has a subquery, a routine or an outer column.
    pub(super) fn is_computed(&self) -> bool {
        let counts = [&self.limit, &self.offset];
        counts.into_iter().flatten().any(is_computed)
    }
}

fn is_computed(count: &Expr) -> bool {
    count.has_subquery() || count.calls_routine() || !count.columns().is_empty()
}

/// Returns a copy of a query that has at most `rows` rows. Returns `None` if its own limit says so, or if it writes.
pub(in crate::bind) fn with_limit(query: &ast::Query, rows: u8) -> Option<Box<ast::Query>> {
    if nodedb_sql::query::writes(query) {
        return None;
    }
    let is_small = |e: &ast::Expr| {
        matches!(e, ast::Expr::Value(own) if matches!(&own.value,
            ast::Value::Number(count, _) if count.parse::<u8>().is_ok_and(|count| count <= rows)))
    };
    let (limit, mut offset) = match &query.limit_clause {
        None => (None, None),
        Some(ast::LimitClause::LimitOffset { limit, offset, .. }) => {
            (limit.as_ref(), offset.clone())
        }
        Some(_) => return None,
    };
    if limit.is_some_and(is_small) {
        return None;
    }
    let mut limited = query.clone();
    if limit.is_some() || query.fetch.is_some() {
        // The query in parentheses keeps its own clauses.
        *limited.body = ast::SetExpr::Query(Box::new(query.clone()));
        (limited.with, limited.order_by, limited.fetch) = (None, None, None);
        limited.locks.clear();
        offset = None;
    }
    let limit = Some(ast::Expr::value(ast::Value::Number(
        rows.to_string(),
        false,
    )));
    let limit_clause = Some(ast::LimitClause::LimitOffset {
        limit,
        offset,
        limit_by: Vec::new(),
    });
    Some(Box::new(ast::Query {
        limit_clause,
        ..limited
    }))
}

impl Binder<'_> {
    pub(super) fn limits(&mut self, query: &ast::Query) -> Result<Limits> {
        let (mut limit, mut offset) = (None, None);
        match &query.limit_clause {
            None => {}
            Some(ast::LimitClause::LimitOffset {
                limit: l,
                offset: o,
                limit_by,
            }) if limit_by.is_empty() => {
                limit = l.as_ref();
                offset = o.as_ref().map(|o| &o.value);
            }
            Some(other) => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    format!("this form of LIMIT is not valid in PostgreSQL: {other}"),
                ));
            }
        }
        let one = ast::Expr::value(ast::Value::Number("1".to_owned(), false));
        let mut with_ties = false;
        if let Some(fetch) = &query.fetch {
            if fetch.percent {
                return Err(Failure::unsupported("FETCH PERCENT"));
            }
            with_ties = fetch.with_ties;
            if with_ties && query.order_by.is_none() {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "WITH TIES cannot be specified without ORDER BY clause",
                ));
            }
            let is_null =
                |e: &ast::Expr| matches!(e, ast::Expr::Value(v) if v.value == ast::Value::Null);
            if with_ties && fetch.quantity.as_ref().is_some_and(is_null) {
                return Err(Failure::new(
                    SqlState::InvalidRowCount,
                    "row count cannot be null in FETCH FIRST ... WITH TIES clause",
                ));
            }
            limit = Some(fetch.quantity.as_ref().unwrap_or(&one));
        }
        let counts_locked = !query.locks.is_empty() && !with_ties;
        let mut count = |e: Option<&ast::Expr>, what| -> Result<Option<Expr>> {
            match e.map(|e| self.limit_value(e, what)).transpose()? {
                Some(count)
                    if counts_locked && is_computed(&count) && !lock::is_correlated(&count) =>
                {
                    self.value_computed_first(count).map(Some)
                }
                count => Ok(count),
            }
        };
        Ok(Limits {
            limit: count(limit, "LIMIT")?,
            offset: count(offset, "OFFSET")?,
            with_ties,
            counts_locked,
        })
    }

    fn limit_value(&mut self, e: &ast::Expr, what: &str) -> Result<Expr> {
        if let ast::Expr::Identifier(ident) = e
            && ident.quote_style.is_none()
            && ident.value.eq_ignore_ascii_case("all")
        {
            return Ok(Expr::Constant(Value::Null, DataType::Int8));
        }
        self.levels.scopes.push(Scope::default());
        let bound = self.expr(e);
        self.levels.scopes.pop();
        let bound = bound?;
        if let Some(data_type) = type_of(&bound)
            && !casts_on_assignment(data_type, DataType::Int8)
        {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "argument of {what} must be type bigint, not type {}",
                    data_type.plain_name()
                ),
            ));
        }
        let count = self.coerce(bound, DataType::Int8)?;
        Ok(crate::bind::set::evaluated_once(self, count))
    }

    /// Applies `LIMIT`, `OFFSET` and `FETCH` to a query.
    pub(super) fn limited(&mut self, mut query: Query, limits: Limits) -> Result<Query> {
        if !limits.is_some() {
            return Ok(query);
        }
        if limits.with_ties || limits.is_computed() && !limits.counts_locked {
            query.rel = self.numbered_limit(query.rel, limits)?;
        } else {
            query.rel = Rel::Limit {
                input: Box::new(query.rel),
                limit: limits.limit,
                offset: limits.offset,
            };
        }
        Ok(query)
    }

    fn numbered_limit(&mut self, rel: Rel, limits: Limits) -> Result<Rel> {
        let (input, keys) = match rel {
            Rel::Sort { input, keys } => (input, keys),
            other => (Box::new(other), Vec::new()),
        };
        let mut calls = Vec::new();
        let mut numbered = |binder: &mut Self, kind| {
            let id = binder.column_id();
            let call = WindowCall {
                kind,
                arguments: Vec::new(),
                filter: None,
                partition: Vec::new(),
                order: keys.clone(),
                frame: None,
                returns: DataType::Int8,
            };
            calls.push((id, call));
            Expr::column(id, DataType::Int8)
        };
        let number = numbered(self, WindowKind::RowNumber);
        let place = if limits.with_ties {
            numbered(self, WindowKind::Rank)
        } else {
            number.clone()
        };
        let mut terms = Vec::new();
        let offset = match limits.offset {
            None => bigint(0),
            Some(e) => {
                let e = self.checked_count("row_offset", e)?;
                let rows = Expr::Coalesce(vec![e, bigint(0)], DataType::Int8);
                terms.push(compared(CompareOp::Gt, number, rows.clone()));
                rows
            }
        };
        if let Some(limit) = limits.limit {
            let limit = self.checked_count("row_count", limit)?;
            // Without an overflow at the greatest count: position - offset <= limit.
            let within = self.call("-", vec![place, offset], Span::empty())?;
            let fits = Expr::And(vec![
                compared(CompareOp::LtEq, within, limit.clone()),
                compared(CompareOp::Gt, limit.clone(), bigint(0)),
            ]);
            terms.push(Expr::Or(vec![Expr::IsNull(Box::new(limit)), fits]));
        }
        let kept = Rel::Filter {
            input: Box::new(Rel::Window { input, calls }),
            predicate: Expr::all(terms),
        };
        Ok(if keys.is_empty() {
            kept
        } else {
            Rel::Sort {
                input: Box::new(kept),
                keys,
            }
        })
    }

    /// A count that fails when it is negative.
    fn checked_count(&mut self, name: &str, e: Expr) -> Result<Expr> {
        self.call(name, vec![e], Span::empty())
    }
}
