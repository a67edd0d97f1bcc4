//! Lines and polygons on the globe.
//!
//! As in PostGIS, an edge is an arc of a great circle. The nearest points of two shapes are found on the unit
//! sphere, and their distance is measured on the ellipsoid. A polygon is tested in a gnomonic projection, in which
//! its edges are straight, so it must fit into a hemisphere (0A000).

use ::geo::{Coord, CoordsIter, MapCoords, Polygon};

use super::bounds::Bounds;
use super::geography::{Circle, INTERSECTS_METRES, RADIUS_MAX, check_radius, distance_m};
use super::prepared::{Location, Prepared};
use super::{Geometry, Shape, invalid};
use crate::budget;
use crate::failure::{Failure, Result};

/// A 3D vector `[x, y, z]` from the centre of the earth. Its direction identifies a point on the globe.
pub type Vector = [f64; 3];

/// The cosine of the largest angle between the centre of a polygon and its vertices.
const COSINE_MIN: f64 = 1e-3;
/// Chords below this are rounding errors.
const CHORD_MIN: f64 = 1e-14;

pub fn vector(c: Coord) -> Vector {
    super::geography::direction(c.x, c.y)
}

/// Converts a direction vector to longitude and latitude in degrees.
pub fn degrees([x, y, z]: Vector) -> Coord {
    Coord {
        x: y.atan2(x).to_degrees(),
        y: z.atan2(x.hypot(y)).to_degrees(),
    }
}

pub fn dot(a: Vector, b: Vector) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

pub fn cross(a: Vector, b: Vector) -> Vector {
    [
        a[1] * b[2] - a[2] * b[1],
        a[2] * b[0] - a[0] * b[2],
        a[0] * b[1] - a[1] * b[0],
    ]
}

/// Returns the vector sum `a + b * factor`.
pub fn added(a: Vector, b: Vector, factor: f64) -> Vector {
    std::array::from_fn(|at| a[at] + b[at] * factor)
}

/// Scales a vector to length 1. `None` if its length is zero or nearly zero.
pub fn unit(a: Vector) -> Option<Vector> {
    let length = dot(a, a).sqrt();
    (length > 1e-150).then(|| a.map(|c| c / length))
}

fn chord(a: Vector, b: Vector) -> f64 {
    let between = added(a, b, -1.0);
    dot(between, between).sqrt()
}

/// Returns the angle between two unit vectors, in radians.
pub fn angle(a: Vector, b: Vector) -> f64 {
    let normal = cross(a, added(b, a, -1.0));
    dot(normal, normal).sqrt().atan2(dot(a, b))
}

/// Returns the centre and the angular radius of a spherical cap that contains the points. `None` if there are no points, or
/// if the cap would be about a hemisphere or more.
pub fn cap(points: impl Iterator<Item = Vector> + Clone) -> Option<(Vector, f64)> {
    let (mut low, mut high) = ([1.0f64; 3], [-1.0f64; 3]);
    for point in budget::ticking(points.clone()) {
        low = std::array::from_fn(|at| low[at].min(point[at]));
        high = std::array::from_fn(|at| high[at].max(point[at]));
    }
    let centre = unit(added(low, high, 1.0))?;
    let longest = points.fold(0.0, |most: f64, point| most.max(chord(centre, point)));
    let angle = 2.0 * (longest / 2.0).min(1.0).asin();
    (angle.cos() > COSINE_MIN).then_some((centre, angle))
}

/// An edge, or a point if it has no normal.
#[derive(Debug)]
struct Arc {
    a: Vector,
    b: Vector,
    normal: Option<Vector>,
    /// No point of the arc is farther from `a`.
    chord: f64,
}

impl Arc {
    fn new(a: Vector, b: Vector) -> Result<Arc> {
        let sum = added(a, b, 1.0);
        if dot(sum, sum) < 1e-24 {
            return Err(invalid("an edge of a geography is 180 degrees long"));
        }
        Ok(Arc {
            a,
            b,
            normal: unit(cross(sum, added(b, a, -1.0))),
            chord: chord(a, b),
        })
    }

    /// Whether a point of its great circle lies between its ends.
    fn spans(&self, normal: Vector, p: Vector) -> bool {
        dot(cross(normal, self.a), added(p, self.a, -1.0)) >= 0.0
            && dot(cross(normal, self.b), added(p, self.b, -1.0)) <= 0.0
            && dot(p, added(self.a, self.b, 1.0)) > 0.0
    }

    fn nearest(&self, p: Vector) -> Vector {
        let foot = self.normal.and_then(|normal| {
            let foot = unit(added(p, normal, -dot(p, normal)))?;
            self.spans(normal, foot).then_some(foot)
        });
        foot.unwrap_or_else(|| {
            if chord(p, self.a) <= chord(p, self.b) {
                self.a
            } else {
                self.b
            }
        })
    }

    fn crosses(&self, other: &Arc) -> bool {
        let Some((own, others)) = self.normal.zip(other.normal) else {
            return false;
        };
        let sides = [
            -dot(own, other.a),
            dot(own, other.b),
            -dot(others, self.b),
            dot(others, self.a),
        ];
        // An end that is on the other circle is left to the distances of the ends.
        sides.iter().all(|side| *side > CHORD_MIN) || sides.iter().all(|side| *side < -CHORD_MIN)
    }
}

/// A polygon in the plane that touches the sphere at its centre.
#[derive(Debug)]
struct Face {
    axes: [Vector; 3],
    outline: Prepared,
}

fn projected([centre, east, north]: &[Vector; 3], p: Vector) -> Coord {
    let height = dot(p, *centre).max(COSINE_MIN / 2.0);
    Coord {
        x: dot(p, *east) / height,
        y: dot(p, *north) / height,
    }
}

impl Face {
    fn new(polygon: &Polygon) -> Result<Face> {
        let vertices: Vec<Vector> = polygon.exterior().coords_iter().map(vector).collect();
        let (centre, _) = cap(vertices.iter().copied()).ok_or_else(|| {
            Failure::unsupported("a polygon on the globe that does not fit into a hemisphere")
        })?;
        let east = unit(cross([0.0, 0.0, 1.0], centre)).unwrap_or([1.0, 0.0, 0.0]);
        let axes = [centre, east, cross(centre, east)];
        let flat = polygon.map_coords(|c| projected(&axes, vector(c)));
        let outline = Prepared::of_shape(&Shape::Polygon(flat), 0)?;
        Ok(Face { axes, outline })
    }

    fn holds(&self, p: Vector) -> bool {
        dot(p, self.axes[0]) > COSINE_MIN
            && self.outline.locate(projected(&self.axes, p)) != Location::Exterior
    }
}

/// A geography that is preprocessed for repeated distance and intersection tests.
#[derive(Debug, Default)]
pub struct Spherical {
    /// If that is all that it has.
    point: Option<(f64, f64)>,
    arcs: Vec<Arc>,
    /// Its points, and a vertex of each line and ring.
    starts: Vec<Vector>,
    faces: Vec<Face>,
}

impl Spherical {
    pub fn new(geography: &Geometry) -> Result<Spherical> {
        let mut spherical = Spherical::default();
        spherical.add(geography.shape())?;
        if let (Shape::Point(p), false) = (geography.shape(), geography.is_empty()) {
            spherical.point = Some(p.x_y());
        }
        Ok(spherical)
    }

    fn add(&mut self, shape: &Shape) -> Result<()> {
        match shape {
            Shape::Point(point) => self.chain(&[point.0]),
            Shape::MultiPoint(points) => points.iter().try_for_each(|p| self.chain(&[p.0])),
            Shape::LineString(line) => self.chain(&line.0),
            Shape::MultiLineString(lines) => lines.iter().try_for_each(|l| self.chain(&l.0)),
            Shape::Polygon(polygon) => self.polygon(polygon),
            Shape::MultiPolygon(polygons) => polygons.iter().try_for_each(|p| self.polygon(p)),
            Shape::GeometryCollection(parts) => parts.iter().try_for_each(|part| self.add(part)),
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => Ok(()),
        }
    }

    fn chain(&mut self, points: &[Coord]) -> Result<()> {
        let Some(first) = points.first().filter(|first| !first.x.is_nan()) else {
            return Ok(());
        };
        budget::spend(points.len() * 16);
        budget::reserve(points.len() * size_of::<Arc>());
        let mut last = vector(*first);
        self.starts.push(last);
        if points.len() == 1 {
            self.arcs.push(Arc::new(last, last)?);
        }
        for next in budget::ticking(&points[1..]).map(|c| vector(*c)) {
            self.arcs
                .push(Arc::new(std::mem::replace(&mut last, next), next)?);
        }
        Ok(())
    }

    fn polygon(&mut self, polygon: &Polygon) -> Result<()> {
        super::rings(polygon).try_for_each(|ring| self.chain(ring))?;
        if !polygon.exterior().0.is_empty() {
            self.faces.push(Face::new(polygon)?);
        }
        Ok(())
    }

    pub fn is_point(&self) -> bool {
        self.point.is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.arcs.is_empty()
    }

    fn holds_start_of(&self, other: &Spherical) -> bool {
        let mut faces = self.faces.iter();
        faces.any(|face| budget::ticking(&other.starts).any(|start| face.holds(*start)))
    }

    /// Returns the nearest point on each of the two shapes, or the same point twice if they intersect. `None` if a shape is
    /// empty.
    pub fn nearest(&self, other: &Spherical) -> Option<(Vector, Vector)> {
        let first = *self.starts.first()?;
        let mut best = (first, *other.starts.first()?);
        if self.holds_start_of(other) || other.holds_start_of(self) {
            return Some((first, first));
        }
        let mut least = chord(best.0, best.1);
        for own in &self.arcs {
            budget::spend(other.arcs.len());
            for arc in &other.arcs {
                if chord(own.a, arc.a) - own.chord - arc.chord > least {
                    continue;
                }
                budget::spend(16);
                let from_own = [own.a, own.b].map(|p| (p, arc.nearest(p)));
                let from_other = [arc.a, arc.b].map(|p| (own.nearest(p), p));
                for (a, b) in from_own.into_iter().chain(from_other) {
                    if chord(a, b) < least {
                        (least, best) = (chord(a, b), (a, b));
                    }
                }
                if least < CHORD_MIN || own.crosses(arc) {
                    return Some((first, first));
                }
            }
        }
        Some(best)
    }

    /// Returns the distance between two shapes on the ellipsoid, in metres. `None` if a shape is empty.
    pub fn distance(&self, other: &Spherical) -> Option<f64> {
        budget::spend(100);
        let on_globe = |(a, b)| (degrees(a).x_y(), degrees(b).x_y());
        let points = self.point.zip(other.point);
        let (a, b) = points.or_else(|| self.nearest(other).map(on_globe))?;
        Some(distance_m(a, b))
    }

    /// Whether `other` is at most `metres` away. Fails with 22023 for a negative distance.
    pub fn is_within(&self, other: &Spherical, metres: f64) -> Result<bool> {
        check_radius(metres)?;
        Ok(match self.point.zip(other.point) {
            Some((a, b)) => Circle::new(a.0, a.1, metres)?.contains(b.0, b.1),
            None => self.distance(other).is_some_and(|d| d <= metres),
        })
    }

    pub fn intersects(&self, other: &Spherical) -> bool {
        self.distance(other).is_some_and(|d| d < INTERSECTS_METRES)
    }

    /// Returns bounding boxes, in degrees, that cover every point within `metres` of the shape. Fails with 22023 for a
    /// negative distance.
    pub fn boxes(&self, metres: f64) -> Result<Vec<Bounds>> {
        check_radius(metres)?;
        let metres = metres + 100.0 * INTERSECTS_METRES;
        if let Some((lon, lat)) = self.point {
            return Ok(Circle::new(lon, lat, metres)?.boxes());
        }
        Ok(match cap(self.arcs.iter().flat_map(|arc| [arc.a, arc.b])) {
            _ if self.is_empty() => Vec::new(),
            Some((centre, angle)) => {
                let centre = degrees(centre);
                Circle::new(centre.x, centre.y, metres + angle * RADIUS_MAX)?.boxes()
            }
            None => vec![[-180.0, -90.0, 180.0, 90.0]],
        })
    }
}
