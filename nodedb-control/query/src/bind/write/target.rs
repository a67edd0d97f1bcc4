//! The target of a write: a table, or an automatically updatable view over one.
//!
//! A write to a view is bound as a write to the table below it. The view's columns stand for expressions over the
//! table's scan, and its `WHERE` filters the rows that `UPDATE` and `DELETE` find. Each view is written with the
//! privileges of the view above it, and the table with the privileges and row policies of the innermost view (S1, S2).

use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::name::{denied, name_parts, schema_and_name};
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_planner::plan::{Command, Violation};
use nodedb_planner::relational::search::columns_used;
use nodedb_sql::extension::is_only;
use nodedb_sql::name::ident;
use nodedb_sql::parse;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::schema::{Identity, View};
use nodedb_types::trigger::{Event, Trigger};
use nodedb_types::view::CheckOption;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;

use crate::bind::aggregate::Grouping;
use crate::bind::end_user;
use crate::bind::from::named;
use crate::bind::history::not_versioned;
use crate::bind::name::{NamedColumn, NamedRelation, Scope, fold_case};
use crate::bind::permit::Relation;
use crate::bind::routine::indirect::{event_of_command, rule_for, trigger_of_rule};
use crate::bind::{Binder, define, mask, partition, policy, resolve, variable, view};
use crate::context::BindContext;

const NO_SINGLE_TABLE: &str = "that do not select from a single table or view";
const WINDOWS: &str = "that return window functions";

pub(super) struct Target {
    pub scan: Scan,
    /// The table that the statement writes to. For a write through a view, this is the underlying table with its own column
    /// names. Constraints and generated columns are bound against it.
    pub table: NamedRelation,
    /// The table or view that the write statement names, under its alias if it has one. The statement's column names
    /// resolve against it. For a view it has the view's columns, while `table` has those of the base table.
    pub relation: NamedRelation,
    /// From the view that the statement names down to the one over the table.
    views: Vec<Level>,
    /// Set if the table is a view with `INSTEAD OF` triggers: its rows, which take the place of the scan.
    instead: Option<Rel>,
}

/// A view that a write passes through.
struct Level {
    /// Whether the view is a security barrier for this statement.
    is_barrier: bool,
    view: Arc<View>,
    /// The role that needs privileges on it.
    who: Arc<Authority>,
    columns: Vec<ColumnId>,
    /// For each column, the table's column that it is.
    positions: Vec<Option<usize>>,
    /// Its `WHERE`, over the table's scan.
    condition: Option<Expr>,
    /// The columns of the relation below that its query names.
    reads: Vec<ColumnId>,
}

/// A view's query, bound over the target below it.
struct Definition {
    below: Target,
    values: Vec<Expr>,
    condition: Option<Expr>,
    reads: Vec<ColumnId>,
}

/// Returns, for each column of a view, whether it can be written. Fails with 55000 if the view is not automatically
/// updatable; the detail says why. If `command` is `DELETE`, the view needs no writable column. `with_triggers` says
/// whether the `INSTEAD OF` triggers of the views below it count.
pub fn updatable_columns(
    view: &Arc<View>,
    command: Command,
    with_triggers: bool,
    context: &BindContext<'_>,
) -> Result<Vec<bool>> {
    let mut binder = Binder::new(context, &[]);
    binder.definition.begin().is_view = true;
    binder.definition.begin().ignores_triggers = !with_triggers;
    if event_of_command(command).is_some_and(|event| rule_for(context, view, event).is_some()) {
        return Ok(vec![true; view.columns.len()]);
    }
    let target = binder.view_target(view, command)?;
    let positions = target.views.iter().take(1).flat_map(|v| &v.positions);
    Ok(positions.map(Option::is_some).collect())
}

impl Target {
    pub fn is_view(&self) -> bool {
        !self.views.is_empty()
    }

    fn has_barrier(&self) -> bool {
        self.views.iter().any(|level| level.is_barrier)
    }

    /// The name of the view that the statement writes through.
    pub fn view_name(&self) -> Option<&nodedb_types::RelationName> {
        self.views.first().map(|level| &level.view.name)
    }

    /// Whether the statement's table or view has the base table's column `at`.
    pub fn shows(&self, at: usize) -> bool {
        (self.views.first()).is_none_or(|level| level.positions.contains(&Some(at)))
    }

    pub fn has_view_defaults(&self) -> bool {
        self.views.iter().any(|own| !own.view.defaults.is_empty())
    }

    pub fn scope(&self) -> Scope {
        Scope {
            relations: vec![self.relation.clone()],
            merged: Vec::new(),
        }
    }

    /// Builds the relation from which an `UPDATE` or `DELETE` selects the rows to change. For a write through a view, it
    /// includes the view's `WHERE` condition. Row policies are not applied here.
    pub fn rows(&self) -> Rel {
        let mut rel = self
            .instead
            .clone()
            .unwrap_or_else(|| Rel::Scan(self.scan.clone()));
        for level in self.views.iter().rev() {
            if let Some(predicate) = level.condition.clone() {
                let input = Box::new(rel);
                rel = Rel::Filter { input, predicate };
            }
            // The condition may be that of a view below, which is no barrier itself.
            if level.is_barrier && matches!(rel, Rel::Filter { .. }) {
                rel = rel.barrier();
            }
        }
        rel
    }

    /// Returns the conditions of all views, starting with the innermost. An upsert must not change a row that fails one of
    /// them, and its expressions must not see such a row.
    pub fn barrier_conditions(&self) -> Vec<(Violation, Expr)> {
        let condition = |level: &Level| {
            Some((
                Violation::Barrier(level.view.name.clone()),
                level.condition.clone()?,
            ))
        };
        let mut all: Vec<_> = self.views.iter().filter_map(condition).collect();
        all.reverse();
        all
    }

    /// Returns the conditions that `WITH CHECK OPTION` puts on written rows, starting with the innermost view.
    pub fn check_options(&self) -> Vec<(Violation, Expr)> {
        let (mut checks, mut is_cascaded) = (Vec::new(), false);
        for Level {
            view, condition, ..
        } in &self.views
        {
            if let Some(condition) = condition
                && (is_cascaded || view.options.check.is_some())
            {
                checks.push((Violation::View(view.name.clone()), condition.clone()));
            }
            is_cascaded |= view.options.check == Some(CheckOption::Cascaded);
        }
        checks.reverse();
        checks
    }

    /// Returns the base table positions of the columns that an `INSERT` into a view fills if it has no column list. These
    /// are the view's columns before its first read-only one. Returns `None` if the target is not a view.
    pub fn leading_columns(&self) -> Option<Vec<usize>> {
        let positions = self.views.first()?.positions.iter();
        Some(positions.map_while(|position| *position).collect())
    }

    /// Checks an `INSERT` that has no column list and `width` values per row. If the target is a view, its first `width`
    /// columns must be writable. Always passes for a table.
    pub fn check_leading(&self, width: usize) -> Result<()> {
        let Some(level) = self.views.first() else {
            return Ok(());
        };
        let columns = 0..width.min(level.positions.len());
        let positions = columns.map(|at| level.position(at, Command::Insert));
        self.check_once(&positions.collect::<Result<Vec<_>>>()?)
    }

    /// Maps view column names to base table column names, in the column list of an `INSERT`.
    pub fn inserted_names(&self, columns: &[ast::ObjectName]) -> Result<Vec<ast::ObjectName>> {
        let mut names = columns.to_vec();
        let mut positions = Vec::new();
        for (at, name) in names.iter_mut().enumerate() {
            let is_repeated = columns[..at].contains(name);
            let position = self.rename(name, Command::Insert)?;
            // A name that is given twice has its own error.
            positions.extend(position.filter(|_| !is_repeated && name.0.len() == 1));
        }
        self.check_once(&positions)?;
        Ok(names)
    }

    /// Maps view column names to base table column names, in the targets of a `SET` list.
    pub fn assigned_names(&self, list: &[ast::Assignment]) -> Result<Vec<ast::Assignment>> {
        let mut list = list.to_vec();
        for assignment in &mut list {
            let names = match &mut assignment.target {
                ast::AssignmentTarget::ColumnName(name) => std::slice::from_mut(name),
                ast::AssignmentTarget::Tuple(names) => names,
            };
            for name in names {
                self.rename(name, Command::Update)?;
            }
        }
        Ok(list)
    }

    /// Replaces the name of a view's column by that of the table's, and returns its position there.
    fn rename(&self, name: &mut ast::ObjectName, command: Command) -> Result<Option<usize>> {
        let (Some(level), Some(ast::ObjectNamePart::Identifier(first))) =
            (self.views.first(), name.0.first_mut())
        else {
            return Ok(None);
        };
        let (column, view) = (fold_case(first), &level.view);
        let Some(at) = view.columns.iter().position(|(known, _)| *known == column) else {
            let view = &view.name;
            let message = format!("column \"{column}\" of relation \"{view}\" does not exist");
            return Err(Failure::new(SqlState::UndefinedColumn, message));
        };
        let position = level.position(at, command)?;
        *first = ast::Ident {
            span: first.span,
            ..ident(&self.scan.collection.columns[position].name)
        };
        Ok(Some(position))
    }

    /// Fails with 42601 if two columns of the view are the same column of the table.
    fn check_once(&self, positions: &[usize]) -> Result<()> {
        let mut all = positions.iter().enumerate();
        let Some((_, twice)) = all.find(|(at, one)| positions[..*at].contains(one)) else {
            return Ok(());
        };
        let name = &self.scan.collection.columns[*twice].name;
        let message = format!("multiple assignments to same column \"{name}\"");
        Err(Failure::new(SqlState::SyntaxError, message))
    }
}

impl Level {
    /// The table's column that a column of the view is. Fails with 0A000 for a computed one.
    fn position(&self, at: usize, command: Command) -> Result<usize> {
        self.positions[at].ok_or_else(|| {
            let (column, view) = (&self.view.columns[at].0, &self.view.name);
            let (verb, ..) = words(command);
            let message = format!("cannot {verb} column \"{column}\" of view \"{view}\"");
            Failure::new(SqlState::FeatureNotSupported, message).with_detail(
                "View columns that are not columns of their base relation are not updatable.",
            )
        })
    }

    /// Whether the role may write the view in this way, or its columns that are these of the table.
    fn allows(&self, how: Privilege, written: &[usize]) -> bool {
        let access = &self.view.access;
        let may = |at: usize| access.allows_part(Part::Column(at), &self.who).has(how);
        let all = || 0..self.positions.len();
        let may_write =
            |column: &usize| all().any(|at| self.positions[at] == Some(*column) && may(at));
        access.allows(ObjectKind::Table, &self.who).has(how)
            || match written {
                [] => how == Privilege::Insert && all().any(may),
                some => some.iter().all(may_write),
            }
    }
}

impl Binder<'_> {
    pub(super) fn target_factor(
        &mut self,
        factor: &ast::TableFactor,
        command: Command,
    ) -> Result<Target> {
        match factor {
            ast::TableFactor::Table {
                name,
                alias,
                args: None,
                ..
            } => self.target(
                name,
                alias.as_ref().map(|a| fold_case(&a.name)),
                (command, is_only(factor)),
            ),
            other => Err(Failure::unsupported(format!("writing \"{other}\""))),
        }
    }

    /// Resolves the table or view that a statement writes to, under its alias if it has one.
    pub(super) fn target(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<String>,
        (command, is_only): (Command, bool),
    ) -> Result<Target> {
        let (schema, table, span) = self.local_name(name)?;
        let found = self.relation_name(schema.as_deref(), &table);
        if let "pg_catalog" | "information_schema" = found.schema() {
            let message = format!("permission denied: \"{table}\" is a system catalog");
            let failure = if self.who().is_superuser && table.starts_with("pg_") {
                Failure::unsupported(format!("writing the system catalog \"{table}\""))
            } else {
                Failure::new(SqlState::InsufficientPrivilege, message)
            };
            return Err(self.at(failure, span));
        }
        if schema.is_none() && variable::is_transition_table(&self.statement, &table) {
            let message =
                format!("relation \"{table}\" cannot be the target of a modifying statement");
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        let catalog = &self.context.catalog;
        if nodedb_expr::extension::POSTGIS.relations.contains(&&*found)
            && catalog.has_relation(&found)
            && catalog.collection(&found).is_none()
            && catalog.view(&found).is_none()
        {
            return Err(self.at(Failure::unsupported(format!("changing \"{table}\"")), span));
        }
        let is_materialized = |table: Arc<Collection>| table.materialized.is_some();
        if let Some(schema) = schema.filter(|_| alias.as_deref() != Some(super::CREATED_TABLE)) {
            self.may_use(&schema).map_err(|f| self.at(f, span))?;
        }
        if catalog.collection(&found).is_some_and(is_materialized)
            && !self.who().unrestricted_tables.contains(&found)
        {
            let message = format!("cannot change materialized view \"{table}\"");
            return Err(Failure::new(SqlState::WrongObjectType, message));
        }
        if catalog
            .collection(&found)
            .is_some_and(|table| table.is_topic())
        {
            let failure = Failure::new(
                SqlState::WrongObjectType,
                format!("cannot change topic \"{table}\""),
            );
            return Err(failure.with_hint("Use PUBLISH to add messages."));
        }
        let target = self.named_target(&found, command, is_only)?;
        let mut target = target.ok_or_else(|| self.at(self.no_table(name, &table), span))?;
        resolve::note_relation(self, (name, None), &found, &mut target.relation)?;
        if let Some(alias) = alias {
            (target.relation.name, target.relation.schema) = (alias, None);
        }
        Ok(target)
    }

    /// Returns a write target for the history of the system-versioned table `of`. Fails with 42809 if the table has no
    /// history, and with 42501 unless the role may erase that history.
    pub(super) fn history_target(&mut self, of: &Target) -> Result<Target> {
        let table = &of.scan.collection;
        let history = table.history().filter(|_| !of.is_view());
        let history = Arc::new(history.ok_or_else(|| not_versioned(&of.relation.name))?);
        self.may_write(table, Privilege::Truncate, &[])?;
        let (mut scan, mut relation) = define::scan_of(self, &history)?;
        mask::hide(self, &mut scan, &mut relation)?;
        (relation.name, relation.schema) = (of.relation.name.clone(), of.relation.schema.clone());
        self.reads(Relation::Table(table.clone()), &scan.columns, true)?;
        let table = relation.clone();
        mask::written(self, &scan, &mut relation)?;
        Ok(Target {
            scan,
            table,
            relation,
            views: Vec::new(),
            instead: None,
        })
    }

    /// `None` if there is no table or view of this name.
    fn named_target(
        &mut self,
        name: &RelationName,
        command: Command,
        is_only: bool,
    ) -> Result<Option<Target>> {
        if let Some(view) = self.context.catalog.view(name) {
            let event = event_of_command(command);
            let rule = event.map(|event| trigger_of_rule(self, &view, event));
            let (rule, is_read) = (rule.transpose()?.flatten(), event != Some(Event::Insert));
            let is_replica = self.context.session.inputs.is_replica;
            let has_trigger = !self.definition.ignores_triggers()
                && event.is_some_and(|event| view.has_instead_of_in(is_replica, event));
            let mut target = if rule.is_some() || has_trigger {
                self.instead_target(&view, is_read, rule)?
            } else {
                self.view_target(&view, command)?
            };
            let width = view::width_in_view(&mut self.source, name, view.columns.len());
            target.relation.columns.truncate(width);
            return Ok(Some(target));
        }
        let Some(collection) = self.context.catalog.collection(name) else {
            return Ok(None);
        };
        // Its constraints also name columns that are younger than the view.
        let view = self.source.view.take();
        let scanned = define::scan_of(self, &collection);
        self.source.view = view;
        let (mut scan, mut table) = scanned?;
        mask::hide(self, &mut scan, &mut table)?;
        partition::add_partitions(self, &mut scan, &mut table, is_only)?;
        let mut relation = table.clone();
        if self.source.view.is_some() {
            let width = view::width_in_view(&mut self.source, name, scan.columns.len());
            let is_known = |column: &NamedColumn| scan.position(column.id) < Some(width);
            relation.columns.retain(is_known);
        }
        mask::written(self, &scan, &mut relation)?;
        self.statement.permissions.notes_names |= policy::is_guarded(self, &collection);
        self.reads(Relation::Table(collection), &scan.columns, true)?;
        Ok(Some(Target {
            scan,
            table,
            relation,
            views: Vec::new(),
            instead: None,
        }))
    }

    /// A view that its triggers write. `is_read`: the statement changes existing rows. A `rule` replaces them.
    fn instead_target(
        &mut self,
        view: &Arc<View>,
        is_read: bool,
        rule: Option<Arc<Trigger>>,
    ) -> Result<Target> {
        // No core has this table, so the statement must not depend on a version of it.
        let (pins, reads) = (
            self.statement.schema_versions.clone(),
            self.source.reads.clone(),
        );
        let around = self.source.view.take();
        let mut rows = view.as_table();
        if let Some(rule) = rule {
            rows.triggers = vec![rule];
        }
        for (at, column) in rows.columns.iter_mut().enumerate() {
            column.set_type(view.declared(at));
        }
        let scanned = define::scan_of(self, &Arc::new(rows));
        (
            self.source.view,
            self.statement.schema_versions,
            self.source.reads,
        ) = (around, pins, reads);
        let (scan, mut table) = scanned?;
        table.scan = None;
        let mut instead = None;
        if is_read {
            let masks = self.statement.permissions.masked.count();
            let (input, shown) = view::bind(self, view, None)?;
            mask::guard::check_instead_of(self, view, masks)?;
            let values = shown
                .columns
                .iter()
                .map(|column| Expr::column(column.id, column.data_type));
            let null = |data_type| Expr::Constant(Value::Null, data_type);
            let later = view.columns[shown.columns.len()..]
                .iter()
                .map(|(_, data_type)| null(*data_type));
            let identity = [
                DataType::Int8,
                DataType::Int8,
                DataType::Int4,
                DataType::Bytea,
            ]
            .map(null);
            let ids = scan.columns.iter().chain(&scan.identity).copied();
            let expressions = ids.zip(values.chain(later).chain(identity)).collect();
            instead = Some(Rel::Project {
                input: Box::new(input),
                expressions,
            });
        }
        self.reads(Relation::View(view.clone()), &scan.columns, true)?;
        Ok(Target {
            scan,
            relation: table.clone(),
            table,
            views: Vec::new(),
            instead,
        })
    }

    fn view_target(&mut self, view: &Arc<View>, command: Command) -> Result<Target> {
        if command == Command::Merge {
            let message = format!("cannot execute MERGE on relation \"{}\"", view.name);
            return Err(Failure::new(SqlState::FeatureNotSupported, message)
                .with_detail("This operation is not supported for views."));
        }
        self.statement.relation_id()?;
        self.statement.permissions.notes_names = true;
        let query = parse::query(&view.query)?;
        let masks = self.statement.permissions.masked.count();
        let definition = view::in_view(self, view, |binder| {
            binder.definition(view, &query, command)
        })?;
        if self.statement.permissions.masked.count() > masks {
            let input = Box::new(Rel::Filter {
                input: Box::new(crate::bind::set::no_columns()),
                predicate: Expr::all(definition.condition.iter().cloned().collect()),
            });
            let values = definition.values.iter().cloned();
            let expressions = values.map(|e| (self.column_id(), e)).collect();
            let masked = &self.statement.permissions.masked;
            let rel = Rel::Project { input, expressions };
            masked.check_written_view(self.context, view, &rel, masks)?;
        }
        let mut target = definition.below;
        let (mut columns, mut positions) = (Vec::new(), Vec::new());
        let is_barrier = end_user::is_barrier(self, view);
        for ((name, _), mut value) in view.columns.iter().zip(definition.values) {
            positions.push(
                match &mask::with_plain_columns(value.clone(), &target.scan) {
                    Expr::Column { id, .. } => target.scan.position(*id),
                    _ => None,
                },
            );
            if is_barrier && positions.last() == Some(&None) {
                self.statement.effects.written_view_computes = true;
                value = end_user::barrier_column(self, value, &target.scan);
            }
            columns.push(self.column_for(name, value));
        }
        if command != Command::Delete && positions.iter().all(Option::is_none) {
            let why = "that have no updatable columns";
            return Err(not_updatable(view, command, why));
        }
        let level = Level {
            is_barrier,
            view: view.clone(),
            who: self.who(),
            columns: columns.iter().map(|column| column.id).collect(),
            positions,
            condition: definition.condition,
            reads: definition.reads,
        };
        self.reads(Relation::View(view.clone()), &level.columns, true)?;
        target.views.insert(0, level);
        if command != Command::Insert {
            let searches = &mut self.statement.searches;
            searches.note_derived(&Rel::Scan(target.scan.clone()));
        }
        if is_barrier {
            for level in &mut target.views {
                let condition = level.condition.take();
                level.condition = condition.map(|e| end_user::hiding_condition(self, e));
            }
            self.statement.effects.tests_hidden_rows = true;
            self.statement.effects.writes_through_barrier = true;
            self.statement.note_written_barrier(&target.rows());
        }
        target.relation = named(view.name.to_string(), columns, None)?;
        target.relation.schema = Some(view.name.schema().to_owned());
        Ok(target)
    }

    /// A column whose name stands for an expression.
    fn column_for(&mut self, name: &str, value: Expr) -> NamedColumn {
        let column = NamedColumn {
            name: name.to_owned(),
            id: self.column_id(),
            data_type: value.data_type(),
        };
        self.statement
            .columns
            .merged_values
            .insert(column.id, value);
        column
    }

    fn definition(
        &mut self,
        view: &View,
        query: &ast::Query,
        command: Command,
    ) -> Result<Definition> {
        let refused = |why| not_updatable(view, command, why);
        let select = plain_select(query).map_err(refused)?;
        let (name, alias) = single_table(select).ok_or_else(|| refused(NO_SINGLE_TABLE))?;
        let (schema, table, _) = schema_and_name(name)?;
        let is_file = matches!(name_parts(name)?[..], [file] if file.quote_style == Some('\''));
        let is_system = schema.is_none() && table.starts_with("pg_");
        let name = self.relation_name(schema.as_deref(), &table);
        let stored = self.context.catalog.collection(&name);
        if is_file || is_system || stored.is_some_and(|table| table.require_table().is_err()) {
            return Err(refused(NO_SINGLE_TABLE));
        }
        let below = self.named_target(&name, command, is_only(&select.from[0].relation))?;
        let below = below.ok_or_else(|| refused(NO_SINGLE_TABLE))?;
        let mut relation = below.relation.clone();
        if alias.is_some() {
            let aliased = named(table, relation.columns, alias)?;
            (relation.name, relation.columns) = (aliased.name, aliased.columns);
            relation.schema = None;
        }
        self.levels.scopes.push(Scope {
            relations: vec![relation.clone()],
            merged: Vec::new(),
        });
        // The columns that it names need SELECT only if the statement reads the view.
        let (bound, reads) = self.defining(&relation, |binder| {
            let before = binder.statement.permissions.named.len();
            let bound = binder.clauses_of_view(query, select, &refused);
            let named = binder.statement.permissions.named[before..]
                .iter()
                .flatten();
            (bound, named.copied().collect())
        });
        self.levels.scopes.pop();
        let (values, condition) = bound?;
        Ok(Definition {
            below,
            values,
            condition,
            reads,
        })
    }

    /// The select list and the condition of a view whose `FROM` is in scope.
    fn clauses_of_view(
        &mut self,
        query: &ast::Query,
        select: &ast::Select,
        refused: &dyn Fn(&'static str) -> Failure,
    ) -> Result<(Vec<Expr>, Option<Expr>)> {
        let condition = select.selection.as_ref();
        let condition = condition.map(|e| self.clause_condition(e, "WHERE", "WHERE"));
        let condition = condition.transpose()?;
        self.levels.current.grouping = Some(Grouping::default());
        self.levels.current.windows = Some(Vec::new());
        let around = self.levels.current.sets.replace(Vec::new());
        let items = self.select_list(&select.projection);
        let sets = std::mem::replace(&mut self.levels.current.sets, around).unwrap_or_default();
        let items = items?;
        if let Some(ast::OrderByKind::Expressions(keys)) = query.order_by.as_ref().map(|o| &o.kind)
        {
            // An aggregate here also groups the query. A plain name may be one of the select list.
            for key in keys {
                if !matches!(key.expr, ast::Expr::Identifier(_)) {
                    self.expr(&key.expr)?;
                }
            }
        }
        if self
            .levels
            .current
            .grouping
            .take()
            .is_some_and(|g| !g.calls.is_empty())
        {
            return Err(refused("that return aggregate functions"));
        }
        if self
            .levels
            .current
            .windows
            .take()
            .is_some_and(|calls| !calls.is_empty())
        {
            return Err(refused(WINDOWS));
        }
        if !sets.is_empty() {
            return Err(refused("that return set-returning functions"));
        }
        Ok((items.into_iter().map(|(_, e)| e).collect(), condition))
    }

    /// Calls `bind` with the role whose privileges and row policies apply to the target's table.
    pub(super) fn as_writer_of<T>(
        &mut self,
        target: &Target,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let innermost = target.views.last().map(|level| level.view.clone());
        let around = std::mem::replace(&mut self.source.view, innermost);
        let bound = bind(self);
        self.source.view = around;
        bound
    }

    /// Calls `bind` with the scan of the target's table, whose columns have the defaults of the views above it.
    pub(super) fn with_view_defaults<T>(
        &mut self,
        target: &Target,
        command: Command,
        bind: impl FnOnce(&mut Self, &Scan) -> Result<T>,
    ) -> Result<T> {
        if !target.has_view_defaults() {
            return bind(self, &target.scan);
        }
        let mut scan = target.scan.clone();
        let table = Arc::make_mut(&mut scan.collection);
        // The default of an outer view wins.
        for (depth, level) in target.views.iter().enumerate().rev() {
            for (at, text) in &level.view.defaults {
                if command != Command::Insert && level.positions[*at].is_none() {
                    continue;
                }
                let position = level.position(*at, command)?;
                if command == Command::Insert {
                    // The view writes the column even if the statement does not name it.
                    self.may_write_below(target, depth + 1, Privilege::Insert, &[position])?;
                }
                let column = &mut table.columns[position];
                if column.is_generated || column.identity == Some(Identity::Always) {
                    if command != Command::Insert {
                        continue;
                    }
                    let message = format!(
                        "cannot insert a non-DEFAULT value into column \"{}\"",
                        column.name
                    );
                    return Err(Failure::new(SqlState::GeneratedAlways, message));
                }
                column.default = Some(text.clone());
            }
        }
        let of_tables = std::mem::take(&mut self.statement.defaults);
        let bound = bind(self, &scan);
        self.statement.defaults = of_tables;
        bound
    }

    /// Fails with 42501 unless the role has the privilege `how` on the target. `columns` are positions in the base table.
    pub(super) fn may_write_target(
        &mut self,
        target: &Target,
        how: Privilege,
        columns: &[usize],
    ) -> Result<()> {
        self.may_write_below(target, 0, how, columns)
    }

    /// Like [`Binder::may_write_target`], without the outermost `depth` views.
    fn may_write_below(
        &mut self,
        target: &Target,
        depth: usize,
        how: Privilege,
        columns: &[usize],
    ) -> Result<()> {
        if let Some(level) = target.views[depth..]
            .iter()
            .find(|v| !v.allows(how, columns))
        {
            return Err(denied("view", &level.view.name));
        }
        let table = &target.scan.collection;
        end_user::check_written(self, table, columns)?;
        self.as_writer_of(target, |binder| binder.may_write(table, how, columns))
    }

    /// Records which columns a write reads through views. If the statement reads any column of a view, all columns that the
    /// view's query references count as read. Call this after all of the statement's expressions are bound.
    pub(super) fn read_through_views(&mut self, target: &Target) {
        for level in &target.views {
            if self.statement.permissions.has_named(&level.columns) {
                level
                    .reads
                    .iter()
                    .for_each(|column| self.statement.permissions.names(*column));
            }
        }
    }

    /// Builds the `excluded` relation for an upsert into a view. `proposed` holds the column ids of the row proposed for
    /// the base table. Adds the columns that the statement must not use to `refused`, each with its error.
    pub(super) fn excluded_of_view(
        &mut self,
        target: &Target,
        proposed: &[ColumnId],
        refused: &mut Vec<(ColumnId, Failure)>,
    ) -> Result<NamedRelation> {
        let of_proposed = |part: &Expr| match part {
            Expr::Column { id, data_type, .. } => {
                let at = target.scan.position(*id)?;
                Some(Expr::column(proposed[at], *data_type))
            }
            _ => None,
        };
        let mut columns = Vec::new();
        for column in &target.relation.columns {
            // The proposed row holds what the statement has given, which no mask hides.
            let value = mask::with_plain_columns(self.value_of(column, false), &target.scan)
                .replace(&of_proposed);
            // No foreign key has checked the proposed row, so the view must not compute anything for it (S1).
            let is_computed = value.as_column().is_none();
            let is_closed = is_computed && end_user::is_restricted(self) && target.has_barrier();
            let mut used = columns_used(&value).into_iter();
            let is_correlated = used.any(|(id, _)| target.scan.position(id).is_some());
            let needs_scan = value.columns().iter().any(|(id, _)| !proposed.contains(id));
            let own = self.column_for(&column.name, value);
            let what = format!("\"excluded.{}\"", own.name);
            if is_closed {
                let refusal = crate::restricted::refused(format!("computing {what}"));
                refused.push((own.id, refusal));
            } else if is_correlated {
                let what = format!("{what}, a column with a correlated subquery,");
                refused.push((own.id, Failure::unsupported(what)));
            } else if needs_scan {
                let what = format!("{what}, which needs a search or a system column,");
                refused.push((own.id, Failure::unsupported(what)));
            }
            columns.push(own);
        }
        named("excluded".to_owned(), columns, None)
    }
}

/// The `SELECT` of a query whose rows are rows of its `FROM`, or what is in the way.
fn plain_select(query: &ast::Query) -> Result<&ast::Select, &'static str> {
    if query.with.is_some() {
        return Err("containing WITH");
    }
    let select = match &*query.body {
        ast::SetExpr::Select(select) => select,
        ast::SetExpr::Query(inner) => plain_select(inner)?,
        ast::SetExpr::SetOperation { .. } => return Err("containing UNION, INTERSECT, or EXCEPT"),
        _ => return Err(NO_SINGLE_TABLE),
    };
    let is_ungrouped =
        matches!(&select.group_by, ast::GroupByExpr::Expressions(keys, _) if keys.is_empty());
    if !matches!(select.distinct, None | Some(ast::Distinct::All)) {
        Err("containing DISTINCT")
    } else if !is_ungrouped {
        Err("containing GROUP BY")
    } else if select.having.is_some() {
        Err("containing HAVING")
    } else if query.limit_clause.is_some() || query.fetch.is_some() {
        Err("containing LIMIT or OFFSET")
    } else if select.qualify.is_some() || !select.named_window.is_empty() {
        Err(WINDOWS)
    } else {
        Ok(select)
    }
}

fn single_table(select: &ast::Select) -> Option<(&ast::ObjectName, Option<&ast::TableAlias>)> {
    match &select.from[..] {
        [
            ast::TableWithJoins {
                relation:
                    ast::TableFactor::Table {
                        name,
                        alias,
                        args: None,
                        version: None,
                        sample: None,
                        ..
                    },
                joins,
            },
        ] if joins.is_empty() => Some((name, alias.as_ref())),
        _ => None,
    }
}

/// A command in messages: as a verb, as a gerund, and as a keyword.
fn words(command: Command) -> (&'static str, &'static str, &'static str) {
    match command {
        Command::Update => ("update", "updating", "UPDATE"),
        Command::Delete => ("delete from", "deleting from", "DELETE"),
        _ => ("insert into", "inserting into", "INSERT"),
    }
}

/// The 55000 for a view of a kind that cannot be written.
fn not_updatable(view: &View, command: Command, kind: &str) -> Failure {
    let (verb, gerund, keyword) = words(command);
    let message = format!("cannot {verb} view \"{}\"", view.name);
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(format!("Views {kind} are not automatically updatable."))
        .with_hint(format!(
            "To enable {gerund} the view, provide an INSTEAD OF {keyword} trigger."
        ))
}
