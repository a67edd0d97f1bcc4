//! What sync keeps in memory: the keys that transactions have written, the positions of pulls, and the state of
//! subscriptions. Losing any of it only makes a pull read more.
//!
//! A transaction enters its keys when it writes them, and gets a number when it has ended. A pull takes the next number
//! *before* its snapshot. A commit that the next snapshot sees, and this one does not, is then still open or has a number
//! from that one on. So [`Writes::since`] returns at least the keys that differ between the two snapshots.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_sync::digest::Sent;
use nodedb_types::access::Authority;
use nodedb_types::limits::{SYNC_KEYS_MAX, SYNC_LOG_BYTES_MAX, SYNC_REFRESH_MS};
use nodedb_types::{Collection, CollectionId, Value, threshold};

use super::Node;
use super::topics::Wakeups;

/// The primary keys of the rows that were written in a synced table. `None` means that any row may have been written.
pub type Keys = Option<Vec<Vec<Value>>>;

#[derive(Default)]
pub struct State {
    pub writes: Writes,
    pub positions: Positions,
    subscriptions: Mutex<BTreeMap<CollectionId, Status>>,
}

/// The status of the task that syncs a subscription.
#[derive(Clone, Default)]
pub struct Status {
    pub is_running: bool,
    pub synced_us: Option<i64>,
    pub last_error: Option<String>,
}

fn locked<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    pub fn subscriptions(&self) -> MutexGuard<'_, BTreeMap<CollectionId, Status>> {
        locked(&self.subscriptions)
    }
}

/// The keys of one transaction, by table.
#[derive(Default)]
struct Written {
    keys: BTreeMap<CollectionId, Keys>,
    bytes: usize,
}

#[derive(Default)]
struct Log {
    open: BTreeMap<u64, Written>,
    ended: VecDeque<Written>,
    /// The number of the first of `ended`.
    first: u64,
    bytes: usize,
}

#[derive(Default)]
pub struct Writes {
    log: Mutex<Log>,
    /// The wake-up channels by table. A channel fires when a transaction that has written the table ends.
    pub wakeups: Wakeups,
}

impl Writes {
    /// Returns the next serial number in the log of written keys. A transaction gets its number when it ends.
    pub fn next(&self) -> u64 {
        let log = locked(&self.log);
        log.first + log.ended.len() as u64
    }

    /// Returns the keys of `table` that recent transactions have written. This covers all open transactions, and the ended
    /// ones whose serial number is `number` or higher. `None` means that any key may have been written.
    pub fn since(&self, number: u64, table: CollectionId) -> Keys {
        let log = locked(&self.log);
        let ended = log
            .ended
            .iter()
            .skip(number.checked_sub(log.first)? as usize);
        let mut all = Vec::new();
        for keys in ended
            .chain(log.open.values())
            .filter_map(|written| written.keys.get(&table))
        {
            all.extend_from_slice(
                keys.as_ref()
                    .filter(|keys| all.len() + keys.len() <= threshold(SYNC_KEYS_MAX, 1))?,
            );
        }
        Some(all)
    }
}

/// A guard that tracks the written keys of an open transaction. Dropping it marks the transaction as ended.
pub struct Writing {
    node: Arc<Node>,
    id: u64,
}

impl Writing {
    pub fn new(node: &Arc<Node>, id: u64) -> Writing {
        Writing {
            node: node.clone(),
            id,
        }
    }

    pub fn add(&self, table: CollectionId, keys: Keys) {
        let mut log = locked(&self.node.sync.writes.log);
        let written = log.open.entry(self.id).or_default();
        match (written.keys.entry(table).or_insert(Some(Vec::new())), keys) {
            (Some(known), Some(keys))
                if known.len() + keys.len() <= threshold(SYNC_KEYS_MAX, 1) =>
            {
                let bytes =
                    |value| 2 * size_of::<Value>() + nodedb_expr::expr::simple::value_bytes(value);
                written.bytes += keys.iter().flatten().map(bytes).sum::<usize>();
                known.extend(keys);
            }
            (known, _) => *known = None,
        }
    }
}

/// What a table takes in an entry, about.
const TABLE_BYTES: usize = 512;

impl Drop for Writing {
    fn drop(&mut self) {
        let writes = &self.node.sync.writes;
        let mut log = locked(&writes.log);
        let Some(mut written) = log.open.remove(&self.id) else {
            return;
        };
        let tables = Vec::from_iter(written.keys.keys().copied());
        written.bytes += TABLE_BYTES * tables.len();
        log.bytes += written.bytes;
        log.ended.push_back(written);
        while log.bytes > SYNC_LOG_BYTES_MAX
            && let Some(oldest) = log.ended.pop_front()
        {
            log.bytes -= oldest.bytes;
            log.first += 1;
        }
        drop(log);
        tables
            .into_iter()
            .for_each(|table| writes.wakeups.wake(table));
    }
}

/// The sync server's record of one subscription of a replica. It says which data was sent to the replica, and how that data
/// was read.
pub struct Copied {
    pub sent: Sent,
    pub table: Arc<Collection>,
    pub who: Arc<Authority>,
    pub catalog_version: u64,
    /// Whether the subscription's rows can change without a write to the table, so that it must be polled.
    pub is_polled: bool,
    /// The time when the subscription was last read in full, in nanoseconds of the monotonic clock. `cost_ns` is the
    /// duration of that read.
    pub read_ns: u64,
    pub cost_ns: u64,
}

/// What the sync server remembers about a replica after it has answered that replica's pull request.
#[derive(Default)]
pub struct Position {
    /// The value of [`Writes::next`] just before the pull took its snapshot.
    pub writes: u64,
    pub copies: Vec<Copied>,
}

impl Position {
    pub fn bytes(&self) -> usize {
        let of_copies = self
            .copies
            .iter()
            .map(|copy| copy.sent.bytes() + size_of::<Copied>());
        TABLE_BYTES + of_copies.sum::<usize>()
    }
}

/// The key under which the sync server stores a replica's pull position. The first field is the time of storing, in
/// microseconds since 1970. The second is a hash of the request and a random number.
pub type PositionName = (u64, u128);

#[derive(Default)]
struct Stored {
    all: BTreeMap<PositionName, Position>,
    bytes: usize,
    /// When one was last forgotten for lack of memory.
    crowded_us: u64,
}

#[derive(Default)]
pub struct Positions(Mutex<Stored>);

impl Positions {
    pub fn take(&self, name: PositionName) -> Option<Position> {
        let mut stored = locked(&self.0);
        let position = stored.all.remove(&name)?;
        stored.bytes -= position.bytes();
        Some(position)
    }

    /// Stores a replica's position after a sync pull. It evicts the oldest of the other positions to keep the total size
    /// within `bytes_max`.
    pub fn put(&self, name: PositionName, position: Position, bytes_max: usize) {
        let mut stored = locked(&self.0);
        while stored.bytes + position.bytes() > bytes_max
            && let Some((_, oldest)) = stored.all.pop_first()
        {
            (stored.bytes, stored.crowded_us) = (stored.bytes - oldest.bytes(), name.0);
        }
        stored.bytes += position.bytes();
        stored.all.insert(name, position);
    }

    pub fn forget_unused(&self, now_us: u64) {
        let mut stored = locked(&self.0);
        let kept = stored
            .all
            .split_off(&(now_us.saturating_sub(SYNC_REFRESH_MS * 1000), 0));
        let unused = std::mem::replace(&mut stored.all, kept);
        stored.bytes -= unused.values().map(Position::bytes).sum::<usize>();
        drop(stored);
    }

    /// Whether a sync pull position that was stored at `time_us` may have been evicted for lack of memory.
    pub fn was_crowded_after(&self, time_us: u64) -> bool {
        locked(&self.0).crowded_us >= time_us
    }
}
