//! Functions that construct new shapes from the vertices of others: triangulations, hulls, offsets and special points.

use nodedb_types::geo::{Dimensions, Geometry};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::{Entry, ToSql, function, next};
use crate::function::{
    Argument, FLOAT8, Function, GEOMETRY, INT4, Kernel, Returns, row, wrong_arguments,
};
use crate::spatial::buffer::{Style, offset_curve};
use crate::spatial::combine::Combination;
use crate::spatial::tree::Tree;
use crate::spatial::{edit, linear, markup_input, normal_form, outline, placement, triangulation};

const SHAPE: DataType = DataType::Geometry(None);
const GEOMETRIES: DataType = DataType::Array(Element::Geometry(None));

fn normalized(g: &Geometry) -> Result<Geometry> {
    let mut tree = Tree::of(g);
    normal_form::normalize(&mut tree);
    let dimensions = Dimensions {
        has_m: false,
        ..g.dimensions()
    };
    tree.geometry(g.srid(), dimensions)
}

/// A NULL extent stands for none.
fn voronoi(values: &[Value], wants_lines: bool) -> Result<Value> {
    if values.iter().take(2).any(Value::is_null) {
        return Ok(Value::Null);
    }
    let rest = &mut values.iter();
    let g: Geometry = next(rest)?.ok_or_else(|| wrong_arguments(values))?;
    let tolerance: f64 = next(rest)?.unwrap_or(0.0);
    let extent: Option<Geometry> = next(rest)?;
    Ok(triangulation::voronoi(&g, tolerance, extent.as_ref(), wants_lines)?.value())
}

fn random_points(values: &[Value]) -> Result<Value> {
    let [Value::Geometry(ewkb), Value::Int4(count)] = values else {
        return Err(wrong_arguments(values));
    };
    let g = Geometry::from_ewkb(ewkb)?;
    Ok(placement::random_points(&g, *count, rand::random())?.value())
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_normalize", "with its parts and vertices in a standard order", |g: Geometry| -> Geometry { normalized(&g)? }),
    function!("st_snap", "the first, moved onto the vertices of the second that are within a tolerance",
        |g: Geometry, to: Geometry, tolerance: f64| -> Geometry { edit::snapped_to(&g, &to, tolerance)? }),
    function!("st_scroll", "a closed line that begins at the given vertex", |line: Geometry, start: Geometry| -> Geometry { edit::scrolled(&line, &start)? }),
    function!("st_offsetcurve", "the line at a distance to the left, or to the right if that is negative; a style as for ST_Buffer",
        |line: Geometry, d: f64| [style: String = String::new()] -> Geometry { offset_curve(&line, d, Style::parse(&style)?)? }),
    function!("st_orientedenvelope", "the narrowest rectangle around it", |g: Geometry| -> Geometry { outline::narrowest_rectangle(&g)? }),
    function!("st_concavehull", "a polygon around points or lines, from tight (0) to convex (1); with true, it may have holes",
        |g: Geometry, share: f64| [has_holes: bool = false] -> Geometry { triangulation::concave_hull(&g, share, has_holes)? }),
    function!("st_delaunaytriangles", "the Delaunay triangles of its vertices; a tolerance, and 1 for their edges",
        |g: Geometry| [tolerance: f64 = 0.0, flags: i32 = 0] -> Geometry { triangulation::delaunay(&g, tolerance, flags)? }),
    Entry { optional: 2, ..Entry::of(row("st_voronoipolygons", &[GEOMETRY, FLOAT8, GEOMETRY], SHAPE, |values| voronoi(values, false),
        "the Voronoi cells of its vertices; a tolerance, and a shape whose box they cover").sees_null()) },
    Entry { optional: 2, ..Entry::of(row("st_voronoilines", &[GEOMETRY, FLOAT8, GEOMETRY], SHAPE, |values| voronoi(values, true),
        "the edges between the Voronoi cells of its vertices; a tolerance, and a shape whose box they cover").sees_null()) },
    function!("st_geometricmedian", "the point with the least sum of distances to its points, weighted by M",
        |g: Geometry| -> Geometry { placement::median(&g)? }),
    function!("st_generatepoints", "so many points in its polygons, which follow from a seed",
        |g: Geometry, count: i32, seed: i32| -> Option<Geometry> { placement::random_points(&g, count, seed.unsigned_abs().into())? }),
    Entry::of(Function::new("st_generatepoints", &[GEOMETRY, INT4], Returns::Is(SHAPE), Kernel::PerRow(|values, _| random_points(values)),
        "so many random points in its polygons")),
    function!("st_locatebetween", "the parts of points and lines with an M in a range",
        |g: Geometry, from: f64, to: f64| -> Geometry { linear::located_between(&g, [from, to], false)? }),
    function!("st_locatebetweenelevations", "the parts of points and lines with a Z in a range",
        |g: Geometry, from: f64, to: f64| -> Geometry { linear::located_between(&g, [from, to], true)? }),
    Entry::of(row("st_clusterintersecting", &[Argument::Is(GEOMETRIES)], GEOMETRIES,
        |values| Combination::Touching.of(values), "collections of the elements that are connected")),
    function!("st_geomfromkml", "a shape from KML", |text: String| -> Geometry { markup_input::from_kml(&text)? }),
    function!("st_geomfromgml st_gmltosql", "a shape from GML, with an SRID",
        |text: String| [srid: i32 = 0] -> Geometry { markup_input::from_gml(&text, srid)? }),
];
