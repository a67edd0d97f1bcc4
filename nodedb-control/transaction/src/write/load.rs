//! Loads: any number of new rows for one table, written while they arrive.
//!
//! Rows and their unique entries go to the cores in requests of some hundred kilobytes, a few in flight per core. So
//! the client, the worker and the cores work in parallel, and control holds little. A load is part of the client's
//! transaction or has one of its own.
//!
//! A load into a partitioned table locks each partition when its first row arrives. So other partitions can be moved or
//! dropped meanwhile. All partitions share the buffers' limits.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::plan::{LoadRow, LoadRows, OnConflict, RowAction, RowList, RowWrite};
use nodedb_bridge::reply::ReplyReader;
use nodedb_bridge::request::{Op, Statement};
use nodedb_planner::plan;
use nodedb_query::NewRow;
use nodedb_types::row::RowView;
use nodedb_types::{
    Collection, CollectionId, CoreId, DataType, Failure, Result, ShardId, SqlState, threshold,
};

use super::foreign_key::{are_ignored, refuse_graph};
use super::new_rows::NewRows;
use super::pipeline::Pipeline;
use crate::catalog::Snapshot;
use crate::node::locks::advisory::WithinTxn;
use crate::transaction::counting::CountedWrite;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext, Transaction};

/// Requests that a core has at a time.
const UNDER_WAY_MAX: usize = 3;
/// A request of more bytes is awaited at once.
const LARGE_REQUEST_BYTES: usize = 4 << 20;
/// What a row takes beside its key and content, bytes.
const ROW_BYTES: usize = 64;

/// Short rows that are buffered between two looks at the deadline and at the buffers.
const ROWS_PER_CHECK: u64 = 256;
/// An `INSERT` becomes a load from this many bytes on.
const INSERT_BYTES_MIN: usize = 4 << 20;

/// Returns the row of a write that is a plain insert.
fn inserted(write: &RowWrite) -> Option<NewRow<'_>> {
    let RowAction::Insert {
        row,
        on_conflict: OnConflict::Fail,
    } = &write.action
    else {
        return None;
    };
    Some(NewRow {
        shard: write.shard,
        key: &write.key,
        row,
        values: None,
    })
}

/// Whether writes of `bytes` bytes are plain inserts, and so many that a load takes less time and memory.
pub(super) fn suits(rows: &[RowWrite], bytes: usize) -> bool {
    bytes >= threshold(INSERT_BYTES_MIN, 512) && rows.iter().all(|write| inserted(write).is_some())
}

/// Commits the rows of an autocommit `INSERT` as a load, without counting them in the table's statistics. Returns false,
/// and has written nothing, if the table cannot be loaded or a lock is in the way.
pub(super) async fn insert(
    context: &StatementContext,
    table: &Arc<Collection>,
    rows: &[RowWrite],
) -> Result<bool> {
    let loaded = async {
        let Some(mut load) = Load::of_insert(context, table).await? else {
            return Ok(false);
        };
        match load.push_all(rows).await {
            Ok(()) => load.finish().await.map(|_| true),
            Err(failure) => Err(load.give_up(failure).await),
        }
    };
    match loaded.await {
        Err(failure) if failure.code() == SqlState::LockNotAvailable => Ok(false),
        loaded => loaded,
    }
}

/// Returns the statement for the requests of a load. The cores keep the key of each row until the commit, so a load may use
/// all memory of its role, and not only that of one statement.
fn with_whole_pool(context: &StatementContext) -> Arc<Statement> {
    let (usual, deadline) = (context.within_statement(), &context.deadline);
    let pool = deadline
        .pool
        .as_ref()
        .unwrap_or(&context.worker.node.memory);
    let account = MemoryAccount::of(pool.clone(), pool.limit());
    Arc::new(Statement {
        account: Arc::new(account.counting(deadline.examined.clone())),
        trace: usual.trace.clone(),
        schema_versions: usual.schema_versions.clone(),
        transaction_ref: usual.transaction_ref.clone(),
        ..*usual
    })
}

/// Whether the partitions of a table can be loaded. A foreign key within the tree needs all rows at once.
fn are_loadable(context: &StatementContext, catalog: &Snapshot, table: &Collection) -> bool {
    let all = catalog.descendants(table);
    let is_within = |id| all.iter().any(|own| own.id == id);
    all.iter().all(|own| {
        NewRows::new(context, catalog, own).is_some()
            && (are_ignored(context, own)
                || !own.references.iter().any(|key| {
                    let to = catalog.collection_by_id(key.to);
                    to.is_some_and(|to| to.bound().is_some() && is_within(to.id))
                }))
    })
}

/// Rows of one collection that are not sent yet, by shard.
struct Target {
    collection: CollectionId,
    /// The position of its table in [`Load::tables`].
    table: usize,
    shards: Vec<RowList>,
}

/// The table that a load names, or one of its partitions.
struct Destination {
    table: Arc<Collection>,
    types: Vec<DataType>,
    constraints: NewRows,
    /// The position of the target with its rows. Those with the entries of its unique indexes follow.
    target: usize,
    rows: u64,
}

/// Rows on their way to one core.
struct CoreLoad {
    core: CoreId,
    shards: Vec<ShardId>,
    /// Of rows that are not sent yet.
    bytes: usize,
    /// Each with its target's place.
    under_way: VecDeque<(usize, ReplyReader)>,
}

/// A bulk load: any number of new rows for one table, which are sent to the cores while more arrive.
pub struct Load {
    context: StatementContext,
    command: Command,
    /// Until the end of a load with a transaction of its own.
    own_transaction: Option<WithinTxn>,
    /// The table, and then the partitions that have got rows.
    tables: Vec<Destination>,
    /// The position in `tables` of each partition, and of the table that takes the next rows.
    places: HashMap<CollectionId, usize>,
    current: usize,
    /// The catalog by which the rows are routed.
    catalog: Arc<Snapshot>,
    relation: Arc<str>,
    statement: Arc<Statement>,
    targets: Vec<Target>,
    parts: Vec<CoreLoad>,
    /// By shard: its position in `parts`.
    part_of_shard: Vec<usize>,
    rows: u64,
    /// `Copy` or `Insert`. The caller of an `INSERT` adds its rows to the table's statistics.
    kind: plan::Command,
}

impl Load {
    /// Begins a bulk load. Returns `None` if the table has constraints that cannot be checked while rows are still
    /// arriving. Fails with 40001 (retry) if the catalog has changed since `context` was made.
    pub fn begin<'a>(
        context: &'a StatementContext,
        table: &'a Arc<Collection>,
    ) -> LocalBoxFuture<'a, Result<Option<Load>>> {
        Box::pin(async move {
            crate::transaction::admission::begin_write(context);
            let mut context = context.clone();
            let mut own_transaction = None;
            let command = match &context.command {
                Some(command) => command.clone(),
                None => {
                    let transaction = Transaction::new(&context.worker, context.isolation);
                    own_transaction = Some(context.effects.locks.owner.within(transaction.id));
                    transaction.command(context.lock_timeouts)
                }
            };
            context.command = Some(command.clone());
            table::enter_planned(&context, table.id).await?;
            let catalog = command.transaction.catalog();
            catalog.check_enforcing_indexes(table.id)?;
            let Some(constraints) = NewRows::new(&context, &catalog, table) else {
                return Ok(None);
            };
            if table.is_partitioned() {
                if !are_loadable(&context, &catalog, table) {
                    return Ok(None);
                }
                // The cores would refuse all rows after a change of any partition.
                let versions = context.schema_versions.iter().filter(|(id, _)| {
                    let known = catalog.collection_by_id(*id);
                    known.is_some_and(|own| own.bound().is_none() || own.id == table.id)
                });
                context.schema_versions = versions.copied().collect();
            }
            let config = &context.worker.node.config;
            let mut parts = Vec::new();
            let mut part_of_shard = vec![0; usize::from(config.shards)];
            for (core, shards) in context
                .worker
                .dispatcher
                .scatter((0..config.shards).map(ShardId))
            {
                for shard in &shards {
                    part_of_shard[usize::from(shard.0)] = parts.len();
                }
                parts.push(CoreLoad {
                    core,
                    shards,
                    bytes: 0,
                    under_way: VecDeque::new(),
                });
            }
            let mut load = Load {
                statement: with_whole_pool(&context),
                command,
                own_transaction,
                relation: (&*table.name).into(),
                tables: Vec::new(),
                places: HashMap::new(),
                current: 0,
                catalog,
                targets: Vec::new(),
                parts,
                part_of_shard,
                rows: 0,
                kind: plan::Command::Copy,
                context,
            };
            load.add(table, constraints).await?;
            Ok(Some(load))
        })
    }

    /// Adds a locked table, which takes the next rows.
    async fn add(&mut self, table: &Arc<Collection>, constraints: NewRows) -> Result<()> {
        if !table.references.is_empty() && are_ignored(&self.context, table) {
            Box::pin(refuse_graph(&self.context, &self.command, table)).await?;
        }
        let marks = &self.command.transaction.moved_rows.marks;
        marks.borrow_mut().add_load(table.id);
        let (at, target) = (self.tables.len(), self.targets.len());
        let entries = constraints.entries.iter().map(|own| own.collection.id);
        let targets = [table.id].into_iter().chain(entries);
        self.targets.extend(targets.map(|collection| Target {
            collection,
            table: at,
            shards: vec![RowList::default(); self.part_of_shard.len()],
        }));
        self.tables.push(Destination {
            table: table.clone(),
            types: table.columns.iter().map(|c| c.data_type).collect(),
            constraints,
            target,
            rows: 0,
        });
        self.places.insert(table.id, at);
        self.current = at;
        Ok(())
    }

    /// Sends the next rows to a partition of the table. Returns false if [`Load::open`] must do that.
    pub fn select(&mut self, partition: CollectionId) -> bool {
        if self.tables[self.current].table.id != partition {
            let Some(at) = self.places.get(&partition) else {
                return false;
            };
            self.current = *at;
        }
        true
    }

    /// Locks a partition of the table, and sends the next rows to it. Fails with 55006 if it has changed since the load began.
    pub fn open<'a>(
        &'a mut self,
        partition: &'a Arc<Collection>,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            table::share(&self.context, partition.id).await?;
            let catalog = self.command.transaction.catalog();
            let is_same = catalog.collection_by_id(partition.id) == Some(partition)
                && catalog.deciding_bounds(partition) == self.catalog.deciding_bounds(partition);
            let constraints = NewRows::new(&self.context, &catalog, partition);
            let Some(constraints) = constraints.filter(|_| is_same) else {
                let message = format!("table \"{}\" was changed concurrently", partition.name);
                return Err(Failure::new(SqlState::ObjectInUse, message));
            };
            catalog.check_enforcing_indexes(partition.id)?;
            self.add(partition, constraints).await
        })
    }

    /// Like [`Load::begin`], for the rows of an `INSERT`. Outside of a transaction it fails with 55P03 instead of waiting for
    /// a lock, because the statement holds a table lock that deadlock detection does not attribute to the load.
    pub async fn of_insert(
        context: &StatementContext,
        table: &Arc<Collection>,
    ) -> Result<Option<Load>> {
        let mut context = context.clone();
        if context.command.is_none() {
            context.lock_timeouts.lock_timeout_ns = Some(0);
        }
        let mut begun = Load::begin(&context, table).await?;
        if let Some(load) = &mut begun {
            (load.kind, load.relation) = (plan::Command::Insert, Arc::default());
        }
        Ok(begun)
    }

    /// Buffers a row of the load. The caller must call [`Load::send_full`] regularly to drain the buffers.
    pub fn push(&mut self, row: NewRow<'_>, line: u64) -> Result<()> {
        if !self.tables[self.current].constraints.is_empty() {
            self.push_constraints(row, line)?;
        }
        let NewRow {
            shard, key, row, ..
        } = row;
        self.put(0, shard, LoadRow { key, row, line });
        self.tables[self.current].rows += 1;
        self.rows += 1;
        Ok(())
    }

    /// Adds writes that are plain inserts.
    pub async fn push_all(&mut self, rows: &[RowWrite]) -> Result<()> {
        for row in rows.iter().filter_map(inserted) {
            self.push(row, 0)?;
            if self.rows.is_multiple_of(ROWS_PER_CHECK)
                || row.row.len() > LARGE_REQUEST_BYTES / ROWS_PER_CHECK as usize
            {
                self.context.deadline.check()?;
                self.send_full().await?;
            }
        }
        Ok(())
    }

    /// Notes what a row refers to, and adds its entries of unique indexes.
    fn push_constraints(&mut self, row: NewRow<'_>, line: u64) -> Result<()> {
        let decoded;
        let to = &mut self.tables[self.current];
        let values = match row.values {
            Some(values) => values,
            None => {
                decoded = RowView::new(row.row)?.to_values(&to.types)?;
                &decoded
            }
        };
        to.constraints.note(values)?;
        for at in 0..to.constraints.entries.len() {
            let entries = &self.tables[self.current].constraints.entries[at];
            let own = entries.columns.iter().map(|at| values[*at].clone());
            let Some(entry) = entries.entry(own.collect(), row.key)? else {
                continue;
            };
            let shard = self.context.shard_of(&entries.collection, &entry.key);
            let (key, row) = (&entry.key[..], &entry.row[..]);
            self.put(at + 1, shard, LoadRow { key, row, line });
        }
        Ok(())
    }

    /// `target` counts from that of the current table's rows.
    fn put(&mut self, target: usize, shard: ShardId, row: LoadRow<'_>) {
        let target = self.tables[self.current].target + target;
        let part = self.part_of_shard[usize::from(shard.0)];
        self.parts[part].bytes += row.key.len() + row.row.len() + ROW_BYTES;
        self.targets[target].shards[usize::from(shard.0)].push(row);
    }

    /// Sends the load's full row buffers to their cores. Waits while a core has too many requests in flight.
    pub fn send_full(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let request_bytes = self.context.worker.node.config.load_bytes_min / 2;
            let mut is_sent = false;
            for part in 0..self.parts.len() {
                if self.parts[part].bytes > request_bytes {
                    self.send(part).await?;
                    is_sent = true;
                }
            }
            if is_sent {
                self.check_references().await
            } else {
                Ok(())
            }
        })
    }

    async fn check_references(&mut self) -> Result<()> {
        for Destination { constraints, .. } in &mut self.tables {
            constraints
                .check_references(&self.context, &self.command)
                .await?;
        }
        Ok(())
    }

    async fn send(&mut self, part: usize) -> Result<()> {
        // A start must not give a value of a sequence again that a row has.
        self.context.wait_for_sequences().await?;
        let bytes = std::mem::take(&mut self.parts[part].bytes);
        for target in 0..self.targets.len() {
            let mut shards = Vec::new();
            for &id in &self.parts[part].shards {
                let rows = &mut self.targets[target].shards[usize::from(id.0)];
                if rows.is_empty() {
                    // A partition that gets no more rows must not keep its buffers.
                    *rows = RowList::default();
                    continue;
                }
                // The next request will have about as many.
                let next = RowList::with_room_of(rows);
                shards.push((id, std::mem::replace(rows, next)));
                (self.command.transaction).write(self.targets[target].collection, id);
            }
            if shards.is_empty() {
                continue;
            }
            while self.parts[part].under_way.len() >= UNDER_WAY_MAX {
                self.await_first(part).await?;
            }
            let op = Op::Load(LoadRows {
                collection: self.targets[target].collection,
                relation: self.relation.clone(),
                shards,
            });
            let dispatcher = &self.context.worker.dispatcher;
            let reader = dispatcher
                .send(self.parts[part].core, &self.statement, op)
                .await;
            self.parts[part].under_way.push_back((target, reader));
        }
        // Requests are charged to no account, so only one with a large row is under way.
        while bytes > LARGE_REQUEST_BYTES && !self.parts[part].under_way.is_empty() {
            self.await_first(part).await?;
        }
        Ok(())
    }

    /// Waits until a core has done with its oldest request.
    async fn await_first(&mut self, part: usize) -> Result<()> {
        let Some((target, reader)) = self.parts[part].under_way.pop_front() else {
            return Ok(());
        };
        let done = self.context.worker.dispatcher.done(reader);
        let done = unless_deadlocked(&self.context, &self.command, done).await;
        let to = &self.tables[self.targets[target].table];
        done.map_err(|failure| match target.checked_sub(to.target + 1) {
            Some(index) => to.constraints.entries[index].failure(&to.table, failure),
            None => failure,
        })
    }

    /// Ends the load and returns the number of rows. Commits them, unless the load is part of the client's transaction.
    pub fn finish(mut self) -> LocalBoxFuture<'static, Result<u64>> {
        Box::pin(async move {
            match self.end().await {
                Ok(()) => Ok(self.rows),
                Err(failure) => Err(self.give_up(failure).await),
            }
        })
    }

    async fn end(&mut self) -> Result<()> {
        for part in 0..self.parts.len() {
            self.send(part).await?;
        }
        for part in 0..self.parts.len() {
            while !self.parts[part].under_way.is_empty() {
                self.await_first(part).await?;
            }
        }
        self.check_references().await?;
        // The partitions end first, as in the write pipeline.
        for (at, Destination { table, rows, .. }) in self.tables.iter().enumerate().rev() {
            if self.kind == plan::Command::Copy && !table.is_partitioned() {
                self.context
                    .count_write(CountedWrite::load(table.id), *rows);
            }
            let pipeline = match at {
                0 => Pipeline::after_load(table, self.kind, self.rows),
                _ => Pipeline::after_load(table, plan::Command::Insert, *rows),
            };
            Box::pin(pipeline.finish(&self.context, &self.command)).await?;
        }
        match self.own_transaction {
            Some(_) => self.command.transaction.commit(&self.context).await,
            None => Ok(()),
        }
    }

    /// Aborts a failed load, rolling back its own transaction if it has one. Returns `failure` unchanged.
    pub fn give_up(self, failure: Failure) -> LocalBoxFuture<'static, Failure> {
        Box::pin(async move {
            if self.own_transaction.is_some() {
                self.command.transaction.roll_back().await;
            }
            // Its requests and locks end only after the rollback.
            drop(self);
            failure
        })
    }
}
