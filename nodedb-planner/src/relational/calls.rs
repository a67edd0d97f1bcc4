//! Moves calls of routines into projections and filters, the operators that can await them.
//!
//! Groupings and windows get such columns from [`super::operands`]. This pass, the last one, does the same for sorts,
//! set-returning functions and joins.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::{Failure, Result};

use super::graph::{Graph, extend, filter, one_row, visible};

pub(super) fn lift(graph: &mut Graph) -> Result<()> {
    for part in 0..graph.parts.len() {
        let mut rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        rewrite(graph, &mut rel)?;
        graph.parts[part].rel = rel;
    }
    let mut root = std::mem::replace(&mut graph.root, one_row());
    rewrite(graph, &mut root)?;
    graph.root = root;
    Ok(())
}

fn rewrite(graph: &mut Graph, rel: &mut Rel) -> Result<()> {
    for input in rel.inputs_mut() {
        rewrite(graph, input)?;
    }
    if !rel.expressions().into_iter().any(Expr::calls_routine) {
        return Ok(());
    }
    let mut above = Vec::new();
    match rel {
        Rel::Sort { .. } | Rel::Expand { .. } | Rel::Join { .. } | Rel::Mark { .. } => {}
        _ => return Ok(()),
    }
    let mut sides: Vec<Side> = rel.inputs().into_iter().map(Side::of).collect();
    if let Rel::Join {
        kind: JoinKind::Inner,
        on,
        ..
    } = rel
    {
        let terms = std::mem::replace(on, Expr::bool(true)).conjuncts();
        let stays = |term: &Expr| !term.calls_routine() || is_key(term, &sides);
        let (kept, others) = terms.into_iter().partition(stays);
        (*on, above) = (Expr::all(kept), others);
    }
    for slot in rel.expressions_mut() {
        let taken = std::mem::replace(slot, Expr::bool(true));
        *slot = lifted(graph, taken, &mut sides)?;
    }
    for (input, side) in rel.inputs_mut().into_iter().zip(sides) {
        if !side.added.is_empty() {
            *input = extend(std::mem::replace(input, one_row()), side.added);
        }
    }
    *rel = filter(std::mem::replace(rel, one_row()), above);
    Ok(())
}

/// An input of an operator, and the columns that it is to compute.
struct Side {
    columns: Vec<ColumnId>,
    added: Vec<(ColumnId, Expr)>,
}

impl Side {
    fn of(input: &Rel) -> Side {
        Side {
            columns: visible(input).into_iter().map(|(id, _)| id).collect(),
            added: Vec::new(),
        }
    }

    fn computes(&self, e: &Expr) -> bool {
        e.columns().iter().all(|(id, _)| self.columns.contains(id))
    }
}

/// Whether a term is an equality whose operands each belong to one input.
fn is_key(term: &Expr, sides: &[Side]) -> bool {
    let is_of_one = |e: &Expr| sides.iter().any(|side| side.computes(e));
    matches!(term, Expr::Compare(CompareOp::Eq, ..)) && term.children().all(is_of_one)
}

/// The expression with a column in place of each largest part that has a call and belongs to one input.
fn lifted(graph: &mut Graph, e: Expr, sides: &mut [Side]) -> Result<Expr> {
    if !e.calls_routine() {
        return Ok(e);
    }
    if let Some(side) = sides.iter_mut().find(|side| side.computes(&e)) {
        let (id, data_type) = (graph.fresh(), e.data_type());
        side.added.push((id, e));
        return Ok(Expr::column(id, data_type));
    }
    match e {
        // A call below one of these may be guarded by a column of the other input.
        Expr::Routine { .. } | Expr::Case { .. } | Expr::Coalesce(..) | Expr::With(..) => Err(
            Failure::unsupported("calling a routine with columns from both sides of an outer join")
                .with_hint("Move the condition into a LATERAL subquery."),
        ),
        other => other.map_children(&mut |child| lifted(graph, child, sides)),
    }
}
