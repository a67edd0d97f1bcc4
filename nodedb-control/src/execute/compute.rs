//! Evaluates expressions over rows without stalling the worker (P5).
//!
//! Each step is attempted on the worker. A step that turns out to be long is repeated on another thread
//! ([`nodedb_bridge::offload`]), where a cancel request or the deadline stops it.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::Charge;
use nodedb_query::plan::{Cost, Projection};
use nodedb_types::limits::SCOPE_FREE_BYTES;
use nodedb_types::{Result, budget};

use crate::node::Worker;
use crate::node::cancel::Deadline;
use crate::transaction::StatementContext;

/// Runs `work` on another thread, until it ends or the statement does.
pub(crate) async fn offload<T: Send + 'static>(
    worker: &Worker,
    limits: &Deadline,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    limits.check()?;
    match worker.node.offload.get() {
        Some(offload) => {
            let job = offload.start(limits.account(&worker.node), work)?;
            limits.guard(job).await?
        }
        None => budget::scope(work),
    }
}

/// Whether a batch is one row with so large values that even copying them takes too long for a worker.
pub(crate) fn is_large(batch: &RecordBatch) -> bool {
    batch.num_rows() == 1 && batch.get_array_memory_size() > SCOPE_FREE_BYTES
}

/// The cost of a step, given whether its input is large. Large input is offloaded without an attempt.
pub(crate) fn cost_if(is_large: bool, cost: Cost) -> Cost {
    match is_large {
        true => Cost::UnknownWithEffects,
        false => cost,
    }
}

/// Computes over the rows of one statement.
#[derive(Clone)]
pub struct Computer {
    worker: Rc<Worker>,
    limits: Deadline,
}

impl StatementContext {
    pub fn computer(&self) -> Computer {
        Computer {
            worker: self.worker.clone(),
            limits: self.limits.clone(),
        }
    }
}

impl Computer {
    /// Runs `work`, which may be called a second time unless `cost` says that it has effects.
    pub async fn run<T: Send + 'static>(
        &self,
        cost: Cost,
        work: impl Fn() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let done = match cost {
            Cost::Small => Some(budget::scope(&work)),
            Cost::Unknown => budget::attempt(&work),
            Cost::UnknownWithEffects => None,
        };
        match done {
            Some(done) => done,
            None => Box::pin(offload(&self.worker, &self.limits, work)).await,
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

    /// The same for several batches, which are charged while they are held together.
    pub async fn project_all(
        &self,
        projection: &Arc<Projection>,
        batches: Vec<RecordBatch>,
    ) -> Result<Vec<RecordBatch>> {
        if projection.is_plain() {
            return batches.iter().map(|b| projection.apply(b)).collect();
        }
        let mut memory = Charge::new(self.limits.account(&self.worker.node));
        let mut shown = Vec::with_capacity(batches.len());
        for batch in batches {
            let rows = self.project(projection, batch).await?;
            memory.add(rows.get_array_memory_size())?;
            shown.push(rows);
        }
        Ok(shown)
    }
}
