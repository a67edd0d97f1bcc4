//! The rows of `sys.sync`. [`crate::catalog::sync`] has their layout.

pub mod erased;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{
    Direction, Get, OnConflict, Order, Output, OutputColumn, RowAction, RowWrite, SetExpr,
    SetQuery, Source,
};
use nodedb_bridge::reply::ReplyReader;
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::row::{self, RowView};
use nodedb_types::{CollectionId, DataType, Result, ShardId, Value, key};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{parts, store};
use crate::catalog::sync::{COLUMNS, Kind, shard_of};
use crate::catalog::system::{self, SYNC};
use crate::node::Worker;

/// The maximum number of rows that one call of [`page`] returns.
pub const PAGE_ROWS: usize = 256;

fn types() -> [DataType; 4] {
    COLUMNS.map(|(_, data_type, _)| data_type)
}

/// The server's clock, in microseconds since 1970.
pub fn now_us(worker: &Worker) -> u64 {
    worker.node.clock.time().unix_us().max(0) as u64
}

#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub key: Vec<u8>,
    pub time_us: u64,
    pub expires: bool,
    /// The contents of this offline sync entry, as JSON. Empty if the read that returned the entry did not ask for them.
    pub data: Vec<u8>,
    /// The commit timestamp of the transaction that wrote the entry. It is set only in entries that were read from the
    /// table.
    pub commit: u64,
}

/// Selects whether a read of the system table `sys.sync` also fetches each entry's JSON contents ([`Entry::data`]).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Data {
    With,
    Without,
}

impl Entry {
    pub fn new(key: Vec<u8>, time_us: u64, expires: bool, data: &impl Serialize) -> Entry {
        Entry {
            key,
            time_us,
            expires,
            data: nodedb_sync::to_json(data).into(),
            commit: 0,
        }
    }

    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.data).map_err(|_| system::corrupt("sys.sync"))
    }

    fn of(values: Vec<Value>) -> Result<Entry> {
        let mut values = values.into_iter();
        let (Some(Value::Bytea(key)), Some(Value::Int8(time_us)), Some(Value::Bool(expires))) =
            (values.next(), values.next(), values.next())
        else {
            return Err(system::corrupt("sys.sync"));
        };
        let data = match values.next() {
            Some(Value::Bytea(data)) => data,
            _ => Vec::new(),
        };
        Ok(Entry {
            key,
            time_us: time_us as u64,
            expires,
            data,
            commit: 0,
        })
    }

    pub fn decode(row: &[u8]) -> Result<Entry> {
        Entry::of(RowView::new(row)?.to_values(&types())?)
    }

    pub fn encode(self) -> Result<Vec<u8>> {
        let (key, time_us) = (Value::Bytea(self.key), Value::Int8(self.time_us as i64));
        row::encode(
            &[
                key,
                time_us,
                Value::Bool(self.expires),
                Value::Bytea(self.data),
            ],
            &types(),
        )
    }

    fn write(self, action: impl FnOnce(Box<[u8]>) -> RowAction) -> Result<RowWrite> {
        let key = key::of(&Value::Bytea(self.key.clone()))?.into();
        Ok(RowWrite {
            shard: ShardId::CATALOG,
            key,
            action: action(self.encode()?.into()),
        })
    }

    pub fn insert(self, on_conflict: OnConflict) -> Result<RowWrite> {
        self.write(|row| RowAction::Insert { row, on_conflict })
    }

    pub fn put(self) -> Result<RowWrite> {
        self.write(|row| RowAction::Put { row })
    }

    /// Builds a write that deletes this entry, unless it has been written again since it was read.
    pub fn expire(self) -> Result<RowWrite> {
        store::row_rewrite(
            &Value::Bytea(self.key),
            Arc::new(DeleteOfTime(self.time_us)),
        )
    }
}

#[derive(Debug)]
struct DeleteOfTime(u64);

impl RowRewrite for DeleteOfTime {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let time_us = RowView::new(current)?
            .column(1, &DataType::Int8)?
            .to_owned();
        Ok(if time_us == Value::Int8(self.0 as i64) {
            Rewrite::Delete
        } else {
            Rewrite::Keep
        })
    }
}

pub fn delete(key: Vec<u8>) -> Result<RowWrite> {
    store::row_delete(&Value::Bytea(key))
}

/// Sets `row.shard` to the shard that owns the row's key in `sys.sync`, the system table for offline sync.
pub fn place(worker: &Worker, row: &mut RowWrite) -> Result<()> {
    let config = &worker.node.config;
    let (Value::Bytea(key), _) = key::decode(&row.key, &DataType::Bytea)? else {
        return Err(system::corrupt("sys.sync"));
    };
    row.shard = shard_of(&key, config.key_seed, config.shards);
    Ok(())
}

/// Reads the `sys.sync` rows with these keys, in key order. The cost depends only on the number of keys.
pub async fn get(
    worker: &Worker,
    statement: &Arc<Statement>,
    keys: &[Vec<u8>],
    data: Data,
) -> Result<Vec<Entry>> {
    let (config, dispatcher) = (&worker.node.config, &worker.dispatcher);
    let place = |key: &Vec<u8>| {
        let bytes: Box<[u8]> = key::of(&Value::Bytea(key.clone()))?.into();
        Ok((shard_of(key, config.key_seed, config.shards), bytes))
    };
    let placed = BTreeSet::from_iter(keys).into_iter().map(place);
    let placed = placed.collect::<Result<Vec<_>>>()?;
    // Not a query: that may have to test every row that the transaction has written, and a pull writes millions.
    let reads = dispatcher.scatter(placed).into_iter().map(|(core, keys)| {
        let get = Get {
            collection: SYNC,
            keys,
            filter: None,
            output: output(data).into(),
        };
        async move {
            let reader = dispatcher.send(core, statement, Op::Get(get)).await;
            decode(worker, reader, data).await
        }
    });
    let parts = futures::future::try_join_all(reads).await?;
    let mut entries: Vec<Entry> = parts.into_iter().flatten().collect();
    entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    Ok(entries)
}

/// Reads up to [`PAGE_ROWS`] rows of `sys.sync`, the system table for offline sync, in key order. `keys` is
/// `(prefix, after)`: a key must begin with `prefix` and be greater than `after`. It reads only shard 0, so it cannot
/// list the per-row merge metadata (stamps), which is spread over all shards.
pub async fn page(
    worker: &Worker,
    statement: &Arc<Statement>,
    keys: (&[u8], &[u8]),
    data: Data,
) -> Result<Vec<Entry>> {
    page_of(worker, statement, ShardId::CATALOG, keys, data).await
}

/// Reads up to [`PAGE_ROWS`] rows from one shard of `sys.sync`, the system table for offline sync, in key order. A
/// row's key must begin with `prefix` and be greater than `after`.
pub async fn page_of(
    worker: &Worker,
    statement: &Arc<Statement>,
    shard: ShardId,
    (prefix, after): (&[u8], &[u8]),
    data: Data,
) -> Result<Vec<Entry>> {
    let high = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(at) => Bound::Excluded(Value::Bytea([&prefix[..at], &[prefix[at] + 1]].concat())),
        None => Bound::Unbounded,
    };
    let low = Bound::Excluded(Value::Bytea(prefix.max(after).to_vec()));
    let query = SetQuery {
        collection: SYNC,
        shard: Some(shard),
        set: SetExpr::Source(0),
        sources: vec![Source::Keys(ordered::Op::Range { low, high })],
        order: Order::Key(Direction::Ascending),
        limit: Some(PAGE_ROWS as u64),
        output: Output::Rows(output(data)),
        explain: false,
        hints: Default::default(),
    };
    let query = Op::Query(Arc::new(query));
    let reader = worker.dispatcher.send_to(shard, statement, query).await;
    decode(worker, reader, data).await
}

/// Calls `each` for every `sys.sync` row whose key begins with `prefix`, in key order.
pub async fn scan(
    worker: &Worker,
    statement: &Arc<Statement>,
    (prefix, data): (&[u8], Data),
    mut each: impl FnMut(Entry) -> Result<()>,
) -> Result<()> {
    let mut after = Some(Vec::new());
    while let Some(key) = after {
        let entries = page(worker, statement, (prefix, &key), data).await?;
        after = entries.get(PAGE_ROWS - 1).map(|last| last.key.clone());
        entries.into_iter().try_for_each(&mut each)?;
    }
    Ok(())
}

/// Counts the local changes of a subscription that its server has not confirmed.
pub async fn pending(worker: &Worker, statement: &Arc<Statement>, id: CollectionId) -> Result<i64> {
    let mut pending = 0;
    // The records of pending changes begin with `c`.
    for prefix in [
        Kind::Outbox.key(worker.database(), id, &[]),
        Kind::Record.key(worker.database(), id, b"c"),
    ] {
        let count = |_| {
            pending += 1;
            Ok(())
        };
        scan(worker, statement, (&prefix, Data::Without), count).await?;
    }
    Ok(pending)
}

/// The number of columns that a read returns before the row's version.
fn width(data: Data) -> usize {
    COLUMNS.len() - usize::from(data == Data::Without)
}

fn output(data: Data) -> Vec<OutputColumn> {
    let columns = (0..width(data)).map(OutputColumn::Column);
    columns.chain([OutputColumn::Version]).collect()
}

/// Decodes the reply to a read of the columns that [`output`] returns.
async fn decode(worker: &Worker, reader: ReplyReader, data: Data) -> Result<Vec<Entry>> {
    let types = [&types()[..width(data)], &[DataType::Int8]].concat();
    let rows = parts::values(&worker.dispatcher.batches(reader).await?, &types)?;
    let entry = |mut values: Vec<Value>| match values.pop() {
        Some(Value::Int8(commit)) => Ok(Entry {
            commit: commit as u64,
            ..Entry::of(values)?
        }),
        _ => Err(system::corrupt("sys.sync")),
    };
    rows.into_iter().map(entry).collect()
}
