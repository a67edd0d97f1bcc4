//! When collections that were filled in several commits became complete.

use nodedb_types::{CollectionId, CommitTs};

use super::Snapshot;

impl Snapshot {
    /// Prepares this reloaded catalog to replace `before`, by copying the commit timestamps of past table rewrites and bulk
    /// copies. They tell whether an MVCC snapshot is too old to see all rows of a table. See `with_filled`.
    #[must_use]
    pub fn succeeding(mut self, before: &Snapshot) -> Snapshot {
        self.filled = before.filled.clone();
        self
    }

    /// Records that the collections `ids` have all of their rows only at timestamp `at` and later. Use it after an
    /// operation such as a table rewrite, which copies rows in several commits. A read at an earlier timestamp could miss
    /// rows.
    #[must_use]
    pub fn with_filled(mut self, ids: &[CollectionId], at: CommitTs) -> Snapshot {
        self.filled.extend(ids.iter().map(|id| (*id, at)));
        self
    }

    /// Whether a column that is `NOT NULL` in `changed` is nullable in this catalog's version of the table. Plans rely on
    /// the constraint, so snapshots from before such a change must not read the table.
    pub(crate) fn allows_more_nulls(&self, changed: &nodedb_types::Collection) -> bool {
        self.collection_by_id(changed.id).is_some_and(|old| {
            let mut columns = old.columns.iter().zip(&changed.columns);
            columns.any(|(old, new)| new.not_null && !old.not_null)
        })
    }

    /// Forgets when a hidden collection, which is now dropped, got its rows.
    #[must_use]
    pub(crate) fn without_filled(mut self, id: CollectionId) -> Snapshot {
        self.filled.remove(&id);
        self
    }

    /// Returns the timestamp that [`Snapshot::with_filled`] has recorded for a collection, if any.
    pub fn filled_at(&self, id: CollectionId) -> Option<CommitTs> {
        self.filled.get(&id).copied()
    }

    /// Whether `snapshot` is too old to see all rows of the collection. This happens if the rows were copied into it
    /// later, as in a table rewrite.
    pub fn is_filled_after(&self, id: CollectionId, snapshot: CommitTs) -> bool {
        self.filled.get(&id).is_some_and(|at| *at > snapshot)
    }
}
