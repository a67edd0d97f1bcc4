//! The list of background jobs. All periodic work that writes starts here, so it can be stopped and started as a whole.
//!
//! A new job implements [`BackgroundJob`] and gets an entry in `list`. One that calls other servers or deletes visible
//! rows is [`HeldAfterRestore`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::TimeSource;
use nodedb_control::session::groups::jobs::{DatabaseCleanup, DirectoryUpkeep};
use nodedb_control::session::groups::split::SplitSteps;
use nodedb_event::scheduler::{Cadence, Scheduler};
use nodedb_protocol::http::ReplyCleanup;
use nodedb_redis::collect::{ItemCleanup, RespTables};
use nodedb_services::analyze::AutoAnalyze;
use nodedb_services::group::progress::GroupProgress;
use nodedb_services::publisher::job::SlotUpkeep;
use nodedb_services::retention::Retention;
use nodedb_services::retention::expiry::Expiry;
use nodedb_services::retention::file_sets::{FileModes, FileSetCleanup};
use nodedb_services::retention::history::HistoryRetention;
use nodedb_services::retention::partitions::PartitionAging;
use nodedb_services::schedule::ScheduleJob;
use nodedb_services::subscriber::Subscribers;
use nodedb_services::supervisor::job::Consumers;
use nodedb_services::sync::cleanup::SyncCleanup;
use nodedb_services::sync::peer::Peers;
use nodedb_services::sync::subscription::Subscriptions;
use nodedb_services::topic::retention::TopicRetention;
use nodedb_transaction::background::{
    BackgroundJob, HeldAfterRestore, InEachDatabase, JobContext, JobRunner, Spawn,
};
use nodedb_transaction::node::load;
use nodedb_transaction::persist::census::Census;
use nodedb_transaction::persist::lineage;
use nodedb_types::{Result, SqlState};

use crate::Config;

const SECOND: Duration = Duration::from_secs(1);

/// Stores the steps of the wall clock, and the node's history if a full disk has prevented that at the start.
struct SaveLineage;

impl BackgroundJob for SaveLineage {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match lineage::save(&context.worker).await {
                Err(failure) if failure.code() == SqlState::DiskFull => Ok(()),
                saved => saved,
            }
        })
    }
}

/// Takes the samples for the view `ndb_load`.
struct SampleLoad;

impl BackgroundJob for SampleLoad {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        load::sample(&context.worker)
    }
}

/// A job with its name in the log and its cadence.
type Entry = (&'static str, Cadence, Box<dyn BackgroundJob>);

/// The jobs of offline sync and of peers.
fn of_sync() -> Vec<Entry> {
    vec![
        (
            "subscriptions",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(Box::new(Subscriptions)),
        ),
        (
            "peers",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(Box::new(Peers)),
        ),
        (
            "sync_cleanup",
            Cadence::pausing(5 * SECOND).throttled(100),
            Box::new(SyncCleanup::default()),
        ),
    ]
}

/// The jobs of a cluster with several Raft groups.
fn of_groups() -> Vec<Entry> {
    vec![
        (
            "directory",
            Cadence::pausing(SECOND),
            Box::new(DirectoryUpkeep::default()),
        ),
        (
            "database_cleanup",
            Cadence::pausing(SECOND),
            Box::new(DatabaseCleanup::default()),
        ),
        (
            "split",
            Cadence::pausing(SECOND),
            Box::new(SplitSteps::default()),
        ),
    ]
}

/// All other jobs.
fn list(config: &Config) -> Vec<Entry> {
    let replies_kept = config.reply_retention;
    let slots = Box::new(SlotUpkeep::default());
    vec![
        ("lineage", Cadence::pausing(SECOND), Box::new(SaveLineage)),
        (
            "file_modes",
            Cadence::pausing(SECOND),
            Box::new(FileModes::default()),
        ),
        // Each table has an interval of its own; a run only finds those that are due.
        (
            "retention",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(InEachDatabase::new(Retention::default)),
        ),
        (
            "partitions",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(InEachDatabase::new(PartitionAging::default)),
        ),
        (
            "history_retention",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(InEachDatabase::new(HistoryRetention::default)),
        ),
        // Without an index a run scans whole tables, so it gets at most a fiftieth of the time.
        (
            "expiry",
            Cadence::pausing(SECOND).throttled(50),
            InEachDatabase::new(|| Expiry::new(&RespTables)),
        ),
        // It is not throttled, because it must keep up with the clients that delete keys.
        (
            "redis_cleanup",
            Cadence::pausing(SECOND),
            InEachDatabase::new(|| ItemCleanup),
        ),
        (
            "topic_retention",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(InEachDatabase::new(TopicRetention::default)),
        ),
        (
            "group_progress",
            Cadence::pausing(SECOND),
            InEachDatabase::new(GroupProgress::default),
        ),
        // A run starts a task for each schedule that is due before the next run.
        (
            "schedules",
            Cadence::pausing(SECOND),
            InEachDatabase::new(ScheduleJob::factory()),
        ),
        (
            "consumers",
            Cadence::pausing(SECOND),
            Box::new(Consumers::new(config.consumers.runners)),
        ),
        (
            "subscribers",
            Cadence::pausing(SECOND),
            HeldAfterRestore::new(Box::new(Subscribers {
                confirms_before_commit: crate::planted::confirms_before_commit(),
            })),
        ),
        ("slots", Cadence::pausing(SECOND), slots),
        (
            "analyze",
            Cadence::pausing(SECOND).throttled(5),
            Box::new(AutoAnalyze::default()),
        ),
        (
            "census",
            Cadence::pausing(SECOND).throttled(20),
            Box::new(Census::default()),
        ),
        (
            "file_sets",
            Cadence::pausing(SECOND).throttled(10),
            HeldAfterRestore::new(Box::new(FileSetCleanup)),
        ),
        (
            "load",
            Cadence::pausing(load::SAMPLE_EVERY),
            Box::new(SampleLoad),
        ),
        (
            "reply_cleanup",
            Cadence::pausing((replies_kept / 4).clamp(SECOND / 10, 3600 * SECOND)),
            Box::new(ReplyCleanup { kept: replies_kept }),
        ),
    ]
}

/// Creates a scheduler with all background jobs, without starting it. `spawn` hands each run of a job to a worker thread.
pub fn scheduler(
    config: &Config,
    is_in_cluster: bool,
    time: Arc<dyn TimeSource>,
    spawn: Spawn,
) -> Scheduler {
    let mut runner = JobRunner::new(spawn);
    let jobs = list(config).into_iter().chain(of_sync());
    let jobs = jobs.chain(is_in_cluster.then(of_groups).unwrap_or_default());
    let entries: Vec<_> = jobs
        .map(|(name, cadence, job)| (runner.add(name, job), cadence))
        .collect();
    Scheduler::new(time, Arc::new(runner), entries)
}
