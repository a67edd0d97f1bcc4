//! What a split needs of the node that runs it.

use std::sync::{Mutex, OnceLock};

use futures::future::BoxFuture;
use nodedb_types::{Failure, Result, SqlState};

use super::locked;
use crate::catalog::directory::GroupId;
use crate::node::Node;

/// How far a read replica may be behind when the databases are closed. They stay closed until it has caught up.
const LAG_SECONDS_MAX: f64 = 1.0;

/// The interface through which a split changes its source's Raft group. The server provides it.
pub trait Splitter: Send + Sync {
    /// The members that are marked as leaving.
    fn leaving(&self) -> Vec<u64>;
    /// Commits a membership in which these read replicas leave for `group`.
    fn mark<'a>(&'a self, group: GroupId, nodes: &'a [u64]) -> BoxFuture<'a, Result<()>>;
    /// Removes a member that is marked as leaving.
    fn release(&self, node: u64) -> BoxFuture<'_, Result<()>>;
    /// Ends the sessions and then the tenure of this leader. It returns at once.
    fn end_tenure(&self);
    /// Tells that a step is complete. Tests stop the node there.
    fn reached(&self, _step: &str) {}
}

/// Faults to inject into a split, to prove that the tests detect such bugs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The new group opens its databases without asking the source.
    pub serves_before_done: bool,
    /// A group runs the jobs of its closed databases.
    pub runs_closed_jobs: bool,
    /// The source deletes the databases as soon as they are closed.
    pub deletes_at_cut: bool,
}

/// What a node keeps in memory about splits.
#[derive(Default)]
pub struct Splits {
    pub splitter: OnceLock<Box<dyn Splitter>>,
    pub faults: OnceLock<Faults>,
    problem: Mutex<Option<String>>,
}

impl Splits {
    /// Fails with 0A000 on a node without a cluster.
    pub fn splitter(&self) -> Result<&dyn Splitter> {
        let splitter = self.splitter.get().map(|own| &**own);
        splitter.ok_or_else(|| Failure::unsupported("a split without a cluster"))
    }

    pub fn faults(&self) -> Faults {
        self.faults.get().copied().unwrap_or_default()
    }

    /// Why the last step has failed, unless a later one has succeeded.
    pub fn problem(&self) -> Option<String> {
        locked(&self.problem).clone()
    }

    /// Stores the result of a step, and returns whether it differs from the last one.
    pub fn note_problem(&self, problem: Option<String>) -> bool {
        std::mem::replace(&mut *locked(&self.problem), problem.clone()) != problem
    }
}

impl Node {
    /// Fails with 55000 unless these nodes are healthy read replicas of this group. With `must_be_current` they must also have
    /// caught up.
    pub fn check_replicas(&self, ids: &[u64], must_be_current: bool) -> Result<()> {
        let all = self.cluster().map(|own| own.raft.nodes());
        let refused =
            |message: String| Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
        for &id in ids {
            let Some(node) = all.iter().flatten().find(|node| node.id == id) else {
                let message = format!("group {} has no node {id}", self.group());
                return Err(refused(message)
                    .with_hint("Use --data-dir of a node of the group that has the databases."));
            };
            if node.role != "replica" {
                return Err(refused(format!("node {id} is not a read replica"))
                    .with_hint("Join new nodes with --no-vote, and name those."));
            }
            let is_behind = node.lag_seconds.is_none_or(|lag| lag > LAG_SECONDS_MAX);
            let lag = (must_be_current && is_behind).then_some("it has not caught up");
            if let Some(problem) = node.problem.as_deref().or(lag) {
                return Err(refused(format!("node {id} is not ready: {problem}")));
            }
        }
        Ok(())
    }
}
