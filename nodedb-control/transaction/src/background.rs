//! Runs background jobs for the event plane's scheduler, as the provider of the port [`Submit`].
//!
//! A job makes one pass over its work and returns. It has no loop and no timer: the scheduler decides when it runs
//! again. The server holds the list of all jobs.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::channel::oneshot;
use futures::future::LocalBoxFuture;
use futures::lock::Mutex;
use nodedb_bridge::port::{Completion, Submit, Work};
use nodedb_types::DatabaseId;
use nodedb_types::{Failure, Result};

use crate::catalog::Published;
use crate::node::Worker;

/// A job that the node runs in the background on its own behalf.
pub trait BackgroundJob: Send {
    /// Runs the background job once. An implementation must check [`JobContext::must_stop`] between its transactions.
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>>;
}

/// The context for one run of a background job.
#[derive(Clone)]
pub struct JobContext {
    pub worker: Rc<Worker>,
    stop: Arc<AtomicBool>,
    spawn: Arc<Spawn>,
}

impl JobContext {
    /// Returns a copy of this context that works in the database of `catalog`.
    pub fn with_catalog(&self, catalog: Arc<Published>) -> JobContext {
        JobContext {
            worker: self.worker.with_catalog(catalog),
            ..self.clone()
        }
    }

    /// Whether the background job must end its current run early, because the scheduler or the node is shutting down.
    pub fn must_stop(&self) -> bool {
        self.stop.load(Ordering::Relaxed) || self.worker.node.shutdown.has_begun()
    }

    /// Starts a task that may continue after the current run of the background job has ended. The task must check
    /// [`JobContext::must_stop`], and end when the node stops.
    pub fn spawn<F>(&self, task: impl FnOnce(JobContext) -> F + Send + 'static) -> Result<()>
    where
        F: Future<Output = ()> + 'static,
    {
        let (stop, spawn) = (self.stop.clone(), self.spawn.clone());
        let catalog = self.worker.catalog.clone();
        (self.spawn)(Box::new(move |worker| {
            Box::pin(task(JobContext {
                worker: worker.with_catalog(catalog),
                stop,
                spawn,
            }))
        }))
    }
}

/// Runs a background job once for each open database. Every database has its own instance of the job.
pub struct InEachDatabase<J> {
    new: Box<dyn Fn() -> J + Send>,
    jobs: HashMap<DatabaseId, J>,
}

impl<J> InEachDatabase<J> {
    pub fn new(new: impl Fn() -> J + Send + 'static) -> Box<InEachDatabase<J>> {
        Box::new(InEachDatabase {
            new: Box::new(new),
            jobs: HashMap::new(),
        })
    }
}

impl<J: BackgroundJob> BackgroundJob for InEachDatabase<J> {
    /// A failure in one database does not keep the job from the others. The first is returned.
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (catalogs, mut outcome) = (context.worker.node.open_catalogs(), Ok(()));
            self.jobs
                .retain(|id, _| catalogs.iter().any(|catalog| catalog.database == *id));
            for catalog in catalogs.into_iter().take_while(|_| !context.must_stop()) {
                let job = self.jobs.entry(catalog.database).or_insert_with(&self.new);
                outcome = outcome.and(job.run(&context.with_catalog(catalog)).await);
            }
            outcome
        })
    }
}

/// Wraps a background job so that it stays paused on a node restored from a backup, until `RESUME JOBS` (`node::restored`).
pub struct HeldAfterRestore(Box<dyn BackgroundJob>);

impl HeldAfterRestore {
    pub fn new(job: Box<dyn BackgroundJob>) -> Box<HeldAfterRestore> {
        Box::new(HeldAfterRestore(job))
    }
}

impl BackgroundJob for HeldAfterRestore {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        match context.worker.node.sessions.consumers.held.database() {
            Some(_) => Box::pin(std::future::ready(Ok(()))),
            None => self.0.run(context),
        }
    }
}

/// One run of a background job, ready to be started on a worker.
pub type JobTask = Box<dyn FnOnce(Rc<Worker>) -> LocalBoxFuture<'static, ()> + Send>;

/// A function that passes a run of a background job to a worker.
pub type Spawn = Box<dyn Fn(JobTask) -> Result<()> + Send + Sync>;

/// Runs the node's background jobs by name. It owns the jobs, so each keeps its state from one run to the next.
pub struct JobRunner {
    jobs: HashMap<&'static str, Arc<Mutex<Box<dyn BackgroundJob>>>>,
    spawn: Arc<Spawn>,
}

impl JobRunner {
    pub fn new(spawn: Spawn) -> JobRunner {
        let (jobs, spawn) = (HashMap::new(), Arc::new(spawn));
        JobRunner { jobs, spawn }
    }

    /// Registers a background job under `name`. Returns a `Work` value that can be scheduled to run the job once. Panics if
    /// the name is taken.
    pub fn add(&mut self, name: &'static str, job: Box<dyn BackgroundJob>) -> Work {
        let other = self.jobs.insert(name, Arc::new(Mutex::new(job)));
        assert!(other.is_none(), "two background jobs are named {name}");
        Work::Job(name)
    }
}

impl Submit for JobRunner {
    fn submit(&self, work: Work, stop: Arc<AtomicBool>) -> Result<Completion> {
        let Work::Job(name) = work;
        let job = self.jobs.get(name).cloned();
        let job = job.ok_or_else(|| Failure::internal(format!("unknown background job {name}")))?;
        let (done, completion) = oneshot::channel();
        let spawn = self.spawn.clone();
        (self.spawn)(Box::new(move |worker| {
            Box::pin(async move {
                let context = JobContext {
                    worker,
                    stop,
                    spawn,
                };
                let outcome = if context.must_stop() {
                    Ok(())
                } else {
                    job.lock().await.run(&context).await
                };
                // The scheduler may have ended.
                let _ = done.send(outcome);
            })
        }))?;
        Ok(completion)
    }
}
