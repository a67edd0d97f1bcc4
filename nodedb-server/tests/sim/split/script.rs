//! What the nodes of a simulated split see of Raft: the members of both groups, and the requests between them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::channel::oneshot;
use futures::future::BoxFuture;
use nodedb_bridge::replica::{Difference, NodeInfo};
use nodedb_transaction::node::cluster::Raft;
use nodedb_transaction::node::groups::splits::Splitter;
use nodedb_transaction::node::groups::{Message, Route, no_answer};
use nodedb_types::{CommitTs, Failure, Result, SqlState};

/// A request on its way to the leader of a group.
pub struct Letter {
    pub from: u16,
    pub to: u16,
    pub message: Message,
    pub reply: oneshot::Sender<Result<Vec<u8>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Member {
    Voter,
    Replica,
    Leaving,
}

/// The state that all nodes share.
#[derive(Default)]
pub struct Board {
    /// By group and node. A replica is in the new group's list once it has founded that.
    pub members: [BTreeMap<u64, Member>; 2],
    pub letters: Vec<Letter>,
    /// Whether a split has completed a step since the script has last looked.
    pub has_stepped: bool,
}

/// One start of one node.
#[derive(Clone)]
pub struct Script {
    pub board: Arc<Mutex<Board>>,
    pub group: u16,
    pub id: u64,
    pub closed: Arc<AtomicU64>,
    pub must_step_down: Arc<AtomicBool>,
}

impl Script {
    fn board(&self) -> MutexGuard<'_, Board> {
        self.board.lock().expect("no holder has panicked")
    }
}

impl Raft for Script {
    fn id(&self) -> u64 {
        self.id
    }

    fn term(&self) -> u64 {
        0
    }

    fn nodes(&self) -> Vec<NodeInfo> {
        let node = |(&id, member): (&u64, &Member)| NodeInfo {
            id,
            role: match member {
                Member::Voter if id == self.id => "leader",
                Member::Voter => "follower",
                Member::Replica | Member::Leaving => "replica",
            },
            peer: format!("node{id}"),
            lag_entries: Some(0),
            lag_seconds: Some(0.0),
            ..NodeInfo::default()
        };
        let board = self.board();
        board.members[usize::from(self.group)]
            .iter()
            .map(node)
            .collect()
    }

    fn closed(&self) -> CommitTs {
        CommitTs(self.closed.load(Ordering::Relaxed))
    }

    fn ceiling(&self) -> CommitTs {
        CommitTs(u64::MAX)
    }

    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>> {
        Box::pin(async { Ok(self.closed()) })
    }

    fn purge_log(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>> {
        unreachable!("no statement checks the cluster")
    }

    fn rotate_keys(&self) -> BoxFuture<'_, Result<(u32, Vec<String>)>> {
        unreachable!("the script has no keys")
    }

    fn group(&self) -> (u16, u32) {
        (self.group, self.group.into())
    }

    fn ask_group(&self, route: Route, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            let message = Message::decode(&request)?;
            // The real clock decides when this one is sent, and a seed must replay.
            if matches!(message, Message::Addresses(_)) {
                return Err(no_answer(route.group));
            }
            let (reply, answered) = oneshot::channel();
            self.board().letters.push(Letter {
                from: self.group,
                to: route.group,
                message,
                reply,
            });
            let lost = |_| Failure::new(SqlState::StatementCompletionUnknown, "the answer is lost");
            answered.await.map_err(lost)?
        })
    }
}

impl Splitter for Script {
    fn leaving(&self) -> Vec<u64> {
        let board = self.board();
        let all = board.members[usize::from(self.group)].iter();
        let leaving = all.filter(|(_, member)| **member == Member::Leaving);
        leaving.map(|(id, _)| *id).collect()
    }

    fn mark<'a>(&'a self, _group: u16, nodes: &'a [u64]) -> BoxFuture<'a, Result<()>> {
        let marked = nodes.iter().map(|id| (*id, Member::Leaving));
        self.board().members[usize::from(self.group)].extend(marked);
        Box::pin(async { Ok(()) })
    }

    fn release(&self, node: u64) -> BoxFuture<'_, Result<()>> {
        self.board().members[usize::from(self.group)].remove(&node);
        Box::pin(async { Ok(()) })
    }

    fn end_tenure(&self) {
        self.must_step_down.store(true, Ordering::Relaxed);
    }

    fn reached(&self, _step: &str) {
        self.board().has_stepped = true;
    }
}
