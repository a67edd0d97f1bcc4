//! The new shard that a salvage fills. It has a buffer pool, but no core and no log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::event::EventOp;
use nodedb_types::row::stub::{Cell, is_stub, with_place};
use nodedb_types::row::{RowView, of_cells};
use nodedb_types::schema::IndexState;
use nodedb_types::{Collection, CollectionId, CommitTs, Failure, Index, IndexId, Result, SqlState};

use super::{Losses, LostRows};
use crate::executor::LocalFuture;
use crate::fields::malformed;
use crate::io::IoHandle;
use crate::pace::Budget;
use crate::shard::Shard;
use crate::shard::apply::Commit;
use crate::shard::checkpoint::CheckpointInfo;
use crate::shard::effect::RowEffect;
use crate::shard::schema_codec::SchemaRecord;
use crate::shard::table::Table;
use crate::store::buffer_pool::{BufferPool, PageMiss};
use crate::store::ids::ShardIds;

const POOL_BYTES: usize = 128 << 20;

/// Rows by their ids, each with its key if that is known.
pub(super) type RowKeys = BTreeMap<u32, Option<Box<[u8]>>>;

pub(super) struct Target<'a> {
    io: &'a Rc<IoHandle>,
    dir: &'a Path,
    pub shard: Shard,
    pub pool: Rc<BufferPool>,
    /// The page reads that the pool has started.
    reads: Rc<RefCell<Vec<LocalFuture>>>,
    indexes: BTreeMap<IndexId, Arc<Index>>,
    /// The rows that could not be read, and that no later record has replaced or deleted.
    pub lost: BTreeMap<CollectionId, RowKeys>,
    /// If it is set, the rows of this table are kept here, by their ids. All others are discarded, and nothing is written.
    pub only: Option<(CollectionId, BTreeMap<u32, Vec<u8>>)>,
}

/// Puts the `values` that a row stores out of line back into it.
fn whole_row(row: &[u8], values: &[u8]) -> Result<Vec<u8>> {
    let view = RowView::new(row)?;
    let cell = |at| match view.cell(at)? {
        Cell::Null => Ok(None),
        Cell::Inline(bytes) => Ok(Some(bytes)),
        Cell::OutOfLine(range) => Ok(Some(
            (values.get(range)).ok_or_else(|| malformed("a large row"))?,
        )),
    };
    of_cells(&(0..view.columns()).map(cell).collect::<Result<Vec<_>>>()?)
}

impl<'a> Target<'a> {
    pub fn new(io: &'a Rc<IoHandle>, dir: &'a Path, share: ShardIds) -> Target<'a> {
        let reads = Rc::<RefCell<Vec<LocalFuture>>>::default();
        let started = reads.clone();
        let spawn = Box::new(move |read| started.borrow_mut().push(read));
        let pool = BufferPool::new(POOL_BYTES, false, Rc::new(Budget::new(u32::MAX)), spawn);
        Target {
            io,
            dir,
            shard: Shard::new(share, &pool),
            pool,
            reads,
            indexes: BTreeMap::new(),
            lost: BTreeMap::new(),
            only: None,
        }
    }

    /// Repeats a step until it misses no page.
    pub async fn paged<T>(&self, mut step: impl FnMut() -> Result<T, PageMiss>) -> Result<T> {
        loop {
            self.pool.budget().refill(u32::MAX);
            let fetch = match step() {
                Ok(value) => return Ok(value),
                Err(miss) => miss.fetch(),
            };
            for read in self.reads.take() {
                read.await;
            }
            fetch.await?;
        }
    }

    pub fn define(&mut self, step: SchemaRecord) {
        match step {
            SchemaRecord::Collection(collection) => drop(self.shard.create(&collection)),
            SchemaRecord::DropCollection(id) => {
                let table = self.shard.remove(id);
                while table.as_ref().is_some_and(|table| table.free(1 << 16).more) {}
            }
            SchemaRecord::AddIndex(index) => drop(self.indexes.insert(index.id, index)),
            SchemaRecord::PublishIndex(id) => {
                if let Some(index) = self.indexes.get_mut(&id) {
                    Arc::make_mut(index).state = IndexState::Public;
                }
            }
            SchemaRecord::DropIndex(id) => drop(self.indexes.remove(&id)),
            // A start takes these from the catalog.
            SchemaRecord::SetEmit(..) => {}
        }
    }

    /// Makes a row as `effect` leaves it, whatever the table has for its key and its id. `pieces` are the values of a large
    /// row.
    pub async fn put(
        &mut self,
        table: &Table,
        mut effect: RowEffect,
        commit: Commit,
        pieces: Vec<Vec<u8>>,
    ) -> Result<()> {
        if let Some((wanted, rows)) = &mut self.only {
            let id = effect.surrogate.get();
            match effect.op {
                _ if table.id != *wanted => {}
                EventOp::Delete => drop(rows.remove(&id)),
                _ => drop(rows.insert(id, whole_row(&effect.after, &pieces.concat())?)),
            }
            return Ok(());
        }
        if let Some(lost) = self.lost.get_mut(&table.id) {
            lost.remove(&effect.surrogate.get());
        }
        let with_key = self.paged(|| table.surrogate_of(&effect.key)).await?;
        for surrogate in with_key.into_iter().chain([effect.surrogate]) {
            if let Some(key) = self
                .paged(|| table.latest(surrogate, |version| Arc::from(version.key)))
                .await?
            {
                let deletion = RowEffect {
                    op: EventOp::Delete,
                    surrogate,
                    key,
                    after: Arc::default(),
                    ..effect.clone()
                };
                self.apply(table, &deletion, commit).await?;
            }
        }
        if effect.op == EventOp::Delete {
            return Ok(());
        }
        let mut reservation = None;
        if is_stub(&effect.after) {
            let mut log = self.shard.log.borrow_mut();
            let reservation = reservation.insert(log.reserve(pieces.iter().map(Vec::len).sum()));
            effect.after = with_place(&effect.after, reservation.place)?.into();
            for (at, piece) in pieces.into_iter().enumerate() {
                log.put_piece(reservation, at, piece);
            }
        }
        effect.op = EventOp::Insert;
        table.ids.borrow_mut().observe(effect.surrogate);
        self.apply(table, &effect, commit).await
    }

    async fn apply(&self, table: &Table, effect: &RowEffect, commit: Commit) -> Result<()> {
        self.paged(|| table.try_apply(effect, commit)).await??;
        table.trim(CommitTs(u64::MAX), None, usize::MAX);
        if self.pool.wants_checkpoint() {
            self.shard
                .write_out(self.io, self.dir, self.pool.budget())
                .await?;
        }
        self.pool.sweep(usize::MAX);
        Ok(())
    }

    /// Writes the checkpoint, and adds the lost rows to `losses`.
    pub async fn finish(mut self, info: CheckpointInfo, losses: &mut Losses) -> Result<()> {
        self.lost.retain(|_, rows| !rows.is_empty());
        for (id, definition) in self.indexes {
            // A load of the dump makes the entries of a unique index again. Their table has the index's name and an unnamed column.
            let has_entries = |of: Arc<Collection>| {
                of.name == definition.name
                    && of.columns.last().is_some_and(|own| own.name.is_empty())
            };
            self.lost.retain(|id, _| {
                !self
                    .shard
                    .table(*id)
                    .is_some_and(|table| has_entries(table.collection()))
            });
            let Some(table) = self.shard.table(definition.collection) else {
                continue;
            };
            table.add_index(definition);
            // A start would otherwise build it, which can take hours.
            if let Some(index) = table.find_index(id).filter(|_| !table.id.is_system()) {
                let cause = Failure::new(
                    SqlState::ObjectNotInPrerequisiteState,
                    "a salvage copies no indexes",
                );
                index.method.borrow_mut().invalidate(cause);
                index.built.set(u32::MAX);
            }
        }
        for (id, rows) in self.lost {
            if let Some(table) = self.shard.table(id) {
                let none = LostRows {
                    table: table.collection(),
                    keys: Vec::new(),
                };
                losses
                    .rows
                    .entry(id)
                    .or_insert(none)
                    .keys
                    .extend(rows.into_values());
            }
        }
        let snapshot = self.shard.snapshot(info, Vec::new());
        let written = self.shard.write_checkpoint(
            snapshot,
            self.io,
            self.dir,
            self.pool.budget(),
            || None,
            || false,
        );
        written.await.map(drop)
    }
}
