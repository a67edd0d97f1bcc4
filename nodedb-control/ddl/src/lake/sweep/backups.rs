//! The backups that the sweep asks before it deletes cold rows of a tablespace without the option `keep`.
//!
//! Each location of `BACKUP TO` has a row of `sys.counters`. Its name has the first moment that the backup can restore and the
//! location, and its value is the last moment. A folder that has gone holds nothing any more. A bucket is taken to exist.

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use nodedb_bridge::budget::share::Claimant;
use nodedb_transaction::catalog::file_set::{BACKUP_PREFIX, Entry};
use nodedb_transaction::catalog::system::{COUNTERS, integer, text};
use nodedb_transaction::node::{Node, Worker, forks};
use nodedb_transaction::persist::store;
use nodedb_types::{Result, Value};

/// The times of backups are rounded to milliseconds.
const ROUNDING_US: i64 = 1000;

struct Backup {
    location: String,
    /// The first and the last moment that it can restore, in microseconds since 1970.
    period: (i64, i64),
}

impl Backup {
    fn key(&self) -> Value {
        Value::Text(format!(
            "{BACKUP_PREFIX}{} {}",
            self.period.0, self.location
        ))
    }

    fn may_name(&self, node: &Node, entry: &Entry) -> bool {
        let (times, (first_us, last_us)) = (node.clock.wall_times(), self.period);
        times.unix_us(entry.begun) <= last_us + ROUNDING_US
            && (entry.released).is_none_or(|at| first_us - ROUNDING_US <= times.unix_us(at))
    }

    /// Blocks. A folder that cannot be read counts as present.
    fn is_gone(&self) -> bool {
        !self.location.contains("://")
            && matches!(Path::new(&self.location).try_exists(), Ok(false))
    }
}

async fn read(worker: &Worker) -> Result<Vec<Backup>> {
    let mut all = Vec::new();
    for row in store::scan(worker, COUNTERS).await? {
        let name = text(&row[0])?.strip_prefix(BACKUP_PREFIX);
        if let Some((first, location)) = name.and_then(|own| own.split_once(' '))
            && let Ok(first_us) = first.parse()
        {
            let (location, period) = (location.to_owned(), (first_us, integer(&row[1])?));
            all.push(Backup { location, period });
        }
    }
    Ok(all)
}

/// Returns the stored backups that still exist, and deletes the rows of those that are gone and name none of `entries`.
async fn existing(worker: &Worker, entries: &[&Entry]) -> Result<Vec<Backup>> {
    let (node, all) = (&worker.node, read(worker).await?);
    let divide = move || Ok(all.into_iter().partition::<Vec<_>, _>(Backup::is_gone));
    let (gone, existing) = match node.offload.get() {
        Some(pool) => pool.start(node.account(Claimant::Superuser), divide)?.await,
        None => divide(),
    }?;
    // A disk may be mounted again before the files are due.
    let is_needless = |own: &&Backup| !entries.iter().any(|entry| own.may_name(node, entry));
    for backup in gone.iter().filter(is_needless) {
        store::delete(worker, COUNTERS, &backup.key()).await?;
    }
    Ok(existing)
}

/// Stores the backups that were made since the last call. `entries` is the whole ledger.
pub(super) async fn note(worker: &Worker, entries: &[Entry]) -> Result<()> {
    let news = &worker.node.monitor.backups;
    let entries = Vec::from_iter(entries.iter().filter(|own| own.has_cold_rows()));
    if !news.has_news.swap(false, SeqCst) || entries.is_empty() {
        return Ok(());
    }
    let row = |(location, period): (String, (i64, i64))| {
        vec![Backup { location, period }.key(), Value::Int8(period.1)]
    };
    let rows = Vec::from_iter(news.periods().into_iter().map(row));
    let stored = store::put_all(worker, COUNTERS, &rows).await;
    stored.inspect_err(|_| news.has_news.store(true, SeqCst))?;
    existing(worker, &entries).await.map(drop)
}

/// Whether the default decides how long the files of a folder stay.
pub(super) fn has_default(entry: &Entry) -> bool {
    entry.has_cold_rows() && entry.keep_seconds.is_none()
}

/// Removes from `due` the folders with the default `keep` that an existing backup may name. `all` is the whole ledger.
pub(super) async fn keep_named(
    worker: &Worker,
    all: &[Entry],
    due: &mut Vec<&Entry>,
) -> Result<()> {
    if due.iter().any(|own| has_default(own)) {
        let backups = existing(worker, &Vec::from_iter(all)).await?;
        let is_named = |entry: &Entry| backups.iter().any(|own| own.may_name(&worker.node, entry));
        due.retain(|entry| !has_default(entry) || !is_named(entry));
    }
    Ok(())
}

/// Whether no backup, archive or fork can have been made of a folder's table.
pub(super) fn is_uncopied(node: &Node, entry: &Entry) -> bool {
    let stored_us = (node.backups.get()).map_or(0, |own| own.status().stored_ms as i64 * 1000);
    let has_archive = (node.ledger.setup.get()).is_none_or(|own| (own.archive_keep)().is_some());
    stored_us + ROUNDING_US < node.clock.wall_times().unix_us(entry.begun)
        && !has_archive
        && node.cluster().is_none_or(|own| own.raft.nodes().len() == 1)
        && forks::list(&node.monitor).is_empty()
}
