//! Subscriptions to the publications of another server: the job that keeps a task running for each, and that task.
//!
//! A task makes attempts. Each has a new session and a new connection, and begins from what is stored:
//!
//! 1. It checks that the slot still has all transactions after the stored position.
//! 2. It copies the tables that have no copy yet.
//! 3. It applies changes until something fails.
//!
//! A change of the subscription terminates the attempt's session, which ends all of its waits. An attempt is never dropped
//! while the node runs, so the outcome of each of its commits is known.
//!
//! | file | holds |
//! |---|---|
//! | `attempt` | step 1, and the commit that stores a position (L4) |
//! | `copy` | step 2 |
//! | `stream` | step 3: the publisher's transactions and keepalives, and the confirmations |
//! | `tables` | the changes of each table that wait to be written, and `TRUNCATE` |
//! | `target` | writes the changes of one table as its owner (L5) |
//! | `shape` | the statement for a change, or for a run of them |

mod attempt;
mod copy;
mod shape;
mod stream;
mod tables;
mod target;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::{LocalBoxFuture, select};
use nodedb_bridge::runtime::until;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::subscription::Subscription;
use nodedb_transaction::node::cancel::Cancel;
use nodedb_transaction::node::subscriptions::{Phase, Status, is_transient};
use nodedb_transaction::shutdown::Stage;
use nodedb_types::replication::PgLsn;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use self::attempt::Attempt;
pub(crate) use self::shape::has_exact_equality;

const SECOND_NS: u64 = 1_000_000_000;
/// The pause after a failure doubles between these.
const PAUSE_NS: [u64; 2] = [SECOND_NS / 10, 5 * SECOND_NS];
/// After an attempt that has lasted so long, a failure counts as a new one.
const STEADY_NS: u64 = 10 * SECOND_NS;
/// A stopped subscription also pauses for as long as its attempt took, up to this.
const STOPPED_PAUSE_NS_MAX: u64 = 60 * SECOND_NS;

pub struct Subscribers {
    /// A fault for tests: a position is confirmed before its transaction has committed.
    pub confirms_before_commit: bool,
}

/// Marks a subscription as having a task for as long as that lives, also when it panics.
struct Running(Arc<Status>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.progress().session = None;
        self.0.has_task.store(false, Ordering::SeqCst);
    }
}

impl BackgroundJob for Subscribers {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (node, mut known) = (&context.worker.node, Vec::new());
            for published in node.catalogs.all() {
                // A closed database keeps the states that the start has loaded.
                let is_open = node.runs_jobs_of(published.database);
                for own in published.load().all_subscriptions() {
                    known.push(own.id);
                    let status = node.sessions.subscriptions.of(own.id);
                    if !is_open
                        || !own.options.is_enabled
                        || status.has_task.swap(true, Ordering::SeqCst)
                    {
                        continue;
                    }
                    let task = Task {
                        id: own.id,
                        running: Running(status),
                        careful_until: PgLsn(0),
                        logged: None,
                        confirms_before_commit: self.confirms_before_commit,
                    };
                    let context = context.with_catalog(published.clone());
                    context.spawn(move |context| async move {
                        let stopping = context.worker.node.shutdown.reached(Stage::Stopping);
                        select(pin!(stopping), Box::pin(task.run(&context))).await;
                    })?;
                }
            }
            node.sessions.subscriptions.retain(&known);
            Ok(())
        })
    }
}

struct Task {
    id: CollectionId,
    running: Running,
    /// The publisher's transactions up to this one are applied one by one. So a failure names the right one for `SKIP`.
    careful_until: PgLsn,
    /// The SQLSTATE of the failure that was logged last.
    logged: Option<String>,
    confirms_before_commit: bool,
}

/// Why an attempt has ended, unless it was terminated.
struct Failed {
    failure: Failure,
    /// The last of the publisher's transactions that were rolled back.
    lsn: Option<PgLsn>,
}

fn is_current(context: &JobContext, definition: &Arc<Subscription>) -> bool {
    let catalog = context.worker.catalog.load();
    !context.must_stop() && catalog.subscription_by_id(definition.id) == Some(definition)
}

/// Terminates a session once it must no longer work for `definition`.
async fn watch(context: &JobContext, definition: &Arc<Subscription>, cancel: &Cancel) {
    let runtime = &*context.worker.runtime;
    loop {
        let changed = context.worker.catalog.changed();
        if !is_current(context, definition) {
            return cancel.terminate();
        }
        until(runtime, Some(runtime.now_ns() + SECOND_NS), changed).await;
    }
}

/// Awaits `work`, and runs `helper` meanwhile. The end of `helper` does not end `work`.
async fn beside<T>(work: impl Future<Output = T>, helper: impl Future<Output = ()>) -> T {
    let mut work = pin!(work);
    tokio::select! {
        biased;
        done = &mut work => done,
        () = helper => work.await,
    }
}

impl Task {
    async fn run(mut self, context: &JobContext) {
        let (worker, mut pause_ns) = (&context.worker, PAUSE_NS[0]);
        while !context.must_stop() {
            let found = worker.catalog.load().subscription_by_id(self.id).cloned();
            let Some(definition) = found.filter(|own| own.options.is_enabled) else {
                return;
            };
            let begun_ns = worker.runtime.now_ns();
            let failed = self.attempt(context, &definition).await;
            let changed = worker.catalog.changed();
            let took_ns = worker.runtime.now_ns() - begun_ns;
            let wait_ns = match failed.filter(|_| is_current(context, &definition)) {
                None => PAUSE_NS[0],
                Some(Failed { lsn: Some(lsn), .. }) if lsn > self.careful_until => {
                    self.careful_until = lsn;
                    PAUSE_NS[0]
                }
                Some(failed) => {
                    let is_stopped = !is_transient(&failed.failure);
                    pause_ns = PAUSE_NS[1].min(2 * pause_ns);
                    if took_ns > STEADY_NS {
                        (pause_ns, self.logged) = (PAUSE_NS[0], None);
                    }
                    self.report(&definition, failed);
                    if is_stopped && definition.options.disables_on_error {
                        // After a failure, the next attempt fails too and comes here again.
                        let _ = disable(context, &definition).await;
                    }
                    let stopped_ns = is_stopped.then(|| took_ns.min(STOPPED_PAUSE_NS_MAX));
                    pause_ns.max(stopped_ns.unwrap_or(0))
                }
            };
            let end_ns = worker.runtime.now_ns() + wait_ns;
            until(&*worker.runtime, Some(end_ns), changed).await;
        }
    }

    async fn attempt(
        &self,
        context: &JobContext,
        definition: &Arc<Subscription>,
    ) -> Option<Failed> {
        let status = &self.running.0;
        let session = match Session::of_subscription(&context.worker, definition.access.owner) {
            Ok(session) => session,
            Err(failure) => return Some(Failed { failure, lsn: None }),
        };
        let cancel = session.cancel().clone();
        status.attach(session.process() as i32, &cancel);
        status.progress().phase = Phase::Starting;
        let mut attempt = Attempt {
            session,
            definition: definition.clone(),
            status: status.clone(),
            state: Default::default(),
            careful_until: self.careful_until,
            applying: None,
        };
        let work = async {
            let (mut publisher, slot) = attempt.connect().await?;
            Box::pin(copy::run(&mut attempt, &mut publisher)).await?;
            let is_early = self.confirms_before_commit;
            Box::pin(stream::run(&mut attempt, publisher, &slot, is_early)).await
        };
        let Err(failure) = beside(work, watch(context, definition, &cancel)).await;
        attempt.session.roll_back_block().await;
        status.progress().session = None;
        let is_of_connection =
            failure.code() == SqlState::ConnectionFailure || failure.sqlstate().starts_with("57");
        let lsn = attempt.applying.filter(|_| !is_of_connection);
        (!cancel.is_terminated()).then_some(Failed { failure, lsn })
    }

    /// Shows a failure in the views. Logs it, unless it only repeats the last one.
    fn report(&mut self, definition: &Subscription, Failed { failure, lsn }: Failed) {
        let mut progress = self.running.0.progress();
        match progress.phase {
            Phase::Copying(_) => progress.copy_errors += 1,
            Phase::Starting | Phase::Streaming => progress.apply_errors += 1,
        }
        progress.failure = Some(failure.clone());
        (progress.phase, progress.failed_lsn) = (Phase::Starting, lsn);
        drop(progress);
        let last = self.logged.replace(failure.sqlstate().to_owned());
        if last != self.logged {
            tracing::warn!(
                subscription = %definition.name,
                error = %failure,
                hint = failure.hint(),
                lsn = lsn.map(|own| own.to_string()),
                "a subscription has failed and is retried"
            );
        }
    }
}

async fn disable(context: &JobContext, definition: &Subscription) -> Result<()> {
    let mut session = Session::of_subscription(&context.worker, definition.access.owner)?;
    let statement = sql!("ALTER SUBSCRIPTION {} DISABLE", Sql::name(&definition.name));
    session.run_built(&statement, &[]).await.map(drop)
}
