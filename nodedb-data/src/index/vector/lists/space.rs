//! The space in which lists are formed and codes are taken: vectors after a fixed pseudo-random rotation.
//!
//! The rotation spreads each element over all others, so that every sign says equally much. Under the cosine metric,
//! vectors are also scaled to length one. Stored codes and centroids depend on this file.

use nodedb_types::vector::{Metric, squared_norm};
use xxhash_rust::xxh3::xxh3_64;

use crate::index::step::Step;
use crate::index::vector::points::Points;
use crate::simd::signs::BITS_MULTIPLE;

/// Rounds of sign flips, each followed by a transform like Hadamard's.
const ROUNDS: usize = 3;
/// Elements that are rotated or encoded for a unit of work.
const ELEMENTS_PER_UNIT: usize = 16;

pub(super) struct Space {
    pub metric: Metric,
    /// The number of elements of a rotated vector: the dimensions, rounded up for the kernels.
    pub width: usize,
    /// For each round and element: a random sign, times the factor that keeps lengths unchanged.
    flips: Vec<f32>,
}

impl Space {
    pub(super) fn new(metric: Metric, dimensions: usize) -> Space {
        let width = dimensions.next_multiple_of(BITS_MULTIPLE);
        let factor = 1.0 / ((1u32 << width.ilog2()) as f32).sqrt();
        let flip = |at: u32| match xxh3_64(&at.to_le_bytes()) & 1 {
            0 => factor,
            _ => -factor,
        };
        let flips = (0..(ROUNDS * width) as u32).map(flip).collect();
        Space {
            metric,
            width,
            flips,
        }
    }

    /// The cost of rotating or encoding one vector, in work units.
    pub(super) fn units(&self) -> u32 {
        (self.width / ELEMENTS_PER_UNIT) as u32
    }

    /// Multiplies a vector by `scale` and rotates it.
    pub(super) fn rotate(&self, vector: &[f32], scale: f32) -> Vec<f32> {
        let (mut from, mut to) = (vec![0.0; self.width], vec![0.0; self.width]);
        for (scaled, x) in from.iter_mut().zip(vector) {
            *scaled = x * scale;
        }
        for flips in self.flips.chunks(self.width) {
            for (x, flip) in from.iter_mut().zip(flips) {
                *x *= flip;
            }
            // This form of the butterfly is orthogonal for every even width, not only for powers of two.
            for _ in 0..self.width.ilog2() {
                butterflies(&from, &mut to);
                std::mem::swap(&mut from, &mut to);
            }
        }
        from
    }

    /// Returns the rotated vector of a row, or `None` if the row has no vector.
    pub(super) fn read(&self, points: &Points, row: u32) -> Step<Option<Vec<f32>>> {
        let mut vector = vec![0.0; points.dimensions];
        if !points.read(row, &mut vector)? {
            return Ok(None);
        }
        let scale = match self.metric {
            Metric::Cosine => 1.0 / squared_norm(&vector).sqrt(),
            _ => 1.0,
        };
        Ok(Some(self.rotate(&vector, scale)))
    }
}

/// Writes the sum and the difference of each element of the first half and its counterpart in the second half.
fn butterflies(from: &[f32], to: &mut [f32]) {
    let (lower, upper) = from.split_at(from.len() / 2);
    for ((pair, a), b) in to.as_chunks_mut().0.iter_mut().zip(lower).zip(upper) {
        *pair = [a + b, a - b];
    }
}
