//! The background job that keeps a task running for every consumer, and holds back the log for them.
//!
//! A pass starts the tasks that are missing, as after a panic. One more task does the same at every change of the catalog,
//! so that a new consumer need not wait for the next pass. All of them end when the job stops.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{LocalBoxFuture, select};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::{Published, consumer};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::consumers::{ConsumedLog, LogSamples, State, Status};
use nodedb_transaction::shutdown::Stage;
use nodedb_types::Result;

pub struct Consumers {
    /// Tasks for each consumer. More than one is for tests of failover.
    tasks: u16,
    /// Counts the task that watches the catalog.
    watcher: Arc<Status>,
    samples: LogSamples,
    consumed: ConsumedLog,
}

/// Counts a task for as long as it lives, also when it panics.
struct Running(Arc<Status>);

impl Running {
    /// `None` if there are enough.
    fn new(status: &Arc<Status>, most: u16) -> Option<Running> {
        let one_more = |tasks: u16| (tasks < most).then_some(tasks + 1);
        let counted = status
            .tasks
            .try_update(Ordering::SeqCst, Ordering::SeqCst, one_more);
        counted.ok().map(|_| Running(status.clone()))
    }

    /// Runs a task until it ends or the node stops.
    fn spawn<F>(
        self,
        context: &JobContext,
        task: impl FnOnce(JobContext) -> F + Send + 'static,
    ) -> Result<()>
    where
        F: Future<Output = ()> + 'static,
    {
        context.spawn(move |context| async move {
            let (_running, node) = (self, context.worker.node.clone());
            select(
                pin!(node.shutdown.reached(Stage::Stopping)),
                pin!(task(context)),
            )
            .await;
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.tasks.fetch_sub(1, Ordering::SeqCst);
    }
}

impl BackgroundJob for Consumers {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let tasks = self.tasks;
            if let Some(running) = Running::new(&self.watcher, 1) {
                running.spawn(context, move |context| watch(context, tasks))?;
            }
            let node = &context.worker.node;
            let saved = |id| {
                let progress = node.sessions.consumers.of(id).progress();
                (progress.state != State::Stopped).then_some(progress.saved)
            };
            self.samples.hold_log(node, || node.clock.now(), saved);
            self.consumed.release(node);
            for catalog in node.catalogs.all() {
                count_letters(node, &catalog);
            }
            start_missing(context, tasks, false)
        })
    }
}

/// Tells the quota of a database the size of its dead letters.
pub(super) fn count_letters(node: &Node, catalog: &Published) {
    let all = consumer::all(&catalog.load()).into_iter();
    let sizes = all.map(|own| node.sessions.consumers.of(own.id).progress().letter_bytes);
    catalog.quota.set_letter_bytes(sizes.sum());
}

async fn watch(context: JobContext, tasks: u16) {
    while !context.must_stop() {
        let changed = context.worker.node.catalogs.changed();
        // The next pass tries again, and logs the failure.
        let _ = start_missing(&context, tasks, true);
        changed.await;
    }
}

/// `wakes`: the catalog has changed, which the running tasks must see.
fn start_missing(context: &JobContext, tasks: u16, wakes: bool) -> Result<()> {
    let node = &context.worker.node;
    // Before the catalogs are read, so that a consumer which is created meanwhile does not count as dropped.
    let mut dropped = node.sessions.consumers.ids();
    let of_database = |catalog: Arc<Published>| {
        let own = consumer::all(&catalog.load()).into_iter();
        own.map(move |definition| (definition, catalog.clone()))
    };
    let (all, catalogs): (Vec<_>, Vec<_>) = node
        .catalogs
        .all()
        .into_iter()
        .flat_map(of_database)
        .unzip();
    for definition in &all {
        dropped.remove(&definition.id);
    }
    for id in dropped {
        node.sessions.consumers.remove(id);
    }
    for (definition, catalog) in all
        .iter()
        .zip(catalogs)
        .filter(|(definition, _)| definition.kind.has_task())
    {
        let is_held = (node.sessions.consumers.held).holds(definition.kind, definition.id);
        if is_held || !node.runs_jobs_of(catalog.database) {
            continue;
        }
        let context = &context.with_catalog(catalog);
        let status = node.sessions.consumers.of(definition.id);
        if wakes {
            status.wake();
        }
        while let Some(running) = Running::new(&status, tasks) {
            let definition = definition.clone();
            running.spawn(context, move |context| async move {
                if let Some(task) = super::start(context, definition) {
                    task.await;
                }
            })?;
        }
    }
    Ok(())
}

impl Consumers {
    pub fn new(tasks: u16) -> Consumers {
        Consumers {
            tasks,
            watcher: Arc::default(),
            samples: LogSamples::default(),
            consumed: ConsumedLog::default(),
        }
    }
}
