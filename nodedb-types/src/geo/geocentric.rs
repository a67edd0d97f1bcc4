//! The bounding boxes that the operator `&&` compares for geographies.
//!
//! As in PostGIS, a box encloses the shape on the unit sphere in three dimensions, so it needs no special case at the
//! antimeridian. Its corners are rounded outwards to single precision.

use ::geo::Coord;

use super::bounds::{self, Bounds};
use super::geography::Circle;
use super::sphere::{Vector, added, cross, degrees, dot, unit, vector};
use super::{Geometry, Shape, rings};
use crate::budget;
use crate::failure::Result;

/// No degree of arc on the ellipsoid is longer than one on a sphere with this radius, in metres.
const RADIUS_MAX: f64 = 6_400_000.0;

/// A box in the space around the unit sphere.
#[derive(Clone, Copy, Debug)]
pub struct GeocentricBox {
    low: Vector,
    high: Vector,
}

impl GeocentricBox {
    const EMPTY: GeocentricBox = GeocentricBox {
        low: [f64::INFINITY; 3],
        high: [f64::NEG_INFINITY; 3],
    };

    /// Returns the box of a geography, or `None` if the geography is empty.
    pub fn of(geography: &Geometry) -> Option<GeocentricBox> {
        let mut all = GeocentricBox::EMPTY;
        all.add_shape(geography.shape());
        for axis in 0..3 {
            let (low, high) = (all.low[axis], all.high[axis]);
            [all.low[axis], _, all.high[axis], _] =
                bounds::single_precision([low, low, high, high]);
        }
        (!geography.is_empty()).then_some(all)
    }

    pub fn meets(&self, other: &GeocentricBox) -> bool {
        (0..3).all(|axis| self.low[axis] <= other.high[axis] && other.low[axis] <= self.high[axis])
    }

    /// Returns boxes, in degrees, that cover every point whose own box meets this one.
    pub fn in_degrees(&self) -> Result<Vec<Bounds>> {
        let diagonal = added(self.high, self.low, -1.0);
        // The margin is larger than the rounding of a point's box.
        let reach = dot(diagonal, diagonal).sqrt() / 2.0 + 1e-6;
        let middle = added(self.low, self.high, 1.0).map(|c| c / 2.0);
        let distance = dot(middle, middle).sqrt();
        match unit(middle).filter(|_| reach < distance) {
            Some(centre) => {
                let (centre, angle) = (degrees(centre), (reach / distance).asin());
                Ok(Circle::new(centre.x, centre.y, angle * RADIUS_MAX)?.boxes())
            }
            None => Ok(vec![[-180.0, -90.0, 180.0, 90.0]]),
        }
    }

    fn add(&mut self, point: Vector) {
        self.low = std::array::from_fn(|axis| self.low[axis].min(point[axis]));
        self.high = std::array::from_fn(|axis| self.high[axis].max(point[axis]));
    }

    fn add_shape(&mut self, shape: &Shape) {
        match shape {
            Shape::Point(point) => self.add_path(&[point.0]),
            Shape::LineString(line) => self.add_path(&line.0),
            Shape::Polygon(polygon) => self.add_polygon(polygon),
            Shape::MultiPoint(all) => all.iter().for_each(|point| self.add_path(&[point.0])),
            Shape::MultiLineString(all) => all.iter().for_each(|line| self.add_path(&line.0)),
            Shape::MultiPolygon(all) => all.iter().for_each(|one| self.add_polygon(one)),
            Shape::GeometryCollection(all) => all.iter().for_each(|one| self.add_shape(one)),
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {}
        }
    }

    fn add_path(&mut self, path: &[Coord]) {
        let mut previous = None;
        for c in path.iter().filter(|c| !c.x.is_nan()) {
            budget::spend(8);
            let point = vector(*c);
            self.add(point);
            if let Some(start) = previous.replace(point) {
                self.add_arc(start, point);
            }
        }
    }

    /// Adds the points at which the arc's great circle is farthest along an axis, if they lie on the arc.
    fn add_arc(&mut self, a: Vector, b: Vector) {
        let Some(normal) = unit(cross(a, added(b, a, -1.0))) else {
            return;
        };
        for axis in 0..3 {
            let direction: Vector = std::array::from_fn(|at| f64::from(u8::from(at == axis)));
            let Some(farthest) = unit(added(direction, normal, -normal[axis])) else {
                continue;
            };
            for point in [farthest, farthest.map(|c| -c)] {
                if dot(cross(a, point), normal) > 0.0 && dot(cross(point, b), normal) > 0.0 {
                    self.add(point);
                }
            }
        }
    }

    /// A polygon that surrounds an axis reaches the sphere's end on that axis.
    fn add_polygon(&mut self, polygon: &::geo::Polygon) {
        let mut own = GeocentricBox::EMPTY;
        rings(polygon).for_each(|ring| own.add_path(ring));
        if own.low[0] > own.high[0] {
            return;
        }
        for axis in [2, 1, 0] {
            let mut others = (0..3).filter(|other| *other != axis);
            if others.all(|other| own.low[other] < 0.0 && own.high[other] > 0.0) {
                let (is_above, is_below) = (own.low[axis] > 0.0, own.high[axis] < 0.0);
                if !is_below {
                    own.high[axis] = 1.0;
                }
                if !is_above {
                    own.low[axis] = -1.0;
                }
            }
        }
        self.add(own.low);
        self.add(own.high);
    }
}
