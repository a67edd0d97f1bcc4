//! What a `geometry` column requires of its values, as in `geometry(Point, 4326)`.

use std::fmt;

use super::{Geometry, Kind, SRID_MAX, invalid};
use crate::failure::Result;

/// The type modifier of a `geometry` column: a required kind, a required SRID, or both.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Subtype {
    kind: Option<Kind>,
    /// 0 allows all.
    srid: i32,
}

impl Subtype {
    /// Creates the type modifier of a `geometry` column, as in `geometry(Point, 4326)`. Returns `None` if the column would
    /// be unrestricted, that is, if `kind` is `None` and `srid` is 0.
    pub fn new(kind: Option<Kind>, srid: i32) -> Option<Subtype> {
        (kind.is_some() || srid != 0).then_some(Subtype { kind, srid })
    }

    pub const fn of_kind(kind: Kind) -> Subtype {
        Subtype {
            kind: Some(kind),
            srid: 0,
        }
    }

    /// Parses the type modifier of a `geometry` column, such as `Point` or `Point,4326`, ignoring case. `None` if the text
    /// is invalid, or restricts neither the kind of shape nor the SRID.
    pub fn parse(text: &str) -> Option<Subtype> {
        let (name, srid) = text.split_once(',').unwrap_or((text, "0"));
        let kind = match name.eq_ignore_ascii_case("geometry") {
            true => None,
            false => Some(Kind::from_name(name)?),
        };
        let srid = srid.parse().ok().filter(|n| (0..=SRID_MAX).contains(n))?;
        Subtype::new(kind, srid)
    }

    pub fn kind(self) -> Option<Kind> {
        self.kind
    }

    pub fn srid(self) -> i32 {
        self.srid
    }

    /// Checks a geometry against the type modifier of a column, as in `geometry(Point, 4326)`, and returns the value to
    /// store. A geometry without an SRID gets the column's SRID. Fails with 22023 if the kind of shape or the SRID does not
    /// match.
    pub fn fit(subtype: Option<Subtype>, geometry: Geometry) -> Result<Geometry> {
        let Some(Subtype { kind, srid }) = subtype else {
            return Ok(geometry);
        };
        geometry.check_kind(kind)?;
        match geometry.srid() {
            own if srid == 0 || own == srid => Ok(geometry),
            0 => geometry.with_srid(srid),
            own => Err(invalid(format!(
                "Geometry SRID ({own}) does not match column SRID ({srid})"
            ))),
        }
    }
}

impl fmt::Display for Subtype {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.map_or("Geometry", Kind::name))?;
        match self.srid {
            0 => Ok(()),
            srid => write!(f, ",{srid}"),
        }
    }
}
