//! `GRAPH_TABLE`: graph patterns as relational operators (decision 0037).
//!
//! Each choice of an element table for every variable is one branch of a `UNION ALL` ([`pattern`]). In a branch, a vertex
//! or a single edge is a read of its table, and a quantified edge is a [`Rel::Walk`] ([`walk`]). All are joined on their
//! keys. An element variable is a relation in scope, whose columns are its properties. So is a path variable ([`path`]).
//!
//! The pattern sees the items before it in `FROM`, as a function does.

mod group;
pub(super) mod path;
mod pattern;
mod reference;
mod walk;

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::coercion::common_type;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan, SetKind};
use nodedb_planner::relational::visible;
use nodedb_sql::extension;
use nodedb_sql::graph_table::{Direction, GraphTable};
use nodedb_types::{DataType, Failure, Result, Value};
use sqlparser::ast;

use super::aggregate::Grouping;
use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope};
use super::property_graph::{self, ElementRows, NamedGraph};
use super::set::no_columns;
use super::state::{Levels, Nesting, Statement};
use super::{Binder, document, history};
use pattern::{Branch, Hop, Kind, Mentions, Pattern, Variable};
use walk::OpenWalk;

/// What the branches of one `GRAPH_TABLE` have in common.
struct Match<'t> {
    written: &'t GraphTable,
    graph: NamedGraph,
    pattern: Pattern<'t>,
    mentions: Mentions,
    branches: Vec<Branch>,
    /// False while the database has a subscription, which writes without checking foreign keys.
    trusts_foreign_keys: bool,
}

/// The operators of one branch, before they are joined.
struct Parts {
    /// By variable; `None` for a group.
    elements: Vec<Option<ElementRows>>,
    /// By hop; `None` unless it is quantified.
    walks: Vec<Option<OpenWalk>>,
}

impl Parts {
    fn element(&self, variable: usize) -> Result<&ElementRows> {
        let found = self.elements[variable].as_ref();
        found.ok_or_else(|| Failure::internal("a group variable has no single element"))
    }
}

/// Returns the graph pattern in the arguments of a `GRAPH_TABLE` call, or `None` for the arguments of any other function.
pub(super) fn written_in(arguments: &[ast::FunctionArg]) -> Option<GraphTable> {
    match arguments {
        [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e))] => extension::graph_table(e),
        _ => None,
    }
}

pub(super) fn bind(
    binder: &mut Binder<'_>,
    written: &GraphTable,
    with_ordinality: bool,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    if with_ordinality {
        return Err(Failure::unsupported("GRAPH_TABLE WITH ORDINALITY"));
    }
    if binder.statement.effects.locks_rows {
        return Err(Failure::unsupported("a locking clause with GRAPH_TABLE"));
    }
    let mut graph = property_graph::find(binder, &written.graph)?;
    graph.system_time = written
        .system_time
        .as_ref()
        .map(|at| history::inherited(binder, at))
        .transpose()?;
    let pattern = Pattern::new(written, &graph.definition)?;
    let mut branches = pattern.branches(&graph.definition)?;
    let is_possible = !branches.is_empty();
    branches.extend((!is_possible).then(|| pattern.some_branch()));
    let mentions = Mentions::of(written);
    let all = Match {
        written,
        graph,
        pattern,
        mentions,
        branches,
        trusts_foreign_keys: !binder.context.catalog.has_subscriptions(),
    };
    let mut queries = Vec::new();
    for branch in &all.branches {
        queries.push(in_pattern(binder, |binder| {
            bind_branch(binder, &all, branch, is_possible)
        })?);
    }
    let query = union_of(binder, queries)?;
    let columns = query.columns.into_iter().map(|(id, column)| NamedColumn {
        name: column.name,
        id,
        data_type: column.data_type,
    });
    let relation = named(String::new(), columns.collect(), alias)?;
    Ok((query.rel, relation))
}

/// Binds something with a scope of its own, like a subquery.
fn in_pattern<'a, T>(
    binder: &mut Binder<'a>,
    bind: impl FnOnce(&mut Binder<'a>) -> Result<T>,
) -> Result<T> {
    let scopes = binder.levels.scopes.len();
    binder.levels.push(Nesting::Pattern);
    binder.levels.scopes.push(Scope::default());
    let bound = binder.without_sets(|binder| binder.nested(bind));
    binder.levels.scopes.truncate(scopes);
    binder.levels.pop();
    bound
}

/// Puts a variable into the innermost scope. Its columns can be named only after it.
fn declare(
    levels: &mut Levels,
    name: &str,
    columns: Vec<NamedColumn>,
    scan: Option<&Scan>,
) -> Result<()> {
    let mut relation = named(name.to_owned(), columns, None)?;
    relation.merged = relation.columns.iter().map(|column| column.id).collect();
    relation.scan = scan.cloned().map(Arc::new);
    if let Some(scope) = levels.scopes.last_mut() {
        scope.relations.push(relation);
    }
    Ok(())
}

/// A column that stands for an expression.
fn column_of_value(statement: &mut Statement, name: &str, value: Expr) -> NamedColumn {
    let (name, data_type) = (name.to_owned(), value.data_type());
    if let Expr::Column { id, .. } = value {
        return NamedColumn {
            name,
            id,
            data_type,
        };
    }
    let id = statement.column_id();
    statement.columns.merged_values.insert(id, value);
    NamedColumn {
        name,
        id,
        data_type,
    }
}

/// Reads a table for a variable, with the properties that the text mentions.
fn rows_for(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    variable: &Variable,
    table: usize,
) -> Result<ElementRows> {
    let wanted = |property: &str| all.mentions.has(variable.name.as_deref(), property);
    let mut rows = property_graph::element_rows(binder, &all.graph, table, &wanted)?;
    if let (Some(name), Some(id)) = (&variable.name, scan_of(&rows.rel).map(|scan| scan.id)) {
        rows.rel.scans_mut(&mut |scan| {
            if scan.id == id {
                scan.name.clone_from(name);
            }
        });
    }
    Ok(rows)
}

/// Declares a variable for one element. A property that only its other tables have is NULL.
fn declare_element(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    variable: &Variable,
    rows: &ElementRows,
) -> Result<()> {
    let Some(name) = &variable.name else {
        return Ok(());
    };
    let mut columns = Vec::new();
    for (property, data_type) in all.properties(variable) {
        columns.push(column_of_value(
            &mut binder.statement,
            property,
            property_of(rows, property, data_type),
        ));
    }
    // With its scan, the row of the variable would be taken for a row of the table.
    let scan = scan_of(&rows.rel).filter(|_| !all.mentions.is_row(name));
    declare(&mut binder.levels, name, columns, scan)
}

/// `is_possible`: the edges fit their vertices. Otherwise the branch has no rows.
fn bind_branch(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    is_possible: bool,
) -> Result<Query> {
    let mut parts = parts(binder, all, branch)?;
    let mut conditions = Vec::new();
    for path in &all.pattern.paths {
        conditions.extend(path::mode_condition(binder, all, branch, path, &mut parts)?);
        path::declare(binder, all, branch, path, &mut parts)?;
    }
    conditions.extend(element_conditions(binder, all, &parts)?);
    binder.levels.current.grouping = Some(Grouping::default());
    if let Some(condition) = &all.written.condition {
        conditions.extend(
            binder
                .clause_condition(condition, "WHERE", "WHERE")?
                .conjuncts(),
        );
    }
    let items = binder.select_list(&all.written.columns)?;
    let calls = binder.levels.current.grouping.take().unwrap_or_default();
    group::refuse_single_use(
        &parts,
        conditions.iter().chain(items.iter().map(|(_, e)| e)),
    )?;
    let aggregates = group::group_aggregates(binder, calls, &mut parts)?;
    let input = Box::new(if is_possible {
        joined_parts(binder, all, branch, parts, conditions)?
    } else {
        no_columns()
    });
    let (mut expressions, mut columns) = (Vec::new(), Vec::new());
    for (name, value) in items {
        let (id, data_type) = (binder.column_of(&value), value.data_type());
        let is_field = document::is_field(&binder.statement, &value);
        document::note_field(&mut binder.statement, id, is_field);
        columns.push((id, ResultColumn::plain(name, data_type)));
        expressions.push((id, value));
    }
    let mut rel = Rel::Project { input, expressions };
    if !is_possible {
        let (columns, rows) = (rel.columns(), Vec::new());
        rel = Rel::Values { columns, rows };
    } else if !aggregates.is_empty() {
        rel.map_expressions(&mut |e| {
            let found = aggregates
                .iter()
                .find(|(id, _)| matches!(e, Expr::Column { id: own, .. } if own == *id));
            Ok::<_, Failure>(found.map_or(e, |(_, value)| value.clone()))
        })?;
    }
    Ok(Query { rel, columns })
}

/// Binds the tables of a branch, and declares its element variables.
fn parts(binder: &mut Binder<'_>, all: &Match<'_>, branch: &Branch) -> Result<Parts> {
    let (elements, walks) = (Vec::new(), Vec::new());
    let mut parts = Parts { elements, walks };
    for (variable, table) in all.pattern.variables.iter().zip(&branch.tables) {
        let rows = table
            .map(|table| rows_for(binder, all, variable, table))
            .transpose()?;
        if let Some(rows) = &rows {
            declare_element(binder, all, variable, rows)?;
        }
        parts.elements.push(rows);
    }
    let mut groups = Vec::new();
    for (at, hop) in all.pattern.hops.iter().enumerate() {
        let variable = &all.pattern.variables[hop.edge];
        let group = (variable.kind == Kind::Group).then(|| group::declare(binder, all, variable));
        groups.push((at, group.transpose()?));
    }
    for (at, group) in groups {
        let walk = group.map(|group| walk::bind(binder, all, branch, at, &parts, group));
        parts.walks.push(walk.transpose()?);
    }
    Ok(parts)
}

/// The conditions of the vertices and of the single edges.
fn element_conditions(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    parts: &Parts,
) -> Result<Vec<Expr>> {
    let mut conditions = Vec::new();
    for path in &all.written.paths {
        let edges = path.edges.iter().filter(|edge| edge.quantifier.is_none());
        let elements = path.vertices.iter().chain(edges.map(|edge| &edge.element));
        for condition in elements.flat_map(|element| &element.condition) {
            let bound = binder.clause_condition(condition, "WHERE", "element patterns")?;
            conditions.extend(bound.conjuncts());
        }
    }
    // They hold before a selector chooses paths, so they cannot be tested on its result.
    let used: Vec<ColumnId> = conditions.iter().flat_map(columns_in).collect();
    let mut of_paths = parts
        .walks
        .iter()
        .flatten()
        .flat_map(|open| open.walk.columns());
    if of_paths.any(|(id, _)| used.contains(&id)) {
        let failure = Failure::unsupported("a quantified path in the condition of an element");
        return Err(failure.with_hint("Move the condition to the WHERE clause after the patterns."));
    }
    Ok(conditions)
}

/// The conditions that connect a hop with its two vertices.
fn link_conditions(
    binder: &mut Binder<'_>,
    hop: &Hop<'_>,
    at: usize,
    branch: &Branch,
    parts: &Parts,
) -> Result<Vec<Expr>> {
    let mut links = Vec::new();
    if let Some(open) = &parts.walks[at] {
        for end in &open.walk.ends {
            links.extend(
                end.columns
                    .iter()
                    .zip(&end.key)
                    .map(|((id, data_type), key)| {
                        let own = Box::new(Expr::column(*id, *data_type));
                        Expr::Compare(CompareOp::Eq, own, Box::new(key.clone()))
                    }),
            );
        }
        return Ok(links);
    }
    let (edge, is_reversed) = (parts.element(hop.edge)?, branch.hops[at].is_reversed);
    for (side, vertex) in hop.ends.into_iter().enumerate() {
        let own = &edge.ends[side ^ usize::from(is_reversed)];
        links.extend(equalities(binder, own, &parts.element(vertex)?.key)?);
    }
    // An undirected pattern matches a loop once.
    let [left, right] = hop.ends.map(|end| branch.table(end));
    if is_reversed && hop.written.direction == Direction::Any && left == right {
        links.push(Expr::all(equalities(binder, &edge.ends[0], &edge.ends[1])?).negate());
    }
    Ok(links)
}

fn equalities(binder: &mut Binder<'_>, left: &[Expr], right: &[Expr]) -> Result<Vec<Expr>> {
    let pairs = left.iter().cloned().zip(right.iter().cloned());
    pairs
        .map(|(l, r)| binder.compare(CompareOp::Eq, l, r))
        .collect()
}

fn joined_parts(
    binder: &mut Binder<'_>,
    all: &Match<'_>,
    branch: &Branch,
    mut parts: Parts,
    mut conditions: Vec<Expr>,
) -> Result<Rel> {
    reference::note_all(all, branch, &mut parts)?;
    let mut links = Vec::new();
    for (at, hop) in all.pattern.hops.iter().enumerate() {
        links.extend(link_conditions(binder, hop, at, branch, &parts)?);
    }
    let elements = parts.elements.into_iter().flatten().map(|rows| {
        // The planner moves no condition with a subquery, and this one may select the start of a walk.
        let own: Vec<ColumnId> = visible(&rows.rel).into_iter().map(|(id, _)| id).collect();
        let is_own = |e: &mut Expr| {
            let used = columns_in(e);
            let is_within = !used.is_empty() && used.iter().all(|id| own.contains(id));
            is_within && e.has_subquery() && !e.is_volatile()
        };
        filtered(rows.rel, conditions.extract_if(.., is_own).collect())
    });
    let walks = parts
        .walks
        .into_iter()
        .flatten()
        .map(|open| Rel::Walk(Box::new(open.walk)));
    let product = elements.chain(walks).reduce(|left, right| Rel::Join {
        kind: JoinKind::Inner,
        left: Box::new(left),
        right: Box::new(right),
        on: Expr::bool(true),
    });
    let mut rel = product.unwrap_or_else(no_columns);
    if let Rel::Join { on, .. } = &mut rel {
        *on = Expr::all(links);
    }
    Ok(filtered(rel, conditions))
}

/// `UNION ALL` of queries, as a balanced tree.
fn union_of(binder: &mut Binder<'_>, mut queries: Vec<Query>) -> Result<Query> {
    if queries.len() <= 1 {
        return queries
            .pop()
            .ok_or_else(|| Failure::internal("a pattern has no branch"));
    }
    let right = queries.split_off(queries.len() / 2);
    let (mut left, mut right) = (union_of(binder, queries)?, union_of(binder, right)?);
    let common = |((_, l), (_, r)): (&(_, ResultColumn), &(_, ResultColumn))| {
        common_type("GRAPH_TABLE", [Some(l.data_type), Some(r.data_type)])
    };
    let types = left.columns.iter().zip(&right.columns).map(common);
    let types = types.collect::<Result<Vec<_>>>()?;
    binder.cast_output(&mut left, &types)?;
    binder.cast_output(&mut right, &types)?;
    let columns: Vec<_> = left
        .columns
        .into_iter()
        .map(|(id, c)| (binder.column_of(&Expr::column(id, c.data_type)), c))
        .collect();
    let rel = Rel::SetOperation {
        kind: SetKind::Union,
        all: true,
        left: Box::new(left.rel),
        right: Box::new(right.rel),
        columns: columns.iter().map(|(id, c)| (*id, c.data_type)).collect(),
    };
    Ok(Query { rel, columns })
}

impl Match<'_> {
    /// The properties of a variable that the text mentions.
    fn properties(&self, variable: &Variable) -> Vec<(&str, DataType)> {
        let graph = &*self.graph.definition;
        let mut found: Vec<(&str, DataType)> = Vec::new();
        for name in variable
            .labelled
            .iter()
            .flat_map(|at| &graph.elements[*at].properties)
        {
            if self.mentions.has(variable.name.as_deref(), name)
                && found.iter().all(|p| p.0 != name)
            {
                found.extend(
                    graph
                        .property_type(name)
                        .map(|data_type| (&**name, data_type)),
                );
            }
        }
        found
    }
}

fn property_of(rows: &ElementRows, name: &str, data_type: DataType) -> Expr {
    let found = rows.properties.iter().find(|(own, _)| own == name);
    found.map_or(Expr::Constant(Value::Null, data_type), |(_, e)| e.clone())
}

/// The scan of an element table below its row policies. `None` for a view.
fn scan_of(rel: &Rel) -> Option<&Scan> {
    let rel = super::mask::below(rel);
    match rel {
        Rel::Scan(scan) => Some(scan),
        Rel::Filter { input, .. } => scan_of(input),
        Rel::Limit { input, .. } if rel.is_barrier() => scan_of(input),
        _ => None,
    }
}

/// The columns that an expression reads, in its subqueries too.
fn columns_in(e: &Expr) -> Vec<ColumnId> {
    let mut used = e.columns();
    e.visit(&mut |part| {
        if let Expr::Subquery(subquery) = part {
            used.extend(subquery.rel.outer_columns());
        }
    });
    used.into_iter().map(|(id, _)| id).collect()
}

fn filtered(rel: Rel, conditions: Vec<Expr>) -> Rel {
    if conditions.is_empty() {
        rel
    } else {
        Rel::Filter {
            input: Box::new(rel),
            predicate: Expr::all(conditions),
        }
    }
}
