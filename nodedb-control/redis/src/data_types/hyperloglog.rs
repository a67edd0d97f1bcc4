//! HyperLogLog: `PFADD`, `PFCOUNT` and `PFMERGE`.
//!
//! A sketch is a string in the format of Redis, with the same hash function. So it can be copied between the two with
//! `GET` and `SET`, and gives the same counts.
//!
//! | bytes | hold |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1, 3 | 0 if dense or 1 if sparse; unused |
//! | 8 | a cached count, which is always marked as stale here |
//! | the rest, dense | 16,384 registers of 6 bits, lowest bits first |
//! | the rest, sparse | runs: `00nnnnnn` and `01nnnnnn nnnnnnnn` are n + 1 zeros; `1vvvvvnn` is n + 1 times v + 1 |

use bytes::Bytes;
use nodedb_types::budget;

use crate::connection::Client;
use crate::keys::{Answer, Entry, Keys, Kind, fail};
use crate::reply::{OK, Reply};
use crate::together::{ask, ask_all};
use crate::words::Call;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that are left for the value of a register.
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// A longer sketch is stored in the dense form.
const SPARSE_BYTES_MAX: usize = 3000;

struct Sketch(Vec<u8>);

/// MurmurHash64A by Austin Appleby, with the seed that Redis uses.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mixed = |x: u64| x ^ (x >> 47);
    let mut state = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for chunk in bytes.chunks(8) {
        let word = chunk
            .iter()
            .rev()
            .fold(0_u64, |word, byte| word << 8 | u64::from(*byte));
        state ^= match chunk.len() {
            8 => mixed(word.wrapping_mul(FACTOR)).wrapping_mul(FACTOR),
            _ => word,
        };
        state = state.wrapping_mul(FACTOR);
    }
    mixed(mixed(state).wrapping_mul(FACTOR))
}

impl Sketch {
    fn empty() -> Sketch {
        Sketch(vec![0; REGISTERS])
    }

    fn decode(value: &[u8]) -> Answer<Sketch> {
        let mut registers = Vec::with_capacity(REGISTERS);
        match value.split_at_checked(HEADER_BYTES) {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], dense)) if dense.len() == DENSE_BYTES => {
                for bytes in dense.as_chunks::<3>().0 {
                    let bits = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
                    registers.extend([0, 6, 12, 18].map(|shift: u32| (bits >> shift) as u8 & 63));
                }
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], sparse)) => {
                let mut bytes = sparse.iter().map(|byte| usize::from(*byte));
                while registers.len() <= REGISTERS
                    && let Some(byte) = bytes.next()
                {
                    let (value, run) = match byte >> 6 {
                        0 => (0, byte),
                        1 => (0, (byte & 63) << 8 | bytes.next().unwrap_or(0)),
                        _ => ((byte >> 2 & 31) + 1, byte & 3),
                    };
                    registers.resize(registers.len() + run + 1, value as u8);
                }
            }
            _ => return fail("WRONGTYPE Key is not a valid HyperLogLog string value."),
        }
        match registers.len() {
            REGISTERS => Ok(Sketch(registers)),
            _ => fail("INVALIDOBJ Corrupted HLL object detected"),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let header = |form: u8| [&b"HYLL"[..], &[form], &[0; 10], &[0x80]].concat();
        let mut out = header(1);
        for run in self.0.chunk_by(|a, b| a == b) {
            match (run[0], run.len() - 1) {
                (0, more @ ..64) => out.push(more as u8),
                (0, more) => out.extend([0x40 | (more >> 8) as u8, more as u8]),
                (value @ ..=32, _) => {
                    out.extend(
                        run.chunks(4)
                            .map(|part| 0x80 | (value - 1) << 2 | (part.len() - 1) as u8),
                    );
                }
                // The sparse form cannot hold this value.
                _ => out.resize(SPARSE_BYTES_MAX + 1, 0),
            }
            if out.len() > SPARSE_BYTES_MAX {
                let dense = self.0.as_chunks::<4>().0.iter().flat_map(|four| {
                    let bits = four
                        .iter()
                        .rev()
                        .fold(0_u32, |bits, value| bits << 6 | u32::from(*value));
                    bits.to_le_bytes().into_iter().take(3)
                });
                return header(0).into_iter().chain(dense).collect();
            }
        }
        out
    }

    /// Adds an element, and returns whether a register has changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = hash(element);
        let value = (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros() as u8 + 1;
        let register = &mut self.0[hash as usize % REGISTERS];
        let is_greater = value > *register;
        *register = value.max(*register);
        is_greater
    }

    /// The improved estimator of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).
    fn estimate(&self) -> i64 {
        let mut counts = [0.0; 64];
        self.0
            .iter()
            .for_each(|value| counts[usize::from(*value)] += 1.0);
        let m = REGISTERS as f64;
        let start = m * tau((m - counts[VALUE_BITS + 1]) / m);
        let middle = counts[1..=VALUE_BITS]
            .iter()
            .rev()
            .fold(start, |z, count| (z + count) / 2.0);
        let alpha = 0.5 / std::f64::consts::LN_2;
        (alpha * m * m / (middle + m * sigma(counts[0] / m))).round() as i64
    }
}

/// Ertl's correction for registers that are 0.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut weight, mut sum) = (1.0, x);
    loop {
        x *= x;
        let next = sum + x * weight;
        if next == sum {
            return sum;
        }
        (weight, sum) = (weight * 2.0, next);
    }
}

/// Ertl's correction for registers that are full.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut weight, mut sum) = (0.5, 1.0 - x);
    loop {
        x = x.sqrt();
        let next = sum - (1.0 - x).powi(2) * weight;
        if next == sum {
            return sum / 3.0;
        }
        (weight, sum) = (weight / 2.0, next);
    }
}

/// Implements `PFADD`.
pub fn add(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::String)?;
    let mut has_changed = found.is_none();
    let mut sketch = match &found {
        Some(entry) => Sketch::decode(&entry.value)?,
        None => Sketch::empty(),
    };
    for element in budget::ticking(call.rest(2)) {
        has_changed |= sketch.add(element);
    }
    if has_changed {
        let mut entry = Entry::string(sketch.encode());
        entry.expires_us = found.and_then(|old| old.expires_us);
        keys.save(call.word(1), &entry)?;
    }
    Ok(Reply::Integer(i64::from(has_changed)))
}

async fn union(client: &mut Client, keys: &[Bytes]) -> Answer<Sketch> {
    let mut all = Sketch::empty();
    for key in keys {
        if let Some(value) = ask_all(client, "get", key, []).await?.pop() {
            let pairs = all.0.iter_mut().zip(Sketch::decode(&value)?.0);
            pairs.for_each(|(register, other)| *register = other.max(*register));
        }
    }
    Ok(all)
}

/// Implements `PFCOUNT`.
pub async fn count(client: &mut Client, words: &[Bytes]) -> Answer {
    Ok(Reply::Integer(union(client, &words[1..]).await?.estimate()))
}

/// Implements `PFMERGE`.
pub async fn merge(client: &mut Client, words: &[Bytes]) -> Answer {
    let value = Bytes::from(union(client, &words[1..]).await?.encode());
    ask(client, "set", &words[1], [value, "keepttl".into()]).await?;
    Ok(OK)
}
