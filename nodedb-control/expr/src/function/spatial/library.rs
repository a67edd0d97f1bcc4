//! The functions that tools use to learn about PostGIS itself: its versions and its type modifiers.
//!
//! The versions are those of the PostGIS, GEOS and PROJ that these functions are compared with. Tools choose their
//! statements by them.

use nodedb_types::geo::{Dimensions, Subtype};

use super::{Entry, function};
use crate::extension::POSTGIS;
use crate::spatial::reference_system::Definition;

const GEOS: &str = "3.11.1-CAPI-1.17.1";
const PROJ: &str = "9.1.1";

fn short_version() -> String {
    let (release, _) = POSTGIS.version.rsplit_once('.').unwrap_or_default();
    format!("{release} USE_GEOS=1 USE_PROJ=1 USE_STATS=1")
}

fn full_version() -> String {
    let version = POSTGIS.version;
    format!(
        "POSTGIS=\"{version}\" [EXTENSION] PGSQL=\"150\" GEOS=\"{GEOS}\" PROJ=\"{PROJ}\" (NodeDB)"
    )
}

/// The name of a type modifier, such as `PointZ`, for a kind's name and a number of coordinates.
fn type_name(name: &str, count: i32, is_new: bool) -> Option<String> {
    let (kind, named) = Subtype::parse_name(name)?;
    let dimensions = match (named, count) {
        (Dimensions::XY, 3) => Dimensions::XYZ,
        (Dimensions::XY, 4) => Dimensions::XYZM,
        _ if named.count() as i32 == count => named,
        _ => return None,
    };
    let kind = kind.map_or("Geometry", |kind| kind.name());
    Some(match dimensions {
        _ if is_new => [kind, dimensions.suffix()].concat(),
        Dimensions::XYM => kind.to_ascii_uppercase() + "M",
        _ => kind.to_ascii_uppercase(),
    })
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("postgis_version", "the release of PostGIS that is followed, with its features", | | -> String { short_version() }),
    function!("postgis_full_version", "the versions of PostGIS, GEOS and PROJ that are followed", | | -> String { full_version() }),
    function!("postgis_lib_version postgis_liblwgeom_version postgis_scripts_installed postgis_scripts_released",
        "the version of PostGIS that is followed", | | -> String { POSTGIS.version.to_owned() }),
    function!("postgis_geos_version", "the version of GEOS that is followed", | | -> String { GEOS.to_owned() }),
    function!("postgis_proj_version", "the version of PROJ that is followed", | | -> String { PROJ.to_owned() }),
    function!("postgis_typmod_type", "the kind in a column's type modifier, such as PointZ",
        |modifier: i32| -> String { Subtype::from_modifier(modifier).map_or_else(|| "Geometry".to_owned(), Subtype::name) }),
    function!("postgis_typmod_srid", "the SRID in a column's type modifier",
        |modifier: i32| -> i32 { Subtype::from_modifier(modifier).map_or(0, Subtype::srid) }),
    function!("postgis_typmod_dims", "the number of coordinates in a column's type modifier",
        |modifier: i32| -> Option<i32> { u32::try_from(modifier).ok().map(|bits| Dimensions::from_code(bits).count() as i32) }),
    function!("postgis_type_name", "the name of a kind with so many coordinates; with false, in its older form",
        |name: String, count: i32| [is_new: bool = true] -> Option<String> { type_name(&name, count, is_new) }),
    function!("get_proj4_from_srid", "the PROJ string of a reference system",
        |srid: i32| -> Option<String> { Definition::find(srid).map(|found| found.proj4.to_owned()) }),
];
