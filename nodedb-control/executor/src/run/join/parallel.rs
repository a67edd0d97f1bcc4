//! Probes the hash table of a join on several threads ([`crate::run::parallel`]).
//!
//! The query's thread reads the left input, and makes a task of every few blocks. All tasks share the right rows and their
//! table. Their batches are emitted in the order of the input, so the rows and the first error are those of one thread.
//!
//! A join begins on one thread. It reads ahead by about half of what it has read, so a `LIMIT` above it wastes little.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use datafusion_common::Result;
use datafusion_execution::memory_pool::MemoryReservation;
use futures::StreamExt;
use nodedb_bridge::budget::account::MemoryAccount;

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
        let mut tasks: VecDeque<Task> = VecDeque::new();
        loop {
            let (mut blocks, mut charge) = (Vec::new(), workers.charge());
            let work_before = progress.work;
            let end = loop {
                let rows = match left.next_block(self.around.memory).await {
                    Ok(Some(rows)) => rows,
                    Ok(None) => break Some(Ok(())),
                    Err(error) => break Some(Err(error)),
                };
                let is_full = charge.add(waiting_bytes(&rows.columns)).is_err()
                    || charge.bytes() >= TASK_BYTES;
                progress.add(&rows);
                blocks.push(rows);
                if is_full || progress.work - work_before >= workers.task_rows() {
                    break None;
                }
            };
            if !blocks.is_empty() {
                let (right, memory) = (right.clone(), self.means.step.new_empty());
                let rows = stream_of(move |emitter| right.join(blocks, memory, emitter));
                tasks.push_back(workers.start(rows.boxed(), charge));
            }
            let ahead_max = match workers.threads() {
                threads if threads == 1 || end.is_some() => 0,
                threads => progress.tasks_ahead(workers).clamp(1, threads + 1),
            };
            while (tasks.len() > ahead_max || tasks.front().is_some_and(Task::is_done))
                && let Some(task) = tasks.pop_front()
            {
                task.emit(self.around.emitter).await?;
            }
            if let Some(end) = end {
                return end;
            }
        }
    }
}
