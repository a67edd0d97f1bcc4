//! Lists the rows whose keys have one prefix, for a key operation.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::key_operation::{KeyRow, LISTED_MAX, ListedRow};
use nodedb_types::{CommitTs, Failure, Result, Surrogate};

use super::rows::{judged, written_now};
use crate::rows::Rows;
use crate::shard::table::Table;
use crate::store::buffer_pool::PageMiss;

/// A row that was written and is not committed yet: its key, and what is left of it.
type OwnRow = (Arc<[u8]>, Option<Arc<[u8]>>);

/// Returns the rows of `table` whose keys begin with `prefix`, in key order. These are the committed rows in the store,
/// overlaid with the caller's uncommitted writes `own`. `now_us` is the time against which expiry is checked.
pub async fn listed(
    table: &Table,
    prefix: &[u8],
    own: Vec<OwnRow>,
    now_us: i64,
) -> Result<Arc<[ListedRow]>> {
    let applied = table.paged(|table| list(table, prefix)).await?;
    let mut rows: BTreeMap<Arc<[u8]>, KeyRow> = applied.into_iter().collect();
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

/// One step of reading applied rows.
fn list(table: &Table, prefix: &[u8]) -> Result<Vec<ListedRow>, PageMiss> {
    let mut entries = Vec::new();
    let most = LISTED_MAX + 1;
    table.scan(Bound::Included(prefix), true, most, &mut entries)?;
    let mut rows = Vec::new();
    for (key, surrogate) in entries {
        if !key.starts_with(prefix) {
            break;
        }
        let row = Surrogate::new(surrogate).map(|id| {
            table.latest(id, |version| KeyRow {
                row: version.row.into(),
                version: version.commit_ts,
                is_expired: false,
            })
        });
        if let Some(row) = row.transpose()?.flatten() {
            rows.push((Arc::from(key), row));
        }
    }
    Ok(rows)
}

/// Lists the rows whose keys begin with `prefix`, as of `snapshot`. The commits that the snapshot sees must already be
/// applied.
pub async fn listed_at(
    table: &Table,
    prefix: &[u8],
    snapshot: CommitTs,
) -> Result<BTreeMap<Arc<[u8]>, KeyRow>> {
    let mut entries = Vec::new();
    table
        .paged(|table| {
            entries.clear();
            table.scan(Bound::Included(prefix), true, LISTED_MAX + 1, &mut entries)
        })
        .await?;
    let own = entries
        .iter()
        .take_while(|(key, _)| key.starts_with(prefix));
    let mut ids: BTreeSet<u32> = own.map(|(_, id)| *id).collect();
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
