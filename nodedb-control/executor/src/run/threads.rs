//! The executor's own threads.
//!
//! Each query runs on a thread of its own, at a lower priority than the threads that answer clients,
//! so a long computation does not delay other queries. The number of running queries is limited, and
//! divided among the roles ([`nodedb_bridge::threads`], B2). A query that waits for its reader or for
//! a routine does not count as running. The threads that wait like this are divided in the same way.
//!
//! A query may take further places of its role while processors are idle ([`Spare`], [`super::parallel`]).
//!
//! Results return through a small channel. Dropping its receiver cancels the query and its scans.
//! Computations that are too long for a session's worker run on separate threads with a still lower
//! priority ([`Executor::compute`]).

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::channel::{mpsc as bounded, oneshot};
use futures::{SinkExt, Stream, StreamExt};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::budget::share::{self, Claimant, Permit, Shares};
use nodedb_bridge::schedule;
use nodedb_bridge::threads::{self, Absence, Place, Threads, Ticket};
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_types::limits::{CALLING_QUERIES_MAX, PAUSED_QUERIES_MAX, STACK_BYTES};
use nodedb_types::{Failure, Result, SqlState};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::heap::SharedMeter;
use super::stop::{self, Stop};
use super::temporary::TemporaryFiles;
use super::{RunContext, heap, session};

/// Batches that wait between a query and its reader.
const RESULT_BATCHES: usize = 2;
/// How long a query waits for its reader before it counts as paused.
const PAUSED_AFTER: Duration = Duration::from_millis(20);
/// Computations that are queued for one thread. Further callers wait for room.
const COMPUTATIONS_PER_THREAD_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct ExecutorConfig {
    /// The number of threads that run the short computations passed to [`Executor::compute`]. Queries do not count towards
    /// it: `queries_max` limits them.
    pub threads: usize,
    /// The maximum number of queries that run at the same time.
    pub queries_max: usize,
    /// The number of processors. A query gets parallel workers only while fewer query threads run.
    pub processors: usize,
    /// The temporary files to which queries spill. Without them, a query whose rows do not fit into memory fails
    /// with 53200.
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

/// What the queries of an executor share.
struct Pool {
    queries: Threads<Runtime>,
    processors: usize,
    files: Option<TemporaryFiles>,
    /// Threads that wait for the readers of their queries.
    paused: Shares,
    /// Threads that wait for a routine.
    calling: Shares,
}

thread_local! {
    /// Set while a thread runs a query.
    static RUNNING: RefCell<Option<(Arc<Pool>, Place, Stop)>> = const { RefCell::new(None) };
}

/// Sets [`RUNNING`] until the thread's job ends or panics.
fn note_running(pool: Arc<Pool>, place: Place, stop: Stop) {
    RUNNING.set(Some((pool, place, stop)));
    threads::after_job(|| RUNNING.set(None));
}

/// Returns the claimant (such as a role) that is charged for the resources of this thread's query. A thread without a query
/// works for the node and counts as a superuser.
pub(super) fn claimant() -> Claimant {
    RUNNING.with_borrow(|running| {
        running
            .as_ref()
            .map_or(Claimant::Superuser, |(_, place, _)| place.claimant)
    })
}

/// A guard for a query that is waiting. While the guard exists, the query does not count toward the limit on running
/// queries.
pub struct Waiting {
    _permit: Permit,
    _absence: Absence,
}

impl Waiting {
    fn begin(_permit: Permit, place: &Place) -> Waiting {
        let _absence = place.step_aside();
        Waiting { _permit, _absence }
    }
}

/// Marks this thread's query, if any, as waiting for a routine call. The query then frees its slot among the running
/// queries, which the routine's own queries might otherwise wait for forever.
///
/// Fails with 53000 if the role exceeds its share of [`CALLING_QUERIES_MAX`].
pub(super) fn calling() -> Result<Option<Waiting>> {
    let Some((pool, place, _)) = RUNNING.with_borrow(Clone::clone) else {
        return Ok(None);
    };
    let permit = pool.calling.take(place.claimant, CALLING_QUERIES_MAX);
    let permit = permit.ok_or_else(|| {
        let message = "too many queries are waiting for routines";
        Failure::new(SqlState::InsufficientResources, message)
            .with_detail(share::exceeded(CALLING_QUERIES_MAX))
    })?;
    Ok(Some(Waiting::begin(permit, &place)))
}

/// Marks this thread's query, if any, as paused until the guard is dropped. It then frees its slot among the running queries.
/// Returns `None` if the role has its share of [`PAUSED_QUERIES_MAX`] already.
pub fn pause() -> Option<Waiting> {
    let (pool, place, _) = RUNNING.with_borrow(Clone::clone)?;
    let permit = pool.paused.take(place.claimant, PAUSED_QUERIES_MAX)?;
    Some(Waiting::begin(permit, &place))
}

/// Starts further threads for a query. They have its cancellation, its budgets and its memory meter.
#[derive(Clone)]
pub(super) struct Spare {
    pool: Arc<Pool>,
    stop: Stop,
    meter: SharedMeter,
}

impl Spare {
    /// Returns `None` unless the calling thread is an executor's and runs a query.
    pub(super) fn of_query() -> Option<Spare> {
        let (pool, _, stop) = RUNNING.with_borrow(Clone::clone)?;
        let meter = SharedMeter::current()?;
        Some(Spare { pool, stop, meter })
    }

    /// Returns threads of an executor that the tests share.
    #[cfg(test)]
    pub(super) fn for_tests(account: Arc<MemoryAccount>, stop: Stop) -> Spare {
        static EXECUTOR: std::sync::LazyLock<Executor> = std::sync::LazyLock::new(|| {
            let config = ExecutorConfig {
                threads: 1,
                queries_max: 1024,
                processors: 512,
                temporary_files: None,
            };
            Executor::new(config).expect("threads")
        });
        let (pool, meter) = (EXECUTOR.pool.clone(), SharedMeter::new(account));
        Spare { pool, stop, meter }
    }

    pub(super) fn account(&self) -> &Arc<MemoryAccount> {
        &self.meter.account
    }

    /// Returns how many more threads the query may start, or `None` if its further threads must end. With `is_forced`, the
    /// number of processors is no limit.
    pub(super) fn places(&self, is_forced: bool) -> Option<usize> {
        let running_max = if is_forced {
            usize::MAX
        } else {
            self.pool.processors
        };
        let claimant = self.account().claimant();
        self.pool.queries.spare_places(claimant, running_max)
    }

    /// Runs `work` on a further thread, or drops it if it would have to wait for a place.
    pub(super) fn start(&self, work: impl FnOnce() + Send + 'static) {
        let Spare { pool, stop, meter } = self.clone();
        let claimant = meter.account.claimant();
        let ticket = self.pool.queries.submit(claimant, move |runtime, place| {
            let _entered = runtime.enter();
            let _watched = stop::watch(stop.clone(), meter.account.clone());
            let _measured = meter.enter();
            note_running(pool, place, stop);
            work();
        });
        drop(ticket);
    }
}

impl Pool {
    /// Awaits `send`. A query with a slow reader, such as a cursor, leaves its place to another one.
    async fn hand_over<T>(&self, place: &Place, send: impl Future<Output = T>) -> T {
        let mut send = std::pin::pin!(send);
        // reason: only time tells a reader that is paused from one that is busy.
        if let Ok(sent) = tokio::time::timeout(PAUSED_AFTER, &mut send).await {
            return sent;
        }
        let permit = self.paused.take(place.claimant, PAUSED_QUERIES_MAX);
        let _waiting = permit.map(|permit| Waiting::begin(permit, place));
        send.await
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

/// The executor, which runs relational plans on its own threads. After it is dropped, the threads exit once all queries have
/// ended.
pub struct Executor {
    pool: Arc<Pool>,
    computations: Vec<Worker<(Work, Slot)>>,
}

impl Executor {
    /// Creates the executor and starts its threads. Fails if a thread cannot be created.
    pub fn new(config: ExecutorConfig) -> std::io::Result<Executor> {
        let mut computations = Vec::new();
        for number in 0..config.threads.max(1) {
            let (jobs, queue) = mpsc::channel(COMPUTATIONS_PER_THREAD_MAX);
            start(format!("bulk-{number}"), schedule::bulk_priority, || {
                compute(queue);
            })?;
            computations.push(Worker::of(jobs));
        }
        let queries = Threads::new(threads::Config {
            name: "query",
            places: config.queries_max.max(1),
            idle_max: usize::MAX,
            local: || {
                tokio::runtime::Builder::new_current_thread()
                    .enable_time()
                    .build()
            },
        })?;
        Ok(Executor {
            pool: Arc::new(Pool {
                queries,
                processors: config.processors,
                files: config.temporary_files,
                paused: Shares::default(),
                calling: Shares::default(),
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
        let (mut rows, pool) = (RowStream::new(rows), self.pool.clone());
        let claimant = context.account.claimant();
        let job = Job {
            plan,
            context,
            results,
            stop: rows.stop.clone(),
        };
        rows.ticket = self.pool.queries.submit(claimant, move |runtime, place| {
            if !job.results.is_closed() {
                note_running(pool.clone(), place.clone(), job.stop.clone());
                runtime.block_on(run(job, &pool, &place));
            }
        });
        if rows.ticket.is_none() {
            return Err(Failure::new(
                SqlState::TooManyConnections,
                "too many queries are running at a time",
            ));
        }
        Ok(rows)
    }

    /// Runs a short computation, of a few milliseconds at most, on an executor thread. Waits if the queue is full. Once
    /// started, the computation runs to its end even if the caller is gone.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let worker = least_busy(&self.computations)?;
        let (done, result) = oneshot::channel();
        let counter = nodedb_types::heap::current();
        let work: Work = Box::new(move || {
            let _counting = nodedb_types::heap::count_for(counter);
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

async fn run(job: Job, pool: &Pool, place: &Place) {
    let Job {
        plan,
        context,
        mut results,
        stop,
    } = job;
    let _watched = stop::watch(stop, context.account.clone());
    let _measured = heap::measure(context.account.clone());
    // Sort keys get their row types while the query runs.
    let _types = nodedb_types::datatype::PinCollector::start();
    let mut operators = session::run(plan, context, pool.files.clone());
    let mut rows = futures::stream::poll_fn(|cx| {
        stop::supervised(|| operators.poll_next_unpin(cx))
            .unwrap_or_else(|failure| Poll::Ready(Some(Err(failure))))
    });
    let mut closed = results.clone();
    loop {
        // The reader may be dropped while the next batch is computed.
        let gone = std::future::poll_fn(|cx| match closed.poll_ready(cx) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            _ if closed.is_closed() || stop::check().is_err() => Poll::Ready(()),
            _ => Poll::Pending,
        });
        let next = tokio::select! {
            next = rows.next() => next,
            () = gone => break,
        };
        match next {
            Some(batch) => {
                let failed = batch.as_ref().map(heap::hand_over).is_err();
                let send = results.send(Message::Rows(batch));
                if pool.hand_over(place, send).await.is_err() || failed {
                    break;
                }
            }
            None => {
                // The receiver may have been dropped.
                let _ = pool.hand_over(place, results.send(Message::End)).await;
                break;
            }
        }
    }
}

/// The stream of a running query's rows. It may be polled on any thread. It fails with XX000 if the query panics.
pub struct RowStream {
    rows: bounded::Receiver<Message>,
    ended: bool,
    stop: Stop,
    /// Takes the query out of the queue when the rows are dropped.
    ticket: Option<Ticket>,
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
            ticket: None,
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
            processors: 1,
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
