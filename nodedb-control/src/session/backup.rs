//! `BACKUP TO 'directory or URL'`. A separate thread makes the backup (`port::Backups`), and the session waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::oneshot;
use nodedb_bridge::port::BackupReport;
use nodedb_bridge::request::Op;
use nodedb_bridge::schedule;
use nodedb_expr::catalog::ResultColumn;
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
