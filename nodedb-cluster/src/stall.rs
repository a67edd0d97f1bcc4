//! Notices a leader whose entries do not commit, although its heartbeats are answered (R10).
//!
//! Waiting is no fault: an entry may be large and a link slow. The leader has **stalled** only if its oldest uncommitted
//! entry has waited for [`STALL_MAX`], and no majority has it or has made progress in that time. A follower makes
//! progress when it stores entries, or when more of a message arrives than in any earlier attempt.
//!
//! A transfer of the lead needs a successor with the whole log, and a stalled leader cannot deliver that. So it
//! **resigns**: it sends nothing and stands in no election for [`RESIGNATION`], and the others elect one of themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::types::NodeId;

/// This leaves time to replace a stuck connection, and to try the new one.
const STALL_MAX: Duration = Duration::from_secs(8);
const RESIGNATION: Duration = Duration::from_secs(10);

/// The state of a leader that holds its lease.
pub struct Leading {
    pub committed: u64,
    pub last: u64,
    /// The voters. There are two sets during a change of the members.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The nodes that have the entry after `committed`.
    pub ahead: BTreeSet<NodeId>,
}

#[derive(Default)]
struct Follower {
    progressed: Option<Instant>,
    /// The first entry of the last slow message, and the most bytes of such a message that have arrived.
    received: (u64, u32),
}

#[derive(Default)]
pub struct Stall {
    /// The last committed entry, and since when the next one has waited.
    waiting: Option<(u64, Instant)>,
    followers: BTreeMap<NodeId, Follower>,
    is_stalled: bool,
    resigned: Option<Instant>,
}

/// Whether the nodes for which `counts` holds are a majority of each set of voters.
pub fn is_majority(voters: &[BTreeSet<NodeId>], counts: impl Fn(NodeId) -> bool) -> bool {
    let among = |set: &BTreeSet<NodeId>| set.iter().filter(|node| counts(**node)).count();
    voters.iter().all(|set| 2 * among(set) > set.len())
}

impl Stall {
    /// Notes that a follower has stored entries, or has taken a piece of a snapshot.
    pub fn note_progress(&mut self, node: NodeId, now: Instant) {
        self.followers.entry(node).or_default().progressed = Some(now);
    }

    /// Notes that a follower has received `bytes` of a message that begins with the entry `first`.
    pub fn note_receipt(&mut self, node: NodeId, first: u64, bytes: u32, now: Instant) {
        let follower = self.followers.entry(node).or_default();
        if follower.received.0 != first || follower.received.1 < bytes {
            follower.received = (first, bytes);
            follower.progressed = Some(now);
        }
    }

    /// Updates the verdict, and returns whether the leader has stalled and has not resigned yet.
    pub fn look(&mut self, leading: Option<Leading>, now: Instant) -> bool {
        self.resigned.take_if(|at| now - *at >= RESIGNATION);
        let leading = leading.filter(|l| l.last > l.committed && self.resigned.is_none());
        let Some(leading) = leading else {
            (self.waiting, self.is_stalled) = (None, false);
            return false;
        };
        self.waiting.take_if(|(at, _)| *at != leading.committed);
        let (_, since) = *self.waiting.get_or_insert((leading.committed, now));
        let is_moving = |node: NodeId| {
            let progressed = self.followers.get(&node).and_then(|known| known.progressed);
            leading.ahead.contains(&node) || progressed.is_some_and(|at| now - at < STALL_MAX)
        };
        self.is_stalled = now - since >= STALL_MAX && !is_majority(&leading.voters, is_moving);
        self.is_stalled
    }

    pub fn resign(&mut self, now: Instant) {
        assert!(self.is_stalled, "only a stalled leader resigns");
        self.resigned = Some(now);
    }

    pub fn has_resigned(&self) -> bool {
        self.resigned.is_some()
    }

    /// Whether the node has stalled, or has resigned a moment ago.
    pub fn is_problem(&self) -> bool {
        self.is_stalled || self.has_resigned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first second at which a leader of five nodes has stalled. `each` runs in every second.
    fn stalls_at(ahead: &[NodeId], each: impl Fn(&mut Stall, u64, Instant) -> u64) -> Option<u64> {
        let (start, mut stall) = (Instant::now(), Stall::default());
        (0..100).find(|second| {
            let now = start + Duration::from_secs(*second);
            let leading = Leading {
                committed: each(&mut stall, *second, now),
                last: 1000,
                voters: vec![(1..=5).collect()],
                ahead: ahead.iter().copied().collect(),
            };
            stall.look(Some(leading), now)
        })
    }

    #[test]
    fn only_a_wait_without_progress_of_a_majority_is_a_stall() {
        assert_eq!(stalls_at(&[1, 2], |_, _, _| 7), Some(8));
        assert_eq!(stalls_at(&[1], |_, second, _| second / 7), None);
        let slow = |stall: &mut Stall, second: u64, now: Instant| {
            stall.note_receipt(3, 8, second as u32, now);
            7
        };
        assert_eq!(stalls_at(&[1, 2], slow), None);
        assert_eq!(stalls_at(&[1], slow), Some(8));
        // Each attempt breaks at the same byte.
        let repeated = |stall: &mut Stall, second: u64, now: Instant| {
            stall.note_receipt(3, 8, second as u32 % 4, now);
            7
        };
        assert_eq!(stalls_at(&[1, 2], repeated), Some(11));
    }

    #[test]
    fn a_resignation_ends_by_itself() {
        let (start, mut stall) = (Instant::now(), Stall::default());
        let look = |stall: &mut Stall, after: Duration| {
            let leading = Leading {
                committed: 1,
                last: 2,
                voters: vec![(1..=3).collect()],
                ahead: [1].into(),
            };
            stall.look(Some(leading), start + after)
        };
        assert!(!look(&mut stall, Duration::ZERO) && look(&mut stall, STALL_MAX));
        stall.resign(start + STALL_MAX);
        assert!(!look(&mut stall, RESIGNATION) && stall.is_problem());
        assert!(!look(&mut stall, STALL_MAX + RESIGNATION) && !stall.is_problem());
        assert!(look(&mut stall, 2 * STALL_MAX + RESIGNATION));
    }
}
