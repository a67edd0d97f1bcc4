//! Decides from minimum and maximum values (a zone map) whether a part of a file can have rows that a condition accepts.

use std::cmp::Ordering;

use nodedb_types::Value;

/// What the statistics of a part say about one column. The default says nothing.
#[derive(Clone, Debug, Default)]
pub struct Bounds {
    /// A lower and an upper bound of the values. They need not occur, and they leave out NaN.
    pub range: Option<(Value, Value)>,
    pub has_no_nulls: bool,
    pub has_only_nulls: bool,
}

/// A condition that holds for every row that a statement needs. Columns are given by their positions.
#[derive(Clone, PartialEq, Debug)]
pub enum Pruning {
    /// All of these hold. Without any, every row is needed.
    And(Vec<Pruning>),
    Or(Vec<Pruning>),
    IsNull(usize),
    IsNotNull(usize),
    /// The column is less than, equal to or greater than the value.
    Compare(usize, Ordering, Value),
}

impl Pruning {
    /// The condition that excludes nothing.
    pub const NONE: Pruning = Pruning::And(Vec::new());

    /// Adds the positions of the columns that the condition tests.
    pub fn add_columns(&self, columns: &mut Vec<usize>) {
        match self {
            Pruning::And(terms) | Pruning::Or(terms) => {
                terms.iter().for_each(|term| term.add_columns(columns))
            }
            Pruning::IsNull(at) | Pruning::IsNotNull(at) | Pruning::Compare(at, ..) => {
                if !columns.contains(at) {
                    columns.push(*at);
                }
            }
        }
    }

    /// Returns false only if no row of a part satisfies the condition. `bounds` has an entry for each column of the table.
    pub fn may_match(&self, bounds: &[Bounds]) -> bool {
        match self {
            Pruning::And(terms) => terms.iter().all(|term| term.may_match(bounds)),
            Pruning::Or(terms) => terms.iter().any(|term| term.may_match(bounds)),
            Pruning::IsNull(at) => !bounds[*at].has_no_nulls,
            Pruning::IsNotNull(at) => !bounds[*at].has_only_nulls,
            Pruning::Compare(at, wanted, value) => {
                let range = bounds[*at].range.as_ref();
                let orders = range.and_then(|(min, max)| order(min, value).zip(order(max, value)));
                // NaN is greater than every number.
                let may_be_nan =
                    wanted.is_gt() && matches!(value, Value::Float4(_) | Value::Float8(_));
                !bounds[*at].has_only_nulls
                    && (may_be_nan || orders.is_none_or(|(min, max)| (min..=max).contains(wanted)))
            }
        }
    }
}

/// Compares two values as SQL does without a collation. Returns `None` for NaN, and for types that are not pruned by.
fn order(a: &Value, b: &Value) -> Option<Ordering> {
    let integer = |value: &Value| match *value {
        Value::Int2(n) => Some(i64::from(n)),
        Value::Int4(n) => Some(i64::from(n)),
        Value::Int8(n) => Some(n),
        _ => None,
    };
    match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.partial_cmp(b),
        (Value::Float4(a), Value::Float4(b)) => a.partial_cmp(b),
        (Value::Float4(a), Value::Float8(b)) => f64::from(*a).partial_cmp(b),
        (Value::Float8(a), Value::Float8(b)) => a.partial_cmp(b),
        (Value::Numeric(a), Value::Numeric(b)) => a.partial_cmp(b),
        (Value::Text(a), Value::Text(b)) => a.partial_cmp(b),
        (Value::Uuid(a), Value::Uuid(b)) => a.partial_cmp(b),
        (Value::Date(a), Value::Date(b)) => a.partial_cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b))
        | (Value::TimestampTz(a), Value::TimestampTz(b)) => a.partial_cmp(b),
        _ => integer(a)?.partial_cmp(&integer(b)?),
    }
}
