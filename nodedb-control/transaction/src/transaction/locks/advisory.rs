//! Advisory locks, as sessions and statements take them.
//!
//! A session holds a lock until it unlocks it or ends; a transaction holds it until it ends. Expressions never wait. A
//! statement that cannot get a lock stops, waits for it, and runs again with the locks that it holds by then
//! ([`StatementLocks`]).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::share::Claimant;
use nodedb_expr::catalog::{AdvisoryKey, AdvisoryLock, AdvisoryLocks};
use nodedb_types::limits::ADVISORY_LOCKS_PER_SESSION_MAX;
use nodedb_types::{DatabaseId, Failure, Result, SessionId, SqlState};

use super::table::with_lock_timeout;
use crate::node::Node;
use crate::node::locks::advisory::{Held, Key, Owner, try_lock, wait};
use crate::transaction::StatementContext;
use crate::transaction::deadlock::unless_in_cycle;

/// The advisory locks of a session.
pub struct SessionLocks {
    database: DatabaseId,
    node: Arc<Node>,
    pub owner: Arc<Owner>,
    held: Mutex<Vec<Held>>,
}

impl SessionLocks {
    pub fn new(
        node: Arc<Node>,
        database: DatabaseId,
        session: SessionId,
        claimant: Claimant,
    ) -> Arc<SessionLocks> {
        Arc::new(SessionLocks {
            database,
            owner: Owner::new(
                session,
                node.account_in(&node.kept.share_of(claimant)).into(),
            ),
            node,
            held: Mutex::default(),
        })
    }

    fn held(&self) -> MutexGuard<'_, Vec<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases all session-level advisory locks, for `pg_advisory_unlock_all` and `DISCARD ALL`.
    pub fn unlock_all(&self) {
        // Not while the list is locked.
        let held = std::mem::take(&mut *self.held());
        drop(held);
    }
}

/// What a statement has done with locks.
#[derive(Default)]
struct Done {
    /// The advisory locks that the statement has taken. The flag is true for a transaction-level lock.
    taken: Vec<(Held, bool)>,
    /// Taken by an earlier run, for this one to find.
    kept: Vec<Held>,
    /// Given back by an earlier run.
    returned: Vec<(Key, bool)>,
    /// The advisory locks that the current run of the statement has released.
    returning: Vec<(Key, bool)>,
    /// The lock that has stopped the run.
    missing: Option<AdvisoryLock>,
}

/// One statement's handle for taking and releasing the advisory locks of its session.
pub struct StatementLocks {
    mine: Arc<SessionLocks>,
    /// The statement is only explained, so its calls have no effect.
    is_trial: bool,
    done: Mutex<Done>,
}

/// Takes the first for which a condition holds out of a list.
fn take_first<T>(all: &mut Vec<T>, is_it: impl Fn(&T) -> bool) -> Option<T> {
    let at = all.iter().position(is_it)?;
    Some(all.swap_remove(at))
}

impl StatementLocks {
    pub fn new(mine: Arc<SessionLocks>, is_trial: bool) -> StatementLocks {
        StatementLocks {
            mine,
            is_trial,
            done: Mutex::default(),
        }
    }

    fn done(&self) -> MutexGuard<'_, Done> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this before a statement is retried. It remembers the advisory locks that the failed attempt took or released,
    /// so that the retry does not take or release them a second time.
    pub fn begin_again(&self) {
        let mut done = self.done();
        let done = &mut *done;
        done.kept.extend(done.taken.drain(..).map(|(held, _)| held));
        done.returned.append(&mut done.returning);
    }

    /// Returns how many advisory locks this attempt of the statement has taken so far.
    pub fn taken(&self) -> usize {
        self.done().taken.len()
    }

    /// Call this before a query of the statement runs again, so that it does not take its advisory locks a second time.
    /// `before` is what [`StatementLocks::taken`] returned before the query ran first.
    pub fn take_again(&self, before: usize) {
        let mut done = self.done();
        let before = before.min(done.taken.len());
        let repeated = done.taken.split_off(before);
        done.kept.extend(repeated.into_iter().map(|(held, _)| held));
    }

    /// Waits for the advisory lock that the statement's last attempt could not get. Returns true if the statement must now
    /// run again, and false if the attempt failed for another reason.
    pub async fn wait(&self, context: &StatementContext) -> Result<bool> {
        let Some(missing) = self.done().missing.take() else {
            return Ok(false);
        };
        let owner = &self.mine.owner;
        let name = owner.txn().unwrap_or(owner.name());
        let (node, key) = (self.mine.node.clone(), (self.mine.database, missing.key));
        let work = wait(node, owner.clone(), key, missing.is_shared);
        let work = with_lock_timeout(context, async { Ok(work.await) });
        let waits = &self.mine.node.monitor.advisory_lock_waits;
        let _stopwatch = waits.start(|| context.worker.runtime.now_ns());
        let held = unless_in_cycle(context, name, context.lock_timeouts, work).await;
        if name == owner.name() {
            // It waits no longer, and there is no transaction that would end.
            self.mine.node.victims.remove(name);
        }
        self.done().kept.push(held?);
        Ok(true)
    }

    /// Hands over the advisory locks that a statement has taken, when it ends. Session-level locks go to the session.
    /// Transaction-level locks are returned, for the caller to give to the transaction.
    pub fn finish(&self) -> Vec<Held> {
        let Done { taken, kept, .. } = std::mem::take(&mut *self.done());
        // The last run has not asked for these.
        drop(kept);
        let (of_transaction, of_session): (Vec<_>, Vec<_>) = taken
            .into_iter()
            .partition(|(_, is_of_transaction)| *is_of_transaction);
        let of_session = of_session.into_iter().map(|(held, _)| held);
        self.mine.held().extend(of_session);
        of_transaction.into_iter().map(|(held, _)| held).collect()
    }
}

impl AdvisoryLocks for StatementLocks {
    fn lock(&self, lock: AdvisoryLock, waits: bool) -> Result<bool> {
        if self.is_trial {
            return Ok(true);
        }
        let AdvisoryLock {
            key,
            is_shared,
            is_of_transaction,
        } = lock;
        let key = (self.mine.database, key);
        let SessionLocks { node, owner, .. } = &*self.mine;
        let mut done = self.done();
        if let Some(held) = take_first(&mut done.kept, |held| held.is(key, is_shared)) {
            done.taken.push((held, is_of_transaction));
            return Ok(true);
        }
        if owner.held() >= ADVISORY_LOCKS_PER_SESSION_MAX {
            let message =
                format!("a session holds at most {ADVISORY_LOCKS_PER_SESSION_MAX} advisory locks");
            return Err(Failure::new(SqlState::OutOfMemory, message));
        }
        owner.check_memory()?;
        if let Some(held) = try_lock(node, owner, key, is_shared) {
            done.taken.push((held, is_of_transaction));
            return Ok(true);
        }
        if waits {
            done.missing = Some(lock);
            return Err(Failure::new(
                SqlState::LockNotAvailable,
                "another session has the advisory lock",
            ));
        }
        Ok(false)
    }

    fn unlock(&self, key: AdvisoryKey, is_shared: bool) -> bool {
        let key = (self.mine.database, key);
        if self.is_trial {
            return true;
        }
        let mut done = self.done();
        let is_known = |known: &(Key, bool)| *known == (key, is_shared);
        if take_first(&mut done.returned, is_known).is_some() {
            done.returning.push((key, is_shared));
            return true;
        }
        let is_it = |(held, is_of_transaction): &(Held, bool)| {
            held.is(key, is_shared) && !is_of_transaction
        };
        let taken = take_first(&mut done.taken, is_it).map(|(held, _)| held);
        let found = taken.or_else(|| {
            let mut held = self.mine.held();
            take_first(&mut held, |held| held.is(key, is_shared))
        });
        let is_found = found.is_some();
        if is_found {
            done.returning.push((key, is_shared));
        }
        is_found
    }

    fn unlock_all(&self) {
        if !self.is_trial {
            self.done()
                .taken
                .retain(|(_, is_of_transaction)| *is_of_transaction);
            self.mine.unlock_all();
        }
    }
}
