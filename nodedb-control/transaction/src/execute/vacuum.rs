//! Leads the cores through the steps of `VACUUM`, and makes every node of a cluster run `VACUUM FULL` (decision 0065).
//!
//! The work is not logged, so each node does its own. The leader stores a *request* in `sys.counters`: its scope and a
//! timestamp. Each node carries out the requests that are newer than its file [`DONE`], also after it was down.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_bridge::space::{Retainer, VacuumStep, VacuumTargets};
use nodedb_types::{Collection, CollectionId, DatabaseId, Result, SqlState, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::Snapshot;
use crate::catalog::system::{self, COUNTERS};
use crate::node::Worker;
use crate::node::cluster::Role;
use crate::node::space::VacuumProgress;
use crate::persist::store;
use nodedb_dispatch::collect::unexpected;

/// The file in the data directory with the timestamp of the last request that the node has carried out.
const DONE: &str = "vacuumed";
const REQUEST_PREFIX: &str = "vacuum ";
/// The pause between two looks for requests, and the pause after a failure.
const LOOK_NS: u64 = 1_000_000_000;
const RETRY_NS: u64 = 60_000_000_000;
/// The looks that are skipped after transactions have retained values. The number doubles with each attempt.
const SKIPPED_LOOKS_MIN: u32 = 2;
const SKIPPED_LOOKS_MAX: u32 = 3600;

/// What `VACUUM FULL` rewrites, beside the system tables and the remains of dropped tables.
#[derive(Clone, Copy)]
pub enum Scope {
    Database(DatabaseId),
    /// A table, by the id that it was created with.
    Table(CollectionId),
    /// No table: a split has deleted the databases of its other side.
    Split,
}

impl Scope {
    /// The key of its request in `sys.counters`.
    fn key(self) -> String {
        match self {
            Scope::Database(id) => format!("{REQUEST_PREFIX}database {}", id.0),
            Scope::Table(id) => format!("{REQUEST_PREFIX}table {}", id.0),
            Scope::Split => format!("{REQUEST_PREFIX}split"),
        }
    }
}

/// Why this node's files may still hold erased values after `VACUUM FULL`.
#[derive(Default, Debug)]
pub struct Retained {
    pub on_cores: BTreeSet<Retainer>,
    pub in_raft_log: bool,
}

async fn run_steps(worker: &Worker, steps: &[VacuumStep]) -> Result<BTreeSet<Retainer>> {
    let (dispatcher, mut retainers) = (&worker.dispatcher, BTreeSet::new());
    let statement = worker.system_statement(worker.node.clock.now());
    let mut take = |frame| match frame {
        Frame::Retained(own) => {
            retainers.extend(own);
            Ok(())
        }
        other => Err(unexpected(&other)),
    };
    for step in steps {
        for reader in dispatcher
            .broadcast(&statement, |_| Op::Vacuum(step.clone()))
            .await
        {
            dispatcher.drain(reader, &mut take).await?;
        }
    }
    Ok(retainers)
}

/// Runs `VACUUM` without `FULL` on this node.
pub fn plain(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        run_steps(
            worker,
            &[VacuumStep::Compact, VacuumStep::Release { erases: false }],
        )
        .await
        .map(drop)
    })
}

fn dropped_columns(table: &Collection) -> Vec<usize> {
    let mut dropped = table.dropped_columns();
    dropped.retain(|at| table.columns[*at].is_hidden && !table.columns[*at].is_generated);
    dropped
}

/// Adds the collections that hold a table's values.
fn add_targets(table: &Collection, catalog: &Snapshot, targets: &mut VacuumTargets) {
    targets.insert(table.id, dropped_columns(table));
    targets.extend(table.history().map(|own| (own.id, dropped_columns(&own))));
    let unique = catalog
        .indexes_of(table.id)
        .filter_map(|index| index.unique);
    targets.extend(unique.map(|own| (own.entries, Vec::new())));
}

/// Runs `VACUUM FULL` on this node, for the scopes with these keys.
async fn rewrite(worker: &Worker, keys: &BTreeSet<String>) -> Result<Retained> {
    let node = &worker.node;
    let mut targets: VacuumTargets = system::all()
        .iter()
        .map(|own| (own.id, Vec::new()))
        .collect();
    let mut indexes = Vec::new();
    for catalog in node.catalogs.snapshots() {
        let is_whole = keys.contains(&Scope::Database(catalog.database_id()).key());
        for table in catalog.all_collections() {
            if is_whole || keys.contains(&Scope::Table(table.first_id()).key()) {
                add_targets(table, &catalog, &mut targets);
                let own = catalog.indexes_of(table.id);
                indexes
                    .extend(own.flat_map(|own| own.properties.history.into_iter().chain([own.id])));
            }
        }
    }
    // Statements with a later snapshot were planned without the dropped columns.
    let (targets, since) = (Arc::new(targets), node.clock.pass_now());
    let steps = [
        VacuumStep::Rewrite { targets, since },
        VacuumStep::SwitchLog,
        VacuumStep::Release { erases: true },
    ];
    let on_cores = run_steps(worker, &steps).await;
    node.sessions.recalls.forget_rebuilt(&indexes);
    let on_cores = on_cores?;
    let in_raft_log = match node.cluster() {
        Some(cluster) => !cluster.raft.purge_log().await,
        None => false,
    };
    Ok(Retained {
        on_cores,
        in_raft_log,
    })
}

/// Runs `VACUUM FULL` on this node. The other nodes of a cluster follow in the background.
pub fn full<'a>(worker: &'a Worker, scopes: &'a [Scope]) -> LocalBoxFuture<'a, Result<Retained>> {
    Box::pin(async move {
        let (node, keys) = (&worker.node, scopes.iter().map(|scope| scope.key()));
        if node.cluster().is_none() {
            return rewrite(worker, &keys.collect()).await;
        }
        let mut progress = node.space.vacuuming.lock().await;
        let earlier = requests(worker).await?;
        // A follower may look between two commits, so each row has its own timestamp.
        let rows = keys.map(|key| vec![Value::Text(key), Value::Int8(node.clock.next().0 as i64)]);
        store::put_all(worker, COUNTERS, &Vec::from_iter(rows)).await?;
        // Every request covers what was dropped.
        let mut existing = BTreeSet::from([Scope::Split.key()]);
        for catalog in node.catalogs.snapshots() {
            existing.insert(Scope::Database(catalog.database_id()).key());
            existing.extend(
                catalog
                    .all_collections()
                    .map(|own| Scope::Table(own.first_id()).key()),
            );
        }
        for (key, _) in earlier
            .into_iter()
            .filter(|(key, _)| !existing.contains(key))
        {
            store::delete(worker, COUNTERS, &Value::Text(key)).await?;
        }
        carry_out(worker, &mut progress).await
    })
}

/// Returns the key and the timestamp of each stored request.
async fn requests(worker: &Worker) -> Result<Vec<(String, i64)>> {
    let request = |row: Vec<Value>| match &row[..] {
        [Value::Text(key), Value::Int8(ts)] if key.starts_with(REQUEST_PREFIX) => {
            Some((key.clone(), *ts))
        }
        _ => None,
    };
    Ok(store::scan(worker, COUNTERS)
        .await?
        .into_iter()
        .filter_map(request)
        .collect())
}

/// Reads or writes the file [`DONE`] on another thread. After a failure, requests are only carried out once more.
async fn with_file<T: Send + 'static>(
    worker: &Worker,
    work: impl FnOnce(&std::path::Path) -> Option<T> + Send + 'static,
) -> Option<T> {
    let path = worker.node.space.data_dir.get()?.join(DONE);
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("ndb-vacuum".to_owned());
    thread
        .spawn(move || sender.send(work(&path)).is_ok())
        .ok()?;
    receiver.await.ok()?
}

/// Returns the content of the file [`DONE`]: the timestamp and its checksum.
fn encode_done(ts: i64) -> String {
    format!("{ts} {:016x}", xxh3_64(&ts.to_le_bytes()))
}

fn decode_done(text: &str) -> Option<i64> {
    let ts = text.split_once(' ')?.0.parse().ok()?;
    (encode_done(ts) == text).then_some(ts)
}

/// Carries out the open requests. They stay open if transactions retain values.
async fn carry_out(worker: &Worker, progress: &mut VacuumProgress) -> Result<Retained> {
    let mut open = requests(worker).await?;
    if progress.done.is_none() && !open.is_empty() {
        progress.done = with_file(worker, |path| {
            decode_done(&std::fs::read_to_string(path).ok()?)
        })
        .await;
    }
    open.retain(|(_, ts)| Some(*ts) > progress.done);
    let Some(newest) = open.iter().map(|(_, ts)| *ts).max() else {
        return Ok(Retained::default());
    };
    if progress.postponed != Some(newest) {
        progress.looks_to_skip = 0;
    } else if progress.skipped_looks < progress.looks_to_skip {
        progress.skipped_looks += 1;
        return Ok(Retained::default());
    }
    let keys = BTreeSet::from_iter(open.into_iter().map(|(key, _)| key));
    let retained = rewrite(worker, &keys).await?;
    // A new group's first full backup runs at this very time, and holds the blocks. Nobody is there to repeat the request.
    let awaits_backup = keys.contains(&Scope::Split.key())
        && retained.on_cores.contains(&Retainer::Backup)
        && progress.looks_to_skip < SKIPPED_LOOKS_MAX;
    let awaits_transaction = retained.on_cores.contains(&Retainer::Transaction);
    if awaits_transaction || awaits_backup {
        (progress.postponed, progress.skipped_looks) = (Some(newest), 0);
        progress.looks_to_skip =
            (2 * progress.looks_to_skip).clamp(SKIPPED_LOOKS_MIN, SKIPPED_LOOKS_MAX);
        if awaits_transaction {
            tracing::info!("this node will repeat VACUUM FULL, because transactions retain values");
        }
        return Ok(retained);
    }
    progress.done = Some(newest);
    // Otherwise the next start frees more, and carries out the requests again.
    if !retained.on_cores.contains(&Retainer::Unloaded) {
        with_file(worker, move |path| {
            let mut options = std::fs::File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            options
                .open(path)
                .ok()?
                .write_all(encode_done(newest).as_bytes())
                .ok()
        })
        .await;
    }
    let (retained_by, in_raft_log) = (format!("{:?}", retained.on_cores), retained.in_raft_log);
    tracing::info!(
        retained_by,
        in_raft_log,
        "this node has completed VACUUM FULL"
    );
    Ok(retained)
}

/// The background task of a cluster node that carries out the requests which it has not made itself or not finished.
pub fn follow_requests(worker: Rc<Worker>) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let Some(cluster) = worker.node.cluster() else {
            return;
        };
        let mut pause_ns = LOOK_NS;
        loop {
            worker
                .runtime
                .sleep_until(worker.runtime.now_ns() + pause_ns)
                .await;
            pause_ns = LOOK_NS;
            let has_catalog = match cluster.role() {
                Role::Following => cluster.catalog_read_at.lock().await.is_some(),
                role => role == Role::Leading,
            };
            let mut progress = worker.node.space.vacuuming.lock().await;
            if has_catalog
                && let Err(failure) = carry_out(&worker, &mut progress).await
                && !failure.retry()
                && failure.code() != SqlState::SnapshotTooOld
            {
                tracing::warn!("the requests for VACUUM FULL will be tried again: {failure}");
                pause_ns = RETRY_NS;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::{decode_done, encode_done};

    #[test]
    fn a_flipped_bit_makes_the_last_request_unknown() {
        let text = encode_done(1_234_567);
        assert_eq!(decode_done(&text), Some(1_234_567));
        for bit in 0..8 * text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_done(&String::from_utf8_lossy(&bytes)), None);
        }
    }
}
