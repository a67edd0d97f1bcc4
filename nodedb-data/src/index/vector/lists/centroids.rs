//! The centroids of the lists, and the k-means that finds them.
//!
//! Training is Lloyd's algorithm with a new sample in each pass. A pass reads its sample in the order of the row ids, so
//! it keeps no vectors in memory and reads no page twice.
//!
//! The mean of a wide cluster is short, and therefore near to everything. So lists are chosen by the distance to the mean
//! stretched to the length of its vectors. For unit vectors that is spherical k-means.

use nodedb_types::simd::distance::{bytes_of, l2_squared};
use nodedb_types::vector::squared_norm;
use nodedb_types::{Result, threshold};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::space::Space;
use crate::index::codec::Reader;
use crate::index::snapshot::malformed;
use crate::index::step::{Step, pay};
use crate::index::vector::points::Points;
use crate::pace::Budget;
use crate::row_set::RowSet;

/// The most bytes of centroids of a shard. One step compares a vector with all of them.
const BYTES_MAX: usize = 4 << 20;
/// The most lists of a shard. A search estimates all their distances in one step.
const LISTS_MAX: usize = 2048;
/// Passes over samples, after the one that picks the first centroids.
const PASSES: u64 = 5;
/// The sampled rows of a pass, for each list.
const SAMPLES_PER_LIST: u64 = 32;
/// With fewer rows in a list, opening it would cost more than scanning it.
const LIST_ROWS_MIN: u64 = 64;

pub(super) struct Centroid {
    pub mean: Vec<f32>,
    norm: f32,
    /// The root mean square of the lengths of its vectors.
    pub length: f32,
}

impl Centroid {
    fn new(mean: Vec<f32>, length: f32) -> Centroid {
        let norm = squared_norm(&mean).sqrt();
        Centroid { mean, norm, length }
    }

    fn stretch(&self) -> f32 {
        if self.norm > 0.0 {
            self.length / self.norm
        } else {
            1.0
        }
    }

    /// The mean, stretched to the length of its vectors.
    pub(super) fn stretched(&self) -> Vec<f32> {
        let stretch = self.stretch();
        self.mean.iter().map(|x| x * stretch).collect()
    }

    /// Returns the squared distances from a vector of length `norm` to the stretched mean and to the mean itself.
    #[inline]
    pub(super) fn distances(&self, vector: &[f32], norm: f32) -> (f32, f32) {
        let squares = l2_squared(vector, bytes_of(&self.mean));

        let across = squares - (norm - self.norm).powi(2);
        (
            self.stretch() * across + (norm - self.length).powi(2),
            squares,
        )
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.length.to_le_bytes());
        out.extend_from_slice(bytes_of(&self.mean));
    }

    pub(super) fn read(reader: &mut Reader<'_>, width: usize) -> Result<Centroid> {
        let length = f32::from_bits(reader.u32()?);
        let (elements, _) = reader.take(4 * width)?.as_chunks();
        let mean = elements.iter().map(|x| f32::from_le_bytes(*x)).collect();
        Some(Centroid::new(mean, length))
            .filter(|centroid| (centroid.norm + length).is_finite())
            .ok_or_else(|| malformed("a centroid is not finite"))
    }
}

/// Returns the list to which a rotated vector belongs, and its squared distance from the mean of that list.
fn nearest(centroids: &[Centroid], vector: &[f32]) -> (usize, f32) {
    let norm = squared_norm(vector).sqrt();
    let (mut best, mut least) = ((0, 0.0), f32::INFINITY);
    for (list, centroid) in centroids.iter().enumerate() {
        let (distance, squares) = centroid.distances(vector, norm);
        if distance < least {
            (best, least) = ((list, squares), distance);
        }
    }
    best
}

/// The cost of rotating a vector and comparing it with all centroids, in work units.
fn comparing_units(space: &Space, centroids: &[Centroid]) -> u32 {
    space.units() + (centroids.len() * (space.width + 64) / 768) as u32
}

/// The vectors that a pass has assigned to one centroid, added up. The centroid counts as one of them.
struct Sum {
    elements: Vec<f32>,
    squared_norms: f64,
    count: f32,
}

impl Sum {
    fn of(centroid: &Centroid) -> Sum {
        Sum {
            elements: centroid.mean.clone(),
            squared_norms: f64::from(centroid.length).powi(2),
            count: 1.0,
        }
    }

    fn add(&mut self, vector: &[f32]) {
        for (sum, x) in self.elements.iter_mut().zip(vector) {
            *sum += x;
        }
        self.squared_norms += f64::from(squared_norm(vector));
        self.count += 1.0;
    }

    fn centroid(&self) -> Centroid {
        let mean = self.elements.iter().map(|sum| sum / self.count).collect();
        Centroid::new(
            mean,
            (self.squared_norms / f64::from(self.count)).sqrt() as f32,
        )
    }
}

/// A running k-means. Rows may change meanwhile.
pub(super) struct Training {
    /// The result. It is empty if all rows were deleted.
    pub centroids: Vec<Centroid>,
    /// The number of rows at the beginning, and of the vectors that were added or removed since then.
    pub rows: u64,
    pub drift: u64,
    lists: u64,
    sums: Vec<Sum>,
    pass: u64,
    /// The last row that this pass has passed, and the number of rows before its next sample.
    after: Option<u32>,
    skipped: u64,
    /// The number of centroids that have been moved at the end of this pass.
    moved: usize,
    /// The sum and the number of the squared distances between the samples of the last pass and their centroids.
    squares: (f64, f64),
}

impl Training {
    pub(super) fn new(space: &Space, rows: u64) -> Training {
        let lists_max = LISTS_MAX.min(BYTES_MAX / (4 * space.width));
        Training {
            centroids: Vec::new(),
            lists: (2 * rows.isqrt())
                .min(rows.div_ceil(threshold(LIST_ROWS_MIN, 4)))
                .clamp(1, lists_max as u64),
            rows,
            drift: 0,
            sums: Vec::new(),
            pass: 0,
            after: None,
            skipped: 0,
            moved: 0,
            squares: (0.0, 0.0),
        }
    }

    /// The mean squared distance between a vector and its centroid.
    pub(super) fn variance(&self) -> f32 {
        (self.squares.0 / self.squares.1.max(1.0)) as f32
    }

    /// Takes the next sample among `rows`, or ends a pass. Returns false when the centroids are final.
    pub(super) fn step(
        &mut self,
        space: &Space,
        points: &Points,
        rows: &RowSet,
        budget: &Budget,
    ) -> Step<bool> {
        while let Some(row) = rows.next_after(self.after) {
            if self.skipped == 0 {
                if let Some(vector) = space.read(points, row)? {
                    self.take(vector);
                }
                let samples = self.lists * if self.pass == 0 { 1 } else { SAMPLES_PER_LIST };
                let stride = (rows.len() / samples).max(1);
                self.skipped = xxh3_64_with_seed(&row.to_le_bytes(), self.pass) % (2 * stride - 1);
                self.after = Some(row);
                return pay(budget, comparing_units(space, &self.centroids)).map(|()| true);
            }
            (self.after, self.skipped) = (Some(row), self.skipped - 1);
            pay(budget, u32::from(self.skipped.is_multiple_of(4)))?;
        }
        self.after = Some(u32::MAX);
        while let Some(sum) = self.sums.get_mut(self.moved) {
            self.centroids[self.moved] = sum.centroid();
            *sum = Sum::of(&self.centroids[self.moved]);
            self.moved += 1;
            pay(budget, points.units())?;
        }
        (self.pass, self.after, self.moved) = (self.pass + 1, None, 0);
        Ok(self.pass <= PASSES && !self.centroids.is_empty())
    }

    fn take(&mut self, vector: Vec<f32>) {
        if self.pass > 0 {
            let (list, squares) = nearest(&self.centroids, &vector);
            self.sums[list].add(&vector);
            if self.pass == PASSES {
                self.squares = (self.squares.0 + f64::from(squares), self.squares.1 + 1.0);
            }
        } else if (self.centroids.len() as u64) < self.lists {
            let length = squared_norm(&vector).sqrt();
            let centroid = Centroid::new(vector, length);
            self.sums.push(Sum::of(&centroid));
            self.centroids.push(centroid);
        }
    }
}
