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
    /// What it reads of each row; the batch holds these in this order.
    fn inputs(&self) -> Vec<Input>;

    fn output(&self) -> DataType;

    /// Whether a row takes a few nanoseconds, as comparisons and sums of numbers do. Cores then evaluate it
    /// over larger batches.
    fn is_light(&self) -> bool {
        false
    }

    /// Of a condition: columns of whole numbers or times with bounds. It is true for no row whose value is
    /// outside, or NULL.
    fn bounds(&self) -> &[Bounds] {
        &[]
    }

    /// One value per row. Fails with the SQLSTATE of the first row that cannot be evaluated.
    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef>;
}

/// A column of a collection, or a field of the documents in a column. It has the type of the column.
#[derive(Clone, PartialEq, Debug)]
pub struct Input {
    /// Position in the collection.
    pub column: usize,
    /// Leads to the field. The rest of a document is not copied.
    pub path: Option<Arc<Path>>,
}

impl Input {
    pub fn column(column: usize) -> Input {
        Input { column, path: None }
    }

    /// The value in a row, in its stored form. `None` for NULL, and for a field that is missing or `null`.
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

/// The least and the largest number that a column may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// Position in the collection.
    pub column: usize,
    /// Whole numbers as they are, days of dates, microseconds of timestamps, since 1970.
    pub least: i64,
    pub largest: i64,
}

/// A condition of stored rows.
pub trait RowTest: Send + Sync + Debug {
    /// `row`: encoded by `nodedb_types::row`. Fails with the SQLSTATE of what cannot be evaluated.
    fn holds(&self, row: &[u8]) -> Result<bool>;

    /// Positions of the columns that the condition reads.
    fn columns(&self) -> &[usize];
}

/// What a write by key does with the row it finds, under that key's lock.
pub trait RowRewrite: Send + Sync + Debug {
    /// `current`: the stored row. `proposed`: the row that an `INSERT … ON CONFLICT` brought
    /// (`excluded`). Both are encoded by `nodedb_types::row`.
    fn rewrite(&self, current: &[u8], proposed: Option<&[u8]>) -> Result<Rewrite>;
}

/// The outcome of a [`RowRewrite`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewrite {
    /// The condition does not hold; nothing changes and no row counts.
    Keep,
    /// The new encoded row. Its key is that of the current row.
    Replace(Vec<u8>),
    Delete,
}
