//! The scripts of a node: those that are cached, those that run, and the threads that run them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use nodedb_bridge::budget::process;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::offload::Stop;
use nodedb_bridge::threads::{Config, Place, Threads, Ticket};
use nodedb_transaction::node::cancel::Cancel;
use nodedb_types::access::Authority;
use nodedb_types::limits::CACHE_SHARE_OF_PROCESS;
use nodedb_types::{Failure, Result, RoleId, SqlState};

use crate::shared::locked;

/// The memory of all cached scripts, if the server has much. Beyond it the role with the most loses its oldest.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The memory of a cached script besides its text.
const ENTRY_BYTES: usize = 256;
/// Scripts that compute at the same time.
const PLACES: usize = 16;
/// Threads that stay when there is nothing to do.
const IDLE_THREADS_MAX: usize = 8;
/// Scripts that wait for a command without occupying a place. Each has a thread.
const WAITING_MAX: usize = 512;

/// The role of a running script, the flag that stops its interpreter, and the flag of its session.
type Handle = (RoleId, Stop, Arc<Cancel>);

/// The cached and the running Lua scripts of a node.
#[derive(Default)]
pub struct Scripts {
    caches: Mutex<HashMap<RoleId, Cache>>,
    /// In the order of their start.
    running: Mutex<BTreeMap<u64, Handle>>,
    last_number: AtomicU64,
    /// Started for the first script.
    threads: Mutex<Option<Threads<()>>>,
    waiting: AtomicUsize,
}

/// The scripts that one role has loaded.
#[derive(Default)]
struct Cache {
    by_digest: HashMap<String, Bytes>,
    /// The digests, oldest first.
    order: VecDeque<String>,
    bytes: usize,
}

/// The registration of a running script. Dropping it stops the script's interpreter.
pub struct Running {
    scripts: Arc<Scripts>,
    number: u64,
    pub stop: Stop,
}

impl Scripts {
    /// Returns the text of the script that `role` has loaded under this SHA-1 digest.
    pub fn find(&self, role: RoleId, digest: &[u8]) -> Option<Bytes> {
        let digest = std::str::from_utf8(digest).ok();
        let digest = digest.filter(|digest| digest.len() == 40)?.to_lowercase();
        let caches = locked(&self.caches);
        caches.get(&role)?.by_digest.get(&digest).cloned()
    }

    /// Adds a script to the cache of `role`. This may evict other scripts.
    pub fn remember(&self, role: RoleId, digest: &str, source: &[u8]) {
        let mut caches = locked(&self.caches);
        let own = caches.entry(role).or_default();
        if own.by_digest.contains_key(digest) {
            return;
        }
        own.by_digest
            .insert(digest.to_owned(), Bytes::copy_from_slice(source));
        own.order.push_back(digest.to_owned());
        own.bytes += source.len() + ENTRY_BYTES;
        let bytes_max = process::part(
            CACHE_SHARE_OF_PROCESS,
            CACHE_BYTES_MAX / 8..=CACHE_BYTES_MAX,
        );
        while caches.values().map(|cache| cache.bytes).sum::<usize>() > bytes_max
            && let Some(largest) = caches.values_mut().max_by_key(|cache| cache.bytes)
            && let Some(oldest) = largest.order.pop_front()
        {
            let source = largest.by_digest.remove(&oldest).unwrap_or_default();
            largest.bytes -= source.len() + ENTRY_BYTES;
        }
    }

    /// Removes all cached scripts of `role`.
    pub fn flush(&self, role: RoleId) {
        locked(&self.caches).remove(&role);
    }

    /// Registers a running script, so that [`Scripts::kill`] finds it. `cancel` is the flag of its session.
    pub fn enter(self: &Arc<Self>, role: RoleId, cancel: Arc<Cancel>) -> Running {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed);
        let stop = Stop::default();
        locked(&self.running).insert(number, (role, stop.clone(), cancel));
        Running {
            scripts: self.clone(),
            number,
            stop,
        }
    }

    /// Stops the oldest running script of the role of `who`, or of any role for a superuser. Returns false if there is none.
    pub fn kill(&self, who: &Authority) -> bool {
        let running = locked(&self.running);
        let mut visible = running
            .values()
            .filter(|(role, ..)| who.is_superuser || *role == who.role);
        let Some((_, stop, cancel)) = visible.next() else {
            return false;
        };
        stop.raise();
        cancel.raise();
        true
    }

    /// Runs `work` on a thread for scripts, within the fair share of `claimant`. Fails with 53300 if too many of its scripts
    /// wait for a thread.
    pub fn start(
        &self,
        claimant: Claimant,
        work: impl FnOnce(Place) + Send + 'static,
    ) -> Result<Ticket> {
        let busy = |message: String| Failure::new(SqlState::TooManyConnections, message);
        let mut threads = locked(&self.threads);
        if threads.is_none() {
            let started = Threads::new(Config {
                name: "script",
                places: PLACES,
                idle_max: IDLE_THREADS_MAX,
                local: || Ok(()),
            });
            let failed = |error| busy(format!("could not start a thread for scripts: {error}"));
            *threads = Some(started.map_err(failed)?);
        }
        let submit = |threads: &Threads<()>| threads.submit(claimant, move |(), place| work(place));
        let ticket = threads.as_ref().and_then(submit);
        ticket.ok_or_else(|| busy("too many scripts are running at a time".to_owned()))
    }

    /// Runs `wait` while the script's place is free for others. The script may be waiting for the locks of a script that
    /// has no place yet.
    pub fn aside<T>(&self, place: &Place, wait: impl FnOnce() -> T) -> T {
        let waiting = self.waiting.fetch_add(1, Ordering::Relaxed);
        let _absence = (waiting < WAITING_MAX).then(|| place.step_aside());
        let result = wait();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.raise();
        locked(&self.scripts.running).remove(&self.number);
    }
}
