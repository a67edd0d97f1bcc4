//! What a follower's sessions read: the newest closed timestamp, and the catalog of that moment.
//!
//! A follower's cores have no write intents, so a snapshot above the closed timestamp could see half of a commit. Its
//! commit clock therefore moves only here.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::runtime;
use nodedb_query::settings::FollowerReads;
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState};

use super::scope::{self, Scope};
use super::{boot, consumer, sequence};
use crate::catalog::{self, Snapshot, system};
use crate::node::cluster::{Cluster, Role};
use crate::node::consumers::LogSamples;
use crate::node::groups::Location;
use crate::node::{Node, Worker};

/// How often the clock moves without a reader. Row versions that it has not passed stay in memory.
const ADVANCE_EVERY_NS: u64 = 200_000_000;
/// After so many of these the positions of the consumers are read.
const HOLD_LOG_EVERY: u64 = 5;
/// An idle leader closes a commit within a second.
const CLOSING_NS_MAX: u64 = 1_500_000_000;

/// Ends all sessions if the read of the catalog fails or is dropped. They would use old policies on new rows.
struct Outdated<'a>(Option<&'a Arc<Node>>);

impl Drop for Outdated<'_> {
    fn drop(&mut self) {
        if let Some(node) = self.0 {
            node.sessions.end_those(|_| true);
        }
    }
}

/// Moves the clock to a closed timestamp, and reads the catalogs again that have changed.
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
    let (before, since) = (node.clock.now(), *read_at);
    let has_changed = |id| since.is_none_or(|at| cluster.replica.changed(id) > at);
    if has_changed(system::ROLES) || scope::OF_DATABASES.into_iter().any(has_changed) {
        *read_at = None;
        read_catalogs(worker, cluster, closed, since).await?;
        *read_at = Some(closed);
    } else {
        node.clock.observe(closed);
    }
    if since.is_none() || cluster.replica.changed(system::HISTORIES) > before {
        // If this is dropped or fails, the next call reads all again.
        let at = read_at.take();
        match super::lineage::load(worker).await {
            // A cluster of format 9 has no such table until a newer node has led.
            Err(failure) if failure.retry() && !cluster.has_left_format_9() => {}
            loaded => loaded?,
        }
        *read_at = at;
    }
    if since.is_none() || cluster.replica.changed(system::COUNTERS) > before {
        // If this is dropped or fails, the next call reads all again.
        let at = read_at.take();
        super::restored::read(worker).await?;
        *read_at = at;
    }
    if closed > before && cluster.replica.changed(system::SEQUENCE_VALUES) > before {
        // If this is dropped or fails, the next call reads all again.
        let at = read_at.take();
        sequence::follow(worker).await?;
        *read_at = at;
    }
    Ok(())
}

/// Reads the catalogs that have changed after the snapshot `since`, or all without one.
async fn read_changed(
    worker: &Worker,
    cluster: &Cluster,
    since: Option<CommitTs>,
) -> Result<Vec<Snapshot>> {
    let mut rows = cluster.catalog_rows.lock().await;
    if since.is_none() {
        rows.clear();
    }
    let has_changed = |id| since.is_none_or(|at| cluster.replica.changed(id) > at);
    let changed = scope::of_changes(worker, &mut rows, has_changed).await?;
    let catalogs = boot::read(worker, &since.map_or(Scope::All, |_| changed)).await?;
    tracing::debug!(databases = catalogs.len(), "catalogs were read");
    Ok(catalogs)
}

/// Moves the clock to `closed`, and publishes the catalogs of that moment.
async fn read_catalogs(
    worker: &Worker,
    cluster: &Cluster,
    closed: CommitTs,
    since: Option<CommitTs>,
) -> Result<()> {
    let node = &worker.node;
    // Only the new catalog says which tables have other policies.
    let _policies = node.policy_changes.announce(None);
    node.clock.observe(closed);
    let mut outdated = Outdated(Some(node).filter(|node| node.catalogs.shared().version() > 0));
    let catalogs = read_changed(worker, cluster, since).await?;
    outdated.0 = None;
    node.catalogs.replace(catalogs, |catalog, before| {
        // A rewritten table has its rows from before its commit, and an older snapshot must not read it.
        // So have a new history and the entries of a new unique index.
        let history =
            |table: &Collection| table.properties.versioning.as_ref().map(|own| own.history);
        let is_new = |table: &&Arc<Collection>| {
            let old = before.collection_by_id(table.id);
            old.is_none_or(|old| history(table).is_some() && history(table) != history(old))
                || before.allows_more_nulls(table)
        };
        let mut new: Vec<_> = catalog
            .all_collections()
            .filter(is_new)
            .map(|table| table.id)
            .collect();
        for table in catalog.all_collections() {
            let added = (catalog.indexes_of(table.id))
                .filter(|index| before.indexes_of(table.id).all(|old| old.id != index.id));
            new.extend(added.filter_map(|index| Some(index.unique?.entries)));
        }
        catalog.succeeding(before).with_filled(&new, closed)
    });
    let shared = node.catalogs.shared();
    node.sessions.end_revoked(&shared);
    if shared.directory().has_groups() {
        // Another group may soon write a database that a split has closed (G2).
        node.sessions.end_those(|session| {
            session.origin.client.is_some() && node.locate(session.database) != Location::Here
        });
    }
    Ok(())
}

/// Waits until this follower has caught up with the leader, before a statement reads on it. It does not wait if `mode`
/// allows stale reads and the catalog is loaded. Fails with 57P03 if it must reach the leader and cannot, or if this
/// node has become the leader.
pub fn prepare_read<'a>(
    worker: &'a Worker,
    cluster: &'a Cluster,
    mode: FollowerReads,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        if mode == FollowerReads::Stale && has_catalog(cluster).await {
            Ok(())
        } else {
            catch_up(worker, cluster).await
        }
    })
}

/// Waits until new snapshots hold every commit that was acknowledged before this call.
async fn catch_up(worker: &Worker, cluster: &Cluster) -> Result<()> {
    let closed = cluster.raft.read_point().await?;
    advance(worker, cluster, closed).await?;
    if has_catalog(cluster).await {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::CannotConnectNow,
            "this follower has not read the catalog yet",
        ))
    }
}

/// Whether this follower has loaded its catalog. Waits if a load is in progress.
pub async fn has_catalog(cluster: &Cluster) -> bool {
    cluster.catalog_read_at.lock().await.is_some()
}

/// Waits, with a timeout, until this follower's catalog is newer than `version`. Call it before planning again after a
/// core has rejected a plan as outdated. On a follower, a schema change reaches the cores before the catalog.
pub async fn later_catalog(worker: &Worker, version: u64) {
    let (catalog, runtime) = (&worker.catalog, &*worker.runtime);
    let changed = catalog.changed();
    if catalog.version() == version {
        runtime::until(runtime, Some(runtime.now_ns() + CLOSING_NS_MAX), changed).await;
    }
}

/// Keeps advancing a follower's commit clock to the closed timestamp, the point up to which the follower has applied all
/// commits. It runs for as long as the node is a follower.
pub fn follow(worker: Rc<Worker>) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(cluster) = worker.node.cluster() else {
            return;
        };
        let (mut samples, mut turn) = (LogSamples::default(), 0_u64);
        while cluster.role() == Role::Following {
            if let Err(failure) = advance(&worker, cluster, cluster.raft.closed()).await {
                tracing::debug!("the catalog was not read: {failure}");
            }
            if turn % HOLD_LOG_EVERY == 0 {
                hold_log(&worker, cluster, &mut samples).await;
            }
            turn += 1;
            let next = worker.runtime.now_ns() + ADVANCE_EVERY_NS;
            worker.runtime.sleep_until(next).await;
        }
    })
}

/// Keeps the log that the consumers would need if this node led. Until the first call all of it is kept.
async fn hold_log(worker: &Worker, cluster: &Cluster, samples: &mut LogSamples) {
    // A promotion waits for this lock.
    let read_at = cluster.catalog_read_at.lock().await;
    if read_at.is_none() || cluster.role() != Role::Following {
        return;
    }
    let node = &worker.node;
    let catalogs = node.catalogs.snapshots();
    let rows = if catalogs
        .iter()
        .all(|catalog| catalog::consumer::all(catalog).is_empty())
    {
        Ok(Default::default())
    } else {
        consumer::read_all(worker).await
    };
    let Ok(rows) = rows else { return };
    let saved = |id| {
        Some(
            rows.get(&id)
                .map_or(CommitTs(0), |row| row.position.commit_ts),
        )
    };
    // The WALs have commits that are not closed yet. After a start they may have more than Raft has committed again.
    let newest = || cluster.raft.ceiling().max(node.clock.now());
    samples.hold_log(node, newest, saved);
}

/// Prepares this follower to become the leader: sets its role to `Promoting`, waits for a running catalog reload to
/// finish, and terminates all sessions. Only after this may the caller advance the commit clock as a leader does.
pub fn stop_following<'a>(worker: &'a Worker, cluster: &'a Cluster) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        cluster.advance(Role::Promoting);
        let _idle = cluster.catalog_read_at.lock().await;
        worker.node.sessions.end_those(|_| true);
    })
}
