//! Replaces the keys of a running cluster (R11). [`crate::keyring`] has the steps.
//!
//! Each step is a committed membership or an atomic write of one node's keyring. So any leader continues a rotation,
//! and a crash repeats at most one step. It begins in group 0, and [`crate::key_delivery`] carries it to the other groups.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::ChangeMembers;

use crate::identity::Identity;
use crate::key_delivery::{self, OFFERS_MAX};
use crate::keyring::{self, Credential, Trust};
use crate::shared::{ListedGroup, Shared};
use crate::types::{Members, NodeId, lock};
use crate::version::{Generation, KEY_ROTATION, NodeRecord};
use crate::wire::{Foreign, Response, Rotation};

/// How long a rotation waits for the members that answer, and the pause between two looks.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(10);
const ROTATION_POLL: Duration = Duration::from_millis(50);
/// Pause between two attempts to store new keys.
const RETRY: Duration = Duration::from_secs(1);

type Records = BTreeMap<NodeId, NodeRecord>;

fn records_of(members: &Members) -> Records {
    let records = members.nodes();
    records.map(|(id, record)| (*id, record.clone())).collect()
}

/// Keeps this node's keys in step with the committed membership.
pub async fn follow(shared: Arc<Shared>) {
    let mut has_failed = false;
    loop {
        let (own, members) = (shared.clone(), shared.committed.borrow().members.clone());
        let followed = tokio::task::spawn_blocking(move || take_keys(&own, members)).await;
        if let Ok(Err(error)) = followed {
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!("the cluster's new keys were not stored: {error}");
            }
            // reason: nothing tells when the disk has room again.
            tokio::time::sleep(RETRY).await;
        } else {
            has_failed = false;
            shared.progress.members_changed.notified().await;
        }
    }
}

/// This blocks. The keys are durable before any node hears of them.
fn take_keys(shared: &Shared, members: Arc<Members>) -> io::Result<()> {
    let before = shared.trust();
    let changed = before.keyring.following(&members)?;
    if let Some(keyring) = &changed {
        keyring.write(&shared.data_dir.join(crate::FOLDER), shared.log.key())?;
    }
    let keyring = changed.unwrap_or_else(|| before.keyring.clone());
    let generation = keyring.generation;
    assert!(
        generation >= before.keyring.generation,
        "keys never go back"
    );
    let trust = Trust::new(keyring, members)?.after(&before, Instant::now());
    shared.trust.send_replace(Arc::new(trust));
    if generation > before.keyring.generation {
        tracing::info!(generation, "this node has new keys");
    }
    Ok(())
}

/// The records of the committed membership. `None` during a change.
fn settled_records(shared: &Shared) -> Option<Records> {
    let logged = shared.metrics(|metrics| metrics.membership_config.clone());
    let is_committed = logged.log_id() == shared.committed.borrow().members.log_id();
    (is_committed && logged.get_joint_config().len() == 1).then(|| records_of(&logged))
}

fn add_fingerprints(shared: &Shared, records: &mut Records) {
    keyring::settle(records, key_delivery::oldest_needed(shared), |node| {
        if node == shared.id() {
            return shared.trust().keyring.fingerprints();
        }
        let peers = lock(&shared.peers);
        let reported = peers.get(&node).map(|peer| peer.certificates.clone());
        reported.unwrap_or_default()
    });
}

async fn log(shared: &Shared, records: Records) -> bool {
    assert!(
        shared.changing.try_lock().is_err(),
        "the caller holds the lock"
    );
    let change = ChangeMembers::SetNodes(records);
    shared.raft().change_membership(change, false).await.is_ok()
}

/// Logs the fingerprints that the members have reported, and retires the keys that none of them needs. The caller holds
/// the lock of membership changes.
pub async fn settle(shared: &Shared) {
    let Some(logged) = settled_records(shared).filter(|_| shared.logged_version() >= KEY_ROTATION)
    else {
        return;
    };
    let mut records = logged.clone();
    add_fingerprints(shared, &mut records);
    let ends_rotation = is_rotating(&logged) && !is_rotating(&records);
    if records != logged && log(shared, records).await && ends_rotation {
        tracing::info!("all nodes have the new keys, and the old keys are retired");
    }
}

fn is_rotating(records: &Records) -> bool {
    records.values().any(|record| !record.offers.is_empty())
}

/// Logs a new generation of keys, and waits until the members and the groups that answer have it. `from` is the certificate
/// of the command's sender, or `None` for a statement on this node.
pub async fn rotate(shared: &Shared, from: Option<&Credential>) -> io::Result<Response> {
    // The answer has the new token, and only group 0 can tell its members from a node that it has removed.
    if shared.profile.group.group != 0 {
        return Ok(*refused("the keys can be replaced only in group 0"));
    }
    if let Some(refusal) = from.and_then(|from| shared.command_refusal(from)) {
        return Ok(refusal);
    }
    let (authority, began) = (Identity::authority(shared.profile.cluster)?, Instant::now());
    let led = key_delivery::wait_for_reports(shared).await;
    let generation = match begin(shared, from, &authority).await {
        Ok(generation) => generation,
        Err(response) => return Ok(*response),
    };
    tracing::info!(generation, "the cluster's keys are being replaced");
    let mut groups = led.clone();
    loop {
        let committed = shared.committed.borrow().members.clone();
        let lacks = |node: NodeId| {
            let record = committed.get_node(&node);
            record.is_some_and(|record| record.key_generation() < Some(generation))
        };
        let mut waiting = shared.members();
        waiting.retain(|member| lacks(member.id));
        groups = key_delivery::waiting(shared, generation).unwrap_or(groups);
        let is_done = waiting.iter().all(|member| !member.is_reachable)
            && groups.iter().all(|group| !led.contains(group));
        if is_done || began.elapsed() > ROTATION_WAIT_MAX {
            let rotation = Rotation {
                generation,
                waiting: waiting.iter().map(|member| member.id).collect(),
                token: authority.token(),
                waiting_groups: Vec::new(),
            };
            return Ok(if groups.is_empty() {
                Response::Rotated(rotation)
            } else {
                Response::RotatedWithout(rotation, groups)
            });
        }
        // reason: the members report their keys with their status.
        tokio::time::sleep(ROTATION_POLL).await;
    }
}

fn refused(why: impl Into<String>) -> Box<Response> {
    Box::new(Response::Refused(why.into()))
}

fn retry(shared: &Shared) -> Box<Response> {
    Box::new(Response::Retry(shared.other_leader()))
}

/// The newest generation that this group has or offers. A group that has just begun has logged no fingerprint yet.
fn present(shared: &Shared) -> Generation {
    let logged = keyring::newest_in(&shared.committed.borrow().members);
    logged.max(shared.trust().keyring.generation)
}

/// Commits a membership that offers `authority`, and returns its generation. An error is the answer to the request.
async fn begin(
    shared: &Shared,
    from: Option<&Credential>,
    authority: &Identity,
) -> Result<Generation, Box<Response>> {
    let _alone = shared.changing.lock().await;
    // The change that held the lock may have removed the sender, or replaced its keys. It must not get the new token then.
    if let Some(refusal) = from.and_then(|from| shared.command_refusal(from)) {
        return Err(Box::new(refusal));
    }
    let (records, present) = (records_for_offer(shared)?, present(shared));
    let groups = shared.host.other_groups().ok_or_else(|| retry(shared))?;
    if let Some(why) = (groups.iter()).find_map(|own| key_delivery::obstacle(own, present)) {
        return Err(refused(why));
    }
    log_offer(shared, records, present + 1, authority).await?;
    Ok(present + 1)
}

/// Answers [`Request::TakeKeys`](crate::wire::Request::TakeKeys).
pub async fn receive(
    shared: &Shared,
    from: Foreign,
    generation: Generation,
    authority: &Identity,
) -> Response {
    let Some(groups) = shared.host.other_groups() else {
        return Response::Retry(None);
    };
    let is_replaced = |own: &ListedGroup| own.group.group == 0 && own.group > from.group;
    if from.group.group != 0 || shared.profile.group.group == 0 || groups.iter().any(is_replaced) {
        return Response::Refused("only group 0 replaces the keys".to_owned());
    }
    if authority.cluster != shared.profile.cluster || authority.issue(shared.id()).is_err() {
        return Response::Refused("the new keys are invalid".to_owned());
    }
    match take_over(shared, generation, authority).await {
        Ok(()) => Response::Done,
        Err(response) => *response,
    }
}

/// Commits a membership that offers the keys which group 0 has made, unless this group has them.
async fn take_over(
    shared: &Shared,
    generation: Generation,
    authority: &Identity,
) -> Result<(), Box<Response>> {
    let _alone = shared.changing.lock().await;
    if generation == present(shared) {
        return Ok(());
    }
    if generation != present(shared) + 1 {
        return Err(refused("the group has another generation of keys"));
    }
    log_offer(shared, records_for_offer(shared)?, generation, authority).await?;
    tracing::info!(generation, "the cluster's keys are being replaced");
    Ok(())
}

/// Returns the members' records, if they can take one more offer.
fn records_for_offer(shared: &Shared) -> Result<Records, Box<Response>> {
    let records = settled_records(shared).filter(|_| shared.leading().is_some());
    let mut records = records.ok_or_else(|| retry(shared))?;
    if shared.logged_version() < KEY_ROTATION {
        return Err(refused(format!(
            "replacing the keys needs cluster version {KEY_ROTATION}; upgrade all nodes first"
        )));
    }
    add_fingerprints(shared, &mut records);
    let behind = records.iter().min_by_key(|(_, r)| r.key_generation());
    if let Some((node, record)) = behind
        && (record.certificates.is_empty() || record.offers.len() >= OFFERS_MAX)
    {
        return Err(refused(format!(
            "node {node} has not confirmed its present keys; start it or remove it"
        )));
    }
    Ok(records)
}

async fn log_offer(
    shared: &Shared,
    mut records: Records,
    generation: Generation,
    authority: &Identity,
) -> Result<(), Box<Response>> {
    assert_eq!(
        generation,
        present(shared) + 1,
        "the keys skip no generation"
    );
    for record in records.values_mut() {
        record.offers.insert(generation, keyring::offer(authority));
    }
    let is_logged = log(shared, records).await;
    is_logged.then_some(()).ok_or_else(|| retry(shared))
}
