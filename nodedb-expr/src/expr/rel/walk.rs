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
    /// The left and the right vertex of the pattern.
    pub ends: [WalkEnd; 2],
    pub vertices: Vec<VertexTable>,
    pub edges: Vec<EdgeTable>,
    /// The subplans that supply the keys to start from. The list is empty until the planner has chosen them.
    pub seeds: Vec<Seed>,
    /// The `integer` output column that holds the number of edges in a path.
    pub length: ColumnId,
    /// The `double precision` output column that holds the total cost of a path's edges.
    pub cost: ColumnId,
    /// The walk's output columns that are arrays. Each has one element for each edge of the path, from left to right.
    pub arrays: Vec<(ColumnId, DataType)>,
    /// Whether duplicate rows make no difference to the operators above the walk.
    pub is_set: bool,
}

#[derive(Clone, Debug)]
pub struct WalkEnd {
    /// The pattern variable of this end, for `EXPLAIN`. It may be empty.
    pub name: String,
    /// The position of this end's vertex table in [`Walk::vertices`].
    pub table: usize,
    /// The output columns in which the walk returns the key of this end's vertex.
    pub columns: Vec<(ColumnId, DataType)>,
    /// The expressions that compute the key of this end's vertex from the rows that are joined with the graph walk. Their
    /// results are cast to the types of `columns`.
    pub key: Vec<Expr>,
}

#[derive(Clone, Debug)]
pub struct VertexTable {
    pub key_types: Vec<DataType>,
    /// The subplan that returns the keys of the table's visible rows. The planner removes it if every edge is known to lead
    /// to a visible row.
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
    /// The source and the destination of the edges. Each has the position of its table in [`Walk::vertices`], and its key
    /// columns.
    pub ends: [(usize, Vec<ColumnId>); 2],
    pub key: Vec<ColumnId>,
    pub cost: Option<ColumnId>,
    /// For each output array in [`Walk::arrays`], the two columns that can supply an edge's element. The first is used if
    /// the path follows the edge forwards, and the second if it follows the edge backwards.
    pub elements: Vec<[ColumnId; 2]>,
}

/// A subplan that supplies the vertex keys from which a graph walk starts. It returns keys for one end of the pattern, or
/// pairs of keys for both ends. It may return more keys than the walk needs.
#[derive(Clone, Debug)]
pub struct Seed {
    pub rel: Rel,
    /// For each end of the walk, the columns of `rel` that hold its key. The list is empty for an end that this seed does
    /// not cover.
    pub keys: [Vec<ColumnId>; 2],
}

impl Walk {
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

    /// Returns the columns that each input must supply for the walk to produce the columns `wanted`.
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

    /// Whether the walk must read edge keys to recognize repeated edges. Only an undirected `TRAIL` needs that, because it
    /// reads each edge twice, once per direction.
    pub fn needs_edge_keys(&self) -> bool {
        self.mode == PathMode::Trail && self.direction == Direction::Any
    }

    /// Returns the path selector for the walk, given which output columns are needed. If the query needs neither the paths
    /// themselves nor their number, it returns `ANY SHORTEST`. A breadth-first search then finds one path for each pair of
    /// end vertices.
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

    /// Returns the first walk that passes `test`. The search descends only through filters, projections and inner joins.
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
