//! A shard: the unit of durability and partitioning. Its tables share one row log and one sequence
//! of LSNs.

pub mod apply;
pub mod checkpoint;
pub mod columnar;
pub mod effect;
pub mod hints;
pub mod insert;
pub mod intent;
pub mod load;
pub mod manifest;
pub mod measured;
pub mod own;
pub mod payload;
mod rows;
pub mod schema_codec;
pub mod set_aside;
mod size;
pub mod table;
pub mod vacuum;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, Lsn, ShardId};

use crate::store::buffer_pool::{BufferPool, PageMiss};
use crate::store::ids::ShardIds;
use crate::store::row_log::RowLog;
use checkpoint::Store;
use table::Table;

/// One shard (a hash partition of all tables), as its owning core holds it: the tables' rows and indexes, its LSN
/// counters and its checkpoint file.
pub struct Shard {
    pub id: ShardId,
    /// Its ids of every collection.
    share: ShardIds,
    pub log: Rc<RefCell<RowLog>>,
    tables: RefCell<BTreeMap<CollectionId, Rc<Table>>>,
    /// The last LSN given to a record.
    last_lsn: Cell<Lsn>,
    /// The last LSN that is durable.
    durable_lsn: Cell<Lsn>,
    /// The last LSN that is applied.
    applied_lsn: Cell<Lsn>,
    /// Dropped tables whose rows may not be freed yet.
    dropping: RefCell<Vec<Weak<Table>>>,
    store: Store,
    buffer_pool: Rc<BufferPool>,
}

impl Shard {
    pub fn new(share: ShardIds, buffer_pool: &Rc<BufferPool>) -> Shard {
        Shard {
            id: share.shard,
            share,
            log: Rc::new(RefCell::new(RowLog::new(buffer_pool))),
            tables: RefCell::default(),
            last_lsn: Cell::default(),
            durable_lsn: Cell::default(),
            applied_lsn: Cell::default(),
            dropping: RefCell::default(),
            store: Store::default(),
            buffer_pool: buffer_pool.clone(),
        }
    }

    /// The last LSN that was assigned to a WAL record of this shard.
    pub fn last_lsn(&self) -> Lsn {
        self.last_lsn.get()
    }

    pub fn applied_lsn(&self) -> Lsn {
        self.applied_lsn.get()
    }

    /// Assigns the next LSN to a new record and returns it.
    pub fn take_lsn(&self) -> Lsn {
        let lsn = Lsn(self.last_lsn.get().0 + 1);
        debug_assert!(
            lsn > self.durable_lsn.get(),
            "a durable LSN is never given again"
        );
        self.last_lsn.set(lsn);
        lsn
    }

    /// Gives back the last assigned LSN, because its record was not appended to the WAL.
    pub fn return_lsn(&self) {
        assert!(
            self.last_lsn.get() > self.durable_lsn.get(),
            "a durable LSN is never returned"
        );
        self.last_lsn.set(Lsn(self.last_lsn.get().0 - 1));
    }

    /// Advances the shard's durable LSN to `lsn`, after that record was synced or read back from the WAL. Returns false if
    /// `lsn` does not directly follow the previous durable LSN.
    pub fn advance(&self, lsn: Lsn) -> bool {
        let follows = lsn.0 == self.durable_lsn.get().0 + 1;
        self.durable_lsn.set(lsn);
        self.last_lsn.set(self.last_lsn.get().max(lsn));
        follows
    }

    /// Records that the WAL record with this LSN has been applied.
    pub fn note_applied(&self, lsn: Lsn) {
        assert!(
            lsn <= self.durable_lsn.get(),
            "a record is durable before it is applied"
        );
        debug_assert!(lsn > self.applied_lsn.get(), "records are applied in order");
        self.applied_lsn.set(lsn);
    }

    /// Records up to this one are in the checkpoint that was loaded.
    fn restore_lsn(&self, lsn: Lsn) {
        assert_eq!(
            self.last_lsn.get(),
            Lsn(0),
            "a checkpoint is loaded before any record"
        );
        self.last_lsn.set(lsn);
        self.durable_lsn.set(lsn);
        self.applied_lsn.set(lsn);
    }

    /// Resets the shard's LSN counter to the last durable LSN, so that the higher LSNs are assigned again. Call it after
    /// abandoning WAL records that were not yet synced to disk.
    pub fn rewind(&self) {
        self.last_lsn.set(self.durable_lsn.get());
    }

    pub fn table(&self, id: CollectionId) -> Option<Rc<Table>> {
        self.tables.borrow().get(&id).cloned()
    }

    pub fn tables(&self) -> Vec<Rc<Table>> {
        self.tables.borrow().values().cloned().collect()
    }

    /// Creates this shard's part of the table that `collection` defines. If it exists already, only its definition is
    /// replaced.
    pub fn create(&self, collection: &Arc<Collection>) -> Rc<Table> {
        let mut tables = self.tables.borrow_mut();
        let table = tables.entry(collection.id).or_insert_with(|| {
            let log = self.log.clone();
            let collection = collection.clone();
            Rc::new(Table::new(self.share, collection, log, &self.buffer_pool))
        });
        table.set_collection(collection.clone());
        table.clone()
    }

    /// Removes a table from the shard and marks it as dropped. Readers that already hold it can continue.
    pub fn remove(&self, id: CollectionId) -> Option<Rc<Table>> {
        let table = self.tables.borrow_mut().remove(&id)?;
        table.set_dropped();
        self.add_dropping(&table);
        Some(table)
    }

    fn add_dropping(&self, table: &Rc<Table>) {
        self.dropping.borrow_mut().push(Rc::downgrade(table));
    }

    /// Returns the number of a row log segment that is worth compacting, if there is one. Each segment is returned only
    /// once.
    pub fn take_sparse(&self) -> Option<u32> {
        self.log.borrow_mut().take_sparse()
    }

    /// Does one step of compacting a segment of the row log (the shard's row store): handles the row version at byte
    /// `offset`. If it is the newest version of a live row, it is moved to the end of the log. Any other version stays.
    ///
    /// Returns the version's size in bytes and whether it was moved, or `None` at the end of the segment.
    pub fn compact(&self, segment: u32, offset: usize) -> Result<Option<(usize, bool)>, PageMiss> {
        let mut log = self.log.borrow_mut();
        let Some(found) = log.find(segment, offset)? else {
            return Ok(None);
        };
        let location = found.location;
        let table = self.table(found.collection);
        let table = table.filter(|t| t.is_newest(found.surrogate, location));
        if let Some(table) = &table {
            table.set_newest(found.surrogate, log.relocate(location)?);
        }
        Ok(Some((location.bytes(), table.is_some())))
    }

    /// The total size in bytes of the row versions that the shard's row log keeps.
    pub fn row_bytes(&self) -> usize {
        self.log.borrow().live_bytes()
    }
}
