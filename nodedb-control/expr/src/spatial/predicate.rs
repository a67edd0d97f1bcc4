//! Spatial predicates over prepared operands. Expressions and joins share them.

use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::geocentric::GeocentricBox;
use nodedb_types::geo::geography::check_radius;
use nodedb_types::geo::prepared::Prepared;
use nodedb_types::geo::relate::Relation;
use nodedb_types::geo::sphere::Spherical;
use nodedb_types::geo::{Geometry, bbox, planar};
use nodedb_types::{Failure, Result, Value, budget};

use super::projection::{Local, gnomonic};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Question {
    Relation(Relation),
    /// `ST_DWithin`.
    Near,
    /// `&&`.
    Boxes,
}

/// A spatial predicate over two geometries or two geographies.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Predicate {
    question: Question,
    pub is_geodetic: bool,
}

/// A geometry or geography, converted to the form in which a spatial predicate such as `ST_Intersects` can test it.
pub enum Operand {
    Plane(Prepared),
    Globe(Spherical, Geometry),
    GlobeBox(Option<GeocentricBox>),
    Box(Option<Bounds>),
}

impl Predicate {
    /// Returns the spatial predicate for a function or operator name, such as `st_dwithin` or `&&`. With `is_geodetic`, it
    /// works on the globe (`geography`) instead of in the plane (`geometry`).
    pub fn named(name: &str, is_geodetic: bool) -> Option<Predicate> {
        let question = match name {
            "st_dwithin" => Question::Near,
            "&&" => Question::Boxes,
            name => Question::Relation(Relation::named(name)?),
        };
        Some(Predicate {
            question,
            is_geodetic,
        })
    }

    /// Whether the spatial predicate takes a distance as its third argument.
    pub fn takes_distance(self) -> bool {
        self.question == Question::Near
    }

    /// Whether the spatial predicate fails if its two shapes have different SRIDs.
    pub fn checks_srids(self) -> bool {
        self.question != Question::Boxes
    }

    /// Whether two shapes can satisfy this predicate only if their bounding boxes ([`Predicate::boxes`]) intersect. The
    /// boxes can then be used to rule out pairs cheaply. It is false for `ST_Disjoint`, for example.
    pub fn is_local(self) -> bool {
        self.question != Question::Relation(Relation::Disjoint)
            && !(self.is_geodetic && self.question == Question::Boxes)
    }

    pub fn prepare(self, ewkb: &[u8]) -> Result<Operand> {
        budget::scan(ewkb.len());
        Ok(match (self.question, self.is_geodetic) {
            (Question::Boxes, false) => Operand::Box(bbox(ewkb).map(bounds::single_precision)),
            (Question::Boxes, true) => {
                Operand::GlobeBox(GeocentricBox::of(&Geometry::from_ewkb(ewkb)?))
            }
            (_, false) => Operand::Plane(Prepared::new(&Geometry::from_ewkb(ewkb)?)?),
            (_, true) => {
                let geography = Geometry::from_ewkb(ewkb)?;
                Operand::Globe(Spherical::new(&geography)?, geography)
            }
        })
    }

    /// Appends to `found` the bounding boxes that cover a shape and everything within `distance` of it.
    pub fn boxes(self, ewkb: &[u8], distance: f64, found: &mut Vec<Bounds>) -> Result<()> {
        check_radius(distance)?;
        budget::scan(ewkb.len());
        if self.is_geodetic {
            found.extend(Spherical::new(&Geometry::from_ewkb(ewkb)?)?.boxes(distance)?);
            return Ok(());
        }
        found.extend(match (bbox(ewkb), self.question) {
            (Some(own), Question::Boxes) => Some(bounds::single_precision(own)),
            (Some(own), Question::Near) => Some(bounds::widened(own, distance)),
            // Empty shapes equal each other, so they need a common box.
            (None, Question::Relation(Relation::Equals)) => Some([0.0; 4]),
            (own, _) => own,
        });
        Ok(())
    }

    pub fn holds(self, a: &Operand, b: &Operand, distance: f64) -> Result<bool> {
        use Operand::{Globe, Plane};
        budget::tick();
        match (self.question, a, b) {
            (Question::Relation(relation), Plane(a), Plane(b)) => relation.holds(a, b),
            (Question::Near, Plane(a), Plane(b)) => planar::is_within(a, b, distance),
            (Question::Near, Globe(a, _), Globe(b, _)) => a.is_within(b, distance),
            (Question::Boxes, Operand::Box(a), Operand::Box(b)) => {
                Ok(a.zip(*b).is_some_and(|(a, b)| bounds::meet(&a, &b)))
            }
            (Question::Relation(Relation::Intersects), Globe(a, _), Globe(b, _)) => {
                Ok(a.intersects(b))
            }
            (Question::Boxes, Operand::GlobeBox(a), Operand::GlobeBox(b)) => {
                Ok(a.zip(*b).is_some_and(|(a, b)| a.meets(&b)))
            }
            (Question::Relation(Relation::Covers), Globe(outer, around), Globe(inner, inside))
            | (
                Question::Relation(Relation::CoveredBy),
                Globe(inner, inside),
                Globe(outer, around),
            ) => {
                let meets = outer.intersects(inner);
                if !meets || inner.is_point() {
                    return Ok(meets);
                }
                let local = match Local::around(&[around, inside], 0.0) {
                    Ok(local) => local,
                    Err(_) if leaves(inside, outer)? => return Ok(false),
                    Err(_) => Local::around(&[around], 0.0)?,
                };
                let [around, inside] = gnomonic(&local, around, inside)?;
                Relation::Covers.holds(&Prepared::new(&around)?, &Prepared::new(&inside)?)
            }
            _ => Err(Failure::unsupported("this relation of geographies")
                .with_hint("Use ST_Intersects, or cast to geometry to compare on the plane.")),
        }
    }
}

/// Fails with 0A000 if a value is a `geography` area that approaches a hemisphere. `ST_Covers` cannot test such an area.
pub fn check_area(value: &Value) -> Result<()> {
    let Value::Geography(ewkb) = value else {
        return Ok(());
    };
    let geography = Geometry::from_ewkb(ewkb)?;
    match super::dimension(geography.shape()) {
        2 => Local::around(&[&geography], 0.0).map(drop),
        _ => Ok(()),
    }
}

/// Whether a geography has a vertex outside of `area`.
fn leaves(geography: &Geometry, area: &Spherical) -> Result<bool> {
    for vertex in super::vertices(geography.shape()) {
        let point = Geometry::point(vertex.x, vertex.y, geography.srid())?;
        if !area.intersects(&Spherical::new(&point)?) {
            return Ok(true);
        }
    }
    Ok(false)
}
