//! Reads the numbered rows that belong to one object, such as the partitions of a topic ([`system::part_key`]).
//!
//! The caller's statement decides the snapshot, and whether the writes of its transaction are seen. These reads are in no
//! read set, so they never fail a serializable transaction.

use std::ops::Bound;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{Direction, Order, Output, OutputColumn, SetExpr, SetQuery, Source};
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{CollectionId, DataType, Result, ShardId, Value};

use crate::catalog::system;
use crate::node::Worker;

/// The batch size, in rows, for requests to a core that carry small system table rows.
pub const ROWS_AT_A_TIME: usize = 1024;

/// Reads the rows in the system table `collection` that belong to the object `of`, in key order. For example, a topic
/// has one row in `sys.partitions` for each of its partitions.
pub async fn rows(
    worker: &Worker,
    statement: &Arc<Statement>,
    collection: CollectionId,
    of: CollectionId,
) -> Result<Vec<Vec<Value>>> {
    let types = system::collection(collection).types();
    read(
        worker,
        statement,
        query(collection, of, types.len()),
        &types,
    )
    .await
}

/// Reads the primary keys of the rows in the system table `collection` that belong to the object `of`. For example, a
/// topic has one row in `sys.partitions` for each of its partitions.
pub async fn keys(
    worker: &Worker,
    statement: &Arc<Statement>,
    collection: CollectionId,
    of: CollectionId,
) -> Result<Vec<Value>> {
    let rows = read(
        worker,
        statement,
        query(collection, of, 1),
        &[DataType::Int8],
    )
    .await?;
    Ok(rows.into_iter().flatten().collect())
}

/// Among the rows in the system table `collection` that belong to the object `of`, reads the one with the highest key.
/// An example is the row for a topic's last partition. Returns `None` if the object has no rows there.
pub async fn last(
    worker: &Worker,
    statement: &Arc<Statement>,
    collection: CollectionId,
    of: CollectionId,
) -> Result<Option<Vec<Value>>> {
    let types = system::collection(collection).types();
    let query = SetQuery {
        order: Order::Key(Direction::Descending),
        limit: Some(1),
        ..query(collection, of, types.len())
    };
    Ok(read(worker, statement, query, &types)
        .await?
        .into_iter()
        .next())
}

fn query(collection: CollectionId, of: CollectionId, width: usize) -> SetQuery {
    SetQuery {
        collection,
        shard: Some(ShardId::CATALOG),
        set: SetExpr::Source(0),
        sources: vec![Source::Keys(ordered::Op::Range {
            low: Bound::Included(system::part_key(of, 0)),
            high: Bound::Included(system::part_key(of, u32::MAX)),
        })],
        order: Order::Key(Direction::Ascending),
        limit: None,
        output: Output::Rows((0..width).map(OutputColumn::Column).collect()),
        explain: false,
        hints: Default::default(),
    }
}

async fn read(
    worker: &Worker,
    statement: &Arc<Statement>,
    query: SetQuery,
    types: &[DataType],
) -> Result<Vec<Vec<Value>>> {
    let op = Op::Query(Arc::new(query));
    let reader = worker
        .dispatcher
        .send_to(ShardId::CATALOG, statement, op)
        .await;
    values(&worker.dispatcher.batches(reader).await?, types)
}

/// Converts record batches to rows of values. It reads only the leading columns, one for each of `types`.
pub fn values(batches: &[RecordBatch], types: &[DataType]) -> Result<Vec<Vec<Value>>> {
    let rows = batches
        .iter()
        .flat_map(|batch| (0..batch.num_rows()).map(move |row| (batch, row)));
    rows.map(|(batch, row)| {
        let cells = batch.columns().iter().zip(types);
        cells
            .map(|(array, data_type)| value_at(array, row, data_type))
            .collect()
    })
    .collect()
}
