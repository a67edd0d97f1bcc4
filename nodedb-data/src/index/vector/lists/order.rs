//! Orders the lists by their distance from a vector, without reading all centroids.
//!
//! The centroids have one-bit [codes](super::codes) of their own, around their common mean. These give a likely lower
//! bound of each distance. A centroid is read only when its bound is the smallest one left.

use std::collections::BinaryHeap;

use nodedb_types::simd::cache::prefetch;
use nodedb_types::simd::distance::{bytes_of, l2_squared};
use nodedb_types::vector::{Metric, squared_norm};

use super::centroids::Centroid;
use super::codes::{Code, CodePage, Estimator};
use crate::index::candidate::Candidate;
use crate::simd::signs::{BLOCK_CODES, kernel};

/// The standard errors by which a bound lies below its estimate.
const MARGIN: f32 = 0.75;
/// The number of centroids from which their mean is estimated.
const MEAN_SAMPLES: usize = 32;
/// Centroids that are prefetched together.
const BATCH: usize = 4;
/// The most bytes of centroids that are read to find one list. It bounds a step where the codes tell little.
const READ_BYTES_MAX: usize = 1 << 20;

/// The codes of the first centroids of a generation. They are not saved, but computed again at a start.
#[derive(Default)]
pub(super) struct CentroidCodes {
    mean: Vec<f32>,
    codes: CodePage,
    /// The squared length of each centroid's vectors.
    squared_lengths: Vec<f32>,
}

impl CentroidCodes {
    /// Encodes the next one of `centroids`, if one is left.
    pub(super) fn push_next(&mut self, centroids: &[Centroid]) {
        let Some(next) = centroids.get(self.codes.codes()) else {
            return;
        };
        if self.mean.is_empty() {
            (self.mean, self.codes) = (vec![0.0; next.mean.len()], CodePage::new(next.mean.len()));
            let sample = centroids
                .iter()
                .step_by(centroids.len().div_ceil(MEAN_SAMPLES));
            let count = sample.len() as f32;
            for centroid in sample {
                for (mean, x) in self.mean.iter_mut().zip(centroid.stretched()) {
                    *mean += x / count;
                }
            }
        }
        self.codes
            .push(0, &Code::new(Metric::L2, &next.stretched(), &self.mean));
        self.squared_lengths.push(next.length.powi(2));
    }

    /// The root mean square of the lengths of the listed vectors.
    pub(super) fn length(&self) -> f32 {
        (self.squared_lengths.iter().sum::<f32>() / self.squared_lengths.len() as f32).sqrt()
    }

    /// The cost of [`ListOrder::new`], in work units.
    pub(super) fn units(&self) -> u32 {
        self.codes.units() + self.codes.codes() as u32 / 16
    }
}

/// The lists that have not been taken yet, by their distance from one rotated vector.
pub(super) struct ListOrder {
    vector: Vec<f32>,
    norm: f32,
    /// 1 if lists are ordered by inner product, for which the length of their vectors is taken off the distance; else 0.
    length_weight: f32,
    /// For each unread centroid, its [`sortable`] bound and its number. The smallest bound is on top.
    unread: BinaryHeap<u64>,
    /// The centroids that were read: their number, and the bits of the squared distance to their mean.
    read: BinaryHeap<Candidate<(usize, u32)>>,
    /// The number of centroids that were read.
    pub reads: u32,
}

/// Maps a number to the upper half of an integer that is the larger, the smaller the number is.
fn sortable(x: f32) -> u64 {
    let bits = x.to_bits();
    u64::from(if x.is_sign_negative() {
        bits
    } else {
        bits ^ (u32::MAX >> 1)
    }) << 32
}

impl ListOrder {
    pub(super) fn new(centroids: &CentroidCodes, vector: Vec<f32>, metric: Metric) -> ListOrder {
        let squares = l2_squared(&vector, bytes_of(&centroids.mean));
        let mut estimator = Estimator::new(vector, MARGIN);
        estimator.aim(&centroids.mean, squares);
        let length_weight = f32::from(metric == Metric::NegativeInner);
        let (kernel, mut values) = (kernel(), [0.0; BLOCK_CODES]);
        let mut unread = Vec::with_capacity(centroids.codes.codes());
        let lengths = centroids.squared_lengths.chunks(BLOCK_CODES);
        for ((_, block), lengths) in centroids.codes.blocks().zip(lengths) {
            kernel(&estimator.query, &block, &mut values);
            for (value, length) in values.iter().zip(lengths) {
                unread
                    .push(sortable(squares + value - length_weight * length) | unread.len() as u64);
            }
        }
        ListOrder {
            norm: squared_norm(&estimator.vector).sqrt(),
            vector: estimator.vector,
            length_weight,
            unread: unread.into(),
            read: BinaryHeap::new(),
            reads: 0,
        }
    }

    /// Takes the nearest list. Returns its number, and the squared distance from the vector to its mean.
    pub(super) fn take(&mut self, centroids: &[Centroid]) -> Option<(usize, f32)> {
        let reads_max = self.reads + (READ_BYTES_MAX / (4 * self.vector.len())) as u32;
        while let Some(bound) = self.unread.peek()
            && self.reads < reads_max
            && self
                .read
                .peek()
                .is_none_or(|best| *bound > sortable(best.bound as f32))
        {
            let batch: [_; BATCH] = std::array::from_fn(|_| self.unread.pop());
            let batch = batch
                .into_iter()
                .flatten()
                .map(|entry| entry as u32 as usize);
            batch
                .clone()
                .for_each(|list| prefetch(&centroids[list].mean));
            for list in batch {
                let (distance, squares) = centroids[list].distances(&self.vector, self.norm);
                self.read.push(Candidate {
                    bound: (distance - self.length_weight * centroids[list].length.powi(2)).into(),
                    item: (list, squares.to_bits()),
                });
                self.reads += 1;
            }
        }
        let (list, squares) = self.read.pop()?.item;
        Some((list, f32::from_bits(squares)))
    }
}
