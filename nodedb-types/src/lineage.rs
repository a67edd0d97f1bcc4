//! The identity of a database's history, and of the histories that it descends from (H1).
//!
//! A data directory cannot know that it is an older copy. So every start of a single server, and every tenure of a leader,
//! begins a new **history** with a random id. It records the LSN of each shard at which it has left its parent. A restore,
//! a forced recovery of a cluster and a copied directory need no special case for that: each is followed by a start.
//!
//! Two copies of a database agree if one has reached no further than the point at which the other has left that history.
//! Equal LSNs alone say nothing.

use std::fmt;

use crate::id::{CommitTs, Lsn};
use crate::limits::{CLOCK_PERIODS_MAX, HISTORIES_MAX};
use crate::wall_time::WallTimes;

/// The random id of a history. In a cluster it is the id of the leader's tenure.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// Parses what [`fmt::Display`] has written.
    pub fn parse(text: &str) -> Option<HistoryId> {
        u64::from_str_radix(text, 16).ok().map(HistoryId)
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The timestamps between `kept` and `resumed`, without both. A restore or an accepted loss has undone their commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Undone {
    /// The last timestamp that was kept.
    pub kept: CommitTs,
    /// The commit clock when the database went on.
    pub resumed: CommitTs,
}

impl Undone {
    pub fn contains(&self, timestamp: CommitTs) -> bool {
        self.kept < timestamp && timestamp < self.resumed
    }
}

/// The commits of one start or tenure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct History {
    pub id: HistoryId,
    /// One more than the number of its parent.
    pub number: u64,
    /// The branch point: for each shard, the LSN of the last record that it shares with its parent.
    pub from: Vec<Lsn>,
    /// What an operator has undone before it began. An ordinary start or election undoes nothing that a client has seen.
    pub undone: Option<Undone>,
    pub times: WallTimes,
}

impl History {
    /// Parses what [`fmt::Display`] has written.
    pub fn parse(text: &str) -> Option<History> {
        let (head, times) = text.split_once(" times ")?;
        let words: Vec<&str> = head.split(' ').collect();
        let [id, "number", number, "from", from, ..] = words[..] else {
            return None;
        };
        let undone = match words[5..] {
            [] => None,
            ["undone", kept, resumed] => Some(Undone {
                kept: CommitTs(kept.parse().ok()?),
                resumed: CommitTs(resumed.parse().ok()?),
            }),
            _ => return None,
        };
        let from = from.split(',').map(|lsn| lsn.parse().ok().map(Lsn));
        Some(History {
            id: HistoryId::parse(id)?,
            number: number.parse().ok()?,
            from: from.collect::<Option<_>>()?,
            undone,
            times: WallTimes::parse(times)?,
        })
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from: Vec<String> = self.from.iter().map(Lsn::to_string).collect();
        let (id, number, from) = (self.id, self.number, from.join(","));
        write!(f, "{id} number {number} from {from}")?;
        if let Some(Undone { kept, resumed }) = self.undone {
            write!(f, " undone {kept} {resumed}")?;
        }
        write!(f, " times {}", self.times)
    }
}

/// How a copy of a database, such as a backup, relates to a lineage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    /// All its records are in earlier histories of the lineage.
    Ancestor,
    /// It is of the newest history of the lineage, and may have more or fewer of its records.
    Same,
    /// It is older than all histories that the lineage remembers.
    Forgotten,
    /// It has records that the lineage does not have.
    Other,
}

/// A history and its ancestors, oldest first. Only the newest [`HISTORIES_MAX`] are remembered.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    pub histories: Vec<History>,
    /// The history that wrote the newest records. It is not among `histories` until its own row is committed.
    pub present: HistoryId,
}

impl Lineage {
    /// The id of the newest history that is recorded.
    pub fn newest(&self) -> Option<HistoryId> {
        self.histories.last().map(|history| history.id)
    }

    fn position(&self, id: HistoryId) -> Option<usize> {
        self.histories.iter().position(|history| history.id == id)
    }

    pub fn contains(&self, id: HistoryId) -> bool {
        self.position(id).is_some()
    }

    /// The periods of all histories.
    pub fn times(&self) -> WallTimes {
        let all = self.histories.iter().flat_map(|history| &history.times.0);
        WallTimes::joined(&Vec::from_iter(all.copied()))
    }

    /// Compares a copy with this lineage. The copy has the lineage `other`, and the records of each shard up to `lsns`.
    pub fn relation(&self, other: &Lineage, lsns: &[Lsn]) -> Relation {
        let Some(newest) = other.histories.last() else {
            return Relation::Ancestor;
        };
        // The records of a history whose row was never committed count as its parent's.
        let Some(at) = self.position(other.present).or(self.position(newest.id)) else {
            return match self.histories.first() {
                Some(oldest) if newest.number < oldest.number => Relation::Forgotten,
                _ => Relation::Other,
            };
        };
        match self.histories.get(at + 1) {
            None => Relation::Same,
            Some(next) if is_within(lsns, &next.from) => Relation::Ancestor,
            Some(_) => Relation::Other,
        }
    }

    /// The first history of this lineage after the last one that it shares with `other`.
    pub fn branch_from(&self, other: &Lineage) -> Option<&History> {
        let mut own = self.histories.iter();
        let shared = own.rposition(|history| other.contains(history.id));
        self.histories.get(shared.map_or(0, |at| at + 1))
    }
}

/// Removes the oldest histories beyond [`HISTORIES_MAX`], and returns them. The oldest one that stays inherits their periods.
pub fn forget_oldest(histories: &mut Vec<History>) -> Vec<History> {
    let count = histories.len().saturating_sub(HISTORIES_MAX as usize);
    let forgotten: Vec<History> = histories.drain(..count).collect();
    if count > 0 {
        let heir = &mut histories[0].times;
        let earlier = forgotten.iter().flat_map(|history| &history.times.0);
        heir.0 = earlier.chain(&heir.0).copied().collect();
        heir.limit(CLOCK_PERIODS_MAX);
    }
    forgotten
}

/// Returns the point at which a new history leaves `parent`, if the log has reached the LSNs `reached`.
///
/// Each of `losses` has the last LSNs that an accepted loss has kept. The void records behind them are not shared with the
/// parent. A loss no longer counts if the parent itself has begun after it.
pub fn branch_point(
    parent: Option<&History>,
    mut reached: Vec<Lsn>,
    losses: &[Vec<Lsn>],
) -> Vec<Lsn> {
    for kept in losses {
        if parent.is_none_or(|parent| !is_within(kept, &parent.from)) {
            for (lsn, limit) in reached.iter_mut().zip(kept) {
                *lsn = (*lsn).min(*limit);
            }
        }
    }
    reached
}

/// Whether no shard's LSN is beyond its limit.
pub fn is_within(lsns: &[Lsn], limits: &[Lsn]) -> bool {
    lsns.iter().zip(limits).all(|(lsn, limit)| lsn <= limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pair is the id of a history, and the LSN of both shards at its beginning.
    fn lineage(all: &[(u64, u64)]) -> Lineage {
        let history = |(number, &(id, from))| History {
            id: HistoryId(id),
            number,
            from: vec![Lsn(from); 2],
            undone: None,
            times: WallTimes::default(),
        };
        Lineage {
            histories: (1..).zip(all).map(history).collect(),
            present: HistoryId(all[all.len() - 1].0),
        }
    }

    #[test]
    fn a_copy_is_an_ancestor_only_up_to_the_branch_point() {
        let own = lineage(&[(1, 0), (2, 10), (3, 20)]);
        let of =
            |other: &[(u64, u64)], lsns: [u64; 2]| own.relation(&lineage(other), &lsns.map(Lsn));
        assert_eq!(of(&[(1, 0)], [10, 9]), Relation::Ancestor);
        assert_eq!(of(&[(1, 0)], [3, 11]), Relation::Other);
        assert_eq!(of(&[(1, 0), (7, 10)], [11, 10]), Relation::Other);
        assert_eq!(of(&[(1, 0), (2, 10), (3, 20)], [99, 99]), Relation::Same);
        let branch = own.branch_from(&lineage(&[(1, 0), (7, 10)]));
        assert_eq!(branch, Some(&own.histories[1]));
        assert_eq!(
            History::parse(&own.histories[1].to_string()).as_ref(),
            branch
        );
    }

    #[test]
    fn only_the_first_history_after_a_loss_begins_before_its_void_records() {
        let (own, losses) = (lineage(&[(1, 0), (2, 10)]), [vec![Lsn(10); 2]]);
        let after = |parent: usize| {
            branch_point(own.histories.get(parent), vec![Lsn(12), Lsn(10)], &losses)
        };
        assert_eq!(after(0), [Lsn(10), Lsn(10)]);
        assert_eq!(after(1), [Lsn(12), Lsn(10)]);
    }

    #[test]
    fn a_forgotten_history_leaves_its_periods() {
        let all: Vec<_> = (1..=HISTORIES_MAX + 1).map(|n| (n, n)).collect();
        let mut own = lineage(&all);
        let times = WallTimes::parse("start:5:0:0").expect("a period");
        own.histories[0].times = times.clone();
        assert_eq!(forget_oldest(&mut own.histories).len(), 1);
        assert_eq!(own.times(), times);
        let oldest = lineage(&all[..1]);
        assert_eq!(own.relation(&oldest, &[Lsn(1); 2]), Relation::Forgotten);
    }

    #[test]
    fn records_may_precede_the_row_of_their_history() {
        let mut follower = lineage(&[(1, 0)]);
        follower.present = HistoryId(2);
        for own in [
            lineage(&[(1, 0), (2, 10), (3, 20)]),
            lineage(&[(1, 0), (3, 12)]),
        ] {
            assert_eq!(own.relation(&follower, &[Lsn(12); 2]), Relation::Ancestor);
        }
    }
}
