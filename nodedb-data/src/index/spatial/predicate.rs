//! A prepared spatial predicate: the boxes in which it may be true, and the exact test of one
//! geometry.
//!
//! The exact answer is that of `nodedb_types::geo` for the same two values, failures included.

use std::cell::RefCell;
use std::collections::HashMap;

use nodedb_bridge::op::spatial::Op;
use nodedb_types::geo::geography::{self, Circle, Prepared};
use nodedb_types::geo::{
    Geometry, Kind, SRID_WGS84, Shape, bbox, bounds, planar, point_of, prepared, relate,
};
use nodedb_types::simd::bands::Points;
use nodedb_types::{Failure, Result, Value};

use super::bounds::Bounds;
use super::store::{LARGE, SpatialValue, Store};
use crate::simd::regions::Region;

/// A radius that surely holds all that geographies call touching, metres.
const TOUCHING_M: f64 = 1e-3;
/// The number of cost steps that make one work unit. Spatial tests are so cheap that their cost is counted in steps. One
/// step is the cost of testing one point against a prepared circle, when many consecutive points are tested together.
pub(super) const STEPS_PER_UNIT: u32 = 64;
/// The cost of testing one point against a prepared circle, if only a few of 64 consecutive points are tested. The unit is
/// a step, which is 1/64 of a work unit.
pub(super) const SCATTERED: u32 = 4;
/// The cost of testing one point on its own against a spatial predicate. The unit is a step, which is 1/64 of a work unit.
pub(super) const SINGLE: u32 = 12;
/// The cost of [`Predicate::prepare`], in work units.
pub(super) const PREPARE_UNITS: u32 = 20;
/// Circles that reach beyond this latitude are not prepared, degrees. Prices alone rely on it.
const PREPARED_LATITUDE_MAX: f64 = 80.0;
/// The cost of measuring one geodesic distance, in work units.
pub(super) const GEODESIC: u32 = 20;
/// Measured points whose answers are kept. Many rows may stand for one town.
const MEASURED_MAX: usize = 1024;
/// Points of shapes that are compared for a unit.
const POINTS_PER_UNIT: usize = 16;
/// Bytes of a point in EWKB.
const POINT_BYTES: usize = 16;

#[derive(Clone, Copy, Debug)]
enum Relation {
    DWithin(f64),
    Intersects,
    /// The row's geometry lies within the shape.
    Within,
    /// The row's geometry contains the shape.
    Contains,
    /// The row's box meets one of the boxes, or the row cannot be judged by its box.
    Candidate,
}

/// A fast test of points. It leaves those near the boundary undecided.
#[derive(Clone, Copy)]
pub(super) enum PointTest<'a> {
    Geodetic(Prepared<'a>),
    Planar(&'a Region),
}

impl PointTest<'_> {
    /// Returns whether the predicate is certainly true for a point, and whether it is certainly false.
    #[inline]
    pub(super) fn decide(self, x: f64, y: f64) -> (bool, bool) {
        match self {
            PointTest::Geodetic(circle) => circle.decide(x, y),
            PointTest::Planar(region) => region.decide(x, y),
        }
    }

    /// Like [`PointTest::decide`], with one bit for each point.
    pub(super) fn decide_row(self, points: &Points) -> (u64, u64) {
        match self {
            PointTest::Geodetic(circle) => circle.decide_row(points),
            PointTest::Planar(region) => region.decide_row(points),
        }
    }
}

pub(super) struct Predicate {
    relation: Relation,
    shape: Geometry,
    /// The prepared form of `shape`, if the shape is planar.
    plane: Option<prepared::Prepared>,
    /// Of a geography within a distance of a point.
    circle: Option<Circle>,
    /// Where a planar predicate is true for points, if that is a disc or a rectangle.
    region: Option<Region>,
    is_geodetic: bool,
    /// Outside of these it is false.
    boxes: Vec<[f64; 4]>,
    /// Units of the exact answer for a point, where the circle does not tell.
    units: u32,
    /// Steps of it for most points, once it has been prepared.
    steps: u32,
    /// Whether measured points, by the bits of their coordinates, lie in the circle.
    measured: RefCell<HashMap<[u64; 2], bool>>,
}

impl Predicate {
    /// Creates the predicate for a spatial operation. Fails if the operation would fail for every row, for example with a
    /// negative distance. The error is the one that row-by-row evaluation would raise.
    pub(super) fn new(op: &Op, is_geodetic: bool) -> Result<Predicate> {
        let (relation, shape) = match op {
            Op::DWithin { shape, distance } => (Relation::DWithin(*distance), shape),
            Op::Intersects { shape } => (Relation::Intersects, shape),
            Op::Within { shape } => (Relation::Within, shape),
            Op::Contains { shape } => (Relation::Contains, shape),
            Op::Candidates { boxes, srid } => {
                return Predicate::of_candidates(boxes, *srid, is_geodetic);
            }
        };
        let ewkb = match (shape, is_geodetic) {
            (Value::Geography(ewkb), true) | (Value::Geometry(ewkb), false) => ewkb,
            _ => {
                return Err(Failure::internal(
                    "a spatial index was asked about a value of another type",
                ));
            }
        };
        let shape = Geometry::from_ewkb(ewkb)?;
        if let Relation::DWithin(distance) = relation {
            geography::check_radius(distance)?;
        }
        let (circle, plane) = if is_geodetic {
            (circle(&relation, &shape)?, None)
        } else {
            (None, Some(prepared::Prepared::new(&shape)?))
        };
        let boxes = match (&circle, relation, bbox(ewkb)) {
            (Some(circle), ..) => circle.boxes(),
            (None, _, None) => Vec::new(),
            (None, ..) if is_geodetic => vec![[-180.0, -90.0, 180.0, 90.0]],
            (None, Relation::DWithin(distance), Some(own)) => vec![bounds::widened(own, distance)],
            (None, _, Some(bounds)) => vec![bounds],
        };
        let units = 1 + (ewkb.len() / POINT_BYTES / POINTS_PER_UNIT) as u32;
        let is_low = |[_, south, _, north]: &[f64; 4]| {
            *south > -PREPARED_LATITUDE_MAX && *north < PREPARED_LATITUDE_MAX
        };
        let steps = match (&circle, relation) {
            (Some(_), Relation::DWithin(_)) if boxes.iter().all(is_low) => 1,
            (Some(_), _) => SINGLE,
            (None, _) => units * STEPS_PER_UNIT,
        };
        Ok(Predicate {
            region: region(relation, &shape, ewkb).filter(|_| !is_geodetic),
            relation,
            shape,
            plane,
            circle,
            is_geodetic,
            boxes,
            units,
            steps,
            measured: RefCell::default(),
        })
    }

    fn of_candidates(boxes: &[[f64; 4]], srid: i32, is_geodetic: bool) -> Result<Predicate> {
        Ok(Predicate {
            relation: Relation::Candidate,
            shape: Geometry::point(0.0, 0.0, srid)?,
            plane: None,
            circle: None,
            region: match boxes {
                [only] if !is_geodetic => Some(Region::Rectangle(*only)),
                _ => None,
            },
            is_geodetic,
            boxes: boxes.to_vec(),
            units: 1,
            steps: SINGLE,
            measured: RefCell::default(),
        })
    }

    fn is_candidate(&self, row: &SpatialValue<'_>) -> (bool, u32) {
        let bytes = match row {
            SpatialValue::Point { .. } | SpatialValue::Unread => 0,
            SpatialValue::Shape(ewkb) => ewkb.len(),
        };
        let may_meet = |own: [f64; 4]| {
            // The edges of a geography leave the box of its vertices.
            self.is_geodetic && bytes > 0
                || own.iter().any(|c| c.abs() > LARGE)
                || self.boxes.iter().any(|b| bounds::meet(b, &own))
        };
        let holds = row.srid() != self.srid() || row.exact_bounds().is_some_and(may_meet);
        let units = (bytes / POINT_BYTES / POINTS_PER_UNIT) as u32;
        (holds, SINGLE + units * STEPS_PER_UNIT)
    }

    /// Whether it answers a condition, and does not only select candidates for one.
    pub(super) fn is_exact(&self) -> bool {
        !matches!(self.relation, Relation::Candidate)
    }

    pub(super) fn boxes(&self) -> &[[f64; 4]] {
        &self.boxes
    }

    pub(super) fn srid(&self) -> i32 {
        self.shape.srid()
    }

    /// Precomputes a fast point-in-circle test, if the predicate has a search circle. This makes testing many points
    /// cheaper. Returns true if this call did the precomputation.
    pub(super) fn prepare(&mut self) -> bool {
        let Some(circle) = &mut self.circle else {
            return false;
        };
        let was_prepared = circle.prepared().is_some();
        circle.prepare();
        !was_prepared && circle.prepared().is_some()
    }

    /// Returns the fast test for the points of `store`, if there is one. That of a geography must have been prepared.
    pub(super) fn point_test(&self, store: &Store) -> Option<PointTest<'_>> {
        match (&self.region, self.relation) {
            (Some(region), _) => store
                .is_uniform(self.srid())
                .then_some(PointTest::Planar(region)),
            (None, Relation::DWithin(_)) => {
                self.circle.as_ref()?.prepared().map(PointTest::Geodetic)
            }
            _ => None,
        }
    }

    /// The cost of the exact test of one point, in work units.
    pub(super) fn units(&self) -> u32 {
        self.units
    }

    /// Returns the typical cost of testing one point exactly, when many points are tested. The unit is a step;
    /// [`STEPS_PER_UNIT`] steps make one work unit.
    pub(super) fn steps(&self, store: &Store) -> u32 {
        match self.point_test(store) {
            Some(PointTest::Planar(_)) if store.has_mostly_points() => 1,
            _ => self.steps,
        }
    }

    /// Whether a geometry inside `bounds` may match the predicate. False means that none does.
    pub(super) fn may_hold(&self, bounds: &Bounds) -> bool {
        match self.relation {
            Relation::Contains => self.boxes.iter().any(|b| bounds.covers(b)),
            _ => self.boxes.iter().any(|b| bounds.meets(b)),
        }
    }

    /// Tests a geometry exactly against the predicate. Returns whether it matches, and the cost of the test in steps (1/64
    /// of a work unit).
    #[inline]
    pub(super) fn holds(&self, spatial_value: &SpatialValue<'_>) -> Result<(bool, u32)> {
        match (spatial_value, &self.circle) {
            (_, None) if matches!(self.relation, Relation::Candidate) => {
                Ok(self.is_candidate(spatial_value))
            }
            (SpatialValue::Point { x, y, .. }, Some(circle)) => {
                let decided = circle.decide(*x, *y);
                match (decided, self.relation) {
                    (Some(false), _) => Ok((false, SINGLE)),
                    (Some(true), Relation::DWithin(_)) => Ok((true, SINGLE)),
                    (None, Relation::DWithin(_)) => Ok(self.measure(circle, *x, *y)),
                    _ => {
                        let point = Geometry::point(*x, *y, SRID_WGS84)?;
                        Ok((self.compare(&point)?, GEODESIC * STEPS_PER_UNIT))
                    }
                }
            }
            (SpatialValue::Point { x, y, srid }, None) => {
                let point = Geometry::point(*x, *y, *srid)?;
                Ok((self.compare(&point)?, self.units * STEPS_PER_UNIT))
            }
            (SpatialValue::Unread, _) => Ok((false, SINGLE)),
            (SpatialValue::Shape(ewkb), _) => {
                let units = self.units + (ewkb.len() / POINT_BYTES) as u32;
                let shape = Geometry::from_ewkb(ewkb)?;
                Ok((self.compare(&shape)?, units * STEPS_PER_UNIT))
            }
        }
    }

    /// [`Predicate::holds`] for a point near the rim of the circle.
    fn measure(&self, circle: &Circle, x: f64, y: f64) -> (bool, u32) {
        let mut measured = self.measured.borrow_mut();
        let point = [x.to_bits(), y.to_bits()];
        if let Some(known) = measured.get(&point) {
            return (*known, SINGLE);
        }
        if measured.len() >= MEASURED_MAX {
            measured.clear();
        }
        let holds = circle.contains(x, y);
        measured.insert(point, holds);
        (holds, GEODESIC * STEPS_PER_UNIT)
    }

    fn compare(&self, spatial_value: &Geometry) -> Result<bool> {
        let Some(shape) = &self.plane else {
            return match self.relation {
                Relation::DWithin(radius) => geography::dwithin(spatial_value, &self.shape, radius),
                Relation::Intersects => geography::intersects(spatial_value, &self.shape),
                _ => Err(no_topology()),
            };
        };
        spatial_value.check_srid(&self.shape)?;
        let row = prepared::Prepared::new(spatial_value)?;
        match self.relation {
            Relation::DWithin(radius) => planar::is_within(&row, shape, radius),
            Relation::Intersects | Relation::Candidate => Ok(row.intersects(shape)),
            Relation::Within => relate::Relation::Within.holds(&row, shape),
            Relation::Contains => relate::Relation::Contains.holds(&row, shape),
        }
    }
}

/// Returns the region in which a planar relation to `shape` is true for points, if it is a disc or a rectangle.
fn region(relation: Relation, shape: &Geometry, ewkb: &[u8]) -> Option<Region> {
    match (relation, shape.shape()) {
        (Relation::DWithin(radius), Shape::Point(_)) => {
            Region::disc(point_of(ewkb)?.into(), radius)
        }
        (Relation::Intersects | Relation::Within, Shape::Polygon(polygon))
            if polygon.interiors().is_empty() =>
        {
            let [a, b, c, d, _] = polygon.exterior().0[..] else {
                return None;
            };
            let corners = [b.x_y(), d.x_y()];
            let is_rectangle = a.x != c.x
                && a.y != c.y
                && corners.contains(&(a.x, c.y))
                && corners.contains(&(c.x, a.y));
            bbox(ewkb).filter(|_| is_rectangle).map(Region::Rectangle)
        }
        _ => None,
    }
}

fn no_topology() -> Failure {
    Failure::unsupported("ST_Within or ST_Contains of geographies")
        .with_hint("Cast to geometry to compare on the plane.")
}

/// Where a geography can be near the shape; None unless that is a point.
fn circle(relation: &Relation, shape: &Geometry) -> Result<Option<Circle>> {
    let radius_m = match relation {
        Relation::DWithin(radius_m) => *radius_m,
        Relation::Intersects | Relation::Candidate => TOUCHING_M,
        Relation::Within | Relation::Contains => return Err(no_topology()),
    };
    if shape.kind() != Kind::Point {
        // Fails for a shape that cannot be measured.
        return geography::distance(shape, shape).map(|_| None);
    }
    let (lon, lat) = (shape.x()?, shape.y()?);
    let centre = lon.zip(lat);
    centre
        .map(|(lon, lat)| Circle::new(lon, lat, radius_m))
        .transpose()
}
