//! Tests rows against the `WHERE` of a stream and the row policies of its reader.
//!
//! An event stays in its stream, so an error that one row causes would stop every reader for good. A row for which the test
//! fails therefore does not match. The message of the error could also quote a hidden value (S1).

use std::sync::Arc;

use nodedb_bridge::expression::RowTest;
use nodedb_bridge::offload::Delegate;
use nodedb_types::{Result, SqlState, budget};

/// Whether a row in its stored encoding matches. The caller must be in a budget scope.
pub(super) fn matches(test: &dyn RowTest, row: &[u8]) -> Result<bool> {
    match test.holds(row) {
        Err(failure) if failure.is_catchable() => Ok(false),
        holds => holds,
    }
}

/// Tests rows in their stored encoding on the threads of `delegate`, and returns for each whether it matches. A row whose
/// test alone exceeds the memory limit of the reader does not match, and a warning is logged.
pub async fn matching(
    delegate: &Delegate,
    test: &Arc<dyn RowTest>,
    rows: &[Arc<[u8]>],
) -> Result<Vec<bool>> {
    let tested = |rows: &[Arc<[u8]>]| {
        let (test, rows) = (test.clone(), rows.to_vec());
        let each = move || {
            budget::ticking(&rows)
                .map(|row| matches(&*test, row))
                .collect()
        };
        delegate.clone().run::<Vec<bool>>(each)
    };
    match tested(rows).await {
        Err(failure) if failure.code() == SqlState::OutOfMemory => {}
        all => return all,
    }
    let (account, mut all) = (&delegate.account, Vec::new());
    // While others hold much of the memory, the failure is not the row's, and the reader gets it.
    let has_room = || account.free() >= account.limit() / 4 * 3;
    for row in rows.chunks(1) {
        let had_room = has_room();
        match tested(row).await {
            Err(failure) if failure.code() == SqlState::OutOfMemory && had_room && has_room() => {
                tracing::warn!(
                    row_bytes = row[0].len(),
                    memory_limit = account.limit(),
                    "a change stream has skipped a row whose condition needs too much memory"
                );
                all.push(false);
            }
            one => all.extend(one?),
        }
    }
    Ok(all)
}
