//! A set of keys of one type, in the order of their key bytes (`nodedb_types::key`).
//!
//! Integers are a roaring bitmap of their distances from the least one. Keys of other types, and integers that lie
//! more than 2^32 apart, are a sorted list. Readers see key bytes in both cases. A clone shares the keys.

use std::borrow::Cow;
use std::sync::Arc;

use nodedb_types::{DataType, Result, ShardId, Value, key};
use roaring::RoaringBitmap;

/// The tag and the eight bytes of the widest integer.
const INTEGER_BYTES_MAX: usize = 9;
/// The first byte of the key of every value.
const VALUE_TAG: u8 = 1;
/// Integers that a cursor takes from its bitmap at a time.
const CHUNK: usize = 256;

#[derive(Debug, Clone, PartialEq)]
pub struct SortedKeys(Form);

#[derive(Debug, Clone, PartialEq)]
enum Form {
    Bytes(Arc<[Box<[u8]>]>),
    Integers(Arc<Integers>),
}

/// Not empty.
#[derive(Debug, PartialEq)]
struct Integers {
    /// Bytes of the type.
    width: usize,
    /// The key bytes of the least integer, without the tag, as a number.
    least: u64,
    distances: RoaringBitmap,
    len: usize,
    first: [u8; INTEGER_BYTES_MAX],
    last: [u8; INTEGER_BYTES_MAX],
}

/// The key of an integer, followed by zeros. `number`: its key bytes without the tag.
fn encoded(number: u64, width: usize) -> [u8; INTEGER_BYTES_MAX] {
    let mut bytes = [VALUE_TAG; INTEGER_BYTES_MAX];
    bytes[1..].copy_from_slice(&(number << (64 - 8 * width)).to_be_bytes());
    bytes
}

impl Default for SortedKeys {
    fn default() -> SortedKeys {
        SortedKeys(Form::Bytes(Arc::default()))
    }
}

impl SortedKeys {
    /// Creates a set from encoded keys in any order. No key may be a prefix of another.
    pub fn of_bytes(mut keys: Vec<Box<[u8]>>) -> SortedKeys {
        keys.sort_unstable();
        keys.dedup();
        SortedKeys(Form::Bytes(keys.into()))
    }

    /// Creates a set from values of one type. NULLs are left out.
    pub fn of_values(values: &[Value]) -> Result<SortedKeys> {
        let known = values.iter().filter(|value| !value.is_null());
        let integer = |value: &Value| match value {
            Value::Int2(n) => Some(i64::from(*n)),
            Value::Int4(n) => Some(i64::from(*n)),
            Value::Int8(n) => Some(*n),
            _ => None,
        };
        if let Some(data_type) = known.clone().find_map(Value::data_type_hint)
            && let Some(integers) = known.clone().map(integer).collect()
        {
            return Ok(SortedKeys::of_integers(integers, data_type));
        }
        let bytes = known.map(|value| Ok(key::of(value)?.into_boxed_slice()));
        Ok(SortedKeys::of_bytes(bytes.collect::<Result<_>>()?))
    }

    /// Creates a set of keys of an integer type. Integers outside the type's range are left out.
    pub fn of_integers(mut integers: Vec<i64>, data_type: DataType) -> SortedKeys {
        let (width, min) = match data_type {
            DataType::Int2 => (2, i64::from(i16::MIN)),
            DataType::Int4 => (4, i64::from(i32::MIN)),
            _ => (8, i64::MIN),
        };
        integers.retain(|n| (min..=!min).contains(n));
        integers.sort_unstable();
        integers.dedup();
        let numbers: Vec<u64> = integers.into_iter().map(|n| n.abs_diff(min)).collect();
        SortedKeys::of_numbers(&numbers, width)
    }

    /// `numbers` ascend strictly.
    fn of_numbers(numbers: &[u64], width: usize) -> SortedKeys {
        let (Some(least), Some(largest)) = (numbers.first().copied(), numbers.last()) else {
            return SortedKeys::default();
        };
        if largest - least > u64::from(u32::MAX) {
            let bytes = numbers.iter().map(|n| encoded(*n, width)[..=width].into());
            return SortedKeys(Form::Bytes(bytes.collect()));
        }
        let distances = numbers.iter().map(|n| (n - least) as u32);
        SortedKeys(Form::Integers(Arc::new(Integers {
            width,
            least,
            distances: RoaringBitmap::from_sorted_iter(distances).expect("the numbers ascend"),
            len: numbers.len(),
            first: encoded(least, width),
            last: encoded(*largest, width),
        })))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Bytes(keys) => keys.len(),
            Form::Integers(set) => set.len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn is_bitmap(&self) -> bool {
        matches!(self.0, Form::Integers(_))
    }

    pub fn first(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::Bytes(keys) => keys.first().map(|key| &**key),
            Form::Integers(set) => Some(&set.first[..=set.width]),
        }
    }

    pub fn last(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::Bytes(keys) => keys.last().map(|key| &**key),
            Form::Integers(set) => Some(&set.last[..=set.width]),
        }
    }

    /// Returns the key at a position, counted in ascending order.
    pub(super) fn get(&self, at: usize) -> Option<Box<[u8]>> {
        match &self.0 {
            Form::Bytes(keys) => keys.get(at).cloned(),
            Form::Integers(set) => {
                let distance = set.distances.select(u32::try_from(at).ok()?)?;
                Some(encoded(set.least + u64::from(distance), set.width)[..=set.width].into())
            }
        }
    }

    /// Whether some key in this set equals `bytes` or is a prefix of `bytes`.
    pub fn begins(&self, bytes: &[u8]) -> bool {
        match &self.0 {
            Form::Bytes(keys) => {
                let behind = keys.partition_point(|key| **key <= *bytes);
                behind > 0 && bytes.starts_with(&keys[behind - 1])
            }
            Form::Integers(set) => {
                let Some([VALUE_TAG, digits @ ..]) = bytes.get(..=set.width) else {
                    return false;
                };
                let number = digits.iter().fold(0, |n, byte| n << 8 | u64::from(*byte));
                let distance = number.checked_sub(set.least);
                let distance = distance.and_then(|distance| u32::try_from(distance).ok());
                distance.is_some_and(|distance| set.distances.contains(distance))
            }
        }
    }

    /// Iterates over the keys in ascending order. This allocates for each integer key, which [`SortedKeys::cursor`] avoids.
    pub fn iter(&self) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let (listed, set) = match &self.0 {
            Form::Bytes(keys) => (&keys[..], None),
            Form::Integers(set) => (&[][..], Some(set)),
        };
        let integers = set.into_iter().flat_map(|set| {
            let numbers = set.distances.iter().map(|n| set.least + u64::from(n));
            numbers.map(|n| Cow::Owned(encoded(n, set.width)[..=set.width].to_vec()))
        });
        let listed = listed.iter().map(|key| Cow::Borrowed(&**key));
        listed.chain(integers)
    }

    pub fn cursor(&self) -> SortedCursor {
        let mut cursor = SortedCursor {
            keys: self.clone(),
            passed: 0,
            chunk: Vec::new(),
            integer: [0; INTEGER_BYTES_MAX],
        };
        cursor.load();
        cursor
    }

    /// Splits the set by shard. `shard_of` returns the shard of a key.
    pub(super) fn by_shard(
        &self,
        shards: u16,
        shard_of: &dyn Fn(&[u8]) -> ShardId,
    ) -> Vec<SortedKeys> {
        let place = |key: &[u8]| usize::from(shard_of(key).0);
        match &self.0 {
            Form::Bytes(keys) => {
                let mut lists = vec![Vec::new(); usize::from(shards)];
                for key in keys.iter() {
                    lists[place(key)].push(key.clone());
                }
                let of_list = |list: Vec<_>| SortedKeys(Form::Bytes(list.into()));
                lists.into_iter().map(of_list).collect()
            }
            Form::Integers(set) => {
                let mut lists = vec![Vec::new(); usize::from(shards)];
                for number in set.distances.iter().map(|n| set.least + u64::from(n)) {
                    lists[place(&encoded(number, set.width)[..=set.width])].push(number);
                }
                let of_list = |list: &Vec<u64>| SortedKeys::of_numbers(list, set.width);
                lists.iter().map(of_list).collect()
            }
        }
    }
}

/// A position in a [`SortedKeys`] that only moves forward.
pub struct SortedCursor {
    keys: SortedKeys,
    passed: usize,
    /// Of a bitmap: the distances around the position, and the key at it.
    chunk: Vec<u32>,
    integer: [u8; INTEGER_BYTES_MAX],
}

impl SortedCursor {
    /// Returns the key at the cursor, or `None` after the last key.
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        match &self.keys.0 {
            Form::Bytes(keys) => keys.get(self.passed).map(|key| &**key),
            Form::Integers(set) => (self.passed < set.len).then(|| &self.integer[..=set.width]),
        }
    }

    /// The number of keys before the cursor.
    pub fn passed(&self) -> usize {
        self.passed
    }

    #[inline]
    pub fn advance(&mut self) {
        self.passed = self.keys.len().min(self.passed + 1);
        self.load();
    }

    /// Moves past the keys that are less than `entry` and do not begin it. So a list that is denser than an index costs
    /// one search for each entry. A bitmap may stop early, after some hundred keys.
    pub fn skip_below(&mut self, entry: &[u8]) {
        let is_below = |key: &[u8]| key < entry && !entry.starts_with(key);
        if !self.key().is_some_and(is_below) {
            return;
        }
        self.passed += match &self.keys.0 {
            Form::Bytes(keys) => keys[self.passed..].partition_point(|key| is_below(key)),
            Form::Integers(set) => {
                let key = |n: &u32| encoded(set.least + u64::from(*n), set.width);
                let rest = &self.chunk[self.passed % CHUNK..];
                rest.partition_point(|n| is_below(&key(n)[..=set.width]))
            }
        };
        self.load();
    }

    fn load(&mut self) {
        let set = match &self.keys.0 {
            Form::Integers(set) if self.passed < set.len => set,
            _ => return,
        };
        let at = self.passed % CHUNK;
        if at == 0 {
            let from = self.chunk.last().map_or(0, |last| last + 1);
            self.chunk.clear();
            self.chunk.extend(set.distances.range(from..).take(CHUNK));
        }
        self.integer = encoded(set.least + u64::from(self.chunk[at]), set.width);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn integers_are_the_keys_of_their_values(
            base in prop_oneof![Just(0), Just(i64::MIN), Just(i64::MAX), Just(32_000), any::<i64>()],
            steps in prop::collection::vec(prop_oneof![200 => -900..900i64, 1 => any::<i64>()], 0..600),
            data_type in prop::sample::select(vec![DataType::Int2, DataType::Int4, DataType::Int8]),
        ) {
            let integers: Vec<i64> = steps.iter().map(|step| base.saturating_add(*step)).collect();
            let bytes = |n: i64| Some(key::of(&Value::Int8(n).coerce(&data_type).ok()?).unwrap());
            let mut wanted: Vec<Vec<u8>> = integers.iter().filter_map(|n| bytes(*n)).collect();
            wanted.sort();
            wanted.dedup();
            let keys = SortedKeys::of_integers(integers.clone(), data_type);
            prop_assert_eq!(&keys.iter().map(Cow::into_owned).collect::<Vec<_>>(), &wanted);
            prop_assert_eq!(keys.first(), wanted.first().map(|key| &key[..]));
            prop_assert_eq!(keys.last(), wanted.last().map(|key| &key[..]));
            let mut cursor = keys.cursor();
            for key in &wanted {
                prop_assert_eq!(cursor.key(), Some(&key[..]));
                cursor.advance();
            }
            prop_assert_eq!(cursor.key(), None);
            let mut cursor = keys.cursor();
            for (at, key) in wanted.iter().enumerate().step_by(97) {
                while cursor.passed() < at {
                    cursor.skip_below(&[&key[..], &[1, 2]].concat());
                }
                prop_assert_eq!(cursor.key(), Some(&key[..]));
            }
            for key in integers.iter().filter_map(|n| bytes(n ^ 1)) {
                let longer = [&key[..], &[1, 2]].concat();
                prop_assert_eq!(keys.begins(&longer), wanted.binary_search(&key).is_ok());
            }
            let shards = keys.by_shard(4, &|key| key::shard_of(key, 7, 4));
            for key in &wanted {
                prop_assert!(shards[usize::from(key::shard_of(key, 7, 4).0)].begins(key));
            }
        }
    }
}
