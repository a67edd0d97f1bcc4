//! Values in the forms by which Arrow compares and hashes them like SQL.
//!
//! Arrow tells -0 from 0 and NaNs by their signs, orders intervals field by field, and knows jsonb
//! and open numerics only by their bytes. Types whose equality is that of their bytes stay as they
//! are, so that their keys cost nothing.
//!
//! Which of several equal values an operator shows is told apart from what it groups by: where
//! [`is_its_key`] is false, the first value of the group is kept beside its key.

use std::sync::Arc;

use arrow::array::types::{Float32Type, Float64Type, Int32Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType as Arrow;
use nodedb_expr::batch::array_of;
use nodedb_expr::function::compare::{self, is_float};
use nodedb_expr::rel::AggregateKind;
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{DataType, Result, Value};

pub(super) use nodedb_expr::function::compare::key_form as of;

pub(super) fn type_of_key(data_type: &DataType) -> Arrow {
    match data_type {
        _ if compare::is_compared_by_key(data_type) => Arrow::Binary,
        _ => compare::sortable_type(&arrow_type(data_type)),
    }
}

/// Normalizes an array so that equal values have equal bits. The type stays the same.
pub(super) fn canonical(array: &ArrayRef, data_type: &DataType) -> Result<ArrayRef> {
    if *data_type != DataType::Numeric(None) {
        return Ok(compare::canonical(array));
    }
    let mut values = Vec::with_capacity(array.len());
    for row in 0..array.len() {
        values.push(match value_at(array, row, data_type)? {
            Value::Numeric(value) => Value::Numeric(value.normalized()),
            other => other,
        });
    }
    array_of(data_type, &values)
}

/// Whether an aggregate is `min` or `max` of floats. These run on integers with the same sort order, because DataFusion's
/// grouped and ungrouped aggregates treat NaN differently.
pub(super) fn is_by_rank(kind: AggregateKind, returns: DataType) -> bool {
    matches!(kind, AggregateKind::Min | AggregateKind::Max) && is_float(returns)
}

pub(super) fn type_of_rank(data_type: &DataType) -> Arrow {
    match data_type {
        DataType::Float4 => Arrow::Int32,
        _ => Arrow::Int64,
    }
}

/// Bits of a float as an integer that is greater for a greater float, and back: those of negative
/// ones, but for the sign, turned over.
fn turned_i64(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

fn turned_i32(bits: i32) -> i32 {
    bits ^ ((bits >> 31) & i32::MAX)
}

/// Converts floats to integers with the same sort order.
pub(super) fn rank(array: &ArrayRef) -> ArrayRef {
    match array.data_type() {
        Arrow::Float32 => Arc::new(
            array
                .as_primitive::<Float32Type>()
                .unary::<_, Int32Type>(|v| turned_i32(one_nan_f32(v).to_bits() as i32)),
        ),
        Arrow::Float64 => Arc::new(
            array
                .as_primitive::<Float64Type>()
                .unary::<_, Int64Type>(|v| turned_i64(one_nan_f64(v).to_bits() as i64)),
        ),
        _ => array.clone(),
    }
}

/// Converts the integers from [`rank`] back to floats.
pub(super) fn ranked(array: &ArrayRef) -> ArrayRef {
    match array.data_type() {
        Arrow::Int32 => Arc::new(
            array
                .as_primitive::<Int32Type>()
                .unary::<_, Float32Type>(|v| f32::from_bits(turned_i32(v) as u32)),
        ),
        Arrow::Int64 => Arc::new(
            array
                .as_primitive::<Int64Type>()
                .unary::<_, Float64Type>(|v| f64::from_bits(turned_i64(v) as u64)),
        ),
        _ => array.clone(),
    }
}
