//! What the node knows of its history and of that history's ancestors (H1). `persist::lineage` reads and writes the rows.

use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_bridge::clock::Clock;
use nodedb_types::CommitTs;
use nodedb_types::lineage::{History, Lineage, Undone};

#[derive(Default)]
pub(crate) struct Histories {
    /// The histories whose rows are committed, oldest first.
    pub stored: Vec<History>,
    /// The history that this node writes. A follower has none.
    pub own: Option<History>,
}

/// The histories of a node. Any thread may read them, also after the workers have stopped.
#[derive(Default)]
pub struct KnownLineage(Mutex<Histories>);

impl KnownLineage {
    pub(crate) fn histories(&self) -> MutexGuard<'_, Histories> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node's own history has periods that its row lacks.
    pub fn is_outdated(&self, clock: &Clock) -> bool {
        let known = self.histories();
        let both = known.own.as_ref().zip(known.stored.last());
        both.is_some_and(|(own, last)| own.id == last.id && last.times != clock.own_times())
    }

    /// Returns the range of undone commits that has this timestamp, if there is one.
    pub fn undone_at(&self, timestamp: CommitTs) -> Option<Undone> {
        let known = self.histories();
        let all = known.stored.iter().chain(&known.own);
        all.filter_map(|history| history.undone)
            .find(|undone| undone.contains(timestamp))
    }

    /// Returns the last range of commits that were undone, if there is one.
    pub fn last_undone(&self) -> Option<Undone> {
        let known = self.histories();
        let all = known.stored.iter().chain(&known.own);
        all.rev().find_map(|history| history.undone)
    }

    /// Returns the lineage, with the latest steps of the wall clock. On a follower, the caller must set `present` to the
    /// tenure that it follows.
    pub fn get(&self, clock: &Clock) -> Lineage {
        let known = self.histories();
        let mut lineage = Lineage {
            histories: known.stored.clone(),
            present: known.own.as_ref().map(|own| own.id).unwrap_or_default(),
        };
        if let Some(last) = lineage.histories.last_mut()
            && last.id == lineage.present
        {
            last.times = clock.own_times();
        }
        lineage
    }
}
