//! The events of a webhook: those of a change stream or a topic, as its owner may read them.
//!
//! Reading goes in rounds. A round covers what was committed when it began, and may take many batches.

use std::collections::VecDeque;
use std::rc::Rc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::port::FeedRequest;
use nodedb_transaction::catalog::consumer::{Definition, Position};
use nodedb_transaction::catalog::group;
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::Worker;
use nodedb_types::limits::CONSUMER_BATCH_BYTES;
use nodedb_types::{CollectionId, CommitTs, Result, StreamId};
use tokio::sync::watch;

use crate::consumer::{Batch, Source, dropped, feeds, session_of};
use crate::stream::changes::{Change, Changes};
use crate::webhook;

pub struct Outgoing {
    /// The event's commit timestamp. For a message of a topic, it is the time of publishing, converted to a commit
    /// timestamp.
    pub commit_ts: CommitTs,
    pub json: String,
}

pub struct Reader {
    /// After the last event that was read.
    at: Position,
    /// The round covers the commits below this.
    round_end: CommitTs,
    stream: Option<StreamRound>,
    /// The tables of the stream.
    tables: Vec<CollectionId>,
    /// The offsets at which the round of a topic ends.
    topic: Option<Vec<i64>>,
    published: Option<watch::Receiver<()>>,
}

struct StreamRound {
    rows: Changes,
    ready: VecDeque<Change>,
    /// Privileges and policies are those of this version of the catalog.
    catalog_version: u64,
}

/// A batch that is being filled.
struct Filling {
    batch: Batch<Outgoing>,
    events_max: usize,
    bytes: usize,
}

impl Filling {
    fn is_full(&self) -> bool {
        self.batch.events.len() >= self.events_max || self.bytes >= CONSUMER_BATCH_BYTES
    }

    fn push(&mut self, event: Outgoing, after: &Position) {
        self.bytes += event.json.len();
        self.batch.events.push(event);
        self.batch.positions.push(after.clone());
    }
}

impl Source for Reader {
    type Event = Outgoing;

    async fn read(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
    ) -> Result<Batch<Outgoing>> {
        let webhook = webhook::definition(&worker.catalog.load(), consumer.id)?;
        let mut filling = Filling {
            batch: Batch::default(),
            events_max: webhook.options.batch_size as usize,
            bytes: 0,
        };
        loop {
            let is_new_round = self.stream.is_none() && self.topic.is_none();
            match webhook.source {
                group::Source::Stream(id) => {
                    self.read_stream(worker, consumer, id, &mut filling).await?
                }
                group::Source::Topic(id) => {
                    self.read_topic(worker, consumer, id, &mut filling).await?
                }
            }
            // The empty rest of an old round does not mean that there are no events.
            if is_new_round || !filling.batch.events.is_empty() {
                filling.batch.end = self.at.clone();
                return Ok(filling.batch);
            }
        }
    }

    async fn wait(&mut self, worker: &Rc<Worker>) -> Result<()> {
        if let Some(published) = &mut self.published {
            // It fails only without a sender, and the node has the sender.
            let _ = published.changed().await;
            return Ok(());
        }
        let (collections, from) = (self.tables.clone(), self.at.commit_ts);
        feeds::ask(worker, FeedRequest::Wait { collections, from })
            .await
            .map(drop)
    }
}

impl Reader {
    pub fn new(at: Position) -> Reader {
        Reader {
            at,
            round_end: CommitTs(0),
            stream: None,
            tables: Vec::new(),
            topic: None,
            published: None,
        }
    }

    async fn open_stream(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
        id: StreamId,
    ) -> Result<StreamRound> {
        let catalog = worker.catalog.load();
        let stream = catalog
            .all_streams()
            .find(|stream| stream.id == id)
            .ok_or_else(|| dropped(consumer.id))?;
        self.tables = catalog
            .captured(&stream.name)
            .iter()
            .flat_map(|one| catalog.tree_of(one.table.id))
            .collect();
        self.round_end = CommitTs(worker.node.clock.now().0 + 1);
        let session = session_of(worker, consumer)?;
        Ok(StreamRound {
            rows: Changes::open(&session, &stream.name, Some(self.at.commit_ts), None).await?,
            ready: VecDeque::new(),
            catalog_version: catalog.version(),
        })
    }

    async fn read_stream(
        &mut self,
        worker: &Rc<Worker>,
        consumer: &Definition,
        id: StreamId,
        to: &mut Filling,
    ) -> Result<()> {
        let mut round = match self.stream.take() {
            Some(round) if round.catalog_version == worker.catalog.version() => round,
            _ => self.open_stream(worker, consumer, id).await?,
        };
        while !to.is_full() {
            let Some(event) = round.ready.pop_front() else {
                let Some(piece) = round.rows.next().await.transpose()? else {
                    let after_last = CommitTs(self.at.commit_ts.0 + u64::from(self.at.number > 0));
                    self.at = Position::at(self.round_end.max(after_last));
                    return Ok(());
                };
                round.ready = piece.into();
                continue;
            };
            let (commit_ts, number) = (event.commit_ts, event.number());
            if (commit_ts, number) > (self.at.commit_ts, self.at.number) {
                (self.at.commit_ts, self.at.number) = (commit_ts, number);
                let json = event.json();
                to.push(Outgoing { commit_ts, json }, &self.at);
            }
        }
        self.stream = Some(round);
        Ok(())
    }

    async fn read_topic(
        &mut self,
        worker: &Worker,
        consumer: &Definition,
        id: CollectionId,
        to: &mut Filling,
    ) -> Result<()> {
        let (node, catalog) = (&worker.node, worker.catalog.load());
        let table = catalog
            .collection_by_id(id)
            .ok_or_else(|| dropped(consumer.id))?;
        topic::may_read(&catalog, &catalog.authority(consumer.owner), table)?;
        let owner = catalog.role_by_id(consumer.owner);
        let claimant = owner.map_or(Claimant::Role(consumer.owner), |role| {
            Claimant::of_role(&role)
        });
        let ends = match self.topic.take() {
            Some(ends) => ends,
            None => {
                // Before the offsets are read, so that no message is missed.
                self.published = Some(node.topics.subscribe(id));
                self.round_end = CommitTs(node.clock.now().0 + 1);
                topic::partitions(worker, table)
                    .await?
                    .iter()
                    .map(|partition| partition.next)
                    .collect()
            }
        };
        // A topic that was created together with the webhook had no partitions then.
        self.at.offsets.resize(ends.len(), 0);
        for (at, end) in ends.iter().enumerate() {
            while self.at.offsets[at] < *end {
                if to.is_full() {
                    self.topic = Some(ends);
                    return Ok(());
                }
                let (offset, room) = (self.at.offsets[at], to.events_max - to.batch.events.len());
                let limit = (room as u64).min((end - offset) as u64);
                let messages =
                    topic::read(worker, claimant, table, at as u16, offset, limit).await?;
                if messages.is_empty() {
                    return Err(dropped(consumer.id));
                }
                for message in messages {
                    if !to.is_full() {
                        self.at.offsets[at] = message.offset + 1;
                        let commit_ts = CommitTs((message.published_us as u64 / 1000) << 16);
                        to.push(
                            Outgoing {
                                commit_ts,
                                json: message.json(),
                            },
                            &self.at,
                        );
                    }
                }
            }
        }
        self.at.commit_ts = self.round_end;
        Ok(())
    }
}
