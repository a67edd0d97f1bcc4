//! Evaluates an expression on the rows of a collection, to count the rows for which it would fail.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{Expr, eval};
use nodedb_types::{Collection, Result};

use super::Binder;
use crate::context::BindContext;

/// A new value for a column, in terms of the rows that there are.
pub struct Trial {
    e: Expr,
    /// Columns of the collection that it reads; batches have these, in this order.
    pub reads: Vec<usize>,
    refuses_nulls: bool,
}

impl Trial {
    /// `changed`: the collection as it is to be. `text`: the value of its column `target` in terms of
    /// `collection`. Fails with 42804 for a value of a type that the column does not take.
    pub fn new(
        collection: &Arc<Collection>,
        changed: &Collection,
        target: usize,
        text: &str,
        context: &BindContext<'_>,
        environment: &Environment,
    ) -> Result<Trial> {
        let mut binder = Binder::new(context, &[]);
        let (scan, relation) = binder.scan_of(collection)?;
        let bound = binder.over(collection, &relation, text)?;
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

    /// For how many rows there is no value, or none that the column takes.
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
