//! Corrects the schema's estimate of a read with the table's sample, and finds the values for which it is far too low.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;
use nodedb_types::Value;

use super::UNBOUNDED;
use super::estimate::WEAK_ROWS;
use crate::access::restriction::within;
use crate::access::selectivity::{Basis, Estimator};
use crate::plan::small::{Equality, Node, Read};

/// An estimate of one row would make the read count as unique.
const ROWS_MIN: f64 = 2.0;
/// A leading read that is estimated at so many rows is almost certain to make the executor give up.
const LARGE_ROWS_MIN: f64 = 2.0 * Read::LEADING_ROWS_MAX as f64;
/// A popular value has at least so many times the rows of an average one.
const POPULAR_FACTOR: f64 = 8.0;

/// The values of a lookup that have far more rows than the average, such as the parents with thousands of children.
pub struct PopularValues<'a> {
    /// The lookup whose column has the most distinct values.
    pub key: &'a Equality,
    estimator: Estimator<'a>,
    read: &'a Read,
    column: usize,
    share_min: f64,
}

impl<'a> PopularValues<'a> {
    /// Returns `None` unless the sample has a popular value with at least `rows_min` rows.
    pub fn of(read: &'a Read, rows_min: usize) -> Option<PopularValues<'a>> {
        if !read.is_seek || read.rows_each <= 1.0 {
            return None;
        }
        let estimator = Estimator::of(&read.scan)?;
        let keys = read.lookups.iter().filter_map(|(_, key)| {
            let key = key.as_ref()?;
            let column = read.scan.position(key.inner.as_column()?)?;
            Some((estimator.distinct(column)?, column, key))
        });
        let (distinct, column, key) = keys.max_by(|a, b| a.0.total_cmp(&b.0))?;
        let share_min = (POPULAR_FACTOR / distinct).max(rows_min as f64 / estimator.table_rows);
        let (_, largest) = estimator.column(column)?.frequent().next()?;
        (largest >= share_min).then_some(PopularValues {
            key,
            estimator,
            read,
            column,
            share_min,
        })
    }

    /// Whether a value of the key's outer side is popular.
    pub fn contains(&self, value: &Value) -> bool {
        let data_type = self.read.scan.collection.columns[self.column].data_type;
        let Some((value, column)) = within(value, &data_type)
            .flatten()
            .zip(self.estimator.column(self.column))
        else {
            return false;
        };
        column
            .frequent()
            .take_while(|(_, share)| *share >= self.share_min)
            .any(|(own, _)| *own == value)
    }
}

/// Estimates the rows that indexes return for the conditions at the positions `served`. `guessed` is the estimate from the
/// schema. The sample does not change whether a read counts as unique or as unrestricted. Also returns the result's basis.
pub(super) fn rows(
    scan: &Scan,
    conditions: &[Expr],
    served: &[usize],
    guessed: f64,
) -> (f64, Basis) {
    if guessed <= 1.0 || guessed >= UNBOUNDED || served.is_empty() {
        return (guessed, Basis::Guess);
    }
    let Some(mut estimator) = Estimator::of(scan) else {
        return (guessed, Basis::Guess);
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
    (rows.max(ROWS_MIN), estimator.basis)
}

/// Whether the sample shows that a read without lookups has far more rows than the executor accepts of it.
pub(super) fn is_too_large(read: &Read) -> bool {
    (LARGE_ROWS_MIN..UNBOUNDED).contains(&read.rows_each) && is_large_by(read, Basis::Sample)
}

/// Whether a node is an unordered leading read that is too large for the average value of its parameters.
pub(super) fn is_large_on_average(node: &Node) -> bool {
    let Node::Read(read) = node else {
        return false;
    };
    let has_parameter = |e: &Expr| e.any(|part| matches!(part, Expr::Parameter(..)));
    read.order.is_empty()
        && read.lookups.is_empty()
        && (ROWS_MIN..UNBOUNDED).contains(&read.rows_each)
        && read.conditions.iter().any(has_parameter)
        && is_large_by(read, Basis::Average)
}

/// Whether the estimate of a read rests on `basis`, and is at least [`LARGE_ROWS_MIN`].
fn is_large_by(read: &Read, basis: Basis) -> bool {
    Estimator::of(&read.scan).is_some_and(|mut estimator| {
        estimator.rows(&read.conditions) >= LARGE_ROWS_MIN && estimator.basis == basis
    })
}
