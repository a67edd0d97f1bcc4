//! Gives keys their numbers. A key of one integer is looked up as it is, any other in Arrow's row format.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hasher, RandomState};

use arrow::array::types::Int64Type;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::row::{RowConverter, SortField};
use datafusion_common::Result;
use nodedb_types::DataType;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::NONE;
use crate::run::key;

type Map<K> = HashMap<K, u32, Seed>;

pub(super) enum KeyMap {
    Integers(Integers),
    Rows {
        types: Vec<DataType>,
        converter: RowConverter,
        numbers: Map<Box<[u8]>>,
        key_bytes: usize,
    },
}

/// The numbers of integer keys. Serial keys are small, so a large walk finds most of them in an array.
#[derive(Default)]
pub(super) struct Integers {
    /// The number of each key from 0 up to this array's length, or [`NONE`].
    dense: Vec<u32>,
    /// The numbers of all other keys.
    sparse: Map<i64>,
    count: usize,
}

impl Integers {
    /// Extends the array to the largest of `keys`, unless most of it would stay empty.
    fn prepare(&mut self, keys: &[i64]) {
        /// The most slots of the array for each key, before its length is rounded up.
        const SLOTS_PER_KEY: usize = 16;
        let useful = self.dense.len()..SLOTS_PER_KEY * (self.count + keys.len());
        let largest = keys.iter().max().and_then(|key| usize::try_from(*key).ok());
        if let Some(largest) = largest.filter(|key| useful.contains(key)) {
            self.dense.resize((largest + 1).next_power_of_two(), NONE);
            let covered = 0..self.dense.len() as i64;
            for (key, number) in self.sparse.extract_if(|key, _| covered.contains(key)) {
                self.dense[key as usize] = number;
            }
        }
    }

    /// Returns the number of a key. A key without one gets the result of `unknown`, unless that is [`NONE`].
    #[inline]
    fn number(&mut self, key: i64, unknown: impl FnOnce() -> u32) -> u32 {
        let slot = usize::try_from(key)
            .ok()
            .and_then(|at| self.dense.get_mut(at));
        let known = slot.as_deref().or_else(|| self.sparse.get(&key));
        if let Some(known) = known.filter(|number| **number != NONE) {
            return *known;
        }
        let new = unknown();
        match slot {
            _ if new == NONE => return NONE,
            Some(slot) => *slot = new,
            None => self.sparse.extend([(key, new)]),
        }
        self.count += 1;
        new
    }
}

impl KeyMap {
    pub(super) fn new(types: &[DataType]) -> Result<KeyMap> {
        if types == [DataType::Int8] {
            return Ok(KeyMap::Integers(Integers::default()));
        }
        let fields = types.iter().map(|t| SortField::new(key::type_of_key(t)));
        Ok(KeyMap::Rows {
            types: types.to_vec(),
            converter: RowConverter::new(fields.collect())?,
            numbers: Map::default(),
            key_bytes: 0,
        })
    }

    /// Returns the number assigned to each row's key, or [`NONE`] if the key contains a NULL.
    ///
    /// For a key that has no number yet, it calls `unknown` with the row. That callback returns the number to assign, or
    /// [`NONE`] to leave the key unassigned.
    pub(super) fn numbers(
        &mut self,
        keys: &[ArrayRef],
        mut unknown: impl FnMut(usize) -> u32,
    ) -> Result<Vec<u32>> {
        let mut found = vec![NONE; keys[0].len()];
        let has_nulls = keys.iter().any(|column| column.null_count() > 0);
        let rows = found.iter_mut().enumerate();
        let rows = rows.filter(|(row, _)| !has_nulls || keys.iter().all(|c| c.is_valid(*row)));
        match self {
            KeyMap::Integers(numbers) => {
                let values = keys[0].as_primitive::<Int64Type>().values();
                numbers.prepare(values);
                for (row, number) in rows {
                    *number = numbers.number(values[row], || unknown(row));
                }
            }
            KeyMap::Rows {
                types,
                converter,
                numbers,
                key_bytes,
            } => {
                let forms = keys.iter().zip(&*types).map(|(array, t)| key::of(array, t));
                let values = converter.convert_columns(&forms.collect::<Vec<_>>())?;
                for (row, number) in rows {
                    let value = values.row(row).data();
                    *number = numbers.get(value).copied().unwrap_or_else(|| {
                        let new = unknown(row);
                        if new != NONE {
                            *key_bytes += value.len();
                            numbers.insert(value.into(), new);
                        }
                        new
                    });
                }
            }
        }
        Ok(found)
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            KeyMap::Integers(numbers) => {
                numbers.sparse.capacity() * 20 + numbers.dense.capacity() * 4
            }
            KeyMap::Rows {
                numbers, key_bytes, ..
            } => numbers.capacity() * 40 + key_bytes,
        }
    }
}

/// A random hash seed, so that a user cannot choose keys that collide. No result depends on it.
pub(in crate::run) struct Seed(u64);

impl Default for Seed {
    fn default() -> Seed {
        Seed(RandomState::new().hash_one(0))
    }
}

impl BuildHasher for Seed {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(self.0)
    }
}

/// A fast hasher that needs one multiplication per integer. The standard hasher would dominate the cost of processing an
/// edge.
pub(in crate::run) struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn write_i64(&mut self, value: i64) {
        // 2^64 divided by the golden ratio. Both halves of the product are used, so all bits of the key reach the low ones.
        let product = u128::from(value as u64 ^ self.0) * 0x9E37_79B9_7F4A_7C15;
        self.0 = product as u64 ^ (product >> 64) as u64;
    }

    fn write_usize(&mut self, length: usize) {
        self.0 ^= length as u64;
    }
}
