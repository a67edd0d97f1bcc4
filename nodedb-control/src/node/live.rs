//! What the live queries of all workers share.
//!
//! The cores emit the writes of a table only while a stream or a live query reads it. [`Live`] counts the readers of each
//! table, so the first one switches the events on and the last one switches them off.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::account::MemoryPool;
use nodedb_bridge::live::LiveRouter;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::share::Shares;
use nodedb_types::CollectionId;
use nodedb_types::limits::LIVE_INBOX_SHARE_OF_NODE;

pub struct Live {
    /// The router of write events to live queries. The server sets it at startup.
    pub router: OnceLock<Arc<dyn LiveRouter>>,
    /// The memory pool for changed rows that wait in the inboxes of live queries.
    pub memory: Arc<MemoryPool>,
    /// The quota of watched tables. A live query takes one unit for each table that it reads.
    pub watches: Shares,
    /// The number of live queries that currently exist.
    pub queries: AtomicU64,
    /// The number of times that a live query was run in full, including its first run.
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

    /// Registers a live query as a reader of a table. It may return a schema step that turns the table's write events on.
    /// The caller must then apply the step on all cores and call [`Live::emitted`].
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

    /// Unregisters a reader that [`Live::enter`] has registered. For the last reader it returns the step that turns the
    /// table's events off.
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
