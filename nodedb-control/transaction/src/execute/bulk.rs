//! Moves bulk work off the worker.
//!
//! Decoding, routing and encoding the rows of a large statement takes milliseconds, during which the worker's other
//! sessions would wait. Such work runs on the low-priority threads of the relational executor. The simulation has no
//! such threads and runs it in place.

use nodedb_types::{Result, Value};

use crate::node::Worker;

/// Client messages and statement parameters of at least this many bytes are processed on another thread, so that they
/// do not stall the worker thread. Processing this much data takes about 0.1 ms.
pub const BYTES: usize = 32 << 10;

/// Whether a statement's parameter values (`$1`, `$2`, …) take so many bytes that processing them would stall the
/// worker thread. The caller should then process them on another thread.
pub fn is_large(parameters: &[Value]) -> bool {
    let mut bytes = std::mem::size_of_val(parameters);
    parameters.iter().any(|value| {
        bytes += nodedb_expr::size::heap_bytes(value);
        bytes >= BYTES
    })
}

/// Runs `work` on a thread of the relational executor, so that it does not stall the worker. If the node has no such
/// threads, it runs `work` in place.
pub async fn aside<T: Send + 'static>(
    worker: &Worker,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    match &worker.node.executor {
        Some(executor) => executor.compute(work).await,
        None => Ok(work()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_is_by_number_and_by_size() {
        assert!(!is_large(&[]));
        assert!(!is_large(&[Value::Int8(1), Value::Vector(vec![0.0; 384])]));
        assert!(is_large(&vec![
            Value::Int8(1);
            BYTES.div_ceil(size_of::<Value>())
        ]));
        assert!(is_large(&[Value::Vector(vec![0.0; BYTES / 4])]));
        assert!(is_large(&[Value::Null, Value::Text("x".repeat(BYTES))]));
    }
}
