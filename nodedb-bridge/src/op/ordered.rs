//! Ordered indexes (`btree`, the plain `CREATE INDEX`): equality, ranges, sets of values, NULLs.

use std::ops::Bound;
use std::sync::Arc;

use nodedb_types::datatype::Physical;
use nodedb_types::datatype::table::{citext, network, range};
use nodedb_types::numeric::Numeric;
use nodedb_types::schema::{Collection, ColumnOrder, Index};
use nodedb_types::{DataType, Failure, Result, ShardId, SqlState, Value, budget, key, threshold};

use super::key_ranges::{self, KeyRanges};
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
    /// Conditions on the leading columns of the index, such as `a = 1 AND b > 5 OR a > 1`. The result is never unknown.
    Leading(Arc<Leading>),
}

/// From so many values on a list is made ready where the query is planned, once for all shards: for
/// five hundred that takes 0.2 ms.
const LISTED_MIN: usize = 64;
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
    /// The keys that each shard can have, if they are values of the table's `shard_by` column.
    by_shard: Option<Arc<[SortedKeys]>>,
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
            by_shard: None,
        })
    }

    /// Creates an `IN` list from keys that were computed at run time. `EXPLAIN` does not show them, because that could
    /// reveal data that a view hides from the user.
    pub fn of_sorted(bytes: SortedKeys) -> List {
        List {
            first: Vec::new(),
            bytes,
            by_shard: None,
        }
    }

    pub fn bytes(&self) -> &SortedKeys {
        &self.bytes
    }

    /// Assigns each key to its shard, and returns the shards that have a key. The list must be a condition on the only
    /// `shard_by` column of `table`. `shards` and `seed` are the data directory's shard count and hash seed.
    pub fn split(&mut self, table: &Collection, shards: u16, seed: u64) -> Vec<ShardId> {
        let owner = |key: &[u8]| table.shard_of_prefix(key, seed, shards);
        let lists = self
            .by_shard
            .insert(self.bytes.by_shard(shards, &owner).into());
        let owners = (0..shards).filter(|shard| !lists[usize::from(*shard)].is_empty());
        owners.map(ShardId).collect()
    }
}

/// Returns how many leading columns an index-only scan can read from an ordered index. It cannot read floats, numerics
/// or intervals, because equal values such as `1.0` and `1.00` share one key.
pub fn readable_columns(collection: &Collection, index: &Index) -> usize {
    let is_readable = |(at, column): &(usize, &usize)| {
        is_readable(collection.columns[**column].data_type) && !index.walk_order(*at).descending
    };
    let columns = index.columns.iter().enumerate();
    columns.take_while(is_readable).count()
}

/// Like [`readable_columns`], for the primary key. Returns the positions of these columns in the table.
pub fn readable_key(collection: &Collection) -> &[usize] {
    let key = collection.key.iter();
    let readable = key.take_while(|at| is_readable(collection.columns[**at].data_type));
    &collection.key[..readable.count()]
}

fn is_readable(data_type: DataType) -> bool {
    !data_type.has_normal_form()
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
        )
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

/// A hash index on a type with long values. It is an ordered index of [`key::digested`] keys, so it answers only equality.
pub static HASH: Contract = Contract {
    method: "hash",
    aliases: &[],
    sorts: false,
    check_index,
    predicate: |collection, index, call| match call.name.as_str() {
        "=" | "in" | "is null" => predicate(collection, index, call),
        _ => Ok(None),
    },
    both: |_, _| None,
    rank: |_, _, _| Ok(None::<IndexRank>),
};

impl Op {
    /// The predicate `col IS NOT NULL`.
    pub const NOT_NULL: Op = Op::Range {
        low: Bound::Unbounded,
        high: Bound::Unbounded,
    };

    /// Returns the index entries for which the predicate is true. For [`Op::IsNull`], NULLs are taken to sort last.
    pub fn ranges(&self) -> Result<KeyRanges> {
        match self {
            Op::Listed(list) => Ok(KeyRanges::Prefixes(list.bytes.clone())),
            Op::Leading(leading) => Ok(leading.ranges.clone()),
            Op::Range { low, high } => {
                let range = key_ranges::between(&[], ColumnOrder::default(), low, high)?;
                Ok(KeyRanges::union(vec![range]))
            }
            Op::In(_) | Op::IsNull => {
                let keys = prefixes(&[], std::slice::from_ref(self))?;
                Ok(KeyRanges::Prefixes(SortedKeys::of_bytes(keys)))
            }
        }
    }

    /// Returns the part of a list that `shard` must look up, or `None` unless [`List::split`] has divided the list.
    pub fn of_shard(&self, shard: ShardId) -> Option<Op> {
        let Op::Listed(list) = self else {
            return None;
        };
        let own = list.by_shard.as_ref()?.get(usize::from(shard.0))?;
        Some(Op::Listed(List::of_sorted(own.clone())))
    }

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
                if bounds.is_empty() {
                    format!("{column} IS NOT NULL")
                } else {
                    bounds.join(" AND ")
                }
            }
            Op::IsNull => format!("{column} IS NULL"),
            Op::Leading(leading) => leading.show(columns),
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
        string if string.is_string() => {
            let name = name.map(|name| name.strip_suffix("_pattern").unwrap_or(name));
            matches!(name, Some("text" | "varchar" | "bpchar"))
        }
        network::INET | network::CIDR => matches!(name, Some("inet" | "cidr")),
        DataType::Geometry(_) => name == Some("btree_geometry"),
        DataType::Geography(_) => name == Some("btree_geography"),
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
            .with_hint("Specify USING hnsw for vectors."));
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
pub fn listed(op: Op) -> Result<Op> {
    Ok(match op {
        Op::In(values) if values.len() >= threshold(LISTED_MIN, 2) => {
            Op::Listed(List::new(values)?)
        }
        op => op,
    })
}

/// One condition for each of the first columns of an index, such as `a IN (1, 2) AND b > 5`. Only the last may be a range.
pub type Span = Vec<Op>;

/// A condition on the leading columns of the primary key or an ordered index: an `OR` of spans. It is encoded once for
/// all shards.
#[derive(Debug, PartialEq)]
pub struct Leading {
    /// The first few spans, which `EXPLAIN` shows.
    first: Vec<Span>,
    pub ranges: KeyRanges,
}

impl Leading {
    /// Builds the predicate that selects the rows of all `spans`. `orders` has the sort order of each index column.
    /// Columns without one ascend, with NULLs last.
    pub fn op(orders: &[ColumnOrder], mut spans: Vec<Span>) -> Result<Op> {
        let ranges = ranges_of(orders, spans.iter().map(Vec::as_slice))?;
        spans.dedup();
        spans.truncate(SHOWN_MAX + 1);
        Ok(Op::Leading(Arc::new(Leading {
            first: spans,
            ranges,
        })))
    }

    /// Returns the conditions that the predicate was built from, or `None` if they were too many to keep.
    pub fn spans(&self) -> Option<&[Span]> {
        (self.first.len() <= SHOWN_MAX).then_some(&self.first)
    }

    fn show(&self, columns: &[&str]) -> String {
        let show = |span: &Span| {
            let ops = span.iter().zip(columns);
            Vec::from_iter(ops.map(|(op, column)| op.show(&[column]))).join(" AND ")
        };
        let mut spans = Vec::from_iter(self.first.iter().take(SHOWN_MAX).map(show));
        spans.extend((self.first.len() > SHOWN_MAX).then(|| "…".to_owned()));
        if spans.is_empty() {
            "false".to_owned()
        } else {
            spans.join(" OR ")
        }
    }
}

fn ranges_of<'a>(
    orders: &[ColumnOrder],
    spans: impl IntoIterator<Item = &'a [Op]>,
) -> Result<KeyRanges> {
    let (mut ranges, mut points) = (Vec::new(), Vec::new());
    let (mut width, mut is_list) = (None, true);
    for span in spans {
        is_list &= *width.get_or_insert(span.len()) == span.len();
        let Some((Op::Range { low, high }, fixed)) = span.split_last() else {
            points.extend(prefixes(orders, span)?);
            continue;
        };
        let order = orders.get(fixed.len()).copied().unwrap_or_default();
        for prefix in prefixes(orders, fixed)? {
            budget::reserve(prefix.len());
            ranges.push(key_ranges::between(&prefix, order, low, high)?);
        }
    }
    if is_list && ranges.is_empty() {
        return Ok(KeyRanges::Prefixes(SortedKeys::of_bytes(points)));
    }
    ranges.extend(points.into_iter().map(key_ranges::with_prefix));
    Ok(KeyRanges::union(ranges))
}

/// Encodes every combination of the values that `span` allows for the first columns of an index. `orders` is as for
/// [`Leading::op`]. Fails if the span has a range.
pub fn prefixes(orders: &[ColumnOrder], span: &[Op]) -> Result<Vec<Box<[u8]>>> {
    let keys_of = |at: usize| {
        let mut keys: Vec<Box<[u8]>> = match &span[at] {
            Op::IsNull => vec![key::of(&Value::Null)?.into()],
            Op::In(values) => {
                let mut keys = Vec::with_capacity(values.len());
                for value in values.iter().filter(|value| !value.is_null()) {
                    keys.push(key::of(value)?.into());
                }
                keys
            }
            Op::Listed(list) => list.bytes.iter().map(Box::from).collect(),
            Op::Range { .. } | Op::Leading(_) => {
                return Err(Failure::internal("a range in the prefix of a key"));
            }
        };
        for key in &mut keys {
            key_ranges::arrange(key, orders.get(at).copied().unwrap_or_default());
        }
        Ok(keys)
    };
    if span.is_empty() {
        return Ok(vec![Box::default()]);
    }
    let mut prefixes = keys_of(0)?;
    for at in 1..span.len() {
        let keys = keys_of(at)?;
        let mut longer = Vec::with_capacity(prefixes.len() * keys.len());
        for prefix in &prefixes {
            budget::reserve(prefix.len() * keys.len());
            longer.extend(keys.iter().map(|key| [&prefix[..], key].concat().into()));
        }
        prefixes = longer;
    }
    Ok(prefixes)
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
