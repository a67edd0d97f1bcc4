//! The common aggregates without DataFusion's accumulators, whose setup costs more than a few rows do.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array, UInt32Array, make_comparator};
use arrow::compute::{SortOptions, take};
use arrow::datatypes::Int64Type;
use nodedb_expr::batch::array_of;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateCall, AggregateKind, OnError};
use nodedb_types::{DataType, Value, budget};

use super::Outcome;
use super::keys::Keys;
use super::rows::{Rows, Scope};
use crate::run::aggregate::ExactSum;

/// Computes a call for groups of adjacent rows. `counts` has the number of rows of each group. Returns `None` if the call
/// needs an accumulator.
pub(super) fn aggregate(
    call: &AggregateCall,
    rows: &Rows,
    counts: &[usize],
    scope: Scope<'_>,
) -> Outcome<Option<ArrayRef>> {
    use AggregateKind::{Avg, Count, CountStar, Max, Min, Sum};
    use DataType::{Date, Int2, Int4, Int8, Numeric, Text, Timestamp, TimestampTz};
    let groups = counts.iter().scan(0, |end, count| {
        *end += count;
        Some(*end - count..*end)
    });
    let argument = || scope.evaluate(&call.arguments[0], rows);
    let of = call.arguments.first().map(Expr::data_type);
    Ok(Some(match (call.kind, of, call.returns) {
        _ if call.filter.is_some() || call.on_error != OnError::Fail => return Ok(None),
        (Count, Some(Int2 | Int4 | Int8 | Text(_) | DataType::Uuid), _)
            if call.distinct && call.order.is_empty() && call.arguments.len() == 1 =>
        {
            count_distinct(&argument()?, groups)?
        }
        _ if call.distinct || !call.order.is_empty() || call.arguments.len() > 1 => {
            return Ok(None);
        }
        (CountStar, ..) => Arc::new(Int64Array::from_iter_values(
            counts.iter().map(|count| *count as i64),
        )),
        (Count, Some(_), _) => {
            let nulls = argument()?.logical_nulls();
            let is_known = |at: &usize| nulls.as_ref().is_none_or(|all| all.is_valid(*at));
            Arc::new(Int64Array::from_iter_values(
                groups.map(|own| own.filter(is_known).count() as i64),
            ))
        }
        // The values were cast from a smaller type, so their sum cannot overflow.
        (Sum, Some(Int8), Int8) => {
            let values = argument()?;
            let values = values.as_primitive::<Int64Type>();
            let known = |at| values.is_valid(at).then(|| values.value(at));
            Arc::new(Int64Array::from_iter(
                groups.map(|own| own.filter_map(known).reduce(|a, b| a + b)),
            ))
        }
        (Sum | Avg, Some(Int8 | Numeric(_)), Numeric(_)) => exact(call, &argument()?, groups)?,
        (
            Min | Max,
            Some(
                of @ (Int2 | Int4 | Int8 | Numeric(Some(_)) | Text(_) | Date | Timestamp
                | TimestampTz),
            ),
            returns,
        ) if of == returns => {
            let values = argument()?;
            let compare =
                make_comparator(&values, &values, SortOptions::new(call.kind == Max, false))?;
            let best = groups.map(|own| own.min_by(|a, b| compare(*a, *b)).map(|at| at as u32));
            if values.is_empty() {
                arrow::array::new_null_array(values.data_type(), counts.len())
            } else {
                take(&values, &UInt32Array::from_iter(best), None)?
            }
        }
        _ => return Ok(None),
    }))
}

/// Counts the distinct values of each group, for a type whose equal values have equal bits.
fn count_distinct(
    values: &ArrayRef,
    groups: impl Iterator<Item = Range<usize>>,
) -> Outcome<ArrayRef> {
    let keys = Keys::of(std::slice::from_ref(values))?;
    let counts = groups.map(|own| {
        let known = own.filter(|at| values.is_valid(*at));
        let mut own = Vec::from_iter(known.map(|at| keys.row(at as u32)));
        own.sort_unstable();
        own.dedup();
        own.len() as i64
    });
    Ok(Arc::new(Int64Array::from_iter_values(counts)))
}

fn exact(
    call: &AggregateCall,
    values: &ArrayRef,
    groups: impl Iterator<Item = Range<usize>>,
) -> Outcome<ArrayRef> {
    let mut results = Vec::new();
    for own in groups {
        let mut sum = ExactSum::default();
        budget::ticking(own).try_for_each(|row| sum.add(values, row))?;
        let result = sum.value(values.data_type(), call.kind == AggregateKind::Avg)?;
        results.push(result.map_or(Value::Null, Value::Numeric));
    }
    Ok(array_of(&call.returns, &results)?)
}
