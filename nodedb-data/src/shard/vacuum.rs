//! The steps by which `VACUUM FULL` rewrites a table of one shard. `crate::core::vacuum` orders and paces them.
//!
//! No step changes what a statement can read, so none is logged. A checkpoint may come between any two steps.

use std::rc::Rc;

use nodedb_types::row::RowView;
use nodedb_types::row::stub::{self, Reduced};
use nodedb_types::{CollectionId, CommitTs, IndexId, Result, Surrogate};

use super::Shard;
use super::intent::{IntentOwner, KeyState};
use super::table::{IndexRole, Table, TableIndex};
use crate::executor::Critical;
use crate::index::SharedIndex;
use crate::store::buffer_pool::PageMiss;
use crate::store::row_log::{Location, Version};

/// The newest version of a row, without the values of its dropped columns.
pub struct ReducedVersion {
    /// Where the version with these values is.
    pub location: Location,
    /// The place of that version's out-of-line values, if it has any.
    pub place: Option<u32>,
    pub reduced: Reduced,
}

impl Shard {
    /// Whether a segment of the row log holds a dead version of a dropped table, or of a table that `is_wanted`.
    pub fn has_dead_version_of(
        &self,
        segment: u32,
        is_wanted: impl Fn(CollectionId) -> bool,
    ) -> Result<bool, PageMiss> {
        let (log, mut offset) = (self.log.borrow(), 0);
        while let Some(found) = log.find(segment, offset)? {
            let is_dead = |table: Rc<Table>| {
                is_wanted(table.id) && !table.is_newest(found.surrogate, found.location)
            };
            if self.table(found.collection).is_none_or(is_dead) {
                return Ok(true);
            }
            offset += found.location.bytes();
        }
        Ok(false)
    }
}

impl Table {
    /// Whether the table keeps a row version that was superseded or deleted at or before `ts`.
    pub fn has_history_until(&self, ts: CommitTs) -> bool {
        self.history
            .borrow()
            .oldest()
            .is_some_and(|oldest| oldest <= ts)
    }

    /// Does one step of removing deleted keys from the key index. Returns the key for the next step.
    pub fn rewrite_keys(&self, from: &[u8]) -> Result<Option<Vec<u8>>, PageMiss> {
        let _whole = Critical;
        self.keys
            .borrow_mut()
            .rewrite_leaf(&mut self.pages.borrow_mut(), from)
    }

    /// Returns the first id range at or above `from` that has row groups, and whether these hold dead rows.
    pub fn next_columnar_range(&self, from: u32) -> Option<(u32, bool)> {
        let columns = self.columns.as_ref()?.borrow();
        let id_range = columns.next_id_range(from)?;
        let fill = columns.fill(id_range);
        Some((id_range, fill.rows < fill.row_count))
    }

    /// Returns the numbers of the row groups of an id range.
    pub fn row_groups(&self, id_range: u32) -> Vec<u32> {
        let columns = self.columns.as_ref();
        columns.map_or_else(Vec::new, |columns| columns.borrow().row_groups(id_range))
    }

    /// Whether a writer holds a pending version of the row with a value in one of `columns`.
    pub fn has_pending_value(&self, row: Surrogate, columns: &[usize]) -> Result<bool, PageMiss> {
        let intents = self.intents.borrow();
        if intents.is_empty() {
            return Ok(false);
        }
        let has_value = |bytes: &[u8]| matches!(stub::without(bytes, columns), Ok(Some(_)));
        let found = self.latest(row, |version| intents.rows_of(version.key).any(has_value))?;
        Ok(found.unwrap_or(false))
    }

    /// Returns a row without its values in `columns`. Returns `None` unless the row log holds such values of it.
    pub fn reduced(
        &self,
        row: Surrogate,
        columns: &[usize],
    ) -> Result<Result<Option<ReducedVersion>>, PageMiss> {
        let location = self.locations.borrow().get(row);
        if location.is_none() || location.is_deletion() {
            return Ok(Ok(None));
        }
        let log = self.log.borrow();
        let held = log.read(location)?;
        let bytes = held.version().row;
        let place = RowView::new(bytes).ok().and_then(|view| view.place());
        let version = |reduced| ReducedVersion {
            location,
            place,
            reduced,
        };
        Ok(stub::without(bytes, columns).map(|reduced| reduced.map(version)))
    }

    /// Replaces the version at `old` by one with the same timestamps and the values `bytes`. The caller must release
    /// `old`. Returns false and does nothing if the row has changed, or if a writer has locked it.
    pub fn replace_version(
        &self,
        row: Surrogate,
        old: Location,
        bytes: &[u8],
    ) -> Result<bool, PageMiss> {
        if !self.is_newest(row, old) {
            return Ok(false);
        }
        let mut log = self.log.borrow_mut();
        let held = log.read(old)?;
        let found = held.version();
        assert_eq!(found.surrogate, row, "a location names its own row");
        let key = found.key.to_vec();
        let version = Version {
            commit_ts: found.commit_ts,
            birth: found.birth,
            older: found.older,
            surrogate: row,
            collection: found.collection,
            schema: found.schema,
            actor: found.actor,
            shard: found.shard,
            deleted: false,
            key: &key,
            row: bytes,
        };
        drop(held);
        let state = self.intents.borrow().find(&key, &IntentOwner::new(None));
        if !matches!(state, KeyState::Applied) {
            return Ok(false);
        }
        let _whole = Critical;
        self.set_newest(row, log.append(&version));
        log.supersede(old);
        Ok(true)
    }

    /// Adds an empty copy of an index, which the caller builds. Returns `None` if the index was dropped.
    pub fn begin_replacement(&self, id: IndexId) -> Option<TableIndex> {
        let mut copy = self.empty_index(self.find_index(id)?.definition);
        copy.role = IndexRole::Replacement;
        self.indexes.borrow_mut().push(copy.clone());
        Some(copy)
    }

    /// Makes a completely built copy the current one and retires the other. Any other copy is retired itself, and so
    /// is the copy of an invalid index. Returns whether the index was replaced.
    pub fn end_replacement(&self, copy: &TableIndex) -> bool {
        let mut indexes = self.indexes.borrow_mut();
        let old = indexes
            .iter()
            .position(|own| own.definition.id == copy.definition.id);
        let new = indexes
            .iter()
            .position(|own| Rc::ptr_eq(&own.method, &copy.method));
        let (Some(old), Some(new)) = (old, new) else {
            return false;
        };
        assert!(indexes[old].is_current(), "the current copy comes first");
        let is_whole = |at: usize| indexes[at].is_complete() && indexes[at].check_valid().is_ok();
        let replaces = is_whole(old) && is_whole(new);
        if replaces {
            indexes.swap(old, new);
        }
        indexes[old].role = IndexRole::Current;
        indexes[new].role = IndexRole::Retired;
        replaces
    }

    pub fn has_retired_index(&self) -> bool {
        self.indexes
            .borrow()
            .iter()
            .any(|own| own.role == IndexRole::Retired)
    }

    /// Removes and returns a retired copy of an index that no query uses any more.
    pub fn take_retired_index(&self) -> Option<SharedIndex> {
        let mut indexes = self.indexes.borrow_mut();
        let is_unused =
            |own: &TableIndex| own.role == IndexRole::Retired && Rc::strong_count(&own.method) == 1;
        let at = indexes.iter().position(is_unused)?;
        Some(indexes.remove(at).method)
    }
}
