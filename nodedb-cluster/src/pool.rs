//! The idle connections to another node.
//!
//! openraft asks for a new client for each vote, and an election lasts half a second to a second. On a slow network or a
//! busy machine, the TCP and TLS handshakes alone take longer, and no election would ever end. So all clients of a node
//! share its connections, and the monitor opens spare ones in advance.
//!
//! Connections are used in turn. The monitor's status requests thus keep each of them alive, and detect broken ones.
//! Connections with retired keys are replaced one by one, while they still work.

use std::collections::VecDeque;

use crate::keyring::Credential;
use crate::version::Generation;
use crate::wire::Stream;

/// A new leader needs this many connections to a node at once: for heartbeats, log entries and status requests.
const SPARE_MIN: usize = 3;
/// Idle connections beyond this number are closed.
const SPARE_MAX: usize = 4;

/// A connection to another node, with what that node has proved when it was opened.
pub struct Connection {
    pub stream: Stream,
    pub credential: Credential,
}

/// The authenticated connections to one node that no request is using.
#[derive(Default)]
pub struct Pool(VecDeque<Connection>);

impl Pool {
    /// Removes and returns the connection that has been idle longest.
    pub fn take(&mut self) -> Option<Connection> {
        self.0.pop_front()
    }

    /// Adds a connection, and closes those that are not needed, the ones with the oldest keys first. All requests on the
    /// connection must have been answered.
    pub fn put(&mut self, connection: Connection) {
        self.0.push_back(connection);
        let generation = |idle: &Connection| idle.credential.generation;
        let newest = self.0.iter().map(generation).fold(0, Generation::max);
        if !self.needs_spare(newest) {
            self.0.retain(|idle| generation(idle) == newest);
        }
        if self.0.len() > SPARE_MAX {
            let older = self.0.iter().position(|idle| generation(idle) < newest);
            self.0.remove(older.unwrap_or(SPARE_MAX));
        }
    }

    /// Closes all idle connections.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether the pool has too few connections for an election. Those with keys before the generation `oldest` do not count.
    pub fn needs_spare(&self, oldest: Generation) -> bool {
        let counts = |idle: &&Connection| idle.credential.generation >= oldest;
        self.0.iter().filter(counts).count() < SPARE_MIN
    }
}
