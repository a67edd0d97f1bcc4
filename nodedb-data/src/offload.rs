//! Moves expressions that are too long for a turn to another thread (law P2).
//!
//! A core attempts each evaluation itself. If that takes too long, the task offloads it
//! ([`nodedb_bridge::offload`]) and polls for the result once a millisecond. The core serves other
//! requests meanwhile.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use nodedb_bridge::expression::{BatchExpression, Rewrite, RowRewrite};
use nodedb_bridge::request::Statement;
use nodedb_types::{Result, budget};

use crate::core::reply::{cancelled, timed_out};
use crate::set::Host;

/// Time between two looks for a result, nanoseconds.
const POLL_NS: u64 = 1_000_000;

/// A request on its core, as far as a long computation needs it.
#[derive(Clone, Copy)]
pub struct Task<'a> {
    pub host: &'a dyn Host,
    pub statement: &'a Statement,
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl Task<'_> {
    /// One value for each row of the batch.
    pub async fn evaluate(
        self,
        expression: &Arc<dyn BatchExpression>,
        batch: &RecordBatch,
    ) -> Result<ArrayRef> {
        if let Some(values) = budget::attempt(|| expression.evaluate(batch)) {
            return values;
        }
        let (expression, batch) = (expression.clone(), batch.clone());
        Box::pin(self.offload(move || expression.evaluate(&batch))).await?
    }

    /// The outer failure says that the request has ended, the inner one is that of `work`.
    async fn offload<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<Result<T>> {
        let Some(offload) = self.host.offload() else {
            return Ok(budget::scope(work));
        };
        let mut job = offload.start(self.statement.account.clone(), work)?;
        loop {
            let next_ns = self.host.monotonic_ns() + POLL_NS;
            self.host.sleep_until(next_ns).await;
            if (self.is_cancelled)() {
                return Err(cancelled());
            }
            if self.statement.deadline_ns.is_some_and(|ns| next_ns > ns) {
                return Err(timed_out());
            }
            if let Some(result) = job.try_take() {
                return Ok(result);
            }
        }
    }
}

/// A rewrite with its current and its proposed row.
type Pending = (Arc<dyn RowRewrite>, Arc<[u8]>, Option<Box<[u8]>>);

/// Computes the rewrite of one row. The row need not be locked while that is offloaded, so the writer reads it again
/// afterwards, and the result counts only if the row is still the same.
#[derive(Default)]
pub struct Rewriter {
    pending: Option<Pending>,
    known: Option<(Arc<[u8]>, Result<Rewrite>)>,
}

impl Rewriter {
    /// Returns [`Rewrite::Keep`] if it takes too long; see [`Rewriter::is_pending`].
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
        budget::attempt(|| with.rewrite(current, proposed)).unwrap_or_else(|| {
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
        self.known.is_some()
    }

    /// Computes the pending rewrite on another thread.
    pub async fn resolve(&mut self, task: Task<'_>) -> Result<()> {
        let Some((with, current, proposed)) = self.pending.take() else {
            return Ok(());
        };
        let row = current.clone();
        let work = move || with.rewrite(&row, proposed.as_deref());
        self.known = Some((current, Box::pin(task.offload(work)).await?));
        Ok(())
    }
}
