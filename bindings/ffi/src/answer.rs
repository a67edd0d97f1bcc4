//! The answer to one request, between the task that receives it and the thread that reads it.
//!
//! The task stays at most [`BATCHES_MAX`] ahead of the reader, unless that waits for the end. Every answer gets an
//! outcome, also when its task is aborted ([`Unfinished`]).

use std::collections::VecDeque;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use arrow::array::{Array, ArrayRef, RecordBatch};
use nodedb_client::{Notice, Rows};
use nodedb_types::wire::Done;
use nodedb_types::{DataType, Failure, Result, SqlState};
use tokio::sync::Notify;

use crate::{closed, lock};

/// Batches that wait for their reader.
const BATCHES_MAX: usize = 2;
/// The largest batch of a restricted session, bytes. A batch of several rows has about half of that at most. The server's budgets
/// do not count what the library holds.
const RESTRICTED_BATCH_BYTES_MAX: usize = 8 << 20;
/// The pause after which a cancel is sent again.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);

pub type Columns = Arc<[(String, DataType)]>;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Until {
    /// Wait until a batch is available or the request has ended.
    #[default]
    Rows,
    /// Wait until the request has ended. All its rows are buffered meanwhile.
    End,
}

pub struct Answer {
    state: Mutex<State>,
    arrived: Condvar,
    /// There may be room for a batch.
    taken: Notify,
    cancelled: Notify,
    notifier: Arc<Notifier>,
    /// Whether the request comes from code that is not trusted, so that the size of a row is limited.
    pub is_restricted: bool,
}

#[derive(Default)]
pub struct State {
    pub columns: Columns,
    pub outcome: Option<Result<Done>>,
    pub notices: Vec<Notice>,
    batches: VecDeque<RecordBatch>,
    /// What the reader has last waited for.
    until: Until,
    is_cancelled: bool,
    /// Nobody will read it.
    is_abandoned: bool,
    /// The reader has seen the outcome.
    is_read: bool,
}

/// A guard that ensures that every request gets an outcome. If the guard is dropped before `finish` is called, the request
/// fails with a "connection closed" error.
pub struct Unfinished(pub Arc<Answer>);

impl Unfinished {
    pub fn finish(self, outcome: Result<Done>) {
        self.0.state().outcome = Some(outcome);
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.0.state().outcome.get_or_insert_with(|| Err(closed()));
        self.0.announce();
    }
}

impl Answer {
    pub fn new(notifier: Arc<Notifier>, is_restricted: bool) -> Answer {
        Answer {
            state: Mutex::default(),
            arrived: Condvar::new(),
            taken: Notify::new(),
            cancelled: Notify::new(),
            notifier,
            is_restricted,
        }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn announce(&self) {
        self.arrived.notify_all();
        self.notifier.notify();
    }

    /// Whether the answer is still being read. While it is, the connection cannot take another request.
    pub fn is_in_use(&self) -> bool {
        let state = self.state();
        !state.is_read && !state.is_abandoned
    }

    /// Fails with 57014 if the request was cancelled before it was sent.
    pub fn check_wanted(&self) -> Result<()> {
        let message = "canceling statement due to user request";
        if self.state().is_cancelled {
            Err(Failure::new(SqlState::QueryCanceled, message))
        } else {
            Ok(())
        }
    }

    /// Cancels the request. Rows in flight are still kept, because the request may finish before the server sees the
    /// cancellation.
    pub fn cancel(&self) {
        self.state().is_cancelled = true;
        self.cancelled.notify_one();
    }

    /// Cancels the request and discards its rows.
    pub fn abandon(&self) {
        let mut state = self.state();
        state.is_abandoned = true;
        state.batches.clear();
        drop(state);
        self.cancel();
        self.taken.notify_one();
    }

    /// Receives the server's rows into this answer until the request ends, and returns the request's outcome.
    pub async fn fill(&self, mut rows: Rows) -> Result<Done> {
        let canceller = rows.canceller();
        let cancelling = async {
            self.cancelled.notified().await;
            loop {
                canceller.cancel();
                // reason: a statement that is just beginning can miss a cancel.
                tokio::time::sleep(CANCEL_PAUSE).await;
            }
        };
        let outcome = tokio::select! {
            outcome = self.receive(&mut rows) => outcome,
            never = cancelling => never,
        };
        self.state().notices = rows.notices().to_vec();
        outcome
    }

    async fn receive(&self, rows: &mut Rows) -> Result<Done> {
        let columns = rows.columns().await?;
        self.state().columns = columns;
        while let Some(batch) = rows.next_batch().await? {
            if self.is_restricted && batch_bytes(&batch) > RESTRICTED_BATCH_BYTES_MAX {
                return Err(row_too_large());
            }
            self.put(batch);
            while self.is_full() {
                self.taken.notified().await;
            }
        }
        Ok(rows.done().cloned().unwrap_or_default())
    }

    fn put(&self, batch: RecordBatch) {
        let mut state = self.state();
        if state.is_abandoned || batch.num_rows() == 0 {
            return;
        }
        state.batches.push_back(batch);
        // A reader that waits for the end is woken only once.
        let is_awaited = state.until == Until::Rows;
        drop(state);
        if is_awaited {
            self.announce();
        }
    }

    fn is_full(&self) -> bool {
        let state = self.state();
        state.batches.len() >= BATCHES_MAX && state.until == Until::Rows
    }

    /// Waits for rows or for the end of the request. Returns false on timeout, and the request's error if it has failed.
    /// With [`Until::Rows`], the error is returned only after all rows have been taken.
    pub fn wait(&self, until: Until, timeout: Option<Duration>) -> Result<bool> {
        Ok(self.ready(until, timeout)?.is_some())
    }

    /// Waits for the next batch; `None` at the end.
    pub fn take(&self) -> Result<Option<RecordBatch>> {
        let state = self.ready(Until::Rows, None)?;
        let batch = state.and_then(|mut state| state.batches.pop_front());
        self.taken.notify_one();
        Ok(batch)
    }

    fn ready(
        &self,
        until: Until,
        timeout: Option<Duration>,
    ) -> Result<Option<MutexGuard<'_, State>>> {
        let mut state = self.state();
        if std::mem::replace(&mut state.until, until) != until {
            self.taken.notify_one();
        }
        let has_rows = |state: &State| until == Until::Rows && !state.batches.is_empty();
        let is_pending = |state: &mut State| state.outcome.is_none() && !has_rows(state);
        let mut state = match timeout {
            None => {
                (self.arrived.wait_while(state, is_pending)).unwrap_or_else(PoisonError::into_inner)
            }
            Some(timeout) => {
                let waited = self.arrived.wait_timeout_while(state, timeout, is_pending);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
        };
        if is_pending(&mut state) {
            return Ok(None);
        }
        if !has_rows(&state) {
            state.is_read = true;
            if let Some(Err(failure)) = &state.outcome {
                return Err(failure.clone());
            }
        }
        Ok(Some(state))
    }
}

/// The columns of a received batch share one buffer, so only the part that each uses is counted.
fn batch_bytes(batch: &RecordBatch) -> usize {
    let bytes = |column: &ArrayRef| {
        let used = column.to_data().get_slice_memory_size();
        used.unwrap_or_else(|_| column.get_buffer_memory_size())
    };
    batch.columns().iter().map(bytes).sum()
}

pub fn row_too_large() -> Failure {
    let message = "a row of the result is too large for a restricted session";
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_detail("What the statement has written may have been committed.")
        .with_hint("Read a large value in parts, with substring.")
}

/// A socket to which a byte is written whenever a request makes progress, so that an event loop can wait on it.
#[derive(Default)]
pub struct Notifier(pub OnceLock<UnixStream>);

impl Notifier {
    pub fn notify(&self) {
        if let Some(socket) = self.0.get() {
            // If it is full, it is readable already. If it is closed, nobody waits.
            let _ = (&*socket).write(&[0]);
        }
    }
}
