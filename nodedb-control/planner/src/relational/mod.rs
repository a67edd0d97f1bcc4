//! The relational planner: passes over the bound tree ([`nodedb_expr::rel::Rel`]) up to what the executor
//! makes physical operators of.
//!
//! 1. [`limits`]: a limit moves below the subqueries of its select list; [`late`]: what can fail in a select list
//!    moves above joins; [`flatten`]: subqueries inside expressions become joins.
//! 2. [`unnest`]: joins whose right side refers to their left become ordinary ones, so that no query
//!    is refused for its shape. [`guards`] keep excluded rows from expressions that can fail.
//! 3. [`set_operations`]: set operations and `DISTINCT ON` in terms of other operators; [`operands`]: what
//!    groupings and windows evaluate for which rows.
//! 4. [`pushdown`]: conditions move down, inner joins get their [`join_order`] by [`size`]. A graph pattern's
//!    [`walk`] gets the vertices to start from.
//! 5. [`calls`]: calls of routines move into projections and filters.
//!
//! Before these, [`search`] gives indexes the words and vectors that come from subqueries and from other rows.
//!
//! The result is a [`Graph`]: a tree beside which lie the parts that several operators read.
//! [`demand`] tells which columns each operator must give. Every pass visits each operator a bounded
//! number of times, and a plan that grows beyond [`OPERATORS_MAX`] is refused (54001), so planning
//! ends.

mod calls;
pub(crate) mod constants;
mod demand;
mod domain;
pub mod fail_closed;
mod flatten;
mod graph;
mod guards;
mod join_order;
mod late;
pub mod lazy;
mod limits;
pub mod membership;
mod operands;
mod pull;
pub mod pushdown;
mod raising;
pub mod search;
pub mod set_operations;
pub mod sides;
mod size;
mod unnest;
mod walk;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Rel;
use nodedb_types::{Failure, Result, SqlState};

pub use demand::{Wanted, of_inputs, of_parts, with_effects};
pub use graph::{Columns, Graph, for_subqueries, visible};
pub(crate) use limits::rows_read;
pub use raising::may_fail_unneeded;
pub use size::counted_rows;
pub use unnest::row_number;

/// Most operators of one plan.
const OPERATORS_MAX: usize = 50_000;

/// Builds the relational plan of the query `rel`, whose parameters must be filled in.
/// `foreign_keys_hold` says that the visible rows satisfy all non-deferrable foreign keys, so the plan may skip
/// checks that those make redundant.
pub fn plan(mut rel: Rel, foreign_keys_hold: bool) -> Result<Graph> {
    // Whose column it is follows from its id from here on.
    let Ok(()) = rel.map_expressions::<!>(&mut |e| {
        Ok(match e {
            Expr::Column { id, data_type, .. } => Expr::column(id, data_type),
            other => other,
        })
    });
    calls::drop_all_unneeded(&mut rel);
    rel.mark_walks(false);
    let mut graph = Graph::new(rel);
    limits::lower(&mut graph);
    late::postpone(&mut graph);
    flatten::flatten(&mut graph)?;
    unnest::unnest(&mut graph)?;
    search::share_runs(&mut graph);
    check_size(&graph)?;
    if foreign_keys_hold {
        walk::drop_vertex_checks(&mut graph);
    }
    set_operations::lower(&mut graph);
    graph.domains = domain::Domains::new(&graph);
    pushdown::conditions(&mut graph);
    search::read_partitions_in_order(&mut graph);
    search::limit_branches(&mut graph);
    search::separate_scores(&mut graph);
    if foreign_keys_hold {
        walk::drop_end_joins(&mut graph);
    }
    calls::lift(&mut graph)?;
    check_size(&graph)?;
    Ok(graph)
}

fn check_size(graph: &Graph) -> Result<()> {
    fn count(rel: &Rel) -> usize {
        1 + rel.inputs().into_iter().map(count).sum::<usize>()
    }
    let parts = graph.parts.iter().map(|part| count(&part.rel));
    match count(&graph.root) + parts.sum::<usize>() {
        0..=OPERATORS_MAX => Ok(()),
        _ => Err(Failure::new(
            SqlState::StatementTooComplex,
            "the statement's subqueries are nested too deeply",
        )),
    }
}
