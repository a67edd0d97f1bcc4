//! Ordered indexes (`btree`, the plain `CREATE INDEX`): equality, ranges, sets of values, NULLs.

use std::ops::Bound;

use nodedb_types::datatype::Physical;
use nodedb_types::datatype::table::{citext, network, range};
use nodedb_types::numeric::Numeric;
use nodedb_types::schema::{Collection, Index};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, key, threshold};

use super::sorted_keys::SortedKeys;
use super::{Argument, Call, Contract, IndexOp, IndexOptions, IndexRank, shown};

/// A predicate on the first column of an ordered index. Its values have the column's type. If the column is NULL, every
/// predicate except [`Op::IsNull`] and [`Op::Leading`] is unknown.
#[derive(Debug, Clone, PartialEq)]
pub enum Op {
    /// The condition `col IN (values)`. An equality, `col = value`, is represented as a list of one value.
    In(Vec<Value>),
    /// `col IN (values)` for a long list, which is already encoded as sorted keys.
    Listed(List),
    Range {
        low: Bound<Value>,
        high: Bound<Value>,
    },
    IsNull,
    /// One condition for each leading index column, in column order, such as `a = 1 AND b > 5`. All conditions except the
    /// last must be an equality or `IS NULL`. The result is never unknown.
    Leading(Vec<Op>),
}

/// From so many values on a list is made ready where the query is planned, once for all shards: for
/// five hundred that takes 0.2 ms.
const LISTED_MIN: usize = 64;
/// Values of a list on a column behind the first: each shard puts them behind those of the columns
/// before, which for so many takes 0.1 ms.
const LISTED_BEHIND_MAX: usize = 1000;
/// Columns of an index, as in PostgreSQL.
const INDEX_COLUMNS_MAX: usize = 32;
/// Values of a list that are shown.
const SHOWN_MAX: usize = 5;

/// The values of an `IN` list, encoded as sorted index keys.
#[derive(Debug, Clone, PartialEq)]
pub struct List {
    /// The first few values, which `EXPLAIN` shows.
    first: Vec<Value>,
    bytes: SortedKeys,
}

impl List {
    /// Encodes and sorts the values of an `IN` list, which must all have one type. NULLs are left out, because they match
    /// no row.
    pub fn new(mut values: Vec<Value>) -> Result<List> {
        let bytes = SortedKeys::of_values(&values)?;
        values.truncate(SHOWN_MAX + 1);
        Ok(List {
            first: values,
            bytes,
        })
    }

    /// Creates an `IN` list from keys that were computed at run time. `EXPLAIN` does not show them, because that could
    /// reveal data that a view hides from the user.
    pub fn of_sorted(bytes: SortedKeys) -> List {
        List {
            first: Vec::new(),
            bytes,
        }
    }

    pub fn bytes(&self) -> &SortedKeys {
        &self.bytes
    }
}

/// Returns how many leading columns an index-only scan can read from an ordered index. It cannot read floats, numerics
/// or intervals, because equal values such as `1.0` and `1.00` share one key.
pub fn readable_columns(collection: &Collection, index: &Index) -> usize {
    let is_readable = |(at, column): &(usize, &usize)| {
        let data_type = collection.columns[**column].data_type;
        let is_exact = !data_type.has_normal_form()
            && matches!(
                data_type.physical(),
                Physical::Bool
                    | Physical::Int2
                    | Physical::Int4
                    | Physical::Int8
                    | Physical::Text
                    | Physical::Bytea
                    | Physical::Uuid
                    | Physical::Date
                    | Physical::Timestamp
                    | Physical::TimestampTz
            );
        is_exact && !index.walk_order(*at).descending
    };
    let columns = index.columns.iter().enumerate();
    columns.take_while(is_readable).count()
}

/// The first values of a list, as SQL says it.
fn shown_list(column: &str, values: &[Value]) -> String {
    let list: Vec<String> = values.iter().take(SHOWN_MAX).map(shown).collect();
    let more = if values.len() > SHOWN_MAX {
        ", …"
    } else {
        ""
    };
    format!("{column} IN ({}{more})", list.join(", "))
}

pub static CONTRACT: Contract = Contract {
    method: "btree",
    aliases: &[],
    sorts: true,
    check_index,
    predicate,
    both,
    rank: |_, _, _| Ok(None::<IndexRank>),
};

impl Op {
    /// Formats the predicate as SQL.
    pub(super) fn show(&self, columns: &[&str]) -> String {
        let column = columns.first().copied().unwrap_or_default();
        match self {
            Op::In(values) => match &values[..] {
                [value] => format!("{column} = {}", shown(value)),
                values => shown_list(column, values),
            },
            Op::Listed(list) if list.first.is_empty() => format!("{column} IN (computed keys)"),
            Op::Listed(list) => shown_list(column, &list.first),
            Op::Range { low, high } => {
                let low = match low {
                    Bound::Included(v) => Some(format!("{column} >= {}", shown(v))),
                    Bound::Excluded(v) => Some(format!("{column} > {}", shown(v))),
                    Bound::Unbounded => None,
                };
                let high = match high {
                    Bound::Included(v) => Some(format!("{column} <= {}", shown(v))),
                    Bound::Excluded(v) => Some(format!("{column} < {}", shown(v))),
                    Bound::Unbounded => None,
                };
                let bounds: Vec<String> = low.into_iter().chain(high).collect();
                match bounds.is_empty() {
                    true => format!("{column} IS NOT NULL"),
                    false => bounds.join(" AND "),
                }
            }
            Op::IsNull => format!("{column} IS NULL"),
            Op::Leading(ops) => {
                let shown = ops
                    .iter()
                    .zip(columns)
                    .map(|(op, column)| op.show(&[column]));
                shown.collect::<Vec<_>>().join(" AND ")
            }
        }
    }
}

/// A range that is bounded below and one that is bounded above are one range.
fn both(a: &IndexOp, b: &IndexOp) -> Option<IndexOp> {
    match (a, b) {
        (IndexOp::Ordered(a), IndexOp::Ordered(b)) => both_of(a, b).map(IndexOp::Ordered),
        _ => None,
    }
}

/// Combines two conditions on the same column into their conjunction. Returns `None` if one `Op` cannot express it.
pub fn both_of(a: &Op, b: &Op) -> Option<Op> {
    let (Op::Range { low, high }, Op::Range { low: l, high: h }) = (a, b) else {
        return None;
    };
    let (low, high) = match (low, high, l, h) {
        (low, Bound::Unbounded, Bound::Unbounded, high)
        | (Bound::Unbounded, high, low, Bound::Unbounded) => (low, high),
        _ => return None,
    };
    Some(Op::Range {
        low: low.clone(),
        high: high.clone(),
    })
}

/// Whether an operator class of PostgreSQL sorts the type as an ordered index does by itself. Text is sorted by
/// its bytes here, which is what the pattern classes are for.
fn is_own_class(class: &str, data_type: DataType) -> bool {
    let name = class.strip_suffix("_ops");
    match data_type {
        DataType::Text(_) | DataType::Char(_) => {
            let name = name.map(|name| name.strip_suffix("_pattern").unwrap_or(name));
            matches!(name, Some("text" | "varchar" | "bpchar"))
        }
        network::INET | network::CIDR => matches!(name, Some("inet" | "cidr")),
        citext::CITEXT => matches!(name, Some("citext" | "citext_pattern")),
        other if let Some(kind) = range::Kind::of_either(other) => {
            name == Some(if other == kind.range {
                "range"
            } else {
                "multirange"
            })
        }
        other => name == Some(&*other.catalog_name()),
    }
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    if index.columns.len() > INDEX_COLUMNS_MAX {
        return Err(Failure::new(
            SqlState::TooManyColumns,
            format!("cannot use more than {INDEX_COLUMNS_MAX} columns in an index"),
        ));
    }
    for column in &index.columns {
        let data_type = &collection.columns[*column].data_type;
        if !key::is_key_type(data_type) {
            return Err(Failure::new(
                SqlState::UndefinedObject,
                format!(
                    "data type {} has no default operator class for access method \"btree\"",
                    data_type.name()
                ),
            )
            .with_hint("Specify USING hnsw for vectors or USING rtree for spatial data."));
        }
    }
    for (at, column) in index.columns.iter().enumerate() {
        if let Some(class) = index.operator_class_at(at)
            && !is_own_class(class, collection.columns[*column].data_type)
        {
            return Err(Failure::unsupported(format!(
                "operator class \"{class}\" of an ordered index"
            )));
        }
    }
    if let Some((name, _)) = index.options.first() {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("unrecognized parameter \"{name}\""),
        ));
    }
    Ok(Vec::new())
}

/// Converts a constant to a column's type, if that cannot change the result of a comparison with the column. Otherwise
/// returns `None`, and the expression engine must do the comparison.
pub fn exact(value: &Value, data_type: &DataType) -> Option<Value> {
    let integer = match value {
        Value::Int2(n) => Some(i64::from(*n)),
        Value::Int4(n) => Some(i64::from(*n)),
        Value::Int8(n) => Some(*n),
        _ => None,
    };
    match (value, data_type) {
        (_, DataType::Rounded(..) | DataType::WideNumeric(..)) => {
            exact(value, &data_type.unrounded())
        }
        (_, DataType::Int2) => integer?.try_into().ok().map(Value::Int2),
        (_, DataType::Int4) => integer?.try_into().ok().map(Value::Int4),
        (_, DataType::Int8) => integer.map(Value::Int8),
        (Value::Numeric(n), DataType::Numeric(_)) => Some(Value::Numeric(n.clone())),
        (_, DataType::Numeric(_)) => integer.map(|n| Value::Numeric(Numeric::from_i64(n))),
        (Value::Float4(x), DataType::Float4) => Some(Value::Float4(*x)),
        (Value::Float4(x), DataType::Float8) => Some(Value::Float8(f64::from(*x))),
        (Value::Float8(x), DataType::Float8) => Some(Value::Float8(*x)),
        // PostgreSQL compares an integer with a double as doubles.
        (_, DataType::Float8) => integer.map(|n| Value::Float8(n as f64)),
        (Value::Bool(_), DataType::Bool)
        | (Value::Text(_), DataType::Text(_) | DataType::Char(_))
        | (Value::Bytea(_), DataType::Bytea)
        | (Value::Uuid(_), DataType::Uuid)
        | (Value::Date(_), DataType::Date)
        | (Value::Timestamp(_), DataType::Timestamp)
        | (Value::TimestampTz(_), DataType::TimestampTz)
        | (Value::Interval(_), DataType::Interval)
        | (Value::Jsonb(_), DataType::Jsonb) => Some(value.clone()),
        (Value::Logical(v), _) if v.data_type() == data_type.without_length() => {
            Some(value.clone())
        }
        _ => None,
    }
}

fn predicate(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    let Some(column) = index.columns.first() else {
        return Ok(None);
    };
    let op = of_column(collection, *column, call);
    Ok(op.map(listed).transpose()?.map(IndexOp::Ordered))
}

/// Converts a long `IN` list to [`Op::Listed`]. Returns any other condition unchanged.
fn listed(op: Op) -> Result<Op> {
    Ok(match op {
        Op::In(values) if values.len() >= threshold(LISTED_MIN, 2) => {
            Op::Listed(List::new(values)?)
        }
        op => op,
    })
}

/// The conditions that an ordered index answers with its leading columns. For example, an index on `(a, b)` answers
/// the first two conditions of `a = 1 AND b > 5 AND c = 2`.
#[derive(Debug)]
pub struct Leading {
    /// One predicate for each leading column of the index.
    pub ops: Vec<Op>,
    /// The number of leading index columns that the conditions fix to a single value. It is 1 for `a = 1 AND b > 5` with an
    /// index on `(a, b)`.
    pub fixed: usize,
    /// The conditions that the index answers, as positions in the `calls` that were passed to `Leading::of`.
    pub answered: Vec<usize>,
}

impl Leading {
    /// Finds the conditions that an ordered index can answer with its leading columns. Returns `None` if there are none.
    /// `calls` has one entry for each ANDed condition of the query. An entry is `None` unless the condition is a function
    /// call, a comparison or `IS NOT NULL`.
    pub fn of(
        collection: &Collection,
        index: &Index,
        calls: &[Option<Call>],
    ) -> Result<Option<Leading>> {
        let mut leading = Leading {
            ops: Vec::new(),
            fixed: 0,
            answered: Vec::new(),
        };
        for column in &index.columns {
            let Some((op, answered)) = narrowest(collection, *column, calls) else {
                break;
            };
            let is_long =
                matches!(&op, Op::In(values) if values.len() > threshold(LISTED_BEHIND_MAX, 2));
            if is_long && !leading.ops.is_empty() {
                break;
            }
            leading.answered.extend(answered);
            let strength = Strength::of(&op);
            leading.ops.push(listed(op)?);
            if strength != Strength::One {
                break;
            }
            leading.fixed += 1;
        }
        Ok((!leading.ops.is_empty()).then_some(leading))
    }

    /// Combines the predicates on the leading columns into one index predicate.
    pub fn into_op(self) -> IndexOp {
        IndexOp::Ordered(Op::Leading(self.ops))
    }
}

/// How much a condition leaves of a column.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Strength {
    NotNull,
    Range,
    Some,
    One,
}

impl Strength {
    fn of(op: &Op) -> Strength {
        match op {
            Op::Range {
                low: Bound::Unbounded,
                high: Bound::Unbounded,
            } => Strength::NotNull,
            Op::Range { .. } => Strength::Range,
            Op::In(values) if values.len() == 1 => Strength::One,
            Op::IsNull => Strength::One,
            Op::In(_) | Op::Listed(_) | Op::Leading(_) => Strength::Some,
        }
    }
}

/// The narrowest condition on a column that one of the calls is, or the two bounds of a range are
/// together, and which calls these are.
fn narrowest(
    collection: &Collection,
    column: usize,
    calls: &[Option<Call>],
) -> Option<(Op, Vec<usize>)> {
    let mut found: Option<(Op, Vec<usize>)> = None;
    for (at, call) in calls.iter().enumerate() {
        let Some(call) = call else {
            continue;
        };
        let is_not_null =
            call.name == "is not null" && call.arguments == [Argument::Column(column)];
        let op = match is_not_null {
            true => Some(Op::Range {
                low: Bound::Unbounded,
                high: Bound::Unbounded,
            }),
            false => of_column(collection, column, call),
        };
        let Some(op) = op else {
            continue;
        };
        found = Some(match found {
            None => (op, vec![at]),
            Some(known) => narrower(known, (op, at)),
        });
    }
    found
}

/// The narrower of two conditions on a column, or both together, with the calls that it answers.
fn narrower((known, mut answered): (Op, Vec<usize>), (op, at): (Op, usize)) -> (Op, Vec<usize>) {
    if let Some(both) = both_of(&known, &op) {
        answered.push(at);
        return (both, answered);
    }
    let (new, old) = (Strength::of(&op), Strength::of(&known));
    // Whatever has a value is not NULL.
    let implies =
        |narrow: &Op, other: Strength| other == Strength::NotNull && !matches!(narrow, Op::IsNull);
    if new > old {
        let others = match implies(&op, old) {
            true => answered,
            false => Vec::new(),
        };
        return (op, others.into_iter().chain([at]).collect());
    }
    if implies(&known, new) {
        answered.push(at);
    }
    (known, answered)
}

/// Converts a comparison with constants, such as `a > 5`, into a predicate for an ordered index. `of` is the position
/// of the indexed column in the collection. Returns `None` if `call` tests another column, or the index cannot answer
/// it.
pub fn of_column(collection: &Collection, of: usize, call: &Call) -> Option<Op> {
    let Some(Argument::Column(column)) = call.arguments.first() else {
        return None;
    };
    if of != *column {
        return None;
    }
    let data_type = &collection.columns[*column].data_type;
    let mut values = Vec::new();
    for argument in &call.arguments[1..] {
        let Argument::Constant(value) = argument else {
            return None;
        };
        // A NULL operand or one outside the column's type is left to the expression engine.
        values.push(exact(value, data_type)?);
    }
    let one = |values: Vec<Value>| values.into_iter().next();
    let op = match (call.name.as_str(), values.len()) {
        ("is null", 0) => Op::IsNull,
        ("in", 1..) | ("=", 1) => Op::In(values),
        ("between", 2) => {
            let high = values.pop().map_or(Bound::Unbounded, Bound::Included);
            let low = one(values).map_or(Bound::Unbounded, Bound::Included);
            Op::Range { low, high }
        }
        (name, 1) => {
            let value = one(values)?;
            match name {
                "<" => Op::Range {
                    low: Bound::Unbounded,
                    high: Bound::Excluded(value),
                },
                "<=" => Op::Range {
                    low: Bound::Unbounded,
                    high: Bound::Included(value),
                },
                ">" => Op::Range {
                    low: Bound::Excluded(value),
                    high: Bound::Unbounded,
                },
                ">=" => Op::Range {
                    low: Bound::Included(value),
                    high: Bound::Unbounded,
                },
                _ => return None,
            }
        }
        _ => return None,
    };
    Some(op)
}
