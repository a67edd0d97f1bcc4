//! Declarative partitioning: the key of a partitioned table, and the bounds of its partitions.
//!
//! A row's key values become one byte string ([`key`]) that sorts as range bounds do. Bounds store their values in the
//! encoding of [`crate::key`], so they do not depend on a session's settings or on the labels of an enum.

use crate::failure::{Failure, Result};
use crate::{CollectionId, DataType, Value};

mod hash;

pub use hash::is_hashable;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strategy {
    Range,
    List,
    Hash,
}

impl Strategy {
    /// Each with its word in `PARTITION BY`.
    pub const ALL: [(&str, Strategy); 3] = [
        ("RANGE", Strategy::Range),
        ("LIST", Strategy::List),
        ("HASH", Strategy::Hash),
    ];

    pub fn name(self) -> &'static str {
        Strategy::ALL[self as usize].0
    }
}

/// What makes a table partitioned. Such a table has no rows of its own.
#[derive(Clone, PartialEq, Debug)]
pub struct Partitioning {
    pub strategy: Strategy,
    /// Positions of the key's columns. An expression is a hidden generated column.
    pub key: Vec<usize>,
}

/// What makes a table a partition.
#[derive(Clone, PartialEq, Debug)]
pub struct Partition {
    /// The [`crate::Collection::first_id`] of the partitioned table.
    pub parent: CollectionId,
    /// Its values are encoded as keys.
    pub bound: Bound<Vec<u8>>,
}

/// The rows that a partition takes. `T`: the form of a value.
#[derive(Clone, PartialEq, Debug)]
pub enum Bound<T> {
    /// Those that no other partition takes.
    Default,
    /// `None` is NULL.
    List(Vec<Option<T>>),
    /// The first limits are included and the second are not. Each has one for every column of the key.
    Range(Vec<Limit<T>>, Vec<Limit<T>>),
    Hash {
        modulus: u32,
        remainder: u32,
    },
}

#[derive(Clone, PartialEq, Debug)]
pub enum Limit<T> {
    Min,
    Value(T),
    Max,
}

/// Keys from the first one up to, and without, the second one.
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// The first byte of each column in a key or in a limit.
const MIN: u8 = 0;
const VALUE: u8 = 1;
const MAX: u8 = 2;
/// The whole key of a row that has a NULL in it. It is in no range.
const NULL: u8 = 0xFF;

/// The key of a row. With a `modulus` it is the remainder of the row's hash; 0 is for ranges and lists.
pub fn key(modulus: u32, values: &[Value]) -> Result<Vec<u8>> {
    if modulus > 0 {
        return remainder(modulus, values).map(remainder_key);
    }
    if values.iter().any(Value::is_null) {
        return Ok(vec![NULL]);
    }
    let mut key = Vec::new();
    for value in values {
        key.push(VALUE);
        crate::key::encode(value, &mut key)?;
    }
    Ok(key)
}

/// The remainder of the hash of a row's key values. `modulus` is not 0.
pub fn remainder(modulus: u32, values: &[Value]) -> Result<u32> {
    Ok((hash::of_row(values)? % u64::from(modulus)) as u32)
}

/// The key of the rows whose hash has this remainder.
pub fn remainder_key(remainder: u32) -> Vec<u8> {
    remainder.to_be_bytes().to_vec()
}

/// The keys without a NULL.
pub fn all_values() -> KeyRange {
    (vec![VALUE], vec![MAX])
}

/// The keys that begin with the key of one value. `is_whole`: keys have only that column.
pub fn starting_with(key: Vec<u8>, is_whole: bool) -> KeyRange {
    let end = [&key[..], &[if is_whole { MIN } else { MAX + 1 }]].concat();
    (key, end)
}

fn limits_key(limits: &[Limit<Vec<u8>>]) -> Vec<u8> {
    let bytes = |limit: &Limit<Vec<u8>>| match limit {
        Limit::Min => vec![MIN],
        Limit::Value(value) => [&[VALUE], &value[..]].concat(),
        Limit::Max => vec![MAX],
    };
    limits.iter().flat_map(bytes).collect()
}

impl<T> Bound<T> {
    /// The same with other forms of its values. `convert` also gets the position of a value's column in the key.
    pub fn try_map<U>(&self, mut convert: impl FnMut(usize, &T) -> Result<U>) -> Result<Bound<U>> {
        let mut limits = |all: &[Limit<T>]| -> Result<Vec<Limit<U>>> {
            let limit = |(at, limit): (usize, &Limit<T>)| {
                Ok(match limit {
                    Limit::Min => Limit::Min,
                    Limit::Value(value) => Limit::Value(convert(at, value)?),
                    Limit::Max => Limit::Max,
                })
            };
            all.iter().enumerate().map(limit).collect()
        };
        Ok(match self {
            Bound::Default => Bound::Default,
            Bound::Range(from, to) => Bound::Range(limits(from)?, limits(to)?),
            Bound::List(all) => {
                let item =
                    |item: &Option<T>| item.as_ref().map(|value| convert(0, value)).transpose();
                Bound::List(all.iter().map(item).collect::<Result<_>>()?)
            }
            Bound::Hash { modulus, remainder } => Bound::Hash {
                modulus: *modulus,
                remainder: *remainder,
            },
        })
    }

    /// `None` for the default partition.
    pub fn strategy(&self) -> Option<Strategy> {
        match self {
            Bound::Default => None,
            Bound::List(_) => Some(Strategy::List),
            Bound::Range(..) => Some(Strategy::Range),
            Bound::Hash { .. } => Some(Strategy::Hash),
        }
    }
}

impl Bound<Vec<u8>> {
    /// The keys of a range or a list partition.
    pub fn ranges(&self) -> Vec<KeyRange> {
        let item = |item: &Option<Vec<u8>>| {
            let key = item
                .as_ref()
                .map_or(vec![NULL], |value| [&[VALUE], &value[..]].concat());
            starting_with(key, true)
        };
        match self {
            Bound::Default | Bound::Hash { .. } => Vec::new(),
            Bound::List(all) => all.iter().map(item).collect(),
            Bound::Range(from, to) => vec![(limits_key(from), limits_key(to))],
        }
    }

    /// Whether a row can belong to both. Of two moduli, one must be a factor of the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Bound::Default, Bound::Default) => true,
            (
                Bound::Hash { modulus, remainder },
                Bound::Hash {
                    modulus: theirs,
                    remainder: other,
                },
            ) => {
                let smaller = modulus.min(theirs);
                remainder % smaller == other % smaller
            }
            _ => {
                let theirs = other.ranges();
                self.ranges().iter().any(|own| {
                    theirs
                        .iter()
                        .any(|other| own.0 < other.1 && other.0 < own.1)
                })
            }
        }
    }

    /// With its values, for a key whose columns have these types. XX001 if they do not fit.
    pub fn decoded(&self, types: &[DataType]) -> Result<Bound<Value>> {
        self.try_map(|at, bytes| {
            let of = types
                .get(at)
                .ok_or_else(|| Failure::internal("a bound that is wider than its key"))?;
            Ok(crate::key::decode(bytes, of)?.0)
        })
    }
}

impl crate::Collection {
    pub fn is_partitioned(&self) -> bool {
        self.properties.partitioning.is_some()
    }

    /// The positions of the partition key's columns; none unless it is partitioned.
    pub fn partition_key(&self) -> &[usize] {
        self.properties
            .partitioning
            .as_ref()
            .map_or(&[], |own| &own.key)
    }

    /// Set for a partition.
    pub fn bound(&self) -> Option<&Bound<Vec<u8>>> {
        self.properties.partition.as_ref().map(|own| &own.bound)
    }

    /// Fails with 0A000 for a partitioned table. `what`: the feature, such as "a change stream".
    pub fn refuse_partitioned(&self, what: &str) -> Result<()> {
        match self.is_partitioned() {
            true => Err(Failure::unsupported(format!(
                "{what} on the partitioned table \"{}\"",
                self.name
            ))),
            false => Ok(()),
        }
    }
}
