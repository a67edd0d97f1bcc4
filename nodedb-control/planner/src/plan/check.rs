//! Conditions on written rows that are checked by a query: row policies with subqueries, and `WITH CHECK OPTION`.
//!
//! Control computes the rows of such a write. Before it stages them, it runs a query over them that returns a row which
//! violates a condition. The query has the statement's command number, so its subqueries do not see the statement's
//! own writes, as in PostgreSQL.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_expr::rel::{Query, Rel, VirtualRef};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::failure::Object;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState, Value};

use super::failing_row;

/// The kinds of rows that a write checks against row policies and view check options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checked {
    /// All rows that an `INSERT` tries to add, including those that `ON CONFLICT` then skips or turns into updates.
    Proposed,
    /// The existing rows with which new rows conflict in `INSERT … ON CONFLICT DO UPDATE`, before they are updated.
    Conflicting,
    Inserted,
    /// The new versions of the rows that the write updates.
    Updated,
}

/// The row policy or view check option that a written row violates.
#[derive(Clone, Debug)]
pub enum Violation {
    /// The row violates row-level security. `Some` names the restrictive policy that rejects the row. `None` means that no
    /// permissive policy accepts it.
    Policy(Option<String>),
    /// The row policies do not allow the role to change the existing row.
    Hidden,
    /// The row violates the `WITH CHECK OPTION` of this view.
    View(RelationName),
    /// An upsert conflicts with a row that this view hides.
    Barrier(RelationName),
}

impl Violation {
    pub fn failure(&self, table: &Collection, row: &[Value]) -> Failure {
        let policy = match self {
            Violation::Policy(None) => String::new(),
            Violation::Policy(Some(name)) => format!(" \"{name}\""),
            Violation::Hidden => " (USING expression)".to_owned(),
            Violation::Barrier(view) => {
                let message = format!("conflicting row is not visible through view \"{view}\"");
                return Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
            }
            Violation::View(view) => {
                let message = format!("new row violates check option for view \"{view}\"");
                // With the table's name, the session removes the detail for a role that may not read the table.
                return Failure::new(SqlState::WithCheckOptionViolation, message)
                    .with_detail(failing_row(table, row))
                    .with_object(Object {
                        table: Some(table.name.clone()),
                        column: None,
                        constraint: None,
                    });
            }
        };
        let table = &table.name;
        let message =
            format!("new row violates row-level security policy{policy} for table \"{table}\"");
        Failure::new(SqlState::InsufficientPrivilege, message)
    }
}

pub struct CheckQuery {
    pub rows: Checked,
    /// The query that finds written rows that violate a row policy or a view's `WITH CHECK OPTION`. It reads the written
    /// rows as if they were a table. Each result row is an offending row plus an index into `self.violations`, which says
    /// what rule it broke.
    pub query: Query,
    pub violations: Vec<Violation>,
}

/// The queries that check the rows of one write against row policies and view check options.
pub struct CheckQueries {
    pub queries: Arc<[CheckQuery]>,
    pub collection: Arc<Collection>,
    pub parameters: Vec<Value>,
    pub environment: Environment,
}

/// The written rows to check against row policies and `WITH CHECK OPTION`, either encoded or as an Arrow batch.
#[derive(Clone)]
pub enum CheckedRows {
    Encoded(Vec<Box<[u8]>>),
    /// The rows as an Arrow batch, whose last columns are the table's columns.
    Batch(RecordBatch),
}

impl CheckQueries {
    /// Whether rows of the kind `rows`, such as inserted or updated rows, must be checked against a row policy or a view's
    /// `WITH CHECK OPTION`.
    pub fn covers(&self, rows: Checked) -> bool {
        self.queries.iter().any(|query| query.rows == rows)
    }

    pub fn query(&self, rows: Checked) -> Result<&CheckQuery> {
        let found = self.queries.iter().find(|query| query.rows == rows);
        found.ok_or_else(|| Failure::internal("rows without a check query"))
    }

    /// Fails if the query that looks for violating rows has found one; `found` is its result. The error is 42501 for a row
    /// policy, and 44000 for a view's `WITH CHECK OPTION`.
    pub fn verify(&self, kind: Checked, found: &[RecordBatch]) -> Result<()> {
        let Some(batch) = found.iter().find(|batch| batch.num_rows() > 0) else {
            return Ok(());
        };
        let types = self.collection.types().into_iter().chain([DataType::Int4]);
        let values = batch.columns().iter().zip(types);
        let values = values.map(|(column, data_type)| value_at(column, 0, &data_type));
        let mut row = values.collect::<Result<Vec<_>>>()?;
        let Some(Value::Int4(at)) = row.pop() else {
            return Err(Failure::internal("a violation without its condition"));
        };
        Err(self.query(kind)?.violations[at as usize].failure(&self.collection, &row))
    }
}

/// Replaces the placeholder at the bottom of a check query with `table`, which holds the rows to check.
pub(crate) fn put_rows(rel: &mut Rel, table: VirtualRef) {
    if let Some(input) = rel.inputs_mut().pop() {
        return put_rows(input, table);
    }
    let columns = rel.columns().into_iter().map(|(id, _)| id).collect();
    *rel = Rel::Virtual { table, columns };
}

pub(crate) struct RowsTable {
    pub collection: Arc<Collection>,
    pub rows: CheckedRows,
}

impl VirtualTable for RowsTable {
    fn columns(&self) -> Vec<ResultColumn> {
        let columns = self
            .collection
            .columns
            .iter()
            .map(|column| ResultColumn::plain(column.name.clone(), column.data_type));
        columns.collect()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let types = self.collection.types();
        let rows = match &self.rows {
            CheckedRows::Encoded(rows) => rows,
            CheckedRows::Batch(batch) => {
                let own = batch.num_columns() - types.len()..batch.num_columns();
                return batch.project(&Vec::from_iter(own)).map_err(arrow_failure);
            }
        };
        let fields: Vec<_> = types.iter().map(|t| (String::new(), *t)).collect();
        let mut builder = BatchBuilder::new(&fields);
        for row in rows {
            let row = RowView::new(row)?;
            for (at, data_type) in types.iter().enumerate() {
                builder.push(at, row.column(at, data_type)?)?;
            }
            builder.end_row();
        }
        builder.finish()
    }

    fn count(&self) -> Option<u64> {
        Some(match &self.rows {
            CheckedRows::Encoded(rows) => rows.len() as u64,
            CheckedRows::Batch(batch) => batch.num_rows() as u64,
        })
    }
}
