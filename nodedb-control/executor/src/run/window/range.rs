//! RANGE frames with offsets.
//!
//! Such a frame ends where the ORDER BY column reaches the current row's value plus or minus an offset.
//! Sums of numbers are computed in a wider type, so they do not overflow. Sums of times can (22008).

use std::cmp::Ordering;

use arrow::compute::SortOptions;
use nodedb_expr::function::datetime::add_interval;
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Failure, Result, Value, key};

use super::program::RangeKey;
use super::store::Keyed;
use crate::run::column::{Column, rank, ranked, slice};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Start,
    End,
}

/// The `ORDER BY` value at which a `RANGE` frame starts or ends, encoded as a comparison key.
pub(super) enum Limit {
    Whole(i128),
    Key(Vec<u8>),
    /// The frame bound is NULL, because the current row's `ORDER BY` value is NULL.
    Null,
}

/// Computes the bound of a `RANGE` frame: the key of row `at` plus `distance`, or minus it if `backwards`. `distance` must
/// not be negative.
pub(super) fn limit(
    keys: &Column,
    at: usize,
    range_key: &RangeKey,
    distance: &Value,
    backwards: bool,
    side: Side,
) -> Result<Limit> {
    let sign = if backwards { -1 } else { 1 };
    Ok(match (keys, distance) {
        (Column::Word(keys), Value::Int8(n)) => {
            Limit::Whole(i128::from(keys[at]) + sign * i128::from(*n))
        }
        (Column::Word(keys), Value::Float8(n)) => {
            let key = ranked(keys[at]);
            let sum = if backwards { key - n } else { key + n };
            // Infinity minus infinity: the frame has all rows except those with NaN.
            let is_all = n.is_infinite() && key.is_infinite() && sum.is_nan();
            let is_first = (side == Side::Start) != range_key.options.descending;
            Limit::Whole(i128::from(rank(match (is_all, is_first) {
                (false, _) => sum,
                (true, true) => f64::NEG_INFINITY,
                (true, false) => f64::INFINITY,
            })))
        }
        (Column::Word(keys), Value::Interval(interval))
            if matches!(
                range_key.data_type,
                DataType::Timestamp | DataType::TimestampTz
            ) =>
        {
            let sum = add_interval(keys[at], *interval, sign as i64)?;
            Limit::Whole(i128::from(sum))
        }
        (Column::Wide(keys), Value::Interval(interval)) => {
            Limit::Whole(keys[at] + sign * interval.span())
        }
        (Column::Bytes(offsets, keys), Value::Numeric(n)) => {
            let (Value::Numeric(own), _) =
                key::decode(slice(offsets, keys, at), &DataType::Numeric(None))?
            else {
                return Ok(Limit::Null);
            };
            let sum = own.checked_add(&if backwards { n.negated() } else { n.clone() })?;
            // Infinity minus infinity, as for floats.
            let is_first = (side == Side::Start) != range_key.options.descending;
            let is_all = sum.is_nan() && own.is_infinite();
            Limit::Key(key::of(
                &if is_all {
                    Numeric::infinity(is_first)
                } else {
                    sum
                }
                .into(),
            )?)
        }
        _ => {
            let what = format!("a distance of {distance:?} along {:?}", range_key.data_type);
            return Err(Failure::internal(what));
        }
    })
}

impl Limit {
    /// Whether row `at` has reached this bound of a `RANGE` frame. A row reaches a start bound if it is at or after the
    /// bound. It reaches an end bound only if it is after the bound.
    pub(super) fn is_reached(
        &self,
        key: &Keyed,
        at: usize,
        options: SortOptions,
        side: Side,
    ) -> bool {
        let order = match (key.is_null(at), self) {
            (true, Limit::Null) => Ordering::Equal,
            (true, _) if options.nulls_first => Ordering::Less,
            (true, _) => Ordering::Greater,
            (false, Limit::Null) if options.nulls_first => Ordering::Greater,
            (false, Limit::Null) => Ordering::Less,
            (false, _) => {
                let order = match (&key.column, self) {
                    (Column::Word(keys), Limit::Whole(limit)) => i128::from(keys[at]).cmp(limit),
                    (Column::Wide(keys), Limit::Whole(limit)) => keys[at].cmp(limit),
                    (Column::Bytes(offsets, keys), Limit::Key(limit)) => {
                        slice(offsets, keys, at).cmp(limit)
                    }
                    // Not reached: the limit was made from the same column.
                    _ => Ordering::Equal,
                };
                if options.descending {
                    order.reverse()
                } else {
                    order
                }
            }
        };
        match side {
            Side::Start => order.is_ge(),
            Side::End => order.is_gt(),
        }
    }
}
