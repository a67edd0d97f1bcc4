//! The nodes of an ordered index: sorted lists of keys, and the leaves that are made of them.
//!
//! A key is a value and a block of surrogates. So an entry takes at most 8 KiB beside its value, however many
//! rows hold that. The page of a leaf is a list of its entries: the length of the value (2 bytes), the value,
//! and the block as [`crate::index::codec`] describes it.

use nodedb_types::Result;
use nodedb_types::simd::cache::prefetch;

use super::postings::Postings;
use crate::index::codec::{Reader, ids_bytes, read_block_head};
use crate::index::pages::Content;
use crate::index::snapshot::malformed;

/// A key in the B+tree of an ordered index. It consists of the order-preserving bytes of a value, and the number of a block
/// of row ids (or [`BEHIND`]).
pub(super) type Key<'a> = (&'a [u8], u32);

/// A sentinel block number, larger than any real one. The key `(value, BEHIND)` sorts after all index entries for `value`.
pub(super) const BEHIND: u32 = 1 << 16;
/// A sentinel key that sorts before all other keys of an ordered index. Its counterpart `LAST` sorts after all real keys,
/// because every encoded value begins with a small tag byte.
pub(super) const FIRST: Key<'static> = (&[], 0);
pub(super) const LAST: Key<'static> = (&[u8::MAX], 0);

/// The number of keys that [`Node::rank`] loads together, and the number of next keys that [`Node::rank_from`] tries first.
const FANOUT: usize = 8;
const NEAR: usize = 4;

pub(super) fn key_of(value: &[u8], row: u32) -> Key<'_> {
    (value, row >> 16)
}

#[derive(Clone)]
struct Entry<T> {
    start: u32,
    len: u16,
    block: u16,
    item: T,
}

/// A tree node: items sorted by key. The value bytes of all keys share one allocation.
#[derive(Clone)]
pub(super) struct Node<T> {
    values: Vec<u8>,
    /// Bytes of `values` whose entries are gone.
    unused: usize,
    entries: Vec<Entry<T>>,
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Node {
            values: Vec::new(),
            unused: 0,
            entries: Vec::new(),
        }
    }
}

impl<T> Entry<T> {
    fn compare(&self, values: &[u8], other: Key<'_>) -> std::cmp::Ordering {
        let (value, block) = self.key(values);
        crate::store::node::compare(value, other.0).then(block.cmp(&other.1))
    }

    fn key<'a>(&self, values: &'a [u8]) -> Key<'a> {
        (
            &values[self.start as usize..][..usize::from(self.len)],
            u32::from(self.block),
        )
    }
}

impl<T> Node<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn key(&self, at: usize) -> Key<'_> {
        self.entries[at].key(&self.values)
    }

    pub(super) fn item(&self, at: usize) -> &T {
        &self.entries[at].item
    }

    pub(super) fn item_mut(&mut self, at: usize) -> &mut T {
        &mut self.entries[at].item
    }

    /// Binary search for a key. Returns `Ok` with its position, or `Err` with the position at which it would be inserted.
    pub(super) fn search(&self, key: Key<'_>) -> Result<usize, usize> {
        self.entries
            .binary_search_by(|entry| entry.compare(&self.values, key))
    }

    /// Like [`Node::search`], for a key that belongs at the position `from` or shortly behind it.
    #[inline]
    pub(super) fn search_from(&self, from: usize, key: Key<'_>) -> Result<usize, usize> {
        for (at, entry) in (from..).zip(&self.entries[from..]) {
            match entry.compare(&self.values, key) {
                std::cmp::Ordering::Less => {}
                std::cmp::Ordering::Equal => return Ok(at),
                std::cmp::Ordering::Greater => return Err(at),
            }
        }
        Err(self.len())
    }

    /// The position of the first key that is at least `key`, from the position `from` on. It is fast if that key is near.
    pub(super) fn rank_from(&self, from: usize, key: Key<'_>) -> usize {
        let is_less = |entry: &Entry<T>| entry.compare(&self.values, key).is_lt();
        if self.entries.get(from + NEAR).is_some_and(|e| !is_less(e)) {
            return from + self.entries[from..from + NEAR].partition_point(is_less);
        }
        self.rank_far_from(from, key)
    }

    /// The position of the first key that is at least `key`, from the position `low` on.
    ///
    /// It is made for a node that is not in the processor's cache. A binary search would wait for memory twice in each
    /// step. This one loads evenly spaced keys together, and then continues between two of them.
    fn rank_far_from(&self, mut low: usize, key: Key<'_>) -> usize {
        let is_less = |entry: &Entry<T>| entry.compare(&self.values, key).is_lt();
        let mut high = self.len();
        while low < high {
            let step = (high - low).div_ceil(FANOUT);
            let probes = self.entries[low + step - 1..high].iter().step_by(step);
            for entry in probes.clone() {
                prefetch(entry.key(&self.values).0.get(..1).unwrap_or_default());
            }
            low += step * probes.take_while(|entry| is_less(entry)).count();
            high = high.min(low + step - 1);
        }
        low
    }

    /// The number of keys in the node that are smaller than `key`.
    pub(super) fn rank(&self, key: Key<'_>) -> usize {
        self.rank_far_from(0, key)
    }

    /// Whether all keys in the node are smaller than `key`.
    pub(super) fn is_before(&self, key: Key<'_>) -> bool {
        self.entries
            .last()
            .is_none_or(|last| last.compare(&self.values, key).is_lt())
    }

    pub(super) fn insert(&mut self, at: usize, (value, block): Key<'_>, item: T) {
        let entry = Entry {
            start: self.values.len() as u32,
            len: u16::try_from(value.len()).expect("long values are refused before"),
            block: block as u16,
            item,
        };
        // Doubling would leave a third of the buffer pool unused.
        if self.entries.len() == self.entries.capacity() {
            self.entries.reserve_exact(self.entries.len() / 4 + 4);
        }
        if self.values.len() + value.len() > self.values.capacity() {
            self.values
                .reserve_exact(self.values.len() / 4 + value.len());
        }
        self.values.extend_from_slice(value);
        self.entries.insert(at, entry);
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        let entry = self.entries.remove(at);
        self.unused += usize::from(entry.len);
        if self.unused > self.values.len() / 2 {
            *self = self.take_from(0);
        }
        entry.item
    }

    /// Moves the entries from position `at` on into a new node and returns it. Neither node keeps spare capacity.
    pub(super) fn split_off(&mut self, at: usize) -> Node<T> {
        let right = self.take_from(at);
        *self = self.take_from(0);
        right
    }

    fn take_from(&mut self, at: usize) -> Node<T> {
        let mut taken = Node::default();
        taken.entries.reserve_exact(self.len() - at);
        taken.values.reserve_exact(
            self.entries[at..]
                .iter()
                .map(|entry| usize::from(entry.len))
                .sum(),
        );
        for entry in self.entries.drain(at..) {
            taken.insert(taken.len(), entry.key(&self.values), entry.item);
        }
        taken
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.values.capacity() + self.entries.capacity() * size_of::<Entry<T>>()
    }
}

pub(super) fn write_value(value: &[u8], out: &mut Vec<u8>) {
    out.extend((value.len() as u16).to_le_bytes());
    out.extend_from_slice(value);
}

pub(super) fn read_value<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8]> {
    let len = reader.u16()?;
    reader.take(usize::from(len))
}

/// A leaf of an ordered index: sorted keys, each with its rows.
#[derive(Clone, Default)]
pub(super) struct Leaf {
    pub(super) node: Node<Postings>,
    /// The encoded size of the leaf's page, in bytes.
    pub(super) bytes: usize,
    /// Heap bytes of the postings.
    heap: usize,
    /// Whether this copy in memory includes the entries of its insert buffer.
    pub(super) has_buffered: bool,
}

impl Leaf {
    fn entry_bytes(&self, at: usize) -> usize {
        6 + self.node.key(at).0.len() + ids_bytes(self.node.item(at).len())
    }

    fn count_in(&mut self, at: usize) {
        self.bytes += self.entry_bytes(at);
        self.heap += self.node.item(at).heap_bytes();
    }

    fn count_out(&mut self, at: usize) {
        self.bytes -= self.entry_bytes(at);
        self.heap = self.heap.saturating_sub(self.node.item(at).heap_bytes());
    }

    fn push(&mut self, key: Key<'_>, rows: Postings) {
        self.node.insert(self.node.len(), key, rows);
        self.count_in(self.node.len() - 1);
    }

    /// Counts the rows of the keys from `low` (inclusive) to `high` (exclusive).
    pub(super) fn rows(&self, low: Key<'_>, high: Key<'_>) -> u64 {
        let first = self.node.rank(low);
        let entries = first..self.node.rank_from(first, high);
        entries.map(|at| self.node.item(at).len() as u64).sum()
    }

    /// Adds a row under a key. Returns true if it was not there yet.
    pub(super) fn insert(&mut self, key: Key<'_>, row: u16) -> bool {
        self.insert_at(self.node.search(key), key, row)
    }

    /// Like [`Leaf::insert`], for a caller that has searched the key.
    pub(super) fn insert_at(
        &mut self,
        found: Result<usize, usize>,
        key: Key<'_>,
        row: u16,
    ) -> bool {
        let (at, is_new) = match found {
            Ok(at) => {
                self.count_out(at);
                (at, self.node.item_mut(at).insert(row))
            }
            Err(at) => {
                self.node.insert(at, key, Postings::one(row));
                (at, true)
            }
        };
        self.count_in(at);
        is_new
    }

    /// Removes a row from a key. Returns true if it was there.
    pub(super) fn remove(&mut self, key: Key<'_>, row: u16) -> bool {
        let found = self.node.search(key).ok();
        let Some(at) = found.filter(|at| self.node.item(*at).next(row) == Some(row)) else {
            return false;
        };
        self.count_out(at);
        match self.node.item_mut(at) {
            rows if rows.len() > 1 => {
                rows.remove(row);
                self.count_in(at);
            }
            _ => drop(self.node.remove(at)),
        }
        true
    }

    /// Splits a leaf with several entries into two halves of about equal size in bytes. Returns the new right leaf and the
    /// lower bound of its keys.
    ///
    /// `grown` is the key whose entry has just grown. If it is the last key of the tree's last leaf, only that entry moves.
    /// This keeps leaves full under ascending inserts.
    pub(super) fn split(&mut self, grown: Key<'_>, is_last: bool) -> (Leaf, (Vec<u8>, u32)) {
        let last = self.node.len() - 1;
        let is_appended = is_last && self.node.key(last) == grown;
        self.split_keeping(if is_appended { last } else { 1 })
    }

    /// Like [`Leaf::split`], but the first `kept` entries stay in this leaf, even if they are more than half of it. The last
    /// entry always moves.
    pub(super) fn split_keeping(&mut self, kept: usize) -> (Leaf, (Vec<u8>, u32)) {
        let (half, mut at) = (self.bytes / 2, self.node.len() - 1);
        self.count_out(at);
        while at > kept.max(1) && self.bytes > half {
            at -= 1;
            self.count_out(at);
        }
        let mut right = Leaf {
            node: self.node.split_off(at),
            ..Leaf::default()
        };
        (0..right.node.len()).for_each(|at| right.count_in(at));
        // Keys between the two go to the smaller one, or each would split a leaf that one entry fills.
        let (value, block) = match self.node.key(at - 1) {
            (value, block) if self.bytes > right.bytes && block + 1 < BEHIND => (value, block + 1),
            _ => right.node.key(0),
        };
        let first = (value.to_vec(), block);
        (right, first)
    }

    pub(super) fn append(&mut self, next: &Leaf) {
        for at in 0..next.node.len() {
            self.push(next.node.key(at), next.node.item(at).clone());
        }
    }
}

impl Content for Leaf {
    fn encode(&self, out: &mut Vec<u8>) {
        for at in 0..self.node.len() {
            let (value, block) = self.node.key(at);
            write_value(value, out);
            self.node.item(at).encode(block as u16, out);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Leaf> {
        let mut leaf = Leaf::default();
        // An entry takes at least 8 bytes beside its value.
        leaf.node.entries.reserve_exact(reader.left() / 8);
        leaf.node.values.reserve_exact(reader.left());
        while !reader.is_at_end() {
            let value = read_value(reader)?;
            let (block, len) = read_block_head(reader)?;
            let key = (value, u32::from(block));
            if !leaf.node.is_before(key) {
                return Err(malformed("the values of a leaf are not in order"));
            }
            leaf.push(key, Postings::decode(reader, len)?);
        }
        leaf.node.entries.shrink_to_fit();
        leaf.node.values.shrink_to_fit();
        Ok(leaf)
    }

    fn memory(&self) -> usize {
        size_of::<Leaf>() + self.node.heap_bytes() + self.heap
    }
}
