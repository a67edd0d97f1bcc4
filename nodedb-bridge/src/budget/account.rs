//! Memory accounts: every byte that a statement holds is charged to its account.
//!
//! All statements of a node share one [`MemoryPool`]. An account borrows from it in steps, and only
//! for what exceeds [`FREE_BYTES`]. So a small statement runs even when large ones have used up the
//! pool. Accounts are charged on any thread and take no lock.
//!
//! The statements of a role borrow through its share of the pool ([`MemoryPool::share_of`], B2). So an account also
//! says on whose behalf its work is done, and where the rows that this work examines are counted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::Thread;

use nodedb_types::limits::SUPERUSER_SHARE;
use nodedb_types::{Failure, Result, SqlState};

use super::heap_limit::HeapLimit;
use super::share::{Claimant, allowance, lock};
use super::throttle::Throttle;
use super::write_meter::WriteMeter;
use crate::examined::Examined;

/// Bytes that every statement may hold without asking the pool.
const FREE_BYTES: usize = 256 << 10;
/// Bytes that an account borrows at least.
const PIECE_BYTES: usize = 64 << 10;
/// Bytes that an account keeps when it gives memory back, so that it need not borrow at once again.
const KEPT_BYTES: usize = 1 << 20;

static AFTER_PEAK: OnceLock<Thread> = OnceLock::new();

/// Registers a thread to wake after each memory peak, so that it can release free memory. A peak ends when a pool's
/// use falls from over 1/4 of its limit to under 1/8. It is also woken while sessions grow. Only the first call has an effect.
pub fn unpark_after_peaks(thread: Thread) {
    AFTER_PEAK.get_or_init(|| thread);
}

/// Wakes the thread of [`unpark_after_peaks`].
pub(super) fn wake_watcher() {
    if let Some(thread) = AFTER_PEAK.get() {
        thread.unpark();
    }
}

/// The most bytes of files that the budget of a role allows for one query.
#[derive(Clone, Copy, Default, Debug)]
pub struct FileLimits {
    pub temporary_bytes: Option<u64>,
    /// What it may fetch from a tablespace.
    pub cold_bytes: Option<u64>,
}

/// The memory budget that all statements of a node share.
#[derive(Debug)]
pub struct MemoryPool {
    used: AtomicUsize,
    limit: usize,
    /// See [`unpark_after_peaks`].
    is_at_peak: AtomicBool,
    /// The pool that this one is a part of.
    parent: Option<Arc<MemoryPool>>,
    claimant: Claimant,
    /// See [`MemoryPool::grant`].
    is_granted: bool,
    /// The limits on the files of one query that uses this pool.
    files: FileLimits,
    /// Limits the CPU time of the statements that use this pool.
    throttle: Option<Arc<Throttle>>,
    /// Limits the bytes that those statements write.
    write_meter: Option<Arc<WriteMeter>>,
    /// Limits all that is allocated for the session of those statements.
    heap_limit: Weak<HeapLimit>,
    /// The shares of this pool that are in use.
    shares: Mutex<BTreeMap<Claimant, Weak<MemoryPool>>>,
}

impl MemoryPool {
    pub fn new(limit: usize) -> Arc<MemoryPool> {
        MemoryPool::within(None, Claimant::Superuser, limit)
    }

    fn within(parent: Option<Arc<Self>>, claimant: Claimant, limit: usize) -> Arc<MemoryPool> {
        Arc::new(MemoryPool {
            used: AtomicUsize::new(0),
            limit,
            is_at_peak: AtomicBool::new(false),
            files: parent.as_ref().map(|all| all.files).unwrap_or_default(),
            throttle: parent.as_ref().and_then(|all| all.throttle.clone()),
            write_meter: parent.as_ref().and_then(|all| all.write_meter.clone()),
            heap_limit: parent
                .as_ref()
                .map(|all| all.heap_limit.clone())
                .unwrap_or_default(),
            parent,
            claimant,
            is_granted: false,
            shares: Mutex::default(),
        })
    }

    /// Creates a sub-pool with a lower limit. Memory that is borrowed from the sub-pool also counts against this pool.
    pub fn part(self: &Arc<Self>, limit: usize) -> Arc<MemoryPool> {
        MemoryPool::within(Some(self.clone()), self.claimant, limit)
    }

    /// Creates a sub-pool of the same size, whose statements have limits on their files, CPU time and writes.
    pub fn with_limits(
        self: &Arc<Self>,
        files: FileLimits,
        throttle: Option<Throttle>,
        write_meter: Option<WriteMeter>,
    ) -> Arc<MemoryPool> {
        let mut part = self.part(self.limit);
        let own = Arc::get_mut(&mut part).expect("it is new");
        own.files = files;
        own.throttle = throttle.map(Arc::new);
        own.write_meter = write_meter.map(Arc::new);
        part
    }

    /// Creates a sub-pool of the same size. What threads allocate for its statements counts against `limit`.
    pub(super) fn with_heap_limit(self: &Arc<Self>, limit: Weak<HeapLimit>) -> Arc<MemoryPool> {
        let mut part = self.part(self.limit);
        Arc::get_mut(&mut part).expect("it is new").heap_limit = limit;
        part
    }

    pub(crate) fn heap_limit(&self) -> &Weak<HeapLimit> {
        &self.heap_limit
    }

    /// The limits on the CPU time of the statements that use this pool, if there are any.
    pub fn throttle(&self) -> Option<&Arc<Throttle>> {
        self.throttle.as_ref()
    }

    /// The limits on the writes of the statements that use this pool, if there are any.
    pub fn write_meter(&self) -> Option<&Arc<WriteMeter>> {
        self.write_meter.as_ref()
    }

    /// Returns the sub-pool that limits `claimant`, such as a role, to its fair share ([`allowance`]). All memory accounts
    /// of the claimant borrow from this sub-pool. That of an end user is part of that of its role.
    pub fn share_of(self: &Arc<Self>, claimant: Claimant) -> Arc<MemoryPool> {
        if claimant == self.claimant {
            return self.clone();
        }
        let group = claimant.group();
        if group != claimant && group != self.claimant {
            return self.share_of(group).share_of(claimant);
        }
        let mut shares = lock(&self.shares);
        shares
            .get(&claimant)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let most = allowance(claimant, self.limit, 0, 0);
                let share = MemoryPool::within(Some(self.clone()), claimant, most);
                shares.retain(|_, other| other.strong_count() > 0);
                shares.insert(claimant, Arc::downgrade(&share));
                share
            })
    }

    /// Creates a sub-pool for a role whose budget is above its fair share. It leaves only the part of the superusers.
    pub(super) fn grant(self: &Arc<Self>, claimant: Claimant, limit: usize) -> Arc<MemoryPool> {
        let mut part = MemoryPool::within(Some(self.clone()), claimant, limit);
        Arc::get_mut(&mut part).expect("it is new").is_granted = true;
        part
    }

    /// The part of the limit that is not kept for superusers.
    pub(super) fn limit_of_roles(&self) -> usize {
        self.limit - self.limit / SUPERUSER_SHARE
    }

    pub fn claimant(&self) -> Claimant {
        self.claimant
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    /// What this pool may lend besides `used`, if its parent has that much.
    fn room(&self, used: usize) -> usize {
        match &self.parent {
            Some(all) if self.is_granted => {
                let free = all.limit_of_roles().saturating_sub(all.used());
                free.min(self.limit.saturating_sub(used))
            }
            Some(all) if all.claimant != self.claimant => {
                allowance(self.claimant, all.limit, all.used(), used)
            }
            _ => self.limit.saturating_sub(used),
        }
    }

    pub(crate) fn free(&self) -> usize {
        let own = self.room(self.used());
        self.parent.as_ref().map_or(own, |all| own.min(all.free()))
    }

    fn force(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            parent.force(bytes);
        }
    }

    /// Counts bytes that are already allocated against the pool, even if that exceeds its limit.
    pub(crate) fn lend(self: &Arc<Self>, bytes: usize) -> Loan {
        self.force(bytes);
        let pool = self.clone();
        Loan { pool, bytes }
    }

    /// The number of bytes that memory accounts currently hold from this pool.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    fn take(&self, bytes: usize) -> bool {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        let fits = bytes <= self.room(before)
            && self.parent.as_ref().is_none_or(|parent| parent.take(bytes));
        if !fits {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn give(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Ordering::Relaxed);
        if let Some(parent) = &self.parent {
            return parent.give(bytes);
        }
        if before > self.limit / 4 {
            self.is_at_peak.store(true, Ordering::Relaxed);
        }
        if before - bytes < self.limit / 8
            && self.is_at_peak.load(Ordering::Relaxed)
            && self.is_at_peak.swap(false, Ordering::Relaxed)
        {
            wake_watcher();
        }
    }
}

/// A guard that counts bytes against a memory pool directly, without an account. Dropping it releases the bytes.
pub(crate) struct Loan {
    pool: Arc<MemoryPool>,
    bytes: usize,
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.pool.give(self.bytes);
    }
}

/// Tracks the memory that one statement holds, across all threads. A charge beyond the limit fails with 53200.
#[derive(Debug)]
pub struct MemoryAccount {
    used: AtomicUsize,
    limit: usize,
    pool: Option<Arc<MemoryPool>>,
    borrowed: AtomicUsize,
    /// `None` unless the statement is measured.
    examined: Option<Arc<Examined>>,
}

const POOL_IS_FULL: &str = "The running statements together have reached their memory limit.";

pub(crate) fn pool_exhausted() -> Failure {
    Failure::new(SqlState::OutOfMemory, "out of memory").with_detail(POOL_IS_FULL)
}

/// Whether a statement failed with 53200 because the shared pool was full, and not because of its own limit. It may succeed
/// after other statements have ended.
pub fn is_pool_exhausted(failure: &Failure) -> bool {
    failure.code() == SqlState::OutOfMemory && failure.detail() == Some(POOL_IS_FULL)
}

impl MemoryAccount {
    /// Creates an account without a pool. Its owner may hold `limit` bytes at a time.
    pub fn new(limit: usize) -> MemoryAccount {
        MemoryAccount::over(None, limit)
    }

    /// Creates an account for one statement, which borrows from a shared pool.
    pub fn of(pool: Arc<MemoryPool>, limit: usize) -> MemoryAccount {
        MemoryAccount::over(Some(pool), limit)
    }

    fn over(pool: Option<Arc<MemoryPool>>, limit: usize) -> MemoryAccount {
        MemoryAccount {
            used: AtomicUsize::new(0),
            limit,
            pool,
            borrowed: AtomicUsize::new(0),
            examined: None,
        }
    }

    /// Sets the counter to which [`MemoryAccount::examine`] adds.
    #[must_use]
    pub fn counting(mut self, examined: Option<Arc<Examined>>) -> MemoryAccount {
        self.examined = examined;
        self
    }

    /// Records that the account's statement has examined `rows` more rows or index entries. Does nothing unless the
    /// statement is measured.
    pub fn examine(&self, rows: u64) {
        if let Some(examined) = self.examined.as_ref().filter(|_| rows > 0) {
            examined.add(rows);
        }
    }

    /// Adds `bytes` to the account's memory use. Fails with 53200, and adds nothing, if that would exceed the limit of the
    /// account or its pool.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        let used = self
            .used
            .fetch_add(bytes, Ordering::Relaxed)
            .saturating_add(bytes);
        let why = match used {
            used if used > self.limit => {
                format!("The statement may hold at most {} bytes.", self.limit)
            }
            used if !self.borrow(used) => POOL_IS_FULL.to_owned(),
            _ => return Ok(()),
        };
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        Err(Failure::new(SqlState::OutOfMemory, "out of memory")
            .with_detail(why)
            .with_hint("Fetch fewer rows at a time, or give the server more memory."))
    }

    /// Charges bytes that are already allocated, even if that exceeds the limits.
    pub fn force(&self, bytes: usize) {
        let used = self.used.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if let Some(pool) = &self.pool
            && !self.borrow(used)
        {
            pool.force(bytes);
            self.borrowed.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Has enough of the pool for so many bytes, or gets it.
    fn borrow(&self, used: usize) -> bool {
        let Some(pool) = &self.pool else {
            return true;
        };
        let wanted = used.saturating_sub(FREE_BYTES);
        let held = self.borrowed.load(Ordering::Relaxed);
        if held >= wanted {
            return true;
        }
        let more = (wanted - held).next_multiple_of(PIECE_BYTES);
        let taken = pool.take(more);
        if taken {
            self.borrowed.fetch_add(more, Ordering::Relaxed);
        }
        taken
    }

    /// Releases bytes that were charged earlier.
    pub fn release(&self, bytes: usize) {
        let before = self.used.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(before >= bytes, "released more than was charged");
        let Some(pool) = &self.pool else {
            return;
        };
        // The account of an idle session keeps nothing that it does not need.
        let (kept, slack) = match before.saturating_sub(bytes) {
            used if used <= FREE_BYTES => (0, 0),
            used => (used.saturating_add(KEPT_BYTES), KEPT_BYTES),
        };
        let held = self.borrowed.load(Ordering::Relaxed);
        // Another thread that changes it meanwhile decides anew itself.
        if held > kept.saturating_add(slack)
            && self
                .borrowed
                .compare_exchange(held, kept, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
        {
            pool.give(held - kept);
        }
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns who this account's memory is charged to, such as a role. The memory counts against their fair share.
    pub fn claimant(&self) -> Claimant {
        (self.pool.as_ref()).map_or(Claimant::Superuser, |pool| pool.claimant)
    }

    /// The limit on CPU time in the budget of the account's role, if it has one.
    pub fn throttle(&self) -> Option<&Arc<Throttle>> {
        self.pool.as_ref()?.throttle.as_ref()
    }

    pub(crate) fn heap_limit(&self) -> Option<Arc<HeapLimit>> {
        self.pool.as_ref()?.heap_limit.upgrade()
    }

    /// The limit on written bytes in the budget of the account's role, if it has one.
    pub fn write_meter(&self) -> Option<&Arc<WriteMeter>> {
        self.pool.as_ref()?.write_meter.as_ref()
    }

    /// The most bytes of temporary files that the budget of the account's role allows for one query.
    pub fn temporary_bytes_max(&self) -> Option<u64> {
        self.pool.as_ref()?.files.temporary_bytes
    }

    /// The most bytes that the budget of the account's role lets one query fetch from a tablespace.
    pub fn cold_bytes_max(&self) -> Option<u64> {
        self.pool.as_ref()?.files.cold_bytes
    }

    /// The maximum number of bytes that may be charged to this account at one time.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of bytes that could be charged to the account now. Other statements may use up some of that
    /// memory first.
    pub fn free(&self) -> usize {
        let used = self.used();
        let own = self.limit.saturating_sub(used);
        let Some(pool) = &self.pool else {
            return own;
        };
        let borrowed = self.borrowed.load(Ordering::Relaxed) + FREE_BYTES;
        let more = pool.free();
        own.min(borrowed.saturating_add(more).saturating_sub(used))
    }
}

/// A guard for bytes that are charged to a memory account. Dropping it releases them.
#[derive(Debug)]
pub struct Charge {
    account: Arc<MemoryAccount>,
    bytes: usize,
}

impl Charge {
    pub fn new(account: Arc<MemoryAccount>) -> Charge {
        Charge { account, bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more to the memory account, until this guard is dropped. Fails with 53200, and charges nothing, if
    /// that would exceed a memory limit.
    pub fn add(&mut self, bytes: usize) -> Result<()> {
        self.account.charge(bytes)?;
        self.bytes += bytes;
        Ok(())
    }
}

/// Keeps bytes charged to a memory account until the last clone is dropped. It has no effect on `==`, so a struct that
/// contains it is compared by its other fields.
#[derive(Clone, Debug, Default)]
pub struct SharedCharge {
    _charge: Option<Arc<Charge>>,
}

impl From<Charge> for SharedCharge {
    fn from(charge: Charge) -> SharedCharge {
        SharedCharge {
            _charge: Some(Arc::new(charge)),
        }
    }
}

impl PartialEq for SharedCharge {
    fn eq(&self, _: &SharedCharge) -> bool {
        true
    }
}

impl Eq for SharedCharge {}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.release(self.bytes);
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            pool.give(*self.borrowed.get_mut());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_shared_and_small_statements_always_fit() {
        let pool = MemoryPool::new(10 << 20);
        let large = MemoryAccount::of(pool.clone(), 100 << 20);
        large.charge(9 << 20).expect("fits");
        let other = MemoryAccount::of(pool.clone(), 100 << 20);
        let failure = other.charge(2 << 20).expect_err("the pool is used up");
        assert_eq!(failure.code(), SqlState::OutOfMemory);
        assert_eq!(other.used(), 0);
        assert!((FREE_BYTES..2 << 20).contains(&other.free()));
        other
            .charge(FREE_BYTES)
            .expect("every statement has so much");
        large.release(8 << 20);
        other.charge(2 << 20).expect("there is room again");
        other.force(20 << 20);
        assert!(pool.used() > 20 << 20);
        drop((large, other));
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn an_account_has_a_limit_of_its_own() {
        let account = MemoryAccount::new(100);
        account.charge(60).expect("fits");
        assert!(account.charge(60).is_err());
        account.release(60);
        account.charge(100).expect("fits now");
    }
}
