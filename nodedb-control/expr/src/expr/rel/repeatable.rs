//! Whether the data alone determines the rows of a query.

use nodedb_types::DataType;

use super::{AggregateCall, AggregateKind, Rel, WindowKind};
use crate::expr::Expr;

impl Rel {
    /// Whether two evaluations at one snapshot must return the same rows, whatever plans they get.
    ///
    /// That is not so if the query calls a volatile function or may depend on the order of its input, as `LIMIT`,
    /// `row_number()`, `array_agg` and a sum of floating-point numbers do.
    pub fn is_repeatable(&self) -> bool {
        !self.is_volatile() && !self.depends_on_order()
    }

    fn depends_on_order(&self) -> bool {
        let itself = match self {
            Rel::Limit { .. } => !self.is_barrier(),
            Rel::Distinct { on, .. } => on.is_some(),
            Rel::Aggregate { aggregates, .. } => !aggregates.iter().all(|(_, a)| ignores_order(a)),
            Rel::Window { calls, .. } => !calls
                .iter()
                .all(|(_, call)| matches!(call.kind, WindowKind::Rank | WindowKind::DenseRank)),
            Rel::Walk(_) | Rel::Algorithm { .. } => true,
            _ => false,
        };
        let in_subquery = |e: &Expr| matches!(e, Expr::Subquery(s) if s.rel.depends_on_order());
        itself
            || self.inputs().into_iter().any(Rel::depends_on_order)
            || self.expressions().iter().any(|e| e.any(in_subquery))
    }
}

fn ignores_order(call: &AggregateCall) -> bool {
    use AggregateKind::{Avg, BoolAnd, BoolOr, Count, CountStar, Max, Min, Sum};
    match call.kind {
        CountStar | Count | Min | Max | BoolAnd | BoolOr => true,
        Sum | Avg => matches!(call.returns, DataType::Int8 | DataType::Numeric(_)),
        _ => false,
    }
}
