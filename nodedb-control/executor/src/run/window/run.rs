//! How a window operator runs.
//!
//! 1. It reads blocks of rows and compares each row with the previous one, to find out where partitions
//!    and peer groups start.
//! 2. After every block it computes the results of the rows for which enough later rows are known, and at
//!    the end of a partition those of all its rows.
//! 3. It emits the blocks for which all results are there.
//! 4. It empties the emitted blocks that no call reads any more. So a running sum over a large table
//!    holds one block, and a sum over a sliding frame holds the frame.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use datafusion_common::{DataFusionError, Result};
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryPool, MemoryReservation};
use futures::StreamExt;

use super::function::{self, Function, Needs, Work};
use super::output::Output;
use super::program::Program;
use super::store::{Groups, Keyed, Partition, Store};
use crate::run::emitter::Emitter;
use crate::run::error::wrap;
use crate::run::operator::Rows;
use crate::run::size;

/// About the most bytes that a block has, unless a single row is larger.
const BLOCK_BYTES: usize = 1 << 20;
/// The work of one step, in units of about 10 ns.
const STEP_WORK: usize = 10_000;
/// The charge for a call changes in steps of this many bytes.
const BYTES_UNCHARGED: usize = 64 << 10;

/// The state of a call.
struct Running {
    function: Box<dyn Function>,
    output: Output,
    /// The first row without a result.
    next: usize,
    /// Whether [`Function::begin`] was called for the partition.
    has_begun: bool,
    near: usize,
    memory: MemoryReservation,
}

impl Running {
    /// Charges the memory that the call uses.
    fn charge(&self) -> Result<()> {
        let held = self.function.held() + self.output.held();
        let charged = self.memory.size();
        if held > charged || held + 2 * BYTES_UNCHARGED < charged {
            self.memory.try_resize(held + BYTES_UNCHARGED)
        } else {
            Ok(())
        }
    }
}

struct Run<'a> {
    program: &'a Program,
    emitter: &'a Emitter,
    rows: Store,
    groups: Groups,
    /// The rows of the current partition that were read.
    start: usize,
    end: usize,
    calls: Vec<Running>,
    /// The memory of the rows and of the groups.
    held: [MemoryReservation; 2],
}

pub(super) async fn run(
    program: Arc<Program>,
    mut input: Rows,
    pool: Arc<dyn MemoryPool>,
    emitter: Arc<Emitter>,
) -> Result<()> {
    let memory = || MemoryConsumer::new("window").register(&pool);
    let mut calls = Vec::with_capacity(program.calls.len());
    for call in &program.calls {
        let function = function::of(call)?;
        calls.push(Running {
            output: Output::new(call.returns, function.picks()),
            function,
            next: 0,
            has_begun: false,
            near: 0,
            memory: memory(),
        });
    }
    let needs = calls.iter().map(|call| call.function.needs());
    let needs = needs.fold(Needs::default(), Needs::and);
    let mut run = Run {
        program: &program,
        emitter: &emitter,
        rows: Store::default(),
        groups: Groups::default(),
        start: 0,
        end: 0,
        calls,
        held: [memory(), memory()],
    };
    // The keys and the number of rows of the previous block.
    let mut last: Option<(Vec<Keyed>, usize)> = None;
    while let Some(batch) = input.next().await.transpose()? {
        let mut from = 0;
        let bytes = size::used(batch.columns()) / batch.num_rows().max(1);
        let step = (BLOCK_BYTES / bytes.max(1)).clamp(1, program.block_rows);
        while from < batch.num_rows() {
            let count = step.min(batch.num_rows() - from);
            let columns = batch.slice(from, count).columns().to_vec();
            from += count;
            last = Some(run.read(columns, count, last).await?);
            let known = if needs.peers {
                run.groups.last_start()
            } else {
                run.end
            };
            let to = known.min(run.end.saturating_sub(needs.rows));
            if to > run.start {
                run.compute(to, false).await?;
            }
        }
    }
    run.compute(run.end, true).await
}

impl Run<'_> {
    /// Adds a block and computes the partitions that end in it. `last`: the keys and the number of rows of
    /// the previous block. Returns those of this one.
    async fn read(
        &mut self,
        columns: Vec<ArrayRef>,
        count: usize,
        last: Option<(Vec<Keyed>, usize)>,
    ) -> Result<(Vec<Keyed>, usize)> {
        let columns = size::compact(columns)?;
        let keys = self.program.keys.iter();
        let keys = keys.map(|key| Keyed::new(&columns, key));
        let keys = keys
            .collect::<nodedb_types::Result<Vec<Keyed>>>()
            .map_err(wrap)?;
        let begins = self.begins(&keys, count, last.as_ref());
        let first = self.end;
        let kept = keys[..self.program.kept].to_vec();
        let bytes = self.rows.push(columns, kept, count);
        self.held[0].try_grow(bytes)?;
        self.emitter.worked(count * (1 + keys.len())).await;
        for (at, is_partition) in begins {
            if is_partition && first + at > 0 {
                self.end = first + at;
                self.compute(self.end, true).await?;
                self.groups.clear();
                self.start = self.end;
                self.calls
                    .iter_mut()
                    .for_each(|call| call.has_begun = false);
            }
            self.groups.push(first + at);
        }
        self.end = first + count;
        self.held[1].try_resize(self.groups.bytes())?;
        Ok((keys, count))
    }

    /// The rows of a block that start a peer group, and whether they start a partition.
    fn begins(
        &self,
        keys: &[Keyed],
        count: usize,
        last: Option<&(Vec<Keyed>, usize)>,
    ) -> Vec<(usize, bool)> {
        let mut begins = Vec::new();
        for at in 0..count {
            let before = match (at, last) {
                (0, None) => {
                    begins.push((0, true));
                    continue;
                }
                (0, Some((keys, count))) => (&keys[..], count - 1),
                _ => (keys, at - 1),
            };
            let differs = |key: &usize| !keys[*key].is_same(at, &before.0[*key], before.1);
            let is_partition = self.program.partition.iter().any(differs);
            if is_partition || self.program.order.iter().any(differs) {
                begins.push((at, is_partition));
            }
        }
        begins
    }

    /// Computes the results for the rows before `to`, all in the current partition or before it. Emits
    /// the blocks that are complete then. `is_last`: whether the partition ends there.
    async fn compute(&mut self, to: usize, is_last: bool) -> Result<()> {
        let partition = Partition {
            rows: &self.rows,
            groups: &self.groups,
            start: self.start,
            end: self.end,
        };
        for call in &mut self.calls {
            if !call.has_begun && call.next < to {
                call.function.begin(&partition)?;
                call.has_begun = true;
            }
            while call.next < to {
                let block = partition.rows.around(call.next, &mut call.near);
                let rows = call.next..to.min(block.end);
                let mut work = Work {
                    done: 0,
                    limit: STEP_WORK,
                };
                let next = call
                    .function
                    .advance(&partition, rows, &mut work, &mut call.output)?;
                if next == block.end {
                    // Picked values are paid for before they are copied.
                    call.charge()?;
                    call.output.end_array(partition.rows)?;
                    work.done += block.len();
                }
                call.next = next;
                call.charge()?;
                self.emitter.worked(work.done).await;
            }
        }
        self.groups.forget_before(to);
        while let Some(block) = self.rows.emit_before(to) {
            let mut columns = block.columns[..self.program.width].to_vec();
            for call in &mut self.calls {
                let results = call.output.take();
                columns.push(results.ok_or_else(|| {
                    DataFusionError::Internal("a window function without results".to_owned())
                })?);
            }
            let options = RecordBatchOptions::new().with_row_count(Some(block.count));
            let schema = self.program.schema.clone();
            let batch = RecordBatch::try_new_with_options(schema, columns, &options)?;
            self.release(is_last);
            self.emitter.emit(batch).await;
        }
        Ok(())
    }

    /// Empties the blocks that are not read any more.
    fn release(&mut self, is_last: bool) {
        let (calls, start) = (&self.calls, self.start);
        let released = self.rows.release(|block| {
            let is_open = !is_last && block.end() > start;
            let is_read = |call: &Running| {
                call.output.reads(block.number) || is_open && call.function.reads(block)
            };
            calls.iter().any(is_read)
        });
        self.held[0].shrink(released);
    }
}
