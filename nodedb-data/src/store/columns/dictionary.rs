//! Dictionary encoding: the distinct texts (*words*) of a column.
//!
//! | form | bytes |
//! |---|---|
//! | any words | the end of each word (4), then their bytes |
//! | short words, all below 256 bytes | where every eighth word begins (4); the length of each (1), with zeros up to a multiple of eight; then their bytes |

use std::ops::Range;

use nodedb_types::simd::cache::prefetch;
use xxhash_rust::xxh3::xxh3_64;

/// Short words from one whose start is stored to the next.
const GROUP: usize = 8;
/// The bits of an entry of the hash table that hold a word's number plus 1. The others are of its hash.
const NUMBER: u32 = (1 << 17) - 1;

/// Builds the dictionary of a column: its distinct byte strings, numbered in order of first appearance.
#[derive(Default)]
pub struct DictionaryBuilder {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    hashes: Vec<u32>,
    /// By hash, with linear probing; a power of two of entries, at most half of them taken.
    table: Vec<u32>,
    longest: usize,
}

#[inline]
pub fn hash(word: &[u8]) -> u32 {
    xxh3_64(word) as u32
}

/// Most words are short, and this is faster for them than a call of `memcmp`.
#[inline(always)]
fn is_same(a: &[u8], b: &[u8]) -> bool {
    #[inline(always)]
    fn at_both_ends<const N: usize>(a: &[u8], b: &[u8]) -> bool {
        a.first_chunk::<N>() == b.first_chunk() && a.last_chunk::<N>() == b.last_chunk()
    }
    match a.len() {
        len if len != b.len() => false,
        1 => a[0] == b[0],
        2..4 => at_both_ends::<2>(a, b),
        4..8 => at_both_ends::<4>(a, b),
        8..16 => at_both_ends::<8>(a, b),
        16..=32 => at_both_ends::<16>(a, b),
        _ => a == b,
    }
}

impl DictionaryBuilder {
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// Whether all texts in the dictionary are shorter than 256 bytes. If so, the dictionary uses the compact encoding with
    /// one-byte lengths.
    pub fn are_short(&self) -> bool {
        self.longest <= usize::from(u8::MAX)
    }

    /// The size of the encoded dictionary, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let count = self.count();
        if self.are_short() {
            self.bytes.len() + count.div_ceil(GROUP) * (4 + GROUP)
        } else {
            self.bytes_max()
        }
    }

    /// Estimates the encoded size in bytes of this dictionary of a column's distinct texts, with 4 bytes of overhead per
    /// text. It is not a strict upper bound: the actual size can be a few bytes larger.
    pub fn bytes_max(&self) -> usize {
        self.bytes.len() + self.count() * 4
    }

    #[inline]
    fn span(&self, word: usize) -> Range<usize> {
        let start = word.checked_sub(1).map_or(0, |before| self.ends[before]);
        start as usize..self.ends[word] as usize
    }

    #[inline]
    pub fn get(&self, word: usize) -> &[u8] {
        &self.bytes[self.span(word)]
    }

    /// Prefetches the hash table slot for `hash` into the CPU cache, to speed up a later lookup of the text with that hash.
    #[inline]
    pub fn prefetch(&self, hash: u32) {
        let place = hash as usize & self.table.len().wrapping_sub(1);
        prefetch(self.table.get(place..=place).unwrap_or_default());
    }

    /// Returns the dictionary number of the text `word`, and adds the text if it is new. The second argument is the text's
    /// [`hash`].
    #[inline]
    pub fn number_of(&mut self, word: &[u8], hash: u32) -> usize {
        if self.table.len() <= self.count() * 2 {
            self.grow();
        }
        let mask = self.table.len() - 1;
        let mut place = hash as usize & mask;
        while let entry @ 1.. = self.table[place] {
            let number = (entry & NUMBER) as usize - 1;
            if (entry ^ hash) & !NUMBER == 0 && is_same(self.get(number), word) {
                return number;
            }
            place = (place + 1) & mask;
        }
        let number = self.count();
        assert!(number < NUMBER as usize, "a row group has fewer rows");
        self.bytes.extend_from_slice(word);
        self.ends.push(self.bytes.len() as u32);
        self.hashes.push(hash);
        self.longest = self.longest.max(word.len());
        self.table[place] = hash & !NUMBER | (number as u32 + 1);
        number
    }

    #[cold]
    fn grow(&mut self) {
        self.table = vec![0; (self.table.len() * 2).max(256)];
        assert!(
            self.table.len() > self.count() * 2,
            "probing finds an empty entry"
        );
        let mask = self.table.len() - 1;
        for (number, hash) in (1..).zip(&self.hashes) {
            let mut place = *hash as usize & mask;
            while self.table[place] != 0 {
                place = (place + 1) & mask;
            }
            self.table[place] = hash & !NUMBER | number;
        }
    }

    /// Encodes the dictionary and appends it to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let begun = out.len();
        let words = 0..self.count();
        if self.are_short() {
            for first in words.clone().step_by(GROUP) {
                out.extend_from_slice(&(self.span(first).start as u32).to_le_bytes());
            }
            let end = out.len() + words.len().next_multiple_of(GROUP);
            out.extend(words.map(|word| self.span(word).len() as u8));
            out.resize(end, 0);
        } else {
            out.extend(self.ends.iter().flat_map(|end| end.to_le_bytes()));
        }
        out.extend_from_slice(&self.bytes);
        assert_eq!(
            out.len() - begun,
            self.encoded_bytes(),
            "the form was chosen by the true size"
        );
    }
}

/// An encoded dictionary of a column's distinct texts, read in place.
#[derive(Clone, Copy)]
pub struct Dictionary<'a> {
    /// The starts of groups, or the ends of words.
    offsets: &'a [[u8; 4]],
    /// Of short words.
    lengths: Option<&'a [[u8; GROUP]]>,
    bytes: &'a [u8],
}

impl<'a> Dictionary<'a> {
    /// Wraps the encoded dictionary of a text column, which starts at `bytes` and has `count` distinct texts. `are_short`
    /// is true if it uses the compact encoding for texts shorter than 256 bytes.
    pub fn new(bytes: &'a [u8], count: usize, are_short: bool) -> Dictionary<'a> {
        let (offsets, lengths) = if are_short {
            (count.div_ceil(GROUP), count.next_multiple_of(GROUP))
        } else {
            (count, 0)
        };
        let (offsets, rest) = bytes.split_at(offsets * 4);
        let (lengths, bytes) = rest.split_at(lengths);
        Dictionary {
            offsets: offsets.as_chunks().0,
            lengths: are_short.then_some(lengths.as_chunks().0),
            bytes,
        }
    }

    /// Returns the text with the dictionary number `word`, which must be less than the number of texts.
    #[inline]
    pub fn get(&self, word: usize) -> &'a [u8] {
        let offset = |at: usize| u32::from_le_bytes(self.offsets[at]) as usize;
        let Some(lengths) = self.lengths else {
            return &self.bytes[word.checked_sub(1).map_or(0, offset)..offset(word)];
        };
        let (group, at) = (word / GROUP, word % GROUP);
        let before = u64::from_le_bytes(lengths[group]) & ((1 << (at * 8)) - 1);
        // The sum of eight bytes: first of pairs, in four lanes of 16 bits, then of the lanes.
        const LOW: u64 = 0x00ff_00ff_00ff_00ff;
        let pairs = (before & LOW) + (before >> 8 & LOW);
        let start = offset(group) + (pairs.wrapping_mul(0x0001_0001_0001_0001) >> 48) as usize;
        &self.bytes[start..start + usize::from(lengths[group][at])]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_byte_of_a_word_counts() {
        for len in 0..40 {
            let word = vec![7; len];
            assert!(is_same(&word, &word) && !is_same(&word, &vec![7; len + 1]));
            for at in 0..len {
                let mut other = word.clone();
                other[at] = 8;
                assert!(!is_same(&word, &other), "byte {at} of {len}");
            }
        }
    }

    proptest! {
        #[test]
        fn words_keep_their_numbers(
            longest in prop::sample::select(vec![3_usize, 256, 300]),
            seeds in prop::collection::vec((0_u8..9, any::<usize>()), 0..600),
            collides: bool,
        ) {
            let all: Vec<Vec<u8>> = seeds.iter().map(|(byte, n)| vec![*byte; n % longest]).collect();
            let (mut builder, mut model) = (DictionaryBuilder::default(), Vec::new());
            for word in &all {
                let number = builder.number_of(word, if collides { hash(word) % 3 } else { hash(word) });
                if !model.contains(&word) {
                    model.push(word);
                }
                prop_assert_eq!(model[number], word);
            }
            let mut bytes = Vec::new();
            builder.encode(&mut bytes);
            prop_assert_eq!(bytes.len(), builder.encoded_bytes());
            let words = Dictionary::new(&bytes, model.len(), builder.are_short());
            for (number, word) in model.into_iter().enumerate() {
                prop_assert_eq!(words.get(number), &word[..]);
            }
        }
    }
}
