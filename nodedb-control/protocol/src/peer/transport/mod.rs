//! The transport between peers, over iroh: QUIC with TLS 1.3 between two keys, hole punching, and relays.
//!
//! It has a thread of its own, so a busy worker delays no packet. The thread exists only if a setting asks for it, and in
//! a cluster only on the leader. A restored copy has the key of its original. So it opens no socket before `RESUME JOBS`,
//! or it would take the original's place at the relay.
//!
//! Nothing of iroh's presets is used: no public relay, no DNS server of its own, and no port mapping.

mod addresses;
mod connections;
mod dialer;
mod key;
mod listener;
mod lookup;
mod message;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use iroh::dns::DnsResolver;
use iroh::endpoint::{BindOpts, Builder, PortmapperConfig, QuicTransportConfig, VarInt};
use iroh::tls::CaTlsConfig;
use iroh::{Endpoint, NetReportConfig, RelayMode, RelayUrl, SecretKey, Watcher};
use nodedb_bridge::peer::{PeerKey, PeerTransport, Pull, Pulled};
use nodedb_transaction::node::Worker;
use nodedb_transaction::shutdown::stopping;
use nodedb_types::{Failure, Result, SqlState};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use self::addresses::Rules;
use self::connections::Connections;
use self::dialer::Dialer;
use self::listener::Listener;
use super::{Network, Options, Running};

/// The bytes that the other end may send ahead, until it is known to be a peer.
const STRANGER_WINDOW_BYTES: u32 = 64 << 10;
/// The bytes that a peer may send ahead. That is 80 MB/s at a round trip of 100 ms.
const WINDOW_BYTES: u32 = 8 << 20;
/// How often a transport that cannot start yet tries again.
const START_EVERY: Duration = Duration::from_secs(1);
const RELAY_CHECK_EVERY: Duration = Duration::from_secs(10);
/// How long a stop waits to tell the peers, and then for the resolver.
const STOP_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
enum State {
    Starting,
    Open(Arc<Dialer>, Handle),
    /// Each pull fails with this.
    Closed(Failure),
}

struct Transport {
    key: Result<PeerKey>,
    state: watch::Receiver<State>,
}

impl PeerTransport for Transport {
    fn key(&self) -> Result<PeerKey> {
        self.key.clone()
    }

    fn pull<'a>(&'a self, pull: Pull<'a>) -> LocalBoxFuture<'a, Result<Pulled>> {
        Box::pin(async move {
            let mut state = self.state.clone();
            let state = state.wait_for(|state| !matches!(state, State::Starting));
            let (dialer, runtime) = match state.await.map(|state| state.clone()) {
                Ok(State::Open(dialer, runtime)) => (dialer, runtime),
                Ok(State::Closed(failure)) => return Err(failure),
                Ok(State::Starting) | Err(_) => return Err(stopping()),
            };
            let (addresses, body) = (pull.addresses.to_vec(), pull.body.to_vec());
            // Dropping the set cancels the task.
            let mut task = JoinSet::new();
            let work = dialer.pull(pull.peer, addresses, body, pull.reply_bytes_max);
            task.spawn_on(work, &runtime);
            match task.join_next().await {
                Some(Ok(pulled)) => pulled,
                Some(Err(error)) if error.is_panic() => {
                    Err(Failure::internal("the transport has panicked"))
                }
                _ => Err(stopping()),
            }
        })
    }
}

pub(super) async fn start(worker: Rc<Worker>, options: Options) -> Result<Option<Running>> {
    let private_key = match options.private_key {
        Some(bytes) => Ok(SecretKey::from_bytes(&bytes)),
        None => key::load_or_create(&worker).await,
    };
    let (sender, state) = watch::channel(State::Starting);
    let key = (private_key.clone()).map(|key| PeerKey(*key.public().as_bytes()));
    // A node is activated once, so the place is empty.
    let _ = (worker.node.sync.transport).set(Box::new(Transport { key, state }));

    let refusal = options.refusal.or_else(|| {
        let message = "peers with a key need --peer-port, --peer-relay or --peer-lookup";
        (options.network == Network::default())
            .then(|| Failure::new(SqlState::ObjectNotInPrerequisiteState, message))
    });
    // Nothing keeps a node from starting (N1). On a full disk, the key is created by a later start.
    let private_key = match refusal.map_or(private_key, Err) {
        Ok(private_key) => private_key,
        Err(failure) => {
            sender.send_replace(State::Closed(failure));
            return Ok(None);
        }
    };
    let rules = Rules::new(options.allowed);
    let relays = options.network.relays.iter().map(|url| rules.trust(url));
    let service = Service {
        relays: relays.collect::<Result<_>>()?,
        network: options.network,
        private_key,
        rules,
        listener: Listener {
            node: worker.node.clone(),
            pool: options.pool,
            connections: Connections::default(),
        },
    };
    // A single node fails at once if its port is taken. That is no reason to stop a cluster or a recovery.
    if worker.node.cluster().is_none() && !service.is_held() {
        let port = service.network.port.unwrap_or(0);
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).map_err(|e| cannot_listen(port, e))?;
    }
    Ok(Some(Box::new(Thread::start(service, sender)?)))
}

fn cannot_listen(port: u16, cause: impl std::fmt::Display) -> Failure {
    let message = format!("cannot listen for peers on UDP port {port}: {cause:#}");
    Failure::new(SqlState::IoError, message).with_hint("Specify another --peer-port.")
}

/// Returns a timer whose first tick is at once, and which does not catch up after a delay.
fn every(period: Duration) -> Interval {
    let mut timer = tokio::time::interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

/// Logs when the node has lost its relay, and when it has one again.
async fn report_relay(endpoint: Endpoint) {
    let (mut checks, mut was_connected) = (every(RELAY_CHECK_EVERY), true);
    checks.reset();
    loop {
        checks.tick().await;
        let relays = endpoint.home_relay_status().get();
        let is_connected = relays.iter().any(|relay| relay.is_connected());
        match (
            std::mem::replace(&mut was_connected, is_connected),
            is_connected,
        ) {
            (true, false) => {
                let error = relays.iter().find_map(|relay| relay.last_error());
                let error = error.map(|error| format!("{error:#}"));
                let hint = "Check --peer-relay, the relay's certificate and its list of keys.";
                tracing::warn!(error, hint, "no relay can be reached");
            }
            (false, true) => tracing::info!("a relay is connected again"),
            _ => {}
        }
    }
}

/// The thread of the transport. Dropping the sender stops it.
struct Thread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Thread {
    fn start(service: Service, state: watch::Sender<State>) -> Result<Thread> {
        let failed = |error| {
            let message = format!("cannot start the thread for peers: {error}");
            Failure::new(SqlState::IoError, message)
        };
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("ndb-peers".to_owned());
        let thread = thread.spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            match builder.enable_all().build() {
                Ok(runtime) => {
                    runtime.block_on(service.run(&state, stopped));
                    runtime.shutdown_timeout(STOP_WAIT);
                }
                Err(error) => drop(state.send_replace(State::Closed(failed(error)))),
            }
        });
        Ok(Thread(Some((stop, thread.map_err(failed)?))))
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            // A panic has been reported already.
            let _ = thread.join();
        }
    }
}

/// What the thread owns.
struct Service {
    network: Network,
    relays: Vec<RelayUrl>,
    private_key: SecretKey,
    rules: Rules,
    listener: Listener,
}

impl Service {
    fn is_held(&self) -> bool {
        let held = &self.listener.node.sessions.consumers.held;
        held.database().is_some()
    }

    async fn run(self, state: &watch::Sender<State>, mut stopped: oneshot::Receiver<()>) {
        let endpoint = tokio::select! {
            endpoint = self.open(state) => endpoint,
            _ = &mut stopped => return,
        };
        let port = endpoint.bound_sockets().first().map(SocketAddr::port);
        tracing::info!(key = %endpoint.id(), port, "listening for peers");
        let mut tasks = JoinSet::new();
        tasks.spawn(self.listener.clone().run(endpoint.clone()));
        if self.network.uses_lan || self.network.uses_dht {
            let rules = self.rules.clone();
            tasks.spawn(lookup::maintain(endpoint.clone(), self.network, rules));
        }
        if !self.relays.is_empty() {
            tasks.spawn(report_relay(endpoint.clone()));
        }
        let dialer = Dialer::new(endpoint.clone(), self.relays, self.rules, self.listener);
        state.send_replace(State::Open(Arc::new(dialer), Handle::current()));
        // Nothing is ever sent.
        let _ = stopped.await;
        state.send_replace(State::Closed(stopping()));
        // A peer that is not told notices it after a timeout.
        let _ = tokio::time::timeout(STOP_WAIT, endpoint.close()).await;
    }

    /// Opens the endpoint as soon as that is allowed and possible.
    async fn open(&self, state: &watch::Sender<State>) -> Endpoint {
        let mut attempts = every(START_EVERY);
        loop {
            attempts.tick().await;
            if self.is_held() {
                continue;
            }
            let failure = match self.bind().await {
                Ok(endpoint) => return endpoint,
                Err(failure) => failure,
            };
            let error = failure.message().to_owned();
            if let State::Starting = state.send_replace(State::Closed(failure)) {
                tracing::warn!(error, "peers cannot connect yet");
            }
        }
    }

    async fn bind(&self) -> Result<Endpoint> {
        let port = self.network.port.unwrap_or(0);
        let limits = QuicTransportConfig::builder()
            .max_concurrent_bidi_streams(VarInt::from_u32(1))
            .max_concurrent_uni_streams(VarInt::from_u32(0))
            .datagram_receive_buffer_size(None)
            .receive_window(VarInt::from_u32(STRANGER_WINDOW_BYTES))
            .stream_receive_window(VarInt::from_u32(WINDOW_BYTES));
        // The probes go only to the relays of the settings. Where UDP is blocked, they select the nearest.
        let mut probes = NetReportConfig::minimal();
        probes.https_probes = true;
        let roots = rustls_native_certs::load_native_certs().certs;
        let roots = if roots.is_empty() {
            CaTlsConfig::embedded()
        } else {
            CaTlsConfig::custom_roots(roots)
        };
        let optional = BindOpts::default().set_is_required(false);
        let builder = Builder::empty()
            .crypto_provider(Arc::new(crate::tls::provider()))
            .secret_key(self.private_key.clone())
            .alpns(vec![message::PROTOCOL.to_vec()])
            .transport_config(limits.build())
            // Even without a relay of its own, the node can use that of a peer.
            .relay_mode(RelayMode::custom(self.relays.clone()))
            .ca_tls_config(roots)
            .dns_resolver(DnsResolver::custom(self.rules.clone()))
            .net_report_config(probes)
            .portmapper_config(PortmapperConfig::Disabled)
            .clear_ip_transports()
            .bind_addr((Ipv4Addr::UNSPECIFIED, port))
            .and_then(|own| own.bind_addr_with_opts((Ipv6Addr::UNSPECIFIED, port), optional))
            .map_err(|error| cannot_listen(port, error))?;
        let endpoint = builder.bind().await;
        endpoint.map_err(|error| cannot_listen(port, error))
    }
}
