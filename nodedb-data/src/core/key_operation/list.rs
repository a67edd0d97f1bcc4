//! Lists the rows whose keys have one prefix, for a key operation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::key_operation::{KeyRow, LISTED_MAX, ListedRow};
use nodedb_types::{CommitTs, Failure, Result, Surrogate};

use super::rows::{judged, written_now};
use crate::core::state::State;
use crate::rows::Rows;
use crate::shard::table::Table;
use crate::store::buffer_pool::PageMiss;
use crate::store::key_index::KeyEntry;

/// Keys that are read from the key index in one step (P2).
const KEYS_AT_A_TIME: usize = 64;

/// A row that was written and is not committed yet: its key, and what is left of it.
type OwnRow = (Arc<[u8]>, Option<Arc<[u8]>>);

/// Returns the rows of `table` whose keys begin with `prefix`, in key order. These are the committed rows in the store,
/// overlaid with the caller's uncommitted writes `own`. `now_us` is the time against which expiry is checked.
pub async fn listed(
    state: &State,
    table: &Table,
    prefix: &[u8],
    own: Vec<OwnRow>,
    now_us: i64,
) -> Result<Arc<[ListedRow]>> {
    let mut rows: BTreeMap<Arc<[u8]>, KeyRow> = BTreeMap::new();
    for (key, id) in keys_with(state, table, prefix).await? {
        if let Some(row) = table.paged(|table| latest(table, id)).await? {
            rows.insert(key.into(), row);
        }
        state.spend(1).await;
    }
    for (key, row) in own.into_iter().filter(|(key, _)| key.starts_with(prefix)) {
        match row {
            Some(row) => rows.insert(key, written_now(row)),
            None => rows.remove(&key),
        };
    }
    checked(table, rows.into_iter(), now_us)
}

pub fn checked(
    table: &Table,
    rows: impl ExactSizeIterator<Item = ListedRow>,
    now_us: i64,
) -> Result<Arc<[ListedRow]>> {
    if rows.len() > LISTED_MAX {
        return Err(Failure::internal("a key operation lists too many rows"));
    }
    let judge = |(key, row): ListedRow| {
        let row = judged(table, Some(row), now_us)?;
        Ok::<_, Failure>(row.map(|row| (key, row)))
    };
    rows.filter_map(|row| judge(row).transpose()).collect()
}

/// Returns the applied keys that begin with `prefix`. There can be more than [`LISTED_MAX`], because the caller need not see
/// them all: its transaction may have deleted them, or they may be newer than its snapshot.
async fn keys_with(state: &State, table: &Table, prefix: &[u8]) -> Result<Vec<KeyEntry>> {
    let mut keys: Vec<KeyEntry> = Vec::new();
    loop {
        let (known, last) = (keys.len(), keys.last().map(|(key, _)| key.clone()));
        let from = last
            .as_deref()
            .map_or(Bound::Included(prefix), Bound::Excluded);
        table
            .paged(|table| {
                keys.truncate(known);
                table.scan(from, true, KEYS_AT_A_TIME, &mut keys)
            })
            .await?;
        let found = keys[known..].partition_point(|(key, _)| key.starts_with(prefix));
        keys.truncate(known + found);
        if found < KEYS_AT_A_TIME {
            return Ok(keys);
        }
        state.spend(KEYS_AT_A_TIME as u32 / 4).await;
    }
}

fn latest(table: &Table, id: u32) -> Result<Option<KeyRow>, PageMiss> {
    let Some(id) = Surrogate::new(id) else {
        return Ok(None);
    };
    table.latest(id, |version| KeyRow {
        row: version.row.into(),
        version: version.commit_ts,
        is_expired: false,
    })
}

/// Lists the rows whose keys begin with `prefix`, as of `snapshot`. The commits that the snapshot sees must already be
/// applied.
pub async fn listed_at(
    state: &State,
    table: &Table,
    prefix: &[u8],
    snapshot: CommitTs,
) -> Result<BTreeMap<Arc<[u8]>, KeyRow>> {
    let keys = keys_with(state, table, prefix).await?;
    let mut ids: BTreeSet<u32> = keys.iter().map(|(_, id)| *id).collect();
    // Some have another key, or none, since then.
    let mut from = Some(0);
    while let Some(first) = from
        && let Some(block) = table.next_changed_block(snapshot, first)?
    {
        let changed = table.changed_since(snapshot, block)?;
        ids.extend(
            changed
                .iter()
                .map(|low| u32::from(block) << 16 | u32::from(low)),
        );
        from = block.checked_add(1);
    }
    let mut rows = BTreeMap::new();
    for id in ids.into_iter().filter_map(Surrogate::new) {
        let seen = table.visible(id, snapshot, |version| {
            version.key.starts_with(prefix).then(|| {
                let row = KeyRow {
                    row: version.row.into(),
                    version: version.commit_ts,
                    is_expired: false,
                };
                (Arc::from(version.key), row)
            })
        });
        rows.extend(seen.await?.flatten());
    }
    Ok(rows)
}
