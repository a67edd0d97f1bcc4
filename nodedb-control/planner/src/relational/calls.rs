//! Moves calls of routines into projections and filters, the operators that can await them.
//!
//! Groupings and windows get such columns from [`super::operands`]. This pass, the last one, does the same for sorts,
//! set-returning functions and joins.
//!
//! A call with columns from both sides of an inner join moves above it. Any other join with such a call numbers its rows,
//! finds the matching pairs with an inner join, and then joins by these numbers.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::{DataType, Failure, Result, Value};

use super::graph::{Graph, extend, filter, join, kept, one_row, substituted, visible};
use super::unnest::row_number;
use crate::access::stored_calls::read_from_indexes;

pub(super) fn lift(graph: &mut Graph) -> Result<()> {
    for part in 0..graph.parts.len() {
        let mut rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        read_from_indexes(&mut rel);
        rewrite(graph, &mut rel)?;
        graph.parts[part].rel = rel;
    }
    let mut root = std::mem::replace(&mut graph.root, one_row());
    read_from_indexes(&mut root);
    rewrite(graph, &mut root)?;
    graph.root = root;
    Ok(())
}

fn rewrite(graph: &mut Graph, rel: &mut Rel) -> Result<()> {
    for input in rel.inputs_mut() {
        rewrite(graph, input)?;
    }
    lift_own(graph, rel)
}

/// Moves the calls of one operator.
fn lift_own(graph: &mut Graph, rel: &mut Rel) -> Result<()> {
    if !rel.expressions().into_iter().any(Expr::calls_routine) {
        return Ok(());
    }
    let mut above = Vec::new();
    match rel {
        Rel::Sort { .. } | Rel::Expand { .. } | Rel::Join { .. } | Rel::Mark { .. } => {}
        _ => return Ok(()),
    }
    let mut sides: Vec<Side> = rel.inputs().into_iter().map(Side::of).collect();
    let is_inner = matches!(
        rel,
        Rel::Join {
            kind: JoinKind::Inner,
            ..
        }
    );
    if let Rel::Join { on, .. } | Rel::Mark { on, .. } = &*rel
        && !is_inner
        && needs_pairs(on, &sides)
    {
        join_by_numbers(graph, rel)?;
        return lift_own(graph, rel);
    }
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

/// Whether a call in a join condition needs columns of both sides, or is guarded by a column of the other side.
fn needs_pairs(e: &Expr, sides: &[Side]) -> bool {
    e.calls_routine()
        && !sides.iter().any(|side| side.computes(e))
        && (is_opaque(e) || e.children().any(|child| needs_pairs(child, sides)))
}

/// Whether the operands of a node cannot be computed ahead of it for all rows.
fn is_opaque(e: &Expr) -> bool {
    matches!(
        e,
        Expr::Routine { .. }
            | Expr::Case { .. }
            | Expr::Coalesce(..)
            | Expr::With(..)
            | Expr::Or(_)
    ) || e.tried().is_some()
}

/// Numbers the rows of `side` and makes it a shared part. Returns the number, and a second reader of the part with its
/// number. `on` is changed to refer to the columns of that reader.
fn numbered(graph: &mut Graph, side: &mut Rel, on: &mut Expr) -> (Expr, Rel, ColumnId) {
    let (id, input) = (graph.fresh(), Box::new(std::mem::replace(side, one_row())));
    let calls = vec![(id, row_number(Vec::new(), Vec::new()))];
    let part = graph.share(Rel::Window { input, calls });
    *side = graph.read(part);
    let own = graph.parts[part].columns.clone();
    let columns = graph.fresh_for(&own);
    let pairs = own.iter().zip(&columns);
    let meanings = Vec::from_iter(pairs.map(|(old, new)| (old.0, Expr::column(new.0, new.1))));
    *on = substituted(std::mem::replace(on, Expr::bool(true)), &meanings);
    let copied = columns[columns.len() - 1].0;
    (
        Expr::column(id, DataType::Int8),
        Rel::Shared { part, columns },
        copied,
    )
}

fn has_number(number: Expr, other: ColumnId) -> Expr {
    let other = Expr::column(other, DataType::Int8);
    Expr::Compare(CompareOp::Eq, Box::new(number), Box::new(other))
}

/// Replaces the condition of an outer, semi, anti or mark join by an equality of row numbers.
fn join_by_numbers(graph: &mut Graph, rel: &mut Rel) -> Result<()> {
    let is_full = matches!(
        rel,
        Rel::Join {
            kind: JoinKind::Full,
            ..
        }
    );
    let (preserved, other, on) = match rel {
        Rel::Join {
            kind: JoinKind::Right,
            left,
            right,
            on,
        } => (right, left, on),
        Rel::Join {
            left, right, on, ..
        }
        | Rel::Mark {
            left, right, on, ..
        } => (left, right, on),
        _ => return Ok(()),
    };
    let (number, copy, copied) = numbered(graph, preserved, on);
    let matches =
        |graph: &mut Graph, rows: Rel, on: &Expr, mut shown: Vec<(ColumnId, DataType)>| {
            let mut pairs = join(JoinKind::Inner, copy, rows, vec![on.clone()]);
            lift_own(graph, &mut pairs)?;
            shown.push((copied, DataType::Int8));
            Ok::<_, Failure>(Rel::Project {
                input: Box::new(pairs),
                expressions: kept(&shown),
            })
        };
    if is_full {
        let (other_number, rows, other_copied) = numbered(graph, other, on);
        let pairs = matches(graph, rows, on, vec![(other_copied, DataType::Int8)])?;
        let own = std::mem::replace(&mut **preserved, one_row());
        **preserved = join(JoinKind::Left, own, pairs, vec![has_number(number, copied)]);
        *on = has_number(other_number, other_copied);
    } else {
        let rows = std::mem::replace(&mut **other, one_row());
        let shown = visible(&rows);
        **other = matches(graph, rows, on, shown)?;
        *on = has_number(number, copied);
    }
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
    if is_opaque(&e) {
        Err(Failure::unsupported(
            "calling a routine with columns from both sides of this join",
        ))
    } else {
        e.map_children(&mut |child| lifted(graph, child, sides))
    }
}

/// Empties the inputs of an operator that call routines, if its condition is constantly false or NULL. As in PostgreSQL, their
/// calls are not made.
pub(super) fn drop_unneeded(rel: &mut Rel) {
    fn is_never(e: &Expr) -> bool {
        match e {
            Expr::And(terms) => terms.iter().any(is_never),
            _ => matches!(e.constant(), Some(Value::Null | Value::Bool(false))),
        }
    }
    let unneeded = match rel {
        Rel::Filter { input, predicate } if is_never(predicate) => [Some(input), None],
        Rel::Join {
            kind,
            left,
            right,
            on,
        } if is_never(on) => [
            matches!(kind, JoinKind::Inner | JoinKind::Right).then_some(left),
            matches!(kind, JoinKind::Inner | JoinKind::Left).then_some(right),
        ],
        _ => [None, None],
    };
    for input in unneeded.into_iter().flatten() {
        if input.calls_routine() {
            let (columns, rows) = (visible(input), Vec::new());
            **input = Rel::Values { columns, rows };
        }
    }
}

/// Applies [`drop_unneeded`] to a whole tree.
pub(super) fn drop_all_unneeded(rel: &mut Rel) {
    drop_unneeded(rel);
    rel.inputs_mut().into_iter().for_each(drop_all_unneeded);
}
