//! Rows of the system collections, read and written like any others.

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{
    Direction, KeyList, OnConflict, Order, Output, OutputColumn, RowAction, RowWrite, SetExpr,
    SetQuery, Source, WriteBatch,
};
use nodedb_bridge::request::Op;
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

/// New contents of the row with the same key, if there is one.
pub fn row_replace(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = encode(collection, values)?;
    named(&values[0], RowAction::Rewrite(Arc::new(Replace(row))))
}

/// Does with the row of this key, if there is one, what `rewrite` says.
pub fn row_rewrite(key: &Value, rewrite: Arc<dyn RowRewrite>) -> Result<RowWrite> {
    named(key, RowAction::Rewrite(rewrite))
}

/// Holds the row with this key for the transaction.
pub fn row_touch(key: &Value) -> Result<RowWrite> {
    named(key, RowAction::Rewrite(Arc::new(Touch)))
}

/// A change of one row of a system collection.
pub fn row_write(collection: CollectionId, values: &[Value]) -> Result<RowWrite> {
    let row = encode(collection, values)?;
    let on_conflict = OnConflict::Fail;
    let action = RowAction::Insert { row, on_conflict };
    named(&values[0], action)
}

/// Takes out the row with these key bytes.
pub fn deletion(shard: ShardId, key: Box<[u8]>) -> RowWrite {
    let action = RowAction::Rewrite(Arc::new(Delete));
    RowWrite { shard, key, action }
}

/// Takes out the row with this key.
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

/// Inserts or replaces a row; durable when it returns.
pub async fn put(worker: &Worker, collection: CollectionId, values: Vec<Value>) -> Result<()> {
    put_all(worker, collection, &[values]).await
}

/// Rows that are written at a time: they fit one frame of the log.
const ROWS_AT_A_TIME: usize = 1024;

/// The same for many small rows.
pub async fn put_all(worker: &Worker, collection: CollectionId, rows: &[Vec<Value>]) -> Result<()> {
    for rows in rows.chunks(ROWS_AT_A_TIME) {
        let put = |values: &Vec<Value>| {
            let row = encode(collection, values)?;
            named(&values[0], RowAction::Put { row })
        };
        write(
            worker,
            collection,
            rows.iter().map(put).collect::<Result<_>>()?,
        )
        .await?;
    }
    Ok(())
}

/// Deletes the row with this key, if there is one.
pub async fn delete(worker: &Worker, collection: CollectionId, key: &Value) -> Result<()> {
    write(worker, collection, vec![row_delete(key)?]).await
}

/// Changes rows; durable when it returns.
pub async fn write(worker: &Worker, collection: CollectionId, rows: Vec<RowWrite>) -> Result<()> {
    let statement = worker.system_statement(worker.node.clock.now());
    let op = Op::Write(WriteBatch {
        collection,
        rows,
        returning: None,
    });
    let reader = worker
        .dispatcher
        .send_to(ShardId::CATALOG, &statement, op)
        .await;
    worker.dispatcher.written(reader).await?;
    Ok(())
}

/// Every row, as of now.
pub async fn scan(worker: &Worker, id: CollectionId) -> Result<Vec<Vec<Value>>> {
    let width = system::collection(id).columns.len();
    read(worker, id, None, width, None).await
}

/// Every row, with the timestamp of the commit that wrote it as one more value at its end.
pub async fn scan_with_commits(worker: &Worker, id: CollectionId) -> Result<Vec<Vec<Value>>> {
    let mut columns = first_columns(id, usize::MAX);
    columns.push((OutputColumn::Version, DataType::Int8));
    read_columns(worker, id, None, &columns, None).await
}

/// The row with this key, as of now.
pub async fn get(worker: &Worker, id: CollectionId, key: &Value) -> Result<Option<Vec<Value>>> {
    let keys = [(ShardId::CATALOG, key::of(key)?.into())];
    let keys = KeyList::of_bytes(keys, worker.node.facts.shards);
    let width = system::collection(id).columns.len();
    let rows = read(
        worker,
        id,
        Some(Source::KeyList(Arc::new(keys))),
        width,
        None,
    )
    .await?;
    Ok(rows.into_iter().next())
}

/// The first `width` columns of rows for which a condition holds, as of now.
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
    let query = SetQuery {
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
    };
    let op = Op::Query(Arc::new(query));
    let reader = worker
        .dispatcher
        .send_to(ShardId::CATALOG, &statement, op)
        .await;
    let mut rows = Vec::new();
    for batch in worker.dispatcher.batches(reader).await? {
        if batch.num_columns() != columns.len() {
            return Err(Failure::internal(
                "a scan gave other columns than asked for",
            ));
        }
        for row in 0..batch.num_rows() {
            let cells = columns.iter().zip(batch.columns());
            let values = cells
                .map(|((_, data_type), array)| arrow_map::value_at(array, row, data_type))
                .collect::<Result<Vec<_>>>()?;
            rows.push(values);
        }
    }
    Ok(rows)
}
