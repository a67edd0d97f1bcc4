//! Reads the state of a split before the catalog is loaded, and deletes the rows that a database has outside of its catalog.

use std::collections::BTreeSet;

use nodedb_types::{CollectionId, DatabaseId, Result, ShardId, Value};

use super::parts::ROWS_AT_A_TIME;
use super::sync::{self, Data, PAGE_ROWS};
use super::{file_sets, store};
use crate::catalog::directory::{Entry, Key};
use crate::catalog::split::Split;
use crate::catalog::sync::Kind;
use crate::catalog::system::{FILE_SETS, ICEBERG, NAMESPACES, REPLICATION_HISTORY, REPLIES, SYNC};
use crate::node::Worker;

/// Reads this group's latest split from its row.
pub async fn read(worker: &Worker) -> Result<Option<Split>> {
    let row = store::get(worker, NAMESPACES, &Key::Split.value()).await?;
    Ok(match row.as_deref().map(Entry::read).transpose()? {
        Some(Entry::Split(split)) => Some(split),
        _ => None,
    })
}

async fn delete_keys(worker: &Worker, table: CollectionId, keys: &[Value]) -> Result<()> {
    for keys in keys.chunks(ROWS_AT_A_TIME) {
        let writes = keys.iter().map(store::row_delete).collect::<Result<_>>()?;
        store::write(worker, table, writes).await?;
    }
    Ok(())
}

/// Takes the folders of these databases out of the ledger, so that no sweep of this group deletes their files (H6). Call it
/// while their tables still name the folders.
pub async fn disown_file_sets(worker: &Worker, databases: &BTreeSet<DatabaseId>) -> Result<()> {
    let entries = file_sets::read_all(worker).await?.into_iter();
    let theirs = entries.filter(|entry| databases.contains(&entry.database));
    let keys = Vec::from_iter(theirs.map(|entry| entry.key()));
    delete_keys(worker, FILE_SETS, &keys).await
}

/// The database of a row of one of the system tables whose rows outlive their objects.
fn database_of(table: CollectionId, row: &[Value]) -> Option<DatabaseId> {
    let id = match (table, row) {
        (REPLIES, [.., Value::Int8(id), _]) | (REPLICATION_HISTORY, [_, Value::Int8(id), ..]) => {
            u32::try_from(*id).ok()
        }
        (ICEBERG, [Value::Text(key), ..]) => u32::from_str_radix(key.split('/').nth(1)?, 16).ok(),
        _ => None,
    };
    id.map(DatabaseId)
}

/// Deletes the rows of these databases that other jobs would delete only later: stored HTTP replies, Iceberg snapshots, the
/// schema changes for slots, and the state of sync. Some of them quote values.
pub async fn delete_remains(worker: &Worker, databases: &BTreeSet<DatabaseId>) -> Result<()> {
    let is_theirs = |id: Option<DatabaseId>| id.is_some_and(|id| databases.contains(&id));
    for table in [REPLIES, ICEBERG, REPLICATION_HISTORY] {
        let mut keys = Vec::new();
        let take = |row: Vec<Value>| {
            if is_theirs(database_of(table, &row)) {
                keys.extend(row.into_iter().next());
            }
            Ok(())
        };
        store::visit(worker, table, ShardId::CATALOG, take).await?;
        delete_keys(worker, table, &keys).await?;
    }
    for shard in (0..worker.node.config.shards).map(ShardId) {
        let mut after = Some(Vec::new());
        while let Some(key) = after {
            let snapshot = worker.slot.acquire();
            let statement = worker.system_statement(snapshot.snapshot());
            let keys = (&[][..], &key[..]);
            let page = sync::page_of(worker, &statement, shard, keys, Data::Without).await?;
            after = page.get(PAGE_ROWS - 1).map(|last| last.key.clone());
            let keys = page.into_iter().map(|entry| entry.key);
            let theirs = keys.filter(|key| is_theirs(Kind::parse(key).map(|parts| parts.1)));
            let writes: Vec<_> = theirs.map(sync::delete).collect::<Result<_>>()?;
            if !writes.is_empty() {
                store::write_to(worker, shard, SYNC, writes).await?;
            }
        }
    }
    Ok(())
}
