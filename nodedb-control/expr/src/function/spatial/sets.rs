//! Spatial functions that return rows. Each column is a function of its own, see [`crate::function::set::record`].

use nodedb_types::geo::{Geometry, Kind, Shape};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::{FromSql, ToSql, like};
use crate::function::set::{Columns, SetFunction, set};
use crate::function::wrong_arguments;
use crate::spatial::tree::Tree;
use crate::spatial::validity::{check_flags, defect};
use crate::spatial::{bounds_of, distance, invalid, placement, repair};

const G: DataType = DataType::Geometry(None);
const I: DataType = DataType::Int4;
const F: DataType = DataType::Float8;
const PATH: DataType = DataType::Array(Element::Int4);

/// The number of vertices that the parts of `ST_Subdivide` have at most, unless a call says otherwise.
const PART_VERTICES: i32 = 256;

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[SetFunction] = &[
    set("st_dump.path", &[G], PATH, |v| dump(v, Piece::Member, true)),
    set("st_dump.geom", &[G], G, |v| dump(v, Piece::Member, false)),
    set("st_dumppoints.path", &[G], PATH, |v| dump(v, Piece::Point, true)),
    set("st_dumppoints.geom", &[G], G, |v| dump(v, Piece::Point, false)),
    set("st_dumpsegments.path", &[G], PATH, |v| dump(v, Piece::Segment, true)),
    set("st_dumpsegments.geom", &[G], G, |v| dump(v, Piece::Segment, false)),
    set("st_dumprings.path", &[G], PATH, |v| dump(v, Piece::Ring, true)),
    set("st_dumprings.geom", &[G], G, |v| dump(v, Piece::Ring, false)),
    set("st_subdivide", &[G], G, subdivide),
    set("st_subdivide", &[G, I], G, subdivide),
    set("st_squaregrid.geom", &[F, G], G, |v| grid(v, false, 0)),
    set("st_squaregrid.i", &[F, G], I, |v| grid(v, false, 1)),
    set("st_squaregrid.j", &[F, G], I, |v| grid(v, false, 2)),
    set("st_hexagongrid.geom", &[F, G], G, |v| grid(v, true, 0)),
    set("st_hexagongrid.i", &[F, G], I, |v| grid(v, true, 1)),
    set("st_hexagongrid.j", &[F, G], I, |v| grid(v, true, 2)),
    one_row(set("st_isvaliddetail.valid", &[G], DataType::Bool, |v| validity(v, 0))),
    one_row(set("st_isvaliddetail.reason", &[G], DataType::Text(None), |v| validity(v, 1))),
    one_row(set("st_isvaliddetail.location", &[G], G, |v| validity(v, 2))),
    one_row(set("st_isvaliddetail.valid", &[G, I], DataType::Bool, |v| validity(v, 0))),
    one_row(set("st_isvaliddetail.reason", &[G, I], DataType::Text(None), |v| validity(v, 1))),
    one_row(set("st_isvaliddetail.location", &[G, I], G, |v| validity(v, 2))),
    one_row(set("st_maximuminscribedcircle.center", &[G], G, |v| inner_circle(v, 0))),
    one_row(set("st_maximuminscribedcircle.nearest", &[G], G, |v| inner_circle(v, 1))),
    one_row(set("st_maximuminscribedcircle.radius", &[G], F, |v| inner_circle(v, 2))),
    one_row(set("st_minimumboundingradius.center", &[G], G, |v| circle(v, 0))),
    one_row(set("st_minimumboundingradius.radius", &[G], F, |v| circle(v, 1))),
];

/// Marks a function that returns one row, also for NULL.
const fn one_row(mut function: SetFunction) -> SetFunction {
    function.is_strict = false;
    function
}

/// Returns the result columns of the spatial function `name`, if it has several.
pub(in crate::function) fn record(name: &str) -> Option<Columns> {
    macro_rules! columns {
        ($($function:literal: $($column:literal),+;)+) => {
            match name {
                $($function => Some(&[$(($column, concat!($function, ".", $column))),+]),)+
                _ => None,
            }
        };
    }
    columns! {
        "st_dump": "path", "geom";
        "st_dumppoints": "path", "geom";
        "st_dumpsegments": "path", "geom";
        "st_dumprings": "path", "geom";
        "st_squaregrid": "geom", "i", "j";
        "st_hexagongrid": "geom", "i", "j";
        "st_isvaliddetail": "valid", "reason", "location";
        "st_maximuminscribedcircle": "center", "nearest", "radius";
        "st_minimumboundingradius": "center", "radius";
    }
}

fn argument<T: FromSql>(values: &[Value], at: usize) -> Result<T> {
    T::read(values.get(at).ok_or_else(|| wrong_arguments(values))?)
}

/// What a function of the family of `ST_Dump` returns.
#[derive(Clone, Copy, PartialEq)]
enum Piece {
    Member,
    Ring,
    Segment,
    Point,
}

type Visit<'a> = &'a mut dyn FnMut(&[i32], Tree) -> Result<()>;

fn walk(tree: Tree, piece: Piece, path: &[i32], visit: Visit<'_>) -> Result<()> {
    budget::tick();
    let below = |numbers: &[i32]| [path, numbers].concat();
    if !tree.is_single() {
        let mut members = (1..).zip(tree.members);
        return members
            .try_for_each(|(number, member)| walk(member, piece, &below(&[number]), visit));
    }
    if piece == Piece::Member {
        return visit(path, tree);
    }
    for (ring, vertices) in (1..).zip(tree.paths) {
        let place = |number: i32| match tree.kind {
            Kind::Polygon => below(&[ring, number]),
            _ => below(&[number]),
        };
        match piece {
            Piece::Point => (1..)
                .zip(vertices)
                .try_for_each(|(n, v)| visit(&place(n), Tree::point(v)))?,
            Piece::Segment => {
                let mut pairs = (1..).zip(vertices.windows(2));
                pairs.try_for_each(|(n, pair)| visit(&place(n), Tree::line(pair.to_vec())))?;
            }
            _ => visit(&[ring - 1], Tree::polygon(vec![vertices]))?,
        }
    }
    Ok(())
}

/// Computes one column of a dump: the pieces of a geometry, or their paths if `wants_paths` is set.
fn dump(values: &[Value], piece: Piece, wants_paths: bool) -> Result<Vec<Value>> {
    let (geometry, mut found) = (argument::<Geometry>(values, 0)?, Vec::new());
    if piece == Piece::Ring && geometry.kind() != Kind::Polygon {
        return Err(invalid("the argument of ST_DumpRings must be a polygon"));
    }
    if !geometry.is_empty() {
        walk(Tree::of(&geometry), piece, &[], &mut |path, tree| {
            budget::reserve(size_of::<Value>());
            let numbers = || path.iter().copied().map(Value::Int4).collect::<Vec<_>>();
            found.push(if wants_paths {
                Value::Array(Array::new(Element::Int4, &numbers())?)
            } else {
                tree.like(&geometry)?.value()
            });
            Ok(())
        })?;
    }
    Ok(found)
}

fn subdivide(values: &[Value]) -> Result<Vec<Value>> {
    let vertices_max = values.get(1).map_or(Ok(PART_VERTICES), i32::read)?;
    let parts = repair::subdivided(&argument(values, 0)?, vertices_max)?;
    Ok(parts.into_iter().map(ToSql::value).collect())
}

/// The cell in column `i` and row `j` of a grid of squares or hexagons whose sides have the length `size`.
pub(super) fn cell(is_hexagon: bool, size: f64, [i, j]: [f64; 2]) -> Shape {
    let ring: Vec<(f64, f64)> = if is_hexagon {
        let corners = [
            (-1.0, 0.0),
            (-0.5, -0.5),
            (0.5, -0.5),
            (1.0, 0.0),
            (0.5, 0.5),
            (-0.5, 0.5),
        ];
        let row = j + 0.5 * (i.abs() % 2.0);
        corners
            .map(|(x, y)| (size * (1.5 * i + x), size * 3f64.sqrt() * (row + y)))
            .into()
    } else {
        let corners = [(0.0, 0.0), (0.0, 1.0), (1.0, 1.0), (1.0, 0.0)];
        corners
            .map(|(x, y)| (size * (i + x), size * (j + y)))
            .into()
    };
    Shape::Polygon(geo::Polygon::new(ring.into(), Vec::new()))
}

/// Computes the result column `column` for the cells that meet the box of a geometry: the cell, its column, or its row.
fn grid(values: &[Value], is_hexagon: bool, column: usize) -> Result<Vec<Value>> {
    let (size, area) = (
        argument::<f64>(values, 0)?,
        argument::<Geometry>(values, 1)?,
    );
    let Some([x0, y0, x1, y1]) = bounds_of(&area).filter(|_| size > 0.0) else {
        return Ok(Vec::new());
    };
    let (width, height) = if is_hexagon {
        (1.5 * size, 3f64.sqrt() * size)
    } else {
        (size, size)
    };
    let (first, last) = if is_hexagon {
        (((x0 - size) / width).ceil(), ((x1 + size) / width).floor())
    } else {
        ((x0 / width).floor(), (x1 / width).floor())
    };
    let count = (last - first + 1.0) * ((y1 - y0) / height + 2.0);
    let is_in_range = [first, last, y0 / height, y1 / height]
        .iter()
        .all(|n| n.abs() < 2e9);
    if !is_in_range || count > GEOMETRY_SEGMENTS_MAX as f64 {
        let message = format!("a grid can have at most {GEOMETRY_SEGMENTS_MAX} cells");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    let mut found = Vec::new();
    for i in first as i32..=last as i32 {
        let shift = if is_hexagon && i % 2 == 0 { 0.5 } else { 0.0 };
        let [low, high] = [y0, y1].map(|y| (y / height + shift).floor() as i32);
        for j in low..=high {
            budget::reserve(size_of::<Value>());
            found.push(match column {
                0 => like(&area, cell(is_hexagon, size, [i, j].map(f64::from)))?.value(),
                1 => Value::Int4(i),
                _ => Value::Int4(j),
            });
        }
    }
    Ok(found)
}

/// Computes one column of `ST_IsValidDetail`.
fn validity(values: &[Value], column: usize) -> Result<Vec<Value>> {
    if values.iter().any(Value::is_null) {
        return Ok(vec![Value::Null]);
    }
    if let [_, Value::Int4(flags)] = values {
        check_flags(*flags)?;
    }
    Ok(vec![
        match (column, defect(argument::<Geometry>(values, 0)?.shape())?) {
            (0, found) => Value::Bool(found.is_none()),
            (_, None) => Value::Null,
            (1, Some((reason, _))) => reason.into(),
            (_, Some((_, at))) => Geometry::point(at.x, at.y, 0)?.value(),
        },
    ])
}

/// Computes one column of `ST_MaximumInscribedCircle`.
fn inner_circle(values: &[Value], column: usize) -> Result<Vec<Value>> {
    if let [Value::Null] = values {
        return Ok(vec![Value::Null]);
    }
    let geometry = argument::<Geometry>(values, 0)?;
    let point = |c: geo::Coord| like(&geometry, Shape::Point(c.into()));
    Ok(vec![
        match (column, placement::inscribed_circle(&geometry)?) {
            (2, found) => Value::Float8(found.map_or(0.0, |(.., radius)| radius)),
            (_, None) => Geometry::empty(Kind::Point, geometry.srid()).value(),
            (0, Some((centre, ..))) => point(centre)?.value(),
            (_, Some((_, nearest, _))) => point(nearest)?.value(),
        },
    ])
}

/// Computes one column of `ST_MinimumBoundingRadius`.
fn circle(values: &[Value], column: usize) -> Result<Vec<Value>> {
    if let [Value::Null] = values {
        return Ok(vec![Value::Null]);
    }
    let geometry = argument::<Geometry>(values, 0)?;
    Ok(vec![
        match (column, distance::bounding_circle(&geometry)?) {
            (0, Some((centre, _))) => like(&geometry, Shape::Point(centre.into()))?.value(),
            (0, None) => Geometry::empty(Kind::Point, geometry.srid()).value(),
            (_, found) => Value::Float8(found.map_or(0.0, |(_, radius)| radius)),
        },
    ])
}
