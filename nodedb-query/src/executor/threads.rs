//! The executor's own threads.
//!
//! Each query has a thread to itself, at a lower priority than those that answer clients. So an
//! operator that computes for long delays nobody else's query. There are at most so many threads;
//! further queries wait in line, each as long as its reader does. A thread that has had nothing to do
//! for a while ends.
//!
//! Results go back through a small channel; dropping its reading end ends the query, and with it the
//! leaves' streams. What a session would compute for too long at a stretch runs beside them, on
//! threads of a lower priority still ([`Executor::compute`]).

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::channel::{mpsc as bounded, oneshot};
use futures::{SinkExt, Stream, StreamExt};
use nodedb_bridge::schedule;
use nodedb_types::limits::{PAUSED_QUERIES_MAX, STACK_BYTES};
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
/// Computations that wait for one thread; those who have more wait for room.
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

/// What a query sends to its reader. The end is said: a sender that is dropped without it has
/// panicked, and its rows are not all there.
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

/// Queries that wait, and the threads that run them.
struct Line {
    queries_max: usize,
    files: Option<TemporaryFiles>,
    state: Mutex<LineState>,
    changed: Condvar,
}

#[derive(Default)]
struct LineState {
    waiting: VecDeque<Job>,
    threads: usize,
    idle: usize,
    /// Threads that wait for the readers of their queries.
    paused: usize,
    /// The executor is gone: threads end when nothing waits.
    closed: bool,
}

impl Line {
    fn lock(&self) -> MutexGuard<'_, LineState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes or starts a thread for a query that waits, if one more may run.
    fn serve(self: &Arc<Self>, mut state: MutexGuard<'_, LineState>, priority: fn()) -> Result<()> {
        let running = state.threads - state.paused.min(PAUSED_QUERIES_MAX);
        if state.idle >= state.waiting.len() {
            self.changed.notify_one();
        } else if running < self.queries_max {
            state.threads += 1;
            drop(state);
            self.start_thread(priority)?;
        }
        Ok(())
    }

    fn start_thread(self: &Arc<Self>, priority: fn()) -> Result<()> {
        let line = self.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build();
        let started = runtime.and_then(|runtime| {
            start("query".to_owned(), priority, move || {
                while let Some(job) = line.next() {
                    // A panic was reported where it happened; the reader sees that no end was said.
                    let _ = catch_unwind(AssertUnwindSafe(|| {
                        runtime.block_on(run(job, &line));
                    }));
                }
            })
        });
        started.map_err(|error| {
            let mut state = self.lock();
            state.threads -= 1;
            // Another thread takes what waits, if there is one.
            if state.threads == 0 {
                state.waiting.clear();
            }
            Failure::new(SqlState::InsufficientResources, "no thread for a query")
                .with_detail(error.to_string())
        })
    }

    /// Awaits `send`. A query whose reader takes its time, such as a cursor, leaves its place to another one.
    async fn hand_over<T>(self: &Arc<Self>, send: impl Future<Output = T>) -> T {
        let mut send = std::pin::pin!(send);
        // reason: only time tells a reader that is paused from one that is busy.
        if let Ok(sent) = tokio::time::timeout(PAUSED_AFTER, &mut send).await {
            return sent;
        }
        {
            let mut state = self.lock();
            state.paused += 1;
            // The new thread inherits the priority. Without it the queries go on waiting.
            let _ = self.serve(state, || ());
        }
        let sent = send.await;
        self.lock().paused -= 1;
        sent
    }

    /// The next query that somebody still wants; `None` when the thread is to end.
    fn next(&self) -> Option<Job> {
        let mut state = self.lock();
        loop {
            while let Some(job) = state.waiting.pop_front() {
                if !job.results.is_closed() {
                    return Some(job);
                }
            }
            if state.closed {
                state.threads -= 1;
                return None;
            }
            state.idle += 1;
            let (woken, waited) = self
                .changed
                .wait_timeout(state, IDLE)
                .unwrap_or_else(PoisonError::into_inner);
            state = woken;
            state.idle -= 1;
            if waited.timed_out() && state.waiting.is_empty() {
                state.threads -= 1;
                return None;
            }
        }
    }
}

/// Counts what a thread has to do while it lives.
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

/// A thread, as those see it who have something for it.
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
    line: Arc<Line>,
    computations: Vec<Worker<(Work, Slot)>>,
}

impl Executor {
    /// Starts the threads. Fails when the machine gives none.
    pub fn new(config: ExecutorConfig) -> std::io::Result<Executor> {
        let mut computations = Vec::new();
        for number in 0..config.threads.max(1) {
            let (jobs, queue) = mpsc::channel(COMPUTATIONS_PER_THREAD_MAX);
            start(format!("bulk-{number}"), schedule::bulk_priority, || {
                compute(queue);
            })?;
            computations.push(Worker::of(jobs));
        }
        Ok(Executor {
            line: Arc::new(Line {
                queries_max: config.queries_max.max(1),
                files: config.temporary_files,
                state: Mutex::default(),
                changed: Condvar::new(),
            }),
            computations,
        })
    }

    pub fn temporary_files(&self) -> Option<&TemporaryFiles> {
        self.line.files.as_ref()
    }

    /// Runs a plan; dropping the stream cancels it. Fails with 53300 when every thread is full.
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
        let mut state = self.line.lock();
        if state.waiting.len() >= WAITING_MAX {
            return Err(Failure::new(
                SqlState::TooManyConnections,
                "too many queries are running at a time",
            ));
        }
        state.waiting.push_back(Job {
            plan,
            context,
            results,
            stop: rows.stop.clone(),
        });
        self.line.serve(state, schedule::low_priority)?;
        Ok(rows)
    }

    /// Computes something in one go, milliseconds at the most. Waits for room; once it is begun it
    /// ends, also when nobody waits for it any more.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let worker = least_busy(&self.computations)?;
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(move || {
            // Nobody may be left to hear it.
            let _ = done.send(work());
        });
        let slot = Slot::of(&worker.running);
        // Refused only when the thread is gone; the result's sender is dropped with the work then.
        let _ = worker.jobs.send((work, slot)).await;
        result
            .await
            .map_err(|_| Failure::internal("a computation broke off"))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.line.lock().closed = true;
        self.line.changed.notify_all();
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

async fn run(job: Job, line: &Arc<Line>) {
    let Job {
        plan,
        context,
        mut results,
        stop,
    } = job;
    let _watched = stop::watch(stop, context.account.clone());
    let mut rows = session::run(plan, context, line.files.clone());
    let mut closed = results.clone();
    loop {
        // Whoever reads may go away while the next batch is being waited for.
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
                if line.hand_over(send).await.is_err() || failed {
                    break;
                }
            }
            None => {
                // Nobody may be left to hear it.
                let _ = line.hand_over(results.send(Message::End)).await;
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
