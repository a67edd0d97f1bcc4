//! One collection on one shard: its row versions, key index, secondary indexes and write intents.
//!
//! Owned by the core of the shard and shared by its tasks; nothing borrowed from it is held over
//! an await. Changes come only through [`super::apply`], in log order.

use std::cell::{Cell, Ref, RefCell};
use std::num::NonZeroU64;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_types::failure::Object;
use nodedb_types::limits::{IDS_BEFORE_REUSE, KEY_BYTES_MAX, ROW_BYTES_MAX};
use nodedb_types::row::{self, RowView};
use nodedb_types::schema::IndexState;
use nodedb_types::sharding::Sharding;
use nodedb_types::{
    ActorId, Collection, CollectionId, CommitTs, Failure, Index, IndexId, Result, SchemaVersion,
    ShardId, SqlState, Surrogate,
};

use super::intent::{IntentOwner, KeyState, NewestVersion, WritableRow, WriteIntents};
use super::measured::Measured;
use super::set_aside::SetAside;
use crate::index::fault::IndexFault;
use crate::index::pages::Pages;
use crate::index::{self, SharedIndex};
use crate::row_set::RowSet;
use crate::rows::Changes;
use crate::store::buffer_pool::{BufferPool, PageKind, PageMiss};
use crate::store::columns::{self, Columns};
use crate::store::history::History;
use crate::store::ids::{IdAllocator, IdRun, ShardIds};
use crate::store::key_index::{KeyEntry, KeyIndex};
use crate::store::key_page::PageStore;
use crate::store::location::LocationTable;
use crate::store::prefix_filter::PrefixFilters;
use crate::store::row_log::{self, Location, RowLog, Version};

/// An index of the table.
#[derive(Clone)]
pub struct TableIndex {
    pub definition: Arc<Index>,
    pub method: SharedIndex,
    /// The progress of the index build: it has read all rows up to this row id. It is 0 before the build begins, and the
    /// largest id after the last row.
    pub built: Rc<Cell<u32>>,
    pub role: IndexRole,
}

/// While `VACUUM FULL` rebuilds an index, a table has several copies of it. Writes maintain all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IndexRole {
    /// The copy that new queries use and checkpoints name. It comes before the others in the table's list.
    Current,
    /// A copy that is being built.
    Replacement,
    /// A copy that is kept until its last reader has finished.
    Retired,
}

impl TableIndex {
    pub fn is_current(&self) -> bool {
        self.role == IndexRole::Current
    }

    /// Whether the index has the entries of all rows.
    pub fn is_complete(&self) -> bool {
        self.built.get() == u32::MAX && !self.method.borrow().has_collected()
    }

    /// Whether the index build has reached this row, so that changes to the row must update the index.
    pub fn covers(&self, surrogate: Surrogate) -> bool {
        surrogate.get() <= self.built.get()
    }

    /// Fails if an earlier error has made the index invalid (unusable until `REINDEX`). The failure gives that cause.
    pub fn check_valid(&self) -> Result<()> {
        self.method.borrow().check_valid()
    }

    /// Checks that the index can store an entry for the row. Fails if it cannot, for example with 54000 if a value is too
    /// large.
    pub fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        let method = self.method.borrow();
        let mut own = row
            .out_of_line()
            .filter(|value| self.definition.columns.contains(&value.column));
        match own.find(|value| !method.takes_unread(value)) {
            None => method.check_row(row),
            Some(value) => {
                let (bytes, name) = (value.bytes.len(), &self.definition.name);
                let message = format!("a value of {bytes} bytes is too big for index \"{name}\"");
                let detail =
                    format!("An indexed value must fit into a row of {ROW_BYTES_MAX} bytes.");
                // Control rewrites the table for an index that a value fits if other values move.
                let is_ordered = self.definition.method == "btree"
                    && !self.definition.properties.takes_long_values;
                let bytes_max = if is_ordered {
                    KEY_BYTES_MAX
                } else {
                    ROW_BYTES_MAX
                };
                let object = Object {
                    constraint: (bytes < bytes_max).then(|| name.to_string()),
                    ..Object::default()
                };
                Err(Failure::new(SqlState::ProgramLimitExceeded, message)
                    .with_object(object)
                    .with_detail(detail)
                    .with_hint("Index a hash or a prefix of the value."))
            }
        }
    }
}

/// A row version that is in memory, either in the row log or decoded from a row group.
pub(super) enum LoadedVersion<'a> {
    Logged(row_log::VersionRef<'a>),
    Columnar(Box<columns::DecodedRow>),
}

pub struct Table {
    pub shard: ShardId,
    pub id: CollectionId,
    pub(super) collection: RefCell<Arc<Collection>>,
    /// Whether the rows are in a tablespace. A move gives the table a new id, so this never changes.
    pub is_cold: bool,
    /// The values that older rows have in columns that were added later, encoded as one row. A row that was written before
    /// a column was added takes that column's value from here.
    pub(super) added: RefCell<Option<Arc<[u8]>>>,
    /// Set if the table has change streams. Its row changes are then emitted as events, and the WAL also records the old
    /// rows. The number is how many bytes of recent WAL to retain for the streams.
    pub emit: Cell<Option<NonZeroU64>>,
    /// The last `SchemaStep::Watch`: its sequence number, and whether live queries read the table.
    watched: Cell<(u64, bool)>,
    pub log: Rc<RefCell<RowLog>>,
    pub(super) buffer_pool: Rc<BufferPool>,
    pub(super) pages: RefCell<PageStore>,
    pub(super) keys: RefCell<KeyIndex>,
    pub(super) locations: RefCell<LocationTable>,
    /// The columnar storage, if the table's engine has one. It holds the rows that are not in the row log.
    pub(super) columns: Option<RefCell<Columns>>,
    pub(super) alive: RefCell<RowSet>,
    pub(super) changes: RefCell<Changes>,
    pub(super) history: RefCell<History>,
    pub(crate) ids: RefCell<IdAllocator>,
    pub intents: RefCell<WriteIntents>,
    pub(super) indexes: RefCell<Vec<TableIndex>>,
    /// How many indexes have been added in this run.
    indexes_added: Cell<u64>,
    pub(super) dropped: Cell<bool>,
    pub(super) set_aside: RefCell<Option<SetAside>>,
    /// Whether the core has queued this table for a cleanup of its old row versions. It keeps the table from being queued
    /// twice.
    pub is_aged: Cell<bool>,
    /// Whether the core has queued this table for background work on its indexes, such as merging. It keeps the table from
    /// being queued twice.
    pub is_unmerged: Cell<bool>,
    /// The last measurement of the table's memory that the buffer pool cannot evict. It is this table's part of
    /// the core-wide total in `FixedMemory`.
    pub measured: RefCell<Measured>,
    /// Fault injection for tests: if set, row updates are not applied to the indexes.
    pub loses_updates: Cell<bool>,
    /// Fault injection for tests: if set, the indexes fail when a row is updated.
    pub index_fault: Cell<Option<IndexFault>>,
}

impl Table {
    /// An empty table.
    pub fn new(
        share: ShardIds,
        collection: Arc<Collection>,
        log: Rc<RefCell<RowLog>>,
        buffer_pool: &Rc<BufferPool>,
    ) -> Table {
        let mut pages = PageStore::new(buffer_pool, PageKind::Keys);
        let mut keys = KeyIndex::new(&mut pages);
        let key_columns = collection
            .key
            .iter()
            .map(|at| (collection.columns[*at].data_type, false));
        keys.filters = PrefixFilters::new(key_columns, buffer_pool);
        let has_columns = collection.engine.has_columns();
        let columns = has_columns.then(|| RefCell::new(Columns::new(buffer_pool, share)));
        Table {
            columns,
            shard: share.shard,
            id: collection.id,
            is_cold: collection.is_cold(),
            added: RefCell::new(collection.added.clone()),
            collection: RefCell::new(collection),
            emit: Cell::new(None),
            watched: Cell::new((0, false)),
            log,
            buffer_pool: buffer_pool.clone(),
            pages: RefCell::new(pages),
            keys: RefCell::new(keys),
            locations: RefCell::new(LocationTable::new(buffer_pool, share)),
            alive: RefCell::default(),
            changes: RefCell::default(),
            history: RefCell::default(),
            ids: RefCell::new(IdAllocator::new(share)),
            intents: RefCell::default(),
            indexes: RefCell::default(),
            indexes_added: Cell::new(0),
            dropped: Cell::new(false),
            set_aside: RefCell::default(),
            is_aged: Cell::new(false),
            is_unmerged: Cell::new(false),
            measured: RefCell::default(),
            loses_updates: Cell::new(false),
            index_fault: Cell::new(None),
        }
    }

    /// Whether changes to the table are emitted as events, because a change stream or a live query needs them.
    pub fn emits(&self) -> bool {
        self.emit.get().is_some() || self.watched.get().1
    }

    pub fn set_watched(&self, is_watched: bool, sequence: u64) {
        if sequence >= self.watched.get().0 {
            self.watched.set((sequence, is_watched));
        }
    }

    pub fn collection(&self) -> Arc<Collection> {
        self.collection.borrow().clone()
    }

    /// Whether the table has a declared primary key. If not, each row gets a generated number as its hidden key.
    pub fn has_key(&self) -> bool {
        self.collection.borrow().has_key()
    }

    /// Whether the row has expired at the time `now_us`, which is in microseconds since 1970.
    pub fn is_expired(&self, row: &[u8], now_us: i64) -> Result<bool> {
        self.collection.borrow().is_expired(row, now_us)
    }

    /// Replaces the table's definition with a new schema version.
    pub fn set_collection(&self, collection: Arc<Collection>) {
        assert_eq!(collection.id, self.id, "a table keeps its collection");
        self.added.borrow_mut().clone_from(&collection.added);
        *self.collection.borrow_mut() = collection;
    }

    /// Calls `see` with a row version, after filling in the columns that were added to the table since the version was
    /// written.
    pub(super) fn show<T>(&self, version: Version<'_>, see: impl FnOnce(Version<'_>) -> T) -> T {
        match &*self.added.borrow() {
            None => see(version),
            Some(added) => see(Version {
                row: &row::extended(version.row, added),
                ..version
            }),
        }
    }

    /// The number of rows that the table has on this shard. Writes whose commit has not been applied yet do not count.
    pub fn rows(&self) -> u64 {
        self.alive.borrow().len()
    }

    /// The newest commit that has been applied to the table on this shard since it was loaded, or 0.
    pub fn newest_commit(&self) -> CommitTs {
        self.changes.borrow().newest()
    }

    /// Allocates a row id for a new row. The caller must reserve the id with a write intent in the same turn.
    ///
    /// Returns `None` if the next few ids were all taken, and the caller then tries again. Fails with 54000 if all ids of
    /// the shard are in use.
    pub fn take_id(&self) -> Result<Option<Surrogate>> {
        let (locations, intents) = (self.locations.borrow(), self.intents.borrow());
        let mut ids = self.ids.borrow_mut();
        let columns = self.columns.as_ref().map(RefCell::borrow);
        let columnar = columns.as_ref().map_or(0, |columns| columns.newest());
        let used = locations.used() + columnar + intents.new_ids();
        if used >= ids.share.capacity() {
            return Err(self.is_full());
        }
        // The cursor goes on to new ids while half of the earlier ones count as used.
        let least = match self.collection.borrow().properties.sharding {
            Sharding::Single => (IDS_BEFORE_REUSE / 2).min(ids.share.capacity() - 1),
            Sharding::Key | Sharding::Columns(_) => 0,
        };
        let mut ordinals = ids.candidates(used.max(least));
        while let Some(ordinal) = locations.first_free(ordinals.clone()) {
            ordinals.start = ordinal + 1;
            let is_columnar = |id| columns.as_ref().is_some_and(|columns| columns.contains(id));
            // 0 names no row.
            let id = ids.share.id(ordinal);
            if let Some(id) = id.filter(|id| !intents.names(*id) && !is_columnar(*id)) {
                debug_assert!(!self.is_alive(id), "a live row's id is never given again");
                ids.advance(ordinals.start);
                return Ok(Some(id));
            }
        }
        ids.advance(ordinals.end);
        Ok(None)
    }

    /// Allocates up to `most` consecutive row ids for new rows. The caller must reserve them in the same turn.
    ///
    /// Returns `None` if a short search found no free id, and the caller should then try again. Fails with 54000 if all ids
    /// of the shard are in use.
    pub fn take_ids(&self, most: u32) -> Result<Option<IdRun>> {
        assert!(most > 0, "at least one id is wanted");
        let Some(first) = self.take_id()? else {
            return Ok(None);
        };
        let mut ids = self.ids.borrow_mut();
        let ordinals = ids.following();
        let ordinals = ordinals.start..ordinals.end.min(ordinals.start + u64::from(most) - 1);
        let columns = self.columns.as_ref().map(RefCell::borrow);
        if ordinals.is_empty() || columns.is_some_and(|columns| columns.reach_beyond(first)) {
            return Ok(Some(IdRun::one(first)));
        }
        let free = self.locations.borrow().free_from(ordinals.clone());
        let named = self.intents.borrow().next_named(first);
        let more = named.map_or(free, |named| free.min(u64::from(named - first.get()) - 1));
        ids.advance(ordinals.start + more);
        Ok(Some(IdRun::new(first, more as u16)))
    }

    /// Returns which of the table's row ids belong to this shard.
    pub fn share(&self) -> ShardIds {
        self.ids.borrow().share
    }

    fn is_full(&self) -> Failure {
        let name = &self.collection.borrow().name;
        let message = format!("collection \"{name}\" has reached the maximum number of rows");
        Failure::new(SqlState::ProgramLimitExceeded, message)
            .with_detail(format!("All row ids of shard {} are in use.", self.shard))
            .with_hint(
                "Delete rows. Their ids can be reused as soon as no running statement reads them.",
            )
    }

    /// Runs a step that reads pages. After each page miss it waits for the page and runs the step
    /// again.
    pub async fn paged<T>(&self, mut step: impl FnMut(&Table) -> Result<T, PageMiss>) -> Result<T> {
        loop {
            match step(self) {
                Ok(value) => return Ok(value),
                Err(miss) => miss.fetch().await?,
            }
        }
    }

    /// Returns the newest applied version of the row with this key, or `None` if no live row has the key.
    pub fn applied(&self, key: &[u8]) -> Result<Option<NewestVersion>, PageMiss> {
        self.applied_row(self.surrogate_of(key)?)
    }

    fn applied_row(&self, alive: Option<Surrogate>) -> Result<Option<NewestVersion>, PageMiss> {
        let Some(surrogate) = alive else {
            return Ok(None);
        };
        let log = self.log.borrow();
        let held = self.held(&log, surrogate, self.newest_location(surrogate))?;
        Ok(Some(self.show(self.version(&held, surrogate), |version| {
            NewestVersion {
                surrogate,
                version: version.commit_ts,
                birth: version.birth,
                row: version.row.into(),
            }
        })))
    }

    /// Looks up the newest version of the row with this key, and checks whether `writer` may change it.
    ///
    /// Never returns [`KeyState::Applied`]: if the key has no write intent, this method reads the row from the table.
    pub fn newest(&self, key: &[u8], writer: &Rc<IntentOwner>) -> Result<KeyState, PageMiss> {
        self.newest_by(key, writer, || self.surrogate_of(key))
    }

    /// Looks up the newest version of the row with this key, and checks whether `writer` may change it. Unlike
    /// [`Table::newest`], it lets the caller supply the lookup from the key to the row id, as `find`.
    pub fn newest_by(
        &self,
        key: &[u8],
        writer: &Rc<IntentOwner>,
        find: impl FnOnce() -> Result<Option<Surrogate>, PageMiss>,
    ) -> Result<KeyState, PageMiss> {
        match self.intents.borrow().find(key, writer) {
            KeyState::Applied => Ok(KeyState::Row(WritableRow {
                newest: self.applied_row(find()?)?,
                owner: None,
            })),
            found => Ok(found),
        }
    }

    /// Returns the row id of the live row with this key.
    pub fn surrogate_of(&self, key: &[u8]) -> Result<Option<Surrogate>, PageMiss> {
        let found = self.keys.borrow().get(&self.pages.borrow(), key)?;
        match &self.columns {
            Some(columns) if found.is_none() => {
                let found = columns.borrow().find_key(key)?;
                let mut rows = found.into_iter().map(|(_, row)| row);
                Ok(rows.find(|row| self.newest_location(*row) == Location::COLUMNS))
            }
            _ => Ok(found.and_then(Surrogate::new)),
        }
    }

    /// Whether a row with this key was deleted and may still be visible to a snapshot.
    pub fn was_deleted(&self, key: &[u8]) -> bool {
        !self.history.borrow().tombstones_of(key).is_empty()
    }

    /// Returns the ids of all rows with this key that a snapshot may see: the live row, and any deleted rows that are still
    /// kept.
    pub fn surrogates_of(&self, key: &[u8]) -> Result<Vec<Surrogate>, PageMiss> {
        let mut all = self.history.borrow().tombstones_of(key).to_vec();
        all.extend(self.surrogate_of(key)?);
        Ok(all)
    }

    /// Appends up to `max` entries of the key index to `entries`, starting at `from`, in ascending or descending order.
    pub fn scan(
        &self,
        from: Bound<&[u8]>,
        ascending: bool,
        max: usize,
        entries: &mut Vec<KeyEntry>,
    ) -> Result<(), PageMiss> {
        let (keys, pages) = (self.keys.borrow(), self.pages.borrow());
        let before = entries.len();
        keys.scan(&pages, from, ascending, max, entries)?;
        let Some(columns) = self.columns.as_ref().filter(|_| !self.has_key()) else {
            return Ok(());
        };
        let is_newest = |row| self.newest_location(row) == Location::COLUMNS;
        let bounds = columns::keys::bounds(from, ascending);
        let columnar = columns
            .borrow()
            .scan_keys(bounds, ascending, max, &is_newest);
        let columnar = match columnar {
            Ok(columnar) => columnar,
            Err(miss) => {
                entries.truncate(before);
                return Err(miss);
            }
        };
        if columnar.is_empty() {
            return Ok(());
        }
        let columnar = columnar.into_iter();
        entries.extend(columnar.map(|(key, row)| (columns::keys::bytes(key).into(), row.get())));
        let all = &mut entries[before..];
        if ascending {
            all.sort_unstable();
        } else {
            all.sort_unstable_by(|a, b| b.cmp(a));
        }
        entries.truncate(before + max);
        Ok(())
    }

    /// The prefix filters of the key index.
    pub fn key_filters(&self) -> Ref<'_, PrefixFilters> {
        Ref::map(self.keys.borrow(), |keys| &keys.filters)
    }

    /// Does one step of building a prefix filter for the key index. Returns false if none is needed.
    pub fn build_key_filter(&self) -> Result<bool, PageMiss> {
        self.keys.borrow_mut().build_filter(&self.pages.borrow())
    }

    /// Calls `see` with the entries of the key index, starting at `from`, until it returns false.
    pub fn walk_keys(
        &self,
        from: Bound<&[u8]>,
        ascending: bool,
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Result<(), PageMiss> {
        debug_assert!(self.columns.is_none(), "the key index has all rows");
        let (keys, pages) = (self.keys.borrow(), self.pages.borrow());
        keys.walk(&pages, from, ascending, see)
    }

    /// Calls `see` with the version of the row that is visible at `snapshot`, and returns its result. Returns `None` if no
    /// version is visible.
    pub async fn visible<T>(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        mut see: impl FnMut(Version<'_>) -> T,
    ) -> Result<Option<T>> {
        let mut at = Location::NONE;
        loop {
            self.check_snapshot(snapshot)?;
            match self.visible_from(surrogate, snapshot, &mut at, &mut see) {
                Ok(seen) => return Ok(seen),
                Err(miss) => miss.fetch().await?,
            }
        }
    }

    /// Calls `see` with the row version that is visible at `snapshot`, or returns `None` if there is none. Unlike
    /// [`Table::visible`], it returns a page miss instead of waiting for the disk. The caller must just have checked that
    /// `snapshot` is not too old.
    ///
    /// `at` remembers how far the search got in the row's chain of versions. Set it to [`Location::NONE`] for the first
    /// attempt, and pass it again after a page miss. It stays valid as long as the snapshot does.
    pub fn visible_from<T>(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        at: &mut Location,
        see: impl FnOnce(Version<'_>) -> T,
    ) -> Result<Option<T>, PageMiss> {
        let mut next = if at.is_none() {
            self.newest_location(surrogate)
        } else {
            *at
        };
        let log = self.log.borrow();
        while !next.is_none() {
            let held = self.held(&log, surrogate, next)?;
            let version = self.version(&held, surrogate);
            debug_assert_eq!(
                (version.collection, version.surrogate),
                (self.id, surrogate),
                "a version chain holds one row"
            );
            if version.commit_ts <= snapshot {
                *at = Location::NONE;
                return Ok((!version.deleted).then(|| self.show(version, see)));
            }
            next = version.older;
            *at = next;
        }
        Ok(None)
    }

    /// Checks that the table can still be read at `snapshot`. Fails with 72000 (snapshot too old) if the MVCC history that
    /// it needs has been freed, and with XX001 if the table is out of service as damaged.
    pub fn check_snapshot(&self, snapshot: CommitTs) -> Result<()> {
        // A reader may have waited for a commit that is now applied in part.
        self.check_usable()?;
        let floor = self.history.borrow().floor();
        if snapshot >= floor.max(self.changes.borrow().floor()) {
            return Ok(());
        }
        Err(Failure::new(SqlState::SnapshotTooOld, "snapshot too old").with_hint(
            "The row versions that the statement needs were freed. Run the statement or transaction again.",
        ))
    }

    /// Calls `see` with the newest applied version of a row. Returns `None` if the row is not live.
    pub fn latest<T>(
        &self,
        surrogate: Surrogate,
        see: impl FnOnce(Version<'_>) -> T,
    ) -> Result<Option<T>, PageMiss> {
        let location = self.newest_location(surrogate);
        if location.is_none() || location.is_deletion() {
            return Ok(None);
        }
        let log = self.log.borrow();
        let held = self.held(&log, surrogate, location)?;
        Ok(Some(self.show(self.version(&held, surrogate), see)))
    }

    /// Returns the location of the row's newest version, or [`Location::NONE`] if no row has this id.
    pub(super) fn newest_location(&self, surrogate: Surrogate) -> Location {
        let location = self.locations.borrow().get(surrogate);
        match &self.columns {
            Some(columns) if location.is_none() && columns.borrow().contains(surrogate) => {
                Location::COLUMNS
            }
            _ => location,
        }
    }

    /// The version of a row that stands there.
    fn held<'a>(
        &self,
        log: &'a RowLog,
        surrogate: Surrogate,
        location: Location,
    ) -> Result<LoadedVersion<'a>, PageMiss> {
        match &self.columns {
            Some(columns) if location == Location::COLUMNS => {
                let found = columns
                    .borrow()
                    .read(surrogate, &self.collection.borrow())?;
                Ok(LoadedVersion::Columnar(Box::new(found)))
            }
            _ => Ok(LoadedVersion::Logged(log.read(location)?)),
        }
    }

    pub(super) fn version<'a>(
        &self,
        held: &'a LoadedVersion<'_>,
        surrogate: Surrogate,
    ) -> Version<'a> {
        match held {
            LoadedVersion::Logged(held) => held.version(),
            LoadedVersion::Columnar(found) => Version {
                commit_ts: found.commit_ts,
                birth: found.birth,
                older: Location::NONE,
                surrogate,
                collection: self.id,
                schema: SchemaVersion::default(),
                actor: ActorId::default(),
                shard: self.shard,
                deleted: false,
                key: &found.key,
                row: &found.row,
            },
        }
    }

    /// Whether the version at `location` is the newest version of a live row.
    pub(super) fn is_newest(&self, surrogate: Surrogate, location: Location) -> bool {
        !location.is_deletion() && self.locations.borrow().get(surrogate) == location
    }

    /// Records the new location of a row's newest version, after compaction has moved it.
    pub(super) fn set_newest(&self, surrogate: Surrogate, location: Location) {
        debug_assert!(self.is_alive(surrogate), "compaction moves only live rows");
        self.locations.borrow_mut().set(surrogate, location);
    }

    /// Whether the row exists after all commits that have been applied so far.
    pub fn is_alive(&self, surrogate: Surrogate) -> bool {
        self.alive.borrow().contains(surrogate.get())
    }

    /// Returns up to `max` live rows with ids at or above `from`, in ascending order.
    pub fn alive_from(&self, from: u32, max: usize) -> Vec<Surrogate> {
        let alive = self.alive.borrow();
        let mut rows = Vec::new();
        let mut next = match from.checked_sub(1) {
            Some(before) => alive.next_after(Some(before)),
            None => alive.next_after(None),
        };
        while let Some(id) = next
            && rows.len() < max
        {
            rows.extend(Surrogate::new(id));
            next = alive.next_after(Some(id));
        }
        rows
    }

    /// Indexes of the table, in the order in which they were added.
    pub fn indexes(&self) -> Vec<TableIndex> {
        self.indexes.borrow().clone()
    }

    pub fn find_index(&self, id: IndexId) -> Option<TableIndex> {
        self.indexes
            .borrow()
            .iter()
            .find(|i| i.definition.id == id)
            .cloned()
    }

    /// Adds an empty index. Does nothing if the table already has an index with that id.
    pub fn add_index(&self, definition: Arc<Index>) {
        if self.find_index(definition.id).is_some() {
            return;
        }
        self.indexes_added.update(|count| count + 1);
        let empty = self.empty_index(definition);
        self.indexes.borrow_mut().push(empty);
    }

    pub(super) fn empty_index(&self, definition: Arc<Index>) -> TableIndex {
        let pages = Pages::new(&self.buffer_pool);
        TableIndex {
            method: index::open(&definition, &self.collection(), pages),
            definition,
            built: Rc::new(Cell::new(0)),
            role: IndexRole::Current,
        }
    }

    /// Replaces an index with an empty one that still has to be built. The old index must have no readers. A build that is
    /// still running on the old index continues, but does not affect the new index.
    pub(super) fn reset_index(&self, id: IndexId) {
        for index in self.indexes.borrow_mut().iter_mut() {
            if index.definition.id == id {
                *index = self.empty_index(index.definition.clone());
            }
        }
    }

    /// The indexes that have become invalid since the last call, each with the cause.
    pub fn take_invalidated(&self) -> Vec<(Arc<Index>, Failure)> {
        let new = |index: &TableIndex| {
            let cause = index.method.borrow_mut().take_new_cause()?;
            Some((index.definition.clone(), cause))
        };
        let indexes = self.indexes.borrow();
        let current = indexes.iter().filter(|index| index.is_current());
        current.filter_map(new).collect()
    }

    /// Marks an index as public, so that queries may use it.
    pub fn publish_index(&self, id: IndexId) {
        for index in self.indexes.borrow_mut().iter_mut() {
            if index.definition.id == id {
                let mut definition = Index::clone(&index.definition);
                definition.state = IndexState::Public;
                index.definition = Arc::new(definition);
            }
        }
    }

    /// Removes the index `id` from the table and returns it, if it exists. Queries that are already using it can finish.
    pub fn drop_index(&self, id: IndexId) -> Option<SharedIndex> {
        let mut indexes = self.indexes.borrow_mut();
        let at = indexes.iter().position(|i| i.definition.id == id)?;
        let current = indexes.remove(at);
        indexes.retain(|copy| copy.definition.id != id);
        Some(current.method)
    }

    /// Removes and returns one index of a dropped table, or `None` if none is left.
    pub fn take_index(&self) -> Option<SharedIndex> {
        self.indexes.borrow_mut().pop().map(|index| index.method)
    }

    /// Marks the table as dropped. It gets no more writes, but readers that have already started can continue.
    pub fn set_dropped(&self) {
        self.dropped.set(true);
    }

    pub fn is_dropped(&self) -> bool {
        self.dropped.get()
    }

    /// The memory in bytes that the table's indexes use, not counting their pages in the buffer pool.
    pub fn index_bytes(&self) -> usize {
        let indexes = self.indexes.borrow();
        indexes.iter().map(|i| i.method.borrow().bytes()).sum()
    }

    /// The number of indexes that have been added to the table since startup. A writer uses it to detect new indexes: if
    /// the number has grown, a row that was already checked against the indexes must be checked again.
    pub fn indexes_added(&self) -> u64 {
        self.indexes_added.get()
    }

    pub fn is_indexed(&self) -> bool {
        !self.indexes.borrow().is_empty()
    }

    /// Whether the table has a `fulltext` or `gin` index.
    pub fn has_inverted_index(&self) -> bool {
        let all = self.indexes.borrow();
        all.iter()
            .any(|own| nodedb_bridge::op::is_inverted(&own.definition))
    }

    /// The bytes of memory that the table's indexes and its set of live row ids use outside the buffer pool. This memory
    /// cannot be evicted.
    pub fn fixed_bytes(&self) -> usize {
        self.index_bytes() + self.alive.borrow().heap_bytes()
    }

    /// The least memory in bytes that the locations of the table's rows take. It cannot be evicted.
    pub fn location_bytes(&self) -> usize {
        self.locations.borrow().used() as usize * size_of::<u32>()
    }

    /// Returns the bytes of memory used by the table's sets of row ids: the rows that exist, and the recently changed rows.
    pub fn set_bytes(&self) -> usize {
        self.alive.borrow().heap_bytes() + self.changes.borrow().heap_bytes()
    }
}
