//! `EXPLAIN ALTER TABLE`: what each operation would do to the rows, for how many it would fail, and what it would delete.
//!
//! Nothing is changed and nobody waits. Each operation is looked at by itself, against the table as it is. Its
//! expressions pass the same checks as in the real statement, and run with the same rights.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_query::Trial;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation, TemporalChange};
use nodedb_sql::statement::table::{ColumnDefinition, Constraint, ConstraintKind};
use nodedb_sql::stored::stored_expression;
use nodedb_sql::{name, print, sql};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::execute::read;
use nodedb_types::schema::{Check, Reference};
use nodedb_types::{Collection, Failure, RelationName, Result};
use sqlparser::ast::{DataType as SqlType, Expr};

use super::alter::orphans;
use super::columns::{require, violates_not_null};
use super::{constraint, create, definition, deletion, options, topic};
use crate::change::DdlContext;

/// What becomes of the rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Untouched,
    Read,
    Written,
}

struct Prediction {
    effect: Effect,
    /// Rows for which the operation fails, at least.
    failing: u64,
}

impl Prediction {
    fn of(effect: Effect) -> Prediction {
        Prediction { effect, failing: 0 }
    }
}

/// Runs `EXPLAIN ALTER TABLE`, and returns the lines of its output.
pub fn preview<'a>(
    ddl: &'a DdlContext,
    table: &'a RelationName,
    operations: &'a [Operation],
) -> LocalBoxFuture<'a, Result<Vec<String>>> {
    Box::pin(async move {
        let catalog = ddl.catalog();
        let collection = catalog.require(table)?;
        let has_only_options = operations.iter().all(|own| option_names(own).is_some());
        if !has_only_options || collection.materialized.is_some() {
            collection.require_table()?;
            collection.refuse_partitioned("EXPLAIN ALTER TABLE")?;
        }
        let from = Sql::relation(table);
        let all_rows = sql!("SELECT count(*) FROM {}", from);
        let total = count(ddl, collection, &trial(ddl, collection), &all_rows).await?;
        let mut lines = vec![format!("Alter Table on {table}")];
        for operation in operations {
            super::array::check_operation(collection, operation)?;
            let of = Subject {
                ddl,
                collection,
                from: &from,
                total,
            };
            let prediction = of.operation(operation).await?;
            lines.push(format!("  ->  {}", print::text(operation)));
            let rows = match prediction.effect {
                Effect::Untouched => "untouched".to_owned(),
                Effect::Read => format!("{total} to verify"),
                Effect::Written => format!("{total} to write again"),
            };
            lines.push(format!("        Rows: {rows}"));
            if prediction.failing > 0 {
                lines.push(format!("        Fails for: {}", prediction.failing));
            }
            if let lost @ 1.. = of.lost_values(operation).await? {
                lines.push(format!("        Values lost: {lost}"));
            }
            let deletions = of.deletions(operation).await?;
            lines.extend(deletions.iter().map(|line| format!("        {line}")));
        }
        Ok(lines)
    })
}

/// The options that an operation sets or resets. `None` for other operations.
fn option_names(operation: &Operation) -> Option<Vec<&str>> {
    match operation {
        Operation::SetOptions(given) => Some(given.iter().map(|(name, _)| &**name).collect()),
        Operation::ResetOptions(names) => Some(names.iter().map(String::as_str).collect()),
        _ => None,
    }
}

/// The rights of the preview's queries.
fn trial(ddl: &DdlContext, table: &Collection) -> RunAs {
    ddl.validating(&table.name).trial()
}

/// Runs a query that counts rows of `table`. Routines run as those of the table's constraints do (S3).
async fn count(ddl: &DdlContext, table: &Collection, run_as: &RunAs, query: &Sql) -> Result<u64> {
    let row = run_as
        .first_row(&ddl.reader().testing(table), query)
        .await?;
    let number = row.map(|row| row.column(0).as_primitive::<Int64Type>().value(0));
    Ok(number.unwrap_or(0) as u64)
}

/// A table whose rows an operation is tried on.
struct Subject<'a> {
    ddl: &'a DdlContext,
    collection: &'a Arc<Collection>,
    /// What its rows are read from, under its name.
    from: &'a Sql,
    total: u64,
}

impl Subject<'_> {
    async fn operation(&self, operation: &Operation) -> Result<Prediction> {
        let collection = self.collection;
        if super::alter::ends_expiry(collection, operation)? {
            return Ok(Prediction::of(Effect::Written));
        }
        let by_key = |changes_key| {
            Ok(Prediction::of(if changes_key {
                Effect::Written
            } else {
                Effect::Untouched
            }))
        };
        match operation {
            Operation::AddColumn { column, .. } => self.added(column).await,
            Operation::AddConstraint(constraint) => self.constraint(constraint).await,
            Operation::DropConstraint { name, .. } => {
                by_key(collection.has_primary_key() && collection.key_name() == name::fold(name)?)
            }
            Operation::AlterColumn {
                name,
                change: ColumnChange::SetMask(_) | ColumnChange::DropMask { .. },
            } if collection.target_column(&name::fold(name)?).is_some() => by_key(false),
            Operation::AlterColumn { name, change } => {
                let at = require(collection, &name::fold(name)?)?;
                match change {
                    ColumnChange::SetNotNull
                        if super::validation::excludes_nulls(collection, at) =>
                    {
                        Ok(Prediction::of(Effect::Untouched))
                    }
                    ColumnChange::SetNotNull => Ok(Prediction {
                        effect: Effect::Read,
                        failing: self.nulls(&[at]).await?,
                    }),
                    ColumnChange::SetType { to, using, .. } => {
                        self.data_type(at, to, using.as_ref()).await
                    }
                    _ => Ok(Prediction::of(Effect::Untouched)),
                }
            }
            Operation::SetOptions(_) | Operation::ResetOptions(_) => {
                let new = self.with_options(operation)?;
                new.check_sharding()?;
                by_key(new.key != collection.key || new.placement() != collection.placement())
            }
            Operation::Temporal(TemporalChange::AddVersioning(_)) => {
                Ok(Prediction::of(Effect::Written))
            }
            Operation::Temporal(TemporalChange::AddPeriod(_)) => {
                Err(Failure::unsupported("EXPLAIN of ADD PERIOD"))
            }
            Operation::SetTablespace(_) => Err(Failure::unsupported("EXPLAIN of SET TABLESPACE")),
            Operation::ValidateConstraint(name) => self.validation(&name::fold(name)?).await,
            Operation::Attach(..)
            | Operation::Detach(_)
            | Operation::AlterConstraint { .. }
            | Operation::SetSchema(_)
            | Operation::Owner(_)
            | Operation::SetLogged(_)
            | Operation::ReplicaIdentity(_)
            | Operation::ClusterOn(_)
            | Operation::Keep
            | Operation::DropColumn { .. }
            | Operation::RenameColumn { .. }
            | Operation::Rename(_)
            | Operation::RenameConstraint { .. }
            | Operation::Triggers(_)
            | Operation::Temporal(_)
            | Operation::OfType(_)
            | Operation::RowSecurity(_) => Ok(Prediction::of(Effect::Untouched)),
        }
    }

    /// The table's definition after `SET (…)` or `RESET (…)`.
    fn with_options(&self, operation: &Operation) -> Result<Collection> {
        let table = self.collection;
        let given = match operation {
            Operation::SetOptions(given) if !table.is_topic() => options::set(given, table.engine)?,
            Operation::ResetOptions(names) if !table.is_topic() => {
                options::reset(names, table.engine)?
            }
            _ => return topic::with_options(table, operation),
        };
        options::applied(self.ddl, table, given)
    }

    /// The lines that say what a change of options deletes.
    async fn deletions(&self, operation: &Operation) -> Result<Vec<String>> {
        let Some(names) = option_names(operation) else {
            return Ok(Vec::new());
        };
        let (new, mut lines) = (self.with_options(operation)?, Vec::new());
        for name in names {
            let Some(deleted) = deletion::by_option(name, self.collection, &new)? else {
                continue;
            };
            let line = format!("Deletes: {}", deleted.what);
            if lines.contains(&line) {
                continue;
            }
            lines.push(line);
            if let Some(condition) = deleted.condition {
                lines.push(format!("Condition: {}", print::text(&condition.expr()?)));
                lines.push(format!("Rows lost: {}", self.rows_where(condition).await?));
            }
        }
        if lines.is_empty() {
            lines.push("Deletes: nothing".to_owned());
        }
        Ok(lines)
    }

    /// The values other than NULL in a column that the operation drops.
    async fn lost_values(&self, operation: &Operation) -> Result<u64> {
        let Operation::DropColumn { name, .. } = operation else {
            return Ok(0);
        };
        match self.collection.column(&name::fold(name)?) {
            Some(at) => Ok(self.total.saturating_sub(self.nulls(&[at]).await?)),
            None => Ok(0),
        }
    }

    async fn validation(&self, name: &str) -> Result<Prediction> {
        let check = self
            .collection
            .checks
            .iter()
            .find(|check| check.name == name);
        let reference = self
            .collection
            .references
            .iter()
            .find(|reference| reference.name == name);
        let failing = match (check, reference) {
            (Some(check), _) if !check.is_valid => self.violations(check).await?,
            (_, Some(reference)) if !reference.is_valid => self.without_parent(reference).await?,
            _ => return Ok(Prediction::of(Effect::Untouched)),
        };
        Ok(Prediction {
            effect: Effect::Read,
            failing,
        })
    }

    fn names(&self, columns: &[usize]) -> Vec<Sql> {
        let name = |at: &usize| Sql::name(&self.collection.columns[*at].name);
        columns.iter().map(name).collect()
    }

    async fn count(&self, query: &Sql) -> Result<u64> {
        let run_as = trial(self.ddl, self.collection);
        count(self.ddl, self.collection, &run_as, query).await
    }

    /// Rows that satisfy a condition.
    async fn rows_where(&self, condition: Sql) -> Result<u64> {
        let query = sql!("SELECT count(*) FROM {} WHERE {}", self.from, condition);
        self.count(&query).await
    }

    async fn violations(&self, check: &Check) -> Result<u64> {
        self.rows_where(sql!("NOT {}", Sql::stored(&check.condition)?))
            .await
    }

    async fn nulls(&self, columns: &[usize]) -> Result<u64> {
        let all = &self.collection.columns;
        let nulls = columns.iter().map(|at| violates_not_null(&all[*at]));
        self.rows_where(Sql::join(" OR ", nulls)).await
    }

    /// Rows whose values another row has already.
    async fn duplicates(&self, columns: &[usize]) -> Result<u64> {
        let names = self.names(columns);
        let query = sql!(
            "SELECT coalesce(sum(n - 1), 0)::bigint FROM (SELECT count(*) AS n FROM {} WHERE {} GROUP BY {}) AS x",
            self.from,
            Sql::join(
                " AND ",
                names.iter().map(|name| sql!("{} IS NOT NULL", name))
            ),
            Sql::list(names.clone()),
        );
        self.count(&query).await
    }

    async fn without_parent(&self, reference: &Reference) -> Result<u64> {
        let catalog = self.ddl.catalog();
        let to = catalog.collection_by_id(reference.to);
        let to = to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))?;
        self.ddl.may_refer(to, &reference.to_columns)?;
        let run_as = trial(self.ddl, self.collection).with_table(&to.name);
        let rows = orphans(self.collection, self.from, reference, to);
        let query = sql!("SELECT count(*) {}", rows);
        count(self.ddl, self.collection, &run_as, &query).await
    }

    async fn constraint(&self, added: &Constraint) -> Result<Prediction> {
        let collection = self.collection;
        let failing = match &added.kind {
            ConstraintKind::Check(condition) => {
                let check = create::check_of(
                    collection,
                    added.name.as_ref(),
                    condition,
                    &self.ddl.catalog(),
                )?;
                let mut changed = Collection::clone(collection);
                changed.checks.push(check.clone());
                crate::literals::fix_table(self.ddl, &mut changed)?;
                self.ddl.check_definitions(&changed)?;
                self.violations(&check).await?
            }
            ConstraintKind::PrimaryKey(columns) => {
                let catalog = self.ddl.catalog();
                let key =
                    definition::with_key(collection, added.name.as_ref(), columns, &catalog)?.key;
                return Ok(Prediction {
                    effect: Effect::Written,
                    failing: self.nulls(&key).await? + self.duplicates(&key).await?,
                });
            }
            _ => {
                let catalog = self.ddl.catalog();
                let (indexes, references) =
                    constraint::constraints([added].into_iter(), collection, &catalog)?;
                let mut failing = 0;
                for index in &indexes {
                    failing += self.duplicates(&index.columns).await?;
                }
                for reference in &references {
                    failing += self.without_parent(reference).await?;
                }
                failing
            }
        };
        Ok(Prediction {
            effect: Effect::Read,
            failing,
        })
    }

    async fn added(&self, definition: &ColumnDefinition) -> Result<Prediction> {
        let (ddl, collection) = (self.ddl, self.collection);
        let Some(added) = definition::with_column(collection, definition, &ddl.catalog())? else {
            return Ok(Prediction::of(Effect::Untouched));
        };
        let mut changed = added.collection;
        crate::literals::fix_table(ddl, &mut changed)?;
        let changed = Arc::new(changed);
        ddl.check_definitions(&changed)?;
        let at = collection.columns.len();
        let is_volatile =
            ddl.bind(|context| nodedb_query::is_default_volatile(&changed, at, context))?;
        let column = &changed.columns[at];
        let has_key = changed.key != collection.key;
        let is_written =
            has_key || is_volatile || !added.sequences.is_empty() || column.is_generated;
        // The rows as they would be, as far as constraints of the column ask.
        let from = sql!(
            "(SELECT *, CAST({} AS {}) AS {} FROM {}) AS {}",
            Sql::stored(column.default.as_deref().unwrap_or("NULL"))?,
            Sql::data_type(&column.data_type),
            Sql::name(&column.name),
            Sql::relation(&collection.name),
            Sql::name(&collection.name),
        );
        let after = Subject {
            ddl,
            collection: &changed,
            from: &from,
            total: self.total,
        };
        let mut failing = 0;
        // A sequence gives each row another value, which nothing is known against.
        if added.sequences.is_empty() {
            if column.not_null {
                failing += after.nulls(&[at]).await?;
            }
            if has_key {
                failing += after.duplicates(&changed.key).await?;
            }
            for check in &changed.checks[collection.checks.len()..] {
                failing += after.violations(check).await?;
            }
            for index in &added.indexes {
                failing += after.duplicates(&index.columns).await?;
            }
            for reference in &added.references {
                failing += after.without_parent(reference).await?;
            }
        }
        let is_read = changed.checks.len() > collection.checks.len()
            || !added.indexes.is_empty()
            || !added.references.is_empty();
        Ok(Prediction {
            effect: match (is_written, is_read) {
                (true, _) => Effect::Written,
                (false, true) => Effect::Read,
                (false, false) => Effect::Untouched,
            },
            failing: failing.min(self.total),
        })
    }

    async fn data_type(&self, at: usize, to: &SqlType, using: Option<&Expr>) -> Result<Prediction> {
        let (ddl, collection) = (self.ddl, self.collection);
        let declared = create::declared(to, &ddl.catalog())?;
        let to = declared.without_domain("a column in EXPLAIN")?;
        let reads = ddl.bind(|context| nodedb_query::reads_of(collection, context))?;
        let is_computed = reads.generated.values().any(|read| read.contains(&at));
        let from = collection.columns[at].data_type;
        if using.is_none() && definition::is_wider(from, to) && !is_computed {
            return Ok(Prediction::of(Effect::Untouched));
        }
        let mut changed = Collection::clone(collection);
        changed.columns[at].data_type = to;
        let row = nodedb_query::Operands::Row(collection);
        let value = match using {
            Some(using) => stored_expression(&ddl.catalog().with_routine_schemas(using, row)?)?,
            None => print::text(&name::ident(&collection.columns[at].name)),
        };
        ddl.bind(|context| nodedb_query::check_transform(collection, &value, context))?;
        let run_as = trial(ddl, collection);
        let environment = run_as.environment(ddl.catalog(), &mut ddl.reader(), true)?;
        let trial = ddl
            .bind(|context| Trial::new(collection, &changed, at, &value, context, &environment))?;
        Ok(Prediction {
            effect: Effect::Written,
            failing: self.tried(&trial).await?,
        })
    }

    /// Tries an expression on every row.
    async fn tried(&self, trial: &Trial) -> Result<u64> {
        let columns = if trial.reads.is_empty() {
            sql!("1")
        } else {
            Sql::list(self.names(&trial.reads))
        };
        let select = sql!("SELECT {} FROM {}", columns, self.from);
        let mut context = self.ddl.reader().testing(self.collection);
        let run_as = self.ddl.validating(&self.collection.name);
        let plan = run_as.plan(&mut context, &select, Vec::new())?;
        let mut failing = 0;
        let deadline = context.deadline.clone();
        let mut batches = read::start(context, plan).await?;
        while let Some(batch) = deadline.guard(batches.next()).await? {
            let batch: RecordBatch = batch?;
            failing += trial.failing(&batch)?;
        }
        Ok(failing)
    }
}
