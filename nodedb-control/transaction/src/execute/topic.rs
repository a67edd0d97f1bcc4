//! Reads the messages of a topic by their offsets. Offsets are dense, so each read is a list of keys.

use std::ops::Range;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::plan::{Get, OutputColumn};
use nodedb_bridge::request::{Op, Statement};
use nodedb_expr::name::denied;
use nodedb_query::restricted::closed;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::limits::GROUP_BATCH_BYTES;
use nodedb_types::{Collection, Failure, Result, ShardId, SqlState, Value, key};

use crate::catalog::topic::{COLUMNS, Message, Partition};
use crate::catalog::{Snapshot, system};
use crate::node::Worker;
use crate::persist::parts;

/// Bytes that one request asks for, judging by the average message.
const REQUEST_BYTES: i64 = 1 << 20;
const REQUEST_ROWS_MAX: i64 = 1024;

/// Fails with 42501 unless the role has this privilege on the whole topic, and may use its schema.
pub fn check_privilege(
    catalog: &Snapshot,
    who: &Authority,
    topic: &Collection,
    privilege: Privilege,
) -> Result<()> {
    if topic.access.is_closed(Part::Whole, who) {
        return Err(closed("topic", &topic.name));
    }
    let name = topic.name.schema();
    if let Some(schema) = catalog.schema(name)
        && !schema
            .access
            .allows(ObjectKind::Schema, who)
            .has(Privilege::Usage)
    {
        return Err(denied("schema", name));
    }
    if topic.access.allows(ObjectKind::Table, who).has(privilege) {
        Ok(())
    } else {
        Err(denied("topic", &topic.name))
    }
}

pub fn may_read(catalog: &Snapshot, who: &Authority, topic: &Collection) -> Result<()> {
    check_privilege(catalog, who, topic, Privilege::Select)
}

/// Reads the current range of retained offsets for each partition of a topic.
pub async fn partitions(worker: &Worker, topic: &Collection) -> Result<Vec<Partition>> {
    let snapshot = worker.slot.acquire();
    partitions_at(worker, &worker.system_statement(snapshot.snapshot()), topic).await
}

/// Reads the range of message offsets that each partition of a topic retains, at the MVCC snapshot of `statement`.
/// Returns an empty list if that snapshot is older than the topic.
pub fn partitions_at<'a>(
    worker: &'a Worker,
    statement: &'a Arc<Statement>,
    topic: &'a Collection,
) -> LocalBoxFuture<'a, Result<Vec<Partition>>> {
    Box::pin(async move {
        let rows = parts::rows(worker, statement, system::PARTITIONS, topic.id).await?;
        rows.iter().map(|row| Partition::read(row)).collect()
    })
}

/// Reads at most `limit` messages of a partition from `offset` on, at a new snapshot. Fails with 55000 if retention has
/// deleted that offset.
pub async fn read(
    worker: &Worker,
    claimant: Claimant,
    topic: &Collection,
    partition: u16,
    offset: i64,
    limit: u64,
) -> Result<Vec<Message>> {
    let snapshot = worker.slot.acquire();
    let statement = worker.statement_for(claimant, snapshot.snapshot());
    let all = partitions_at(worker, &statement, topic).await?;
    let Some(retained) = all.get(usize::from(partition)) else {
        return Ok(Vec::new());
    };
    let offsets = offset..offset.saturating_add_unsigned(limit);
    read_at(worker, &statement, topic, (partition, retained), offsets).await
}

/// Fails with 55000 if retention has deleted the topic's message at `offset` in `partition`. `retained` is the range of
/// offsets that this partition still holds.
pub fn check_retained(
    topic: &Collection,
    (partition, retained): (u16, &Partition),
    offset: i64,
) -> Result<()> {
    if offset >= retained.first {
        return Ok(());
    }
    let message = format!(
        "offsets {offset} to {} of partition {partition} of topic \"{}\" are no longer retained",
        retained.first - 1,
        topic.name
    );
    Err(Failure::new(
        SqlState::ObjectNotInPrerequisiteState,
        message,
    ))
}

/// Reads the messages in the range `offsets` from one partition of a topic. It stops early once it has read about
/// [`GROUP_BATCH_BYTES`] bytes. `retained` says which offsets the partition holds. The caller must have read it at the
/// same MVCC snapshot, that of `statement`.
pub fn read_at<'a>(
    worker: &'a Worker,
    statement: &'a Arc<Statement>,
    topic: &'a Collection,
    (partition, retained): (u16, &'a Partition),
    offsets: Range<i64>,
) -> LocalBoxFuture<'a, Result<Vec<Message>>> {
    Box::pin(async move {
        check_retained(topic, (partition, retained), offsets.start)?;
        let average = retained.bytes / (retained.next - retained.first).max(1);
        let step = (REQUEST_BYTES / average.max(1)).clamp(1, REQUEST_ROWS_MAX);
        let (mut from, end) = (offsets.start, offsets.end.min(retained.next));
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while from < end && bytes < GROUP_BATCH_BYTES {
            let to = end.min(from + step);
            for message in fetch(worker, statement, topic, partition, from..to).await? {
                if bytes < GROUP_BATCH_BYTES {
                    bytes += size_of::<Message>() + message.bytes();
                    messages.push(message);
                }
            }
            from = to;
        }
        Ok(messages)
    })
}

/// Returns the shard and the encoded key of the row that stores a topic's message at `offset` in `partition`.
pub fn row_key(
    worker: &Worker,
    topic: &Collection,
    partition: u16,
    offset: i64,
) -> Result<(ShardId, Box<[u8]>)> {
    let key = key::of_all(&[Value::Int4(partition.into()), Value::Int8(offset)])?;
    let config = &worker.node.config;
    Ok((
        topic.shard_of(&key, config.key_seed, config.shards),
        key.into(),
    ))
}

async fn fetch(
    worker: &Worker,
    statement: &Arc<Statement>,
    topic: &Collection,
    partition: u16,
    offsets: Range<i64>,
) -> Result<Vec<Message>> {
    let dispatcher = &worker.dispatcher;
    let keys = offsets
        .clone()
        .map(|offset| row_key(worker, topic, partition, offset));
    let output: Arc<[OutputColumn]> = (0..COLUMNS.len()).map(OutputColumn::Column).collect();
    let mut readers = Vec::new();
    for (core, keys) in dispatcher.scatter(keys.collect::<Result<Vec<_>>>()?) {
        let get = Get {
            collection: topic.id,
            keys,
            filter: None,
            output: output.clone(),
        };
        readers.push(dispatcher.send(core, statement, Op::Get(get)).await);
    }
    let mut messages = Vec::new();
    for reader in readers {
        for row in parts::values(&dispatcher.batches(reader).await?, &topic.types())? {
            messages.push(Message::from_row(row)?);
        }
    }
    if messages.len() as i64 != offsets.end - offsets.start {
        let message = format!("messages of topic \"{}\" are missing", topic.name);
        return Err(Failure::new(SqlState::DataCorrupted, message));
    }
    messages.sort_unstable_by_key(|message| message.offset);
    Ok(messages)
}
