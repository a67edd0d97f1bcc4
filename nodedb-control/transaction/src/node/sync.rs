//! What sync keeps in memory: the keys that transactions have written, the positions of pulls, and the state of
//! subscriptions and peers. Losing any of it only makes a pull read more.
//!
//! A transaction enters its keys when it writes them, and gets a number when it has ended. A pull takes the next number
//! *before* its snapshot. A commit that the next snapshot sees, and this one does not, is then still open or has a number
//! from that one on. So [`Writes::since`] returns at least the keys that differ between the two snapshots.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use nodedb_bridge::budget::share::{Claimant, Holdings};
use nodedb_bridge::peer::PeerTransport;
use nodedb_sync::digest::Sent;
use nodedb_types::access::Authority;
use nodedb_types::limits::{SYNC_KEYS_MAX, SYNC_LOG_BYTES_MAX, SYNC_REFRESH_MS};
use nodedb_types::{Collection, CollectionId, DatabaseId, Failure, Result, Value, threshold};

use super::Node;
use super::topics::Wakeups;

/// The primary keys of the rows that were written in a synced table. `None` means that any row may have been written.
pub type Keys = Option<Vec<Vec<Value>>>;

#[derive(Default)]
pub struct State {
    pub writes: Writes,
    pub positions: Positions,
    subscriptions: Mutex<BTreeMap<CollectionId, Status>>,
    peers: Mutex<BTreeMap<CollectionId, PeerStatus>>,
    merges: Mutex<BTreeMap<DatabaseId, Weak<MergeTurn>>>,
    /// The time of the latest tombstone whose key this run has erased. Writes for peers get later times.
    pub erased_until_us: std::sync::atomic::AtomicU64,
    /// The server sets it before the node accepts writes.
    pub origin: OnceLock<Origin>,
    /// Reaches the peers that are named by a key. The server sets it at startup.
    pub transport: OnceLock<Box<dyn PeerTransport>>,
}

/// Held by the one merge of a peer's rows that runs in a database.
pub type MergeTurn = futures::lock::Mutex<()>;

/// Tells this node's writes and positions from those of its copies and its earlier runs.
#[derive(Clone, Copy, Default)]
pub struct Origin {
    /// The id of the data directory. A restore gives a new one.
    pub directory: u64,
    /// The id of the present history. Each start and each promotion gives a new one.
    pub history: u64,
    /// A random number, drawn each time that the node begins to accept writes.
    pub run: u64,
}

/// What the view `ndb_peers` shows of a peer's task and of the pulls that the peer has made.
#[derive(Clone, Default)]
pub struct PeerStatus {
    pub task: Status,
    /// The way on which the last reply has come.
    pub path: Option<&'static str>,
    pub rows_received: u64,
    pub rows_merged: u64,
    pub rows_sent: u64,
}

/// The status of the background task that syncs a subscription with its remote server: whether the task is running,
/// when it last synced, and its last error.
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

    pub fn peers(&self) -> MutexGuard<'_, BTreeMap<CollectionId, PeerStatus>> {
        locked(&self.peers)
    }

    pub fn origin(&self) -> Origin {
        self.origin.get().copied().unwrap_or_default()
    }

    /// Returns the transport for peers that are named by a key. Fails with 0A000 if this node has none.
    pub fn peer_transport(&self) -> Result<&dyn PeerTransport> {
        let transport = self.transport.get().map(|transport| &**transport);
        transport.ok_or_else(|| {
            Failure::unsupported("a peer's key on this node").with_hint(
                "Use a package, build with --features iroh, or name the peer with CONNECTION.",
            )
        })
    }

    /// Returns the lock that merges in a database take in turn. They often bring the same rows, and would deadlock.
    pub fn merge_turn(&self, database: DatabaseId) -> Arc<MergeTurn> {
        let mut all = locked(&self.merges);
        all.retain(|_, turn| turn.strong_count() > 0);
        let turn = all
            .get(&database)
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        all.insert(database, Arc::downgrade(&turn));
        turn
    }
}

/// The most memory for each key that [`Writes::since`] may return. Each waiting pull has its own copy.
const KEY_BYTES_MAX: usize = 192;

/// The approximate memory of keys, in bytes.
fn bytes_of(keys: &[Vec<Value>]) -> usize {
    let bytes = |value| 2 * size_of::<Value>() + nodedb_expr::expr::simple::value_bytes(value);
    keys.iter().flatten().map(bytes).sum()
}

/// The keys of one transaction, by table.
#[derive(Default)]
struct Written {
    keys: BTreeMap<CollectionId, Keys>,
    bytes: usize,
    /// Whether its commit has begun. Until then no snapshot sees its rows.
    is_committing: bool,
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
    /// Lets offline sync wait for changes to a table. The waiters are woken when a transaction that wrote to that table
    /// ends.
    pub wakeups: Wakeups,
}

impl Writes {
    /// Returns the current end of the list of finished transactions that offline sync keeps. Pass this number to `since`
    /// later to get the primary keys of the rows written in the meantime.
    pub fn next(&self) -> u64 {
        let log = locked(&self.log);
        log.first + log.ended.len() as u64
    }

    /// Returns the primary keys of the rows of `table` that were written since `Writes::next` returned `number`. It
    /// includes all writes of transactions that were still open then, once they begin to commit. `None` means that the keys
    /// are not known, so any row may have changed.
    pub fn since(&self, number: u64, table: CollectionId) -> Keys {
        self.since_within(number, table, SYNC_KEYS_MAX)
    }

    /// Like [`Writes::since`], but returns up to `keys_max` keys.
    pub fn since_within(&self, number: u64, table: CollectionId, keys_max: usize) -> Keys {
        let log = locked(&self.log);
        let ended = log
            .ended
            .iter()
            .skip(number.checked_sub(log.first)? as usize);
        let (mut all, mut bytes) = (Vec::new(), 0);
        for keys in ended
            .chain(log.open.values().filter(|own| own.is_committing))
            .filter_map(|written| written.keys.get(&table))
        {
            let keys = keys.as_ref()?;
            bytes += bytes_of(keys);
            if all.len() + keys.len() > threshold(keys_max, 1) || bytes > keys_max * KEY_BYTES_MAX {
                return None;
            }
            all.extend_from_slice(keys);
        }
        Some(all)
    }
}

/// A guard that records the keys of the rows that a transaction writes, so that offline sync can find the changed rows.
/// Dropping the guard marks the transaction as ended.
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

    /// Call it before the transaction gets its commit timestamp. Otherwise it counts as rolled back.
    pub fn begin_commit(&self) {
        let mut log = locked(&self.node.sync.writes.log);
        log.open.entry(self.id).or_default().is_committing = true;
    }

    pub fn add(&self, table: CollectionId, keys: Keys) {
        let mut log = locked(&self.node.sync.writes.log);
        let written = log.open.entry(self.id).or_default();
        match (written.keys.entry(table).or_insert(Some(Vec::new())), keys) {
            (Some(known), Some(keys))
                if known.len() + keys.len() <= threshold(SYNC_KEYS_MAX, 1) =>
            {
                written.bytes += bytes_of(&keys);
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
        let Some(mut written) = log.open.remove(&self.id).filter(|own| own.is_committing) else {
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

/// Records what the sync server has sent to a replica for one subscription. It also records the privileges and the
/// catalog version used to read that data.
pub struct Copied {
    pub sent: Sent,
    pub table: Arc<Collection>,
    pub who: Arc<Authority>,
    pub catalog_version: u64,
    /// Whether the sync server must re-read the subscribed rows regularly instead of waiting for writes. This is needed if
    /// the rows that the replica should get can change without a write to the table.
    pub is_polled: bool,
    /// When the sync server last read all rows of this subscription, in nanoseconds of the monotonic clock. `cost_ns` is
    /// the duration of that read.
    pub read_ns: u64,
    pub cost_ns: u64,
}

/// The sync server's record of the data that it has sent to one replica. With it, the replica's next pull request needs
/// to return only the changes.
#[derive(Default)]
pub struct Position {
    /// The value of [`Writes::next`], a count of finished transactions, just before the replica's last sync pull took its
    /// snapshot. The next pull looks for changed rows only in the transactions that had not finished by then.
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

/// The lookup key for the sync server's record of how far a replica has pulled changes. The `u64` is the time when the
/// record was stored, in microseconds since 1970. The `u128` is a hash over the pull request and a random number.
pub type PositionName = (u64, u128);

#[derive(Default)]
struct Stored {
    all: BTreeMap<PositionName, (Claimant, Position)>,
    by_owner: BTreeSet<(Claimant, PositionName)>,
    bytes: Holdings,
    /// When one was last forgotten for lack of memory.
    crowded_us: u64,
}

impl Stored {
    fn remove(&mut self, name: PositionName) -> Option<Position> {
        let (owner, position) = self.all.remove(&name)?;
        self.by_owner.remove(&(owner, name));
        self.bytes.remove_units(owner, position.bytes());
        Some(position)
    }

    /// Removes the oldest position of the owner that holds the most bytes.
    fn evict(&mut self) -> Option<Position> {
        let first: (Claimant, PositionName) = (self.bytes.largest()?, (0, 0));
        let (_, name) = *self.by_owner.range(first..).next()?;
        self.remove(name)
    }
}

#[derive(Default)]
pub struct Positions(Mutex<Stored>);

impl Positions {
    pub fn take(&self, name: PositionName) -> Option<Position> {
        locked(&self.0).remove(name)
    }

    /// Remembers how far a replica has pulled changes in offline sync, under the key `name`. While the other positions take
    /// more than `bytes_max` bytes, the owner that holds the most loses its oldest one (B2). The new position does not
    /// count yet, so a large one cannot displace those of other owners.
    pub fn put(&self, owner: Claimant, name: PositionName, position: Position, bytes_max: usize) {
        let mut stored = locked(&self.0);
        while stored.bytes.total() > bytes_max && stored.evict().is_some() {
            stored.crowded_us = name.0;
        }
        stored.bytes.add_units(owner, position.bytes());
        stored.by_owner.insert((owner, name));
        stored.all.insert(name, (owner, position));
    }

    pub fn forget_unused(&self, now_us: u64) {
        let mut stored = locked(&self.0);
        let first: PositionName = (now_us.saturating_sub(SYNC_REFRESH_MS * 1000), 0);
        let names = Vec::from_iter(stored.all.range(..first).map(|(name, _)| *name));
        // They are freed after the lock is released.
        let _unused = Vec::from_iter(names.into_iter().map(|name| stored.remove(name)));
        drop(stored);
    }

    /// Whether the sync server has evicted any replica's position for lack of memory at or after `time_us`. If so, a
    /// position that was stored at `time_us` may have been lost that way.
    pub fn was_crowded_after(&self, time_us: u64) -> bool {
        locked(&self.0).crowded_us >= time_us
    }
}
