//! The Delaunay triangulation of a shape's vertices, and what follows from it: Voronoi diagrams and concave hulls.
//!
//! The vertices are added from left to right. Each is joined to the edges of the hull that it sees, and edges are flipped
//! until no circumcircle contains a vertex (Lawson, "Software for C1 Surface Interpolation", 1977).

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use geo::{Coord, LineString};
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::{by_position, check_range, distance, side};
use nodedb_types::geo::{Dimensions, Geometry, Kind};
use nodedb_types::{Failure, Result, budget};

use super::distance::circle_through;
use super::faces::Graph;
use super::tree::{Path, Tree, Vertex};
use super::{bounds_of, invalid, outline, repair};

/// The share of its terms by which the test for a circle must be positive. Rounding cannot reach it, so flipping ends.
const CERTAIN_SHARE: f64 = 1e-14;
/// The work of one change of the triangles, in the units of [`budget`].
const CHANGE_UNITS: usize = 64;

/// The positions of the two ends of an edge in [`Triangulation::sites`].
type Edge = (usize, usize);

struct Triangulation {
    /// The distinct vertices, by x and then by y.
    sites: Path,
    /// For each directed edge, the third corner of the triangle on its left.
    apexes: BTreeMap<Edge, usize>,
}

impl Triangulation {
    /// A vertex that is nearer than `tolerance` to an earlier one is left out.
    fn new(geometry: &Geometry, tolerance: f64) -> Result<Triangulation> {
        if tolerance.is_nan() || tolerance < 0.0 {
            return Err(invalid("the tolerance must not be negative"));
        }
        let mut all: Path = Tree::of(geometry).vertices().collect();
        check_range(&bounds::around(all.iter().map(Vertex::xy)))?;
        budget::spend(all.len() * 8);
        all.sort_by(|a, b| by_position(&a.xy(), &b.xy()));
        all.dedup_by_key(|vertex| vertex.xy());
        let mut sites = Path::new();
        for vertex in all {
            let is_near_a_site = budget::ticking(sites.iter().rev())
                .take_while(|site| vertex.x - site.x < tolerance)
                .any(|site| site.distance(&vertex) < tolerance);
            if !is_near_a_site {
                sites.push(vertex);
            }
        }
        let apexes = BTreeMap::new();
        let mut whole = Triangulation { sites, apexes };
        // The lower and the upper half of the hull, each with the side on which it sees a vertex.
        let mut halves: [(Vec<usize>, i8); 2] = [(Vec::new(), -1), (Vec::new(), 1)];
        for new in 0..whole.sites.len() {
            for (half, outside) in &mut halves {
                while let [.., a, b] = half[..]
                    && side(whole.at(a), whole.at(b), whole.at(new)).signum() == *outside
                {
                    whole.join(if *outside > 0 { (a, b) } else { (b, a) }, new);
                    half.pop();
                }
                half.push(new);
            }
        }
        Ok(whole)
    }

    fn at(&self, site: usize) -> Coord {
        self.sites[site].xy()
    }

    /// Adds the triangle between an edge and the site on its left, and flips edges where that is needed.
    fn join(&mut self, edge: Edge, new: usize) {
        let mut pending = vec![edge];
        while let Some((a, b)) = pending.pop() {
            budget::spend(CHANGE_UNITS);
            match self.apexes.get(&(b, a)).copied() {
                Some(far) if self.is_in_circle([a, b, new], far) => {
                    self.remove([b, a, far]);
                    pending.extend([(a, far), (far, b)]);
                }
                _ => self
                    .apexes
                    .extend([((a, b), new), ((b, new), a), ((new, a), b)]),
            }
        }
    }

    fn remove(&mut self, triangle: [usize; 3]) {
        for edge in edges_of(triangle) {
            self.apexes.remove(&edge);
        }
    }

    /// Whether a site is surely inside of the circumcircle of a counterclockwise triangle.
    fn is_in_circle(&self, triangle: [usize; 3], site: usize) -> bool {
        let [a, b, c] = triangle.map(|corner| self.at(corner) - self.at(site));
        let (mut sum, mut size) = (0.0, 0.0);
        for (p, q, r) in [(a, b, c), (b, c, a), (c, a, b)] {
            let square = p.x * p.x + p.y * p.y;
            sum += square * (q.x * r.y - q.y * r.x);
            size += square * ((q.x * r.y).abs() + (q.y * r.x).abs());
        }
        sum > size * CERTAIN_SHARE
    }

    fn triangles(&self) -> impl Iterator<Item = [usize; 3]> {
        let all = budget::ticking(&self.apexes).map(|(&(a, b), &c)| [a, b, c]);
        all.filter(|[a, b, c]| a < b && a < c)
    }

    /// Each edge once. Sites on one straight line have edges, but no triangles.
    fn edges(&self) -> BTreeSet<Edge> {
        if self.apexes.is_empty() {
            (1..self.sites.len()).map(|at| (at - 1, at)).collect()
        } else {
            budget::ticking(self.apexes.keys())
                .map(|&(a, b)| (a.min(b), a.max(b)))
                .collect()
        }
    }

    fn length(&self, (a, b): Edge) -> f64 {
        distance(self.at(a), self.at(b))
    }

    fn border(&self) -> Vec<Edge> {
        let all = budget::ticking(self.apexes.keys().copied());
        all.filter(|&(a, b)| !self.apexes.contains_key(&(b, a)))
            .collect()
    }

    /// Removes the triangles behind border edges of at least the length `least`, the longest first, and goes on with the
    /// edges that this lays open. A triangle stays if its third corner is on the border, so the area stays in one piece.
    fn erode(&mut self, edges: Vec<Edge>, least: f64, is_on_border: &mut [bool]) {
        // The bits of lengths are in the order of the lengths.
        let entry = |whole: &Triangulation, edge| (whole.length(edge).to_bits(), edge);
        let mut pending: BinaryHeap<_> = edges.into_iter().map(|e| entry(self, e)).collect();
        while let Some((_, (a, b))) = pending.pop() {
            budget::spend(CHANGE_UNITS);
            if let Some(&c) = self.apexes.get(&(a, b))
                && self.length((a, b)) >= least
                && !std::mem::replace(&mut is_on_border[c], true)
            {
                self.remove([a, b, c]);
                pending.extend([entry(self, (c, b)), entry(self, (a, c))]);
            }
        }
    }

    /// The Voronoi cell of a site within `area`. Each corner comes with what lies behind the edge that begins there.
    fn cell(&self, site: usize, neighbours: &[usize], area: Bounds) -> Vec<(Coord, Option<usize>)> {
        let [x0, y0, x1, y1] = area;
        let corners = [(x0, y0), (x0, y1), (x1, y1), (x1, y0)];
        let mut ring = corners.map(|c| (Coord::from(c), None)).to_vec();
        for &other in neighbours {
            budget::spend(CHANGE_UNITS + ring.len());
            let (own, far) = (self.at(site), self.at(other));
            let (middle, normal) = ((own + far) / 2.0, far - own);
            let beyond = |c: Coord| (c.x - middle.x) * normal.x + (c.y - middle.y) * normal.y;
            // Two cells compute a common corner in the same way, so that they fit exactly.
            let crossing = |p: Coord, q: Coord, behind: Option<usize>| {
                let estimate = p + (q - p) * (beyond(p) / (beyond(p) - beyond(q)));
                let along = |from: f64, to: f64, n: f64, across: f64| (from - to) * n / across;
                match behind {
                    Some(third) => {
                        let mut three = [site, other, third];
                        three.sort_unstable();
                        let [a, b, c] = three.map(|at| self.at(at));
                        circle_through(a, b, c).map_or(estimate, |(centre, _)| centre)
                    }
                    None if p.x == q.x => {
                        (p.x, middle.y + along(middle.x, p.x, normal.x, normal.y)).into()
                    }
                    None => (middle.x + along(middle.y, p.y, normal.y, normal.x), p.y).into(),
                }
            };
            let mut kept = Vec::with_capacity(ring.len() + 1);
            for (at, &(p, behind)) in ring.iter().enumerate() {
                let q = ring[(at + 1) % ring.len()].0;
                match (beyond(p), beyond(q)) {
                    (from, to) if from < 0.0 && to > 0.0 => {
                        kept.extend([(p, behind), (crossing(p, q, behind), Some(other))]);
                    }
                    (from, to) if from == 0.0 && to > 0.0 => kept.push((p, Some(other))),
                    (from, _) if from <= 0.0 => kept.push((p, behind)),
                    (_, to) if to < 0.0 => kept.push((crossing(p, q, behind), behind)),
                    _ => {}
                }
            }
            ring = kept;
        }
        ring
    }
}

fn edges_of([a, b, c]: [usize; 3]) -> [Edge; 3] {
    [(a, b), (b, c), (c, a)]
}

/// `ST_DelaunayTriangles`: a collection of the triangles if `flags` is 0, and their edges if it is 1.
pub(crate) fn delaunay(geometry: &Geometry, tolerance: f64, flags: i32) -> Result<Geometry> {
    let whole = Triangulation::new(geometry, tolerance)?;
    let path = |sites: &[usize]| sites.iter().map(|at| whole.sites[*at]).collect::<Path>();
    let tree = match flags {
        0 => {
            let polygon = |[a, b, c]: [usize; 3]| Tree::polygon(vec![path(&[a, b, c, a])]);
            let all = whole.triangles().map(polygon);
            Tree::collection(Kind::GeometryCollection, all.collect())
        }
        1 => {
            let all = whole.edges().into_iter();
            let all = all.map(|(a, b)| Tree::line(path(&[a, b])));
            Tree::collection(Kind::MultiLineString, all.collect())
        }
        2 => return Err(Failure::unsupported("a triangulated surface (TIN)")),
        _ => return Err(invalid("the flags must be 0, 1 or 2")),
    };
    let dimensions = Dimensions {
        has_z: geometry.dimensions().has_z && !tree.is_empty(),
        has_m: false,
    };
    tree.geometry(geometry.srid(), dimensions)
}

/// `ST_VoronoiPolygons`, or `ST_VoronoiLines` with `wants_lines`. The diagram covers the box of the vertices with a margin of
/// its longer side, and the box of `extent`.
pub(crate) fn voronoi(
    geometry: &Geometry,
    tolerance: f64,
    extent: Option<&Geometry>,
    wants_lines: bool,
) -> Result<Geometry> {
    let whole = Triangulation::new(geometry, tolerance)?;
    if whole.sites.len() < 2 {
        return Ok(Geometry::empty(Kind::GeometryCollection, geometry.srid()));
    }
    let [x0, y0, x1, y1] = bounds::around(whole.sites.iter().map(Vertex::xy));
    let margin = (x1 - x0).max(y1 - y0);
    let own = [x0 - margin, y0 - margin, x1 + margin, y1 + margin];
    let area = bounds::union(own, extent.and_then(bounds_of).unwrap_or(own));
    check_range(&area)?;
    let mut neighbours = vec![Vec::new(); whole.sites.len()];
    for (a, b) in whole.edges() {
        neighbours[a].push(b);
        neighbours[b].push(a);
    }
    let mut parts = Vec::new();
    for (site, neighbours) in neighbours.iter().enumerate() {
        let mut ring = whole.cell(site, neighbours, area);
        ring.extend(ring.first().copied());
        if wants_lines {
            let inner = ring.windows(2);
            let inner = inner.filter(|pair| pair[0].1 > Some(site) && pair[0].0 != pair[1].0);
            let line = |pair: &[(Coord, Option<usize>)]| {
                vec![Vertex::flat(pair[0].0), Vertex::flat(pair[1].0)]
            };
            parts.extend(inner.map(line).map(Tree::line));
        } else {
            let mut path: Path = ring.iter().map(|(c, _)| Vertex::flat(*c)).collect();
            path.dedup();
            parts.push(Tree::polygon(vec![path]));
        }
    }
    let kind = if wants_lines {
        Kind::MultiLineString
    } else {
        Kind::GeometryCollection
    };
    let mut all = Tree::collection(kind, parts);
    all.remove_collapsed();
    all.geometry(geometry.srid(), Dimensions::XY)
}

/// `ST_ConcaveHull`: the triangulation without its long outer edges (Duckham et al., "Efficient generation of simple
/// polygons for characterizing the shape of a set of points in the plane", 2008). `share` places the least length that is
/// removed between the shortest and the longest edge.
pub(crate) fn concave_hull(geometry: &Geometry, share: f64, has_holes: bool) -> Result<Geometry> {
    if !(0.0..=1.0).contains(&share) {
        return Err(invalid("the fraction must be between 0 and 1"));
    }
    if matches!(geometry.kind(), Kind::Polygon | Kind::MultiPolygon) && !geometry.is_empty() {
        return Err(Failure::unsupported("the concave hull of polygons")
            .with_hint("Use ST_Points for the hull of their vertices."));
    }
    let mut whole = Triangulation::new(geometry, 0.0)?;
    if whole.sites.is_empty() {
        return Ok(Geometry::empty(Kind::Polygon, geometry.srid()));
    }
    if whole.apexes.is_empty() || share == 1.0 {
        return repair::elevated(&Tree::of(&outline::convex_hull(geometry)?), geometry);
    }
    let lengths = budget::ticking(whole.apexes.keys()).map(|edge| whole.length(*edge));
    let (shortest, longest) = lengths.fold((f64::INFINITY, 0.0f64), |(least, most), own| {
        (least.min(own), most.max(own))
    });
    let least = shortest + share * (longest - shortest);
    let (border, mut is_on_border) = (whole.border(), vec![false; whole.sites.len()]);
    border.iter().for_each(|(a, _)| is_on_border[*a] = true);
    whole.erode(border, least, &mut is_on_border);
    if has_holes {
        let size = |triangle| edges_of(triangle).map(|e| whole.length(e).to_bits());
        let sized = |triangle| (size(triangle).into_iter().max().unwrap_or(0), triangle);
        let mut inner: BinaryHeap<(u64, [usize; 3])> = whole.triangles().map(sized).collect();
        while let Some((size, triangle)) = inner.pop()
            && f64::from_bits(size) >= least
        {
            budget::spend(CHANGE_UNITS);
            if !triangle.iter().any(|corner| is_on_border[*corner]) {
                triangle.iter().for_each(|at| is_on_border[*at] = true);
                whole.remove(triangle);
                let around = edges_of(triangle).map(|(a, b)| (b, a));
                whole.erode(around.into(), least, &mut is_on_border);
            }
        }
    }
    let line = |(a, b): Edge| LineString(vec![whole.at(a), whole.at(b)]);
    let lines: Vec<LineString> = whole.border().into_iter().map(line).collect();
    let polygons = repair::polygon_trees(Graph::new(&lines).take_area(false)?);
    repair::elevated(&Tree::simplest(polygons), geometry)
}
