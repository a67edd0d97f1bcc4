//! The polygons that a set of lines encloses: `ST_Polygonize`, `ST_BuildArea`, and the core of `ST_MakeValid` and `ST_Split`.
//!
//! The segments form a planar graph, so they must meet only at their ends. Each face is traced with the face on its left.
//! A trace that visits a vertex twice is split there, which also removes dangling edges and bridges.

use std::collections::{BTreeMap, BTreeSet};

use geo::coordinate_position::{CoordPos, coord_pos_relative_to_ring};
use geo::{Area, Coord, LineString, Polygon};
use nodedb_types::geo::bounds;
use nodedb_types::geo::prepared::Prepared;
use nodedb_types::{Result, budget};

use super::clip::{self, FillRule, OverlayRule};
use super::elevation::key;

/// The vertices of a ring, as positions in [`Graph::points`]. The first is not repeated.
type Ring = Vec<usize>;
/// The outer ring of a face, followed by its holes.
type Face = Vec<Ring>;

/// Segments without direction and without duplicates.
pub(crate) struct Graph {
    points: Vec<Coord>,
    edges: BTreeSet<(usize, usize)>,
}

fn edge(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

impl Graph {
    pub(crate) fn new(lines: &[LineString]) -> Graph {
        let (mut points, mut positions, mut edges) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for segment in lines.iter().flat_map(LineString::lines) {
            budget::spend(32);
            let [a, b] = [segment.start, segment.end].map(|c| {
                *positions.entry(key(c)).or_insert_with(|| {
                    points.push(c);
                    points.len() - 1
                })
            });
            edges.extend((a != b).then_some(edge(a, b)));
        }
        Graph { points, edges }
    }

    /// All faces, as polygons whose outer rings run clockwise.
    pub(crate) fn polygons(&self) -> Result<Vec<Polygon>> {
        let polygon = |face: &Face| {
            let mut rings = face.iter().map(|ring| self.line(ring.iter().rev()));
            Some(Polygon::new(rings.next()?, rings.collect()))
        };
        Ok(self.faces()?.iter().filter_map(polygon).collect())
    }

    /// Returns the area that the edges enclose, and removes the edges of its boundary. A face that exactly fills a hole of
    /// another is a hole of the area. With `repeats`, the remaining edges enclose further holes and islands.
    pub(crate) fn take_area(&mut self, repeats: bool) -> Result<Vec<Polygon>> {
        let mut boundary = Vec::new();
        loop {
            let (rings, mut odd) = (self.filled_rings()?, BTreeSet::new());
            for ring in &rings {
                for (at, a) in budget::ticking(ring.iter().enumerate()) {
                    let side = edge(*a, ring[(at + 1) % ring.len()]);
                    if !odd.remove(&side) {
                        odd.insert(side);
                    }
                }
                boundary.push(self.line(ring.iter()));
            }
            self.edges.retain(|side| !odd.contains(side));
            if odd.is_empty() || !repeats {
                return clip::overlay(
                    boundary,
                    Vec::new(),
                    OverlayRule::Subject,
                    FillRule::EvenOdd,
                );
            }
        }
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = [Coord; 2]> {
        self.edges
            .iter()
            .map(|(a, b)| [self.points[*a], self.points[*b]])
    }

    fn line<'a>(&self, ring: impl Iterator<Item = &'a usize>) -> LineString {
        let mut line: LineString = budget::ticking(ring).map(|at| self.points[*at]).collect();
        line.close();
        line
    }

    fn signed_area(&self, ring: &Ring) -> f64 {
        Polygon::new(self.line(ring.iter()), Vec::new()).signed_area()
    }

    /// The rings of the faces that are not holes.
    fn filled_rings(&self) -> Result<Vec<Ring>> {
        let sorted = |ring: &Ring| ring.iter().copied().collect::<BTreeSet<usize>>();
        let (mut holes, mut filled) = (BTreeSet::new(), Vec::new());
        for face in self.faces()?.into_iter().rev() {
            if !holes.contains(&sorted(&face[0])) {
                holes.extend(face[1..].iter().map(sorted));
                filled.extend(face);
            }
        }
        Ok(filled)
    }

    /// The faces, in the order of the areas of their outer rings.
    fn faces(&self) -> Result<Vec<Face>> {
        let (mut faces, mut outlines): (Vec<(f64, Face)>, Vec<Ring>) = (Vec::new(), Vec::new());
        for mut rings in self.traces() {
            let areas = rings.iter().map(|ring| self.signed_area(ring));
            match areas.enumerate().find(|(_, area)| *area > 0.0) {
                Some((at, area)) => {
                    rings.swap(0, at);
                    faces.push((area, rings));
                }
                None => outlines.extend(rings),
            }
        }
        faces.sort_by(|a, b| a.0.total_cmp(&b.0));
        let shells = faces.iter().map(|(_, face)| self.line(face[0].iter()));
        let shells: Vec<LineString> = shells.collect();
        let box_of = |shell: &LineString| bounds::around(shell.0.iter().copied());
        let boxes = Prepared::of_boxes(shells.iter().map(box_of))?;
        // The outline of a connected part is a hole of the smallest face around it.
        for outline in outlines {
            let c = self.points[outline[0]];
            let mut candidates = BTreeSet::new();
            boxes.near(&bounds::between(c, c), |at, _| {
                candidates.insert(at);
                false
            });
            let around = candidates.into_iter().find(|at| {
                budget::spend(shells[*at].0.len());
                coord_pos_relative_to_ring(c, &shells[*at]) == CoordPos::Inside
            });
            if let Some(at) = around {
                faces[at].1.push(outline);
            }
        }
        Ok(faces.into_iter().map(|(_, face)| face).collect())
    }

    /// For each walk around a face or around a connected part, its rings.
    fn traces(&self) -> Vec<Vec<Ring>> {
        let mut around = vec![Vec::new(); self.points.len()];
        for (a, b) in budget::ticking(&self.edges) {
            around[*a].push(*b);
            around[*b].push(*a);
        }
        // After the edge from `from` to `at`, the walk takes the next edge clockwise around `at`.
        let mut next = BTreeMap::new();
        for (at, neighbours) in around.iter_mut().enumerate() {
            budget::spend(32 * neighbours.len());
            let angle = |to: &usize| {
                let Coord { x, y } = self.points[*to] - self.points[at];
                (y + 0.0).atan2(x)
            };
            neighbours.sort_by(|a, b| angle(b).total_cmp(&angle(a)));
            for (position, from) in neighbours.iter().enumerate() {
                next.insert((*from, at), neighbours[(position + 1) % neighbours.len()]);
            }
        }
        let mut traces = Vec::new();
        while let Some((&(mut from, mut at), _)) = next.first_key_value() {
            let (mut rings, mut open, mut places) =
                (Vec::new(), vec![from], BTreeMap::from([(from, 0)]));
            while let Some(to) = next.remove(&(from, at)) {
                budget::spend(32);
                if let Some(&place) = places.get(&at) {
                    let ring: Ring = open.split_off(place);
                    for passed in &ring {
                        places.remove(passed);
                    }
                    rings.extend((ring.len() > 2).then_some(ring));
                }
                places.insert(at, open.len());
                open.push(at);
                (from, at) = (at, to);
            }
            traces.push(rings);
        }
        traces
    }
}
