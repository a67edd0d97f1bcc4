//! Which jobs a restored copy holds back (W4).
//!
//! The original may still be in production, and the copy may exist to recover old rows. So a copy does not call other
//! servers, run schedules, apply retention or accept the tokens of auth providers before `RESUME JOBS`.
//! `ALTER CONSUMER … RESUME` releases one consumer, and `ALTER AUTH PROVIDER … ENABLE` one provider.
//! Incremental views and asynchronous triggers go on: they only complete what the backup has committed.
//!
//! The manifest of the data directory says that it is a copy. `persist::restored` stores what was resumed. The
//! release of a provider is part of its definition, so it commits with its transaction.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_types::CollectionId;

use crate::catalog::consumer::Kind;
use crate::catalog::object::AuthProvider;

/// A special consumer id that means all jobs.
pub const ALL: CollectionId = CollectionId(0);

struct RestoredCopy {
    /// The id that the restore has given to the data directory.
    database: u64,
    resumed: BTreeSet<CollectionId>,
}

/// Tracks which background jobs are paused because the node was restored from a backup. The original may still be in
/// production, so the copy calls no other servers and runs no schedules or retention until `RESUME JOBS`.
#[derive(Default)]
pub struct HeldJobs(Mutex<Option<RestoredCopy>>);

impl HeldJobs {
    fn copy(&self) -> MutexGuard<'_, Option<RestoredCopy>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Pauses schedules, retention and calls to other servers, because the node was restored from a backup. They stay
    /// paused until `RESUME JOBS`. `database` is the id of the restored data directory. Called before the catalog is
    /// loaded.
    pub fn hold(&self, database: u64) {
        let resumed = BTreeSet::new();
        *self.copy() = Some(RestoredCopy { database, resumed });
    }

    /// Returns the id of the data directory if it was restored from a backup and its background jobs are still paused.
    /// Returns `None` after `RESUME JOBS`, or if the directory was not restored.
    pub fn database(&self) -> Option<u64> {
        self.copy().as_ref().map(|copy| copy.database)
    }

    /// Whether the consumer `id` must stay paused because the node was restored from a backup. This keeps a restored copy
    /// from calling other servers or running schedules until a user resumes its jobs.
    pub fn holds(&self, kind: Kind, id: CollectionId) -> bool {
        let can_be_held = match kind {
            Kind::Schedule | Kind::Webhook | Kind::Embedding => true,
            Kind::Trigger | Kind::View | Kind::Group | Kind::Slot => false,
        };
        can_be_held && self.awaits_release(id)
    }

    /// Whether a provider accepts tokens. A restored copy accepts those of the original's end users only when it is told to.
    pub fn admits(&self, provider: &AuthProvider) -> bool {
        provider.is_enabled
            && self
                .database()
                .is_none_or(|id| provider.enabled_in_copy == Some(id))
    }

    fn awaits_release(&self, id: CollectionId) -> bool {
        (self.copy().as_ref()).is_some_and(|copy| !copy.resumed.contains(&id))
    }

    /// Lets a consumer that was held back after a restore run again. The id [`ALL`] releases all jobs.
    pub fn release(&self, id: CollectionId) {
        let mut known = self.copy();
        if id == ALL {
            *known = None;
        } else if let Some(copy) = &mut *known {
            copy.resumed.insert(id);
        }
    }
}
