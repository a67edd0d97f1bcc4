//! Row constructors, `(a, b)` and `ROW(a, b)`, and ranges.
//!
//! Two constructors that are compared, tested for NULL or searched in a list or a subquery are split into their columns,
//! which the planner and indexes understand. Elsewhere a constructor is a value ([`super::record`]).

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind};
use nodedb_sql::extension::lower_bound;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast;

use super::record::expanded_row;
use super::select::exact;
use super::{Binder, collation, row_subquery};

/// Whether a call is `ROW(…)`.
pub(super) fn is_row_call(call: &ast::Function) -> bool {
    matches!(
        (&call.name.0[..], &call.args),
        ([ast::ObjectNamePart::Identifier(name)], ast::FunctionArguments::List(_))
            if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("row")
    )
}

/// Returns the columns of a row constructor, either `(a, b)` or `ROW(a, b)`. Returns `None` if the constructor contains a
/// `.*` that must be expanded.
pub(super) fn row_of(e: &ast::Expr) -> Option<Vec<&ast::Expr>> {
    let items: Vec<&ast::Expr> = match e {
        ast::Expr::Tuple(items) => items.iter().collect(),
        ast::Expr::Nested(inner) => return row_of(inner),
        ast::Expr::Function(call) if is_row_call(call) => {
            let ast::FunctionArguments::List(list) = &call.args else {
                return None;
            };
            let items = list.args.iter().map(|argument| match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) => Some(e),
                _ => None,
            });
            items.collect::<Option<_>>()?
        }
        _ => return None,
    };
    let is_star =
        |e: &&ast::Expr| matches!(e, ast::Expr::QualifiedWildcard(..)) || expanded_row(e).is_some();
    (!items.iter().any(is_star)).then_some(items)
}

/// Whether an expression is a row constructor, with or without a `.*`.
pub(super) fn is_constructor(e: &ast::Expr) -> bool {
    match e {
        ast::Expr::Tuple(_) => true,
        ast::Expr::Nested(inner) => is_constructor(inner),
        ast::Expr::Function(call) => is_row_call(call),
        _ => false,
    }
}

fn unequal() -> Failure {
    Failure::new(
        SqlState::SyntaxError,
        "unequal number of entries in row expressions",
    )
}

impl Binder<'_> {
    /// Binds a column-by-column comparison of two row constructors. Two NULLs do not count as equal here, although they do
    /// when whole row values are compared.
    pub(super) fn compare_rows(
        &mut self,
        op: CompareOp,
        l: &ast::Expr,
        r: &ast::Expr,
    ) -> Result<Expr> {
        if let (Some(l), Some(r)) = (row_of(l), row_of(r)) {
            return by_columns(op, (l.len(), r.len()), |op, at| {
                self.compare_ast(op, l[at], r[at])
            });
        }
        let site = r;
        let (l, r) = (self.constructor_fields(l)?, self.constructor_fields(r)?);
        by_columns(op, (l.len(), r.len()), |op, at| {
            let (l, r) = (self.copy(&l[at])?, self.copy(&r[at])?);
            let used = super::routine::operator::Use::implied(op.symbol(), site);
            self.compare_as(used, op, l, r)
        })
    }

    /// Binds `IS NOT DISTINCT FROM` between two rows, each given as a list of columns.
    pub(super) fn same_rows(&mut self, l: &[&ast::Expr], r: &[&ast::Expr]) -> Result<Expr> {
        if l.len() != r.len() {
            return Err(unequal());
        }
        let terms = l
            .iter()
            .zip(r)
            .map(|(l, r)| self.same(l, r))
            .collect::<Result<Vec<_>>>()?;
        Ok(Expr::all(terms))
    }

    /// Binds `row IS NULL`, which is true if every column is NULL, or `row IS NOT NULL`, which is true if no column is.
    pub(super) fn row_is_null(&mut self, items: &[&ast::Expr], negated: bool) -> Result<Expr> {
        let mut terms = Vec::new();
        for item in items {
            let e = self.expr(item)?;
            let e = Expr::IsNull(Box::new(self.of_any_type(e)?));
            terms.push(if negated { e.negate() } else { e });
        }
        Ok(Expr::all(terms))
    }

    /// Binds `(a, b) IN (query)`, or a comparison with `ANY` or `ALL` of its rows.
    pub(super) fn row_with_subquery(
        &mut self,
        row: &ast::Expr,
        query: &ast::Query,
        kind: SubqueryKind,
    ) -> Result<Expr> {
        let (op, is_any) = match kind {
            SubqueryKind::All(op) => (op, false),
            SubqueryKind::Any(op) => (op, true),
            _ => (CompareOp::Eq, true),
        };
        match (op, is_any) {
            (CompareOp::Eq, true) => self.row_in_subquery(row, query),
            (CompareOp::NotEq, false) => Ok(self.row_in_subquery(row, query)?.negate()),
            _ => row_subquery::compare(self, row, query, Some(is_any), |binder, l, r| {
                binder.compare_rows(op, l, r)
            }),
        }
    }

    /// Binds `(a, b) IN (query)`. The result is true if any row of the query is equal, NULL if none is equal but a
    /// comparison is NULL, and false otherwise.
    fn row_in_subquery(&mut self, row: &ast::Expr, query: &ast::Query) -> Result<Expr> {
        let operands: Vec<Expr> = match row_of(row) {
            Some(items) => items
                .into_iter()
                .map(|item| self.expr(item))
                .collect::<Result<_>>()?,
            None => self.constructor_fields(row)?,
        };
        let width = operands.len();
        if operands.iter().any(Expr::has_subquery) {
            let fields = operands
                .into_iter()
                .map(|e| self.statement.substitutes.syntax_of(e));
            let row = ast::Expr::Tuple(fields.collect());
            return row_subquery::compare(self, &row, query, Some(true), |binder, l, r| {
                binder.compare_rows(CompareOp::Eq, l, r)
            });
        }
        let (expressions, bytes) = (self.statement.expressions, budget::held());
        let query = exact(self.inner(query)?);
        // It is copied twice below, and nested copies multiply.
        self.count_expressions(self.statement.expressions - expressions)?;
        budget::reserve(2 * budget::held().saturating_sub(bytes));
        if query.columns.len() != width {
            let what = if query.columns.len() > width {
                "subquery has too many columns"
            } else {
                "subquery has too few columns"
            };
            return Err(Failure::new(SqlState::SyntaxError, what));
        }
        let mut terms = Vec::new();
        for (operand, (id, column)) in operands.into_iter().zip(&query.columns) {
            let inner = Expr::column(*id, column.data_type);
            let mut both: [Expr; 2] = self.unify_operands(CompareOp::Eq, operand, inner)?.into();
            collation::equate(&self.statement, &mut both)?;
            let [operand, inner] = both;
            let operand = row_subquery::as_outer(operand);
            terms.push(Expr::Compare(
                CompareOp::Eq,
                Box::new(operand),
                Box::new(inner),
            ));
        }
        let equal = Expr::all(terms);
        let columns: Vec<_> = query
            .columns
            .iter()
            .map(|(id, c)| (*id, c.data_type))
            .collect();
        let exists = |predicate: Expr| {
            Expr::Subquery(Box::new(Subquery {
                kind: SubqueryKind::Exists,
                rel: Rel::Filter {
                    input: Box::new(query.rel.clone()),
                    predicate,
                },
                columns: columns.clone(),
                operand: None,
            }))
        };
        let unknown = Expr::IsNull(Box::new(equal.clone()));
        Ok(Expr::Or(vec![
            exists(equal),
            Expr::And(vec![
                exists(unknown),
                Expr::Constant(Value::Null, DataType::Bool),
            ]),
        ]))
    }

    /// Binds `e BETWEEN low AND high`. With `SYMMETRIC`, the bounds may be in either order.
    pub(super) fn between(
        &mut self,
        e: &ast::Expr,
        low: &ast::Expr,
        high: &ast::Expr,
    ) -> Result<Expr> {
        let (low, symmetric) = lower_bound(low);
        // PostgreSQL evaluates it for each bound.
        let operand = self.operand(e)?.repeating_volatile();
        let within = |binder: &mut Self, low, high| -> Result<Expr> {
            let above = binder.compare_operand(CompareOp::GtEq, &operand, low)?;
            let below = binder.compare_operand(CompareOp::LtEq, &operand, high)?;
            Ok(Expr::And(vec![above, below]))
        };
        let mut range = within(self, low, high)?;
        if symmetric {
            range = Expr::Or(vec![range, within(self, high, low)?]);
        }
        Ok(operand.around(range))
    }
}

/// A comparison of two rows of these widths, from `column`, which compares the columns at one position.
fn by_columns(
    op: CompareOp,
    (width, other_width): (usize, usize),
    mut column: impl FnMut(CompareOp, usize) -> Result<Expr>,
) -> Result<Expr> {
    if width != other_width {
        return Err(unequal());
    }
    let Some(last) = width.checked_sub(1) else {
        return Err(Failure::unsupported("comparing rows of zero length"));
    };
    let strict = match op {
        CompareOp::Eq | CompareOp::NotEq => {
            let terms = (0..width).map(|at| column(CompareOp::Eq, at));
            let equal = Expr::all(terms.collect::<Result<Vec<_>>>()?);
            return Ok(match op {
                CompareOp::Eq => equal,
                _ => equal.negate(),
            });
        }
        CompareOp::LtEq => CompareOp::Lt,
        CompareOp::GtEq => CompareOp::Gt,
        other => other,
    };
    // a < c OR (a = c AND (b < d OR …)), the last with the operator itself.
    (0..last).rev().try_fold(column(op, last)?, |rest, at| {
        Ok(Expr::Or(vec![
            repeatable(column(strict, at)?)?,
            Expr::And(vec![column(CompareOp::Eq, at)?, rest]),
        ]))
    })
}

/// Refuses a comparison whose operands are evaluated twice unless they give the same both times.
fn repeatable(comparison: Expr) -> Result<Expr> {
    if comparison.is_volatile() {
        Err(Failure::unsupported(
            "a volatile function before the last field of a row comparison",
        ))
    } else {
        Ok(comparison)
    }
}
