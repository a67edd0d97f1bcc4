//! Corrects the schema's estimate of a read with the table's sample.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;

use super::UNBOUNDED;
use super::estimate::WEAK_ROWS;
use crate::access::selectivity::{Basis, Estimator};
use crate::plan::small::Read;

/// An estimate of one row would make the read count as unique.
const ROWS_MIN: f64 = 2.0;

/// Estimates the rows that indexes return for the conditions at the positions `served`. `guessed` is the estimate from the
/// schema. The sample does not change whether a read counts as unique or as unrestricted.
pub(super) fn rows(scan: &Scan, conditions: &[Expr], served: &[usize], guessed: f64) -> f64 {
    if guessed <= 1.0 || guessed >= UNBOUNDED || served.is_empty() {
        return guessed;
    }
    let Some(mut estimator) = Estimator::of(scan) else {
        return guessed;
    };
    let used = conditions
        .iter()
        .enumerate()
        .filter(|(at, _)| served.contains(at));
    let rows = estimator.rows(used.map(|(_, e)| e));
    let rows = match estimator.basis {
        Basis::Sample => rows,
        // A parameter may be a rare value. The read stays worth a try, because the executor gives up after few rows.
        Basis::Average if guessed < WEAK_ROWS => rows / (1.0 + rows / WEAK_ROWS),
        Basis::Average | Basis::Guess => rows.min(guessed),
    };
    rows.max(ROWS_MIN)
}

/// Whether the sample shows that a read without lookups has far more rows than the executor accepts of it.
pub(super) fn is_too_large(read: &Read) -> bool {
    let rows_min = 2.0 * Read::LEADING_ROWS_MAX as f64;
    (rows_min..UNBOUNDED).contains(&read.rows_each)
        && Estimator::of(&read.scan).is_some_and(|mut estimator| {
            estimator.rows(&read.conditions) >= rows_min && estimator.basis == Basis::Sample
        })
}
