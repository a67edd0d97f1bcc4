//! Keeps a plan from reading rows that were committed under other policies, privileges or views than it knows.
//!
//! Readers take no table locks, and a commit's rows are visible a moment before its catalog is published. So a commit that
//! changes such rules announces the tables that it has locked. A statement notes the [`Epoch`] before it checks its plan against the
//! catalog, and asks again after it has taken a snapshot. If one of its tables was announced meanwhile, it waits for
//! that commit and is planned again.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_types::CollectionId;
use tokio::sync::watch;

/// Changes that are remembered. A statement from before them is planned again, whatever it reads.
const FINISHED_MAX: usize = 256;

/// A version number for policies, privileges and views. It increases each time a commit that changes them is published
/// or fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Epoch(u64);

impl Epoch {
    /// An epoch that disables the check for concurrent policy changes. Use it if no policy applies, or if the caller does
    /// its own check.
    pub const UNCHECKED: Epoch = Epoch(u64::MAX);
}

/// The tables that one policy change affects. `None` means all tables.
pub type Tables = Option<Vec<CollectionId>>;

#[derive(Default)]
struct Changes {
    running: Vec<Tables>,
    /// The newest first.
    finished: VecDeque<Tables>,
}

/// Tracks the commits that change policies, privileges or views. Statements check it so that they never read later
/// writes under outdated access rules.
#[derive(Default)]
pub struct PolicyChanges {
    changes: watch::Sender<Changes>,
    epoch: AtomicU64,
    /// The epoch, or `u64::MAX` while a change is running. Usually a statement reads only this.
    settled: AtomicU64,
}

/// A guard for a policy change that is being committed. Drop the guard once the new catalog is published or the commit has
/// failed.
pub struct Announced<'a> {
    changes: &'a PolicyChanges,
    tables: Tables,
}

fn has_any(tables: &Tables, mut read: impl Iterator<Item = CollectionId>) -> bool {
    read.any(|id| tables.as_ref().is_none_or(|tables| tables.contains(&id)))
}

impl PolicyChanges {
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::SeqCst))
    }

    /// Records that a commit is about to change the access rules of `tables`, so that concurrent statements do not read
    /// later writes under the old rules. Call it before any MVCC snapshot can see the commit.
    pub fn announce(&self, tables: Tables) -> Announced<'_> {
        self.changes.send_modify(|changes| {
            changes.running.push(tables.clone());
            self.settled.store(u64::MAX, Ordering::SeqCst);
        });
        Announced {
            changes: self,
            tables,
        }
    }

    /// Whether the access rules of any table in `read` have changed since version `seen`, or a change is being committed.
    /// Also true if `seen` is too old to tell.
    pub fn has_changed(
        &self,
        seen: Epoch,
        read: impl Iterator<Item = CollectionId> + Clone,
    ) -> bool {
        if self.settled.load(Ordering::SeqCst) <= seen.0 {
            return false;
        }
        let changes = self.changes.borrow();
        let missed = (self.epoch().0 - seen.0) as usize;
        let mut since = changes.finished.iter().take(missed).chain(&changes.running);
        missed > FINISHED_MAX || since.any(|of| has_any(of, read.clone()))
    }

    /// Waits until no commit is changing the policies of any of these tables.
    pub async fn until_settled(&self, read: impl Iterator<Item = CollectionId> + Clone) {
        let is_settled = |all: &Changes| !all.running.iter().any(|of| has_any(of, read.clone()));
        // It fails only without a sender, and `self` is the sender.
        let _ = self.changes.subscribe().wait_for(is_settled).await;
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        let all = self.changes;
        all.changes.send_modify(|changes| {
            let own = changes.running.iter().position(|of| *of == self.tables);
            changes.running.swap_remove(own.expect("it was announced"));
            changes.finished.push_front(self.tables.take());
            changes.finished.truncate(FINISHED_MAX);
            let epoch = all.epoch.fetch_add(1, Ordering::SeqCst) + 1;
            if changes.running.is_empty() {
                all.settled.store(epoch, Ordering::SeqCst);
            }
        });
    }
}
