//! Selectivity: the share of a table's rows that satisfy some conditions.
//!
//! Comparisons with constants are estimated from the table's sample, and other conditions from their form. Columns are
//! assumed to be independent, except that the whole of a unique key selects one row.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::op::ordered::Op;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Query, Scan};
use nodedb_expr::statistics::{ColumnStatistics, Sample};
use nodedb_types::{Value, budget};

use super::path::{Path, Tree};
use super::restriction::Restriction;
use super::{bare_column, chain_of, fill_in};

/// Most values of a list, or ranges of a path, that are looked up in a sample. The others are assumed to be alike.
const LOOKUPS_MAX: usize = 32;

/// What the least certain part of an estimate rests on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Basis {
    Sample,
    /// The average over a column's values, because the value of a parameter is not known.
    Average,
    /// The form of a condition.
    Guess,
}

/// Estimates conditions on a table that has a sample.
pub(crate) struct Estimator<'a> {
    scan: &'a Scan,
    sample: Arc<Sample>,
    pub table_rows: f64,
    pub basis: Basis,
}

/// Guesses the share of the rows for which a condition is true, from its form.
pub(crate) fn guess(e: &Expr) -> f64 {
    match e {
        Expr::Compare(CompareOp::Eq, ..) | Expr::Same(..) => 0.05,
        Expr::Compare(CompareOp::NotEq, ..) | Expr::Not(_) => 0.9,
        Expr::InList(..) | Expr::InSet(..) | Expr::Call { .. } => 0.1,
        Expr::And(terms) => terms.iter().map(guess).product(),
        Expr::Or(terms) => terms.iter().map(guess).sum::<f64>().min(1.0),
        _ => 0.3,
    }
}

/// Estimates how many rows of a table satisfy all `conditions`. Returns `None` if the scan may use no sample.
pub fn sampled_rows(scan: &Scan, conditions: &[Expr]) -> Option<f64> {
    let mut estimator = Estimator::of(scan)?;
    Some(if is_one_row(scan, conditions) {
        1.0
    } else {
        estimator.rows(conditions)
    })
}

/// Estimates how many rows satisfy the conditions of a query on one table, before any limit. Returns `None` for other
/// queries, and if the query may use no sample.
pub fn sampled_rows_of(mut query: Query, given: &Given<'_>) -> Option<f64> {
    fill_in(&mut query, given).ok()?;
    let chain = chain_of(&query.rel)?;
    sampled_rows(&chain.scan, &chain.conjuncts)
}

/// Whether equalities fix all columns of the primary key or of a unique index.
pub(crate) fn is_one_row(scan: &Scan, conditions: &[Expr]) -> bool {
    let fixed = Vec::from_iter(conditions.iter().filter_map(|e| Some(equated(scan, e)?.0)));
    Tree::all(scan).any(|tree| {
        tree.index
            .is_none_or(|index| index.unique.is_some_and(|unique| unique.guard.is_none()))
            && tree.columns.iter().all(|column| fixed.contains(column))
    })
}

/// Splits an equality into the position of a column and a value that does not depend on the row.
fn equated<'e>(scan: &Scan, e: &'e Expr) -> Option<(usize, &'e Expr)> {
    let Expr::Compare(CompareOp::Eq, left, right) = e else {
        return None;
    };
    let is_own =
        |part: &Expr| matches!(part, Expr::Column { id, .. } if scan.position(*id).is_some());
    [(left, right), (right, left)]
        .into_iter()
        .find_map(|(column, value)| {
            let at = scan.position(bare_column(column)?)?;
            (!value.any(is_own)).then_some((at, &**value))
        })
}

/// The sum of `share` over `items`, extrapolated from the first ones.
fn sum_of<T>(items: &[T], share: impl Fn(&T) -> Option<f64>) -> Option<f64> {
    let first = &items[..items.len().min(LOOKUPS_MAX)];
    let sum: f64 = first.iter().map(share).sum::<Option<f64>>()?;
    Some((sum * items.len() as f64 / first.len().max(1) as f64).min(1.0))
}

impl<'a> Estimator<'a> {
    /// Returns `None` if the table has no sample, or if the scan may not use it.
    pub(crate) fn of(scan: &'a Scan) -> Option<Estimator<'a>> {
        let statistics = scan.hints.statistics.as_ref()?;
        Some(Estimator {
            scan,
            sample: statistics.sample()?,
            table_rows: statistics.rows()? as f64,
            basis: Basis::Sample,
        })
    }

    pub(crate) fn column(&self, at: usize) -> Option<&ColumnStatistics> {
        self.sample.column(&self.scan.collection, at)
    }

    /// Estimates the number of distinct values of the column at a position.
    pub(crate) fn distinct(&self, at: usize) -> Option<f64> {
        Some(self.column(at)?.distinct_in(self.table_rows))
    }

    /// Estimates the number of rows that satisfy all conditions. The result is at least 1.
    pub(crate) fn rows<'e>(&mut self, conditions: impl IntoIterator<Item = &'e Expr>) -> f64 {
        let computed = &self.scan.computed;
        // An indexed expression has the statistics of its hidden column.
        let stored = |part: &Expr| {
            let (id, _) = computed.iter().find(|(_, own)| own == part)?;
            Some(Expr::column(*id, part.data_type()))
        };
        let share = if computed.is_empty() {
            self.all(conditions)
        } else {
            self.all(&Vec::from_iter(
                conditions.into_iter().map(|e| e.clone().replace(&stored)),
            ))
        };
        (share * self.table_rows).max(1.0)
    }

    /// Estimates the share of the rows that lie in an access path.
    pub(super) fn path_share(&self, path: &Path<'_>) -> Option<f64> {
        sum_of(&path.spans, |span| {
            let ops = path.tree.columns.iter().zip(span);
            ops.map(|(column, op)| self.allowed(*column, op)).product()
        })
    }

    fn all<'e>(&mut self, conditions: impl IntoIterator<Item = &'e Expr>) -> f64 {
        // The bounds on one column are not independent.
        let (mut share, mut ranges) = (1.0, BTreeMap::<usize, (f64, f64)>::new());
        for e in budget::ticking(conditions) {
            let restriction = Restriction::of(self.scan, e, &|at| self.column(at).is_some());
            match restriction {
                Some(own) if let Some((from, to)) = self.range(own.column, &own.op) => {
                    let known = ranges.entry(own.column).or_insert((from, to));
                    *known = (known.0.max(from), known.1.min(to));
                }
                Some(own) if let Some(allowed) = self.allowed(own.column, &own.op) => {
                    share *= allowed
                }
                _ => share *= self.compound(e),
            }
        }
        let ranges = ranges
            .into_iter()
            .map(|(at, range)| self.between(at, range));
        share * ranges.product::<f64>()
    }

    /// The share of a condition that is no restriction of one column to constants.
    fn compound(&mut self, e: &Expr) -> f64 {
        match e {
            Expr::Constant(value, _) => f64::from(*value == Value::Bool(true)),
            Expr::And(terms) => self.all(terms),
            Expr::Or(terms) => {
                1.0 - terms
                    .iter()
                    .map(|term| 1.0 - self.all([term]))
                    .product::<f64>()
            }
            Expr::Not(inner) => 1.0 - self.all([&**inner]),
            Expr::Compare(CompareOp::NotEq, left, right) => {
                let equal = Expr::Compare(CompareOp::Eq, left.clone(), right.clone());
                let column = equated(self.scan, &equal).and_then(|(at, _)| self.column(at));
                let nulls = column.map_or(0.0, |column| column.null_share);
                (1.0 - nulls - self.all([&equal])).max(0.0)
            }
            _ => {
                let (share, basis) = self.average(e).unwrap_or_else(|| (guess(e), Basis::Guess));
                self.basis = self.basis.max(basis);
                share
            }
        }
    }

    /// The share of an equality with an unknown value. A join asks for many values, so the average is right for it.
    fn average(&self, e: &Expr) -> Option<(f64, Basis)> {
        let (at, value) = equated(self.scan, e)?;
        let share = (1.0 - self.column(at)?.null_share) / self.distinct(at)?;
        if value.any(|part| matches!(part, Expr::Column { .. })) {
            Some((share, Basis::Sample))
        } else {
            Some((share, Basis::Average))
        }
    }

    fn allowed(&self, at: usize, op: &Op) -> Option<f64> {
        let column = self.column(at)?;
        match op {
            Op::In(values) => sum_of(values, |value| {
                Some(column.equal_share(value, self.table_rows))
            }),
            Op::IsNull => Some(column.null_share.max(column.unseen_share())),
            _ => Some(self.between(at, self.range(at, op)?)),
        }
    }

    /// The shares of the rows before the start and before the end of a range.
    fn range(&self, at: usize, op: &Op) -> Option<(f64, f64)> {
        let (Op::Range { low, high }, Some(column)) = (op, self.column(at)) else {
            return None;
        };
        let before = |bound: &Bound<Value>, is_end: bool| match bound {
            Bound::Included(value) => column.share_below(value, is_end),
            Bound::Excluded(value) => column.share_below(value, !is_end),
            Bound::Unbounded if is_end => Some(1.0 - column.null_share),
            Bound::Unbounded => Some(0.0),
        };
        before(low, false).zip(before(high, true))
    }

    fn between(&self, at: usize, (from, to): (f64, f64)) -> f64 {
        (to - from).max(self.column(at).map_or(0.0, ColumnStatistics::unseen_share))
    }
}
