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

/// An expression over columns of one collection.
pub trait BatchExpression: Send + Sync + Debug {
    /// The columns and fields that the expression reads, in the order in which the input batch holds them.
    fn inputs(&self) -> Vec<Input>;

    fn output(&self) -> DataType;

    /// Whether evaluating one row takes only a few nanoseconds, as for comparisons and sums of numbers. Cores then use
    /// larger batches.
    fn is_light(&self) -> bool {
        false
    }

    /// The ranges to which a predicate restricts integer, date or timestamp columns. The predicate is never true for a row
    /// whose value is NULL or outside the range.
    fn bounds(&self) -> &[Bounds] {
        &[]
    }

    /// Evaluates the expression and returns one value per row. Fails with the SQLSTATE of the first row that cannot be
    /// evaluated.
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef>;
}

/// An input of an expression: either a whole column, or one field of a document column. A field has the same type as its
/// column.
#[derive(Clone, PartialEq, Debug)]
pub struct Input {
    /// The column's position in the collection.
    pub column: usize,
    /// The path to a field of the document in the column. The rest of the document is not copied.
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

/// The minimum and maximum value that a predicate allows for a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// The column's position in the collection.
    pub column: usize,
    /// The lower bound: an integer's value, a date's days since 1970, or a timestamp's microseconds since 1970.
    pub least: i64,
    pub largest: i64,
}

/// A predicate that is evaluated on rows in their stored encoding.
pub trait RowTest: Send + Sync + Debug {
    /// Whether the predicate is true for `row`, which is encoded by `nodedb_types::row`. Fails with the SQLSTATE of the
    /// evaluation error.
    fn holds(&self, row: &[u8]) -> Result<bool>;

    /// Positions of the columns that the condition reads.
    fn columns(&self) -> &[usize];
}

/// Computes how a write by key changes the existing row. It runs while the key is locked.
pub trait RowRewrite: Send + Sync + Debug {
    /// Decides what happens to `current`, the stored row. `proposed` is the `excluded` row of an `INSERT … ON CONFLICT`.
    /// Both are encoded by `nodedb_types::row`.
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite>;
}

/// The outcome of a [`RowRewrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// The write's condition does not hold. The row stays unchanged and is not counted as affected.
    Keep,
    /// The new encoded row. Its key is that of the current row.
    Replace(Vec<u8>),
    Delete,
}
