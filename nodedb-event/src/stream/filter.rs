//! Tests rows against the `WHERE` of a stream and the row policies of its reader.
//!
//! An event stays in its stream, so an error that one row causes would stop every reader for good. A row for which the test
//! fails therefore does not match. The message of the error could also quote a hidden value (S1).

use std::sync::Arc;

use nodedb_bridge::expression::RowTest;
use nodedb_bridge::offload::Delegate;
use nodedb_types::{Result, budget};

/// Whether a row in its stored encoding matches. The caller must be in a budget scope.
pub(super) fn matches(test: &dyn RowTest, row: &[u8]) -> Result<bool> {
    match test.holds(row) {
        Err(failure) if failure.is_catchable() => Ok(false),
        holds => holds,
    }
}

/// Tests rows in their stored encoding on the threads of `delegate`, and returns for each whether it matches. Fails with
/// 53200 if a test exceeds the memory of the reader, because a reader with more memory may need that event (W4).
pub async fn matching(
    delegate: &Delegate,
    test: &Arc<dyn RowTest>,
    rows: Vec<Arc<[u8]>>,
) -> Result<Vec<bool>> {
    let test = test.clone();
    let each = move || {
        let rows = budget::ticking(&rows);
        rows.map(|row| matches(&*test, row)).collect()
    };
    delegate.clone().run(each).await
}
