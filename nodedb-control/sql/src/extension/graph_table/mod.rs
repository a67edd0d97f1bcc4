//! The tree of SQL/PGQ's `GRAPH_TABLE (graph MATCH patterns [WHERE condition] COLUMNS (items))`.
//!
//! sqlparser reads `GRAPH_TABLE (…)` as a function in `FROM`. A hook of the dialect parses its only argument, and
//! [`extension::graph_table`](crate::extension::graph_table) reads it back from the tree.

mod parse;

use sqlparser::ast::{Expr, Ident, ObjectName, SelectItem};

use crate::temporal::Temporal;

pub(crate) use parse::argument;

#[derive(Debug, Clone)]
pub struct GraphTable {
    pub graph: ObjectName,
    pub system_time: Option<Temporal>,
    pub paths: Vec<PathPattern>,
    pub condition: Option<Expr>,
    pub columns: Vec<SelectItem>,
}

#[derive(Debug, Clone)]
pub struct PathPattern {
    pub variable: Option<Ident>,
    pub selector: Option<Selector>,
    pub mode: PathMode,
    /// The vertex patterns, one more than there are edges. Edge `i` lies between vertices `i` and `i + 1`.
    pub vertices: Vec<ElementPattern>,
    pub edges: Vec<EdgePattern>,
}

/// The contents of a vertex pattern `(…)` or an edge pattern `[…]`.
#[derive(Debug, Clone, Default)]
pub struct ElementPattern {
    pub variable: Option<Ident>,
    /// The labels in the graph pattern. A vertex or edge matches if it has at least one of them, or if the list is empty.
    pub labels: Vec<Ident>,
    pub condition: Option<Expr>,
}

#[derive(Debug, Clone)]
pub struct EdgePattern {
    pub element: ElementPattern,
    pub cost: Option<Expr>,
    pub direction: Direction,
    pub quantifier: Option<Quantifier>,
}

/// The minimum and maximum number of hops that an edge in a graph pattern matches, as in `{1,3}`.
#[derive(Debug, Clone)]
pub struct Quantifier {
    pub min: Expr,
    /// The maximum number of repetitions, or `None` if there is no limit.
    pub max: Option<Expr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// The edge points from left to right: `->`.
    Right,
    /// The edge points from right to left: `<-`.
    Left,
    /// The edge may point in either direction: `-`.
    Any,
}

/// The path mode, which decides whether a path may repeat edges or vertices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PathMode {
    /// A path may repeat edges and vertices.
    Walk,
    /// A path may repeat vertices, but not edges.
    Trail,
    /// A path may not repeat any vertex.
    Acyclic,
}

/// The keywords, such as `ANY SHORTEST`, that limit a graph pattern to the best paths between each pair of vertices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector {
    AnyShortest,
    AllShortest,
    AnyCheapest,
}

impl Direction {
    pub(crate) const ALL: [Direction; 3] = [Direction::Right, Direction::Left, Direction::Any];

    /// Returns the arrow parts that are written before and after the `[…]` of an edge pattern.
    pub fn arrows(self) -> [&'static str; 2] {
        match self {
            Direction::Right => ["-", "->"],
            Direction::Left => ["<-", "-"],
            Direction::Any => ["-", "-"],
        }
    }
}

impl PathMode {
    pub(crate) const ALL: [PathMode; 3] = [PathMode::Walk, PathMode::Trail, PathMode::Acyclic];

    pub fn words(self) -> &'static str {
        match self {
            PathMode::Walk => "WALK",
            PathMode::Trail => "TRAIL",
            PathMode::Acyclic => "ACYCLIC",
        }
    }
}

impl Selector {
    pub(crate) const ALL: [Selector; 3] = [Self::AnyShortest, Self::AllShortest, Self::AnyCheapest];

    pub fn words(self) -> &'static str {
        match self {
            Selector::AnyShortest => "ANY SHORTEST",
            Selector::AllShortest => "ALL SHORTEST",
            Selector::AnyCheapest => "ANY CHEAPEST",
        }
    }
}
