//! The indexes that are invalid on this node (N1).
//!
//! The cores own this state and report it after each failure and each start. It is no part of a stored definition, so a
//! schema change neither copies it nor clears it. `REINDEX` gives the index a new id.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_types::schema::IndexState;
use nodedb_types::{CollectionId, Index, IndexId, Result};

use super::Snapshot;

impl Snapshot {
    /// Returns this catalog with its set of invalid indexes replaced by `ids`.
    #[must_use]
    pub(crate) fn with_invalid_indexes(mut self, ids: &Arc<BTreeSet<IndexId>>) -> Snapshot {
        if !Arc::ptr_eq(&self.invalid_indexes, ids) {
            self.invalid_indexes = ids.clone();
            self.cache = Arc::default();
        }
        self
    }

    /// Whether an index is invalid, and so unusable until `REINDEX`. For a system-versioned table, it is also true if the
    /// copy of the index on the table's old row versions is invalid.
    pub fn is_invalid(&self, index: &Index) -> bool {
        self.invalid_indexes.contains(&index.id) || self.is_invalid_on_history(index)
    }

    /// Whether the copy of `index` on the history table is invalid. A history table holds the old row versions of a
    /// system-versioned table. Returns false if the index has no such copy.
    pub fn is_invalid_on_history(&self, index: &Index) -> bool {
        let history = index.properties.history;
        history.is_some_and(|id| self.invalid_indexes.contains(&id))
    }

    /// Fails with 55000 if a unique or exclusion index of the table is invalid.
    pub fn check_enforcing_indexes(&self, table: CollectionId) -> Result<()> {
        if self.invalid_indexes.is_empty() {
            return Ok(());
        }
        let mut indexes = self.indexes_of(table);
        match indexes.find(|index| index.is_enforcing() && self.is_invalid(index)) {
            Some(index) => Err(index
                .invalid()
                .with_detail("The index enforces a constraint, so it refuses new values.")),
            None => Ok(()),
        }
    }

    /// Returns the indexes of a table for the binder, with the invalid ones marked.
    pub(super) fn indexes_with_state(&self, table: CollectionId) -> Vec<Arc<Index>> {
        let with_state = |index: &Arc<Index>| {
            if self.is_invalid(index) {
                Arc::new(Index {
                    state: IndexState::Invalid,
                    ..Index::clone(index)
                })
            } else {
                index.clone()
            }
        };
        self.indexes_of(table).map(with_state).collect()
    }
}
