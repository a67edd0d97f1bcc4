//! Rows of the system collections, read and written like any others.

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{
    Direction, KeyList, OnConflict, Order, Output, OutputColumn, RowAction, RowWrite, SetExpr,
    SetQuery, Source, WriteBatch,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_dispatch::collect::unexpected;
use nodedb_types::{CollectionId, DataType, Failure, Result, ShardId, Value, arrow_map, key, row};

use crate::catalog::system;
use crate::node::Worker;

/// Deletes whatever row there is.
#[derive(Debug)]
struct Delete;

impl RowRewrite for Delete {
    fn rewrite(&self, _current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        Ok(Rewrite::Delete)
    }
}

/// Leaves a row as it is.
#[derive(Debug)]
struct Touch;

impl RowRewrite for Touch {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        Ok(Rewrite::Replace(current.to_vec()))
    }
}

/// Replaces a row that is there.
#[derive(Debug)]
struct Replace(Box<[u8]>);

impl RowRewrite for Replace {
    fn rewrite(&self, _current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        Ok(Rewrite::Replace(self.0.to_vec()))
    }
}

/// Builds a write that replaces the row with the same key as `values`, if that row exists.
pub fn row_replace(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = encode(collection, values)?;
    named(&values[0], RowAction::Rewrite(Arc::new(Replace(row))))
}

/// Builds a write that updates the system table row with this key, if the row exists. `rewrite` computes the new row
/// from the old one.
pub fn row_rewrite(key: &Value, rewrite: Arc<dyn RowRewrite>) -> Result<RowWrite> {
    named(key, RowAction::Rewrite(rewrite))
}

/// Builds a write that only locks the row with this key for the transaction.
pub fn row_touch(key: &Value) -> Result<RowWrite> {
    named(key, RowAction::Rewrite(Arc::new(Touch)))
}

/// Builds a write that inserts a row into a system collection. The write fails if the key exists.
pub fn row_write(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = encode(collection, values)?;
    let on_conflict = OnConflict::Fail;
    let action = RowAction::Insert { row, on_conflict };
    named(&values[0], action)
}

/// Like [`row_write`], for a row of any size. The write must be part of a transaction.
pub fn large_row_write(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = row::encode(values, &system::collection(collection).types())?.into();
    let on_conflict = OnConflict::Fail;
    named(&values[0], RowAction::Insert { row, on_conflict })
}

/// Builds a write that inserts a row, or replaces the row with the same key.
pub fn row_put(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = encode(collection, values)?;
    named(&values[0], RowAction::Put { row })
}

/// Builds a write that deletes the row with this encoded key on `shard`.
pub fn deletion(shard: ShardId, key: Box<[u8]>) -> RowWrite {
    let action = RowAction::Rewrite(Arc::new(Delete));
    RowWrite { shard, key, action }
}

/// Builds a write that deletes the row with this key.
pub fn row_delete(key: &Value) -> Result<RowWrite> {
    named(key, RowAction::Rewrite(Arc::new(Delete)))
}

fn named(key: &Value, action: RowAction) -> Result<RowWrite> {
    Ok(RowWrite {
        shard: ShardId::CATALOG,
        key: key::of(key)?.into(),
        action,
    })
}

fn encode(collection: CollectionId, values: &[Value]) -> Result<Box<[u8]>> {
    let collection = system::collection(collection);
    let types: Vec<DataType> = collection.columns.iter().map(|c| c.data_type).collect();
    let row = row::encode(values, &types)?;
    // Not every write of a system table can run in a transaction, as that of a large row must.
    row::check_inline(&row)?;
    Ok(row.into())
}

/// Inserts a row into a system collection, or replaces the row with the same key. The write is durable on return.
pub async fn put(worker: &Worker, collection: CollectionId, values: Vec<Value>) -> Result<()> {
    put_all(worker, collection, &[values]).await
}

/// Rows that are written at a time: they fit one frame of the log.
const ROWS_AT_A_TIME: usize = 1024;

/// Inserts or replaces many small rows of a system collection. They are durable when it returns.
pub async fn put_all(worker: &Worker, collection: CollectionId, rows: &[Vec<Value>]) -> Result<()> {
    for rows in rows.chunks(ROWS_AT_A_TIME) {
        let put = |values: &Vec<Value>| row_put(collection, values);
        write(
            worker,
            collection,
            rows.iter().map(put).collect::<Result<_>>()?,
        )
        .await?;
    }
    Ok(())
}

/// Deletes the row with this key from a system collection, if the row exists.
pub async fn delete(worker: &Worker, collection: CollectionId, key: &Value) -> Result<()> {
    write(worker, collection, vec![row_delete(key)?]).await
}

/// Applies row writes to a system collection. They are durable when it returns.
pub async fn write(worker: &Worker, collection: CollectionId, rows: Vec<RowWrite>) -> Result<()> {
    write_to(worker, ShardId::CATALOG, collection, rows).await
}

/// Applies row writes to one shard of a system collection whose rows are spread over all shards. The writes are durable
/// when this returns.
pub async fn write_to(
    worker: &Worker,
    shard: ShardId,
    collection: CollectionId,
    mut rows: Vec<RowWrite>,
) -> Result<()> {
    rows.iter_mut().for_each(|row| row.shard = shard);
    worker
        .node
        .space
        .system_rows
        .note_write(collection, rows.len());
    let statement = worker.system_statement(worker.node.clock.now());
    let op = Op::Write(WriteBatch {
        collection,
        rows,
        returning: None,
    });
    let reader = worker.dispatcher.send_to(shard, &statement, op).await;
    worker.dispatcher.written(reader).await?;
    Ok(())
}

/// Reads all rows of a system collection at a new snapshot.
pub async fn scan(worker: &Worker, id: CollectionId) -> Result<Vec<Vec<Value>>> {
    let width = system::collection(id).columns.len();
    read(worker, id, None, width, None).await
}

/// Reads the rows of system table `id` that satisfy `condition`. Each result has the row's first `width` columns,
/// followed by the timestamp of the commit that wrote the row.
pub async fn read_with_commits(
    worker: &Worker,
    id: CollectionId,
    condition: Option<Source>,
    width: usize,
) -> Result<Vec<Vec<Value>>> {
    let mut columns = first_columns(id, width);
    columns.push((OutputColumn::Version, DataType::Int8));
    read_columns(worker, id, condition, &columns, None).await
}

/// Builds a predicate that selects rows of a system table by their primary keys.
pub fn with_keys(worker: &Worker, keys: &[Value]) -> Result<Source> {
    let keys = keys.iter();
    let keys = keys.map(|key| Ok((ShardId::CATALOG, key::of(key)?.into())));
    let keys = KeyList::of_bytes(keys.collect::<Result<Vec<_>>>()?, worker.node.config.shards);
    Ok(Source::KeyList(Arc::new(keys)))
}

/// Reads the row with this key from a system collection, at a new snapshot.
pub async fn get(worker: &Worker, id: CollectionId, key: &Value) -> Result<Option<Vec<Value>>> {
    let keys = with_keys(worker, std::slice::from_ref(key))?;
    let rows = read(worker, id, Some(keys), usize::MAX, None).await?;
    Ok(rows.into_iter().next())
}

/// Reads the row with this key from system table `id`, using the snapshot and the transaction of `statement`.
pub async fn get_in(
    worker: &Worker,
    statement: &Arc<Statement>,
    id: CollectionId,
    key: &Value,
) -> Result<Option<Vec<Value>>> {
    let keys = with_keys(worker, std::slice::from_ref(key))?;
    let columns = first_columns(id, usize::MAX);
    let rows = read_in(worker, statement, id, Some(keys), &columns, None).await?;
    Ok(rows.into_iter().next())
}

/// Reads the first `width` columns of the rows that satisfy `condition` from a system collection, at a new snapshot.
pub async fn read(
    worker: &Worker,
    id: CollectionId,
    condition: Option<Source>,
    width: usize,
    limit: Option<u64>,
) -> Result<Vec<Vec<Value>>> {
    read_columns(worker, id, condition, &first_columns(id, width), limit).await
}

fn first_columns(id: CollectionId, width: usize) -> Vec<(OutputColumn, DataType)> {
    let types = system::collection(id).types().into_iter().take(width);
    (0..width).map(OutputColumn::Column).zip(types).collect()
}

async fn read_columns(
    worker: &Worker,
    id: CollectionId,
    condition: Option<Source>,
    columns: &[(OutputColumn, DataType)],
    limit: Option<u64>,
) -> Result<Vec<Vec<Value>>> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    read_in(worker, &statement, id, condition, columns, limit).await
}

async fn read_in(
    worker: &Worker,
    statement: &Arc<Statement>,
    id: CollectionId,
    condition: Option<Source>,
    columns: &[(OutputColumn, DataType)],
    limit: Option<u64>,
) -> Result<Vec<Vec<Value>>> {
    let mut rows = Vec::new();
    let mut take = |row| {
        rows.push(row);
        Ok(())
    };
    let query = query(id, condition, columns, limit);
    run(worker, statement, query, columns, &mut take).await?;
    Ok(rows)
}

/// Passes each row that a system collection has on one shard to `take`, at a new snapshot. It holds few of them at a time.
pub(super) async fn visit(
    worker: &Worker,
    id: CollectionId,
    shard: ShardId,
    mut take: impl FnMut(Vec<Value>) -> Result<()>,
) -> Result<()> {
    let (snapshot, columns) = (worker.slot.acquire(), first_columns(id, usize::MAX));
    let query = SetQuery {
        shard: Some(shard),
        ..query(id, None, &columns, None)
    };
    let statement = worker.system_statement(snapshot.snapshot());
    run(worker, &statement, query, &columns, &mut take).await
}

fn query(
    id: CollectionId,
    condition: Option<Source>,
    columns: &[(OutputColumn, DataType)],
    limit: Option<u64>,
) -> SetQuery {
    SetQuery {
        collection: id,
        shard: Some(ShardId::CATALOG),
        set: condition
            .as_ref()
            .map_or(SetExpr::All, |_| SetExpr::Source(0)),
        sources: condition.into_iter().collect(),
        order: Order::Key(Direction::Ascending),
        limit,
        output: Output::Rows(columns.iter().map(|(column, _)| column.clone()).collect()),
        explain: false,
        hints: Default::default(),
    }
}

async fn run(
    worker: &Worker,
    statement: &Arc<Statement>,
    query: SetQuery,
    columns: &[(OutputColumn, DataType)],
    take: &mut dyn FnMut(Vec<Value>) -> Result<()>,
) -> Result<()> {
    let (dispatcher, shard) = (&worker.dispatcher, query.shard.unwrap_or(ShardId::CATALOG));
    let reader = dispatcher
        .send_to(shard, statement, Op::Query(Arc::new(query)))
        .await;
    let take_frame = |frame| {
        let Frame::Batch(batch) = frame else {
            return Err(unexpected(&frame));
        };
        if batch.num_columns() != columns.len() {
            return Err(Failure::internal(
                "a scan gave other columns than asked for",
            ));
        }
        (0..batch.num_rows()).try_for_each(|row| {
            let cells = columns.iter().zip(batch.columns());
            let values =
                cells.map(|((_, data_type), array)| arrow_map::value_at(array, row, data_type));
            take(values.collect::<Result<_>>()?)
        })
    };
    dispatcher.drain(reader, take_frame).await.map(drop)
}
