//! `box2d`: the bounding box of PostGIS, stored as its text `BOX(x0 y0,x1 y1)`.

use super::{Comparison, TypeDefinition};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::geo::bounds::Bounds;
use crate::geo::{Geometry, bbox, number};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 16450,
    storage: Storage::Text,
};
/// Enough for all digits of a coordinate.
pub(super) const DECIMALS: usize = 30;
pub(super) const DECIMALS_SHOWN: usize = 15;

pub const BOX2D: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a bounding box in the plane",
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: |text| parse(text).map(datum),
        output: |datum, out| match parse(text_of(datum)) {
            Ok(bounds) => out.push_str(&written("BOX", &bounds, DECIMALS_SHOWN)),
            Err(_) => out.push_str(text_of(datum)),
        },
        receive: |bytes| parse(&String::from_utf8_lossy(bytes)).map(datum),
        send: |datum| text_of(datum).as_bytes().to_vec(),
        casts: &[
            Cast {
                from: BOX2D,
                to: DataType::Geometry(None),
                is_implicit: true,
                convert: |own| {
                    Ok(Value::Geometry(
                        Geometry::envelope(bounds(own)?, 0)?.to_ewkb(),
                    ))
                },
            },
            Cast {
                from: DataType::Geometry(None),
                to: BOX2D,
                is_implicit: true,
                convert: |shape| match shape {
                    Value::Geometry(ewkb) => Ok(bbox(ewkb).map_or(Value::Null, value)),
                    other => Err(Cast::wrong_value(other)),
                },
            },
        ],
    }),
    ..TypeDefinition::new(BOX2D, LOGICAL.oid, "box2d")
};

/// Converts a bounding box with finite corners to a `box2d` value.
pub fn value(bounds: Bounds) -> Value {
    LOGICAL.value(datum(bounds))
}

/// Returns the corners of a `box2d` value.
pub fn bounds(value: &Value) -> Result<Bounds> {
    match value {
        Value::Logical(own) => parse(text_of(own.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

fn datum(bounds: Bounds) -> Datum {
    Datum::Text(written("BOX", &bounds, DECIMALS))
}

/// The text of a larger coordinate would be rounded up to infinity, and could not be read again.
const COORDINATE_MAX: f64 = 1.797_693_134_862_31e308;

/// Formats the coordinates of two corners as `name(a b,c d)`.
pub(super) fn written(name: &str, corners: &[f64], decimals: usize) -> String {
    let mut text = name.to_owned();
    for (at, c) in corners.iter().enumerate() {
        text.push(match at {
            0 => '(',
            _ if at * 2 == corners.len() => ',',
            _ => ' ',
        });
        number::push(
            c.clamp(-COORDINATE_MAX, COORDINATE_MAX),
            decimals,
            &mut text,
        );
    }
    text + ")"
}

pub(super) fn text_of<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("a box is stored as text"),
    }
}

/// Parses `name(a b,c d)` with `N` finite coordinates in each corner. Returns the least and the greatest on each axis.
pub(super) fn corners<const N: usize>(text: &str, name: &str) -> Option<([f64; N], [f64; N])> {
    let corner = |text: &str| -> Option<[f64; N]> {
        let finite = |text: &str| text.parse().ok().filter(|c: &f64| c.is_finite());
        let all: Option<Vec<f64>> = text.split_whitespace().take(N + 1).map(finite).collect();
        all?.try_into().ok()
    };
    let (own, rest) = text.trim().split_once('(')?;
    let (a, b) = rest.strip_suffix(')')?.split_once(',')?;
    let (a, b) = (corner(a)?, corner(b)?);
    let low = std::array::from_fn(|axis| a[axis].min(b[axis]));
    let high = std::array::from_fn(|axis| a[axis].max(b[axis]));
    own.eq_ignore_ascii_case(name).then_some((low, high))
}

fn parse(text: &str) -> Result<Bounds> {
    let Some(([x0, y0], [x1, y1])) = corners(text, "box") else {
        let message = "invalid input syntax for type box2d";
        return Err(Failure::new(SqlState::InvalidTextRepresentation, message)
            .with_hint("Write it as BOX(xmin ymin,xmax ymax)."));
    };
    Ok([x0, y0, x1, y1])
}
