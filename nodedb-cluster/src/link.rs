//! Connects one set of cores to a replicated log. It has no I/O and no clock of its own, so a simulation can drive it.
//!
//! A **tenure** is the time for which one set of cores leads. It begins with an entry and numbers its entries. Raft may
//! refuse one proposal and accept the next, whose records build on the refused ones. So every node ignores the entries
//! of an older tenure and those after a gap (R3).

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nodedb_bridge::clock::Clock;
use nodedb_bridge::event::LowMark;
use nodedb_bridge::replica::{Delivery, Digest, FromCore, RaftEnds};
use nodedb_types::CommitTs;
use serde::{Deserialize, Serialize};

use crate::version::COMPRESSED_ENTRIES;

/// An entry takes proposals until it has so many bytes.
const ENTRY_BYTES: usize = 1 << 20;
/// While an entry is in flight, the next one waits unless it has so many bytes. This is group commit.
const EAGER_BYTES: usize = 256 << 10;
/// Entries of these sizes are compressed. Smaller ones save little, and larger ones would delay heartbeats.
const COMPRESSED_BYTES: std::ops::Range<usize> = 16 << 10..4 * ENTRY_BYTES;
const IN_FLIGHT_MAX: usize = 4;
/// Bytes of entries that a follower has delivered and its cores have not applied.
const UNAPPLIED_BYTES_MAX: usize = 16 << 20;

/// How far the ceiling of the commit clock is ahead of the wall clock, and when it is renewed, in milliseconds.
const CEILING_LEAD_MS: u64 = 2_000;
const CEILING_RENEWAL_MS: u64 = 1_000;
/// Timestamps that a leader may take beyond its ceiling before an entry raises it.
const CEILING_MARGIN: u64 = 1 << 23;
const _: () = assert!(nodedb_types::replication::lsn::COMMIT_TIMESTAMPS_MAX < CEILING_MARGIN);

/// The payload of an entry in the Raft log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// The Raft entry that begins a leader's tenure. `tenure` is a random id for the tenure, and `ceiling` is the initial
    /// upper bound on the leader's commit clock.
    Begin { tenure: u64, ceiling: u64 },
    Step {
        tenure: u64,
        /// The entry's sequence number within the leader's tenure, from 1.
        number: u64,
        /// The upper bound on this leader's commit clock. The next leader starts above it, so that commit timestamps keep
        /// increasing after a failover. See [`Clock::set_ceiling`].
        ceiling: u64,
        /// The closed timestamp. Earlier Raft entries contain every commit up to this timestamp, including its outcome.
        closed: u64,
        body: Body,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Body {
    /// The WAL records that this Raft entry replicates, concatenated. The buffer may be empty.
    Records(Blob),
    /// The Raft entry of a `CHECK CLUSTER`. It makes every node count and hash its rows at the same log position, so that
    /// the nodes can be compared.
    Check,
    /// WAL records as in [`Body::Records`], compressed with Snappy. It needs cluster version 4.
    Compressed(Blob),
    /// The point at which the read replicas that leave in a split stop following. Other nodes pass it. It needs cluster
    /// version 9.
    Split(SplitEntry),
}

/// Names the split to which an entry [`Body::Split`] belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitEntry {
    /// The id of the split in its source's catalog.
    pub id: u64,
    /// The Raft group that the replicas become.
    pub group: u16,
}

impl Body {
    /// Creates the body for WAL records. They are compressed if the cluster's active version allows that, and if it saves
    /// at least an eighth.
    fn of_records(records: Vec<u8>, active_version: u16) -> Body {
        if active_version >= COMPRESSED_ENTRIES
            && COMPRESSED_BYTES.contains(&records.len())
            && let Ok(compressed) = snap::raw::Encoder::new().compress_vec(&records)
            && compressed.len() <= records.len() / 8 * 7
        {
            // The copy has no spare capacity, which the cache of the log would not count.
            return Body::Compressed(Blob(bytes::Bytes::copy_from_slice(&compressed)));
        }
        Body::Records(Blob(records.into()))
    }

    /// The WAL records of the entry, concatenated.
    pub(crate) fn records(&self) -> io::Result<bytes::Bytes> {
        match self {
            Body::Records(Blob(plain)) => Ok(plain.clone()),
            Body::Compressed(Blob(compressed)) => {
                let plain = snap::raw::Decoder::new().decompress_vec(compressed);
                let plain = plain.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e));
                plain.map(Into::into)
            }
            Body::Check | Body::Split(_) => Ok(bytes::Bytes::new()),
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Tracks which Raft entry is expected next. It holds the id of the current leader's tenure, and the sequence number of the
/// last entry accepted from that leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequence {
    tenure: u64,
    /// Of the last step that counted.
    number: u64,
    ceiling: u64,
}

impl Sequence {
    /// Whether a step with this tenure and number is the next one that counts (R3).
    fn expects(&self, tenure: u64, number: u64) -> bool {
        (tenure, number) == (self.tenure, self.number + 1)
    }

    /// Whether a step belongs to a tenure that has not begun in this log. Raft never puts it there.
    pub(crate) fn is_foreign(&self, command: &Command) -> bool {
        matches!(command, Command::Step { tenure, .. } if *tenure != self.tenure)
    }

    /// Moves past an entry, and returns whether it is a step that counts. The ceiling is not updated.
    pub(crate) fn pass(&mut self, command: &Command) -> bool {
        match *command {
            Command::Begin { tenure, .. } => {
                (self.tenure, self.number) = (tenure, 0);
                false
            }
            Command::Step { tenure, number, .. } => {
                let counts = self.expects(tenure, number);
                self.number += u64::from(counts);
                counts
            }
        }
    }
}

/// Faults to inject into a cluster node, to prove that the tests detect such bugs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// A fault for tests: tells the cores that a Raft entry is committed as soon as it is proposed, before a quorum has it.
    pub answer_before_quorum: bool,
    /// A fault for tests: skips the check that each Raft entry has the expected leader tenure and sequence number. Only a
    /// new Raft term then ends a tenure.
    pub ignore_numbers: bool,
    /// A fault for tests: the leader answers requests without checking its lease, even though it may have been replaced.
    pub no_lease_check: bool,
    /// A fault for tests: the node delivers no Raft entries to its cores, so its data falls behind the cluster's.
    pub feed_nothing: bool,
}

/// The tenure of these cores.
struct Tenure {
    id: u64,
    has_begun: bool,
    /// Of the last step that was proposed.
    number: u64,
    ceiling: u64,
    /// For each step that is not committed: how many proposals of each core it has.
    in_flight: VecDeque<Vec<u32>>,
    gathered: Vec<u8>,
    gathered_counts: Vec<u32>,
    wants_check: bool,
    wanted_split: Option<SplitEntry>,
}

/// A delivered entry that some core may not have applied.
struct Unapplied {
    index: u64,
    bytes: usize,
    closed: CommitTs,
}

/// The table digests that the cores have sent so far for one `CHECK CLUSTER` entry.
#[derive(Clone, Debug, Default)]
pub struct Checked {
    pub index: u64,
    pub tables: Vec<Digest>,
    cores: usize,
}

/// Connects one set of cores to the Raft log. It turns the cores' WAL records into Raft entries, and delivers committed
/// entries to the cores.
pub struct Link {
    ends: RaftEnds,
    clock: Arc<Clock>,
    pub faults: Faults,
    /// The number of queued WAL bytes at which the leader proposes a new Raft entry, even if the previous entry is not
    /// committed yet. The default is [`EAGER_BYTES`]. Tests change it to get more entries in flight.
    pub eager_bytes: usize,
    sequence: Sequence,
    tenure: Option<Tenure>,
    /// The last entry that was fed.
    fed: u64,
    /// By core: the last entry that was delivered to it.
    delivered: Vec<u64>,
    unapplied: VecDeque<Unapplied>,
    unapplied_bytes: usize,
    applied: u64,
    resumable: u64,
    closed: CommitTs,
    checked: Checked,
}

/// Returns the leader's closed timestamp: the newest timestamp up to which its cores have applied all commits. `low`
/// holds the low-water mark of each core.
pub fn closed_timestamp(clock: &Clock, low: &[Arc<LowMark>]) -> CommitTs {
    // The clock comes first: a core lowers its mark before it takes a timestamp.
    let now = clock.now().0;
    let below = low.iter().map(|mark| mark.low.load(Ordering::SeqCst));
    CommitTs(below.fold(now, |closed, low| closed.min(low.saturating_sub(1))))
}

impl Link {
    /// Creates a link between the Raft log and a set of cores. The cores' WALs must hold all entries up to `index`.
    /// `sequence` is the leader's tenure and sequence number as of that entry.
    pub fn new(ends: RaftEnds, clock: Arc<Clock>, index: u64, sequence: Sequence) -> Link {
        assert_eq!(
            ends.deliveries.len(),
            ends.replica.cores.len(),
            "each core has a ring"
        );
        ends.replica.note_tenure(sequence.tenure);
        Link {
            delivered: vec![0; ends.deliveries.len()],
            ends,
            clock,
            faults: Faults::default(),
            eager_bytes: EAGER_BYTES,
            sequence,
            tenure: None,
            fed: index,
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            applied: index,
            resumable: index,
            closed: CommitTs(0),
            checked: Checked::default(),
        }
    }

    pub fn ends(&self) -> &RaftEnds {
        &self.ends
    }

    pub fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// The index of the last Raft entry that was delivered to the cores.
    pub fn fed(&self) -> u64 {
        self.fed
    }

    /// The index of the last Raft entry that all cores have logged and applied. [`Link::advance`] updates it.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the Raft index up to which the cores no longer need the log. After a restart, delivery resumes with the
    /// next entry.
    pub fn resumable(&self) -> u64 {
        self.resumable
    }

    /// The timestamp up to which a follower's cores have applied all commits.
    pub fn closed(&self) -> CommitTs {
        self.closed
    }

    /// Whether this node has proposed the Raft entry that begins its tenure as leader. The entry may not be committed yet.
    pub fn has_tenure(&self) -> bool {
        self.tenure.is_some()
    }

    /// Whether this node's tenure as leader has begun: the tenure's first Raft entry is committed and was delivered to the
    /// cores.
    pub fn is_leading(&self) -> bool {
        self.tenure.as_ref().is_some_and(|tenure| tenure.has_begun)
    }

    /// Whether this node leads and has no Raft entry in flight. A core's next proposal would then become an entry at once.
    pub fn is_idle(&self) -> bool {
        self.is_leading() && self.tenure.iter().all(|t| t.in_flight.is_empty())
    }

    /// Whether a core has sent a message to the Raft thread that has not been collected yet.
    pub fn has_news(&self) -> bool {
        self.ends.proposals.iter().any(|ring| !ring.is_empty())
    }

    /// Whether another committed Raft entry can be delivered to the cores now.
    pub fn has_room(&self) -> bool {
        self.unapplied_bytes < UNAPPLIED_BYTES_MAX
            && self.ends.deliveries.iter().all(|ring| !ring.is_full())
    }

    /// Delivers the next committed Raft entry to the cores. `command` is the entry's payload, or `None` if the entry is
    /// internal to Raft. Panics unless [`Link::has_room`] returns true.
    pub fn feed(&mut self, index: u64, command: Option<&Command>) {
        assert_eq!(index, self.fed + 1, "entries are fed in order");
        assert!(self.has_room(), "the caller checked for room");
        self.fed = index;
        let mut unapplied = Unapplied {
            index,
            bytes: 0,
            closed: CommitTs(0),
        };
        match command {
            Some(&Command::Begin { tenure, ceiling }) => self.feed_begin(tenure, ceiling),
            Some(Command::Step {
                tenure,
                number,
                ceiling,
                closed,
                body,
            }) if self.is_expected(*tenure, *number) => {
                self.sequence.number = *number;
                self.sequence.ceiling = self.sequence.ceiling.max(*ceiling);
                unapplied.closed = CommitTs(*closed);
                unapplied.bytes = self.feed_step(index, body);
            }
            _ => {}
        }
        self.unapplied_bytes += unapplied.bytes;
        self.unapplied.push_back(unapplied);
    }

    /// Looks at the next entry without delivering it. If it is a [`Body::Split`] that counts (R3), this returns the split, and
    /// the sequence with which the new group's log begins. So that group's commit clock begins above the entry's ceiling.
    pub fn split_in(&self, command: &Command) -> Option<(SplitEntry, Sequence)> {
        match *command {
            Command::Step {
                tenure,
                number,
                ceiling,
                body: Body::Split(split),
                ..
            } if self.sequence.expects(tenure, number) => {
                let sequence = Sequence {
                    tenure,
                    number,
                    ceiling: ceiling.max(self.sequence.ceiling),
                };
                Some((split, sequence))
            }
            _ => None,
        }
    }

    /// Whether the cores' WALs hold all that was delivered, so that a start needs none of these entries again.
    pub fn is_settled(&self) -> bool {
        self.resumable == self.fed
    }

    fn is_expected(&self, tenure: u64, number: u64) -> bool {
        self.sequence.expects(tenure, number) || self.faults.ignore_numbers
    }

    fn feed_begin(&mut self, id: u64, ceiling: u64) {
        let passed = self.sequence.ceiling;
        self.ends.replica.note_tenure(id);
        self.sequence = Sequence {
            tenure: id,
            number: 0,
            ceiling: ceiling.max(passed + 2 * CEILING_MARGIN),
        };
        match &mut self.tenure {
            Some(own) if own.id == id => {
                own.has_begun = true;
                own.ceiling = self.sequence.ceiling;
                self.clock.set_ceiling(CommitTs(own.ceiling));
                self.clock.observe(CommitTs(passed + CEILING_MARGIN));
                self.clock.set_following(false);
                for core in 0..self.delivered.len() {
                    self.deliver(core, None, Delivery::Promote);
                }
            }
            Some(own) if own.has_begun => self.ends.end_tenure(),
            _ => {}
        }
    }

    /// Returns the bytes that the cores hold until they have applied it.
    fn feed_step(&mut self, index: u64, body: &Body) -> usize {
        if self.ends.replica.is_over() {
            // The cores take nothing more, so it is never applied here.
            self.delivered.fill(index);
            return 0;
        }
        let own = self.tenure.as_mut().filter(|own| own.has_begun);
        let counts = own.map(|own| own.in_flight.pop_front().unwrap_or_default());
        match (body, counts) {
            (Body::Check, _) => {
                for core in 0..self.delivered.len() {
                    self.deliver(core, Some(index), Delivery::Check { index });
                }
            }
            (Body::Records(_) | Body::Compressed(_), Some(counts)) => {
                self.clock.set_ceiling(CommitTs(self.sequence.ceiling));
                self.report_committed(index, &counts);
            }
            (Body::Records(Blob(records)), None) if !records.is_empty() => {
                return self.deliver_records(index, records);
            }
            (Body::Compressed(Blob(compressed)), None) => {
                let records = snap::raw::Decoder::new().decompress_vec(compressed);
                let records = records.expect("TLS or the log's checksum has protected the entry");
                return self.deliver_records(index, &records.into());
            }
            (Body::Records(_), None) | (Body::Split(_), _) => {}
        }
        0
    }

    /// Gives WAL records to all cores of a follower, and returns their size in bytes.
    fn deliver_records(&mut self, index: u64, records: &bytes::Bytes) -> usize {
        for core in 0..self.delivered.len() {
            let records = records.clone();
            self.deliver(core, Some(index), Delivery::Records { index, records });
        }
        records.len()
    }

    fn report_committed(&mut self, index: u64, counts: &[u32]) {
        for (core, &appends) in counts.iter().enumerate().filter(|(_, n)| **n > 0) {
            self.deliver(core, Some(index), Delivery::Committed { index, appends });
        }
    }

    fn deliver(&mut self, core: usize, index: Option<u64>, delivery: Delivery) {
        assert!(
            index.is_none_or(|index| index >= self.delivered[core]),
            "a core gets entries in order"
        );
        let pushed = self.ends.deliveries[core].push(delivery);
        assert!(pushed.is_ok(), "the ring had room");
        self.delivered[core] = index.unwrap_or(self.delivered[core]);
    }

    /// Wakes the cores to which Raft entries have been delivered.
    pub fn ring(&self) {
        for (ring, wake) in self.ends.deliveries.iter().zip(&self.ends.core_wakes) {
            if ring.slots() < ring.buffer().capacity() {
                wake.notify();
            }
        }
    }

    /// Reads the cores' progress, and updates the index of the last Raft entry that all of them have applied.
    pub fn advance(&mut self) {
        let (mut applied, mut resumable) = (self.fed, self.fed);
        for (core, &delivered) in self.ends.replica.cores.iter().zip(&self.delivered) {
            let own = core.applied.load(Ordering::SeqCst);
            if own < delivered {
                applied = applied.min(own);
            }
            resumable = resumable.min(core.needed_from.load(Ordering::SeqCst) - 1);
        }
        self.applied = self.applied.max(applied);
        self.resumable = self.resumable.max(resumable.min(self.applied));
        let applied = self.applied;
        while let Some(entry) = self.unapplied.pop_front_if(|e| e.index <= applied) {
            self.unapplied_bytes -= entry.bytes;
            self.closed = self.closed.max(entry.closed);
        }
        assert!(
            self.resumable <= applied,
            "delivery resumes at an applied entry"
        );
        assert_eq!(
            applied + self.unapplied.len() as u64,
            self.fed,
            "each fed entry is applied or waits"
        );
        assert!(
            !self.unapplied.is_empty() || self.unapplied_bytes == 0,
            "applied entries hold no bytes"
        );
    }

    /// Starts this node's tenure as leader, and returns the first Raft entry to propose. It may be called only once per
    /// link. `id` is the tenure's random id, and `wall_ms` is the time in milliseconds since 1970.
    pub fn begin(&mut self, id: u64, wall_ms: u64) -> Command {
        assert!(self.tenure.is_none(), "cores lead once");
        self.tenure = Some(Tenure {
            id,
            has_begun: false,
            number: 0,
            ceiling: 0,
            in_flight: VecDeque::new(),
            gathered: Vec::new(),
            gathered_counts: vec![0; self.delivered.len()],
            wants_check: false,
            wanted_split: None,
        });
        let ceiling = self.ceiling(wall_ms);
        Command::Begin {
            tenure: id,
            ceiling,
        }
    }

    fn ceiling(&self, wall_ms: u64) -> u64 {
        (self.due_at(wall_ms + CEILING_LEAD_MS)).max(self.clock.now().0 + CEILING_MARGIN)
    }

    fn due_at(&self, wall_ms: u64) -> u64 {
        self.clock.due_at(wall_ms as i64 * 1000).0
    }

    /// Requests that the next Raft entry be a `CHECK CLUSTER` entry. Does nothing if this node has not started a tenure as
    /// leader.
    pub fn want_check(&mut self) {
        self.tenure.iter_mut().for_each(|t| t.wants_check = true);
    }

    /// Requests an entry [`Body::Split`], after all that the cores have proposed. Does nothing without a tenure.
    pub fn want_split(&mut self, split: SplitEntry) {
        if let Some(tenure) = &mut self.tenure {
            tenure.wanted_split = Some(split);
        }
    }

    /// Whether a requested entry [`Body::Split`] has yet to be proposed.
    pub fn wants_split(&self) -> bool {
        self.tenure.iter().any(|t| t.wanted_split.is_some())
    }

    /// Reads the cores' messages, and buffers their proposed WAL records for the next Raft entry until that entry is full.
    ///
    /// A message can also carry table digests for `CHECK CLUSTER`. Returns these digests once every core has sent its own,
    /// and otherwise `None`.
    pub fn gather(&mut self) -> Option<Checked> {
        let mut complete = None;
        let mut has_taken = true;
        // One message of each core in turn, so that a load does not hold up the others.
        while std::mem::take(&mut has_taken) {
            for (core, ring) in self.ends.proposals.iter_mut().enumerate() {
                if self.tenure.iter().any(|t| t.gathered.len() >= ENTRY_BYTES) {
                    return complete;
                }
                let Ok(message) = ring.pop() else { continue };
                has_taken = true;
                match message {
                    FromCore::Proposal(records) => {
                        let tenure = self.tenure.as_mut().expect("only a leader proposes");
                        tenure.gathered.extend_from_slice(&records);
                        tenure.gathered_counts[core] += 1;
                    }
                    FromCore::Digests { index, tables } if index >= self.checked.index => {
                        if index > self.checked.index {
                            self.checked = Checked::default();
                        }
                        self.checked.index = index;
                        self.checked.tables.extend(tables);
                        self.checked.cores += 1;
                        if self.checked.cores == self.delivered.len() {
                            complete = Some(self.checked.clone());
                        }
                    }
                    FromCore::Digests { .. } => {}
                }
            }
        }
        complete
    }

    /// Returns the next Raft entry to propose, if one is due. If Raft refuses the entry, the caller must end this node's
    /// tenure as leader.
    pub fn next_step(&mut self, wall_ms: u64) -> Option<Command> {
        let ceiling = self.ceiling(wall_ms);
        let soon = self.due_at(wall_ms + CEILING_RENEWAL_MS);
        let tenure = self.tenure.as_mut().filter(|own| own.has_begun)?;
        let is_due = match tenure.in_flight.len() {
            0 => {
                let is_low = soon >= tenure.ceiling || self.clock.now().0 >= tenure.ceiling;
                let is_wanted = tenure.wants_check || tenure.wanted_split.is_some();
                is_low || is_wanted || tenure.gathered_counts.iter().any(|n| *n > 0)
            }
            IN_FLIGHT_MAX.. => false,
            _ => tenure.gathered.len() >= self.eager_bytes,
        };
        if !is_due || self.ends.replica.is_over() {
            return None;
        }
        assert!(
            tenure.in_flight.len() < IN_FLIGHT_MAX,
            "entries in flight are bounded"
        );
        assert!(
            tenure.gathered.is_empty() || tenure.gathered_counts.iter().any(|n| *n > 0),
            "gathered records belong to proposals"
        );
        let mut counts = vec![0; self.delivered.len()];
        let body = if std::mem::take(&mut tenure.wants_check) {
            Body::Check
        } else if let Some(split) = tenure.wanted_split.take_if(|_| tenure.gathered.is_empty()) {
            Body::Split(split)
        } else {
            std::mem::swap(&mut counts, &mut tenure.gathered_counts);
            let records = std::mem::take(&mut tenure.gathered);
            Body::of_records(records, self.ends.replica.active_version())
        };
        tenure.number += 1;
        tenure.ceiling = tenure.ceiling.max(ceiling);
        let step = Command::Step {
            tenure: tenure.id,
            number: tenure.number,
            ceiling,
            // Until then, committed transactions of earlier tenures may lack their outcomes.
            closed: if self.ends.replica.is_promoted() {
                closed_timestamp(&self.clock, &self.ends.low).0
            } else {
                0
            },
            body,
        };
        if self.faults.answer_before_quorum {
            tenure.in_flight.push_back(Vec::new());
            self.report_committed(self.fed, &counts);
        } else {
            tenure.in_flight.push_back(counts);
        }
        Some(step)
    }
}

/// A byte buffer that is cheap to clone. Serde encodes it as one block instead of byte by byte.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Blob(pub bytes::Bytes);

impl std::fmt::Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Blob, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        Ok(Blob(bytes::Bytes::copy_from_slice(bytes)))
    }
}
