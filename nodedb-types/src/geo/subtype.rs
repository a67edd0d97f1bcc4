//! What a `geometry` column requires of its values, as in `geometry(Point, 4326)`.

use std::fmt;

use super::{Geometry, Kind, SRID_MAX, invalid};
use crate::failure::Result;

/// A kind, a reference system, or both.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Subtype {
    kind: Option<Kind>,
    /// 0 allows all.
    srid: i32,
}

impl Subtype {
    /// `None` if nothing is required.
    pub fn new(kind: Option<Kind>, srid: i32) -> Option<Subtype> {
        (kind.is_some() || srid != 0).then_some(Subtype { kind, srid })
    }

    pub const fn of_kind(kind: Kind) -> Subtype {
        Subtype {
            kind: Some(kind),
            srid: 0,
        }
    }

    /// Reads what [`fmt::Display`] writes, in any case.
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

    /// The value for a column. One without a reference system gets that of the column. Fails with 22023 for another
    /// kind or system.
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
