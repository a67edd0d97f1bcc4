//! Tests 64 planar points at once against a disc or a rectangle.

use nodedb_types::simd::bands::Points;

/// A region of the plane. Points on or very near its boundary are left undecided.
#[derive(Clone, Copy)]
pub enum Region {
    /// A centre, and two squared radii that enclose the true one with its rounding errors.
    Disc([f64; 2], f64, f64),
    /// The least x and y, and the greatest x and y.
    Rectangle([f64; 4]),
}

impl Region {
    /// Returns `None` if the square of the radius would overflow or lose precision.
    pub fn disc(centre: [f64; 2], radius: f64) -> Option<Region> {
        let [inner, outer] = [1.0 - 1e-9, 1.0 + 1e-9].map(|factor| factor * radius * radius);
        (1e-100..1e100)
            .contains(&radius)
            .then_some(Region::Disc(centre, inner, outer))
    }

    /// Returns whether a point is certainly inside, and whether it is certainly outside.
    #[inline(always)]
    pub fn decide(&self, x: f64, y: f64) -> (bool, bool) {
        match *self {
            Region::Disc([cx, cy], inner, outer) => {
                let squares = (x - cx) * (x - cx) + (y - cy) * (y - cy);
                (squares < inner, squares > outer)
            }
            Region::Rectangle([x0, y0, x1, y1]) => (
                (x > x0) & (x < x1) & (y > y0) & (y < y1),
                (x < x0) | (x > x1) | (y < y0) | (y > y1),
            ),
        }
    }

    /// Like [`Region::decide`], with one bit for each point.
    pub fn decide_row(&self, points: &Points) -> (u64, u64) {
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            #[target_feature(enable = "avx2")]
            fn avx2(region: &Region, points: &Points) -> (u64, u64) {
                region.portable(points)
            }
            // SAFETY: the feature was detected.
            return unsafe { avx2(self, points) };
        }
        self.portable(points)
    }

    /// The compiler vectorizes this loop.
    #[inline(always)]
    fn portable(&self, points: &Points) -> (u64, u64) {
        let mut masks = (0, 0);
        for (at, [x, y]) in points.iter().enumerate() {
            let (is_inside, is_outside) = self.decide(*x, *y);
            masks = (
                masks.0 | u64::from(is_inside) << at,
                masks.1 | u64::from(is_outside) << at,
            );
        }
        masks
    }
}
