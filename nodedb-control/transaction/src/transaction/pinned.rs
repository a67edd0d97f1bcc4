//! Remembers the rows that a transaction has recently locked, so that its foreign key checks need not lock them again.
//!
//! Only the transaction itself can remove such a row or its lock. So every write and every undo forgets all rows. A write
//! that is sure to delete nothing takes them out before, and puts them back when it has succeeded.

use std::collections::VecDeque;

use nodedb_types::CollectionId;

use super::Transaction;

/// The most rows that are remembered. The oldest is forgotten first.
const ROWS_MAX: usize = 32;

/// Rows that exist, and that no other transaction can delete.
#[derive(Default)]
pub(crate) struct PinnedRows(VecDeque<(CollectionId, Box<[u8]>)>);

impl PinnedRows {
    /// Adds a row by its key. Returns false if it was known.
    pub fn insert(&mut self, collection: CollectionId, key: &[u8]) -> bool {
        let PinnedRows(rows) = self;
        let is_new = !rows.iter().any(|row| row.0 == collection && *row.1 == *key);
        if is_new {
            rows.truncate(ROWS_MAX - 1);
            rows.push_front((collection, key.into()));
        }
        is_new
    }
}

impl Transaction {
    /// Removes and returns the rows that the transaction is known to have locked.
    pub(crate) fn take_pinned(&self) -> PinnedRows {
        std::mem::take(&mut self.shards.borrow_mut().pinned)
    }

    /// Replaces the rows that the transaction is known to have locked. All of them must exist.
    pub(crate) fn set_pinned(&self, rows: PinnedRows) {
        self.shards.borrow_mut().pinned = rows;
    }

    /// Records that the transaction has locked an existing row.
    pub fn pin(&self, collection: CollectionId, key: &[u8]) {
        self.shards.borrow_mut().pinned.insert(collection, key);
    }
}
