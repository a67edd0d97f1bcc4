//! Builds the entries of a new unique index from the existing rows.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{
    Expected, LoadRow, LoadRows, OnConflict, Order, Output, OutputColumn, RowAction, RowList,
    RowWrite, SetExpr, SetQuery, StagedRow,
};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::{Op, Statement};
use nodedb_transaction::execute::{bulk, read};
use nodedb_transaction::transaction::{StatementContext, two_phase};
use nodedb_transaction::write::{Entries, put_hidden};
use nodedb_types::limits::{ROW_BYTES_MAX, VERSION_END_BYTES, WAL_FRAME_BYTES_MAX};
use nodedb_types::{
    ActorId, Collection, CollectionId, Failure, Index, Result, ShardId, SqlState, key, threshold,
};

use super::online::{self, Interval};
use crate::change::DdlContext;
use nodedb_dispatch::collect::{broken_off, unexpected};
use nodedb_dispatch::disk_quota::row_bytes;
use nodedb_dispatch::route::{Pace, into_chunks};

/// The most memory for entries that are sorted together, in bytes.
const SORTED_BYTES_MAX: usize = 256 << 20;
/// The most bytes of rows in one request, which a core logs in one frame. A single row may have more.
const REQUEST_BYTES_MAX: usize = WAL_FRAME_BYTES_MAX / 2;
/// More bytes than a row takes in the log beside its key and content.
const LOGGED_ROW_BYTES: usize = 32;

/// Fills a new unique index with an entry for each row that the transaction sees. Fails with 23505 if two rows
/// have the same values.
///
/// With `is_online`, other transactions may write the collection, and the call ends with its exclusive lock.
pub async fn fill(
    ddl: &DdlContext,
    collection: &Collection,
    index: &Index,
    is_online: bool,
) -> Result<()> {
    // A cold table takes no writes, so it needs no entries.
    let Some(entries) = Entries::of(collection, index).filter(|_| !collection.is_cold()) else {
        return Ok(());
    };
    let (command, hidden) = (&ddl.command, entries.collection.id);
    let mut own = ddl.context.clone();
    own.command = Some(command.clone());
    // A transaction with one snapshot would not see entries that are committed beside it.
    let written = if command.transaction_ref.keeps_snapshot {
        for_each_batch(ddl, collection.id, entries.output(), async |batch| {
            let rows = entries.of_batch(&batch)?.into_iter();
            let writes = rows.map(|(entry, _)| entry.insertion(&own, &entries));
            put_hidden(&own, command, hidden, writes.collect()).await
        })
        .await
    } else {
        let (statement, guard) = ddl.reader().snapshot();
        match load(ddl, &statement, collection.id, &entries).await {
            Ok(()) if is_online => {
                let catch_up = async |interval: Interval| {
                    interval
                        .update_entries(&ddl.context, collection.id, &entries)
                        .await
                };
                Box::pin(online::finish(ddl, collection.id, guard, catch_up)).await
            }
            loaded => loaded,
        }
    };
    written.map_err(|failure| not_unique(&index.name, entries.failure(collection, failure)))
}

/// Commits the entries of the rows that `statement` sees in `table`, outside the transaction. As many as fit into memory are
/// sorted together, because a core needs no search to append ascending keys.
async fn load(
    ddl: &DdlContext,
    statement: &Arc<Statement>,
    table: CollectionId,
    entries: &Entries,
) -> Result<()> {
    let (context, hidden) = (&ddl.context, &entries.collection);
    let empty = || vec![RowList::default(); usize::from(context.worker.node.config.shards)];
    let account = context.account();
    let bytes_max = threshold(SORTED_BYTES_MAX, 1 << 10).min(account.free() / 2);
    let (mut shards, mut charge) = (empty(), Charge::new(account.clone()));
    for_each_batch_in(ddl, statement, table, entries.output(), async |batch| {
        let mut bytes = 0;
        for (entry, _) in entries.of_batch(&batch)? {
            let (key, row) = (&entry.key[..], &entry.row[..]);
            let shard = context.shard_of(hidden, key);
            shards[usize::from(shard.0)].push(LoadRow { key, row, line: 0 });
            bytes += key.len() + row.len() + RowList::ENTRY_BYTES;
        }
        // A list grows by doubling.
        if charge.add(2 * bytes).is_err() || charge.bytes() >= bytes_max {
            let full = std::mem::replace(&mut shards, empty());
            commit_sorted(context, hidden.id, full).await?;
            charge = Charge::new(account.clone());
        }
        Ok(())
    })
    .await?;
    commit_sorted(context, hidden.id, shards).await
}

/// Sorts the rows of each shard by their keys, and commits them.
async fn commit_sorted(
    context: &StatementContext,
    collection: CollectionId,
    shards: Vec<RowList>,
) -> Result<()> {
    let is_large = shards.iter().map(RowList::bytes).sum::<usize>() >= bulk::BYTES;
    let mut requests = Requests::new(context);
    let sort = move || {
        for (shard, rows) in (0..).map(ShardId).zip(shards) {
            let row = |at: u32| rows.get(at as usize);
            for at in key::sort::positions(rows.len() as u32, |at| row(at).key) {
                let own = row(at);
                requests.push(shard, own.key, own.row);
            }
        }
        requests
    };
    let sorted = if is_large {
        bulk::aside(&context.worker, sort).await?
    } else {
        sort()
    };
    sorted.commit(context, collection).await
}

/// Scans `columns` of all rows of a collection, and calls `each` with every batch. It sees the rows as the schema change's
/// transaction does.
pub(crate) async fn for_each_batch(
    ddl: &DdlContext,
    collection: CollectionId,
    columns: Vec<OutputColumn>,
    each: impl AsyncFnMut(RecordBatch) -> Result<()>,
) -> Result<()> {
    let (statement, _guard) = ddl.reader().snapshot();
    for_each_batch_in(ddl, &statement, collection, columns, each).await
}

/// Reads these columns of all rows of a collection, at the snapshot of `statement`.
pub(crate) async fn for_each_batch_in(
    ddl: &DdlContext,
    statement: &Arc<Statement>,
    collection: CollectionId,
    columns: Vec<OutputColumn>,
    each: impl AsyncFnMut(RecordBatch) -> Result<()>,
) -> Result<()> {
    let query = Arc::new(SetQuery {
        collection,
        shard: None,
        sources: Vec::new(),
        set: SetExpr::All,
        order: Order::Any,
        limit: None,
        output: Output::Rows(columns.into_iter().collect()),
        explain: false,
        hints: Default::default(),
    });
    let context = ddl.reader();
    let readers = read::ask(&context, statement, &query).await;
    for_each_batch_of(readers, each).await.map(drop)
}

/// Calls `each` with the batches of these replies, one reply after the other. Returns the number of rows.
pub(super) async fn for_each_batch_of(
    readers: Vec<ReplyReader>,
    mut each: impl AsyncFnMut(RecordBatch) -> Result<()>,
) -> Result<usize> {
    let mut rows = 0;
    for mut reader in readers {
        loop {
            match reader.next().await {
                Some(Frame::Batch(batch)) => {
                    rows += batch.num_rows();
                    each(batch).await?;
                }
                Some(Frame::End(_)) => break,
                Some(Frame::Failed(failure)) => return Err(failure),
                Some(other) => return Err(unexpected(&other)),
                None => return Err(broken_off()),
            }
        }
    }
    Ok(rows)
}

/// Rewords a unique violation among existing rows as "could not create unique index". Other failures are returned
/// unchanged.
pub fn not_unique(constraint: &str, failure: Failure) -> Failure {
    if failure.code() != SqlState::UniqueViolation {
        return failure;
    }
    let why = Failure::new(
        SqlState::UniqueViolation,
        format!("could not create unique index \"{constraint}\""),
    );
    match failure.detail() {
        Some(detail) => why.with_detail(detail.replace(" already exists.", " is duplicated.")),
        None => why,
    }
}

/// Writes rows outside the caller's transaction, in several separate commits. This is not atomic, so `collection` must
/// be a new one that no other session can see yet.
pub async fn autocommit(
    context: &StatementContext,
    collection: CollectionId,
    writes: Vec<RowWrite>,
) -> Result<()> {
    // Only two-phase commit stores values out of line.
    let inline_max = ROW_BYTES_MAX - VERSION_END_BYTES;
    let mut requests = Requests::new(context);
    for write in writes {
        let RowAction::Insert {
            row,
            on_conflict: OnConflict::Fail,
        } = write.action
        else {
            return Err(Failure::internal("a copied row that is no plain insert"));
        };
        if row.len() <= inline_max {
            requests.push(write.shard, &write.key, &row);
            continue;
        }
        let row = StagedRow {
            shard: write.shard,
            key: write.key,
            expected: Expected::Absent,
            row: Some(row),
        };
        count_added(context, collection, 1);
        Box::pin(commit_large(context, collection, row)).await?;
    }
    requests.commit(context, collection).await
}

/// Counts inserted rows in the statistics of a collection, or deleted ones if `added` is negative.
pub(super) fn count_added(context: &StatementContext, collection: CollectionId, added: i64) {
    let written = added.unsigned_abs();
    let statistics = context.worker.node.sessions.tables.of(collection);
    statistics.add(nodedb_expr::statistics::Changes { added, written });
}

/// New rows of a collection that has no other writer. Each shard has lists of rows, and each list fits one request.
pub(super) struct Requests(Vec<Vec<RowList>>);

/// The most bytes that a list takes in the log.
fn logged_bytes(rows: &RowList) -> usize {
    rows.bytes() + rows.len() * LOGGED_ROW_BYTES
}

impl Requests {
    pub(super) fn new(context: &StatementContext) -> Requests {
        let shards = usize::from(context.worker.node.config.shards);
        Requests(vec![Vec::new(); shards])
    }

    /// The most bytes of rows in one request.
    pub(super) fn bytes_max() -> usize {
        threshold(REQUEST_BYTES_MAX, 256)
    }

    pub(super) fn push(&mut self, shard: ShardId, key: &[u8], row: &[u8]) {
        let lists = &mut self.0[usize::from(shard.0)];
        let more = key.len() + row.len() + LOGGED_ROW_BYTES;
        let row = LoadRow { key, row, line: 0 };
        match lists.last_mut() {
            Some(last) if logged_bytes(last) + more <= Requests::bytes_max() => last.push(row),
            _ => lists.push(RowList::from_iter([row])),
        }
    }

    /// Commits the rows, one request after the other on each core. Fails with 23505 for a duplicate key.
    pub(super) async fn commit(
        self,
        context: &StatementContext,
        collection: CollectionId,
    ) -> Result<()> {
        let lists = || self.0.iter().flatten();
        let added: usize = lists().map(RowList::len).sum();
        count_added(context, collection, added as i64);
        // The requests below are the system's, so the dispatcher charges nobody.
        let rows = lists().flat_map(RowList::iter);
        let bytes = rows.map(|own| row_bytes(own.key, own.row)).sum();
        if let Some(meter) = context.deadline.write_meter() {
            meter.take(bytes, 0)?;
        }
        let (worker, dispatcher) = (&context.worker, &context.worker.dispatcher);
        let statement = &worker.system_statement(worker.node.clock.now());
        (dispatcher.admit_rows(statement, context.deadline.claimant(), collection, bytes)).await?;
        let mut placed = Vec::new();
        for (shard, lists) in (0..).map(ShardId).zip(self.0) {
            placed.extend(lists.into_iter().map(|rows| (shard, rows)));
        }
        let all = dispatcher
            .scatter(placed)
            .run(Pace::Parallel, async |core, lists| {
                let bytes_of = |own: &(ShardId, RowList)| logged_bytes(&own.1);
                for shards in into_chunks(lists, Requests::bytes_max(), bytes_of) {
                    let op = Op::Load(LoadRows {
                        collection,
                        relation: Arc::default(),
                        shards,
                    });
                    let reader = dispatcher.send(core, statement, op).await;
                    dispatcher.done(reader).await?;
                }
                Ok(())
            });
        all.await.map(drop)
    }
}

/// Inserts a row that does not fit one frame of the log, by two-phase commit.
async fn commit_large(
    context: &StatementContext,
    collection: CollectionId,
    row: StagedRow,
) -> Result<()> {
    let shard = row.shard;
    let own = StatementContext {
        command: None,
        schema_versions: [].into(),
        actor: ActorId::SYSTEM,
        ..context.clone()
    };
    two_phase::unhindered(context, two_phase::commit(own, collection, vec![row])).await?;
    // The outcome is logged in the background. The schema change must not end before that.
    let until = context.worker.node.clock.now();
    let (dispatcher, statement) = (
        &context.worker.dispatcher,
        context.worker.system_statement(until),
    );
    dispatcher
        .done(
            dispatcher
                .send_to(shard, &statement, Op::WaitLogged { until })
                .await,
        )
        .await
}
