//! Chooses which side of a join is kept in memory, from estimates of the rows that each side has under the key filters
//! of the operators above it.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel};

use super::Graph;
use crate::access::lookup::{FEW_KEYS, Lookup};
use crate::access::selectivity::Estimator;

/// A guess at the rows that a key of a filter matches.
const ROWS_PER_KEY: f64 = 10.0;

/// The planner's estimate for a join optimisation in which the key values found on one side filter the other side. It
/// says how many values there will be, and whether an index can look them up.
pub struct KeyEstimate {
    /// The estimated number of key values that one side of a join supplies in order to filter the other side.
    pub keys: f64,
    /// Whether an index is used to find the rows on one side of a join that match the key values from the other side.
    pub is_looked_up: bool,
}

/// The row estimates of a join's two sides, and the choice of its build side.
pub struct Sides {
    /// The estimated number of rows of the left and of the right side.
    pub rows: [f64; 2],
    /// Whether the left side is kept in memory (the build side) instead of the right side.
    pub swapped: bool,
}

impl Graph {
    /// Estimates the row counts of a join's left and right input, and chooses which to keep in memory (the build side).
    /// `keys` estimates, for each input, the filters by join key that will reduce its rows.
    pub fn sides(&self, kind: JoinKind, sides: [&Rel; 2], keys: &[Vec<KeyEstimate>; 2]) -> Sides {
        let [left, mut right] = [0, 1].map(|at| self.rows_under(sides[at], &keys[at], kind));
        // Without statistics, a subquery that an index answers is taken for much smaller than its estimate.
        if kind == JoinKind::Semi && is_found_by_index(sides[1]) {
            right = right.sqrt();
        }
        // The check of an `AS OF` moment must run also if the left side is empty.
        let is_check = kind == JoinKind::Anti && sides[1].any_operator(&Rel::checks_moment);
        // Swapped, a guard would visit all pairs of rows with equal keys.
        let can_swap = kind != JoinKind::Single && !self.is_guard(kind, sides[1]);
        Sides {
            rows: [left, right],
            swapped: can_swap && !is_check && left * 2.0 < right,
        }
    }

    /// A guess at the rows of a side. Inner joins were ordered without the filters, so there only a few keys that are
    /// looked up count.
    fn rows_under(&self, side: &Rel, filters: &[KeyEstimate], kind: JoinKind) -> f64 {
        let is_outer = matches!(kind, JoinKind::Left | JoinKind::Single);
        let counts = |filter: &&KeyEstimate| {
            is_outer || filter.keys <= FEW_KEYS as f64 && filter.is_looked_up
        };
        let rows = filters
            .iter()
            .filter(counts)
            .map(|filter| filter.keys * ROWS_PER_KEY);
        let by_domain = is_outer.then(|| self.rows_by_domain(side)).flatten();
        rows.chain(by_domain).fold(self.size(side), f64::min)
    }

    /// A guess at the rows of a subquery that is computed for the shared values of an outer query.
    fn rows_by_domain(&self, rel: &Rel) -> Option<f64> {
        match rel {
            Rel::Shared { part, .. } => {
                let part = &self.parts[*part].rel;
                let rows = self.rows_by_domain(part);
                rows.or_else(|| Some(self.size(part)))
            }
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                ..
            } => {
                let rows = self.rows_by_domain(right);
                Some(rows.or_else(|| self.rows_by_domain(left))? * ROWS_PER_KEY)
            }
            Rel::Join {
                kind: JoinKind::Right | JoinKind::Full,
                ..
            }
            | Rel::SetOperation { .. }
            | Rel::Recursive { .. } => None,
            other => self.rows_by_domain(other.inputs().first()?),
        }
    }
}

/// Whether a join input with `rows` rows is small enough, compared with the other input's `other_rows`, to be read
/// first. Its join key values can then be used to filter the other input.
pub fn is_small_beside(rows: f64, other_rows: f64) -> bool {
    rows <= FEW_KEYS as f64 || rows * 2.0 < other_rows
}

/// Whether a chain over one table has a text search, or compares an indexed column without a sample with given values.
fn is_found_by_index(rel: &Rel) -> bool {
    match rel {
        Rel::Filter { input, predicate } if let Rel::Scan(scan) = &**input => {
            let is_indexed = |e: &Expr| {
                let column = e.as_column().and_then(|id| scan.position(id));
                column.is_some_and(|column| Lookup::of(scan, column).is_some())
                    && Estimator::of(scan).is_none()
            };
            predicate.clone().conjuncts().iter().any(|term| match term {
                Expr::Compare(CompareOp::Eq, a, b) => {
                    is_indexed(a) && b.constant().is_some()
                        || is_indexed(b) && a.constant().is_some()
                }
                Expr::InList(operand, _) | Expr::InSet(operand, _) => is_indexed(operand),
                Expr::Column { id, .. } => scan.extras.iter().any(|extra| extra.column == *id),
                _ => false,
            })
        }
        other => matches!(other.inputs()[..], [input] if is_found_by_index(input)),
    }
}
