//! The steps of a join.
//!
//! 1. The first right rows are read, then the first left rows: where one side is empty, the join may
//!    have ended.
//! 2. All right rows are read into a store, and a hash table is made over them.
//! 3. The left rows are read block by block, and their matches are emitted.
//! 4. Right rows that are shown by themselves follow.
//!
//! When the right rows do not fit into memory and the query may use temporary files, both inputs are
//! divided into parts ([`super::part`]). Each pair of parts is joined by the same steps, one pair after
//! the other. Where dividing does not help, [`super::rounds`] joins the inputs.

use std::sync::Arc;

use datafusion_common::{DataFusionError, Result};
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use nodedb_bridge::budget::account::MemoryAccount;

use super::block::Block;
use super::emitter::Emitter;
use super::input::Input;
use super::parallel::Progress;
use super::part::Part;
use super::probe::{Probe, Surroundings};
use super::program::{Program, Side};
use super::store::Store;
use crate::run::error::wrap;
use crate::run::memory::is_exhausted;
use crate::run::parallel::Workers;
use crate::run::row_file::RowFile;
use crate::run::temporary::TemporaryFiles;

/// The resources of a join: its memory reservations and its temporary files.
pub(super) struct Means {
    /// The memory reservation for the rows of the join's right input and the hash tables built on them.
    pub store: MemoryReservation,
    /// The memory reservation for the short-lived buffers that the join uses while it processes a batch of rows.
    pub step: MemoryReservation,
    /// The temporary files to which rows are spilled if they do not fit into memory.
    pub files: Option<Arc<TemporaryFiles>>,
    /// The statement's account, which counts the pairs of rows that the join examines.
    pub account: Option<Arc<MemoryAccount>>,
    pub workers: Option<Arc<Workers>>,
}

/// The two inputs of a join, or one pair of their spilled partitions.
pub(super) struct Inputs<'a> {
    pub left: Input<'a>,
    /// The temporary file from which `left` is read, if the join has already spilled its left input. The join can then read
    /// these rows again without first copying them.
    pub left_file: Option<Arc<RowFile>>,
    pub right: Input<'a>,
    /// How many times the join has split these rows into partitions on disk because they did not fit into memory. It is 0
    /// for the join's original inputs.
    pub depth: u32,
}

/// A block of right rows that did not fit into the join's memory, with the error from the attempt to store it.
pub(super) struct Refused {
    pub block: Block,
    pub error: DataFusionError,
}

/// A join that is running.
pub(super) struct Run<'a> {
    pub around: Surroundings<'a>,
    pub program: &'a Arc<Program>,
    pub means: &'a Means,
}

pub(super) async fn run(
    program: Arc<Program>,
    left: SendableRecordBatchStream,
    right: SendableRecordBatchStream,
    means: Means,
    emitter: Arc<Emitter>,
) -> Result<()> {
    let (program, emitter) = (&program, &*emitter);
    let run = Run {
        around: Surroundings {
            program,
            emitter,
            memory: &means.step,
            account: means.account.as_deref(),
        },
        program,
        means: &means,
    };
    let inputs = Inputs {
        left: Input::new(left, Some(&program.left), program.sizes, emitter),
        left_file: None,
        right: Input::new(right, Some(&program.right), program.sizes, emitter),
        depth: 0,
    };
    let mut parts = run.join(inputs).await?;
    while let Some(part) = parts.pop() {
        parts.extend(run.join(run.inputs(part)).await?);
    }
    Ok(())
}

impl Means {
    pub(super) fn new(context: &TaskContext) -> Means {
        let files = TemporaryFiles::of(context);
        let consumer = |can_spill| {
            let consumer = MemoryConsumer::new("join");
            consumer
                .with_can_spill(can_spill)
                .register(context.memory_pool())
        };
        Means {
            store: consumer(files.is_some()),
            step: consumer(false),
            files,
            account: context.session_config().get_extension(),
            workers: Workers::of(context),
        }
    }
}

impl Run<'_> {
    /// Joins two inputs, or divides them into parts that are still to be joined.
    async fn join(&self, mut inputs: Inputs<'_>) -> Result<Vec<Part>> {
        let mode = self.around.program.mode;
        if !inputs.right.has_rows().await? && mode.needs_right_rows() {
            return Ok(Vec::new());
        }
        let waits = self.around.program.is_right_first && inputs.depth == 0;
        if !waits && mode.needs_left_rows() && !inputs.left.has_rows().await? {
            return Ok(Vec::new());
        }
        let mut store = self.store();
        let Some(refused) = self.fill(&mut store, &mut inputs.right).await? else {
            self.probe(Arc::new(store), inputs.left).await?;
            return Ok(Vec::new());
        };
        if waits && mode.needs_left_rows() && !inputs.left.has_rows().await? {
            return Ok(Vec::new());
        }
        match &self.means.files {
            None => Err(refused.error),
            Some(files) if self.can_divide(&inputs) => {
                self.divide(files, store, refused, inputs).await
            }
            Some(files) => {
                self.join_in_rounds(files, store, refused, inputs).await?;
                Ok(Vec::new())
            }
        }
    }

    pub(super) fn store(&self) -> Store {
        Store::new(self.around.program, self.means.store.new_empty())
    }

    /// Reads the join's right rows into `store`. Returns the first block that does not fit into memory, or `None` if the
    /// whole input was stored.
    pub(super) async fn fill(
        &self,
        store: &mut Store,
        right: &mut Input<'_>,
    ) -> Result<Option<Refused>> {
        while let Some(rows) = right.next_compact(self.around.memory).await? {
            let block = Block::new(self.around.program, Side::Right, rows).map_err(wrap)?;
            match store.reserve(&block) {
                Ok(()) => store.push(block),
                Err(error) if is_exhausted(&error) => return Ok(Some(Refused { block, error })),
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    async fn probe(&self, store: Arc<Store>, mut left: Input<'_>) -> Result<()> {
        let mut probe = Probe::new(self.around, &store).await?;
        let mut progress = Progress::new(&store);
        loop {
            if let Some(workers) = self.workers_for(&progress) {
                let right = self.shared_right(&store, &probe);
                self.probe_in_parallel(workers, right, left, progress)
                    .await?;
                break;
            }
            let Some(rows) = left.next_block(self.around.memory).await? else {
                break;
            };
            progress.add(&rows);
            probe.join_rows(rows).await?;
        }
        probe.finish().await
    }
}
