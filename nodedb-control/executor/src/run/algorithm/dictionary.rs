//! Numbers the vertices of one table in the order of their keys, and finds the numbers for a batch of keys.
//!
//! Integer keys that lie close together index an array. Other keys are compared in Arrow's row format, and found in a
//! hash table with linear probing. Neither allocates for a single key.

use std::hash::{BuildHasher, RandomState};

use arrow::array::types::Int64Type;
use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::cast;
use arrow::datatypes::DataType as Arrow;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};
use nodedb_expr::algorithm::{NO_VERTEX, Vertex, filled};
use nodedb_expr::coercion::is_integer;
use nodedb_types::{DataType, Failure, Result, budget};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::run::copy::take;
use crate::run::key;

/// The array is used if it needs at most so many entries for each key.
const ENTRIES_PER_KEY_MAX: u64 = 8;

pub(super) struct Dictionary {
    /// The vertex keys in ascending order, without duplicates and NULLs.
    pub keys: ArrayRef,
    key_type: DataType,
    /// The number of its first vertex.
    first: Vertex,
    index: Index,
}

/// Gives the position of a key among the keys.
enum Index {
    Array {
        smallest: i64,
        positions: Vec<Vertex>,
    },
    Hash {
        converter: RowConverter,
        rows: Rows,
        seed: u64,
        /// A power of two, at most half full.
        slots: Vec<Vertex>,
    },
}

pub(super) fn internal(error: ArrowError) -> Failure {
    Failure::internal(format!("the keys of a graph: {error}"))
}

/// Keys in the form in which equal values have equal bytes.
fn comparable(keys: &ArrayRef, key_type: DataType) -> Result<ArrayRef> {
    if is_integer(key_type) {
        cast(keys, &Arrow::Int64).map_err(internal)
    } else {
        Ok(key::of(keys, &key_type))
    }
}

impl Dictionary {
    /// Builds the mapping from a vertex table's `keys` to the vertex numbers that graph algorithms use. It sorts the
    /// distinct keys and numbers them from `first`. The caller must ensure that the numbers do not overflow.
    pub fn new(keys: &ArrayRef, key_type: DataType, first: Vertex) -> Result<Dictionary> {
        let form = comparable(keys, key_type)?;
        budget::reserve(2 * form.get_array_memory_size() + 48 * form.len());
        let field = SortField::new(form.data_type().clone());
        let converter = RowConverter::new(vec![field]).map_err(internal)?;
        let present = (0..keys.len()).filter(|at| keys.is_valid(*at));
        let order: Vec<u32> = if is_integer(key_type) {
            let values = form.as_primitive::<Int64Type>().values();
            distinct_in_order(present.map(|at| (values[at], at as u32)).collect())
        } else {
            let rows = converter.convert_columns(&[form]).map_err(internal)?;
            distinct_in_order(present.map(|at| (rows.row(at), at as u32)).collect())
        };
        let keys = take(keys, &UInt32Array::from(order)).map_err(internal)?;
        let form = comparable(&keys, key_type)?;
        let array = is_integer(key_type).then(|| array_index(&form));
        let index = match array.flatten() {
            Some(index) => index,
            None => hash_index(converter, form)?,
        };
        Ok(Dictionary {
            keys,
            key_type,
            first,
            index,
        })
    }

    pub fn bytes(&self) -> usize {
        let index = match &self.index {
            Index::Array { positions, .. } => size_of_val(&positions[..]),
            Index::Hash { rows, slots, .. } => rows.size() + size_of_val(&slots[..]),
        };
        self.keys.get_array_memory_size() + index
    }

    /// Returns the vertex number for each key, or [`NO_VERTEX`] for a NULL or unknown key.
    pub fn find(&self, keys: &ArrayRef) -> Result<Vec<Vertex>> {
        budget::spend(keys.len());
        let form = comparable(keys, self.key_type)?;
        let vertex = |position: Vertex| position.saturating_add(self.first);
        let mut found: Vec<Vertex> = match &self.index {
            Index::Array {
                smallest,
                positions,
            } => {
                let find = |key: &i64| {
                    let at = usize::try_from(key.checked_sub(*smallest)?).ok()?;
                    positions.get(at).copied()
                };
                let values = form.as_primitive::<Int64Type>().values().iter();
                let found = values.map(|key| find(key).map_or(NO_VERTEX, vertex));
                found.collect()
            }
            Index::Hash {
                converter,
                rows,
                seed,
                slots,
            } => {
                let wanted = converter.convert_columns(&[form]).map_err(internal)?;
                let find = |key: arrow::row::Row<'_>| {
                    let is_it = |position: Vertex| rows.row(position as usize) == key;
                    vertex(slots[probe(slots, *seed, key.as_ref(), is_it)])
                };
                wanted.iter().map(find).collect()
            }
        };
        if keys.null_count() > 0 {
            let nulls = (0..keys.len()).filter(|at| keys.is_null(*at));
            nulls.for_each(|at| found[at] = NO_VERTEX);
        }
        Ok(found)
    }
}

/// The positions of the distinct keys, in the order of the keys.
fn distinct_in_order<K: Ord>(mut keys: Vec<(K, u32)>) -> Vec<u32> {
    keys.sort_unstable_by(|a, b| {
        budget::tick();
        a.0.cmp(&b.0)
    });
    keys.dedup_by(|a, b| a.0 == b.0);
    keys.into_iter().map(|(_, at)| at).collect()
}

/// `None` if the keys, which are ascending, lie too far apart.
fn array_index(keys: &ArrayRef) -> Option<Index> {
    let keys = keys.as_primitive::<Int64Type>().values();
    let (smallest, largest) = (*keys.first()?, *keys.last()?);
    let span = largest.abs_diff(smallest);
    if span / ENTRIES_PER_KEY_MAX > keys.len() as u64 {
        return None;
    }
    let mut positions = filled(span as usize + 1, NO_VERTEX);
    for (position, key) in keys.iter().enumerate() {
        positions[key.abs_diff(smallest) as usize] = position as Vertex;
    }
    Some(Index::Array {
        smallest,
        positions,
    })
}

fn hash_index(converter: RowConverter, keys: ArrayRef) -> Result<Index> {
    let rows = converter.convert_columns(&[keys]).map_err(internal)?;
    // No result depends on the seed, and a user cannot choose keys that collide.
    let seed = RandomState::new().hash_one(0);
    let mut slots = filled((2 * rows.num_rows()).next_power_of_two(), NO_VERTEX);
    for (position, key) in budget::ticking(rows.iter()).enumerate() {
        let free = probe(&slots, seed, key.as_ref(), |_| false);
        slots[free] = position as Vertex;
    }
    Ok(Index::Hash {
        converter,
        rows,
        seed,
        slots,
    })
}

/// The slot whose position `is_it` accepts, or the free slot at which the search for the key ends.
fn probe(slots: &[Vertex], seed: u64, key: &[u8], is_it: impl Fn(Vertex) -> bool) -> usize {
    let mask = slots.len() - 1;
    let mut at = xxh3_64_with_seed(key, seed) as usize & mask;
    while slots[at] != NO_VERTEX && !is_it(slots[at]) {
        at = (at + 1) & mask;
    }
    at
}
