//! The side of a connection that answers.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nodedb_bridge::budget::descriptors::{self, Eviction, Opening, Openings};
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::share::Claimant;
use openraft::raft::VoteResponse;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::server::Acceptor;

use crate::ancestry::OUTDATED;
use crate::departure::Origin;
use crate::identity::{ANY_GENERATION, Incarnation, fingerprint, generation_of};
use crate::keyring::{Credential, FIRST_GENERATION, Home, Trust, newest_in};
use crate::link::closed_timestamp;
use crate::shared::{Applicant, Event, LAGGING, LEASE, Shared, not_of};
use crate::tenures::Tenures;
use crate::transport::Client;
use crate::types::{NodeId, invalid, version_needed};
use crate::version::{
    ANCESTRY, Generation, KEY_ROTATION, NodeRecord, READ_REPLICAS, RECEIPTS, too_old,
};
use crate::wire::messages::AppendResponse;
use crate::wire::{
    self, CONNECT_MAX, Foreign, GREETING_BYTES_MAX, Hello, Purpose, Request, Response, Stream,
    within,
};
use crate::{check, groups, monitor, rotation, snapshot};

/// A connection without a request for so long is closed. Its other end may be gone.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Once a write to the Raft log has taken this long, the answers to heartbeats wait for it.
const SLOW_WRITE: Duration = Duration::from_millis(200);
const NODES_MAX: usize = 16;
/// Before a transfer, the new leader must apply the committed entries within this time.
const SUCCESSOR_LAG_MAX: Duration = Duration::from_secs(5);
const SUCCESSOR_POLL: Duration = Duration::from_millis(20);

pub async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    let openings = Openings::default();
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            // reason: out of file descriptors; nothing tells when one is free again.
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        let most = descriptors::reserve() / 4;
        let opening = openings.enter(Claimant::of_address(from.ip()), most);
        let shared = shared.clone();
        tokio::spawn(async move {
            let served = match within(CONNECT_MAX, open(&shared, socket, opening)).await {
                Ok(Some((greeted, version))) => serve(&shared, greeted, version).await,
                other => other.map(drop),
            };
            if let Err(error) = served {
                Author::of_client(Some(from)).logs(|| {
                    tracing::debug!(%from, "a connection of another node has ended: {error}");
                });
            }
        });
        // An evicted connection closes its socket meanwhile.
        tokio::task::yield_now().await;
    }
}

/// Returns the connection with its first message and its cluster version, or `None` if it needs nothing more from this thread.
async fn open(
    shared: &Shared,
    mut socket: TcpStream,
    (opening, eviction): (Opening, Eviction),
) -> io::Result<Option<(Greeted, u16)>> {
    socket.set_nodelay(true)?;
    let mut evicted = Box::pin(eviction.happened());
    let preamble = tokio::select! {
        preamble = wire::read_preamble(&mut socket, shared.profile.version_max) => preamble?,
        () = &mut evicted => return Ok(None),
    };
    match preamble.purpose {
        Purpose::Authority => {
            let trust = shared.trust();
            wire::send(&mut socket, &trust.keyring.newest.authority).await?;
        }
        Purpose::Relay => {
            let socket = descriptors::check(socket)?.into_std()?;
            shared.host.relay(socket, opening, evicted);
        }
        Purpose::Requests => tokio::select! {
            greeted = greet(shared, socket) => return greeted.map(|greeted| Some((greeted, preamble.version))),
            () = evicted => {}
        },
    }
    Ok(None)
}

/// An incoming connection after its TLS handshake and its first message.
pub struct Greeted {
    pub stream: Stream,
    hello: Hello,
    /// The generation of the keys with which it was opened.
    generation: Generation,
    /// With [`Hello::Member`]: the peer's certificate, which names that node. [`Trust::accepts`] must agree.
    pub credential: Option<Credential>,
    /// With [`Hello::Foreign`]: the node that the peer has proved to be. The directory must still admit its group.
    pub foreign: Option<Foreign>,
}

/// Performs the TLS handshake on an incoming cluster connection, with the generation of keys that the peer asks for.
pub async fn greet(shared: &Shared, socket: TcpStream) -> io::Result<Greeted> {
    let handshake = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
    let asked = (handshake.client_hello().alpn()).and_then(|mut all| all.find_map(generation_of));
    let trust = shared.trust();
    let generation = match asked {
        Some(ANY_GENERATION) => trust.keyring.generation,
        asked => asked.unwrap_or(FIRST_GENERATION),
    };
    let tls = trust.tls.iter().find(|tls| tls.generation == generation);
    let tls = tls.ok_or_else(|| invalid(format!("this node lacks key generation {generation}")))?;
    let mut stream = handshake.into_stream(tls.server.clone()).await?;
    let hello = wire::receive(&mut stream, GREETING_BYTES_MAX).await?;
    let proof = |group, node| {
        let shown = stream.get_ref().1.peer_certificates();
        let shown = shown.and_then(<[_]>::first);
        let own = &trust.keyring.newest;
        let shown = shown.filter(|shown| node != 0 && own.is_of(shown, group, node));
        io::Result::Ok(Credential {
            node,
            generation,
            fingerprint: fingerprint(shown.ok_or_else(|| not_of(node))?),
        })
    };
    let (mut credential, mut foreign) = (None, None);
    match hello {
        Hello::Member { node, .. } => credential = Some(proof(shared.profile.group, node)?),
        Hello::Foreign(from) => {
            groups::check_foreign(shared, from, &proof(from.group, from.node)?)?;
            foreign = Some(from);
        }
        _ => {}
    }
    Ok(Greeted {
        stream: stream.into(),
        hello,
        generation,
        credential,
        foreign,
    })
}

async fn serve(shared: &Arc<Shared>, greeted: Greeted, version: u16) -> io::Result<()> {
    let mut stream = greeted.stream;
    let is_replica = matches!(greeted.hello, Hello::JoinAsReplica { .. });
    let join = async |secret, address, group, is_replica| {
        if group == shared.profile.group.group {
            return admit(shared, &secret, address, version, is_replica).await;
        }
        let applicant = Applicant::New {
            address,
            is_replica,
        };
        groups::place(shared, &secret, (group, 1), applicant).await
    };
    let response = match greeted.hello {
        Hello::Member { address, .. } => {
            let credential = greeted.credential.expect("a member has a certificate");
            return serve_member(shared, stream, &credential, address, version).await;
        }
        Hello::Foreign(_) => {
            let from = greeted.foreign.expect("its certificate was checked");
            return groups::serve(shared, stream, from, greeted.generation).await;
        }
        Hello::Join { secret, address } | Hello::JoinAsReplica { secret, address } => {
            join(secret, address, 0, is_replica).await?
        }
        Hello::JoinGroup {
            secret,
            address,
            group,
            is_replica,
        } => join(secret, address, group, is_replica).await?,
        Hello::RecoverGroup {
            secret,
            group,
            node,
        } => groups::place(shared, &secret, (group, node), Applicant::Recovered).await?,
    };
    wire::send(&mut stream, &response).await
}

/// Answers the requests of a member, until it is removed or its certificate is retired.
async fn serve_member(
    shared: &Arc<Shared>,
    mut stream: Stream,
    credential: &Credential,
    address: Option<String>,
    version: u16,
) -> io::Result<()> {
    let node = credential.node;
    let is_removed = || shared.committed.borrow().is_removed(node);
    if is_removed() {
        // The reason is all that it gets.
        within(
            CONNECT_MAX,
            wire::receive::<Request>(&mut stream, GREETING_BYTES_MAX),
        )
        .await?;
        return within(CONNECT_MAX, wire::send(&mut stream, &Response::Removed)).await;
    }
    let is_revoked = || shared.check_credential(credential).is_err();
    if version < ANCESTRY && !is_revoked() {
        shared.note_address(node, address.clone());
    }
    let mut process = None;
    loop {
        let request = tokio::select! {
            biased;
            error = shared.until_revoked(credential) => return Err(error),
            request = wire::receive_steadily(&mut stream, IDLE_MAX, version >= RECEIPTS) => request?,
        };
        let response = match request {
            _ if is_removed() => Response::Removed,
            _ if is_revoked() => return Err(not_of(node)),
            Request::Greet(greeting) => {
                process = Some(greeting.process);
                shared
                    .answer_greeting(node, address.clone(), *greeting)
                    .await
            }
            _ if process.is_some() && process != shared.process_of(node) => {
                return Err(invalid(format!("another process runs node {node}")));
            }
            request => answer(shared, credential, &mut stream, request).await?,
        };
        within(IDLE_MAX, wire::send(&mut stream, &response)).await?;
    }
}

/// Returns the answer to a leader or a candidate that this node must not follow (R9).
async fn refusal(shared: &Shared, request: &Request) -> Option<Response> {
    let (vote, previous, entries) = match request {
        Request::Append(r) => (r.vote, r.prev_log_id, &r.entries[..]),
        Request::Snapshot(r) | Request::SnapshotWithTenures(r, _) => {
            (r.vote, r.position.log_id, &[][..])
        }
        Request::Vote(r) | Request::PreVote(r) => {
            let refusal = shared.ancestry.may_elect(r.vote.leader_id, r.last_log_id);
            return refusal.err().map(|refusal| match refusal.vote() {
                Some(later) => Response::Vote(VoteResponse::new(later, None, false)),
                None => Response::Refused(OUTDATED.to_owned()),
            });
        }
        _ => return None,
    };
    if let Err(refusal) = shared.ancestry.may_follow(vote.leader_id) {
        return Some(match (refusal.vote(), request) {
            (Some(later), Request::Append(_)) => {
                Response::Append(AppendResponse::HigherVote(later))
            }
            _ => Response::Refused(OUTDATED.to_owned()),
        });
    }
    if let Request::SnapshotWithTenures(_, tenures) = request
        && let Err(why) = shared.check_snapshot(tenures).await
    {
        return Some(Response::Refused(why));
    }
    let checked = shared.check_history(vote.leader_id, previous, entries);
    checked.await.err().map(Response::Refused)
}

async fn answer(
    shared: &Arc<Shared>,
    from: &Credential,
    stream: &mut Stream,
    request: Request,
) -> io::Result<Response> {
    use io::Error as E;
    let raft = shared.raft();
    let needed = match &request {
        Request::Append(append) => append.entries.iter().map(version_needed).max(),
        Request::Snapshot(transfer) | Request::SnapshotWithTenures(transfer, _) => {
            Some(transfer.position.version())
        }
        _ => None,
    };
    // This node went back to an older release just as the leader logged the new version.
    if let Some(needed) = needed.filter(|needed| *needed > shared.profile.version_max) {
        return Ok(Response::Refused(format!(
            "node {} does not support cluster version {needed}",
            shared.id()
        )));
    }
    if let Some(refusal) = refusal(shared, &request).await {
        return Ok(refusal);
    }
    Ok(match request {
        Request::Append(r) => {
            let result = raft.append_entries(r).await.map_err(E::other)?;
            // openraft answers heartbeats while the disk is full or stalled. A leader whose majority cannot store entries
            // would then keep its lease, and its clients would wait without end.
            if result.is_ok() && shared.log.busy_for() > SLOW_WRITE {
                shared.log.flushed().await?;
            }
            Response::Append(result.into())
        }
        // Before its restart this node may have extended a leader's lease. openraft assumes that only if the saved
        // vote names a leader, and the files may be an older copy.
        Request::Vote(r) | Request::PreVote(r)
            if shared.profile.started.elapsed() < LEASE && !r.is_transfer =>
        {
            Response::Refused("the node has just started".to_owned())
        }
        Request::Vote(r) => Response::Vote(raft.vote(r.into()).await.map_err(E::other)?),
        Request::PreVote(r) => Response::Vote(raft.pre_vote(r.into()).await.map_err(E::other)?),
        Request::TransferLeader(r) => {
            Response::TransferLeader(raft.handle_transfer_leader(r).await.map_err(E::other)?)
        }
        Request::Snapshot(transfer) => {
            snapshot::receive(shared, from, stream, transfer, Tenures::default()).await?
        }
        Request::SnapshotWithTenures(transfer, tenures) => {
            snapshot::receive(shared, from, stream, transfer, tenures).await?
        }
        Request::Abandon => snapshot::abandoned(shared).await?,
        Request::Status => Response::Status(shared.status()),
        Request::ReadPoint => read_point(shared).await,
        Request::Digests(index) => check::digests(shared, index).await,
        Request::Nodes => groups::nodes(shared),
        Request::Remove(node) => remove(shared, from, node).await,
        Request::Transfer(node) => transfer(shared, from, node).await,
        Request::SetPassword(password) => set_password(shared, from, password).await,
        Request::Greet(_) => unreachable!("the caller answers it"),
        Request::Process => Response::Process(shared.profile.process),
        Request::Relayed(counts) => {
            shared.tunnels.expect(from.node, &counts);
            Response::Done
        }
        Request::RotateKeys => rotation::rotate(shared, Some(from)).await?,
        Request::Keepalive(_) | Request::TakeKeys(..) => {
            return Err(invalid("only another group sends this request"));
        }
        Request::Leader(group) => groups::leader(shared, group),
        Request::Group(request) => match shared.command_refusal(from) {
            Some(refusal) => refusal,
            None => groups::answer(shared, stream, None, request).await?,
        },
    })
}

fn ask_leader(shared: &Shared) -> Response {
    Response::Retry(shared.other_leader())
}

/// Waits until all commits up to now are applied here, which puts them in entries that were fed.
async fn read_point(shared: &Shared) -> Response {
    let Some(cores) = shared.leading() else {
        return ask_leader(shared);
    };
    let timestamp = cores.clock.now();
    while closed_timestamp(&cores.clock, &cores.low) < timestamp && !cores.replica.is_over() {
        // reason: cores publish their marks without a wake-up.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // At the end of a tenure the marks also pass commits whose outcome is unknown.
    if cores.replica.is_over() {
        return ask_leader(shared);
    }
    Response::ReadPoint {
        timestamp: timestamp.0,
        index: shared.progress.fed.load(Ordering::SeqCst),
    }
}

/// Makes a new node a learner. The monitor makes it a voter when it has caught up, unless it is a read replica.
/// `supported` is the highest cluster version that both nodes support.
async fn admit(
    shared: &Shared,
    secret: &[u8; 16],
    address: String,
    supported: u16,
    is_replica: bool,
) -> io::Result<Response> {
    let is_admitted = |trust: &Trust| trust.keyring.newest.admits(secret);
    let wrong = || Ok(Response::Refused("the join token is wrong".to_owned()));
    if !is_admitted(&shared.trust()) {
        return wrong();
    }
    let _alone = shared.changing.lock().await;
    let (members, trust) = (shared.members(), shared.trust());
    let logged = shared.metrics(|metrics| metrics.membership_config.clone());
    // The keys may have been replaced meanwhile.
    if shared.leading().is_none() || trust.keyring.generation < newest_in(&logged) {
        return Ok(ask_leader(shared));
    }
    if !is_admitted(&trust) {
        return wrong();
    }
    // Only a founder can take over the databases of its split, so no other node may be elected before.
    if shared.host.other_groups().is_none()
        && Origin::read(&shared.data_dir)?.is_some_and(|origin| !origin.is_confirmed)
    {
        return Ok(Response::Refused(
            "the split that founds this group is not done yet".to_owned(),
        ));
    }
    if members.len() >= NODES_MAX {
        let why = format!("a cluster has at most {NODES_MAX} nodes");
        return Ok(Response::Refused(why));
    }
    let version = shared.committed.borrow().version();
    if shared.logged_version() != version {
        return Ok(ask_leader(shared));
    }
    if supported < version {
        return Ok(Response::Refused(
            too_old(version, supported).message().to_owned(),
        ));
    }
    if is_replica && version < READ_REPLICAS {
        return Ok(replicas_unsupported());
    }
    let last = shared.committed.borrow().last_node;
    let node = members.iter().fold(last, |last, m| last.max(m.id)) + 1;
    let keyring = trust.keyring.issue(node)?;
    let mut record = NodeRecord {
        address: address.clone(),
        version,
        is_replica,
        ..NodeRecord::default()
    };
    if version >= KEY_ROTATION {
        record.certificates = keyring.fingerprints();
        record.offers = members[0].record.offers.clone();
    }
    let added = shared.raft().add_learner(node, record, false);
    if added.await.is_err() {
        return Ok(ask_leader(shared));
    }
    if is_replica {
        tracing::info!(node, address, "a node has joined as a read replica");
    } else {
        tracing::info!(node, address, "a node has joined as a learner");
    }
    Ok(if shared.profile.group != Incarnation::default() {
        let home = Home {
            contact: Some(shared.profile.address.clone()),
            ..keyring.home.clone()
        };
        Response::JoinedGroup(Box::new(keyring), home)
    } else if version >= KEY_ROTATION {
        Response::JoinedWithKeyring(Box::new(keyring))
    } else {
        Response::Joined(Box::new(keyring.newest))
    })
}

/// The refusal of a read replica by a cluster whose active version is too low.
pub fn replicas_unsupported() -> Response {
    Response::Refused(format!(
        "a read replica needs cluster version {READ_REPLICAS}; upgrade all nodes first"
    ))
}

async fn remove(shared: &Arc<Shared>, from: &Credential, node: NodeId) -> Response {
    let _alone = shared.changing.lock().await;
    // The change that held the lock may have removed the sender.
    if let Some(refusal) = shared.command_refusal(from) {
        return refusal;
    }
    let members = shared.members();
    if shared.committed.borrow().is_removed(node) && node != 0 {
        return Response::Done;
    }
    if members.iter().all(|member| member.id != node) {
        return Response::Refused(format!("there is no node {node}"));
    }
    if shared.leaving().contains(&node) {
        return Response::Refused(format!(
            "node {node} is founding a group in a split; remove it there when the split is over"
        ));
    }
    let left = || members.iter().filter(|m| m.is_voter && m.id != node);
    if left().filter(|member| member.is_reachable).count() * 2 <= left().count() {
        let why = format!("without node {node}, no majority of the voters would be reachable");
        return Response::Refused(why);
    }
    if node == shared.id() {
        return match transfer(shared, from, None).await {
            Response::Done => ask_leader(shared),
            other => other,
        };
    }
    if monitor::remove(shared, node).await {
        Response::Done
    } else {
        ask_leader(shared)
    }
}

async fn set_password(shared: &Shared, from: &Credential, password: String) -> Response {
    if let Some(refusal) = shared.command_refusal(from) {
        return refusal;
    }
    let (done, set) = tokio::sync::oneshot::channel();
    shared.host.tell(Event::SetPassword(password, done));
    match set.await {
        Ok(Ok(())) => Response::Done,
        Ok(Err(failure)) => Response::Refused(failure.to_string()),
        Err(_) => ask_leader(shared),
    }
}

/// Waits until a node's cores have applied all entries that are committed now. Its last status may be a second old, and
/// shows a problem only after seconds of lag.
async fn until_applied(shared: &Arc<Shared>, node: NodeId) -> io::Result<()> {
    let (client, committed) = (Client::new(shared, node), shared.committed.borrow().index());
    loop {
        match client.ask(Request::Status).await {
            Ok(Response::Status(status)) if status.applied >= committed => return Ok(()),
            // reason: the node does not report its progress by itself.
            _ => tokio::time::sleep(SUCCESSOR_POLL).await,
        }
    }
}

/// Begins a handover. The client watches for its end.
async fn transfer(shared: &Arc<Shared>, from: &Credential, to: Option<NodeId>) -> Response {
    if let Some(refusal) = shared.command_refusal(from) {
        return refusal;
    }
    let Some(to) = to.or_else(|| shared.successor()) else {
        return Response::Refused("no other voter is healthy".to_owned());
    };
    let members = shared.members();
    let Some(member) = members.iter().find(|member| member.id == to) else {
        return Response::Refused(format!("there is no node {to}"));
    };
    if to == shared.id() {
        return Response::Done;
    }
    let refused = |why: &str| Response::Refused(format!("node {to} is not a healthy voter: {why}"));
    if member.record.is_replica {
        return refused("it is a read replica");
    }
    if let Some(problem) = member.problem() {
        return refused(problem);
    }
    if !member.is_voter {
        return refused("it is a learner");
    }
    match within(SUCCESSOR_LAG_MAX, until_applied(shared, to)).await {
        Err(_) => refused(LAGGING),
        Ok(()) if shared.leading().is_none() => ask_leader(shared),
        Ok(()) => {
            shared.host.tell(Event::HandOver(to));
            Response::Done
        }
    }
}
