//! The events of a consumer's tables, merged in commit order.
//!
//! Within a commit they are ordered by feed, and then as the event plane gives them. That order is the same after a
//! restart, so a position only has to count them.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::event::WriteEvent;
use nodedb_bridge::leaf_set::LeafSet;
use nodedb_bridge::port::{EventPosition, FeedPage, FeedRequest, TableEvent};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::{self, Definition, Position};
use nodedb_transaction::catalog::stream_history::{Effect, FIRST_NUMBER, leaves_before};
use nodedb_transaction::node::Worker;
use nodedb_transaction::shutdown;
use nodedb_types::limits::{CONSUMER_BATCH_BYTES, CONSUMER_BATCH_EVENTS};
use nodedb_types::row::RowView;
use nodedb_types::schema::Stream;
use nodedb_types::{
    Collection, CollectionId, CommitTs, Failure, Result, SqlState, Value, threshold,
};

use super::{Batch, Source, dropped};

/// A row change in one of the tables that a consumer reads. Row policies have not been applied to it.
pub struct TableChange {
    /// The index of the changed table in the consumer's list of tables.
    pub feed: usize,
    pub commit_ts: CommitTs,
    /// The table's definition as of the commit that made the change.
    pub table: Arc<Collection>,
    pub what: Changed,
}

pub enum Changed {
    /// The rows have the layout of [`TableChange::table`], also those of a partition.
    Row(WriteEvent),
    Table(TableEvent),
    /// See [`Effect::Expired`].
    Expired(i64),
}

impl TableChange {
    /// Decodes the old or the new row image of this change into column values.
    pub fn values(&self, image: &Option<Arc<[u8]>>) -> Result<Option<Vec<Value>>> {
        let decode = |row: &[u8]| RowView::new(row)?.to_values(&self.table.types());
        image.as_deref().map(decode).transpose()
    }

    fn bytes(&self) -> usize {
        let Changed::Row(event) = &self.what else {
            return 0;
        };
        [&event.before, &event.after]
            .into_iter()
            .flatten()
            .map(|row| row.len())
            .sum()
    }
}

pub struct Feeds {
    /// One for each feed, from the first read on.
    cursors: Vec<Cursor>,
    /// After the last event that was taken from the cursors.
    at: Position,
    /// Events of that commit which were applied before this source was opened.
    done: u64,
}

struct Cursor {
    feed: usize,
    /// What was read last.
    collections: Arc<[CollectionId]>,
    /// Their layouts, with the version of the catalog and the number of passed entries that they were found for.
    leaves: Option<((u64, usize), Rc<LeafSet>)>,
    ready: VecDeque<TableChange>,
    /// Where the next page begins.
    next: EventPosition,
    /// `collections` have no events from `next` to this commit.
    quiet_before: CommitTs,
}

impl Feeds {
    pub fn new(from: Position) -> Feeds {
        Feeds {
            cursors: Vec::new(),
            at: Position::at(from.commit_ts),
            done: from.number,
        }
    }

    fn move_to(&mut self, commit_ts: CommitTs) {
        if commit_ts > self.at.commit_ts {
            (self.at, self.done) = (Position::at(commit_ts), 0);
        }
    }
}

impl Source for Feeds {
    type Event = TableChange;

    async fn read(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
    ) -> Result<Batch<TableChange>> {
        let node = &worker.node;
        let now = node.clock.now();
        for feed in consumer::feeds(&worker.catalog.load(), consumer.id) {
            node.stream_commits.published(feed.id, now).await;
        }
        let catalog = worker.catalog.load();
        let feeds = consumer::feeds(&catalog, consumer.id);
        if self.cursors.is_empty() {
            let cursor = |(at, feed): (usize, &Arc<Stream>)| Cursor {
                feed: at,
                collections: catalog.tree_of(feed.collection).into(),
                leaves: None,
                ready: VecDeque::new(),
                next: EventPosition::at(self.at.commit_ts.max(CommitTs(feed.created.0 + 1))),
                quiet_before: CommitTs(0),
            };
            self.cursors = feeds.iter().enumerate().map(cursor).collect();
        }
        if feeds.is_empty() || feeds.len() != self.cursors.len() {
            return Err(dropped(consumer.id));
        }
        let before = CommitTs(now.0 + 1);
        let (mut batch, mut bytes) = (Batch::default(), 0);
        while let Some((commit_ts, at)) = self.cursors.iter().map(|c| (c.lowest(), c.feed)).min() {
            // A batch that is half full ends with its commit, so that only large commits are divided.
            let share = if commit_ts > self.at.commit_ts { 2 } else { 1 };
            self.move_to(commit_ts.min(before));
            let is_full = batch.events.len() >= threshold(CONSUMER_BATCH_EVENTS, 4) / share
                || bytes >= CONSUMER_BATCH_BYTES / share;
            if commit_ts >= before || is_full {
                break;
            }
            let cursor = &mut self.cursors[at];
            let Some(change) = cursor.ready.pop_front() else {
                cursor.fetch(worker, &catalog, &feeds[at], before).await?;
                continue;
            };
            self.at.number += 1;
            if self.at.number > self.done {
                bytes += change.bytes();
                batch.events.push(change);
                batch.positions.push(self.at.clone());
            }
        }
        batch.end = self.at.clone();
        Ok(batch)
    }

    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()> {
        let collections = self
            .cursors
            .iter()
            .flat_map(|cursor| cursor.collections.iter().copied())
            .collect();
        let from = self.at.commit_ts;
        let page = ask(worker, FeedRequest::Wait { collections, from }).await?;
        for cursor in &mut self.cursors {
            cursor.quiet_before = page.next.commit_ts;
        }
        Ok(())
    }
}

impl Cursor {
    /// No further event of the feed lies below this commit.
    fn lowest(&self) -> CommitTs {
        self.ready
            .front()
            .map_or(self.next.commit_ts, |change| change.commit_ts)
    }

    /// Reads the next page, within one version of the table.
    async fn fetch(
        &mut self,
        worker: &Worker,
        catalog: &Snapshot,
        feed: &Stream,
        before: CommitTs,
    ) -> Result<()> {
        let (history, from) = (catalog.history(feed.id), self.next);
        if let Some(oldest) = history.first()
            && oldest.number > FIRST_NUMBER
            && from.commit_ts < oldest.commit_ts
        {
            let failure = Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                "the consumer is too far behind: the table's changes are no longer retained",
            );
            return Err(
                failure.with_detail(format!("The oldest position is {}.", oldest.commit_ts))
            );
        }
        let passed = history.partition_point(|entry| entry.commit_ts <= from.commit_ts);
        let present = catalog.collection_by_id(feed.collection);
        let present = present.ok_or_else(|| Failure::internal("a feed without its table"))?;
        let (table, until) = match history.get(passed) {
            Some(end) => (&end.before, before.min(end.commit_ts)),
            None => (present, before),
        };
        let version = (catalog.version(), passed);
        self.leaves.take_if(|(known, _)| *known != version);
        let (_, leaves) = self.leaves.get_or_insert_with(|| {
            let leaves = leaves_before(catalog.leaves_of(present), &history[passed..]);
            (version, Rc::new(leaves))
        });
        let leaves = leaves.clone();
        let collections = leaves.ids();
        let page = if collections == self.collections && from.commit_ts < self.quiet_before {
            FeedPage {
                batches: Vec::new(),
                next: EventPosition::at(self.quiet_before.min(until)),
            }
        } else {
            (self.collections, self.quiet_before) = (collections.clone(), CommitTs(0));
            ask(
                worker,
                FeedRequest::Page {
                    collections,
                    from,
                    until,
                },
            )
            .await?
        };
        let change = |commit_ts, what| TableChange {
            feed: self.feed,
            commit_ts,
            table: table.clone(),
            what,
        };
        let begun_by = history[..passed]
            .last()
            .filter(|entry| from == EventPosition::at(entry.commit_ts));
        let first = begun_by.and_then(|entry| match entry.effect {
            Effect::None => None,
            Effect::Expired(before_us) => Some(Changed::Expired(before_us)),
            Effect::Table(event) => Some(Changed::Table(event)),
        });
        self.ready
            .extend(first.map(|what| change(from.commit_ts, what)));
        for event in page.batches.iter().flat_map(|batch| &batch.events) {
            if let Some(leaf) = leaves.get(event.collection) {
                let row = Changed::Row(if table.is_partitioned() {
                    leaf.converted(table, event)?
                } else {
                    event.clone()
                });
                self.ready.push_back(change(event.commit_ts, row));
            }
        }
        self.next = page.next;
        Ok(())
    }
}

pub(crate) async fn ask(worker: &Worker, request: FeedRequest) -> Result<FeedPage> {
    let plane = worker.node.streams.get().ok_or_else(|| {
        Failure::new(
            SqlState::CannotConnectNow,
            "events are not served by this node",
        )
    })?;
    plane
        .feed(request)?
        .await
        .unwrap_or_else(|_| Err(shutdown::stopping()))
}
