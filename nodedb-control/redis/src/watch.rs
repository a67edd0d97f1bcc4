//! `WATCH` of keys that do not exist.
//!
//! `EXEC` compares the versions of watched keys. A key that was created and deleted again has no version before and
//! after, so such watches are registered with the node. A command on a registered key is wrapped in a key operation that notes
//! whether it writes the key. While nobody watches a missing key, a command pays one atomic load.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::key_operation::{KeyOperation, KeyRow, KeyRows, ListedRow, Stop};

use super::keys::KEYS;

/// A database, and the bytes of a key in its table.
type Place = (usize, Box<[u8]>);

/// A node's registry of Redis keys that did not exist when a client ran `WATCH` on them. It counts the writes to each,
/// so that `EXEC` notices a key that was created and deleted again. Cores never take its lock.
#[derive(Default)]
pub struct Watches {
    /// For each key the number of its watchers, and how often it was written.
    keys: Mutex<HashMap<Place, (usize, Arc<AtomicU64>)>>,
    /// The length of `keys`.
    count: AtomicUsize,
}

/// One client's `WATCH` of a key that does not exist. Dropping this value ends the watch.
pub struct MissingKey {
    watches: Arc<Watches>,
    place: Place,
    writes: Arc<AtomicU64>,
    writes_before: u64,
}

impl Watches {
    fn keys(&self) -> MutexGuard<'_, HashMap<Place, (usize, Arc<AtomicU64>)>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn watch(self: &Arc<Self>, database: usize, key: &[u8]) -> MissingKey {
        let (mut keys, place) = (self.keys(), (database, Box::from(key)));
        let (watchers, writes) = keys.entry(place.clone()).or_default();
        *watchers += 1;
        let writes = writes.clone();
        self.count.store(keys.len(), Ordering::SeqCst);
        MissingKey {
            watches: self.clone(),
            place,
            writes_before: writes.load(Ordering::SeqCst),
            writes,
        }
    }

    /// Wraps a key operation so that its writes to `key` are recorded for `WATCH`. Returns the operation unchanged unless a
    /// client is watching `key` and the key did not exist when the watch began.
    pub(super) fn observed(
        &self,
        database: usize,
        key: &[u8],
        operation: Arc<dyn KeyOperation>,
    ) -> Arc<dyn KeyOperation> {
        if self.count.load(Ordering::SeqCst) == 0 {
            return operation;
        }
        match self.keys().get(&(database, Box::from(key))) {
            Some((_, writes)) => {
                let writes = writes.clone();
                Arc::new(Observed { operation, writes })
            }
            None => operation,
        }
    }
}

impl MissingKey {
    pub fn was_written(&self) -> bool {
        self.writes.load(Ordering::SeqCst) != self.writes_before
    }
}

impl Drop for MissingKey {
    fn drop(&mut self) {
        let mut keys = self.watches.keys();
        match keys.get_mut(&self.place) {
            Some((watchers @ 2.., _)) => *watchers -= 1,
            _ => drop(keys.remove(&self.place)),
        }
        self.watches.count.store(keys.len(), Ordering::SeqCst);
    }
}

#[derive(Debug)]
struct Observed {
    operation: Arc<dyn KeyOperation>,
    writes: Arc<AtomicU64>,
}

impl KeyOperation for Observed {
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop> {
        let mut rows = NotingRows {
            rows,
            is_written: false,
        };
        let answer = self.operation.run(&mut rows)?;
        let written = u64::from(rows.is_written);
        self.writes.fetch_add(written, Ordering::SeqCst);
        Ok(answer)
    }

    fn first_key(&self) -> Option<&[u8]> {
        self.operation.first_key()
    }

    fn is_large(&self) -> bool {
        self.operation.is_large()
    }
}

/// Notes whether the row of a key is written.
struct NotingRows<'a> {
    rows: &'a mut dyn KeyRows,
    is_written: bool,
}

impl KeyRows for NotingRows<'_> {
    fn now_us(&self) -> i64 {
        self.rows.now_us()
    }

    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop> {
        self.rows.expect(table, keys)
    }

    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop> {
        self.rows.get(table, key)
    }

    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop> {
        self.rows.list(table, prefix)
    }

    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop> {
        self.is_written |= table == KEYS && row.is_some();
        self.rows.put(table, key, row)
    }
}
