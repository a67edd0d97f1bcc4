//! What a node keeps in memory about the folders in `sys.file_sets`: who uses them, and its own id as their writer (H6).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::clock::Snapshots;
use nodedb_types::{Failure, Result};

use crate::catalog::file_set::Entry;

/// The cluster version that introduced tablespaces, file sets and their system tables.
pub const LAKE_VERSION: u16 = 7;
/// The cluster version that introduced encrypted file sets, the options of `Sharing`, disabled auth providers,
/// objects whose secrets are not set, and the function `prometheus_series_id`.
pub const PRIVACY_VERSION: u16 = 10;

/// What the server tells the ledger at startup.
pub struct Setup {
    /// The id under which the node writes folders. All nodes of a cluster have the same, and a restored or copied data
    /// directory has another one.
    pub writer: u64,
    pub snapshots: Arc<Snapshots>,
    /// Returns the setting `archive_keep` in seconds, or `None` without an archive. Forever is `u64::MAX`.
    pub archive_keep: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    /// Whether the data directory is encrypted. The node then encrypts cold rows too.
    pub is_encrypted: bool,
    /// A fault for tests: the sweep does not wait for `keep`.
    pub ignores_keep: bool,
    /// A fault for tests: a refresh of Iceberg tables reuses the copy of a partition that has changed.
    pub reuses_stale_copies: bool,
}

/// When the sweep next tries to delete a folder, in nanoseconds of the monotonic clock.
#[derive(Clone, Copy, Default)]
pub struct Retry {
    pub due_ns: u64,
    pub pause_ns: u64,
}

/// What a sweep leaves for the next one, so that an idle node reads nothing.
#[derive(Default)]
pub struct Progress {
    /// [`Ledger::ended_holds`] before the last search for unnamed folders. `None` before the first.
    pub ended_holds: Option<u64>,
    /// The newest version of any catalog before that search.
    pub catalog_version: u64,
    /// When the search is repeated although nothing has changed, in nanoseconds of the monotonic clock.
    pub due_ns: u64,
    pub has_rows: bool,
    /// Whether a released folder may become due for deletion before that.
    pub is_waiting: bool,
    /// By the location of the folder.
    pub retries: BTreeMap<String, Retry>,
}

/// Who uses a folder.
enum Use {
    /// So many transactions write it, or are about to name it.
    Held(usize),
    /// The sweep is releasing it.
    Claimed,
}

type Uses = Arc<Mutex<BTreeMap<String, Use>>>;

fn lock(uses: &Uses) -> MutexGuard<'_, BTreeMap<String, Use>> {
    uses.lock().unwrap_or_else(PoisonError::into_inner)
}

type EntryTest = Box<dyn Fn(&Entry) -> bool + Send + Sync>;

#[derive(Default)]
pub struct Ledger {
    pub setup: OnceLock<Setup>,
    /// Whether a finished backup or a copy of the data directory may name a folder. The server sets it at startup.
    pub may_be_copied: OnceLock<EntryTest>,
    uses: Uses,
    /// The number of holds and claims that have ended.
    pub ended_holds: Arc<AtomicU64>,
    /// A sweep holds this lock.
    pub sweeping: futures::lock::Mutex<Progress>,
    /// The number of folders that the sweeps have deleted.
    pub deleted: AtomicU64,
    /// The number of deletions that have failed.
    pub failures: AtomicU64,
    /// The bytes of the released file sets that this node has yet to delete, or keeps forever, as of the last sweep.
    pub released_bytes: AtomicU64,
}

/// The use of a folder, which ends when this is dropped.
pub struct Hold {
    uses: Uses,
    ended: Arc<AtomicU64>,
    location: String,
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut uses = lock(&self.uses);
        match uses.get_mut(&self.location) {
            Some(Use::Held(count)) if *count > 1 => *count -= 1,
            _ => drop(uses.remove(&self.location)),
        }
        self.ended.fetch_add(1, Ordering::SeqCst);
    }
}

impl Ledger {
    /// Fails with 0A000 on a node whose host has not set it up.
    pub fn setup(&self) -> Result<&Setup> {
        let setup = self.setup.get();
        setup.ok_or_else(|| Failure::unsupported("a tablespace on this node"))
    }

    /// Whether a folder was written under this node's id. Any other is inherited, and the node never deletes it (O4).
    pub fn owns(&self, entry: &Entry) -> bool {
        (self.setup.get()).is_some_and(|own| own.writer == entry.writer)
    }

    pub fn is_held(&self, location: &str) -> bool {
        lock(&self.uses).contains_key(location)
    }

    fn guard(&self, location: &str) -> Hold {
        Hold {
            uses: self.uses.clone(),
            ended: self.ended_holds.clone(),
            location: location.to_owned(),
        }
    }

    /// Keeps the sweep from releasing a folder. Returns `None` if it is doing so now.
    pub fn hold(&self, location: &str) -> Option<Hold> {
        let mut uses = lock(&self.uses);
        match uses.entry(location.to_owned()).or_insert(Use::Held(0)) {
            Use::Held(count) => *count += 1,
            Use::Claimed => return None,
        }
        Some(self.guard(location))
    }

    /// Keeps transactions from holding a folder. Returns `None` if one holds it now.
    pub fn claim(&self, location: &str) -> Option<Hold> {
        let mut uses = lock(&self.uses);
        if uses.contains_key(location) {
            return None;
        }
        uses.insert(location.to_owned(), Use::Claimed);
        Some(self.guard(location))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_and_claims_exclude_each_other() {
        let ledger = Ledger::default();
        let (first, second) = (ledger.hold("a"), ledger.hold("a"));
        assert!(first.is_some() && second.is_some() && ledger.claim("b").is_some());
        drop(first);
        assert!(ledger.claim("a").is_none());
        drop(second);
        let claim = ledger.claim("a");
        assert!(claim.is_some() && ledger.hold("a").is_none());
        drop(claim);
        assert!(ledger.hold("a").is_some());
    }
}
