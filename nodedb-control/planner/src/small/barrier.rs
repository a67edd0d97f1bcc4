//! Security barriers (S1).
//!
//! The order of a result can show whether the small executor gave up. So a hidden row must not count towards its limits,
//! and no operator may see one. A barrier is supported only over one table, whose read applies all conditions that hide
//! rows: on the cores, or through [`Read::policy`](crate::plan::small::Read::policy).

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Rel, SetKind};

use super::estimate::WEAK_ROWS;
use super::term::{self, Ids, Term};
use super::{Demand, Planned, Planner};
use crate::access::restriction::implied_comparisons;
use crate::plan::small::{Node, Step};
use crate::relational::fail_closed::reads_safe_columns;

impl Planner<'_> {
    /// Plans a security barrier over `input`. Only leakproof conditions and sort keys pass it, and the comparisons
    /// that other conditions imply.
    pub(super) fn barrier(&mut self, input: &Rel, mut demand: Demand) -> Option<Planned> {
        self.fence(input)?;
        let passes = |e: &Expr| term::is_leakproof(e) && reads_safe_columns(input, e);
        let above = demand.retain(|term| passes(&term.expr));
        let plain = above.iter().filter(|term| !term.has_subquery);
        let implied = plain.filter_map(|term| implied_comparisons(&term.expr));
        let implied = implied.flat_map(Expr::conjuncts).filter(passes);
        demand.terms.extend(implied.map(term::term));
        let keys = demand.order.iter();
        let safe = keys.take_while(|key| passes(&key.expr)).count();
        demand.order.truncate(safe);
        let planned = self.rel(input, demand)?;
        // A plan for one execution has the values of such parts, so these conditions pass the barrier or imply others.
        let passes_later = |term: &Term| {
            let e = without_computed_values(&term.expr);
            passes(&e) || e.columns().len() == 1 && e.any(|e| matches!(e, Expr::Parameter(..)))
        };
        if self.is_for_all_values && planned.rows >= WEAK_ROWS && above.iter().any(passes_later) {
            self.lacks_values = true;
            return None;
        }
        self.filter(planned, &above)
    }

    /// Records the scans below a barrier. Returns `None` unless every condition below the barrier reaches these scans.
    fn fence(&mut self, rel: &Rel) -> Option<()> {
        match rel {
            // A second policy may lie above the barrier.
            Rel::Scan(scan) if scan.is_fenced && scan.allowed.is_some() => return None,
            Rel::Scan(scan) => self.fenced.extend([scan.id]),
            Rel::Project { .. } if rel.expressions().into_iter().all(Expr::runs_on_cores) => {}
            Rel::Values { rows, .. } if rows.is_empty() => {}
            Rel::Filter { .. }
            | Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                ..
            } => {}
            _ => return None,
        }
        rel.inputs()
            .into_iter()
            .try_for_each(|input| self.fence(input))
    }

    /// Plans the test of `terms` for an outer row with the columns `own`. The plan returns one row if they are true.
    /// Returns `None` if the test of a single row could exceed the executor's limits.
    pub(super) fn policy(&mut self, terms: &[Term], own: &Ids) -> Option<Planned> {
        let planned = self.filter(Planned::one_row(), terms)?;
        let is_own = terms.iter().all(|term| term.uses.is_subset(own));
        (is_own && is_bounded(&planned.node, true)).then_some(planned)
    }
}

/// Replaces each part that reads no row, such as `now() - interval '1 day'`, by a parameter.
fn without_computed_values(e: &Expr) -> Expr {
    e.clone().replace(&|part| {
        let is_computed = matches!(part, Expr::Call { .. } | Expr::Cast { .. });
        (is_computed && part.columns().is_empty() && !part.has_subquery())
            .then(|| Expr::Parameter(0, part.data_type()))
    })
}

/// Whether a node finds its first row with a fixed number of requests. With `is_single` it must have no further row.
fn is_bounded(node: &Node, is_single: bool) -> bool {
    match node {
        Node::Read(read) => !is_single || read.rows_each <= 1.0,
        Node::Values { rows, .. } => rows.len() <= 1,
        Node::Append { branches, .. } => branches.iter().all(|own| is_bounded(own, is_single)),
        Node::Stage { input, step, .. } => match &**step {
            // For one outer row, the cores test the conditions of a filter too.
            Step::Project(_) | Step::Filter(_) => is_bounded(input, is_single),
            Step::Subquery { plan, .. } => is_bounded(input, true) && is_bounded(&plan.node, false),
            Step::Join { right, .. } => {
                is_bounded(input, true) && is_bounded(&right.node, is_single)
            }
            _ => false,
        },
        _ => false,
    }
}
