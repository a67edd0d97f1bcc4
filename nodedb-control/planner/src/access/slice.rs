//! Finds the tiles that the conditions on an array's dimensions touch.
//!
//! 1. The conditions give each dimension a list of coordinate intervals that contains every matching cell.
//! 2. These become intervals of tile positions. Their product is the slice's tiles.
//! 3. The tile index is asked for one range of tile numbers if they are consecutive, and else for a list.
//! 4. A comparison that holds for all cells of these tiles is dropped. The others trim the tiles at the edges.

use std::ops::Bound;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::{List, Op};
use nodedb_bridge::plan::Source;
use nodedb_expr::array::{Dimension, Shape, integer, is_tile_index};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Scan;
use nodedb_types::{Result, Value};

use super::bare_column;

/// The longest list of tiles. A larger slice reads the range from its first tile to its last.
const TILES_MAX: u64 = 1 << 16;

/// Closed intervals, ascending and disjoint.
type Intervals<T> = Vec<(T, T)>;

/// Returns the source that selects the array tiles which the conditions touch, and removes the conditions that these tiles
/// already imply. `None` if the table is not an array, or if all tiles are needed.
pub(super) fn tiles(scan: &Scan, conjuncts: &mut Vec<Expr>) -> Result<Option<Source>> {
    select(scan, conjuncts, &[])
}

/// Builds the index lookup that limits a scan of an array table to the tiles (blocks of cells) that can match a join.
/// Each entry of `keys` is a column position and the values that the join looks for in that column. Returns `None` if
/// the table is not an array table, or if all tiles are needed.
pub fn tiles_of_keys(scan: &Scan, keys: &[(usize, Vec<i64>)]) -> Result<Option<Source>> {
    select(scan, &mut Vec::new(), keys)
}

fn select(
    scan: &Scan,
    conjuncts: &mut Vec<Expr>,
    keys: &[(usize, Vec<i64>)],
) -> Result<Option<Source>> {
    let Some(shape) = Shape::of(&scan.collection) else {
        return Ok(None);
    };
    let mut indexes = scan.indexes.iter();
    let Some(index) = indexes.find(|index| is_tile_index(&scan.collection, index)) else {
        return Ok(None);
    };
    let source = |op| {
        Some(Source::Index {
            index: index.id,
            op: IndexOp::Ordered(op),
        })
    };
    let dimensions = &shape.dimensions;
    let along = dimensions.iter();
    let along: Vec<_> = along.map(|d| positions(scan, conjuncts, keys, d)).collect();
    if along.iter().any(Vec::is_empty) {
        return Ok(source(Op::Listed(List::new(Vec::new())?)));
    }
    let (mut first, mut last, mut count) = (0, 0, 1);
    for (dimension, intervals) in dimensions.iter().zip(&along) {
        let (from, to) = hull(intervals);
        first = first * dimension.tiles() + from;
        last = last * dimension.tiles() + to;
        count *= intervals.iter().map(|(a, b)| b - a + 1).sum::<u64>();
    }
    let is_range = last - first + 1 == count;
    if is_range || count <= TILES_MAX {
        for (dimension, intervals) in dimensions.iter().zip(&along) {
            let (from, to) = hull(intervals);
            let (low, _) = dimension.coordinates_of(from);
            let (_, high) = dimension.coordinates_of(to);
            conjuncts.retain(|e| {
                let allowed = compared(e, scan.columns[dimension.column]);
                allowed.is_none_or(|(least, largest)| least > low || largest < high)
            });
        }
    }
    let number = |n: u64| Value::Int8(n as i64);
    if !is_range && count <= TILES_MAX {
        let list = numbers(dimensions, &along).into_iter().map(number);
        return Ok(source(Op::Listed(List::new(list.collect())?)));
    }
    let range = Op::Range {
        low: Bound::Included(number(first)),
        high: Bound::Included(number(last)),
    };
    Ok(source(range).filter(|_| last - first + 1 < shape.tiles()))
}

fn hull(intervals: &[(u64, u64)]) -> (u64, u64) {
    (intervals[0].0, intervals[intervals.len() - 1].1)
}

/// The numbers of all tiles with these positions, ascending.
fn numbers(dimensions: &[Dimension], along: &[Intervals<u64>]) -> Vec<u64> {
    let mut numbers = vec![0];
    for (dimension, intervals) in dimensions.iter().zip(along) {
        let longer = numbers.into_iter().flat_map(|before: u64| {
            let positions = intervals.iter().flat_map(|(from, to)| *from..=*to);
            positions.map(move |at| before * dimension.tiles() + at)
        });
        numbers = longer.collect();
    }
    numbers
}

/// The positions along a dimension of the tiles in which all conditions can be true and the keys can be found.
fn positions(
    scan: &Scan,
    conjuncts: &[Expr],
    keys: &[(usize, Vec<i64>)],
    dimension: &Dimension,
) -> Intervals<u64> {
    let bounds = (dimension.low, dimension.high);
    let mut inside = of_all(conjuncts, scan.columns[dimension.column], bounds);
    for (_, values) in keys.iter().filter(|(at, _)| *at == dimension.column) {
        inside = intersection(&inside, &merged(values.iter().map(|n| (*n, *n))));
    }
    let inside = inside.into_iter();
    merged(inside.map(|(low, high)| (dimension.tile_of(low), dimension.tile_of(high))))
}

/// The coordinates within `bounds` for which all terms can be true.
fn of_all(terms: &[Expr], column: ColumnId, bounds: (i64, i64)) -> Intervals<i64> {
    let each = terms.iter().filter_map(|e| coordinates(e, column));
    each.fold(vec![bounds], |known, more| intersection(&known, &more))
}

/// The coordinates for which a condition can be true; `None` if it says nothing about them.
fn coordinates(e: &Expr, column: ColumnId) -> Option<Intervals<i64>> {
    let is_it = |operand: &Expr| bare_column(operand) == Some(column);
    let points = |values: &mut dyn Iterator<Item = &Value>| {
        let known = values.filter(|value| !value.is_null());
        let points = known.map(|value| integer(value).map(|n| (n, n)));
        points.collect::<Option<Vec<_>>>().map(merged)
    };
    match e {
        Expr::And(terms) => Some(of_all(terms, column, (i64::MIN, i64::MAX))),
        Expr::Or(terms) => {
            let each = terms.iter().map(|term| coordinates(term, column));
            Some(merged(each.collect::<Option<Vec<_>>>()?.concat()))
        }
        Expr::InList(operand, list) if is_it(operand) => {
            let values: Option<Vec<_>> = list.iter().map(Expr::constant).collect();
            points(&mut values?.into_iter())
        }
        Expr::InSet(operand, set) if is_it(operand) => points(&mut set.values().iter()),
        _ => Some(vec![compared(e, column)?]),
    }
}

/// Exactly the coordinates for which a comparison with an integer is true.
fn compared(e: &Expr, column: ColumnId) -> Option<(i64, i64)> {
    let (op, constant) = match e {
        Expr::Compare(op, left, right) if bare_column(left) == Some(column) => (*op, right),
        Expr::Compare(op, left, right) if bare_column(right) == Some(column) => {
            (op.flipped(), left)
        }
        _ => return None,
    };
    let n = integer(constant.constant()?)?;
    match op {
        CompareOp::Eq => Some((n, n)),
        CompareOp::NotEq => None,
        CompareOp::Lt => Some((i64::MIN, n.checked_sub(1)?)),
        CompareOp::LtEq => Some((i64::MIN, n)),
        CompareOp::Gt => Some((n.checked_add(1)?, i64::MAX)),
        CompareOp::GtEq => Some((n, i64::MAX)),
    }
}

/// The union of intervals in any order.
fn merged<T: Ord + Copy>(intervals: impl IntoIterator<Item = (T, T)>) -> Intervals<T> {
    let mut all: Vec<_> = intervals.into_iter().collect();
    all.sort_unstable();
    all.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        if overlaps {
            kept.1 = kept.1.max(next.1);
        }
        overlaps
    });
    all
}

fn intersection(a: &[(i64, i64)], b: &[(i64, i64)]) -> Intervals<i64> {
    let (mut i, mut j, mut both) = (0, 0, Vec::new());
    while let (Some(one), Some(other)) = (a.get(i), b.get(j)) {
        let (low, high) = (one.0.max(other.0), one.1.min(other.1));
        both.extend((low <= high).then_some((low, high)));
        if one.1 < other.1 {
            i += 1;
        } else {
            j += 1;
        }
    }
    both
}

/// Returns the `EXPLAIN` text for how many tiles (blocks of cells) of an array table the index lookup `op` selects,
/// such as "4 of 100 tiles". Returns `None` unless `op` is a list or a closed range of tiles.
pub fn show(shape: &Shape, op: &IndexOp) -> Option<String> {
    let count = match op {
        IndexOp::Ordered(Op::Listed(list)) => list.bytes().len() as u64,
        IndexOp::Ordered(Op::Range {
            low: Bound::Included(first),
            high: Bound::Included(last),
        }) => integer(last)?.abs_diff(integer(first)?).saturating_add(1),
        _ => return None,
    };
    Some(format!("{count} of {} tiles", shape.tiles()))
}
