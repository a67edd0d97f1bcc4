//! Calls of routines whose values an expression index has stored.
//!
//! A core cannot call a routine, so a condition with a call never reaches a scan. This pass puts the index's hidden column
//! in the place of the call before conditions are divided between control and the cores. It changes conditions, orders,
//! `min` and `max`. Other calls are made, as in PostgreSQL.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateKind, JoinKind, Rel, Scan};

use super::expression_index::IndexedExpressions;

/// A scan whose hidden columns an operator can read, and conditions that all of its rows satisfy there.
struct Indexed {
    scan: Scan,
    terms: Vec<Expr>,
}

/// Replaces the calls in conditions and orders by the hidden columns that hold their values.
pub(crate) fn read_from_indexes(rel: &mut Rel) {
    rewrite(rel);
}

/// Returns the scans whose hidden columns are right for each output row of `rel`.
fn rewrite(rel: &mut Rel) -> Vec<Indexed> {
    match rel {
        Rel::Scan(scan) if scan.computed.iter().any(|(_, e)| e.calls_routine()) => {
            let (scan, terms) = (scan.clone(), Vec::new());
            vec![Indexed { scan, terms }]
        }
        Rel::Limit { input, .. } => rewrite(input),
        Rel::Filter { input, predicate } => {
            let mut all = rewrite(input);
            for own in &mut all {
                own.terms.extend(predicate.clone().conjuncts());
            }
            in_condition(predicate, &all);
            all
        }
        Rel::Sort { input, keys } => {
            let Rel::Project { input, expressions } = &mut **input else {
                let all = rewrite(input);
                keys.iter_mut()
                    .for_each(|key| in_value(&mut key.expr, &all));
                return all;
            };
            let all = rewrite(input);
            for (id, e) in expressions.iter_mut() {
                if keys.iter().any(|key| key.expr.as_column() == Some(*id)) {
                    in_value(e, &all);
                }
            }
            Vec::new()
        }
        // The first entry of an index can answer `min` and `max`.
        Rel::Aggregate {
            input, aggregates, ..
        } => {
            let all = rewrite(input);
            for (_, call) in aggregates.iter_mut() {
                if matches!(call.kind, AggregateKind::Min | AggregateKind::Max) {
                    call.arguments.iter_mut().for_each(|e| in_value(e, &all));
                }
            }
            Vec::new()
        }
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => {
            let (mut left, right) = (rewrite(left), rewrite(right));
            in_condition(on, &left);
            in_condition(on, &right);
            // A function may have a value for the NULLs that an outer join adds.
            match kind {
                JoinKind::Inner => left.extend(right),
                JoinKind::Right => left = right,
                JoinKind::Full => left.clear(),
                JoinKind::Left | JoinKind::Semi | JoinKind::Anti | JoinKind::Single => {}
            }
            left
        }
        other => {
            other.inputs_mut().into_iter().for_each(read_from_indexes);
            Vec::new()
        }
    }
}

fn in_condition(condition: &mut Expr, all: &[Indexed]) {
    for own in all {
        let indexed = IndexedExpressions::of(&own.scan, &own.terms);
        let terms = condition.clone().conjuncts().into_iter();
        let terms = terms.map(|e| {
            if e.calls_routine() {
                indexed.term(e)
            } else {
                e
            }
        });
        *condition = Expr::all(terms.collect());
    }
}

fn in_value(e: &mut Expr, all: &[Indexed]) {
    for own in all {
        if e.calls_routine() {
            *e = IndexedExpressions::of(&own.scan, &own.terms).value(e.clone());
        }
    }
}
