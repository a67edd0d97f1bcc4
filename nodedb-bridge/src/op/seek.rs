//! The seek: a short read of ranges in the primary key or in one ordered index.
//!
//! The [`SeekShape`] is made once with a plan. Each execution adds the ranges as key bytes ([`key_ranges`]). A core
//! answers in one step, with one buffer of stored values. It declines a seek that needs more than that, such as a page
//! from disk or many rows. The statement then reads through set queries.

use std::ops::Bound;
use std::sync::Arc;

use nodedb_types::schema::ColumnOrder;
use nodedb_types::{CollectionId, DataType, IndexId, Result, ShardId, Value};

use super::key_ranges::{self, VALUE};
use super::set_query::Direction;

/// The most rows that a core returns for a seek.
pub const SEEK_ROWS_MAX: usize = 512;
/// The most bytes that a core returns for a seek.
pub const SEEK_BYTES_MAX: usize = 128 << 10;
/// The length that stands for NULL in a reply.
const NULL_LENGTH: u32 = u32::MAX;

/// A part of a buffer.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByteRange {
    start: u32,
    end: u32,
}

impl ByteRange {
    pub fn new(start: usize, end: usize) -> ByteRange {
        ByteRange {
            start: start as u32,
            end: end as u32,
        }
    }

    /// Returns these bytes of `buffer`.
    #[inline]
    pub fn of(self, buffer: &[u8]) -> &[u8] {
        &buffer[self.start as usize..self.end as usize]
    }

    /// Returns where these bytes are after their buffer was appended to `offset` other bytes.
    #[must_use]
    pub fn moved(self, offset: usize) -> ByteRange {
        ByteRange::new(self.start as usize + offset, self.end as usize + offset)
    }
}

/// A table column whose values a seek compares as key bytes.
#[derive(Clone, Copy, Debug)]
pub struct SeekColumn {
    /// The column's position in the table.
    pub position: usize,
    pub data_type: DataType,
    pub order: ColumnOrder,
}

/// What all executions of a seek have in common.
#[derive(Debug)]
pub struct SeekShape {
    pub collection: CollectionId,
    /// The ordered index, or `None` for the primary key.
    pub index: Option<IndexId>,
    /// Whether the lower bound of each range is a whole primary key.
    pub is_by_key: bool,
    pub direction: Direction,
    /// The order of the rows. Ties are sorted by the primary key. Without an order, a limit takes any rows.
    pub order: Vec<SeekColumn>,
    /// By how many leading columns of `order` the entries of one range are sorted.
    pub walked: usize,
    /// Whether `walked` covers the order, and rows that tie return the same values. A limit then takes any of them.
    pub takes_any_ties: bool,
    /// Whether the rows are sorted by row id, as a table with one shard returns them. `order` is empty then.
    pub is_by_id: bool,
    /// The columns that must lie within [`Seek::tests`].
    pub tested: Vec<SeekColumn>,
    /// The positions of the table columns that are returned.
    pub columns: Vec<usize>,
}

/// The keys from `low` (inclusive) to `high` (exclusive), in the buffer of a [`Seek`].
#[derive(Clone, Copy, Debug)]
pub struct KeyBounds {
    low: ByteRange,
    high: ByteRange,
}

/// One range of index entries.
#[derive(Clone, Copy, Debug)]
pub struct SeekRange {
    pub bounds: KeyBounds,
    /// The only shard that can have its rows, if that is known.
    pub shard: Option<ShardId>,
    /// The rows of ranges with the same group are merged. These ranges are disjoint, and have the same limit.
    pub group: u32,
    /// The most rows of the group that a core returns. It is at least 1.
    pub limit: u32,
}

/// A request for the rows in some ranges of one index. All cores that are asked share it.
#[derive(Debug)]
pub struct Seek {
    pub shape: Arc<SeekShape>,
    pub ranges: Vec<SeekRange>,
    /// The allowed values for each of [`SeekShape::tested`].
    pub tests: Vec<KeyBounds>,
    keys: Vec<u8>,
}

impl Seek {
    /// Creates a seek without ranges, and with room for about `ranges` of them.
    pub fn new(shape: Arc<SeekShape>, ranges: usize) -> Seek {
        Seek {
            shape,
            ranges: Vec::with_capacity(ranges),
            tests: Vec::new(),
            keys: Vec::with_capacity(64 + 16 * ranges),
        }
    }

    /// Turns this into a seek of `shape` without ranges. It keeps its buffers.
    pub fn reset(&mut self, shape: Arc<SeekShape>) {
        self.shape = shape;
        self.ranges.clear();
        self.tests.clear();
        self.keys.clear();
    }

    /// Writes the bounds of the entries that begin with the encoded columns in `prefix`.
    pub fn with_prefix(&mut self, prefix: &[u8]) -> KeyBounds {
        let start = self.keys.len();
        self.keys.extend_from_slice(prefix);
        self.keys.push(u8::MAX);
        KeyBounds {
            low: ByteRange::new(start, start + prefix.len()),
            high: ByteRange::new(start, self.keys.len()),
        }
    }

    /// Writes the bounds of the entries that begin with `prefix`, and whose next column lies between two values. That
    /// column has the given order, and is not NULL.
    pub fn between(
        &mut self,
        prefix: &[u8],
        order: ColumnOrder,
        [low, high]: &[Bound<Value>; 2],
    ) -> Result<KeyBounds> {
        let keys = &mut self.keys;
        let mut write = |bound: &Bound<Value>, is_upper: bool| -> Result<ByteRange> {
            let start = keys.len();
            keys.extend_from_slice(prefix);
            match bound {
                Bound::Included(value) | Bound::Excluded(value) => {
                    key_ranges::encode(value, order, keys)?;
                    if matches!(bound, Bound::Included(_)) == is_upper {
                        keys.push(u8::MAX);
                    }
                }
                Bound::Unbounded => keys.push(VALUE + u8::from(is_upper)),
            }
            Ok(ByteRange::new(start, keys.len()))
        };
        let (first, last) = if order.descending {
            (high, low)
        } else {
            (low, high)
        };
        Ok(KeyBounds {
            low: write(first, false)?,
            high: write(last, true)?,
        })
    }

    /// The size of all bounds, in bytes.
    pub fn key_bytes(&self) -> usize {
        self.keys.len()
    }

    /// The least key within `bounds`.
    #[inline]
    pub fn low(&self, bounds: KeyBounds) -> &[u8] {
        bounds.low.of(&self.keys)
    }

    /// The least key behind `bounds`.
    #[inline]
    pub fn high(&self, bounds: KeyBounds) -> &[u8] {
        bounds.high.of(&self.keys)
    }

    /// Whether a key lies within `bounds`.
    #[inline]
    pub fn contains(&self, bounds: KeyBounds, key: &[u8]) -> bool {
        self.low(bounds) <= key && key < self.high(bounds)
    }

    /// Returns the ranges that can have rows in `shard`.
    pub fn ranges_of(&self, shard: ShardId) -> impl Iterator<Item = &SeekRange> {
        let ranges = self.ranges.iter();
        ranges.filter(move |range| range.shard.is_none_or(|own| own == shard))
    }
}

/// One row in a [`SeekRows`].
#[derive(Clone, Copy, Debug)]
pub struct FoundRow {
    pub group: u32,
    /// Bytes that sort the rows of a group, also those of different cores. The row's values follow them.
    pub key: ByteRange,
}

/// A core's answer to a seek.
#[derive(Debug, Default)]
pub struct SeekRows {
    /// Sorted by group, and then by key.
    pub rows: Vec<FoundRow>,
    /// The keys and the values. A value is its length (4 bytes) and its stored bytes.
    pub bytes: Vec<u8>,
}

impl SeekRows {
    /// Removes all rows, and returns the bytes of the buffers that stay.
    pub fn clear(&mut self) -> usize {
        self.rows.clear();
        self.bytes.clear();
        self.rows.capacity() * size_of::<FoundRow>() + self.bytes.capacity()
    }

    /// Appends the stored bytes of one value. `None` stands for NULL.
    #[inline]
    pub fn push_value(&mut self, value: Option<&[u8]>) {
        let length = value.map_or(NULL_LENGTH, |bytes| bytes.len() as u32);
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(value.unwrap_or_default());
    }

    /// Returns where the values of a row are. The caller must take no more than the seek has columns.
    pub fn values(&self, row: FoundRow) -> impl Iterator<Item = Option<ByteRange>> {
        let mut at = row.key.end as usize;
        std::iter::from_fn(move || {
            let length = u32::from_le_bytes(*self.bytes.get(at..)?.first_chunk::<4>()?);
            let start = at + size_of::<u32>();
            let end = (length != NULL_LENGTH).then(|| start + length as usize);
            at = end.unwrap_or(start);
            Some(end.map(|end| ByteRange::new(start, end)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use super::*;

    fn seek() -> Seek {
        let shape = SeekShape {
            collection: CollectionId(2000),
            index: None,
            is_by_key: false,
            direction: Direction::Ascending,
            order: Vec::new(),
            walked: 0,
            takes_any_ties: false,
            is_by_id: false,
            tested: Vec::new(),
            columns: Vec::new(),
        };
        Seek::new(Arc::new(shape), 1)
    }

    #[test]
    fn bounds_have_exactly_the_values_between_them() {
        let ends = |n: i32| [Bound::Included(n), Bound::Excluded(n), Bound::Unbounded];
        let pairs = ends(-1)
            .into_iter()
            .flat_map(|low| ends(2).map(|high| (low, high)));
        for (low, high) in pairs {
            for flags in 0..4 {
                let order = ColumnOrder {
                    descending: flags & 1 == 1,
                    nulls_first: flags & 2 == 2,
                };
                let (mut seek, values) = (seek(), [low.map(Value::Int4), high.map(Value::Int4)]);
                let bounds = seek.between(&[1, 7], order, &values).unwrap();
                for n in (-3..5).map(Some).chain([None]) {
                    let (mut entry, value) = (vec![1, 7], n.map_or(Value::Null, Value::Int4));
                    key_ranges::encode(&value, order, &mut entry).unwrap();
                    entry.extend([1, 255]);
                    let is_within = n.is_some_and(|n| (low, high).contains(&n));
                    assert_eq!(seek.contains(bounds, &entry), is_within, "{n:?} {order:?}");
                }
            }
        }
    }

    #[test]
    fn values_come_back() {
        let mut found = SeekRows::default();
        found.bytes.extend([9, 9]);
        let values: [Option<&[u8]>; 3] = [Some(b"ab"), None, Some(b"")];
        values.iter().for_each(|value| found.push_value(*value));
        let row = FoundRow {
            group: 0,
            key: ByteRange::new(0, 2),
        };
        let read = found.values(row).map(|at| at.map(|at| at.of(&found.bytes)));
        assert_eq!(Vec::from_iter(read), values);
    }
}
