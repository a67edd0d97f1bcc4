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
    /// The least and the most edges of a path, as `bigint`. Both are constants when the plan runs.
    pub min: Expr,
    pub max: Option<Expr>,
    /// The left and the right vertex of the pattern.
    pub ends: [WalkEnd; 2],
    pub vertices: Vec<VertexTable>,
    pub edges: Vec<EdgeTable>,
    /// Empty until the planner has chosen them.
    pub seeds: Vec<Seed>,
    /// The number of edges, an `integer`.
    pub length: ColumnId,
    /// The sum of their costs, a `double precision`.
    pub cost: ColumnId,
    /// Arrays with one element for each edge, from left to right.
    pub arrays: Vec<(ColumnId, DataType)>,
    /// The operators above give the same result however often a row comes.
    pub is_set: bool,
}

#[derive(Clone, Debug)]
pub struct WalkEnd {
    /// Its variable, for `EXPLAIN`. It may be empty.
    pub name: String,
    /// A position in [`Walk::vertices`].
    pub table: usize,
    /// The columns in which the walk gives the key.
    pub columns: Vec<(ColumnId, DataType)>,
    /// The key in the rows that the walk is joined with, cast to the types of `columns`.
    pub key: Vec<Expr>,
}

#[derive(Clone, Debug)]
pub struct VertexTable {
    pub key_types: Vec<DataType>,
    /// The keys of its visible rows. The planner removes it if every edge is known to lead to such a row.
    pub visible: Option<Rel>,
    /// It has no row policy, and all edges that lead to it have a foreign key.
    pub has_foreign_keys: bool,
}

/// The edges of one table that satisfy the pattern's condition. The other fields are columns of `rel`.
#[derive(Clone, Debug)]
pub struct EdgeTable {
    pub rel: Rel,
    /// The source and the destination: a position in [`Walk::vertices`], and the key.
    pub ends: [(usize, Vec<ColumnId>); 2],
    pub key: Vec<ColumnId>,
    pub cost: Option<ColumnId>,
    /// For each of [`Walk::arrays`], its element where a path enters the edge at its source, and at its destination.
    pub elements: Vec<[ColumnId; 2]>,
}

/// The keys that one end can have, or the pairs of keys that both can have. It may hold more than are needed.
#[derive(Clone, Debug)]
pub struct Seed {
    pub rel: Rel,
    /// For each end, columns of `rel`, or none.
    pub keys: [Vec<ColumnId>; 2],
}

impl Walk {
    /// The seeds, the edge tables, then the vertex tables that are checked.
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

    /// The columns that are read of an edge table. With only its two keys, an index alone gives them.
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

    /// What each input must give so that the walk gives `wanted`.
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

    /// Whether edges must be told apart by their keys. Only an undirected walk reads an edge twice.
    pub fn needs_edge_keys(&self) -> bool {
        self.mode == PathMode::Trail && self.direction == Direction::Any
    }

    /// The selector that gives the wanted columns. Where neither the paths nor their number matter, one path for each
    /// pair of ends is enough, and a breadth-first search finds it.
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

    /// The first walk below filters, projections and inner joins that passes a test.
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

    /// Sets [`Walk::is_set`] in the tree. `is_set`: it does not matter how often a row of this relation comes.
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
