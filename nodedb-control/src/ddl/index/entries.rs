//! Builds the entries of a new unique index from the existing rows.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{
    Expected, OnConflict, Order, Output, OutputColumn, RowAction, RowWrite, SetExpr, SetQuery,
    StagedRow, WriteBatch,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::{
    ActorId, Collection, CollectionId, Failure, Index, Result, SqlState, Value, key, row,
};

use crate::ddl::change::DdlContext;
use crate::dispatch::collect::{broken_off, unexpected};
use crate::dispatch::route::Pace;
use crate::execute::read;
use crate::node::Worker;
use crate::transaction::{StatementContext, two_phase};
use crate::write::{cut_writes, put_hidden};

/// Writes an entry for each row, as the change's transaction sees them; nobody else writes the collection
/// meanwhile. Fails with 23505 when two rows have the same values.
pub async fn fill(ddl: &DdlContext, collection: &Collection, index: &Index) -> Result<()> {
    let Some(entries) = index.entries(collection) else {
        return Ok(());
    };
    let columns = index.entry_columns().into_iter().map(OutputColumn::Column);
    let (worker, command) = (ddl.worker(), &ddl.command);
    let mut own = ddl.caller.clone();
    own.command = Some(command.clone());
    for_each_batch(
        ddl,
        collection.id,
        columns.chain([OutputColumn::Key]).collect(),
        async |batch| {
            let writes = writes(worker, (collection, index), &entries, &batch)?;
            // A transaction with one snapshot would not see entries that are committed beside it.
            let written = match command.within.keeps_snapshot {
                true => put_hidden(&own, command, entries.id, writes).await,
                false => autocommit(&own, entries.id, writes).await,
            };
            written.map_err(|failure| not_unique(&index.name, failure))
        },
    )
    .await
}

/// Reads these columns of all rows of a collection, as the change's transaction sees them.
pub(in crate::ddl) async fn for_each_batch(
    ddl: &DdlContext,
    collection: CollectionId,
    columns: Vec<OutputColumn>,
    mut each: impl AsyncFnMut(RecordBatch) -> Result<()>,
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
    let caller = ddl.reader();
    let (statement, _guard) = caller.snapshot();
    for mut reader in read::ask(&caller, &statement, &query).await {
        loop {
            match reader.next().await {
                Some(Frame::Batch(batch)) => each(batch).await?,
                Some(Frame::End(_)) => break,
                Some(Frame::Failed(failure)) => return Err(failure),
                Some(other) => return Err(unexpected(&other)),
                None => return Err(broken_off()),
            }
        }
    }
    Ok(())
}

fn writes(
    worker: &Worker,
    (table, index): (&Collection, &Index),
    entries: &Collection,
    batch: &RecordBatch,
) -> Result<Vec<RowWrite>> {
    let facts = &worker.node.facts;
    let types: Vec<_> = entries.columns.iter().map(|c| c.data_type).collect();
    let columns = index.entry_columns();
    let indexed = columns.len();
    let mut writes = Vec::with_capacity(batch.num_rows());
    for at in 0..batch.num_rows() {
        let values = columns
            .iter()
            .enumerate()
            .map(|(c, of)| value_at(batch.column(c), at, &table.columns[*of].data_type));
        let Some(mut values) = index.entry(values.collect::<Result<_>>()?)? else {
            continue;
        };
        let key = key::of_all(&values)?;
        key::check_length(&key)?;
        let of = batch.column(indexed).as_binary::<i32>().value(at);
        values.push(Value::Bytea(of.to_vec()));
        writes.push(RowWrite {
            shard: key::shard_of(&key, facts.key_seed, facts.shards),
            key: key.into(),
            action: RowAction::Insert {
                row: row::encode(&values, &types)?.into(),
                on_conflict: OnConflict::Fail,
            },
        });
    }
    Ok(writes)
}

/// What a constraint says of rows that were there before it.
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

/// Writes rows of a collection that nobody knows yet, in as many commits as they need.
pub async fn autocommit(
    caller: &StatementContext,
    collection: CollectionId,
    mut writes: Vec<RowWrite>,
) -> Result<()> {
    let is_large = |write: &mut RowWrite| matches!(&write.action, RowAction::Insert { row, .. } if row.len() > ROW_BYTES_MAX);
    let large: Vec<RowWrite> = writes.extract_if(.., is_large).collect();
    for write in large {
        Box::pin(commit_large(caller, collection, write)).await?;
    }
    let (worker, dispatcher) = (&caller.worker, &caller.worker.dispatcher);
    let statement = &worker.system_statement(worker.node.clock.now());
    let all = dispatcher
        .scatter(writes)
        .run(Pace::Parallel, async |core, rows| {
            for rows in cut_writes(rows) {
                let op = Op::Write(WriteBatch {
                    collection,
                    rows,
                    returning: None,
                });
                let reader = dispatcher.send(core, statement, op).await;
                dispatcher.written(reader).await?;
            }
            Ok(())
        });
    all.await.map(drop)
}

/// Inserts a row that does not fit one frame of the log, by two-phase commit.
async fn commit_large(
    caller: &StatementContext,
    collection: CollectionId,
    write: RowWrite,
) -> Result<()> {
    let RowWrite {
        shard,
        key,
        action:
            RowAction::Insert {
                row,
                on_conflict: OnConflict::Fail,
            },
    } = write
    else {
        return Err(Failure::internal("a copied row that is no plain insert"));
    };
    let own = StatementContext {
        command: None,
        schema_versions: [].into(),
        actor: ActorId::SYSTEM,
        ..caller.clone()
    };
    let row = StagedRow {
        shard,
        key,
        expected: Expected::Absent,
        row: Some(row),
    };
    two_phase::unhindered(caller, two_phase::commit(own, collection, vec![row])).await?;
    // The outcome is logged in the background. The schema change must not end before that.
    let until = caller.worker.node.clock.now();
    let (dispatcher, statement) = (
        &caller.worker.dispatcher,
        caller.worker.system_statement(until),
    );
    dispatcher
        .done(
            dispatcher
                .send_to(shard, &statement, Op::WaitLogged { until })
                .await,
        )
        .await
}
