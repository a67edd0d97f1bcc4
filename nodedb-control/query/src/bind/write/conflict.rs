//! ON CONFLICT: how a conflicting row is found, and the action on it.

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{ColumnId, Scan};
use nodedb_planner::plan::Checked;
use nodedb_planner::plan::row_checks::RowCheck;
use nodedb_planner::plan::upsert::ConflictUpdate;
use nodedb_sql::extension::{self, Arbiter};
use nodedb_types::access::PolicyCommand;
use nodedb_types::schema::{IndexState, ReferenceTiming};
use nodedb_types::{Collection, Failure, Index, Result, SqlState};
use sqlparser::ast;

use super::arbiter;
use super::check_query::Conditions;
use super::target::Target;
use crate::bind::name::{NamedColumn, NamedRelation, Scope};
use crate::bind::routine::indirect;
use crate::bind::{Binder, policy};

#[derive(Clone)]
pub(super) struct Conflict {
    /// Whether `ON CONFLICT` names columns or a constraint, as in `ON CONFLICT (id)`. If not, it applies to all unique
    /// constraints.
    pub has_target: bool,
    /// Whether the `ON CONFLICT` clause applies to a duplicate primary key. If not, such a duplicate is an error.
    pub by_key: bool,
    /// The unique indexes that the `ON CONFLICT` clause applies to (its arbiter indexes).
    pub indexes: Arc<[Arc<Index>]>,
    /// The exclusion constraints that `DO NOTHING` applies to.
    pub exclusions: Arc<[Arc<Index>]>,
    pub action: Action,
}

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "there is one for each statement")]
pub(super) enum Action {
    Fail,
    Nothing,
    Update {
        update: ConflictUpdate,
        /// The row policy condition that the existing row must satisfy. `policies` has the checks for the updated row.
        allowed: Option<Expr>,
        policies: Vec<RowCheck>,
    },
}

impl Conflict {
    /// Returns the conflict handling of a statement without `ON CONFLICT`: a conflict is an error.
    pub fn none() -> Conflict {
        Conflict {
            has_target: true,
            by_key: true,
            indexes: [].into(),
            exclusions: [].into(),
            action: Action::Fail,
        }
    }

    /// Whether the clause is `ON CONFLICT … DO UPDATE … WHERE …`, so that it updates only some of the conflicting rows.
    pub fn is_conditional(&self) -> bool {
        matches!(&self.action, Action::Update { update, .. } if update.condition.is_some())
    }

    /// Returns the columns that `DO UPDATE` assigns in the existing row. Empty for other actions.
    pub fn assigned(&self) -> Vec<usize> {
        match &self.action {
            Action::Fail | Action::Nothing => Vec::new(),
            Action::Update { update, .. } => update.assignments.iter().map(|(c, _)| *c).collect(),
        }
    }
}

/// Returns the exclusion constraints among the indexes that `ON CONFLICT` applies to. Fails if one is deferrable.
pub(super) fn exclusions<'a>(
    indexes: impl Iterator<Item = &'a Arc<Index>>,
) -> Result<Arc<[Arc<Index>]>> {
    let mut found = Vec::new();
    for index in indexes {
        let Some(exclusion) = &index.properties.exclusion else {
            continue;
        };
        if exclusion.timing != ReferenceTiming::Always {
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters",
            ));
        }
        found.push(index.clone());
    }
    Ok(found.into())
}

impl Binder<'_> {
    pub(super) fn conflict(
        &mut self,
        on: Option<&ast::OnInsert>,
        written: &Target,
        queried: &mut Conditions,
    ) -> Result<Conflict> {
        let on = match on {
            None => {
                return Ok(Conflict::none());
            }
            Some(_) if indirect::rule_of(self.context, &written.scan.collection).is_some() => {
                return Err(Failure::unsupported(
                    "ON CONFLICT for a view with an INSERT rule",
                ));
            }
            Some(ast::OnInsert::OnConflict(on)) => on,
            Some(_) => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "syntax error at or near \"DUPLICATE\"",
                ));
            }
        };
        let collection = &written.scan.collection;
        let indexes = self.context.catalog.indexes(collection.id);
        let constraint = match on.conflict_target.as_ref().map(extension::arbiter) {
            Some(Arbiter::Constraint(name)) => Some(schema_and_name(name)?.1),
            _ => None,
        };
        // A view has no constraints, and may leave out the columns of its table's.
        if let Some((name, view)) = constraint.as_ref().zip(written.view_name()) {
            return Err(arbiter::no_constraint(name, view));
        }
        let is_named = |index: &Index| match &constraint {
            Some(name) => *name == *index.name,
            None => on.conflict_target.is_none(),
        };
        let exclusions = exclusions(indexes.iter().filter(|index| is_named(index)))?;
        let is_unique = |i: &Arc<Index>| i.unique.is_some() && i.state != IndexState::WriteOnly;
        let unique = indexes.into_iter().filter(is_unique);
        let (by_key, indexes) = match &on.conflict_target {
            None => (true, unique.collect()),
            Some(_) if !exclusions.is_empty() => (false, Vec::new()),
            Some(target) => arbiter::infer(self, written, unique.collect(), target)?,
        };
        let indexes: Arc<[Arc<Index>]> = indexes.into();
        if constraint.is_some() {
            let key = collection.key.iter().filter(|_| by_key);
            let others = (indexes.iter().chain(&*exclusions)).flat_map(|index| &index.columns);
            arbiter::note_columns(self, written, key.chain(others));
        }
        let update = match &on.action {
            ast::OnConflictAction::DoNothing => {
                return Ok(Conflict {
                    has_target: on.conflict_target.is_some(),
                    by_key,
                    indexes,
                    exclusions,
                    action: Action::Nothing,
                });
            }
            ast::OnConflictAction::DoUpdate(update) => update,
        };
        if on.conflict_target.is_none() {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
            )
            .with_hint("For example, ON CONFLICT (column_name)."));
        }
        for index in &*indexes {
            self.statement.permissions.masked.refuse_index(
                &written.scan,
                index,
                "Finding the row for DO UPDATE",
            )?;
        }
        if !exclusions.is_empty() {
            let message = "ON CONFLICT DO UPDATE not supported with exclusion constraints";
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
        Ok(Conflict {
            has_target: on.conflict_target.is_some(),
            by_key,
            indexes,
            exclusions,
            action: self.update_action(update, written, queried)?,
        })
    }

    fn update_action(
        &mut self,
        update: &ast::DoUpdate,
        written: &Target,
        queried: &mut Conditions,
    ) -> Result<Action> {
        let scan = &written.scan;
        let collection = &scan.collection;
        let excluded = self.columns_of(collection);
        let proposed: Vec<ColumnId> = excluded.iter().map(|c| c.id).collect();
        let columns = scan
            .columns
            .iter()
            .copied()
            .chain(excluded.iter().map(|c| c.id))
            .collect();
        let mut excluded = excluded_of_table(collection, &excluded);
        let mut pairs: Vec<_> = scan.columns.iter().copied().zip(proposed.clone()).collect();
        let mut refused = Vec::new();
        if written.is_view() {
            excluded = self.excluded_of_view(written, &proposed, &mut refused)?;
            let both = written.relation.columns.iter().zip(&excluded.columns);
            pairs = both.map(|(own, proposed)| (own.id, proposed.id)).collect();
        }
        let mut own = written.relation.clone();
        own.scan = None;
        self.levels.scopes.push(Scope {
            relations: vec![own, excluded],
            merged: Vec::new(),
        });
        let mut bound = self.conflict_update(update, written);
        // Only a scan has system columns, and the existing row comes from none.
        if bound
            .as_ref()
            .is_err_and(|own| own.code() == SqlState::UndefinedColumn)
            && let Some(own) = self
                .levels
                .scopes
                .last_mut()
                .and_then(|scope| scope.relations.first_mut())
        {
            own.scan = written.relation.scan.clone();
            if self.conflict_update(update, written).is_ok() {
                bound = Err(system_column());
            }
        }
        self.levels.scopes.pop();
        let (assignments, condition) = bound?;
        let values = assignments.iter().map(|(_, e)| e).chain(&condition);
        if (values.flat_map(Expr::columns)).any(|(id, _)| scan.identity.contains(&id)) {
            return Err(system_column());
        }
        let is_used = |(id, _): &(ColumnId, Failure)| self.statement.permissions.has_named(&[*id]);
        if let Some((_, refusal)) = refused.into_iter().find(is_used) {
            return Err(refusal);
        }
        // The proposed row has defaults and generated values, so reading it needs the same privileges.
        for (own, proposed) in pairs {
            if self.statement.permissions.has_named(&[proposed]) {
                let own = self.statement.permissions.masked.shown(own);
                self.statement.permissions.names(own);
            }
        }
        let row_values = self.statement.substitutes.row_values.clone();
        let mut update = ConflictUpdate {
            condition,
            assignments,
            row_values,
            columns,
        };
        self.guard_masks(written, &proposed, &mut update)?;
        let values = update.assignments.iter_mut().map(|(_, e)| e);
        let values = values.chain(update.row_values.iter_mut().map(|(_, e)| e));
        for e in values
            .chain(&mut update.condition)
            .filter(|e| e.has_subquery())
        {
            self.statement.attach_extras_in(e);
        }
        let (mut allowed, policies) =
            self.as_writer_of(written, |binder| binder.conflict_policies(scan, queried))?;
        // The query must not see a row that policies hide.
        let barriers = written.barrier_conditions();
        if let Some(allowed) = allowed.take_if(|_| update.needs_query() || !barriers.is_empty()) {
            queried.add_allowed(allowed);
        }
        queried.add_barriers(barriers)?;
        queried.add_check_options(Checked::Updated, written);
        Ok(Action::Update {
            update,
            allowed,
            policies,
        })
    }

    /// Keeps the update from revealing or overwriting the hidden columns. `proposed` has the ids of `excluded`.
    fn guard_masks(
        &mut self,
        written: &Target,
        proposed: &[ColumnId],
        update: &mut ConflictUpdate,
    ) -> Result<()> {
        let (scan, has_defaults) = (&written.scan, written.has_view_defaults());
        crate::bind::mask::guard::check_excluded(self, scan, proposed, update, has_defaults)?;
        crate::bind::mask::keep_stored(self, (scan, written.is_view()), &mut update.assignments)?;
        self.statement.substitutes.row_values.clear();
        Ok(())
    }

    /// What row policies ask of the existing row and of its new version, as far as `queried` does not take it.
    fn conflict_policies(
        &mut self,
        scan: &Scan,
        queried: &mut Conditions,
    ) -> Result<(Option<Expr>, Vec<RowCheck>)> {
        let (collection, columns) = (&scan.collection, &scan.columns);
        if !policy::is_guarded(self, collection) {
            return Ok((None, Vec::new()));
        }
        let mut all = Vec::new();
        for command in [PolicyCommand::Select, PolicyCommand::Update] {
            all.extend(policy::using_condition(self, collection, columns, command)?.conjuncts());
        }
        let policies = policy::row_checks(self, collection, columns, PolicyCommand::Update, true)?;
        Ok((
            queried.take_allowed(Expr::all(all)),
            queried.take_policies(Checked::Updated, policies),
        ))
    }

    #[allow(clippy::type_complexity)]
    fn conflict_update(
        &mut self,
        update: &ast::DoUpdate,
        written: &Target,
    ) -> Result<(Vec<(usize, Expr)>, Option<Expr>)> {
        let assignments = self.target_assignments(&update.assignments, written)?;
        let condition = match &update.selection {
            Some(e) => Some(self.clause_condition(e, "WHERE", "WHERE")?),
            None => None,
        };
        Ok((assignments, condition))
    }
}

fn system_column() -> Failure {
    Failure::unsupported("a system column in ON CONFLICT DO UPDATE")
}

/// Builds the `excluded` relation for an upsert into a table. `proposed` has all columns of the proposed row.
fn excluded_of_table(table: &Collection, proposed: &[NamedColumn]) -> NamedRelation {
    NamedRelation {
        renamed: Default::default(),
        source: None,
        system: Vec::new(),
        name: "excluded".to_owned(),
        schema: None,
        columns: table.shown().map(|(at, _)| proposed[at].clone()).collect(),
        merged: Vec::new(),
        scan: None,
        view: None,
        scalar: false,
        document: table.document().map(|at| proposed[at].id),
    }
}
