//! WITH in front of a statement, and the parts of a statement that run before the rest.
//!
//! These parts are the writes of its WITH clause and its subqueries that lock rows, in the order in which they were
//! bound. They run once, one after the other at one snapshot, so none sees what another writes but by its RETURNING. A
//! write that the rest of the statement does not read runs last.
//! The rows of a part are a relation ([`PartRows`]) that is there when the next part is planned.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{Query, Rel, Subquery, SubqueryKind, VirtualRef};
use nodedb_planner::access::PlannedQuery;
use nodedb_planner::plan::Command;
use nodedb_planner::relational::lazy::stands_alone;
use nodedb_sql::query::written_in;
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast;

use super::from::{Cte, CteBody, Evaluation};
use super::name::fold_case;
use super::{Binder, Template, document, lock};

/// The facts that the binder collects about a statement besides its main read or write, such as its side effects.
#[derive(Default)]
pub(super) struct Effects {
    pub shows: super::Figures,
    pub settings: super::set_config::SettingUse,
    /// Whether row policies or a security barrier view hide rows from the statement's role.
    pub hides_rows: bool,
    /// Whether the cores may test the statement's conditions on rows that a policy or a view hides only afterwards.
    pub tests_hidden_rows: bool,
    /// Whether the statement writes through a security barrier view.
    pub writes_through_barrier: bool,
    /// Whether such a view has a computed column.
    pub written_view_computes: bool,
    /// Whether a row policy, or a view that hides rows, calls a routine that is not inlined.
    pub calls_on_hidden_rows: bool,
    /// The first user-defined view that the statement reads or writes. It is named in the error if the setting
    /// `restrict_nonsystem_relation_kind` forbids views.
    pub view: Option<nodedb_types::RelationName>,
    /// The owners of the tables, views and routines that the statement uses. They are checked against the setting
    /// `trusted_owners` before it runs.
    pub owners: super::permit::Owners,
    /// Whether the SQL is bound for execution, rather than to validate a definition. Only then may it contain
    /// substatements, such as writes in `WITH`.
    pub is_statement: bool,
    /// Whether the query being bound is subject to a locking clause, such as `FOR UPDATE`.
    pub locks_rows: bool,
    /// Says which rows a clause such as `FOR UPDATE` may lock, by scan id. `Ok(None)` allows all rows, `Ok(Some(_))`
    /// holds a row policy condition, and `Err` forbids locking.
    pub lockable: HashMap<u32, Result<Option<Expr>>>,
    /// Maps each scan id to the name that selects it in `FOR UPDATE OF name`. `None` for a scan in a `WITH` query,
    /// which is not locked.
    pub lock_names: HashMap<u32, Option<String>>,
    /// Whether the statement calls `pg_notify`.
    pub notifies: bool,
    pub parts: Vec<Part>,
    /// The `RETURNING` list of the write being bound, if a query must compute it after the write.
    pub returned_later: Option<super::write::LateReturning>,
    /// The indexes that the definition being bound depends on, such as a full-text index that a view searches. An index
    /// id of `None` stands for the table's primary key.
    pub needed_indexes:
        std::cell::RefCell<Vec<(nodedb_types::CollectionId, Option<nodedb_types::IndexId>)>>,
    /// Counts the views that the binder is currently expanding and that lend their owner's privileges to the querying role.
    /// A view does so if another role owns it and it is not `security_invoker`.
    pub lending_views: usize,
    /// Counts the barrier views that the binder is currently expanding with another role's privileges.
    pub hiding_views: usize,
    /// The `FOR SYSTEM_TIME` clause of the graph query being bound. The graph's vertex and edge tables inherit it.
    pub system_time: Option<super::history::Inherited>,
}

/// A part of a statement that runs once, before the main statement. It is either a write in a `WITH` clause or a query that
/// locks rows.
pub(super) struct Part {
    pub command: Command,
    pub template: Template,
    pub kind: PartKind,
    /// Whether it is a query with effects that the lazy executor can run as far as it is read.
    pub may_be_lazy: bool,
    /// Whether a reader may stop before its last row. It then runs only as far as it is read.
    pub is_lazy: bool,
    /// Stands for its rows in the later parts.
    placeholder: Arc<PartRows>,
}

/// When a part of a statement runs, and what its rows are for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartKind {
    /// It runs once, in its turn.
    Plain,
    /// A subquery that locks rows. It runs once, and has a single reader.
    Locking,
    /// A `WITH` query that locks rows or has several readers. It runs once.
    Shared,
    /// A write in `WITH` that the main statement does not read. It runs after that, in the turn with this number.
    Trailing(usize),
    /// The statement's own write, or a step of it. The rows that it changes count for the command tag.
    Counted,
    /// A correlated subquery that locks rows. A later part calls it for each outer row.
    Correlated,
    /// The query that decides about the rows of a `MERGE`, if it calls a routine that must see the earlier ones. Each row is
    /// written before the next is computed. Its last columns are the key of the target row (NULL for an insertion), the OID
    /// of that row's partition, and the number of the step that writes it, among the counted parts.
    Paced,
}

impl Part {
    /// Returns the table that stands for the part's rows until it has run.
    pub fn placeholder(&self) -> Arc<dyn VirtualTable> {
        self.placeholder.clone()
    }

    /// Wraps `rows`, the result of this substatement (such as a write in `WITH`), in a virtual table. The rest of the
    /// statement reads the result from that table.
    pub fn with_rows(&self, rows: Vec<RecordBatch>) -> Arc<dyn VirtualTable> {
        Arc::new(PartRows {
            position: OnceLock::new(),
            columns: self.placeholder.columns.clone(),
            rows: Some(rows),
            lazy: None,
        })
    }

    /// Returns the table through which the rest of the statement reads this part, which is lazy and has the position `at`.
    pub fn lazy_rows(&self, at: usize) -> Arc<dyn VirtualTable> {
        Arc::new(PartRows {
            position: OnceLock::new(),
            columns: self.placeholder.columns.clone(),
            rows: None,
            lazy: Some(at),
        })
    }

    /// Whether exactly one operator reads its rows.
    pub fn has_one_reader(&self) -> bool {
        Arc::strong_count(&self.placeholder) == 2
    }
}

/// What a part has returned.
struct PartRows {
    /// Of a placeholder, once the statement is bound: its part's position among those that run.
    position: OnceLock<usize>,
    columns: Vec<ResultColumn>,
    /// `None` in a placeholder.
    rows: Option<Vec<RecordBatch>>,
    /// Of a lazy part: its position.
    lazy: Option<usize>,
}

impl VirtualTable for PartRows {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let Some(rows) = &self.rows else {
            return Err(Failure::internal("rows of a part that has not run"));
        };
        let Some(first) = rows.first() else {
            let column = |column: &ResultColumn| (column.name.clone(), column.data_type);
            let fields: Vec<(String, DataType)> = self.columns.iter().map(column).collect();
            return BatchBuilder::new(&fields).finish();
        };
        concat_batches(&first.schema(), rows).map_err(arrow_failure)
    }

    fn count(&self) -> Option<u64> {
        let rows = self.rows.as_ref()?.iter();
        Some(rows.map(|batch| batch.num_rows() as u64).sum())
    }

    fn written_by(&self) -> Option<usize> {
        self.position.get().copied()
    }

    fn lazy_slot(&self) -> Option<usize> {
        self.lazy
    }
}

type BoundStatement = (Command, Template, Vec<ResultColumn>);

/// Returns the value of a subquery from [`Binder::value_computed_first`], and any other expression unchanged.
pub(super) fn value_of_part(e: &Expr, environment: &Environment) -> Result<Expr> {
    let Expr::Subquery(subquery) = e else {
        return Ok(e.clone());
    };
    let part = match &subquery.rel {
        Rel::Virtual { table, .. } => table
            .table
            .written_by()
            .and_then(|at| environment.written.get(at)),
        _ => None,
    };
    let rows = part
        .ok_or_else(|| Failure::internal("a value of a part that has not run"))?
        .rows()?;
    // `EXPLAIN` runs no part.
    let value = match rows.num_rows() {
        0 => Value::Null,
        _ => value_at(rows.column(0), 0, &e.data_type())?,
    };
    Ok(Expr::Constant(value, e.data_type()))
}

/// Replaces the error of a write in `WITH RECURSIVE` by 0A000 if the unknown relation is a query of that clause. A write is
/// bound before the queries that follow it.
fn about_later_query(failure: Failure, with: &ast::With) -> Failure {
    let is_named = |own: &ast::Cte| {
        let name = fold_case(&own.alias.name);
        failure.message() == format!("relation \"{name}\" does not exist")
    };
    if with.recursive && with.cte_tables.iter().skip(1).any(is_named) {
        Failure::unsupported("a write in WITH RECURSIVE that reads itself or a later query")
            .with_hint("Put the query before the write.")
    } else {
        failure
    }
}

/// Gives PostgreSQL's order to the writes in `WITH` that the main statement does not read: they run after it, from the last
/// to the first, and each after those that it reads. That decides which of two writes changes a row.
fn order_trailing(parts: &mut [Part]) {
    // For each trailing part, the parts that it reads.
    let mut reads: Vec<Option<Vec<usize>>> = vec![None; parts.len()];
    let mut readers = vec![0; parts.len()];
    for (at, part) in parts.iter().enumerate().rev() {
        let is_write = part.kind == PartKind::Plain && part.command != Command::Select;
        if !is_write || Arc::strong_count(&part.placeholder) > 1 + readers[at] {
            continue;
        }
        let (rel, values) = match &part.template {
            Template::Write(write) => write.reads(),
            Template::Query(planned) => (Some(&planned.query().rel), Vec::new()),
            _ => continue,
        };
        let mut own = Vec::new();
        let mut note = |read: &VirtualRef| own.extend(read.table.written_by());
        rel.into_iter()
            .for_each(|rel| rel.partial_reads(true, &mut note));
        values.iter().for_each(|e| e.partial_reads(true, &mut note));
        own.iter().for_each(|read| readers[*read] += 1);
        reads[at] = Some(own);
    }
    let (mut pending, mut turn) = (Vec::from_iter(0..parts.len()), 0);
    while let Some(at) = pending.pop() {
        let Some(own) = &mut reads[at] else {
            continue;
        };
        if own.is_empty() {
            (parts[at].kind, reads[at]) = (PartKind::Trailing(turn), None);
            turn += 1;
        } else {
            pending.push(at);
            pending.extend(own.drain(..).rev());
        }
    }
}

impl Binder<'_> {
    /// Binds a query that contains an `INSERT`, `UPDATE` or `DELETE`, either as its body or in its `WITH` clause.
    pub(super) fn behind_with(&mut self, query: &ast::Query) -> Result<BoundStatement> {
        self.under_with(query.with.as_ref(), true, |binder| {
            if let Some(statement) = written_in(query) {
                return binder.write(statement);
            }
            let mut plain = query.clone();
            plain.with = None;
            let (template, columns) = if plain.locks.is_empty() {
                binder.query(&plain).and_then(|q| binder.read_template(q))?
            } else {
                lock::locking(binder, &plain)?
            };
            Ok((Command::Select, template, columns))
        })
    }

    /// Binds `body` with the CTEs of `with` in scope. Only a second reference shows that a CTE must be materialized, so
    /// everything is then bound again.
    pub(super) fn under_with<T>(
        &mut self,
        with: Option<&ast::With>,
        may_write: bool,
        body: impl Fn(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let Some(with) = with else {
            return body(self);
        };
        let (first, parts) = (self.levels.ctes.len(), self.statement.effects.parts.len());
        let mut has_parts = false;
        loop {
            self.with_parts(with, may_write, has_parts)?;
            let bound = body(self).and_then(|bound| self.check_unnamed(first).map(|()| bound));
            let found_parts = !has_parts && self.statement.effects.parts.len() > parts;
            has_parts |= found_parts;
            let mut is_final = true;
            for (cte, table) in self.levels.ctes.drain(first..).zip(&with.cte_tables) {
                if cte.evaluation == Evaluation::Ambiguous {
                    self.statement.materialized.insert(table.alias.name.span);
                    is_final = false;
                }
                is_final &= !(found_parts && matches!(cte.evaluation, Evaluation::Materialized(_)));
            }
            if is_final || bound.is_err() {
                return bound;
            }
            // Unlike locking queries, writes would run although nothing reads them.
            if may_write {
                self.statement.effects.parts.truncate(parts);
            } else {
                // Enclosing CTEs may refer to the parts by position. As a query, a part is dropped when it is not read.
                let added = &mut self.statement.effects.parts[parts..];
                added
                    .iter_mut()
                    .for_each(|part| part.command = Command::Select);
            }
        }
    }

    /// Returns what a reference to the CTE at position `at` reads. `query` is the CTE's query, bound for this reference.
    pub(super) fn reference(
        &mut self,
        at: usize,
        mut query: Query,
        was_named: bool,
    ) -> Result<Query> {
        let is_in_step = |cte: &Cte| matches!(cte.body, CteBody::Working(..));
        let is_read_again = was_named || self.levels.ctes[at..].iter().any(is_in_step);
        let cte = &mut self.levels.ctes[at];
        if cte.evaluation == Evaluation::Inlined && !is_read_again
            || cte.is_not_materialized && !query.rel.is_volatile()
            || query.rel.is_repeatable()
        {
            if self.statement.effects.is_statement
                && query.rel.laziness() != Laziness::Never
                && stands_alone(&mut query.rel)
            {
                query.rel = query.rel.fenced();
            }
            return Ok(query);
        }
        let id = match cte.evaluation {
            Evaluation::Inlined | Evaluation::Ambiguous => {
                cte.evaluation = Evaluation::Ambiguous;
                return Ok(query);
            }
            Evaluation::BeforeStatement if stands_alone(&mut query.rel) => {
                return self.computed_once(at, query);
            }
            Evaluation::BeforeStatement => self.statement.relation_id()?,
            Evaluation::Materialized(id) => id,
        };
        cte.evaluation = Evaluation::Materialized(id);
        // Outer rows with equal values would share one evaluation.
        if query.rel.is_volatile() && !query.rel.outer_columns().is_empty() {
            return Err(Failure::unsupported(format!(
                "reading the volatile, correlated WITH query \"{}\" more than once",
                cte.name
            )));
        }
        let name = cte.name.clone();
        super::text_search::shared::note_reference(self, id, &name, &query.rel)?;
        query.rel = Rel::Materialized {
            cte: id,
            input: Box::new(query.rel),
        };
        Ok(query)
    }

    /// Adds a part that runs before the main statement, and returns its index.
    pub(super) fn add_part(&mut self, (command, template, columns): BoundStatement) -> usize {
        let placeholder = Arc::new(PartRows {
            position: OnceLock::new(),
            columns,
            rows: None,
            lazy: None,
        });
        self.statement.effects.parts.push(Part {
            command,
            template,
            kind: PartKind::Plain,
            may_be_lazy: false,
            is_lazy: false,
            placeholder,
        });
        self.statement.effects.parts.len() - 1
    }

    /// Adds the statement's own write, or a step of it, as a part. Returns its index.
    pub(super) fn add_counted_part(&mut self, write: BoundStatement) -> usize {
        let index = self.add_part(write);
        self.statement.effects.parts[index].kind = PartKind::Counted;
        index
    }

    /// Arranges for `value` to be computed before the main statement. Returns the subquery that reads it, for
    /// [`value_of_part`].
    pub(super) fn value_computed_first(&mut self, value: Expr) -> Result<Expr> {
        let rel = Rel::Project {
            input: Box::new(super::set::no_columns()),
            expressions: vec![(self.column_id(), value)],
        };
        let rel = self
            .computed_first("count", Query::of(rel), Self::plain_read)?
            .rel;
        let (kind, columns) = (SubqueryKind::Scalar, rel.columns());
        Ok(Expr::Subquery(Box::new(Subquery {
            kind,
            rel,
            columns,
            operand: None,
        })))
    }

    /// Combines the main statement with the parts that run before it. Locking queries whose result is never read are
    /// dropped, so they lock nothing. Such leftovers arise when the binder binds a query twice or only to check it.
    pub(super) fn with_earlier_parts(&mut self, main: Template) -> Template {
        let mut parts = Vec::new();
        // From the last, because dropping a part drops its references to earlier ones.
        while let Some(part) = self.statement.effects.parts.pop() {
            if part.command != Command::Select || Arc::strong_count(&part.placeholder) > 1 {
                parts.push(part);
            }
        }
        parts.reverse();
        for (position, part) in parts.iter().enumerate() {
            part.placeholder.position.get_or_init(|| position);
        }
        if parts.is_empty() {
            main
        } else {
            lock::note_demand(&mut parts, &main);
            // A restricted session checks a new reference at once, so the row that it refers to must come first.
            if !self.context.session.inputs.is_restricted {
                order_trailing(&mut parts);
            }
            Template::Parts(parts, Box::new(main))
        }
    }

    pub(super) fn write(&mut self, statement: &ast::Statement) -> Result<BoundStatement> {
        let write = match statement {
            ast::Statement::Insert(insert) => self.insert(insert),
            ast::Statement::Update(update) => self.update(update),
            ast::Statement::Delete(delete) => self.delete(delete),
            ast::Statement::Merge(merge) => self.merge(merge),
            _ => Err(Failure::unsupported("this kind of statement")),
        }?;
        match self.statement.effects.returned_later.take() {
            Some(list) => list.after(self, write),
            None => Ok(write),
        }
    }

    /// Brings the CTEs of a `WITH` clause into scope, and returns how many there are.
    pub(super) fn with(&mut self, with: &ast::With) -> Result<usize> {
        self.with_parts(with, false, false)
    }

    fn with_parts(&mut self, with: &ast::With, may_write: bool, has_parts: bool) -> Result<usize> {
        self.statement.with_clauses += 1;
        let first = self.levels.ctes.len();
        for table in &with.cte_tables {
            let name = fold_case(&table.alias.name);
            if self.levels.ctes[first..].iter().any(|cte| cte.name == name) {
                let failure = Failure::new(
                    SqlState::DuplicateAlias,
                    format!("WITH query name \"{name}\" specified more than once"),
                );
                self.levels.ctes.truncate(first);
                return Err(self.at(failure, table.alias.name.span));
            }
            let names = table.alias.columns.iter();
            let columns = names.map(|c| fold_case(&c.name)).collect();
            let body = match written_in(&table.query) {
                Some(statement) => {
                    if !may_write {
                        self.levels.ctes.truncate(first);
                        return Err(Failure::new(
                            SqlState::FeatureNotSupported,
                            "WITH clause containing a data-modifying statement must be at the top level",
                        ));
                    }
                    let part = self.part(statement, &table.query);
                    CteBody::Part(part.map_err(|failure| about_later_query(failure, with))?)
                }
                None if with.recursive => CteBody::Recursive(Arc::new((*table.query).clone())),
                None => CteBody::Query(Arc::new((*table.query).clone())),
            };
            let evaluation = if !self.statement.materialized.contains(&table.alias.name.span) {
                Evaluation::Inlined
            } else if has_parts {
                Evaluation::BeforeStatement
            } else {
                Evaluation::Materialized(self.statement.relation_id()?)
            };
            budget::spend(self.levels.ctes.len());
            self.levels.ctes.push(Cte {
                // What writes is bound already.
                named: matches!(body, CteBody::Part(_)),
                name,
                columns,
                body,
                evaluation,
                is_not_materialized: table.materialized
                    == Some(ast::CteAsMaterialized::NotMaterialized),
                // Under RECURSIVE a query sees the whole list, itself included.
                visible: if with.recursive {
                    first + with.cte_tables.len()
                } else {
                    self.levels.ctes.len()
                },
                scopes: self.levels.scopes.len(),
            });
        }
        Ok(with.cte_tables.len())
    }

    fn part(&mut self, statement: &ast::Statement, query: &ast::Query) -> Result<usize> {
        if matches!(statement, ast::Statement::Merge(_)) {
            let what = "MERGE not supported in WITH query";
            return Err(Failure::new(SqlState::FeatureNotSupported, what));
        }
        let bound =
            self.under_with(query.with.as_ref(), false, |binder| binder.write(statement))?;
        let parts = self.statement.effects.parts.iter_mut();
        let counted = parts.filter(|part| part.kind == PartKind::Counted);
        counted.for_each(|part| part.kind = PartKind::Plain);
        Ok(self.add_part(bound))
    }

    /// Returns a query that reads the result of the statement's earlier part at `index`. `name` appears in `EXPLAIN` and in
    /// messages.
    pub(super) fn rows_of_part(&mut self, name: &str, index: usize) -> Result<Query> {
        let part = &self.statement.effects.parts[index];
        let rows = part.placeholder.clone();
        if rows.columns.is_empty() && part.command != Command::Select {
            let message = format!("WITH query \"{name}\" does not have a RETURNING clause");
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        let mut columns = Vec::new();
        for column in &rows.columns {
            let id = self.column_id();
            self.statement.columns.note_result(id, column);
            super::collation::declare(self, id, column.collation.as_ref());
            columns.push((id, column.clone()));
        }
        let rel = Rel::Virtual {
            columns: columns.iter().map(|(id, _)| *id).collect(),
            table: VirtualRef {
                name: name.to_owned(),
                table: rows,
            },
        };
        Ok(Query { rel, columns })
    }

    /// Arranges for `query` to run once before the main statement, and returns a query that reads its result. The callback
    /// `template` turns `query` into its executable form.
    pub(super) fn computed_first(
        &mut self,
        name: &str,
        mut query: Query,
        template: impl FnOnce(&mut Self, Query) -> Result<Template>,
    ) -> Result<Query> {
        if !stands_alone(&mut query.rel) {
            let what = "locking rows in a subquery that reads the rows of a recursion";
            return Err(Failure::unsupported(what));
        }
        let (ids, columns): (Vec<_>, _) = query.columns.iter().cloned().unzip();
        let template = template(self, query)?;
        let index = self.add_part((Command::Select, template, columns));
        let rows = self.rows_of_part(name, index)?;
        for (inner, (id, _)) in ids.iter().zip(&rows.columns) {
            let is_field = self.statement.columns.fields.contains(inner);
            document::note_field(&mut self.statement, *id, is_field);
        }
        Ok(rows)
    }

    /// Makes those subtrees of `rel` run before the statement whose rows could differ between two evaluations. An `UPDATE`
    /// or `DELETE` of a partitioned table needs this, because it evaluates `rel` for each partition. `target` is the id of
    /// that table's scan.
    pub(super) fn compute_unrepeatable_first(&mut self, rel: &mut Rel, target: u32) -> Result<()> {
        if rel.is_repeatable() {
            return Ok(());
        }
        if let Rel::Filter { predicate, .. } = rel {
            drop_unknown_branches(predicate);
        }
        let mut stays = matches!(rel, Rel::Join { .. }) || !stands_alone(rel);
        rel.scans_mut(&mut |scan| stays |= scan.id == target);
        if stays {
            for input in rel.inputs_mut() {
                self.compute_unrepeatable_first(input, target)?;
            }
            let mut expressions = rel.expressions_mut().into_iter();
            return expressions.try_for_each(|e| self.compute_subqueries_first(e, target));
        }
        self.compute_first(rel)
    }

    /// Makes `rel` run before the statement, and replaces it by a read of its rows under the same column ids.
    pub(super) fn compute_first(&mut self, rel: &mut Rel) -> Result<()> {
        let ids = rel.columns().into_iter().map(|(id, _)| id).collect();
        *rel = self
            .computed_first("subquery", Query::of(rel.clone()), Self::plain_read)?
            .rel;
        if let Rel::Virtual { columns, .. } = rel {
            *columns = ids;
        }
        Ok(())
    }

    /// Applies [`Self::compute_unrepeatable_first`] to the subqueries of an expression.
    pub(super) fn compute_subqueries_first(&mut self, e: &mut Expr, target: u32) -> Result<()> {
        *e = std::mem::replace(e, Expr::bool(true)).transform::<Failure>(&mut |mut part| {
            if let Expr::Subquery(subquery) = &mut part {
                self.compute_unrepeatable_first(&mut subquery.rel, target)?;
            }
            Ok(part)
        })?;
        Ok(())
    }

    pub(super) fn plain_read(&mut self, mut query: Query) -> Result<Template> {
        self.statement.attach_extras(&mut query.rel);
        Ok(Template::Query(PlannedQuery::new(query)))
    }

    /// Makes a `WITH` query run once before the main statement, however often it is referenced. `query` is the result of
    /// binding its first reference.
    pub(super) fn computed_once(&mut self, at: usize, query: Query) -> Result<Query> {
        let last = self
            .statement
            .effects
            .parts
            .last()
            .map(|part| Arc::as_ptr(&part.placeholder));
        let is_last = |rows| last.is_some_and(|last| std::ptr::addr_eq(last, Arc::as_ptr(rows)));
        let rows = match &query.rel {
            // The query itself has the locking clause.
            Rel::Virtual { table, .. } if is_last(&table.table) => query,
            _ => {
                self.computed_first(&self.levels.ctes[at].name.clone(), query, Self::plain_read)?
            }
        };
        let index = self.statement.effects.parts.len() - 1;
        self.statement.effects.parts[index].kind = PartKind::Shared;
        self.levels.ctes[at].body = CteBody::Part(index);
        Ok(rows)
    }
}

/// Replaces `a OR (b AND NULL)` by `a` in the conjuncts of a filter, where unknown counts as false. `(x, y) IN (query)` is
/// bound in this form. Both `a` and `b` have a copy of the query, so it would be computed twice.
fn drop_unknown_branches(condition: &mut Expr) {
    let is_null = |e: &Expr| matches!(e, Expr::Constant(Value::Null, _));
    let is_never_true = |e: &Expr| matches!(e, Expr::And(terms) if terms.iter().any(is_null));
    match condition {
        Expr::And(terms) => terms.iter_mut().for_each(drop_unknown_branches),
        Expr::Or(branches) if branches.len() == 2 && is_never_true(&branches[1]) => {
            let first = branches.swap_remove(0);
            *condition = first;
        }
        _ => {}
    }
}
