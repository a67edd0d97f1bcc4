//! Comparisons with a subquery that the planner has no operator for: those of a row constructor, and `ANY` or `ALL` with
//! an operator such as `LIKE`.
//!
//! The comparison moves into the subquery, whose only column is then its result. `x LIKE ANY (SELECT p …)` becomes
//! `true = ANY (SELECT x LIKE p …)`.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::row::is_constructor;
use super::select::exact;
use super::{Binder, quantified};

/// Returns the query if an expression is a subquery, in any number of parentheses.
pub(super) fn query_in(e: &ast::Expr) -> Option<&ast::Query> {
    match e {
        ast::Expr::Subquery(query) => Some(query),
        ast::Expr::Nested(inner) => query_in(inner),
        _ => None,
    }
}

/// Marks the columns of an expression as outer references, for its use in a subquery.
pub(super) fn as_outer(e: Expr) -> Expr {
    e.replace(&|part| match *part {
        Expr::Column { id, data_type, .. } => Some(Expr::Column {
            id,
            data_type,
            outer: true,
        }),
        _ => None,
    })
}

/// Binds the comparison of `left` with the rows of `query`. `is_any` is true for `ANY`, false for `ALL`, and `None` if the
/// query has at most one row. `test` binds the operator.
pub(super) fn compare<'a>(
    binder: &mut Binder<'a>,
    left: &ast::Expr,
    query: &ast::Query,
    is_any: Option<bool>,
    test: impl FnOnce(&mut Binder<'a>, &ast::Expr, &ast::Expr) -> Result<Expr>,
) -> Result<Expr> {
    let is_row = is_constructor(left);
    let operands = if is_row {
        binder.constructor_fields(left)?
    } else {
        vec![binder.expr(left)?]
    };
    let query = binder.inner(query)?;
    compare_bound(binder, (operands, query), is_row, is_any, test)
}

/// Works like [`compare`] for sides that are bound. `is_row` tells whether the operands are the fields of a row.
pub(super) fn compare_bound<'a>(
    binder: &mut Binder<'a>,
    (operands, query): (Vec<Expr>, nodedb_expr::rel::Query),
    is_row: bool,
    is_any: Option<bool>,
    test: impl FnOnce(&mut Binder<'a>, &ast::Expr, &ast::Expr) -> Result<Expr>,
) -> Result<Expr> {
    if is_any.is_some() && operands.iter().any(Expr::is_volatile) {
        return Err(Failure::unsupported(
            "a volatile function on the left of this ANY or ALL",
        ));
    }
    let query = exact(query);
    if query.columns.len() != operands.len() {
        let what = if query.columns.len() > operands.len() {
            "many"
        } else {
            "few"
        };
        return Err(Failure::new(
            SqlState::SyntaxError,
            format!("subquery has too {what} columns"),
        ));
    }
    let own = query
        .columns
        .iter()
        .map(|(id, column)| Expr::column(*id, column.data_type));
    let sides: [Vec<Expr>; 2] = [operands.into_iter().map(as_outer).collect(), own.collect()];
    let [left, right] = sides.map(|values| {
        let substitutes = &mut binder.statement.substitutes;
        let mut values: Vec<_> = values
            .into_iter()
            .map(|e| substitutes.syntax_of(e))
            .collect();
        if is_row {
            ast::Expr::Tuple(values)
        } else {
            values.swap_remove(0)
        }
    });
    let test = test(binder, &left, &right)?;
    if test.data_type() != DataType::Bool {
        return Err(quantified::not_boolean());
    }
    let id = binder.column_id();
    Ok(Expr::Subquery(Box::new(Subquery {
        kind: match is_any {
            None => SubqueryKind::Scalar,
            Some(true) => SubqueryKind::In,
            Some(false) => SubqueryKind::All(CompareOp::Eq),
        },
        rel: Rel::Project {
            input: Box::new(query.rel),
            expressions: vec![(id, test)],
        },
        columns: vec![(id, DataType::Bool)],
        operand: is_any.map(|_| Expr::bool(true)),
    })))
}
