//! The changes of the list of groups. Only the leader of group 0 runs them.

use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::directory::{
    Entry, GROUPS_MAX, GROUPS_VERSION, Group, GroupId, GroupNode, Head, Key, Placement, State,
};
use nodedb_transaction::catalog::split::{Reservation, Stage};
use nodedb_transaction::node::groups::{Answer, Health, unknown};
use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use super::{lock, put};
use crate::change::DdlContext;
use crate::stop::Stop;

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn find(catalog: &Snapshot, id: GroupId) -> Result<Group> {
    let found = catalog.directory().groups.get(&id).cloned();
    found.ok_or_else(|| unknown(id))
}

/// Adds a group, and returns its number. With `nodes`, these are its first generation. Without, the first node that joins is.
pub async fn add(ddl: &DdlContext, nodes: Vec<GroupNode>, stop: &mut Stop) -> Result<GroupId> {
    add_for(ddl, nodes, None, stop).await
}

/// Like [`add`]. With a `reservation`, a split founds the group.
pub(super) async fn add_for(
    ddl: &DdlContext,
    nodes: Vec<GroupNode>,
    reservation: Option<Reservation>,
    stop: &mut Stop,
) -> Result<GroupId> {
    ddl.require_cluster_version(GROUPS_VERSION, "a second group")?;
    let (node, catalog) = (&ddl.worker().node, lock(ddl, stop).await?);
    let cluster = node.cluster().ok_or_else(|| unknown(0))?;
    let directory = catalog.directory();
    let mut head = directory.head.clone().unwrap_or_else(|| Head {
        cluster: cluster.raft.cluster_id(),
        ..Head::default()
    });
    let id = head.last_group.checked_add(1);
    let Some(id) = id.filter(|_| directory.groups.len() < GROUPS_MAX) else {
        let message = format!("a cluster has at most {GROUPS_MAX} groups");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    };
    head.last_group = id;
    head.salt_seed.get_or_insert(node.config.key_seed);
    let first = Group {
        generation: head.generation,
        nodes: node.nodes_of(0),
        is_started: true,
        ..find(&catalog, 0).unwrap_or_default()
    };
    let mut new = Group {
        id,
        generation: u32::from(!nodes.is_empty()),
        is_started: !nodes.is_empty(),
        nodes,
        reservation,
    };
    new.forget_certificates();
    for entry in [Entry::Head(head), Entry::Group(first), Entry::Group(new)] {
        put(ddl, entry).await?;
    }
    Ok(id)
}

/// Removes a group. Fails with 55000 if it has databases.
pub async fn remove(ddl: &DdlContext, id: GroupId, stop: &mut Stop) -> Result<()> {
    let catalog = lock(ddl, stop).await?;
    if id == 0 {
        return Err(refused("group 0 cannot be removed"));
    }
    if let Some(by) = find(&catalog, id)?.reservation {
        let health = ddl.worker().node.group_health();
        let source = health.iter().find(|own| own.group == by.source);
        let is_idle = |own: &Health| own.leader.is_some() && own.split.is_none_or(Stage::is_over);
        let is_lost = |group| (health.iter()).all(|own| own.group != group || own.leader.is_none());
        let is_replaced = find(&catalog, by.source).is_ok_and(|own| own.generation > by.generation);
        let is_hopeless = is_lost(id) && (is_lost(by.source) || is_replaced);
        if !source.is_none_or(is_idle) && !is_hopeless {
            let message = format!("a split of group {} is founding group {id}", by.source);
            return Err(Failure::new(SqlState::ObjectInUse, message));
        }
    }
    let mut all = catalog.all_databases();
    if let Some(own) = all.find(|own| catalog.directory().placement(own.id).group == id) {
        let message = format!("group {id} still has the database \"{}\"", own.name);
        return Err(refused(message).with_hint("Drop its databases first."));
    }
    super::remove(ddl, Key::Group(id)).await
}

fn peers(group: &Group) -> Vec<String> {
    group.nodes.iter().map(|node| node.peer.clone()).collect()
}

/// Begins the next generation of a group, and returns the answer for its first node.
async fn renew(ddl: &DdlContext, mut group: Group) -> Result<Answer> {
    group.generation += 1;
    group.forget_certificates();
    let (generation, first) = (group.generation, ddl.worker().node.nodes_of(0));
    put(ddl, Entry::Group(group)).await?;
    let seeds = first.into_iter().map(|node| node.peer).collect();
    Ok(Answer::Found { generation, seeds })
}

/// Tells a new node at `address` whom to join, or makes it the first node of a group that has none.
pub async fn join(
    ddl: &DdlContext,
    id: GroupId,
    (address, is_replica): (String, bool),
    stop: &mut Stop,
) -> Result<Answer> {
    let mut group = find(&*lock(ddl, stop).await?, id)?;
    // The first node may have failed before it has stored its keys.
    if group.is_started || group.nodes.iter().any(|own| own.peer != address) {
        return Ok(Answer::JoinAt(peers(&group)));
    }
    if is_replica {
        let message = format!("a read replica cannot be the first node of group {id}");
        return Err(refused(message));
    }
    group.nodes = vec![GroupNode {
        id: 1,
        peer: address,
        is_voter: true,
        ..GroupNode::default()
    }];
    renew(ddl, group).await
}

/// Lets a recovered node replace a group. The caller has checked that the group does not answer.
pub async fn replace(ddl: &DdlContext, id: GroupId, stop: &mut Stop) -> Result<Answer> {
    let group = find(&*lock(ddl, stop).await?, id)?;
    if !group.is_started {
        return Err(refused(format!("group {id} has never had any data")));
    }
    renew(ddl, group).await
}

/// Stores the nodes that this generation of a group has reported. From then on, changes wait for the group.
pub async fn note_nodes(
    ddl: &DdlContext,
    (id, generation): (GroupId, u32),
    nodes: Vec<GroupNode>,
    stop: &mut Stop,
) -> Result<()> {
    let mut group = find(&*lock(ddl, stop).await?, id)?;
    if group.generation != generation {
        return Err(Answer::NotMember.unexpected());
    }
    (group.nodes, group.is_started) = (nodes, true);
    put(ddl, Entry::Group(group)).await
}

/// Routes databases to the group that a split has given them to.
pub async fn note_moved(
    ddl: &DdlContext,
    databases: &[u32],
    to: GroupId,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = lock(ddl, stop).await?;
    let mut group = find(&catalog, to)?;
    if group.reservation.take().is_some() {
        put(ddl, Entry::Group(group)).await?;
    }
    for id in databases.iter().copied().map(DatabaseId) {
        let old = catalog.directory().placement(id);
        // Group 0 still serves it only if it was recovered from before the split.
        let state = if old.state.has_jobs() {
            State::Closed
        } else {
            old.state
        };
        if catalog.database_by_id(id).is_some() && old.group < to {
            put(ddl, Entry::Placement(id, Placement { group: to, state })).await?;
        }
    }
    Ok(())
}

/// Deletes the records of drops that every group has committed.
pub async fn forget_dropped(ddl: &DdlContext, ids: &[DatabaseId], stop: &mut Stop) -> Result<()> {
    lock(ddl, stop).await?;
    for id in ids {
        super::remove(ddl, Key::Dropped(*id)).await?;
    }
    Ok(())
}

/// Makes a group that was removed or replaced serve nothing, also after a restart. Any group runs it for itself.
pub async fn retire(ddl: &DdlContext, stop: &mut Stop) -> Result<()> {
    let Some(mut head) = lock(ddl, stop).await?.directory().head.clone() else {
        return Ok(());
    };
    head.is_retired = true;
    put(ddl, Entry::Head(head)).await
}

/// Stores whether this group is cut off from group 0. So its followers and its later leaders know that too.
pub async fn note_cut_off(ddl: &DdlContext, is_cut_off: bool, stop: &mut Stop) -> Result<()> {
    let Some(mut head) = lock(ddl, stop).await?.directory().head.clone() else {
        return Ok(());
    };
    head.is_cut_off = is_cut_off;
    put(ddl, Entry::Head(head)).await
}
