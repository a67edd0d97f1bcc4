//! The background job that finds the lag of consumer groups, for `SHOW CONSUMERS` and the metrics.
//!
//! A group has no task of its own, and may have no members. The job reads its rows only after something has happened.

use std::collections::HashMap;

use futures::future::LocalBoxFuture;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::group::{Group, Position, Source};
use nodedb_transaction::catalog::system::GROUP_POSITIONS;
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::consumers::State;
use nodedb_transaction::persist::parts;
use nodedb_types::{CollectionId, CommitTs, Failure, Result};
use tokio::sync::watch;

use super::IDLE_MOVE_US;

/// A group that is behind, or reads a stream, is looked at again after this time.
const AGAIN_US: i64 = 10_000_000;

#[derive(Default)]
struct Seen {
    news: Option<watch::Receiver<()>>,
    /// The version of the catalog, and the events that members had taken.
    counts: (u64, u64),
    due_us: i64,
}

#[derive(Default)]
pub struct GroupProgress {
    seen: HashMap<CollectionId, Seen>,
}

impl BackgroundJob for GroupProgress {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let node = &context.worker.node;
            let (catalog, mut before) = (
                context.worker.catalog.load(),
                std::mem::take(&mut self.seen),
            );
            for group in catalog.all_groups().take_while(|_| !context.must_stop()) {
                let seen = self
                    .seen
                    .entry(group.id)
                    .or_insert(before.remove(&group.id).unwrap_or_default());
                let (status, now_us) = (
                    node.sessions.consumers.of(group.id),
                    node.clock.time().unix_us(),
                );
                let mut has_news = false;
                if let Source::Topic(id) = group.source {
                    has_news = seen
                        .news
                        .get_or_insert_with(|| node.topics.subscribe(id))
                        .borrow_and_update()
                        .has_changed();
                }
                let counts = (catalog.version(), status.progress().events);
                if std::mem::replace(&mut seen.counts, counts) == counts
                    && !has_news
                    && now_us < seen.due_us
                {
                    continue;
                }
                // The topic may have been dropped meanwhile.
                let Ok((state, commit_ts, gap)) = measure(&context.worker, group).await else {
                    continue;
                };
                let is_settled = state == State::Waiting && seen.news.is_some();
                seen.due_us = if is_settled {
                    i64::MAX
                } else {
                    now_us + AGAIN_US
                };
                status.update(|progress| {
                    (progress.state, progress.position.commit_ts) = (state, commit_ts);
                    progress.error = gap.or(progress.error.take());
                });
            }
            Ok(())
        })
    }
}

/// The state of a group, the time of the oldest message that it has not consumed, and the range that it has lost.
async fn measure(worker: &Worker, group: &Group) -> Result<(State, CommitTs, Option<Failure>)> {
    let snapshot = worker.slot.acquire();
    let (statement, now) = (
        worker.system_statement(snapshot.snapshot()),
        snapshot.snapshot(),
    );
    let rows = parts::rows(worker, &statement, GROUP_POSITIONS, group.id).await?;
    let positions = rows
        .iter()
        .map(|row| Position::read(row))
        .collect::<Result<Vec<_>>>()?;
    let catalog = worker.catalog.load();
    let table = match group.source {
        Source::Topic(id) => catalog.collection_by_id(id),
        Source::Stream(_) => None,
    };
    let Some(table) = table else {
        // Members move the position also without events, so an old one means that they are behind or gone.
        let next = CommitTs(positions.first().map_or(0, |position| position.next as u64));
        let age_us = worker.node.clock.time().unix_us() - next.unix_ms() as i64 * 1000;
        return Ok((
            if age_us > 2 * IDLE_MOVE_US {
                State::Running
            } else {
                State::Waiting
            },
            next,
            None,
        ));
    };
    let mut oldest_us = None::<i64>;
    let retained = topic::partitions_at(worker, &statement, table).await?;
    for ((partition, position), retained) in (0..).zip(positions).zip(&retained) {
        if let Err(gap) = topic::check_retained(table, (partition, retained), position.next) {
            return Ok((State::Stopped, CommitTs(0), Some(gap)));
        }
        let next = topic::read_at(
            worker,
            &statement,
            table,
            (partition, retained),
            position.next..position.next + 1,
        )
        .await?;
        oldest_us = next
            .iter()
            .map(|message| message.published_us)
            .chain(oldest_us)
            .min();
    }
    Ok(match oldest_us {
        Some(us) => (State::Running, CommitTs((us as u64 / 1000) << 16), None),
        None => (State::Waiting, now, None),
    })
}
