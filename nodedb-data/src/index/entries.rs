//! The receiver of an index-only read: columns of rows, taken from the entries of an index.

use nodedb_types::arrow_map::BatchBuilder;

use crate::row_set::{RowSet, RowSetBuilder};

/// Cells of one batch, bytes.
const BATCH_BYTES_MAX: usize = 64 << 10;

pub struct EntrySink {
    /// Positions in the collection, one for each column of the batch, none twice.
    pub columns: Vec<usize>,
    pub batch: BatchBuilder,
    /// Rows of a batch at the most.
    pub rows_max: usize,
    /// Rows whose entries are passed over.
    pub skipped: RowSet,
    /// Rows whose entries were taken.
    pub taken: RowSetBuilder,
}

impl EntrySink {
    #[inline]
    pub fn is_full(&self) -> bool {
        self.batch.rows() >= self.rows_max || self.batch.bytes() >= BATCH_BYTES_MAX
    }
}
