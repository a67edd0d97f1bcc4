//! Applies the steps of schema changes on this core, and builds indexes online.
//!
//! A step is a record in the log of each shard. It takes effect when it is durable, in log order
//! with the rows of its table.
//!
//! An index build walks the live rows in ascending order of surrogates. Changes to rows that it has
//! passed are applied to the index; rows ahead of it are read when it reaches them. So the build
//! needs no snapshot, and no change is missed or applied twice.
//!
//! An ordered index only collects the entries during that walk, and then stores them in sorted order
//! (`index/ordered/build.rs`).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::reply::Frame;
use nodedb_types::index_limit::check_room;
use nodedb_types::limits::INDEX_COPIES_MAX;
use nodedb_types::row::RowView;
use nodedb_types::schema::IndexState;
use nodedb_types::{
    Collection, Failure, Index, IndexId, Result, ShardId, SqlState, Surrogate, threshold,
};

use super::commit::{Draft, RECORDS_BYTES_MAX, WorkKind};
use super::reply::Reply;
use super::state::{State, stale_schema};
use crate::executor::first_of;
use crate::index;
use crate::index::pages::Pages;
use crate::index::step::{Step, Stop, pay};
use crate::offload::cancelled;
use crate::pace::{Budget, Turn, UNITS_PER_TURN};
use crate::shard::intent::Phase;
use crate::shard::schema_codec::{SchemaRecord, encode_step};
use crate::shard::table::{Table, TableIndex};
use crate::wal::RecordKind;

/// Rows of a piece of a build.
const BUILD_ROWS: usize = 64;
/// Rows whose background work may follow a piece. A vector index links none until it has some thousands.
const CATCH_UP_ROWS: u64 = 4 * BUILD_ROWS as u64;
/// Bytes of a row that cost a unit to index.
const INDEX_BYTES_PER_UNIT: usize = 8;
/// Units for collecting the entry of a row, and bytes of the row that cost another.
const COLLECT_UNITS: u32 = 2;
const COLLECT_BYTES_PER_UNIT: usize = 256;
/// Rows on a core from which on an index is in a checkpoint before it is public.
const PUBLISH_ROWS: u64 = 1_000;
/// Rows between two words about the progress.
const PROGRESS_ROWS: u64 = 1024;

impl State {
    /// Handles `Op::Schema`: runs one step of a schema change on this core. An index build uses the memory of `by`.
    pub async fn schema(&self, step: SchemaStep, by: Claimant, reply: &Reply) -> Result<()> {
        let record = match step {
            SchemaStep::CreateCollection(collection) => return self.define(collection).await,
            SchemaStep::DropCollection(id) => SchemaRecord::DropCollection(id),
            SchemaStep::AddIndex(index) => {
                self.check_index(&index)?;
                SchemaRecord::AddIndex(index)
            }
            SchemaStep::BuildIndex { index, .. } => {
                return self.build(index, by.group(), reply).await;
            }
            SchemaStep::PublishIndex(id) => {
                let complete = |(_, i): &(Rc<Table>, TableIndex)| i.is_complete();
                let parts = self.index_parts(id)?;
                parts.iter().try_for_each(|(_, part)| part.check_valid())?;
                if !parts.iter().all(complete) {
                    return Err(Failure::new(
                        SqlState::ObjectNotInPrerequisiteState,
                        "the index has not been built",
                    ));
                }
                // A start loads it from the checkpoint, and builds it only when that takes no time.
                let rows: u64 = parts.iter().map(|(t, _)| t.rows()).sum();
                if rows >= threshold(PUBLISH_ROWS, 3) {
                    self.await_checkpoint(reply).await?;
                }
                self.log_schema(SchemaRecord::PublishIndex(id)).await?;
                // A write from before the index was added may have reset it meanwhile.
                return self.build_whole(id).await;
            }
            SchemaStep::DropIndex(id) => SchemaRecord::DropIndex(id),
            SchemaStep::SetEmit {
                collection,
                retention_bytes,
            } => {
                let record = SchemaRecord::SetEmit(collection, retention_bytes);
                self.log_schema(record).await?;
                // What is logged or prepared now may lack before images.
                return self.await_open_work(|_| true, reply).await;
            }
            SchemaStep::Watch {
                collection,
                is_watched,
                sequence,
            } => {
                for table in self.shards.values().filter_map(|s| s.table(collection)) {
                    table.set_watched(is_watched, sequence);
                }
                return Ok(());
            }
        };
        self.log_schema(record).await
    }

    /// Creates a collection, or gives it another definition. On a full disk that fails, but another definition still takes
    /// effect in memory: it may undo a change that was rolled back. The next start corrects the logged definition.
    async fn define(&self, collection: Arc<Collection>) -> Result<()> {
        let (id, record) = (collection.id, SchemaRecord::Collection(collection));
        let logged = self.log_schema(record.clone()).await;
        if logged
            .as_ref()
            .is_err_and(|failure| failure.code() == SqlState::DiskFull)
        {
            let known = self
                .shards
                .values()
                .filter(|shard| shard.table(id).is_some());
            let shards: Vec<ShardId> = known.map(|shard| shard.id).collect();
            if !shards.is_empty() {
                self.apply_schema(&shards, &record)?;
            }
        }
        logged
    }

    /// Waits until the work that is now logged or prepared, and in one of these phases, is applied or aborted.
    async fn await_open_work(&self, is_wanted: fn(Phase) -> bool, reply: &Reply) -> Result<()> {
        let mut open = self.active.borrow().clone();
        open.retain(|owner| is_wanted(owner.phase()));
        let is_open = || {
            let active = self.active.borrow();
            open.iter().any(|o| active.iter().any(|a| Rc::ptr_eq(o, a)))
        };
        self.wait_while(is_open, reply).await
    }

    /// Waits for the transactions that began before the last index was added, and are being committed now. Their rows may not
    /// have been checked against that index, so its build has to see them.
    async fn await_commits(&self, reply: &Reply) -> Result<()> {
        let ids: Vec<_> = {
            let all = self.transactions.borrow();
            all.values()
                .filter(|one| one.has_client() && one.id.0 <= self.index_added_ts.get().0)
                .map(|one| one.id)
                .collect()
        };
        let is_open = || {
            ids.iter()
                .any(|id| self.transactions.borrow().contains_key(id))
        };
        self.wait_while(is_open, reply).await?;
        // An autocommit write is no transaction here, and a cluster ends a transaction before it applies its rows.
        self.wal().hurry();
        self.await_open_work(|phase| matches!(phase, Phase::Logged(_)), reply)
            .await
    }

    async fn wait_while(&self, condition: impl Fn() -> bool, reply: &Reply) -> Result<()> {
        while condition() {
            if !first_of(self.changed.wait(), reply.cancelled()).await {
                return Err(cancelled());
            }
        }
        Ok(())
    }

    /// Fails if the index's method or collection does not exist, or if the table has too many indexes.
    fn check_index(&self, index: &Index) -> Result<()> {
        self.check_not_set_aside(index.collection)?;
        let collection = self.catalog.borrow().get(&index.collection).cloned();
        let collection = collection.ok_or_else(|| stale_schema(index.collection))?;
        let table = self.shards.values().find_map(|s| s.table(index.collection));
        let present = table.map(|table| table.indexes()).unwrap_or_default();
        let others = present.iter().map(|own| &*own.definition);
        check_room(
            index,
            others.filter(|own| own.id != index.id),
            INDEX_COPIES_MAX,
        )?;
        let opened = index::open(index, &collection, Pages::new(&self.buffer_pool));
        opened.borrow().check_valid()
    }

    /// Logs one step of a schema change for every shard of this core, and applies it.
    ///
    /// If the records do not fit into one WAL frame, they use several, so a crash may leave the step on only some shards.
    /// The control plane then completes or undoes the step.
    pub async fn log_schema(&self, record: SchemaRecord) -> Result<()> {
        let mut payload = Vec::new();
        encode_step(&record, &mut payload)?;
        let shards: Vec<ShardId> = self.shards.keys().copied().collect();
        let draft = |&shard: &ShardId| Draft {
            // A restore to an earlier moment leaves the step out.
            commit_ts: self.clock.now(),
            ..Draft::new(RecordKind::Schema, shard, payload.clone())
        };
        let bytes = shards.first().map_or(1, |s| draft(s).bytes());
        for chunk in shards.chunks((RECORDS_BYTES_MAX / bytes).max(1)) {
            self.reserve(bytes * chunk.len(), self.allowance_of_step(&record))
                .await?;
            let drafts: Vec<Draft> = chunk.iter().map(draft).collect();
            let ticket = self.append(&drafts, WorkKind::Schema(chunk.to_vec(), record.clone()))?;
            self.finished(&ticket).await?;
        }
        Ok(())
    }

    /// Applies one step of a schema change to the given shards.
    pub fn apply_schema(&self, shards: &[ShardId], record: &SchemaRecord) -> Result<()> {
        let mut catalog = self.catalog.borrow_mut();
        match record {
            SchemaRecord::Collection(collection) => {
                catalog.insert(collection.id, collection.clone());
            }
            SchemaRecord::DropCollection(id) => {
                catalog.remove(id);
            }
            SchemaRecord::AddIndex(_) => self.index_added_ts.set(self.clock.now()),
            _ => {}
        }
        drop(catalog);
        for &shard in shards {
            self.apply_schema_to(shard, record)?;
        }
        Ok(())
    }

    fn apply_schema_to(&self, shard: ShardId, record: &SchemaRecord) -> Result<()> {
        let shard = self.shard(shard)?;
        let each_index = |id: IndexId, change: &dyn Fn(&Table, IndexId)| {
            shard.tables().iter().for_each(|t| change(t, id));
        };
        match record {
            SchemaRecord::Collection(collection) => {
                shard.create(collection);
            }
            SchemaRecord::DropCollection(id) => {
                if let Some(table) = shard.remove(*id) {
                    self.damage.set_aside.remove(*id, shard.id);
                    self.measure(&table);
                    self.maintenance.dropped(table);
                }
            }
            SchemaRecord::AddIndex(index) => {
                if let Some(table) = shard.table(index.collection).filter(|t| !t.skips_record()) {
                    table.add_index(index.clone());
                }
            }
            SchemaRecord::PublishIndex(id) => each_index(*id, &|t, id| t.publish_index(id)),
            SchemaRecord::DropIndex(id) => each_index(*id, &|t, id| {
                if let Some(method) = t.drop_index(id) {
                    self.maintenance.index_dropped(method);
                    self.measure(t);
                }
            }),
            SchemaRecord::SetEmit(id, retention_bytes) => {
                if let Some(table) = shard.table(*id) {
                    table.emit.set(*retention_bytes);
                }
            }
        }
        Ok(())
    }

    /// Returns every instance of an index on this core, one per shard. Each is paired with that shard's table.
    pub fn index_parts(&self, id: IndexId) -> Result<Vec<(Rc<Table>, TableIndex)>> {
        let tables = self.shards.values().flat_map(|s| s.tables());
        let parts: Vec<_> = tables
            .filter_map(|t| Some((t.clone(), t.find_index(id)?)))
            .collect();
        if parts.is_empty() {
            return Err(Failure::new(
                SqlState::UndefinedObject,
                format!("index {id} does not exist"),
            ));
        }
        Ok(parts)
    }

    async fn build(&self, id: IndexId, builder: Claimant, reply: &Reply) -> Result<()> {
        self.await_commits(reply).await?;
        let parts = self.index_parts(id)?;
        let total: u64 = parts.iter().map(|(t, _)| t.rows()).sum();
        let (mut done, mut reported) = (0, 0);
        for (table, index) in &parts {
            table.measured.borrow_mut().writer = Some(builder);
            while self.build_step(table, index, &mut done).await? {
                if !index.method.borrow().catches_up_last() {
                    self.catch_up(table, index, CATCH_UP_ROWS, reply).await?;
                }
                self.measure(table);
                self.check_build(table, builder)?;
                if reply.is_cancelled() {
                    return Err(crate::offload::cancelled());
                }
                if done - reported >= PROGRESS_ROWS {
                    reported = done;
                    reply
                        .send(Frame::Progress {
                            done,
                            total: total.max(done),
                        })
                        .await?;
                }
            }
            self.catch_up(table, index, table.rows(), reply).await?;
            // Merges are left, and perhaps the rows of concurrent writes.
            self.maintenance.merge_later(table);
        }
        reply.send(Frame::Progress { done, total: done }).await
    }

    /// Adds all remaining rows to an index that is being built, on every shard of this core. It sends no progress reports.
    pub async fn build_whole(&self, id: IndexId) -> Result<()> {
        for (table, part) in &self.index_parts(id)? {
            self.build_part(table, part).await?;
        }
        Ok(())
    }

    /// Finishes building an index on one shard.
    pub(super) async fn build_part(&self, table: &Rc<Table>, part: &TableIndex) -> Result<()> {
        while !table.is_dropped() && self.build_step(table, part, &mut 0).await? {}
        self.measure(table);
        self.maintenance.merge_later(table);
        Ok(())
    }

    /// Does the background work for the rows that a build has added, so that its progress includes it. The work is
    /// bounded, because concurrent writes add to it.
    pub(super) async fn catch_up(
        &self,
        table: &Table,
        index: &TableIndex,
        rows_max: u64,
        reply: &Reply,
    ) -> Result<()> {
        for _ in 0..rows_max {
            if !index.method.borrow().is_behind() {
                break;
            }
            if reply.is_cancelled() {
                return Err(cancelled());
            }
            self.indexes_ready(table).await;
            let work = |turn: &Turn<'_>| {
                index::step::poll(turn, || index.method.borrow_mut().catch_up(turn.budget))
            };
            self.budget.drive(work).await?;
        }
        Ok(())
    }

    /// Adds the table's next few rows to an index that is being built, and adds their count to `done`. Returns false when
    /// there is nothing more to add.
    pub async fn build_step(
        &self,
        table: &Rc<Table>,
        index: &TableIndex,
        done: &mut u64,
    ) -> Result<bool> {
        // Its index stays unbuilt.
        if table.is_set_aside() {
            return Ok(false);
        }
        if index.method.borrow().is_built_by_sorting() {
            return self.sorted_build_step(table, index, done).await;
        }
        for _ in 0..BUILD_ROWS {
            self.indexes_ready(table).await;
            index.check_valid()?;
            // From here to `built` one turn: a row that is not found now, though its surrogate may
            // be lower than others that are there already, finds the index covering it.
            let Some(from) = index.built.get().checked_add(1) else {
                return Ok(false);
            };
            let Some(&surrogate) = table.alive_from(from, 1).first() else {
                index.built.set(u32::MAX);
                return Ok(false);
            };
            let units = match build_row(table, index, surrogate) {
                Ok(units) => units,
                Err(Stop::PageMiss(miss)) => {
                    miss.fetch().await?;
                    continue;
                }
                Err(Stop::Spent) => continue,
                Err(Stop::Failed(failure)) => return Err(failure),
            };
            index.built.set(surrogate.get());
            *done += 1;
            self.spend_large(units).await;
            check_not_dropped(table, index)?;
        }
        Ok(true)
    }

    /// Does one turn of [`State::build_step`] for an index that is built by sorting. All progress is kept in the index, so
    /// several tasks may take turns.
    async fn sorted_build_step(
        &self,
        table: &Table,
        index: &TableIndex,
        done: &mut u64,
    ) -> Result<bool> {
        self.indexes_ready(table).await;
        let stepped = collect_rows(table, index, done, &self.budget)
            .and_then(|()| index.method.borrow_mut().store_collected(&self.budget));
        index.check_valid()?;
        match stepped {
            Ok(()) => return Ok(false),
            Err(Stop::Spent) => self.budget.turn().await,
            Err(Stop::PageMiss(miss)) => miss.fetch().await?,
            Err(Stop::Failed(failure)) => return Err(failure),
        }
        check_not_dropped(table, index)?;
        Ok(true)
    }

    /// Returns this core's indexes, for `Op::Report`. An index is reported as ready for queries only if it is ready on all
    /// of the core's shards.
    pub fn known_indexes(&self) -> Vec<Arc<Index>> {
        let (mut known, mut places) = (Vec::new(), BTreeMap::new());
        for table in self.shards.values().flat_map(|s| s.tables()) {
            for index in table.indexes() {
                let at = *places.entry(index.definition.id).or_insert(known.len());
                if at == known.len() {
                    known.push(index.definition);
                } else if index.definition.state == IndexState::WriteOnly {
                    known[at] = index.definition;
                }
            }
        }
        known
    }
}

fn check_not_dropped(table: &Table, index: &TableIndex) -> Result<()> {
    if table.find_index(index.definition.id).is_some() {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::UndefinedObject,
        "the index was dropped while it was being built",
    ))
}

/// Passes the rows that its build has not read yet to an index that is built by sorting, and counts them in `done`. No row
/// changes during a call, so the list of live rows is not kept between calls.
fn collect_rows(table: &Table, index: &TableIndex, done: &mut u64, budget: &Budget) -> Step<()> {
    // A columnar row is assembled from all its columns.
    let (row_units, bytes_per_unit) = if table.has_columns() {
        (10, INDEX_BYTES_PER_UNIT)
    } else {
        (COLLECT_UNITS, COLLECT_BYTES_PER_UNIT)
    };
    let collect = |surrogate: Surrogate, row: &[u8]| -> Result<u32> {
        let view = RowView::new(row)?;
        if view.is_stub() {
            index.check_row(&view)?;
        }
        let mut method = index.method.borrow_mut();
        method.collect(surrogate, &view, budget)?;
        Ok(row_units + (row.len() / bytes_per_unit) as u32)
    };
    while let Some(from) = index.built.get().checked_add(1) {
        let rows = table.alive_from(from, BUILD_ROWS);
        if rows.is_empty() {
            index.built.set(u32::MAX);
        }
        for surrogate in rows {
            let collected = table.latest(surrogate, |version| collect(surrogate, version.row))?;
            let units = collected.expect("a row alive has a version")?;
            index.built.set(surrogate.get());
            *done += 1;
            pay(budget, units.min(UNITS_PER_TURN))?;
        }
    }
    Ok(())
}

/// Brings one row, as it is now, into an index. Gives the units that it took.
fn build_row(table: &Table, index: &TableIndex, surrogate: Surrogate) -> Step<u32> {
    let row = table.latest(surrogate, |version| version.row.to_vec())?;
    let row = row.expect("a row alive has a version");
    let view = RowView::new(&row)?;
    index.check_row(&view)?;
    let mut method = index.method.borrow_mut();
    method.pin(surrogate, None, Some(&view));
    method.pages().check_pinned()?;
    method.apply(surrogate, None, Some(&view));
    Ok((row.len() / INDEX_BYTES_PER_UNIT) as u32 + 10)
}
