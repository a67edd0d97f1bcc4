//! Searches whose words or vector are not known when the statement is bound. An index needs them as constants.
//!
//! | the value comes from | the search becomes |
//! |---|---|
//! | an uncorrelated subquery or a routine | an ordinary search, after the executor has computed the value |
//! | a row of an outer query | a [`Subplan`] that runs for each such row ([`lateral`]) |
//! | any other row | a subplan that returns the keys of the table's rows, and a join on them ([`joined`]) |
//! | any other row, and the searched rows have no key | a lateral join ([`keyless`]) |
//!
//! [`branches`] moves a top-k ranking into the partitions of a table. [`scores`] lets a table have several text scores.
//! [`tried`] uses subplans for the row policies whose errors must be caught.

mod branches;
mod in_order;
mod joined;
mod keyless;
mod lateral;
mod scores;
mod tried;

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::search::{Subplan, deferred};
use nodedb_expr::rel::{Query, Rel, SetCall, SetCallKind};
use nodedb_types::{Failure, Result};

use super::graph::{Columns, Graph, Named, for_subqueries, kept, one_row};
use crate::access::{expand_partitions, prepare_scans};

pub(super) use branches::limit_branches;
pub(super) use in_order::read_partitions_in_order;
pub(super) use joined::share_runs;
pub(super) use scores::separate_scores;

/// The ids that are given here lie between those of partitions and those of the other passes.
const FIRST_ID: u32 = 1 << 29;

/// Rewrites the searches of a query, and expands the partitioned tables that it still has. Its uncorrelated scalar
/// subqueries must have been replaced by their values.
pub fn prepare(rel: &mut Rel, environment: &Environment) -> Result<()> {
    let given = Given::new(&[], environment);
    tried::isolate(rel);
    if rel.has_search() {
        let mut graph = Graph::numbered_from(FIRST_ID);
        fill_in_queries(rel, &given)?;
        let mut searches = joined::Searches::new(rel);
        lateral::isolate(&mut graph, rel);
        if keyless::correlate(rel, &|id| searches.has_key(id))? {
            lateral::isolate(&mut graph, rel);
        }
        if rel.any_operator(&|own| lateral::has_correlated_copy(&graph, own)) {
            return Err(Failure::unsupported(
                "rrf or facet in this correlated query",
            ));
        }
        searches.replace(&mut graph, rel);
    }
    if rel.any_operator(&|own| matches!(own, Rel::Scan(scan) if scan.collection.is_partitioned())) {
        expand_partitions(rel, &given)?;
    }
    Ok(())
}

/// Returns the query that computes `columns` of a subplan, with `values` for its parameters.
pub fn instantiate(
    plan: &Subplan,
    columns: &Columns,
    values: &[Expr],
    environment: &Environment,
) -> Result<Query> {
    let (mut rel, given) = (plan.rel.clone(), Given::new(&[], environment));
    rel.map_expressions(&mut |e| match e {
        Expr::Column { id, .. }
            if let Some(at) = plan.parameters.iter().position(|own| own.0 == id) =>
        {
            Ok(values[at].clone())
        }
        // All runs share the statement's state.
        Expr::Volatile { .. } => Ok(e),
        other => given.fold_node(other),
    })?;
    // Runs must not share the sets of their scans.
    prepare_scans(&mut rel, &given)?;
    Ok(Query::of(project(rel, kept(columns))))
}

/// Returns the columns that an expression refers to, including the outer references of its subqueries.
pub fn columns_used(e: &Expr) -> Columns {
    let mut used = Named::new();
    Graph::new(one_row()).used(e, &mut used);
    used.into_iter().collect()
}

/// As [`Rel::is_repeatable`], but row policies do not count. Every evaluation of a policy yields rows that the user may see.
pub fn is_repeatable_under_policies(rel: &Rel) -> bool {
    fn remove_policies(rel: &mut Rel) {
        if let Rel::Filter { input, predicate } = rel
            && matches!(&**input, Rel::Scan(scan) if scan.is_fenced)
        {
            *predicate = Expr::bool(true);
        }
        rel.inputs_mut().into_iter().for_each(remove_policies);
        for_subqueries(rel, &mut |own| remove_policies(&mut own.rel));
    }
    rel.is_repeatable() || {
        let mut bare = rel.clone();
        remove_policies(&mut bare);
        bare.is_repeatable()
    }
}

/// Turns each text search whose query has become a constant into a column of its scan.
fn fill_in_queries(rel: &mut Rel, given: &Given<'_>) -> Result<()> {
    let mut queries = BTreeMap::new();
    rel.map_expressions::<Failure>(&mut |e| {
        let Some((id, query)) = deferred(&e).filter(|(_, query)| query.is_constant()) else {
            return Ok(e);
        };
        queries.insert(id, Expr::Constant(given.value(query)?, query.data_type()));
        let column = e.children().next().cloned();
        Ok(column.unwrap_or(e))
    })?;
    if !queries.is_empty() {
        pass_to_scans(rel, &mut queries);
    }
    Ok(())
}

/// Gives the scans of a tree the `queries` for their columns. The branches of a union have other ids for these.
fn pass_to_scans(rel: &mut Rel, queries: &mut BTreeMap<ColumnId, Expr>) {
    match rel {
        Rel::Scan(scan) => {
            for extra in &mut scan.extras {
                if let Some(query) = queries.get(&extra.column) {
                    extra.query = query.clone();
                }
            }
        }
        Rel::Project { expressions, .. } => {
            for (id, e) in expressions {
                let renamed = e.as_column().zip(queries.get(id).cloned());
                queries.extend(renamed);
            }
        }
        _ => {}
    }
    for_subqueries(rel, &mut |own| pass_to_scans(&mut own.rel, queries));
    for input in rel.inputs_mut() {
        pass_to_scans(input, queries);
    }
}

fn project(input: Rel, expressions: Vec<(ColumnId, Expr)>) -> Rel {
    Rel::Project {
        input: Box::new(input),
        expressions,
    }
}

/// Whether an expression refers only to `columns`.
fn is_within(e: &Expr, columns: &Columns) -> bool {
    columns_used(e)
        .iter()
        .all(|(id, _)| columns.iter().any(|(own, _)| own == id))
}

/// Whether an expression refers to one of `columns`.
fn reads(e: &Expr, columns: &Columns) -> bool {
    columns_used(e)
        .iter()
        .any(|(id, _)| columns.iter().any(|(own, _)| own == id))
}

/// Builds the operator that runs `plan` for each row of `input`. It adds the plan's columns under the ids of `columns`.
fn for_each_row(input: Rel, plan: Subplan, mut arguments: Vec<Expr>, columns: &Columns) -> Rel {
    let kind = SetCallKind::Subplan(Arc::new(plan));
    let calls = columns.iter().map(|&(id, returns)| {
        let (kind, arguments) = (kind.clone(), std::mem::take(&mut arguments));
        (
            id,
            SetCall {
                kind,
                arguments,
                returns,
            },
        )
    });
    Rel::Expand {
        input: Box::new(input),
        calls: calls.collect(),
    }
}

/// Calls `visit` for the root of a plan and for each of its shared subplans.
fn for_trees(graph: &mut Graph, visit: fn(&mut Graph, &mut Rel)) {
    for part in 0..graph.parts.len() {
        let mut rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        visit(graph, &mut rel);
        graph.parts[part].rel = rel;
    }
    let mut root = std::mem::replace(&mut graph.root, one_row());
    visit(graph, &mut root);
    graph.root = root;
}
