//! Ends the tunnels to a node of another Raft group when that node stops answering (R10).
//!
//! Groups do not poll each other. Instead, a node that has opened tunnels to another sends it a keepalive every second,
//! over one more connection, and only for as long as it has these tunnels. The keepalive and its response carry the byte
//! counts that [`Tunnels`] compares. The tasks run on the Raft thread, so a busy worker is not taken for a lost node.
//!
//! Silence is counted in the seconds that this node has looked, so its own pause is not taken for the other's.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use nodedb_bridge::flow::Flow;
use tokio::runtime;
use tokio::sync::watch;

use crate::tunnels::Tunnels;
use crate::types::lock;
use crate::wire::{self, Foreign, Request, Response, Stream, within};

const PERIOD: Duration = Duration::from_secs(1);
/// The tunnels are broken after so many periods without a keepalive or its response. That allows for a second connection.
const SILENT_PERIODS_MAX: u8 = 8;
/// A node is forgotten after so many periods without a tunnel.
const IDLE_PERIODS_MAX: u8 = 3;
/// A connection on which a keepalive has no response for so long is replaced.
const RESPONSE_MAX: Duration = Duration::from_secs(3);

/// The id of each tunnel, with the bytes that one end has sent.
type Counts = Vec<(u64, u64)>;
/// Opens a connection for requests to the other end of the tunnels.
pub type Dial = Box<dyn Fn() -> BoxFuture<'static, io::Result<Stream>> + Send + Sync>;

/// A node of another group, and whether this node has opened the tunnels with it.
type Direction = (Foreign, bool);

/// The nodes of other groups with which this node has tunnels.
#[derive(Clone, Default)]
pub struct Keepalives(Arc<Mutex<BTreeMap<Direction, Arc<Peer>>>>);

struct Peer {
    node: Foreign,
    tunnels: Tunnels,
    /// Whether a keepalive or its response has arrived in this period.
    has_answered: AtomicBool,
    is_lost: watch::Sender<bool>,
}

impl Peer {
    fn take_news(&self) -> Counts {
        let news = self.tunnels.take_news().remove(&self.node.node);
        news.unwrap_or_default()
    }

    fn note_answer(&self, sent: &Counts, received: &Counts) {
        self.tunnels.note_told(self.node.node, sent);
        self.tunnels.expect(self.node.node, received);
        self.has_answered.store(true, Ordering::Relaxed);
    }

    /// Sends keepalives over one connection, until that fails.
    async fn send_keepalives(&self, dial: &Dial) -> io::Result<()> {
        let mut stream = dial().await?;
        loop {
            let sent = self.take_news();
            let request = Request::Keepalive(sent.clone());
            match within(RESPONSE_MAX, wire::ask(&mut stream, &request)).await? {
                Response::Keepalive(received) => self.note_answer(&sent, &received),
                other => return Err(other.unexpected()),
            }
            // reason: it is periodic work.
            tokio::time::sleep(PERIOD).await;
        }
    }
}

impl Keepalives {
    /// Watches a tunnel to `node`. The end that has opened it passes `dial`. Returns the flow in which its user must count
    /// all further bytes, and a future that completes when the node is lost.
    pub fn watch(
        &self,
        runtime: &runtime::Handle,
        node: Foreign,
        stream: &Stream,
        dial: Option<Dial>,
    ) -> io::Result<(Arc<Flow>, BoxFuture<'static, ()>)> {
        let (mut all, key) = (lock(&self.0), (node, dial.is_some()));
        let peer = all.entry(key).or_insert_with(|| {
            let peer = Arc::new(Peer {
                node,
                tunnels: Tunnels::default(),
                has_answered: AtomicBool::new(false),
                is_lost: watch::Sender::new(false),
            });
            runtime.spawn(self.clone().run(peer.clone(), dial));
            peer
        });
        let mut is_lost = peer.is_lost.subscribe();
        // The sender is dropped only when nothing watches the tunnel any longer.
        let lost = async move { drop(is_lost.wait_for(|is_lost| *is_lost).await) };
        Ok((peer.tunnels.watch(node.node, stream)?, Box::pin(lost)))
    }

    /// Answers a keepalive.
    pub fn answer(&self, from: Foreign, received: &Counts) -> Response {
        let peer = lock(&self.0).get(&(from, false)).cloned();
        Response::Keepalive(peer.map_or_else(Vec::new, |peer| {
            let sent = peer.take_news();
            peer.note_answer(&sent, received);
            sent
        }))
    }

    async fn run(self, peer: Arc<Peer>, dial: Option<Dial>) {
        let key = (peer.node, dial.is_some());
        let Some(dial) = dial else {
            return self.look(key, &peer).await;
        };
        let sending = async {
            loop {
                // reason: a short session needs no keepalive, and a failed connection is not tried again at once.
                tokio::time::sleep(PERIOD).await;
                // The silence that follows a failure decides.
                let _ = peer.send_keepalives(&dial).await;
            }
        };
        tokio::select! {
            () = self.look(key, &peer) => {}
            () = sending => {}
        }
    }

    /// Looks at the tunnels of a node once in each period, until there are none or the node is lost.
    async fn look(&self, key: (Foreign, bool), peer: &Peer) {
        let (mut silent, mut idle) = (0, 0);
        loop {
            // reason: it is periodic work.
            tokio::time::sleep(PERIOD).await;
            peer.tunnels.look();
            // No tunnel is added while this is held.
            let mut all = lock(&self.0);
            let has_answered = peer.has_answered.swap(false, Ordering::Relaxed);
            (silent, idle) = match (peer.tunnels.are_closed(), has_answered) {
                (true, _) => (0, idle + 1),
                (false, true) => (0, 0),
                (false, false) => (silent + 1, 0),
            };
            if silent == SILENT_PERIODS_MAX {
                let (group, node) = (peer.node.group.group, peer.node.node);
                tracing::warn!(
                    group,
                    node,
                    "relayed clients are disconnected: a node of another group does not answer"
                );
                peer.tunnels.break_off(node);
                peer.is_lost.send_replace(true);
            }
            if silent == SILENT_PERIODS_MAX || idle == IDLE_PERIODS_MAX {
                all.remove(&key);
                return;
            }
        }
    }
}
