//! The requests that wait for row locks on this core: the edges of the wait-for graph, and a queue for each row.
//!
//! A release wakes all waiters, and the executor polls them in the order of their slots. So a request that finds a row
//! free first yields to those that have waited longer. It yields only a few turns, because an earlier one may be
//! blocked by a lock that does not block the later one. So the queue adds no edge to the graph.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::latency::SharedLatencies;
use nodedb_bridge::plan::LockWait;
use nodedb_types::{CollectionId, TxnId};

/// When a row lock is free, a request lets requests that queued earlier take it first. It yields to them for at most
/// this many turns, and then tries to take the lock itself (B1).
pub const DEFERRALS_MAX: usize = 4;

/// A row, and a number that grows with each waiter.
type Place = (CollectionId, Arc<[u8]>, u64);

#[derive(Default)]
pub struct LockWaits {
    /// Waiter and holder.
    by_id: RefCell<BTreeMap<u64, (TxnId, TxnId)>>,
    queues: RefCell<BTreeSet<Place>>,
    next: Cell<u64>,
    /// The durations of the waits that have ended.
    pub durations: SharedLatencies,
    /// The transactions whose locks end with a lease. `None` while no task looks for those that have ended.
    pub leased: RefCell<Option<Vec<TxnId>>>,
}

/// Records, for deadlock detection, that a transaction is waiting for a row lock of the transaction `holder`. Dropping
/// the guard removes the record.
pub struct LockWaitGuard<'a> {
    waits: &'a LockWaits,
    id: u64,
    pub holder: TxnId,
}

/// A request's place in the lock queue of a row. Dropping it leaves the queue.
pub struct Ticket<'a> {
    waits: &'a LockWaits,
    place: Place,
}

impl LockWaits {
    pub fn enter(&self, waiter: TxnId, holder: TxnId) -> LockWaitGuard<'_> {
        let id = self.next_number();
        self.by_id.borrow_mut().insert(id, (waiter, holder));
        LockWaitGuard {
            waits: self,
            id,
            holder,
        }
    }

    pub fn list(&self) -> Vec<LockWait> {
        let waits = self.by_id.borrow();
        let wait = |(&id, &(waiter, holder))| LockWait { id, waiter, holder };
        waits.iter().map(wait).collect()
    }

    /// Adds the calling request to the end of the queue of those waiting to lock a row. Dropping the ticket removes it.
    pub fn join(&self, table: CollectionId, key: &Arc<[u8]>) -> Ticket<'_> {
        let place = (table, key.clone(), self.next_number());
        self.queues.borrow_mut().insert(place.clone());
        Ticket { waits: self, place }
    }

    /// Whether no request is queued for any row lock.
    pub fn is_empty(&self) -> bool {
        self.queues.borrow().is_empty()
    }

    /// Whether another request is ahead of `own` in the lock queue of a row. If `own` is `None`, returns whether any
    /// request is queued for the row.
    pub fn has_earlier(
        &self,
        table: CollectionId,
        key: &Arc<[u8]>,
        own: Option<&Ticket<'_>>,
    ) -> bool {
        let end = own.map_or(u64::MAX, |ticket| ticket.place.2);
        let earlier = (table, key.clone(), 0)..(table, key.clone(), end);
        self.queues.borrow().range(earlier).next().is_some()
    }

    fn next_number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }
}

impl Drop for LockWaitGuard<'_> {
    fn drop(&mut self) {
        self.waits.by_id.borrow_mut().remove(&self.id);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.waits.queues.borrow_mut().remove(&self.place);
    }
}
