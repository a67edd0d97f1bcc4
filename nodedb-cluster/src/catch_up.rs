//! Keeps the leader's log for nodes that catch up from a snapshot.
//!
//! Such a node needs all entries after the snapshot's position. If they are removed during the copy it needs another
//! snapshot, and under steady writes that never ends. So the leader *holds* them beyond `--raft-log`, until one of these:
//!
//! 1. The node has caught up.
//! 2. It has made no progress for [`PATIENCE`].
//! 3. The disk has no room. The leader then abandons the node, and tells it why.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::types::{NodeId, lock};

/// How long the leader keeps Raft log entries and snapshot files for a node that makes no progress in catching up.
pub const PATIENCE: Duration = Duration::from_secs(60);

struct Hold {
    /// The node needs the entries after this one.
    after: u64,
    progressed: Instant,
    /// The snapshots that are being sent to it. Each notices by itself when it makes no progress.
    senders: usize,
    /// A snapshot has arrived.
    has_data: bool,
    is_abandoned: bool,
    was_logged: bool,
}

/// The Raft log entries that a leader retains for each node that is catching up from a snapshot.
#[derive(Default)]
pub struct Holds(Mutex<BTreeMap<NodeId, Hold>>);

/// A guard that keeps Raft log entries from being removed while a snapshot is sent.
pub struct Sending<'a> {
    holds: &'a Holds,
    node: NodeId,
    /// Whether the Raft snapshot has reached the receiving node. The sender sets it. If true, the log entries after the
    /// snapshot stay retained when this guard is dropped, so that the node can catch up.
    pub has_arrived: bool,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.holds.0);
        let Some(hold) = all.get_mut(&self.node) else {
            return;
        };
        assert!(hold.senders > 0, "a hold counts its guards");
        hold.senders -= 1;
        hold.has_data |= self.has_arrived;
        hold.progressed = Instant::now();
        if hold.senders == 0 && !hold.has_data {
            all.remove(&self.node);
        }
    }
}

impl Holds {
    /// Retains the Raft log entries after index `after` while a snapshot is sent to `node`.
    ///
    /// The leader may already have given up on this node for lack of disk space. In that case, the returned guard retains
    /// nothing.
    pub fn begin(&self, node: NodeId, after: u64) -> Sending<'_> {
        let mut all = lock(&self.0);
        let earlier = all.remove(&node);
        let hold = Hold {
            after,
            progressed: Instant::now(),
            senders: 1 + earlier.as_ref().map_or(0, |hold| hold.senders),
            has_data: false,
            is_abandoned: earlier.is_some_and(|hold| hold.is_abandoned),
            was_logged: false,
        };
        all.insert(node, hold);
        Sending {
            holds: self,
            node,
            has_arrived: false,
        }
    }

    /// Whether a snapshot is being sent to this node.
    pub fn is_sending(&self, node: NodeId) -> bool {
        let all = lock(&self.0);
        all.get(&node).is_some_and(|hold| hold.senders > 0)
    }

    /// Whether the leader has stopped retaining Raft log entries for this node, because the disk had no room for them.
    pub fn is_abandoned(&self, node: NodeId) -> bool {
        let all = lock(&self.0);
        all.get(&node).is_some_and(|hold| hold.is_abandoned)
    }

    /// Releases the retained Raft log entries that lagging nodes have received by now. The callback `matched` gives the
    /// index of the last entry that a node has. If it gives `None`, all entries retained for that node are released.
    pub fn advance(&self, matched: impl Fn(NodeId) -> Option<u64>) {
        lock(&self.0).retain(|node, hold| {
            if hold.senders > 0 {
                return true;
            }
            let Some(matched) = matched(*node) else {
                return false;
            };
            if matched > hold.after && !hold.is_abandoned {
                (hold.after, hold.progressed) = (matched, Instant::now());
            }
            hold.progressed.elapsed() < PATIENCE
        });
    }

    /// Returns the index up to which the Raft log may be purged without losing entries that a node needs to catch up. The
    /// result is at most `unneeded`, the index that the caller wants to purge up to.
    ///
    /// Disk space takes priority. `forced` returns the index up to which the log must be purged to free space. A node that
    /// needs any of those entries is marked as abandoned and ignored.
    pub fn limit(&self, unneeded: u64, forced: impl Fn() -> u64) -> u64 {
        let mut limit = unneeded;
        for (node, hold) in lock(&self.0).iter_mut() {
            if hold.is_abandoned || hold.after >= unneeded {
                continue;
            }
            if hold.after < forced() {
                hold.is_abandoned = true;
                tracing::error!(
                    node,
                    "a node cannot catch up: the disk has no room for the log that it needs"
                );
                continue;
            }
            if !std::mem::replace(&mut hold.was_logged, true) {
                tracing::info!(
                    node,
                    "the log is kept beyond --raft-log for a node that catches up"
                );
            }
            limit = limit.min(hold.after);
        }
        limit
    }
}
