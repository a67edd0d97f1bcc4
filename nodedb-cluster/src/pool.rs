//! The idle connections to another node.
//!
//! openraft asks for a new client for each vote, and gives the vote half a second. On a slow network or a busy machine,
//! the TCP and TLS handshakes alone take longer, and no election would ever end. So all clients of a node share its
//! connections, and the monitor opens spare ones in advance.
//!
//! Connections are used in turn. The monitor's status requests thus keep each of them alive, and detect broken ones.

use std::collections::VecDeque;

use crate::wire::Stream;

/// A new leader needs this many connections to a node at once: for heartbeats, log entries and status requests.
const SPARE_MIN: usize = 3;
/// Idle connections beyond this number are closed.
const SPARE_MAX: usize = 4;

/// The authenticated connections to one node that no request is using.
#[derive(Default)]
pub struct Pool(VecDeque<Stream>);

impl Pool {
    /// Removes and returns the connection that has been idle longest.
    pub fn take(&mut self) -> Option<Stream> {
        self.0.pop_front()
    }

    /// Adds a connection, or closes it if the pool is full. All requests on the connection must have been answered.
    pub fn put(&mut self, stream: Stream) {
        if self.0.len() < SPARE_MAX {
            self.0.push_back(stream);
        }
    }

    /// Closes all idle connections.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether the pool has too few connections for an election.
    pub fn needs_spare(&self) -> bool {
        self.0.len() < SPARE_MIN
    }
}
