//! The plan of a graph walk in the form that its searches use: columns are positions, and bounds are numbers.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion_common::Result;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::walk::{Direction, PathMode, Selector, Walk, WalkInput};
use nodedb_planner::relational::{Columns, Wanted};
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::output::Shown;
use crate::run::error::wrap;
use crate::run::scan::schema_of;

/// A lookup that is run repeatedly to read the rows for a set of keys.
pub(in crate::run) struct KeyedRead {
    /// The number by which [`super::Reader::look_up`] knows the lookup.
    pub lookup: usize,
    /// The positions of the key's columns in the rows that are read.
    pub key: Vec<usize>,
}

/// Describes how a graph walk reads one edge table, by source key or by destination key. Columns are given by their
/// positions in the rows that are read.
pub(in crate::run) struct EdgeRead {
    pub read: KeyedRead,
    pub table: usize,
    pub is_from_destination: bool,
    /// The vertex table that the graph walk leaves and the one that it reaches when it follows these edges, as positions in
    /// `WalkPlan::vertices`.
    pub tables: [usize; 2],
    pub to: Vec<usize>,
    /// The positions of the edge table's key columns in the rows that are read. Empty except for an undirected `TRAIL`
    /// search, which reads each edge in both directions and recognizes it by its key.
    pub key: Vec<usize>,
    pub cost: Option<usize>,
    /// For each array that the graph walk outputs, the position of the column that supplies an edge's element of that
    /// array. Each entry has two positions, one for each direction in which a path can follow the edge. See
    /// [`nodedb_expr::rel::walk::EdgeTable::elements`].
    pub elements: Vec<[usize; 2]>,
}

/// The execution plan of a walk. Side 0 is the search from the left end of the pattern, and side 1 is the search from the
/// right end.
pub(in crate::run) struct WalkPlan {
    pub mode: PathMode,
    pub selector: Option<Selector>,
    pub min: u32,
    /// The maximum number of edges in a path, or `u32::MAX` if there is no bound.
    pub max: u32,
    /// Whether the graph walk may follow edges in either direction. If so, a search reads the same edges whichever end of
    /// the pattern it starts from, and only `reads[0]` is used.
    pub is_undirected: bool,
    pub reads: [Vec<EdgeRead>; 2],
    /// The key types of each vertex table, with a subplan that reads the keys of its visible rows.
    ///
    /// The subplan is `None` if the walk need not check the visibility of these vertices.
    pub vertices: Vec<(Vec<DataType>, Option<KeyedRead>)>,
    /// The types of each edge table's key columns. Empty except for an undirected `TRAIL` search, which reads each edge in
    /// both directions and recognizes it by its key.
    pub edge_keys: Vec<Vec<DataType>>,
    /// The vertex tables of the graph pattern's left and right vertex, as positions in `vertices`.
    pub ends: [usize; 2],
    /// For each input with the keys of start vertices, the positions of those keys in its rows: `[0]` for the pattern's
    /// left vertex, and `[1]` for its right vertex. An input may supply keys for one of them or for both.
    pub seeds: Vec<[Vec<usize>; 2]>,
    /// Whether the seeds may have keys of missing or hidden vertices, which the paths of other seeds must not pass through.
    pub checks_seeds: bool,
    /// The ids and types of the output columns.
    pub columns: Columns,
    pub shown: Vec<Shown>,
    pub schema: SchemaRef,
    pub account: Arc<MemoryAccount>,
}

impl WalkPlan {
    /// Builds the plan that returns the columns `wanted` of a walk. It has no lookups and no seeds yet. `value_of`
    /// evaluates a bound of the quantifier.
    pub(in crate::run) fn new(
        walk: &Walk,
        wanted: &Wanted,
        value_of: &dyn Fn(&Expr) -> nodedb_types::Result<Value>,
        account: Arc<MemoryAccount>,
    ) -> Result<WalkPlan> {
        let (min, max) = bounds(walk, value_of).map_err(wrap)?;
        let (columns, shown) = shown(walk, wanted);
        let edge_keys = walk.edges.iter().filter(|_| walk.needs_edge_keys());
        let edge_keys = edge_keys.map(|table| {
            let columns = table.rel.columns();
            let type_of = |key: &ColumnId| columns.iter().find(|c| c.0 == *key).map(|c| c.1);
            table.key.iter().filter_map(type_of).collect()
        });
        Ok(WalkPlan {
            mode: walk.mode,
            selector: walk.selector_for(|id| wanted.contains(id)),
            min,
            max,
            is_undirected: walk.direction == Direction::Any,
            reads: Default::default(),
            vertices: Vec::from_iter(
                walk.vertices
                    .iter()
                    .map(|table| (table.key_types.clone(), None)),
            ),
            edge_keys: edge_keys.collect(),
            ends: walk.ends.each_ref().map(|end| end.table),
            seeds: Vec::new(),
            checks_seeds: false,
            shown,
            schema: schema_of(&columns),
            columns,
            account,
        })
    }

    /// Adds the lookup with the number `lookup`, which reads `input` of the walk and returns `columns`.
    pub(in crate::run) fn add_lookup(
        &mut self,
        walk: &Walk,
        lookup: usize,
        input: WalkInput,
        columns: &Columns,
    ) -> Result<()> {
        let positions = |ids: &[ColumnId]| positions_of(columns, ids);
        match input {
            WalkInput::Vertices(table) => {
                let key = walk.vertices[table]
                    .visible
                    .iter()
                    .flat_map(|rel| rel.columns());
                let key = positions(&Vec::from_iter(key.map(|(id, _)| id)))?;
                self.vertices[table].1 = Some(KeyedRead { lookup, key });
            }
            WalkInput::Edges { side, table, entry } => {
                let edges = &walk.edges[table];
                let (from, to) = (&edges.ends[entry], &edges.ends[1 - entry]);
                let mut elements = Vec::new();
                for (ids, array) in edges.elements.iter().zip(&walk.arrays) {
                    if self.columns.contains(array) {
                        elements.push(positions(ids).map(|both| [both[0], both[1]])?);
                    }
                }
                let key = positions(&from.1)?;
                self.reads[side].push(EdgeRead {
                    read: KeyedRead { lookup, key },
                    table,
                    is_from_destination: entry == 1,
                    tables: [from.0, to.0],
                    to: positions(&to.1)?,
                    key: if walk.needs_edge_keys() {
                        positions(&edges.key)?
                    } else {
                        Vec::new()
                    },
                    cost: positions(edges.cost.as_slice())?.pop(),
                    elements,
                });
            }
        }
        Ok(())
    }
}

/// Returns the position of each of `ids` among `columns`.
pub(in crate::run) fn positions_of(columns: &Columns, ids: &[ColumnId]) -> Result<Vec<usize>> {
    let position = |id: &ColumnId| columns.iter().position(|(own, _)| own == id);
    let found: Option<_> = ids.iter().map(position).collect();
    found.ok_or_else(|| wrap(Failure::internal("a walk lacks a column")))
}

/// The wanted columns of a walk.
fn shown(walk: &Walk, wanted: &Wanted) -> (Columns, Vec<Shown>) {
    let keys = walk.ends.iter().enumerate().flat_map(|(side, end)| {
        (0..end.columns.len()).map(move |column| Shown::Key { side, column })
    });
    let all = walk
        .columns()
        .into_iter()
        .zip(keys.chain([Shown::Length, Shown::Cost]));
    let (mut columns, mut shown): (Columns, Vec<_>) =
        all.filter(|((id, _), _)| wanted.contains(id)).unzip();
    let arrays = walk.arrays.iter().filter(|(id, _)| wanted.contains(id));
    for (at, array) in arrays.enumerate() {
        if let DataType::Array(element) = array.1 {
            columns.push(*array);
            shown.push(Shown::Array(at, element));
        }
    }
    (columns, shown)
}

/// The least and the most edges of a path. Fails with 22023 for bounds that make no sense.
fn bounds(
    walk: &Walk,
    value_of: &dyn Fn(&Expr) -> nodedb_types::Result<Value>,
) -> nodedb_types::Result<(u32, u32)> {
    let invalid = |message: &str| Failure::new(SqlState::InvalidParameterValue, message);
    let bound = |e: &Expr| match value_of(e)? {
        Value::Int8(count) if (0..=i32::MAX.into()).contains(&count) => Ok(count as u32),
        _ => Err(invalid(
            "a bound of a quantifier must be between 0 and 2147483647",
        )),
    };
    let (min, max) = (
        bound(&walk.min)?,
        walk.max.as_ref().map_or(Ok(u32::MAX), bound)?,
    );
    if min <= max {
        Ok((min, max))
    } else {
        Err(invalid(
            "the lower bound of a quantifier must not exceed its upper bound",
        ))
    }
}
