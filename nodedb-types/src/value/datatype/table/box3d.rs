//! `box3d`: the three-dimensional bounding box of PostGIS, stored as its text `BOX3D(x0 y0 z0,x1 y1 z1)`.

use super::box2d::{self, BOX2D, corners, text_of, written};
use super::{Comparison, TypeDefinition};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::geo::{Dimensions, Geometry, Shape, bbox};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 16453,
    storage: Storage::Text,
};

pub const BOX3D: DataType = DataType::Logical(LOGICAL);

/// The least x, y and z of a box, followed by the greatest.
pub type Cuboid = [f64; 6];

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a bounding box in space",
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: |text| parse(text).map(datum),
        output: |datum, out| match parse(text_of(datum)) {
            Ok(cuboid) => out.push_str(&written("BOX3D", &cuboid, box2d::DECIMALS_SHOWN)),
            Err(_) => out.push_str(text_of(datum)),
        },
        receive: |bytes| parse(&String::from_utf8_lossy(bytes)).map(datum),
        send: |datum| text_of(datum).as_bytes().to_vec(),
        casts: &[
            Cast {
                from: BOX3D,
                to: DataType::Geometry(None),
                is_implicit: true,
                convert: |own| Ok(Value::Geometry(shape(cuboid(own)?)?.to_ewkb())),
            },
            Cast {
                from: DataType::Geometry(None),
                to: BOX3D,
                is_implicit: true,
                convert: |shape| match shape {
                    Value::Geometry(ewkb) => Ok(around(ewkb)?.map_or(Value::Null, value)),
                    other => Err(Cast::wrong_value(other)),
                },
            },
            Cast {
                from: BOX3D,
                to: BOX2D,
                is_implicit: true,
                convert: |own| {
                    let [x0, y0, _, x1, y1, _] = cuboid(own)?;
                    Ok(box2d::value([x0, y0, x1, y1]))
                },
            },
            Cast {
                from: BOX2D,
                to: BOX3D,
                is_implicit: true,
                convert: |flat| {
                    let [x0, y0, x1, y1] = box2d::bounds(flat)?;
                    Ok(value([x0, y0, 0.0, x1, y1, 0.0]))
                },
            },
        ],
    }),
    ..TypeDefinition::new(BOX3D, LOGICAL.oid, "box3d")
};

/// Converts a box with finite corners to a `box3d` value.
pub fn value(cuboid: Cuboid) -> Value {
    LOGICAL.value(datum(cuboid))
}

/// Returns the corners of a `box3d` value.
pub fn cuboid(value: &Value) -> Result<Cuboid> {
    match value {
        Value::Logical(own) => parse(text_of(own.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

/// Returns the box of a geometry in stored EWKB, or `None` if the geometry is empty. A missing Z counts as 0.
pub fn around(ewkb: &[u8]) -> Result<Option<Cuboid>> {
    let Some([x0, y0, x1, y1]) = bbox(ewkb) else {
        return Ok(None);
    };
    let [[z0, _], [z1, _]] = Geometry::from_ewkb(ewkb)?.extra_range();
    Ok(Some([x0, y0, z0, x1, y1, z1]))
}

/// Converts a box without a volume to a point, a line or a polygon.
fn shape([x0, y0, z0, x1, y1, z1]: Cuboid) -> Result<Geometry> {
    let (low, high) = ([x0, y0, z0], [x1, y1, z1]);
    let vertices = match (x0 == x1, y0 == y1, z0 == z1) {
        (true, true, true) => vec![low],
        (true, true, _) | (true, _, true) | (_, true, true) => vec![low, high],
        (true, ..) => vec![low, [x0, y1, z0], high, [x0, y0, z1], low],
        (_, true, _) => vec![low, [x1, y0, z0], high, [x0, y0, z1], low],
        (.., true) => vec![low, [x0, y1, z0], high, [x1, y0, z0], low],
        _ => {
            let failure = Failure::unsupported("a box3d with a volume as a geometry");
            return Err(failure.with_hint("Cast it to box2d first."));
        }
    };
    let line: ::geo::LineString = vertices.iter().map(|[x, y, _]| (*x, *y)).collect();
    let shape = match vertices.len() {
        1 => Shape::Point((x0, y0).into()),
        2 => Shape::LineString(line),
        _ => Shape::Polygon(::geo::Polygon::new(line, Vec::new())),
    };
    let extra = vertices.iter().map(|[_, _, z]| [*z, 0.0]).collect();
    Geometry::of_shape(shape, 0)?.with_extra(Dimensions::XYZ, extra)
}

fn datum(cuboid: Cuboid) -> Datum {
    Datum::Text(written("BOX3D", &cuboid, box2d::DECIMALS))
}

fn parse(text: &str) -> Result<Cuboid> {
    let flat = || {
        let ([x0, y0], [x1, y1]) = corners(text, "box3d")?;
        Some(([x0, y0, 0.0], [x1, y1, 0.0]))
    };
    let Some(([x0, y0, z0], [x1, y1, z1])) = corners(text, "box3d").or_else(flat) else {
        let message = "invalid input syntax for type box3d";
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message)
            .with_hint("Write it as BOX3D(xmin ymin zmin,xmax ymax zmax)."));
    };
    Ok([x0, y0, z0, x1, y1, z1])
}
