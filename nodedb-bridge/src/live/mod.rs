//! What control and the event plane exchange for live queries.
//!
//! 1. Control registers a [`Watch`] for each table that a query reads. It describes the rows that can matter ([`Term`]).
//! 2. The event plane finds the watches that each committed change may concern. It evaluates no expression of a user.
//! 3. It puts the change into the [`Inbox`] of the query's session. The session tests the row and tells its client.
//!
//! An inbox keeps only the newest version of a row, so a slow session gets the latest state and no backlog. When it is
//! full, the query is marked as stale and runs again. Nothing here ever waits for a session (E1, B1).

mod term;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures::task::AtomicWaker;
use nodedb_types::{CollectionId, CommitTs, Result};

use crate::budget::account::{Charge, MemoryAccount};
pub use term::{Clause, Dimension, Position, Region, Term};

/// What a row in an inbox takes beside its key and its values, bytes.
const ROW_OVERHEAD: usize = 96;

/// The number of a live query within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// The id of a watch (a live query's subscription to one table). It is unique within the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchId(pub u64);

/// A live query's subscription to the changes of one table.
pub struct Watch {
    pub collection: CollectionId,
    /// The filter for changed rows. A row can affect the query only if it satisfies every clause. An empty list matches all
    /// rows.
    pub clauses: Vec<Clause>,
    /// Whether the live query is sent the changed rows themselves. If false, it is only told that it must run again.
    pub takes_rows: bool,
    pub query: QueryId,
    pub inbox: Arc<Inbox>,
}

/// The interface through which live queries subscribe to the changes of tables. The event plane implements it.
pub trait LiveRouter: Send + Sync {
    /// Registers a live query's watch on a table. The watch receives all commits that get their timestamps after this call,
    /// and perhaps earlier ones. Fails with 53300 if there are too many watches, and with 57P01 if the event plane has
    /// stopped.
    fn watch(&self, watch: Watch) -> Result<WatchId>;

    fn unwatch(&self, id: WatchId);
}

/// Tells a live query that a row has changed. It holds only the row's newest state.
#[derive(Clone, Debug)]
pub struct RowChange {
    /// The encoded primary key of the changed row.
    pub key: Arc<[u8]>,
    pub commit_ts: CommitTs,
    /// The row after the change, in its storage encoding. `None` if the row was deleted, or can no longer be in the live
    /// query's result.
    pub row: Option<Arc<[u8]>>,
}

impl RowChange {
    fn bytes(&self) -> usize {
        ROW_OVERHEAD + self.key.len() + self.row.as_ref().map_or(0, |row| row.len())
    }
}

/// The pending changes of the tables that one live query reads.
#[derive(Debug)]
pub enum Changes {
    /// The changed rows that the live query has yet to process, by encoded primary key. Each entry holds the row's newest
    /// state, and the charge for the memory that it occupies.
    Rows(BTreeMap<Arc<[u8]>, (RowChange, Charge)>),
    /// The live query's result may be out of date, and the changed rows are not available. The query must run again.
    Stale,
}

/// A queue of row changes from the event plane, which the live queries of one session have yet to process.
pub struct Inbox {
    waiting: Mutex<BTreeMap<QueryId, Changes>>,
    account: Arc<MemoryAccount>,
    reader: AtomicWaker,
}

impl Inbox {
    /// Creates an empty inbox. Its queued rows are charged to `account`.
    pub fn new(account: MemoryAccount) -> Arc<Inbox> {
        Arc::new(Inbox {
            waiting: Mutex::default(),
            account: Arc::new(account),
            reader: AtomicWaker::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<QueryId, Changes>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues row changes for the session's live queries. Pass whole commits, in commit order. The session sees all changes
    /// of one call at once. A `None` in place of a change means that the query must run again.
    pub fn put(&self, changes: Vec<(QueryId, Option<RowChange>)>) {
        let mut waiting = self.lock();
        for (query, change) in changes {
            let entry = waiting.entry(query);
            let known = entry.or_insert_with(|| Changes::Rows(BTreeMap::new()));
            let Changes::Rows(rows) = known else {
                continue;
            };
            let mut charge = Charge::new(self.account.clone());
            match change.filter(|change| charge.add(change.bytes()).is_ok()) {
                Some(change) => drop(rows.insert(change.key.clone(), (change, charge))),
                None => *known = Changes::Stale,
            }
        }
        drop(waiting);
        self.reader.wake();
    }

    /// Removes and returns all queued changes.
    pub fn take(&self) -> BTreeMap<QueryId, Changes> {
        std::mem::take(&mut self.lock())
    }

    /// Waits until the inbox has a change for one of the session's live queries. Only one task may wait at a time.
    pub async fn filled(&self) {
        poll_fn(|cx| {
            self.reader.register(cx.waker());
            if self.lock().is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inbox_keeps_the_newest_version_and_overflows_to_stale() {
        let inbox = Inbox::new(MemoryAccount::new(4 * ROW_OVERHEAD));
        let change = |key: u8, ts| RowChange {
            key: [key].into(),
            commit_ts: CommitTs(ts),
            row: None,
        };
        let query = QueryId(1);
        inbox.put((1..=100).map(|ts| (query, Some(change(7, ts)))).collect());
        let Some(Changes::Rows(rows)) = inbox.take().remove(&query) else {
            panic!("one row fits");
        };
        let versions: Vec<_> = rows.into_values().map(|(row, _)| row.commit_ts).collect();
        assert_eq!(versions, [CommitTs(100)]);
        inbox.put((1..=100).map(|key| (query, Some(change(key, 1)))).collect());
        assert!(matches!(inbox.take().remove(&query), Some(Changes::Stale)));
    }
}
