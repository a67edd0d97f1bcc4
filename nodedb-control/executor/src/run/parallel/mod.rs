//! Parallel workers: further threads that compute ahead of a query's own thread.
//!
//! The query's thread still polls all operators. An operator gives the workers [`Task`]s. A task is a stream of batches that
//! owns its input, and waits for nothing.
//!
//! 1. [`Workers::start`] queues a task, and starts a worker if a processor is idle and the role has a place (B2).
//! 2. A worker polls the stream until it ends, has no input left, has given [`OUTPUT_BYTES_MAX`] or has yielded
//!    [`YIELDS_MAX`] times. The batches are charged.
//! 3. The operator takes these batches and the rest of the stream, in the order in which it has started the tasks. So rows and
//!    errors do not depend on which thread has run a task. While the query's thread waits, it runs queued tasks itself.
//! 4. Dropping a task waits for the poll that is running. So no worker holds memory of an operator that has ended.
//!
//! A worker ends after its current poll when other queries need its place. Workers are cancelled, throttled and measured with
//! their query (P5). A query that is not on an executor's thread, as in the simulation, has none.

mod groups;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch};
use datafusion_common::Result;
use datafusion_execution::TaskContext;
use futures::StreamExt;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_expr::rel::Rel;
use nodedb_planner::plan::relational::Parallelism;
use nodedb_planner::relational::Graph;
use nodedb_types::datatype::{Pin, PinCollector};
use nodedb_types::{Failure, threshold};

use super::emitter::Emitter;
use super::error::wrap;
use super::operator::Rows;
use super::threads::Spare;
use super::{RunContext, size, stop};

pub(super) use groups::partitioned;

/// The rows of a task. With fewer, waking a thread would cost a noticeable part of the work.
const TASK_ROWS: usize = 16 * 1024;
/// The batches that a task computes ahead of its operator, in bytes.
const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// How often a task may yield before it returns to its operator, whose reader may need only the rows that are already there.
const YIELDS_MAX: usize = 256;
/// A statement with less free memory does not compute ahead, because it may need that memory to continue at all.
const FREE_BYTES_MIN: usize = 64 << 20;
/// The memory of an array beside its values.
const ARRAY_BYTES: usize = 256;
/// The workers of a query with `force_parallel_mode`.
const FORCED_WORKERS_MAX: usize = 2;
/// How long a worker keeps its place without a task.
const IDLE: Duration = Duration::from_millis(5);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The memory to charge for a batch that waits between threads.
pub(super) fn waiting_bytes(columns: &[ArrayRef]) -> usize {
    size::used(columns) + ARRAY_BYTES * (1 + columns.len())
}

/// The parallel workers of one plan. They are stored as an extension of its task context, and end when that is dropped.
pub(super) struct Workers(Arc<Shared>);

struct Shared {
    threads: Spare,
    settings: Parallelism,
    state: Mutex<State>,
    /// Wakes workers.
    has_job: Condvar,
    /// Wakes the query's thread.
    has_changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The tasks by their numbers. A task that the query's thread is running has no entry.
    tasks: BTreeMap<u64, Stage>,
    last_number: u64,
    /// The workers, with those that are starting.
    workers: usize,
    /// The workers that wait for a job.
    idle: usize,
    is_closed: bool,
    /// Keeps the types that workers have registered until the query ends.
    types: Vec<Pin>,
}

enum Stage {
    Queued(Job),
    Running,
    /// A worker is running the task, and its result is no longer wanted.
    Abandoned,
    Done(Outcome),
}

struct Job {
    rows: Rows,
    /// The memory of the stream's input, and then of its batches too.
    charge: Charge,
}

/// What has become of the stream of a task.
struct Outcome {
    /// Its first items. An error is the last one.
    ready: Vec<Result<RecordBatch>>,
    /// The stream, unless it has ended or failed.
    rest: Option<Rows>,
    _charge: Charge,
}

impl Workers {
    /// Returns the workers for a plan, or `None` if the plan must run on one thread.
    ///
    /// Operators with workers read their input ahead, and return groups in another order. So a plan has none if it calls
    /// routines or volatile functions, or if it must not show where the batches of its scans end (S1).
    pub(super) fn of_plan(graph: &Graph, context: &RunContext) -> Option<Workers> {
        let mut settings = context.parallelism;
        settings.is_forced |= threshold(false, true);
        if settings.workers_max == 0 || context.routines.is_some() {
            return None;
        }
        let threads = Spare::of_query()?;
        let hides = |own: &Rel| matches!(own, Rel::Scan(scan) if scan.hints.is_oblivious);
        let parts = graph.parts.iter().map(|part| &part.rel);
        let mut trees = parts.chain([&graph.root]);
        let is_safe = trees.all(|tree| !tree.is_volatile() && !tree.any_operator(&hides));
        is_safe.then(|| Workers::new(threads, settings))
    }

    fn new(threads: Spare, mut settings: Parallelism) -> Workers {
        if settings.is_forced {
            settings.workers_max = settings.workers_max.min(FORCED_WORKERS_MAX);
        }
        Workers(Arc::new(Shared {
            threads,
            settings,
            state: Mutex::default(),
            has_job: Condvar::new(),
            has_changed: Condvar::new(),
        }))
    }

    /// Returns the workers of a running plan, if it may have any.
    pub(super) fn of(context: &TaskContext) -> Option<Arc<Workers>> {
        context.session_config().get_extension()
    }

    pub(super) fn is_forced(&self) -> bool {
        self.0.settings.is_forced
    }

    /// The number of rows that an operator should put into one task.
    pub(super) fn task_rows(&self) -> usize {
        if self.is_forced() { 1 } else { TASK_ROWS }
    }

    /// Returns how many threads could run tasks now, including the query's own.
    pub(super) fn threads(&self) -> usize {
        if self.account().free() < FREE_BYTES_MIN {
            return 1;
        }
        let own = lock(&self.0.state).workers;
        let all = self.0.places().map_or(0, |more| own + more);
        1 + all.min(self.0.settings.workers_max)
    }

    fn account(&self) -> &Arc<MemoryAccount> {
        self.0.threads.account()
    }

    /// Returns an empty charge for the input of a task.
    pub(super) fn charge(&self) -> Charge {
        Charge::new(self.account().clone())
    }

    /// Queues a task. `rows` must not read an operator of the plan. `charge` is held until the task's batches were emitted.
    pub(super) fn start(&self, rows: Rows, charge: Charge) -> Task {
        let shared = self.0.clone();
        let has_place = shared.places().is_some_and(|places| places > 0);
        let mut state = lock(&shared.state);
        state.last_number += 1;
        let number = state.last_number;
        let job = Job { rows, charge };
        state.tasks.insert(number, Stage::Queued(job));
        let is_added = has_place
            && state.workers < shared.settings.workers_max
            && state.queued().count() > state.idle;
        state.workers += usize::from(is_added);
        drop(state);
        shared.has_job.notify_one();
        if is_added {
            let worker = Worker(shared.clone());
            shared.threads.start(move || worker.serve());
        }
        Task { shared, number }
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.is_closed = true;
        if state.idle > 0 {
            self.0.has_job.notify_all();
        }
    }
}

impl Shared {
    fn places(&self) -> Option<usize> {
        self.threads.places(self.settings.is_forced)
    }
}

impl State {
    /// The numbers of the queued tasks, oldest first.
    fn queued(&self) -> impl Iterator<Item = u64> {
        let all = self.tasks.iter();
        all.filter_map(|(number, stage)| matches!(stage, Stage::Queued(_)).then_some(*number))
    }

    /// Removes the task with the number `preferred` if that is queued, and otherwise the oldest queued task.
    fn take_job(&mut self, preferred: Option<u64>) -> Option<(u64, Job)> {
        let own = self.queued().find(|number| Some(*number) == preferred);
        let number = own.or_else(|| self.queued().next())?;
        match self.tasks.remove(&number)? {
            Stage::Queued(job) => Some((number, job)),
            _ => unreachable!("the task is queued"),
        }
    }
}

/// Counts as one of [`State::workers`] until it is dropped, also if its thread never starts.
struct Worker(Arc<Shared>);

impl Worker {
    fn serve(self) {
        let (shared, types) = (&*self.0, PinCollector::start());
        while let Some((number, job)) = self.next_job() {
            let continues = || {
                shared.places().is_some()
                    && matches!(lock(&shared.state).tasks.get(&number), Some(Stage::Running))
            };
            // A panic was reported where it happened.
            let outcome = catch_unwind(AssertUnwindSafe(|| job.run(&continues)));
            let outcome = outcome.unwrap_or_else(|_| {
                let failure = Failure::internal("a parallel worker stopped unexpectedly");
                Outcome {
                    ready: vec![Err(wrap(failure))],
                    rest: None,
                    _charge: Charge::new(shared.threads.account().clone()),
                }
            });
            let done = Stage::Done(outcome);
            lock(&shared.state).tasks.insert(number, done);
            shared.has_changed.notify_all();
        }
        let types = types.finish();
        lock(&shared.state).types.extend(types);
    }

    /// Waits for a job. `None` tells the worker to end.
    fn next_job(&self) -> Option<(u64, Job)> {
        self.0.places()?;
        let mut state = lock(&self.0.state);
        state.idle += 1;
        let is_idle = |state: &mut State| !state.is_closed && state.queued().next().is_none();
        let waited = self.0.has_job.wait_timeout_while(state, IDLE, is_idle);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.idle -= 1;
        let (number, job) = state.take_job(None)?;
        state.tasks.insert(number, Stage::Running);
        Some((number, job))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        lock(&self.0.state).workers -= 1;
        self.0.has_changed.notify_all();
    }
}

/// Records that a stream has asked to be polled again.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Job {
    /// Polls the stream while it makes progress, is within its limits, and `continues` returns true.
    fn run(self, continues: &dyn Fn() -> bool) -> Outcome {
        let Job {
            mut rows,
            mut charge,
        } = self;
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        let mut context = Context::from_waker(&waker);
        let (mut ready, bytes_max) = (Vec::new(), charge.bytes() + OUTPUT_BYTES_MAX);
        let mut yields = 0;
        let rest = loop {
            let polled = stop::supervised(|| rows.poll_next_unpin(&mut context));
            let polled = polled.unwrap_or_else(|failure| Poll::Ready(Some(Err(wrap(failure)))));
            let can_continue = match polled {
                Poll::Pending => {
                    yields += 1;
                    woken.0.swap(false, Ordering::Relaxed) && yields < YIELDS_MAX
                }
                Poll::Ready(Some(Ok(batch))) => {
                    let is_charged = charge.add(waiting_bytes(batch.columns())).is_ok();
                    ready.push(Ok(batch));
                    is_charged && charge.bytes() < bytes_max
                }
                Poll::Ready(last) => {
                    ready.extend(last);
                    break None;
                }
            };
            if !(can_continue && continues()) {
                break Some(rows);
            }
        };
        Outcome {
            ready,
            rest,
            _charge: charge,
        }
    }
}

/// A stream that was given to the workers. Only the query's thread may use or drop it.
pub(super) struct Task {
    shared: Arc<Shared>,
    number: u64,
}

impl Task {
    /// Whether [`Task::emit`] would begin without waiting.
    pub(super) fn is_done(&self) -> bool {
        let state = lock(&self.shared.state);
        matches!(state.tasks.get(&self.number), Some(Stage::Done(_)))
    }

    /// Emits all batches of the stream. This thread computes those that no worker has.
    pub(super) async fn emit(self, emitter: &Emitter) -> Result<()> {
        let outcome = self.wait();
        for batch in outcome.ready {
            emitter.emit(batch?).await;
        }
        match outcome.rest {
            Some(rest) => emitter.emit_all(rest).await,
            None => Ok(()),
        }
    }

    /// Blocks until the task has run. A cancellation ends the task, and so this call.
    fn wait(self) -> Outcome {
        let shared = &*self.shared;
        let mut state = lock(&shared.state);
        while !matches!(state.tasks.get(&self.number), Some(Stage::Done(_))) {
            // A forced query leaves all tasks to its workers, so that tests reach them.
            let may_run = !shared.settings.is_forced || state.workers == 0;
            let job = may_run.then(|| state.take_job(Some(self.number)));
            if let Some((number, job)) = job.flatten() {
                drop(state);
                let outcome = job.run(&|| true);
                state = lock(&shared.state);
                state.tasks.insert(number, Stage::Done(outcome));
            } else {
                let waited = shared.has_changed.wait(state);
                state = waited.unwrap_or_else(PoisonError::into_inner);
            }
        }
        let Some(Stage::Done(outcome)) = state.tasks.remove(&self.number) else {
            unreachable!("the task is done");
        };
        outcome
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let mut state = lock(&self.shared.state);
        if matches!(state.tasks.get(&self.number), Some(Stage::Running)) {
            state.tasks.insert(self.number, Stage::Abandoned);
        }
        let is_running =
            |state: &mut State| matches!(state.tasks.get(&self.number), Some(Stage::Abandoned));
        let waited = self.shared.has_changed.wait_while(state, is_running);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let stage = state.tasks.remove(&self.number);
        // The stream may own the plan's workers, which take the lock when they are dropped.
        drop(state);
        drop(stage);
    }
}
