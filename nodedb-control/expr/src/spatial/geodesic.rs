//! Area, length, centroid and directions of geographies, by Karney's algorithms.

use std::borrow::Cow;
use std::sync::LazyLock;

use geo::Coord;
use geographiclib_rs::{DirectGeodesic, Geodesic, InverseGeodesic, PolygonArea, Winding};
use nodedb_types::geo::sphere::{self, Vector};
use nodedb_types::geo::{Geometry, Kind, SRID_WGS84, rings};
use nodedb_types::{Result, budget};

use super::tree::Tree;
use super::{Parts, invalid};

/// The mean radius of the earth in WGS 84, in metres.
pub(crate) const RADIUS: f64 = 6_371_008.771_415_059;
/// Work of one geodesic.
const UNITS: usize = 100;

static ELLIPSOID: LazyLock<Geodesic> = LazyLock::new(Geodesic::wgs84);
static SPHERE: LazyLock<Geodesic> = LazyLock::new(|| Geodesic::new(RADIUS, 0.0));

/// The model of the earth's shape on which geographies are measured.
pub(crate) struct Earth(Cow<'static, Geodesic>);

impl Earth {
    pub(crate) fn new(is_ellipsoid: bool) -> Earth {
        Earth(Cow::Borrowed(if is_ellipsoid {
            &*ELLIPSOID
        } else {
            &*SPHERE
        }))
    }

    /// Parses `SPHEROID["name", radius of the equator, inverse of the flattening]`. Fails with 22023 for other text.
    pub(crate) fn parse(text: &str) -> Result<Earth> {
        let read = || {
            let inner = text
                .trim()
                .strip_prefix("SPHEROID")?
                .trim_end_matches([']', ')']);
            let mut numbers = inner
                .rsplit(',')
                .map(|number| number.trim().parse::<f64>().ok());
            let (inverse, radius) = (numbers.next()??, numbers.next()??);
            (inverse > 1.0 && radius > 0.0 && radius.is_finite())
                .then(|| Geodesic::new(radius, 1.0 / inverse))
        };
        let found = read().map(|own| Earth(Cow::Owned(own)));
        found.ok_or_else(|| {
            invalid("a spheroid is written as SPHEROID[\"WGS 84\",6378137,298.257223563]")
        })
    }

    /// Returns the distance from `a` to `b` in metres, and the bearing at `a` in degrees clockwise from north.
    pub(crate) fn course(&self, a: Coord, b: Coord) -> (f64, f64) {
        budget::spend(UNITS);
        let (metres, azimuth, _, _): (f64, f64, f64, f64) = self.0.inverse(a.y, a.x, b.y, b.x);
        (metres, azimuth)
    }

    pub(crate) fn destination(&self, from: Coord, metres: f64, azimuth: f64) -> Coord {
        budget::spend(UNITS);
        let (y, x): (f64, f64) = self.0.direct(from.y, from.x, azimuth, metres);
        Coord { x, y }
    }

    fn path_length(&self, points: &[Coord]) -> f64 {
        let pairs = points.windows(2);
        pairs.fold(0.0, |sum, pair| sum + self.course(pair[0], pair[1]).0)
    }

    /// Of the smaller side, positive if that is on the left.
    fn ring_area(&self, ring: &[Coord]) -> f64 {
        let mut area = PolygonArea::new(&self.0, Winding::CounterClockwise);
        for c in &ring[1..] {
            budget::spend(UNITS);
            area.add_point(c.y, c.x);
        }
        area.compute(true).1
    }

    pub(crate) fn area(&self, geography: &Geometry) -> f64 {
        let polygons = Parts::of(geography.shape()).polygons;
        let all = polygons.iter().flat_map(|p| rings(p).enumerate());
        all.fold(0.0, |sum, (at, ring)| {
            sum + self.ring_area(ring).abs() * if at == 0 { 1.0 } else { -1.0 }
        })
    }

    /// The length of the lines or of the rings, as `kind` selects. Differences in Z count, in metres.
    pub(crate) fn length(&self, geography: &Geometry, kind: Kind) -> f64 {
        let parts = Tree::of(geography).leaves_of(kind);
        let pairs = parts
            .iter()
            .flat_map(|part| &part.paths)
            .flat_map(|path| path.windows(2));
        pairs.fold(0.0, |sum, pair| {
            sum + self
                .course(pair[0].xy(), pair[1].xy())
                .0
                .hypot(pair[1].z - pair[0].z)
        })
    }

    /// The length of the lines and the rings together.
    pub(crate) fn whole_length(&self, geography: &Geometry) -> f64 {
        self.length(geography, Kind::LineString) + self.length(geography, Kind::Polygon)
    }

    /// Returns the centroid of a geography. Only the parts of the highest dimension count. The result is their weighted
    /// mean, computed on vectors from the earth's centre.
    pub(crate) fn centroid(&self, geography: &Geometry) -> Result<Geometry> {
        let parts = Parts::of(geography.shape());
        let mean = |points: &[Coord]| {
            let directions = budget::ticking(points).map(|c| sphere::vector(*c));
            directions.fold([0.0; 3], |sum, one| sphere::added(sum, one, 1.0))
        };
        let (mut of_areas, mut of_lines): (Vector, Vector) = ([0.0; 3], [0.0; 3]);
        for (at, ring) in parts.polygons.iter().flat_map(|p| rings(p).enumerate()) {
            let sign = self.ring_area(ring).signum() * if at == 0 { 1.0 } else { -1.0 };
            for edge in ring[1..ring.len() - 1].windows(2) {
                let triangle = [ring[0], edge[0], edge[1], ring[0]];
                let centre = sphere::unit(mean(&triangle[1..])).unwrap_or_default();
                of_areas = sphere::added(of_areas, centre, sign * self.ring_area(&triangle));
            }
        }
        for edge in parts.lines.iter().flat_map(|line| line.0.windows(2)) {
            of_lines = sphere::added(of_lines, mean(edge), self.path_length(edge));
        }
        let points: Vec<Coord> = super::vertices(geography.shape()).collect();
        let mut means = [of_areas, of_lines, mean(&points)].into_iter();
        match means.find_map(sphere::unit).map(sphere::degrees) {
            Some(c) => Geometry::point(c.x, c.y, SRID_WGS84),
            None => Ok(Geometry::empty(Kind::GeometryCollection, SRID_WGS84)),
        }
    }
}
