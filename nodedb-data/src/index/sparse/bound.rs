//! Lower bounds of the distance between sparse vectors, from their sizes and the positions that they share.
//!
//! Every metric follows from these. For example, `|q - v|² = |q|² + |v|² - 2 q·v`. The bounds are computed in `f64`, and
//! hold for the distance as the operators compute it, in `f32`.

use nodedb_types::datatype::table::sparsevec::Sparse;
use nodedb_types::limits::VECTOR_DIMENSIONS_MAX;
use nodedb_types::vector::Metric;

/// A sum of n terms in `f32` is off by at most about n × 2⁻²⁴ of their magnitudes. A distance has the terms of two vectors.
const ROUNDING: f64 = 1.1 * VECTOR_DIMENSIONS_MAX as f64 * f32::EPSILON as f64;
/// Covers the rounding in `f64`, and terms that underflow in `f32`, as a share of the sizes.
const CANCELLATION: f64 = 1e-10;
/// Outside of these sizes, sums in `f32` may overflow or vanish.
const SIZES: std::ops::Range<f64> = 1e-12..1e12;

/// The length of a vector: the sum of its magnitudes for the Manhattan distance, and the Euclidean norm for the others.
pub(super) fn size_of_vector(metric: Metric, vector: Sparse<'_>) -> f64 {
    match metric {
        Metric::L1 => vector.entries().map(|(_, x)| f64::from(x.abs())).sum(),
        _ => vector.norm(),
    }
}

/// What a position adds to the overlap of two vectors, which have the elements `x` and `y` there.
#[inline]
pub(super) fn overlap(metric: Metric, x: f64, y: f64) -> f64 {
    match metric {
        Metric::L1 => x.abs() + y.abs() - (x - y).abs(),
        Metric::L2 => x * y,
        Metric::Cosine | Metric::NegativeInner => x * y + ROUNDING * (x * y).abs(),
    }
}

/// A lower bound of the distance between vectors of the sizes `a` and `b`, with this sum of [`overlap`]s.
#[inline]
pub(super) fn lower_bound(metric: Metric, a: f64, b: f64, overlap: f64) -> f64 {
    if !SIZES.contains(&a) || !SIZES.contains(&b) {
        return f64::NEG_INFINITY;
    }
    let (down, kept) = (1.0 - ROUNDING, 1.0 - CANCELLATION);
    match metric {
        Metric::L1 => down * (kept * (a + b) - overlap),
        Metric::L2 => (down * (kept * (a * a + b * b) - 2.0 * overlap))
            .max(0.0)
            .sqrt(),
        Metric::Cosine => kept - overlap / (a * b),
        Metric::NegativeInner => -overlap - CANCELLATION * a * b,
    }
}
