//! The traits by which a core evaluates expressions. `nodedb-expr` and `nodedb-planner` implement them.
//!
//! The same code evaluates expressions everywhere. A core that needs one (a pushed-down filter,
//! `SET n = n + 1`) calls it through its plan. Only cheap expressions reach a core; `now()`,
//! `random()` and the like are folded before dispatch.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_types::json::Path;
use nodedb_types::row::RowView;
use nodedb_types::{DataType, Result};

/// A SQL expression over the columns of one collection, such as a `WHERE` condition. A core evaluates it for a whole
/// Arrow batch of rows at once.
pub trait BatchExpression: Send + Sync + Debug {
    /// The columns and fields that the expression reads, in the order in which the input batch holds them.
    fn inputs(&self) -> Vec<Input>;

    fn output(&self) -> DataType;

    /// The approximate memory of the expression with its constants, in bytes.
    fn bytes(&self) -> usize {
        size_of_val(self)
    }

    /// Whether evaluating one row takes only a few nanoseconds, as for comparisons and sums of numbers. Cores then use
    /// larger batches.
    fn is_light(&self) -> bool {
        false
    }

    /// Whether errors could show a restricted session for which rows the expression is evaluated. Those rows must then not
    /// depend on estimates or on the borders of batches, which hidden rows affect (S1).
    fn is_observable(&self) -> bool {
        false
    }

    /// Returns the column ranges that this predicate requires, such as 1 to 5 for `a BETWEEN 1 AND 5`. A matching row has
    /// a non-NULL value in each range. Only integer, date and timestamp columns are covered.
    fn bounds(&self) -> &[Bounds] {
        &[]
    }

    /// Splits a condition into stages that a columnar scan tests one after another, each on the rows that the earlier
    /// ones have left. The condition is true if all stages are, and no stage is ever NULL. Returns no stages if the
    /// condition must be evaluated as a whole.
    fn stages(&self) -> Vec<Arc<dyn BatchExpression>> {
        Vec::new()
    }

    /// Evaluates the expression and returns one value per row. Fails with the SQLSTATE of the first row that cannot be
    /// evaluated.
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef>;
}

/// An input of an expression: either a whole column, or one field of a document column. A field has the same type as its
/// column.
#[derive(Clone, PartialEq, Debug)]
pub struct Input {
    /// The column that the expression reads, as a position among the collection's columns.
    pub column: usize,
    /// The path of the field to read, if the expression needs only one field of a document column. This avoids copying the
    /// whole document. `None` reads the whole column.
    pub path: Option<Arc<Path>>,
}

impl Input {
    pub fn column(column: usize) -> Input {
        Input { column, path: None }
    }

    /// Returns the stored bytes of this column or field in `row`. Returns `None` for NULL, and for a field that is missing
    /// or JSON `null`.
    #[inline(always)]
    pub fn stored<'a>(&self, row: &RowView<'a>) -> Result<Option<&'a [u8]>> {
        let stored = row.column_bytes(self.column)?;
        let (Some(path), Some(document)) = (&self.path, stored) else {
            return Ok(stored);
        };
        let field = path.span(document).and_then(|span| document.get(span));
        Ok(field.filter(|field| *field != b"null"))
    }
}

/// The range in which a column's value must lie for a predicate to be true, such as 1 to 5 for `a BETWEEN 1 AND 5`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// The column that these bounds restrict, as a position among the collection's columns.
    pub column: usize,
    /// The smallest column value that the predicate allows. A date is given in days since 1970, and a timestamp in
    /// microseconds since 1970.
    pub least: i64,
    pub largest: i64,
}

/// A predicate that is evaluated on rows in their stored encoding.
pub trait RowTest: Send + Sync + Debug {
    /// Whether the predicate is true for `row`, which is encoded by `nodedb_types::row`. Fails with the SQLSTATE of the
    /// evaluation error.
    fn holds(&self, row: &[u8]) -> Result<bool>;

    /// The columns that this predicate reads, as positions among the table's columns.
    fn columns(&self) -> &[usize];
}

/// Decides whether an existing row is kept, replaced or deleted, for example in an `UPDATE` by primary key. The core
/// calls it while the row's key is locked.
pub trait RowRewrite: Send + Sync + Debug {
    /// Decides what happens to `current`, the stored row. `proposed` is the `excluded` row of an `INSERT … ON CONFLICT`.
    /// Both are encoded by `nodedb_types::row`.
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite>;
}

/// What an update or delete by key does to the existing row: keep, replace or delete it. A [`RowRewrite`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// The write's condition does not hold. The row stays unchanged and is not counted as affected.
    Keep,
    /// Replaces the existing row with this encoded row, which must have the same primary key.
    Replace(Vec<u8>),
    Delete,
}
