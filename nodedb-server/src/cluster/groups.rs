//! Carries requests about Raft groups from the Raft thread to a worker, and the commands of `ndb cluster` that concern groups.

use std::path::Path;

use nodedb_cluster::admin::Delivery;
use nodedb_cluster::{
    Admission, Applicant, Foreign, GroupId, Incarnation, ListedGroup, ListedNode, admin,
};
use nodedb_control::session::groups;
use nodedb_control::worker::pool::{Pool, Purpose};
use nodedb_transaction::catalog::directory::{Group, GroupNode};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::groups::{Answer, Message, Sender};
use nodedb_types::{Result, SqlState};
use tokio::sync::oneshot;

use crate::data_dir::key::Key;

/// The other groups that have nodes. `None` unless this node leads, and in group 0 unless it has the directory.
pub(super) fn others(node: &Node) -> Option<Vec<ListedGroup>> {
    if !node.cluster()?.is_leading() || node.group() == 0 && !node.has_directory() {
        return None;
    }
    let listed_node = |own: &GroupNode| ListedNode {
        id: own.id,
        address: own.peer.clone(),
        is_voter: own.is_voter,
        certificate: own.certificate.clone(),
    };
    let listed = |own: &Group| ListedGroup {
        group: Incarnation {
            group: own.id,
            generation: own.generation,
        },
        nodes: own.nodes.iter().map(listed_node).collect(),
    };
    let catalog = node.catalogs.shared();
    let all = catalog.directory().groups.values();
    let others = all.filter(|own| own.id != node.group() && !own.nodes.is_empty());
    Some(others.map(listed).collect())
}

/// Runs a request on a worker, until its answer is no longer wanted. The answer is `None` unless this node leads.
pub(super) fn answer(
    pool: Option<Pool>,
    from: Option<Foreign>,
    request: Vec<u8>,
) -> oneshot::Receiver<Option<Vec<u8>>> {
    let sender = from.map_or(Sender::Command, |from| Sender::Node {
        group: from.group.group,
        generation: from.group.generation,
    });
    let (mut done, answered) = oneshot::channel();
    let job: nodedb_control::worker::pool::Job = Box::new(move |worker| {
        Box::pin(async move {
            let work = async {
                match Message::decode(&request) {
                    Ok(message) => groups::answer(worker, sender, message).await,
                    Err(failure) => Some(Err(failure)),
                }
            };
            let answer = tokio::select! {
                answer = work => answer,
                () = done.closed() => return,
            };
            // The other side may have gone just now.
            let _ = done.send(answer.map(Answer::encode));
        })
    });
    if pool.is_some_and(|pool| pool.submit_as(Purpose::Superuser, job).is_ok()) {
        return answered;
    }
    let (done, refused) = oneshot::channel();
    // The receiver is right here.
    let _ = done.send(None);
    refused
}

/// Asks the directory how a node gets into a group.
pub(super) async fn place(
    pool: Option<Pool>,
    group: GroupId,
    applicant: Applicant,
) -> Option<Admission> {
    let message = match applicant {
        Applicant::New {
            address,
            is_replica,
        } => Message::Join {
            group,
            address,
            is_replica,
        },
        Applicant::Recovered => Message::Recover(group),
    };
    let answered = answer(pool, None, message.encode()).await.ok()??;
    Some(match Answer::decode(&answered) {
        Ok(Answer::JoinAt(addresses)) => Admission::JoinAt(addresses),
        Ok(Answer::Found { generation, seeds }) => Admission::Found { generation, seeds },
        Ok(other) => Admission::Refused(other.unexpected().message().to_owned()),
        Err(failure) if failure.code() == SqlState::LockNotAvailable => return None,
        Err(failure) => Admission::Refused(failure.message().to_owned()),
    })
}

/// Sends a request to the leader of this data directory's group. That passes it on if it is for group 0.
pub fn command(data_dir: &Path, key: Option<&Key>, message: &Message) -> Result<Answer> {
    let delivery = match message {
        Message::AddGroup { .. } | Message::RemoveGroup(_) | Message::RotateKeys => {
            Delivery::AtMostOnce
        }
        _ => Delivery::AtLeastOnce,
    };
    Answer::decode(&admin::command(data_dir, key, message.encode(), delivery)?)
}

/// Adds an empty Raft group to the cluster of this data directory, and returns its number.
pub fn add_group(data_dir: &Path, key: Option<&Key>) -> Result<GroupId> {
    match command(data_dir, key, &Message::AddGroup { nodes: Vec::new() })? {
        Answer::Group(group) => Ok(group),
        other => Err(other.unexpected()),
    }
}

/// Removes a Raft group from the cluster of this data directory. Fails with 55000 if it has databases.
pub fn remove_group(data_dir: &Path, key: Option<&Key>, group: GroupId) -> Result<()> {
    command(data_dir, key, &Message::RemoveGroup(group))?.done()
}

/// Has group 0 replace the cluster's keys. Returns the nodes and the groups that do not have the new ones yet.
pub fn rotate_keys_in_group_zero(data_dir: &Path, key: Option<&Key>) -> Result<Vec<String>> {
    match command(data_dir, key, &Message::RotateKeys)? {
        Answer::Lines(waiting) => Ok(waiting),
        other => Err(other.unexpected()),
    }
}

/// Whether the group of this data directory has a leader with a copy of the directory.
pub fn has_directory(data_dir: &Path, key: Option<&Key>) -> bool {
    matches!(
        command(data_dir, key, &Message::Copy),
        Ok(Answer::Polled(..))
    )
}
