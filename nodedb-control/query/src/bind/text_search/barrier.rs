//! The rows that a text score counts above a security barrier: those of its table that the view returns (S1).
//!
//! If the view only filters one table, they are the rows that satisfy its conditions. Otherwise they are the rows whose keys
//! a copy of the view's query returns.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{Rel, Scan, SetKind};
use nodedb_planner::relational::search::{columns_used, is_repeatable_under_policies};

use super::text_indexes;
use crate::bind::select::search::key_among;
use crate::bind::state::Statement;

/// Whether `rel` is the filter with the row policies of its table.
fn is_policy(rel: &Rel) -> bool {
    matches!(rel, Rel::Filter { input, .. } if matches!(&**input, Rel::Scan(scan) if scan.is_fenced || scan.allowed.is_some()))
}

impl Statement {
    /// Records the query of a view with a security barrier.
    pub(in crate::bind) fn note_barrier(&mut self, view: &Rel) {
        let mut top = view;
        while let Rel::Project { input, .. } | Rel::Sort { input, .. } = top {
            top = input;
        }
        match top {
            Rel::SetOperation {
                kind: SetKind::Union,
                all: true,
                left,
                right,
                ..
            } => {
                self.note_barrier(left);
                self.note_barrier(right);
            }
            _ => self.note_shown(view, view.base_table().map(|_| Vec::new()), Some(view)),
        }
    }

    /// Records the rows that a write through a security barrier can change. They lack their row policies, so they must not
    /// be copied.
    pub(in crate::bind) fn note_written_barrier(&mut self, rows: &Rel) {
        self.note_shown(rows, rows.base_table().map(|_| Vec::new()), None);
    }

    /// `terms` has the conditions above `rel`, if they alone decide which rows are shown. `view` is the query to copy.
    fn note_shown(&mut self, rel: &Rel, mut terms: Option<Vec<Expr>>, mut view: Option<&Rel>) {
        match (rel, &mut terms) {
            (Rel::Scan(scan), _) if text_indexes(scan).next().is_some() => {
                self.note_counted(scan, terms.take(), view)
            }
            // Another reference may compute the scores.
            (Rel::Materialized { .. }, _) => view = None,
            // Row policies restrict the statistics by themselves.
            _ if is_policy(rel) => {}
            (Rel::Filter { predicate, .. }, Some(all)) => all.insert(0, predicate.clone()),
            // The conditions above an inner barrier must not see the rows that it hides.
            (Rel::Limit { input, .. }, Some(all)) => {
                let is_fenced = input.base_table().is_some_and(|scan| scan.is_fenced);
                let is_of_policy = view.is_some() && is_policy(input) && is_fenced;
                if !is_of_policy && !all.iter().all(Expr::is_leakproof) {
                    terms = None
                }
            }
            _ => {}
        }
        for input in rel.inputs() {
            self.note_shown(input, terms.clone(), view);
        }
    }

    fn note_counted(&mut self, scan: &Scan, terms: Option<Vec<Expr>>, view: Option<&Rel>) {
        if matches!(self.searches.counted.get(&scan.id), Some(Err(_))) {
            return;
        }
        let is_of_row = |e: &Expr| {
            columns_used(e)
                .iter()
                .all(|(id, _)| scan.columns.contains(id))
        };
        let mut shown = terms.map(Expr::all).filter(is_of_row).or_else(|| {
            // The copy must choose the same rows as the view.
            let rows = view
                .filter(|own| is_repeatable_under_policies(own))?
                .clone();
            key_among(self, scan, rows)
        });
        // Searches that are bound later must not reach the copy.
        shown.iter_mut().for_each(|e| self.attach_extras_in(e));
        self.searches
            .counted
            .insert(scan.id, shown.ok_or("through this security barrier"));
    }
}
