//! Decides which connections a node keeps (B2). All listeners get their connections from [`accept`].
//!
//! 1. A socket whose descriptor lies in the store's reserve is closed at once ([`descriptors`]).
//! 2. Until its client has logged in, a connection is an *opening*. Their number is limited by the node's descriptors and
//!    memory. At the limit an old one is evicted, so a new client always gets a chance to log in. The limit falls
//!    when the node's own files and threads have left fewer descriptors than planned.
//! 3. With the login it moves to the share of its role ([`Admission::log_in`]), or is refused with 53300. A right
//!    password moves it before the answer is delayed ([`Admission::keep`]).
//!
//! A connection without a session also shares the time of its thread with the other such connections ([`round_robin`]).
//!
//! A follower does not count the connections that it relays. The leader does, and its decisions close them on both nodes.
//! A relayed client that stops reading counts as an opening of the follower until it reads again.
//!
//! Another Raft group knows nothing of this node's limits, so the connections that go there count here too
//! ([`Admission::count_relayed`]).
//!
//! An HTTP request for another Raft group logs in there, so its connection stays an opening here. An eviction waits for such a
//! request, which the other group counts ([`Admission::defer_eviction`]).

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use nodedb_bridge::budget::descriptors::{self, Eviction, Opening, Openings};
use nodedb_bridge::budget::share::{Claimant, Permit, Shares};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::{Origin, Via};
use nodedb_transaction::node::principal::{Basis, Principal};
use nodedb_transaction::node::registry::too_many_clients;
use nodedb_types::Result;
use nodedb_types::limits::{CONNECTIONS_MAX, OPENING_BYTES, OPENINGS_MAX, OPENINGS_MIN};
use nodedb_types::role::Role;
use nodedb_types::role_budget::Limit;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use super::login::lock;
use super::round_robin;
use super::stream::UNIX_CLIENT;
use crate::shared::Listening;

const RESTRICTED_WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The claimant of the clients of a Unix socket. [`Claimant::of_address`] never returns it, because it keeps only the network
/// of an IPv6 address.
const UNIX_CLAIMANT: Claimant = Claimant::Address(IpAddr::V6(Ipv6Addr::LOCALHOST));
/// The claimant of all clients that this node relays to other Raft groups. It is no client's address either.
const RELAYED_CLAIMANT: Claimant = Claimant::Address(IpAddr::V6(Ipv6Addr::from_bits(2)));

/// Counts a node's client connections, before and after their login, to enforce its connection limits.
#[derive(Default)]
pub struct Connections {
    openings: Openings,
    known: Shares,
    /// Whether descriptors were scarce for the latest connection.
    is_crowded: AtomicBool,
    /// For each end user, a value of which each of its counted HTTP connections holds a clone.
    of_subjects: Mutex<HashMap<Claimant, Arc<()>>>,
}

/// A permit that counts one connection against the node's connection limits. Clones share the permit. The default
/// value is not counted, and is for in-process connections to an embedded node.
#[derive(Clone, Default)]
pub struct Admission(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Whether the latest HTTP request was that of a restricted login, or the connection's eviction waits.
    has_write_timeout: AtomicBool,
    /// Each request that another group answers holds a read lock.
    proxied: OnceLock<Arc<RwLock<()>>>,
    /// The claimant for which the connection's polls count in [`round_robin`]. A session and a superuser have none.
    scheduled_as: Mutex<Option<Claimant>>,
}

#[derive(Default)]
enum State {
    #[default]
    Uncounted,
    Opening(Opening),
    Known {
        _permit: Permit,
        _of_subject: Option<Arc<()>>,
    },
}

/// The connections for which there are descriptors. A follower needs two for each.
fn capacity(node: &Node) -> usize {
    descriptors::for_connections() / if node.cluster().is_some() { 2 } else { 1 }
}

/// Returns the claimant that is charged for the resources that a client uses before it logs in. The claimant is derived
/// from the peer of the client's connection.
pub(crate) fn claimant_of(client: Option<SocketAddr>) -> Claimant {
    if client == Some(UNIX_CLIENT) {
        return UNIX_CLAIMANT;
    }
    Claimant::of_address(client.map_or(IpAddr::from([0; 4]), |client| client.ip()))
}

/// Like [`claimant_of`], for a client that a proxy may have named. Its address can then equal [`UNIX_CLIENT`].
pub(crate) fn claimant_of_origin(origin: Origin) -> Claimant {
    match origin.client {
        Some(client) if origin.via != Via::UnixSocket => Claimant::of_address(client.ip()),
        client => claimant_of(client),
    }
}

impl Admission {
    /// Registers a new connection that has not logged in yet. The node may evict such a connection; its task must end when
    /// the returned [`Eviction`] happens.
    pub fn begin(node: &Node, client: Option<SocketAddr>) -> (Admission, Eviction) {
        let all = &node.shared().connections;
        let by_memory = (node.memory.limit() / OPENING_BYTES).clamp(OPENINGS_MIN, OPENINGS_MAX);
        let most = by_memory.min(capacity(node).saturating_sub(all.known.total()));
        let (opening, eviction) = all.openings.enter(claimant_of(client), most);
        let admission = Admission::default();
        *admission.state() = State::Opening(opening);
        admission.schedule_as(Some(claimant_of(client)));
        (admission, eviction)
    }

    /// Sets the claimant for which the connection's next polls count. With `None` they never wait.
    pub(crate) fn schedule_as(&self, claimant: Option<Claimant>) {
        *lock(&self.0.scheduled_as) = claimant;
    }

    /// Runs the work of the connection until it finishes or the connection is evicted.
    pub(crate) async fn serve(self, eviction: Eviction, work: impl Future<Output = ()> + Unpin) {
        let own = self.clone();
        let evicted = async move {
            eviction.happened().await;
            if let Some(proxied) = own.0.proxied.get() {
                // The other group cannot end a response that the client does not read.
                own.0.has_write_timeout.store(true, Ordering::Relaxed);
                drop(Box::pin(proxied.write()).await);
            }
        };
        let work = self.scheduled(work);
        futures::future::select(pin!(evicted), pin!(work)).await;
    }

    /// Runs `work` within the connection's share of the thread's time.
    pub(crate) async fn scheduled(self, work: impl Future<Output = ()> + Unpin) {
        round_robin::run(move || *lock(&self.0.scheduled_as), work).await;
    }

    /// Keeps the connection from being evicted while the returned guard exists. Returns `None` if it has been evicted.
    pub(crate) fn defer_eviction(&self) -> Option<OwnedRwLockReadGuard<()>> {
        let proxied = self.0.proxied.get_or_init(Arc::default);
        proxied.clone().try_read_owned().ok()
    }

    /// How long a write to the connection may wait for its client. An HTTP reply outlasts its session and its token, so
    /// nothing else frees the memory of one that is never read.
    pub(crate) fn write_timeout(&self) -> Option<Duration> {
        self.0
            .has_write_timeout
            .load(Ordering::Relaxed)
            .then_some(RESTRICTED_WRITE_TIMEOUT)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the connection against a role's share of connections. Only the connection's first login is counted. Fails
    /// with 53300 if there are too many connections.
    pub fn log_in(&self, node: &Node, role: &Role) -> Result<()> {
        self.count_for(node, Claimant::of_role(role))
    }

    /// Protects the connection from eviction, because its client has proved the password of `role`. If the role's share is
    /// used up, it stays an opening, and its login reports that.
    pub(super) fn keep(&self, node: &Node, role: &Role) {
        let _ = self.count(node, Claimant::of_role(role), None);
    }

    /// Like [`Admission::log_in`], for a client that may be an end user, who has a share of its own.
    pub(crate) fn count_for(&self, node: &Node, claimant: Claimant) -> Result<()> {
        self.count(node, claimant, None)?;
        // The worker divides its time among sessions.
        self.schedule_as(None);
        Ok(())
    }

    /// Like [`Admission::count_for`], for an HTTP connection, which has no session while it is idle. A restricted login keeps as many
    /// as its budget has sessions. Further ones stay openings: they may be those of a proxy, so they are not refused.
    pub(crate) fn count_http(&self, node: &Node, principal: &Principal) -> Result<()> {
        let (claimant, is_restricted) = (principal.claimant(), principal.is_restricted());
        self.0
            .has_write_timeout
            .store(is_restricted, Ordering::Relaxed);
        self.schedule_as((claimant != Claimant::Superuser).then_some(claimant));
        // Anybody can be anonymous, so that protects no connection from eviction.
        if matches!(principal.basis(), Some(Basis::Anonymous)) {
            return Ok(());
        }
        let is_new = matches!(*self.state(), State::Opening(_));
        let payer = (is_new && is_restricted).then(|| principal.payer(node));
        let Some(most) = payer.and_then(|own| own.budget.of_each(Limit::Sessions, true)) else {
            return self.count(node, claimant, None);
        };
        let mut all = lock(&node.shared().connections.of_subjects);
        // Subjects without connections are removed before the map grows.
        if all.len() == all.capacity() {
            all.retain(|_, own| Arc::strong_count(own) > 1);
        }
        let own: &Arc<()> = all.entry(claimant).or_default();
        if Arc::strong_count(own) as u64 > most {
            Ok(())
        } else {
            self.count(node, claimant, Some(own.clone()))
        }
    }

    fn count(&self, node: &Node, claimant: Claimant, _of_subject: Option<Arc<()>>) -> Result<()> {
        let mut state = self.state();
        if !matches!(*state, State::Opening(_)) {
            return Ok(());
        }
        // An eighth is left for openings.
        let most = (capacity(node) / 8 * 7).min(CONNECTIONS_MAX);
        let refused = || too_many_clients(most);
        let known = &node.shared().connections.known;
        let permit = known.take(claimant, most);
        let _permit = permit.ok_or_else(refused)?;
        let before = std::mem::replace(
            &mut *state,
            State::Known {
                _permit,
                _of_subject,
            },
        );
        let stays = match before {
            State::Opening(opening) => opening.end(),
            _ => true,
        };
        stays.then_some(()).ok_or_else(refused)
    }

    /// Counts a connection that is relayed to another Raft group. This node does not see its login, so all such connections
    /// have one share. Beyond that they stay openings.
    pub(crate) fn count_relayed(&self, node: &Node) {
        let _ = self.count(node, RELAYED_CLAIMANT, None);
    }

    /// Stops counting the connection on this node, because the leader has taken it over.
    pub(crate) fn hand_over(&self) {
        *self.state() = State::Uncounted;
    }
}

/// Accepts the next connection of a listener. `next` returns a socket with its client's address. Dropping the future does
/// not lose a connection.
pub(crate) async fn accept<S, F>(next: impl Fn() -> F, node: &Node) -> (S, Admission, Eviction)
where
    S: AsRawFd,
    F: Future<Output = std::io::Result<(S, SocketAddr)>>,
{
    let all = &node.shared().connections;
    loop {
        // Evicted connections close their sockets meanwhile.
        tokio::task::yield_now().await;
        if all.is_crowded.load(Ordering::Relaxed) {
            // reason: other threads close the evicted connections, and nothing tells when they have.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let Ok((socket, client)) = next().await else {
            // reason: out of file descriptors, or a client that is gone already; nothing tells when one is free again.
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        let is_crowded = descriptors::is_near_reserve(&socket);
        all.is_crowded.store(is_crowded, Ordering::Relaxed);
        if is_crowded {
            all.openings.make_room();
        }
        if let Ok(socket) = descriptors::check(socket) {
            let (admission, eviction) = Admission::begin(node, Some(client));
            return (socket, admission, eviction);
        }
    }
}
