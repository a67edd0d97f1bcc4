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
    /// The cursors of `SCAN`.
    pub scans: Cursors,
    /// The registry of watched Redis keys that did not exist when a client ran `WATCH` on them.
    pub watches: Arc<Watches>,
    /// The clients that wait in blocking commands.
    pub waiters: Arc<Waiters>,
    /// The subscriptions of clients.
    pub broker: Arc<Broker>,
}

impl Shared {
    /// Returns the RESP state of a node, and creates it on the first call.
    pub fn of(node: &Node) -> &Shared {
        let shared = node.shared().resp.get_or_init(|| Box::<Shared>::default());
        shared.downcast_ref().expect("only this function sets it")
    }
}
