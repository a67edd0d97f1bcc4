//! The side of a connection that asks: openraft's network, and requests of our own.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::{mpsc, oneshot};

use crate::ancestry::OUTDATED;
use crate::link::{Body, Command};
use crate::machine::Snapshot;
use crate::pool::Pool;
use crate::shared::Shared;
use crate::snapshot;
use crate::types::{Entry, LeaderId, NodeId, Position, Types, Vote, invalid, lock};
use crate::version::NodeRecord;
use crate::wire::messages::AppendResponse;
use crate::wire::{self, Purpose, Request, Response, within};

/// The time for an answer. After that the connection is given up: TCP would take long to recover from a partition.
/// openraft cancels no request, so only the timeouts here end one.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The longest silence after a request that appends entries, which the other node must receive and sync to disk.
const APPEND_MAX: Duration = Duration::from_secs(5);
/// An entry with more bytes of records may not fit into one packet.
const SMALL_ENTRY_BYTES: usize = 1 << 10;

type Call = (Request, oneshot::Sender<io::Result<Response>>);

/// Sends requests to one node, one at a time, over the connections of its [`Pool`]. A separate task performs each
/// request, so a caller can stop waiting without breaking the connection.
pub struct Client {
    shared: Arc<Shared>,
    pub target: NodeId,
    calls: mpsc::Sender<Call>,
}

impl Client {
    pub fn new(shared: &Arc<Shared>, target: NodeId) -> Client {
        let (calls, mut queue) = mpsc::channel::<Call>(1);
        let own = shared.clone();
        tokio::spawn(async move {
            while let Some((request, answer)) = queue.recv().await {
                if !answer.is_closed() {
                    // The caller may have stopped waiting meanwhile.
                    let _ = answer.send(call(&own, target, &request).await);
                }
            }
        });
        Client {
            shared: shared.clone(),
            target,
            calls,
        }
    }

    pub async fn ask(&self, request: Request) -> io::Result<Response> {
        let (answer, answered) = oneshot::channel();
        let sent = self.calls.send((request, answer)).await;
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        answered.await.map_err(io::Error::other)?
    }

    /// Takes the large entries of earlier leaders out of a request, if the follower has them.
    ///
    /// If a follower lacks a new leader's last entries, the leader finds the end of its log by sending entries from the
    /// middle of its own. On links that drop large packets it would never get as far as a small write.
    async fn trim(&self, request: &mut AppendEntriesRequest<Types>) -> io::Result<()> {
        let is_earlier = |entry: &Entry| entry.log_id.leader_id != request.vote.leader_id;
        let entries = &request.entries;
        let Some(at) = entries.iter().rposition(|e| is_earlier(e) && is_large(e)) else {
            return Ok(());
        };
        let prev_log_id = Some(entries[at].log_id);
        let question = Request::Append(AppendEntriesRequest {
            vote: request.vote,
            prev_log_id,
            entries: Vec::new(),
            leader_commit: None,
        });
        if matches!(
            self.ask(question).await?,
            Response::Append(AppendResponse::Success)
        ) {
            request.prev_log_id = prev_log_id;
            request.entries.drain(..=at);
        }
        Ok(())
    }

    /// Asks for a vote for this node as the leader `own`.
    async fn ask_vote(
        &self,
        own: LeaderId,
        request: Request,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = match self.ask(request).await.map_err(unreachable)? {
            Response::Vote(response) => response,
            other => return Err(unreachable(other.unexpected()).into()),
        };
        // This node votes for itself, and may have learned just now that it must not.
        match self
            .shared
            .ancestry
            .may_stand(own)
            .map_err(|why| why.vote())
        {
            Ok(()) => Ok(response),
            Err(Some(later)) => Ok(VoteResponse::new(later, None, false)),
            Err(None) => Err(unreachable(io::Error::other(OUTDATED)).into()),
        }
    }
}

fn is_large(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Normal(Command::Step {
            body: Body::Records(records) | Body::Compressed(records),
            ..
        }) => records.0.len() > SMALL_ENTRY_BYTES,
        _ => false,
    }
}

fn with_pool<T>(shared: &Shared, node: NodeId, work: impl FnOnce(&mut Pool) -> T) -> T {
    match lock(&shared.peers).get_mut(&node) {
        Some(peer) => work(&mut peer.pool),
        // The node has never answered, or was removed. No connection to it is kept.
        None => work(&mut Pool::default()),
    }
}

/// Opens one more connection to a node if its pool has too few.
pub async fn open_spare(shared: Arc<Shared>, node: NodeId) {
    let oldest = shared.trust().oldest_generation();
    if with_pool(&shared, node, |pool| pool.needs_spare(oldest))
        && let Ok(connection) = shared.open(node, Purpose::Requests).await
    {
        with_pool(&shared, node, |pool| pool.put(connection));
    }
}

async fn call(shared: &Shared, target: NodeId, request: &Request) -> io::Result<Response> {
    let (trust, now) = (shared.trust(), Instant::now());
    let idle = with_pool(shared, target, |pool| {
        std::iter::from_fn(|| pool.take()).find(|idle| trust.keeps(&idle.credential, now))
    });
    let mut connection = match idle {
        Some(connection) => connection,
        None => shared.open(target, Purpose::Requests).await?,
    };
    let (stream, stall) = (&mut connection.stream, &shared.progress.stall);
    let response = match request {
        Request::Append(append) if !append.entries.is_empty() => {
            let first = append.entries[0].log_id.index;
            let received = |bytes| lock(stall).note_receipt(target, first, bytes, Instant::now());
            let response = wire::ask_steadily(stream, request, APPEND_MAX, received).await;
            if matches!(&response, Ok(Response::Append(AppendResponse::Success))) {
                lock(stall).note_progress(target, Instant::now());
            }
            response
        }
        _ => within(ANSWER_MAX, wire::ask(stream, request)).await,
    };
    with_pool(shared, target, |pool| match response {
        Ok(_) => pool.put(connection),
        // A restart of the node or a partition breaks the idle connections too.
        Err(_) => pool.clear(),
    });
    response
}

fn unreachable(error: io::Error) -> Unreachable<Types> {
    Unreachable::new(&error)
}

pub struct Network(pub Arc<Shared>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _: &NodeRecord) -> Client {
        Client::new(&self.0, target)
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Position;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        if !request.entries.is_empty() && self.shared.snapshots.holds.is_abandoned(self.target) {
            // openraft keeps the entries of a stream that has not failed.
            return Err(unreachable(io::ErrorKind::StorageFull.into()).into());
        }
        if self.shared.has_resigned() {
            // The others elect a leader only when they hear nothing from this one.
            return Err(unreachable(io::ErrorKind::NotConnected.into()).into());
        }
        // The result refers to the request as openraft has made it.
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        self.trim(&mut request).await.map_err(unreachable)?;
        let response = self.ask(Request::Append(request)).await;
        match response.map_err(unreachable)? {
            Response::Append(response) => response.into_result(previous, last).ok_or_else(|| {
                unreachable(invalid("the response does not match the entries")).into()
            }),
            other => Err(unreachable(other.unexpected()).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request.vote.leader_id, Request::Vote(request.into()))
            .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request.vote.leader_id, Request::PreVote(request.into()))
            .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let response = self.ask(Request::TransferLeader(request)).await;
        match response.map_err(unreachable)? {
            Response::TransferLeader(response) => Ok(response),
            other => Err(unreachable(other.unexpected()).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = snapshot::send(&self.shared, self.target, vote, snapshot.snapshot) => {
                sent.map_err(|error| unreachable(error).into())
            }
        }
    }
}
