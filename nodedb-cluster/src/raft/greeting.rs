//! How a node connects to another one, and what the two tell each other before any vote or entry (R9, R11).
//!
//! 1. TLS proves who each is. The caller tries the generations of its keys, beginning with the one that the other has.
//! 2. Each sends a [`Greeting`]. So an outdated node learns that before it answers or asks for a vote.
//! 3. If the greeting comes from another process than the last one, the receiver asks at the known address who runs there.
//!    A second process of one node is a clone, and must stop.
//!
//! The nodes exchange greetings again with each status request.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use nodedb_types::{Failure, SqlState};

use crate::ancestry::RaftState;
use crate::identity::{fingerprint, server_name};
use crate::keyring::{Credential, Tls};
use crate::pool::Connection;
use crate::shared::{Event, LEASE, Shared, not_of};
use crate::types::{NodeId, lock};
use crate::version::{ANCESTRY, OLDEST};
use crate::wire::{self, CONNECT_MAX, Greeting, Hello, Purpose, Request, Response, Stream, within};

/// The time in which the known process of a node must answer, or else a new process takes its place.
const PROBE_MAX: Duration = Duration::from_secs(1);
/// How long the answer to a greeting waits for the disk to save a new run, and the polling interval.
const SAVE_WAIT_MAX: Duration = Duration::from_millis(500);
const SAVE_POLL: Duration = Duration::from_millis(2);
const _: () = assert!(PROBE_MAX.as_millis() + SAVE_WAIT_MAX.as_millis() < CONNECT_MAX.as_millis());
/// The polling interval of an outdated node.
const RECOVERY_POLL: Duration = Duration::from_millis(100);
/// How often a node without data greets the members, and how often it logs that it waits.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(2);
const WAITING_LOG_EVERY: Duration = Duration::from_secs(10);

impl Shared {
    /// Opens a connection to a node. With [`Purpose::Requests`], the two have exchanged greetings when this returns.
    pub async fn connect(&self, node: NodeId, purpose: Purpose) -> io::Result<Stream> {
        Ok(self.open(node, purpose).await?.stream)
    }

    /// As [`Shared::connect`], but also returns what the node has proved.
    pub async fn open(&self, node: NodeId, purpose: Purpose) -> io::Result<Connection> {
        let address = self.address_of(node).ok_or(ErrorKind::NotFound)?;
        let preamble = purpose.at(self.logged_version());
        self.open_at(node, &address, preamble).await
    }

    async fn open_at(
        &self,
        node: NodeId,
        address: &str,
        preamble: wire::Preamble,
    ) -> io::Result<Connection> {
        let trust = self.trust();
        let mut failure = ErrorKind::NotFound.into();
        for tls in trust.tls_for(node) {
            let attempt = async {
                let own = Some(self.profile.address.clone());
                let mut opened = self.dial(node, address, preamble, tls, own).await?;
                if preamble.purpose == Purpose::Requests && preamble.version >= ANCESTRY {
                    let request = self.greeting_request(node);
                    let answer = within(CONNECT_MAX, wire::ask(&mut opened.stream, &request));
                    self.finish_greeting(node, answer.await?)?;
                }
                io::Result::Ok(opened)
            };
            match attempt.await {
                Err(error) if may_be_refusal(&error) => failure = error,
                final_result => return final_result,
            }
        }
        Err(failure)
    }

    async fn dial(
        &self,
        node: NodeId,
        address: &str,
        preamble: wire::Preamble,
        tls: &Tls,
        own_address: Option<String>,
    ) -> io::Result<Connection> {
        let hello = Hello::Member {
            node: self.id(),
            address: own_address,
        };
        let name = server_name(self.profile.cluster, self.profile.group, node);
        let stream = wire::connect(&tls.connector, address, name, preamble, &hello).await?;
        let shown = stream.get_ref().1.peer_certificates();
        let shown = shown.and_then(<[_]>::first).ok_or(ErrorKind::NotFound)?;
        let credential = Credential {
            node,
            generation: tls.generation,
            fingerprint: fingerprint(shown),
        };
        if self.trust().accepts(&credential) {
            Ok(Connection { stream, credential })
        } else {
            Err(not_of(node))
        }
    }

    fn raft_state(&self) -> RaftState {
        RaftState {
            last: self.log.last_log_id(),
            vote: self.log.marks().vote.map(|vote| vote.leader_id),
            voters: self.voters(),
            end: self.log.durable_end(),
        }
    }

    fn greeting(&self, to: NodeId) -> Box<Greeting> {
        Box::new(Greeting {
            process: self.profile.process,
            report: self.ancestry.report(to, self.raft_state()),
            certificates: self.trust().keyring.fingerprints(),
        })
    }

    fn take_greeting(&self, from: NodeId, greeting: Greeting) {
        (self.ancestry).hear(from, greeting.report, self.log.durable_end());
        let mut peers = lock(&self.peers);
        let peer = peers.entry(from).or_default();
        peer.certificates = greeting.certificates;
        if peer.process.replace(greeting.process) != Some(greeting.process) {
            peer.pool.clear();
        }
    }

    /// Returns the request that greets a node.
    pub fn greeting_request(&self, node: NodeId) -> Request {
        Request::Greet(self.greeting(node))
    }

    /// Takes the answer to [`Shared::greeting_request`].
    pub fn finish_greeting(&self, node: NodeId, response: Response) -> io::Result<()> {
        match response {
            Response::Greeted(greeting) => {
                self.take_greeting(node, *greeting);
                Ok(())
            }
            other => Err(self.refused_with(other)),
        }
    }

    /// Returns the error for an unexpected response. Stops this node if the response says that it is no member.
    pub fn refused_with(&self, response: Response) -> io::Error {
        let (id, code) = (self.id(), SqlState::ObjectNotInPrerequisiteState);
        let message = match &response {
            Response::Removed if self.leaving().contains(&id) => {
                format!(
                    "node {id} was removed from its group, because it has missed a split or that was cancelled"
                )
            }
            Response::Removed => format!("node {id} was removed from its cluster"),
            Response::Duplicate(address) => {
                format!(
                    "node {id} is already running at {address}, and this directory is a copy of it"
                )
            }
            _ => return response.unexpected(),
        };
        let failure = Failure::new(code, message)
            .with_hint("To join again, start with an empty data directory and --join.");
        self.host.tell(Event::Failed(failure));
        ErrorKind::PermissionDenied.into()
    }

    /// Answers the greeting of a node that listens at `address`.
    pub async fn answer_greeting(
        &self,
        node: NodeId,
        address: Option<String>,
        greeting: Greeting,
    ) -> Response {
        // A node that has started opens several connections at once. A handshake for each would delay heartbeats.
        let turn = lock(&self.peers).entry(node).or_default().greeting.clone();
        let alone = turn.lock().await;
        if self.process_of(node) != Some(greeting.process)
            && let Ok(running) = within(PROBE_MAX, self.probe(node)).await
            && running != greeting.process
        {
            tracing::warn!(node, address, "a copy of a running node was refused");
            return Response::Duplicate(self.address_of(node).unwrap_or_default());
        }
        self.note_address(node, address);
        self.take_greeting(node, greeting);
        drop(alone);
        let began = Instant::now();
        while self.ancestry.has_unsaved_run() && began.elapsed() < SAVE_WAIT_MAX {
            // reason: another task writes the file.
            tokio::time::sleep(SAVE_POLL).await;
        }
        Response::Greeted(self.greeting(node))
    }

    /// Returns the process that sent a node's last greeting.
    pub fn process_of(&self, node: NodeId) -> Option<u64> {
        lock(&self.peers).get(&node).and_then(|peer| peer.process)
    }

    pub fn note_address(&self, node: NodeId, address: Option<String>) {
        if address.is_some() && node != self.id() {
            lock(&self.peers).entry(node).or_default().address = address;
        }
    }

    /// Asks which process runs at the known address of a node. It sends no greeting, which would call this again.
    async fn probe(&self, node: NodeId) -> io::Result<u64> {
        let address = self.address_of(node).ok_or(ErrorKind::NotFound)?;
        let trust = self.trust();
        for tls in trust.tls_for(node) {
            let attempt = async {
                let preamble = Purpose::Requests.at(ANCESTRY);
                let mut opened = self.dial(node, &address, preamble, tls, None).await?;
                wire::ask(&mut opened.stream, &Request::Process).await
            };
            if let Ok(Response::Process(process)) = attempt.await {
                return Ok(process);
            }
        }
        Err(ErrorKind::NotFound.into())
    }

    /// Asks the node at `contact` for the members, and greets each of them. Fails if `contact` cannot reach this node.
    async fn greet_through(&self, contact: &str) -> io::Result<()> {
        let (trust, node) = (self.trust(), self.id());
        let tls = &trust.tls[0];
        assert_eq!(
            tls.generation, trust.keyring.generation,
            "the newest keys come first"
        );
        // Only a greeting may change the address, so that a clone is noticed.
        let hello = Hello::Member {
            node,
            address: None,
        };
        // Every certificate also has the name of node 0.
        let name = server_name(self.profile.cluster, self.profile.group, 0);
        let preamble = Purpose::Requests.at(OLDEST);
        let mut stream = wire::connect(&tls.connector, contact, name, preamble, &hello).await?;
        let members = match within(CONNECT_MAX, wire::ask(&mut stream, &Request::Nodes)).await? {
            Response::Nodes(members) => members,
            other => return Err(self.refused_with(other)),
        };
        let mut greetings = Vec::new();
        for other in members.iter().filter(|member| member.id != node) {
            let preamble = Purpose::Requests.at(other.record.version);
            greetings.push(self.open_at(other.id, &other.record.address, preamble));
        }
        // The next round greets a member that is down now.
        futures::future::join_all(greetings).await;
        if members.iter().any(|own| own.id == node && own.is_reachable) {
            Ok(())
        } else {
            Err(io::Error::other("it cannot reach this node"))
        }
    }

    /// Remembers how far the shards of the running cores are durable.
    pub fn note_lsns(&self) {
        if let Some(cores) = &*lock(&self.cores) {
            self.ancestry.note_lsns(cores.replica.durable_lsns());
        }
    }
}

/// Whether the other node may have closed a connection because it lacks these keys.
fn may_be_refusal(error: &io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof};
    [BrokenPipe, ConnectionReset, InvalidData, UnexpectedEof].contains(&error.kind())
}

/// Greets every member that answers in time, so that each of them has saved this run.
pub async fn introduce(shared: Arc<Shared>) {
    // Raft has published its membership before it answers anything.
    if shared.raft().is_initialized().await.is_err() || shared.logged_version() < ANCESTRY {
        return;
    }
    let members = shared.members();
    let others = members.iter().filter(|member| member.id != shared.id());
    let greetings =
        others.map(|other| within(CONNECT_MAX, shared.open(other.id, Purpose::Requests)));
    let greetings: Vec<_> = greetings.collect();
    // The monitor greets the others later.
    futures::future::join_all(greetings).await;
}

/// Runs until a new node has its first snapshot, and logs what it waits for. Such a node knows no member, and may have
/// restarted at another address. So it greets the members through `contact`, the address that it was told to join.
pub async fn announce(shared: Arc<Shared>, contact: Option<String>) {
    let contact = shared.trust().keyring.home.contact.clone().or(contact);
    let (address, mut logged) = (shared.profile.address.as_str(), Instant::now());
    loop {
        // reason: it is periodic work.
        tokio::time::sleep(ANNOUNCE_EVERY).await;
        if shared.has_data() {
            return;
        }
        let problem = if let Some(contact) = &contact {
            let failed = shared.greet_through(contact).await.err();
            failed.map(|error| format!("the node at {contact}: {error}"))
        } else {
            let is_alone = lock(&shared.peers).is_empty();
            is_alone.then(|| "no other node has connected".to_owned())
        };
        if logged.elapsed() < WAITING_LOG_EVERY {
            continue;
        }
        logged = Instant::now();
        match problem {
            Some(detail) => tracing::warn!(
                address,
                detail,
                hint = "Check that --join names a running member, and that the members can reach this address.",
                "this node cannot get its first snapshot"
            ),
            None => tracing::info!(address, "this node waits for its first snapshot"),
        }
    }
}

/// Saves what the node knows of the past. A failure only loses knowledge, and the next call tries again.
pub async fn save_ancestry(shared: &Arc<Shared>) {
    let own = shared.clone();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || own.ancestry.save()).await {
        tracing::debug!("raft/ancestry was not written: {error}");
    }
}

/// Brings an outdated node back, and saves urgent changes of the ancestry.
pub async fn keep_ancestry(shared: Arc<Shared>) {
    let ancestry = &shared.ancestry;
    loop {
        while ancestry.is_outdated() {
            // A copy may be from before other nodes joined. These get some time to call.
            if shared.profile.started.elapsed() >= LEASE
                && ancestry.reaches_floor(&shared.raft_state())
                && shared.log.change_marks(|_| {}).wait().await.is_ok()
                && ancestry.begin_line(shared.log.durable_end()).is_ok()
            {
                tracing::info!("this node has caught up, and votes again");
                save_ancestry(&shared).await;
            }
            // reason: it waits for other nodes and for the log.
            let changed = tokio::time::timeout(RECOVERY_POLL, ancestry.changed.notified());
            if changed.await.is_ok() {
                save_ancestry(&shared).await;
            }
        }
        ancestry.changed.notified().await;
        save_ancestry(&shared).await;
    }
}
