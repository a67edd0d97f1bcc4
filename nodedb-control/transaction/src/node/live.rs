//! What the live queries of all workers share.
//!
//! The cores emit the writes of a table only while a stream or a live query reads it. [`Live`] counts the readers of each
//! table, so the first one switches the events on and the last one switches them off.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::budget::account::MemoryPool;
use nodedb_bridge::budget::share::Shares;
use nodedb_bridge::live::LiveRouter;
use nodedb_bridge::plan::SchemaStep;
use nodedb_types::CollectionId;
use nodedb_types::limits::LIVE_INBOX_SHARE_OF_NODE;

pub struct Live {
    /// The router of write events to live queries. The server sets it at startup.
    pub router: OnceLock<Arc<dyn LiveRouter>>,
    /// The memory pool for changed rows that wait in the inboxes of live queries.
    pub memory: Arc<MemoryPool>,
    /// Limits how many tables live queries may watch at a time. Each live query counts once for each table that it reads.
    pub watches: Shares,
    /// The number of live queries that currently exist.
    pub queries: AtomicU64,
    /// The total number of times that live queries have computed their whole result. The first run of each query counts
    /// too.
    pub runs: AtomicU64,
    /// The number of changed rows that were passed to live queries.
    pub rows_tested: AtomicU64,
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    /// Of the last step.
    sequence: u64,
    watched: BTreeMap<CollectionId, Watched>,
}

#[derive(Default)]
struct Watched {
    readers: usize,
    /// All cores emit its writes.
    is_emitted: bool,
}

impl Tables {
    fn step(&mut self, collection: CollectionId, is_watched: bool) -> SchemaStep {
        self.sequence += 1;
        SchemaStep::Watch {
            collection,
            is_watched,
            sequence: self.sequence,
        }
    }
}

impl Live {
    pub fn new(statements: &Arc<MemoryPool>) -> Live {
        Live {
            router: OnceLock::new(),
            memory: statements.part(statements.limit() / LIVE_INBOX_SHARE_OF_NODE),
            watches: Shares::default(),
            queries: AtomicU64::new(0),
            runs: AtomicU64::new(0),
            rows_tested: AtomicU64::new(0),
            tables: Mutex::default(),
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a live query watches a table. If the cores do not yet emit the table's write events for live queries,
    /// returns the request that turns them on. The caller must send it to all cores and then call [`Live::emitted`].
    pub fn enter(&self, collection: CollectionId) -> Option<SchemaStep> {
        let mut tables = self.tables();
        let watched = tables.watched.entry(collection).or_default();
        watched.readers += 1;
        (!watched.is_emitted).then(|| tables.step(collection, true))
    }

    pub fn emitted(&self, collection: CollectionId) {
        if let Some(watched) = self.tables().watched.get_mut(&collection) {
            watched.is_emitted = true;
        }
    }

    /// Records that a live query no longer watches a table, which undoes [`Live::enter`]. If no other live query watches
    /// the table, returns the request that tells the cores to stop emitting its write events for live queries.
    pub fn leave(&self, collection: CollectionId) -> Option<SchemaStep> {
        let mut tables = self.tables();
        let watched = tables.watched.get_mut(&collection)?;
        watched.readers -= 1;
        if watched.readers > 0 {
            return None;
        }
        tables.watched.remove(&collection);
        Some(tables.step(collection, false))
    }
}
