//! Gives the result of a planar operation, such as an intersection, the Z of its operands.
//!
//! A vertex that an operand has keeps its Z. One that lies on edges gets the mean of the values that are interpolated
//! along them. Any other gets the mean Z of its surroundings, on a grid of three by three cells. M is dropped. This is
//! what PostGIS 3.3 does.

use std::collections::BTreeMap;

use geo::{Coord, MultiLineString};
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::{Prepared, distance};
use nodedb_types::geo::{Dimensions, Geometry, Shape};
use nodedb_types::{Result, budget};

use super::tree::{Tree, flat_line};
use super::{clip, vertices};

const CELLS: usize = 3;

/// A key that is equal for equal points.
pub(super) fn key(c: Coord) -> (u64, u64) {
    ((c.x + 0.0).to_bits(), (c.y + 0.0).to_bits())
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0.0), |(sum, count), z| (sum + z, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

/// Returns `result` with Z if one of the `operands` has Z. An operand that was returned unchanged stays as it is.
pub(crate) fn restored(result: Geometry, operands: &[&Geometry]) -> Result<Geometry> {
    let with_z = || operands.iter().filter(|one| one.dimensions().has_z);
    if result.is_empty() || result.dimensions() != Dimensions::XY || with_z().next().is_none() {
        return Ok(result);
    }
    let area = bounds::around(operands.iter().flat_map(|one| vertices(one.shape())));
    let (mut known, mut cells) = (BTreeMap::new(), vec![Vec::new(); CELLS * CELLS]);
    // One search tree has the edges of all operands. Their Z is found by their ends.
    let (mut lines, mut slopes) = (Vec::new(), BTreeMap::new());
    for operand in with_z() {
        for path in Tree::of(operand).all_paths() {
            budget::spend(32 * path.len());
            for vertex in path {
                known.entry(key(vertex.xy())).or_insert(vertex.z);
                cells[cell(&area, vertex.xy())].push(vertex.z);
            }
            slopes.extend(path.windows(2).map(|pair| {
                (
                    [key(pair[0].xy()), key(pair[1].xy())],
                    [pair[0].z, pair[1].z],
                )
            }));
            lines.push(flat_line(path));
        }
    }
    let edges = Prepared::of_shape(&Shape::MultiLineString(MultiLineString(lines)), 0)?;
    let cells: Vec<Option<f64>> = cells.into_iter().map(|all| mean(all.into_iter())).collect();
    let overall = mean(cells.iter().flatten().copied()).unwrap_or(0.0);
    let z_at = |c: Coord| {
        let reach = clip::tolerance(&area) + (c.x.abs() + c.y.abs()) * 1e-14;
        let around = bounds::widened(bounds::between(c, c), reach);
        let mut found = Vec::new();
        edges.near(&around, |_, s| {
            if let Some([a, b]) = slopes.get(&[key(s.a), key(s.b)])
                && s.a != s.b
                && s.nearest(c).0 <= reach
            {
                found.push(a + (b - a) * (distance(s.a, c) / distance(s.a, s.b)));
            }
            false
        });
        mean(found.into_iter())
            .or(cells[cell(&area, c)])
            .unwrap_or(overall)
    };
    let extra = vertices(result.shape())
        .map(|c| [known.get(&key(c)).copied().unwrap_or_else(|| z_at(c)), 0.0])
        .collect();
    result.with_extra(Dimensions::XYZ, extra)
}

fn cell(&[x0, y0, x1, y1]: &Bounds, c: Coord) -> usize {
    // An extent of zero gives NaN, which the cast turns into 0.
    let along = |at: f64, low: f64, high: f64| {
        (((at - low) / (high - low) * CELLS as f64) as usize).min(CELLS - 1)
    };
    along(c.y, y0, y1) * CELLS + along(c.x, x0, x1)
}
