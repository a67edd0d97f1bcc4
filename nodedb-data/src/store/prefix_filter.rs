//! Bloom filters over the leading columns of a B+tree's entries.
//!
//! A join searches each of its keys in every shard and partition, and most of them have no entry for it. A filter answers
//! such a search with one memory access, without a descent or a page. It is built only where it pays:
//!
//! 1. The tree reports each search for a prefix that found nothing ([`PrefixFilters::note_miss`]).
//! 2. When the misses have read as many leaves as the tree has, background maintenance builds a filter for that number of
//!    columns ([`PrefixFilters::build`]). Entries that are inserted from then on are added as well.
//! 3. Bits are never cleared, so deletes and growth cause false positives. These are misses again, and lead to a rebuild.
//! 4. A filter is dropped when the tree takes many inserts without a search.
//!
//! Filters are only in memory, which the buffer pool lends. All bits of a prefix lie in one word (a blocked Bloom filter:
//! Putze, Sanders and Singler, 2007).
//!
//! A filter has no false negatives, whatever the bytes are. A prefix is parsed from left to right, so it ends at the same
//! place in a search key and in every entry that begins with that key.

use std::cell::Cell;
use std::rc::Rc;

use nodedb_bridge::op::key_ranges::VALUE;
use nodedb_types::datatype::Physical;
use nodedb_types::{DataType, threshold};
use xxhash_rust::xxh3::xxh3_64;

use super::buffer_pool::{BufferPool, Loan};

/// With so many bits for each entry, and five for a prefix, at most 2 % of the absent prefixes pass.
const BITS_PER_ENTRY: u64 = 10;
const BITS_PER_PREFIX: u32 = 5;
/// About so many entries fit into a leaf. A miss reads one leaf, and a build reads all of them.
const ENTRIES_PER_LEAF: u64 = 256;
/// Rebuilds can repeat, as for a key that comes and goes. So they may take only as much CPU time as the misses.
const REBUILT_ENTRIES_PER_MISS: u64 = 16;
/// Background maintenance is asked after each so many misses.
const MISSES_PER_REQUEST: u64 = 16;
/// A filter is rebuilt once it excludes fewer than so many prefixes for each miss.
const EXCLUDED_PER_MISS_MIN: u64 = 8;
/// The largest filter, which is freed within one turn.
const FILTER_BYTES_MAX: usize = 16 << 20;
/// All filters of a core take at most this part of the size of its buffer pool.
const POOL_PART: usize = 16;
/// The most entries that one step of a build reads, and its cost in work units.
const STEP_ENTRIES: usize = 128;
pub const BUILD_UNITS: u32 = 50;
/// The number of keys that a filter excludes for a work unit.
pub const EXCLUDED_PER_UNIT: usize = 4;

/// How the end of a value's key bytes (`nodedb_types::key`) is found.
#[derive(Clone, Copy)]
enum Length {
    Fixed(usize),
    Escaped,
    Numeric,
}

impl Length {
    fn of(data_type: DataType) -> Option<Length> {
        Some(match data_type.physical() {
            Physical::Bool => Length::Fixed(1),
            Physical::Int2 => Length::Fixed(2),
            Physical::Int4 | Physical::Float4 | Physical::Date => Length::Fixed(4),
            Physical::Int8 | Physical::Float8 => Length::Fixed(8),
            Physical::Timestamp | Physical::TimestampTz => Length::Fixed(8),
            Physical::Uuid | Physical::Interval => Length::Fixed(16),
            Physical::Text | Physical::Bytea => Length::Escaped,
            Physical::Numeric(_) => Length::Numeric,
            _ => return None,
        })
    }
}

struct Filter {
    words: Vec<u64>,
    /// While it is being built: the least entry that has not been added.
    unread: Option<Vec<u8>>,
    /// The number of inserts since the last search.
    unsearched: Cell<u64>,
    /// The number of searches that it has answered.
    excluded: Cell<u64>,
    _loans: [Loan; 2],
}

impl Filter {
    /// Creates an empty filter for so many entries, unless memory is short.
    fn new(entries: u64, pool: &BufferPool) -> Option<Filter> {
        let words = (entries * BITS_PER_ENTRY / 64) as usize + 1;
        let bytes = words * size_of::<u64>();
        let fits = pool.filter_bytes.get() + bytes <= pool.limit() / POOL_PART;
        (fits && bytes <= FILTER_BYTES_MAX).then(|| Filter {
            words: vec![0; words],
            unread: Some(Vec::new()),
            unsearched: Cell::new(0),
            excluded: Cell::new(0),
            _loans: [&pool.filter_bytes, &pool.lent_bytes].map(|total| {
                let mut loan = Loan::of(total);
                loan.set(bytes);
                loan
            }),
        })
    }

    /// The word of a prefix, and its bits there.
    fn bits(&self, prefix: &[u8]) -> (usize, u64) {
        let hash = xxh3_64(prefix);
        let word = ((hash >> 32) * self.words.len() as u64) >> 32;
        let bits = (0..BITS_PER_PREFIX).fold(0, |bits, n| bits | 1 << (hash >> (6 * n) & 63));
        (word as usize, bits)
    }

    fn add(&mut self, prefix: &[u8]) {
        let (word, bits) = self.bits(prefix);
        self.words[word] |= bits;
    }
}

/// A column of the entries, and the filter of the prefixes that end with it.
struct Column {
    length: Length,
    /// What the bytes of a value are XORed with: all ones if the column descends.
    mask: u8,
    /// The number of searches for such a prefix that found nothing, since the last build began.
    misses: Cell<u64>,
    filter: Option<Box<Filter>>,
}

impl Column {
    /// Returns where this column ends, if it begins at `start`. Returns `None` if `bytes` end before that.
    #[inline]
    fn end(&self, bytes: &[u8], start: usize) -> Option<usize> {
        let (tag, value) = bytes.get(start..)?.split_first()?;
        let length = match self.length {
            _ if *tag != VALUE => 0,
            Length::Fixed(length) => length,
            Length::Escaped => {
                let is_end = |pair: &[u8]| pair == [self.mask, 1 ^ self.mask];
                value.windows(2).position(is_end)? + 2
            }
            Length::Numeric => {
                let last = match value.first()? ^ self.mask {
                    0xC0 => self.mask,
                    0x40 => !self.mask,
                    _ => return Some(start + 2),
                };
                value.iter().skip(2).position(|byte| *byte == last)? + 3
            }
        };
        (length <= value.len()).then_some(start + 1 + length)
    }

    fn needs_build(&self, entries: u64) -> bool {
        let misses = self.misses.get();
        let entries_per_miss = match &self.filter {
            None => ENTRIES_PER_LEAF,
            Some(filter) if filter.excluded.get() < misses * EXCLUDED_PER_MISS_MIN => {
                REBUILT_ENTRIES_PER_MISS
            }
            Some(_) => return false,
        };
        misses >= threshold(MISSES_PER_REQUEST.max(entries / entries_per_miss), 1)
    }
}

/// The filters of one B+tree. The default has no columns, and excludes nothing.
#[derive(Default)]
pub struct PrefixFilters {
    columns: Vec<Column>,
    /// The number of leading columns that have all filters between them.
    depth: usize,
    pool: Option<Rc<BufferPool>>,
}

impl PrefixFilters {
    /// Prepares filters for entries with these columns: the type of each, and whether it descends.
    pub fn new(
        columns: impl IntoIterator<Item = (DataType, bool)>,
        pool: &Rc<BufferPool>,
    ) -> PrefixFilters {
        let columns = columns.into_iter().map_while(|(data_type, descends)| {
            Some(Column {
                length: Length::of(data_type)?,
                mask: if descends { u8::MAX } else { 0 },
                misses: Cell::new(0),
                filter: None,
            })
        });
        PrefixFilters {
            columns: columns.collect(),
            depth: 0,
            pool: Some(pool.clone()),
        }
    }

    /// Returns each whole column at the start of `bytes`, with its end.
    fn parse<'a>(&'a self, bytes: &'a [u8]) -> impl Iterator<Item = (&'a Column, usize)> {
        self.columns.iter().scan(0, |end, column| {
            *end = column.end(bytes, *end)?;
            Some((column, *end))
        })
    }

    /// Whether it is certain that no entry begins with `prefix`.
    #[inline]
    pub fn excludes(&self, prefix: &[u8]) -> bool {
        if self.depth == 0 {
            return false;
        }
        let Some((column, end)) = self.parse(prefix).last() else {
            return false;
        };
        let Some(filter) = column.filter.as_ref().filter(|own| own.unread.is_none()) else {
            return false;
        };
        let (word, bits) = filter.bits(&prefix[..end]);
        let is_absent = filter.words[word] & bits != bits;
        filter.unsearched.set(0);
        filter.excluded.update(|count| count + u64::from(is_absent));
        is_absent
    }

    /// Notes that the tree was searched for `prefix`, and that no entry begins with it.
    pub fn note_miss(&self, prefix: &[u8]) {
        if let Some((column, _)) = self.parse(prefix).find(|(_, end)| *end == prefix.len()) {
            column.misses.update(|misses| misses + 1);
            if column.misses.get() % threshold(MISSES_PER_REQUEST, 1) == 0
                && let Some(pool) = &self.pool
            {
                pool.wants_filters.set(true);
            }
        }
    }

    /// Adds an entry. It must be called for each entry that is inserted into the tree.
    #[inline]
    pub fn add(&mut self, entry: &[u8]) {
        let mut end = 0;
        for column in &mut self.columns[..self.depth] {
            let Some(next) = column.end(entry, end) else {
                return;
            };
            end = next;
            if let Some(filter) = &mut column.filter {
                filter.add(&entry[..end]);
                filter.unsearched.update(|inserts| inserts + 1);
                if filter.unsearched.get() * BITS_PER_ENTRY > 64 * filter.words.len() as u64 {
                    column.filter = None;
                }
            }
        }
    }

    /// Drops all filters. It must be called when entries are inserted without [`PrefixFilters::add`].
    pub fn clear(&mut self) {
        self.columns.iter_mut().for_each(|own| own.filter = None);
        self.depth = 0;
    }

    /// Returns the last column of a filter that is being built. Begins a build if one is due.
    fn building(&mut self, entries: u64) -> Option<usize> {
        for (at, column) in self.columns.iter_mut().enumerate() {
            let is_building =
                |own: &Column| own.filter.as_ref().is_some_and(|f| f.unread.is_some());
            if !is_building(column) && column.needs_build(entries) {
                column.misses.set(0);
                // The old filter leaves its memory to the new one.
                column.filter = None;
                column.filter = Filter::new(entries, self.pool.as_ref()?).map(Box::new);
            }
            if is_building(column) {
                self.depth = self.depth.max(at + 1);
                return Some(at);
            }
        }
        None
    }

    /// Does one step of building a filter, which costs [`BUILD_UNITS`]. Returns false if no filter is needed.
    ///
    /// The tree has at most `entries` entries. `scan` shows them to its second argument in ascending order, from the given
    /// bytes on, until that returns false. If it fails, the step can be repeated.
    pub fn build<E>(
        &mut self,
        entries: u64,
        scan: impl FnOnce(&[u8], &mut dyn FnMut(&[u8]) -> bool) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(at) = self.building(entries) else {
            return Ok(false);
        };
        let mut filter = self.columns[at].filter.take().expect("it is being built");
        let mut unread = filter.unread.take().unwrap_or_default();
        let mut left = threshold(STEP_ENTRIES, 2);
        let scanned = scan(&unread.clone(), &mut |entry| {
            unread.clear();
            if let Some((_, end)) = self.parse(entry).nth(at) {
                filter.add(&entry[..end]);
                behind(&entry[..end], &mut unread);
            } else {
                unread.extend(entry.iter().chain(&[0]));
            }
            left = left.saturating_sub(1 + entry.len() / 64);
            left > 0 && !unread.is_empty()
        });
        let has_more = scanned.is_err() || left == 0 && !unread.is_empty();
        filter.unread = has_more.then_some(unread);
        self.columns[at].filter = Some(filter);
        self.columns[at].misses.set(0);
        scanned.map(|()| true)
    }
}

/// Appends the least bytes behind all entries that begin with `prefix`, or nothing if there are none.
fn behind(prefix: &[u8], out: &mut Vec<u8>) {
    if let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) {
        out.extend_from_slice(&prefix[..last]);
        out.push(prefix[last] + 1);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nodedb_bridge::op::key_ranges;
    use nodedb_types::Value;
    use nodedb_types::numeric::Numeric;
    use nodedb_types::schema::ColumnOrder;

    use super::*;
    use crate::io::sim::Rng;
    use crate::pace::Budget;

    const TYPES: [DataType; 4] = [
        DataType::Text(None),
        DataType::Numeric(None),
        DataType::Int8,
        DataType::Uuid,
    ];

    fn pool(limit: usize) -> Rc<BufferPool> {
        BufferPool::new(limit, false, Rc::new(Budget::new(1)), Box::new(drop))
    }

    /// The prefixes of a random entry, by their number of columns.
    fn prefixes(rng: &mut Rng, descending: bool) -> Vec<Vec<u8>> {
        let number = format!("{}.{}", rng.below(400) as i64 - 200, rng.below(3));
        let values = [
            Value::Text(
                "\0\u{1}a"
                    .chars()
                    .cycle()
                    .take(rng.below(9) as usize)
                    .collect(),
            ),
            Value::Numeric(Numeric::parse(&number).unwrap()),
            Value::Int8(rng.below(512) as i64),
            Value::Uuid([rng.below(256) as u8; 16]),
        ];
        let order = ColumnOrder {
            descending,
            nulls_first: descending,
        };
        let mut entry = Vec::new();
        let mut add = |value| {
            let value = if rng.chance(1, 20) {
                Value::Null
            } else {
                value
            };
            key_ranges::encode(&value, order, &mut entry).unwrap();
            entry.clone()
        };
        values.map(&mut add).into()
    }

    /// One step of a build, which fails after `good` entries.
    fn build(filters: &mut PrefixFilters, tree: &BTreeSet<Vec<u8>>, good: usize) -> bool {
        let built = filters.build(tree.len() as u64, |from, see| {
            for (at, entry) in tree.range(from.to_vec()..).enumerate() {
                if at == good {
                    return Err(());
                } else if !see(entry) {
                    break;
                }
            }
            Ok(())
        });
        built.unwrap_or(true)
    }

    #[test]
    fn only_absent_prefixes_are_excluded_and_nearly_all_of_them() {
        for descending in [false, true] {
            let (pool, mut rng) = (pool(1 << 20), Rng::new(3));
            let mut filters = PrefixFilters::new(TYPES.map(|own| (own, descending)), &pool);
            let (mut tree, mut excluded, mut missed) = (BTreeSet::new(), 0, 0);
            for _ in 0..8000 {
                let entry = prefixes(&mut rng, descending).remove(3);
                filters.add(&entry);
                tree.insert(entry.clone());
                for prefix in (0..4).flat_map(|_| prefixes(&mut rng, descending)) {
                    let next = tree.range(prefix.clone()..).next();
                    if next.is_some_and(|next| next.starts_with(&prefix)) {
                        assert!(!filters.excludes(&prefix));
                    } else if filters.excludes(&prefix) {
                        excluded += 1;
                    } else {
                        filters.note_miss(&prefix);
                        missed += 1;
                    }
                }
                assert!(!filters.excludes(&entry));
                build(&mut filters, &tree, rng.below(400) as usize);
            }
            assert!(excluded > 5 * missed, "{excluded} against {missed}");
            drop(filters);
            assert_eq!(pool.lent_bytes.get() + pool.filter_bytes.get(), 0);
        }
    }

    #[test]
    fn memory_is_bounded_and_comes_back_without_searches() {
        let mut rng = Rng::new(5);
        let tree = BTreeSet::from_iter((0..1000).map(|_| prefixes(&mut rng, false).remove(3)));
        for (limit, is_built) in [(1 << 10, false), (1 << 20, true)] {
            let pool = pool(limit);
            let mut filters = PrefixFilters::new(TYPES.map(|own| (own, false)), &pool);
            let absent = prefixes(&mut rng, false).remove(3);
            (0..100).for_each(|_| filters.note_miss(&absent));
            assert!(pool.wants_filters.get());
            while build(&mut filters, &tree, usize::MAX) {}
            assert_eq!(pool.filter_bytes.get() > 0, is_built);
            tree.iter().chain(&tree).for_each(|own| filters.add(own));
            assert_eq!(pool.filter_bytes.get(), 0);
        }
    }
}
