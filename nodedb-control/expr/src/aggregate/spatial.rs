//! The signatures of the spatial aggregates, `ST_Extent` and `ST_3DExtent`.

use nodedb_types::datatype::table::box2d::{self, BOX2D};
use nodedb_types::datatype::table::box3d::{self, BOX3D, Cuboid};
use nodedb_types::geo::bbox;
use nodedb_types::geo::bounds::{self, Bounds, EMPTY};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::{Fold, Given, Signature};
use crate::coercion::{casts_implicitly, is_spatial_conversion};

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

/// The implementation of `ST_3DExtent`. Its state is a box in space.
pub(super) static EXTENT_3D: Fold = Fold {
    name: "st_3dextent",
    initial: &[
        Value::Float8(f64::INFINITY),
        Value::Float8(f64::INFINITY),
        Value::Float8(f64::INFINITY),
        Value::Float8(f64::NEG_INFINITY),
        Value::Float8(f64::NEG_INFINITY),
        Value::Float8(f64::NEG_INFINITY),
    ],
    transition: |state, arguments| match arguments {
        [Value::Geometry(ewkb)] => box3d::around(ewkb)?.map_or(Ok(()), |by| extend_3d(state, by)),
        _ => Ok(()),
    },
    combine: |state, later| extend_3d(state, cuboid_of(later)),
    finish: |state| {
        let all = Some(cuboid_of(state)).filter(|all| all[0].is_finite());
        Ok(all.map_or(Value::Null, box3d::value))
    },
};

fn cuboid_of(state: &[Value]) -> Cuboid {
    std::array::from_fn(|at| match state[at] {
        Value::Float8(c) => c,
        _ => f64::NAN,
    })
}

fn extend_3d(state: &mut [Value], by: Cuboid) -> Result<()> {
    for (at, own) in cuboid_of(state).into_iter().enumerate() {
        state[at] = Value::Float8(if at < 3 {
            own.min(by[at])
        } else {
            own.max(by[at])
        });
    }
    Ok(())
}

pub(super) fn extent_3d(given: &Given) -> Result<Signature> {
    extent(given).map(|(arguments, _)| (arguments, BOX3D))
}

/// Returns the signature of `ST_AsMVT`: a row, and up to four options.
pub(super) fn vector_tile(given: &Given) -> Result<Signature> {
    const TEXT: DataType = DataType::Text(None);
    const OPTIONS: [DataType; 4] = [TEXT, DataType::Int4, TEXT, TEXT];
    let fits = |(given, wanted): (&Option<DataType>, DataType)| {
        given.is_none_or(|own| casts_implicitly(own, wanted))
    };
    match given.types {
        [Some(row @ DataType::Record(_)), options @ ..]
            if options.len() <= OPTIONS.len() && options.iter().zip(OPTIONS).all(fits) =>
        {
            Ok((
                [&[*row], &OPTIONS[..options.len()]].concat(),
                DataType::Bytea,
            ))
        }
        _ => Err(given.undefined()),
    }
}

pub(super) fn extent(given: &Given) -> Result<Signature> {
    match given.exactly()? {
        [Some(other)]
            if !casts_implicitly(other, GEOMETRY) && !is_spatial_conversion(other, GEOMETRY) =>
        {
            Err(given.undefined())
        }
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

/// Returns the signature of `ST_ClusterIntersecting`.
pub(super) fn touching_clusters(given: &Given) -> Result<Signature> {
    combination(given).map(|(arguments, _)| (arguments, GEOMETRIES))
}

/// Returns the signature of `ST_ClusterWithin`.
pub(super) fn near_clusters(given: &Given) -> Result<Signature> {
    let fits = |own: Option<DataType>, wanted| own.is_none_or(|own| casts_implicitly(own, wanted));
    match given.exactly()? {
        [shape, reach] if fits(shape, GEOMETRY) && fits(reach, DataType::Float8) => {
            Ok((vec![GEOMETRY, DataType::Float8], GEOMETRIES))
        }
        _ => Err(given.undefined()),
    }
}
