//! The executor's own threads.
//!
//! Each query runs on a thread of its own, at a lower priority than the threads that answer clients,
//! so a long computation does not delay other queries. The number of threads is limited. Further
//! queries wait in a crossbeam channel, and a thread that has been idle for a while exits.
//!
//! Results return through a small channel. Dropping its receiver cancels the query and its scans.
//! Computations that are too long for a session's worker run on separate threads with a still lower
//! priority ([`Executor::compute`]).

use std::cell::OnceCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, AtomicUsize, Ordering, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use crossbeam_channel::{Receiver, Select, Sender};
use futures::channel::{mpsc as bounded, oneshot};
use futures::{SinkExt, Stream, StreamExt};
use nodedb_bridge::schedule;
use nodedb_types::limits::{CALLING_QUERIES_MAX, PAUSED_QUERIES_MAX, STACK_BYTES};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::mpsc;

use super::session;
use super::stop::{self, Stop};
use super::temporary::TemporaryFiles;
use super::{RelationalPlan, RunContext};

/// Batches that wait between a query and its reader.
const RESULT_BATCHES: usize = 2;
/// Queries that wait for a thread; more are refused.
const WAITING_MAX: usize = 10_000;
/// How long a thread waits for its next query before it ends.
const IDLE: Duration = Duration::from_secs(10);
/// How long a query waits for its reader before it counts as paused.
const PAUSED_AFTER: Duration = Duration::from_millis(20);
/// Computations that are queued for one thread. Further callers wait for room.
const COMPUTATIONS_PER_THREAD_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// Threads for what is computed beside queries.
    pub threads: usize,
    /// Queries that run at a time.
    pub queries_max: usize,
    /// For rows that do not fit into a query's memory; without them it fails with 53200.
    pub temporary_files: Option<TemporaryFiles>,
}

type Work = Box<dyn FnOnce() + Send>;

/// What a query sends to its reader. The end is explicit: a sender that is dropped without it has
/// panicked, and its rows are incomplete.
enum Message {
    Rows(Result<RecordBatch>),
    End,
}

struct Job {
    plan: RelationalPlan,
    context: RunContext,
    results: bounded::Sender<Message>,
    stop: Stop,
}

/// The threads that run queries, and the receiving end of their queue.
///
/// No query is left without a thread: [`Executor::run`] lowers `spare` before it reads `threads`, and an exiting
/// thread lowers `threads` before it reads `spare`, so at least one of them sees the other's change.
/// The same holds for `paused` and `calling`.
struct Pool {
    queries_max: usize,
    files: Option<TemporaryFiles>,
    queue: Receiver<Box<Job>>,
    /// Idle threads minus queued queries.
    spare: AtomicIsize,
    threads: AtomicUsize,
    /// Threads that wait for the readers of their queries.
    paused: AtomicUsize,
    /// Threads that wait for a routine.
    calling: AtomicUsize,
}

thread_local! {
    /// Set on the threads that run queries.
    static POOL: OnceCell<Arc<Pool>> = const { OnceCell::new() };
}

/// Takes its query out of the limit of running queries until it is dropped.
pub(super) struct Calling(Arc<Pool>);

impl Drop for Calling {
    fn drop(&mut self) {
        self.0.calling.fetch_sub(1, SeqCst);
    }
}

/// The query of this thread, if it has one, begins to wait for a routine. The routine's own queries may need a thread,
/// and would wait forever if those that wait for them held all threads. Fails with 53000 beyond [`CALLING_QUERIES_MAX`].
pub(super) fn calling() -> Result<Option<Calling>> {
    let Some(pool) = POOL.with(|pool| pool.get().cloned()) else {
        return Ok(None);
    };
    let others = pool.calling.fetch_add(1, SeqCst);
    let calling = Calling(pool);
    if others >= CALLING_QUERIES_MAX {
        let message = "too many queries are waiting for routines";
        return Err(Failure::new(SqlState::InsufficientResources, message));
    }
    calling.0.grow(|| ())?;
    Ok(Some(calling))
}

impl Pool {
    /// Counts one more thread if a query needs it and the limit allows it.
    fn reserve_thread(&self) -> bool {
        let has_room = |threads: usize| {
            let paused = self.paused.load(SeqCst).min(PAUSED_QUERIES_MAX);
            threads.saturating_sub(paused + self.calling.load(SeqCst)) < self.queries_max
        };
        let one_more = |threads| has_room(threads).then_some(threads + 1);
        self.spare.load(SeqCst) < 0 && self.threads.fetch_update(SeqCst, SeqCst, one_more).is_ok()
    }

    /// Starts a thread if a queued query has none.
    fn grow(self: &Arc<Self>, priority: fn()) -> Result<()> {
        match self.reserve_thread() {
            true => self.start_thread(priority),
            false => Ok(()),
        }
    }

    fn start_thread(self: &Arc<Self>, priority: fn()) -> Result<()> {
        let pool = self.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let started = runtime.and_then(|runtime| {
            start("query".to_owned(), priority, move || {
                POOL.with(|own| drop(own.set(pool.clone())));
                while let Some(job) = pool.next() {
                    // A panic was reported where it happened; the reader sees that the end is missing.
                    let _ = catch_unwind(AssertUnwindSafe(|| {
                        runtime.block_on(run(*job, &pool));
                    }));
                    nodedb_bridge::offload::return_free_stack();
                }
            })
        });
        started.map_err(|error| {
            // Without any thread the queued queries would wait forever.
            if self.threads.fetch_sub(1, SeqCst) == 1 {
                let dropped = self.queue.try_iter().count();
                self.spare.fetch_add(dropped as isize, SeqCst);
            }
            Failure::new(SqlState::InsufficientResources, "no thread for a query")
                .with_detail(error.to_string())
        })
    }

    /// Awaits `send`. A query with a slow reader, such as a cursor, does not count against the limit.
    async fn hand_over<T>(self: &Arc<Self>, send: impl Future<Output = T>) -> T {
        let mut send = std::pin::pin!(send);
        // reason: only time tells a reader that is paused from one that is busy.
        if let Ok(sent) = tokio::time::timeout(PAUSED_AFTER, &mut send).await {
            return sent;
        }
        self.paused.fetch_add(1, SeqCst);
        // The new thread inherits the priority. If it cannot start, the queries keep waiting.
        let _ = self.grow(|| ());
        let sent = send.await;
        self.paused.fetch_sub(1, SeqCst);
        sent
    }

    /// The next query that still has a reader. `None` tells the thread to exit.
    fn next(&self) -> Option<Box<Job>> {
        self.spare.fetch_add(1, SeqCst);
        loop {
            // Unlike `recv_timeout`, a select parks at once instead of yielding the processor first.
            let mut select = Select::new();
            select.recv(&self.queue);
            if let Ok(ready) = select.select_timeout(IDLE) {
                // An error means that the executor was dropped and the queue is empty.
                let job = ready.recv(&self.queue).ok()?;
                if !job.results.is_closed() {
                    return Some(job);
                }
            } else {
                let one_less = |spare| (spare > 0).then_some(spare - 1);
                if self.spare.fetch_update(SeqCst, SeqCst, one_less).is_err() {
                    continue;
                }
                self.threads.fetch_sub(1, SeqCst);
                if !self.reserve_thread() {
                    return None;
                }
            }
            self.spare.fetch_add(1, SeqCst);
        }
    }
}

/// Counts one computation of a thread until it is dropped.
struct Slot(Arc<AtomicUsize>);

impl Slot {
    fn of(thread: &Arc<AtomicUsize>) -> Slot {
        thread.fetch_add(1, Ordering::Relaxed);
        Slot(thread.clone())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The handle of a thread for computations.
struct Worker<T> {
    jobs: mpsc::Sender<T>,
    running: Arc<AtomicUsize>,
}

impl<T> Worker<T> {
    fn of(jobs: mpsc::Sender<T>) -> Worker<T> {
        Worker {
            jobs,
            running: Arc::default(),
        }
    }
}

/// Runs relational plans. Its threads end when it is dropped and their queries have ended.
pub struct Executor {
    queue: Sender<Box<Job>>,
    pool: Arc<Pool>,
    computations: Vec<Worker<(Work, Slot)>>,
}

impl Executor {
    /// Starts the threads. Fails if a thread cannot be created.
    pub fn new(config: ExecutorConfig) -> std::io::Result<Executor> {
        let mut computations = Vec::new();
        for number in 0..config.threads.max(1) {
            let (jobs, queue) = mpsc::channel(COMPUTATIONS_PER_THREAD_MAX);
            start(format!("bulk-{number}"), schedule::bulk_priority, || {
                compute(queue);
            })?;
            computations.push(Worker::of(jobs));
        }
        let (queue, receiver) = crossbeam_channel::bounded(WAITING_MAX);
        Ok(Executor {
            queue,
            pool: Arc::new(Pool {
                queries_max: config.queries_max.max(1),
                files: config.temporary_files,
                queue: receiver,
                spare: AtomicIsize::new(0),
                threads: AtomicUsize::new(0),
                paused: AtomicUsize::new(0),
                calling: AtomicUsize::new(0),
            }),
            computations,
        })
    }

    pub fn temporary_files(&self) -> Option<&TemporaryFiles> {
        self.pool.files.as_ref()
    }

    /// Runs a plan; dropping the stream cancels it. Fails with 53300 when the queue is full.
    pub fn run(&self, plan: RelationalPlan, context: RunContext) -> Result<RowStream> {
        if let Some(row) = session::short_constant(&plan, &context) {
            let (mut results, rows) = bounded::channel(RESULT_BATCHES);
            // The channel was just made and has room.
            let _ = results.try_send(Message::Rows(row));
            let _ = results.try_send(Message::End);
            return Ok(RowStream::new(rows));
        }
        let (results, rows) = bounded::channel(RESULT_BATCHES);
        let rows = RowStream::new(rows);
        let job = Box::new(Job {
            plan,
            context,
            results,
            stop: rows.stop.clone(),
        });
        if self.queue.try_send(job).is_err() {
            return Err(Failure::new(
                SqlState::TooManyConnections,
                "too many queries are running at a time",
            ));
        }
        self.pool.spare.fetch_sub(1, SeqCst);
        self.pool.grow(schedule::low_priority)?;
        Ok(rows)
    }

    /// Computes something in one go, milliseconds at the most. Waits for room; once it is begun it
    /// ends, even if its caller is gone.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let worker = least_busy(&self.computations)?;
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(move || {
            // The receiver may have been dropped.
            let _ = done.send(work());
        });
        let slot = Slot::of(&worker.running);
        // Refused only when the thread is gone; the result's sender is dropped with the work then.
        let _ = worker.jobs.send((work, slot)).await;
        result
            .await
            .map_err(|_| Failure::internal("a computation stopped unexpectedly"))
    }
}

fn least_busy<T>(workers: &[Worker<T>]) -> Result<&Worker<T>> {
    workers
        .iter()
        .min_by_key(|w| w.running.load(Ordering::Relaxed))
        .ok_or_else(|| Failure::internal("an executor without threads"))
}

fn start(
    name: String,
    priority: fn(),
    body: impl FnOnce() + Send + 'static,
) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name(name);
    thread.stack_size(STACK_BYTES).spawn(move || {
        priority();
        body();
    })?;
    Ok(())
}

/// One computation after the other. One that panics was reported; its result never comes.
fn compute(mut queue: mpsc::Receiver<(Work, Slot)>) {
    while let Some((work, slot)) = queue.blocking_recv() {
        let _ = catch_unwind(AssertUnwindSafe(work));
        drop(slot);
    }
}

async fn run(job: Job, pool: &Arc<Pool>) {
    let Job {
        plan,
        context,
        mut results,
        stop,
    } = job;
    let _watched = stop::watch(stop, context.account.clone());
    let mut rows = session::run(plan, context, pool.files.clone());
    let mut closed = results.clone();
    loop {
        // The reader may be dropped while the next batch is computed.
        let gone = std::future::poll_fn(|cx| match closed.poll_ready(cx) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            _ if closed.is_closed() => Poll::Ready(()),
            _ => Poll::Pending,
        });
        let next = tokio::select! {
            next = rows.next() => next,
            () = gone => break,
        };
        match next {
            Some(batch) => {
                let failed = batch.is_err();
                let send = results.send(Message::Rows(batch));
                if pool.hand_over(send).await.is_err() || failed {
                    break;
                }
            }
            None => {
                // The receiver may have been dropped.
                let _ = pool.hand_over(results.send(Message::End)).await;
                break;
            }
        }
    }
}

/// The rows of a running query. It may be polled on any thread. It fails with XX000 when the query
/// panicked.
pub struct RowStream {
    rows: bounded::Receiver<Message>,
    ended: bool,
    stop: Stop,
}

impl Drop for RowStream {
    fn drop(&mut self) {
        self.stop.raise();
    }
}

impl RowStream {
    fn new(rows: bounded::Receiver<Message>) -> RowStream {
        RowStream {
            rows,
            ended: false,
            stop: Stop::default(),
        }
    }
}

impl Stream for RowStream {
    type Item = Result<RecordBatch>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        Poll::Ready(match std::task::ready!(self.rows.poll_next_unpin(cx)) {
            Some(Message::Rows(batch)) => {
                self.ended = batch.is_err();
                Some(batch)
            }
            Some(Message::End) => {
                self.ended = true;
                None
            }
            None => {
                self.ended = true;
                Some(Err(Failure::internal("the query stopped unexpectedly")))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;

    #[test]
    fn a_computation_that_panics_fails_alone() {
        let config = ExecutorConfig {
            threads: 1,
            queries_max: 2,
            temporary_files: None,
        };
        let executor = Executor::new(config).expect("threads");
        assert_eq!(block_on(executor.compute(|| 1 + 1)), Ok(2));
        let broken = block_on(executor.compute(|| -> u32 { panic!("on purpose") }));
        assert_eq!(broken.unwrap_err().code(), SqlState::Internal);
        let name = || std::thread::current().name().map(str::to_owned);
        assert_eq!(
            block_on(executor.compute(name)),
            Ok(Some("bulk-0".to_owned()))
        );
    }
}
