//! Evaluates an expression on the rows of a collection, to count the rows for which it would fail.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{Expr, eval};
use nodedb_types::{Collection, Result};

use super::{Binder, define};
use crate::context::BindContext;

/// A dry run of a schema change that computes new values for a column. It evaluates the column's expression on the
/// existing rows, and counts the rows for which the change would fail.
pub struct Trial {
    e: Expr,
    /// The positions of the table columns that the dry run of a schema change needs as input. The batches passed to
    /// `failing` must have these columns, in this order.
    pub reads: Vec<usize>,
    refuses_nulls: bool,
}

impl Trial {
    /// Prepares a dry run that computes column `target` from the SQL expression `text`. `collection` is the table before
    /// the schema change, and `changed` is the table after it. Fails with 42804 if the column does not accept the
    /// expression's type.
    pub fn new(
        collection: &Arc<Collection>,
        changed: &Collection,
        target: usize,
        text: &str,
        context: &BindContext<'_>,
        environment: &Environment,
    ) -> Result<Trial> {
        let mut binder = Binder::new(context, &[]);
        let (scan, relation) = define::scan_of(&mut binder, collection)?;
        let bound = define::over(&mut binder, collection, &relation, text)?;
        let bound = binder.assigned(changed, target, bound)?;
        let bound = Given::new(&[], environment).fold(bound)?;
        let mut reads = Vec::new();
        let e = positioned(bound, &mut |id| {
            let wanted = scan.position(id)?;
            Some(reads.iter().position(|r| *r == wanted).unwrap_or_else(|| {
                reads.push(wanted);
                reads.len() - 1
            }))
        })?;
        Ok(Trial {
            e,
            reads,
            refuses_nulls: changed.columns[target].not_null,
        })
    }

    /// Counts the `rows` for which a schema change would fail to set a column's new value: either computing the value
    /// fails, or the column rejects it.
    pub fn failing(&self, rows: &RecordBatch) -> Result<u64> {
        match eval::evaluate(&self.e, rows) {
            Ok(values) if self.refuses_nulls => Ok(values.null_count() as u64),
            Ok(_) => Ok(0),
            Err(failure) if !failure.is_of_values() => Err(failure),
            Err(_) if rows.num_rows() <= 1 => Ok(rows.num_rows() as u64),
            Err(_) => {
                let half = rows.num_rows() / 2;
                let rest = rows.slice(half, rows.num_rows() - half);
                Ok(self.failing(&rows.slice(0, half))? + self.failing(&rest)?)
            }
        }
    }
}
