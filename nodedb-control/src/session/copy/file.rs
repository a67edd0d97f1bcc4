//! `COPY … TO 'file'`: the server writes a file, on a thread of its own.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::schedule;
use nodedb_expr::catalog::{FileWriter, Files};
use nodedb_query::plans::Prepared;
use nodedb_sql::statement::copy::{CopyTo, CopyValue};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::{mpsc, oneshot};

use crate::session::execution::{Execution, Tag};
use crate::session::{Deadline, Session};

/// Batches that wait to be written.
const WAITING_MAX: usize = 4;

pub(in crate::session) async fn copy_to_file(
    session: &mut Session,
    copy: &CopyTo,
    text: &str,
    path: &str,
    deadline: &Deadline,
) -> Result<Execution> {
    if !session.who().is_superuser {
        let message = "must be superuser to COPY to a file";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("psql's \\copy command writes files of the client."));
    }
    check_format(copy, path)?;
    let files = session.worker.node.files.get().cloned();
    let files = files.ok_or_else(|| Failure::unsupported("COPY to a file on this server"))?;
    let prepared = session.prepare_copy_query(copy, text).await?;
    let write =
        async |session: &mut Session| write(session, &prepared, files, path, deadline).await;
    session.atomically(prepared.acts(), deadline, write).await
}

/// Runs the query, and returns when the file with its rows is durable.
async fn write(
    session: &mut Session,
    query: &Rc<Prepared>,
    files: Arc<dyn Files>,
    path: &str,
    deadline: &Deadline,
) -> Result<Execution> {
    let parameters = Arc::default();
    let run = session.run_counted(query, &parameters, deadline.clone());
    let mut execution = run.await?;
    let columns = execution.columns.clone().unwrap_or_else(|| [].into());
    let is_remote = path.starts_with("s3://");
    let (path, made) = (path.to_owned(), columns.clone());
    let file = File::write(move || files.create(&path, &made))?;
    // The thread may wait for an object store.
    match deadline
        .guard(file.write_all(&mut execution))
        .await
        .flatten()
    {
        Ok(rows) => {
            deadline.guard(file.finish()).await??;
            Ok(Execution::done(Tag::Changed("COPY", rows)))
        }
        Err(failure) => {
            // An unfinished upload is not visible, so its end need not be awaited.
            if !is_remote {
                file.give_up().await;
            }
            Err(failure)
        }
    }
}

/// Parquet is written, or NumPy's format if the name ends in `.npy`. For text formats, clients use `COPY … TO STDOUT`.
fn check_format(copy: &CopyTo, path: &str) -> Result<()> {
    let path = path.to_lowercase();
    let own = if path.ends_with(".npy") {
        "npy"
    } else {
        "parquet"
    };
    let mut is_known = path.ends_with(&format!(".{own}"));
    for (name, value) in &copy.options {
        match (&**name, value) {
            ("format", CopyValue::Text(format)) => is_known = format == own,
            _ => {
                let message = format!("the option \"{name}\" of COPY to a file");
                return Err(Failure::unsupported(message));
            }
        }
    }
    if is_known {
        Ok(())
    } else {
        Err(
            Failure::unsupported("COPY to a server file in a format other than Parquet or .npy")
                .with_hint("psql's \\copy command and COPY … TO STDOUT give text and CSV."),
        )
    }
}

/// A file that is being written.
struct File {
    /// `None` ends it. Without that the file is given up.
    batches: mpsc::Sender<Option<RecordBatch>>,
    outcome: oneshot::Receiver<Result<()>>,
}

impl File {
    fn write(
        create: impl FnOnce() -> Result<Box<dyn FileWriter>> + Send + 'static,
    ) -> Result<File> {
        let (batches, mut waiting) = mpsc::channel::<Option<RecordBatch>>(WAITING_MAX);
        let (done, outcome) = oneshot::channel();
        let run = move || {
            schedule::low_priority();
            let write = || {
                let mut file = create()?;
                while let Some(next) = waiting.blocking_recv() {
                    match next {
                        Some(batch) => file.write(&batch)?,
                        None => return file.finish(),
                    }
                }
                // The statement has ended before its rows did.
                Ok(())
            };
            // The statement may have ended.
            let _ = done.send(write());
        };
        let thread = std::thread::Builder::new().name("ndb-file".to_owned());
        thread.spawn(run).map_err(|error| {
            let message = format!("could not start a thread to write the file: {error}");
            Failure::new(SqlState::InsufficientResources, message)
        })?;
        Ok(File { batches, outcome })
    }

    /// Gives the number of rows.
    async fn write_all(&self, execution: &mut Execution) -> Result<u64> {
        let mut rows = 0;
        while let Some(batch) = execution.next().await? {
            rows += batch.num_rows() as u64;
            if self.batches.send(Some(batch)).await.is_err() {
                // Why, the outcome says.
                break;
            }
        }
        Ok(rows)
    }

    /// Returns when nothing is left of it.
    async fn give_up(self) {
        drop(self.batches);
        let _ = self.outcome.await;
    }

    async fn finish(self) -> Result<()> {
        // Where the thread has ended, its outcome says why.
        let _ = self.batches.send(None).await;
        let outcome = self.outcome.await;
        outcome
            .map_err(|_| Failure::internal("the thread that writes the file ended unexpectedly"))?
    }
}
