//! The state that the RESP connections of a node share.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_transaction::node::Node;

use super::clients::Clients;
use super::pubsub::Broker;
use super::scan::Cursors;
use super::script::registry::Scripts;
use super::waiters::Waiters;
use super::watch::Watches;
use nodedb_protocol::shared::Listening;

#[derive(Default)]
pub(super) struct Shared {
    /// Maps each cursor of the Redis `SCAN` command to the key at which that scan resumes.
    pub scans: Cursors,
    /// The registry of watched Redis keys that did not exist when a client ran `WATCH` on them.
    pub watches: Arc<Watches>,
    /// The Redis clients that are waiting for a key in a blocking command, such as `BLPOP`.
    pub waiters: Arc<Waiters>,
    /// The Redis pub/sub subscriptions of all clients on this node.
    pub broker: Arc<Broker>,
    /// Which keyspace notifications are published.
    pub notifications: super::notify::Setting,
    /// The cached and the running Lua scripts.
    pub scripts: Arc<Scripts>,
    /// The connections that `CLIENT LIST` shows.
    pub clients: Arc<Clients>,
}

/// Locks a mutex, also if a thread has panicked while it held the lock.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// Returns the state that all Redis connections of a node share, such as pub/sub subscriptions. The first call creates
    /// it.
    pub fn of(node: &Node) -> &Shared {
        let shared = node.shared().resp.get_or_init(|| Box::<Shared>::default());
        shared.downcast_ref().expect("only this function sets it")
    }
}
