//! The receiver of an index-only read: columns of rows, taken from the entries of an index.

use nodedb_types::arrow_map::BatchBuilder;

use crate::row_set::{RowSet, RowSetBuilder};

/// Cells of one batch, bytes.
const BATCH_BYTES_MAX: usize = 64 << 10;

pub struct EntrySink {
    /// For each column of the batch, its position in the table. No position occurs twice.
    pub columns: Vec<usize>,
    pub batch: BatchBuilder,
    /// The maximum number of rows in a batch.
    pub rows_max: usize,
    /// The rows whose index entries must be skipped.
    pub skipped: RowSet,
    /// The rows whose index entries have been read so far.
    pub taken: RowSetBuilder,
}

impl EntrySink {
    #[inline]
    pub fn is_full(&self) -> bool {
        self.batch.rows() >= self.rows_max || self.batch.bytes() >= BATCH_BYTES_MAX
    }
}
