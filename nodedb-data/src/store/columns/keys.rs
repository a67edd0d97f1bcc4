//! Finds columnar rows by their hidden keys.
//!
//! A row without a declared key has a unique number as its key. Once the row is columnar, the key
//! index has no entry for it, and the key columns are searched instead. The numbers ascend with the
//! inserts and so, nearly, with the ids. The zone maps of row groups and vectors therefore exclude
//! almost all of them.

use std::cell::Ref;
use std::cmp::Reverse;
use std::ops::Bound;

use nodedb_types::Surrogate;

use super::column::Column;
use super::integers::VECTOR;
use super::{ColumnPage, Columns, Directory, KEY, RowGroup};
use crate::store::buffer_pool::PageMiss;

/// Decodes a hidden key (the generated key of a table without a primary key) into the number that columnar storage
/// keeps for it. Returns `None` if `key` is not 8 bytes long, or if the number does not fit in an `i64`.
pub fn number(key: &[u8]) -> Option<i64> {
    let number = u64::from_be_bytes(key.try_into().ok()?);
    i64::try_from(number).ok()
}

/// Encodes a number as a hidden key (the generated key of a table without a primary key).
pub fn bytes(number: i64) -> [u8; 8] {
    (number as u64).to_be_bytes()
}

/// Returns the inclusive range of hidden keys that a scan starting at `from` covers.
///
/// A hidden key is a number generated for each row of a table without a primary key.
pub fn bounds(from: Bound<&[u8]>, ascending: bool) -> (i64, i64) {
    let (from, is_excluded) = match from {
        Bound::Unbounded => return (0, i64::MAX),
        Bound::Included(key) => (number(key), false),
        Bound::Excluded(key) => (number(key), true),
    };
    // No key of a row group is above the largest number.
    let from = from.unwrap_or(i64::MAX);
    if ascending {
        (from.saturating_add(i64::from(is_excluded)), i64::MAX)
    } else {
        (0, from - i64::from(is_excluded))
    }
}

/// Keys of a row group that was found.
struct KeyColumn<'a> {
    root: Ref<'a, ColumnPage>,
    /// The page of the keys, unless they are in the first one.
    own: Option<Ref<'a, ColumnPage>>,
}

impl KeyColumn<'_> {
    fn directory(&self) -> Directory<'_> {
        Directory(&self.root.0)
    }

    fn column(&self) -> Column<'_> {
        let (_, at) = self.directory().entry(KEY);
        let page = self.own.as_ref().unwrap_or(&self.root);
        Column::new(&page.0[at..])
    }
}

impl Columns {
    fn keys_of(&self, row_group: &RowGroup) -> Result<KeyColumn<'_>, PageMiss> {
        let root = self.state.parts.read(row_group.page)?;
        let (page, _) = Directory(&root.0).entry(KEY);
        let own = match page {
            0 => None,
            _ => Some(self.state.parts.read(row_group.page + page as u32)?),
        };
        Ok(KeyColumn { root, own })
    }

    /// Gathers the keys of a row group that are wanted, with their rows, as far as these may be
    /// read here.
    fn gather(
        &self,
        id_range: u32,
        row_group: &RowGroup,
        wanted: &mut KeySearch<'_>,
    ) -> Result<(), PageMiss> {
        let keys = self.keys_of(row_group)?;
        let (column, directory) = (keys.column(), keys.directory());
        let first = u64::from(id_range) * self.share.ids_per_range();
        let vectors = column.rows().div_ceil(VECTOR);
        let mut numbers = Vec::with_capacity(VECTOR);
        for n in 0..vectors {
            let vector = if wanted.ascending { n } else { vectors - 1 - n };
            let (least, largest) = column.integers().zone_map(vector);
            if !wanted.meets(least, largest) {
                continue;
            }
            numbers.clear();
            column.integers().read(vector, &mut numbers);
            for (at, &number) in numbers.iter().enumerate() {
                if !wanted.meets(number, number) {
                    continue;
                }
                let ordinal = row_group.first + directory.ordinal(vector * VECTOR + at) as u32;
                let row = self.share.id(first + u64::from(ordinal));
                wanted.found.extend(
                    row.filter(|_| row_group.contains(ordinal))
                        .map(|row| (number, row)),
                );
            }
            wanted.narrow();
        }
        Ok(())
    }

    /// Finds the rows in columnar storage that have the hidden key `key` (the generated key of a table without a primary
    /// key). Each result is the key as a number, and a row id.
    ///
    /// A match may be an outdated version. The caller must check that the row's newest version is still in columnar
    /// storage.
    pub fn find_key(&self, key: &[u8]) -> Result<Vec<(i64, Surrogate)>, PageMiss> {
        let Some(key) = number(key) else {
            return Ok(Vec::new());
        };
        self.scan_keys((key, key), true, usize::MAX, &|_| true)
    }

    /// Finds the rows in columnar storage whose hidden keys are between `low` and `high`. A hidden key is the generated key
    /// of a table without a primary key. Returns up to `max` keys with their row ids, in ascending or descending order.
    ///
    /// `is_newest` must tell whether a row's columnar version is still its newest one.
    pub fn scan_keys(
        &self,
        (low, high): (i64, i64),
        ascending: bool,
        max: usize,
        is_newest: &dyn Fn(Surrogate) -> bool,
    ) -> Result<Vec<(i64, Surrogate)>, PageMiss> {
        let mut wanted = KeySearch {
            low,
            high,
            ascending,
            max,
            is_newest,
            found: Vec::new(),
        };
        let heads: Vec<_> = self.state.heads.iter_from(0).collect();
        let row_groups = heads.iter().flat_map(|(id_range, head)| {
            let row_groups = head.0.iter();
            row_groups.map(move |row_group| (*id_range, row_group))
        });
        let row_groups =
            row_groups.filter(|(_, b)| b.has_keys() && wanted.meets(b.least_key, b.largest_key));
        let mut row_groups: Vec<_> = row_groups.collect();
        if ascending {
            row_groups.sort_by_key(|(_, row_group)| row_group.least_key);
        } else {
            row_groups.sort_by_key(|(_, row_group)| Reverse(row_group.largest_key));
        }
        for (id_range, row_group) in row_groups {
            if wanted.meets(row_group.least_key, row_group.largest_key) {
                self.gather(id_range, row_group, &mut wanted)?;
            }
        }
        wanted.sort();
        Ok(wanted.found)
    }
}

/// Which keys are looked for, and those found so far.
struct KeySearch<'a> {
    low: i64,
    high: i64,
    ascending: bool,
    max: usize,
    is_newest: &'a dyn Fn(Surrogate) -> bool,
    found: Vec<(i64, Surrogate)>,
}

impl KeySearch<'_> {
    fn meets(&self, least: i64, largest: i64) -> bool {
        least <= self.high && largest >= self.low
    }

    fn sort(&mut self) {
        self.found.retain(|(_, row)| (self.is_newest)(*row));
        if self.ascending {
            self.found.sort_unstable();
        } else {
            self.found.sort_unstable_by_key(|found| Reverse(*found));
        }
        self.found.truncate(self.max);
    }

    /// Once there are enough, keys behind the last of them are not wanted any more.
    fn narrow(&mut self) {
        if self.found.len() < self.max {
            return;
        }
        self.sort();
        match self.found.get(self.max - 1) {
            Some((last, _)) if self.ascending => self.high = *last,
            Some((last, _)) => self.low = *last,
            None => {}
        }
    }
}
