//! `PUBLISH`, and the background job that deletes the messages that a topic no longer retains.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::account::MemoryAccount;
use nodedb_bridge::share::Claimant;
use nodedb_sql::build::cache_key;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::topic::Publish;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_types::access::Privilege;
use nodedb_types::limits::TOPIC_MESSAGE_BYTES_MAX;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, RelationName, Result, SqlState, Value, json, text,
};
use tokio::sync::watch;

use super::Session;
use super::execution::{Execution, Tag};
use crate::background::{BackgroundJob, JobContext};
use crate::catalog::topic::{Message, Partition, Topic};
use crate::execute::topic;
use crate::node::Worker;
use crate::node::activity::Origin;
use crate::node::cancel::Deadline;
use crate::node::plans::Prepared;
use crate::persist::parts;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext};
use crate::write;

/// A topic is looked at when a hundredth of its retention has passed, within these bounds.
const PAUSE_US_MIN: i128 = 1_000_000;
const PAUSE_US_MAX: i128 = 60_000_000;
/// Messages that one transaction deletes.
const DELETED_AT_A_TIME: u64 = 4096;

/// A handle for publishing to one topic. It queues the messages until the transaction commits.
pub(super) struct Publisher {
    account: Arc<MemoryAccount>,
    command: Command,
    id: CollectionId,
    topic: Topic,
}

impl Publisher {
    /// Queues a message for the commit. `value` is NULL, JSON, or JSON text. Fails with 54000 if the message is too large.
    pub fn publish(&self, key: Value, value: Value) -> Result<()> {
        let key = (!key.is_null()).then(|| {
            let mut shown = String::new();
            text::format(&key, &mut shown);
            shown
        });
        let value = match value {
            Value::Null => None,
            Value::Jsonb(value) => Some(value),
            other => {
                let mut shown = String::new();
                text::format(&other, &mut shown);
                check_size(shown.len())?;
                Some(json::canonical(&shown)?)
            }
        };
        // Messages without a key stay together, so those of one transaction keep their order.
        let transaction = &self.command.transaction;
        let own = transaction.id.0.to_le_bytes();
        let partition = self
            .topic
            .partition_of(key.as_ref().map_or(&own[..], String::as_bytes));
        let message = Message {
            partition,
            offset: 0,
            key,
            value,
            published_us: 0,
        };
        check_size(message.bytes())?;
        transaction.deferred.messages.push(
            &self.account,
            self.command.transaction_ref.command,
            self.id,
            message,
        )
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes <= TOPIC_MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("message is too large: {bytes} bytes, the maximum is {TOPIC_MESSAGE_BYTES_MAX}");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

impl Session {
    /// Creates a statement context that can write in the open transaction. It always begins a new command, even inside a
    /// non-volatile function.
    pub(super) fn writing_context(&self, deadline: &Deadline) -> Result<StatementContext> {
        let mut context = self.statement_context([].into(), deadline);
        context.command = Some(context.require_command()?.again().at_newest());
        Ok(context)
    }

    /// Returns a publisher for a topic, and locks the topic against `DROP` and `ALTER` until the transaction ends. Fails
    /// with 42501 without the `INSERT` privilege.
    pub(super) async fn publisher(
        &self,
        name: &RelationName,
        deadline: &Deadline,
    ) -> Result<Publisher> {
        let context = self.writing_context(deadline)?;
        let mut locked = None;
        loop {
            let catalog = self.catalog();
            let found = catalog.require(name)?;
            let topic = Topic::require(found)?;
            topic::check_privilege(&catalog, &self.who(), found, Privilege::Insert)?;
            if locked.replace(found.id) == Some(found.id) {
                let command = context.require_command()?.clone();
                return Ok(Publisher {
                    account: self.account(),
                    command,
                    id: found.id,
                    topic,
                });
            }
            table::share(&context, found.id).await?;
        }
    }

    pub(super) async fn run_publish(
        &mut self,
        prepared: &Prepared,
        publish: &Publish,
        parameters: &Arc<[Value]>,
        deadline: &Deadline,
    ) -> Result<Execution> {
        let name = self.catalog().relation(&publish.topic)?;
        let query = Statement::Sql(Box::new(publish.messages.clone()));
        let query = Arc::new(Parsed::new(&cache_key(&publish.messages), query));
        let query = self.prepare_part(&query, prepared).await?;
        let types: Vec<DataType> = query
            .columns
            .iter()
            .flat_map(|all| all.iter())
            .map(|c| c.data_type)
            .collect();
        let ([value] | [_, value]) = &types[..] else {
            let message = "the query of PUBLISH must return a value, or a key and a value";
            return Err(Failure::new(SqlState::SyntaxError, message));
        };
        if !matches!(value, DataType::Text(_)) && !value.name().starts_with("json") {
            let message = format!(
                "the value of a message must be of type jsonb, not {}",
                value.name()
            );
            return Err(
                Failure::new(SqlState::DatatypeMismatch, message).with_hint("Use to_jsonb().")
            );
        }
        let run = async |session: &mut Session, _| {
            // Before the query, which may have effects.
            let mut publisher = session.publisher(&name, deadline).await?;
            let mut rows =
                Box::pin(session.run_counted(&query, parameters, deadline.clone())).await?;
            // The routines of the query have run by now. Messages are queued in the order of their commands.
            publisher.command = publisher.command.again();
            let mut count = 0;
            while let Some(batch) = rows.next().await? {
                for mut row in parts::values(&[batch], &types)? {
                    let value = row.pop().unwrap_or(Value::Null);
                    publisher.publish(row.pop().unwrap_or(Value::Null), value)?;
                    count += 1;
                    if count % parts::ROWS_AT_A_TIME as u64 == 0 {
                        session.pace(deadline).await?;
                    }
                }
            }
            Ok(Execution::done(Tag::Changed("PUBLISH", count)))
        };
        self.in_transaction(deadline, run).await
    }
}

/// What the job knows of a topic.
struct Visited {
    topic: Topic,
    /// When its times are checked next, in microseconds since 1970.
    due_us: i64,
    /// Its size is only checked after a commit.
    news: watch::Receiver<()>,
}

/// The background job that deletes the messages that topics no longer retain.
#[derive(Default)]
pub struct TopicRetention {
    visited: HashMap<CollectionId, Visited>,
}

impl BackgroundJob for TopicRetention {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let node = &context.worker.node;
            let (catalog, now_us) = (context.worker.catalog.load(), node.clock.time().unix_us());
            let current = |id: &CollectionId| Topic::of(catalog.collection_by_id(*id)?);
            self.visited
                .retain(|id, known| current(id) == Some(known.topic));
            for table in catalog
                .all_collections()
                .take_while(|_| !context.must_stop())
            {
                let Some(topic) = Topic::of(table)
                    .filter(|t| t.retention.is_some() || t.retention_bytes.is_some())
                else {
                    continue;
                };
                let new = || Visited {
                    topic,
                    due_us: i64::MIN,
                    news: node.topics.subscribe(table.id),
                };
                let known = self.visited.entry(table.id).or_insert_with(new);
                let has_grown =
                    topic.retention_bytes.is_some() && known.news.borrow_and_update().has_changed();
                if now_us < known.due_us && !has_grown {
                    continue;
                }
                let pause_us = topic
                    .retention
                    .map_or(PAUSE_US_MAX, |time| time.span() / 100);
                known.due_us = now_us + pause_us.clamp(PAUSE_US_MIN, PAUSE_US_MAX) as i64;
                if let Err(failure) = trim_all(context, table, topic, now_us).await {
                    tracing::warn!(topic = %table.name, "could not delete old messages: {failure}");
                }
            }
            Ok(())
        })
    }
}

async fn trim_all(
    context: &JobContext,
    table: &Arc<Collection>,
    topic: Topic,
    now_us: i64,
) -> Result<()> {
    let worker = &context.worker;
    let is_old = |message: &Message| {
        topic
            .retention
            .is_some_and(|time| i128::from(now_us - message.published_us) > time.span())
    };
    for (
        partition,
        Partition {
            mut first,
            mut bytes,
            next,
        },
    ) in (0..).zip(topic::partitions(worker, table).await?)
    {
        // Most visits find nothing, so the first read is of one message.
        let mut limit = 1;
        while first < next && !context.must_stop() {
            let mut oldest = topic::read(
                worker,
                Claimant::Superuser,
                table,
                partition,
                first,
                limit.min((next - first) as u64),
            )
            .await?;
            let read = oldest.len();
            let kept = oldest.iter().position(|message| {
                let goes = is_old(message)
                    || topic
                        .retention_bytes
                        .is_some_and(|most| bytes as u64 > most);
                bytes -= if goes { message.bytes() as i64 } else { 0 };
                !goes
            });
            oldest.truncate(kept.unwrap_or(read));
            if oldest.is_empty()
                || !delete(worker, table, partition, &oldest).await?
                || kept.is_some()
            {
                break;
            }
            (first, limit) = (first + read as i64, (limit * 64).min(DELETED_AT_A_TIME));
        }
    }
    Ok(())
}

/// Returns false if the topic has another definition by now.
async fn delete(
    worker: &Rc<Worker>,
    topic: &Arc<Collection>,
    partition: u16,
    oldest: &[Message],
) -> Result<bool> {
    let mut session = Session::of_node(worker, Origin::default())?;
    session.begin_block(Modes {
        isolation: Some(Isolation::ReadCommitted),
        is_read_only: None,
        is_deferrable: None,
    })?;
    let context = session.statement_context([].into(), &session.deadline());
    table::share(&context, topic.id).await?;
    if session.catalog().collection_by_id(topic.id) != Some(topic) {
        return Ok(false);
    }
    write::topic::trim(&context, topic, partition, oldest).await?;
    session.commit_block().await.map(|()| true)
}
