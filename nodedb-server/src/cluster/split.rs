//! The server's part of a split: the port of the job, a new group's wait for the outcome, and `ndb cluster split`.

use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc::Sender;

use futures::future::BoxFuture;
use nodedb_cluster::{Event, GroupId, Handle, Origin};
use nodedb_control::session::groups::split::{ask_outcome, is_adopted};
use nodedb_transaction::catalog::split::Outcome;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::groups::splits::Splitter;
use nodedb_transaction::node::groups::{Answer, Message, Route};
use nodedb_types::{Failure, Result, SqlState};

pub use nodedb_transaction::catalog::split::{Request, Split, Stage, TIMEOUT_SECONDS};
pub use nodedb_transaction::node::groups::messages::SplitStatus;

use super::groups::command;
use crate::data_dir::key::Key;
use crate::planted;

/// The pause between two looks of a new group's node at the outcome of its split, and the looks between two questions.
const LOOK_NS: u64 = 100_000_000;
const LOOKS_PER_QUESTION: u32 = 10;
const LOOKS_BEFORE_WARNING: u32 = 150;

/// Ends the process if the test fault `split_STEP` is active.
pub(super) fn reached(step: &str) {
    planted::exit_at(&format!("split_{step}"));
}

pub(super) struct Port {
    pub raft: Handle,
    pub messages: Sender<Option<Event>>,
}

impl Splitter for Port {
    fn leaving(&self) -> Vec<u64> {
        self.raft.leaving()
    }

    fn mark<'a>(&'a self, group: GroupId, nodes: &'a [u64]) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.raft.mark_leaving(group, nodes.to_vec()))
    }

    fn release(&self, node: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.raft.release(node))
    }

    fn end_tenure(&self) {
        // The thread may have stopped.
        let _ = self.messages.send(Some(Event::Cut));
    }

    fn reached(&self, step: &str) {
        reached(step);
    }
}

pub(super) fn route_to_source(origin: &Origin) -> Route {
    Route {
        group: origin.source.group,
        // Any: the source may be recovered meanwhile.
        generation: 0,
        addresses: origin.addresses.clone(),
    }
}

/// The failure with which a node of a cancelled split stops.
pub(super) fn cancelled(origin: &Origin) -> Failure {
    let message = format!(
        "the split that would have made this node a member of group {} was cancelled",
        origin.split.group
    );
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        .with_detail(format!("Group {} has all databases.", origin.source.group))
        .with_hint("Erase this data directory, and join again.")
}

/// Tells the server when a new group has opened its databases, or when its split is cancelled. It needs no leader.
pub(super) async fn watch(worker: Rc<Worker>, origin: Origin, messages: Sender<Option<Event>>) {
    let (node, mut looks) = (&worker.node, 0_u32);
    let event = loop {
        if is_adopted(node) {
            break Event::Adopted;
        }
        looks = looks.wrapping_add(1);
        if looks == LOOKS_BEFORE_WARNING {
            tracing::warn!(
                source = origin.source.group,
                "this node serves nothing until its group has a leader, and that hears the outcome of the split from the source"
            );
        }
        if looks.is_multiple_of(LOOKS_PER_QUESTION)
            && ask_outcome(node, route_to_source(&origin), origin.split.id, false).await
                == Outcome::Cancelled
        {
            break Event::Failed(cancelled(&origin));
        }
        let next = worker.runtime.now_ns() + LOOK_NS;
        worker.runtime.sleep_until(next).await;
    };
    // The thread may have stopped.
    let _ = messages.send(Some(event));
}

fn ask(data_dir: &Path, key: Option<&Key>, message: &Message) -> Result<SplitStatus> {
    match command(data_dir, key, message)? {
        Answer::Split(status) => Ok(*status),
        other => Err(other.unexpected()),
    }
}

/// Begins a split of the group of this data directory. If the same split is under way, it returns the status of that one.
pub fn begin(data_dir: &Path, key: Option<&Key>, request: Request) -> Result<SplitStatus> {
    ask(data_dir, key, &Message::Split(request))
}

/// Returns how far the split with this id has come, in the group of this data directory.
pub fn status(data_dir: &Path, key: Option<&Key>, id: u64) -> Result<SplitStatus> {
    ask(data_dir, key, &Message::SplitStatus(id))
}
