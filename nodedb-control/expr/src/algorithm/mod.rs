//! Graph algorithms: the table of their names, options and columns.
//!
//! A call is bound in `bind/property_graph/algorithm.rs`. The executor reads the graph into [`Edges`], with the vertices
//! numbered in the order of their keys, and runs the algorithm on the statement's thread. An algorithm visits vertices and
//! neighbours in the order of these numbers, so its result does not depend on the order in which rows arrive (law P4).
//!
//! Algorithms run in a [`budget::scope`], which charges their memory and ends them when the statement is cancelled.

mod adjacency;
mod centrality;
mod cohesion;
mod community;
mod components;
mod paths;

use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use adjacency::Direction;
pub use adjacency::{Chunk, Edges};

/// The number that identifies a vertex in a graph algorithm.
pub type Vertex = u32;
pub const NO_VERTEX: Vertex = Vertex::MAX;

#[derive(Debug)]
pub struct Algorithm {
    pub name: &'static str,
    /// The names of the options that this graph algorithm accepts, besides the common options `vertices` and `edges`. If
    /// the list starts with `source`, the SQL function takes the start vertex as its second argument.
    pub options: &'static [&'static str],
    /// The names and kinds of the columns that this graph algorithm computes. In the result, they come after the column
    /// `key`, which identifies the vertex.
    pub columns: &'static [(&'static str, ColumnKind)],
    pub run: fn(&Edges, &Options) -> Result<Answer>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ColumnKind {
    Vertex,
    Integer,
    Float,
}

const fn entry(
    name: &'static str,
    options: &'static [&'static str],
    columns: &'static [(&'static str, ColumnKind)],
    run: fn(&Edges, &Options) -> Result<Answer>,
) -> Algorithm {
    Algorithm {
        name,
        options,
        columns,
        run,
    }
}

#[rustfmt::skip]
static ALGORITHMS: &[Algorithm] = {
    use ColumnKind::{Float, Integer, Vertex};
    &[
        entry("pagerank", &["direction", "weight", "source", "damping", "iterations", "tolerance"], &[("rank", Float)], centrality::pagerank),
        entry("betweenness", &["direction", "weight", "normalized", "samples"], &[("centrality", Float)], centrality::betweenness),
        entry("closeness", &["direction", "weight"], &[("centrality", Float)], centrality::closeness),
        entry("degree", &[], &[("in_degree", Integer), ("out_degree", Integer), ("degree", Integer)], centrality::degree),
        entry("bfs", &["source", "direction", "max_depth"], &[("depth", Integer), ("parent", Vertex)], paths::bfs),
        entry("sssp", &["source", "direction", "weight"], &[("distance", Float), ("parent", Vertex)], paths::sssp),
        entry("wcc", &[], &[("component", Vertex)], components::weak),
        entry("scc", &[], &[("component", Vertex)], components::strong),
        entry("label_propagation", &["iterations"], &[("community", Vertex)], community::label_propagation),
        entry("louvain", &["weight", "resolution"], &[("community", Vertex)], community::louvain),
        entry("triangles", &[], &[("triangles", Integer)], cohesion::triangles),
        entry("lcc", &["direction"], &[("coefficient", Float)], cohesion::clustering),
        entry("kcore", &[], &[("core", Integer)], cohesion::cores),
    ]
};

impl Algorithm {
    pub fn named(name: &str) -> Option<&'static Algorithm> {
        ALGORITHMS.iter().find(|algorithm| algorithm.name == name)
    }

    pub fn needs_source(&self) -> bool {
        self.options.first() == Some(&"source")
    }
}

/// A call of a graph algorithm, with its graph and tables resolved. The plan operator that runs it has these inputs:
///
/// 1. One row with the values of `options`.
/// 2. The keys of the vertices that the algorithm starts from.
/// 3. For each vertex table, its keys.
/// 4. For each edge table, the source key, destination key and optional weight of its edges.
#[derive(Debug)]
pub struct Call {
    pub algorithm: &'static Algorithm,
    /// The graph's name, for `EXPLAIN`.
    pub graph: String,
    pub options: Vec<String>,
    /// The aliases that the property graph gives to the vertex tables on which the algorithm runs.
    pub tables: Vec<String>,
    /// For each edge table, the positions in `tables` of its source and destination vertex tables.
    pub ends: Vec<[usize; 2]>,
    /// The vertex table that contains the graph algorithm's start vertices, as a position in `tables`. `None` if the call
    /// names no start vertices.
    pub source_table: Option<usize>,
    pub is_weighted: bool,
    /// The type of the key column of all vertex tables. If it is an integer type, edges and start vertices may give their
    /// vertex keys in a narrower or wider integer type.
    pub key_type: DataType,
}

impl Call {
    /// The position of the first vertex table among the inputs of the graph algorithm's operator.
    pub const FIRST_TABLE: usize = 2;

    /// Returns the names and types of the result columns. If the graph has several vertex tables, extra columns say which
    /// table each vertex key belongs to.
    pub fn columns(&self) -> Vec<(String, DataType)> {
        let own = self.algorithm.columns.iter();
        let mut all = vec![("key".to_owned(), self.key_type)];
        all.extend(own.clone().map(|(name, kind)| {
            let data_type = match kind {
                ColumnKind::Vertex => self.key_type,
                ColumnKind::Integer => DataType::Int8,
                ColumnKind::Float => DataType::Float8,
            };
            ((*name).to_owned(), data_type)
        }));
        if self.tables.len() > 1 {
            let keys = own.filter(|(_, kind)| *kind == ColumnKind::Vertex);
            let keys = ["vertex"].into_iter().chain(keys.map(|(name, _)| *name));
            all.extend(keys.map(|name| (format!("{name}_table"), DataType::Text(None))));
        }
        all
    }
}

/// The run-time options of a graph algorithm, such as the number of iterations. Each algorithm has its own defaults.
#[derive(Default)]
pub struct Options {
    /// The vertices from which the graph algorithm starts, such as the origins of shortest paths. They are sorted and
    /// distinct. `None` if the call names none.
    pub sources: Option<Vec<Vertex>>,
    direction: Direction,
    damping: Option<f64>,
    tolerance: Option<f64>,
    resolution: Option<f64>,
    iterations: Option<u64>,
    max_depth: Option<u64>,
    samples: Option<u64>,
    normalized: Option<bool>,
}

impl Options {
    /// Returns the SQL type of a graph algorithm's option, such as `bigint` for `iterations`. `None` if `Options` has no
    /// option with this name.
    pub fn type_of(name: &str) -> Option<DataType> {
        Some(match name {
            "direction" => DataType::Text(None),
            "damping" | "tolerance" | "resolution" => DataType::Float8,
            "iterations" | "max_depth" | "samples" => DataType::Int8,
            "normalized" => DataType::Bool,
            _ => return None,
        })
    }

    /// Sets an option by its name. Fails with 22023 for NULL and for a value out of range.
    pub fn set(&mut self, name: &str, value: &Value) -> Result<()> {
        let is_size = |n: &f64| (0.0..f64::INFINITY).contains(n);
        match (name, value) {
            ("direction", Value::Text(word)) if let Some(named) = Direction::named(word) => {
                self.direction = named;
            }
            ("damping", Value::Float8(n)) if (0.0..=1.0).contains(n) => self.damping = Some(*n),
            ("tolerance", Value::Float8(n)) if is_size(n) => self.tolerance = Some(*n),
            ("resolution", Value::Float8(n)) if is_size(n) => self.resolution = Some(*n),
            ("iterations", Value::Int8(n @ 0..)) => self.iterations = Some(n.unsigned_abs()),
            ("max_depth", Value::Int8(n @ 0..)) => self.max_depth = Some(n.unsigned_abs()),
            ("samples", Value::Int8(n @ 1..)) => self.samples = Some(n.unsigned_abs()),
            ("normalized", Value::Bool(is_on)) => self.normalized = Some(*is_on),
            _ => {
                let hint = match name {
                    "direction" => "Use 'out', 'in' or 'both'.",
                    "damping" => "Use a number from 0 to 1.",
                    "samples" => "Use a positive number.",
                    "normalized" => "Use true or false.",
                    _ => "Use a finite number that is not negative.",
                };
                let message = format!("invalid value for option \"{name}\"");
                return Err(Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint));
            }
        }
        Ok(())
    }
}

/// The result rows of a graph algorithm, stored by column.
pub struct Answer {
    /// The result columns of a graph algorithm. The first says which vertex a row is about, and the others hold the values
    /// computed for it.
    pub columns: Vec<Column>,
}

pub enum Column {
    /// A column of vertices, in which [`NO_VERTEX`] stands for NULL.
    Vertices(Vec<Vertex>),
    Integers(Vec<i64>),
    Floats(Vec<f64>),
}

impl Column {
    /// The number of values in the column.
    pub fn rows(&self) -> usize {
        match self {
            Column::Vertices(values) => values.len(),
            Column::Integers(values) => values.len(),
            Column::Floats(values) => values.len(),
        }
    }
}

impl Answer {
    fn of<const N: usize>(vertices: Vec<Vertex>, columns: [Column; N]) -> Answer {
        let columns = [Column::Vertices(vertices)].into_iter().chain(columns);
        Answer {
            columns: columns.collect(),
        }
    }

    /// One row for each vertex.
    fn of_all<const N: usize>(columns: [Column; N]) -> Answer {
        Answer::of(numbered(columns.first().map_or(0, Column::rows)), columns)
    }
}

/// Returns `vec![value; len]`, after charging its size to the statement's memory budget.
pub fn filled<T: Clone>(len: usize, value: T) -> Vec<T> {
    budget::reserve(len.saturating_mul(size_of::<T>()));
    vec![value; len]
}

/// The vertices from 0 on.
fn numbered(count: usize) -> Vec<Vertex> {
    budget::reserve(count * size_of::<Vertex>());
    (0..count as Vertex).collect()
}

/// Replaces the number of each vertex's group by the first vertex of that group.
fn named_by_first(mut groups: Vec<Vertex>) -> Column {
    let mut first = filled(groups.len(), NO_VERTEX);
    for (vertex, group) in groups.iter_mut().enumerate() {
        let first = &mut first[*group as usize];
        *first = (*first).min(vertex as Vertex);
        *group = *first;
    }
    Column::Vertices(groups)
}
