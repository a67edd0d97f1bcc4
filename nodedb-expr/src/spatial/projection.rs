//! Map projections: Web Mercator for `ST_Transform`, and a local one in which geographies are buffered and overlaid.

use std::f64::consts::PI;

use geo::Coord;
use nodedb_types::geo::bounds::Bounds;
use nodedb_types::geo::sphere::{self, Vector};
use nodedb_types::geo::{Geometry, SRID_WGS84};
use nodedb_types::{Failure, Result};

use super::geodesic::{Earth, RADIUS};
use super::{invalid, mapped, vertices};

pub(crate) const SRID_MERCATOR: i32 = 3857;
/// The radius of the sphere of Web Mercator, metres.
const EQUATOR_RADIUS: f64 = 6_378_137.0;
/// How far from its centre the local projection is used, metres.
const LOCAL_METRES_MAX: f64 = 9e6;

/// Normalizes an angle to the range from -π to π.
fn wrapped(radians: f64) -> f64 {
    match radians.abs() <= PI + 1e-12 {
        true => radians,
        false => (radians + PI).rem_euclid(2.0 * PI) - PI,
    }
}

fn to_mercator(c: Coord) -> Result<Coord> {
    if c.y.abs() > 90.0 || c.x.to_radians().abs() > 10.0 {
        return Err(invalid("the longitude or latitude is out of range"));
    }
    let (x, y) = (wrapped(c.x.to_radians()), c.y.to_radians().tan().asinh());
    Ok(Coord { x, y } * EQUATOR_RADIUS)
}

fn from_mercator(c: Coord) -> Result<Coord> {
    let Coord { x, y } = c * (1.0 / EQUATOR_RADIUS);
    Ok((wrapped(x).to_degrees(), y.sinh().atan().to_degrees()).into())
}

/// Computes `ST_Transform`: converts a geometry to the reference system `srid`.
pub(crate) fn transformed(geometry: &Geometry, srid: i32) -> Result<Geometry> {
    let shape = match (geometry.srid(), srid) {
        (_, ..=0) => return Err(invalid(format!("{srid} is an invalid target SRID"))),
        (0, _) => {
            return Err(invalid("Input geometry has unknown (0) SRID")
                .with_hint("Declare its reference system with ST_SetSRID."));
        }
        (from, to) if from == to => return Ok(geometry.clone()),
        (SRID_WGS84, SRID_MERCATOR) => mapped(geometry.shape(), to_mercator)?,
        (SRID_MERCATOR, SRID_WGS84) => mapped(geometry.shape(), from_mercator)?,
        (from, to) => {
            let what = format!("a transformation from SRID {from} to {to}");
            return Err(Failure::unsupported(what).with_hint("The SRIDs are 4326 and 3857."));
        }
    };
    Geometry::of_shape(shape, srid)
}

/// Returns the bounding box, in Web Mercator metres, of the map tile in column `x` and row `y` at the level `zoom`.
/// Fails if there is no such tile.
pub fn tile(zoom: i32, x: i32, y: i32) -> Result<Bounds> {
    let count = (0..32).contains(&zoom).then(|| 1i64 << zoom);
    let has = |count: &i64| {
        [x, y]
            .iter()
            .all(|at| (0..*count).contains(&i64::from(*at)))
    };
    let count = count
        .filter(has)
        .ok_or_else(|| invalid("there is no such tile"))?;
    let half = PI * EQUATOR_RADIUS;
    let (size, x, y) = (2.0 * half / count as f64, f64::from(x), f64::from(y));
    Ok([
        size * x - half,
        half - size * (y + 1.0),
        size * (x + 1.0) - half,
        half - size * y,
    ])
}

/// An azimuthal equidistant map projection that is centred on a group of geographies. Distances from its centre are exact.
pub(crate) struct Local {
    centre: Coord,
}

impl Local {
    /// Creates a local map projection that is centred on `shapes`. It covers the shapes and `margin` metres around them.
    /// Fails with 0A000 if that area approaches a hemisphere.
    pub(crate) fn around(shapes: &[&Geometry], margin: f64) -> Result<Local> {
        let all = shapes.iter().flat_map(|shape| vertices(shape.shape()));
        let all: Vec<Vector> = all.map(sphere::vector).collect();
        let centre = match sphere::cap(all.iter().copied()) {
            _ if all.is_empty() => Coord::zero(),
            Some((centre, angle)) if angle * RADIUS + margin.max(0.0) <= LOCAL_METRES_MAX => {
                sphere::degrees(centre)
            }
            _ => {
                let what = "this operation on geographies that cover a hemisphere";
                return Err(Failure::unsupported(what));
            }
        };
        Ok(Local { centre })
    }

    pub(crate) fn flat(&self, geography: &Geometry) -> Result<Geometry> {
        let shape = mapped(geography.shape(), |c| {
            let (metres, azimuth) = Earth::new(true).course(self.centre, c);
            Ok(Coord::from(azimuth.to_radians().sin_cos()) * metres)
        })?;
        Geometry::of_shape(shape, 0)
    }

    pub(crate) fn on_globe(&self, geometry: &Geometry) -> Result<Geometry> {
        let shape = mapped(geometry.shape(), |Coord { x, y }| {
            Ok(Earth::new(true).destination(self.centre, x.hypot(y), x.atan2(y).to_degrees()))
        })?;
        Geometry::of_shape(shape, SRID_WGS84)
    }
}
