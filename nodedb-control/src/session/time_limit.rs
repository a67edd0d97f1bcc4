//! The setting `transaction_timeout`.
//!
//! While it is set, a task watches the session's activity and terminates the session. So the limit holds on every protocol,
//! whether a statement runs or the client is silent. As in PostgreSQL, a statement outside of a block is a transaction too.

use std::rc::Rc;

use futures::FutureExt;
use futures::future::{AbortHandle, abortable};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::now_us;
use nodedb_types::{Failure, SessionId, SqlState};

/// The shortest pause of the task while the session has no transaction.
const IDLE_PAUSE_NS_MIN: u64 = 20_000_000;

/// The task that enforces one value of the setting. Dropping it ends the task.
pub(super) struct Watch {
    limit_ns: u64,
    /// Since when the session has had a limit, in microseconds since 1970.
    set_us: i64,
    task: AbortHandle,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts, replaces or ends the task if the setting has changed. The time of an open transaction counts from now
/// only if it had no limit. Otherwise each call of a function with its own value would restart the clock.
pub(super) fn follow(
    watch: &mut Option<Watch>,
    wanted_ns: Option<u64>,
    worker: &Rc<Worker>,
    id: SessionId,
) {
    if wanted_ns != watch.as_ref().map(|own| own.limit_ns) {
        let earlier_us = watch.as_ref().map(|own| own.set_us);
        let set_us = earlier_us.unwrap_or_else(|| now_us(&worker.node.clock));
        *watch = wanted_ns.map(|limit_ns| start(worker.clone(), id, limit_ns, set_us));
    }
}

fn start(worker: Rc<Worker>, id: SessionId, limit_ns: u64, set_us: i64) -> Watch {
    let runtime = worker.runtime.clone();
    let (watching, task) = abortable(async move {
        let (node, runtime) = (&worker.node, &worker.runtime);
        while let Some(activity) = node.sessions.activity(id) {
            let pause_ns = match activity.present().transaction_begun_us() {
                Some(begun_us) => {
                    let age_us = now_us(&node.clock) - begun_us.max(set_us);
                    limit_ns.saturating_sub(u64::try_from(age_us).unwrap_or(0) * 1000)
                }
                None => limit_ns.max(IDLE_PAUSE_NS_MIN),
            };
            if pause_ns == 0 {
                let message = "terminating connection due to transaction timeout";
                node.sessions
                    .terminate(id, Failure::new(SqlState::TransactionTimeout, message));
                break;
            }
            runtime.sleep_until(runtime.now_ns() + pause_ns).await;
        }
    });
    runtime.spawn(Box::pin(watching.map(drop)));
    Watch {
        limit_ns,
        set_us,
        task,
    }
}
