//! Probes the hash table of a join on several threads ([`crate::run::parallel`]).
//!
//! The query's thread reads the left input, and makes a task of every few blocks. All tasks share the right rows and their
//! table. Their batches are emitted in the order of the input, so the rows and the first error are those of one thread.
//!
//! A join begins on one thread. It reads ahead by about half of what it has read, so a `LIMIT` above it wastes little. It
//! holds no rows back for a slow input, which may never give another row.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Poll;

use datafusion_common::Result;
use datafusion_execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};

use super::emitter::{Emitter, stream_of};
use super::input::{Input, Rows};
use super::probe::{Probe, Surroundings};
use super::program::Program;
use super::run::Run;
use super::store::Store;
use super::table::Table;
use crate::run::parallel::{Task, Workers, waiting_bytes};

/// A task ends with the block that brings its left rows to this size.
const TASK_BYTES: usize = 1 << 20;
/// How often the left input may be pending while the rows of one task are read. Then the join emits all that it has.
const WAITS_MAX: usize = 128;

/// Counts the work for the left rows that were read.
pub(super) struct Progress {
    /// The lookups of left rows, or the pairs of rows in a join without keys.
    work: usize,
    work_per_row: usize,
}

impl Progress {
    pub(super) fn new(store: &Store) -> Progress {
        let rows: usize = store.counts.iter().sum();
        Progress {
            work: 0,
            work_per_row: if store.keys.is_empty() {
                rows.max(1)
            } else {
                1
            },
        }
    }

    pub(super) fn add(&mut self, rows: &Rows) {
        self.work = self.work.saturating_add(rows.count * self.work_per_row);
    }

    /// The number of tasks by which the join may be ahead of its reader.
    fn tasks_ahead(&self, workers: &Workers) -> usize {
        self.work / (2 * workers.task_rows())
    }
}

/// The right side of a join, as its tasks share it.
#[derive(Clone)]
pub(super) struct SharedRight {
    program: Arc<Program>,
    store: Arc<Store>,
    table: Arc<Table>,
    matched: Arc<[Vec<AtomicBool>]>,
    account: Option<Arc<MemoryAccount>>,
}

impl SharedRight {
    /// Does the work of one task.
    async fn join(
        self,
        blocks: Vec<Rows>,
        memory: MemoryReservation,
        emitter: Arc<Emitter>,
    ) -> Result<()> {
        let mut probe = Probe {
            around: Surroundings {
                program: &self.program,
                emitter: &emitter,
                memory: &memory,
                account: self.account.as_deref(),
            },
            store: &self.store,
            table: self.table.clone(),
            with_null: None,
            all: None,
            shapes: None,
            matched: self.matched.clone(),
        };
        for rows in blocks {
            probe.join_rows(rows).await?;
        }
        Ok(())
    }
}

/// Whether the left blocks of a join can be probed independently, and with the hash table alone.
fn is_divisible(program: &Program) -> bool {
    // A right semi or anti join does not test a right row after its first match, so an error would depend on timing.
    let may_fail = program.filter.iter().any(|filter| filter.expr.may_fail());
    program.comparisons.is_empty()
        && program.spatial.is_none()
        && (program.mode.shows_left() || !may_fail)
}

impl Run<'_> {
    /// Returns the query's workers if they should probe the remaining left rows.
    pub(super) fn workers_for(&self, progress: &Progress) -> Option<&Workers> {
        let workers = self.means.workers.as_deref()?;
        let is_large = workers.is_forced() || progress.tasks_ahead(workers) > 0;
        (is_large && is_divisible(self.program) && workers.threads() > 1).then_some(workers)
    }

    pub(super) fn shared_right(&self, store: &Arc<Store>, probe: &Probe<'_>) -> SharedRight {
        SharedRight {
            program: self.program.clone(),
            store: store.clone(),
            table: probe.table.clone(),
            matched: probe.matched.clone(),
            account: self.means.account.clone(),
        }
    }

    /// Joins the remaining rows of `left`. An error of `left` is returned after the rows before it were emitted.
    pub(super) async fn probe_in_parallel(
        &self,
        workers: &Workers,
        right: SharedRight,
        mut left: Input<'_>,
        mut progress: Progress,
    ) -> Result<()> {
        let (memory, emitter) = (&self.means.step, self.around.emitter);
        let mut ahead = Ahead {
            workers,
            right,
            memory,
            tasks: VecDeque::new(),
            blocks: Vec::new(),
            charge: workers.charge(),
        };
        // Both are for the blocks that have no task yet.
        let (mut work_before, mut waits) = (progress.work, 0);
        loop {
            let mut next = pin!(left.next_block(memory));
            let read = match unless_slow(next.as_mut(), &mut waits).await {
                Some(read) => read,
                None => {
                    ahead.advance(0, emitter).await?;
                    (work_before, waits) = (progress.work, 0);
                    next.await
                }
            };
            let rows = match read {
                Ok(Some(rows)) => rows,
                end => {
                    ahead.advance(0, emitter).await?;
                    return end.map(drop);
                }
            };
            let is_full = ahead.charge.add(waiting_bytes(&rows.columns)).is_err()
                || ahead.charge.bytes() >= TASK_BYTES;
            progress.add(&rows);
            ahead.blocks.push(rows);
            if is_full || progress.work - work_before >= workers.task_rows() {
                let tasks_max = match workers.threads() {
                    1 => 0,
                    threads => progress.tasks_ahead(workers).clamp(1, threads + 1),
                };
                ahead.advance(tasks_max, emitter).await?;
                (work_before, waits) = (progress.work, 0);
            }
        }
    }
}

/// The left rows that were read, and whose matches were not emitted yet.
struct Ahead<'a> {
    workers: &'a Workers,
    right: SharedRight,
    memory: &'a MemoryReservation,
    tasks: VecDeque<Task>,
    /// The input of the next task.
    blocks: Vec<Rows>,
    /// The memory of `blocks`.
    charge: Charge,
}

impl Ahead<'_> {
    /// Makes a task of the blocks. Then emits the oldest tasks while they are done, or more than `tasks_max` are left.
    async fn advance(&mut self, tasks_max: usize, emitter: &Emitter) -> Result<()> {
        if !self.blocks.is_empty() {
            let blocks = std::mem::take(&mut self.blocks);
            let charge = std::mem::replace(&mut self.charge, self.workers.charge());
            let (right, memory) = (self.right.clone(), self.memory.new_empty());
            let rows = stream_of(move |emitter| right.join(blocks, memory, emitter));
            self.tasks
                .push_back(self.workers.start(rows.boxed(), charge));
        }
        while (self.tasks.len() > tasks_max || self.tasks.front().is_some_and(Task::is_done))
            && let Some(task) = self.tasks.pop_front()
        {
            task.emit(emitter).await?;
        }
        Ok(())
    }
}

/// Awaits `read`, and adds its pending polls to `waits`. Returns `None` once those exceed [`WAITS_MAX`].
async fn unless_slow<F: Future>(mut read: Pin<&mut F>, waits: &mut usize) -> Option<F::Output> {
    std::future::poll_fn(|context| {
        if let Poll::Ready(output) = read.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        *waits += 1;
        if *waits > WAITS_MAX {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    })
    .await
}
