//! The background job that deletes the messages that a topic no longer retains.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::share::Claimant;
use nodedb_control::session::Session;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::topic::{Message, Partition, Topic};
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::write;
use nodedb_types::{Collection, CollectionId, Result};
use tokio::sync::watch;

/// A topic is looked at when a hundredth of its retention has passed, within these bounds.
const PAUSE_US_MIN: i128 = 1_000_000;

const PAUSE_US_MAX: i128 = 60_000_000;

/// Messages that one transaction deletes.
const DELETED_AT_A_TIME: u64 = 4096;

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
                // The wall clock may have been set back.
                let is_early =
                    now_us < known.due_us && known.due_us <= now_us + PAUSE_US_MAX as i64;
                if is_early && !has_grown {
                    continue;
                }
                let pause_us = topic
                    .retention
                    .map_or(PAUSE_US_MAX, |time| time.span() / 100);
                known.due_us = now_us + pause_us.clamp(PAUSE_US_MIN, PAUSE_US_MAX) as i64;
                if let Err(failure) = trim_all(context, table, topic).await {
                    Author::of_owner(table.access.owner).logs(|| {
                        tracing::warn!(
                            topic = %table.name,
                            "could not delete old messages: {failure}"
                        );
                    });
                }
            }
            Ok(())
        })
    }
}

async fn trim_all(context: &JobContext, table: &Arc<Collection>, topic: Topic) -> Result<()> {
    let worker = &context.worker;
    let age_us = topic.retention.map_or(0, |time| time.span_max());
    let now_us = worker.node.clock.settled_us(age_us);
    let is_old = |message: &Message| {
        topic.retention.is_some_and(|time| {
            i128::from(now_us) - i128::from(message.published_us) > time.span_max()
        })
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
