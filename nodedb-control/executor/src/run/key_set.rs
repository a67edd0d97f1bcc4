//! The keys that a join hands to scans ([`super::key_filter`]), and their two forms: a sorted set for an index, and a
//! filter that cores test.
//!
//! The filter is a bitmap of integers. Where the keys lie close together, each number between the least and the largest
//! has its own bit. Otherwise keys are hashed, and some numbers pass that are no keys. The join discards those.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use arrow::array::types::{Int16Type, Int32Type, Int64Type};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::DataType as Arrow;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::expression::{BatchExpression, Bounds, Input};
use nodedb_bridge::plan::SortedKeys;
use nodedb_expr::coercion::is_integer;
use nodedb_planner::access::lookup::keys_of_values;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Result, Value, threshold};

const BITS_PER_KEY: usize = 128;
/// Up to this size even a few keys get a bit for each number between them.
const SPAN_BITS_MAX: u64 = (1 << 17) - 1;
/// A larger bitmap would not stay in a processor's cache.
const BITS_MAX: usize = 1 << 23;
/// With more keys too many bits would be set.
const KEYS_MAX: usize = BITS_MAX / 16;
/// The keys of a filter may take this part of the statement's memory.
const MEMORY_SHARE: usize = 16;
/// Memory for an integer in its array and while it is sorted.
const INTEGER_BYTES: usize = 32;
/// The memory for a key that is not an integer, in bytes, in addition to three copies of its content.
const VALUE_BYTES: usize = 128;
/// 2^64 divided by the golden ratio.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

/// The values of a join's key column, including NULLs and duplicates.
pub(super) struct JoinKeys {
    arrays: Vec<ArrayRef>,
    data_type: DataType,
    len: usize,
    bitmap: OnceLock<Option<Arc<KeySet>>>,
    account: Arc<MemoryAccount>,
    charge: Charge,
}

impl JoinKeys {
    pub(super) fn new(data_type: DataType, account: Arc<MemoryAccount>) -> JoinKeys {
        JoinKeys {
            arrays: Vec::new(),
            data_type,
            len: 0,
            bitmap: OnceLock::new(),
            charge: Charge::new(account.clone()),
            account,
        }
    }

    /// Adds the join keys in `array`. Returns `None` if there is no memory for them.
    pub(super) fn with(mut self, array: ArrayRef) -> Option<JoinKeys> {
        let bytes = if is_integer(self.data_type) {
            array.len() * INTEGER_BYTES
        } else {
            array.len() * VALUE_BYTES + 3 * array.to_data().get_slice_memory_size().ok()?
        };
        if self.charge.bytes() + bytes > self.account.limit() / MEMORY_SHARE {
            return None;
        }
        self.charge.add(bytes).ok()?;
        self.len += array.len();
        self.arrays.push(array);
        Some(self)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn into_arrays(self) -> Vec<ArrayRef> {
        self.arrays
    }

    pub(super) fn integers(&self) -> Option<Vec<i64>> {
        if !is_integer(self.data_type) {
            return None;
        }
        let mut integers = Vec::with_capacity(self.len);
        for array in &self.arrays {
            let array = cast(array, &Arrow::Int64).ok()?;
            integers.extend(array.as_primitive::<Int64Type>().iter().flatten());
        }
        Some(integers)
    }

    /// Returns a bitmap filter of the join keys. Returns `None` if the keys are not integers, or if there are too many.
    pub(super) fn bitmap(&self) -> Option<Arc<KeySet>> {
        if self.len > threshold(KEYS_MAX, 2) {
            return None;
        }
        let make = || KeySet::new(&self.integers()?, Charge::new(self.account.clone()));
        self.bitmap.get_or_init(|| make().map(Arc::new)).clone()
    }

    /// Converts the join keys to sorted keys for an index lookup on a column of the type `of`. Returns `None` if a key
    /// cannot be compared as that type.
    pub(super) fn sorted(&self, of: DataType) -> Result<Option<SortedKeys>> {
        if is_integer(of)
            && let Some(integers) = self.integers()
        {
            return Ok(Some(SortedKeys::of_integers(integers, of)));
        }
        keys_of_values(&self.values()?, &of)
    }

    /// Returns the join keys as values.
    pub(super) fn values(&self) -> Result<Vec<Value>> {
        let mut values = Vec::with_capacity(self.len);
        for array in &self.arrays {
            for row in 0..array.len() {
                values.push(value_at(array, row, &self.data_type)?);
            }
        }
        Ok(values)
    }
}

pub(super) struct KeySet {
    least: i64,
    largest: i64,
    /// A key's bit is its distance from the least one, times `factor`, shifted right by `shift`.
    factor: u64,
    shift: u32,
    words: Vec<u64>,
    /// The approximate fraction of the key range that is in the set. For the keys 1, 2 and 10, it is about 0.3.
    pub density: f64,
    _charge: Charge,
}

impl KeySet {
    /// `None` without keys, or without memory.
    fn new(keys: &[i64], mut charge: Charge) -> Option<KeySet> {
        let (least, largest) = (*keys.iter().min()?, *keys.iter().max()?);
        let span = largest.abs_diff(least);
        let bits = (keys.len() * BITS_PER_KEY)
            .max(span.min(SPAN_BITS_MAX) as usize + 1)
            .next_power_of_two()
            .min(BITS_MAX);
        charge.add(bits / 8).ok()?;
        let shift = 64 - bits.ilog2();
        let mut set = KeySet {
            least,
            largest,
            factor: if span < bits as u64 {
                1 << shift
            } else {
                SPREAD
            },
            shift,
            words: vec![0; bits / 64],
            density: keys.len() as f64 / (span as f64 + 1.0),
            _charge: charge,
        };
        for key in keys {
            let bit = set.bit(*key);
            set.words[bit / 64] |= 1 << (bit % 64);
        }
        Some(set)
    }

    fn bit(&self, key: i64) -> usize {
        ((key.wrapping_sub(self.least) as u64).wrapping_mul(self.factor) >> self.shift) as usize
    }

    #[inline]
    fn may_contain(&self, key: i64) -> bool {
        let bit = self.bit(key);
        (self.words[bit / 64] >> (bit % 64) & 1 == 1) & (self.least <= key) & (key <= self.largest)
    }
}

/// A row filter that tests whether the value of an integer column may be in a set of join keys.
pub(super) struct KeyTest {
    /// A serializable transaction keeps its queries, and must not keep the memory of their joins. Without the
    /// set only the bounds are tested.
    set: Weak<KeySet>,
    name: String,
    bounds: Bounds,
}

impl KeyTest {
    /// Creates a test of a column against a key set. `column` is the column's position in the collection.
    pub(super) fn new(set: Arc<KeySet>, column: usize, name: String) -> KeyTest {
        let bounds = Bounds {
            column,
            least: set.least,
            largest: set.largest,
        };
        KeyTest {
            set: Arc::downgrade(&set),
            name,
            bounds,
        }
    }
}

impl fmt::Debug for KeyTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} among the keys of a join)", self.name)
    }
}

impl BatchExpression for KeyTest {
    fn inputs(&self) -> Vec<Input> {
        vec![Input::column(self.bounds.column)]
    }

    fn output(&self) -> DataType {
        DataType::Bool
    }

    fn is_light(&self) -> bool {
        true
    }

    fn bounds(&self) -> &[Bounds] {
        std::slice::from_ref(&self.bounds)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let (values, set) = (batch.column(0), self.set.upgrade());
        let bounds = self.bounds.least..=self.bounds.largest;
        Ok(Arc::new(match set.as_deref() {
            Some(set) => test_integers(values, |key| set.may_contain(key)),
            None => test_integers(values, |key| bounds.contains(&key)),
        }))
    }
}

fn test_integers(values: &ArrayRef, passes: impl Fn(i64) -> bool) -> BooleanArray {
    if let Some(values) = values.as_primitive_opt::<Int16Type>() {
        BooleanArray::from_unary(values, |n| passes(n.into()))
    } else if let Some(values) = values.as_primitive_opt::<Int32Type>() {
        BooleanArray::from_unary(values, |n| passes(n.into()))
    } else {
        BooleanArray::from_unary(values.as_primitive::<Int64Type>(), passes)
    }
}
