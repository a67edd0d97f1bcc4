//! Operands that a construct uses several times: those of `NULLIF`, `BETWEEN` and a simple `CASE`.
//!
//! A small operand is copied, so that indexes and the planner see ordinary comparisons. A large one is computed once
//! ([`Expr::With`]); copies of it would grow exponentially with the nesting. So is one with a volatile call or a
//! subquery. All copies count towards [`STATEMENT_EXPANSION_MAX`].

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_types::limits::STATEMENT_EXPANSION_MAX;
use nodedb_types::{Failure, Result, SqlState, budget};
use sqlparser::ast::{self, Spanned};

use super::row::row_of;
use super::{Binder, collation, document, far_dates};

/// Nodes up to which an operand is copied.
const COPIED_NODES_MAX: usize = 64;

/// An operand that several comparisons use as their left side, as in `BETWEEN` or a simple `CASE`.
pub(super) struct Operand<'e> {
    written: &'e ast::Expr,
    /// What stands in each comparison. `None` for a row and for an operand without a type, which are bound for each.
    bound: Option<Expr>,
    /// Its value, if `bound` refers to that.
    shared: Option<Expr>,
}

impl Operand<'_> {
    /// If the operand is volatile, arranges for each comparison to evaluate it anew. Returns any other operand unchanged.
    pub(super) fn repeating_volatile(self) -> Self {
        if self.shared.as_ref().is_some_and(Expr::is_volatile) {
            Operand {
                bound: None,
                shared: None,
                ..self
            }
        } else {
            self
        }
    }

    /// Wraps `body` in an expression that evaluates this operand once, if the operand is shared rather than copied. `body`
    /// contains the comparisons that use the operand.
    pub(super) fn around(self, body: Expr) -> Expr {
        with_shared(self.shared, body)
    }
}

pub(super) fn with_shared(shared: Option<Expr>, body: Expr) -> Expr {
    match shared {
        Some(value) => Expr::With(Box::new(value), Box::new(body)),
        None => body,
    }
}

fn nodes(e: &Expr) -> usize {
    let mut count = 0;
    e.visit(&mut |_| count += 1);
    count
}

impl Binder<'_> {
    pub(super) fn count_expression(&mut self) -> Result<()> {
        self.count_expressions(1)
    }

    pub(super) fn count_expressions(&mut self, count: usize) -> Result<()> {
        budget::spend(count);
        self.statement.expressions += count;
        if self.statement.expressions <= STATEMENT_EXPANSION_MAX + self.context.text.len() {
            return Ok(());
        }
        let message = "the statement expands to too many expressions";
        Err(Failure::new(SqlState::StatementTooComplex, message))
    }

    /// Clones an expression and counts its nodes against the statement's size limit.
    pub(super) fn copy(&mut self, e: &Expr) -> Result<Expr> {
        self.count_expressions(nodes(e))?;
        Ok(e.clone())
    }

    /// Prepares an operand that is used several times, and returns the expression to put at each use. The second result is
    /// set if the operand will be computed once instead of copied; pass it to [`with_shared`].
    pub(super) fn share(&self, e: Expr) -> (Expr, Option<Expr>) {
        let is_costly = || {
            e.any(|part| {
                matches!(
                    part,
                    Expr::Volatile { .. } | Expr::Routine { .. } | Expr::Subquery(_)
                )
            })
        };
        // A field of a document is compared by rules of its own, which look at its form.
        if (nodes(&e) > COPIED_NODES_MAX || is_costly())
            && !document::is_field(&self.statement, &e)
            && (e.is_volatile() || collation::common(&self.statement, [&e]).is_none())
        {
            (Expr::Shared(e.data_type()), Some(e))
        } else {
            (e, None)
        }
    }

    pub(super) fn operand<'e>(&mut self, written: &'e ast::Expr) -> Result<Operand<'e>> {
        let bound = row_of(written)
            .is_none()
            .then(|| far_dates::operand(self, written));
        let bound = bound.transpose()?.filter(|e| !e.is_unknown());
        let (bound, shared) = bound.map(|e| self.share(e)).unzip();
        Ok(Operand {
            written,
            bound,
            shared: shared.flatten(),
        })
    }

    pub(super) fn compare_operand(
        &mut self,
        op: CompareOp,
        operand: &Operand<'_>,
        right: &ast::Expr,
    ) -> Result<Expr> {
        match &operand.bound {
            Some(left) => {
                let (left, right) = (self.copy(left)?, far_dates::operand(self, right)?);
                let used = super::routine::operator::Use::implied(op.symbol(), operand.written);
                let compared = self.compare_as(used, op, left, right);
                compared.map_err(|failure| self.at(failure, operand.written.span()))
            }
            None => self.compare_ast(op, operand.written, right),
        }
    }
}
