//! Raft's part of a split, in which read replicas become a new group. `docs/internals/splits.md` has all steps.
//!
//! 1. The source's leader marks the replicas in the membership. From then on no leader sends them a snapshot, whose files
//!    could be newer than its position.
//! 2. It logs [`Body::Split`](crate::link::Body::Split). Each marked replica stops before the first such entry, so all have
//!    the same rows.
//! 3. Each of them replaces its Raft folder. The data is the first snapshot, and the marked replicas are the voters.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use nodedb_encryption::Key;
use nodedb_types::{Failure, Result, SqlState};
use openraft::ChangeMembers;

use crate::departure::{Departure, FOUNDING_FILE, optional};
use crate::identity::{self, ADDRESS_FILE, GroupId, read_file};
use crate::keyring::Keyring;
use crate::node::{Handle, open_log};
use crate::raft_log::Marks;
use crate::shared::Shared;
use crate::types::{NodeId, Vote};
use crate::version::NodeRecord;
use crate::{FOLDER, LOG_END_FILE, ancestry, monitor, staging};

/// Replaces the Raft folder if a founding has begun. It is safe to repeat after a crash. The caller holds the lock of the data
/// directory.
pub fn complete(data_dir: &Path, key: Option<&Key>) -> io::Result<()> {
    let dir = data_dir.join(FOLDER);
    let marker = dir.join(FOUNDING_FILE);
    let Some(Departure { origin, position }) = optional(read_file(&marker))? else {
        return Ok(());
    };
    let before = Keyring::read(&dir, key)?;
    let keyring = before.for_group(origin.group(), before.newest.node, Vec::new())?;
    // With its identity, the directory belongs to a cluster at every moment.
    let kept = [identity::FILE, ancestry::FILE, ADDRESS_FILE, FOUNDING_FILE];
    for entry in fs::read_dir(&dir)?.collect::<io::Result<Vec<_>>>()? {
        if kept.iter().all(|name| entry.file_name() != *name) {
            staging::remove(&entry.path())?;
        }
    }
    staging::remove(&data_dir.join(LOG_END_FILE))?;
    File::open(&dir)?.sync_all()?;
    File::open(data_dir)?.sync_all()?;
    let first = position.log_id.map(|id| id.leader_id);
    let marks = Marks {
        vote: first.map(|leader| Vote::new(leader.term, leader.node_id)),
        purged: position.log_id,
        saved: position,
    };
    let log = open_log(data_dir, key)?;
    let written = log.change_marks(|all| *all = marks).block();
    log.close();
    written?;
    ancestry::reset(&dir, &keyring.newest)?;
    keyring.write(&dir, key)?;
    origin.write(data_dir)?;
    fs::remove_file(marker)?;
    File::open(&dir)?.sync_all()
}

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn not_leading() -> Failure {
    Failure::new(SqlState::CannotConnectNow, "this node no longer leads")
}

async fn mark(shared: &Shared, group: GroupId, nodes: &[NodeId]) -> Result<()> {
    assert!(!nodes.is_empty(), "the plan of a split has replicas");
    let _alone = shared.changing.lock().await;
    let logged = shared.metrics(|metrics| metrics.membership_config.clone());
    if logged.log_id() != shared.committed.borrow().members.log_id() {
        return Err(refused("the members are being changed"));
    }
    let is_behind = |own: &NodeRecord| own.offers.keys().max().copied() > own.key_generation();
    if logged.nodes().any(|(_, record)| is_behind(record)) {
        return Err(refused("the cluster's keys are being replaced"));
    }
    let mut changed = BTreeMap::new();
    for &node in nodes {
        let record = logged.get_node(&node).filter(|record| record.is_replica);
        let record = record.ok_or_else(|| refused(format!("node {node} is not a read replica")))?;
        let marked = NodeRecord {
            leaves_for: Some(group),
            ..record.clone()
        };
        if marked != *record {
            changed.insert(node, marked);
        }
    }
    let is_done = shared.leading().is_some()
        && (changed.is_empty() || monitor::change(shared, ChangeMembers::SetNodes(changed)).await);
    is_done.then_some(()).ok_or_else(not_leading)
}

async fn release(shared: &Shared, node: NodeId) -> Result<()> {
    let _alone = shared.changing.lock().await;
    let is_done = !shared.leaving().contains(&node) || monitor::remove(shared, node).await;
    is_done.then_some(()).ok_or_else(not_leading)
}

impl Handle {
    /// The members that leave in a split.
    pub fn leaving(&self) -> Vec<NodeId> {
        self.shared.leaving()
    }

    /// Commits a membership in which the read replicas `nodes` leave for `group`. Fails with 55000 if that is not possible
    /// now, and with 57P03 unless this node leads.
    pub async fn mark_leaving(&self, group: GroupId, nodes: Vec<NodeId>) -> Result<()> {
        let shared = self.shared.clone();
        let task = (self.runtime).spawn(async move { mark(&shared, group, &nodes).await });
        task.await.map_err(|_| not_leading())?
    }

    /// Removes a member if it leaves in a split. Fails with 57P03 unless this node leads.
    pub async fn release(&self, node: NodeId) -> Result<()> {
        let shared = self.shared.clone();
        let task = (self.runtime).spawn(async move { release(&shared, node).await });
        task.await.map_err(|_| not_leading())?
    }
}
