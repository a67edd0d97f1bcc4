//! Lower bounds of the distance to the shapes in a bounding box.
//!
//! A nearest-neighbour search visits boxes by ascending bound, and stops when no remaining box can hold a
//! nearer shape. So a bound is never above the distance that
//! [`geography::distance_m`](super::geography::distance_m) or
//! [`planar::distance`](super::planar::distance) computes for a shape in the box, however they round.
//!
//! On the ellipsoid ([`super::geography`]) the distance of two points is at least b²/a times their
//! angle σ on the unit sphere that carries the same latitudes and longitudes. From a point (λ₀, φ₀)
//! the angle to a point of a box follows from cos σ = sin φ₀ sin φ + cos φ₀ cos φ cos (λ − λ₀),
//! which falls as the longitudes part. Hence on every parallel the nearest longitude of the box is
//! the best, and it is the same on all: λ₀ itself, where σ is the difference of the latitudes, or the
//! nearer edge. Along that edge cos σ is a sinusoid of φ. It is largest at the foot of the
//! perpendicular, where sin σ = cos φ₀ sin (λ − λ₀), or, if that lies outside, at an end.

use super::geography::RADIUS_MIN;

/// Taken off every bound on the ellipsoid, metres: more than rounding adds to an angle, and than the
/// computed distance errs.
const MARGIN_M: f64 = 1e-4;
/// Taken off an angle near a half turn, where the arc sine is steep.
const STEEP_MARGIN: f64 = 1e-7;
/// A slope of the cosine below which an angle between two ends is that of an end, within [`MARGIN_M`].
const FLAT: f64 = 1e-12;
/// The part of a coordinate's size by which distances on the plane may be wrong.
const PLANAR_ROUNDING: f64 = 1e-12;

/// The point on the globe from which a spatial nearest-neighbour search measures distances.
#[derive(Clone, Debug)]
pub struct Origin {
    lon: f64,
    lat: f64,
    sin: f64,
    cos: f64,
}

impl Origin {
    /// Creates an origin from a valid longitude and latitude, in degrees.
    pub fn new(lon: f64, lat: f64) -> Origin {
        let (sin, cos) = lat.to_radians().sin_cos();
        Origin { lon, lat, sin, cos }
    }

    pub fn degrees(&self) -> (f64, f64) {
        (self.lon, self.lat)
    }

    /// Returns a lower bound, in metres, of the distance from this origin to any point between the latitudes `south` and
    /// `north`. It ignores longitude, so it is very cheap to compute.
    pub fn metres_to_parallels(&self, south: f64, north: f64) -> f64 {
        metres(
            (south - self.lat)
                .max(self.lat - north)
                .max(0.0)
                .to_radians(),
        )
    }

    /// Returns a lower bound, in metres, of the distance from this origin to any point in a box. The box is
    /// `[west, south, east, north]` in degrees.
    pub fn metres_to_box(&self, [west, south, east, north]: &[f64; 4]) -> f64 {
        if (*west..=*east).contains(&self.lon) {
            return self.metres_to_parallels(*south, *north);
        }
        let apart = |edge: &f64| {
            let apart = (edge - self.lon).abs();
            apart.min(360.0 - apart)
        };
        let turn = apart(west).min(apart(east)).to_radians();
        metres(self.angle_to_edge(turn, south.to_radians(), north.to_radians()))
    }

    /// To a part of a meridian that lies `turn` away.
    fn angle_to_edge(&self, turn: f64, south: f64, north: f64) -> f64 {
        let (sin_turn, cos_turn) = turn.sin_cos();
        let along = self.cos * cos_turn;
        // How the angle's cosine grows to the north, and the cosine of the latitude.
        let at = |latitude: f64| {
            let (sin, cos) = latitude.sin_cos();
            (self.sin * cos - along * sin, cos)
        };
        let (from_south, from_north) = (at(south), at(north));
        // From a pole the cosine may not change at all; then the ends tell as much.
        if from_south.0 > FLAT && from_north.0 < -FLAT {
            return (self.cos * sin_turn).min(1.0).asin();
        }
        // From the cosine alone a small angle would be coarse, and near ones would be equal.
        let half_square = |angle: f64| (angle / 2.0).sin().powi(2);
        let square = |latitude: f64, cos: f64| {
            half_square(latitude - self.lat.to_radians()) + self.cos * cos * half_square(turn)
        };
        let square = square(south, from_south.1).min(square(north, from_north.1));
        let angle = 2.0 * square.clamp(0.0, 1.0).sqrt().asin();
        if square > 0.99 {
            angle - STEEP_MARGIN
        } else {
            angle
        }
    }
}

fn metres(angle: f64) -> f64 {
    (angle * RADIUS_MIN - MARGIN_M).max(0.0)
}

/// Returns a lower bound of the planar distance between any point in box `a` and any point in box `b`. The boxes are `[min
/// x, min y, max x, max y]`.
pub fn between_boxes(a: &[f64; 4], b: &[f64; 4]) -> f64 {
    let gap = |low: usize, high: usize| (a[low] - b[high]).max(b[low] - a[high]).max(0.0);
    let apart = gap(0, 2).hypot(gap(1, 3));
    let largest = a
        .iter()
        .chain(b)
        .fold(0.0, |most: f64, c| most.max(c.abs()));
    // A box may reach to infinity.
    (apart - PLANAR_ROUNDING * largest).max(0.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::geography::distance_m;
    use super::super::{Geometry, bbox, planar};
    use super::*;

    fn degrees(limit: f64) -> impl Strategy<Value = f64> {
        let special = vec![-limit, -limit + 1e-9, 0.0, 1e-7, limit / 2.0, limit];
        prop_oneof![3 => -limit..=limit, 1 => prop::sample::select(special)]
    }

    fn between(a: f64, b: f64, part: f64) -> f64 {
        (a + (b - a) * part).clamp(a, b)
    }

    #[test]
    fn poles_are_far_apart() {
        let least = Origin::new(0.0, -90.0).metres_to_box(&[180.0, 90.0, 180.0, 90.0]);
        assert!(least > 19_800_000.0, "{least}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4000))]

        #[test]
        fn no_point_of_a_box_is_nearer(
            from in (degrees(180.0), degrees(90.0)),
            corner in (degrees(180.0), degrees(90.0)),
            size in (0.0..1.0f64, 0.0..1.0f64, 0..8i32),
            part in (-0.2..=1.2f64, -0.2..=1.2f64),
        ) {
            let scale = 10f64.powi(-size.2);
            let other = (
                (corner.0 + size.0 * scale * 360.0).min(180.0),
                (corner.1 + size.1 * scale * 180.0).min(90.0),
            );
            let origin = Origin::new(from.0, from.1);
            let least = origin.metres_to_box(&[corner.0, corner.1, other.0, other.1]);
            prop_assert!(origin.metres_to_parallels(corner.1, other.1) <= least + 1.0);
            let inside = (
                between(corner.0, other.0, part.0),
                between(corner.1, other.1, part.1),
            );
            let distance = distance_m(from, inside);
            prop_assert!(least <= distance, "{least} > {distance} of {inside:?}");
        }

        /// The bound is worth something: some point of the box is not much farther.
        #[test]
        fn bounds_are_close(
            from in (degrees(180.0), degrees(90.0)),
            corner in (degrees(180.0), degrees(90.0)),
            size in (0.0..90.0f64, 0.0..90.0f64),
        ) {
            let other = ((corner.0 + size.0).min(180.0), (corner.1 + size.1).min(90.0));
            let origin = Origin::new(from.0, from.1);
            let least = origin.metres_to_box(&[corner.0, corner.1, other.0, other.1]);
            let steps = || (0..=40).map(|step| f64::from(step) / 40.0);
            let points = steps().flat_map(|x| steps().map(move |y| (x, y)));
            let nearest = points
                .map(|(x, y)| (between(corner.0, other.0, x), between(corner.1, other.1, y)))
                .map(|point| distance_m(from, point))
                .fold(f64::INFINITY, f64::min);
            // Half a step of the grid, and the flattening.
            prop_assert!(nearest <= least * 1.012 + 200_000.0, "{nearest} {least}");
        }

        #[test]
        fn no_shape_of_a_box_is_nearer(
            a in prop::collection::vec((-50i32..50, -50i32..50), 2..5),
            b in prop::collection::vec((-50i32..50, -50i32..50), 1..5),
            scale in prop::sample::select(vec![1e-6, 0.1, 1.0, 12345.6789, 1e30]),
            shift in prop::sample::select(vec![0.0, 1.0, 1e6]),
        ) {
            let place = |points: &[(i32, i32)]| {
                let at = |c: i32| (f64::from(c) + shift) * scale;
                let points = points.iter().map(|(x, y)| format!("{} {}", at(*x), at(*y)));
                let points: Vec<String> = points.collect();
                let text = match &points[..] {
                    [point] => format!("POINT({point})"),
                    points => format!("LINESTRING({})", points.join(",")),
                };
                let place = Geometry::from_text(&text).unwrap();
                let bounds = bbox(&place.to_ewkb()).unwrap();
                (place, bounds)
            };
            let ((a, of_a), (b, of_b)) = (place(&a), place(&b));
            let distance = planar::distance(&a, &b).unwrap().unwrap();
            prop_assert!(between_boxes(&of_a, &of_b) <= distance);
        }
    }

    /// The ends of a short edge at a pole are as good as equally near by their cosines.
    #[test]
    fn the_pole_is_its_own_nearest_place() {
        let origin = Origin::new(-111.797_705_545_959_96, -90.0);
        let north = -90.0 + 0.027 * 180.0 * 1e-7;
        assert_eq!(origin.metres_to_box(&[0.0, -90.0, 0.0, north]), 0.0);
    }

    #[test]
    fn boxes_without_end() {
        let endless = [f64::from(f32::MAX), 0.0, f64::INFINITY, 1.0];
        assert_eq!(between_boxes(&endless, &[0.0, 0.0, 1.0, 1.0]), 0.0);
        assert!((between_boxes(&[0.0; 4], &[3.0, 4.0, 5.0, 6.0]) - 5.0).abs() < 1e-11);
    }
}
