//! Applies the publisher's transactions, and confirms them.
//!
//! A local transaction holds one or more whole transactions of the publisher, and the position after them. It commits when
//! nothing more has arrived, or when it has become large or old. A keepalive moves the position too, so that an idle
//! subscription lets the publisher free its log. Only a stored position is confirmed (L4).

use std::rc::Rc;

use bytes::Bytes;
use nodedb_bridge::outbound::{Outgoing, disconnected};
use nodedb_bridge::runtime::until;
use nodedb_ddl::publisher::Publisher;
use nodedb_ddl::publisher::frames::{Frames, frame};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::subscriptions::{Heard, Phase};
use nodedb_types::replication::pgoutput::Message;
use nodedb_types::replication::stream::{FromPublisher, StatusUpdate};
use nodedb_types::replication::{EPOCH_US, PgLsn, malformed};
use nodedb_types::{Result, threshold};
use tokio::sync::watch;

use super::attempt::{Attempt, unless_terminated};
use super::tables::Tables;
use super::{SECOND_NS, beside};

/// A local transaction takes no further transaction of the publisher once it has so many changes, or is so old.
const SHARED_CHANGES_MAX: usize = 8192;
const SHARED_NS_MAX: u64 = SECOND_NS / 20;
/// A position that only keepalives have moved is stored at most so often.
const IDLE_SAVE_NS: u64 = SECOND_NS;
/// The publisher gets a message at least so often, also while a statement waits. It is asked to answer.
const HEARTBEAT_NS: u64 = 2 * SECOND_NS;
/// While it decodes a large transaction, PostgreSQL answers only after half of its `wal_sender_timeout`.
const PATIENCE_NS: u64 = 120 * SECOND_NS;

/// A transaction of the publisher between its `Begin` and its `Commit`.
#[derive(Clone, Copy)]
struct Incoming {
    lsn: PgLsn,
    /// It was applied before, or `SKIP` names it.
    is_skipped: bool,
}

struct Stream<'a> {
    attempt: &'a mut Attempt,
    worker: Rc<Worker>,
    frames: Frames,
    tables: Tables,
    open: Option<Incoming>,
    /// The position that the next commit stores.
    reached: PgLsn,
    /// When the last commit has ended, and when the first transaction after it has begun, on the monotonic clock.
    saved_ns: u64,
    begun_ns: u64,
    confirmed: watch::Sender<PgLsn>,
    confirms_before_commit: bool,
}

pub(super) async fn run(
    attempt: &mut Attempt,
    mut publisher: Publisher,
    slot: &str,
    confirms_before_commit: bool,
) -> Result<!> {
    let (worker, position) = (attempt.session.worker().clone(), attempt.state.position);
    let started = publisher.start(slot, position, &attempt.definition.publications);
    unless_terminated(attempt.session.cancel(), started).await?;
    attempt.status.progress().phase = Phase::Streaming;
    publisher.frames.patience_ns = PATIENCE_NS;
    let (confirmed, to_confirm) = watch::channel(position);
    let mut stream = Stream {
        tables: Tables::new(attempt.session.account()),
        attempt,
        worker: worker.clone(),
        frames: publisher.frames,
        open: None,
        reached: position,
        saved_ns: 0,
        begun_ns: 0,
        confirmed,
        confirms_before_commit,
    };
    let confirming = confirm(&worker, publisher.outgoing, to_confirm);
    beside(stream.run(), confirming).await
}

/// Sends each new position, and heartbeats. It ends when the connection does, which the receiving side notices too.
async fn confirm(
    worker: &Worker,
    mut outgoing: Box<dyn Outgoing>,
    mut position: watch::Receiver<PgLsn>,
) {
    let (runtime, mut wants_reply) = (&*worker.runtime, true);
    loop {
        let (lsn, mut body) = (*position.borrow_and_update(), Vec::new());
        let update = StatusUpdate {
            written: lsn,
            flushed: lsn,
            applied: lsn,
            sent_us: worker.node.clock.time().unix_us() - EPOCH_US,
            wants_reply,
        };
        update.encode(&mut body);
        if outgoing.write(&frame(b'd', &body)).await.is_err() {
            return;
        }
        let due_ns = Some(runtime.now_ns() + HEARTBEAT_NS);
        wants_reply = until(runtime, due_ns, position.changed()).await.is_none();
    }
}

impl Stream<'_> {
    async fn run(&mut self) -> Result<!> {
        loop {
            match self.frames.buffered()? {
                Some(frame) if frame.kind == b'd' => self.receive(frame.body).await?,
                Some(frame) if matches!(frame.kind, b'c' | b'C') => {
                    return Err(disconnected("the server has ended the stream"));
                }
                Some(frame) if frame.kind == b'S' => {}
                Some(frame) => return Err(frame.failure()),
                None => self.wait().await?,
            }
        }
    }

    /// Commits what is complete, and waits for more.
    async fn wait(&mut self) -> Result<()> {
        let mut due_ns = None;
        if self.open.is_none() && self.reached > self.attempt.state.position {
            let save_ns = self.saved_ns + IDLE_SAVE_NS;
            if self.tables.changes() > 0 || self.worker.runtime.now_ns() >= save_ns {
                self.commit().await?;
            } else {
                due_ns = Some(save_ns);
            }
        }
        let filled = unless_terminated(self.attempt.session.cancel(), self.frames.fill());
        let filled = until(&*self.worker.runtime, due_ns, filled).await;
        filled.unwrap_or(Ok(()))
    }

    async fn commit(&mut self) -> Result<()> {
        self.tables.flush(self.attempt).await?;
        self.attempt.commit(self.reached, None).await?;
        self.confirmed.send_replace(self.reached);
        self.saved_ns = self.worker.runtime.now_ns();
        self.tables.count(&mut self.attempt.status.progress());
        self.note_current();
        Ok(())
    }

    /// Shows that all that was received is applied.
    fn note_current(&mut self) {
        let mut progress = self.attempt.status.progress();
        (self.attempt.applying, progress.pending_since_us) = (None, None);
        if progress.failed_lsn.is_none_or(|lsn| lsn < self.reached) {
            (progress.failure, progress.failed_lsn) = (None, None);
        }
    }

    fn note_heard(&self, lsn: PgLsn, sent_us: i64) {
        self.attempt.status.progress().heard = Some(Heard {
            lsn: lsn.max(self.reached),
            sent_us: unix_us(sent_us),
            received_us: self.worker.node.clock.time().unix_us(),
        });
    }

    async fn receive(&mut self, body: Bytes) -> Result<()> {
        match FromPublisher::decode(body)? {
            FromPublisher::Data {
                start,
                sent_us,
                payload,
                ..
            } => {
                let bytes = payload.len();
                let message = Message::decode(payload)?;
                if matches!(message, Message::Begin { .. } | Message::Commit { .. }) {
                    self.note_heard(start, sent_us);
                }
                self.apply(message, bytes).await
            }
            FromPublisher::Keepalive {
                end,
                sent_us,
                wants_reply,
            } => {
                if self.open.is_none() {
                    self.reached = self.reached.max(end);
                    let has_failed = self.attempt.status.progress().failed_lsn.is_some();
                    if self.tables.changes() == 0 && !has_failed {
                        self.note_current();
                    }
                }
                self.note_heard(end, sent_us);
                if wants_reply {
                    self.confirmed.send_modify(|_| {});
                }
                Ok(())
            }
        }
    }

    /// `bytes` is the size of the message.
    async fn apply(&mut self, message: Message, bytes: usize) -> Result<()> {
        match (message, self.open) {
            (Message::Origin { .. } | Message::Logical { .. }, _) => Ok(()),
            (Message::Type { oid, schema, name }, _) => self.tables.name_type(oid, &schema, &name),
            (Message::Relation(relation), _) => {
                self.tables.describe(self.attempt, relation, bytes).await
            }
            (
                Message::Begin {
                    commit,
                    committed_us,
                    ..
                },
                None,
            ) => {
                self.begin(commit, committed_us);
                Ok(())
            }
            (Message::Commit { commit, end, .. }, Some(open))
                if commit == open.lsn && end > commit =>
            {
                self.end(open, end).await
            }
            (Message::Begin { .. } | Message::Commit { .. }, _) | (_, None) => {
                Err(malformed("it does not fit its transaction"))
            }
            (_, Some(open)) if open.is_skipped => Ok(()),
            (change, Some(open)) => self.tables.add(self.attempt, change, open.lsn, bytes).await,
        }
    }

    fn begin(&mut self, lsn: PgLsn, committed_us: i64) {
        let is_skipped = lsn < self.reached || lsn == self.attempt.definition.skip;
        self.open = Some(Incoming { lsn, is_skipped });
        self.frames.discards_long = is_skipped;
        if self.confirms_before_commit {
            self.confirmed.send_replace(PgLsn(lsn.0.saturating_add(1)));
        }
        if self.attempt.applying.replace(lsn).is_none() {
            self.begun_ns = self.worker.runtime.now_ns();
            self.attempt.status.progress().pending_since_us = Some(unix_us(committed_us));
        }
    }

    async fn end(&mut self, open: Incoming, end: PgLsn) -> Result<()> {
        (self.open, self.frames.discards_long) = (None, false);
        self.reached = self.reached.max(end);
        let is_skip = open.lsn == self.attempt.definition.skip;
        if is_skip {
            let subscription = &self.attempt.definition.name;
            tracing::warn!(%subscription, lsn = %open.lsn, "a subscription skips a transaction");
        }
        let is_alone = is_skip || open.lsn <= self.attempt.careful_until;
        let is_full = self.tables.changes() >= threshold(SHARED_CHANGES_MAX, 16)
            || self.worker.runtime.now_ns() - self.begun_ns >= SHARED_NS_MAX;
        if is_alone || is_full {
            return self.commit().await;
        }
        if self.tables.changes() == 0 && self.worker.runtime.now_ns() < self.saved_ns + IDLE_SAVE_NS
        {
            self.note_current();
        }
        Ok(())
    }
}

/// Converts a time of the publisher, which may be any number, to one that a view can show.
fn unix_us(since_2000_us: i64) -> i64 {
    EPOCH_US + since_2000_us.clamp(-EPOCH_US, 100 * EPOCH_US)
}
