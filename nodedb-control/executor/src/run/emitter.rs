//! Turns an async function into a stream of batches that yields regularly.
//!
//! The function hands its batches to an [`Emitter`], and reports its work to it after every step.
//! When enough work was done, the poll ends and asks for the next one. Work is estimated from the
//! numbers of rows and not measured, so a query takes the same polls in every run of a simulation.
//! No Tokio runtime is needed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use arrow::array::RecordBatch;
use datafusion_common::Result;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, TryStreamExt, stream};

/// The work budget of one poll, in units of about 10 ns (0.5 ms in total). The last step of a poll may overrun the budget
/// by up to another 0.5 ms.
pub(super) const WORK_PER_POLL: usize = 50_000;

#[cfg(test)]
thread_local! {
    static MOST_WORK: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Returns the largest amount of work that a single poll has done on this thread, and resets that maximum.
#[cfg(test)]
pub(super) fn most_work() -> usize {
    MOST_WORK.take()
}

#[derive(Default)]
pub(super) struct Emitter {
    ready: Mutex<Option<RecordBatch>>,
    /// Since the poll before last ended.
    work: AtomicUsize,
}

impl Emitter {
    /// Hands a batch to the reader of the stream and returns when the reader asks for more.
    pub(super) async fn emit(&self, batch: RecordBatch) {
        *self.ready.lock().unwrap_or_else(PoisonError::into_inner) = Some(batch);
        end_poll(false).await;
    }

    /// Emits all batches of another stream.
    pub(super) async fn emit_all(
        &self,
        mut rows: BoxStream<'static, Result<RecordBatch>>,
    ) -> Result<()> {
        while let Some(batch) = rows.try_next().await? {
            self.emit(batch).await;
        }
        Ok(())
    }

    /// Records `units` of work, of about 10 ns each, and yields if the poll's budget is used up.
    pub(super) async fn worked(&self, units: usize) {
        let work = self.work.load(Ordering::Relaxed).saturating_add(units);
        #[cfg(test)]
        MOST_WORK.set(MOST_WORK.get().max(work));
        if work < WORK_PER_POLL {
            self.work.store(work, Ordering::Relaxed);
        } else {
            self.work.store(0, Ordering::Relaxed);
            end_poll(true).await;
        }
    }

    fn take(&self) -> Option<RecordBatch> {
        let mut ready = self.ready.lock().unwrap_or_else(PoisonError::into_inner);
        ready.take()
    }
}

/// Is pending once. `wake`: whether the next poll is asked for.
async fn end_poll(wake: bool) {
    let mut was_pending = false;
    std::future::poll_fn(|context| {
        if was_pending {
            return Poll::Ready(());
        }
        was_pending = true;
        if wake {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

/// Runs an async function as a stream of the batches that it emits. An error ends the stream. The function's state is
/// dropped as soon as the function ends.
pub(super) fn stream_of<F>(
    start: impl FnOnce(Arc<Emitter>) -> F,
) -> impl Stream<Item = Result<RecordBatch>> + Send
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    local_stream_of(start)
}

/// Like [`stream_of`], for a function that borrows or that must stay on its thread.
pub(super) fn local_stream_of<F: Future<Output = Result<()>>>(
    start: impl FnOnce(Arc<Emitter>) -> F,
) -> impl Stream<Item = Result<RecordBatch>> + Unpin {
    let emitter = Arc::new(Emitter::default());
    let mut running = Some(Box::pin(start(emitter.clone())));
    stream::poll_fn(move |context| {
        let Some(function) = &mut running else {
            return Poll::Ready(None);
        };
        match function.poll_unpin(context) {
            Poll::Ready(done) => {
                running = None;
                Poll::Ready(done.err().map(Err))
            }
            Poll::Pending => match emitter.take() {
                Some(batch) => Poll::Ready(Some(Ok(batch))),
                None => Poll::Pending,
            },
        }
    })
}
