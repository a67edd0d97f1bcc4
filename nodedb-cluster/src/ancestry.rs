//! Finds out whether a node continues the node that the others knew, and holds it back if it does not (R9).
//!
//! Raft assumes that a node never forgets a vote or an entry. An older copy of its directory has. Such a node is
//! **outdated**, which shows in two ways:
//!
//! * Each start begins a **run** with a random id. Every node remembers the last run of each other node, and how far
//!   its Raft log reached. A node is outdated if that point is not in its own past.
//! * The files are not those that the last run wrote: they are copies. The original may have run on.
//!
//! An outdated node recovers in three steps:
//!
//! 1. It accepts no entries and grants no votes, until it has heard from enough nodes to overlap every majority that it
//!    may have been part of. The best of their logs is its **floor**, and it adopts the highest of their votes.
//! 2. It follows a leader, and votes only for a candidate whose log reaches the floor.
//! 3. When its own log reaches the floor, it begins a new line of runs.
//!
//! The file `raft/ancestry` also has the LSNs that the shards have reached, so that older data files are noticed,
//! and the [`Tenures`] of the committed entries.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::identity::{Identity, random, read_file, write_file};
use crate::raft_log::{RaftLog, SYNCED_FILE};
use crate::tenures::Tenures;
use crate::types::{Entry, LeaderId, LogId, NodeId, Vote, invalid, lock};
use crate::version::ANCESTRY;

pub const FILE: &str = "ancestry";
/// The runs that a node keeps. An earlier one that another node remembers counts as an ancestor.
const RUNS_MAX: usize = 32;

/// The problem of an outdated node.
pub const OUTDATED: &str =
    "it may be older than what it has acknowledged, and does not vote until it has caught up";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Run {
    id: u64,
    /// The durable end of the Raft log when the run began.
    from: u64,
}

/// The last runs of a node.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Line {
    /// The number of the newest run.
    number: u64,
    runs: Vec<Run>,
}

/// A point in the past of a node: a run, and a durable end of the Raft log during it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Seen {
    number: u64,
    id: u64,
    end: u64,
}

impl Line {
    fn begin_run(&mut self, from: u64) -> io::Result<()> {
        let id = u64::from_le_bytes(random()?);
        self.number += 1;
        self.runs.push(Run { id, from });
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
        assert!(self.runs.len() <= RUNS_MAX, "the runs are bounded");
        Ok(())
    }

    /// Whether `seen` is in the past of a node with these runs, whose log has the durable end `end`.
    fn continues(&self, seen: Seen, end: u64) -> bool {
        let Some(later) = self.number.checked_sub(seen.number) else {
            return false;
        };
        let Some(at) = self
            .runs
            .len()
            .checked_sub((later as usize).saturating_add(1))
        else {
            return true;
        };
        let reached = self.runs.get(at + 1).map_or(end, |next| next.from);
        self.runs[at].id == seen.id && seen.end <= reached
    }

    fn seen_at(&self, end: u64) -> Option<Seen> {
        let (number, id) = (self.number, self.runs.last()?.id);
        Some(Seen { number, id, end })
    }
}

/// What a node holds in Raft's terms.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RaftState {
    pub last: Option<LogId>,
    pub vote: Option<LeaderId>,
    /// The voters of its newest membership. There are two sets during a change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The durable end of its Raft log.
    pub end: u64,
}

/// What a node tells another one about the past of both.
#[derive(Clone, Serialize, Deserialize)]
pub struct AncestryReport {
    line: Line,
    raft_state: RaftState,
    is_outdated: bool,
    /// The last point in the receiver's past that the sender has seen.
    yours: Option<Seen>,
}

/// What tells a file that is never replaced from its copies.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Original {
    inode: u64,
    /// Not every file system has this time.
    created_ns: Option<u64>,
}

impl Original {
    fn of(dir: &Path) -> io::Result<Original> {
        let file = fs::metadata(dir.join(SYNCED_FILE))?;
        let created = file.created().ok();
        let created = created.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Ok(Original {
            inode: file.ino(),
            created_ns: created.map(|at| at.as_nanos() as u64).filter(|ns| *ns > 0),
        })
    }

    /// The time decides if it can. Some file systems number their inodes at each mount, and a copy may reuse a number.
    fn is_same(self, other: Original) -> bool {
        match (self.created_ns, other.created_ns) {
            (Some(own), Some(other)) => own == other,
            _ => self.inode == other.inode,
        }
    }
}

/// The contents of the file.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stored {
    cluster: u64,
    node: NodeId,
    original: Original,
    line: Line,
    is_outdated: bool,
    /// The node accepts no leader and no candidate below this. It stands for the votes that the node has forgotten.
    promised: Option<LeaderId>,
    seen: BTreeMap<NodeId, Seen>,
    /// By shard: an LSN that the data files have held durably.
    lsns: Vec<u64>,
    tenures: Tenures,
}

#[derive(Default)]
struct State {
    stored: Stored,
    /// The last report of each node since this start.
    heard: BTreeMap<NodeId, AncestryReport>,
    /// While the node is outdated: the floor, once it is known.
    floor: Option<Option<LogId>>,
    /// How many new runs of other nodes were seen, and how many of them a finished write has covered.
    runs_seen: u64,
    runs_saved: u64,
}

/// Why a node turns a leader or a candidate away.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It cannot tell whether the request contradicts what it has forgotten.
    Outdated,
    /// It may have voted for this later leader.
    Promised(LeaderId),
}

impl Refusal {
    /// The vote that the leader or the candidate must pass.
    pub fn vote(&self) -> Option<Vote> {
        match self {
            Refusal::Outdated => None,
            Refusal::Promised(later) => Some(Vote::new(later.term, later.node_id)),
        }
    }
}

pub struct Ancestry {
    path: PathBuf,
    state: Mutex<State>,
    /// Held while the file is written.
    writing: Mutex<()>,
    /// Something has changed that must be saved at once.
    pub changed: Notify,
}

/// Makes the node of the folder `dir` the first one of a new cluster. What it knows of its data files stays.
pub fn reset(dir: &Path, own: &Identity) -> io::Result<()> {
    let before: Stored = read_file(&dir.join(FILE)).unwrap_or_default();
    let stored = Stored {
        cluster: own.cluster,
        node: own.node,
        original: Original::of(dir)?,
        lsns: before.lsns,
        ..Stored::default()
    };
    write_file(&dir.join(FILE), &stored)
}

impl State {
    /// The best log and the highest vote of the other nodes, if those that were heard overlap every majority.
    fn floor_of_others(&self, own: &RaftState) -> Option<(Option<LogId>, Option<LeaderId>)> {
        let others = || self.heard.values().map(|other| &other.raft_state);
        // This node's own membership may be as old as its log.
        let newest = others()
            .chain([own])
            .max_by_key(|raft_state| raft_state.last)?;
        let is_met = |voters: &BTreeSet<NodeId>| {
            let rest = voters.iter().filter(|voter| **voter != self.stored.node);
            let heard: Vec<_> = rest.map(|voter| self.heard.get(voter)).collect();
            let intact = heard.iter().flatten().filter(|other| !other.is_outdated);
            // If all have answered, nothing better exists.
            intact.count() >= voters.len().div_ceil(2) || heard.iter().all(Option::is_some)
        };
        let last = others().filter_map(|raft_state| raft_state.last).max();
        let vote = others().filter_map(|raft_state| raft_state.vote).max();
        (!newest.voters.is_empty() && newest.voters.iter().all(is_met)).then_some((last, vote))
    }
}

impl Ancestry {
    /// Begins a run of the node whose Raft folder is `dir`. Fails if the folder has files of different nodes.
    pub fn open(dir: &Path, own: &Identity, log: &RaftLog) -> io::Result<Ancestry> {
        let (path, original) = (dir.join(FILE), Original::of(dir)?);
        let found = read_file::<Stored>(&path).ok();
        let doubt = match &found {
            Some(found) if (found.cluster, found.node) != (own.cluster, own.node) => {
                let what = format!("raft/identity and raft/{FILE} belong to different nodes");
                return Err(invalid(what));
            }
            Some(found) if !found.original.is_same(original) => Some("its files are copies"),
            Some(found) if found.is_outdated => Some("it had not caught up when it stopped"),
            None if log.version() >= ANCESTRY => Some("raft/ancestry is missing or damaged"),
            Some(_) | None => None,
        };
        if let Some(why) = doubt {
            tracing::warn!("this node does not vote until it has caught up: {why}");
        }
        let before = Stored {
            cluster: own.cluster,
            node: own.node,
            original,
            is_outdated: doubt.is_some(),
            ..found.unwrap_or_default()
        };
        let mut stored = before.clone();
        stored.line.begin_run(log.durable_end())?;
        // A full disk must not prevent a start. The last run then goes on.
        if write_file(&path, &stored).is_err() {
            stored = before;
        }
        Ok(Ancestry::of(path, stored))
    }

    fn of(path: PathBuf, stored: Stored) -> Ancestry {
        Ancestry {
            path,
            state: Mutex::new(State {
                stored,
                ..State::default()
            }),
            writing: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Writes the file. This blocks.
    pub fn save(&self) -> io::Result<()> {
        let _alone = lock(&self.writing);
        let (stored, runs_seen) = {
            let state = lock(&self.state);
            (state.stored.clone(), state.runs_seen)
        };
        let written = write_file(&self.path, &stored);
        lock(&self.state).runs_saved = runs_seen;
        written
    }

    /// Whether the write of another node's new run is still to come or under way.
    pub fn has_unsaved_run(&self) -> bool {
        let state = lock(&self.state);
        state.runs_saved < state.runs_seen
    }

    pub fn is_outdated(&self) -> bool {
        lock(&self.state).stored.is_outdated
    }

    /// What this node tells the node `to`.
    pub fn report(&self, to: NodeId, mut raft_state: RaftState) -> AncestryReport {
        let stored = &lock(&self.state).stored;
        raft_state.vote = raft_state.vote.max(stored.promised);
        AncestryReport {
            line: stored.line.clone(),
            raft_state,
            is_outdated: stored.is_outdated,
            yours: stored.seen.get(&to).copied(),
        }
    }

    /// Takes in what the node `from` has told. `end` is the durable end of this node's log, read after that has arrived.
    pub fn hear(&self, from: NodeId, mut told: AncestryReport, end: u64) {
        let state = &mut *lock(&self.state);
        let stored = &mut state.stored;
        let is_behind = told
            .yours
            .is_some_and(|seen| !stored.line.continues(seen, end));
        if is_behind && !std::mem::replace(&mut stored.is_outdated, true) {
            tracing::warn!(
                witness = from,
                "this node does not vote until it has caught up: another node has seen a later state of it"
            );
            self.changed.notify_one();
        }
        let (known, their_end) = (stored.seen.get(&from).copied(), told.raft_state.end);
        if known.is_some_and(|known| !told.line.continues(known, their_end)) {
            // The sender learns from this node's answer that it is outdated. A message that arrives after a newer one
            // also takes this branch.
            told.is_outdated = true;
        } else if let Some(seen) = told.line.seen_at(their_end) {
            stored.seen.insert(from, seen);
            if known.is_none_or(|known| known.id != seen.id) {
                state.runs_seen += 1;
                self.changed.notify_one();
            }
        }
        state.heard.insert(from, told);
    }

    /// Forgets a node that was removed.
    pub fn forget(&self, node: NodeId) {
        let mut state = lock(&self.state);
        state.stored.seen.remove(&node);
        state.heard.remove(&node);
    }

    /// Whether this node may take entries from a leader.
    pub fn may_follow(&self, leader: LeaderId) -> Result<(), Refusal> {
        let state = lock(&self.state);
        match state.stored.promised {
            _ if state.stored.is_outdated && state.floor.is_none() => Err(Refusal::Outdated),
            Some(promised) if leader < promised => Err(Refusal::Promised(promised)),
            _ => Ok(()),
        }
    }

    /// Whether this node may vote for a candidate whose log ends with `last`.
    pub fn may_elect(&self, candidate: LeaderId, last: Option<LogId>) -> Result<(), Refusal> {
        self.may_follow(candidate)?;
        if lock(&self.state).floor.is_some_and(|floor| last < floor) {
            Err(Refusal::Outdated)
        } else {
            Ok(())
        }
    }

    /// Whether this node may vote for itself as the leader `own`. It may have led as the promised leader, and forgotten it.
    pub fn may_stand(&self, own: LeaderId) -> Result<(), Refusal> {
        let stored = &lock(&self.state).stored;
        match stored.promised {
            _ if stored.is_outdated => Err(Refusal::Outdated),
            Some(promised) if own <= promised => Err(Refusal::Promised(promised)),
            _ => Ok(()),
        }
    }

    /// Looks for the floor of an outdated node, and returns whether its log has reached it.
    pub fn reaches_floor(&self, own: &RaftState) -> bool {
        let state = &mut *lock(&self.state);
        assert!(
            state.stored.is_outdated,
            "only an outdated node has a floor"
        );
        if let Some((last, vote)) = state.floor_of_others(own) {
            if state.floor.is_none() {
                state.stored.promised = state.stored.promised.max(vote);
            }
            // An entry that was never committed may have vanished since.
            state.floor = Some(state.floor.map_or(last, |floor| floor.min(last)));
        }
        state.floor.is_some_and(|floor| own.last >= floor)
    }

    /// Ends the recovery. The log must hold the floor durably, and `end` is its durable end.
    pub fn begin_line(&self, end: u64) -> io::Result<()> {
        let state = &mut *lock(&self.state);
        assert!(state.floor.is_some(), "a node catches up to its floor");
        assert!(state.stored.is_outdated, "only an outdated node recovers");
        let seen = state.heard.values().filter_map(|told| told.yours);
        let numbers = seen.map(|seen| seen.number);
        let mut line = Line {
            number: numbers.fold(state.stored.line.number, u64::max),
            runs: Vec::new(),
        };
        line.begin_run(end)?;
        (state.stored.line, state.stored.is_outdated, state.floor) = (line, false, None);
        Ok(())
    }

    /// Remembers the author of a committed entry.
    pub fn note_committed(&self, entry: &Entry) {
        lock(&self.state).stored.tenures.note(entry);
    }

    pub fn tenures(&self) -> Tenures {
        lock(&self.state).stored.tenures.clone()
    }

    /// Takes the tenures of a snapshot that is about to be installed.
    pub fn adopt_tenures(&self, tenures: Tenures) {
        lock(&self.state).stored.tenures = tenures;
    }

    /// Remembers the durable LSN of each shard. The next [`Ancestry::save`] stores them.
    pub fn note_lsns(&self, lsns: Vec<u64>) {
        lock(&self.state).stored.lsns = lsns;
    }

    /// Returns a shard whose data files have lost records: its number, the LSN that they reach, and the one that they had.
    pub fn older_shard(&self, lsns: &[u64]) -> Option<(usize, u64, u64)> {
        let state = lock(&self.state);
        let pair = |(shard, had): (usize, &u64)| (shard, *lsns.get(shard).unwrap_or(&0), *had);
        let mut all = state.stored.lsns.iter().enumerate().map(pair);
        all.find(|(_, has, had)| has < had)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    /// A node whose log has one byte for each entry.
    struct Node(Ancestry, RaftState);

    impl Node {
        fn new(node: NodeId, voters: NodeId) -> Node {
            let stored = Stored {
                node,
                ..Stored::default()
            };
            let raft_state = RaftState {
                voters: vec![(1..=voters).collect()],
                ..RaftState::default()
            };
            Node(Ancestry::of(PathBuf::new(), stored), raft_state).started()
        }

        /// Starts a copy of the node's files.
        fn started(&self) -> Node {
            let mut stored = lock(&self.0.state).stored.clone();
            stored.line.begin_run(self.1.end).expect("entropy");
            Node(Ancestry::of(PathBuf::new(), stored), self.1.clone())
        }

        fn append(&mut self, term: u64, index: u64) {
            self.1.last = Some(LogId::new(leader(term), index));
            (self.1.vote, self.1.end) = (Some(leader(term)), index);
        }

        fn greet(&self, other: &Node) {
            let id = |node: &Node| lock(&node.0.state).stored.node;
            for (from, to) in [(self, other), (other, self)] {
                let told = from.0.report(id(to), from.1.clone());
                to.0.hear(id(from), told, to.1.end);
            }
        }
    }

    #[test]
    fn another_inode_alone_is_no_copy() {
        let file = |inode, created_ns| Original { inode, created_ns };
        let original = file(7, Some(100));
        assert!(original.is_same(file(8, Some(100))) && original.is_same(file(7, None)));
        assert!(!original.is_same(file(7, Some(101))) && !original.is_same(file(8, None)));
    }

    #[test]
    fn only_a_descendant_continues_a_node() {
        let (witness, mut node) = (Node::new(1, 3), Node::new(2, 3));
        let [stopped, at_once] = [node.started(), node.started()];
        node.append(1, 5);
        let running = node.started();
        node.append(1, 9);
        node.greet(&witness);
        for copy in [&stopped, &at_once.started(), &running] {
            copy.greet(&witness);
            assert!(copy.0.is_outdated());
        }
        // The witness may miss any number of starts.
        for starts in [1, 3, 2 * RUNS_MAX] {
            (0..starts).for_each(|_| node = node.started());
            node.greet(&witness);
            assert!(!node.0.is_outdated() && !witness.0.is_outdated());
        }
    }

    #[test]
    fn an_outdated_node_waits_for_every_majority_that_it_was_part_of() {
        for (voters, needed) in [(2, 1), (3, 2), (4, 2), (5, 3)] {
            let mut others: Vec<Node> = (2..=voters).map(|id| Node::new(id, voters)).collect();
            let original = Node::new(1, voters);
            let mut copy = original.started();
            original.started().greet(&others[0]);
            others[needed - 1].append(4, 100);
            for other in &others[..needed] {
                assert!(!copy.0.is_outdated() || !copy.0.reaches_floor(&copy.1));
                assert_eq!(copy.0.may_follow(leader(9)).is_err(), copy.0.is_outdated());
                copy.greet(other);
            }
            assert!(!copy.0.reaches_floor(&copy.1));
            let log = |index| Some(LogId::new(leader(4), index));
            assert_eq!(copy.0.may_elect(leader(5), log(99)), Err(Refusal::Outdated));
            assert_eq!(copy.0.may_elect(leader(5), log(100)), Ok(()));
            assert!(copy.started().0.may_follow(leader(9)).is_err());

            copy.append(4, 100);
            assert!(copy.0.reaches_floor(&copy.1));
            copy.0.begin_line(copy.1.end).expect("entropy");
            let copy = copy.started();
            others.iter().for_each(|other| copy.greet(other));
            assert!(!copy.0.is_outdated());
            let promised = Refusal::Promised(leader(4));
            assert_eq!(copy.0.may_follow(leader(3)), Err(promised));
            assert!(copy.0.may_stand(leader(4)).is_err() && copy.0.may_stand(leader(5)).is_ok());
        }
    }

    #[test]
    fn the_newest_membership_says_who_must_be_heard() {
        let (node, mut other) = (Node::new(1, 1), Node::new(2, 3));
        let copy = node.started();
        node.started().greet(&other);
        other.append(2, 7);
        copy.greet(&other);
        assert!(!copy.0.reaches_floor(&copy.1));
        assert_eq!(copy.0.may_follow(leader(2)), Err(Refusal::Outdated));
    }
}
