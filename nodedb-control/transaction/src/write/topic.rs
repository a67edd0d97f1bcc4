//! Writes and deletes the messages of topics.
//!
//! The messages of a transaction are appended just before its commit:
//!
//! 1. The rows of their partitions are advanced. Their locks order the commits of all publishers of a partition, and are
//!    held only for the commit. Topics are taken in the order of their ids, so publishers do not deadlock.
//! 2. These rows are read back, which gives the offsets.
//! 3. The messages are inserted. A topic has no indexes, constraints or triggers, so the pipeline is not needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{OnConflict, RowAction, RowWrite};
use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, DataType, Failure, Result, Value};

use super::{put_hidden, write_system};
use crate::catalog::system::{self, PARTITIONS};
use crate::catalog::topic::{Message, Partition};
use crate::execute::topic::{partitions_at, row_key};
use crate::persist::store;
use crate::transaction::StatementContext;
use crate::transaction::payments::pay_for_rows;

/// Messages that are encoded and sent before the worker's other tasks run.
const ROWS_AT_A_TIME: usize = 1024;

/// Adds its numbers to those of a row of `sys.partitions`.
#[derive(Debug)]
struct Advance(Partition);

impl RowRewrite for Advance {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        let types = [DataType::Int8; 4];
        let mut values = RowView::new(current)?.to_values(&types)?;
        for (value, by) in values[1..]
            .iter_mut()
            .zip([self.0.first, self.0.next, self.0.bytes])
        {
            *value = Value::Int8(system::integer(value)? + by);
        }
        Ok(Rewrite::Replace(row::encode(&values, &types)?))
    }
}

fn advance(topic: &Collection, partition: u16, by: Partition) -> Result<RowWrite> {
    store::row_rewrite(
        &system::part_key(topic.id, partition.into()),
        Arc::new(Advance(by)),
    )
}

/// Appends the messages that the caller's transaction has queued to their topics. The caller must commit the transaction
/// right afterwards.
pub fn append(context: &StatementContext) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let transaction = &context.require_command()?.transaction;
        crate::transaction::admission::admit(context, transaction).await?;
        pay_for_rows(context, transaction.deferred.messages.take_unpaid())?;
        for (id, messages) in transaction.deferred.messages.take() {
            // The transaction may have dropped the topic itself.
            if let Some(topic) = transaction.catalog().collection_by_id(id) {
                append_to(context, topic, messages).await?;
            }
        }
        Ok(())
    })
}

async fn append_to(
    context: &StatementContext,
    topic: &Collection,
    messages: Vec<Message>,
) -> Result<()> {
    let (worker, mut context) = (&context.worker, context.clone());
    let mut added = BTreeMap::<u16, Partition>::new();
    for message in &messages {
        let sum = added.entry(message.partition).or_default();
        sum.next += 1;
        sum.bytes += message.bytes() as i64;
    }
    let rows = added
        .iter()
        .map(|(partition, by)| advance(topic, *partition, *by));
    let command = context.require_command()?.again();
    write_system(&context, &command, PARTITIONS, rows.collect::<Result<_>>()?).await?;

    let command = command.again().at_newest();
    context.command = Some(command.clone());
    let (statement, _snapshot) = context.snapshot();
    let mut partitions = partitions_at(worker, &statement, topic).await?;
    for (partition, by) in added {
        let found = partitions.get_mut(usize::from(partition));
        found
            .ok_or_else(|| Failure::internal("a partition without its row"))?
            .next -= by.next;
    }

    let (types, now_us) = (topic.types(), worker.node.clock.time().unix_us());
    let mut inserts = messages.into_iter().map(|mut message| {
        let next = &mut partitions[usize::from(message.partition)].next;
        (message.offset, message.published_us) = (*next, now_us);
        *next += 1;
        let (shard, key) = row_key(worker, topic, message.partition, message.offset)?;
        let row = row::encode(&message.into_row(), &types)?.into();
        Ok(RowWrite {
            shard,
            key,
            action: RowAction::Insert {
                row,
                on_conflict: OnConflict::Fail,
            },
        })
    });
    while inserts.len() > 0 {
        let rows = inserts
            .by_ref()
            .take(ROWS_AT_A_TIME)
            .collect::<Result<_>>()?;
        put_hidden(&context, &command, topic.id, rows).await?;
    }
    Ok(())
}

/// Deletes messages from the beginning of a topic's partition, in the caller's transaction. `oldest` lists the messages
/// to delete.
pub fn trim<'a>(
    context: &'a StatementContext,
    topic: &'a Collection,
    partition: u16,
    oldest: &'a [Message],
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (command, mut rows, mut by) =
            (context.require_command()?, Vec::new(), Partition::default());
        for message in oldest {
            let (shard, key) = row_key(&context.worker, topic, partition, message.offset)?;
            rows.push(store::deletion(shard, key));
            by.first += 1;
            by.bytes -= message.bytes() as i64;
        }
        put_hidden(context, command, topic.id, rows).await?;
        // Last, so that publishers wait only for the commit.
        write_system(
            context,
            command,
            PARTITIONS,
            vec![advance(topic, partition, by)?],
        )
        .await
        .map(drop)
    })
}
