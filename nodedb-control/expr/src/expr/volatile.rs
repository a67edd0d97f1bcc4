//! Volatile calls: finding them in expressions and queries.
//!
//! A volatile call may return another value each time, so it must not be copied or shared. Some also have
//! an effect (`nextval`, `setval`, advisory locks), so they must not be dropped or run for extra rows.

use std::sync::Arc;

use nodedb_types::{Failure, Result};

use super::Expr;
use super::rel::{Rel, SetCallKind};
use crate::routine::{Callee, Routine, not_callable};
use crate::volatility::Volatility;

/// Which calls are looked for.
#[derive(Clone, Copy, PartialEq)]
enum Sought {
    Volatile,
    Effects,
    Routines,
    Waits,
}

impl Sought {
    /// A volatile routine may have any effect.
    fn includes(self, callee: &Callee) -> bool {
        match self {
            Sought::Volatile | Sought::Effects => callee.routine.is_volatile(),
            Sought::Routines => true,
            Sought::Waits => false,
        }
    }
}

impl Expr {
    /// Whether the expression or one of its subqueries calls a volatile function.
    pub fn is_volatile(&self) -> bool {
        self.calls(Sought::Volatile)
    }

    /// Whether the expression or one of its subqueries calls a function with side effects.
    pub fn has_effects(&self) -> bool {
        self.calls(Sought::Effects)
    }

    /// Whether the expression or one of its subqueries calls a routine: a user-defined function, or a built-in one that
    /// needs the session, such as `pg_sleep`. Inlined functions do not count.
    pub fn calls_routine(&self) -> bool {
        self.calls(Sought::Routines)
    }

    /// Whether the expression or one of its subqueries may stop at an advisory lock of another session.
    pub fn may_wait(&self) -> bool {
        self.calls(Sought::Waits)
    }

    /// Returns the routines that the expression or its subqueries call, without those that are inlined.
    pub fn routines(&self) -> Vec<Arc<Routine>> {
        Vec::from_iter(self.callees().iter().map(|own| own.routine.clone()))
    }

    /// Returns the calls of routines at any depth, without those that are inlined.
    pub fn callees(&self) -> Vec<Arc<Callee>> {
        let mut all = Vec::new();
        self.visit(&mut |e| match e {
            Expr::Routine { callee, .. } => all.push(callee.clone()),
            Expr::Subquery(subquery) => all.extend(subquery.rel.callees()),
            _ => {}
        });
        all
    }

    /// Whether a core can evaluate the expression. Subqueries, routines, volatile functions and privilege checks need the
    /// control plane.
    pub fn runs_on_cores(&self) -> bool {
        !self.any(|e| {
            matches!(
                e,
                Expr::Volatile { .. }
                    | Expr::Access { .. }
                    | Expr::Routine { .. }
                    | Expr::Subquery(_)
            )
        })
    }

    /// Fails with 0A000 if the expression calls a routine. `place` describes the context for the error message, such as "in
    /// a policy".
    pub fn refuse_calls(&self, place: &str) -> Result<()> {
        match self {
            Expr::Routine { callee, .. } => Err(not_callable(callee, place)),
            other => other
                .children()
                .try_for_each(|child| child.refuse_calls(place)),
        }
    }

    /// Fails with 0A000 if a branch of this `CASE` or `COALESCE` contains a subquery with side effects. The subquery would
    /// be evaluated even if no row took that branch.
    pub fn check_branches(self) -> Result<Expr> {
        let has_one = |e: &Expr| e.any(|e| matches!(e, Expr::Subquery(_)) && e.has_effects());
        if self.children().skip(1).any(has_one) {
            let what = "a subquery with side effects in a branch of CASE or COALESCE";
            let hint = "Call the function without a subquery.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
        Ok(self)
    }

    fn calls(&self, sought: Sought) -> bool {
        let is_sought = match self {
            Expr::Volatile { function, .. } => match sought {
                Sought::Volatile => function.volatility == Volatility::Volatile,
                Sought::Effects => function.has_effects(),
                Sought::Routines => false,
                Sought::Waits => function.may_wait(),
            },
            Expr::Routine { callee, .. } => sought.includes(callee),
            Expr::Subquery(subquery) => subquery.rel.calls(sought),
            _ => false,
        };
        is_sought || self.children().any(|child| child.calls(sought))
    }
}

impl Rel {
    /// Whether the relation may return different rows when it is evaluated twice within one statement.
    pub fn is_volatile(&self) -> bool {
        self.calls(Sought::Volatile)
    }

    pub fn calls_routine(&self) -> bool {
        self.calls(Sought::Routines)
    }

    /// Like [`Expr::may_wait`].
    pub fn may_wait(&self) -> bool {
        self.calls(Sought::Waits)
    }

    /// Returns the routines that this query tree calls, without those that are inlined.
    pub fn routines(&self) -> Vec<Arc<Routine>> {
        Vec::from_iter(self.callees().iter().map(|own| own.routine.clone()))
    }

    /// Returns the calls of routines at any depth, without those that are inlined.
    pub fn callees(&self) -> Vec<Arc<Callee>> {
        let mut all = Vec::from_iter(self.expressions().into_iter().flat_map(Expr::callees));
        all.extend(self.inputs().into_iter().flat_map(Rel::callees));
        if let Rel::Expand { calls, .. } = self {
            all.extend(calls.iter().filter_map(|(_, call)| match &call.kind {
                SetCallKind::Routine(callee) => Some(callee.clone()),
                _ => None,
            }));
        }
        all
    }

    fn calls(&self, sought: Sought) -> bool {
        let is_sought = |kind: &SetCallKind| matches!(kind, SetCallKind::Routine(callee) if sought.includes(callee));
        matches!(self, Rel::Expand { calls, .. } if calls.iter().any(|(_, call)| is_sought(&call.kind)))
            || self.subplan().is_some_and(|plan| plan.rel.calls(sought))
            || self.expressions().iter().any(|e| e.calls(sought))
            || self.inputs().iter().any(|input| input.calls(sought))
    }
}
