//! The integer keys of a join's right rows, as a condition that cores test ([`super::key_filter`]).
//!
//! The set is a bitmap. Where the keys lie close together, each number between the least and the largest has
//! its own bit. Otherwise keys are hashed, and some numbers pass that are no keys. The join discards those.

use std::fmt;
use std::sync::{Arc, Weak};

use arrow::array::types::{Int16Type, Int32Type, Int64Type};
use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use nodedb_bridge::account::Charge;
use nodedb_bridge::expression::{BatchExpression, Bounds, Input};
use nodedb_types::{DataType, Result};

const BITS_PER_KEY: usize = 128;
/// Up to this size even a few keys get a bit for each number between them.
const SPAN_BITS_MAX: u64 = (1 << 17) - 1;
/// A larger bitmap would not stay in a processor's cache.
const BITS_MAX: usize = 1 << 23;
/// With more keys too many bits would be set.
pub(super) const KEYS_MAX: usize = BITS_MAX / 16;
/// Keys that are also kept as a list, to be looked up in an index.
const LISTED_MAX: usize = 1024;
/// 2^64 divided by the golden ratio.
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

pub(super) struct KeySet {
    least: i64,
    largest: i64,
    /// A key's bit is its distance from the least one, times `factor`, shifted right by `shift`.
    factor: u64,
    shift: u32,
    words: Vec<u64>,
    /// The distinct keys, where there are few.
    pub listed: Option<Vec<i64>>,
    /// About which share of the numbers between the bounds are keys.
    pub density: f64,
    _charge: Charge,
}

impl KeySet {
    /// `None` without keys, or without memory.
    pub(super) fn new(mut keys: Vec<i64>, mut charge: Charge) -> Option<KeySet> {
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
            listed: None,
            density: keys.len() as f64 / (span as f64 + 1.0),
            _charge: charge,
        };
        for key in &keys {
            let bit = set.bit(*key);
            set.words[bit / 64] |= 1 << (bit % 64);
        }
        if keys.len() <= LISTED_MAX {
            keys.sort_unstable();
            keys.dedup();
            set.listed = Some(keys);
        }
        Some(set)
    }

    fn bit(&self, key: i64) -> usize {
        ((key.wrapping_sub(self.least) as u64).wrapping_mul(self.factor) >> self.shift) as usize
    }

    fn may_contain(&self, key: i64) -> bool {
        let bit = self.bit(key);
        (self.words[bit / 64] >> (bit % 64) & 1 == 1) & (self.least <= key) & (key <= self.largest)
    }
}

/// Whether the value of an integer column may be in a set.
pub(super) struct KeyTest {
    /// A serializable transaction keeps its queries, and must not keep the memory of their joins. Without the
    /// set only the bounds are tested.
    set: Weak<KeySet>,
    name: String,
    bounds: Bounds,
}

impl KeyTest {
    /// `column`: the position in the collection.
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
        let passes = |key| match &set {
            Some(set) => set.may_contain(key),
            None => (self.bounds.least..=self.bounds.largest).contains(&key),
        };
        Ok(Arc::new(
            if let Some(values) = values.as_primitive_opt::<Int16Type>() {
                BooleanArray::from_unary(values, |n| passes(n.into()))
            } else if let Some(values) = values.as_primitive_opt::<Int32Type>() {
                BooleanArray::from_unary(values, |n| passes(n.into()))
            } else {
                BooleanArray::from_unary(values.as_primitive::<Int64Type>(), passes)
            },
        ))
    }
}
