//! Ranges of entries in the primary key or in an ordered index.
//!
//! An entry is the key bytes (`nodedb_types::key`) of its columns, one after another. So entries sort in index order,
//! no entry is a prefix of another, and entries with equal leading columns are adjacent.
//!
//! | column bytes | meaning |
//! |---|---|
//! | `00` | NULL, before the values |
//! | `01` … | a value; all but this byte complemented if the column descends |
//! | `02` | NULL, after the values |

use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;

use nodedb_types::row::ValueRef;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Result, Value, key};

use super::sorted_keys::SortedKeys;

const NULL_FIRST: u8 = 0;
/// The first byte of every column of an index entry that is not NULL.
pub const VALUE: u8 = 1;
const NULL_LAST: u8 = 2;

/// The index entries from the first bytes (inclusive) to the second (exclusive).
pub type KeyRange = (Box<[u8]>, Box<[u8]>);

/// Disjoint ranges of entries in the primary key or an ordered index, in ascending order. A clone shares them.
#[derive(Debug, Clone, PartialEq)]
pub enum KeyRanges {
    Between(Arc<[KeyRange]>),
    /// Each range has the entries that begin with one of these keys.
    Prefixes(SortedKeys),
}

/// Appends one column's value to an index entry.
pub fn encode(value: &Value, order: ColumnOrder, entry: &mut Vec<u8>) -> Result<()> {
    let start = entry.len();
    key::encode(value, entry)?;
    arrange(&mut entry[start..], order);
    Ok(())
}

/// Like [`encode`], for a borrowed value.
pub fn encode_ref(value: ValueRef<'_>, order: ColumnOrder, entry: &mut Vec<u8>) -> Result<()> {
    let ValueRef::Text(text) = value else {
        return encode(&value.to_owned(), order, entry);
    };
    let start = entry.len();
    key::encode_bytes(text.as_bytes(), entry);
    arrange(&mut entry[start..], order);
    Ok(())
}

/// Converts the key bytes of one value to their form in an index column with the given order.
pub(super) fn arrange(key: &mut [u8], order: ColumnOrder) {
    match key {
        [null] if order.nulls_first => *null = NULL_FIRST,
        [_, value @ ..] if order.descending => value.iter_mut().for_each(|byte| *byte = !*byte),
        _ => {}
    }
}

/// Returns the range of the entries that begin with the encoded columns in `prefix`.
pub(super) fn with_prefix(prefix: Box<[u8]>) -> KeyRange {
    let high = [&prefix[..], &[u8::MAX]].concat().into();
    (prefix, high)
}

/// Returns the range of the entries that begin with `prefix` and whose next column lies between two bounds.
pub(super) fn between(
    prefix: &[u8],
    order: ColumnOrder,
    low: &Bound<Value>,
    high: &Bound<Value>,
) -> Result<KeyRange> {
    // The least bytes of the entries with this value, or the least bytes behind them.
    let end = |value, is_behind: bool| -> Result<Box<[u8]>> {
        let mut key = key::of(value)?;
        arrange(&mut key, order);
        let behind = &[u8::MAX][..usize::from(is_behind)];
        Ok([prefix, &key, behind].concat().into())
    };
    let (first, last) = if order.descending {
        (high, low)
    } else {
        (low, high)
    };
    let low = match first {
        Bound::Included(value) => end(value, false)?,
        Bound::Excluded(value) => end(value, true)?,
        Bound::Unbounded => [prefix, &[VALUE]].concat().into(),
    };
    let high = match last {
        Bound::Included(value) => end(value, true)?,
        Bound::Excluded(value) => end(value, false)?,
        Bound::Unbounded => [prefix, &[NULL_LAST]].concat().into(),
    };
    Ok((low, high))
}

impl KeyRanges {
    /// Creates the union of ranges that may be empty, overlap, or come in any order.
    pub(super) fn union(mut ranges: Vec<KeyRange>) -> KeyRanges {
        ranges.retain(|(low, high)| low < high);
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1;
            if touches && next.1 > kept.1 {
                std::mem::swap(&mut next.1, &mut kept.1);
            }
            touches
        });
        KeyRanges::Between(ranges.into())
    }

    pub fn len(&self) -> usize {
        match self {
            KeyRanges::Between(ranges) => ranges.len(),
            KeyRanges::Prefixes(keys) => keys.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the range at a position, counted in ascending order.
    pub fn get(&self, at: usize) -> Option<Cow<'_, KeyRange>> {
        match self {
            KeyRanges::Between(ranges) => ranges.get(at).map(Cow::Borrowed),
            KeyRanges::Prefixes(keys) => keys.get(at).map(with_prefix).map(Cow::Owned),
        }
    }

    /// Returns the range if there is exactly one.
    pub fn only(&self) -> Option<Cow<'_, KeyRange>> {
        (self.len() == 1).then(|| self.get(0))?
    }

    pub fn iter(&self) -> impl Iterator<Item = Cow<'_, KeyRange>> {
        (0..self.len()).filter_map(|at| self.get(at))
    }

    /// Whether an index entry lies in one of the ranges.
    pub fn contains(&self, entry: &[u8]) -> bool {
        match self {
            KeyRanges::Between(ranges) => ranges
                .get(self.count_below(entry))
                .is_some_and(|(low, _)| **low <= *entry),
            KeyRanges::Prefixes(keys) => keys.begins(entry),
        }
    }

    /// Returns the number of ranges that lie entirely below an index entry.
    pub fn count_below(&self, entry: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle).is_some_and(|range| *range.1 <= *entry) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}
