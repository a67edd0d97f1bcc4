//! Percentiles with a bounded relative error: DDSketch (Masson, Rim and Lee, 2019).
//!
//! Values are counted in buckets whose bounds grow by a constant factor. A percentile is the middle of the bucket in
//! which it lies, which is at most 1 % away. Unlike in the paper, buckets are never joined: a double has at most some
//! 73,000 of them on either side of 0, and only those with values are kept. So the bound always holds.
//!
//! Bytes: kind, version, number of buckets; then for each bucket in ascending order the distance of its number to the
//! one before and its count, as [`super::put`] writes numbers.

use std::collections::BTreeMap;

use nodedb_types::Result;

use super::{invalid, put, take};

pub(super) const KIND: u8 = b'Q';
const VERSION: u8 = 1;

/// Largest distance of a percentile to the value that it stands for, as a part of that value.
const ERROR: f64 = 0.01;
/// Natural logarithm of the factor between two bounds, `(1 + ERROR) / (1 - ERROR)`.
const STEP: f64 = 0.020_000_666_706_669_43;
/// What is added to a bucket's number so that those of positive values are positive.
const SHIFT: i32 = 40_000;
const INFINITE: i32 = 1 << 20;

/// A DDSketch, which estimates percentiles with a relative error of at most 1 %.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Quantiles {
    /// Counts by the bucket's number: 0 has the zeros, negative values have the numbers of their opposites with a
    /// minus. So the order of the numbers is that of the values.
    buckets: BTreeMap<i32, u64>,
    count: u64,
}

fn bucket_of(value: f64) -> i32 {
    let size = value.abs();
    let number = match size {
        0.0 => return 0,
        f64::INFINITY => INFINITE,
        size => (size.ln() / STEP).ceil() as i32 + SHIFT,
    };
    if value < 0.0 { -number } else { number }
}

fn value_of(bucket: i32) -> f64 {
    let size = match bucket.abs() {
        0 => return 0.0,
        INFINITE => f64::INFINITY,
        number => {
            let upper = f64::from(number - SHIFT) * STEP;
            // The value that is equally far, relatively, from both bounds.
            ((1.0 - ERROR).ln() + upper).exp().min(f64::MAX)
        }
    };
    if bucket < 0 { -size } else { size }
}

impl Quantiles {
    /// Adds a value. NaN is ignored, because it has no place in the order of numbers.
    pub fn add(&mut self, value: f64) {
        if !value.is_nan() {
            *self.buckets.entry(bucket_of(value)).or_default() += 1;
            self.count += 1;
        }
    }

    pub fn merge(&mut self, other: &Quantiles) {
        for (bucket, count) in &other.buckets {
            let own = self.buckets.entry(*bucket).or_default();
            *own = own.saturating_add(*count);
        }
        self.count = self.count.saturating_add(other.count);
    }

    /// Estimates a percentile. `part` is a fraction from 0 to 1, such as 0.5 for the median. Like `percentile_disc`, it
    /// does not interpolate. Returns `None` if the sketch is empty.
    pub fn at(&self, part: f64) -> Option<f64> {
        let rank = ((self.count as f64 * part).ceil() as u64).clamp(1, self.count.max(1));
        let mut seen = 0u64;
        let found = self.buckets.iter().find(|(_, count)| {
            seen = seen.saturating_add(**count);
            seen >= rank
        });
        found.map(|(bucket, _)| value_of(*bucket))
    }

    pub fn bytes(&self) -> usize {
        // A tree's nodes are at least half full.
        self.buckets.len() * 2 * size_of::<(i32, u64)>()
    }

    pub(super) fn write(&self) -> Vec<u8> {
        let mut out = vec![KIND, VERSION];
        put(self.buckets.len() as u64, &mut out);
        let mut before = -INFINITE;
        for (bucket, count) in &self.buckets {
            put((bucket - before) as u64, &mut out);
            put(*count, &mut out);
            before = *bucket;
        }
        out
    }

    pub(super) fn read(bytes: &[u8]) -> Result<Quantiles> {
        let mut rest = match bytes {
            [KIND, VERSION, rest @ ..] => rest,
            _ => return Err(invalid()),
        };
        let mut sketch = Quantiles::default();
        let mut before = i64::from(-INFINITE);
        for at in 0..take(&mut rest)? {
            let distance = i64::try_from(take(&mut rest)?).map_err(|_| invalid())?;
            let bucket = before.checked_add(distance).ok_or_else(invalid)?;
            let count = take(&mut rest)?;
            if bucket > i64::from(INFINITE) || count == 0 || (at > 0 && distance == 0) {
                return Err(invalid());
            }
            sketch.buckets.insert(bucket as i32, count);
            sketch.count = sketch.count.saturating_add(count);
            before = bucket;
        }
        match rest {
            [] => Ok(sketch),
            _ => Err(invalid()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_is_the_logarithm_of_the_factor() {
        let exact = ((1.0 + ERROR) / (1.0 - ERROR)).ln();
        assert!((STEP - exact).abs() < 1e-15);
    }

    #[test]
    fn percentiles_are_within_the_error() {
        let mut state = 7u64;
        let mut values: Vec<f64> = (0..20_000)
            .map(|i| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let x = (state >> 11) as f64 / (1u64 << 53) as f64;
                match i % 4 {
                    0 => -(x * 20.0).exp(),
                    1 => x * 1e-9,
                    2 => (x * 300.0).exp(),
                    _ => 0.0,
                }
            })
            .collect();
        values.extend([f64::MAX, f64::MIN_POSITIVE, f64::MIN]);
        let (mut whole, mut parts) = (Quantiles::default(), [(); 3].map(|()| Quantiles::default()));
        for (i, value) in values.iter().enumerate() {
            whole.add(*value);
            parts[i % 3].add(*value);
        }
        let [mut merged, second, third] = parts;
        merged.merge(&third);
        merged.merge(&Quantiles::read(&second.write()).expect("its own bytes"));
        assert_eq!(merged, whole);
        values.sort_by(f64::total_cmp);
        for percent in 0..=1000 {
            let part = f64::from(percent) / 1000.0;
            let rank = ((values.len() as f64 * part).ceil() as usize).max(1);
            let (exact, found) = (values[rank - 1], whole.at(part).expect("values"));
            let error = (found - exact).abs();
            assert!(
                error <= exact.abs() * (ERROR + 1e-9),
                "{part}: {found} for {exact}"
            );
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        let mut sketch = Quantiles::default();
        assert_eq!(sketch.at(0.5), None);
        sketch.add(1.0);
        sketch.add(f64::NEG_INFINITY);
        sketch.add(f64::NAN);
        assert_eq!(sketch.at(0.0), Some(f64::NEG_INFINITY));
        let bytes = sketch.write();
        for end in 0..bytes.len() {
            assert!(Quantiles::read(&bytes[..end]).is_err());
        }
        assert!(Quantiles::read(&[&bytes[..], &[0]].concat()).is_err());
    }
}
