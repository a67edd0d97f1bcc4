//! What the node knows of its consumers in memory, and the table `ndb_consumers` that shows it.
//!
//! The durable state of a consumer is its row (`persist::consumer`). Counts and errors here begin anew at each start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use arrow::array::RecordBatch;
use nodedb_bridge::clock::Clock;
use nodedb_bridge::outbound::Outbound;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::{CONSUMER_LOG_BYTES_MAX, CONSUMER_SAVE_BYTES};
use nodedb_types::wall_time::WallTimes;
use nodedb_types::{CollectionId, CommitTs, DataType, Failure, Result, SqlState, TxnId, Value};
use tokio::sync::watch;

use super::model::LocalModels;
use super::registry::Registry;
use super::restored::HeldJobs;
use crate::catalog::Snapshot;
use crate::catalog::consumer::{self, Definition, Position};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum State {
    /// The consumer is idle and waits for events.
    #[default]
    Waiting,
    Running,
    /// The consumer's last attempt failed, and it will try again.
    Retrying,
    /// The consumer has stopped, because events that it needs are no longer retained.
    Stopped,
}

#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub state: State,
    pub is_paused: bool,
    /// Whether the consumer is waiting to be resumed after the node was restored from a backup. The field is filled in only
    /// in the results of [`Consumers::list`].
    pub is_held: bool,
    pub is_dropped: bool,
    /// The snapshot timestamp at which this progress was last refreshed from `sys.consumers`. Reads can finish out of
    /// order, so a read with an older timestamp is ignored.
    pub read_at: CommitTs,
    pub position: Position,
    /// The consumer reached `position` using this catalog version or a newer one. The version shows whether the consumer
    /// has picked up a schema change.
    pub catalog_version: u64,
    /// The catalog version and the count of [`Status::altered`] that the task knew when it stopped. A later change may have
    /// repaired the consumer.
    pub stopped_with: (u64, u64),
    /// The consumer's read position as last saved in `sys.consumers`, as a commit timestamp. While there are no events to
    /// process, the in-memory `position` advances without always being saved, so this can be older.
    pub saved: CommitTs,
    pub events: u64,
    pub failures: u64,
    pub dead_letters: u32,
    /// The size of the dead letters, uncompressed.
    pub letter_bytes: u64,
    /// The number of changes in the source table that an incremental view ignored because they came too late. The view
    /// stops updating a time bucket once the bucket is older than the source table's retention period.
    pub dropped: u64,
    /// The consumer's most recent failure. A later success does not clear it.
    pub error: Option<Failure>,
}

impl Progress {
    pub fn state_name(&self) -> &'static str {
        match self.state {
            _ if self.is_paused => "paused",
            _ if self.is_held => "held",
            State::Waiting => "waiting",
            State::Running => "running",
            State::Retrying => "retrying",
            State::Stopped => "stopped",
        }
    }

    /// Returns how many seconds the consumer is behind: the time from the last commit that it has processed until `now_ms`.
    /// Returns 0 if it is idle and waiting for new events, and `None` if it has no read position yet.
    pub fn lag_seconds(&self, times: &WallTimes, now_ms: u64) -> Option<f64> {
        match self.position.commit_ts {
            _ if self.state == State::Waiting && !self.is_paused && !self.is_held => Some(0.0),
            CommitTs(0) => None,
            position => Some(now_ms.saturating_sub(times.unix_ms(position)) as f64 / 1000.0),
        }
    }
}

/// The in-memory status of one consumer, which any thread may access.
#[derive(Default)]
pub struct Status {
    progress: watch::Sender<Progress>,
    /// Wakes its task. The value counts the changes of its row by statements.
    wake: watch::Sender<u64>,
    pub tasks: AtomicU16,
}

impl Status {
    pub fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    pub fn is_paused(&self) -> bool {
        self.progress.borrow().is_paused
    }

    pub fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    /// Records the outcome of one run of a schedule, or of one read by a consumer group. `outcome` is the number of events,
    /// or the failure.
    pub fn note(&self, outcome: std::result::Result<u64, &Failure>) {
        self.update(|progress| match outcome {
            Ok(events) => progress.events += events,
            Err(failure) => {
                progress.failures += 1;
                progress.error = Some(failure.clone());
            }
        });
    }

    /// Wakes the consumer's task, so that it looks for events now.
    pub fn wake(&self) {
        self.wake.send_modify(|_| {});
    }

    /// Tells the consumer's task that its stored state has changed, so that the task reloads it. This also wakes a task
    /// that is waiting to retry after a failure.
    pub fn altered(&self) {
        self.wake.send_modify(|changes| *changes += 1);
    }

    pub fn wakes(&self) -> watch::Receiver<u64> {
        self.wake.subscribe()
    }

    /// Waits until the consumer has processed all commits up to `until`, and uses at least version `catalog_version` of the
    /// catalog. Fails with 55000 if the consumer is paused, stopped or dropped.
    ///
    /// Waiting for `until` alone would not guarantee that the consumer knows of a schema change, because the new catalog is
    /// published only after the change commits. A stop counts only once the task has seen that catalog, and all statements
    /// that have changed its row.
    pub async fn wait_for(&self, until: CommitTs, catalog_version: u64) -> Result<()> {
        let mut progress = self.progress.subscribe();
        let changes = *self.wake.borrow();
        let is_current =
            |(version, seen): (u64, u64)| version >= catalog_version && seen >= changes;
        self.wake();
        loop {
            let reason = match &*progress.borrow_and_update() {
                now if now.position.commit_ts > until && now.catalog_version >= catalog_version => {
                    return Ok(());
                }
                now if now.is_dropped => Some("was dropped"),
                now if now.is_paused => Some("is paused"),
                now if now.state == State::Stopped && is_current(now.stopped_with) => {
                    Some("has stopped")
                }
                _ => None,
            };
            if let Some(reason) = reason {
                let message = format!("cannot wait for a consumer that {reason}");
                return Err(Failure::new(
                    SqlState::ObjectNotInPrerequisiteState,
                    message,
                ));
            }
            // It fails only without a sender, and `self` has the sender.
            let _ = progress.changed().await;
        }
    }
}

/// The counters through which consumers tell the cores how much of the WAL to keep. The control plane and the cores share
/// them.
pub struct LogHold {
    /// The number of bytes that all cores have written to the WAL since startup.
    pub logged: Arc<AtomicU64>,
    /// The oldest WAL position that a consumer still needs, in bytes written since startup. It is 0 if a consumer needs
    /// WAL from before startup, and `u64::MAX` if no WAL is needed.
    pub needed_from: Arc<AtomicU64>,
    /// The WAL position before which no stream or consumer will ever read, in bytes written since startup. It is 0 until
    /// [`ConsumedLog`] has found one.
    pub consumed: Arc<AtomicU64>,
}

/// Finds the WAL that all consumers have read, so that a node without change streams need not retain it.
///
/// The consumers' positions alone do not tell that. An open transaction may have logged a bulk load long before its
/// commit, or may be creating a consumer or a stream that begins in the past. So a WAL position is consumed once the
/// transactions that were open at it have ended, and all consumers have then passed that moment. Only the node that writes
/// knows these transactions, so a follower releases nothing early.
///
/// A fork leaves out that WAL even if change streams retain it ([`Consumers::read_to`]).
#[derive(Default)]
pub struct ConsumedLog(Option<Candidate>);

struct Candidate {
    /// The WAL position, in bytes written since startup.
    logged: u64,
    /// The transactions that were open at that position, and still are.
    open: BTreeSet<TxnId>,
    /// A moment after all of them have ended.
    ended_at: Option<CommitTs>,
}

impl ConsumedLog {
    /// Tells the cores of newly consumed WAL. Call it at intervals.
    pub fn release(&mut self, node: &super::Node) {
        let consumers = &node.sessions.consumers;
        let Some(log) = consumers.log.get() else {
            return;
        };
        // In this order: a transaction locks before it logs, and publishes its catalog before it unlocks.
        let (logged, open) = (consumers.logged_bytes(), node.relations.holders());
        let catalogs = node.catalogs_with_readers();
        let mut streams = catalogs.iter().flat_map(|catalog| catalog.all_streams());
        let has_streams = streams.next().is_some();
        // A stopped consumer counts too, because it may be repaired.
        let readers = catalogs.iter().flat_map(|catalog| log_readers(catalog));
        let slowest = readers.map(|id| consumers.of(id).progress().saved).min();
        if let Some(consumed) = self.advance(logged, open, node.clock.now(), slowest) {
            consumers.read_to.store(consumed, Ordering::SeqCst);
            if !has_streams {
                log.consumed.store(consumed, Ordering::Relaxed);
            }
        }
    }

    /// Returns a position that has become consumed. `slowest` is the oldest saved position of any consumer.
    fn advance(
        &mut self,
        logged: u64,
        open: BTreeSet<TxnId>,
        now: CommitTs,
        slowest: Option<CommitTs>,
    ) -> Option<u64> {
        let mut consumed = None;
        if let Some(candidate) = &mut self.0 {
            candidate.open.retain(|txn| open.contains(txn));
            if !candidate.open.is_empty() {
                return None;
            }
            let ended_at = *candidate.ended_at.get_or_insert(now);
            if slowest.is_some_and(|saved| saved <= ended_at) {
                return None;
            }
            consumed = Some(candidate.logged);
        }
        self.0 = Some(Candidate {
            logged,
            open,
            ended_at: None,
        });
        consumed
    }
}

/// Whether a database has a consumer group. It may read any retained log, so [`Consumers::read_to`] does not cover it.
pub fn has_consumer_groups(node: &super::Node) -> bool {
    let mut all = (node.catalogs_with_readers().into_iter()).flat_map(|own| consumer::all(&own));
    all.any(|known| known.kind == consumer::Kind::Group)
}

/// Returns the ids of the consumers of a database that read the WAL. A publication needs none: a slot that is created
/// later begins later.
fn log_readers(catalog: &Snapshot) -> Vec<CollectionId> {
    let all = consumer::all(catalog).into_iter();
    all.filter(|known| known.kind.has_task() && !consumer::feeds(catalog, known.id).is_empty())
        .map(|known| known.id)
        .chain(catalog.live_slots().map(|slot| slot.id))
        .collect()
}

/// Samples that map commit timestamps to WAL positions, oldest first. A position is the number of WAL bytes written since
/// startup. Every commit after a sample's timestamp is logged after that sample's position.
#[derive(Default)]
pub struct LogSamples(VecDeque<(CommitTs, u64)>);

impl LogSamples {
    /// Tells the cores how much WAL to keep, so that the slowest consumer can still read its events.
    ///
    /// `newest` must return an upper bound for the timestamps of all commits in the WAL. `saved` maps a consumer's id to
    /// the commit timestamp that it has saved as its position, or to `None` if the consumer needs no WAL.
    pub fn hold_log(
        &mut self,
        node: &super::Node,
        newest: impl FnOnce() -> CommitTs,
        saved: impl Fn(CollectionId) -> Option<CommitTs>,
    ) {
        let (consumers, samples) = (&node.sessions.consumers, &mut self.0);
        let Some(log) = consumers.log.get() else {
            return;
        };
        // In this order, so that later commits are logged after these bytes.
        let (logged, newest) = (consumers.logged_bytes(), newest());
        let is_due = |(_, then): &(CommitTs, u64)| logged - then >= CONSUMER_SAVE_BYTES;
        if samples.back().is_none_or(is_due) {
            samples.push_back((newest, logged));
        }
        if samples.len() as u64 > CONSUMER_LOG_BYTES_MAX / CONSUMER_SAVE_BYTES + 1 {
            samples.pop_front();
        }
        let catalogs = node.catalogs_with_readers();
        let readers = catalogs.iter().flat_map(|catalog| log_readers(catalog));
        let oldest = readers.filter_map(saved).min();
        let from = oldest.map_or(u64::MAX, |oldest| {
            let sample = samples.iter().rfind(|(moment, _)| *moment < oldest);
            sample.map_or(0, |(_, bytes)| (*bytes).max(1))
        });
        log.needed_from.store(from, Ordering::Relaxed);
    }
}

#[derive(Default)]
pub struct Consumers {
    all: Mutex<BTreeMap<CollectionId, Arc<Status>>>,
    pub held: HeldJobs,
    /// The tables whose jobs wait for the load of a dump.
    pub loads: super::loads::Loads,
    /// The counters that tell the cores how much WAL to keep for events that consumers have not yet processed. The server
    /// sets this field at startup.
    pub log: OnceLock<LogHold>,
    /// The WAL position before which no consumer will ever read, in bytes written since startup. A change stream may. It is
    /// 0 until [`ConsumedLog`] has found one.
    pub read_to: AtomicU64,
    /// The client for calls to external servers, such as webhook receivers and embedding APIs. It is set at startup.
    pub outbound: OnceLock<Box<dyn Outbound>>,
    /// The embedding models that run in this process. The server sets them at startup, if it was built with the local
    /// provider.
    pub local_models: OnceLock<Box<dyn LocalModels>>,
    /// The clock by which the lag is measured. The node sets it.
    pub(super) clock: OnceLock<Arc<Clock>>,
}

impl Consumers {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<CollectionId, Arc<Status>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn of(&self, id: CollectionId) -> Arc<Status> {
        self.entries().entry(id).or_default().clone()
    }

    /// Returns the ids of the event consumers whose progress this node tracks in memory.
    pub fn ids(&self) -> BTreeSet<CollectionId> {
        self.entries().keys().copied().collect()
    }

    /// Removes the in-memory status of a dropped consumer. Callers that are waiting for it to catch up get an error.
    pub fn remove(&self, id: CollectionId) {
        if let Some(status) = self.entries().remove(&id) {
            status.update(|progress| progress.is_dropped = true);
            status.altered();
        }
    }

    /// Returns the client that this node uses to call external servers, such as webhook receivers. Fails with 0A000 if the
    /// node was started without such a client.
    pub fn outbound(&self) -> Result<&dyn Outbound> {
        let outbound = self.outbound.get().map(|outbound| &**outbound);
        outbound.ok_or_else(|| Failure::unsupported("a request to another server on this node"))
    }

    /// Returns the provider of local embedding models. Fails with 0A000 if this node has none.
    pub fn local_models(&self) -> Result<&dyn LocalModels> {
        let models = self.local_models.get().map(|models| &**models);
        models.ok_or_else(|| Failure::unsupported("a local model on this node"))
    }

    pub fn logged_bytes(&self) -> u64 {
        self.log
            .get()
            .map_or(0, |log| log.logged.load(Ordering::Relaxed))
    }

    /// Returns every consumer with its progress, sorted by name.
    pub fn list(&self, catalog: &Snapshot) -> Vec<(Definition, Progress)> {
        let mut all = consumer::all(catalog);
        all.sort_by(|a, b| a.name.cmp(&b.name));
        let entries = self.entries();
        let with_progress = |definition: Definition| {
            let progress = entries.get(&definition.id).map(|status| status.progress());
            let progress = Progress {
                is_held: self.held.holds(definition.kind, definition.id),
                ..progress.unwrap_or_default()
            };
            (definition, progress)
        };
        all.into_iter().map(with_progress).collect()
    }
}

/// The place among the offsets of an incremental view's position that has the time before which its buckets are frozen.
pub const FROZEN_OFFSET: usize = 1;

const TEXT: DataType = DataType::Text(None);

pub const COLUMNS: [(&str, DataType); 13] = [
    ("id", DataType::Int8),
    ("kind", TEXT),
    ("name", TEXT),
    ("owner", TEXT),
    ("state", TEXT),
    ("position", DataType::Int8),
    ("lag", DataType::Float8),
    ("events", DataType::Int8),
    ("failures", DataType::Int8),
    ("dead_letters", DataType::Int8),
    ("last_error", TEXT),
    ("dropped", DataType::Int8),
    ("frozen_before", DataType::TimestampTz),
];

/// The virtual table `ndb_consumers`. A role sees only the consumers that it owns, because their error messages can quote
/// row values.
pub struct ConsumerTable {
    pub sessions: Arc<Registry>,
    pub catalog: Arc<Snapshot>,
    pub reader: Arc<Authority>,
}

impl VirtualTable for ConsumerTable {
    fn columns(&self) -> Vec<ResultColumn> {
        let column =
            |(name, data_type): (&str, DataType)| ResultColumn::plain(name.to_owned(), data_type);
        COLUMNS.map(column).into()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let consumers = &self.sessions.consumers;
        let clock = consumers.clock.get();
        let now_ms = clock.map_or(0, |clock| clock.time().unix_ms());
        let times = clock.map(|clock| clock.wall_times()).unwrap_or_default();
        let mut builder = BatchBuilder::new(&COLUMNS.map(|(name, of)| (name.to_owned(), of)));
        for (definition, progress) in consumers.list(&self.catalog) {
            let is_own = self.reader.is_superuser || self.reader.has_role(definition.owner);
            if !is_own && !self.reader.reads_all_stats() {
                continue;
            }
            let owner = self.catalog.role_by_id(definition.owner);
            let position = Some(progress.position.commit_ts.0 as i64).filter(|ts| *ts > 0);
            let frozen_us = (progress.position.offsets.get(FROZEN_OFFSET))
                .filter(|us| definition.kind == consumer::Kind::View && **us > i64::MIN);
            let row: [Value; COLUMNS.len()] = [
                Value::Int8(i64::from(definition.id.0)),
                definition.kind.name().into(),
                Value::Text(definition.name),
                owner.as_ref().map(|role| &*role.name).into(),
                progress.state_name().into(),
                position.into(),
                progress
                    .lag_seconds(&times, now_ms)
                    .map_or(Value::Null, Value::Float8),
                Value::Int8(progress.events as i64),
                Value::Int8(progress.failures as i64),
                Value::Int8(i64::from(progress.dead_letters)),
                // A message may quote the values of a row.
                progress
                    .error
                    .as_ref()
                    .filter(|_| is_own)
                    .map(Failure::message)
                    .into(),
                Value::Int8(progress.dropped as i64),
                frozen_us.map_or(Value::Null, |us| Value::TimestampTz(*us)),
            ];
            for (at, value) in row.iter().enumerate() {
                builder.push_value(at, value)?;
            }
            builder.end_row();
        }
        builder.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_is_consumed_after_the_commits_of_the_transactions_that_were_open() {
        let mut log = ConsumedLog::default();
        let mut step = |logged, open: &[u64], now, slowest| {
            let open = open.iter().copied().map(TxnId).collect();
            log.advance(logged, open, CommitTs(now), Some(CommitTs(slowest)))
        };
        assert_eq!(step(100, &[1], 10, 10), None);
        assert_eq!(step(200, &[1, 2], 20, 20), None, "a load is open");
        assert_eq!(step(300, &[2], 30, 29), None, "its commit may be unread");
        assert_eq!(step(400, &[2], 40, 31), Some(100));
        assert_eq!(step(500, &[2], 50, 50), None);
    }
}
