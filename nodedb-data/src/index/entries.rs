//! The receiver of an index-only read: columns of rows, taken from the entries of an index.

use nodedb_types::arrow_map::BatchBuilder;

use crate::row_set::{RowSet, RowSetBuilder};

/// Cells of one batch, bytes.
const BATCH_BYTES_MAX: usize = 64 << 10;

pub struct EntrySink {
    /// The table columns that this index-only scan returns, as positions in the table, in output order. No column occurs
    /// twice.
    pub columns: Vec<usize>,
    pub batch: BatchBuilder,
    /// The maximum number of rows in one output batch of this index-only scan.
    pub rows_max: usize,
    /// The rows that this index-only scan must skip, because they changed after the query's snapshot. The query checks
    /// their visible versions afterwards.
    pub skipped: RowSet,
    /// The rows that this index-only scan has returned so far. They are remembered so that a row that changes during the
    /// scan is not returned twice.
    pub taken: RowSetBuilder,
}

impl EntrySink {
    #[inline]
    pub fn is_full(&self) -> bool {
        self.batch.rows() >= self.rows_max || self.batch.bytes() >= BATCH_BYTES_MAX
    }
}
