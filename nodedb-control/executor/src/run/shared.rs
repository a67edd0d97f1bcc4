//! Parts of a plan that several operators read: computed once, kept until the query ends.
//!
//! Whichever reader wants a batch that is not there yet computes it; the others find it. All readers
//! are polled by one task, so none waits for another. What is kept is charged to the statement. When it
//! does not fit into memory, all of it goes to a temporary file.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use arrow::array::RecordBatch;
use datafusion_common::Result;
use datafusion_common::utils::memory::get_record_batch_memory_size;
use datafusion_execution::SendableRecordBatchStream;
use datafusion_execution::TaskContext;
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion_physical_plan::execution_plan::reset_plan_states;
use futures::{StreamExt, stream};
use nodedb_types::Failure;

use super::error::{unwrap, wrap};
use super::memory::is_exhausted;
use super::operator::{Input, operator};
use super::row_file::RowFile;
use super::temporary::TemporaryFiles;

pub(super) struct SharedRows {
    input: Input,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    began: bool,
    /// Set while the input has not ended.
    rest: Option<SendableRecordBatchStream>,
    kept: Option<Kept>,
    failed: Option<Failure>,
}

/// The batches so far.
pub(super) enum Kept {
    Memory(Vec<RecordBatch>, MemoryReservation),
    File(RowFile),
}

impl Kept {
    pub(super) fn new(context: &TaskContext) -> Kept {
        let can_spill = TemporaryFiles::of(context).is_some();
        let consumer = MemoryConsumer::new("Shared").with_can_spill(can_spill);
        Kept::Memory(Vec::new(), consumer.register(context.memory_pool()))
    }

    pub(super) fn get(&self, at: usize) -> Result<Option<RecordBatch>> {
        match self {
            Kept::Memory(batches, _) => Ok(batches.get(at).cloned()),
            Kept::File(file) => file.read(at),
        }
    }

    pub(super) fn push(&mut self, batch: &RecordBatch, context: &TaskContext) -> Result<()> {
        let (batches, held) = match self {
            Kept::Memory(batches, held) => (batches, held),
            Kept::File(file) => return file.push(batch),
        };
        let Err(error) = held.try_grow(get_record_batch_memory_size(batch)) else {
            batches.push(batch.clone());
            return Ok(());
        };
        let mut file = match TemporaryFiles::of(context) {
            Some(files) if is_exhausted(&error) => RowFile::new(files, batch.schema()),
            _ => return Err(error),
        };
        for batch in batches.iter().chain([batch]) {
            file.push(batch)?;
        }
        *self = Kept::File(file);
        Ok(())
    }
}

impl SharedRows {
    pub(super) fn new(input: Input) -> Arc<SharedRows> {
        Arc::new(SharedRows {
            input,
            state: Mutex::default(),
        })
    }

    /// Discards the rows, so that the next reader computes them again. No reader may be active.
    pub(super) fn reset(&self) {
        *self.state.lock().unwrap_or_else(PoisonError::into_inner) = State::default();
    }

    /// Creates another operator that reads the shared rows.
    pub(super) fn reader(self: &Arc<Self>) -> Input {
        let rows = self.clone();
        operator(
            "Shared",
            Vec::new(),
            self.input.schema(),
            move |_, context| {
                let rows = rows.clone();
                let mut at = 0;
                let next = stream::poll_fn(move |cx| {
                    let next = ready!(rows.poll(at, &context, cx));
                    at += 1;
                    Poll::Ready(next)
                });
                // A failure is the last item.
                let mut failed = false;
                let next = next.take_while(move |item| {
                    let is_open = !failed;
                    failed |= item.is_err();
                    std::future::ready(is_open)
                });
                Ok(next.boxed())
            },
        )
    }

    fn poll(
        &self,
        at: usize,
        context: &Arc<TaskContext>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<RecordBatch>>> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(failure) = &state.failed {
            return Poll::Ready(Some(Err(wrap(failure.clone()))));
        }
        let next = ready!(self.next(&mut state, at, context, cx));
        Poll::Ready(next.transpose().map(|next| {
            next.map_err(|error| {
                let failure = unwrap(error);
                state.rest = None;
                state.kept = None;
                state.failed = Some(failure.clone());
                wrap(failure)
            })
        }))
    }

    /// The batch number `at`, which is computed if it is the first that is not kept.
    fn next(
        &self,
        state: &mut State,
        at: usize,
        context: &Arc<TaskContext>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<RecordBatch>>> {
        if !state.began {
            state.began = true;
            let input = reset_plan_states(self.input.clone())?;
            state.rest = Some(input.execute(0, context.clone())?);
        }
        let kept = state.kept.get_or_insert_with(|| Kept::new(context));
        if let Some(batch) = kept.get(at)? {
            return Poll::Ready(Ok(Some(batch)));
        }
        let Some(rest) = &mut state.rest else {
            return Poll::Ready(Ok(None));
        };
        let next = ready!(rest.poll_next_unpin(cx)).transpose()?;
        match &next {
            Some(batch) => kept.push(batch, context)?,
            None => state.rest = None,
        }
        Poll::Ready(Ok(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use arrow::array::{ArrayRef, Int64Array};
    use arrow::datatypes::{DataType, Field, Schema};
    use futures::TryStreamExt;
    use nodedb_bridge::budget::account::MemoryAccount;
    use nodedb_types::SqlState;

    use crate::run::session::task;
    use crate::run::stream::source;
    use crate::run::temporary::tests::temporary_files;

    const BATCHES: i64 = 100;

    fn batch(schema: &Arc<Schema>, number: i64) -> RecordBatch {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![number; 1000]));
        RecordBatch::try_new(schema.clone(), vec![column]).expect("a batch")
    }

    /// Two readers in turn, one always some batches behind the other.
    async fn read(first: &Input, second: &Input, context: &Arc<TaskContext>) -> Result<()> {
        let mut first = first.execute(0, context.clone())?;
        let mut second = second.execute(0, context.clone())?;
        let schema = first.schema();
        for number in 0..BATCHES + 7 {
            let next = first.try_next().await?;
            let wanted = (number < BATCHES).then(|| batch(&schema, number));
            assert_eq!(next, wanted);
            if number >= 7 {
                let next = second.try_next().await?;
                assert_eq!(next, Some(batch(&schema, number - 7)));
            }
        }
        assert_eq!(second.try_next().await?, None);
        Ok(())
    }

    #[test]
    fn rows_that_do_not_fit_into_memory_go_to_a_file() {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, true)]));
        let computed = Arc::new(AtomicUsize::new(0));
        let run = |memory_bytes, file_bytes: Option<u64>| {
            let (schema, computed) = (schema.clone(), computed.clone());
            let input = source("Numbers", schema.clone(), move || {
                computed.fetch_add(1, Ordering::Relaxed);
                let schema = schema.clone();
                stream::iter((0..BATCHES).map(move |n| Ok(batch(&schema, n)))).boxed()
            });
            let files = file_bytes.map(temporary_files);
            let account = Arc::new(MemoryAccount::new(memory_bytes));
            let context = task(&account, files.as_ref()).expect("a context");
            let shared = SharedRows::new(input);
            let (first, second) = (shared.reader(), shared.reader());
            let done = futures::executor::block_on(read(&first, &second, &context));
            drop((first, second, shared, context));
            assert_eq!(account.used(), 0);
            let written = files.map_or(0, |files| {
                assert_eq!(files.used_bytes(), 0);
                files.written_bytes()
            });
            done.map(|()| written).map_err(|e| unwrap(e).code())
        };
        assert_eq!(run(2 << 20, Some(0)), Ok(0));
        assert!(run(100_000, Some(1 << 20)).expect("room") > 800_000);
        assert_eq!(run(100_000, None), Err(SqlState::OutOfMemory));
        let limit = Err(SqlState::ConfigurationLimitExceeded);
        assert_eq!(run(100_000, Some(400_000)), limit);
        assert_eq!(computed.load(Ordering::Relaxed), 4);
    }
}
