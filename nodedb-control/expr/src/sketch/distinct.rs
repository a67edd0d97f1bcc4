//! How many different values there are: HyperLogLog (Flajolet and others, 2007) with the estimator of Ertl ("New
//! cardinality estimation algorithms for HyperLogLog sketches", 2017), which needs no tables of corrections.
//!
//! A value's hash chooses one of 16,384 registers by its first 14 bits. The register keeps the largest number of leading
//! zeros, plus one, that the other bits of a hash had. While few registers are set, only those are kept.
//!
//! Bytes: kind, version, then either `0` and three bytes per set register (its number, little-endian, and its value), in
//! ascending order, or `1` and a byte per register.

use std::collections::BTreeMap;

use nodedb_types::Result;

use super::invalid;

pub(super) const KIND: u8 = b'H';
const VERSION: u8 = 1;

/// Bits of a hash that choose the register.
const BITS: u32 = 14;
const REGISTERS: usize = 1 << BITS;
/// Largest value of a register.
const VALUE_MAX: u8 = (64 - BITS + 1) as u8;
/// Registers that are kept one by one. Above, a byte for each register takes less memory.
const SPARSE_MAX: usize = 1024;

/// A HyperLogLog sketch, which estimates the number of distinct values.
#[derive(Clone, Debug, PartialEq)]
pub enum Distinct {
    Sparse(BTreeMap<u16, u8>),
    Dense(Vec<u8>),
}

impl Default for Distinct {
    fn default() -> Distinct {
        Distinct::Sparse(BTreeMap::new())
    }
}

impl Distinct {
    /// Adds a value to this approximate distinct count. `hash` is the value's 64-bit hash.
    pub fn add(&mut self, hash: u64) {
        let register = (hash >> (64 - BITS)) as u16;
        let value = ((hash << BITS) | (1 << (BITS - 1))).leading_zeros() as u8 + 1;
        self.raise(register, value);
    }

    fn raise(&mut self, register: u16, value: u8) {
        match self {
            Distinct::Sparse(set) => {
                let own = set.entry(register).or_default();
                *own = value.max(*own);
                if set.len() > SPARSE_MAX {
                    let mut registers = vec![0; REGISTERS];
                    for (register, value) in set {
                        registers[usize::from(*register)] = *value;
                    }
                    *self = Distinct::Dense(registers);
                }
            }
            Distinct::Dense(registers) => {
                let own = &mut registers[usize::from(register)];
                *own = value.max(*own);
            }
        }
    }

    pub fn merge(&mut self, other: &Distinct) {
        match other {
            Distinct::Sparse(set) => {
                for (register, value) in set {
                    self.raise(*register, *value);
                }
            }
            Distinct::Dense(registers) => {
                for (register, value) in (0..).zip(registers) {
                    if *value > 0 {
                        self.raise(register, *value);
                    }
                }
            }
        }
    }

    /// The estimated number of different values.
    pub fn count(&self) -> u64 {
        let mut counts = [0usize; VALUE_MAX as usize + 1];
        match self {
            Distinct::Sparse(set) => {
                counts[0] = REGISTERS - set.len();
                set.values()
                    .for_each(|value| counts[usize::from(*value)] += 1);
            }
            Distinct::Dense(registers) => registers
                .iter()
                .for_each(|value| counts[usize::from(*value)] += 1),
        }
        let registers = REGISTERS as f64;
        let [zeros, between @ .., full] = &counts;
        let mut sum = registers * tau(1.0 - *full as f64 / registers);
        for count in between.iter().rev() {
            sum = 0.5 * (sum + *count as f64);
        }
        sum += registers * sigma(*zeros as f64 / registers);
        (registers * registers / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }

    pub fn bytes(&self) -> usize {
        match self {
            Distinct::Sparse(set) => set.len() * 2 * size_of::<(u16, u8)>(),
            Distinct::Dense(registers) => registers.len(),
        }
    }

    pub(super) fn write(&self) -> Vec<u8> {
        let mut out = vec![KIND, VERSION];
        match self {
            Distinct::Sparse(set) => {
                out.push(0);
                for (register, value) in set {
                    out.extend(register.to_le_bytes());
                    out.push(*value);
                }
            }
            Distinct::Dense(registers) => {
                out.push(1);
                out.extend(registers);
            }
        }
        out
    }

    pub(super) fn read(bytes: &[u8]) -> Result<Distinct> {
        let is_value = |value: u8| value <= VALUE_MAX;
        match bytes {
            [KIND, VERSION, 0, set @ ..] => {
                let (entries, []) = set.as_chunks::<3>() else {
                    return Err(invalid());
                };
                let mut sketch = Distinct::default();
                for [low, high, value] in entries {
                    let register = u16::from_le_bytes([*low, *high]);
                    if usize::from(register) >= REGISTERS || *value == 0 || !is_value(*value) {
                        return Err(invalid());
                    }
                    sketch.raise(register, *value);
                }
                Ok(sketch)
            }
            [KIND, VERSION, 1, registers @ ..]
                if registers.len() == REGISTERS && registers.iter().all(|v| is_value(*v)) =>
            {
                Ok(Distinct::Dense(registers.to_vec()))
            }
            _ => Err(invalid()),
        }
    }
}

/// What registers without a value add to the sum; infinite when none has one.
fn sigma(mut part: f64) -> f64 {
    if part == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, part);
    loop {
        part *= part;
        let before = sum;
        sum += part * power;
        power += power;
        if sum == before {
            return sum;
        }
    }
}

/// What registers with the largest value add to the sum.
fn tau(mut part: f64) -> f64 {
    if part == 0.0 || part == 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - part);
    loop {
        part = part.sqrt();
        let before = sum;
        power *= 0.5;
        sum -= (1.0 - part).powi(2) * power;
        if sum == before {
            return sum / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn numbers_are_near_at_every_size() {
        let mut sketch = Distinct::default();
        assert_eq!(sketch.count(), 0);
        let mut next = 1u64;
        for value in 1..=1_000_000u64 {
            sketch.add(xxh3_64(&value.to_le_bytes()));
            if value == next {
                let error = sketch.count().abs_diff(value) as f64 / value as f64;
                assert!(error < 0.025, "{} for {value}", sketch.count());
                next = next * 3 / 2 + 1;
            }
        }
    }

    #[test]
    fn merging_gives_what_all_values_give() {
        for values in [100u64, 50_000] {
            let (mut whole, mut parts) = (
                Distinct::default(),
                [Distinct::default(), Distinct::default()],
            );
            for value in 0..values {
                let hash = xxh3_64(&value.to_le_bytes());
                whole.add(hash);
                parts[usize::from(value % 50 == 0)].add(hash);
                parts[0].add(hash);
            }
            let [first, mut second] = parts;
            second.merge(&Distinct::read(&first.write()).expect("its own bytes"));
            assert_eq!(second, whole);
        }
        for bytes in [
            &b"H\x01"[..],
            b"H\x01\x00\x01",
            b"H\x01\x01\x01",
            b"H\x01\x00\xff\xff\x01",
        ] {
            assert!(Distinct::read(bytes).is_err());
        }
    }
}
