//! The tiles of a web map, and the local projections in which geographies are buffered, overlaid and compared.

use geo::Coord;
use nodedb_types::geo::sphere::{self, Vector};
use nodedb_types::geo::{Geometry, SRID_WGS84};
use nodedb_types::{Failure, Result};

use super::geodesic::{Earth, RADIUS};
use super::{bounds_of, invalid, mapped, vertices};

const SRID_MERCATOR: i32 = 3857;
/// Half the width of the world in Web Mercator, metres.
const HALF_WORLD: f64 = std::f64::consts::PI * 6_378_137.0;
/// How far from its centre the local projection is used, metres.
const LOCAL_METRES_MAX: f64 = 9e6;

/// Returns the rectangle of the map tile in column `x` and row `y` at the level `zoom`. The box of `world` is the tile at
/// level 0, by default that of Web Mercator. `margin` is a fraction of the tile's size. Fails if there is no such tile.
pub(crate) fn tile(
    zoom: i32,
    [x, y]: [i32; 2],
    world: Option<&Geometry>,
    margin: f64,
) -> Result<Geometry> {
    let count = (0..32).contains(&zoom).then(|| f64::from(zoom).exp2());
    let (x, y) = (f64::from(x), f64::from(y));
    let count = count.filter(|count| x.min(y) >= 0.0 && x.max(y) < *count && margin >= -0.5);
    let count = count.ok_or_else(|| invalid("there is no such tile"))?;
    let area = world.map_or(
        Some([-HALF_WORLD, -HALF_WORLD, HALF_WORLD, HALF_WORLD]),
        bounds_of,
    );
    let area = area.filter(|[x0, y0, x1, y1]| x0 < x1 && y0 < y1);
    let [x0, y0, x1, y1] =
        area.ok_or_else(|| invalid("the bounds of the world must not be empty"))?;
    let (width, height) = ((x1 - x0) / count, (y1 - y0) / count);
    let (left, right) = if 1.0 + 2.0 * margin > count {
        (x0, x1)
    } else {
        (x0 + width * (x - margin), x0 + width * (x + 1.0 + margin))
    };
    let (low, high) = (y1 - height * (y + 1.0 + margin), y1 - height * (y - margin));
    Geometry::rectangle(
        [left, low.max(y0), right, high.min(y1)],
        world.map_or(SRID_MERCATOR, Geometry::srid),
    )
}

/// Projects two geographies from the earth's centre onto a plane, where their edges are straight lines. The plane touches
/// the earth at the centre of `local`, which must cover both.
pub(crate) fn gnomonic(local: &Local, a: &Geometry, b: &Geometry) -> Result<[Geometry; 2]> {
    let (sine, cosine) = {
        let centre = local.centre;
        let (x, y) = (centre.x.to_radians(), centre.y.to_radians());
        (
            Coord::from((x.sin(), y.sin())),
            Coord::from((x.cos(), y.cos())),
        )
    };
    let east = [-sine.x, cosine.x, 0.0];
    let north = [-sine.y * cosine.x, -sine.y * sine.x, cosine.y];
    let up = sphere::cross(east, north);
    let flat = |geography: &Geometry| {
        let shape = mapped(geography.shape(), |c| {
            let [x, y, height] = [east, north, up].map(|axis| sphere::dot(axis, sphere::vector(c)));
            Ok(Coord { x, y } / height)
        })?;
        Geometry::of_shape(shape, 0)
    };
    Ok([flat(a)?, flat(b)?])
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
        Geometry::of_shape(shape, 0)?.with_extra(geography.dimensions(), geography.extra().to_vec())
    }

    pub(crate) fn on_globe(&self, geometry: &Geometry) -> Result<Geometry> {
        let shape = mapped(geometry.shape(), |Coord { x, y }| {
            Ok(Earth::new(true).destination(self.centre, x.hypot(y), x.atan2(y).to_degrees()))
        })?;
        Geometry::of_shape(shape, SRID_WGS84)?
            .with_extra(geometry.dimensions(), geometry.extra().to_vec())
    }
}
