//! The operator of a quantified edge pattern: the paths between two vertices of a property graph.
//!
//! A walk gives the keys of its two ends, and the binder joins it with the rows of these vertices. The planner then takes
//! the keys to start from out of these rows ([`Seed`]). The joins stay, so a walk checks only the vertices that it passes
//! through.

use std::collections::BTreeSet;

pub use nodedb_sql::graph_table::{Direction, PathMode, Selector};
use nodedb_types::DataType;

use super::{AggregateCall, AggregateKind, ColumnId, JoinKind, Rel, SetKind};
use crate::expr::Expr;

#[derive(Clone, Debug)]
pub struct Walk {
    pub direction: Direction,
    pub mode: PathMode,
    pub selector: Option<Selector>,
    /// The minimum number of edges in a path, as a `bigint`. Like `max`, it is a constant when the plan runs.
    pub min: Expr,
    pub max: Option<Expr>,
    /// The two end vertices of the paths to find, left then right: `a` and `b` in `(a)-[e]->{1,3}(b)`.
    pub ends: [WalkEnd; 2],
    pub vertices: Vec<VertexTable>,
    pub edges: Vec<EdgeTable>,
    /// The subplans that return the keys of the vertices from which the path search starts. The list is empty until the
    /// planner has chosen them.
    pub seeds: Vec<Seed>,
    /// The `integer` output column that holds the number of edges in a path.
    pub length: ColumnId,
    /// The `double precision` output column that holds the total cost of a path's edges.
    pub cost: ColumnId,
    /// The ids and types of the graph walk's array-valued output columns. Each output row is one path, and each array has
    /// one element per edge of that path, from left to right.
    pub arrays: Vec<(ColumnId, DataType)>,
    /// Whether the rest of the query ignores duplicates among this graph walk's output rows. If so, finding one path for
    /// each pair of end vertices may be enough.
    pub is_set: bool,
}

#[derive(Clone, Debug)]
pub struct WalkEnd {
    /// The variable that names this end vertex in the graph pattern, such as `a` in `(a)`, for `EXPLAIN`. It may be empty.
    pub name: String,
    /// The table of the vertex at this end of the graph pattern, as a position in [`Walk::vertices`].
    pub table: usize,
    /// The graph walk's output columns that hold the key of the vertex at this end of each path.
    pub columns: Vec<(ColumnId, DataType)>,
    /// The expressions that compute this end vertex's key from the vertex's own row. They are cast to the types of
    /// `columns`, because the query joins that row to the paths on `key = columns`.
    pub key: Vec<Expr>,
}

#[derive(Clone, Debug)]
pub struct VertexTable {
    pub key_types: Vec<DataType>,
    /// A subplan that returns the keys of the vertices that a path may pass through: the rows of this table that the query
    /// can see. The planner sets it to `None` if every edge is known to lead to such a row.
    pub visible: Option<Rel>,
    /// Whether all edges that lead to this vertex table are guaranteed to reach a visible row. That requires a foreign key
    /// on those edges, and no row policy on this table.
    pub has_foreign_keys: bool,
}

/// One edge table of a graph walk. `rel` returns the edges that satisfy the pattern's condition, and the other fields
/// identify columns of `rel`.
#[derive(Clone, Debug)]
pub struct EdgeTable {
    pub rel: Rel,
    /// How an edge refers to its source vertex (`[0]`) and its destination vertex (`[1]`). Each entry has the vertex
    /// table's position in [`Walk::vertices`], and the edge columns that hold the vertex's key.
    pub ends: [(usize, Vec<ColumnId>); 2],
    pub key: Vec<ColumnId>,
    pub cost: Option<ColumnId>,
    /// For each output array in [`Walk::arrays`], the column that supplies an edge's element of that array. Each entry has
    /// two columns: the first is for a path that follows the edge forwards, and the second for backwards.
    pub elements: Vec<[ColumnId; 2]>,
}

/// A subplan that supplies the vertex keys from which a graph walk starts. It returns keys for one end of the pattern, or
/// pairs of keys for both ends. It may return more keys than the walk needs.
#[derive(Clone, Debug)]
pub struct Seed {
    pub rel: Rel,
    /// The columns of `rel` that hold the vertex keys to start from: one list for the graph pattern's left vertex, and one
    /// for its right vertex. A list is empty if `rel` supplies no keys for that vertex.
    pub keys: [Vec<ColumnId>; 2],
}

/// What a graph walk looks up by the keys of vertices.
#[derive(Clone, Copy, Debug)]
pub enum WalkInput {
    /// The visible vertices of the table at this position in [`Walk::vertices`].
    Vertices(usize),
    /// The edges of the table at position `table` in [`Walk::edges`], for the search from the end `side` of the pattern.
    /// They are looked up by their source if `entry` is 0, and by their destination if it is 1.
    Edges {
        side: usize,
        table: usize,
        entry: usize,
    },
}

/// A relation that a graph walk reads repeatedly, each time for other values of `key`.
pub struct WalkLookup<'a> {
    pub input: WalkInput,
    pub rel: &'a Rel,
    pub key: Vec<(ColumnId, DataType)>,
    /// The columns of `rel` that the walk needs.
    pub columns: BTreeSet<ColumnId>,
}

impl Walk {
    /// Lists the lookups of a graph walk whose output columns `wanted` are used. `is_known` says from which ends of the
    /// pattern a search may start.
    pub fn lookups(&self, is_known: [bool; 2], wanted: &BTreeSet<ColumnId>) -> Vec<WalkLookup<'_>> {
        let mut all = Vec::new();
        let entries = match self.direction {
            Direction::Any => [(0, 0), (0, 1)],
            Direction::Right => [(0, 0), (1, 1)],
            Direction::Left => [(0, 1), (1, 0)],
        };
        let is_used =
            |(side, _): &(usize, usize)| self.direction == Direction::Any || is_known[*side];
        for (table, edges) in self.edges.iter().enumerate() {
            for (side, entry) in entries.into_iter().filter(is_used) {
                let (from, key) = &edges.ends[entry];
                let types = self.vertices[*from].key_types.iter().copied();
                all.push(WalkLookup {
                    input: WalkInput::Edges { side, table, entry },
                    rel: &edges.rel,
                    key: key.iter().copied().zip(types).collect(),
                    columns: self.edge_columns(edges, wanted),
                });
            }
        }
        for (table, vertices) in self.vertices.iter().enumerate() {
            all.extend(vertices.visible.iter().map(|rel| WalkLookup {
                input: WalkInput::Vertices(table),
                rel,
                key: rel.columns(),
                columns: rel.columns().into_iter().map(|(id, _)| id).collect(),
            }));
        }
        all
    }

    /// Whether the seeds supply keys for the left end of the pattern, and for its right end.
    pub fn seeded_ends(&self) -> [bool; 2] {
        [0, 1].map(|side| self.seeds.iter().any(|seed| !seed.keys[side].is_empty()))
    }

    /// Removes the lookups of vertices that foreign keys prove. Call it only if these hold in the statement's snapshot.
    pub fn trust_foreign_keys(&mut self) {
        let proven = self.vertices.iter_mut().filter(|t| t.has_foreign_keys);
        proven.for_each(|table| table.visible = None);
    }

    /// Returns the walk's inputs: the seeds, the edge tables, and then the vertex tables whose visibility is checked.
    pub(super) fn inputs(&self) -> Vec<&Rel> {
        let seeds = self.seeds.iter().map(|seed| &seed.rel);
        let edges = self.edges.iter().map(|table| &table.rel);
        let vertices = self.vertices.iter().flat_map(|table| &table.visible);
        seeds.chain(edges).chain(vertices).collect()
    }

    pub(super) fn inputs_mut(&mut self) -> Vec<&mut Rel> {
        let seeds = self.seeds.iter_mut().map(|seed| &mut seed.rel);
        let edges = self.edges.iter_mut().map(|table| &mut table.rel);
        let vertices = self.vertices.iter_mut().flat_map(|t| &mut t.visible);
        seeds.chain(edges).chain(vertices).collect()
    }

    pub fn columns(&self) -> Vec<(ColumnId, DataType)> {
        let ends = self.ends.iter().flat_map(|end| &end.columns).copied();
        let sums = [(self.length, DataType::Int4), (self.cost, DataType::Float8)];
        ends.chain(sums).chain(self.arrays.clone()).collect()
    }

    /// Returns the columns that must be read from an edge table. If these are only the source and destination keys, an
    /// index alone can supply them.
    pub fn edge_columns(
        &self,
        table: &EdgeTable,
        wanted: &BTreeSet<ColumnId>,
    ) -> BTreeSet<ColumnId> {
        let ends = table.ends.iter().flat_map(|(_, key)| key);
        let key = table.key.iter().filter(|_| self.needs_edge_keys());
        let arrays = table.elements.iter().zip(&self.arrays);
        let elements = arrays
            .filter(|(_, (id, _))| wanted.contains(id))
            .flat_map(|(ids, _)| ids);
        ends.chain(key)
            .chain(&table.cost)
            .chain(elements)
            .copied()
            .collect()
    }

    /// Returns the columns that a graph walk (a path search) needs from each of its input subplans, given that the query
    /// uses its output columns `wanted`.
    pub fn wanted_of_inputs(&self, wanted: &BTreeSet<ColumnId>) -> Vec<BTreeSet<ColumnId>> {
        let all = |rel: &Rel| rel.columns().into_iter().map(|(id, _)| id).collect();
        let seeds = self.seeds.iter().map(|seed| all(&seed.rel));
        let edges = self
            .edges
            .iter()
            .map(|table| self.edge_columns(table, wanted));
        let vertices = self.vertices.iter().flat_map(|table| &table.visible);
        seeds.chain(edges).chain(vertices.map(all)).collect()
    }

    /// Whether the graph walk must read each edge's key. Only an undirected `TRAIL` (a path that may not repeat an edge)
    /// needs it. Such a walk reads each edge once per direction, and the key shows that both are the same edge.
    pub fn needs_edge_keys(&self) -> bool {
        self.mode == PathMode::Trail && self.direction == Direction::Any
    }

    /// Returns the path selector, such as `ALL SHORTEST`, with which to run this graph walk. `is_wanted` tells whether the
    /// query uses an output column.
    ///
    /// This is the selector as written, unless the query needs only one path per pair of end vertices. Then it is
    /// `ANY SHORTEST`, which needs only a breadth-first search.
    pub fn selector_for(&self, is_wanted: impl Fn(&ColumnId) -> bool) -> Option<Selector> {
        let is_one_enough = self.is_set && !self.arrays.iter().any(|(id, _)| is_wanted(id));
        match self.selector {
            Some(Selector::AllShortest) if is_one_enough => Some(Selector::AnyShortest),
            None if is_one_enough && !is_wanted(&self.length) => Some(Selector::AnyShortest),
            written => written,
        }
    }
}

impl Rel {
    pub fn has_walk(&self) -> bool {
        matches!(self, Rel::Walk(_)) || self.inputs().into_iter().any(Rel::has_walk)
    }

    /// Finds the first graph walk operator in this plan for which `test` is true. It looks only below filters, projections
    /// and inner joins.
    pub fn joined_walk(&self, test: &dyn Fn(&Walk) -> bool) -> Option<&Walk> {
        match self {
            Rel::Walk(walk) => test(walk).then_some(walk),
            Rel::Filter { .. }
            | Rel::Project { .. }
            | Rel::Join {
                kind: JoinKind::Inner,
                ..
            } => self.inputs().into_iter().find_map(|r| r.joined_walk(test)),
            _ => None,
        }
    }

    /// Sets [`Walk::is_set`] on each graph walk in the tree whose duplicate rows cannot affect the result. `is_set` says
    /// whether the consumer of this relation ignores duplicate rows.
    pub fn mark_walks(&mut self, is_set: bool) {
        let ignores_copies = |call: &AggregateCall| {
            call.distinct || matches!(call.kind, AggregateKind::Min | AggregateKind::Max)
        };
        let below = match self {
            Rel::Walk(walk) => {
                walk.is_set |= is_set;
                false
            }
            Rel::Distinct { .. } | Rel::SetOperation { all: false, .. } => true,
            Rel::Aggregate { aggregates, .. } => aggregates.iter().all(|(_, c)| ignores_copies(c)),
            // A second row would be an error.
            Rel::Join {
                kind: JoinKind::Single,
                ..
            } => false,
            Rel::Filter { .. }
            | Rel::Project { .. }
            | Rel::Sort { .. }
            | Rel::Join { .. }
            | Rel::SetOperation {
                kind: SetKind::Union,
                ..
            } => is_set,
            _ => is_set && self.is_barrier(),
        };
        let below = below && !self.expressions().into_iter().any(Expr::is_volatile);
        for input in self.inputs_mut() {
            input.mark_walks(below);
        }
    }
}
