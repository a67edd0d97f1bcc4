//! The side of a connection that asks: openraft's network, and requests of our own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::{mpsc, oneshot};

use crate::machine::Snapshot;
use crate::pool::Pool;
use crate::shared::Shared;
use crate::snapshot;
use crate::types::{NodeId, Position, Types, Vote, lock};
use crate::version::NodeRecord;
use crate::wire::{self, Purpose, Request, Response, within};

/// The time for an answer. After that the connection is given up: TCP would take long to recover from a partition.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The timeout for the answer to a request that appends entries, which the other node must sync to disk.
const APPEND_MAX: Duration = Duration::from_secs(5);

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

    async fn ask_vote(&self, request: Request) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match self.ask(request).await.map_err(unreachable)? {
            Response::Vote(response) => Ok(response),
            other => Err(unreachable(other.unexpected()).into()),
        }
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
    if with_pool(&shared, node, |pool| pool.needs_spare())
        && let Ok(stream) = shared.connect(node, Purpose::Requests).await
    {
        with_pool(&shared, node, |pool| pool.put(stream));
    }
}

async fn call(shared: &Shared, target: NodeId, request: &Request) -> io::Result<Response> {
    let mut stream = match with_pool(shared, target, Pool::take) {
        Some(stream) => stream,
        None => shared.connect(target, Purpose::Requests).await?,
    };
    let most = match request {
        Request::Append(append) if !append.entries.is_empty() => APPEND_MAX,
        _ => ANSWER_MAX,
    };
    let response = within(most, wire::ask(&mut stream, request)).await;
    with_pool(shared, target, |pool| match response {
        Ok(_) => pool.put(stream),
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
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        if !request.entries.is_empty() && self.shared.snapshots.holds.is_abandoned(self.target) {
            // openraft keeps the entries of a stream that has not failed.
            return Err(unreachable(io::ErrorKind::StorageFull.into()).into());
        }
        let response = self.ask(Request::Append(request)).await;
        match response.map_err(unreachable)? {
            Response::Append(response) => Ok(response),
            other => Err(unreachable(other.unexpected()).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(Request::Vote(request)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(Request::PreVote(request)).await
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
