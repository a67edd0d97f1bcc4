//! `BACKUP TO 'directory or URL'`. A separate thread makes the backup (`port::Backups`), and the session waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::oneshot;
use nodedb_bridge::port::BackupReport;
use nodedb_bridge::request::Op;
use nodedb_bridge::schedule;
use nodedb_expr::catalog::ResultColumn;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::Session;
use super::execution::{Execution, Tag};
use super::utility::{columns, rows};

/// Tells the thread that copies when nobody waits for it any more.
struct Wanted(Arc<AtomicBool>);

impl Drop for Wanted {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) fn backup_columns() -> Arc<[ResultColumn]> {
    columns(&[
        ("commit_ts", DataType::Int8),
        ("until", DataType::TimestampTz),
        ("since", DataType::TimestampTz),
        ("copied_bytes", DataType::Int8),
        ("bytes", DataType::Int8),
    ])
}

/// Runs `BACKUP TO`.
pub(super) async fn backup(
    session: &Session,
    directory: &str,
    deadline: &Deadline,
) -> Result<Execution> {
    let report = deadline.guard(make_backup(session, directory)).await??;
    check_cold_files(session, deadline).await?;
    let (until, copied_bytes) = (report.until.0, report.copied_bytes);
    tracing::info!(directory, until, copied_bytes, "a backup is complete");
    let moment = |unix_ms: u64| Value::TimestampTz(unix_ms as i64 * 1000);
    let values = vec![
        Value::Int8(report.until.0 as i64),
        moment(report.until_ms),
        moment(report.since_ms),
        Value::Int8(report.copied_bytes as i64),
        Value::Int8(report.bytes as i64),
    ];
    let columns = backup_columns();
    let batches = rows(&columns, vec![values])?;
    Ok(Execution::ready(columns, Tag::Plain("BACKUP"), batches))
}

/// A backup names the files of cold tables, and does not copy them. Fails if one is missing or has another size.
async fn check_cold_files(session: &Session, deadline: &Deadline) -> Result<()> {
    let worker = &session.worker;
    for catalog in worker.node.catalogs.snapshots() {
        for table in catalog.all_collections() {
            let Some(cold) = &table.properties.cold else {
                continue;
            };
            let (files, set) = (worker.node.file_sets()?, cold.set.clone());
            let Err(failure) = offload(worker, deadline, move || files.check(&set, false)).await
            else {
                continue;
            };
            // The table may have been dropped or moved meanwhile, and its files deleted.
            let now = worker.node.catalogs.get(catalog.database_id());
            let now = now.and_then(|own| own.load().collection_by_id(table.id).cloned());
            if now.is_some_and(|own| own.properties.cold.as_ref() == Some(cold)) {
                let (name, database) = (shown(&table.name), &catalog.database().name);
                return Err(failure.with_detail(format!(
                    "The backup was written, but it cannot restore the cold table {name} of database {database} without its files."
                )));
            }
        }
    }
    Ok(())
}

async fn make_backup(session: &Session, directory: &str) -> Result<BackupReport> {
    let backups = session.worker.node.backups.get().cloned();
    let backups = backups.ok_or_else(|| Failure::unsupported("a backup of this node"))?;
    let wanted = Wanted(Arc::default());
    let (target, cancelled) = (directory.to_owned(), wanted.0.clone());
    aside(move || backups.make(&target, cancelled)).await?
}

pub(super) async fn ask_all(
    session: &Session,
    deadline: &Deadline,
    op: impl FnMut(nodedb_types::CoreId) -> Op,
) -> Result<()> {
    let (statement, _guard) = session.statement_context([].into(), deadline).snapshot();
    let dispatcher = &session.worker.dispatcher;
    let readers = dispatcher.broadcast(&statement, op).await;
    dispatcher.all_done(readers).await
}

/// Does blocking work on a thread of its own, which leaves the processors to others.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    let (tx, rx) = oneshot::channel();
    let run = move || {
        schedule::low_priority();
        // The caller may have been dropped.
        let _ = tx.send(work());
    };
    let thread = std::thread::Builder::new().name("ndb-backup".to_owned());
    thread.spawn(run).map_err(|error| {
        let message = format!("could not start a thread for the backup: {error}");
        Failure::new(SqlState::InsufficientResources, message)
    })?;
    rx.await
        .map_err(|_| Failure::internal("the backup thread ended unexpectedly"))
}
