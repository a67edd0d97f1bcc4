//! The registration of a live query for the writes of one table, with the cores and with the event plane.

use std::rc::Rc;

use nodedb_bridge::budget::share::{self, Claimant, Permit};
use nodedb_bridge::live::{Watch, WatchId};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_types::limits::LIVE_QUERIES_MAX;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

/// The registration of a live query for the writes of one table. Dropping it ends the registration.
pub(super) struct Watching {
    worker: Rc<Worker>,
    collection: CollectionId,
    id: Option<WatchId>,
    _permit: Permit,
}

impl Watching {
    /// Registers a watch for the writes of a table. After this returns, every commit is either visible in the next snapshot
    /// or passed to the watch.
    pub(super) async fn begin(
        worker: &Rc<Worker>,
        claimant: Claimant,
        watch: Watch,
    ) -> Result<Watching> {
        let live = &worker.node.live;
        let router = live.router.get().ok_or_else(|| {
            let message = "live queries are not served by this node";
            Failure::new(SqlState::CannotConnectNow, message)
        })?;
        let _permit = live
            .watches
            .take(claimant, LIVE_QUERIES_MAX)
            .ok_or_else(|| {
                Failure::new(SqlState::TooManyConnections, "too many live queries")
                    .with_detail(share::exceeded(LIVE_QUERIES_MAX))
            })?;
        let step = live.enter(watch.collection);
        let mut watching = Watching {
            worker: worker.clone(),
            collection: watch.collection,
            id: None,
            _permit,
        };
        if let Some(step) = step {
            everywhere(worker, &step).await?;
            live.emitted(watch.collection);
        }
        watching.id = Some(router.watch(watch)?);
        Ok(watching)
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let node = &self.worker.node;
        if let (Some(id), Some(router)) = (self.id, node.live.router.get()) {
            router.unwatch(id);
        }
        if let Some(step) = node.live.leave(self.collection)
            && !node.shutdown.has_begun()
        {
            let worker = self.worker.clone();
            self.worker.runtime.spawn(Box::pin(async move {
                // After a failure the cores emit events that nobody reads.
                let _ = everywhere(&worker, &step).await;
            }));
        }
    }
}
