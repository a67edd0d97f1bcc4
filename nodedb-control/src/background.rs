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
use nodedb_types::{Failure, Result};

use crate::node::Worker;

/// Work that the node does on its own account.
pub trait BackgroundJob: Send {
    /// Makes one pass. Between its transactions it must check [`JobContext::must_stop`].
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>>;
}

/// What one run of a job works with.
#[derive(Clone)]
pub struct JobContext {
    pub worker: Rc<Worker>,
    stop: Arc<AtomicBool>,
    spawn: Arc<Spawn>,
}

impl JobContext {
    /// Whether the run must end early, because the scheduler or the node stops.
    pub fn must_stop(&self) -> bool {
        self.stop.load(Ordering::Relaxed) || self.worker.node.shutdown.has_begun()
    }

    /// Starts a task that outlives this run. It must check [`JobContext::must_stop`] too, and end when the node stops.
    pub fn spawn<F>(&self, task: impl FnOnce(JobContext) -> F + Send + 'static) -> Result<()>
    where
        F: Future<Output = ()> + 'static,
    {
        let (stop, spawn) = (self.stop.clone(), self.spawn.clone());
        (self.spawn)(Box::new(move |worker| {
            Box::pin(task(JobContext {
                worker,
                stop,
                spawn,
            }))
        }))
    }
}

/// A run that is ready to be started on a worker.
pub type JobTask = Box<dyn FnOnce(Rc<Worker>) -> LocalBoxFuture<'static, ()> + Send>;

/// Passes a run to a worker.
pub type Spawn = Box<dyn Fn(JobTask) -> Result<()> + Send + Sync>;

/// Holds the jobs, with their state between runs.
pub struct JobRunner {
    jobs: HashMap<&'static str, Arc<Mutex<Box<dyn BackgroundJob>>>>,
    spawn: Arc<Spawn>,
}

impl JobRunner {
    pub fn new(spawn: Spawn) -> JobRunner {
        let (jobs, spawn) = (HashMap::new(), Arc::new(spawn));
        JobRunner { jobs, spawn }
    }

    /// Adds a job and returns the work that runs it once. Panics if the name is taken.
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
                let outcome = match context.must_stop() {
                    true => Ok(()),
                    false => job.lock().await.run(&context).await,
                };
                // The scheduler may have ended.
                let _ = done.send(outcome);
            })
        }))?;
        Ok(completion)
    }
}
