//! Binds a quantified edge pattern to a [`Walk`].

use nodedb_expr::coercion::{is_integer, is_number, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::walk::{EdgeTable, VertexTable, Walk, WalkEnd};
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_expr::type_name::array_type;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::pattern::{Branch, Hop};
use super::reference::is_proven;
use super::{Match, Parts, filtered, scan_of};
use crate::bind::name::NamedColumn;
use crate::bind::property_graph::{self, ElementRows};
use crate::bind::state::Clause;
use crate::bind::{Binder, document};

const KEYS_OF_WALK: &str = "the keys of a quantified graph pattern";

/// A graph walk under construction, to which more output arrays can be added.
pub(super) struct OpenWalk {
    pub walk: Walk,
    /// The edge tables that a repeated graph edge, such as `-[e]->{1,3}`, may follow. Each pair has the table's position in
    /// the property graph's definition, and the bound query for its edges.
    pub edges: Vec<(usize, ElementRows)>,
    /// Placeholder columns for the properties of a repeated edge in a graph pattern, such as `e` in `-[e]->{1,3}`. They
    /// exist only to bind aggregates over the edges of a path, such as `sum(e.weight)`.
    pub group: Vec<NamedColumn>,
}

/// The type in which a walk compares keys. An edge's key may be of another width than its vertex's.
fn key_type(data_type: DataType) -> DataType {
    match plain(data_type) {
        integer if is_integer(integer) => DataType::Int8,
        other => other,
    }
}

/// Casts each column of a key to the type in which a walk compares it (see [`key_type`]).
pub(super) fn cast_key(binder: &mut Binder<'_>, key: &[Expr]) -> Result<Vec<Expr>> {
    let cast = |e: &Expr| binder.coerce(e.clone(), key_type(e.data_type()));
    key.iter().map(cast).collect()
}

/// Binds the quantified hop at position `at` as a graph walk.
pub(super) fn bind(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    at: usize,
    parts: &Parts,
    group: Vec<NamedColumn>,
) -> Result<OpenWalk> {
    let (hop, elements) = (&all.pattern.hops[at], &all.graph.definition.elements);
    let ends_of = |table: usize| elements[table].ends.unwrap_or_default();
    let mut tables = hop.ends.map(|end| branch.table(end)).to_vec();
    tables.extend(
        branch.hops[at]
            .edges
            .iter()
            .flat_map(|table| ends_of(*table)),
    );
    tables.sort_unstable();
    tables.dedup();
    let place = |table: usize| tables.partition_point(|other| *other < table);
    let (mut edges, mut edge_tables) = (Vec::new(), Vec::new());
    for table in &branch.hops[at].edges {
        let rows = super::rows_for(binder, all, &all.pattern.variables[hop.edge], *table)?;
        let ends = ends_of(*table).map(place);
        edge_tables.push(super::in_pattern(binder, |binder| {
            edge_table(binder, all, hop, &rows, ends)
        })?);
        edges.push((*table, rows));
    }
    let mut vertices = Vec::new();
    for table in &tables {
        let references = edges.iter().flat_map(|(edge, rows)| {
            let sides = (0..2).filter(|side| ends_of(*edge)[*side] == *table);
            sides.map(|side| (scan_of(&rows.rel), &rows.ends[side][..]))
        });
        vertices.push(vertex_table(binder, all, *table, references.collect())?);
    }
    let mut end = |variable: usize| -> Result<WalkEnd> {
        let key = cast_key(binder, &parts.element(variable)?.key)?;
        let name = all.pattern.variables[variable].name.clone();
        Ok(WalkEnd {
            name: name.unwrap_or_default(),
            table: place(branch.table(variable)),
            columns: key
                .iter()
                .map(|e| (binder.column_id(), e.data_type()))
                .collect(),
            key,
        })
    };
    let ends = [end(hop.ends[0])?, end(hop.ends[1])?];
    let path = all
        .pattern
        .paths
        .iter()
        .find(|path| path.hops.contains(&at));
    let (Some(path), Some(bounds)) = (path, &hop.written.quantifier) else {
        return Err(Failure::internal("a walk without a quantifier"));
    };
    let walk = Walk {
        direction: hop.written.direction,
        mode: path.written.mode,
        selector: path.written.selector,
        min: bound_of(binder, &bounds.min)?,
        max: bounds
            .max
            .as_ref()
            .map(|max| bound_of(binder, max))
            .transpose()?,
        ends,
        vertices,
        edges: edge_tables,
        seeds: Vec::new(),
        length: binder.column_id(),
        cost: binder.column_id(),
        arrays: Vec::new(),
        is_set: false,
    };
    Ok(OpenWalk { walk, edges, group })
}

fn bound_of(binder: &mut Binder<'_>, written: &ast::Expr) -> Result<Expr> {
    let bound = binder.typed_into(written, Some(&DataType::Int8))?;
    if !is_integer(bound.data_type()) {
        return Err(mismatch("a bound of a quantifier", "an integer", &bound));
    }
    let varies = bound.has_subquery() || bound.is_volatile() || bound.calls_routine();
    if varies || !bound.columns().is_empty() {
        let what = "a quantifier bound that is neither a constant nor a parameter";
        return Err(Failure::unsupported(what));
    }
    binder.coerce(bound, DataType::Int8)
}

/// The edges of one table that satisfy the condition of a hop. `ends`: the positions of its vertex tables.
fn edge_table(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    hop: &Hop<'_>,
    rows: &ElementRows,
    ends: [usize; 2],
) -> Result<EdgeTable> {
    super::declare_element(binder, all, &all.pattern.variables[hop.edge], rows)?;
    let mut conditions = Vec::new();
    if let Some(condition) = &hop.written.element.condition {
        conditions.push(binder.clause_condition(condition, "WHERE", "element patterns")?);
    }
    let cost = hop
        .written
        .cost
        .as_ref()
        .map(|cost| bind_cost(binder, cost))
        .transpose()?;
    rows.refuse_nondeterministic(binder, KEYS_OF_WALK)?;
    let (mut expressions, keys) = (Vec::new(), [&rows.ends[0], &rows.ends[1], &rows.key]);
    let mut ids: [Vec<ColumnId>; 3] = Default::default();
    for (key, ids) in keys.into_iter().zip(&mut ids) {
        for e in cast_key(binder, key)? {
            let id = binder.column_id();
            ids.push(id);
            expressions.push((id, e));
        }
    }
    let cost = cost.map(|cost| (binder.column_id(), cost));
    expressions.extend(cost.clone());
    let input = Box::new(filtered(rows.rel.clone(), conditions));
    let rel = Rel::Project { input, expressions };
    if !rel.outer_columns().is_empty() {
        let what = "another variable or a column of an outer query in a quantified edge pattern";
        return Err(Failure::unsupported(what));
    }
    let [source, destination, key] = ids;
    Ok(EdgeTable {
        rel,
        ends: [(ends[0], source), (ends[1], destination)],
        key,
        cost: cost.map(|(id, _)| id),
        elements: Vec::new(),
    })
}

fn bind_cost(binder: &mut Binder<'_>, written: &ast::Expr) -> Result<Expr> {
    let around = std::mem::replace(&mut binder.levels.current.clause, Clause::Named("COST"));
    let cost = binder.typed_into(written, Some(&DataType::Float8));
    binder.levels.current.clause = around;
    match cost? {
        cost if is_number(cost.data_type()) || document::is_field(&binder.statement, &cost) => {
            binder.coerce(cost, DataType::Float8)
        }
        other => Err(mismatch("COST", "a number", &other)),
    }
}

/// `references`: the scans of the edge tables that lead to it, each with its columns that hold the key.
fn vertex_table(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    table: usize,
    references: Vec<(Option<&Scan>, &[Expr])>,
) -> Result<VertexTable> {
    let rows = property_graph::element_rows(binder, &all.graph, table, &|_| false)?;
    rows.refuse_nondeterministic(binder, KEYS_OF_WALK)?;
    let has_foreign_keys = matches!(rows.rel, Rel::Scan(_))
        && references
            .iter()
            .all(|(edges, key)| is_proven(all, *edges, key, &rows));
    let key = cast_key(binder, &rows.key)?;
    Ok(VertexTable {
        key_types: key.iter().map(Expr::data_type).collect(),
        has_foreign_keys,
        visible: Some(Rel::Project {
            input: Box::new(rows.rel),
            expressions: key.into_iter().map(|e| (binder.column_id(), e)).collect(),
        }),
    })
}

/// Adds an output array to a graph walk, with one element for each edge of a path. The callback `element` builds the
/// expression for an element. Its arguments are the edge table's position, that table's bound expressions, and the end at
/// which the path exits the edge (0 for source, 1 for destination).
pub(super) fn array_of<'a>(
    binder: &mut Binder<'a>,
    open: &mut OpenWalk,
    of: DataType,
    element: &dyn Fn(&mut Binder<'a>, usize, &ElementRows, usize) -> Result<Expr>,
) -> Result<Expr> {
    let array = (binder.column_id(), array_type(of)?);
    for (edges, (table, rows)) in open.walk.edges.iter_mut().zip(&open.edges) {
        let ids = [binder.column_id(), binder.column_id()];
        for (id, exit) in ids.into_iter().zip([1, 0]) {
            let value = element(binder, *table, rows, exit)?;
            let value = binder.coerce_exactly(value, of)?;
            if let Rel::Project { expressions, .. } = &mut edges.rel {
                expressions.push((id, value));
            }
        }
        edges.elements.push(ids);
    }
    open.walk.arrays.push(array);
    Ok(Expr::column(array.0, array.1))
}

fn mismatch(what: &str, wanted: &str, found: &Expr) -> Failure {
    let message = format!(
        "{what} must be {wanted}, not type {}",
        found.data_type().plain_name()
    );
    Failure::new(SqlState::DatatypeMismatch, message)
}
