//! What crosses between the cores and the Raft thread of a cluster node.
//!
//! Each core has a ring to that thread and one from it. On the leader, a core sends the records of each append and
//! hears when they are committed. On a follower, every core gets the records of each committed entry and picks those
//! of its shards. Either way a core's WAL holds only committed records (R1).
//!
//! The rings live as long as the cores, and serve at most one *tenure*: the time for which this node leads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use bytes::Bytes;
use nodedb_types::limits::{REPLICA_RING, SHARDS_MAX};
use nodedb_types::lineage::HistoryId;
use nodedb_types::{CollectionId, CommitTs, Lsn, ShardId};

use crate::clock::TimeSource;
use crate::event::LowMark;
use crate::set_aside::SetAsideList;
use crate::wake::Wake;

/// The cluster version that introduced `VACUUM FULL` and `REMOVE AUDIT ROWS`. An older node takes their results for damage.
pub const ERASURE_VERSION: u16 = 4;

/// A message from the Raft thread to a core. Messages arrive in the order of the Raft log, and `index` is the index of the
/// log entry.
#[derive(Clone, Debug)]
pub enum Delivery {
    /// A sequence of committed WAL records, which may belong to any shard. After a restart, some of them may already be in
    /// the WAL.
    Records { index: u64, records: Bytes },
    /// Tells the core that this node has become the leader. The core has already received all earlier Raft entries.
    Promote,
    /// Tells a core that Raft has committed batches of WAL records that the core proposed. `appends` is the number of
    /// batches, counted from the oldest pending one.
    Committed { index: u64, appends: u32 },
    /// Asks the core to count and hash the rows of each table as of the Raft entry `index`, for `CHECK CLUSTER`.
    Check { index: u64 },
}

/// A message from a core to the Raft thread.
#[derive(Debug)]
pub enum FromCore {
    /// A batch of WAL records that a core asks Raft to replicate. They are committed together or not at all.
    Proposal(Bytes),
    /// The row counts and hashes of the core's tables as of the Raft entry `index`, for `CHECK CLUSTER`. This answers
    /// [`Delivery::Check`].
    Digests { index: u64, tables: Vec<Digest> },
}

/// The row count and hash of one table in one shard. `CHECK CLUSTER` compares these digests between nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Digest {
    pub shard: ShardId,
    pub collection: CollectionId,
    /// The LSN of the shard's last WAL record when the digest was computed.
    pub lsn: Lsn,
    pub rows: u64,
    /// A hash of the table's rows in this shard. It is the sum of one hash per row, over the row's id, key and values.
    pub hash: u64,
}

/// The replication progress that one core publishes. Only that core writes it, except for a probe.
#[derive(Debug)]
pub struct CoreProgress {
    /// The index of the last Raft entry that the core has made durable in its WAL and applied.
    pub applied: AtomicU64,
    /// The index of the oldest applied Raft entry that a restart must replay, or `u64::MAX` if none. An entry with a
    /// commit decision is needed until the core has logged that transaction's outcome. The core updates this field before
    /// `applied`.
    pub needed_from: AtomicU64,
    /// The time at which the running WAL flush began, in monotonic nanoseconds. It is 0 if no flush is running.
    pub flushing_since_ns: AtomicU64,
    /// The time of the oldest [probe](Replica::probe) that the core has not answered, or 0.
    probed_ns: AtomicU64,
    pub is_disk_full: AtomicBool,
    /// Whether the core accepts writes because its node is the leader. It is set after the core has resolved the
    /// transactions that earlier leaders left open.
    pub is_promoted: AtomicBool,
}

impl CoreProgress {
    /// Shows that the core is running. It is called in each turn.
    #[inline]
    pub fn answer_probe(&self) {
        if self.probed_ns.load(Ordering::Relaxed) != 0 {
            self.probed_ns.store(0, Ordering::Relaxed);
        }
    }
}

/// System collections whose changes a follower notes.
const NOTED_COLLECTIONS: usize = 64;

/// The replication state that the cores, the listeners and the Raft thread share.
pub struct Replica {
    pub cores: Box<[CoreProgress]>,
    pub set_aside: Arc<SetAsideList>,
    time: Arc<dyn TimeSource>,
    /// No other node can lead before this time, in monotonic nanoseconds.
    lease_until_ns: AtomicU64,
    is_over: AtomicBool,
    active_version: AtomicU16,
    /// The id of the newest tenure whose entries were delivered to the cores.
    history: AtomicU64,
    /// By system collection: the newest commit that a follower has applied to it.
    changed: [AtomicU64; NOTED_COLLECTIONS],
    /// By shard: the LSN of the last record that is durable on this node.
    durable_lsns: [AtomicU64; SHARDS_MAX as usize],
}

impl Replica {
    /// Whether this node currently holds the leader's lease. A request may be served if this was true at any moment after
    /// the request arrived (R4).
    pub fn holds_lease(&self) -> bool {
        self.time.monotonic_ns() < self.lease_until_ns.load(Ordering::SeqCst) && !self.is_over()
    }

    pub fn extend_lease(&self, until_ns: u64) {
        self.lease_until_ns.fetch_max(until_ns, Ordering::SeqCst);
    }

    /// Whether this node's tenure as leader has ended. If so, writes that were still waiting for Raft may or may not have
    /// been committed.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Marks this node's tenure as leader as ended. This only sets a flag, so [`RaftEnds::end_tenure`] must be called
    /// afterwards to wake the cores.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::SeqCst);
    }

    /// The cluster's active version, as of the last Raft entry that was delivered to the cores. A record kind may be
    /// written only if this is at least the version that introduced it (R8). The value never falls.
    pub fn active_version(&self) -> u16 {
        self.active_version.load(Ordering::SeqCst)
    }

    /// Raises the active version. The Raft entry that activates `version` must be committed.
    pub fn activate_version(&self, version: u16) {
        self.active_version.fetch_max(version, Ordering::SeqCst);
    }

    /// The history of the newest records that the cores may have logged (H1). It is the id of their tenure.
    pub fn history(&self) -> HistoryId {
        HistoryId(self.history.load(Ordering::SeqCst))
    }

    /// Records the id of a tenure, before any of its entries is delivered.
    pub fn note_tenure(&self, id: u64) {
        self.history.store(id, Ordering::SeqCst);
    }

    /// Whether all cores of this node have switched from follower to leader, and so accept writes.
    pub fn is_promoted(&self) -> bool {
        let is_promoted = |core: &CoreProgress| core.is_promoted.load(Ordering::SeqCst);
        self.cores.iter().all(is_promoted)
    }

    /// Asks every core to show that it is running. The caller must wake them.
    pub fn probe(&self) {
        let now_ns = self.time.monotonic_ns().max(1);
        for core in &self.cores {
            // An unanswered probe keeps its time.
            let _ =
                (core.probed_ns).compare_exchange(0, now_ns, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// For how many nanoseconds the slowest core has not answered a probe.
    pub fn unanswered_ns(&self) -> u64 {
        let now_ns = self.time.monotonic_ns();
        let probes = self
            .cores
            .iter()
            .map(|core| core.probed_ns.load(Ordering::Relaxed));
        let oldest = probes.filter(|since_ns| *since_ns != 0).min();
        oldest.map_or(0, |since_ns| now_ns.saturating_sub(since_ns))
    }

    /// Publishes that a shard's records up to `lsn` are durable on this node.
    pub fn note_durable(&self, shard: ShardId, lsn: Lsn) {
        self.durable_lsns[usize::from(shard.0)].store(lsn.0, Ordering::Release);
    }

    /// The LSN of the last record of a shard that is durable on this node.
    pub fn durable_lsn(&self, shard: ShardId) -> Lsn {
        let known = self.durable_lsns.get(usize::from(shard.0));
        Lsn(known.map_or(0, |lsn| lsn.load(Ordering::Acquire)))
    }

    /// The durable LSN of each shard, up to the last shard that has records.
    pub fn durable_lsns(&self) -> Vec<u64> {
        let mut lsns: Vec<u64> = (0..SHARDS_MAX)
            .map(|shard| self.durable_lsn(ShardId(shard)).0)
            .collect();
        while lsns.pop_if(|lsn| *lsn == 0).is_some() {}
        lsns
    }

    /// Records that this follower has applied the commit at `commit_ts` to a system table. Does nothing for other tables.
    pub fn note_changed(&self, collection: CollectionId, commit_ts: CommitTs) {
        if let Some(changed) = self.changed.get(collection.0 as usize) {
            changed.fetch_max(commit_ts.0, Ordering::SeqCst);
        }
    }

    /// Returns the timestamp of the last commit that this follower has applied to the system table `collection`. It is 0 if
    /// there has been none since the cores started.
    pub fn changed(&self, collection: CollectionId) -> CommitTs {
        CommitTs(self.changed[collection.0 as usize].load(Ordering::SeqCst))
    }
}

/// One core's ends of the rings to and from the Raft thread.
pub struct ReplicaEnds {
    pub deliveries: rtrb::Consumer<Delivery>,
    pub proposals: rtrb::Producer<FromCore>,
    /// Wakes the Raft thread.
    pub wake: Arc<Wake>,
    pub replica: Arc<Replica>,
}

/// The Raft thread's ends of the rings to and from the cores. The vectors are indexed by core.
pub struct RaftEnds {
    pub deliveries: Vec<rtrb::Producer<Delivery>>,
    pub proposals: Vec<rtrb::Consumer<FromCore>>,
    pub core_wakes: Vec<Arc<Wake>>,
    pub low: Vec<Arc<LowMark>>,
    pub wake: Arc<Wake>,
    pub replica: Arc<Replica>,
}

impl RaftEnds {
    /// Permanently ends this node's current tenure as leader. Listeners stop answering clients, and the cores fail the
    /// writes that still wait for Raft to commit them.
    pub fn end_tenure(&self) {
        self.replica.end();
        self.core_wakes.iter().for_each(|wake| wake.force());
    }
}

/// Creates the rings between the cores and the Raft thread. Adds each core's ends to `cores`, and returns the Raft thread's
/// ends. Fails when the process is out of file descriptors.
pub fn wire(
    cores: &mut [crate::wiring::CoreEnds],
    time: Arc<dyn TimeSource>,
) -> io::Result<RaftEnds> {
    let progress = |_| CoreProgress {
        applied: AtomicU64::new(0),
        needed_from: AtomicU64::new(u64::MAX),
        flushing_since_ns: AtomicU64::new(0),
        probed_ns: AtomicU64::new(0),
        is_disk_full: AtomicBool::new(false),
        is_promoted: AtomicBool::new(false),
    };
    let mut ends = RaftEnds {
        deliveries: Vec::new(),
        proposals: Vec::new(),
        core_wakes: cores.iter().map(|core| core.wake.clone()).collect(),
        low: cores.iter().map(|core| core.low.clone()).collect(),
        wake: Wake::new()?,
        replica: Arc::new(Replica {
            cores: (0..cores.len()).map(progress).collect(),
            set_aside: cores
                .first()
                .map(|core| core.set_aside.clone())
                .unwrap_or_default(),
            time,
            lease_until_ns: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            active_version: AtomicU16::new(0),
            history: AtomicU64::new(0),
            changed: std::array::from_fn(|_| AtomicU64::new(0)),
            durable_lsns: std::array::from_fn(|_| AtomicU64::new(0)),
        }),
    };
    for core in cores {
        let (to_core, deliveries) = rtrb::RingBuffer::new(REPLICA_RING);
        let (proposals, from_core) = rtrb::RingBuffer::new(REPLICA_RING);
        ends.deliveries.push(to_core);
        ends.proposals.push(from_core);
        core.replica = Some(ReplicaEnds {
            deliveries,
            proposals,
            wake: ends.wake.clone(),
            replica: ends.replica.clone(),
        });
    }
    Ok(ends)
}

/// The problem of a node that was elected, but whose lease has run out.
pub const NO_MAJORITY: &str = "it cannot reach a majority of the voters";
/// The problem of a leader whose heartbeats are answered, but whose entries do not reach a majority.
pub const NOT_COMMITTING: &str = "its writes do not reach a majority of the voters";

/// A node of a cluster, as this node knows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeInfo {
    pub id: u64,
    /// The node's role: `leader`, `follower`, `learner` (it will vote when it has caught up) or `replica` (it never votes).
    pub role: &'static str,
    /// The address at which the other nodes reach this node.
    pub peer: String,
    /// The address at which PostgreSQL clients reach the node. `None` until the node has reported its status.
    pub pg: Option<String>,
    pub http: Option<String>,
    pub native: Option<String>,
    /// The number of committed Raft entries that the node had not applied when it last answered.
    pub lag_entries: Option<u64>,
    /// The node's replication lag in seconds, from its latest status report. It is measured with the leader's clock.
    pub lag_seconds: Option<f64>,
    /// The reason why the node cannot lead, or a note that it does not answer.
    pub problem: Option<String>,
    pub version: Option<String>,
    /// The cluster version that the node knows to be active.
    pub active_version: Option<u16>,
    /// The highest cluster version that the node's program supports.
    pub max_version: Option<u16>,
    /// The newest generation of the cluster's keys that the node has confirmed.
    pub key_generation: Option<u32>,
}

/// A mismatch between a node and the leader: their rows of one collection differ in one shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub node: u64,
    /// The collection and the shard that differ. `None` if the node could not be compared.
    pub place: Option<(CollectionId, ShardId)>,
    pub problem: String,
}
