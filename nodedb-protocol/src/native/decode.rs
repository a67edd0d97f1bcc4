//! Decodes requests and converts their parameters, within the memory limit of a statement (P5).
//!
//! The size of a request does not bound this work: the number `1e131071` has eight bytes, and its value has 131,072 digits.
//! So a small request is only attempted on the worker, and all others go to a bulk thread.

use std::sync::Arc;

use nodedb_bridge::account::MemoryAccount;
use nodedb_bridge::offload::{Pacer, Stop, Supervisor};
use nodedb_control::execute::bulk;
use nodedb_control::node::Worker;
use nodedb_control::session::Session;
use nodedb_types::{DataType, Result, Value, budget};

use super::statement::fit;

/// Runs `work` on a bulk thread. Fails with 53200 if `account` cannot pay for its memory.
async fn aside<T: Send + 'static>(
    worker: &Worker,
    account: Arc<MemoryAccount>,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let limited = move || {
        // Other statements share this thread, so it must not pause.
        let _governed = Supervisor::of_statement(Pacer::new(Stop::default(), None), account);
        budget::scope(work)
    };
    bulk::aside(worker, limited).await?
}

/// Runs `decode` for a request of `length` bytes. Returns its result, and the bytes of memory that it has allocated.
pub(super) async fn request<T: Send + 'static>(
    worker: &Worker,
    account: &Arc<MemoryAccount>,
    length: usize,
    decode: impl Fn() -> Result<T> + Send + 'static,
) -> Result<(T, usize)> {
    let measured = move || decode().map(|decoded| (decoded, budget::held()));
    if length < bulk::BYTES
        && let Some(done) = budget::attempt(&measured)
    {
        return done;
    }
    aside(worker, account.clone(), measured).await
}

/// Converts each value to the type of its parameter.
pub(super) async fn parameters(
    session: &Session,
    values: Vec<Value>,
    types: &[DataType],
) -> Result<Arc<[Value]>> {
    let bytes: usize = values.iter().map(nodedb_expr::size::heap_bytes).sum();
    if bytes + size_of_val(&values[..]) < bulk::BYTES
        && let Some(done) = budget::attempt(|| fit(values.clone(), types))
    {
        return done;
    }
    let types = types.to_vec();
    aside(session.worker(), session.account(), move || {
        fit(values, &types)
    })
    .await
}
