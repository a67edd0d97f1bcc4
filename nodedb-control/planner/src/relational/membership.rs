//! Recognises subqueries that can be evaluated once, as a set of values that the cores test.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{Rel, Scan, Subquery, SubqueryKind};
use nodedb_types::key;

use super::search::columns_used;
use super::visible;

/// The only column of a subquery that is evaluated. No other column has this id.
pub const KEY: ColumnId = ColumnId(u32::MAX - 1);

/// The operand and the query of the distinct keys, if a condition over `input` says that the one is among the other.
pub fn membership(term: &Expr, input: &Rel) -> Option<(Expr, Subquery)> {
    let Expr::Subquery(subquery) = term else {
        return None;
    };
    let (operand, key, rel) = match subquery.kind {
        SubqueryKind::In | SubqueryKind::Any(CompareOp::Eq) => {
            let (id, data_type) = *subquery.columns.first()?;
            let key = Expr::column(id, data_type);
            (subquery.operand.clone()?, key, subquery.rel.clone())
        }
        SubqueryKind::Exists => decorrelated(&subquery.rel, input)?,
        _ => return None,
    };
    let data_type = key.data_type();
    let mut keys = distinct_values(rel, key);
    // Without its equality, an `EXISTS` would call routines for more rows.
    let called = if subquery.kind == SubqueryKind::Exists {
        term
    } else {
        &operand
    };
    let is_apart = key::is_key_type(&data_type)
        && !operand.has_subquery()
        && !term.is_volatile()
        && !called.calls_routine()
        && keys.rel.outer_columns().is_empty()
        && !is_in_recursion(&mut keys.rel, &mut Vec::new());
    is_apart.then_some((operand, keys))
}

/// Builds the subquery `SELECT DISTINCT value FROM rows`.
pub fn distinct_values(rows: Rel, value: Expr) -> Subquery {
    let columns = vec![(KEY, value.data_type())];
    let input = Box::new(Rel::Project {
        input: Box::new(rows),
        expressions: vec![(KEY, value)],
    });
    Subquery {
        kind: SubqueryKind::In,
        rel: Rel::Distinct {
            input,
            on: None,
            order: Vec::new(),
        },
        columns,
        operand: None,
    }
}

/// The query of an `EXISTS` without its equality with the columns of `outer`: the two sides of that, and the rest.
fn decorrelated(rel: &Rel, outer: &Rel) -> Option<(Expr, Expr, Rel)> {
    let (input, predicate) = match rel {
        Rel::Project { input, .. } => return decorrelated(input, outer),
        Rel::Filter { input, predicate } => (input.clone(), predicate),
        _ => return None,
    };
    let around = visible(outer);
    let is_outer = |e: &Expr| {
        let used = e.columns();
        let is_around = |id: &ColumnId| around.iter().any(|(known, _)| known == id);
        !used.is_empty() && used.iter().all(|(id, _)| is_around(id))
    };
    let mut terms = predicate.clone().conjuncts();
    let (at, operand, key) = terms.iter().enumerate().find_map(|(at, term)| match term {
        Expr::Compare(CompareOp::Eq, l, r) if is_outer(l) => Some((at, l.clone(), r.clone())),
        Expr::Compare(CompareOp::Eq, l, r) if is_outer(r) => Some((at, r.clone(), l.clone())),
        _ => None,
    })?;
    terms.remove(at);
    let operand = operand.replace(&|e| match e {
        Expr::Column { id, data_type, .. } => Some(Expr::column(*id, *data_type)),
        _ => None,
    });
    let predicate = Expr::all(terms);
    Some((operand, *key, Rel::Filter { input, predicate }))
}

/// Whether the subqueries of a row policy should run before its table is read. Its constants must not be folded yet.
///
/// A join cannot drive a policy such as `owner = auth.uid() OR id IN (SELECT …)`, so all hidden rows would leave the cores.
/// With the values of its subqueries, indexes can answer it. The choice does not depend on any rows (S1).
pub fn is_policy_of_sets(scan: &Scan, policy: &Expr) -> bool {
    let terms = policy.clone().conjuncts();
    let has_choice = |e: &Expr| matches!(e, Expr::Or(_)) && e.has_subquery();
    if !terms.iter().any(has_choice) {
        return false;
    }
    let table = Rel::Scan(scan.clone());
    terms.iter().all(|e| has_only_sets(e, &table, true))
}

/// Whether the cores can test `e` once they have some values and small sets. `is_term` says that unknown counts as false.
fn has_only_sets(e: &Expr, table: &Rel, is_term: bool) -> bool {
    match e {
        _ if e.runs_on_cores() => true,
        _ if e.is_volatile() => false,
        _ if columns_used(e).is_empty() => true,
        Expr::Subquery(_) => {
            is_term && membership(e, table).is_some_and(|(_, keys)| is_selective(&keys.rel))
        }
        Expr::And(terms) | Expr::Or(terms) => {
            terms.iter().all(|own| has_only_sets(own, table, is_term))
        }
        Expr::Case { .. }
        | Expr::Coalesce(..)
        | Expr::With(..)
        | Expr::Routine { .. }
        | Expr::Access { .. } => false,
        _ => e.children().all(|own| has_only_sets(own, table, false)),
    }
}

/// Whether a query probably has few rows: it reads no table, or it compares a column with a computed value, such as the
/// subject. A literal, as in `state = 'published'`, often selects most rows.
fn is_selective(rel: &Rel) -> bool {
    let is_computed = |e: &Expr| {
        e.columns().is_empty()
            && e.any(|part| {
                !matches!(
                    part,
                    Expr::Constant(..) | Expr::Cast { .. } | Expr::Unknown(_)
                )
            })
    };
    let fixes_column = |e: &Expr| matches!(e, Expr::Compare(CompareOp::Eq, l, r) if is_computed(l) != is_computed(r));
    !rel.any_operator(&|own| matches!(own, Rel::Scan(_)))
        || rel.any_operator(&|own| own.expressions().into_iter().any(|e| e.any(fixes_column)))
}
