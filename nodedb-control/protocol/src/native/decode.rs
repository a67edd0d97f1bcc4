//! Decodes requests and converts their parameters, within the memory limit of a statement (P5).
//!
//! The size of a request does not bound this work: the number `1e131071` has eight bytes, and its value has 131,072 digits.
//! So a small request is only attempted on the worker, and all others go to an offload thread, where their
//! CPU time counts against the budget.

use std::sync::Arc;

use nodedb_bridge::offload::Delegate;
use nodedb_control::session::Session;
use nodedb_transaction::execute::bulk;
use nodedb_types::{DataType, Result, Value, budget};

use super::statement::fit;

/// Runs `decode` for a request of `length` bytes. Returns its result, and the bytes of memory that it has allocated.
pub(super) async fn request<T: Send + 'static>(
    delegate: &Delegate,
    length: usize,
    decode: impl Fn() -> Result<T> + Send + 'static,
) -> Result<(T, usize)> {
    let measured = move || decode().map(|decoded| (decoded, budget::held()));
    if length < bulk::BYTES
        && let Some(done) = budget::attempt(&measured)
    {
        return done;
    }
    delegate.clone().run(measured).await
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
    Ok(session.prepare_aside(move || fit(values, &types)).await?.0)
}
