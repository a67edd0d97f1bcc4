//! Which leader and which tenure wrote each committed entry. This outlives the entries themselves (R9).
//!
//! A leader sends it with a snapshot, so the receiver can tell whether the snapshot descends from what it has applied. A
//! tenure's id is also the id of its history (H1). Gaps are allowed: only an entry that both nodes know can differ.

use nodedb_types::limits::HISTORIES_MAX;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::link::Command;
use crate::types::{Entry, LeaderId};

/// An election adds two spans: one for Raft's own entry, and one for the tenure.
const SPANS_MAX: usize = 2 * HISTORIES_MAX as usize;

/// Consecutive entries of one author.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Span {
    /// The leader and its tenure. Raft's own entries have no tenure.
    author: (LeaderId, Option<u64>),
    first: u64,
    last: u64,
}

/// The newest spans of a Raft log, in the order of their entries.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Tenures(Vec<Span>);

impl Tenures {
    /// Makes `entry` the last known one. A start goes back to its saved position, so later entries may be known.
    pub fn note(&mut self, entry: &Entry) {
        let tenure = match &entry.payload {
            EntryPayload::Normal(Command::Begin { tenure, .. } | Command::Step { tenure, .. }) => {
                Some(*tenure)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let (author, index) = ((entry.log_id.leader_id, tenure), entry.log_id.index);
        while self.0.pop_if(|span| span.first >= index).is_some() {}
        if let Some(newest) = self.0.last_mut() {
            newest.last = newest.last.min(index - 1);
            if newest.author == author && newest.last + 1 == index {
                newest.last = index;
                return;
            }
        }
        self.0.push(Span {
            author,
            first: index,
            last: index,
        });
        self.0.drain(..self.0.len().saturating_sub(SPANS_MAX));
        debug_assert!(
            self.0.is_sorted_by(|one, next| one.last < next.first),
            "the spans are in order and do not overlap"
        );
    }

    /// The index of the first entry that has another author in `other`.
    pub fn first_difference(&self, other: &Tenures) -> Option<u64> {
        self.0.iter().find_map(|own| {
            let passed = other.0.partition_point(|span| span.last < own.first);
            let later = other.0[passed..].iter();
            let mut overlapping = later.take_while(|span| span.first <= own.last);
            let different = overlapping.find(|span| span.author != own.author)?;
            Some(different.first.max(own.first))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;
    use crate::types::LogId;

    /// Each part is a term, a tenure or 0, and the indexes of their entries.
    fn noted(parts: &[(u64, u64, RangeInclusive<u64>)]) -> Tenures {
        let mut all = Tenures::default();
        for (term, tenure, indexes) in parts.iter().cloned() {
            for index in indexes {
                all.note(&Entry {
                    log_id: LogId::new(LeaderId { term, node_id: 1 }, index),
                    payload: match tenure {
                        0 => EntryPayload::Blank,
                        _ => EntryPayload::Normal(Command::Begin { tenure, ceiling: 0 }),
                    },
                });
            }
        }
        all
    }

    #[test]
    fn only_an_entry_with_two_authors_is_a_difference() {
        let leader = noted(&[(1, 7, 1..=10), (2, 0, 11..=11), (2, 8, 12..=30)]);
        assert_eq!(leader.0.len(), 3);
        let of = |parts: &[_]| noted(parts).first_difference(&leader);
        assert_eq!(of(&[(1, 7, 1..=10)]), None);
        assert_eq!(of(&[(1, 7, 1..=11)]), Some(11));
        assert_eq!(of(&[(1, 7, 20..=50)]), Some(20));
        // A node has led twice in one term.
        assert_eq!(of(&[(2, 0, 11..=11), (2, 9, 12..=13)]), Some(12));
        // A gap, and entries that the leader does not know.
        assert_eq!(of(&[(2, 8, 12..=14), (3, 9, 31..=40)]), None);
        assert_eq!(of(&[(1, 7, 1..=5), (2, 8, 20..=25)]), None);
        // A start has gone back.
        assert_eq!(of(&[(1, 7, 1..=20), (2, 0, 11..=11)]), None);
    }

    #[test]
    fn the_oldest_spans_are_forgotten() {
        let parts = (1..=3 * HISTORIES_MAX).map(|term| (term, 0, term..=term));
        let leader = noted(&parts.collect::<Vec<_>>());
        assert_eq!(leader.0.len(), SPANS_MAX);
        let old = noted(&[(1, 7, 1..=HISTORIES_MAX)]);
        assert_eq!(old.first_difference(&leader), None);
    }
}
