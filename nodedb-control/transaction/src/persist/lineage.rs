//! Stores the histories of the database as rows of `sys.histories` (H1, T1).
//!
//! As rows, they reach followers, snapshots, backups and copies together with the commits that they describe. The key is
//! the number of a history. Its row is written at the start or the promotion, and again when the periods of its
//! clock change.

use futures::future::LocalBoxFuture;
use nodedb_types::lineage::{History, HistoryId, Undone, branch_point, forget_oldest};
use nodedb_types::wall_time::WallTimes;
use nodedb_types::{CommitTs, Lsn, Result, Value};

use super::store;
use crate::catalog::system::{self, HISTORIES};
use crate::node::Worker;

/// Reads the histories, and gives their periods to the clock. It changes nothing once the node has a history of its own.
pub fn load(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let mut stored = Vec::new();
        for row in store::scan(worker, HISTORIES).await? {
            let history = History::parse(system::text(&row[1])?);
            stored.push(history.ok_or_else(|| system::corrupt("sys.histories"))?);
        }
        stored.sort_unstable_by_key(|history| history.number);
        let mut known = worker.node.lineage.histories();
        if known.own.is_none() {
            let periods = stored.iter().flat_map(|history| &history.times.0);
            (worker.node.clock).inherit(WallTimes(periods.copied().collect()));
            known.stored = stored;
        }
        Ok(())
    })
}

/// Begins the history `id`, which leaves the newest stored one at the LSNs `reached`, or before the void records of
/// `losses`. If commits were undone, `kept` is the last timestamp before them. [`save`] writes its row.
pub fn begin(
    worker: &Worker,
    id: HistoryId,
    reached: Vec<Lsn>,
    losses: Vec<Vec<Lsn>>,
    kept: Option<CommitTs>,
) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        load(worker).await?;
        let mut known = worker.node.lineage.histories();
        let number = known.stored.last().map_or(1, |parent| parent.number + 1);
        let from = branch_point(known.stored.last(), reached, &losses);
        // An earlier start may have ended after it stored its history, and before it removed the note.
        let is_new = |kept: &CommitTs| {
            let mut stored = known.stored.iter().filter_map(|history| history.undone);
            stored.all(|undone| undone.kept != *kept)
        };
        let undone = kept.filter(is_new).map(|kept| Undone {
            kept,
            resumed: worker.node.clock.next(),
        });
        known.own = Some(History {
            id,
            number,
            from,
            undone,
            times: WallTimes::default(),
        });
        Ok(())
    })
}

/// Writes the row of the node's own history if it is missing or outdated, and deletes the rows that are too old.
pub fn save(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let (node, times) = (&worker.node, worker.node.clock.own_times());
        let key = |history: &History| Value::Int8(history.number as i64);
        let put = |history: &History| {
            store::row_put(HISTORIES, &[key(history), Value::Text(history.to_string())])
        };
        let (stored, writes) = {
            let known = node.lineage.histories();
            let own = known.own.clone().map(|own| History { times, ..own });
            let Some(own) = own.filter(|own| known.stored.last() != Some(own)) else {
                return Ok(());
            };
            let (mut stored, mut writes) = (known.stored.clone(), vec![put(&own)?]);
            stored.retain(|old| old.number < own.number);
            stored.push(own);
            let forgotten = forget_oldest(&mut stored);
            for old in &forgotten {
                writes.push(store::row_delete(&key(old))?);
            }
            if !forgotten.is_empty() {
                writes.push(put(&stored[0])?);
            }
            (stored, writes)
        };
        store::write(worker, HISTORIES, writes).await?;
        node.lineage.histories().stored = stored;
        Ok(())
    })
}
