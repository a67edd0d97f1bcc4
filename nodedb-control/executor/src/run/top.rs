//! Tells the scans below a sort with a limit which rows the sort will keep ([`Top`]).
//!
//! The cores then send only their best rows. The sort stays, so the result does not depend on whether a core uses the
//! hint. The hint passes projections and `UNION ALL`, and so reaches each partition of a table.

use std::sync::Arc;

use nodedb_bridge::plan::{Operand, Top};
use nodedb_expr::expr::compiled::Compiled;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::{is_float, is_its_key};
use nodedb_expr::rel::{Rel, Scan, SetKind, SortKey};
use nodedb_types::datatype::Physical;
use nodedb_types::schema::ColumnOrder;

use super::scan::is_for_cores;

/// The most terms of an order that the cores compare.
const TERMS_MAX: usize = 16;

/// Returns a copy of `rel` whose scans know that only its first `rows` rows in the order `keys` are wanted. Returns
/// `None` if no scan can know that.
pub(super) fn hinted(rel: &Rel, keys: &[SortKey], rows: usize) -> Option<Rel> {
    if keys.len() > TERMS_MAX {
        return None;
    }
    match rel {
        Rel::Scan(scan) => {
            let top = top_of(scan, keys, rows)?;
            let mut scan = scan.clone();
            scan.hints.top = Some(Arc::new(top));
            Some(Rel::Scan(scan))
        }
        Rel::Filter { input, predicate } => {
            let Rel::Scan(scan) = &**input else {
                return None;
            };
            let input = Box::new(hinted(input, keys, rows)?);
            // A condition that is tested later could reject the best rows.
            let terms = predicate.clone().conjuncts();
            terms
                .iter()
                .all(|e| is_for_cores(scan, e))
                .then(|| Rel::Filter {
                    input,
                    predicate: predicate.clone(),
                })
        }
        // Volatile calls and routines must run for all rows.
        Rel::Project { input, expressions }
            if expressions.iter().all(|(_, e)| e.runs_on_cores()) =>
        {
            Some(Rel::Project {
                input: Box::new(hinted(input, &keys_below(keys, expressions)?, rows)?),
                expressions: expressions.clone(),
            })
        }
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            left,
            right,
            columns,
        } => {
            let side = |side: &Rel| {
                let pairs = columns.iter().zip(side.columns());
                let meaning = pairs.map(|((id, of), (own, own_type))| {
                    (*of == own_type).then(|| (*id, Expr::column(own, own_type)))
                });
                let meaning = meaning.collect::<Option<Vec<_>>>()?;
                hinted(side, &keys_below(keys, &meaning)?, rows)
            };
            let (first, second) = (side(left), side(right));
            (first.is_some() || second.is_some()).then(|| Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                left: first.map_or_else(|| left.clone(), Box::new),
                right: second.map_or_else(|| right.clone(), Box::new),
                columns: columns.clone(),
            })
        }
        _ => None,
    }
}

/// Replaces the columns in `keys` with the expressions that compute them. Returns `None` if that would put a computation
/// inside another, because nested projections could then double the size of a key with each level.
fn keys_below(keys: &[SortKey], meaning: &[(ColumnId, Expr)]) -> Option<Vec<SortKey>> {
    let meaning_of = |part: &Expr| match part {
        Expr::Column { id, .. } => {
            let found = meaning.iter().find(|(known, _)| known == id);
            found.map(|(_, e)| e)
        }
        _ => None,
    };
    let is_column = |e: &Expr| matches!(e, Expr::Column { .. });
    let is_computed = |part: &Expr| meaning_of(part).is_some_and(|e| !is_column(e));
    let is_nested = |key: &SortKey| !is_column(&key.expr) && key.expr.any(is_computed);
    if keys.iter().any(is_nested) {
        return None;
    }
    let below = |key: &SortKey| SortKey {
        expr: key.expr.clone().replace(&|part| meaning_of(part).cloned()),
        ..*key
    };
    Some(keys.iter().map(below).collect())
}

fn top_of(scan: &Scan, keys: &[SortKey], rows: usize) -> Option<Top> {
    // Hidden rows would decide for which rows an expression is evaluated, and so which errors occur (S1).
    if scan.hints.is_oblivious {
        return None;
    }
    let (mut terms, mut ends_with_hidden_key) = (Vec::new(), false);
    for key in keys.iter().filter(|key| key.expr.constant().is_none()) {
        if key.expr.as_column() == Some(scan.identity[3]) {
            if key.descending || scan.collection.has_key() {
                return None;
            }
            // Keys are unique, so later terms decide nothing.
            ends_with_hidden_key = true;
            break;
        }
        let order = ColumnOrder {
            descending: key.descending,
            nulls_first: key.nulls_first,
        };
        terms.push((operand_of(scan, &key.expr)?, order));
    }
    (!terms.is_empty()).then_some(Top {
        terms,
        ends_with_hidden_key,
        rows,
    })
}

/// Returns how a core gets the values of a term, if it can sort them as [`super::sort::sort`] does.
fn operand_of(scan: &Scan, e: &Expr) -> Option<Operand> {
    use Physical::{
        Bool, Date, Float4, Float8, Int2, Int4, Int8, Numeric, Text, Timestamp, TimestampTz, Uuid,
    };
    let data_type = e.data_type();
    let is_column = matches!(e, Expr::Column { .. });
    let is_supported = match data_type.physical() {
        Bool | Int2 | Int4 | Int8 | Float4 | Float8 | Numeric(Some(_)) => true,
        Date | Timestamp | TimestampTz | Uuid => true,
        Text => is_column,
        _ => false,
    };
    if !(is_supported && e.runs_on_cores() && (is_its_key(data_type) || is_float(data_type))) {
        return None;
    }
    match e {
        Expr::Column { id, .. } => scan.position(*id).map(Operand::Column),
        // This fails if the expression reads anything but the table's columns.
        _ => Some(Operand::Expression(Arc::new(Compiled::new(e, scan).ok()?))),
    }
}
