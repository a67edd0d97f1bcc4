//! Moves expressions that are too long for a turn to another thread (law P2).
//!
//! A core attempts each evaluation itself. If that takes too long, the task offloads it
//! ([`nodedb_bridge::offload`]) and polls for the result once a millisecond. The core serves other
//! requests meanwhile. An expression that was slow is offloaded at once for its next batches ([`SlowExpressions`]).

use std::cell::RefCell;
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

/// How often a task checks whether the work that it handed to another thread has finished, in nanoseconds.
pub const POLL_NS: u64 = 1_000_000;
/// The most batches of a slow expression that are offloaded between two attempts.
const SKIPPED_ATTEMPTS_MAX: u32 = 32;
/// The most slow expressions that a query remembers.
const SLOW_EXPRESSIONS_MAX: usize = 16;

/// The receiver of a core's reply, as a task on the core sees it. The task can ask whether the receiver is keeping up
/// with the reply.
pub trait Requester {
    fn is_cancelled(&self) -> bool;

    /// Whether the requester has reply frames that it has not read yet.
    fn has_backlog(&self) -> bool;

    /// Whether the requester is idle: it has waited for a reply frame since the last call. A task uses this to decide how
    /// long to keep waiting for free memory.
    fn probe(&self) -> bool;
}

/// The context of a long computation on a core. It is used to offload work and to check for cancellation.
#[derive(Clone, Copy)]
pub struct Task<'a> {
    pub host: &'a dyn Host,
    pub statement: &'a Statement,
    pub requester: &'a dyn Requester,
}

/// The expressions of a query whose last attempt was abandoned, which wastes a turn.
///
/// Their next batches are offloaded without an attempt. One slow batch says little, and waiting for another thread is slow
/// too. So the number of such batches begins at one, and doubles with each attempt that fails again.
#[derive(Default)]
pub struct SlowExpressions(RefCell<Vec<Slow>>);

struct Slow {
    /// The address of the expression.
    address: usize,
    /// The attempts to skip since the last one, and how many of them are left.
    skipped: u32,
    left: u32,
}

impl SlowExpressions {
    /// Runs `attempt`, which returns `None` if it was abandoned, unless the expression at `address` was slow recently.
    fn attempt<T>(&self, address: usize, attempt: impl FnOnce() -> Option<T>) -> Option<T> {
        let mut all = self.0.borrow_mut();
        let known = all.iter().position(|slow| slow.address == address);
        if let Some(at) = known.filter(|at| all[*at].left > 0) {
            all[at].left -= 1;
            return None;
        }
        let before = known.map_or(0, |at| all.swap_remove(at).skipped);
        let result = attempt();
        if result.is_none() && all.len() < SLOW_EXPRESSIONS_MAX {
            let skipped = (2 * before).clamp(1, SKIPPED_ATTEMPTS_MAX);
            all.push(Slow {
                address,
                skipped,
                left: skipped,
            });
        }
        result
    }
}

impl Task<'_> {
    /// Evaluates an expression for each row of the batch, on another thread if that takes too long for a turn.
    pub async fn evaluate(
        self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
    ) -> Result<ArrayRef> {
        self.evaluate_next(expression, batch, &SlowExpressions::default())
            .await
    }

    /// Evaluates like [`Task::evaluate`], for one of many batches. `slow` has what the earlier ones have shown.
    pub async fn evaluate_next(
        self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
        slow: &SlowExpressions,
    ) -> Result<ArrayRef> {
        if batch.num_rows() == 1 && batch.columns().iter().any(is_large) {
            return Box::pin(self.evaluate_large(expression, batch)).await;
        }
        let address = Arc::as_ptr(expression).cast::<()>().addr();
        if let Some(values) =
            slow.attempt(address, || budget::attempt(|| expression.evaluate(batch)))
        {
            return values;
        }
        let (expression, batch) = (expression.clone(), batch.clone());
        Box::pin(self.offload(move || expression.evaluate(&batch))).await?
    }

    /// Runs `work` on another thread and waits for its result.
    ///
    /// The inner `Result` comes from `work`. An outer error means that the request has ended, for example by a timeout.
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

    /// Sleeps for `ns` nanoseconds, and then fails if the request was cancelled or has timed out.
    pub async fn sleep(self, ns: u64) -> Result<()> {
        self.host.sleep_until(self.host.monotonic_ns() + ns).await;
        self.check()
    }

    /// Fails with 57014 if the requester has stopped reading the reply, or if the statement has timed out.
    pub fn check(self) -> Result<()> {
        if self.requester.is_cancelled() {
            return Err(cancelled());
        }
        match self.statement.deadline_ns {
            Some(ns) if self.host.monotonic_ns() > ns => Err(timed_out()),
            _ => Ok(()),
        }
    }

    /// Drops `value` on another thread, so that freeing a lot of memory does not stall the core.
    pub fn discard(self, value: impl Send + 'static) {
        if let Some(offload) = self.host.offload() {
            offload.discard(value);
        }
    }
}

/// A slow row update that is waiting to be computed on another thread.
///
/// The fields are the [`RowRewrite`], the current row and, for an upsert, the proposed row.
pub type Pending = (Arc<dyn RowRewrite>, Arc<[u8]>, Option<Box<[u8]>>);

/// Computes the new version of a row for a write, and moves slow computations to another thread.
///
/// The row need not stay locked while the other thread works. Afterwards the writer reads the row again, and uses the
/// result only if the row is unchanged.
#[derive(Default)]
pub struct Rewriter {
    pending: Option<Pending>,
    known: Option<(Arc<[u8]>, Result<Rewrite>)>,
    has_offloaded: bool,
}

impl Rewriter {
    /// Applies the update `with` to the row `current`. For an upsert, `proposed` is the row that was to be inserted.
    ///
    /// An update that is slow or involves a large value is not computed here. The call then returns [`Rewrite::Keep`] as a
    /// placeholder, [`Rewriter::is_pending`] becomes true, and the caller must run the update on another thread.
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

    /// Whether the last computation of a new row version took too long and must move to another thread. If so, its result
    /// was only a placeholder, and the caller must discard any decision based on it.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether this rewriter has already moved the computation of a new row version to another thread.
    pub fn has_offloaded(&self) -> bool {
        self.has_offloaded
    }

    /// Takes the pending computation of a new row version, so that the caller can run it on another thread.
    pub fn take_pending(&mut self) -> Option<Pending> {
        self.has_offloaded = true;
        self.pending.take()
    }

    /// Saves the result of a row update that was computed on another thread. `current` is the row before the update.
    ///
    /// If the new row is large, its long values must already be stored out of line.
    pub fn resolve(&mut self, current: Arc<[u8]>, result: Result<Rewrite>) {
        self.known = Some((current, result));
    }
}

/// Whether a row is stored inline: it is within the size limit and has no out-of-line values.
pub fn is_inline(row: &[u8]) -> bool {
    row.len() <= ROW_BYTES_MAX && !is_stub(row)
}

/// Whether an Arrow array uses more than `ROW_BYTES_MAX` bytes of memory, which is too much for a core to process in
/// one turn.
pub fn is_large(array: &ArrayRef) -> bool {
    array.get_buffer_memory_size() > ROW_BYTES_MAX
}

/// The services that a core provides to its tasks, such as clocks and threads for offloading.
pub trait Host {
    fn core(&self) -> CoreId;

    fn budget(&self) -> &Budget;

    /// The monotonic clock in nanoseconds, as in `TimeSource::monotonic_ns`.
    fn monotonic_ns(&self) -> u64;

    /// The CPU time of this thread, in nanoseconds.
    fn cpu_ns(&self) -> u64;

    /// Returns the thread pool for slow computations, or `None` in a simulation.
    fn offload(&self) -> Option<&Offload> {
        None
    }

    /// Sleeps until [`Host::monotonic_ns`] reaches `at_ns`. Tasks use it to wait for work on other threads, so an
    /// implementation without such threads may return at once.
    fn sleep_until(&self, _at_ns: u64) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(std::future::ready(()))
    }
}

/// Creates the 57014 error for a statement that is cancelled because nobody reads its reply any more.
pub fn cancelled() -> Failure {
    Failure::new(
        SqlState::QueryCanceled,
        "canceling statement due to user request",
    )
}

/// Creates the 57014 error for a statement that has timed out.
pub fn timed_out() -> Failure {
    Failure::new(
        SqlState::QueryCanceled,
        "canceling statement due to statement timeout",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_expression_is_attempted_ever_more_rarely() {
        let slow = SlowExpressions::default();
        let attempted = |address: usize, batches: usize, result: Option<()>| {
            let mut all = Vec::new();
            for batch in 0..batches {
                slow.attempt(address, || {
                    all.push(batch);
                    result
                });
            }
            all
        };
        assert_eq!(attempted(1, 103, None), [0, 2, 5, 10, 19, 36, 69, 102]);
        assert_eq!(attempted(2, 3, Some(())), [0, 1, 2]);
        // One quick batch ends the pauses.
        assert_eq!(attempted(1, 35, Some(())), [32, 33, 34]);
        assert_eq!(attempted(1, 3, None), [0, 2]);
    }
}
