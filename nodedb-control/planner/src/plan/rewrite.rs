//! Writes by key whose new values depend on the existing row.

use std::cell::LazyCell;
use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite, RowTest};
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr, eval, simple};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::row::{RowView, ValueRef, encode};
use nodedb_types::{Collection, DataType, Failure, Result, budget};

use super::row_checks::Checks;
use crate::plan::types;

/// The change that `UPDATE … SET`, `DELETE` or `ON CONFLICT DO UPDATE` makes to one row. Its expressions refer to columns
/// by position: first those of the existing row, then those of the proposed row.
#[derive(Debug)]
pub struct Change {
    types: Vec<DataType>,
    /// The change fails when this is not true: row policies do not let the role change the row.
    allowed: Option<Expr>,
    /// The row is kept when this is not true.
    condition: Option<Expr>,
    /// Columns that change; `None` deletes the row.
    assignments: Option<Vec<(usize, Expr)>>,
    checks: Arc<Checks>,
    /// Which columns of both rows the expressions read; they stand in the batch in this order.
    reads: Vec<usize>,
}

impl Change {
    /// Creates the per-row action of an `UPDATE`, a `DELETE` or `ON CONFLICT DO UPDATE`, from its `WHERE` condition and its
    /// `SET` assignments. `position` gives the input position of each column that they use. The input is the existing row,
    /// followed in an upsert by the `EXCLUDED` row.
    pub fn new(
        collection: &Collection,
        condition: Option<Expr>,
        assignments: Option<Vec<(usize, Expr)>>,
        checks: Arc<Checks>,
        position: &dyn Fn(ColumnId) -> Option<usize>,
    ) -> Result<Change> {
        let mut reads = Vec::new();
        let mut place = |id: ColumnId| {
            let wanted = position(id)?;
            Some(reads.iter().position(|r| *r == wanted).unwrap_or_else(|| {
                reads.push(wanted);
                reads.len() - 1
            }))
        };
        let condition = condition.map(|e| positioned(e, &mut place)).transpose()?;
        let assignments = match assignments {
            None => None,
            Some(list) => Some(
                list.into_iter()
                    .map(|(column, e)| Ok((column, positioned(e, &mut place)?)))
                    .collect::<Result<Vec<_>>>()?,
            ),
        };
        Ok(Change {
            types: types(collection),
            allowed: None,
            condition,
            assignments,
            checks,
            reads,
        })
    }

    /// Adds the row policy condition `allowed`. Changing a row that does not satisfy this condition fails with 42501.
    pub fn only_where(
        mut self,
        allowed: Option<Expr>,
        position: &dyn Fn(ColumnId) -> Option<usize>,
    ) -> Result<Change> {
        let reads = &mut self.reads;
        let mut place = |id: ColumnId| {
            let wanted = position(id)?;
            Some(reads.iter().position(|r| *r == wanted).unwrap_or_else(|| {
                reads.push(wanted);
                reads.len() - 1
            }))
        };
        self.allowed = allowed.map(|e| positioned(e, &mut place)).transpose()?;
        Ok(self)
    }

    /// The value that the expressions read at a position.
    fn cell<'a>(
        &self,
        at: usize,
        current: &RowView<'a>,
        proposed: Option<&RowView<'a>>,
    ) -> Result<ValueRef<'a>> {
        let (row, column) = match self.reads[at].checked_sub(self.types.len()) {
            None => (Some(current), self.reads[at]),
            Some(column) => (proposed, column),
        };
        row.map_or(Ok(ValueRef::Null), |row| {
            row.column(column, &self.types[column])
        })
    }

    fn input(
        &self,
        current: &RowView<'_>,
        proposed: Option<&RowView<'_>>,
    ) -> Result<arrow::array::RecordBatch> {
        if self.reads.is_empty() {
            return nodedb_expr::batch::rows_only(1);
        }
        let width = self.types.len();
        let fields: Vec<(String, DataType)> = self
            .reads
            .iter()
            .map(|r| (String::new(), self.types[r % width]))
            .collect();
        let mut builder = BatchBuilder::new(&fields);
        for at in 0..self.reads.len() {
            builder.push(at, self.cell(at, current, proposed)?)?;
        }
        builder.end_row();
        builder.finish()
    }
}

impl RowTest for Change {
    /// Whether it would change the row.
    fn holds(&self, row: &[u8]) -> Result<bool> {
        let input = self.input(&RowView::new(row)?, None)?;
        match &self.condition {
            Some(condition) => Ok(eval::holds(condition, &input)?.value(0)),
            None => Ok(true),
        }
    }

    fn columns(&self) -> &[usize] {
        &self.reads
    }
}

impl RowRewrite for Change {
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite> {
        budget::scope(|| self.rewritten(current, proposed))
    }
}

impl Change {
    fn rewritten(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite> {
        let view = RowView::new(current)?;
        let proposed = proposed.map(RowView::new).transpose()?;
        // Most changes need no batch.
        let input = LazyCell::new(|| self.input(&view, proposed.as_ref()));
        let input = || (*input).as_ref().map_err(Failure::clone);
        if let Some(allowed) = &self.allowed
            && !eval::holds(allowed, input()?)?.value(0)
        {
            return Err(self.checks.hidden());
        }
        if let Some(condition) = &self.condition
            && !eval::holds(condition, input()?)?.value(0)
        {
            return Ok(Rewrite::Keep);
        }
        let Some(assignments) = &self.assignments else {
            return Ok(Rewrite::Delete);
        };
        let mut values = view.to_values(&self.types)?;
        let read = |id: ColumnId| {
            let cell = self.cell(id.0 as usize, &view, proposed.as_ref());
            cell.ok().map(|cell| cell.to_owned())
        };
        for (column, e) in assignments {
            let data_type = &self.types[*column];
            let quick = simple::of_row(e, &read).filter(|_| e.data_type() == *data_type);
            values[*column] = match quick {
                Some(value) => value,
                None => value_at(&eval::evaluate(e, input()?)?, 0, data_type)?,
            };
        }
        let old = |at: usize| Ok(view.column(at, &self.types[at])?.to_owned());
        self.checks.complete_update(&mut values, old)?;
        encode(&values, &self.types).map(Rewrite::Replace)
    }
}
