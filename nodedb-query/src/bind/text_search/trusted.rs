//! The rows that a text score counts in a routine or a view that a restricted session uses with its owner's rights (S1).
//!
//! The conditions of such a query may be all that hides the rows of other subjects, and the statistics of the whole table would
//! tell about their words. So a score counts only the rows that satisfy the conditions of `WHERE` and of inner joins. Searches
//! hide nothing, and are left out.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Extra, JoinKind, Rel, Scan};
use nodedb_planner::relational::search::{columns_used, is_repeatable_under_policies};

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

fn join_conditions(rel: &Rel) -> Vec<Expr> {
    let Rel::Join { kind, on, .. } = rel else {
        return Vec::new();
    };
    let own = (*kind == JoinKind::Inner).then(|| on.clone().conjuncts());
    let below = rel.inputs().into_iter().flat_map(join_conditions);
    own.into_iter().flatten().chain(below).collect()
}

/// Whether `rel` only joins tables and single rows by their columns. Such a join is taken to hide nothing.
fn is_plain_join(rel: &Rel) -> bool {
    let is_key = |term: &Expr| match term {
        Expr::Compare(_, a, b) => a.as_column().and(b.as_column()).is_some(),
        other => matches!(other, Expr::Constant(..)),
    };
    match rel {
        Rel::Join { on, .. } => {
            on.clone().conjuncts().iter().all(is_key) && rel.inputs().into_iter().all(is_plain_join)
        }
        Rel::Project { input, .. } => is_plain_join(input),
        Rel::Values { rows, .. } => rows.len() == 1,
        other => matches!(other, Rel::Scan(_)),
    }
}

impl Searches {
    /// Whether a condition can hide rows, and can be tested before any score is computed.
    fn hides(&self, term: &Expr) -> bool {
        let used = columns_used(term);
        let is_used = |own: &&Extra| used.iter().any(|(id, _)| *id == own.column);
        let searches = Vec::from_iter(self.extras.values().flatten().filter(is_used));
        searches.len() < used.len()
            && searches.iter().all(|own| !own.function.is_score)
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
        let scans = searchable(from);
        if scans.is_empty() {
            return;
        }
        let mut terms = condition.map_or(Vec::new(), |own| own.clone().conjuncts());
        terms.retain(|own| self.searches.hides(own));
        let can_copy = matches!(from, Rel::Join { .. })
            && from.outer_columns().is_empty()
            && !self.searches.are_in(from);
        for scan in scans {
            let is_own = |term: &Expr| {
                let extras = self.searches.extras.get(&scan.id).into_iter().flatten();
                let known = Vec::from_iter(extras.map(|own| own.column));
                let mut used = columns_used(term).into_iter();
                used.all(|(id, _)| scan.columns.contains(&id) || known.contains(&id))
            };
            let mut own = join_conditions(from);
            own.retain(|term| self.searches.hides(term));
            own.extend(terms.iter().cloned());
            own.retain(is_own);
            let needs_join = !is_plain_join(from) || !terms.iter().all(is_own);
            let joined = (can_copy && needs_join).then(|| Rel::Filter {
                input: Box::new(from.clone()),
                predicate: Expr::all(terms.clone()),
            });
            let joined = joined.filter(is_repeatable_under_policies);
            let counted = joined.and_then(|rel| key_among(self, scan, rel));
            if let Some(mut counted) = counted.or((!own.is_empty()).then(|| Expr::all(own))) {
                self.attach_extras_in(&mut counted);
                self.searches.narrow(scan.id, &counted);
            }
        }
    }
}
