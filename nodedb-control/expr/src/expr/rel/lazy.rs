//! Finds the queries that must be evaluated lazily.
//!
//! PostgreSQL pulls one row at a time, so it locks a row or calls a function only when a consumer asks for that row. Our
//! executors compute in batches and ahead of their consumer. Nobody can tell the difference, unless an operator has
//! effects and its consumer may stop early. Such a query goes to the lazy executor (`nodedb_transaction::execute::lazy`).

use nodedb_types::{DataType, Value};

use super::{Rel, SetCallKind, Subquery, SubqueryKind, VirtualRef, WindowKind};
use crate::expr::Expr;
use crate::function::compare::CompareOp;
use crate::routine::{CallOrigin, Callee};

/// When a query must be evaluated lazily.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Laziness {
    /// It has no effects.
    Never,
    /// It has effects, which are right if all of its rows are read.
    IfPartial,
    /// It contains a consumer that may stop reading rows with effects, or it reads rows that do not exist yet.
    Always,
}

impl Laziness {
    /// `is_partial`: the consumer may stop before the last row.
    pub fn applies(self, is_partial: bool) -> bool {
        self == Laziness::Always || is_partial && self == Laziness::IfPartial
    }

    /// The laziness of the same rows under a consumer that may stop early.
    fn stopped(self) -> Laziness {
        if self == Laziness::Never {
            self
        } else {
            Laziness::Always
        }
    }

    fn of(has_effects: bool) -> Laziness {
        if has_effects {
            Laziness::IfPartial
        } else {
            Laziness::Never
        }
    }
}

/// The calls of policies and of views that hide rows have no effect that a client may rely on.
fn acts(callee: &Callee) -> bool {
    let is_shown = matches!(
        callee.origin,
        CallOrigin::Statement | CallOrigin::Definition
    );
    is_shown && callee.routine.is_volatile()
}

impl Expr {
    pub fn laziness(&self) -> Laziness {
        let own = match self {
            Expr::Volatile { function, .. } => Laziness::of(function.has_effects()),
            Expr::Routine { callee, .. } => Laziness::of(acts(callee)),
            Expr::Subquery(subquery) => subquery.laziness(),
            _ => Laziness::Never,
        };
        let all = self.children().map(Expr::laziness).fold(own, Ord::max);
        // A condition that hides rows stays where the binder has put it (S1).
        if all == Laziness::IfPartial && self.tried().is_some() {
            Laziness::Never
        } else {
            all
        }
    }

    /// Calls `f` for each subquery outside of other subqueries. The flag tells whether every evaluation of the expression
    /// reaches it.
    pub fn visit_subqueries(&self, is_reached: bool, f: &mut dyn FnMut(&Subquery, bool)) {
        if let Expr::Subquery(subquery) = self {
            f(subquery, is_reached);
        }
        for (at, child) in self.children().enumerate() {
            child.visit_subqueries(is_reached && self.always_evaluates(at), f);
        }
    }

    /// Whether the operand at position `at` is evaluated whenever the expression is, and its errors are the expression's.
    pub fn always_evaluates(&self, at: usize) -> bool {
        match self {
            Expr::And(_) | Expr::Or(_) | Expr::Case { .. } | Expr::Coalesce(..) => at == 0,
            _ => {
                let redacted = self.argument_of(&crate::function::caught::REDACTED);
                self.tried().is_none() && redacted.is_none()
            }
        }
    }
}

impl Subquery {
    fn laziness(&self) -> Laziness {
        let own = self.rel.laziness();
        if own == Laziness::IfPartial && self.may_stop() {
            Laziness::Always
        } else {
            own
        }
    }

    /// Whether the value can be known before the last row. An uncorrelated `IN` is read completely, as for a hash table.
    fn may_stop(&self) -> bool {
        match self.kind {
            SubqueryKind::Scalar => false,
            SubqueryKind::Exists => true,
            _ => !self.rel.outer_columns().is_empty(),
        }
    }
}

/// A `LIMIT` or an `OFFSET` whose count is computed. The binder writes it as a filter on a row number.
pub struct ComputedLimit<'r> {
    pub input: &'r Rel,
    pub order: &'r [super::SortKey],
    pub limit: Option<&'r Expr>,
    pub offset: Option<&'r Expr>,
}

impl Rel {
    pub fn laziness(&self) -> Laziness {
        let inputs = self.inputs().into_iter().map(Rel::laziness);
        let inputs = inputs.max().unwrap_or(Laziness::Never);
        let inputs = if self.limits_rows() {
            inputs.stopped()
        } else {
            inputs
        };
        inputs.max(self.own_laziness())
    }

    /// The laziness of this operator without its inputs.
    pub fn own_laziness(&self) -> Laziness {
        let expressions = self.expressions().into_iter().map(Expr::laziness);
        let own = expressions.max().unwrap_or(Laziness::Never);
        match self {
            Rel::Virtual { table, .. } if table.table.lazy_slot().is_some() => Laziness::Always,
            // This is a row policy. No client may rely on its calls.
            Rel::Filter { input, .. }
                if own == Laziness::IfPartial
                    && matches!(&**input, Rel::Scan(scan) if scan.is_fenced) =>
            {
                Laziness::Never
            }
            Rel::Expand { calls, .. } => {
                let has_effects = calls.iter().any(|(_, call)| match &call.kind {
                    SetCallKind::Routine(callee) => acts(callee) || callee.locking_part().is_some(),
                    _ => false,
                });
                own.max(Laziness::of(has_effects))
            }
            // The executors evaluate an uncorrelated subquery even if there is no row for it.
            Rel::Project { input, expressions }
                if own == Laziness::IfPartial && !matches!(**input, Rel::Values { .. }) =>
            {
                let mut is_ahead = false;
                for (_, e) in expressions {
                    e.visit_subqueries(true, &mut |subquery, _| {
                        is_ahead |= subquery.rel.laziness() != Laziness::Never
                            && subquery.rel.outer_columns().is_empty();
                    });
                }
                if is_ahead { Laziness::Always } else { own }
            }
            _ => own,
        }
    }

    /// Keeps the conditions and the order of an outer query away from this one, as PostgreSQL does for a `WITH` query with
    /// effects. It is represented as `OFFSET NULL`.
    #[must_use]
    pub fn fenced(self) -> Rel {
        Rel::Limit {
            input: Box::new(self),
            limit: None,
            offset: Some(Expr::Constant(Value::Null, DataType::Int8)),
        }
    }

    pub fn is_fence(&self) -> bool {
        matches!(self, Rel::Limit { limit: None, offset: Some(offset), .. }
            if offset.constant().is_some_and(Value::is_null))
    }

    /// Whether this operator returns at most some number of rows.
    pub fn limits_rows(&self) -> bool {
        matches!(self, Rel::Limit { limit: Some(_), .. })
            || self.computed_limit().is_some_and(|own| own.limit.is_some())
    }

    /// Returns the limit that this operator stands for, if it is the filter of a [`ComputedLimit`].
    pub fn computed_limit(&self) -> Option<ComputedLimit<'_>> {
        let Rel::Filter { input, predicate } = self else {
            return None;
        };
        let Rel::Window { input, calls } = &**input else {
            return None;
        };
        let [(_, call)] = &calls[..] else {
            return None;
        };
        if call.kind != WindowKind::RowNumber || !call.partition.is_empty() {
            return None;
        }
        let is_count = |e: &Expr, name: &str| {
            e.any(|part| matches!(part, Expr::Call { function, .. } if function.name == name))
        };
        let terms = match predicate {
            Expr::And(terms) => &terms[..],
            one => std::slice::from_ref(one),
        };
        let (mut limit, mut offset) = (None, None);
        for term in terms {
            match term {
                Expr::Compare(CompareOp::Gt, _, rows) if is_count(rows, "row_offset") => {
                    offset = Some(&**rows);
                }
                Expr::Or(either)
                    if let Some(Expr::IsNull(rows)) = either.first()
                        && is_count(rows, "row_count") =>
                {
                    limit = Some(&**rows);
                }
                _ => return None,
            }
        }
        Some(ComputedLimit {
            input,
            order: &call.order,
            limit,
            offset,
        })
    }

    /// Calls `f` for each virtual table that the query may not read to its end. `is_partial` says that of the query itself.
    pub fn partial_reads(&self, is_partial: bool, f: &mut dyn FnMut(&VirtualRef)) {
        if let (Rel::Virtual { table, .. }, true) = (self, is_partial) {
            f(table);
        }
        for input in self.inputs() {
            input.partial_reads(is_partial || self.limits_rows(), f);
        }
        // A condition may be needed to find the rows, so its subqueries run first.
        let is_condition = matches!(self, Rel::Filter { .. } | Rel::Join { .. });
        for e in self.expressions() {
            match e {
                Expr::And(terms) if is_condition => {
                    terms.iter().for_each(|e| e.partial_reads(is_partial, f));
                }
                _ => e.partial_reads(is_partial || !is_condition, f),
            }
        }
    }
}

impl Expr {
    /// Like [`Rel::partial_reads`], for the subqueries of an expression. `may_be_skipped`: it may never be evaluated.
    pub fn partial_reads(&self, may_be_skipped: bool, f: &mut dyn FnMut(&VirtualRef)) {
        self.visit_subqueries(!may_be_skipped, &mut |subquery, is_reached| {
            let is_partial = !is_reached || subquery.kind == SubqueryKind::Exists;
            subquery.rel.partial_reads(is_partial, f);
        });
    }
}
