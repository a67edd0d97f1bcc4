//! Sync between peers: each node pulls from the others, and merges their rows into its own.
//!
//! `nodedb_sync::peer` has the merge and the messages. `docs/internals/peers.md` has the invariants M1 to M4.
//!
//! | file | holds |
//! |---|---|
//! | `table` | reading the rows of a table with their stamps and tombstones |
//! | `answer` | the reply to another node's pull, and the long poll |
//! | `task` | the job that keeps a task running for each peer, and that task |
//! | `link` | one request to a peer, over HTTP or by key |
//! | `erased` | finding the rows of the tombstones in a reply that have no key |
//! | `merge` | the transaction that merges a reply |
//! | `outcome` | what the merge of one row writes |
//! | `listing` | the views of peers |

mod answer;
mod erased;
mod link;
pub(crate) mod listing;
mod merge;
mod outcome;
mod table;
mod task;

use nodedb_control::session::Session;
use nodedb_transaction::execute::compute::offload;
use nodedb_types::{Failure, Result, SqlState, budget};

pub use answer::{answer, answer_key, knows};
pub use nodedb_sync::peer::REQUEST_BYTES_MAX;
pub use task::Peers;

const NS_PER_MS: u64 = 1_000_000;
/// Work on more bytes of rows than this runs on another thread.
const INLINE_BYTES_MAX: usize = 4 << 10;
/// What a row counts for [`compute`], beside its values.
const ROW_BYTES: usize = 256;

/// Runs `work`, which handles about `bytes` bytes, where it does not stall the worker.
async fn compute<T: Send + 'static>(
    session: &Session,
    bytes: usize,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if bytes > INLINE_BYTES_MAX {
        offload(session.worker(), &session.deadline(), work).await
    } else {
        budget::scope(work)
    }
}

/// Opens the session in which the node reads or merges for a peer.
fn node_session(worker: &std::rc::Rc<nodedb_transaction::node::Worker>) -> Result<Session> {
    let mut session = Session::of_node(worker, Default::default())?;
    let lock_wait = nodedb_types::limits::PEER_LOCK_WAIT_MS.to_string();
    for (name, value) in [
        ("application_name", "peer"),
        ("lock_timeout", &lock_wait),
        ("statement_timeout", "0"),
    ] {
        session.set(name, Some(value), false)?;
    }
    Ok(session)
}

fn malformed() -> Failure {
    Failure::new(SqlState::ProtocolViolation, "the peer's reply is malformed")
}
