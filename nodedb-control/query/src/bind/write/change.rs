//! UPDATE and DELETE: the statements that change existing rows.

use super::*;
use super::{check_query, inline_trigger, temporal, trigger};
use crate::bind::{define, domain, history, policy};

/// The items of an UPDATE's FROM clause.
fn joined_items(update: &ast::Update) -> &[ast::TableWithJoins] {
    use ast::UpdateTableFromKind::{AfterSet, BeforeSet};
    match &update.from {
        None => &[],
        Some(AfterSet(items) | BeforeSet(items)) => items,
    }
}

impl Binder<'_> {
    pub(in crate::bind) fn update(&mut self, update: &ast::Update) -> Result<BoundWrite> {
        refuse_update_clauses(update)?;
        let target = self.target_factor(&update.table.relation, Command::Update)?;
        let (scan, collection) = (&target.scan, &target.scan.collection);
        let from = joined_items(update);
        self.levels.scopes.push(target.scope());
        let condition = update.selection.as_ref();
        let bound = self.change(&target, from, condition, Some(&update.assignments));
        self.levels.scopes.pop();
        let (mut rel, mut assignments, scope) = bound?;
        let others = self.joined_columns(&scope);
        let alone = from.is_empty();
        let changed = Vec::from_iter(assignments.iter().flatten().map(|(column, _)| *column));
        self.may_write_target(&target, Privilege::Update, &changed)?;
        let portion = temporal::portion(
            self,
            &target,
            Temporal::of(&update.table.relation),
            &mut rel,
            assignments.as_mut(),
        )?;
        let assigned = assignments.iter().flatten().map(|(column, _)| *column);
        let generated = define::generated_of(self, collection, &target.table)?;
        let mut assigned = with_generated(assigned.collect(), &generated, scan);
        // The row triggers of a partitioned table are fired by its partitions.
        let inlined = scan
            .partitions
            .is_none()
            .then(|| {
                inline_trigger::as_assignments(
                    self,
                    scan,
                    assignments.as_deref().unwrap_or_default(),
                    &assigned,
                )
            })
            .flatten();
        let triggers = trigger::triggers(
            self,
            collection,
            &[Event::Update],
            &assigned,
            inlined.is_some(),
        )?;
        if let Some(all) = inlined {
            assigned = with_generated(all.iter().map(|(at, _)| *at).collect(), &generated, scan);
            trigger::note_cascades(self, collection, &[Event::Update], &assigned);
            assignments = Some(all);
        }
        let mut checks = define::checks_of(self, collection, &target.table)?;
        let may_change_others = triggers
            .as_deref()
            .is_some_and(|own| own.is_row_by_row() || scan.partitions.is_some());
        if !may_change_others && portion.is_none() {
            domain::keep_of_assigned(&mut checks, collection, &assigned);
        }
        let watched = self.watched(collection, assigned, Command::Update, triggers.as_deref());
        let returned = update.returning.as_deref();
        let (returning, columns) = self.returning(returned, scope, scan, Command::Update, false)?;
        let command = PolicyCommand::Update;
        self.read_through_views(&target);
        let policies = self.as_writer_of(&target, |binder| {
            let is_read = policy::guard_target(binder, &mut rel, scan, command)?;
            policy::row_checks(binder, collection, &scan.columns, command, is_read)
        })?;
        let mut queried = Conditions::default();
        let policies = queried.take_policies(Checked::Updated, policies);
        queried.add_check_options(Checked::Updated, &target);
        let kind = WriteKind::Change {
            rel,
            scan: scan.clone(),
            assignments,
            others,
            alone,
            key: None,
        };
        let template = WriteTemplate {
            source: access::SourceQuery::default(),
            portion,
            partitions: None,
            calls: Default::default(),
            policies,
            check_queries: check_query::check_queries(&mut self.statement, scan, queried.clone())?,
            command: Command::Update,
            collection: collection.clone(),
            returning,
            generated,
            checks,
            columns: scan.columns.clone(),
            watched,
            triggers,
            kind,
        };
        self.finish_write(template, (scan, &queried), columns)
    }

    pub(in crate::bind) fn delete(&mut self, delete: &ast::Delete) -> Result<BoundWrite> {
        if delete.output.is_some()
            || delete.limit.is_some()
            || !delete.order_by.is_empty()
            || !delete.tables.is_empty()
        {
            return Err(Failure::unsupported("a clause of another SQL dialect"));
        }
        let (ast::FromTable::WithFromKeyword(tables) | ast::FromTable::WithoutKeyword(tables)) =
            &delete.from;
        let [table] = &tables[..] else {
            return Err(Failure::unsupported("DELETE from several collections"));
        };
        if !table.joins.is_empty() {
            return Err(Failure::unsupported("a join as the target of DELETE"));
        }
        let temporal = Temporal::of(&table.relation);
        let mut target = self.target_factor(&table.relation, Command::Delete)?;
        let mut erasable = None;
        if let Some(Temporal::History(before)) = &temporal {
            target = self.history_target(&target)?;
            erasable = Some(history::erasable(self, &target.scan, before.as_ref())?);
        }
        let scan = &target.scan;
        let using = delete.using.as_deref().unwrap_or_default();
        self.levels.scopes.push(target.scope());
        let bound = self.change(&target, using, delete.selection.as_ref(), None);
        self.levels.scopes.pop();
        let (mut rel, assignments, scope) = bound?;
        let others = self.joined_columns(&scope);
        match erasable {
            Some(predicate) => {
                rel = Rel::Filter {
                    input: Box::new(rel),
                    predicate,
                }
            }
            None => self.may_write_target(&target, Privilege::Delete, &[])?,
        }
        let portion = temporal::portion(self, &target, temporal, &mut rel, None)?;
        let alone = using.is_empty();
        let checks = Vec::new();
        let triggers = trigger::triggers(self, &scan.collection, &[Event::Delete], &[], false)?;
        let watched = self.watched(
            &scan.collection,
            Vec::new(),
            Command::Delete,
            triggers.as_deref(),
        );
        let (returning, columns) = self.returning(
            delete.returning.as_deref(),
            scope,
            scan,
            Command::Delete,
            false,
        )?;

        self.read_through_views(&target);
        self.as_writer_of(&target, |binder| {
            policy::guard_target(binder, &mut rel, scan, PolicyCommand::Delete)
        })?;
        let kind = WriteKind::Change {
            rel,
            scan: scan.clone(),
            assignments,
            others,
            alone,
            key: None,
        };
        let template = WriteTemplate {
            source: access::SourceQuery::default(),
            portion,
            partitions: None,
            calls: Default::default(),
            policies: Vec::new(),
            check_queries: None,
            command: Command::Delete,
            collection: scan.collection.clone(),
            returning,
            generated: Vec::new(),
            checks,
            columns: scan.columns.clone(),
            watched,
            triggers,
            kind,
        };
        self.finish_write(template, (scan, &Conditions::default()), columns)
    }

    /// What is read to change rows: the target, what it is joined with, the condition.
    #[allow(clippy::type_complexity)]
    fn change(
        &mut self,
        target: &Target,
        others: &[ast::TableWithJoins],
        selection: Option<&ast::Expr>,
        assignments: Option<&[ast::Assignment]>,
    ) -> Result<(Rel, Option<Vec<(usize, Expr)>>, Scope)> {
        let mut rel = target.rows();
        let earlier = self.statement.permissions.named.len();
        if let Some(other) = self.from(others)? {
            let permissions = &mut self.statement.permissions;
            permissions.masked.note_from(&permissions.named[earlier..]);
            rel = Rel::Join {
                kind: JoinKind::Inner,
                left: Box::new(rel),
                right: Box::new(other),
                on: Expr::bool(true),
            };
        }
        if let Some(e) = selection {
            let predicate = match extension::clauses::current_of(e) {
                Some(_) if target.relation.scan.is_none() => {
                    return Err(Failure::unsupported("WHERE CURRENT OF on a view"));
                }
                Some(name) => crate::bind::cursor::condition(self, name, &target.scan)?,
                None => self.clause_condition(e, "WHERE", "WHERE")?,
            };
            rel = Rel::Filter {
                input: Box::new(rel),
                predicate,
            };
        }
        let assignments = match assignments {
            Some(list) => {
                let mut all = self.target_assignments(list, target)?;
                crate::bind::mask::keep_stored(self, (&target.scan, target.is_view()), &mut all)?;
                Some(all)
            }
            None => None,
        };
        let rel = rel.with_lateral(std::mem::take(&mut self.statement.substitutes.row_values));
        // What RETURNING may name: the target, then what it is joined with.
        let scope = self.levels.scopes.last().cloned().unwrap_or_default();
        Ok((rel, assignments, scope))
    }
}

fn refuse_update_clauses(update: &ast::Update) -> Result<()> {
    let is_foreign = update.or.is_some()
        || update.output.is_some()
        || update.limit.is_some()
        || !update.order_by.is_empty()
        || !update.table.joins.is_empty();
    if is_foreign {
        Err(Failure::unsupported("a clause of another SQL dialect"))
    } else {
        Ok(())
    }
}
