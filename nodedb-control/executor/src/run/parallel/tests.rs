//! Tasks on real threads: where they run, what they hold, and how they end.

use arrow::array::Int64Array;
use futures::executor::block_on;
use futures::{TryStreamExt, stream};
use nodedb_types::SqlState;

use super::*;
use crate::run::emitter::stream_of;
use crate::run::error::unwrap;
use crate::run::session::{extended, unshared_task};
use crate::run::stop::Stop;
use crate::run::temporary::TemporaryFiles;

/// Memory with which every operator uses its workers.
pub(in crate::run) const AMPLE_BYTES: usize = 1 << 30;

fn workers(account: &Arc<MemoryAccount>, stop: Stop, is_forced: bool) -> Workers {
    let settings = Parallelism {
        workers_max: 3,
        is_forced,
    };
    Workers::new(Spare::for_tests(account.clone(), stop), settings)
}

/// Creates the context of a plan that has workers.
pub(in crate::run) fn context_with_workers(
    account: &Arc<MemoryAccount>,
    files: Option<&TemporaryFiles>,
    is_forced: bool,
) -> Arc<TaskContext> {
    let task = unshared_task(account, files).expect("a context");
    let workers = workers(account, Stop::default(), is_forced);
    Arc::new(extended(task, Some(workers)))
}

/// The number of tasks that were started in a context.
pub(in crate::run) fn started_tasks(context: &TaskContext) -> u64 {
    let workers = Workers::of(context).expect("workers");
    lock(&workers.0.state).last_number
}

fn ample() -> Arc<MemoryAccount> {
    Arc::new(MemoryAccount::new(AMPLE_BYTES))
}

fn batch(value: i64) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from(vec![value; 8192]));
    RecordBatch::try_from_iter([("n", column)]).expect("a batch")
}

/// A stream that never ends, and never has a batch.
fn endless() -> Rows {
    let poll = |context: &mut Context<'_>| {
        context.waker().wake_by_ref();
        Poll::Pending
    };
    stream::poll_fn(poll).boxed()
}

/// A stream whose first poll lasts until it is interrupted.
fn endless_poll() -> Rows {
    let poll = |_: &mut Context<'_>| -> Poll<Option<Result<RecordBatch>>> {
        loop {
            nodedb_types::budget::tick();
        }
    };
    stream::poll_fn(poll).boxed()
}

fn emitted(task: Task) -> std::result::Result<Vec<RecordBatch>, SqlState> {
    let batches = stream_of(|emitter| async move { task.emit(&emitter).await });
    block_on(batches.try_collect()).map_err(|error| unwrap(error).code())
}

#[test]
fn a_task_is_computed_ahead_only_up_to_its_limit() {
    let account = ample();
    let workers = workers(&account, Stop::default(), true);
    let numbers = || stream::iter(0..200).map(|n| Ok(batch(n))).boxed();
    let outcome = workers.start(numbers(), workers.charge()).wait();
    assert!(outcome.rest.is_some());
    assert!((OUTPUT_BYTES_MAX..2 * OUTPUT_BYTES_MAX).contains(&account.used()));
    drop(outcome);
    let all = emitted(workers.start(numbers(), workers.charge()));
    assert_eq!(all, Ok((0..200).map(batch).collect()));
    assert_eq!(account.used(), 0);
}

#[test]
fn a_long_task_does_not_hold_back_its_first_batch() {
    let workers = workers(&ample(), Stop::default(), true);
    let rows = stream::iter([Ok(batch(1))]).chain(endless());
    let outcome = workers.start(rows.boxed(), workers.charge()).wait();
    assert!(outcome.ready.len() == 1 && outcome.rest.is_some());
}

#[test]
fn a_panic_of_a_worker_fails_its_task_alone() {
    let workers = workers(&ample(), Stop::default(), true);
    let broken = stream::iter(0..1).map(|_| -> Result<RecordBatch> { panic!("on purpose") });
    let broken = workers.start(broken.boxed(), workers.charge());
    assert_eq!(emitted(broken), Err(SqlState::Internal));
    let good = workers.start(stream::iter([Ok(batch(1))]).boxed(), workers.charge());
    assert_eq!(emitted(good), Ok(vec![batch(1)]));
}

#[test]
fn a_running_task_ends_when_it_is_dropped_or_cancelled() {
    let (account, stop) = (ample(), Stop::default());
    let workers = workers(&account, stop.clone(), true);
    let running = |rows: fn() -> Rows| {
        let (began, has_begun) = std::sync::mpsc::channel();
        let rows = stream::iter(0..1).flat_map(move |_| {
            began.send(()).expect("the test waits");
            rows()
        });
        let mut charge = workers.charge();
        charge.add(1000).expect("room");
        let task = workers.start(rows.boxed(), charge);
        has_begun.recv().expect("a worker");
        task
    };
    let (dropped, cancelled) = (running(endless), running(endless_poll));
    drop(dropped);
    assert_eq!(account.used(), 1000);
    stop.raise();
    assert_eq!(emitted(cancelled), Err(SqlState::QueryCanceled));
    assert_eq!(account.used(), 0);
}

#[test]
fn a_statement_with_little_memory_has_one_thread() {
    let account = ample();
    let workers = workers(&account, Stop::default(), false);
    assert_eq!(workers.threads(), 4);
    let mut held = workers.charge();
    held.add(AMPLE_BYTES - FREE_BYTES_MIN + 1).expect("room");
    assert_eq!(workers.threads(), 1);
}
