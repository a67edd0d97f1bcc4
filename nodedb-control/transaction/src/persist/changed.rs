//! Asks the cores when the rows of tables were last changed.
//!
//! The cores know that only in memory. So every table counts as changed at the beginning of this start or tenure. Rows
//! that expire change without a commit, and are not noticed.

use std::sync::Arc;

use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_dispatch::collect::unexpected;
use nodedb_types::{CollectionId, CommitTs, Result};

use crate::node::Worker;

/// Returns for each table a timestamp after which no commit up to `snapshot` has changed its rows. It waits for the
/// commits that `snapshot` sees. Fails with 40001 if a table has been dropped or rewritten, and with 55000 if it is cold.
pub async fn newest_commits(
    worker: &Worker,
    tables: &[CollectionId],
    snapshot: CommitTs,
) -> Result<Vec<CommitTs>> {
    let own = worker.node.clock.own_times();
    let begun = own.0.first().map_or(snapshot, |period| period.first);
    let mut newest = vec![begun; tables.len()];
    let (statement, tables) = (worker.system_statement(snapshot), Arc::<[_]>::from(tables));
    let ask = |_| Op::NewestCommits(tables.clone());
    let take = |_, frame| match frame {
        Frame::NewestCommits(of_core) => {
            for (newest, own) in newest.iter_mut().zip(of_core) {
                *newest = own.max(*newest);
            }
            Ok(())
        }
        other => Err(unexpected(&other)),
    };
    let replies = worker.dispatcher.gather(&statement, ask).await;
    replies.drain(take).await?;
    Ok(newest)
}

/// Returns for each table the wall time of its newest commit, in microseconds since 1970. Fails like [`newest_commits`].
pub async fn last_written_us(worker: &Worker, tables: &[CollectionId]) -> Result<Vec<i64>> {
    let clock = &worker.node.clock;
    let newest = newest_commits(worker, tables, clock.now()).await?;
    let times = clock.wall_times();
    Ok(newest.into_iter().map(|own| times.unix_us(own)).collect())
}
