//! A geometry as a tree whose vertices carry all four coordinates.
//!
//! The planar algorithms work on a [`Shape`], which has only x and y. Functions that rearrange, move or interpolate
//! vertices work on a [`Tree`] instead, so that Z and M stay with their vertex.

use geo::{Coord, GeometryCollection, LineString, Point, Polygon};
use nodedb_types::geo::prepared::distance;
use nodedb_types::geo::{Dimensions, Extra, Geometry, Kind, Shape, rings};
use nodedb_types::{Result, budget};

use super::invalid;

/// A vertex. A coordinate that its geometry does not have is 0.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(crate) struct Vertex {
    pub x: f64,
    pub y: f64,
    pub z: f64,
    pub m: f64,
}

impl Vertex {
    pub(crate) fn new(Coord { x, y }: Coord, [z, m]: Extra) -> Vertex {
        Vertex { x, y, z, m }
    }

    pub(crate) fn flat(c: Coord) -> Vertex {
        Vertex::new(c, [0.0; 2])
    }

    pub(crate) fn xy(&self) -> Coord {
        (self.x, self.y).into()
    }

    /// The distance in the plane.
    pub(crate) fn distance(&self, to: &Vertex) -> f64 {
        distance(self.xy(), to.xy())
    }

    /// The vertex at the fraction `share` of the way to `to`.
    pub(crate) fn towards(&self, to: &Vertex, share: f64) -> Vertex {
        let between = |a: f64, b: f64| if share == 1.0 { b } else { a + (b - a) * share };
        Vertex {
            x: between(self.x, to.x),
            y: between(self.y, to.y),
            z: between(self.z, to.z),
            m: between(self.m, to.m),
        }
    }
}

/// The vertices of a point, a line or a ring.
pub(crate) type Path = Vec<Vertex>;

/// Returns a path without its Z and M.
pub(crate) fn flat_line(path: &[Vertex]) -> LineString {
    budget::ticking(path).map(Vertex::xy).collect()
}

/// A geometry or one of its members, without the SRID.
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub kind: Kind,
    /// One path for a point or a line, and the rings of a polygon. None for an empty shape or a collection.
    pub paths: Vec<Path>,
    pub members: Vec<Tree>,
}

impl Tree {
    pub(crate) fn of(geometry: &Geometry) -> Tree {
        Tree::read(geometry.shape(), &mut geometry.extra().iter())
    }

    pub(crate) fn of_shape(shape: &Shape) -> Tree {
        Tree::read(shape, &mut [].iter())
    }

    fn read(shape: &Shape, extra: &mut std::slice::Iter<'_, Extra>) -> Tree {
        let mut path = |coords: &[Coord]| -> Path {
            budget::spend(1 + coords.len());
            let present = coords.iter().filter(|c| !c.x.is_nan());
            let vertex = |c: &Coord| Vertex::new(*c, extra.next().copied().unwrap_or_default());
            present.map(vertex).collect()
        };
        let members = match shape {
            Shape::Point(point) => return Tree::single(Kind::Point, vec![path(&[point.0])]),
            Shape::LineString(line) => return Tree::line(path(&line.0)),
            Shape::Polygon(one) => return Tree::polygon(rings(one).map(path).collect()),
            Shape::MultiPoint(all) => {
                let point = |one: &Point| Tree::single(Kind::Point, vec![path(&[one.0])]);
                all.iter().map(point).collect()
            }
            Shape::MultiLineString(all) => all.iter().map(|one| Tree::line(path(&one.0))).collect(),
            Shape::MultiPolygon(all) => {
                let polygon = |one: &Polygon| Tree::polygon(rings(one).map(&mut path).collect());
                all.iter().map(polygon).collect()
            }
            Shape::GeometryCollection(all) => {
                all.iter().map(|one| Tree::read(one, extra)).collect()
            }
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => Vec::new(),
        };
        Tree::collection(Kind::of(shape), members)
    }

    pub(crate) fn single(kind: Kind, mut paths: Vec<Path>) -> Tree {
        paths.retain(|path| !path.is_empty());
        let members = Vec::new();
        Tree {
            kind,
            paths,
            members,
        }
    }

    pub(crate) fn empty(kind: Kind) -> Tree {
        Tree::single(kind, Vec::new())
    }

    pub(crate) fn point(vertex: Vertex) -> Tree {
        Tree::single(Kind::Point, vec![vec![vertex]])
    }

    pub(crate) fn line(path: Path) -> Tree {
        Tree::single(Kind::LineString, vec![path])
    }

    pub(crate) fn polygon(rings: Vec<Path>) -> Tree {
        Tree::single(Kind::Polygon, rings)
    }

    pub(crate) fn collection(kind: Kind, members: Vec<Tree>) -> Tree {
        let paths = Vec::new();
        Tree {
            kind,
            paths,
            members,
        }
    }

    /// A multi-geometry if all members are single shapes of one kind, and otherwise a geometry collection.
    pub(crate) fn collected(members: Vec<Tree>) -> Tree {
        let kind = match members.first() {
            Some(first) if first.is_single() && members.iter().all(|m| m.kind == first.kind) => {
                multi_of(first.kind)
            }
            _ => Kind::GeometryCollection,
        };
        Tree::collection(kind, members)
    }

    /// Like [`Tree::collected`], but a single member stands for itself.
    pub(crate) fn simplest(members: Vec<Tree>) -> Tree {
        match <[Tree; 1]>::try_from(members) {
            Ok([only]) => only,
            Err(members) => Tree::collected(members),
        }
    }

    pub(crate) fn is_single(&self) -> bool {
        self.kind <= Kind::Polygon
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty() && self.members.iter().all(Tree::is_empty)
    }

    /// The direct members of a collection. A single shape is its own only member.
    pub(crate) fn into_members(self) -> Vec<Tree> {
        if self.is_single() {
            vec![self]
        } else {
            self.members
        }
    }

    /// The points, lines and polygons that are not empty, at any depth.
    pub(crate) fn leaves(&self) -> Vec<&Tree> {
        let (mut found, mut pending) = (Vec::new(), vec![self]);
        while let Some(next) = pending.pop() {
            budget::tick();
            found.extend((!next.paths.is_empty()).then_some(next));
            pending.extend(next.members.iter().rev());
        }
        found
    }

    /// Copies of the [`leaves`](Tree::leaves) of one kind.
    pub(crate) fn leaves_of(&self, kind: Kind) -> Vec<Tree> {
        let all = self.leaves().into_iter();
        all.filter(|leaf| leaf.kind == kind).cloned().collect()
    }

    /// Copies of the [`leaves`](Tree::leaves) that have the highest dimension.
    pub(crate) fn highest_leaves(&self) -> Vec<Tree> {
        let highest = self.leaves().iter().map(|leaf| leaf.kind).max();
        highest.map_or_else(Vec::new, |kind| self.leaves_of(kind))
    }

    pub(crate) fn all_paths(&self) -> impl Iterator<Item = &Path> {
        self.leaves().into_iter().flat_map(|leaf| &leaf.paths)
    }

    pub(crate) fn vertices(&self) -> impl Iterator<Item = Vertex> {
        budget::ticking(self.all_paths().flatten().copied())
    }

    /// Calls `change` for each point, line and polygon that is not empty.
    pub(crate) fn edit(&mut self, change: &mut dyn FnMut(&mut Tree) -> Result<()>) -> Result<()> {
        budget::spend(1 + self.paths.iter().map(Vec::len).sum::<usize>());
        if self.paths.is_empty() {
            self.members.iter_mut().try_for_each(|one| one.edit(change))
        } else {
            change(self)
        }
    }

    pub(crate) fn edit_vertices(&mut self, to: impl Fn(Vertex) -> Result<Vertex>) -> Result<()> {
        self.edit(&mut |leaf| {
            for vertex in leaf.paths.iter_mut().flatten() {
                *vertex = to(*vertex)?;
            }
            Ok(())
        })
    }

    /// Removes lines with fewer than two vertices, rings with fewer than four, and members that are then empty.
    pub(crate) fn remove_collapsed(&mut self) {
        let least = match self.kind {
            Kind::Polygon => 4,
            Kind::LineString => 2,
            _ => 1,
        };
        if self.paths.first().is_some_and(|first| first.len() < least) {
            self.paths.clear();
        }
        self.paths.retain(|path| path.len() >= least);
        self.members.iter_mut().for_each(Tree::remove_collapsed);
        self.members.retain(|member| !member.is_empty());
    }

    /// Converts the tree to a geometry with the SRID and the dimensions of `model`.
    pub(crate) fn like(&self, model: &Geometry) -> Result<Geometry> {
        self.geometry(model.srid(), model.dimensions())
    }

    /// Converts the tree to a geometry. Fails with 22023 if a coordinate is not finite, a ring is not closed, or a path has
    /// too few vertices.
    pub(crate) fn geometry(&self, srid: i32, dimensions: Dimensions) -> Result<Geometry> {
        for leaf in self.leaves() {
            for path in &leaf.paths {
                if path.iter().any(|vertex| vertex.x.is_nan()) {
                    return Err(invalid("coordinates must be finite"));
                }
                if leaf.kind == Kind::Polygon && !is_closed(path) {
                    return Err(invalid("geometry contains non-closed rings"));
                }
            }
        }
        let extra = match dimensions {
            Dimensions::XY => Vec::new(),
            _ => self.vertices().map(|vertex| [vertex.z, vertex.m]).collect(),
        };
        Geometry::of_shape(self.shape(), srid)?.with_extra(dimensions, extra)
    }

    /// Returns the tree without its Z and M. A multi-geometry with members of another kind becomes a collection.
    pub(crate) fn shape(&self) -> Shape {
        if self.paths.is_empty() && self.members.is_empty() {
            return Geometry::empty(self.kind, 0).into_shape();
        }
        let members = self.members.iter().map(Tree::shape);
        let is_uniform = || {
            self.members
                .iter()
                .all(|one| one.is_single() && multi_of(one.kind) == self.kind)
        };
        match self.kind {
            Kind::Point => Shape::Point(Point(self.paths[0][0].xy())),
            Kind::LineString => Shape::LineString(flat_line(&self.paths[0])),
            Kind::Polygon => {
                let holes = self.paths[1..].iter().map(|hole| flat_line(hole));
                Shape::Polygon(Polygon::new(flat_line(&self.paths[0]), holes.collect()))
            }
            _ if is_uniform() => super::collected(members.collect()),
            _ => Shape::GeometryCollection(GeometryCollection(members.collect())),
        }
    }
}

/// The multi-geometry for points, lines or polygons.
pub(crate) fn multi_of(single: Kind) -> Kind {
    Kind::ALL[single as usize + 2]
}

/// Whether a path ends where it begins, in the plane.
pub(crate) fn is_closed(path: &[Vertex]) -> bool {
    path.first().map(Vertex::xy) == path.last().map(Vertex::xy)
}
