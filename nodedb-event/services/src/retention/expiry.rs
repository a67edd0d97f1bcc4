//! The background job that deletes expired rows of key-value collections.
//!
//! A row is invisible from the time in its column `expires_at`; this job only reclaims its space. It uses an index on
//! that column if there is one, and scans the table otherwise.
//!
//! A row that a transaction has locked is logged and skipped until the next run. It does not delay other rows.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::datatypes::Int32Type;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::expression::{BatchExpression, Input};
use nodedb_bridge::key_operation::{
    KeyOperation, KeyRows, PlacedOperation, Run, Stop, asks_for_transaction,
};
use nodedb_bridge::op::{IndexOp, ordered};
use nodedb_bridge::plan::{Order, Output, OutputColumn, SetExpr, SetQuery, Source};
use nodedb_bridge::request::Op;
use nodedb_control::session::Session;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::{Origin, now_us};
use nodedb_transaction::node::batches::OperationTables;
use nodedb_transaction::write::key_operation;
use nodedb_types::limits::EXPIRY_SKIPPED_MAX;
use nodedb_types::schema::IndexState;
use nodedb_types::{
    Collection, CollectionId, CoreId, DataType, Failure, Result, ShardId, SqlState, Value,
    arrow_map,
};

/// Rows that are deleted at a time.
const ROWS_MAX: usize = 256;

/// Whether a row's moment is over.
#[derive(Debug)]
struct Expired {
    column: usize,
    now_us: i64,
}

impl BatchExpression for Expired {
    fn inputs(&self) -> Vec<Input> {
        vec![Input::column(self.column)]
    }

    fn output(&self) -> DataType {
        DataType::Bool
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let moments = batch.column(0);
        let mut expired = Vec::with_capacity(moments.len());
        for row in 0..moments.len() {
            let moment = arrow_map::value_at(moments, row, &DataType::TimestampTz)?;
            expired.push(matches!(moment, Value::TimestampTz(at) if at <= self.now_us));
        }
        Ok(Arc::new(BooleanArray::from(expired)))
    }
}

/// Deletes the row under a key if it has expired.
#[derive(Debug)]
struct Collect(Box<[u8]>);

impl KeyOperation for Collect {
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop> {
        let Collect(key) = self;
        if rows.get(0, key)?.is_some_and(|row| row.is_expired) {
            rows.put(0, key, None)?;
        }
        Ok(Box::default())
    }
}

/// Lets the expiry job delete keys whose data spans several tables, such as Redis keys. One table has a row per
/// key, and the others hold its items, such as hash fields.
pub trait KeyTables: Sync {
    /// If `collection` is a table of keys, such as Redis keys, returns all tables that store the data of those keys.
    /// Returns `None` for any other table.
    fn tables(&self, catalog: &Snapshot, collection: &Collection) -> Option<Arc<[CollectionId]>>;

    /// Builds the operation that deletes an expired key. `key` is the encoded primary key of its row.
    fn deletion(&self, key: &[u8]) -> Result<Arc<dyn KeyOperation>>;

    /// Is called after deletions from `collection` have been committed, with the answers of their operations.
    fn deleted<'a>(
        &self,
        context: &'a JobContext,
        collection: &'a Collection,
        answers: Vec<Box<[u8]>>,
    ) -> LocalBoxFuture<'a, ()>;
}

/// The background job that deletes expired rows.
pub struct Expiry {
    keys: &'static dyn KeyTables,
    /// The number of locked rows that the last run skipped in each table.
    skipped: HashMap<CollectionId, usize>,
}

impl Expiry {
    pub fn new(keys: &'static dyn KeyTables) -> Expiry {
        let skipped = HashMap::new();
        Expiry { keys, skipped }
    }
}

impl BackgroundJob for Expiry {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let catalog = context.worker.catalog.load();
            self.skipped = collect_all(context, self.keys, &catalog, &self.skipped).await;
            Ok(())
        })
    }
}

/// Returns the number of rows that were skipped in each table. It is logged where it differs from `before`.
async fn collect_all(
    context: &JobContext,
    keys: &dyn KeyTables,
    catalog: &Snapshot,
    before: &HashMap<CollectionId, usize>,
) -> HashMap<CollectionId, usize> {
    let mut skipped = HashMap::new();
    for collection in catalog.all_collections() {
        let Some(column) = collection.expiry() else {
            continue;
        };
        let table = &collection.name;
        match collect(context, keys, catalog, collection, column).await {
            Ok(0) => {}
            Ok(rows) => {
                if before.get(&collection.id) != Some(&rows) {
                    Author::of_owner(collection.access.owner).logs(|| {
                        tracing::warn!(
                            %table,
                            rows,
                            "some expired rows are locked and cannot be deleted"
                        );
                    });
                }
                skipped.insert(collection.id, rows);
            }
            // For example, the disk is full. The next run tries again.
            Err(failure) => Author::of_owner(collection.access.owner).logs(|| {
                tracing::warn!(%table, "could not delete expired rows: {failure}");
            }),
        }
    }
    skipped
}

/// Deletes the expired rows of a table. Returns the number of those that are locked.
async fn collect(
    context: &JobContext,
    keys: &dyn KeyTables,
    catalog: &Snapshot,
    collection: &Arc<Collection>,
    column: usize,
) -> Result<usize> {
    let worker = &*context.worker;
    let others = keys.tables(catalog, collection);
    let collections: Arc<[CollectionId]> = match &others {
        Some(tables) => tables.clone(),
        None => [collection.id].into(),
    };
    let operation = |(shard, key): &(ShardId, Box<[u8]>)| {
        let operation: Arc<dyn KeyOperation> = match &others {
            Some(_) => keys.deletion(key)?,
            None => Arc::new(Collect(key.clone())),
        };
        let shard = *shard;
        Ok::<_, Failure>(PlacedOperation { shard, operation })
    };
    let mut locked = HashSet::new();
    while !context.must_stop() && locked.len() < EXPIRY_SKIPPED_MAX {
        let limit = ROWS_MAX + locked.len();
        let mut rows = expired(worker, catalog, collection, column, limit).await?;
        let is_last = rows.len() < limit;
        rows.retain(|(_, key)| !locked.contains(key));
        for (core, own) in worker.dispatcher.scatter(rows) {
            // A part with a locked row is halved until that row is alone. So is a part that is too large for one commit.
            let mut parts: Vec<_> = own.chunks(ROWS_MAX).collect();
            while let Some(part) = parts.pop() {
                let operations = part.iter().map(&operation).collect::<Result<_>>()?;
                let mut answers = Vec::new();
                match (run_on(worker, core, &collections, operations).await, part) {
                    (Err(failure), [row])
                        if asks_for_transaction(&failure) || super::is_of_size(&failure) =>
                    {
                        answers =
                            run_in_transaction(context, catalog, &collections, operation(row)?)
                                .await?;
                        if answers.is_empty() {
                            locked.insert(row.1.clone());
                        }
                    }
                    (Err(failure), [(_, key)]) if failure.retry() => {
                        locked.insert(key.clone());
                    }
                    (Err(failure), _) if failure.retry() || super::is_of_size(&failure) => {
                        parts.extend(part.chunks(part.len().div_ceil(2)));
                    }
                    (done, _) => answers = done?,
                }
                if others.is_some() {
                    keys.deleted(context, collection, answers).await;
                }
            }
        }
        if is_last {
            break;
        }
    }
    Ok(locked.len())
}

/// Runs key operations in one commit. Fails with 40001 (retry) when one of their rows is locked.
async fn run_on(
    worker: &Worker,
    core: CoreId,
    collections: &Arc<[CollectionId]>,
    operations: Vec<PlacedOperation>,
) -> Result<Vec<Box<[u8]>>> {
    let statement = worker.system_statement(worker.node.clock.now());
    let run = Op::Run(Run {
        collections: collections.clone(),
        operations,
        is_lazy: false,
        is_batch: false,
    });
    let reader = worker.dispatcher.send(core, &statement, run).await;
    worker.dispatcher.answers(reader).await
}

/// Deletes a large row. Returns the answer of the operation, or none if the row is locked.
async fn run_in_transaction(
    context: &JobContext,
    catalog: &Snapshot,
    collections: &Arc<[CollectionId]>,
    operation: PlacedOperation,
) -> Result<Vec<Box<[u8]>>> {
    let session = Session::of_node(&context.worker, Origin::default())?;
    let tables = collections
        .iter()
        .filter_map(|id| catalog.collection_by_id(*id));
    let versions = tables.map(|table| (table.id, table.version)).collect();
    let statement_context = session.statement_context(versions, &session.deadline());
    let on = OperationTables {
        collections: collections.clone(),
        is_lazy: false,
    };
    match key_operation::run(&statement_context, &on, &[operation]).await {
        Err(failure) if failure.retry() || failure.code() == SqlState::LockNotAvailable => {
            Ok(Vec::new())
        }
        answers => answers,
    }
}

/// Up to `limit` rows of each core that have expired: their shards and keys.
async fn expired(
    worker: &Worker,
    catalog: &Snapshot,
    collection: &Collection,
    column: usize,
    limit: usize,
) -> Result<Vec<(ShardId, Box<[u8]>)>> {
    let now_us = now_us(&worker.node.clock);
    let mut indexes = catalog.indexes_of(collection.id);
    let index = indexes.find(|index| {
        index.method == "btree"
            && index.columns == [column]
            && index.state == IndexState::Public
            && !catalog.is_invalid(index)
    });
    let source = match index {
        Some(index) => Source::Index {
            index: index.id,
            op: IndexOp::Ordered(ordered::Op::Range {
                low: std::ops::Bound::Unbounded,
                high: std::ops::Bound::Included(Value::TimestampTz(now_us)),
            }),
        },
        None => Source::Expression(Arc::new(Expired { column, now_us })),
    };
    let query = Arc::new(SetQuery {
        collection: collection.id,
        shard: None,
        sources: vec![source],
        set: SetExpr::Source(0),
        order: Order::Any,
        limit: Some(limit as u64),
        output: Output::Rows(vec![OutputColumn::Shard, OutputColumn::Key]),
        explain: false,
        hints: Default::default(),
    });
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let dispatcher = &worker.dispatcher;
    let readers = dispatcher
        .broadcast(&statement, |_| Op::Query(query.clone()))
        .await;
    let mut rows = Vec::new();
    for reader in readers {
        for batch in dispatcher.batches(reader).await? {
            let shards = batch.column(0).as_primitive::<Int32Type>();
            let keys = batch.column(1).as_binary::<i32>();
            let each = shards.values().iter().zip(keys.iter().flatten());
            rows.extend(each.map(|(shard, key)| (ShardId(*shard as u16), key.into())));
        }
    }
    Ok(rows)
}
