//! Bit-packed integers in vectors of [`VECTOR`], each with a zone map.
//!
//! A vector uses frame-of-reference encoding (the distance from its least number) or, if that is
//! smaller, delta encoding (each difference's distance from the least difference). The first form
//! allows random access. The second stores every [`STRIDE`]th number in full and adds up the
//! differences from there.
//!
//! The values are divided by a thousand or a million if that loses nothing, as with times in whole
//! seconds. The few values that need more bits than the rest are *patches*: they are stored
//! separately and have a zero among the packed bits.
//!
//! The headers of all vectors come first, 32 bytes each. Their least and largest numbers are the
//! zone maps. The vectors follow, and then 8 zero bytes, so that every number can be read as a
//! whole word:
//!
//! | at | size | header |
//! |---:|---:|---|
//! | 0 | 8 | least number |
//! | 8 | 8 | largest number |
//! | 16 | 8 | least difference, in the second form |
//! | 24 | 4 | where the vector begins, behind the headers |
//! | 28 | 1 | bits of a number, 0 to 56 or 64 |
//! | 29 | 1 | bit 0: 1 for differences; from bit 1 on: 0, 1 or 2 for a divisor of 1, 1,000 or 1,000,000 |
//! | 30 | 2 | number of patches |
//!
//! A vector holds the full numbers at 0, 128, 256 … (8 bytes each, delta encoding only), then the
//! patches (position 2, value 8), ascending, then the bits.

use std::ops::Range;

/// The number of a column's integers that are bit-packed together and share one zone map (minimum and maximum). Such a
/// group is called a *vector*. It has nothing to do with vector search.
pub const VECTOR: usize = 1024;
/// Numbers of a vector of differences from one that is there as it is to the next.
const STRIDE: usize = 128;
/// Reading one number alone costs as much as so many in a whole vector.
const READ_ALONE: usize = 3;
/// Differences from one of a sample to the next. It is prime, so that it meets no period of the numbers.
const SAMPLE_STEP: usize = 31;
const HEADER_BYTES: usize = 32;
const PATCH_BYTES: usize = 10;
const PADDING: usize = 8;
/// More bits than this may not fit in the word that begins with the number's first byte.
const BITS_MAX: usize = 56;
const DIVISORS: [u64; 3] = [1, 1_000, 1_000_000];

/// Divides numbers by the largest of [`DIVISORS`] that leaves no remainder, and returns its position there.
fn divide(numbers: &mut [u64]) -> usize {
    // A division by a constant is many times faster than by a variable.
    const THOUSAND: u64 = DIVISORS[1];
    let mut divisor = 0;
    while divisor < 2 && numbers.iter().all(|number| number % THOUSAND == 0) {
        numbers.iter_mut().for_each(|number| *number /= THOUSAND);
        divisor += 1;
    }
    divisor
}

fn bits_of(number: u64) -> usize {
    64 - number.leading_zeros() as usize
}

/// How numbers that are not negative are kept.
#[derive(Clone, Copy)]
struct Plan {
    divisor: usize,
    bits: usize,
    patches: usize,
}

impl Plan {
    /// For numbers that are all zero.
    const NOTHING: Plan = Plan {
        divisor: 0,
        bits: 0,
        patches: 0,
    };

    /// The one that takes the fewest bits. The numbers are divided by its divisor.
    fn of(numbers: &mut [u64]) -> Plan {
        let divisor = divide(numbers);
        // Neighbours mostly have one length. Counted in one place, each would wait for the one before.
        let mut counts = [[0_u16; 65]; 4];
        for (at, number) in numbers.iter().enumerate() {
            counts[at % 4][bits_of(*number)] += 1;
        }
        let mut plan = Plan {
            divisor,
            bits: 64,
            patches: 0,
        };
        let mut longer = 0;
        for bits in (0..=64).rev() {
            let candidate = Plan {
                divisor,
                bits,
                patches: longer,
            };
            if bits <= BITS_MAX && candidate.size(numbers.len()) <= plan.size(numbers.len()) {
                plan = candidate;
            }
            longer += usize::from(counts.iter().map(|counts| counts[bits]).sum::<u16>());
        }
        plan
    }

    /// Bits for so many numbers.
    fn size(&self, numbers: usize) -> usize {
        numbers * self.bits + self.patches * PATCH_BYTES * 8
    }

    /// Appends patches and bits of the numbers that [`Plan::of`] has divided.
    fn put(&self, numbers: &mut [u64], out: &mut Vec<u8>) {
        if self.patches > 0 {
            let all = numbers.iter_mut().enumerate();
            for (at, number) in all.filter(|(_, number)| bits_of(**number) > self.bits) {
                out.extend_from_slice(&(at as u16).to_le_bytes());
                out.extend_from_slice(&std::mem::take(number).to_le_bytes());
            }
        }
        pack(numbers.iter().copied(), self.bits, out);
    }
}

fn pack(numbers: impl Iterator<Item = u64>, bits: usize, out: &mut Vec<u8>) {
    if bits == 0 {
        return;
    }
    let (mut word, mut used) = (0u64, 0);
    for number in numbers {
        debug_assert!(bits_of(number) <= bits, "longer numbers are patches");
        word |= number << used;
        used += bits;
        if used >= 64 {
            out.extend_from_slice(&word.to_le_bytes());
            used -= 64;
            word = match used {
                0 => 0,
                _ => number >> (bits - used),
            };
        }
    }
    out.extend_from_slice(&word.to_le_bytes()[..used.div_ceil(8)]);
}

/// Encodes `numbers` for columnar storage, bit-packed in groups of up to 1,024, and appends the result to `out`.
pub fn encode(numbers: &[i64], out: &mut Vec<u8>) {
    let headers_at = out.len();
    let headers = numbers.len().div_ceil(VECTOR) * HEADER_BYTES;
    out.resize(headers_at + headers, 0);
    let vectors_at = out.len();
    let (mut above, mut above_step) = ([0; VECTOR], [0; VECTOR]);
    for (n, vector) in numbers.chunks(VECTOR).enumerate() {
        let at = (out.len() - vectors_at) as u32;
        let len = vector.len();
        let (mut least, mut largest, mut least_step) = (vector[0], vector[0], i64::MAX);
        for pair in vector.windows(2) {
            (least, largest) = (least.min(pair[1]), largest.max(pair[1]));
            least_step = least_step.min(pair[1].wrapping_sub(pair[0]));
        }
        let mut plain = Plan::NOTHING;
        if least < largest {
            for (above, number) in above.iter_mut().zip(vector) {
                *above = number.wrapping_sub(least) as u64;
            }
            plain = Plan::of(&mut above[..len]);
        }
        let step = |pair: &[i64]| pair[1].wrapping_sub(pair[0]).wrapping_sub(least_step) as u64;
        // Numbers in no order have differences as large as they are themselves. A sample shows that.
        let is_short = |pair: &&[i64]| bits_of(step(pair) / DIVISORS[plain.divisor]) < plain.bits;
        let sample = || vector.windows(2).step_by(SAMPLE_STEP);
        let mut stepped = None;
        if sample().filter(is_short).count() * 2 > sample().count() {
            for (above, pair) in above_step[1..].iter_mut().zip(vector.windows(2)) {
                *above = step(pair);
            }
            let whole_bits = len.div_ceil(STRIDE) * 64;
            let is_smaller = |plan: &Plan| plan.size(len) + whole_bits < plain.size(len);
            stepped = Some(Plan::of(&mut above_step[..len])).filter(is_smaller);
        }
        let (plan, is_stepped) = (stepped.unwrap_or(plain), stepped.is_some());
        if is_stepped {
            let whole = vector.iter().step_by(STRIDE);
            whole.for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
            plan.put(&mut above_step[..len], out);
        } else {
            plan.put(&mut above[..len], out);
            least_step = 0;
        }
        let header = &mut out[headers_at + n * HEADER_BYTES..][..HEADER_BYTES];
        header[..8].copy_from_slice(&least.to_le_bytes());
        header[8..16].copy_from_slice(&largest.to_le_bytes());
        header[16..24].copy_from_slice(&least_step.to_le_bytes());
        header[24..28].copy_from_slice(&at.to_le_bytes());
        header[28] = plan.bits as u8;
        header[29] = u8::from(is_stepped) | (plan.divisor as u8) << 1;
        header[30..].copy_from_slice(&(plan.patches as u16).to_le_bytes());
    }
    out.extend_from_slice(&[0; PADDING]);
    debug_assert!(
        numbers
            .last()
            .is_none_or(|last| Integers::new(&out[headers_at..], numbers.len())
                .get(numbers.len() - 1)
                == *last),
        "the last number reads back"
    );
}

/// Numbers of so many bits, eight at a time: these begin with a byte of their own.
fn unpack<const BITS: usize>(packed: &[u8], out: &mut [i64]) {
    for (n, eight) in out.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        // The word of the last one ends before this does.
        let bytes = &packed[n * BITS..][..BITS + 8];
        for (at, number) in eight.iter_mut().enumerate() {
            let word = u64_at(bytes, at * BITS / 8) >> (at * BITS % 8);
            *number = (word & ((1 << BITS) - 1)) as i64;
        }
    }
}

type Unpack = fn(&[u8], &mut [i64]);

macro_rules! unpack_by_bits {
    ($($bits:literal)*) => { [$(unpack::<$bits>),*] };
}

/// By the bits of a number. With none, all are 0; of 64, they are words.
const UNPACK: [Unpack; BITS_MAX + 1] = unpack_by_bits!(
    0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36 37 38
    39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56
);

/// A sequence of bit-packed integers, read in place.
#[derive(Clone, Copy)]
pub struct Integers<'a> {
    headers: &'a [u8],
    vectors: &'a [u8],
    len: usize,
}

/// A vector as its header describes it.
#[derive(Clone, Copy)]
struct Vector<'a> {
    least: i64,
    least_step: i64,
    divisor: u64,
    bits: usize,
    /// For differences: the numbers that are there as they are.
    whole: Option<&'a [u8]>,
    patches: &'a [[u8; PATCH_BYTES]],
    packed: &'a [u8],
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}

fn u16_at(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

impl Vector<'_> {
    /// What the bits have at a place.
    fn bits_at(&self, at: usize) -> u64 {
        if self.bits == 0 {
            return 0;
        }
        let bit = at * self.bits;
        let word = u64_at(self.packed, bit / 8) >> (bit % 8);
        match self.bits {
            64 => word,
            bits => word & ((1 << bits) - 1),
        }
    }

    /// What the bits have, from the first place on.
    fn unpack(&self, out: &mut [i64]) {
        let whole = match UNPACK.get(self.bits) {
            Some(unpack) => {
                let whole = out.len() / 8 * 8;
                unpack(self.packed, &mut out[..whole]);
                whole
            }
            None => 0,
        };
        for (at, number) in out.iter_mut().enumerate().skip(whole) {
            *number = self.bits_at(at) as i64;
        }
    }

    /// Appends the numbers at these places, which ascend and count from the start of the column.
    fn pick(&self, places: &[u32], out: &mut Vec<i64>) {
        let places = places.iter().map(|place| *place as usize % VECTOR);
        let mut patches = self.patches.iter();
        let patch_at = |patch: Option<&[u8; PATCH_BYTES]>| {
            patch.map_or((VECTOR, 0), |patch| (u16_at(patch, 0), u64_at(patch, 2)))
        };
        let mut patch = patch_at(patches.next());
        let mut kept = |at: usize| {
            while patch.0 < at {
                patch = patch_at(patches.next());
            }
            let kept = if patch.0 == at {
                patch.1
            } else {
                self.bits_at(at)
            };
            kept.wrapping_mul(self.divisor) as i64
        };
        let Some(whole) = self.whole else {
            out.extend(places.map(|at| self.least.wrapping_add(kept(at))));
            return;
        };
        // Differences are added up from the previous place, or from a full number if that is nearer.
        let (mut reached, mut number) = (0, u64_at(whole, 0) as i64);
        out.extend(places.map(|at| {
            if reached / STRIDE < at / STRIDE {
                reached = at / STRIDE * STRIDE;
                number = u64_at(whole, at / STRIDE * 8) as i64;
            }
            while reached < at {
                reached += 1;
                number = number.wrapping_add(kept(reached).wrapping_add(self.least_step));
            }
            number
        }));
    }

    /// The sum of what is kept at these places.
    fn sum(&self, from: usize, to: usize) -> u64 {
        let packed = (from..to).fold(0u64, |sum, at| sum.wrapping_add(self.bits_at(at)));
        let first = self
            .patches
            .partition_point(|patch| u16_at(patch, 0) < from);
        let patches = self.patches[first..]
            .iter()
            .take_while(|patch| u16_at(*patch, 0) < to);
        let sum = patches.fold(packed, |sum, patch| sum.wrapping_add(u64_at(patch, 2)));
        sum.wrapping_mul(self.divisor)
    }
}

impl<'a> Integers<'a> {
    /// Wraps the `len` encoded integers at the start of `bytes`.
    pub fn new(bytes: &'a [u8], len: usize) -> Integers<'a> {
        let (headers, vectors) = bytes.split_at(len.div_ceil(VECTOR) * HEADER_BYTES);
        Integers {
            headers,
            vectors,
            len,
        }
    }

    fn header(&self, number: usize) -> &'a [u8] {
        &self.headers[number * HEADER_BYTES..][..HEADER_BYTES]
    }

    /// Numbers of a vector.
    fn length(&self, number: usize) -> usize {
        VECTOR.min(self.len - number * VECTOR)
    }

    fn vector(&self, number: usize) -> Vector<'a> {
        let header = self.header(number);
        let at = u32::from_le_bytes(header[24..28].try_into().expect("4 bytes")) as usize;
        let is_stepped = header[29] & 1 == 1;
        let whole_bytes = if is_stepped {
            self.length(number).div_ceil(STRIDE) * 8
        } else {
            0
        };
        let (whole, rest) = self.vectors[at..].split_at(whole_bytes);
        let (patches, packed) = rest.split_at(u16_at(header, 30) * PATCH_BYTES);
        Vector {
            least: u64_at(header, 0) as i64,
            least_step: u64_at(header, 16) as i64,
            divisor: DIVISORS[usize::from(header[29] >> 1)],
            bits: usize::from(header[28]),
            whole: is_stepped.then_some(whole),
            patches: patches.as_chunks().0,
            packed,
        }
    }

    /// Returns the integer at position `at`, which must be less than the length.
    pub fn get(&self, at: usize) -> i64 {
        debug_assert!(at < self.len, "the number exists");
        let vector = self.vector(at / VECTOR);
        let at = at % VECTOR;
        let Some(whole) = vector.whole else {
            return vector.least.wrapping_add(vector.sum(at, at + 1) as i64);
        };
        let from = at / STRIDE * STRIDE;
        let least = vector.least_step.wrapping_mul((at - from) as i64);
        let above = vector.sum(from + 1, at + 1) as i64;
        let whole = u64_at(whole, at / STRIDE * 8) as i64;
        whole.wrapping_add(least).wrapping_add(above)
    }

    /// Decodes one group of integers and appends them to `out`. The sequence is bit-packed in groups of up to [`VECTOR`]
    /// integers, and `number` is the index of the group.
    pub fn read(&self, number: usize, out: &mut Vec<i64>) {
        let vector = self.vector(number);
        let (len, first) = (self.length(number), out.len());
        out.resize(first + len, 0);
        let found = &mut out[first..];
        vector.unpack(found);
        for patch in vector.patches {
            found[u16_at(patch, 0)] = u64_at(patch, 2) as i64;
        }
        let divisor = vector.divisor as i64;
        let Some(whole) = vector.whole else {
            if divisor > 1 {
                found.iter_mut().for_each(|n| *n = n.wrapping_mul(divisor));
            }
            found
                .iter_mut()
                .for_each(|n| *n = n.wrapping_add(vector.least));
            return;
        };
        let mut last = u64_at(whole, 0) as i64;
        found[0] = last;
        for number in &mut found[1..] {
            let step = number.wrapping_mul(divisor).wrapping_add(vector.least_step);
            last = last.wrapping_add(step);
            *number = last;
        }
    }

    /// Appends the integers in a range of positions to `out`.
    pub fn read_run(&self, run: Range<usize>, out: &mut Vec<i64>) {
        debug_assert!(run.end <= self.len, "the numbers exist");
        let mut from = run.start;
        while from < run.end {
            let (number, skipped) = (from / VECTOR, from % VECTOR);
            let end = run.end.min((number + 1) * VECTOR);
            let begun = out.len();
            self.read(number, out);
            if skipped > 0 {
                out.copy_within(begun + skipped.., begun);
            }
            out.truncate(begun + end - from);
            from = end;
        }
    }

    /// Appends the integers at the ascending positions `places` to `out`.
    pub fn read_each(&self, places: &[u32], out: &mut Vec<i64>) {
        debug_assert!(places.is_sorted(), "positions ascend");
        let (mut numbers, mut left) = (Vec::new(), places);
        while let Some(&first) = left.first() {
            let number = first as usize / VECTOR;
            let some;
            (some, left) =
                left.split_at(left.partition_point(|at| *at as usize / VECTOR == number));
            let vector = self.vector(number);
            // One number of a vector of differences is a sum of many.
            let span = (some[some.len() - 1] - first) as usize;
            let steps = match vector.whole {
                Some(_) => (span + STRIDE / 2).min(some.len() * STRIDE / 2),
                None => some.len(),
            };
            if steps * READ_ALONE < VECTOR {
                vector.pick(some, out);
                continue;
            }
            numbers.clear();
            self.read(number, &mut numbers);
            out.extend(some.iter().map(|place| numbers[*place as usize % VECTOR]));
        }
    }

    /// Returns the minimum and the maximum of one group of integers. The sequence is bit-packed in groups of up to 1,024
    /// integers, and `number` is the index of the group.
    pub fn zone_map(&self, number: usize) -> (i64, i64) {
        let header = self.header(number);
        (u64_at(header, 0) as i64, u64_at(header, 8) as i64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn check(numbers: &[i64]) -> usize {
        let mut bytes = vec![];
        encode(numbers, &mut bytes);
        let found = Integers::new(&bytes, numbers.len());
        let mut all = Vec::new();
        for (n, vector) in numbers.chunks(VECTOR).enumerate() {
            found.read(n, &mut all);
            let bounds = (*vector.iter().min().unwrap(), *vector.iter().max().unwrap());
            assert_eq!(found.zone_map(n), bounds);
        }
        assert_eq!(all, numbers);
        let each: Vec<i64> = (0..numbers.len()).map(|at| found.get(at)).collect();
        assert_eq!(each, numbers);
        for (period, length) in [(2, 1), (7, 1), (500, 1), (700, 150), (1024, 3)] {
            let places = (0..numbers.len() as u32).filter(|at| (at + 600) % period < length);
            let (places, mut some) = (places.collect::<Vec<_>>(), Vec::new());
            found.read_each(&places, &mut some);
            assert!(
                some.iter()
                    .eq(places.iter().map(|at| &numbers[*at as usize]))
            );
        }
        bytes.len()
    }

    #[test]
    fn regular_numbers_take_few_bytes() {
        assert_eq!(check(&[]), 8);
        assert_eq!(check(&[7; 3000]), 3 * 32 + 8);
        let times: Vec<i64> = (0..3000).map(|n| 1_700_000_000_000 + n * 250).collect();
        assert_eq!(check(&times), 3 * 32 + (8 + 8 + 8) * 8 + 8);
        let few: Vec<i64> = (0..2048).map(|n| n * 7919 % 5 - 2).collect();
        assert_eq!(check(&few), 2 * (32 + 1024 * 3 / 8) + 8);
        let seconds: Vec<i64> = (0..1024).map(|n| n * 7919 % 8 * 1_000_000).collect();
        assert_eq!(check(&seconds), 32 + 1024 * 3 / 8 + 8);
        // One statement's keys follow one another, with a gap to the next one's.
        let keys: Vec<i64> = (0..1024).map(|n| n + n / 100 * 60_000).collect();
        assert_eq!(check(&keys), 32 + 8 * 8 + 10 * 10 + 8);
        check(&[i64::MIN, i64::MAX, 0, -1, i64::MAX, i64::MIN]);
        check(&[0, 1 << 56, (1 << 57) - 1]);
    }

    proptest! {
        #[test]
        fn numbers_come_back(
            kind in 0u32..4,
            shift in 0u32..64,
            words in prop::collection::vec(any::<i64>(), 0..2100),
        ) {
            let mut sum = 0i64;
            let numbers = words.iter().map(|word| {
                let number = word >> shift;
                sum = sum.wrapping_add(number);
                match kind {
                    0 => number,
                    1 => sum,
                    // Most are small.
                    2 if word % 50 != 0 => word & 7,
                    2 => number,
                    _ => (number >> 20).wrapping_mul(1000),
                }
            });
            check(&numbers.collect::<Vec<_>>());
        }
    }
}
