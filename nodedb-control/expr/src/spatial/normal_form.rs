//! `ST_Normalize`: one form for all shapes that differ only in the order of their parts and vertices.

use std::cmp::Ordering;

use geo::Winding;
use nodedb_types::budget;
use nodedb_types::geo::Kind;
use nodedb_types::geo::prepared::by_position;

use super::tree::{Path, Tree, flat_line, is_closed};

/// Puts a shape into its normal form. Rings begin at their least vertex. Outer rings and closed lines run clockwise, and
/// other lines begin at their lesser end. Holes and members are in descending order.
pub(crate) fn normalize(tree: &mut Tree) {
    for (at, path) in tree.paths.iter_mut().enumerate() {
        budget::spend(8 * path.len());
        if path.len() > 1 && is_closed(path) {
            normalize_ring(path, at == 0);
        } else if by_vertices(path, &path.iter().rev().copied().collect::<Path>()).is_gt() {
            path.reverse();
        }
    }
    if let Some(holes) = tree.paths.get_mut(1..) {
        holes.sort_by(|a, b| by_vertices(b, a));
    }
    tree.members.iter_mut().for_each(normalize);
    tree.members.sort_by(|a, b| compare(b, a));
}

fn normalize_ring(ring: &mut Path, is_clockwise: bool) {
    ring.pop();
    let least = (0..ring.len()).min_by(|a, b| by_position(&ring[*a].xy(), &ring[*b].xy()));
    ring.rotate_left(least.unwrap_or(0));
    ring.push(ring[0]);
    if ring.len() > 3 && flat_line(ring).is_ccw() == is_clockwise {
        ring.reverse();
    }
}

fn first_difference(mut orders: impl Iterator<Item = Ordering>) -> Ordering {
    budget::tick();
    orders
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// The shorter path is the lesser.
fn by_vertices(a: &Path, b: &Path) -> Ordering {
    let orders = a.iter().zip(b).map(|(p, q)| by_position(&p.xy(), &q.xy()));
    a.len().cmp(&b.len()).then_with(|| first_difference(orders))
}

fn compare(a: &Tree, b: &Tree) -> Ordering {
    let class = |tree: &Tree| {
        let rank = match tree.kind {
            Kind::Point => 0,
            Kind::MultiPoint => 1,
            Kind::LineString => 2,
            Kind::MultiLineString => 3,
            Kind::Polygon => 4,
            Kind::MultiPolygon => 5,
            Kind::GeometryCollection => 6,
        };
        (rank, !tree.is_empty())
    };
    let paths = a.paths.iter().zip(&b.paths);
    let members = a.members.iter().zip(&b.members);
    let sizes = |tree: &Tree| (tree.paths.len(), tree.members.len());
    (class(a).cmp(&class(b)))
        .then_with(|| first_difference(paths.map(|(p, q)| by_vertices(p, q))))
        .then_with(|| first_difference(members.map(|(p, q)| compare(p, q))))
        .then_with(|| sizes(a).cmp(&sizes(b)))
}
