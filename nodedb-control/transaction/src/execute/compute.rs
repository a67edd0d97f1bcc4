//! Evaluates expressions over rows without stalling the worker (P5).
//!
//! Each step is attempted on the worker. A step that turns out to be long is repeated on another thread
//! ([`nodedb_bridge::offload`]), where a cancel request or the deadline stops it.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_planner::plan::trigger::PlannedTrigger;
use nodedb_planner::plan::{Cost, Projection};
use nodedb_types::limits::{SCOPE_FREE_BYTES, TURN_TARGET_US};
use nodedb_types::{Result, Value, budget};

use crate::node::Worker;
use crate::node::cancel::Deadline;
use crate::transaction::StatementContext;

/// Runs `work` on another thread. The work is stopped if the statement is cancelled or times out.
pub async fn offload<T: Send + 'static>(
    worker: &Worker,
    deadline: &Deadline,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    deadline.check()?;
    match worker.node.offload.get() {
        Some(offload) => {
            let job = offload.start(deadline.account(&worker.node), work)?;
            deadline.guard(job).await?
        }
        None => budget::scope(work),
    }
}

/// Whether a batch is a single row whose values are so large that even copying them would stall the worker.
pub fn is_large(batch: &RecordBatch) -> bool {
    batch.num_rows() == 1 && batch.get_array_memory_size() > SCOPE_FREE_BYTES
}

/// Returns the cost estimate for a computation step. This is `cost` unless `is_large` is set. For large input it is a cost
/// that sends the step straight to another thread, without trying it on the worker.
pub(crate) fn cost_if(is_large: bool, cost: Cost) -> Cost {
    if is_large {
        Cost::UnknownWithEffects
    } else {
        cost
    }
}

/// Evaluates expressions over the rows of one statement, and offloads long steps to another thread.
#[derive(Clone)]
pub struct Computer {
    worker: Rc<Worker>,
    deadline: Deadline,
}

impl StatementContext {
    /// Creates a memory account, which tracks the bytes that a part of this statement holds. The bytes count against the
    /// memory limit of the role that runs the statement.
    pub fn account(&self) -> Arc<MemoryAccount> {
        self.deadline.account(&self.worker.node)
    }

    pub fn computer(&self) -> Computer {
        Computer {
            worker: self.worker.clone(),
            deadline: self.deadline.clone(),
        }
    }
}

impl Computer {
    pub fn new(worker: Rc<Worker>, deadline: Deadline) -> Computer {
        Computer { worker, deadline }
    }

    /// Tries to run `work` on this worker thread. Returns `None` if the work took too long, or if `cost` marks it as
    /// possibly slow with side effects. The caller must then [`offload`] the work. May yield, so that a series of calls
    /// does not starve the worker's other tasks.
    pub async fn attempt<T>(
        &self,
        cost: Cost,
        work: impl FnOnce() -> Result<T>,
    ) -> Option<Result<T>> {
        let (runtime, computed_ns) = (&self.worker.runtime, &self.worker.computed_ns);
        match cost {
            Cost::Small => return Some(budget::scope(work)),
            Cost::UnknownWithEffects => return None,
            Cost::Unknown => {}
        }
        let from_ns = runtime.now_ns();
        let done = budget::attempt(work);
        computed_ns.update(|ns| ns + (runtime.now_ns() - from_ns));
        if computed_ns.get() > TURN_TARGET_US * 1000 {
            computed_ns.set(0);
            if let Err(failure) = self.deadline.yield_now().await {
                return Some(Err(failure));
            }
        }
        done
    }

    /// Like [`Computer::run`], but avoids copying the input of a short computation. `work` may borrow its input, and is
    /// tried on this worker thread. If another thread is needed, `owned` builds an equivalent closure that owns its input.
    pub async fn run_or<T: Send + 'static, W: FnOnce() -> Result<T> + Send + 'static>(
        &self,
        cost: Cost,
        work: impl FnOnce() -> Result<T>,
        owned: impl FnOnce() -> W,
    ) -> Result<T> {
        match self.attempt(cost, work).await {
            Some(done) => done,
            None => Box::pin(offload(&self.worker, &self.deadline, owned())).await,
        }
    }

    /// Whether a trigger's `WHEN` condition is true for the `OLD` and `NEW` rows. Also true if it has no such condition.
    pub async fn fires(
        &self,
        trigger: &PlannedTrigger,
        old: Option<&[Value]>,
        new: Option<&[Value]>,
    ) -> Result<bool> {
        let Some(cost) = trigger.cost_of_condition() else {
            return Ok(true);
        };
        let owned = || {
            let (trigger, old, new) = (trigger.clone(), old.map(Vec::from), new.map(Vec::from));
            move || trigger.applies(old.as_deref(), new.as_deref())
        };
        self.run_or(cost, || trigger.applies(old, new), owned).await
    }

    /// Runs the computation `work` without blocking the worker thread for long. If `cost` allows, `work` is first tried on
    /// this thread. If it takes too long, it starts over on another thread, so it can be called twice. Work that `cost`
    /// marks as having side effects is called only once.
    pub async fn run<T: Send + 'static>(
        &self,
        cost: Cost,
        work: impl Fn() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match self.attempt(cost, &work).await {
            Some(done) => done,
            None => Box::pin(offload(&self.worker, &self.deadline, work)).await,
        }
    }

    pub async fn project(
        &self,
        projection: &Arc<Projection>,
        batch: RecordBatch,
    ) -> Result<RecordBatch> {
        let own = projection.clone();
        let cost = cost_if(
            !projection.is_plain() && is_large(&batch),
            projection.cost(),
        );
        self.run(cost, move || own.apply(&batch)).await
    }

    /// Applies a projection to several batches. The results are charged to the statement's memory while they are collected.
    pub async fn project_all(
        &self,
        projection: &Arc<Projection>,
        batches: Vec<RecordBatch>,
    ) -> Result<Vec<RecordBatch>> {
        if projection.is_plain() {
            return batches.iter().map(|b| projection.apply(b)).collect();
        }
        let mut memory = Charge::new(self.deadline.account(&self.worker.node));
        let mut shown = Vec::with_capacity(batches.len());
        for batch in batches {
            let rows = self.project(projection, batch).await?;
            memory.add(rows.get_array_memory_size())?;
            shown.push(rows);
        }
        Ok(shown)
    }
}
