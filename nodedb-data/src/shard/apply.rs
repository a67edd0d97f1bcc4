//! Applies durable effects: the only way in which a table's rows change.
//!
//! Replay uses the same code as the running server. A row enters U (`Changes`) before its versions
//! and indexes change, so a reader at an older snapshot never trusts an index about it. Readers at
//! newer snapshots wait until the whole commit is applied. The core may run other tasks between two
//! rows of a commit.
//!
//! An index cannot make a row fail here. One that does not take the row becomes invalid (N1).

use std::sync::Arc;

use nodedb_bridge::event::EventOp;
use nodedb_types::row::RowView;
use nodedb_types::schema::IndexState;
use nodedb_types::{ActorId, CommitTs, Result, SchemaVersion, Surrogate};

use super::effect::RowEffect;
use super::table::{Table, TableIndex};
use crate::executor::Critical;
use crate::fields::malformed;
use crate::index::DynIndexMethod;
use crate::store::buffer_pool::PageMiss;
use crate::store::history::{Entry, Tombstone};
use crate::store::row_log::{Location, Version};

/// The metadata that all row changes of one commit share: the timestamp, the actor and the schema version.
#[derive(Clone, Copy, Debug)]
pub struct Commit {
    pub commit_ts: CommitTs,
    pub actor: ActorId,
    pub schema: SchemaVersion,
}

/// Units for writing a row and its key.
const ROW_UNITS: u32 = 10;
/// Bytes of a row that cost a unit to copy, and to bring into an index.
const COPY_BYTES_PER_UNIT: usize = 512;
const INDEX_BYTES_PER_UNIT: usize = 8;

/// Giving a page's memory back costs as much as releasing so many rows.
const ROWS_PER_PAGE: usize = 16;

/// The cost in work units of applying `rows` rows with `bytes` bytes in total, one by one. It does not include index
/// maintenance.
pub fn units_of(rows: usize, bytes: usize) -> u32 {
    rows as u32 * ROW_UNITS + (bytes / COPY_BYTES_PER_UNIT) as u32
}

/// Estimates the cost in work units of applying rows to a table with `indexes` indexes.
pub fn indexed_units_of(rows: usize, bytes: usize, indexes: usize) -> u64 {
    let of_index = rows * ROW_UNITS as usize + bytes / INDEX_BYTES_PER_UNIT;
    u64::from(units_of(rows, bytes)) + (indexes * of_index) as u64
}

/// The result of one step of garbage collection in a table, which frees old row versions or the data of a dropped
/// table.
#[derive(Clone, Copy, Debug)]
pub struct Released {
    /// The number of row versions that this garbage collection step has freed. Other cleanup, such as freeing pages, is
    /// counted as an equivalent number of versions.
    pub versions: usize,
    /// Whether more row versions may be left to free, so that the caller should run another cleanup step.
    pub more: bool,
}

/// An effect as indexes see it.
struct RowChange<'a> {
    surrogate: Surrogate,
    before: Option<RowView<'a>>,
    after: Option<RowView<'a>>,
}

impl RowChange<'_> {
    /// An update of other columns reads no page of an index.
    fn concerns(&self, index: &TableIndex) -> bool {
        let is_same = |column: &usize| match (&self.before, &self.after) {
            (Some(before), Some(after)) => {
                before.column_bytes(*column) == after.column_bytes(*column)
            }
            _ => false,
        };
        index.covers(self.surrogate) && !index.definition.columns.iter().all(is_same)
    }
}

impl Table {
    /// Applies one committed insert, update or delete atomically to the table and its indexes. Returns the CPU cost, in the
    /// work units that limit a core's turn.
    ///
    /// After a page miss nothing has been applied, so the caller can load the page and try again.
    pub fn try_apply(&self, effect: &RowEffect, commit: Commit) -> Result<Result<u32>, PageMiss> {
        let _whole = Critical;
        let stamped = match self.stamped(effect, commit.commit_ts) {
            Ok(stamped) => stamped,
            Err(failure) => return Ok(Err(failure)),
        };
        let effect = stamped.as_ref().unwrap_or(effect);
        let surrogate = effect.surrogate;
        let before = self.before(surrogate)?;
        self.reset_refusing_indexes(effect);
        let change = match self.pin_indexes(before.as_deref(), effect) {
            Ok(change) => change,
            Err(failure) => return Ok(Err(failure)),
        };
        self.check_pinned(&change)?;
        self.change_key(effect)?;
        // No page miss is possible from here on, and no other task runs before this one yields.
        self.changes
            .borrow_mut()
            .record(commit.commit_ts, surrogate);
        self.put_version(effect, commit);
        self.each_index(&change, |method| {
            method.apply(surrogate, change.before.as_ref(), change.after.as_ref());
        });
        let indexes = self.indexes.borrow().len();
        let bytes = effect.after.len() + before.map_or(0, |b| b.len());
        let units = units_of(1, bytes) + (indexes * bytes / INDEX_BYTES_PER_UNIT) as u32;
        Ok(Ok(units))
    }

    /// The effect with its commit timestamp filled in, if it writes a version into the history of a system-versioned table.
    fn stamped(&self, effect: &RowEffect, commit_ts: CommitTs) -> Result<Option<RowEffect>> {
        let first = self.collection.borrow().history_columns();
        let Some(first) = first.filter(|_| effect.op != EventOp::Delete) else {
            return Ok(None);
        };
        let after = nodedb_types::history::stamped(&effect.after, first, commit_ts)?;
        Ok(after.map(|after| RowEffect {
            after: after.into(),
            ..effect.clone()
        }))
    }

    /// A row that was checked before an index was added may be one that the index cannot take. The build then begins
    /// again, and fails at this row.
    fn reset_refusing_indexes(&self, effect: &RowEffect) {
        let refuses = |index: &&TableIndex| {
            let check = |row| index.check_row(&row);
            index.definition.state == IndexState::WriteOnly
                && effect.op != EventOp::Delete
                && index.covers(effect.surrogate)
                && RowView::new(&effect.after).and_then(check).is_err()
        };
        let refusing: Vec<_> = {
            let indexes = self.indexes.borrow();
            let refusing = indexes.iter().filter(refuses);
            refusing.map(|index| index.definition.id).collect()
        };
        refusing.into_iter().for_each(|id| self.reset_index(id));
    }

    /// The row as it is, if indexes need it.
    fn before(&self, surrogate: Surrogate) -> Result<Option<Arc<[u8]>>, PageMiss> {
        if self.indexes.borrow().is_empty() {
            return Ok(None);
        }
        self.latest(surrogate, |version| version.row.into())
    }

    /// Applies an effect to the key index: as a whole, or not at all after a page miss.
    fn change_key(&self, effect: &RowEffect) -> Result<(), PageMiss> {
        let id = effect.surrogate.get();
        let is_columnar = self.newest_location(effect.surrogate) == Location::COLUMNS;
        let columns = self.columns.as_ref().filter(|_| is_columnar);
        let has_no_entry = columns.is_some_and(|c| c.borrow().has_key_of(effect.surrogate));
        let mut keys = self.keys.borrow_mut();
        let pages = &mut self.pages.borrow_mut();
        match effect.op {
            EventOp::Insert => {
                let replaced = keys.insert(pages, &effect.key, id)?;
                assert!(replaced.is_none(), "a key is given to one row at a time");
            }
            EventOp::Update if has_no_entry => {
                let replaced = keys.insert(pages, &effect.key, id)?;
                assert!(replaced.is_none(), "the key was in the columns only");
            }
            EventOp::Delete if has_no_entry => {}
            EventOp::Delete => {
                let removed = keys.remove(pages, &effect.key)?;
                assert_eq!(removed, Some(id), "a deleted row has its key");
            }
            EventOp::Update => {}
        }
        Ok(())
    }

    /// Checks that a row change replayed from the WAL is consistent with the table's current rows, and fails with XX001 if
    /// it is not. [`Table::try_apply`] only asserts this, because a running server validates its changes before it applies
    /// them.
    pub async fn check_replayed(&self, effect: &RowEffect) -> Result<()> {
        let known = self.paged(|t| t.surrogate_of(&effect.key)).await?;
        let right = match effect.op {
            EventOp::Insert => {
                let id = effect.surrogate;
                let mut ids = self.ids.borrow_mut();
                ids.observe(id);
                let is_free = self.newest_location(id).is_none();
                known.is_none() && is_free && ids.share.owns(id)
            }
            EventOp::Update | EventOp::Delete => known == Some(effect.surrogate),
        };
        if right {
            Ok(())
        } else {
            Err(malformed("a row change conflicts with earlier records"))
        }
    }

    /// Appends the version and makes it the newest.
    fn put_version(&self, effect: &RowEffect, commit: Commit) {
        let surrogate = effect.surrogate;
        let deleted = effect.op == EventOp::Delete;
        let older = self.newest_location(surrogate);
        assert_eq!(
            older.is_none(),
            effect.op == EventOp::Insert,
            "an insert begins a row"
        );
        let mut log = self.log.borrow_mut();
        if let Some(columns) = &self.columns {
            let mut columns = columns.borrow_mut();
            columns.touch(surrogate);
            if older == Location::COLUMNS {
                columns.supersede();
            }
        }
        if !older.is_none() && older != Location::COLUMNS {
            assert!(!older.is_deletion(), "a deleted row does not come back");
            log.supersede(older);
        }
        let version = Version {
            commit_ts: commit.commit_ts,
            birth: effect.birth.unwrap_or(commit.commit_ts),
            older,
            surrogate,
            collection: self.id,
            schema: commit.schema,
            actor: commit.actor,
            shard: self.shard,
            deleted,
            key: &effect.key,
            row: if deleted { &[] } else { &effect.after },
        };
        let location = log.append(&version);
        self.locations.borrow_mut().set(surrogate, location);
        let mut alive = self.alive.borrow_mut();
        debug_assert_eq!(
            alive.contains(surrogate.get()),
            effect.op != EventOp::Insert,
            "only live rows are updated or deleted"
        );
        if deleted {
            alive.remove(surrogate.get());
        } else {
            alive.insert(surrogate.get());
        }
        let tombstone = deleted.then(|| Tombstone {
            key: effect.key.clone(),
            location,
        });
        let mut history = self.history.borrow_mut();
        history.push(commit.commit_ts, surrogate, older, tombstone);
    }

    /// Pins the pages that the indexes need for an effect.
    fn pin_indexes<'a>(
        &self,
        before: Option<&'a [u8]>,
        effect: &'a RowEffect,
    ) -> Result<RowChange<'a>> {
        let has_after = self.is_indexed() && effect.op != EventOp::Delete;
        let change = RowChange {
            surrogate: effect.surrogate,
            before: before.map(RowView::new).transpose()?,
            after: has_after.then(|| RowView::new(&effect.after)).transpose()?,
        };
        self.each_index(&change, |method| {
            method.pin(
                change.surrogate,
                change.before.as_ref(),
                change.after.as_ref(),
            );
        });
        Ok(change)
    }

    /// Asks every index, so that their pages are read at the same time.
    fn check_pinned(&self, change: &RowChange<'_>) -> Result<(), PageMiss> {
        let mut all = Ok(());
        for index in self
            .indexes
            .borrow()
            .iter()
            .filter(|index| change.concerns(index))
        {
            all = all.and(index.method.borrow().pages().check_pinned());
        }
        all
    }

    /// Calls the indexes whose entries change.
    fn each_index(&self, change: &RowChange<'_>, call: impl Fn(&mut dyn DynIndexMethod)) {
        let is_update = change.before.is_some() && change.after.is_some();
        if self.loses_updates.get() && is_update {
            return;
        }
        let fault = self.index_fault.get().filter(|_| is_update);
        let indexes = self.indexes.borrow();
        for index in indexes.iter().filter(|index| change.concerns(index)) {
            let mut method = index.method.borrow_mut();
            if let Some(fault) = fault
                && fault
                    .method
                    .is_none_or(|name| name == index.definition.method)
            {
                method.plant(fault.panics);
            }
            call(&mut *method);
        }
    }

    /// Frees up to `max` old row versions that no snapshot needs any more. `oldest` is the oldest snapshot in use.
    ///
    /// If `forced` is later, it replaces `oldest`. Reads with snapshots before `forced` may then fail with 72000 (snapshot
    /// too old).
    pub fn trim(&self, oldest: CommitTs, forced: Option<CommitTs>, max: usize) -> Released {
        let bound = forced.map_or(oldest, |f| f.max(oldest));
        let mut changes = self.changes.borrow_mut();
        let remembered = changes.remembered();
        let more = changes.trim(bound, max);
        let forgotten = remembered - changes.remembered();
        drop(changes);
        for released in 0..max {
            let Some(entry) = self.history.borrow_mut().pop_below(bound) else {
                return Released {
                    versions: forgotten.max(released),
                    more,
                };
            };
            self.forget(&entry);
        }
        Released {
            versions: max,
            more: true,
        }
    }

    /// Releases what an entry of the history superseded, and the row itself if that deleted it.
    fn forget(&self, entry: &Entry) {
        let mut log = self.log.borrow_mut();
        match &self.columns {
            Some(columns) if entry.older == Location::COLUMNS => {
                columns.borrow_mut().release(entry.surrogate);
            }
            _ if !entry.older.is_none() => log.release(entry.older),
            _ => {}
        }
        if let Some(tombstone) = &entry.tombstone {
            let mut locations = self.locations.borrow_mut();
            debug_assert_eq!(
                locations.get(entry.surrogate),
                tombstone.location,
                "an id is not reused while its tombstone exists"
            );
            locations.set(entry.surrogate, Location::NONE);
            log.release(tombstone.location);
        }
    }

    /// Whether the id names a deleted row that is kept for older snapshots.
    pub fn has_tombstone(&self, surrogate: Surrogate) -> bool {
        let location = self.locations.borrow().get(surrogate);
        !location.is_none() && location.is_deletion()
    }

    /// Whether the table still keeps data for old snapshots that [`Table::trim`] could release later.
    pub fn has_history(&self) -> bool {
        self.history.borrow().oldest().is_some()
    }

    /// The bytes of memory kept for old snapshots: old row versions and the record of changed rows.
    pub fn history_bytes(&self) -> usize {
        self.history.borrow().memory() + self.changes.borrow().heap_bytes()
    }

    /// The part of [`Table::history_bytes`] that is outside the buffer pool.
    pub fn history_list_bytes(&self) -> usize {
        self.history_bytes() - self.history.borrow().bytes()
    }

    /// Returns the oldest snapshot that would stay readable if the `count` oldest superseded row versions were released.
    pub fn history_end_of(&self, count: usize) -> Option<CommitTs> {
        self.history.borrow().end_of(count)
    }

    /// Does one step of freeing a dropped table that has no readers left. Each step costs about as much as freeing `max`
    /// rows. The rows are freed first, and then the pages of the key index. The root page of the key index is kept, because
    /// a checkpoint may still refer to it.
    pub fn free(&self, max: usize) -> Released {
        assert!(self.is_dropped(), "only a dropped table is freed");
        self.log.borrow_mut().close(self.id);
        let trimmed = self.trim(CommitTs(u64::MAX), None, max);
        if trimmed.more {
            return trimmed;
        }
        let left = (max - trimmed.versions).max(1);
        let Some(taken) = self.locations.borrow_mut().take_some(left) else {
            let (root, _) = self.keys.borrow().parts();
            let pages = (left / ROWS_PER_PAGE).max(1);
            let columns = self.columns.as_ref();
            let has_columns = columns.is_some_and(|c| c.borrow_mut().free_some(pages));
            return Released {
                versions: trimmed.versions + pages * ROWS_PER_PAGE,
                more: has_columns || self.pages.borrow_mut().release_some(root, pages),
            };
        };
        let mut log = self.log.borrow_mut();
        let versions = trimmed.versions + taken.len().max(1);
        for location in taken {
            log.supersede(location);
            log.release(location);
        }
        Released {
            versions,
            more: true,
        }
    }
}
