//! The distribution of one column: its NULLs, its frequent values, and an equi-depth histogram of the other values.
//!
//! Values are compared in their key form, so no function of a user ever sees them. A *share* is a fraction of all rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nodedb_types::{Result, Value, key};

use crate::size::heap_bytes;

const FREQUENT_VALUES_MAX: usize = 100;
const BUCKETS_MAX: usize = 100;
/// A longer value is not kept, and counts as different from all others.
const VALUE_BYTES_MAX: usize = 256;

/// A value with its key form.
struct Point {
    key: Vec<u8>,
    value: Value,
}

/// The statistics of one column, with the meanings of PostgreSQL's view `pg_stats`.
pub struct ColumnStatistics {
    /// The fraction of the rows in which the column is NULL.
    pub null_share: f64,
    /// The average size of a value in bytes.
    pub width: usize,
    /// The number of distinct values other than NULL. If that number seems to grow with the table, it is divided by the
    /// number of rows and negated, so -1 describes a unique column.
    pub distinct: f64,
    /// The share of one row of the sample.
    resolution: f64,
    /// With their shares, the most frequent first.
    frequent: Vec<(Point, f64)>,
    /// Ascending. Empty, or at least two.
    bounds: Vec<Point>,
}

impl ColumnStatistics {
    /// Summarizes at least one sampled value of a table that has `table_rows` rows.
    pub(super) fn new(
        values: impl Iterator<Item = Result<Value>>,
        table_rows: u64,
    ) -> Result<ColumnStatistics> {
        let mut counts = BTreeMap::<Vec<u8>, (Value, usize)>::new();
        let (mut rows, mut nulls, mut long, mut bytes) = (0, 0, 0, 0);
        for value in values {
            let value = value?;
            rows += 1;
            match heap_bytes(&value) {
                _ if value.is_null() => nulls += 1,
                size if size > VALUE_BYTES_MAX => (long, bytes) = (long + 1, bytes + size),
                size => {
                    let key = key::sortable(&value)?;
                    bytes += if size > 0 { size + 1 } else { key.len() - 1 };
                    counts.entry(key).or_insert((value, 0)).1 += 1;
                }
            }
        }
        let table_rows = table_rows.max(rows as u64) as f64;
        let (present, sampled_share) = (rows - nulls, rows as f64 / table_rows);
        let singles = long + counts.values().filter(|(_, count)| *count == 1).count();
        // The estimator Duj1 of Haas and Stokes (1998), which PostgreSQL uses too.
        let unseen = (1.0 - sampled_share) * singles as f64 / present.max(1) as f64;
        let distinct = ((counts.len() + long) as f64 / (1.0 - unseen)).round();

        // If the list cannot be complete, a value must be clearly more frequent than chance would make it.
        let mean = present as f64 / distinct.max(1.0);
        let count_min = if sampled_share >= 1.0 || counts.len() <= FREQUENT_VALUES_MAX {
            2.0
        } else {
            mean + 4.0 * mean.sqrt() + 3.0
        };
        let points = counts
            .into_iter()
            .map(|(key, (value, count))| (Point { key, value }, count));
        let (mut frequent, mut rest): (Vec<_>, Vec<_>) =
            points.partition(|(_, count)| *count as f64 >= count_min);
        frequent.sort_by_key(|(_, count)| Reverse(*count));
        rest.extend(frequent.drain(frequent.len().min(FREQUENT_VALUES_MAX)..));
        rest.sort_by(|a, b| a.0.key.cmp(&b.0.key));
        frequent.shrink_to_fit();
        let share = |count: usize| count as f64 / rows as f64;
        Ok(ColumnStatistics {
            null_share: share(nulls),
            width: bytes / present.max(1),
            distinct: if distinct > 0.1 * table_rows {
                -distinct / table_rows
            } else {
                distinct
            },
            resolution: share(1),
            frequent: frequent
                .into_iter()
                .map(|(point, count)| (point, share(count)))
                .collect(),
            bounds: histogram(&rest),
        })
    }

    pub(super) fn value_bytes(&self) -> usize {
        let points = self
            .frequent
            .iter()
            .map(|(point, _)| point)
            .chain(&self.bounds);
        points
            .map(|point| {
                size_of::<(Point, f64)>() + point.key.capacity() + heap_bytes(&point.value)
            })
            .sum()
    }

    pub(super) fn discard_values(&mut self) {
        (self.frequent, self.bounds) = (Vec::new(), Vec::new());
    }

    /// Returns the frequent values, each with the fraction of the rows that have it. The most frequent comes first.
    pub fn frequent(&self) -> impl Iterator<Item = (&Value, f64)> {
        self.frequent
            .iter()
            .map(|(point, share)| (&point.value, *share))
    }

    /// Returns the ascending bounds of a histogram whose buckets have equally many rows. It omits the frequent values.
    pub fn bounds(&self) -> impl Iterator<Item = &Value> {
        self.bounds.iter().map(|point| &point.value)
    }

    /// Estimates the number of distinct values, at least 1, now that the table has `table_rows` rows.
    pub fn distinct_in(&self, table_rows: f64) -> f64 {
        self.distinct.max(-self.distinct * table_rows).max(1.0)
    }

    /// The share of the values that are neither NULL nor frequent.
    fn other_share(&self) -> f64 {
        (1.0 - self.null_share - self.frequent().map(|(_, share)| share).sum::<f64>()).max(0.0)
    }

    /// The fraction of the rows to assume for a condition that no sampled row satisfies.
    pub fn unseen_share(&self) -> f64 {
        self.resolution / 2.0
    }

    /// Estimates the fraction of the rows that equal `value`, which must have the column's type.
    pub fn equal_share(&self, value: &Value, table_rows: f64) -> f64 {
        let key = key::sortable(value).unwrap_or_default();
        if let Some((_, share)) = self.frequent.iter().find(|(point, _)| point.key == key) {
            return *share;
        }
        let others = self.distinct_in(table_rows) - self.frequent.len() as f64;
        self.other_share().max(self.unseen_share()) / others.max(1.0)
    }

    /// Estimates the fraction of the rows that are less than `value`, or also equal to it if `is_included`. Returns `None`
    /// if the statistics have no values.
    pub fn share_below(&self, value: &Value, is_included: bool) -> Option<f64> {
        if self.frequent.is_empty() && self.bounds.is_empty() {
            return None;
        }
        let key = key::sortable(value).ok()?;
        let is_below = |point: &Point| point.key < key || is_included && point.key == key;
        let frequent = self.frequent.iter().filter(|(point, _)| is_below(point));
        let of_others = match self.bounds.partition_point(is_below) {
            _ if self.bounds.is_empty() => 0.5,
            0 => 0.0,
            all if all == self.bounds.len() => 1.0,
            at => {
                let inside = position(value, &key, &self.bounds[at - 1], &self.bounds[at]);
                (at as f64 - 1.0 + inside) / (self.bounds.len() - 1) as f64
            }
        };
        Some(frequent.map(|(_, share)| share).sum::<f64>() + of_others * self.other_share())
    }
}

/// Chooses the bounds from ascending values with their counts.
fn histogram(values: &[(Point, usize)]) -> Vec<Point> {
    if values.len() < 2 {
        return Vec::new();
    }
    let rows = values
        .iter()
        .flat_map(|(point, count)| std::iter::repeat_n(point, *count));
    let (rows, buckets) = (Vec::from_iter(rows), BUCKETS_MAX.min(values.len() - 1));
    let bounds = (0..=buckets).map(|at| rows[at * (rows.len() - 1) / buckets]);
    bounds
        .map(|point| Point {
            key: point.key.clone(),
            value: point.value.clone(),
        })
        .collect()
}

/// Interpolates where a value lies between two bounds, from 0 to 1.
fn position(value: &Value, key: &[u8], low: &Point, high: &Point) -> f64 {
    let shared = low
        .key
        .iter()
        .zip(&high.key)
        .take_while(|(a, b)| a == b)
        .count();
    let number = |value: &Value, key: &[u8]| match value {
        Value::Int8(n) => *n as f64,
        Value::Float4(x) => f64::from(*x),
        Value::Float8(x) => *x,
        Value::Numeric(n) => n.to_f64(),
        _ => (shared..shared + 8).fold(0.0, |sum, at| {
            sum * 256.0 + f64::from(*key.get(at).unwrap_or(&0))
        }),
    };
    let (from, to) = (number(&low.value, &low.key), number(&high.value, &high.key));
    match (number(value, key) - from) / (to - from) {
        inside if inside.is_finite() => inside.clamp(0.0, 1.0),
        _ => 0.5,
    }
}
