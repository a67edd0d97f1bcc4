//! What a follower's sessions read: the newest closed timestamp, and the catalog of that moment.
//!
//! A follower's cores have no write intents, so a snapshot above the closed timestamp could see half of a commit. Its
//! commit clock therefore moves only here.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use nodedb_types::role::Right;
use nodedb_types::{CollectionId, CommitTs, Failure, Result, SqlState};

use super::boot;
use crate::catalog::{consumer, system};
use crate::node::Worker;
use crate::node::cluster::{Cluster, FollowerReads, Role};

/// The system collections from which the catalog is read.
const CATALOG: [CollectionId; 9] = [
    system::COLLECTIONS,
    system::INDEXES,
    system::STREAMS,
    system::STREAM_OPTIONS,
    system::STREAM_HISTORY,
    system::SEQUENCES,
    system::OBJECTS,
    system::NAMESPACES,
    system::ROLES,
];

/// How often the clock moves without a reader. Row versions that it has not passed stay in memory.
const ADVANCE_EVERY_NS: u64 = 200_000_000;

/// Moves the clock to a closed timestamp, and reads the catalog again if it has changed.
async fn advance(worker: &Worker, cluster: &Cluster, closed: CommitTs) -> Result<()> {
    let node = &worker.node;
    let mut read_at = cluster.catalog_read_at.lock().await;
    if cluster.role() != Role::Following {
        let message = "this follower has become the leader";
        return Err(Failure::new(SqlState::CannotConnectNow, message).with_hint("Connect again."));
    }
    // After a start the clock is at the newest record in the WALs, which may not be closed yet.
    if closed < node.clock.now() || closed == CommitTs(0) {
        return Ok(());
    }
    node.clock.observe(closed);
    let has_changed = |at| CATALOG.iter().any(|id| cluster.replica.changed(*id) > at);
    if !read_at.is_none_or(has_changed) {
        return Ok(());
    }
    // If the read fails, no session may use the old grants and policies on the new rows.
    *read_at = None;
    let catalog = boot::read(worker).await?;
    node.catalog.change(|before| {
        // A rewritten table has its rows from before its commit, and an older snapshot must not read it.
        let all = catalog.all_collections().map(|collection| collection.id);
        let new: Vec<_> = all
            .filter(|id| before.collection_by_id(*id).is_none())
            .collect();
        catalog.clone().succeeding(before).with_filled(&new, closed)
    });
    *read_at = Some(closed);
    // A follower does not know where the consumers are, so it keeps as much log for them as it may.
    if let Some(log) = node.sessions.consumers.log.get() {
        let needed_from = if consumer::all(&catalog).is_empty() {
            u64::MAX
        } else {
            0
        };
        log.needed_from.store(needed_from, Ordering::Relaxed);
    }
    let may_log_in = |user: &str| catalog.role(user).is_some_and(|r| r.has(Right::Login));
    node.sessions.end_those_of(|user| !may_log_in(user));
    Ok(())
}

/// Waits until a session may begin a statement. Fails with 57P03 when the follower needs the leader and is cut off, and
/// after it has become the leader.
pub async fn prepare_read(worker: &Worker, cluster: &Cluster, mode: FollowerReads) -> Result<()> {
    match mode == FollowerReads::Stale && has_catalog(cluster).await {
        true => Ok(()),
        false => catch_up(worker, cluster).await,
    }
}

/// Waits until new snapshots hold every commit that was acknowledged before this call.
async fn catch_up(worker: &Worker, cluster: &Cluster) -> Result<()> {
    let closed = cluster.raft.read_point().await?;
    advance(worker, cluster, closed).await?;
    match has_catalog(cluster).await {
        true => Ok(()),
        false => Err(Failure::new(
            SqlState::CannotConnectNow,
            "this follower has not read the catalog yet",
        )),
    }
}

/// Whether a follower has the catalog of its clock. Waits while that is being read.
pub async fn has_catalog(cluster: &Cluster) -> bool {
    cluster.catalog_read_at.lock().await.is_some()
}

/// Moves the clock for as long as the node follows.
pub async fn follow(worker: Rc<Worker>) {
    let Some(cluster) = worker.node.cluster() else {
        return;
    };
    while cluster.role() == Role::Following {
        if let Err(failure) = advance(&worker, cluster, cluster.raft.closed()).await {
            tracing::debug!("the catalog was not read: {failure}");
        }
        let next = worker.runtime.now_ns() + ADVANCE_EVERY_NS;
        worker.runtime.sleep_until(next).await;
    }
}

/// Ends all reads of a follower that is about to lead. Its clock may then move freely.
pub async fn stop_following(worker: &Worker, cluster: &Cluster) {
    cluster.advance(Role::Promoting);
    let _idle = cluster.catalog_read_at.lock().await;
    worker.node.sessions.end_those_of(|_| true);
}
