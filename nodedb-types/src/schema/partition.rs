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
    /// All partitioning strategies, each with its keyword in `PARTITION BY`.
    pub const ALL: [(&str, Strategy); 3] = [
        ("RANGE", Strategy::Range),
        ("LIST", Strategy::List),
        ("HASH", Strategy::Hash),
    ];

    pub fn name(self) -> &'static str {
        Strategy::ALL[self as usize].0
    }
}

/// The strategy and the partition key of a partitioned table. Such a table has no rows of its own.
#[derive(Clone, PartialEq, Debug)]
pub struct Partitioning {
    pub strategy: Strategy,
    /// The positions of the partition key's columns. An expression in the key is represented by a hidden generated column.
    pub key: Vec<usize>,
}

/// The parent table and the bound of a partition.
#[derive(Clone, PartialEq, Debug)]
pub struct Partition {
    /// The id of the partitioned table that this partition belongs to. It is the id that the table was created with
    /// ([`crate::Collection::first_id`]), so it stays valid after a table rewrite.
    pub parent: CollectionId,
    /// The `FOR VALUES` or `DEFAULT` clause, which says which rows belong to this partition. Its values are encoded as
    /// order-preserving key bytes.
    pub bound: Bound<Vec<u8>>,
}

/// A partition bound, which defines the rows that belong to a partition. `T` is the representation of a value.
#[derive(Clone, PartialEq, Debug)]
pub enum Bound<T> {
    /// The default partition, which takes the rows that belong to no other partition.
    Default,
    /// The values of a list partition. `None` stands for NULL.
    List(Vec<Option<T>>),
    /// The inclusive lower bound and the exclusive upper bound of a range partition. Each has one limit for every column of
    /// the key.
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

/// A range of encoded partition keys, with an inclusive start and an exclusive end.
pub type KeyRange = (Vec<u8>, Vec<u8>);

/// The first byte of each column in a key or in a limit.
const MIN: u8 = 0;
const VALUE: u8 = 1;
const MAX: u8 = 2;
/// The whole key of a row that has a NULL in it. It is in no range.
const NULL: u8 = 0xFF;

/// Encodes the `values` of a row's partition key columns as the bytes that select its partition. For range and list
/// partitioning, pass a `modulus` of 0. For hash partitioning, the result encodes the values' hash modulo
/// `modulus`.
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

/// Returns the hash of a row's partition key values modulo `modulus`, which must not be 0.
pub fn remainder(modulus: u32, values: &[Value]) -> Result<u32> {
    Ok((hash::of_row(values)? % u64::from(modulus)) as u32)
}

/// Encodes a hash remainder as a partition key, for hash partitioning.
pub fn remainder_key(remainder: u32) -> Vec<u8> {
    remainder.to_be_bytes().to_vec()
}

/// The range of all partition keys that contain no NULL.
pub fn all_values() -> KeyRange {
    (vec![VALUE], vec![MAX])
}

/// Returns the range of all encoded partition keys whose first column has the encoded value `key`. Pass `is_whole`
/// as true if the table is partitioned by this one column only.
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
    /// Returns a copy of the partition bound with `convert` applied to each value. The first argument of `convert` says
    /// which column of the partition key the value belongs to.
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

    /// The partitioning strategy that the bound belongs to. `None` for the default partition.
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
    /// The key ranges that a range or list partition covers. Empty for hash and default partitions.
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

    /// Whether a row could fall within both partition bounds. If both are hash bounds, the caller must ensure that one
    /// modulus divides the other.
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

    /// Decodes the bound's values, given the types of the key columns. Fails with XX001 if the bytes do not match the
    /// types.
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

    /// The positions of the partition key's columns. Empty if the table is not partitioned.
    pub fn partition_key(&self) -> &[usize] {
        self.properties
            .partitioning
            .as_ref()
            .map_or(&[], |own| &own.key)
    }

    /// The partition bound, if this table is a partition.
    pub fn bound(&self) -> Option<&Bound<Vec<u8>>> {
        self.properties.partition.as_ref().map(|own| &own.bound)
    }

    /// Fails with 0A000 if the table is partitioned. `what` names the unsupported feature, such as "a change stream".
    pub fn refuse_partitioned(&self, what: &str) -> Result<()> {
        if self.is_partitioned() {
            Err(Failure::unsupported(format!(
                "{what} on the partitioned table \"{}\"",
                self.name
            )))
        } else {
            Ok(())
        }
    }
}
