//! Lists and maps that grow and shrink in small steps.
//!
//! A full `Vec` or `HashMap` of megabytes copies all its content when it grows, and frees all of it
//! when it is dropped. For a hundred thousand rows that takes milliseconds of one turn (P2).
//! [`Chunks`] leaves full chunks in place and adds another. A [`SplitMap`] consists of small maps
//! and splits one at a time (linear hashing: Litwin, "Linear Hashing: A New Tool for File and Table
//! Addressing", 1980).

use std::borrow::Borrow;
use std::collections::hash_map::RandomState;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, Hasher};

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Items of a chunk.
const CHUNK: usize = 256;
/// Entries of a map, on average, above which one is split.
const MAP_ENTRIES: usize = 256;

/// A list that is stored in chunks, so that it grows and shrinks in small steps. Items keep their insertion order and can
/// be removed from either end.
#[derive(Debug)]
pub struct Chunks<T> {
    /// All but the first and the last have [`CHUNK`] items. None is empty but an only one.
    chunks: VecDeque<VecDeque<T>>,
}

impl<T> Default for Chunks<T> {
    fn default() -> Chunks<T> {
        Chunks {
            chunks: VecDeque::new(),
        }
    }
}

impl<T> Chunks<T> {
    pub fn len(&self) -> usize {
        let between = self.chunks.len().saturating_sub(2) * CHUNK;
        let last = self.chunks.iter().skip(1).next_back();
        let ends = self.chunks.front().into_iter().chain(last);
        between + ends.map(VecDeque::len).sum::<usize>()
    }

    pub fn is_empty(&self) -> bool {
        self.front().is_none()
    }

    pub fn push(&mut self, item: T) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK => last.push_back(item),
            last => {
                // Most lists stay short, and one that has filled a chunk will fill the next.
                let mut chunk = VecDeque::with_capacity(if last.is_some() { CHUNK } else { 1 });
                chunk.push_back(item);
                self.chunks.push_back(chunk);
            }
        }
    }

    /// Takes out the last item.
    pub fn pop(&mut self) -> Option<T> {
        let last = self.chunks.back_mut()?;
        let item = last.pop_back();
        if last.is_empty() && self.chunks.len() > 1 {
            self.chunks.pop_back();
        }
        item
    }

    /// Takes out the first item.
    pub fn pop_front(&mut self) -> Option<T> {
        let first = self.chunks.front_mut()?;
        let item = first.pop_front();
        if first.is_empty() && self.chunks.len() > 1 {
            self.chunks.pop_front();
        }
        item
    }

    /// Drops the last chunk of items, so that a large list can be freed in steps. Returns false if nothing was left.
    pub fn drop_some(&mut self) -> bool {
        self.chunks.pop_back().is_some()
    }

    pub fn front(&self) -> Option<&T> {
        self.chunks.front()?.front()
    }

    pub fn back(&self) -> Option<&T> {
        self.chunks.back()?.back()
    }

    /// The chunk of an item and its place there.
    fn split(&self, at: usize) -> (usize, usize) {
        let first = self.chunks.front().map_or(0, VecDeque::len);
        match at.checked_sub(first) {
            None => (0, at),
            Some(behind) => (1 + behind / CHUNK, behind % CHUNK),
        }
    }

    /// Iterates over the items from index `at` on.
    pub fn iter_from(&self, at: usize) -> impl Iterator<Item = &T> {
        let (chunk, place) = self.split(at);
        let first = self.chunks.get(chunk);
        let first = first.into_iter().flat_map(move |c| c.iter().skip(place));
        first.chain(self.chunks.iter().skip(chunk + 1).flatten())
    }

    /// Returns the index of the first item for which `before` is false, by binary search. All items for which `before` is
    /// true must come first.
    pub fn partition_point(&self, before: impl Fn(&T) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low + (high - low) / 2;
            if before(&self[middle]) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

impl<T> std::ops::Index<usize> for Chunks<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        let (chunk, place) = self.split(at);
        &self.chunks[chunk][place]
    }
}

impl<T> std::ops::IndexMut<usize> for Chunks<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        let (chunk, place) = self.split(at);
        &mut self.chunks[chunk][place]
    }
}

/// A hasher that hashes a key in one call, which for short keys is several times cheaper than streaming. Each map has a
/// random seed, so that clients cannot choose keys that collide.
#[derive(Clone, Copy)]
pub struct KeyHasher(u64);

impl Default for KeyHasher {
    fn default() -> KeyHasher {
        KeyHasher(RandomState::new().hash_one(()))
    }
}

impl BuildHasher for KeyHasher {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        *self
    }
}

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// A slice's length prefix, or a pointer.
    fn write_usize(&mut self, number: usize) {
        self.0 ^= number as u64;
    }

    /// The terminator of a string.
    fn write_u8(&mut self, mark: u8) {
        self.0 ^= u64::from(mark);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A hash map that grows in small steps, so that no insert has to move more than a few entries.
pub struct SplitMap<K, V, S = KeyHasher> {
    /// By the middle bits of an entry's hash; the maps themselves use the others.
    maps: Vec<HashMap<K, V, S>>,
    hasher: S,
    len: usize,
}

impl<K, V, S: Default> Default for SplitMap<K, V, S> {
    fn default() -> SplitMap<K, V, S> {
        SplitMap {
            maps: Vec::new(),
            hasher: S::default(),
            len: 0,
        }
    }
}

/// Which of `maps` maps, one at least, has what has this hash.
fn place(hash: u64, maps: usize) -> usize {
    let mask = maps.next_power_of_two() - 1;
    let place = (hash >> 24) as usize & mask;
    if place < maps {
        place
    } else {
        place & (mask >> 1)
    }
}

impl<K: Hash + Eq, V, S: BuildHasher + Clone> SplitMap<K, V, S> {
    fn map<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<usize> {
        match self.maps.len() {
            0 => None,
            1 => Some(0),
            maps => Some(place(self.hasher.hash_one(key), maps)),
        }
    }

    pub fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.maps[self.map(key)?].get(key)
    }

    pub fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let at = self.map(key)?;
        self.maps[at].get_mut(key)
    }

    /// Inserts a value, and returns the previous value of the key, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.len >= self.maps.len() * MAP_ENTRIES {
            self.split();
        }
        let at = self.map(&key).expect("there is a map");
        let old = self.maps[at].insert(key, value);
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        Some(self.remove_entry(key)?.1)
    }

    pub fn remove_entry<Q>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let at = self.map(key)?;
        let old = self.maps[at].remove_entry(key)?;
        self.len -= 1;
        if self.len == 0 {
            self.maps.truncate(1);
        }
        Some(old)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Drops some of the entries, so that a large map can be freed in steps. Returns false if nothing was left.
    pub fn drop_some(&mut self) -> bool {
        let dropped = self.maps.pop();
        self.len -= dropped.as_ref().map_or(0, HashMap::len);
        dropped.is_some()
    }

    /// Makes another map, which takes from one of the others.
    fn split(&mut self) {
        let new = self.maps.len();
        let mut entries = HashMap::with_hasher(self.hasher.clone());
        if new > 0 {
            let from = &mut self.maps[new - (1 << new.ilog2())];
            entries.reserve(from.len() / 2);
            entries
                .extend(from.extract_if(|key, _| place(self.hasher.hash_one(key), new + 1) == new));
            from.shrink_to_fit();
        }
        self.maps.push(entries);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn items_stay_where_they_are_however_many_come() {
        let mut list = Chunks::default();
        let n = 3 * CHUNK + 1;
        (0..n).for_each(|item| list.push(item));
        let place = |list: &Chunks<usize>, at: usize| std::ptr::from_ref(&list[at]);
        let before = place(&list, CHUNK);
        (n..4 * n).for_each(|item| list.push(item));
        assert_eq!(before, place(&list, CHUNK));
        list[CHUNK] += 7;
        assert_eq!(list[CHUNK], CHUNK + 7);
    }

    proptest! {
        #[test]
        fn equal_to_a_plain_list(steps in prop::collection::vec((0u8..3, 0usize..700), 1..30)) {
            let (mut list, mut plain, mut next) = (Chunks::default(), VecDeque::new(), 0);
            for (what, count) in steps {
                for _ in 0..count {
                    match what {
                        0 => {
                            list.push(next);
                            plain.push_back(next);
                            next += 1;
                        }
                        1 => prop_assert_eq!(list.pop(), plain.pop_back()),
                        _ => prop_assert_eq!(list.pop_front(), plain.pop_front()),
                    }
                }
                prop_assert_eq!((list.len(), list.is_empty()), (plain.len(), plain.is_empty()));
                prop_assert_eq!((list.front(), list.back()), (plain.front(), plain.back()));
                for at in [0, 1, plain.len() / 2, plain.len().saturating_sub(1), plain.len()] {
                    let rest = plain.iter().skip(at);
                    prop_assert!(list.iter_from(at).eq(rest));
                    if let Some(item) = plain.get(at) {
                        prop_assert_eq!(&list[at], item);
                        prop_assert_eq!(list.partition_point(|other| other < item), at);
                    }
                }
            }
        }
    }

    #[test]
    fn a_map_of_many_keeps_them_in_small_ones() {
        let mut map: SplitMap<String, usize> = SplitMap::default();
        assert!(map.is_empty() && map.remove("1").is_none());
        let n = 40 * MAP_ENTRIES;
        for item in 0..n {
            assert_eq!(map.insert(item.to_string(), item), None);
            let largest = map.maps.iter().map(HashMap::len).max();
            assert!(item % 997 > 0 || largest < Some(4 * MAP_ENTRIES));
        }
        assert_eq!(map.maps.len(), n / MAP_ENTRIES);
        for item in 0..n {
            let key = item.to_string();
            assert_eq!(map.get(&*key), Some(&item));
            *map.get_mut(&*key).unwrap() += 1;
            assert_eq!(map.insert(key, item), Some(item + 1));
        }
        for item in 0..n / 2 {
            assert_eq!(map.remove(&*item.to_string()), Some(item));
            assert_eq!(map.get(&*item.to_string()), None);
        }
        assert_eq!(map.len, n / 2);
        while map.drop_some() {}
        assert!(map.is_empty() && map.get("1").is_none());
    }
}
