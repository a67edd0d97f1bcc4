//! The variables of a graph pattern, and the ways to give each of them an element table.

use std::collections::BTreeSet;

use nodedb_expr::property_graph::PropertyGraph;
use nodedb_sql::graph_table::{
    Direction, EdgePattern, ElementPattern, GraphTable, PathMode, PathPattern, Selector,
};
use nodedb_sql::name::lowered;
use nodedb_sql::print::Edits;
use nodedb_types::{Failure, Result, SqlState, budget};
use sqlparser::ast::{Expr, SelectItem, SelectItemQualifiedWildcardKind, Value};

/// The most combinations of tables and directions that one pattern may stand for.
const BRANCHES_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Vertex,
    Edge,
    /// A group variable, which stands for all edges that a quantified edge pattern matches.
    Group,
}

pub(super) struct Variable {
    /// The variable's name, or `None` if the vertex or edge pattern has none.
    pub name: Option<String>,
    pub kind: Kind,
    /// The vertex or edge tables that match the labels of this graph pattern variable, such as `person` in `(a IS person)`.
    /// They determine which properties the variable has.
    pub labelled: Vec<usize>,
    /// The element tables that satisfy the labels at every occurrence of the variable.
    tables: Vec<usize>,
}

/// One hop of a graph pattern: an edge pattern, its variable, and the variables of the vertices on its left and right.
pub(super) struct Hop<'t> {
    pub written: &'t EdgePattern,
    pub edge: usize,
    pub ends: [usize; 2],
}

pub(super) struct Path<'t> {
    pub written: &'t PathPattern,
    pub first: usize,
    /// The positions of this path's hops in [`Pattern::hops`]. A hop is one edge of a graph pattern, as in `(a)-[e]->(b)`.
    pub hops: std::ops::Range<usize>,
}

#[derive(Default)]
pub(super) struct Pattern<'t> {
    pub variables: Vec<Variable>,
    pub hops: Vec<Hop<'t>>,
    pub paths: Vec<Path<'t>>,
}

/// One assignment of element tables to the variables of a graph pattern. It becomes one branch of a `UNION ALL`.
#[derive(Clone)]
pub(super) struct Branch {
    /// The vertex or edge table chosen for each pattern variable. `None` for a repeated edge, as in `-[e]->{1,3}`.
    pub tables: Vec<Option<usize>>,
    /// For each hop of the graph pattern, such as `(a)-[e]->(b)`, the edge tables that this branch reads.
    pub hops: Vec<HopTables>,
}

#[derive(Clone)]
pub(super) struct HopTables {
    /// The edge tables that this hop of a graph pattern reads. Only a repeated hop, such as `-[e]->{1,3}`, can have more
    /// than one.
    pub edges: Vec<usize>,
    /// Whether this hop of a graph pattern follows its edge backwards, as in `(a)<-[e]-(b)`. It applies only to a hop
    /// without a quantifier such as `{1,3}`.
    pub is_reversed: bool,
}

impl<'t> Pattern<'t> {
    pub(super) fn new(table: &'t GraphTable, graph: &PropertyGraph) -> Result<Pattern<'t>> {
        let mut pattern = Pattern::default();
        for written in &table.paths {
            check_path(written)?;
            let first = pattern.declare(&written.vertices[0], Kind::Vertex, graph)?;
            let (mut left, start) = (first, pattern.hops.len());
            let is_plain = written.variable.is_none()
                && written.selector.is_none()
                && written.mode == PathMode::Walk;
            for (written, vertex) in written.edges.iter().zip(&written.vertices[1..]) {
                let is_single =
                    written.quantifier.is_none() || is_plain && is_once(written, graph)?;
                let kind = if is_single { Kind::Edge } else { Kind::Group };
                let edge = pattern.declare(&written.element, kind, graph)?;
                let right = pattern.declare(vertex, Kind::Vertex, graph)?;
                let ends = [std::mem::replace(&mut left, right), right];
                pattern.hops.push(Hop {
                    written,
                    edge,
                    ends,
                });
            }
            let hops = start..pattern.hops.len();
            pattern.paths.push(Path {
                written,
                first,
                hops,
            });
        }
        let mut names: BTreeSet<_> = pattern
            .variables
            .iter()
            .flat_map(|v| v.name.clone())
            .collect();
        for name in table
            .paths
            .iter()
            .flat_map(|path| &path.variable)
            .map(lowered)
        {
            if !names.insert(name.clone()) {
                return Err(declared_twice(&name));
            }
        }
        Ok(pattern)
    }

    /// The variable of an element pattern.
    fn declare(
        &mut self,
        written: &ElementPattern,
        kind: Kind,
        graph: &PropertyGraph,
    ) -> Result<usize> {
        let (name, labelled) = (
            written.variable.as_ref().map(lowered),
            labelled(written, kind, graph)?,
        );
        budget::spend(self.variables.len());
        let known = self
            .variables
            .iter()
            .position(|v| name.is_some() && v.name == name);
        let Some(at) = known else {
            let tables = labelled.clone();
            self.variables.push(Variable {
                name,
                kind,
                labelled,
                tables,
            });
            return Ok(self.variables.len() - 1);
        };
        let variable = &mut self.variables[at];
        if variable.kind != kind || kind == Kind::Group {
            return Err(declared_twice(&name.unwrap_or_default()));
        }
        variable.tables.retain(|table| labelled.contains(table));
        if !variable.tables.is_empty() {
            variable.labelled.clone_from(&variable.tables);
        }
        Ok(at)
    }

    /// Returns every way to assign vertex and edge tables to the graph pattern's variables so that each edge table connects
    /// its vertex tables. Fails with 54001 if there are too many ways.
    pub(super) fn branches(&self, graph: &PropertyGraph) -> Result<Vec<Branch>> {
        let mut branches = vec![Branch {
            tables: vec![None; self.variables.len()],
            hops: Vec::new(),
        }];
        for path in &self.paths {
            branches = extended(branches, |branch| self.choices(branch, path.first))?;
            for hop in &self.hops[path.hops.clone()] {
                branches = extended(branches, |branch| self.choices(branch, hop.ends[1]))?;
                branches = extended(branches, |branch| self.hop_choices(branch, hop, graph))?;
            }
        }
        Ok(branches)
    }

    /// Returns an arbitrary assignment of vertex and edge tables to the graph pattern's variables. It is used to find the
    /// column types of a pattern that can never match.
    pub(super) fn some_branch(&self) -> Branch {
        let table = |v: &Variable| (v.kind != Kind::Group).then(|| v.labelled[0]);
        let hop = |hop: &Hop<'_>| HopTables {
            edges: self.variables[hop.edge].labelled[..1].to_vec(),
            is_reversed: false,
        };
        Branch {
            tables: self.variables.iter().map(table).collect(),
            hops: self.hops.iter().map(hop).collect(),
        }
    }

    /// The branch with each table that a variable can have.
    fn choices(&self, branch: Branch, variable: usize) -> Vec<Branch> {
        if branch.tables[variable].is_some() {
            return vec![branch];
        }
        let with = |table: &usize| {
            let mut branch = branch.clone();
            branch.tables[variable] = Some(*table);
            branch
        };
        self.variables[variable].tables.iter().map(with).collect()
    }

    /// The branch with each table and direction that connects the ends of a hop.
    fn hop_choices(&self, mut branch: Branch, hop: &Hop<'_>, graph: &PropertyGraph) -> Vec<Branch> {
        let (variable, direction) = (&self.variables[hop.edge], hop.written.direction);
        let [left, right] = hop.ends.map(|end| branch.table(end));
        if variable.kind == Kind::Group {
            let steps = variable
                .tables
                .iter()
                .flat_map(|table| steps(graph, *table, direction));
            let steps: Vec<Step> = steps.collect();
            let after = reachable(left, steps.iter().map(|step| step.ends));
            let before = reachable(right, steps.iter().map(|step| [step.ends[1], step.ends[0]]));
            let is_on_path = |s: &&Step| after.contains(&s.ends[0]) && before.contains(&s.ends[1]);
            let mut edges: Vec<usize> = steps.iter().filter(is_on_path).map(|s| s.table).collect();
            edges.dedup();
            if edges.is_empty() {
                // Only the path without edges matches. The edge's expressions are bound all the same.
                edges.push(variable.tables[0]);
            }
            branch.hops.push(HopTables {
                edges,
                is_reversed: false,
            });
            return Vec::from_iter(after.contains(&right).then_some(branch));
        }
        let mut all = Vec::new();
        for branch in self.choices(branch, hop.edge) {
            let steps = steps(graph, branch.table(hop.edge), direction);
            for step in steps.filter(|step| step.ends == [left, right]) {
                let (mut branch, is_reversed) = (branch.clone(), step.is_reversed);
                branch.hops.push(HopTables {
                    edges: vec![step.table],
                    is_reversed,
                });
                all.push(branch);
            }
        }
        all
    }
}

impl Branch {
    /// Returns the vertex or edge table that is assigned to a pattern variable. The variable must not belong to a
    /// quantified edge pattern.
    pub(super) fn table(&self, variable: usize) -> usize {
        self.tables[variable].unwrap_or_default()
    }
}

fn extended(branches: Vec<Branch>, choices: impl Fn(Branch) -> Vec<Branch>) -> Result<Vec<Branch>> {
    let mut all = Vec::new();
    for branch in branches {
        budget::spend(branch.tables.len());
        all.extend(choices(branch));
        if all.len() > BRANCHES_MAX {
            let message =
                format!("a graph pattern may match at most {BRANCHES_MAX} combinations of tables");
            let failure = Failure::new(SqlState::StatementTooComplex, message);
            return Err(
                failure.with_hint("Add labels to its elements and directions to its edges.")
            );
        }
    }
    Ok(all)
}

/// One way to pass an edge table from left to right.
struct Step {
    table: usize,
    is_reversed: bool,
    /// The vertex tables on the left and on the right.
    ends: [usize; 2],
}

fn steps(graph: &PropertyGraph, table: usize, direction: Direction) -> impl Iterator<Item = Step> {
    let [source, destination] = graph.elements[table].ends.unwrap_or_default();
    let step = |is_reversed, ends| Step {
        table,
        is_reversed,
        ends,
    };
    let forward = (direction != Direction::Left).then(|| step(false, [source, destination]));
    let backward = (direction != Direction::Right).then(|| step(true, [destination, source]));
    forward.into_iter().chain(backward)
}

/// The vertex tables that any number of steps lead to.
fn reachable(start: usize, steps: impl Iterator<Item = [usize; 2]> + Clone) -> BTreeSet<usize> {
    let (mut found, mut open) = (BTreeSet::from([start]), vec![start]);
    while let Some(table) = open.pop() {
        let next = budget::ticking(steps.clone()).filter(|[from, _]| *from == table);
        open.extend(next.map(|[_, to]| to).filter(|to| found.insert(*to)));
    }
    found
}

/// The tables that an element pattern admits; at least one. Fails with 42704 for an unknown label.
fn labelled(written: &ElementPattern, kind: Kind, graph: &PropertyGraph) -> Result<Vec<usize>> {
    let is_edge = kind != Kind::Vertex;
    let of_kind = || {
        graph
            .elements
            .iter()
            .enumerate()
            .filter(|(_, e)| e.is_edge() == is_edge)
    };
    let missing = |what: String| {
        let (kind, name) = (if is_edge { "edge" } else { "vertex" }, graph.name());
        let message = format!("property graph \"{name}\" has no {kind} table{what}");
        Err(Failure::new(SqlState::UndefinedObject, message))
    };
    let labels: Vec<String> = written.labels.iter().map(lowered).collect();
    if let Some(label) = labels
        .iter()
        .find(|label| !of_kind().any(|(_, e)| e.has_label(label)))
    {
        return missing(format!(" with the label \"{label}\""));
    }
    let tables =
        of_kind().filter(|(_, e)| labels.is_empty() || labels.iter().any(|l| e.has_label(l)));
    match tables.map(|(at, _)| at).collect::<Vec<_>>() {
        tables if tables.is_empty() => missing(String::new()),
        tables => Ok(tables),
    }
}

/// Whether an edge pattern has the quantifier `{1}` and can be joined like one without a quantifier, which needs no walk.
/// It must have one table and one direction, so that it adds no branches.
fn is_once(written: &EdgePattern, graph: &PropertyGraph) -> Result<bool> {
    let is_one = |bound: &Expr| match bound {
        Expr::Value(value) => matches!(&value.value, Value::Number(text, _) if text == "1"),
        _ => false,
    };
    let (element, bounds) = (&written.element, written.quantifier.as_ref());
    Ok(
        bounds.is_some_and(|own| is_one(&own.min) && own.max.as_ref().is_some_and(is_one))
            && element.variable.is_none()
            && element.condition.is_none()
            && written.direction != Direction::Any
            && labelled(element, Kind::Edge, graph)?.len() == 1,
    )
}

fn check_path(path: &PathPattern) -> Result<()> {
    let is_cheapest = path.selector == Some(Selector::AnyCheapest);
    if path.selector.is_some() && !matches!(&path.edges[..], [edge] if edge.quantifier.is_some()) {
        let failure =
            Failure::unsupported("a selector on anything but one quantified edge pattern");
        return Err(failure
            .with_hint("Write the other edges as another path pattern, with a shared variable."));
    }
    for edge in &path.edges {
        if edge.cost.is_some() != is_cheapest {
            let message = "ANY CHEAPEST and COST must be used together";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        let is_unbounded = edge
            .quantifier
            .as_ref()
            .is_some_and(|bounds| bounds.max.is_none());
        if is_unbounded && path.selector.is_none() && path.mode == PathMode::Walk {
            let failure =
                Failure::unsupported("an unbounded quantifier in a WALK without a selector");
            let hint = "Use ANY SHORTEST for one row per pair of vertices, or TRAIL, ACYCLIC or an upper bound.";
            return Err(failure
                .with_detail("A cycle would give it infinitely many paths.")
                .with_hint(hint));
        }
    }
    Ok(())
}

fn declared_twice(name: &str) -> Failure {
    let message = format!("variable \"{name}\" is declared more than once in the graph pattern");
    let hint = "Only a vertex, or an edge without a quantifier, can occur several times.";
    Failure::new(SqlState::DuplicateAlias, message).with_hint(hint)
}

/// The properties that a `GRAPH_TABLE` query may read. Only these are bound, so the other properties need no privilege.
#[derive(Default)]
pub(super) struct Mentions {
    properties: BTreeSet<(String, String)>,
    /// Variables that may be used as rows.
    rows: BTreeSet<String>,
    /// The variables that are expanded with `.*` in `COLUMNS`.
    expanded: BTreeSet<String>,
}

impl Mentions {
    pub(super) fn of(table: &GraphTable) -> Mentions {
        let (mut found, mut items) = (Mentions::default(), Vec::new());
        for item in &table.columns {
            match item {
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    _,
                ) => {
                    let parts = name.0.iter().filter_map(|part| part.as_ident());
                    found.expanded.extend(parts.map(lowered));
                }
                item => items.push(item),
            }
        }
        let parts = (&table.paths, &table.condition, items);
        Edits::default().text_with(&parts, &mut |e| {
            match e {
                Expr::Identifier(name) => drop(found.rows.insert(lowered(name))),
                Expr::QualifiedWildcard(name, _) => {
                    let parts = name.0.iter().filter_map(|part| part.as_ident());
                    found.rows.extend(parts.map(lowered));
                }
                Expr::CompoundIdentifier(parts) if let [variable, property, ..] = &parts[..] => {
                    found
                        .properties
                        .insert((lowered(variable), lowered(property)));
                }
                _ => {}
            }
            None
        });
        found
    }

    pub(super) fn is_row(&self, variable: &str) -> bool {
        self.rows.contains(variable)
    }

    pub(super) fn has(&self, variable: Option<&str>, property: &str) -> bool {
        variable.is_some_and(|name| {
            self.is_row(name)
                || self.expanded.contains(name)
                || self
                    .properties
                    .contains(&(name.to_owned(), property.to_owned()))
        })
    }
}
