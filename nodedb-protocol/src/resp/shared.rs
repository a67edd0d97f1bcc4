//! The state that the RESP connections of a node share.

use std::sync::Arc;

use nodedb_control::node::Node;

use super::pubsub::Broker;
use super::scan::Cursors;
use super::waiters::Waiters;
use super::watch::Watches;
use crate::shared::Listening;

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
}

impl Shared {
    /// Returns the state that all Redis connections of a node share, such as pub/sub subscriptions. The first call creates
    /// it.
    pub fn of(node: &Node) -> &Shared {
        let shared = node.shared().resp.get_or_init(|| Box::<Shared>::default());
        shared.downcast_ref().expect("only this function sets it")
    }
}
