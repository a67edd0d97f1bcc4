//! The signatures of the spatial aggregates, and `ST_Extent`.

use nodedb_types::datatype::table::box2d::{self, BOX2D};
use nodedb_types::geo::bbox;
use nodedb_types::geo::bounds::{self, Bounds, EMPTY};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::{Fold, Given, Signature};
use crate::coercion::casts_implicitly;

const GEOMETRY: DataType = DataType::Geometry(None);
pub const GEOMETRIES: DataType = DataType::Array(Element::Geometry(None));

/// The implementation of `ST_Extent`. Its state is a bounding box.
pub(super) static EXTENT: Fold = Fold {
    name: "st_extent",
    initial: &[
        Value::Float8(EMPTY[0]),
        Value::Float8(EMPTY[1]),
        Value::Float8(EMPTY[2]),
        Value::Float8(EMPTY[3]),
    ],
    transition: |state, arguments| match arguments {
        [Value::Geometry(ewkb)] => extend(state, bbox(ewkb).unwrap_or(EMPTY)),
        _ => Ok(()),
    },
    combine: |state, later| extend(state, bounds_of(later)),
    finish: |state| {
        let all = Some(bounds_of(state)).filter(|all| *all != EMPTY);
        Ok(all.map_or(Value::Null, box2d::value))
    },
};

fn bounds_of(state: &[Value]) -> Bounds {
    std::array::from_fn(|at| match state[at] {
        Value::Float8(c) => c,
        _ => EMPTY[at],
    })
}

fn extend(state: &mut [Value], by: Bounds) -> Result<()> {
    state.clone_from_slice(&bounds::union(bounds_of(state), by).map(Value::Float8));
    Ok(())
}

pub(super) fn extent(given: &Given) -> Result<Signature> {
    match given.exactly()? {
        [Some(other)] if !casts_implicitly(other, GEOMETRY) => Err(given.undefined()),
        _ => Ok((vec![GEOMETRY], BOX2D)),
    }
}

/// Returns the signature of an aggregate that combines geometries. For an array argument, the binder calls the scalar
/// function of the same name instead.
pub(super) fn combination(given: &Given) -> Result<Signature> {
    match given.exactly()? {
        [Some(DataType::Array(Element::Geometry(_)))] => Ok((vec![GEOMETRIES], GEOMETRY)),
        _ => extent(given).map(|(arguments, _)| (arguments, GEOMETRY)),
    }
}
