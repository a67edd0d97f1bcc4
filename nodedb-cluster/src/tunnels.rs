//! Closes the connection of a relayed client when its bytes do not arrive (R10).
//!
//! Such a connection may be silent for hours, and TCP delivers nothing behind a lost packet. So each end tells the
//! other over another connection how many bytes it has sent. A reader that waits for bytes that were sent long ago
//! fails. A slow link, a long statement and a client that does not read are no such case.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use nodedb_bridge::flow::Flow;

use crate::types::{NodeId, invalid, lock};
use crate::wire::Stream;

/// A reader that lacks bytes fails after so many calls of [`Tunnels::look`] without any.
const STARVED_LOOKS_MAX: u8 = 10;

#[derive(Default)]
struct Tunnel {
    flow: Arc<Flow>,
    /// The bytes that the other end knows this one to have sent.
    told: u64,
    /// The bytes that the other end has sent.
    expected: u64,
    /// The bytes that had arrived at the last look.
    received: u64,
    starved_looks: u8,
}

/// The connections of relayed clients, by the node at the other end and an id that both ends know.
#[derive(Default)]
pub struct Tunnels(Mutex<BTreeMap<(NodeId, u64), Tunnel>>);

impl Tunnels {
    /// Watches a connection to `node`. Its user must count all further bytes in the returned flow.
    pub fn watch(&self, node: NodeId, stream: &Stream) -> io::Result<Arc<Flow>> {
        const LABEL: &[u8] = b"EXPORTER-nodedb-tunnel";
        let id = match stream {
            Stream::Client(tls) => tls.get_ref().1.export_keying_material([0; 8], LABEL, None),
            Stream::Server(tls) => tls.get_ref().1.export_keying_material([0; 8], LABEL, None),
        };
        Ok(self.add(node, u64::from_le_bytes(id.map_err(invalid)?)))
    }

    fn add(&self, node: NodeId, id: u64) -> Arc<Flow> {
        lock(&self.0).entry((node, id)).or_default().flow.clone()
    }

    /// Returns for each node the ids and the sent bytes that it does not know yet, and forgets closed connections.
    pub fn take_news(&self) -> BTreeMap<NodeId, Vec<(u64, u64)>> {
        let mut news = BTreeMap::<_, Vec<_>>::new();
        lock(&self.0).retain(|(node, id), tunnel| {
            // The end of the stream must arrive too.
            let is_closed = Arc::strong_count(&tunnel.flow) == 1;
            let sent = tunnel.flow.sent() + u64::from(is_closed);
            assert!(sent >= tunnel.told, "the count of sent bytes only rises");
            if sent > tunnel.told {
                news.entry(*node).or_default().push((*id, sent));
            }
            !is_closed
        });
        news
    }

    /// Notes that `node` has been told these counts.
    pub fn note_told(&self, node: NodeId, counts: &[(u64, u64)]) {
        self.update(node, counts, |tunnel, sent| tunnel.told = sent);
    }

    /// Notes how many bytes `node` has sent.
    pub fn expect(&self, node: NodeId, counts: &[(u64, u64)]) {
        self.update(node, counts, |tunnel, sent| tunnel.expected = sent);
    }

    fn update(&self, node: NodeId, counts: &[(u64, u64)], update: impl Fn(&mut Tunnel, u64)) {
        let mut all = lock(&self.0);
        for (id, sent) in counts {
            if let Some(tunnel) = all.get_mut(&(node, *id)) {
                update(tunnel, *sent);
            }
        }
    }

    /// Whether the users of all connections have closed them.
    pub fn are_closed(&self) -> bool {
        let all = lock(&self.0);
        all.values().all(|own| Arc::strong_count(&own.flow) == 1)
    }

    /// Breaks the connections of a node that was removed or is lost.
    pub fn break_off(&self, node: NodeId) {
        for (_, tunnel) in lock(&self.0).range((node, 0)..=(node, u64::MAX)) {
            tunnel.flow.break_off();
        }
    }

    /// Fails the readers that have waited too long. It is called once a second.
    pub fn look(&self) {
        for ((node, _), tunnel) in lock(&self.0).iter_mut() {
            let received = tunnel.flow.received();
            let before = std::mem::replace(&mut tunnel.received, received);
            if received > before || received >= tunnel.expected || !tunnel.flow.take_starved() {
                tunnel.starved_looks = 0;
                continue;
            }
            tunnel.starved_looks = tunnel.starved_looks.saturating_add(1);
            if tunnel.starved_looks == STARVED_LOOKS_MAX {
                tracing::warn!(
                    node,
                    "a relayed client is disconnected: bytes from the other node do not arrive"
                );
                tunnel.flow.break_off();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Whether a reader fails after the other end has sent 100 bytes. `read` runs before each look.
    fn fails(read: impl Fn(&Flow) -> bool) -> bool {
        let (near, far) = (Tunnels::default(), Tunnels::default());
        let (reader, writer) = (near.add(2, 7), far.add(1, 7));
        writer.note_sent(100);
        near.expect(2, &far.take_news()[&1]);
        (0..5 * STARVED_LOOKS_MAX).any(|_| {
            near.look();
            read(&reader) && reader.wait(Waker::noop()).is_err()
        })
    }

    #[test]
    fn only_a_reader_that_waits_for_sent_bytes_fails() {
        assert!(fails(|_| true));
        // A busy reader, a slow link, and an idle connection.
        assert!(!fails(|_| false));
        for bytes in [1, 100] {
            assert!(!fails(|flow| {
                flow.note_received(bytes.min(100 - flow.received() as usize));
                true
            }));
        }
    }
}
