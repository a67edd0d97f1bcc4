//! Deletes the folders in tablespaces that nothing names any more (H6, O4).
//!
//! A folder takes these steps. The first and the last are durable, so a crash or a failover only delays the others.
//!
//! 1. It is *released* when no transaction holds it, and no table and no Iceberg snapshot names it. That is final.
//! 2. Cold rows wait until all older MVCC snapshots on all nodes have ended, and for the tablespace's `keep`. Without
//!    that option they stay if a copy of the database may name them ([`default_keep_seconds`]), until a [`Vacuum`] lets
//!    them go.
//! 3. Its files are deleted, if this node's id has written them.
//! 4. Its row is deleted. A write that never committed may still be uploading, on a thread or on a former leader. So its
//!    row stays for [`LATE_UPLOAD_US`], and step 3 is repeated meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use futures::channel::oneshot;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::runtime;
use nodedb_transaction::catalog::directory::State;
use nodedb_transaction::catalog::file_set::{Entry, KEEP_FOREVER, keep_name};
use nodedb_transaction::catalog::system::{COUNTERS, FILE_SETS};
use nodedb_transaction::node::ledger::{Progress, Retry};
use nodedb_transaction::node::space::{default_keep_seconds, needed_seconds};
use nodedb_transaction::node::{Counters, Node, Worker};
use nodedb_transaction::persist::{file_sets, store};
use nodedb_types::wall_time::Downtime;
use nodedb_types::{CommitTs, DatabaseId, Result, Value};

use super::iceberg;

/// How long the sweep expects uploads into the folder of a write that never committed, in microseconds.
const LATE_UPLOAD_US: i64 = 3_600_000_000;
/// How long cold rows wait for a node that does not report its snapshots, in microseconds. Its statements may fail then.
const SILENT_NODE_US: i64 = 3_600_000_000;
/// The pause before a folder is deleted again. It doubles from the first value to the second.
const PAUSE_NS: (u64, u64) = (1_000_000_000, 600_000_000_000);
/// The longest time between two searches for unnamed folders. Iceberg snapshots expire without any other change.
const SEARCH_NS: u64 = 60_000_000_000;
/// How long `VACUUM` waits for its sweep, because it must not depend on the store (O1).
const VACUUM_WAIT_NS: u64 = 5_000_000_000;

/// The options of a `VACUUM`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Vacuum {
    /// Cold rows that have no copy then do not wait for the default `keep`.
    pub is_full: bool,
    /// `KEEP_COLD`: a superuser says that no backup or copy is needed that is older than so many seconds.
    pub keep_seconds: Option<u64>,
}

/// What has started a sweep.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Job,
    Vacuum(DatabaseId, Vacuum),
}

/// Runs a sweep for the background job.
pub async fn run(worker: &Rc<Worker>, must_stop: &dyn Fn() -> bool) -> Result<()> {
    let mut progress = worker.node.ledger.sweeping.lock().await;
    sweep(worker, &mut progress, Cause::Job, must_stop).await
}

/// Runs a sweep for `VACUUM`, also for folders whose last deletion has failed. The sweep goes on in the background if it
/// takes long. It does nothing on a follower, or while the jobs of a restored copy are held.
pub fn for_vacuum(worker: &Rc<Worker>, options: Vacuum) -> LocalBoxFuture<'_, ()> {
    let cause = Cause::Vacuum(worker.database(), options);
    Box::pin(async move {
        let node = &worker.node;
        if node.is_following() || node.sessions.consumers.held.database().is_some() {
            return;
        }
        let ((mut done, ended), own) = (oneshot::channel(), worker.clone());
        worker.runtime.spawn(Box::pin(async move {
            // It waits for its turn only as long as `VACUUM` does, so sweeps do not pile up while the store hangs (B1).
            let turn = own.node.ledger.sweeping.lock();
            let Either::Left((mut progress, _)) = select(turn, done.cancellation()).await else {
                return;
            };
            let must_stop = || own.node.shutdown.has_begun();
            // The job meets the same failure, and logs it. `VACUUM` may have stopped waiting.
            let _ = done.send(sweep(&own, &mut progress, cause, &must_stop).await);
        }));
        let until_ns = worker.runtime.now_ns() + VACUUM_WAIT_NS;
        runtime::until(&*worker.runtime, Some(until_ns), ended).await;
    })
}

/// Takes each folder as far as it can go now. It must not be dropped, because a release must end before its claim does.
async fn sweep(
    worker: &Rc<Worker>,
    progress: &mut Progress,
    cause: Cause,
    must_stop: &dyn Fn() -> bool,
) -> Result<()> {
    let (ledger, is_hurried) = (&worker.node.ledger, cause != Cause::Job);
    disown_copied(worker).await?;
    let Some(entries) = read(worker, progress, is_hurried).await? else {
        return Ok(());
    };
    let own = entries
        .iter()
        .filter(|entry| ledger.owns(entry) && !is_closed(&worker.node, entry));
    let released = Vec::from_iter(own.filter(|entry| entry.released.is_some()));
    let bytes = released.iter().map(|entry| entry.bytes()).sum();
    ledger.released_bytes.store(bytes, Relaxed);
    let (mut outcome, mut failed) = (Ok(()), BTreeSet::new());
    let mut due = deletable(&worker.node, &released, cause)?;
    progress.is_waiting = (released.iter()).any(|own| is_due_soon(&worker.node, own, progress));
    let (now_ns, retries) = (worker.runtime.now_ns(), &mut progress.retries);
    let is_paused = |retry: &Retry| retry.due_ns > now_ns && !is_hurried;
    due.retain(|entry| !retries.get(&entry.location).is_some_and(is_paused));
    // A release is final. This only keeps a mistake elsewhere from deleting the last copy of a table's rows.
    if !due.is_empty() {
        let named = named_locations(worker).await?;
        due.retain(|entry| !named.contains(&entry.location));
    }
    for entry in due.into_iter().take_while(|_| !must_stop()) {
        let prefix = entry.location.rsplit_once('/').map(|(prefix, _)| prefix);
        // After a failure, the other folders of that tablespace wait for the next sweep.
        if failed.contains(&prefix) {
            continue;
        }
        if let Err(failure) = delete(worker, entry, retries).await {
            Counters::add(&ledger.failures, 1);
            failed.insert(prefix);
            outcome = outcome.and(Err(failure));
        }
    }
    outcome
}

/// Marks the folders that a copied node of a cluster has found in its ledger as inherited (O4). That is a replicated write, so
/// it also holds for the nodes that join the copy.
async fn disown_copied(worker: &Worker) -> Result<()> {
    let node = &worker.node;
    let Some(copied) = (node.space.copied.get()).filter(|own| !own.is_handled.load(SeqCst)) else {
        return Ok(());
    };
    let (own_since, mut rows) = (
        node.clock.own_times().0.first().map(|own| own.first),
        Vec::new(),
    );
    for mut entry in file_sets::read_all(worker).await? {
        if node.ledger.owns(&entry) && own_since.is_none_or(|since| entry.begun < since) {
            entry.writer = !entry.writer;
            rows.push(entry.to_row()?);
        }
    }
    store::put_all(worker, FILE_SETS, &rows).await?;
    (copied.note_handled)()?;
    copied.is_handled.store(true, SeqCst);
    Ok(())
}

/// Whether a folder belongs to a database that another group may have taken over, together with its files (G2).
fn is_closed(node: &Node, entry: &Entry) -> bool {
    let placement = node.catalogs.shared().directory().placement(entry.database);
    node.check_directory().is_err() || matches!(placement.state, State::Closed | State::Orphaned)
}

/// Returns all entries, after a search for unnamed folders if one is due. Returns `None` if there is nothing to do.
async fn read(
    worker: &Rc<Worker>,
    progress: &mut Progress,
    is_hurried: bool,
) -> Result<Option<Vec<Entry>>> {
    let (node, now_ns) = (&worker.node, worker.runtime.now_ns());
    let ended_holds = Some(node.ledger.ended_holds.load(SeqCst));
    let versions = node.catalogs.all().into_iter().map(|own| own.version());
    let version = versions.max().unwrap_or_default();
    let is_due = is_hurried || version != progress.catalog_version || now_ns >= progress.due_ns;
    if node.ledger.setup.get().is_none() {
        Ok(None)
    } else if ended_holds != progress.ended_holds || progress.has_rows && is_due {
        let entries = mark(worker).await?;
        forget_keeps(worker, &entries).await?;
        (progress.ended_holds, progress.catalog_version) = (ended_holds, version);
        (progress.due_ns, progress.has_rows) = (now_ns + SEARCH_NS, !entries.is_empty());
        Ok(Some(entries))
    } else if progress.is_waiting {
        file_sets::read_all(worker).await.map(Some)
    } else {
        Ok(None)
    }
}

/// Deletes the stored `keep` of each tablespace that is gone and has no folders left.
async fn forget_keeps(worker: &Worker, entries: &[Entry]) -> Result<()> {
    let unused = |all: &mut BTreeMap<String, _>, entries: &[Entry]| {
        for entry in entries {
            all.remove(&keep_name(entry.database, entry.tablespace));
        }
    };
    let mut all = file_sets::altered_keeps(worker).await?;
    for catalog in worker.node.catalogs.snapshots() {
        if let Some(tablespace) = catalog.tablespace() {
            all.remove(&keep_name(catalog.database_id(), tablespace.id));
        }
    }
    unused(&mut all, entries);
    if !all.is_empty() {
        // A tablespace may have got its first folder, and been dropped, since `entries` were read.
        unused(&mut all, &file_sets::read_all(worker).await?);
    }
    for name in all.into_keys() {
        store::delete(worker, COUNTERS, &Value::Text(name)).await?;
    }
    Ok(())
}

/// Returns the folders that a table or a retained Iceberg snapshot names, or that a refresh can use again.
async fn named_locations(worker: &Worker) -> Result<BTreeSet<String>> {
    let mut named = iceberg::named_locations(worker).await?;
    for catalog in worker.node.catalogs.snapshots() {
        let tables = catalog.all_collections();
        let cold = tables.filter_map(|table| table.properties.cold.as_ref());
        named.extend(cold.map(|cold| cold.set.location.clone()));
    }
    Ok(named)
}

/// Releases the folders that nothing holds or names. Returns all entries.
async fn mark(worker: &Rc<Worker>) -> Result<Vec<Entry>> {
    let (node, mut entries) = (&worker.node, file_sets::read_all(worker).await?);
    if entries.is_empty() {
        return Ok(entries);
    }
    iceberg::expire(worker).await?;
    // The order matters: a transaction publishes its names before its holds end.
    let is_free = |own: &&Entry| {
        own.released.is_none() && !node.ledger.is_held(&own.location) && !is_closed(node, own)
    };
    let free = Vec::from_iter(entries.iter().filter(is_free));
    let named = named_locations(worker).await?;
    let unnamed = free.iter().filter(|own| !named.contains(&own.location));
    let claims: BTreeMap<_, _> = unnamed
        .filter_map(|own| Some((own.location.clone(), node.ledger.claim(&own.location)?)))
        .collect();
    if claims.is_empty() {
        return Ok(entries);
    }
    // Until the claims, a transaction could commit an entry, or name its folder.
    entries = file_sets::read_all(worker).await?;
    let named = named_locations(worker).await?;
    // The clock of an idle node shows the time of its last commit.
    node.clock.next();
    let (now, mut rows) = (node.clock.pass_now(), Vec::new());
    for entry in &mut entries {
        if claims.contains_key(&entry.location) && !named.contains(&entry.location) {
            entry.released = Some(now);
            rows.push(entry.to_row()?);
        }
    }
    store::put_all(worker, FILE_SETS, &rows).await?;
    Ok(entries)
}

/// Whether `age_us` have passed since the timestamp `at`. Only time during which a server ran counts, so a wrong wall clock
/// deletes nothing early (T1).
fn has_aged(node: &Node, at: CommitTs, age_us: i64) -> bool {
    let (newest, times) = (node.clock.now(), node.clock.wall_times());
    age_us == 0 || at <= times.aged(age_us, times.unix_us(newest), Downtime::Ignored)
}

/// Whether a released folder may become due before the next search, which finds the others.
fn is_due_soon(node: &Node, entry: &Entry, progress: &Progress) -> bool {
    let kept_us = entry.kept_us(default_keep_seconds(node, entry));
    let kept = entry.released.zip(kept_us);
    let search_us = (SEARCH_NS / 1000) as i64;
    let retry = progress.retries.get(&entry.location);
    kept.is_some_and(|(at, us)| has_aged(node, at, (us - search_us).max(0)))
        && retry.is_none_or(|retry| retry.due_ns < progress.due_ns)
}

/// Returns the age at which the option `KEEP_COLD` lets a folder go, in microseconds. The option applies to the folders of
/// its own database and of dropped ones, unless they have a date or their tablespace still has a `keep`.
fn keep_cold_us(node: &Node, entry: &Entry, cause: Cause) -> Option<i64> {
    let Cause::Vacuum(database, options) = cause else {
        return None;
    };
    let seconds = options.keep_seconds?.max(needed_seconds(node, entry));
    let is_covered = node.catalogs.get(entry.database).is_none_or(|own| {
        let catalog = own.load();
        let tablespace = catalog
            .tablespace()
            .filter(|own| own.id == entry.tablespace);
        entry.database == database && tablespace.is_none_or(|own| own.keep_seconds.is_none())
    });
    let is_undated = entry.keep_seconds.is_none_or(|own| own == KEEP_FOREVER);
    let age_us = i64::try_from(seconds.checked_mul(1_000_000)?).ok();
    age_us.filter(|_| is_covered && is_undated)
}

/// Returns those of the released `entries` whose files may be deleted now.
fn deletable<'a>(node: &Node, entries: &[&'a Entry], cause: Cause) -> Result<Vec<&'a Entry>> {
    let setup = node.ledger.setup()?;
    let with_time = entries.iter().filter_map(|own| Some((*own, own.released?)));
    let mut released = Vec::from_iter(with_time);
    if released.is_empty() {
        return Ok(Vec::new());
    }
    node.clock.next();
    let others = (node.cluster().map(|own| own.raft.oldest_snapshots())).unwrap_or_default();
    let may_be_read = |at: CommitTs| {
        setup.snapshots.any_until(at)
            || others.iter().any(|oldest| match oldest {
                Some(oldest) => *oldest <= at,
                None => !has_aged(node, at, SILENT_NODE_US),
            })
    };
    released.retain(|(entry, at)| {
        let is_full = matches!(cause, Cause::Vacuum(_, options) if options.is_full);
        let default_seconds = match default_keep_seconds(node, entry) {
            seconds if seconds == KEEP_FOREVER || !is_full => seconds,
            _ => 0,
        };
        let ages_us = [
            entry.kept_us(default_seconds),
            keep_cold_us(node, entry, cause),
        ];
        let is_old = (ages_us.into_iter().flatten()).any(|us| has_aged(node, *at, us));
        (is_old || setup.ignores_keep) && !(entry.has_cold_rows() && may_be_read(*at))
    });
    Ok(released.into_iter().map(|(entry, _)| entry).collect())
}

/// Deletes the files of a folder, and then its row unless uploads may still arrive.
async fn delete(
    worker: &Worker,
    entry: &Entry,
    retries: &mut BTreeMap<String, Retry>,
) -> Result<()> {
    let node = &worker.node;
    let is_last =
        entry.is_committed || (entry.released).is_some_and(|at| has_aged(node, at, LATE_UPLOAD_US));
    let (files, location) = (node.file_sets()?, entry.location.clone());
    let remove = move || files.remove(&location);
    let removed = match node.offload.get() {
        Some(pool) => pool.start(node.account(Claimant::Superuser), remove)?.await,
        None => remove(),
    };
    let retry = retries.entry(entry.location.clone()).or_default();
    retry.pause_ns = (retry.pause_ns * 2).clamp(PAUSE_NS.0, PAUSE_NS.1);
    retry.due_ns = worker.runtime.now_ns() + retry.pause_ns;
    removed?;
    if is_last {
        store::delete(worker, FILE_SETS, &entry.key()).await?;
        retries.remove(&entry.location);
    } else if !entry.is_emptied {
        let emptied = Entry {
            is_emptied: true,
            ..entry.clone()
        };
        store::put(worker, FILE_SETS, emptied.to_row()?).await?;
    }
    Counters::add(&node.ledger.deleted, u64::from(!entry.is_emptied));
    Ok(())
}
