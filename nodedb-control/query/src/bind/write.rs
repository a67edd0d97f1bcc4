//! INSERT, UPDATE and DELETE.
//!
//! What is bound here becomes, when instantiated, writes by key where every key is known, else a
//! read whose rows a [`Sink`] turns into staged rows.

mod arbiter;
mod assignment;
mod calls;
mod change;
mod check_query;
mod conflict;
mod document;
mod inline_trigger;
mod instantiate;
mod maker;
mod merge;
mod merge_steps;
mod part;
mod partition;
mod returning;
mod target;
mod temporal;
pub(super) mod trigger;

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::expression::RowRewrite;
use nodedb_bridge::plan::{OnConflict, RowAction, RowWrite};
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::coercion::casts_on_assignment;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::name::schema_and_name;
use nodedb_expr::rel::{ColumnId, JoinKind, Query, Rel, Scan};
use nodedb_planner::access;
use nodedb_planner::plan::rewrite::Change;
use nodedb_planner::plan::row_checks::{Checks, RowCheck};
use nodedb_planner::plan::trigger::Triggers;
use nodedb_planner::plan::{
    CheckQuery, Checked, Command, Plan, Returning, Sink, SinkKind, WritePlan, WriteSource,
    distinct, insert_row, shard_of,
};
use nodedb_sql::extension;
use nodedb_sql::temporal::Temporal;
use nodedb_types::access::{PolicyCommand, Privilege};
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::schema::DOCUMENT;
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, SqlState, budget};
use sqlparser::ast;

use super::name::{Scope, fold_case};
use super::select::exact;
use super::sequence::{self, is_default};
use super::set::{expanded, no_columns};
use super::{Binder, Template, define, mask, policy, type_of};
use assignment::{single_assignments, with_generated};
use check_query::Conditions;
use conflict::Conflict;
use document::Fields;
use target::Target;

pub use maker::{NewRow, RowFilter, RowMaker};
pub(super) use returning::LateReturning;
pub use target::updatable_columns;
pub use trigger::{async_trigger, trigger_condition, truncate_triggers};

/// Ids of an UPDATE's new values, above those that the binder gives.
const NEW_VALUES: u32 = u32::MAX / 8;
/// Ids of the values before it.
const OLD_VALUES: u32 = NEW_VALUES + COLUMNS_MAX as u32;

/// A bound `INSERT`, `UPDATE` or `DELETE`.
pub(super) struct WriteTemplate {
    command: Command,
    collection: Arc<Collection>,
    returning: Option<Arc<Returning>>,
    /// Columns that are computed of new rows, in terms of `columns`.
    generated: Vec<(usize, Expr)>,
    /// Conditions of new rows, in terms of `columns`.
    checks: Vec<(String, Expr)>,
    /// The row policy checks that new rows must pass.
    policies: Vec<RowCheck>,
    /// Conditions that cannot be checked row by row.
    check_queries: Option<Arc<[CheckQuery]>>,
    /// One for each column of the collection.
    columns: Vec<ColumnId>,
    /// Columns of which other keys depend on the changes.
    watched: Arc<[usize]>,
    triggers: Option<Arc<Triggers>>,
    kind: WriteKind,
    source: access::SourceQuery,
    /// The ends of `FOR PORTION OF`.
    portion: Option<[Expr; 2]>,
    /// Set for a partitioned table: the writes that carry this one out.
    partitions: Option<Arc<partition::LeafWrites>>,
    calls: calls::Calls,
}

enum WriteKind {
    /// A row of expressions each, as wide as the collection.
    Rows {
        rows: Vec<Vec<Expr>>,
        conflict: Conflict,
    },
    Query {
        query: Query,
        conflict: Conflict,
    },
    /// `assignments` is `None` for DELETE.
    Change {
        rel: Rel,
        scan: Scan,
        assignments: Option<Vec<(usize, Expr)>>,
        /// Columns of what the collection is joined with, for RETURNING.
        others: Vec<(ColumnId, DataType)>,
        /// Nothing but the collection itself is read.
        alone: bool,
        /// Set where the condition is nothing but one key, and the change needs only that row.
        key: Option<access::FixedKey>,
    },
    /// `commands`: what each clause does, by the number that the query gives in its last column.
    Merge {
        query: Query,
        commands: Arc<[Command]>,
    },
}

/// Where the values of an inserted row go.
#[derive(Clone, Copy, Default)]
struct Targets<'a> {
    /// The column of each value.
    columns: &'a [usize],
    /// See [`Fields`]. It may be empty if all values are for columns.
    fields: &'a [Option<String>],
    /// See [`document::denied_columns`].
    denied: &'a [usize],
}

/// The alias of the target in the `INSERT` that fills the table of a `CREATE TABLE … AS`. That target needs no `USAGE` on its
/// schema, because the user named it only to create it. No name of a user has a NUL.
pub const CREATED_TABLE: &str = "\0the created table";

type BoundWrite = (Command, Template, Vec<ResultColumn>);

impl Binder<'_> {
    pub(super) fn insert(&mut self, insert: &ast::Insert) -> Result<BoundWrite> {
        let (columns, overriding) = extension::insert_columns(&insert.columns);
        self.statement.overriding = overriding;
        refuse_insert_clauses(insert)?;
        let ast::TableObject::TableName(name) = &insert.table else {
            return Err(Failure::unsupported(
                "INSERT into anything but a collection",
            ));
        };
        let alias = insert.table_alias.as_ref().map(|a| fold_case(&a.alias));
        let target = self.target(name, alias, (Command::Insert, false))?;
        let (scan, collection) = (&target.scan, target.scan.collection.clone());
        self.levels.scopes.push(Scope::default());
        let parts = target
            .leading_columns()
            .is_none()
            .then(|| part::inserted_parts(self, columns, insert.source.as_deref(), &collection));
        self.levels.scopes.pop();
        let parts = parts.transpose()?.flatten();
        let (mut targets, fields) = match target.leading_columns() {
            _ if let Some((targets, _)) = &parts => (targets.clone(), vec![None; targets.len()]),
            None => self.insert_columns(columns, &collection)?,
            Some(leading) if columns.is_empty() => (leading, Fields::new()),
            Some(_) => self.insert_columns(&target.inserted_names(columns)?, &collection)?,
        };
        let source = match &insert.source {
            _ if let Some((_, source)) = parts => source,
            // DEFAULT VALUES.
            None => {
                targets.clear();
                Source::Rows(vec![Vec::new()])
            }
            Some(query) => self.with_view_defaults(&target, Command::Insert, |binder, scan| {
                binder.insert_source(query, &scan.collection, (&targets, &fields))
            })?,
        };
        if columns.is_empty() {
            // Columns that nothing is given for have their defaults where none are named.
            let width = match &source {
                Source::Rows(rows) => rows.first().map_or(0, Vec::len),
                Source::Query(query) => query.columns.len(),
            };
            target.check_leading(width)?;
            targets.truncate(width);
            super::resolve::note_targets(&mut self.definition, name, &target.relation, width);
        }
        self.may_insert(&target, &targets)?;
        let mut queried = Conditions::default();
        let conflict = self.conflict(insert.on.as_ref(), &target, &mut queried)?;
        let conflict_assigned = conflict.assigned();
        let is_upsert = !conflict_assigned.is_empty();
        if !conflict_assigned.is_empty() {
            self.may_write_target(&target, Privilege::Update, &conflict_assigned)?;
        }
        let targets = Targets {
            columns: &targets,
            fields: &fields,
            denied: &self.denied_columns(&target),
        };
        let kind = self.with_view_defaults(&target, Command::Insert, |binder, scan| {
            binder.insert_kind(&scan.collection, targets, source, conflict)
        })?;
        let checks = define::checks_of(self, &collection, &target.table)?;
        let generated = define::generated_of(self, &collection, &target.table)?;
        let assigned = with_generated(conflict_assigned, &generated, scan);
        let events = [Event::Insert, Event::Update];
        let events = &events[..if assigned.is_empty() { 1 } else { 2 }];
        let triggers = trigger::triggers(self, &collection, events, &assigned, false)?;
        let watched = self.watched(&collection, assigned, Command::Insert, triggers.as_deref());
        let returned = insert.returning.as_deref();
        let (returning, shown) =
            self.returning(returned, target.scope(), scan, Command::Insert, is_upsert)?;
        self.read_through_views(&target);
        let is_read = self.statement.permissions.has_named(&scan.columns);
        let command = PolicyCommand::Insert;
        let policies = self.as_writer_of(&target, |binder| {
            policy::row_checks(binder, &collection, &scan.columns, command, is_read)
        })?;
        let checked = check_query::inserted_rows(self.context.session.inputs.is_restricted);
        queried.add_check_options(checked, &target);
        let template = WriteTemplate {
            source: access::SourceQuery::default(),
            portion: None,
            partitions: None,
            calls: Default::default(),
            policies: queried.take_policies(Checked::Proposed, policies),
            check_queries: check_query::check_queries(&mut self.statement, scan, queried.clone())?,
            command: Command::Insert,
            collection,
            returning,
            generated,
            checks,
            columns: scan.columns.clone(),
            watched,
            triggers,
            kind,
        };
        self.finish_write(template, (scan, &queried), shown)
    }

    /// Fails with 42501 unless the session may give values for these columns of `target`.
    fn may_insert(&mut self, target: &Target, columns: &[usize]) -> Result<()> {
        let table = &target.scan.collection;
        super::end_user::check_written(self, table, columns)?;
        // No privilege can be granted on the id of a point.
        let mut granted = columns.to_vec();
        granted.retain(|at| Some(*at) != table.point_id());
        self.may_write_target(target, Privilege::Insert, &granted)
    }

    /// The columns that a document which is inserted into `target` must not set.
    fn denied_columns(&mut self, target: &Target) -> Vec<usize> {
        document::denied_columns(&target.scan.collection, |at| {
            target.shows(at) && (self.may_write_target(target, Privilege::Insert, &[at])).is_ok()
        })
    }

    /// The rows of an INSERT, as wide as the collection.
    fn insert_kind(
        &mut self,
        collection: &Collection,
        targets: Targets<'_>,
        source: Source,
        conflict: Conflict,
    ) -> Result<WriteKind> {
        let rows = match source {
            Source::Rows(rows) => rows,
            Source::Query(query) => {
                let query = self.insert_select(collection, targets, *query)?;
                return Ok(WriteKind::Query { query, conflict });
            }
        };
        let mut full = Vec::with_capacity(rows.len());
        for row in rows {
            full.push(self.full_row(collection, targets, row)?);
        }
        let needs_plan = |e: &Expr| e.has_subquery() || e.calls_routine();
        if full.iter().flatten().any(needs_plan) {
            let columns: Vec<(ColumnId, DataType)> = collection
                .columns
                .iter()
                .map(|c| (self.column_id(), c.data_type))
                .collect();
            let query = self.rows_query(columns, full);
            return Ok(WriteKind::Query { query, conflict });
        }
        Ok(WriteKind::Rows {
            rows: full,
            conflict,
        })
    }

    /// Columns on whose values other keys depend, when a statement changes such a key. `assigned`: columns
    /// that it changes of rows that are there. Triggers that get rows need all columns, and so do a history and sync.
    fn watched(
        &self,
        collection: &Collection,
        assigned: Vec<usize>,
        command: Command,
        triggers: Option<&Triggers>,
    ) -> Arc<[usize]> {
        if triggers.is_some_and(Triggers::need_rows)
            || collection.properties.versioning.is_some()
            || collection.properties.takes_part_in_sync()
        {
            return (0..collection.columns.len()).collect();
        }
        let catalog = &self.context.catalog;
        let indexes = catalog.indexes(collection.id);
        let unique = indexes.iter().filter(|index| index.is_enforcing());
        let unique: BTreeSet<usize> = unique.flat_map(|i| i.entry_columns()).collect();
        let references = collection.references.iter();
        let referring: BTreeSet<usize> = references.flat_map(|r| r.columns.clone()).collect();
        let referred = catalog.referred(collection.id);
        let mut embedded: BTreeSet<usize> = collection
            .properties
            .embeddings
            .iter()
            .map(|own| own.source)
            .collect();
        // A restricted session pays for each row that begins to wait for a vector. These columns decide that.
        let is_charged = self.context.session.inputs.is_restricted && !embedded.is_empty();
        if is_charged {
            embedded.extend(
                collection
                    .properties
                    .embeddings
                    .iter()
                    .map(|own| own.column),
            );
            embedded.extend(collection.key.iter().copied().chain(collection.expiry()));
        }
        // A row without a primary key gets a new hidden key when one of these changes.
        let placing = collection.shard_columns().iter().copied();
        let placing: BTreeSet<usize> = placing.filter(|_| !collection.has_key()).collect();
        let changes = |columns: &BTreeSet<usize>| assigned.iter().any(|c| columns.contains(c));
        let is_key = |column: &usize| collection.is_key(*column);
        let always = match command {
            Command::Insert | Command::Copy => {
                is_charged || !(unique.is_empty() && referring.is_empty())
            }
            Command::Delete => !(unique.is_empty() && referred.is_empty()),
            Command::Select | Command::Update | Command::Merge => false,
        };
        let is_watched = always
            || changes(&unique)
            || changes(&referring)
            || changes(&referred)
            || changes(&embedded) || changes(&placing)
            // Entries of unique indexes name the key.
            || !unique.is_empty() && assigned.iter().any(is_key);
        if !is_watched {
            return [].into();
        }
        // An error shows the values behind equality keys.
        let keyed = |at: &usize| nodedb_expr::collation::keyed_column(collection, *at);
        let shown = Vec::from_iter(unique.iter().filter_map(keyed));
        let all = unique
            .into_iter()
            .chain(shown)
            .chain(referring)
            .chain(referred)
            .chain(embedded)
            .chain(placing);
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn finish_write(
        &mut self,
        mut template: WriteTemplate,
        (target, queried): (&Scan, &Conditions),
        columns: Vec<ResultColumn>,
    ) -> Result<BoundWrite> {
        if template.check_queries.is_some()
            && template
                .triggers
                .as_deref()
                .is_some_and(Triggers::are_instead)
        {
            return Err(Failure::unsupported(
                "WITH CHECK OPTION over a view with INSTEAD OF triggers",
            ));
        }
        match &mut template.kind {
            WriteKind::Rows { .. } => {}
            WriteKind::Query { query, .. } | WriteKind::Merge { query, .. } => {
                self.statement.attach_extras(&mut query.rel);
            }
            WriteKind::Change {
                rel,
                scan,
                assignments,
                alone,
                key,
                ..
            } => {
                if let Some(extras) = self.statement.searches.extras.get(&scan.id) {
                    scan.extras.clone_from(extras);
                }
                self.statement.attach_extras(rel);
                for (_, value) in assignments.iter_mut().flatten() {
                    self.statement.attach_extras_in(value);
                    self.statement.searches.expose_for(value, rel);
                }
                if target.partitions.is_some() && self.statement.effects.is_statement {
                    self.compute_unrepeatable_first(rel, scan.id)?;
                    for (_, value) in assignments.iter_mut().flatten() {
                        self.compute_subqueries_first(value, scan.id)?;
                    }
                }
                let condition = instantiate::own_condition(rel, scan, assignments.as_deref());
                let condition = condition.filter(|_| *alone);
                *key = condition.and_then(|all| access::FixedKey::of(scan, &all.conjuncts()));
            }
        }
        if template.portion.is_some() {
            template.watched = (0..target.columns.len()).collect();
        }
        if template.command != Command::Delete {
            let keeps_values = match &template.kind {
                WriteKind::Rows { conflict, .. } | WriteKind::Query { conflict, .. } => {
                    !conflict.assigned().is_empty()
                }
                _ => true,
            };
            let checks = super::incremental::write_checks(self, target, keeps_values);
            template.checks.extend(checks);
        }
        partition::add_partition_constraint(self, &mut template)?;
        template.note_domains(self)?;
        let is_paced = template.interleaves_effects(self, target);
        template.note_calls(self, is_paced);
        if target.partitions.is_some() {
            template.partitions = Some(partition::leaf_writes(self, &template, target, queried)?);
        }
        let command = template.command;
        Ok((command, Template::Write(Box::new(template)), columns))
    }

    fn insert_columns(
        &mut self,
        columns: &[ast::ObjectName],
        collection: &Collection,
    ) -> Result<(Vec<usize>, Fields)> {
        let (mut targets, mut fields) = (Vec::new(), Fields::new());
        if columns.is_empty() {
            targets.extend(collection.shown().map(|(at, _)| at));
        }
        for column in columns {
            if let [ast::ObjectNamePart::Identifier(whole), _, ..] = &column.0[..]
                && collection.column(&fold_case(whole)).is_some()
            {
                return Err(Failure::unsupported("a field in the columns of INSERT"));
            }
            let (_, name, span) = schema_and_name(column)?;
            let field = collection
                .document()
                .filter(|_| collection.column(&name).is_none());
            let position = match field {
                Some(document) => document,
                None => self
                    .target_column(collection, &name)
                    .map_err(|f| self.at(f, span))?,
            };
            let last = column.0.last().and_then(ast::ObjectNamePart::as_ident);
            let field = last
                .filter(|_| field.is_some() && name != DOCUMENT)
                .map(nodedb_sql::name::field);
            budget::spend(targets.len());
            let mut before = targets.iter().zip(&fields);
            if before.any(|(known, other)| *known == position && *other == field) {
                let failure = Failure::new(
                    SqlState::DuplicateColumn,
                    format!("column \"{name}\" specified more than once"),
                );
                return Err(self.at(failure, span));
            }
            targets.push(position);
            fields.push(field);
        }
        Ok((targets, fields))
    }

    fn target_column(&self, collection: &Collection, name: &str) -> Result<usize> {
        collection.target_column(name).ok_or_else(|| {
            let failure = Failure::new(
                SqlState::UndefinedColumn,
                format!(
                    "column \"{name}\" of relation \"{}\" does not exist",
                    collection.name
                ),
            );
            let names = collection.shown().map(|(_, c)| c.name.as_str());
            match nodedb_expr::catalog::similar(name, names) {
                Some(near) => failure.with_hint(format!("Perhaps you meant \"{near}\".")),
                None => failure,
            }
        })
    }

    /// `targets`: the columns that the values go into.
    fn insert_source(
        &mut self,
        query: &ast::Query,
        collection: &Collection,
        (targets, fields): (&[usize], &[Option<String>]),
    ) -> Result<Source> {
        let plain = query.with.is_none()
            && query.order_by.is_none()
            && query.limit_clause.is_none()
            && query.fetch.is_none();
        let ast::SetExpr::Values(values) = &*query.body else {
            self.levels.current.into = Some(document::types_into(collection, targets, fields));
            let query = exact_columns(self.query(query)?, self);
            return Ok(Source::Query(Box::new(query)));
        };
        if !plain {
            let query = exact_columns(self.query(query)?, self);
            return Ok(Source::Query(Box::new(query)));
        }
        self.levels.scopes.push(Scope::default());
        // A single row is like a select list: it may call set-returning functions.
        let around = std::mem::replace(
            &mut self.levels.current.sets,
            (values.rows.len() == 1).then(Vec::new),
        );
        let rows = values
            .rows
            .iter()
            .map(|row| {
                let mut values = Vec::with_capacity(row.content.len());
                for e in &row.content {
                    let is_field = matches!(fields.get(values.len()), Some(Some(_)));
                    match (self.expanded_item(e)?, targets.get(values.len())) {
                        (Some(fields), _) => values.extend(fields.into_iter().map(|(_, e)| e)),
                        (None, _) if is_field && is_default(e) => values.push(document::absent()),
                        (None, Some(at)) => {
                            values.push(sequence::inserted_value(self, e, collection, *at)?)
                        }
                        // There are too many.
                        (None, None) => values.push(self.expr(e)?),
                    }
                }
                Ok(values)
            })
            .collect::<Result<Vec<Vec<Expr>>>>();
        self.levels.scopes.pop();
        let sets = std::mem::replace(&mut self.levels.current.sets, around).unwrap_or_default();
        let mut rows = rows?;
        if !sets.is_empty() {
            let (input, types) = (
                expanded(no_columns(), sets),
                document::types_into(collection, targets, fields),
            );
            return part::computed_row(self, input, rows.swap_remove(0), &types);
        }
        if rows.iter().any(|row| row.len() != rows[0].len()) {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "VALUES lists must all be the same length",
            ));
        }
        Ok(Source::Rows(rows))
    }

    fn full_row(
        &mut self,
        collection: &Collection,
        targets: Targets<'_>,
        row: Vec<Expr>,
    ) -> Result<Vec<Expr>> {
        check_width(row.len(), targets.columns.len())?;
        let mut given: Vec<Option<Expr>> = vec![None; collection.columns.len()];
        let (document, mut whole, mut named) = (collection.document(), None, Vec::new());
        for (at, (e, target)) in row.into_iter().zip(targets.columns).enumerate() {
            match targets.fields.get(at) {
                Some(Some(_)) if document::is_absent(&e) => {}
                Some(Some(name)) => named.push((name.clone(), e)),
                _ if document == Some(*target) => {
                    whole = Some(mask::inserted(self, collection, *target, e)?);
                }
                _ => given[*target] = Some(mask::inserted(self, collection, *target, e)?),
            }
        }
        document::row_of(self, collection, targets.denied, &mut given, whole, named)?;
        let given = given.into_iter().enumerate();
        given
            .map(|(target, e)| match e {
                Some(e) => Ok(e),
                None => define::default_of(self, collection, target),
            })
            .collect()
    }

    /// Converts a value for assignment to the column at position `target`.
    pub(super) fn assigned(
        &mut self,
        collection: &Collection,
        target: usize,
        e: Expr,
    ) -> Result<Expr> {
        let column = &collection.columns[target];
        self.statement.parameters.note_domain(&e, column.declared());
        if super::document::is_field(&self.statement, &e) {
            return super::document::field_into(self, e, column.data_type, false);
        }
        let e = super::end_user::subject_as(self, e, Some(column.data_type))?;
        let e = super::routine::cast::assigned(self, e, column.data_type)?;
        let holds_names = |from: DataType| match column.data_type {
            DataType::Array(_) => matches!(from.element_or_self(), DataType::Text(_)),
            _ => matches!(from, DataType::Text(_)),
        };
        if let Some(from) = type_of(&e)
            && !casts_on_assignment(from, column.data_type)
            && !(column.data_type.needs_names() && holds_names(from))
        {
            return Err(Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "column \"{}\" is of type {} but expression is of type {}",
                    column.name,
                    column.data_type.plain_name(),
                    from.plain_name()
                ),
            )
            .with_hint("You will need to rewrite or cast the expression."));
        }
        let e = self.coerce(e, column.data_type)?;
        Ok(match e {
            // A literal's own precision is replaced by the column's.
            Expr::Constant(value, _) => Expr::Constant(value, column.data_type),
            other => other,
        })
    }

    fn rows_query(&mut self, columns: Vec<(ColumnId, DataType)>, rows: Vec<Vec<Expr>>) -> Query {
        let shown = columns
            .iter()
            .map(|(id, data_type)| {
                let column = ResultColumn::plain(String::new(), *data_type);
                (*id, column)
            })
            .collect();
        if rows.len() > 1 && !rows.iter().flatten().any(Expr::has_subquery) {
            return Query {
                rel: Rel::Values { columns, rows },
                columns: shown,
            };
        }
        // A subquery inside VALUES becomes a projection of one row each.
        let mut all: Option<Rel> = None;
        for row in rows {
            let one = Rel::Project {
                input: Box::new(Rel::Values {
                    columns: Vec::new(),
                    rows: vec![Vec::new()],
                }),
                expressions: row.into_iter().map(|e| (self.column_id(), e)).collect(),
            };
            all = Some(match all {
                None => one,
                Some(before) => Rel::SetOperation {
                    kind: nodedb_expr::rel::SetKind::Union,
                    all: true,
                    left: Box::new(before),
                    right: Box::new(one),
                    columns: columns
                        .iter()
                        .map(|(_, t)| (self.column_id(), *t))
                        .collect(),
                },
            });
        }
        let rel = all.unwrap_or(Rel::Values {
            columns: columns.clone(),
            rows: Vec::new(),
        });
        let rel = match rel {
            Rel::SetOperation {
                kind,
                all,
                left,
                right,
                ..
            } => Rel::SetOperation {
                kind,
                all,
                left,
                right,
                columns,
            },
            Rel::Project { input, expressions } => Rel::Project {
                input,
                expressions: columns
                    .iter()
                    .zip(expressions)
                    .map(|((id, _), (_, e))| (*id, e))
                    .collect(),
            },
            other => other,
        };
        Query {
            rel,
            columns: shown,
        }
    }

    /// A query's columns cast and spread over the collection's.
    fn insert_select(
        &mut self,
        collection: &Collection,
        targets: Targets<'_>,
        query: Query,
    ) -> Result<Query> {
        check_width(query.columns.len(), targets.columns.len())?;
        let types: Vec<DataType> = query.columns.iter().map(|(_, c)| c.data_type).collect();
        let row = query
            .columns
            .iter()
            .zip(types)
            .map(
                |((id, _), t)| match super::select::literal_text(&query.rel, *id) {
                    Some(text) => Expr::Unknown(Unknown::Text(text, 0)),
                    None => Expr::column(*id, t),
                },
            )
            .collect();
        let row = sequence::inserted_columns(self, row, collection, targets.columns)?;
        let full = self.full_row(collection, targets, row)?;
        let mut expressions = Vec::new();
        let mut columns = Vec::new();
        for (e, c) in full.into_iter().zip(&collection.columns) {
            let id = self.column_id();
            columns.push((id, ResultColumn::plain(c.name.clone(), c.data_type)));
            expressions.push((id, e));
        }
        Ok(Query {
            rel: Rel::Project {
                input: Box::new(query.rel),
                expressions,
            },
            columns,
        })
    }

    /// A `SET` list that names the columns of a table or a view.
    fn target_assignments(
        &mut self,
        list: &[ast::Assignment],
        target: &Target,
    ) -> Result<Vec<(usize, Expr)>> {
        if target.is_view() {
            self.with_view_defaults(target, Command::Update, |binder, scan| {
                binder.assignments(&target.assigned_names(list)?, scan)
            })
        } else {
            self.assignments(list, &target.scan)
        }
    }

    fn assignments(&mut self, list: &[ast::Assignment], scan: &Scan) -> Result<Vec<(usize, Expr)>> {
        let collection = &*scan.collection;
        let mut assignments: Vec<(usize, Expr)> = Vec::new();
        let (mut paths, mut parts) = (Vec::new(), Vec::new());
        for (name, value) in single_assignments(self, list)? {
            let value = &*value;
            if let Some(part) = part::assign(self, scan, (name, value), &mut parts)? {
                parts.push(part);
                continue;
            }
            if document::assign_field(self, collection, name, value, &mut assignments, &mut paths)?
            {
                continue;
            }
            let (qualifier, column, span) = schema_and_name(name)?;
            if let Some(qualifier) = qualifier {
                let table = &collection.name;
                let message =
                    format!("column \"{qualifier}\" of relation \"{table}\" does not exist");
                let hint = "SET target columns cannot be qualified with the relation name.";
                let failure = Failure::new(SqlState::UndefinedColumn, message).with_hint(hint);
                return Err(self.at(failure, span));
            }
            let target = self
                .target_column(collection, &column)
                .map_err(|f| self.at(f, span))?;
            if assignments.iter().any(|(t, _)| *t == target) {
                let failure = Failure::new(
                    SqlState::SyntaxError,
                    format!("multiple assignments to same column \"{column}\""),
                );
                return Err(self.at(failure, span));
            }
            sequence::check_updatable(self, value, collection, target)?;
            let e = if is_default(value) {
                define::default_of(self, collection, target)?
            } else {
                self.expr(value)?
            };
            let e = self
                .assigned(collection, target, e)
                .and_then(|e| document::whole_document(self, collection, target, e))
                .map_err(|f| self.at(f, span))?;
            assignments.push((target, e));
        }
        if let Some((twice, _)) = parts
            .iter()
            .find(|(at, _)| assignments.iter().any(|(other, _)| other == at))
        {
            let message = format!(
                "multiple assignments to same column \"{}\"",
                collection.columns[*twice].name
            );
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        assignments.extend(parts);
        document::remove_fields(self, paths, &mut assignments)?;
        mask::guard::check_assignments(self, scan, &assignments)?;
        Ok(assignments)
    }
}

enum Source {
    Rows(Vec<Vec<Expr>>),
    Query(Box<Query>),
}

/// A query whose shown columns are all different.
fn exact_columns(query: Query, binder: &mut Binder<'_>) -> Query {
    let mut seen: Vec<ColumnId> = Vec::new();
    let mut again = false;
    for (id, _) in &query.columns {
        again |= seen.contains(id);
        seen.push(*id);
    }
    if !again {
        return exact(query);
    }
    let mut expressions = Vec::new();
    let mut columns = Vec::new();
    for (id, column) in query.columns {
        let new = binder.column_id();
        expressions.push((new, Expr::column(id, column.data_type)));
        columns.push((new, column));
    }
    Query {
        rel: Rel::Project {
            input: Box::new(query.rel),
            expressions,
        },
        columns,
    }
}

fn check_width(given: usize, targets: usize) -> Result<()> {
    match given.cmp(&targets) {
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Greater => Err(Failure::new(
            SqlState::SyntaxError,
            "INSERT has more expressions than target columns",
        )),
        std::cmp::Ordering::Less => Err(Failure::new(
            SqlState::SyntaxError,
            "INSERT has more target columns than expressions",
        )),
    }
}

fn refuse_insert_clauses(insert: &ast::Insert) -> Result<()> {
    let foreign = insert.or.is_some()
        || insert.ignore
        || insert.overwrite
        || !insert.assignments.is_empty()
        || insert.partitioned.is_some()
        || !insert.after_columns.is_empty()
        || insert.replace_into
        || insert.priority.is_some()
        || insert.insert_alias.is_some()
        || insert.settings.is_some()
        || insert.format_clause.is_some()
        || insert.output.is_some()
        || insert.multi_table_insert_type.is_some();
    if foreign {
        return Err(Failure::unsupported("a clause of another SQL dialect"));
    }
    Ok(())
}
