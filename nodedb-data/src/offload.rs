//! Moves expressions that are too long for a turn to another thread (law P2).
//!
//! A core attempts each evaluation itself. If that takes too long, the task offloads it
//! ([`nodedb_bridge::offload`]) and polls for the result once a millisecond. The core serves other
//! requests meanwhile.

use std::pin::Pin;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_bridge::expression::{BatchExpression, Rewrite, RowRewrite};
use nodedb_bridge::offload::Offload;
use nodedb_bridge::request::Statement;
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CoreId, Failure, Result, SqlState, budget};

use crate::pace::Budget;

/// Time between two looks for a result, nanoseconds.
pub const POLL_NS: u64 = 1_000_000;

/// The side that takes the reply of a request.
pub trait Requester {
    fn is_cancelled(&self) -> bool;

    /// Whether frames wait for it.
    fn has_backlog(&self) -> bool;

    /// Whether it has waited for a frame since the last call.
    fn probe(&self) -> bool;
}

/// A request on its core, as far as a long computation needs it.
#[derive(Clone, Copy)]
pub struct Task<'a> {
    pub host: &'a dyn Host,
    pub statement: &'a Statement,
    pub requester: &'a dyn Requester,
}

impl Task<'_> {
    /// One value for each row of the batch.
    pub async fn evaluate(
        self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
    ) -> Result<ArrayRef> {
        if batch.num_rows() == 1 && batch.columns().iter().any(is_large) {
            return Box::pin(self.evaluate_large(expression, batch)).await;
        }
        if let Some(values) = budget::attempt(|| expression.evaluate(batch)) {
            return values;
        }
        let (expression, batch) = (expression.clone(), batch.clone());
        Box::pin(self.offload(move || expression.evaluate(&batch))).await?
    }

    /// The outer failure says that the request has ended, the inner one is that of `work`.
    pub async fn offload<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<Result<T>> {
        let Some(offload) = self.host.offload() else {
            return Ok(budget::scope(work));
        };
        let mut job = offload.start(self.statement.account.clone(), work)?;
        loop {
            self.sleep(POLL_NS).await?;
            if let Some(result) = job.try_take() {
                return Ok(result);
            }
        }
    }

    /// Waits, and then fails if the request has ended.
    pub async fn sleep(self, ns: u64) -> Result<()> {
        self.host.sleep_until(self.host.monotonic_ns() + ns).await;
        self.check()
    }

    /// Fails with 57014 when the reader has gone or the statement's time is up.
    pub fn check(self) -> Result<()> {
        if self.requester.is_cancelled() {
            return Err(cancelled());
        }
        match self.statement.deadline_ns {
            Some(ns) if self.host.monotonic_ns() > ns => Err(timed_out()),
            _ => Ok(()),
        }
    }

    /// Frees a large value on another thread.
    pub fn discard(self, value: impl Send + 'static) {
        if let Some(offload) = self.host.offload() {
            offload.discard(value);
        }
    }
}

/// A rewrite with its current and its proposed row.
pub type Pending = (Arc<dyn RowRewrite>, Arc<[u8]>, Option<Box<[u8]>>);

/// Computes the rewrite of one row. The row need not be locked while that is offloaded, so the writer reads it again
/// afterwards, and the result counts only if the row is still the same.
#[derive(Default)]
pub struct Rewriter {
    pending: Option<Pending>,
    known: Option<(Arc<[u8]>, Result<Rewrite>)>,
    has_offloaded: bool,
}

impl Rewriter {
    /// Returns [`Rewrite::Keep`] if it takes too long or involves a large value; see [`Rewriter::is_pending`].
    pub fn rewrite(
        &mut self,
        with: &Arc<dyn RowRewrite>,
        current: &Arc<[u8]>,
        proposed: Option<&[u8]>,
    ) -> Result<Rewrite> {
        if let Some((row, result)) = &self.known
            && row == current
        {
            return result.clone();
        }
        // A rewrite that needs an out-of-line value fails on the stub.
        let is_final = |result: &Result<Rewrite>| match result {
            Ok(Rewrite::Replace(row)) => is_inline(row),
            Ok(_) => true,
            Err(_) => !is_stub(current) && !proposed.is_some_and(is_stub),
        };
        let attempted = budget::attempt(|| with.rewrite(current, proposed));
        attempted.filter(is_final).unwrap_or_else(|| {
            self.pending = Some((with.clone(), current.clone(), proposed.map(Box::from)));
            Ok(Rewrite::Keep)
        })
    }

    /// Whether the last rewrite took too long. What was decided from it does not count.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether a rewrite was offloaded before.
    pub fn has_offloaded(&self) -> bool {
        self.has_offloaded
    }

    /// Takes the pending rewrite, to compute it on another thread.
    pub fn take_pending(&mut self) -> Option<Pending> {
        self.has_offloaded = true;
        self.pending.take()
    }

    /// Notes what was computed from a row. A large result is a stub.
    pub fn resolve(&mut self, current: Arc<[u8]>, result: Result<Rewrite>) {
        self.known = Some((current, result));
    }
}

/// Whether a row is stored as it is.
pub fn is_inline(row: &[u8]) -> bool {
    row.len() <= ROW_BYTES_MAX && !is_stub(row)
}

/// Whether a pass over the array is too long for a turn.
pub fn is_large(array: &ArrayRef) -> bool {
    array.get_buffer_memory_size() > ROW_BYTES_MAX
}

/// The core as its tasks see it.
pub trait Host {
    fn core(&self) -> CoreId;

    fn budget(&self) -> &Budget;

    /// As `TimeSource::monotonic_ns`.
    fn monotonic_ns(&self) -> u64;

    /// CPU time of this thread, nanoseconds.
    fn cpu_ns(&self) -> u64;

    /// Threads for computations that are too long for a turn; there are none in a simulation.
    fn offload(&self) -> Option<&Offload> {
        None
    }

    /// Ends at `at_ns` of [`Host::monotonic_ns`]. Only a host that offloads has to wait.
    fn sleep_until(&self, _at_ns: u64) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(std::future::ready(()))
    }
}

/// What a statement is told whose reader went away.
pub fn cancelled() -> Failure {
    Failure::new(
        SqlState::QueryCanceled,
        "canceling statement due to user request",
    )
}

/// What a statement is told whose time is up.
pub fn timed_out() -> Failure {
    Failure::new(
        SqlState::QueryCanceled,
        "canceling statement due to statement timeout",
    )
}
