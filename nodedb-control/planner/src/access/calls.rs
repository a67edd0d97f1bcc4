//! Calls of routines that have one value for a whole statement.
//!
//! In `WHERE tenant = current_tenant()`, a stable function must give its value before the scan, so that an index can be
//! used. Such a call becomes a scalar subquery, which the executor evaluates first. Only whole terms of a condition and
//! their operands qualify: below `CASE` or `OR`, an early call could recurse without end.
//!
//! `embed()` cannot recurse, so it qualifies anywhere in a condition, an order or a select list. A vector index then gets a constant.
//! So do the words of a text search and the operands of a distance. Such an operand may also be computed from uncorrelated
//! subqueries, as the difference of two stored vectors is.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind, search};
use nodedb_expr::routine::{Internal, Language};

/// The column of such a subquery. It is replaced by its value before it could meet another.
const VALUE: ColumnId = ColumnId(u32::MAX);

pub(super) fn compute_once(rel: &mut Rel) {
    for input in rel.inputs_mut() {
        compute_once(input);
    }
    let is_condition = matches!(rel, Rel::Filter { .. } | Rel::Join { .. });
    let has_rows = match &*rel {
        Rel::Project { input, .. } => {
            !matches!(&**input, Rel::Values { columns, .. } if columns.is_empty())
        }
        other => is_condition || matches!(other, Rel::Sort { .. }),
    };
    for slot in rel.expressions_mut() {
        let has_routine = slot.calls_routine();
        if !has_routine && !slot.has_subquery() {
            continue;
        }
        let taken = std::mem::replace(slot, Expr::bool(true));
        let Ok(e) = taken.transform::<!>(&mut |mut part| {
            if let Expr::Subquery(subquery) = &mut part {
                compute_once(&mut subquery.rel);
            }
            if has_rows && (search::deferred(&part).is_some() || search::is_distance(&part)) {
                let is_distance = search::is_distance(&part);
                let qualifies =
                    |e: &Expr| is_fixed(e) || is_distance && is_computed_from_subqueries(e);
                return part.map_children(&mut |e| Ok(if qualifies(&e) { subquery(e) } else { e }));
            }
            let is_embed = matches!(&part, Expr::Routine { callee, .. }
                if callee.routine.language == Language::Internal(Internal::Embed));
            Ok(if has_rows && is_embed && is_fixed(&part) {
                subquery(part)
            } else {
                part
            })
        });
        *slot = match e {
            e if is_condition && has_routine => {
                Expr::all(e.conjuncts().into_iter().map(term).collect())
            }
            e => e,
        };
    }
}

fn term(e: Expr) -> Expr {
    let once = |e: Expr| if is_fixed(&e) { subquery(e) } else { e };
    match once(e) {
        e @ (Expr::Compare(..) | Expr::InArray(..) | Expr::InList(..)) => {
            let Ok(e) = e.map_children::<!>(&mut |operand| Ok(once(operand)));
            e
        }
        other => other,
    }
}

fn is_fixed(e: &Expr) -> bool {
    let varies = |part: &Expr| matches!(part, Expr::Column { .. } | Expr::Subquery(_));
    e.calls_routine() && !e.is_volatile() && !e.any(varies)
}

/// Whether `e` has one value for the statement, and is more than a cast of a subquery, which the executor folds itself.
fn is_computed_from_subqueries(e: &Expr) -> bool {
    let varies = |part: &Expr| match part {
        Expr::Subquery(own) => {
            own.operand.is_some()
                || !own.rel.outer_columns().is_empty()
                || is_in_recursion(&mut own.rel.clone(), &mut Vec::new())
        }
        other => matches!(other, Expr::Column { .. }),
    };
    match e {
        Expr::Cast { operand, .. } => is_computed_from_subqueries(operand),
        Expr::Subquery(_) => false,
        _ => e.has_subquery() && !e.is_volatile() && !e.any(varies),
    }
}

fn subquery(e: Expr) -> Expr {
    let columns = vec![(VALUE, e.data_type())];
    let rel = Rel::Project {
        input: Box::new(Rel::Values {
            columns: Vec::new(),
            rows: vec![Vec::new()],
        }),
        expressions: vec![(VALUE, e)],
    };
    Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        rel,
        columns,
        operand: None,
    }))
}
