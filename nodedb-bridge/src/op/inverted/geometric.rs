//! The keys of points, boxes, polygons and circles: cells of a quadtree.
//!
//! A shape has one key, the smallest cell that contains its bounding box. The name of a cell has one digit for each
//! level, so it is a prefix of the names of the cells inside it. A shape that meets a box has its key in a cell that
//! covers a part of the box, or in an ancestor of such a cell.

use nodedb_types::Value;
use nodedb_types::datatype::table::geometric::arithmetic::TOLERANCE;
use nodedb_types::datatype::table::geometric::{Rectangle, Shape};

use super::keys::{Key, Keys, Maker};

/// A search descends until the next level would need more cells than this.
const COVER_CELLS_MAX: usize = 12;

/// Maps a coordinate to the grid, keeping the order. Like a float, the grid gets coarser with the distance from zero.
fn on_grid(coordinate: f64) -> u32 {
    let distance = ((coordinate.abs() + 1.0).to_bits() - 1f64.to_bits()) >> 26;
    let (distance, middle) = (distance.min(i32::MAX as u64) as u32, 1 << 31);
    if coordinate < 0.0 {
        middle - distance
    } else {
        middle + distance
    }
}

/// The least and the greatest position of a shape on each axis of the grid. They include the tolerance of comparisons,
/// and errors of rounding. `None` for other types, and if a coordinate is not finite.
fn extent(value: &Value) -> Option<[[u32; 2]; 2]> {
    let (Rectangle { high, low }, radius) = match Shape::of(value).ok()? {
        Shape::Point(point) => (Rectangle::between(point, point), 0.0),
        Shape::Box(own) => (own, 0.0),
        Shape::Polygon(points) => (Rectangle::around(&points), 0.0),
        Shape::Circle(own) => (Rectangle::between(own.center, own.center), own.radius),
        _ => return None,
    };
    let axis = |low: f64, high: f64| {
        let margin = radius + TOLERANCE + (low.abs() + high.abs() + radius) * 1e-12;
        margin
            .is_finite()
            .then(|| [low - margin, high + margin].map(on_grid))
    };
    Some([axis(low.x, high.x)?, axis(low.y, high.y)?])
}

/// The key of the cell with these coordinates among those of its level.
fn cell(maker: Maker, level: u32, x: u64, y: u64) -> Key {
    let digit = |bit: u32| char::from(b'0' + (2 * ((x >> bit) & 1) + ((y >> bit) & 1)) as u8);
    maker.word(&(0..level).rev().map(digit).collect::<String>())
}

fn at_level(position: u32, level: u32) -> u64 {
    u64::from(position) >> (u32::BITS - level)
}

/// Returns `None` for a shape that has no finite bounding box.
pub(super) fn key(maker: Maker, value: &Value) -> Option<Key> {
    let [x, y] = extent(value)?;
    let level = ((x[0] ^ x[1]) | (y[0] ^ y[1])).leading_zeros();
    Some(cell(
        maker,
        level,
        at_level(x[0], level),
        at_level(y[0], level),
    ))
}

/// The keys that a row needs in order to satisfy `column operator value`.
pub(super) fn needed(maker: Maker, operator: &str, value: &Value) -> Option<Keys> {
    let axes = extent(value).filter(|_| matches!(operator, "&&" | "@>" | "<@" | "~="))?;
    let cells = |level: u32| {
        let [x, y] = axes.map(|[low, high]| at_level(low, level)..=at_level(high, level));
        x.flat_map(move |x| y.clone().map(move |y| cell(maker, level, x, y)))
    };
    let fits = |level: &u32| cells(*level).nth(COVER_CELLS_MAX).is_none();
    let last = (0..=u32::BITS).take_while(fits).last()?;
    let ancestors = (0..last).flat_map(cells).map(Keys::One);
    Keys::any(ancestors.chain(cells(last).map(Keys::Prefix)).map(Some))
}
