//! Runs one key operation and keeps the rows that it reads and writes.
//!
//! An operation is a plain function and cannot wait. Its first few rows are read while it runs, if
//! they are in memory and not locked. That is the usual case, and the operation runs once. For any
//! other row it stops. The row is then read, over several turns if necessary, and the operation
//! runs again from its start.
//!
//! An operation that fails on the stub of a large row, or writes a large row, runs again on another thread
//! ([`super::detached`]).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::key_operation::{
    KeyRow, KeyRows, ListedRow, PlacedOperation, Run, Stop, needs_transaction,
};
use nodedb_types::limits::SCOPE_FREE_BYTES;
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CollectionId, CommitTs, Failure, Result, ShardId};
use smallvec::SmallVec;

use super::detached::{self, Inputs, Loaded};
use crate::core::state::State;
use crate::core::transaction::Transaction;
use crate::large::LargeBytes;
use crate::offload::{Task, is_inline};
use crate::shard::hints::PREFETCHED_MAX;
use crate::shard::intent::NewestVersion;
use crate::shard::table::Table;

/// Units for running a key operation, and for reading a row.
const RUN_UNITS: u32 = 3;
pub const ROW_UNITS: u32 = 5;
/// Rows that are read while the operation runs (P2). They are searched one by one.
const FEW: usize = 8;

/// Identifies a row that a key operation, such as a Redis command, uses: the index of its table in the request's list
/// of tables, and its encoded primary key.
pub type RowKey = (usize, Arc<[u8]>);

/// The interface through which key operations, such as Redis commands, read and write rows on a core. Autocommit
/// requests and open transactions have different implementations.
pub trait Source {
    /// Identifies a row that a key operation has read from this source. The operation passes it to `write` to change or
    /// delete that row.
    type Handle;

    /// Whether a key operation on a large value, such as a big Redis string, may run on a helper thread so that it does not
    /// hold up the core. The request that contains the operation waits for that thread.
    fn may_detach(&self) -> bool;

    /// Returns the open transaction in which the key operations run, if any. Large values that they write are stored
    /// separately from their rows, and belong to that transaction.
    fn transaction(&self) -> Option<Rc<Transaction>> {
        None
    }

    /// Reads the row with this key, if that needs no waiting. Otherwise returns `Pending`. Unlike a future, it does not
    /// wake the task later, so the caller must fall back on the async read.
    fn try_read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Poll<Result<Read<Self>>>;

    async fn read(&mut self, table: &Rc<Table>, key: &Arc<[u8]>) -> Result<Read<Self>>;

    async fn list(
        &mut self,
        table: &Rc<Table>,
        prefix: &[u8],
        now_us: i64,
    ) -> Result<Arc<[ListedRow]>>;

    /// Stores a row that a key operation has written. `None` deletes the row.
    async fn write(&mut self, handle: Self::Handle, row: Option<Arc<[u8]>>) -> Result<()>;
}

pub type Read<S> = (<S as Source>::Handle, Option<KeyRow>);

/// A row that was read for the operation.
struct CachedRow<H> {
    place: RowKey,
    handle: H,
    row: Option<KeyRow>,
    /// Set when the present run of the operation has written it.
    written: Option<Option<Arc<[u8]>>>,
}

/// Bytes that are charged to a statement in steps, so that small requests do not touch its account.
#[derive(Default)]
struct Tally {
    uncharged: usize,
    charge: Option<Charge>,
}

impl Tally {
    const STEP_BYTES: usize = 64 << 10;

    fn add(&mut self, task: Task<'_>, bytes: usize) -> Result<()> {
        self.uncharged += bytes;
        if self.uncharged < Tally::STEP_BYTES {
            return Ok(());
        }
        let new = || Charge::new(task.statement.account.clone());
        self.charge
            .get_or_insert_with(new)
            .add(std::mem::take(&mut self.uncharged))
    }
}

/// What a key operation sees. The key operations of a request use it one after the other.
struct RowCache<'a, S: Source> {
    state: &'a State,
    task: Task<'a>,
    source: &'a mut S,
    collections: &'a [CollectionId],
    shard: ShardId,
    now_us: i64,
    rows: Vec<CachedRow<S::Handle>>,
    /// The positions of all rows but the first [`FEW`].
    positions: BTreeMap<RowKey, usize>,
    /// By the prefix of their keys.
    lists: Vec<(RowKey, Arc<[ListedRow]>)>,
    unread: Vec<RowKey>,
    unlisted: Option<RowKey>,
    /// The operation has tried to write a large row, or to get more bytes than fit a turn.
    is_large: bool,
    /// The bytes of the rows that the present run of the operation has got. A row counts each time.
    got_bytes: usize,
    /// The memory of the rows in `rows`.
    memory: Tally,
}

/// Runs the key operations of a request in their order, and returns their answers.
pub async fn run_all(
    state: &State,
    task: Task<'_>,
    run: &Run,
    source: &mut impl Source,
) -> Result<Vec<Box<[u8]>>> {
    let mut seen = RowCache {
        state,
        task,
        source,
        collections: &run.collections,
        shard: ShardId::default(),
        now_us: state.now_us(),
        rows: Vec::new(),
        positions: BTreeMap::new(),
        lists: Vec::new(),
        unread: Vec::new(),
        unlisted: None,
        is_large: false,
        got_bytes: 0,
        memory: Tally::default(),
    };
    let mut memory = Tally::default();
    let mut answers = Vec::with_capacity(run.operations.len());
    for operations in run.operations.chunks(PREFETCHED_MAX) {
        if operations.len() > 1 {
            prefetch_first_rows(state, run, operations);
        }
        for placed in operations {
            let answer = seen.run(placed).await?;
            memory.add(task, answer.len())?;
            answers.push(answer);
        }
    }
    Ok(answers)
}

fn prefetch_first_rows(state: &State, run: &Run, operations: &[PlacedOperation]) {
    let mut rows: SmallVec<_, PREFETCHED_MAX> = SmallVec::new();
    for placed in operations {
        if let Some((key, collection)) = placed.operation.first_key().zip(run.collections.first())
            && let Ok(table) = state.table(placed.shard, *collection)
        {
            rows.push((table, key));
        }
    }
    let rows = rows.iter().map(|(table, key)| (&**table, *key));
    state.hints.prefetch(rows);
}

impl<S: Source> RowCache<'_, S> {
    async fn run(&mut self, placed: &PlacedOperation) -> Result<Box<[u8]>> {
        self.shard = placed.shard;
        let mut is_detached = placed.operation.is_large();
        let answer = loop {
            self.got_bytes = 0;
            let result = if is_detached {
                Box::pin(self.run_detached(placed)).await?
            } else {
                placed.operation.run(self)
            };
            let stop = match result {
                Ok(answer) => break answer,
                Err(stop) => stop,
            };
            self.rows.iter_mut().for_each(|known| known.written = None);
            match stop {
                Stop::Refused(answer) => break answer,
                Stop::Failed(_) if !is_detached && self.meets_large() => is_detached = true,
                Stop::Failed(failure) => return Err(failure),
                Stop::Unread => Box::pin(self.read_more()).await?,
            }
        };
        self.positions.clear();
        self.lists.clear();
        self.memory = Tally::default();
        for known in self.rows.drain(..) {
            if let Some(row) = known.written {
                self.source.write(known.handle, row).await?;
            }
        }
        self.state.spend(RUN_UNITS).await;
        Ok(answer)
    }

    /// Whether a large row may be why the operation has failed.
    fn meets_large(&mut self) -> bool {
        let found = self.rows.iter().filter_map(|known| known.row.as_ref());
        let listed = self
            .lists
            .iter()
            .flat_map(|(_, rows)| rows.iter().map(|(_, row)| row));
        std::mem::take(&mut self.is_large) || found.chain(listed).any(|row| is_stub(&row.row))
    }

    /// The rows that were read so far, with their out-of-line values.
    async fn inputs(&self) -> Result<Inputs> {
        let (mut rows, mut lists) = (Vec::new(), Vec::new());
        for known in &self.rows {
            let row = match &known.row {
                Some(row) => Some(Loaded::of(self.task, &*self.table(known.place.0)?, row).await?),
                None => None,
            };
            rows.push((known.place.clone(), row));
            self.state.spend(1).await;
        }
        for (place, listed) in &self.lists {
            let (table, mut items) = (self.table(place.0)?, Vec::new());
            for (key, row) in listed.iter() {
                items.push((key.clone(), Loaded::of(self.task, &table, row).await?));
                self.state.spend(1).await;
            }
            lists.push((place.clone(), items));
        }
        Ok(Inputs {
            now_us: self.now_us,
            rows,
            lists,
        })
    }

    /// Runs the operation once, on another thread. The large rows that it writes become stubs.
    async fn run_detached(&mut self, placed: &PlacedOperation) -> Result<Result<Box<[u8]>, Stop>> {
        if !self.source.may_detach() {
            return Err(needs_transaction());
        }
        let (task, operation, inputs) = (self.task, placed.operation.clone(), self.inputs().await?);
        let (result, outputs) = task
            .offload(move || Ok(detached::run(&*operation, inputs)))
            .await??;
        (self.unread, self.unlisted) = (outputs.unread, outputs.unlisted);
        for ((at, key), row) in outputs.written {
            let row = match (row, self.source.transaction()) {
                (Some(row), Some(transaction)) if !is_inline(&row) => {
                    let (row, table) = (LargeBytes::new(task, row)?, self.table(at)?);
                    Some(
                        self.state
                            .store_large(task, &transaction, &table, row.as_ref())
                            .await?,
                    )
                }
                (row, _) => row,
            };
            let position = self.position(at, &key);
            let position =
                position.ok_or_else(|| Failure::internal("a key operation wrote an unread row"))?;
            self.rows[position].written = Some(row.map(Arc::from));
            self.state.spend(ROW_UNITS).await;
        }
        Ok(result)
    }

    /// Reads what the operation has stopped for.
    async fn read_more(&mut self) -> Result<()> {
        if let Some((at, prefix)) = self.unlisted.take() {
            let table = self.table(at)?;
            let rows = self.source.list(&table, &prefix, self.now_us).await?;
            self.lists.push(((at, prefix), rows));
        } else if self.unread.is_empty() {
            return Err(Failure::internal(
                "a key operation stopped without asking for a row",
            ));
        }
        for (at, key) in std::mem::take(&mut self.unread) {
            if self.position(at, &key).is_none() {
                let table = self.table(at)?;
                let read = self.source.read(&table, &key).await?;
                self.keep(&table, (at, key), read)?;
            }
            self.state.spend(ROW_UNITS).await;
        }
        Ok(())
    }

    fn table(&self, at: usize) -> Result<Rc<Table>> {
        let collection = self.collections.get(at);
        let collection = collection
            .ok_or_else(|| Failure::internal("a key operation names an unknown table"))?;
        self.state.table(self.shard, *collection)
    }

    fn position(&self, table: usize, key: &[u8]) -> Option<usize> {
        let mut first = self.rows.iter().take(FEW);
        match first.position(|known| known.place.0 == table && *known.place.1 == *key) {
            None if self.rows.len() > FEW => self.positions.get(&(table, key.into())).copied(),
            found => found,
        }
    }

    fn keep(&mut self, table: &Table, place: RowKey, (handle, row): Read<S>) -> Result<usize> {
        let row = judged(table, row, self.now_us)?;
        self.memory
            .add(self.task, row.as_ref().map_or(0, |own| own.row.len()))?;
        let position = self.rows.len();
        if position >= FEW {
            self.positions.insert(place.clone(), position);
        }
        self.rows.push(CachedRow {
            place,
            handle,
            row,
            written: None,
        });
        Ok(position)
    }

    /// The position of a row, which is read now if possible. `None`: it is noted as unread.
    fn find(&mut self, at: usize, key: &[u8]) -> Result<Option<usize>> {
        if let Some(position) = self.position(at, key) {
            return Ok(Some(position));
        }
        let key: Arc<[u8]> = key.into();
        if self.rows.len() < FEW && self.unread.is_empty() {
            let table = self.table(at)?;
            if let Poll::Ready(read) = self.source.try_read(&table, &key) {
                self.state.budget.spend(ROW_UNITS);
                return self.keep(&table, (at, key), read?).map(Some);
            }
        }
        self.unread.push((at, key));
        Ok(None)
    }
}

impl<S: Source> KeyRows for RowCache<'_, S> {
    fn now_us(&self) -> i64 {
        self.now_us
    }

    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop> {
        for key in keys {
            self.find(table, key)?;
        }
        if self.unread.is_empty() {
            Ok(())
        } else {
            Err(Stop::Unread)
        }
    }

    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop> {
        let position = self.find(table, key)?.ok_or(Stop::Unread)?;
        let known = &self.rows[position];
        self.got_bytes += known.row.as_ref().map_or(0, |own| own.row.len());
        if self.got_bytes > SCOPE_FREE_BYTES {
            self.is_large = true;
            return Err(needs_transaction().into());
        }
        Ok(match &known.written {
            Some(row) => row.clone().map(written_now),
            None => known.row.clone(),
        })
    }

    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop> {
        let place: RowKey = (table, prefix.into());
        match self.lists.iter().find(|(known, _)| *known == place) {
            Some((_, rows)) => Ok(rows.clone()),
            None => {
                self.unlisted = Some(place);
                Err(Stop::Unread)
            }
        }
    }

    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop> {
        let position = self.find(table, key)?.ok_or(Stop::Unread)?;
        if row.as_deref().is_some_and(|row| !is_inline(row)) {
            self.is_large = true;
            return Err(needs_transaction().into());
        }
        self.rows[position].written = Some(row.map(Arc::from));
        Ok(())
    }
}

/// Converts a row that the current request has just written into a `KeyRow`, so that later operations of that request
/// can read it. The result has no commit timestamp yet, and does not count as expired.
pub fn written_now(row: Arc<[u8]>) -> KeyRow {
    KeyRow {
        row,
        version: CommitTs::default(),
        is_expired: false,
    }
}

pub fn committed(newest: &NewestVersion) -> KeyRow {
    KeyRow {
        row: newest.row.clone(),
        version: newest.version,
        is_expired: false,
    }
}

/// Returns `row` with its `is_expired` flag set to whether its time to live has run out at the time `now_us`.
pub fn judged(table: &Table, row: Option<KeyRow>, now_us: i64) -> Result<Option<KeyRow>> {
    let Some(mut row) = row else {
        return Ok(None);
    };
    row.is_expired = table.is_expired(&row.row, now_us)?;
    Ok(Some(row))
}
