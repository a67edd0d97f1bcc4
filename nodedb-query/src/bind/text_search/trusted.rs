//! The rows that a text score counts in a routine or a view that a restricted session uses with its owner's rights (S1).
//!
//! The conditions of such a query may be all that hides the rows of other subjects, and the statistics of the whole table would
//! tell about their words. So a score counts only the rows that satisfy the conditions of `WHERE` and of inner joins. Searches
//! hide nothing, and are left out. If these rows cannot be found before the scores are computed, the scores count no rows at
//! all: every word then has the same weight.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::search::deferred;
use nodedb_expr::rel::{Extra, JoinKind, Rel, Scan};
use nodedb_planner::relational::fail_closed::FailClosed;
use nodedb_planner::relational::search::{columns_used, is_repeatable_under_policies};
use nodedb_types::DataType;

use super::{Searches, text_indexes};
use crate::bind::select::search::key_among;
use crate::bind::state::Statement;

/// The scans in `rel` that have a full-text index. Those below a limit are left out, because their scores choose its rows.
fn searchable(rel: &Rel) -> Vec<&Scan> {
    match rel {
        Rel::Scan(scan) => Vec::from_iter(text_indexes(scan).next().map(|_| scan)),
        Rel::Limit { .. } | Rel::Materialized { .. } => Vec::new(),
        _ => rel.inputs().into_iter().flat_map(searchable).collect(),
    }
}

fn contains(rel: &Rel, scan: &Scan) -> bool {
    rel.any_operator(&|own| matches!(own, Rel::Scan(own) if own.id == scan.id))
}

/// What the joins of a `FROM` clause require of the rows of one scan.
#[derive(Default)]
struct Joins {
    /// Their conditions, except for comparisons of two columns, which are taken to hide nothing.
    terms: Vec<Expr>,
    /// Whether one of them has an input that chooses rows, such as a subquery with a `WHERE` or a set-returning function.
    has_choice: bool,
}

impl Joins {
    fn add(&mut self, rel: &Rel, scan: &Scan) {
        match rel {
            Rel::Join {
                kind: JoinKind::Left,
                left: kept,
                ..
            }
            | Rel::Join {
                kind: JoinKind::Right,
                right: kept,
                ..
            } if contains(kept, scan) => self.add(kept, scan),
            Rel::Join {
                kind,
                left,
                right,
                on,
            } => {
                let is_of_keys = |term: &Expr| matches!(term, Expr::Compare(_, a, b) if [a, b].iter().all(|side| is_stored(rel, side)));
                let terms = on.clone().conjuncts().into_iter();
                self.terms
                    .extend(terms.filter(|own| *kind != JoinKind::Full && !is_of_keys(own)));
                self.add(left, scan);
                self.add(right, scan);
            }
            Rel::Project { input, .. } if !contains(rel, scan) => self.add(input, scan),
            Rel::Values { rows, .. } if rows.len() == 1 => {}
            Rel::Scan(_) => {}
            // A subquery with the scan has been recorded by itself.
            _ => self.has_choice |= !contains(rel, scan),
        }
    }
}

/// Whether `e` is a column of a table in `rel`, and not a computed value such as the subject.
fn is_stored(rel: &Rel, e: &Expr) -> bool {
    let Expr::Column { id, .. } = e else {
        return false;
    };
    rel.any_operator(&|own| matches!(own, Rel::Scan(scan) if scan.columns.contains(id)))
}

impl Searches {
    /// Whether a condition can hide rows, because it is more than a search or a test of a score.
    fn hides(&self, term: &Expr) -> bool {
        let is_plain = |(id, _): &(ColumnId, DataType)| !self.queries.contains_key(id);
        match term {
            _ if deferred(term).is_some() => false,
            Expr::Column { .. } | Expr::Subquery(_) => columns_used(term).iter().any(is_plain),
            _ => term.children().any(|own| self.hides(own)),
        }
    }

    /// Whether a condition can be tested before any score is computed.
    fn is_countable(&self, term: &Expr) -> bool {
        let used = columns_used(term);
        let is_used = |own: &Extra| used.iter().any(|(id, _)| *id == own.column);
        let mut searches = self.extras.values().flatten();
        !searches.any(|own| own.function.is_score && is_used(own))
            && !term.is_volatile()
            && !term.any(|e| matches!(e, Expr::Column { outer: true, .. }))
    }

    /// Whether a copy of `rel` would repeat a search.
    fn are_in(&self, rel: &Rel) -> bool {
        let mut used = rel.expressions().into_iter().flat_map(columns_used);
        used.any(|(id, _)| self.queries.contains_key(&id))
            || rel.inputs().into_iter().any(|input| self.are_in(input))
    }

    /// Makes the scores of a scan, also those that are bound already, count only rows that satisfy `condition` too.
    fn narrow(&mut self, scan: u32, condition: &Expr) {
        let narrowed = |old: Option<Expr>| {
            Expr::all(
                old.into_iter()
                    .chain([condition.clone()])
                    .collect::<Vec<_>>(),
            )
        };
        let counted = self.counted.remove(&scan).transpose().map(narrowed);
        self.counted.insert(scan, counted);
        let extras = self.extras.get_mut(&scan).into_iter().flatten();
        for own in extras.filter(|own| own.function.is_score) {
            own.counted = Some(narrowed(own.counted.take()));
        }
    }
}

impl Statement {
    /// Records the `FROM` clause and the `WHERE` condition of such a query.
    pub(in crate::bind) fn note_trusted_query(&mut self, from: &Rel, condition: Option<&Expr>) {
        for scan in searchable(from) {
            if let Some(mut counted) = self.counted_rows(scan, from, condition) {
                self.attach_extras_in(&mut counted);
                self.searches.narrow(scan.id, &counted);
            }
        }
    }

    /// Returns the condition for the rows of `scan` that its scores may count, or `None` if the query hides no row.
    fn counted_rows(&mut self, scan: &Scan, from: &Rel, condition: Option<&Expr>) -> Option<Expr> {
        let mut joins = Joins::default();
        joins.add(from, scan);
        let mut terms = condition.map_or(Vec::new(), |own| own.clone().conjuncts());
        terms.retain(|own| self.searches.hides(own));
        joins.terms.retain(|own| self.searches.hides(own));
        let all = [joins.terms, terms.clone()].concat();
        if !all.iter().all(|own| self.searches.is_countable(own)) {
            return Some(Expr::bool(false));
        }
        let extras = self.searches.extras.get(&scan.id).into_iter().flatten();
        let known = Vec::from_iter(extras.map(|own| own.column));
        let mut used = all.iter().flat_map(columns_used);
        let is_of_row = used.all(|(id, _)| scan.columns.contains(&id) || known.contains(&id));
        let can_copy = matches!(from, Rel::Join { .. })
            && from.outer_columns().is_empty()
            && !self.searches.are_in(from);
        // The query itself tests only the rows that its search has found, so the others must not make it fail.
        let mut unfailing =
            |terms| FailClosed(&mut || self.column_id()).condition(Expr::all(terms));
        if is_of_row && !joins.has_choice {
            return (!all.is_empty()).then(|| unfailing(all));
        }
        let joined = can_copy.then(|| Rel::Filter {
            input: Box::new(from.clone()),
            predicate: unfailing(terms),
        });
        let joined = joined.filter(is_repeatable_under_policies);
        Some(
            joined
                .and_then(|rel| key_among(self, scan, rel))
                .unwrap_or(Expr::bool(false)),
        )
    }
}
