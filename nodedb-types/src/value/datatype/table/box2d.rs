//! `box2d`: the bounding box of PostGIS, stored as its text `BOX(x0 y0,x1 y1)`.

use super::{Comparison, TypeDefinition};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::geo::bounds::{self, Bounds};
use crate::geo::{Geometry, bbox, number};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 16450,
    storage: Storage::Text,
};
/// Enough for all digits of a coordinate.
const DECIMALS: usize = 30;

pub const BOX2D: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a bounding box in the plane",
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: |text| parse(text).map(datum),
        output: |datum, out| out.push_str(text_of(datum)),
        receive: |bytes| parse(&String::from_utf8_lossy(bytes)).map(datum),
        send: |datum| text_of(datum).as_bytes().to_vec(),
        casts: &[
            Cast {
                from: BOX2D,
                to: DataType::Geometry(None),
                is_implicit: true,
                convert: |value| match value {
                    Value::Logical(own) => {
                        let shape = Geometry::envelope(parse(text_of(own.datum()))?, 0)?;
                        Ok(Value::Geometry(shape.to_ewkb()))
                    }
                    other => Err(Cast::wrong_value(other)),
                },
            },
            Cast {
                from: DataType::Geometry(None),
                to: BOX2D,
                is_implicit: false,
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

fn datum(bounds: Bounds) -> Datum {
    let mut text = String::from("BOX(");
    for (c, after) in bounds.into_iter().zip([' ', ',', ' ', ')']) {
        number::push(c, DECIMALS, &mut text);
        text.push(after);
    }
    Datum::Text(text)
}

fn text_of<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("box2d is stored as text"),
    }
}

fn parse(text: &str) -> Result<Bounds> {
    let corner = |text: &str| {
        let (x, y) = text.trim().split_once(' ')?;
        let finite = |text: &str| text.trim().parse().ok().filter(|c: &f64| c.is_finite());
        Some((finite(x)?, finite(y)?).into())
    };
    let read = || {
        let (name, rest) = text.trim().split_once('(')?;
        let (a, b) = rest.strip_suffix(')')?.split_once(',')?;
        let bounds = bounds::between(corner(a)?, corner(b)?);
        name.eq_ignore_ascii_case("box").then_some(bounds)
    };
    read().ok_or_else(|| {
        let message = "invalid input syntax for type box2d";
        Failure::new(SqlState::InvalidTextRepresentation, message)
            .with_hint("Write it as BOX(xmin ymin,xmax ymax).")
    })
}
