//! What a node tells about its transactions: their ids, as `pg_current_xact_id` shows them, and exported snapshots.
//!
//! MVCC needs no transaction ids, so a transaction gets one only when it asks. An id is a value of the commit clock, and so
//! is the moment at which its transaction is noted as ended. That moment lies after the commit. So if a [`Snapshot`] says
//! that a transaction has ended, the MVCC snapshot of the same moment shows its rows.
//!
//! A row stores its commit timestamp, and no transaction id. A client that reads the `xmin` of its own row before the
//! commit must find the same value afterwards. So the node remembers which commits were those of transactions with an id.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::clock::Clock;
use nodedb_types::datatype::table::snapshot::Snapshot;
use nodedb_types::limits::ENDED_TRANSACTIONS_MAX;
use nodedb_types::{CommitTs, DatabaseId, Failure, Result, SqlState};

/// Most commits whose transaction ids a node remembers for `xmin` (B1). Each takes about 20 bytes. The `xmin` of an older
/// row is taken from its commit timestamp, so it changes once without an update.
const WRITERS_MAX: usize = 1 << 20;

/// The transactions of a node that have an id or have exported a snapshot.
#[derive(Default)]
pub struct Transactions(Mutex<State>);

#[derive(Default)]
struct State {
    running: BTreeSet<u64>,
    /// In the order of their ends.
    ended: VecDeque<Ended>,
    /// The end of the last transaction that was removed from `ended`.
    forgotten_until: u64,
    exported: HashMap<String, Arc<Exported>>,
    /// The low 32 bits of the ids of committed transactions, by their commit timestamps.
    writers: BTreeMap<u64, u32>,
}

struct Ended {
    id: u64,
    at: u64,
    outcome: Outcome,
}

/// How a transaction has ended.
#[derive(Clone, Copy)]
pub enum Outcome {
    Committed,
    Aborted,
    /// The commit may or may not have taken effect.
    Unknown,
}

/// An MVCC snapshot that other transactions can import.
pub(crate) struct Exported {
    pub snapshot: CommitTs,
    pub database: DatabaseId,
    pub is_serializable: bool,
    /// Dropping it ends the task that keeps the snapshot on the worker of the exporting transaction.
    pub _keeper: oneshot::Sender<()>,
}

impl Transactions {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Assigns an id to a running transaction. [`Transactions::end`] must follow.
    pub fn begin(&self, clock: &Clock) -> u64 {
        // Under the lock, so that no snapshot of a later moment misses the id.
        let mut state = self.state();
        let id = clock.next().0;
        state.running.insert(id);
        id
    }

    /// Records that the transaction with this id has ended.
    pub fn end(&self, id: u64, outcome: Outcome, clock: &Clock) {
        let mut state = self.state();
        state.running.remove(&id);
        if state.ended.len() >= ENDED_TRANSACTIONS_MAX
            && let Some(oldest) = state.ended.pop_front()
        {
            state.forgotten_until = oldest.at;
        }
        let at = clock.next().0;
        state.ended.push_back(Ended { id, at, outcome });
    }

    /// Records that the transaction with this id has written the row versions with this commit timestamp.
    pub(crate) fn note_commit(&self, id: u64, commit_ts: CommitTs) {
        let writers = &mut self.state().writers;
        writers.insert(commit_ts.0, id as u32);
        if writers.len() > WRITERS_MAX {
            writers.pop_first();
        }
    }

    /// Returns the id that [`Transactions::note_commit`] has recorded for a commit timestamp.
    pub fn writer_of(&self, commit_ts: u64) -> Option<u32> {
        self.state().writers.get(&commit_ts).copied()
    }

    /// Returns the result of `pg_xact_status`. It is `None` if the id is too old or was never assigned.
    pub fn status(&self, id: u64) -> Option<&'static str> {
        let state = self.state();
        if state.running.contains(&id) {
            return Some("in progress");
        }
        let mut later = state.ended.iter().rev().take_while(|own| own.at > id);
        match later.find(|own| own.id == id)?.outcome {
            Outcome::Committed => Some("committed"),
            Outcome::Aborted => Some("aborted"),
            Outcome::Unknown => None,
        }
    }

    /// Tells which transactions had ended at the moment `at`. Fails with 72000 if too many have ended since.
    pub fn snapshot(&self, at: CommitTs) -> Result<Snapshot> {
        let (state, xmax) = (self.state(), at.0 + 1);
        if at.0 < state.forgotten_until {
            let detail = format!(
                "More than {ENDED_TRANSACTIONS_MAX} transactions with an id have ended since it was taken."
            );
            return Err(
                Failure::new(SqlState::SnapshotTooOld, "snapshot too old").with_detail(detail)
            );
        }
        let later = state.ended.iter().rev().take_while(|own| own.at > at.0);
        let ids = later.map(|own| own.id).chain(state.running.iter().copied());
        let mut running: Vec<u64> = ids.filter(|id| *id < xmax).collect();
        running.sort_unstable();
        let xmin = running.first().copied().unwrap_or(xmax);
        Ok(Snapshot {
            xmin,
            xmax,
            running,
        })
    }

    /// Makes a snapshot available under a name, until [`Transactions::withdraw`] is called.
    pub(crate) fn export(&self, name: String, snapshot: Exported) {
        self.state().exported.insert(name, Arc::new(snapshot));
    }

    /// Removes an exported snapshot. Transactions that have imported it keep it.
    pub(crate) fn withdraw(&self, name: &str) {
        self.state().exported.remove(name);
    }

    /// Looks up an exported snapshot by its name.
    pub(crate) fn exported(&self, name: &str) -> Option<Arc<Exported>> {
        self.state().exported.get(name).cloned()
    }
}
