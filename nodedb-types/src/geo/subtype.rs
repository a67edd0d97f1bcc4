//! What a spatial column requires of its values, as in `geometry(PointZ, 4326)`.

use std::fmt;

use super::{Dimensions, Geometry, Kind, SRID_MAX, SRID_WGS84, invalid};
use crate::failure::Result;

/// The type modifier of a `geometry` or `geography` column: its dimensions, and optionally a kind and an SRID.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Subtype {
    kind: Option<Kind>,
    dimensions: Dimensions,
    /// 0 allows all.
    srid: i32,
}

impl Subtype {
    /// Creates the type modifier of a spatial column, as in `geometry(PointZ, 4326)`. Returns `None` for
    /// `geometry(Geometry, 0)`, which is the same as `geometry`.
    pub fn new(kind: Option<Kind>, dimensions: Dimensions, srid: i32) -> Option<Subtype> {
        (kind.is_some() || dimensions != Dimensions::XY || srid != 0).then_some(Subtype {
            kind,
            dimensions,
            srid,
        })
    }

    /// The modifier of `geometry(kind)`.
    pub const fn of_kind(kind: Kind) -> Subtype {
        Subtype {
            kind: Some(kind),
            dimensions: Dimensions::XY,
            srid: 0,
        }
    }

    /// Returns this modifier with the SRID that every `geography` has.
    pub const fn on_globe(mut self) -> Subtype {
        self.srid = SRID_WGS84;
        self
    }

    /// Parses a name such as `PointZ` or `Geometry`, ignoring case. The kind is `None` for `Geometry`.
    pub fn parse_name(name: &str) -> Option<(Option<Kind>, Dimensions)> {
        let (name, dimensions) = Dimensions::split(name);
        if name.eq_ignore_ascii_case("geometry") {
            Some((None, dimensions))
        } else {
            Some((Some(Kind::from_name(name)?), dimensions))
        }
    }

    /// Parses the type modifier of a spatial column, such as `Point` or `PointZ,4326`, ignoring case. `None` if the text
    /// is invalid or restricts nothing.
    pub fn parse(text: &str) -> Option<Subtype> {
        let (name, srid) = text.split_once(',').unwrap_or((text, "0"));
        let (kind, dimensions) = Subtype::parse_name(name)?;
        let srid = srid.parse().ok().filter(|n| (0..=SRID_MAX).contains(n))?;
        Subtype::new(kind, dimensions, srid)
    }

    /// Returns the `atttypmod` that PostGIS has for this modifier.
    pub fn modifier(self) -> i32 {
        self.srid << 8 | (self.kind.map_or(0, Kind::code) << 2 | self.dimensions.code()) as i32
    }

    /// The inverse of [`Subtype::modifier`]. `None` for a modifier that restricts nothing, such as -1.
    pub fn from_modifier(modifier: i32) -> Option<Subtype> {
        let bits = u32::try_from(modifier).ok()?;
        let kind = Kind::from_code(bits >> 2 & 0x3F);
        Subtype::new(kind, Dimensions::from_code(bits), modifier >> 8)
    }

    pub fn kind(self) -> Option<Kind> {
        self.kind
    }

    pub fn dimensions(self) -> Dimensions {
        self.dimensions
    }

    pub fn srid(self) -> i32 {
        self.srid
    }

    /// The name of the kind with its dimensions, such as `PointZ` or `Geometry`.
    pub fn name(self) -> String {
        let kind = self.kind.map_or("Geometry", Kind::name);
        [kind, self.dimensions.suffix()].concat()
    }

    /// Checks a geometry against the type modifier of a column, and returns the value to store. A geometry without an SRID
    /// gets the column's SRID. Fails with 22023 if the kind of shape, the dimensions or the SRID do not match.
    pub fn fit(subtype: Option<Subtype>, geometry: Geometry) -> Result<Geometry> {
        let Some(column) = subtype else {
            return Ok(geometry);
        };
        let geometry = match geometry.srid() {
            own if column.srid == 0 || own == column.srid => geometry,
            0 => geometry.with_srid(column.srid)?,
            own => {
                return Err(invalid(format!(
                    "Geometry SRID ({own}) does not match column SRID ({})",
                    column.srid
                )));
            }
        };
        if let Some(kind) = column.kind.filter(|kind| *kind != geometry.kind()) {
            return Err(invalid(format!(
                "Geometry type ({}) does not match column type ({kind})",
                geometry.kind()
            )));
        }
        let (own, wanted) = (geometry.dimensions(), column.dimensions);
        let (axis, is_present) = if own == wanted {
            return Ok(geometry);
        } else if own.has_z == wanted.has_z {
            ('M', own.has_m)
        } else {
            ('Z', own.has_z)
        };
        Err(invalid(if is_present {
            format!("Geometry has {axis} dimension but column does not")
        } else {
            format!("Column has {axis} dimension but geometry does not")
        }))
    }
}

impl fmt::Display for Subtype {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())?;
        match self.srid {
            0 => Ok(()),
            srid => write!(f, ",{srid}"),
        }
    }
}
