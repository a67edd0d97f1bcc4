//! The open connections to peers. One connection carries the pulls of both ends, whichever has made it.
//!
//! So a node dials only if it has no connection to that key. iroh needs that: while any connection to a key is open, it
//! sends new handshakes only along the path that it has selected, which after the peer's crash leads nowhere.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use iroh::EndpointId;
use iroh::endpoint::Connection;
use tokio::sync::watch;
use tokio::time::Instant;

use super::message::{DONE, UNKNOWN_KEY};

/// Beyond it, the oldest is closed.
const CONNECTIONS_PER_PEER_MAX: usize = 4;
/// Connections that are made within this time may come from both ends dialing at once.
const SIMULTANEOUS: Duration = Duration::from_secs(3);

/// For each key, its connections and the times at which they were made. The oldest is first.
type ByKey = HashMap<EndpointId, VecDeque<(Connection, Instant)>>;

#[derive(Clone, Default)]
pub(super) struct Connections(watch::Sender<ByKey>);

fn is_open(connection: &Connection) -> bool {
    connection.close_reason().is_none()
}

fn newest(all: &ByKey, key: EndpointId) -> Option<Connection> {
    let mut own = all.get(&key)?.iter().map(|(connection, _)| connection);
    own.rfind(|connection| is_open(connection)).cloned()
}

impl Connections {
    /// Adds a connection. It shows that one end has lost the earlier ones, so their pulls need not wait for a timeout.
    pub fn add(&self, connection: &Connection) {
        self.0.send_modify(|all| {
            let own = all.entry(connection.remote_id()).or_default();
            while let Some((oldest, made)) = own.front()
                && (own.len() >= CONNECTIONS_PER_PEER_MAX || made.elapsed() > SIMULTANEOUS)
            {
                oldest.close(DONE, b"");
                own.pop_front();
            }
            own.push_back((connection.clone(), Instant::now()));
        });
    }

    /// Waits until there is an open connection to this key, and returns the newest.
    pub async fn wait_for(&self, key: EndpointId) -> Connection {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(connection) = newest(&changes.borrow_and_update(), key) {
                return connection;
            }
            // The sender is not dropped while it is borrowed here.
            let _ = changes.changed().await;
        }
    }

    /// Closes the connections of the keys that are not known, and forgets those that are closed.
    pub fn retain(&self, knows: impl Fn(EndpointId) -> bool) {
        self.0.send_modify(|all| {
            all.retain(|key, own| {
                if !knows(*key) {
                    own.iter().for_each(|(one, _)| one.close(UNKNOWN_KEY, b""));
                }
                own.retain(|(one, _)| is_open(one));
                !own.is_empty()
            });
        });
    }
}
