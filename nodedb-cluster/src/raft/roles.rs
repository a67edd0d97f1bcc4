//! Waits for a change of this node's role in Raft, its vote, its leader or the members.
//!
//! openraft's server metrics have these. They also have the time of the leader's last message, so on a follower they
//! change with each entry. That must not start a round of periodic work.

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::shared::Raft;
use crate::types::Types;

type Metrics = RaftServerMetrics<Types>;

pub struct Roles {
    metrics: WatchReceiverOf<Types, Metrics>,
    /// The metrics at the last change. `None` before the first one.
    known: Option<Metrics>,
}

impl Roles {
    pub fn new(raft: &Raft) -> Roles {
        Roles {
            metrics: raft.server_metrics(),
            known: None,
        }
    }

    /// Waits for the next change. Returns false if Raft has stopped. No change is lost if the future is dropped.
    pub async fn changed(&mut self) -> bool {
        while self.metrics.changed().await.is_ok() {
            let now = Some(Metrics {
                last_leader_contact: None,
                ..self.metrics.borrow_watched().clone()
            });
            if now != self.known {
                self.known = now;
                return true;
            }
        }
        false
    }
}
