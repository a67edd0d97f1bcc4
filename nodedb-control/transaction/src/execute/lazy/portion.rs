//! Gives the joins and subqueries of a long lazy query to the ordinary executors, a portion of rows at a time.
//!
//! A nested loop plans a lookup for each row, and without an index each lookup reads a whole table. That is the price of
//! exact effects for a consumer that wants a few rows. One that has used many gets the rest in portions, which grow with
//! the rows that were read.

use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Rel, SortKey};
use nodedb_planner::relational::Columns;
use nodedb_types::{DataType, Result, budget};

use super::node::{Node, batch_with};
use super::{ALL, Run, bytes_of, concatenated, table_of};

/// The rows that an operator takes one at a time before its first portion.
const SINGLE_ROWS: u64 = 256;
/// A portion has at most one row for this many that were read before it.
const READ_PER_ROW: u64 = 8;
const ROWS_MAX: u64 = 16_384;
/// A portion ends early when it has this many bytes.
const BYTES_MAX: usize = 8 << 20;
/// Numbers the rows of a portion. The id lies above those of the binder, and below those of writes and of the planner.
const POSITION: ColumnId = ColumnId(1 << 28);

pub(super) struct Portions {
    /// It has no effects. Each portion takes the place of its first input.
    operator: Rel,
    columns: Columns,
    /// The number of input rows so far.
    read: u64,
    /// The operator over the present portion, and the memory of that.
    current: Option<(Node, Charge)>,
}

impl Portions {
    pub fn new(mut operator: Rel, columns: &Columns) -> Portions {
        if let Rel::Project { expressions, .. } = &mut operator {
            expressions.push((POSITION, Expr::column(POSITION, DataType::Int8)));
        }
        Portions {
            operator,
            columns: columns.clone(),
            read: 0,
            current: None,
        }
    }

    /// Returns the next rows of the operator. With `None`, the caller must take the next row of `input` itself.
    pub async fn next(
        &mut self,
        run: &Run,
        input: &mut Node,
        wanted: u64,
    ) -> Result<Option<RecordBatch>> {
        loop {
            if let Some((node, _)) = &mut self.current
                && let Some(rows) = node.next(run, ALL).await?
            {
                return Ok(Some(rows));
            }
            self.current = None;
            let mut left = self.size(run, input, wanted);
            if left <= 1 {
                self.read += 1;
                return Ok(None);
            }
            let (mut batches, mut memory) = (Vec::new(), Charge::new(run.context.account()));
            while left > 0 && memory.bytes() < BYTES_MAX {
                let Some(batch) = input.next(run, left).await? else {
                    break;
                };
                left -= batch.num_rows() as u64;
                self.read += batch.num_rows() as u64;
                memory.add(bytes_of(&batch))?;
                batches.push(batch);
            }
            if batches.is_empty() {
                return Ok(None);
            }
            let rows = concatenated(&input.columns, &batches)?;
            self.current = Some((self.over(&input.columns, &rows)?, memory));
        }
    }

    /// Returns the number of rows for the next portion.
    fn size(&self, run: &Run, input: &Node, wanted: u64) -> u64 {
        if self.read < SINGLE_ROWS {
            return 1;
        }
        // A write uses all rows in the end, and PostgreSQL could hash the input of its join.
        let is_join = matches!(self.operator, Rel::Join { .. } | Rel::Filter { .. });
        let reads_ahead = input.is_free() || is_join && run.is_paced();
        let size = (self.read / READ_PER_ROW).min(ROWS_MAX);
        if reads_ahead { size } else { size.min(wanted) }
    }

    /// Returns the result of the operator for `rows`, in their order.
    fn over(&self, columns: &Columns, rows: &RecordBatch) -> Result<Node> {
        let (mut columns, mut arrays) = (columns.clone(), rows.columns().to_vec());
        columns.push((POSITION, DataType::Int8));
        let positions = Int64Array::from_iter_values(0..rows.num_rows() as i64);
        arrays.push(Arc::new(positions));
        let table = table_of(&columns, batch_with(&columns, arrays, rows.num_rows())?)?;
        let mut rel = budget::scope(|| Ok(self.operator.clone()))?;
        *rel.inputs_mut().swap_remove(0) = table;
        // Set-returning calls keep the order, and a sort could mix the rows of one call.
        if !matches!(rel, Rel::Expand { .. }) {
            let key = SortKey {
                expr: Expr::column(POSITION, DataType::Int8),
                descending: false,
                nulls_first: false,
            };
            rel = Rel::Sort {
                input: Box::new(rel),
                keys: vec![key],
            };
        }
        Ok(Node::new(rel, self.columns.clone()))
    }
}
