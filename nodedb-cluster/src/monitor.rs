//! The periodic work of a node: asking the others for their status, looking for progress, truncating the log,
//! completing changes of the members, and activating a new cluster version.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nodedb_types::{Failure, SqlState};
use openraft::ChangeMembers;
use tokio::task::{AbortHandle, JoinHandle};

use crate::roles::Roles;
use crate::shared::{Event, LEASE, Shared};
use crate::stall::{Leading, is_majority};
use crate::transport::{Client, open_spare};
use crate::types::{NodeId, lock};
use crate::version::{ANCESTRY, NodeRecord, RECEIPTS, too_old};
use crate::wire::{Member, Request, Response};
use crate::{rotation, snapshot};

const STATUS_EVERY: Duration = Duration::from_secs(1);
/// The interval between status requests while a node is a learner or has a problem. It is also the monitor's pause during
/// that time.
const STATUS_SOON: Duration = Duration::from_millis(200);
/// The position that the WALs hold is saved this often. A start reads the entries after it again.
const SAVE_EVERY: Duration = Duration::from_secs(2);
/// For a node that catches up, the log may grow until it is larger than the free space divided by this.
const FREE_SPACE_DIVISOR: u64 = 2;
/// A learner whose cores are at most so far behind becomes a voter.
const CAUGHT_UP_MS: u64 = 1_000;
/// The counts of relayed bytes are sent in every so many seconds, and so many in a request. It fits into a small packet.
const TELL_EVERY_SECONDS: u32 = 3;
const COUNTS_PER_REQUEST: usize = 48;

/// Runs the node's periodic cluster work. `log_bytes_max` is the amount of log that is kept for nodes that are behind.
pub async fn run(shared: Arc<Shared>, log_bytes_max: u64) {
    let mut polls: BTreeMap<NodeId, AbortHandle> = BTreeMap::new();
    let mut roles = Roles::new(shared.raft());
    let (mut saved, mut may_elect) = (Instant::now(), false);
    // The last entry that was committed in the round before.
    let mut committed = u64::MAX;
    loop {
        if let Err(error) = shared.metrics(|metrics| metrics.running_state.clone()) {
            let failure = Failure::new(SqlState::IoError, format!("Raft has stopped: {error}"));
            return shared.host.tell(Event::Failed(failure));
        }
        let members = shared.members();
        poll_members(&shared, &members, &mut polls);
        shared.refresh_view();
        look_for_progress(&shared, &members);
        let is_alone = members
            .iter()
            .filter(|m| m.is_voter)
            .map(|m| m.id)
            .eq([shared.id()]);
        // A node votes for itself too, so it waits as `serve` does.
        let has_waited = is_alone || shared.profile.started.elapsed() >= LEASE;
        let may_stand = has_waited && !shared.ancestry.is_outdated() && !shared.has_resigned();
        if std::mem::replace(&mut may_elect, may_stand) != may_stand {
            shared.raft().runtime_config().elect(may_elect);
            if is_alone && may_elect {
                // A Raft that has stopped is noticed above.
                let _ = shared.raft().trigger().elect(false).await;
            }
        }
        shared.hand_over_if_loading().await;
        let is_due = saved.elapsed() >= SAVE_EVERY;
        // A truncation follows a save, so waiting for both would keep seconds of writes beyond the limit.
        if is_due || shared.log.excess(log_bytes_max) > 0 {
            truncate_log(&shared, &members, log_bytes_max).await;
        }
        if is_due {
            saved = Instant::now();
            tokio::spawn(snapshot::discard_if_stale(shared.clone()));
            tokio::spawn(snapshot::verify_if_damaged(shared.clone()));
        }
        if shared.leading().is_some() && shared.changing.try_lock().is_ok() {
            // A change waits for a majority, which must not stop this loop.
            tokio::spawn(change_members(shared.clone(), committed));
        }
        committed = shared.committed.borrow().index();
        let is_settled = may_elect && members.iter().all(|m| !m.is_learner() && m.is_healthy());
        // reason: it is periodic work.
        let pause = if is_settled {
            STATUS_EVERY
        } else {
            STATUS_SOON
        };
        let _ = tokio::time::timeout(pause, roles.changed()).await;
    }
}

/// Probes the cores, and resigns if this node's entries do not commit and the others can elect a leader (R10).
fn look_for_progress(shared: &Shared, members: &[Member]) {
    if let Some(cores) = shared.cores() {
        cores.replica.probe();
        cores.wakes.iter().for_each(|wake| wake.force());
    }
    let (voters, now) = (shared.voters(), Instant::now());
    // Without a majority, the others already elect a leader if they can.
    let leading = (shared.is_elected() && !shared.has_lost_majority()).then(|| {
        let committed = shared.committed.borrow().index();
        let is_ahead = |id: &NodeId| *id == shared.id() || matched(shared, *id) > Some(committed);
        Leading {
            committed,
            last: shared.log.last_log_id().map_or(0, |id| id.index),
            voters: voters.clone(),
            ahead: members.iter().map(|m| m.id).filter(is_ahead).collect(),
        }
    });
    let others = || members.iter().filter(|m| m.id != shared.id());
    let answers = |node: NodeId| others().any(|m| m.id == node && m.is_reachable);
    let mut stall = lock(&shared.progress.stall);
    if stall.look(leading, now)
        && is_majority(&voters, answers)
        && others().any(|m| m.is_voter && m.is_healthy())
    {
        stall.resign(now);
        tracing::warn!(
            hint = "Check whether the network drops large packets.",
            "this node gives up the lead: its heartbeats are answered, but its entries do not reach a majority"
        );
    }
}

/// Compares the bytes that both ends of each relayed client's connection have counted (R10).
pub async fn watch_tunnels(shared: Arc<Shared>) {
    for second in (0..TELL_EVERY_SECONDS).cycle() {
        // reason: it is periodic work.
        tokio::time::sleep(Duration::from_secs(1)).await;
        shared.tunnels.look();
        if second == 0 {
            for (node, counts) in shared.tunnels.take_news() {
                tokio::spawn(tell_counts(shared.clone(), node, counts));
            }
        }
    }
}

async fn tell_counts(shared: Arc<Shared>, node: NodeId, counts: Vec<(u64, u64)>) {
    if shared.logged_version() < RECEIPTS {
        return;
    }
    let client = Client::new(&shared, node);
    for counts in counts.chunks(COUNTS_PER_REQUEST) {
        match client.ask(Request::Relayed(counts.to_vec())).await {
            Ok(Response::Done) => shared.tunnels.note_told(node, counts),
            // The next round tells them again.
            _ => return,
        }
    }
}

fn poll_members(
    shared: &Arc<Shared>,
    members: &[Member],
    polls: &mut BTreeMap<NodeId, AbortHandle>,
) {
    polls.retain(|id, poll| {
        let is_member = members.iter().any(|member| member.id == *id);
        if !is_member {
            poll.abort();
            lock(&shared.peers).remove(id);
            shared.ancestry.forget(*id);
            shared.tunnels.break_off(*id);
        }
        is_member
    });
    for member in members.iter().filter(|member| member.id != shared.id()) {
        let start = || tokio::spawn(poll(shared.clone(), member.id)).abort_handle();
        polls.entry(member.id).or_insert_with(start);
    }
}

/// Polls a node's status, and keeps spare connections to it. Each new connection tells the node this node's address.
async fn poll(shared: Arc<Shared>, node: NodeId) {
    let client = Client::new(&shared, node);
    let mut failure = None;
    let mut opening: Option<JoinHandle<()>> = None;
    loop {
        let mut pause = STATUS_SOON;
        match client.ask(Request::Status).await {
            Ok(Response::Status(status)) if status.release.active > shared.profile.version_max => {
                let failure = too_old(status.release.active, shared.profile.version_max);
                return shared.host.tell(Event::Failed(failure));
            }
            Ok(Response::Status(status)) => {
                if status.problem.is_none() {
                    pause = STATUS_EVERY;
                }
                lock(&shared.progress.reported).note(status.committed, None, Instant::now());
                lock(&shared.peers).entry(node).or_default().status =
                    Some((status, Instant::now()));
                shared.refresh_view();
                // A slow handshake must not delay the next status request.
                if opening.as_ref().is_none_or(JoinHandle::is_finished) {
                    opening = Some(tokio::spawn(open_spare(shared.clone(), node)));
                }
                if failure.take().is_some() {
                    tracing::info!(node, "a node is reachable again");
                }
                if shared.logged_version() >= ANCESTRY
                    && let Ok(response) = client.ask(shared.greeting_request(node)).await
                {
                    // The next status request fails too.
                    let _ = shared.finish_greeting(node, response);
                }
            }
            other => {
                let error = other.map_or_else(|error| error, |other| shared.refused_with(other));
                if failure.replace(error.kind()) != Some(error.kind()) {
                    match error.kind() {
                        // This node has been told to stop.
                        ErrorKind::PermissionDenied if error.raw_os_error().is_none() => {}
                        // It has restarted in the new group of a split.
                        _ if shared.leaving().contains(&node) => {}
                        ErrorKind::UnexpectedEof => {
                            tracing::warn!(node, "a node has closed its connection")
                        }
                        _ => tracing::warn!(node, "a node does not answer: {error}"),
                    }
                }
            }
        }
        // reason: it is periodic work.
        tokio::time::sleep(pause).await;
    }
}

/// The last entry that a node has, if this node leads and knows it.
fn matched(shared: &Shared, node: NodeId) -> Option<u64> {
    shared.metrics(|metrics| Some((*metrics.replication.as_ref()?.get(&node)?)?.index))
}

/// Removes the entries that all nodes have, and beyond the limit those that only an absent node needs.
async fn truncate_log(shared: &Shared, members: &[Member], bytes_max: u64) {
    let trigger = shared.raft().trigger();
    let saved = shared.log.marks().saved.index();
    let committed = members
        .iter()
        .map(|m| m.status.as_ref().map_or(0, |s| s.committed));
    let (log, holds) = (&shared.log, &shared.snapshots.holds);
    holds.advance(|node| {
        let member = members.iter().find(|member| member.id == node)?;
        let needs_hold = shared.is_elected() && (member.is_learner() || !member.is_healthy());
        needs_hold.then(|| matched(shared, node).unwrap_or(0))
    });
    let removable = |index: u64| log.segment_end(index.min(saved)).unwrap_or(0);
    let unneeded = removable(committed.min().unwrap_or(0).max(log.excess(bytes_max)));
    let room = || bytes_max.max(shared.host.free_bytes() / FREE_SPACE_DIVISOR);
    let unneeded = holds.limit(unneeded, || removable(log.excess(room())));
    // A Raft that has stopped is noticed by the caller.
    if let last @ 1.. = removable(unneeded) {
        assert!(last <= saved, "only entries that the WALs hold are purged");
        let _ = trigger.purge_log(last).await;
    }
    if lock(&shared.resumable).index() > saved {
        let _ = trigger.snapshot().await;
    }
}

/// Commits a change of the membership. Returns false if this node has stopped being the leader.
pub async fn change(shared: &Shared, change: ChangeMembers<NodeId, NodeRecord>) -> bool {
    assert!(
        shared.changing.try_lock().is_err(),
        "the caller holds the lock"
    );
    shared.raft().change_membership(change, false).await.is_ok()
}

/// Removes `node` from the cluster, whether it is a Raft voter or a learner. Returns false if the local node stopped
/// being the leader during the call.
pub async fn remove(shared: &Shared, node: NodeId) -> bool {
    let nodes = BTreeSet::from([node]);
    let is_voter = shared.members().iter().any(|m| m.id == node && m.is_voter);
    let removal = if is_voter {
        ChangeMembers::RemoveVoters(nodes)
    } else {
        ChangeMembers::RemoveNodes(nodes)
    };
    let is_done = change(shared, removal).await;
    if is_done {
        tracing::info!(node, "a node was removed");
    }
    is_done
}

/// Makes one change that is due. What fails is tried again in the next round.
///
/// A learner has caught up if it has the entry `committed`, which was the newest a moment ago. Under steady writes it
/// never has the newest one.
async fn change_members(shared: Arc<Shared>, committed: u64) {
    let Ok(_alone) = shared.changing.try_lock() else {
        return;
    };
    let logged = shared.metrics(|metrics| metrics.membership_config.clone());
    if logged.log_id() != shared.committed.borrow().members.log_id() {
        // The last change is not committed, or the metrics do not show it yet.
        return;
    }
    if let [_, wanted] = &logged.get_joint_config()[..] {
        // An earlier leader was interrupted between the two steps of a change.
        change(&shared, ChangeMembers::ReplaceAllVoters(wanted.clone())).await;
        return;
    }
    let members = shared.members();
    let has_moved = |m: &&Member| {
        logged
            .get_node(&m.id)
            .is_some_and(|n| n.address != m.record.address)
    };
    // openraft starts a snapshot again when the receiver's record changes, so its new address is logged afterwards.
    let may_change = |m: &&Member| !shared.snapshots.holds.is_sending(m.id);
    let moved = members.iter().filter(has_moved).filter(may_change);
    let moved: BTreeMap<_, _> = moved.map(|m| (m.id, m.record.clone())).collect();
    if !moved.is_empty() {
        change(&shared, ChangeMembers::SetNodes(moved)).await;
        return;
    }
    let has_caught_up = |m: &&Member| {
        let is_applied = m.status.iter().all(|status| status.lag_ms <= CAUGHT_UP_MS);
        let missing = matched(&shared, m.id).map(|index| committed.saturating_sub(index));
        m.is_learner()
            && m.is_healthy()
            && is_applied
            && missing.is_some_and(|missing| missing <= 16)
    };
    if let Some(learner) = members.iter().find(has_caught_up)
        && change(&shared, ChangeMembers::AddVoterIds([learner.id].into())).await
    {
        tracing::info!(node = learner.id, "a node has caught up and is now a voter");
        return;
    }
    activate_version(&shared).await;
    rotation::settle(&shared).await;
}

/// Activates the highest cluster version that all members support (R8). A member with a problem prevents that, because it
/// may have to go back to its old release. The caller holds the lock of membership changes.
async fn activate_version(shared: &Shared) {
    let members = shared.members();
    let supported = |m: &Member| Some(m.status.as_ref().filter(|_| m.is_healthy())?.release.max);
    let common = members.iter().map(supported).min().flatten();
    let Some(version) = common.filter(|version| *version > shared.logged_version()) else {
        return;
    };
    let raised = members.into_iter().map(|m| {
        (
            m.id,
            NodeRecord {
                version,
                ..m.record
            },
        )
    });
    if change(shared, ChangeMembers::SetNodes(raised.collect())).await {
        tracing::info!(version, "a new cluster version is active");
    }
}
