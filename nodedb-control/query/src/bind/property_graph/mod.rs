//! Property graphs in statements: finds one by its name, and binds the rows of its element tables.
//!
//! The tables are read as if the statement had named them, so its privileges and row policies apply (law S1).

pub(super) mod algorithm;
mod define;

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::property_graph::{ElementQuery, PropertyGraph};
use nodedb_expr::rel::Rel;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::from::named;
use super::name::{NamedRelation, Scope};
use super::state::Clause;
use super::{Binder, collation, resolve, view};

pub use define::graph_of;

/// A property graph that a statement references. It holds the graph's definition and the parsed queries for its vertex and
/// edge tables.
pub(super) struct NamedGraph {
    pub definition: Arc<PropertyGraph>,
    queries: Vec<ElementQuery>,
    pub system_time: Option<super::history::Inherited>,
}

/// A bound read of a graph's vertex or edge table. Its expressions refer to the columns of `rel`.
pub(super) struct ElementRows {
    /// The relation that produces the vertices or edges: a table filtered by its row policies, or the query of a view.
    pub rel: Rel,
    /// The expressions that compute the key of a graph vertex or edge. If an edge table declares no key, a `bytea` that
    /// identifies the row is used instead.
    pub key: Vec<Expr>,
    /// An edge's source key and destination key, each in the column order of the referenced vertex key. Both are empty for
    /// a vertex table.
    pub ends: [Vec<Expr>; 2],
    pub properties: Vec<(String, Expr)>,
}

impl ElementRows {
    /// Fails with 0A000 if a vertex key has a nondeterministic collation, here or at an end of these edges. Walks and
    /// algorithms find a vertex by the bytes of its key, so they would miss the edges that spell it differently.
    pub(super) fn refuse_nondeterministic(&self, binder: &Binder<'_>, what: &str) -> Result<()> {
        let keys = match &self.ends {
            [source, _] if source.is_empty() => self.key.clone(),
            ends => ends.concat(),
        };
        collation::refuse_nondeterministic(&binder.statement, what, &keys)
            .map_err(|failure| failure.with_hint("Give the graph keys with another collation."))
    }
}

/// Looks up a property graph by name. Fails with 42P01 if there is no such relation, and with 42809 if it is not a
/// graph.
///
/// A stored definition that names the graph depends on it, and is updated when the graph is renamed.
pub(super) fn find(binder: &mut Binder<'_>, written: &ast::ObjectName) -> Result<NamedGraph> {
    let (schema, name, span) = schema_and_name(written)?;
    let graph = graph_named(binder, schema.as_deref(), &name);
    let graph = graph.map_err(|failure| binder.at(failure, span))?;
    let mut relation = named(name, Vec::new(), None)?;
    resolve::note_relation(
        binder,
        (written, None),
        graph.definition.name(),
        &mut relation,
    )?;
    Ok(graph)
}

fn graph_named(binder: &mut Binder<'_>, schema: Option<&str>, name: &str) -> Result<NamedGraph> {
    schema.map(|schema| binder.may_use(schema)).transpose()?;
    let (catalog, name) = (&binder.context.catalog, binder.relation_name(schema, name));
    let Some(definition) = catalog.property_graph(&name) else {
        let (code, problem) = if catalog.has_relation(&name) {
            (
                SqlState::WrongObjectType,
                format!("\"{name}\" is not a property graph"),
            )
        } else {
            (
                SqlState::UndefinedTable,
                format!("property graph \"{}\" does not exist", name.wanted()),
            )
        };
        return Err(Failure::new(code, problem));
    };
    view::depend_on(&mut binder.source, name);
    Ok(NamedGraph {
        queries: definition.element_queries()?,
        system_time: None,
        definition,
    })
}

/// Binds a new read of the graph's element table at position `element`. The role needs `SELECT` on the columns of the
/// keys and of the `wanted` properties.
pub(super) fn element_rows(
    binder: &mut Binder<'_>,
    graph: &NamedGraph,
    element: usize,
    wanted: &dyn Fn(&str) -> bool,
) -> Result<ElementRows> {
    let query = &graph.queries[element];
    let names = &graph.definition.elements[element].properties;
    in_graph(binder, &graph.definition, |binder| {
        let asked = graph
            .system_time
            .clone()
            .or_else(|| binder.statement.effects.system_time.clone());
        let around = std::mem::replace(&mut binder.statement.effects.system_time, asked);
        let table = binder.table(&query.table, query.alias.as_ref());
        binder.statement.effects.system_time = around;
        let (rel, relation) = table?;
        let identity = relation.scan.as_ref().map(|scan| scan.identity[3]);
        over_element(binder, relation, |binder| {
            let mut columns = |key: &[ast::Expr]| -> Result<Vec<Expr>> {
                key.iter().map(|column| binder.typed(column)).collect()
            };
            let mut key = columns(&query.key)?;
            let ends = [columns(&query.ends[0])?, columns(&query.ends[1])?];
            if key.is_empty() {
                key.extend(identity.map(|id| Expr::column(id, DataType::Bytea)));
            }
            let mut properties = Vec::new();
            for (name, value) in names.iter().zip(&query.properties) {
                if wanted(name) {
                    properties.push((name.clone(), binder.typed(value)?));
                }
            }
            Ok(ElementRows {
                rel,
                key,
                ends,
                properties,
            })
        })
    })
}

/// Binds parts of a graph's query. They see nothing of the statement, but keep its role.
fn in_graph<'a, T>(
    binder: &mut Binder<'a>,
    graph: &PropertyGraph,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<T>,
) -> Result<T> {
    let ctes = std::mem::take(&mut binder.levels.ctes);
    let reads = std::mem::take(&mut binder.source.reads);
    let path = std::mem::take(&mut binder.source.path);
    let policy_reads = binder.source.policy_reads.replace(graph.view.reads.clone());
    let locks_rows = std::mem::take(&mut binder.statement.effects.locks_rows);
    let bound = resolve::unresolved(binder, |binder| {
        binder.nested(|binder| binder.seeing(0, bind))
    });
    binder.statement.effects.locks_rows = locks_rows;
    binder.source.policy_reads = policy_reads;
    binder.source.path = path;
    binder.source.reads = reads;
    binder.levels.ctes = ctes;
    bound
}

/// Binds expressions over one row of an element table.
fn over_element<'a, T>(
    binder: &mut Binder<'a>,
    relation: NamedRelation,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    binder.levels.scopes.push(Scope {
        relations: vec![relation],
        merged: Vec::new(),
    });
    let clause = std::mem::replace(
        &mut binder.levels.current.clause,
        Clause::Named("property expressions"),
    );
    let sets = binder.levels.current.sets.take();
    let bound = bind(binder);
    binder.levels.current.sets = sets;
    binder.levels.current.clause = clause;
    binder.levels.scopes.pop();
    bound
}
