//! Sends the requests of a backup's thread to the cores, through a worker. It works on a leader and on a follower.

use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak, mpsc};

use futures::future::{AbortHandle, Abortable};
use nodedb_bridge::clock::Clock;
use nodedb_bridge::replica::Replica;
use nodedb_bridge::request::Op;
use nodedb_bridge::runtime;
use nodedb_control::worker::pool::Pool;
use nodedb_data::backup::check_wanted;
use nodedb_data::backup::make::{Cores, Cut};
use nodedb_query::settings::FollowerReads;
use nodedb_transaction::node::cluster::Role;
use nodedb_transaction::node::lineage::KnownLineage;
use nodedb_transaction::node::monitor::Monitor;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::{follower, lineage};
use nodedb_transaction::shutdown;
use nodedb_types::lineage::Lineage;
use nodedb_types::{Result, SqlState};

use crate::bucket::Pending;

/// How long a follower waits to catch up with the leader. Then it cuts at what it has.
const CATCH_UP_NS_MAX: u64 = 1_000_000_000;
/// Pause between two looks at a node that is being promoted.
const PROMOTION_POLL_NS: u64 = 20_000_000;
/// The commit clock of a new cluster stays below this time until a leader has taken a timestamp.
const UNSET_CLOCK_MS_MAX: u64 = 1_000;

pub(crate) struct NodeCores {
    pool: Pool,
    node: Weak<Node>,
    pub(super) clock: Arc<Clock>,
    pub(super) monitor: Arc<Monitor>,
    lineage: Arc<KnownLineage>,
    replica: Option<Arc<Replica>>,
    /// Where the WAL ends, once the cores have stopped in order.
    pub(super) last_cut: OnceLock<Cut>,
}

impl NodeCores {
    pub fn new(pool: Pool, node: &Arc<Node>, replica: Option<Arc<Replica>>) -> NodeCores {
        NodeCores {
            pool,
            node: Arc::downgrade(node),
            clock: node.clock.clone(),
            monitor: node.monitor.clone(),
            lineage: node.lineage.clone(),
            replica,
            last_cut: OnceLock::new(),
        }
    }

    /// Reads the lineage of a follower, which may not have its catalog yet. With `catches_up`, it first waits for a short
    /// time for the leader's commits. Returns whether no newer history exists than those of [`Cores::lineage`].
    pub(super) fn load_lineage(&self, cancelled: &AtomicBool, catches_up: bool) -> Result<bool> {
        if self.replica.is_none() {
            return Ok(true);
        }
        self.run(cancelled, move |worker| async move {
            let (cluster, runtime) = (worker.node.cluster(), &*worker.runtime);
            let Some(cluster) = cluster.filter(|cluster| !cluster.is_leading()) else {
                return Ok(true);
            };
            let deadline_ns = Some(runtime.now_ns() + CATCH_UP_NS_MAX);
            let caught_up = follower::prepare_read(&worker, cluster, FollowerReads::On);
            let is_current = catches_up
                && matches!(
                    runtime::until(runtime, deadline_ns, caught_up).await,
                    Some(Ok(()))
                );
            match lineage::load(&worker).await {
                // A node that has just joined may not have the table yet.
                Err(_) if !is_current => return Ok(false),
                loaded => loaded?,
            }
            let newest = worker.node.lineage.get(&worker.node.clock).newest();
            Ok(is_current && newest == Some(cluster.replica.history()))
        })
    }

    /// Runs `task` on a worker, and blocks until it has the result. Fails with 57P01 when the node stops.
    pub fn run<T, F>(
        &self,
        cancelled: &AtomicBool,
        task: impl FnOnce(Rc<Worker>) -> F + Send + 'static,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let ((sender, result), (handle, aborted)) = (mpsc::channel(), AbortHandle::new_pair());
        self.pool.submit(Box::new(move |worker| {
            Box::pin(async move {
                let node = worker.node.clone();
                tokio::select! {
                    done = Abortable::new(task(worker), aborted) => {
                        // The receiver may have stopped waiting.
                        let _ = done.map(|done| sender.send(done));
                    }
                    () = node.shutdown.reached(shutdown::Stage::Stopping) => {}
                }
            })
        }))?;
        Pending::new(result, handle).wait(&|| check_wanted(cancelled))?
    }
}

impl Cores for NodeCores {
    fn lineage(&self) -> Lineage {
        let mut lineage = self.lineage.get(&self.clock);
        lineage.present =
            (self.replica.as_ref()).map_or(lineage.present, |replica| replica.history());
        lineage
    }

    fn cold_tables(&self) -> Option<Vec<u8>> {
        let node = self.node.upgrade()?;
        (node.catalogs.shared().version() > 0).then(|| super::cold::encode(&node))
    }

    fn checkpoint(&self, cancelled: &AtomicBool) -> Result<()> {
        self.run(cancelled, |worker| async move {
            until_clock_is_set(&worker).await;
            // The checkpoints record the clock as the base's time, and the clock of an idle node stands still.
            worker.node.clock.next();
            let statement = worker.system_statement(worker.node.clock.now());
            let readers = worker
                .dispatcher
                .broadcast(&statement, |_| Op::Checkpoint)
                .await;
            worker.dispatcher.all_done(readers).await
        })
    }

    fn cut(&self, cancelled: &AtomicBool, needs_all_tables: bool) -> Result<Cut> {
        if let Some(last) = self.last_cut.get().filter(|_| !needs_all_tables) {
            return Ok(*last);
        }
        self.run(cancelled, move |worker| async move {
            let cut = choose_cut(&worker).await;
            let (statement, until) = (worker.system_statement(worker.node.clock.now()), cut.until);
            for reader in worker
                .dispatcher
                .broadcast(&statement, |_| Op::WaitLogged { until })
                .await
            {
                match worker.dispatcher.done(reader).await {
                    Err(failure)
                        if failure.code() == SqlState::DataCorrupted && !needs_all_tables => {}
                    done => done?,
                }
            }
            // At the end of a tenure the cores also pass commits whose outcome is unknown.
            if worker
                .node
                .cluster()
                .is_some_and(|cluster| cluster.replica.is_over())
            {
                Err(shutdown::stopping())
            } else {
                Ok(cut)
            }
        })
    }
}

/// On a node of a new cluster, waits until the node leads or has seen a leader's timestamp.
async fn until_clock_is_set(worker: &Worker) {
    let (node, runtime) = (&worker.node, &*worker.runtime);
    while node.clock.now().unix_ms() < UNSET_CLOCK_MS_MAX
        && node.cluster().is_some_and(|cluster| !cluster.is_leading())
    {
        runtime
            .sleep_until(runtime.now_ns() + PROMOTION_POLL_NS)
            .await;
    }
}

/// A leader cuts at its clock, and a follower at its closed timestamp.
async fn choose_cut(worker: &Worker) -> Cut {
    let (clock, runtime) = (&worker.node.clock, &*worker.runtime);
    loop {
        let unix_ms = clock.time().unix_ms();
        let current = |until| Cut {
            until,
            unix_ms,
            is_current: true,
        };
        let Some(cluster) = worker
            .node
            .cluster()
            .filter(|cluster| !cluster.is_leading())
        else {
            return current(clock.next());
        };
        if cluster.role() == Role::Following {
            let deadline_ns = Some(runtime.now_ns() + CATCH_UP_NS_MAX);
            if let Some(Ok(until)) =
                runtime::until(runtime, deadline_ns, cluster.raft.read_point()).await
            {
                return current(until);
            }
            let until = cluster.raft.closed();
            return Cut {
                until,
                unix_ms: unix_ms.min(clock.wall_times().unix_ms(until)),
                is_current: false,
            };
        }
        runtime
            .sleep_until(runtime.now_ns() + PROMOTION_POLL_NS)
            .await;
    }
}
