//! Spatial predicates, the DE-9IM matrix and validity.
//!
//! Over a batch, a predicate prepares an operand once for all rows in which it is the same.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::Float64Type;
use nodedb_types::geo::relate::{self, Matrix};
use nodedb_types::geo::{Geometry, geography, planar, wkt};
use nodedb_types::{DataType, Result, Value};

use super::compute::{greatest_distance, on_globe};
use super::{Entry, Geography, function};
use crate::batch::Evaluated;
use crate::function::{FLOAT8, GEOGRAPHY, GEOMETRY, row, wrong_arguments};
use crate::spatial::distance::in_space;
use crate::spatial::predicate::{Operand, Predicate};
use crate::spatial::validity::{check_flags, defect};

fn of_row(name: &str, values: &[Value]) -> Result<Value> {
    let (a, b, is_geodetic, rest) = match values {
        [Value::Geometry(a), Value::Geometry(b), rest @ ..] => (a, b, false, rest),
        [Value::Geography(a), Value::Geography(b), rest @ ..] => (a, b, true, rest),
        other => return Err(wrong_arguments(other)),
    };
    let distance = match rest {
        [Value::Float8(distance)] => *distance,
        _ => 0.0,
    };
    let predicate = Predicate::named(name, is_geodetic).ok_or_else(|| wrong_arguments(values))?;
    let (a, b) = (predicate.prepare(a)?, predicate.prepare(b)?);
    predicate.holds(&a, &b, distance).map(Value::Bool)
}

fn of_batch(predicate: Predicate, arguments: &[Evaluated]) -> Option<ArrayRef> {
    let varying = arguments.iter().find(|argument| !argument.scalar)?;
    let shapes = [0, 1].map(|at| arguments[at].array.as_binary_opt::<i32>());
    let mut known: [Option<(&[u8], Operand)>; 2] = [None, None];
    let mut results = Vec::with_capacity(varying.array.len());
    for row in 0..varying.array.len() {
        if arguments.iter().any(|a| a.array.is_null(a.at(row))) {
            results.push(None);
            continue;
        }
        for (side, known) in known.iter_mut().enumerate() {
            let (argument, ewkb) = (
                &arguments[side],
                shapes[side]?.value(arguments[side].at(row)),
            );
            if !matches!(known, Some((of, _)) if argument.scalar || *of == ewkb) {
                *known = Some((ewkb, predicate.prepare(ewkb).ok()?));
            }
        }
        let distance = match arguments.get(2) {
            Some(d) => d.array.as_primitive_opt::<Float64Type>()?.value(d.at(row)),
            None => 0.0,
        };
        let (a, b) = (&known[0].as_ref()?.1, &known[1].as_ref()?.1);
        results.push(Some(predicate.holds(a, b, distance).ok()?));
    }
    Some(Arc::new(BooleanArray::from(results)))
}

macro_rules! predicate {
    ($name:literal, [$first:ident, $($more:ident),+], $summary:literal) => {
        Entry::of(row($name, &[$first, $($more),+], DataType::Bool, |values| of_row($name, values), $summary)
            .with_fast_path(|arguments, _| of_batch(Predicate::named($name, $first == GEOGRAPHY)?, arguments)))
    };
}

/// The older name of a predicate, with which a query asks that no index be used.
macro_rules! unindexed {
    ($name:literal $(, $more:ident)?) => {
        Entry::of(row(concat!("_", $name), &[GEOMETRY, GEOMETRY $(, $more)?], DataType::Bool, |values| of_row($name, values),
            concat!($name, " without an index")))
    };
}

fn matrix(a: &Geometry, b: &Geometry) -> Result<String> {
    let (a, b) = planar::prepared(a, b)?;
    Ok(Matrix::of(&a, &b)?.to_string())
}

fn reason(geometry: &Geometry) -> Result<String> {
    let Some((what, at)) = defect(geometry.shape())? else {
        return Ok("Valid Geometry".to_owned());
    };
    let point = wkt::format(&Geometry::point(at.x, at.y, 0)?);
    let coordinates = point.trim_start_matches("POINT(").trim_end_matches(')');
    Ok(format!("{what}[{coordinates}]"))
}

/// Whether a distance exists and is at most `radius`. Fails with 22023 for a negative radius.
fn is_within(distance: Option<f64>, radius: f64) -> Result<bool> {
    geography::check_radius(radius)?;
    Ok(distance.is_some_and(|distance| distance <= radius))
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    predicate!("&&", [GEOMETRY, GEOMETRY], "their bounding boxes meet"),
    predicate!("&&", [GEOGRAPHY, GEOGRAPHY], "their bounding boxes in space meet"),
    predicate!("st_intersects", [GEOMETRY, GEOMETRY], "they share a point"),
    predicate!("st_intersects", [GEOGRAPHY, GEOGRAPHY], "they share a point"),
    predicate!("st_disjoint", [GEOMETRY, GEOMETRY], "they share no point"),
    predicate!("st_contains", [GEOMETRY, GEOMETRY], "the first contains the second"),
    predicate!("st_within", [GEOMETRY, GEOMETRY], "the first lies within the second"),
    predicate!("st_containsproperly", [GEOMETRY, GEOMETRY], "the second lies in the interior of the first"),
    predicate!("st_covers", [GEOMETRY, GEOMETRY], "no point of the second is outside of the first"),
    predicate!("st_covers", [GEOGRAPHY, GEOGRAPHY], "no point of the second is outside of the first"),
    predicate!("st_coveredby", [GEOMETRY, GEOMETRY], "no point of the first is outside of the second"),
    predicate!("st_coveredby", [GEOGRAPHY, GEOGRAPHY], "no point of the first is outside of the second"),
    predicate!("st_equals", [GEOMETRY, GEOMETRY], "they have the same points"),
    predicate!("st_touches", [GEOMETRY, GEOMETRY], "they meet, but their interiors do not"),
    predicate!("st_crosses", [GEOMETRY, GEOMETRY], "their interiors meet in a lower dimension, and neither covers the other"),
    predicate!("st_overlaps", [GEOMETRY, GEOMETRY], "they share a part of their own dimension, and neither covers the other"),
    predicate!("st_dwithin", [GEOMETRY, GEOMETRY, FLOAT8], "within a distance in the plane"),
    predicate!("st_dwithin", [GEOGRAPHY, GEOGRAPHY, FLOAT8], "within so many metres on the ellipsoid"),
    function!("st_dwithin", "within so many metres on the ellipsoid (true) or a sphere (false)",
        |a: Geography, b: Geography, d: f64, is_ellipsoid: bool| -> bool { is_within(on_globe(&a.0, &b.0, is_ellipsoid)?, d)? }),
    unindexed!("st_intersects"), unindexed!("st_contains"), unindexed!("st_within"), unindexed!("st_containsproperly"),
    unindexed!("st_covers"), unindexed!("st_coveredby"), unindexed!("st_equals"), unindexed!("st_touches"),
    unindexed!("st_crosses"), unindexed!("st_overlaps"), unindexed!("st_dwithin", FLOAT8),
    function!("st_pointinsidecircle", "whether a point is inside of the circle with a centre x and y and a radius",
        |g: Geometry, x: f64, y: f64, radius: f64| -> Option<bool> { g.x()?.zip(g.y()?).map(|own| (own.0 - x).hypot(own.1 - y) < radius) }),
    function!("st_dfullywithin", "all their points are within a distance",
        |a: Geometry, b: Geometry, d: f64| -> bool { is_within(greatest_distance(&a, &b)?, d)? }),
    function!("st_3ddwithin", "points and lines within a distance in space", |a: Geometry, b: Geometry, d: f64| -> bool { is_within(in_space(&a, &b)?, d)? }),
    function!("st_3dintersects", "points and lines that share a point in space", |a: Geometry, b: Geometry| -> bool { is_within(in_space(&a, &b)?, 0.0)? }),
    function!("st_relate", "the DE-9IM matrix", |a: Geometry, b: Geometry| -> String { matrix(&a, &b)? }),
    function!("st_relate", "whether the DE-9IM matrix fits a pattern",
        |a: Geometry, b: Geometry, pattern: String| -> bool { relate::matches(&matrix(&a, &b)?, &pattern)? }),
    function!("st_relatematch", "whether a DE-9IM matrix fits a pattern",
        |matrix: String, pattern: String| -> bool { relate::matches(&matrix, &pattern)? }),
    function!("st_orderingequals", "they have the same vertices in the same order",
        |a: Geometry, b: Geometry| -> bool { a.to_ewkb() == b.to_ewkb() }),
    function!("st_isvalid", "whether it keeps the rules of the OGC", |g: Geometry| [flags: i32 = 0] -> bool {
        check_flags(flags)?;
        defect(g.shape())?.is_none()
    }),
    function!("st_isvalidreason", "why it is not valid, and where", |g: Geometry| [flags: i32 = 0] -> String {
        check_flags(flags)?;
        reason(&g)?
    }),
];
