//! `EXPLAIN ALTER TABLE`: what each operation would do to the rows, and for how many it would fail.
//!
//! Nothing is changed and nobody waits. Each operation is looked at by itself, against the table as it is. Its
//! expressions pass the same checks as in the real statement, and run with the same rights.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::StreamExt;
use nodedb_query::Trial;
use nodedb_query::catalog::{qualified, quoted};
use nodedb_sql::name;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Failure, RelationName, Result};
use sqlparser::ast::{
    AlterColumnOperation, AlterTableOperation, ColumnDef, DataType as SqlType, Expr,
    TableConstraint,
};

use super::alter::orphans;
use super::columns::require;
use super::{constraint, create, definition};
use crate::ddl::change::DdlContext;
use crate::execute::nested::RunAs;
use crate::execute::read;
use nodedb_sql::arbiter::{DROP_EXPRESSION, DROP_EXPRESSION_IF_EXISTS};

/// What becomes of the rows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Untouched,
    Read,
    Written,
}

struct Foreseen {
    effect: Effect,
    /// Rows for which the operation fails, at least.
    failing: u64,
}

impl Foreseen {
    fn of(effect: Effect) -> Foreseen {
        Foreseen { effect, failing: 0 }
    }
}

/// The lines of the answer.
pub async fn preview(
    ddl: &DdlContext,
    table: &RelationName,
    operations: &[AlterTableOperation],
) -> Result<Vec<String>> {
    let catalog = ddl.catalog();
    let collection = catalog.require(table)?;
    let from = qualified(table);
    let total = count(
        ddl,
        &trial(ddl, collection),
        &format!("SELECT count(*) FROM {from}"),
    )
    .await?;
    let mut lines = vec![format!("Alter Table on {table}")];
    for operation in operations {
        let of = Looked {
            ddl,
            collection,
            from: &from,
            total,
        };
        let foreseen = of.operation(operation).await?;
        lines.push(format!("  ->  {}", shown(operation)));
        let rows = match foreseen.effect {
            Effect::Untouched => "untouched".to_owned(),
            Effect::Read => format!("{total} to verify"),
            Effect::Written => format!("{total} to write again"),
        };
        lines.push(format!("        Rows: {rows}"));
        if foreseen.failing > 0 {
            lines.push(format!("        Fails for: {}", foreseen.failing));
        }
    }
    Ok(lines)
}

/// An operation as it was written.
fn shown(operation: &AlterTableOperation) -> String {
    match operation {
        AlterTableOperation::AlterColumn { column_name, op } if drops_expression(op) => {
            format!("ALTER COLUMN {column_name} DROP EXPRESSION")
        }
        other => other.to_string(),
    }
}

fn drops_expression(operation: &AlterColumnOperation) -> bool {
    matches!(operation, AlterColumnOperation::SetDefault { value: Expr::Identifier(value) }
        if [DROP_EXPRESSION, DROP_EXPRESSION_IF_EXISTS].contains(&&*value.value))
}

/// The rights of the preview's queries.
fn trial(ddl: &DdlContext, table: &Collection) -> RunAs {
    ddl.validating(&table.name).trial()
}

async fn count(ddl: &DdlContext, run_as: &RunAs, text: &str) -> Result<u64> {
    let row = run_as.first_row(&ddl.reader(), text).await?;
    let number = row.map(|row| row.column(0).as_primitive::<Int64Type>().value(0));
    Ok(number.unwrap_or(0) as u64)
}

/// A table whose rows an operation is tried on.
struct Looked<'a> {
    ddl: &'a DdlContext,
    collection: &'a Arc<Collection>,
    /// What its rows are read from, under its name.
    from: &'a str,
    total: u64,
}

impl Looked<'_> {
    async fn operation(&self, operation: &AlterTableOperation) -> Result<Foreseen> {
        let collection = self.collection;
        if super::alter::ends_expiry(collection, operation)? {
            return Ok(Foreseen::of(Effect::Written));
        }
        match operation {
            AlterTableOperation::AddColumn { column_def, .. } => self.added(column_def).await,
            AlterTableOperation::AddConstraint { constraint, .. } => {
                self.constraint(constraint).await
            }
            AlterTableOperation::DropConstraint { name, .. } => {
                let is_key =
                    collection.has_primary_key() && collection.key_name() == name::fold(name)?;
                Ok(Foreseen::of(match is_key {
                    true => Effect::Written,
                    false => Effect::Untouched,
                }))
            }
            AlterTableOperation::AlterColumn { column_name, op } => {
                let at = require(collection, &name::fold(column_name)?)?;
                match op {
                    AlterColumnOperation::SetNotNull => Ok(Foreseen {
                        effect: Effect::Read,
                        failing: self.nulls(&[at]).await?,
                    }),
                    AlterColumnOperation::SetDataType {
                        data_type, using, ..
                    } => self.data_type(at, data_type, using.as_ref()).await,
                    _ => Ok(Foreseen::of(Effect::Untouched)),
                }
            }
            AlterTableOperation::DropColumn { .. }
            | AlterTableOperation::RenameColumn { .. }
            | AlterTableOperation::RenameTable { .. }
            | AlterTableOperation::RenameConstraint { .. } => Ok(Foreseen::of(Effect::Untouched)),
            AlterTableOperation::SetOptionsParens { options } => {
                let changed = definition::with_options(collection, options)?;
                Ok(Foreseen::of(match changed.key == collection.key {
                    true => Effect::Untouched,
                    false => Effect::Written,
                }))
            }
            other => Err(Failure::unsupported(format!("ALTER TABLE … {other}"))),
        }
    }

    fn names(&self, columns: &[usize]) -> Vec<String> {
        let name = |at: &usize| quoted(&self.collection.columns[*at].name);
        columns.iter().map(name).collect()
    }

    /// Rows that satisfy a condition.
    async fn rows_where(&self, condition: &str) -> Result<u64> {
        let text = format!("SELECT count(*) FROM {} WHERE {condition}", self.from);
        count(self.ddl, &trial(self.ddl, self.collection), &text).await
    }

    async fn nulls(&self, columns: &[usize]) -> Result<u64> {
        let names = self.names(columns).into_iter();
        let nulls: Vec<String> = names.map(|name| format!("{name} IS NULL")).collect();
        self.rows_where(&nulls.join(" OR ")).await
    }

    /// Rows whose values another row has already.
    async fn duplicates(&self, columns: &[usize]) -> Result<u64> {
        let names = self.names(columns);
        let known: Vec<String> = names.iter().map(|n| format!("{n} IS NOT NULL")).collect();
        let text = format!(
            "SELECT coalesce(sum(n - 1), 0)::bigint FROM (SELECT count(*) AS n FROM {} WHERE {} GROUP BY {}) AS x",
            self.from,
            known.join(" AND "),
            names.join(", ")
        );
        count(self.ddl, &trial(self.ddl, self.collection), &text).await
    }

    async fn without_parent(&self, reference: &Reference) -> Result<u64> {
        let catalog = self.ddl.catalog();
        let to = catalog.collection_by_id(reference.to);
        let to = to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))?;
        self.ddl.may_refer(to, &reference.to_columns)?;
        let run_as = trial(self.ddl, self.collection).with_table(&to.name);
        let rows = orphans(self.collection, self.from, reference, to);
        count(self.ddl, &run_as, &format!("SELECT count(*) {rows}")).await
    }

    async fn constraint(&self, added: &TableConstraint) -> Result<Foreseen> {
        let collection = self.collection;
        let failing = match added {
            TableConstraint::Check(check) => {
                let check = create::check_of(collection, check)?;
                let mut changed = Collection::clone(collection);
                changed.checks.push(check.clone());
                self.ddl.check_definitions(&changed)?;
                self.rows_where(&format!("NOT ({})", check.condition))
                    .await?
            }
            TableConstraint::PrimaryKey(_) => {
                let catalog = self.ddl.catalog();
                let key = definition::with_key(collection, added, &catalog)?.key;
                return Ok(Foreseen {
                    effect: Effect::Written,
                    failing: self.nulls(&key).await? + self.duplicates(&key).await?,
                });
            }
            _ => {
                let catalog = self.ddl.catalog();
                let all = std::slice::from_ref(added);
                let (indexes, references) =
                    constraint::constraints(&[], all, collection, &catalog)?;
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
        Ok(Foreseen {
            effect: Effect::Read,
            failing,
        })
    }

    async fn added(&self, definition: &ColumnDef) -> Result<Foreseen> {
        let (ddl, collection) = (self.ddl, self.collection);
        let Some(added) = definition::with_column(collection, definition, &ddl.catalog())? else {
            return Ok(Foreseen::of(Effect::Untouched));
        };
        let changed = Arc::new(added.collection);
        ddl.check_definitions(&changed)?;
        let at = collection.columns.len();
        let is_volatile =
            ddl.bind(|context| nodedb_query::is_default_volatile(&changed, at, context))?;
        let column = &changed.columns[at];
        let has_key = changed.key != collection.key;
        let is_written =
            has_key || is_volatile || !added.sequences.is_empty() || column.is_generated;
        // The rows as they would be, as far as constraints of the column ask.
        let default = column.default.clone().unwrap_or_else(|| "NULL".to_owned());
        let from = format!(
            "(SELECT *, CAST(({default}) AS {}) AS {} FROM {}) AS {}",
            column.data_type.name(),
            quoted(&column.name),
            qualified(&collection.name),
            quoted(&collection.name),
        );
        let after = Looked {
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
                failing += after
                    .rows_where(&format!("NOT ({})", check.condition))
                    .await?;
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
        Ok(Foreseen {
            effect: match (is_written, is_read) {
                (true, _) => Effect::Written,
                (false, true) => Effect::Read,
                (false, false) => Effect::Untouched,
            },
            failing: failing.min(self.total),
        })
    }

    async fn data_type(&self, at: usize, to: &SqlType, using: Option<&Expr>) -> Result<Foreseen> {
        let (ddl, collection) = (self.ddl, self.collection);
        let to = create::data_type(to)?;
        let reads = ddl.bind(|context| nodedb_query::reads_of(collection, context))?;
        let is_computed = reads.generated.values().any(|read| read.contains(&at));
        let from = collection.columns[at].data_type;
        if using.is_none() && definition::is_wider(from, to) && !is_computed {
            return Ok(Foreseen::of(Effect::Untouched));
        }
        let mut changed = Collection::clone(collection);
        changed.columns[at].data_type = to;
        let value = match using {
            Some(using) => create::kept(using)?,
            None => quoted(&collection.columns[at].name),
        };
        ddl.bind(|context| nodedb_query::check_transform(collection, &value, context))?;
        let run_as = trial(ddl, collection);
        let environment = run_as.environment(ddl.catalog(), &mut ddl.reader(), true)?;
        let trial = ddl
            .bind(|context| Trial::new(collection, &changed, at, &value, context, &environment))?;
        Ok(Foreseen {
            effect: Effect::Written,
            failing: self.tried(&trial).await?,
        })
    }

    /// Tries an expression on every row.
    async fn tried(&self, trial: &Trial) -> Result<u64> {
        let columns = match trial.reads.is_empty() {
            true => "1".to_owned(),
            false => self.names(&trial.reads).join(", "),
        };
        let select = format!("SELECT {columns} FROM {}", self.from);
        let mut caller = self.ddl.reader();
        let run_as = self.ddl.validating(&self.collection.name);
        let plan = run_as.plan(&mut caller, &select, Vec::new())?;
        let mut failing = 0;
        let limits = caller.limits.clone();
        let mut batches = read::start(caller, plan).await?;
        while let Some(batch) = limits.guard(batches.next()).await? {
            let batch: RecordBatch = batch?;
            failing += trial.failing(&batch)?;
        }
        Ok(failing)
    }
}
