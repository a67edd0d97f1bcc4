//! Background work on the tables of Redis keys: their part in the expiry job (`nodedb_services::retention::expiry`), and
//! the job that deletes the items of deleted keys.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use nodedb_bridge::key_operation::KeyOperation;
use nodedb_control::session::Session;
use nodedb_services::retention::expiry::KeyTables;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::activity::{Origin, Protocol};
use nodedb_types::{Collection, CollectionId, DataType, DatabaseId, Result, SqlState, Value, key};

use super::command::Step;
use super::database::{DATABASES, shapes};
use super::query::{Query, Table};
use super::reply::{Version, flattened};
use super::shared::Shared;
use super::words::Call;
use super::{generic, notify};

/// The most keys of one database whose items a run deletes.
const KEYS_MAX: i64 = 16_384;
/// The most keys whose items one transaction deletes.
const BATCH_MAX: usize = 64;

/// Gives the expiry job access to the tables that store Redis keys and their items.
pub struct RespTables;

impl KeyTables for RespTables {
    fn tables(&self, catalog: &Snapshot, collection: &Collection) -> Option<Arc<[CollectionId]>> {
        tables(catalog, collection)
    }

    fn deletion(&self, key: &[u8]) -> Result<Arc<dyn KeyOperation>> {
        operation(key)
    }

    fn deleted<'a>(
        &self,
        context: &'a JobContext,
        collection: &'a Collection,
        answers: Vec<Box<[u8]>>,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let node = &context.worker.node;
            // Redis clients use the tables of the default database.
            let is_served = context.worker.catalog.database == DatabaseId::DEFAULT;
            let database = (0..DATABASES).find(|at| Table::Keys.name(*at) == collection.name);
            if let Some(database) =
                database.filter(|_| is_served && Shared::of(node).notifications.is_on())
            {
                let keys = answers
                    .into_iter()
                    .flat_map(|answer| flattened(answer.into()));
                for key in keys.flatten() {
                    notify::expired(node, database, &key).await;
                }
            }
        })
    }
}

/// The background job that deletes the items, such as hash fields, of keys that were deleted or replaced.
pub struct ItemCleanup;

impl BackgroundJob for ItemCleanup {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let catalog = context.worker.catalog.load();
            dropped(context, &catalog).await
        })
    }
}

/// The tables of the database whose keys a collection has.
fn tables(catalog: &Snapshot, collection: &Collection) -> Option<Arc<[CollectionId]>> {
    let mut all = (0..DATABASES).map(shapes);
    let own = all.find(|shapes| shapes[0].name == collection.name)?;
    let ids = own.iter().map(|shape| Some(shape.find(catalog)?.id));
    ids.collect()
}

/// Deletes a key that has expired. `place`: the bytes of its row's key.
fn operation(place: &[u8]) -> Result<Arc<dyn KeyOperation>> {
    let (Value::Bytea(name), _) = key::decode(place, &DataType::Bytea)? else {
        return Err(nodedb_types::Failure::internal("a key that is no bytes"));
    };
    let call = Call {
        words: [Bytes::new(), name.into()].into(),
        version: Version::Resp2,
        seed: 0,
        is_together: false,
        is_part: false,
        frozen_us: None,
    };
    Ok(Step::new(generic::collect, call))
}

/// Deletes the items of keys that are gone.
async fn dropped(context: &JobContext, catalog: &Snapshot) -> Result<()> {
    let mut done = Ok(());
    for database in 0..DATABASES {
        if let [Some(_), Some(items), Some(scores), Some(dropped)] =
            shapes(database).map(|shape| shape.find(catalog))
        {
            // A failure in one database does not delay the others.
            done = done.and(dropped_of(context, database, dropped, [items, scores]).await);
        }
    }
    done
}

/// Collects the items of one database's dropped keys, as the owner of the table that lists these keys.
async fn dropped_of(
    context: &JobContext,
    database: usize,
    dropped: &Arc<Collection>,
    others: [&Arc<Collection>; 2],
) -> Result<()> {
    let origin = Origin {
        database: None,
        protocol: Protocol::Resp,
        ..Origin::default()
    };
    let mut session = Session::of_owner(&context.worker, origin, dropped)?;
    for table in others {
        session.include(table);
    }
    let dropped = Query::DroppedKeys.run(&mut session, database, vec![Value::Int8(KEYS_MAX)]);
    // Each locked key costs a wait, so a run ends after a few of them.
    let mut locked = 0;
    for batch in dropped.await? {
        let keys = batch.column(0).as_binary::<i32>();
        let ids = batch.column(1).as_primitive::<Int64Type>();
        let of_row = |row| {
            [
                Value::Bytea(keys.value(row).to_vec()),
                Value::Int8(ids.value(row)),
            ]
        };
        let all: Vec<[Value; 2]> = (0..batch.num_rows()).map(of_row).collect();
        let mut parts: Vec<_> = all.chunks(BATCH_MAX).collect();
        while let Some(part) = parts.pop().filter(|_| !context.must_stop()) {
            match delete_items(&mut session, database, part).await {
                // One of the keys is locked, or together they are too large.
                Err(_) if part.len() > 1 => parts.extend(part.chunks(1)),
                // The next run tries this key again.
                Err(failure) if failure.code() == SqlState::LockNotAvailable => locked += 1,
                done => done?,
            }
            if locked == BATCH_MAX {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Deletes all rows of dropped keys in one transaction. Each key is given by its name and its internal id.
async fn delete_items(session: &mut Session, database: usize, keys: &[[Value; 2]]) -> Result<()> {
    session.begin_block(Modes::default())?;
    for table in [Table::Items, Table::Scores, Table::Dropped] {
        for key in keys {
            let deletion = Query::DeleteKey(table).run(session, database, key.to_vec());
            if let Err(failure) = deletion.await {
                session.roll_back_block().await;
                return Err(failure);
            }
        }
    }
    session.commit_block().await
}
