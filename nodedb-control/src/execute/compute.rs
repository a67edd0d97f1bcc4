//! Evaluates expressions over rows without stalling the worker (P5).
//!
//! Each step is attempted on the worker. A step that turns out to be long is repeated on another thread
//! ([`nodedb_bridge::offload`]), where a cancel request or the deadline stops it.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::{Charge, MemoryAccount};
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
pub(crate) fn is_large(batch: &RecordBatch) -> bool {
    batch.num_rows() == 1 && batch.get_array_memory_size() > SCOPE_FREE_BYTES
}

/// Returns the cost estimate for a computation step. This is `cost` unless `is_large` is set. For large input it is a cost
/// that sends the step straight to another thread, without trying it on the worker.
pub(crate) fn cost_if(is_large: bool, cost: Cost) -> Cost {
    match is_large {
        true => Cost::UnknownWithEffects,
        false => cost,
    }
}

/// Evaluates expressions over the rows of one statement, and offloads long steps to another thread.
#[derive(Clone)]
pub struct Computer {
    worker: Rc<Worker>,
    deadline: Deadline,
}

impl StatementContext {
    /// Creates a memory account that counts against the memory share of the statement's role.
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

    /// Tries to run `work` on the worker. Returns `None` if `cost` rules that out or if the work takes too long. The caller
    /// must then [`offload`] the work.
    ///
    /// Many short steps add up. So this yields to the worker's other tasks once the steps together have used up a time
    /// slice.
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
            runtime.yield_now().await;
        }
        done
    }

    /// Like [`Computer::run`] for work that borrows its input. `owned` makes a copy of the work for another thread.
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

    /// Whether a trigger fires for these rows: it has no `WHEN` condition, or the condition is true.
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

    /// Runs `work` on the worker, or on another thread if it is long. `work` may be called twice, unless `cost` says that
    /// it has side effects.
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
