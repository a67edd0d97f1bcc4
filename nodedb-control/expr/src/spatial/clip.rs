//! Overlays of polygons, by the library `i_overlay`.
//!
//! The library computes on a grid of 2^30 cells across the operands, which makes it robust. Each vertex of its result
//! is then moved back to the vertex or the crossing of the operands that it stands for. If that would make the result
//! invalid, it stays on the grid. The library cannot be interrupted, so its work is counted and limited first (54000).

use geo::{Coord, LineString, MultiLineString, MultiPolygon, Polygon, Winding};
use i_overlay::core::overlay::{ContourDirection, IntOverlayOptions, Overlay, ShapeType};
pub(super) use i_overlay::core::{fill_rule::FillRule, overlay_rule::OverlayRule};
use i_overlay::i_float::int::point::IntPoint;
use nodedb_types::geo::Shape;
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::{Prepared, Role, Segment, distance};
use nodedb_types::geo::split::{Meeting, meeting};
use nodedb_types::limits::{GEOMETRY_CROSSINGS_MAX, GEOMETRY_PAIRS_MAX, GEOMETRY_SEGMENTS_MAX};
use nodedb_types::{Failure, Result, SqlState, budget};

use super::validity;

/// Memory and work of the library for each segment and each crossing.
const NODE_BYTES: usize = 256;
const NODE_UNITS: usize = 64;
/// How far a vertex on the grid may be from the segments that it came from, in cells.
const REACH: f64 = 2.5;
/// Most segments near a vertex that are tried.
const NEAR_MAX: usize = 8;

struct Grid {
    centre: Coord,
    /// Cells per unit. A power of two, so that whole coordinates stay exact.
    scale: f64,
}

impl Grid {
    fn new(&[x0, y0, x1, y1]: &Bounds) -> Grid {
        let size = (x1 - x0).max(y1 - y0);
        let scale = (30.0 - size.log2().ceil()).min(1000.0).exp2();
        let middle = |low: f64, high: f64| ((low + high) / 2.0 * scale).round() / scale;
        Grid {
            centre: (middle(x0, x1), middle(y0, y1)).into(),
            scale,
        }
    }

    fn cell(&self, c: Coord) -> IntPoint {
        let Coord { x, y } = (c - self.centre) * self.scale;
        IntPoint::new(x.round() as i32, y.round() as i32)
    }

    fn point(&self, cell: IntPoint) -> Coord {
        self.centre + Coord::from((f64::from(cell.x), f64::from(cell.y))) / self.scale
    }

    /// The exact point that a vertex of the result stands for.
    fn restore(&self, cell: IntPoint, edges: &Prepared) -> Coord {
        let (c, reach) = (self.point(cell), REACH / self.scale);
        let mut near: Vec<Segment> = Vec::new();
        edges.near(&bounds::widened(bounds::between(c, c), reach), |_, s| {
            if s.role != Role::Point && s.nearest(c).0 <= reach {
                near.push(*s);
            }
            near.len() == NEAR_MAX
        });
        let mut ends = near.iter().flat_map(|s| [s.a, s.b]);
        if let Some(vertex) = ends.find(|end| self.cell(*end) == cell) {
            return vertex;
        }
        let pairs = (0..near.len()).flat_map(|i| (0..i).map(move |j| (i, j)));
        let common = pairs.filter_map(|(i, j)| match meeting(&near[i], &near[j])? {
            Meeting::Crossing(at) => Some(at),
            Meeting::Touch(at) => (distance(at, c) <= reach).then_some(at),
            Meeting::Overlap(..) => None,
        });
        let nearest = common.min_by(|a, b| distance(*a, c).total_cmp(&distance(*b, c)));
        nearest.unwrap_or(c)
    }
}

/// Returns the largest error that a polygon overlay within `bounds` can have, compared with the exact result.
pub(super) fn tolerance(bounds: &Bounds) -> f64 {
    REACH / Grid::new(bounds).scale
}

pub(super) fn too_complex() -> Failure {
    let message = "the geometries are too complex for one operation";
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Simplify them, or work on their parts.")
}

/// Charges the work of the library.
fn check_size(edges: &Prepared) -> Result<()> {
    let segments = edges.segments();
    // Each segment touches its neighbour, and may share a border with the other operand.
    let meetings_max = GEOMETRY_CROSSINGS_MAX + 4 * segments.len();
    let (mut pairs, mut meetings) = (0, 0);
    let is_too_much = segments.len() > GEOMETRY_SEGMENTS_MAX
        || segments.iter().enumerate().any(|(at, s)| {
            edges.near(&s.bounds(), |other, t| {
                if other > at {
                    budget::spend(2);
                    pairs += 1;
                    meetings += usize::from(s.meets(t));
                }
                pairs > GEOMETRY_PAIRS_MAX || meetings > meetings_max
            })
        });
    if is_too_much {
        return Err(too_complex());
    }
    budget::reserve((segments.len() + meetings) * NODE_BYTES);
    budget::spend((segments.len() + meetings) * NODE_UNITS + pairs);
    Ok(())
}

/// Returns the rings of the polygons, each oriented so that the polygon's interior is on its left.
pub(super) fn oriented(polygons: &[Polygon]) -> Vec<LineString> {
    let mut rings = Vec::new();
    for polygon in polygons {
        let all = std::iter::once(polygon.exterior()).chain(polygon.interiors());
        rings.extend(all.enumerate().map(|(at, ring)| {
            budget::spend(ring.0.len());
            let mut ring = ring.clone();
            if ring.is_cw() == (at == 0) {
                ring.0.reverse();
            }
            ring
        }));
    }
    rings
}

/// Computes a polygon overlay, such as a union or an intersection, of two sets of closed rings. The outer rings of the
/// result run clockwise, as in PostGIS.
pub(super) fn overlay(
    subject: Vec<LineString>,
    other: Vec<LineString>,
    rule: OverlayRule,
    fill: FillRule,
) -> Result<Vec<Polygon>> {
    let subjects = subject.len();
    let rings: Vec<LineString> = subject.into_iter().chain(other).collect();
    let edges = Prepared::of_shape(&Shape::MultiLineString(MultiLineString(rings.clone())), 0)?;
    let [x0, y0, x1, y1] = *edges.bounds();
    if x0 >= x1 || y0 >= y1 {
        return Ok(Vec::new());
    }
    check_size(&edges)?;
    let grid = Grid::new(edges.bounds());
    let options = IntOverlayOptions {
        preserve_input_collinear: true,
        preserve_output_collinear: true,
        output_direction: ContourDirection::Clockwise,
        ..IntOverlayOptions::ogc()
    };
    let mut overlay = Overlay::new_custom(edges.segments().len(), options, Default::default());
    for (at, ring) in rings.iter().enumerate() {
        let mut cells: Vec<IntPoint> = ring.0.iter().map(|c| grid.cell(*c)).collect();
        cells.dedup();
        cells.pop();
        if cells.len() >= 3 {
            let side = [ShapeType::Subject, ShapeType::Clip][usize::from(at >= subjects)];
            overlay.add_contour(&cells, side);
        }
    }
    let shapes = overlay.overlay(rule, fill);
    let exact = Shape::MultiPolygon(polygons(&shapes, |cell| grid.restore(cell, &edges)));
    Ok(match (validity::defect(&exact)?, exact) {
        (None, Shape::MultiPolygon(exact)) => exact.0,
        _ => polygons(&shapes, |cell| grid.point(cell)).0,
    })
}

fn polygons(shapes: &[Vec<Vec<IntPoint>>], point: impl Fn(IntPoint) -> Coord) -> MultiPolygon {
    let ring = |cells: &Vec<IntPoint>| {
        let mut ring: LineString = budget::ticking(cells).map(|cell| point(*cell)).collect();
        ring.close();
        ring.0.dedup();
        (ring.0.len() >= 4).then_some(ring)
    };
    let polygon = |rings: &Vec<Vec<IntPoint>>| {
        let (shell, holes) = rings.split_first()?;
        let holes = holes.iter().filter_map(ring).collect();
        Some(Polygon::new(ring(shell)?, holes))
    };
    MultiPolygon(shapes.iter().filter_map(polygon).collect())
}
