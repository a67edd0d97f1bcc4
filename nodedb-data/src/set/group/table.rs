//! The hash table of a grouping: finds the group of each row of a batch.
//!
//! If a row's keys fit, they are encoded in one 128-bit number: NULL flags in the lowest byte, then
//! the values, texts with their length. Longer keys are bytes in an arena, and the number points to
//! them. So most look-ups compare only numbers. The table uses open addressing. A slot has 32 bits
//! of the hash and the group's number, so growing does not read the keys.
//!
//! A large table is not in the processor's nearest caches. So rows are looked up some at a time, and their slots, keys
//! and bytes are prefetched in stages (Chen, Ailamaki, Gibbons and Mowry, "Improving Hash Join Performance through
//! Prefetching", 2004).

use std::sync::Arc;

use arrow::array::types::Int32Type;
use arrow::array::{Array, ArrayRef, AsArray, StringArray};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::DataType as Arrow;
use nodedb_types::simd::cache::prefetch;
use nodedb_types::{Failure, Result};
use xxhash_rust::xxh3::xxh3_64;

use crate::set::context::Context;

/// Bytes of a short key; the highest byte of its number is 0.
const SHORT_BYTES: usize = 15;
/// Keys whose NULLs fit a short key's lowest byte.
const SHORT_KEYS: usize = 8;
/// The highest bit of a number that names bytes of the arena.
const LONG: u128 = 1 << 127;
/// Stands for the length of a key that is none.
const TOO_LONG: u8 = u8::MAX;
/// Slots of a new table.
const SLOTS_MIN: usize = 1024;
/// Slots that are moved to a larger table for a unit.
const SLOTS_PER_UNIT: usize = 32;
/// Rows that are looked up together.
const LOOKUP_ROWS: usize = 32;
/// Minimum number of groups for prefetching.
const PREFETCHED_MIN: usize = 1024;
/// The most combinations of the words of several keys whose groups are remembered.
const COMBINATIONS_MAX: usize = 1 << 14;
/// In place of the group of a word: it was not seen yet, or is being looked up.
const UNSEEN: u32 = u32::MAX;
const PENDING: u32 = u32::MAX - 1;

/// The hash table that maps grouping keys to group numbers. Groups are numbered in order of first appearance.
pub(super) struct Table {
    /// Hash in the high half, group and one in the low; 0 is free. A power of two.
    slots: Vec<u64>,
    keys: Vec<u128>,
    arena: Vec<u8>,
    /// The keys of the batch at hand, and how many bytes of each are used.
    packed: Vec<u128>,
    used: Vec<u8>,
    /// The long keys of the rows that are looked up together, as the arena has them.
    long: Vec<u8>,
    /// Where all keys are words: the dictionaries of the last batch, and the group of each combination of their words.
    /// NULL counts as the last word of each dictionary.
    words: Option<(Vec<ArrayRef>, Vec<u32>)>,
}

/// The key of a row that is looked up.
#[derive(Clone, Copy, Default)]
struct Probe {
    /// That of a long one says where it stands in [`Table::long`].
    key: u128,
    hash: u32,
    row: u32,
}

/// A key column of a batch, as bytes.
enum Bytes {
    /// So many for each value.
    Fixed(Buffer, usize),
    Variable(OffsetBuffer<i32>, Buffer),
    /// Numbers of texts.
    Words(ScalarBuffer<i32>, StringArray),
}

struct Key {
    bytes: Bytes,
    nulls: Option<NullBuffer>,
}

impl Key {
    fn new(array: &ArrayRef) -> Result<Key> {
        let bytes = match array.data_type() {
            Arrow::Boolean => {
                let values = array.as_boolean().values().iter();
                Bytes::Fixed(values.map(u8::from).collect::<Vec<_>>().into(), 1)
            }
            Arrow::Utf8 => {
                let (offsets, values, _) = array.as_string::<i32>().clone().into_parts();
                Bytes::Variable(offsets, values)
            }
            Arrow::Dictionary(..) => {
                let texts = array.as_dictionary::<Int32Type>();
                let words = texts.values().as_string::<i32>().clone();
                Bytes::Words(texts.keys().values().clone(), words)
            }
            Arrow::Binary => {
                let (offsets, values, _) = array.as_binary::<i32>().clone().into_parts();
                Bytes::Variable(offsets, values)
            }
            Arrow::LargeBinary => {
                let (offsets, values, _) = array.as_binary::<i64>().clone().into_parts();
                let offsets = offsets.iter().map(|end| i32::try_from(*end));
                let offsets = offsets.collect::<std::result::Result<Vec<_>, _>>();
                let offsets =
                    offsets.map_err(|_| Failure::internal("a batch of more than 2 GiB"))?;
                Bytes::Variable(OffsetBuffer::new(offsets.into()), values)
            }
            other => {
                let width = match other {
                    Arrow::FixedSizeBinary(width) => usize::try_from(*width).ok(),
                    other => other.primitive_width(),
                };
                let data = array.to_data();
                let (Some(width), Some(buffer)) = (width, data.buffers().first()) else {
                    return Err(Failure::internal(format!("groups by values of {other}")));
                };
                Bytes::Fixed(buffer.slice(data.offset() * width), width)
            }
        };
        Ok(Key {
            bytes,
            nulls: array
                .nulls()
                .filter(|nulls| nulls.null_count() > 0)
                .cloned(),
        })
    }

    fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    fn value(&self, row: usize) -> &[u8] {
        match &self.bytes {
            Bytes::Fixed(bytes, width) => &bytes[row * width..][..*width],
            Bytes::Variable(offsets, bytes) => {
                &bytes[offsets[row] as usize..offsets[row + 1] as usize]
            }
            Bytes::Words(numbers, words) => words.value(numbers[row] as usize).as_bytes(),
        }
    }
}

/// The first 16 bytes as a number.
fn number(bytes: &[u8]) -> u128 {
    let bytes = &bytes[..bytes.len().min(16)];
    // Two loads that overlap are faster than a copy of any length.
    if let (Some(first), Some(last)) = (bytes.first_chunk(), bytes.last_chunk()) {
        let [first, last] = [first, last].map(|word| u128::from(u64::from_le_bytes(*word)));
        return first | last << (8 * (bytes.len() - 8));
    }
    let bytes = bytes.iter().rev();
    bytes
        .fold(0, |all, byte| all << 8 | u64::from(*byte))
        .into()
}

/// The long key with this number, in the bytes that it refers to.
fn long_key(bytes: &[u8], key: u128) -> &[u8] {
    let rest = &bytes[(key ^ LONG) as usize..];
    let len = rest.first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
    &rest[..len as usize]
}

/// What [`Table::pack`] makes of one row's keys.
fn packed(keys: &[Key], row: usize) -> u128 {
    if keys.len() > SHORT_KEYS {
        return LONG;
    }
    let (mut packed, mut used) = (0, 1);
    for (at, key) in keys.iter().enumerate() {
        if key.is_null(row) {
            packed |= 1 << at;
            continue;
        }
        let value = key.value(row);
        let (value, len) = match key.bytes {
            Bytes::Fixed(..) => (number(value), value.len()),
            _ => (
                number(value) << 8 | value.len() as u128 & 0xff,
                value.len() + 1,
            ),
        };
        if used + len > SHORT_BYTES {
            return LONG;
        }
        packed |= value << (8 * used);
        used += len;
    }
    packed
}

/// The two halves of a product folded together (as wyhash mixes).
fn hash(key: u128) -> u64 {
    let low = key as u64 ^ 0x9e37_79b9_7f4a_7c15;
    let high = (key >> 64) as u64 ^ 0xe703_7ed1_a0b4_28db;
    let product = u128::from(low) * u128::from(high);
    let folded = product as u64 ^ (product >> 64) as u64;
    // Keys whose halves differ in few bits must not meet in the low ones.
    let product = u128::from(folded ^ low) * 0xa076_1d64_78bd_642f;
    product as u64 ^ (product >> 64) as u64
}

impl Table {
    pub(super) fn new() -> Table {
        Table {
            slots: Vec::new(),
            keys: Vec::new(),
            arena: Vec::new(),
            packed: Vec::new(),
            used: Vec::new(),
            long: Vec::new(),
            words: None,
        }
    }

    /// The number of groups so far.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Bytes on the heap.
    pub(super) fn bytes(&self) -> usize {
        self.slots.capacity() * 8
            + self.keys.capacity() * 16
            + self.arena.capacity()
            + self.long.capacity()
    }

    /// Grows the table so that it has room for `groups` more groups. The rehashing is spread over turns.
    pub(super) async fn reserve(&mut self, groups: usize, cx: &Context) -> Result<()> {
        let wanted = ((self.len() + groups) * 2).next_power_of_two();
        if wanted <= self.slots.len() {
            return Ok(());
        }
        let mut slots = vec![0; wanted.max(SLOTS_MIN)];
        for old in self.slots.chunks(SLOTS_PER_UNIT * 64) {
            for slot in old.iter().filter(|slot| **slot != 0) {
                let mask = slots.len() - 1;
                let mut at = (slot >> 32) as usize & mask;
                while slots[at] != 0 {
                    at = (at + 1) & mask;
                }
                slots[at] = *slot;
            }
            cx.spend((old.len() / SLOTS_PER_UNIT) as u32).await?;
        }
        self.slots = slots;
        Ok(())
    }

    /// Appends the group number of each row to `groups`, and appends the rows that start a new group to `new`. The table
    /// must have room for one new group per row.
    pub(super) fn find(
        &mut self,
        keys: &[ArrayRef],
        rows: usize,
        groups: &mut Vec<u32>,
        new: &mut Vec<u32>,
    ) -> Result<()> {
        let coded = keys.iter().map(|key| key.as_dictionary_opt::<Int32Type>());
        if let Some(coded) = coded.collect::<Option<Vec<_>>>()
            && let Some(combinations) =
                (coded.iter()).try_fold(1usize, |all, key| all.checked_mul(key.values().len() + 1))
            && (keys.len() == 1 || combinations <= COMBINATIONS_MAX)
        {
            return self.find_words(keys, combinations, groups, new);
        }
        let keys = keys.iter().map(Key::new).collect::<Result<Vec<_>>>()?;
        self.pack(&keys, rows);
        let packed = std::mem::take(&mut self.packed);
        let rows = packed.iter().copied().enumerate();
        self.look_up(&keys, rows, new, |_, group| groups.push(group));
        self.packed = packed;
        Ok(())
    }

    /// [`Table::find`] where all keys are dictionary arrays. Each combination of words is looked up once.
    fn find_words(
        &mut self,
        texts: &[ArrayRef],
        combinations: usize,
        groups: &mut Vec<u32>,
        new: &mut Vec<u32>,
    ) -> Result<()> {
        let coded = texts.iter().map(|key| key.as_dictionary::<Int32Type>());
        let words = Vec::from_iter(coded.clone().map(|key| key.values().clone()));
        let is_same = |own: &[ArrayRef]| {
            own.len() == words.len() && own.iter().zip(&words).all(|(a, b)| Arc::ptr_eq(a, b))
        };
        let known = self.words.take().filter(|(own, _)| is_same(own));
        let mut known = known.map_or_else(|| vec![UNSEEN; combinations], |(_, known)| known);
        let keys = texts.iter().map(Key::new).collect::<Result<Vec<_>>>()?;
        let begun = groups.len();
        groups.resize(begun + texts[0].len(), 0);
        // The combination of each row, until it is replaced by the group.
        let found = &mut groups[begun..];
        for (key, coded) in keys.iter().zip(coded) {
            let (null, numbers) = (coded.values().len() as u32, coded.keys().values());
            for (own, word) in found.iter_mut().zip(numbers) {
                *own = (*own * (null + 1)).wrapping_add(*word as u32);
            }
            for nulls in key.nulls.iter().map(|valid| !valid.inner()) {
                for row in nulls.set_indices() {
                    found[row] = found[row].wrapping_sub(numbers[row] as u32) + null;
                }
            }
        }
        let (mut firsts, mut count) = (vec![0; found.len()], 0);
        for (row, word) in found.iter().enumerate() {
            let group = &mut known[*word as usize];
            firsts[count] = row;
            count += usize::from(*group == UNSEEN);
            *group = PENDING.min(*group);
        }
        let rows = firsts[..count]
            .iter()
            .map(|row| (*row, packed(&keys, *row)));
        self.look_up(&keys, rows, new, |row, group| {
            known[found[row] as usize] = group;
        });
        for word in found {
            *word = known[*word as usize];
        }
        self.words = Some((words, known));
        Ok(())
    }

    /// Shows `found` the group of each row, in their order. `rows`: each with the number of its keys.
    fn look_up(
        &mut self,
        keys: &[Key],
        mut rows: impl Iterator<Item = (usize, u128)>,
        new: &mut Vec<u32>,
        mut found: impl FnMut(usize, u32),
    ) {
        let mut all = [Probe::default(); LOOKUP_ROWS];
        loop {
            self.long.clear();
            let mut count = 0;
            for (probe, (row, key)) in all.iter_mut().zip(&mut rows) {
                *probe = self.probe(keys, row, key);
                count += 1;
            }
            let some = &all[..count];
            if self.len() >= PREFETCHED_MIN {
                self.prefetch(some);
            }
            let mut last = None;
            for probe in some {
                let group = match last {
                    Some((key, group)) if key == probe.key => group,
                    _ => self.group_of(probe, new),
                };
                last = Some((probe.key, group));
                found(probe.row as usize, group);
            }
            if count < LOOKUP_ROWS {
                return;
            }
        }
    }

    #[inline(always)]
    fn probe(&mut self, keys: &[Key], row: usize, key: u128) -> Probe {
        let (key, hash) = match key {
            LONG => {
                let begun = self.long.len();
                write_long(keys, row, &mut self.long);
                (LONG | begun as u128, xxh3_64(&self.long[begun..]))
            }
            short => (short, hash(short)),
        };
        Probe {
            key,
            hash: (hash >> 32) as u32,
            row: row as u32,
        }
    }

    /// Begins to load what [`Table::group_of`] will read.
    fn prefetch(&self, some: &[Probe]) {
        let at = |probe: &Probe| probe.hash as usize & (self.slots.len() - 1);
        let group = |probe| (self.slots[at(probe)] as u32).saturating_sub(1) as usize;
        for probe in some {
            prefetch(&self.slots[at(probe)..][..1]);
        }
        for probe in some {
            prefetch(&self.keys[group(probe)..][..1]);
        }
        for probe in some.iter().filter(|probe| probe.key & LONG != 0) {
            let known = self.keys[group(probe)];
            if known & LONG != 0 {
                let rest = &self.arena[(known ^ LONG) as usize..];
                // Most keys lie in the line of their start and the next one.
                prefetch(&rest[..rest.len().min(65)]);
            }
        }
    }

    #[inline(always)]
    fn group_of(&mut self, probe: &Probe, new: &mut Vec<u32>) -> u32 {
        let mask = self.slots.len() - 1;
        let mut at = probe.hash as usize & mask;
        loop {
            let slot = self.slots[at];
            if slot == 0 {
                new.push(probe.row);
                return self.begin_group(probe, at);
            }
            let group = slot as u32 - 1;
            if (slot >> 32) as u32 == probe.hash && self.is_key_of(probe.key, group) {
                return group;
            }
            at = (at + 1) & mask;
        }
    }

    /// `at`: a free slot.
    fn begin_group(&mut self, probe: &Probe, at: usize) -> u32 {
        let mut key = probe.key;
        if key & LONG != 0 {
            let begun = self.arena.len();
            self.arena.extend_from_slice(long_key(&self.long, key));
            key = LONG | begun as u128;
        }
        let group = self.keys.len() as u32;
        self.keys.push(key);
        self.slots[at] = u64::from(probe.hash) << 32 | u64::from(group + 1);
        group
    }

    /// Whether a group has the key of a row that is looked up.
    #[inline(always)]
    fn is_key_of(&self, key: u128, group: u32) -> bool {
        let known = self.keys[group as usize];
        match key & known & LONG {
            0 => key == known,
            _ => long_key(&self.long, key) == long_key(&self.arena, known),
        }
    }

    /// The number of each row's key; [`LONG`] for those that are too long for one.
    fn pack(&mut self, keys: &[Key], rows: usize) {
        self.packed.clear();
        if keys.len() > SHORT_KEYS {
            self.packed.resize(rows, LONG);
            return;
        }
        self.packed.resize(rows, 0);
        self.used.clear();
        self.used.resize(rows, 1);
        for (at, key) in keys.iter().enumerate() {
            let null = 1 << at;
            match &key.bytes {
                Bytes::Fixed(bytes, 8) => {
                    let (words, _) = bytes.as_chunks::<8>();
                    let word = |row: usize| u64::from_le_bytes(words[row]).into();
                    self.append(key, null, |row| (word(row), 8));
                }
                Bytes::Fixed(bytes, 4) => {
                    let (words, _) = bytes.as_chunks::<4>();
                    let word = |row: usize| u32::from_le_bytes(words[row]).into();
                    self.append(key, null, |row| (word(row), 4));
                }
                Bytes::Fixed(bytes, 2) => {
                    let (words, _) = bytes.as_chunks::<2>();
                    self.append(key, null, |row| (u16::from_le_bytes(words[row]).into(), 2));
                }
                Bytes::Fixed(bytes, 1) => self.append(key, null, |row| (bytes[row].into(), 1)),
                Bytes::Fixed(_, width) => {
                    self.append(key, null, |row| (number(key.value(row)), *width));
                }
                Bytes::Words(numbers, words) => {
                    let text = |value: &[u8]| {
                        (
                            (number(value) << 8) | (value.len() as u128 & 0xff),
                            value.len() + 1,
                        )
                    };
                    if words.len() < rows {
                        let words = (0..words.len()).map(|at| text(words.value(at).as_bytes()));
                        let words: Vec<_> = words.collect();
                        self.append(key, null, |row| words[numbers[row] as usize]);
                    } else {
                        self.append(key, null, |row| text(key.value(row)));
                    }
                }
                Bytes::Variable(offsets, bytes) => self.append(key, null, |row| {
                    let (from, to) = (offsets[row] as usize, offsets[row + 1] as usize);
                    let len = to - from;
                    let value = match bytes.get(from..from + 16) {
                        // One load instead of as many as there are bytes.
                        Some(more) if len < SHORT_BYTES => number(more) & ((1 << (8 * len)) - 1),
                        _ => number(&bytes[from..to]),
                    };
                    ((value << 8) | (len as u128 & 0xff), len + 1)
                }),
            }
        }
        for (packed, used) in self.packed.iter_mut().zip(&self.used) {
            if *used == TOO_LONG {
                *packed = LONG;
            }
        }
    }

    /// Puts a value and its length behind what each row's key has already.
    fn append(&mut self, key: &Key, null: u128, value: impl Fn(usize) -> (u128, usize)) {
        let all = self.packed.iter_mut().zip(&mut self.used);
        for (row, (packed, used)) in all.enumerate() {
            if key.is_null(row) {
                *packed |= null;
                continue;
            }
            let (value, len) = value(row);
            let end = usize::from(*used) + len;
            if end > SHORT_BYTES {
                *used = TOO_LONG;
                continue;
            }
            // A shift of 128 bits by a variable is slow, and most groupings have one key.
            *packed |= if *used == 1 {
                value << 8
            } else {
                value << (8 * *used)
            };
            *used = end as u8;
        }
    }
}

/// Appends a row's keys, after their length.
fn write_long(keys: &[Key], row: usize, out: &mut Vec<u8>) {
    let begun = out.len();
    out.extend([0; 4]);
    for key in keys {
        out.push(u8::from(key.is_null(row)));
        if key.is_null(row) {
            continue;
        }
        let value = key.value(row);
        if !matches!(key.bytes, Bytes::Fixed(..)) {
            out.extend((value.len() as u32).to_le_bytes());
        }
        out.extend_from_slice(value);
    }
    let len = (out.len() - begun) as u32;
    out[begun..begun + 4].copy_from_slice(&len.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use arrow::array::{DictionaryArray, Int32Array};
    use proptest::prelude::*;

    use super::*;

    /// Texts of all lengths around that of a short key, and NULL for 0.
    fn text(number: i32) -> Option<String> {
        (number > 0).then(|| format!("{number:0>0$}", number as usize % 40))
    }

    /// The texts of `numbers`, as a dictionary array if `words` are given.
    fn key(numbers: &[i32], words: Option<&ArrayRef>) -> ArrayRef {
        let Some(words) = words else {
            return Arc::new(numbers.iter().map(|n| text(*n)).collect::<StringArray>());
        };
        let numbers = numbers.iter().map(|n| Some(*n).filter(|n| *n > 0));
        Arc::new(DictionaryArray::new(
            numbers.collect::<Int32Array>(),
            words.clone(),
        ))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// A number stands for its digits in the base `words`, each of which is one key.
        #[test]
        fn groups_are_numbered_as_they_are_met(
            (words, count) in prop::sample::select(vec![(3000, 1), (55, 2), (15, 3)]),
            batches in prop::collection::vec((any::<bool>(), prop::collection::vec(0..3000, 0..1500)), 1..6),
        ) {
            let all = (0..words).map(|number| text(number).unwrap_or_default());
            let dictionary: ArrayRef = Arc::new(StringArray::from_iter_values(all));
            let mut table = Table::new();
            table.slots = vec![0; 8192];
            let mut model = HashMap::new();
            for (is_by_word, mut numbers) in batches {
                numbers.extend([0, 7, 7, 0]);
                let keys = Vec::from_iter((0..count).map(|at| {
                    let digits = numbers.iter().map(|n| n / i32::pow(words, at) % words);
                    key(&Vec::from_iter(digits), is_by_word.then_some(&dictionary))
                }));
                let (mut groups, mut new) = (Vec::new(), Vec::new());
                table.find(&keys, numbers.len(), &mut groups, &mut new).unwrap();
                let mut wanted = (Vec::new(), Vec::new());
                for (row, number) in numbers.iter().enumerate() {
                    let next = model.len() as u32;
                    wanted.0.push(*model.entry(*number).or_insert_with(|| {
                        wanted.1.push(row as u32);
                        next
                    }));
                }
                prop_assert_eq!((groups, new), wanted);
            }
        }
    }
}
