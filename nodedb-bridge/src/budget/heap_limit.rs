//! Measures the sessions of all roles except superusers, and terminates those that hold too much memory (B2).
//!
//! Accounts know only what code charges to them. This module reads the allocator's count instead ([`nodedb_types::heap`]), so
//! it also covers what nobody has charged. It cannot tell what holds the memory, and only the end of the session frees all
//! of it. A session is terminated with 53200 in two cases:
//!
//! 1. The sessions of its role or subject, which are a [`Group`], hold far more than their budget. The largest one ends.
//! 2. The process is about to pass its memory limit ([`end_largest`]).
//!
//! Most polls leave the sampled count of their session unchanged. They cost one comparison here.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, ThreadId};

use nodedb_types::heap::{self, Counter, Counting};
use nodedb_types::limits::PLAN_CACHE_BYTES;
use nodedb_types::{Failure, Result, SqlState};

use super::account::{MemoryPool, wake_watcher};
use super::process;
use super::share::{Claimant, lock};

/// A group may hold this multiple of its budget, because tables double and values are copied before they are charged.
const BUDGET_FACTOR: usize = 3;
/// A group near its limit is added up again whenever one of its sessions has grown by this much.
const STEP_BYTES: usize = 1 << 20;
/// The thread that watches the process is woken whenever a group has grown by this much.
const WAKE_STEP_BYTES: isize = 16 << 20;

const TERMINATING: &str = "out of memory: terminating connection";

/// The sessions that have had a count, by their address.
static SESSIONS: Mutex<BTreeMap<usize, Weak<HeapLimit>>> = Mutex::new(BTreeMap::new());

thread_local! {
    static CURRENT: RefCell<Option<Arc<HeapLimit>>> = const { RefCell::new(None) };
}

/// What a group may hold besides its budget, for each worker. A session's count includes its buffers, and what it has added
/// to caches.
fn extra_bytes() -> usize {
    process::part(4, PLAN_CACHE_BYTES..=2 * PLAN_CACHE_BYTES)
}

/// While all sessions together hold less, they are not the reason why the process is large.
fn harmless_bytes() -> usize {
    process::part(8, 32 << 20..=usize::MAX)
}

/// Returns the listed sessions. Dropping the last reference to one takes the lock, so it is released here.
fn sessions() -> Vec<Arc<HeapLimit>> {
    lock(&SESSIONS).values().filter_map(Weak::upgrade).collect()
}

/// The sessions that share one budget.
#[derive(Default)]
pub struct Group {
    /// The sum of their counts, as each has last reported it.
    bytes: AtomicIsize,
}

impl Group {
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed).max(0).unsigned_abs()
    }
}

/// The measured memory of one session. It counts for the session's group until this is dropped.
pub struct HeapLimit {
    /// The pool for the session's statements. What threads allocate for them is counted here.
    pub pool: Arc<MemoryPool>,
    counter: Arc<Counter>,
    /// The part of the group's sum that is this session's.
    reported_bytes: AtomicUsize,
    /// The least count since the group was last added up.
    checked_bytes: AtomicUsize,
    group: Arc<Group>,
    worker: ThreadId,
    is_listed: AtomicBool,
    is_ended: AtomicBool,
    terminate: Box<dyn Fn(Failure) + Send + Sync>,
}

impl HeapLimit {
    /// Creates the limit of a session on the calling worker. `budget` is the pool of its group. Any thread may call
    /// `terminate`, once.
    pub fn new(
        group: Arc<Group>,
        budget: &Arc<MemoryPool>,
        terminate: impl Fn(Failure) + Send + Sync + 'static,
    ) -> Arc<HeapLimit> {
        Arc::new_cyclic(|own| HeapLimit {
            pool: budget.with_heap_limit(own.clone()),
            counter: Arc::default(),
            reported_bytes: AtomicUsize::new(0),
            checked_bytes: AtomicUsize::new(0),
            group,
            worker: thread::current().id(),
            is_listed: AtomicBool::new(false),
            is_ended: AtomicBool::new(false),
            terminate: Box::new(terminate),
        })
    }

    /// Counts what the calling thread allocates for this session, until the guard is dropped.
    pub(crate) fn enter(self: Arc<Self>) -> Entered {
        Entered {
            _counting: heap::count_for(Some(self.counter.clone())),
            outer: CURRENT.replace(Some(self)),
        }
    }

    /// The larger of the count and the charges. Only the charges include what cores keep for the session.
    fn held_bytes(&self) -> usize {
        self.counter.bytes().max(self.pool.used())
    }

    /// Brings the group's sum up to date with this session's count, and returns that count.
    fn report(&self) -> usize {
        let bytes = self.counter.bytes();
        let more = bytes.cast_signed() - self.reported_bytes.swap(bytes, Relaxed).cast_signed();
        let before = self.group.bytes.fetch_add(more, Relaxed);
        if (before + more) / WAKE_STEP_BYTES > before / WAKE_STEP_BYTES {
            wake_watcher();
        }
        bytes
    }

    fn is_within_budget(&self, bytes: usize, workers: usize) -> bool {
        bytes.saturating_sub(workers * extra_bytes()) / BUDGET_FACTOR <= self.pool.limit()
    }

    fn check(self: &Arc<Self>) -> Result<()> {
        if self.counter.bytes() == self.reported_bytes.load(Relaxed) {
            return Ok(());
        }
        if !self.is_listed.swap(true, Relaxed) {
            lock(&SESSIONS).insert(Arc::as_ptr(self).addr(), Arc::downgrade(self));
        }
        let bytes = self.report();
        if bytes < self.checked_bytes.fetch_min(bytes, Relaxed) + STEP_BYTES {
            return Ok(());
        }
        if !self.is_within_budget(self.group.bytes(), 1) {
            self.check_group()?;
        }
        self.checked_bytes.store(bytes, Relaxed);
        Ok(())
    }

    /// Adds the group up anew, because other threads free the blocks of idle sessions. Those that end already do not count,
    /// and neither do those with a larger budget, such as one from before the budget was lowered.
    #[cold]
    fn check_group(self: &Arc<Self>) -> Result<()> {
        let mut all = sessions();
        all.retain(|own| {
            Arc::ptr_eq(own, self)
                || Arc::ptr_eq(&own.group, &self.group)
                    && !own.is_ended.load(Relaxed)
                    && own.pool.limit() <= self.pool.limit()
        });
        let workers: HashSet<_> = all.iter().map(|own| own.worker).collect();
        if self.is_within_budget(all.iter().map(|own| own.report()).sum(), workers.len()) {
            return Ok(());
        }
        let largest = all.iter().max_by_key(|own| own.counter.bytes());
        let largest = largest.unwrap_or(self);
        let failure = largest.end("its login holds far more than its budget");
        if Arc::ptr_eq(largest, self) {
            Err(failure)
        } else {
            Ok(())
        }
    }

    /// Terminates the session, and returns the error for its client.
    fn end(&self, reason: &str) -> Failure {
        let message = format!("{TERMINATING} because {reason}");
        let failure = Failure::new(SqlState::OutOfMemory, message)
            .with_detail(format!("The session holds {} bytes.", self.held_bytes()))
            .with_hint("Keep less in one session, or give the server or the role more memory.");
        if !self.is_ended.swap(true, Relaxed) {
            (self.terminate)(failure.clone());
        }
        failure
    }
}

impl Drop for HeapLimit {
    fn drop(&mut self) {
        if *self.is_listed.get_mut() {
            let reported = self.reported_bytes.get_mut().cast_signed();
            self.group.bytes.fetch_sub(reported, Relaxed);
            lock(&SESSIONS).remove(&std::ptr::from_mut(self).addr());
        }
    }
}

/// The guard that [`HeapLimit::enter`] returns. Dropping it checks the limit once more.
pub(crate) struct Entered {
    _counting: Counting,
    outer: Option<Arc<HeapLimit>>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        // At the end of a thread, `CURRENT` may be gone.
        if let Ok(Some(limit)) = CURRENT.try_with(|own| own.replace(self.outer.take())) {
            // The client learns of a failure from the termination.
            let _ = limit.check();
        }
    }
}

/// Fails with 53200 if the session for which the calling thread works has grown beyond its limit. It is terminated then.
pub fn check() -> Result<()> {
    CURRENT.with_borrow(|limit| limit.as_ref().map_or(Ok(()), HeapLimit::check))
}

/// Whether `failure` is the error of a session that this module has terminated.
pub fn has_terminated(failure: &Failure) -> bool {
    failure.code() == SqlState::OutOfMemory && failure.message().starts_with(TERMINATING)
}

/// Whether the sessions hold so much that [`end_largest`] would terminate one.
pub fn holds_much() -> bool {
    sessions().iter().map(|own| own.held_bytes()).sum::<usize>() > harmless_bytes()
}

/// Terminates the largest sessions of the role that holds the most, until their end will free `excess_bytes`. It is the last
/// resort of a process that is about to pass its memory limit.
pub fn end_largest(excess_bytes: usize) {
    end_among(&sessions(), excess_bytes, harmless_bytes());
}

fn end_among(sessions: &[Arc<HeapLimit>], excess_bytes: usize, harmless_bytes: usize) {
    let (mut freed_bytes, mut kept_bytes) = (0, 0);
    let mut roles = BTreeMap::<Claimant, (usize, Vec<(usize, &HeapLimit)>)>::new();
    for own in sessions {
        let bytes = own.held_bytes();
        if own.is_ended.load(Relaxed) {
            freed_bytes += bytes;
        } else {
            let (sum, all) = roles.entry(own.pool.claimant().group()).or_default();
            all.push((bytes, &**own));
            (*sum, kept_bytes) = (*sum + bytes, kept_bytes + bytes);
        }
    }
    for (_, all) in roles.values_mut() {
        all.sort_by_key(|(bytes, _)| *bytes);
    }
    while freed_bytes < excess_bytes
        && kept_bytes > harmless_bytes
        && let Some((sum, all)) = roles.values_mut().max_by_key(|(sum, _)| *sum)
        && let Some((bytes, largest)) = all.pop()
    {
        largest.end("the server has reached its limit, and this login holds the most");
        *sum -= bytes;
        (freed_bytes, kept_bytes) = (freed_bytes + bytes, kept_bytes - bytes);
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::RoleId;

    use super::*;

    const MB: usize = 1 << 20;

    /// A session of `role` that has allocated so many megabytes. Each test needs other sizes, because they are addresses too.
    fn session(group: &Arc<Group>, role: u32, megabytes: usize) -> Arc<HeapLimit> {
        let share = MemoryPool::new(64 * MB).share_of(Claimant::Role(RoleId(role)));
        let own = HeapLimit::new(group.clone(), &share.part(8 * MB), drop);
        let _entered = own.clone().enter();
        heap::allocated(std::ptr::without_provenance_mut(megabytes), megabytes * MB);
        own
    }

    fn ended(sessions: &[Arc<HeapLimit>]) -> Vec<bool> {
        Vec::from_iter(sessions.iter().map(|own| own.is_ended.load(Relaxed)))
    }

    #[test]
    fn the_largest_session_of_a_group_beyond_its_limit_ends() {
        let group = Arc::default();
        let all = [100, 60, 50].map(|megabytes| session(&group, 1, megabytes));
        assert_eq!(ended(&all), [true, false, false]);
        assert_eq!(group.bytes(), 210 * MB);
        drop(all);
        assert_eq!(group.bytes(), 0);
    }

    #[test]
    fn the_last_resort_ends_the_largest_sessions_of_the_largest_role() {
        let all = [(1, 31), (2, 21), (2, 22), (3, 5)]
            .map(|(role, megabytes)| session(&Arc::default(), role, megabytes));
        end_among(&all, MB, 100 * MB);
        assert_eq!(ended(&all), [false; 4]);
        // The memory of a session that ends is as good as free.
        for _ in 0..2 {
            end_among(&all, 10 * MB, 30 * MB);
            assert_eq!(ended(&all), [false, false, true, false]);
        }
        end_among(&all, 1000 * MB, 30 * MB);
        assert_eq!(ended(&all), [true, false, true, false]);
    }
}
