//! Decides how a write is carried out if it calls routines.
//!
//! * If the table's generated columns or constraints call one, control computes the rows, because a core cannot wait.
//! * A volatile routine sees the rows that its statement has written so far. If it can use the table, the rows are
//!   therefore written one at a time. Otherwise nobody can tell, and they are written in batches.
//! * The same holds if the input has effects, and triggers, `ON CONFLICT` or `RETURNING` can see them.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::Scan;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::routine::{CallOrigin, Routine};
use nodedb_planner::plan::Command;
use nodedb_planner::plan::trigger::Triggers;
use nodedb_types::Result;
use nodedb_types::trigger::{Event, Timing};

use super::conflict::Action;
use super::{WriteKind, WriteTemplate, with_generated};
use crate::bind::routine::reach::{may_see, may_see_effects};
use crate::bind::{Binder, domain};

/// What the routines that a write calls mean for its execution.
#[derive(Clone, Default)]
pub(super) struct Calls {
    /// A generated column or a constraint calls a routine.
    pub in_rules: bool,
    /// The input calls a volatile routine that can see the table, or has effects that the write can see.
    pub is_paced: bool,
    /// The rows must be written one at a time, even if no trigger asks for that.
    pub is_row_by_row: bool,
    /// The conditions of the columns' domains that a row must pass before its triggers.
    pub domains: Vec<(String, Expr)>,
}

/// Whether the table or one of its partitions has a `BEFORE` row trigger that may notice the effects of a write's input.
/// `event` is set if the write has only that one.
pub(super) fn is_watched(binder: &Binder<'_>, scan: &Scan, event: Option<Event>) -> bool {
    let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
    let tables = leaves.map(|leaf| &leaf.scan).chain([scan]);
    let triggers = tables.flat_map(|own| &own.collection.triggers);
    let mut triggers = Vec::from_iter(triggers.map(|own| &**own));
    triggers.retain(|own| {
        let has_event = event.is_none_or(|event| own.events.contains(&event));
        own.timing == Timing::Before && own.is_per_row && has_event
    });
    may_see_effects(binder.context, &triggers)
}

impl WriteTemplate {
    /// Has the domains checked before `BEFORE` and `INSTEAD OF` triggers too. A trigger may rely on them, and never store
    /// the row (S1).
    pub(super) fn note_domains(&mut self, binder: &mut Binder<'_>) -> Result<()> {
        let table = &self.collection;
        let is_early = self
            .triggers
            .as_deref()
            .is_some_and(Triggers::is_row_by_row);
        if !is_early || self.command == Command::Delete {
            return Ok(());
        }
        let is_assigned = |at: usize| match &self.kind {
            WriteKind::Change { assignments, .. } => {
                assignments.iter().flatten().any(|own| own.0 == at)
            }
            _ => true,
        };
        for (at, column) in table
            .shown()
            .filter(|(at, own)| !own.is_generated && is_assigned(*at))
        {
            let value = Expr::column(self.columns[at], column.data_type);
            let checked = domain::in_column(binder, value, column.declared())?;
            if checked.as_column().is_none() {
                (self.calls.domains).push((column.name.clone(), domain::evaluated(checked)));
            }
        }
        Ok(())
    }

    /// Whether the input has effects, such as the `nextval` of a default, and the write runs something for each row that
    /// can see them. PostgreSQL computes a row only when the one before is written. `target` is the scan of the table.
    pub(super) fn interleaves_effects(&self, binder: &Binder<'_>, target: &Scan) -> bool {
        let calls = &binder.statement.calls;
        if !calls.sequences && !calls.routines {
            return false;
        }
        let event = match &self.kind {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                conflict.assigned().is_empty().then_some(Event::Insert)
            }
            _ => None,
        };
        let has_triggers = self
            .triggers
            .as_deref()
            .is_some_and(Triggers::is_row_by_row)
            || target.partitions.is_some() && is_watched(binder, target, event);
        let mut later = Vec::new();
        if let WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } = &self.kind
            && let Action::Update { update, .. } = &conflict.action
        {
            let values = update.assignments.iter().map(|(_, e)| e);
            later.extend(values.chain(&update.condition));
        }
        if let Some(calls) = self.returning.as_ref().and_then(|own| own.calls.as_ref()) {
            later.extend(calls.expressions().iter());
        }
        let observes = |e: &&Expr| e.sequence_calls() > 0 || e.laziness() != Laziness::Never;
        let is_one_row = matches!(&self.kind, WriteKind::Rows { rows, .. } if rows.len() == 1);
        if !has_triggers && (is_one_row || !later.iter().any(observes)) {
            return false;
        }
        let (rel, values) = self.reads();
        rel.is_some_and(|own| own.laziness() != Laziness::Never) || values.iter().any(observes)
    }

    /// Fills in `self.calls`. `is_paced` is set if the write interleaves effects, and for the write of a partition if it is
    /// for the write of its table.
    pub(super) fn note_calls(&mut self, binder: &Binder<'_>, is_paced: bool) {
        self.calls.is_paced = is_paced;
        if !binder.statement.calls.routines && !is_paced
            || self.triggers.as_deref().is_some_and(Triggers::are_instead)
        {
            return;
        }
        let sees = |called: Vec<Arc<Routine>>| may_see(binder.context, called, &self.collection);
        let conflict = match &self.kind {
            WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => Some(conflict),
            _ => None,
        };
        let is_upsert = conflict.is_some_and(|own| matches!(own.action, Action::Update { .. }));
        let is_paced = is_paced || sees(self.called_by_input(binder));
        // Policies and references must refuse a row before a constraint tells what was looked up for it (S1).
        let is_guarded = binder.context.session.inputs.is_restricted
            && (self.check_queries.is_some() || !self.collection.references.is_empty());
        let checks = self.checks.iter().map(|(_, e)| e);
        let rules = checks.chain(self.generated.iter().map(|(_, e)| e));
        let is_trusted =
            (rules.flat_map(Expr::routines)).any(|own| own.attributes.is_security_definer);
        let is_row_by_row = is_paced || is_guarded && is_trusted || sees(self.called_for_rows());
        (self.calls.is_paced, self.calls.is_row_by_row) = (is_paced, is_row_by_row);
        if !self.is_row_by_row() {
            self.keep_stored_values();
        }
        self.calls.in_rules = self.generated.iter().any(|(_, e)| e.calls_routine())
            || self.checks.iter().any(|(_, e)| e.calls_routine());
        self.calls.is_row_by_row |= is_upsert && self.calls.in_rules;
        if is_upsert && self.calls.is_row_by_row {
            self.watched = (0..self.columns.len()).collect();
        }
    }

    /// The routines of the input that may see the rows which the statement has written.
    fn called_by_input(&self, binder: &Binder<'_>) -> Vec<Arc<Routine>> {
        let mut all = match &self.kind {
            WriteKind::Rows { .. } => Vec::new(),
            WriteKind::Query { query, .. } | WriteKind::Merge { query, .. } => query.rel.callees(),
            WriteKind::Change {
                rel, assignments, ..
            } => {
                let values = assignments.iter().flatten().flat_map(|(_, e)| e.callees());
                values.chain(rel.callees()).collect()
            }
        };
        // The policies of a restricted session do not see rows that can still be refused. So they run before the first one.
        let indexes = binder.context.catalog.indexes(self.collection.id);
        if self.triggers.as_deref().is_some_and(Triggers::any_is_after)
            || indexes.iter().any(|own| own.properties.exclusion.is_some())
        {
            all.retain(|own| own.origin != CallOrigin::HidingCondition);
        }
        all.iter().map(|own| own.routine.clone()).collect()
    }

    /// The routines that constraints, row policies, `ON CONFLICT` and `RETURNING` call.
    fn called_for_rows(&self) -> Vec<Arc<Routine>> {
        let mut all = Vec::from_iter(self.checks.iter().flat_map(|(_, e)| e.routines()));
        if let WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } = &self.kind
            && let Action::Update { update, .. } = &conflict.action
        {
            let values = update.assignments.iter().map(|(_, e)| e);
            all.extend(values.chain(&update.condition).flat_map(Expr::routines));
        }
        for check in self.check_queries.iter().flat_map(|all| all.iter()) {
            all.extend(check.query.rel.routines());
        }
        if let Some(calls) = self.returning.as_ref().and_then(|own| own.calls.as_ref()) {
            all.extend(calls.expressions().iter().flat_map(Expr::routines));
        }
        all
    }

    /// An `UPDATE` does not call the routine of a generated column whose inputs it leaves alone.
    fn keep_stored_values(&mut self) {
        let WriteKind::Change {
            scan,
            assignments: Some(assignments),
            ..
        } = &self.kind
        else {
            return;
        };
        let embeddings = self.collection.properties.embeddings.iter();
        let assigned = assignments
            .iter()
            .map(|(at, _)| *at)
            .chain(embeddings.map(|own| own.column));
        let changed = with_generated(assigned.collect(), &self.generated, scan);
        self.generated
            .retain(|(at, e)| changed.contains(at) || !e.calls_routine());
    }
}
