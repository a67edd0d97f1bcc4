//! Volatile calls: finding them in expressions and queries.
//!
//! A volatile call may return another value each time, so it must not be copied or shared. Some also have
//! an effect (`nextval`, `setval`, advisory locks), so they must not be dropped or run for extra rows.

use nodedb_types::{Failure, Result};

use super::Expr;
use crate::function::Function;
use crate::rel::Rel;

impl Expr {
    /// Whether it calls a volatile function, also in a subquery.
    pub(crate) fn is_volatile(&self) -> bool {
        self.calls(|_| true)
    }

    /// Whether it calls a function with an effect, also in a subquery.
    pub(crate) fn has_effects(&self) -> bool {
        self.calls(Function::has_effects)
    }

    /// Refuses a `CASE` or `COALESCE` with a subquery that has effects in a branch. Subqueries are
    /// evaluated whether or not a row reaches them.
    pub(crate) fn check_branches(self) -> Result<Expr> {
        let has_one = |e: &Expr| e.any(|e| matches!(e, Expr::Subquery(_)) && e.has_effects());
        if self.children().skip(1).any(has_one) {
            let what = "a subquery with side effects in a branch of CASE or COALESCE";
            let hint = "Call the function without a subquery.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        Ok(self)
    }

    fn calls(&self, test: fn(&Function) -> bool) -> bool {
        match self {
            Expr::Volatile { function, .. } if test(function) => true,
            Expr::Subquery(subquery) if subquery.rel.calls(test) => true,
            other => other.children().any(|child| child.calls(test)),
        }
    }
}

impl Rel {
    /// Whether two evaluations of it may differ within a statement.
    pub(crate) fn is_volatile(&self) -> bool {
        self.calls(|_| true)
    }

    /// Whether it calls `pg_notify`.
    pub(crate) fn notifies(&self) -> bool {
        self.calls(Function::notifies)
    }

    fn calls(&self, test: fn(&Function) -> bool) -> bool {
        self.expressions().iter().any(|e| e.calls(test))
            || self.inputs().iter().any(|input| input.calls(test))
    }
}
