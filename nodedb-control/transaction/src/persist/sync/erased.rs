//! Removes the keys from the tombstones of tables with peers.
//!
//! A peer can return after any time, and would revive a row whose tombstone is gone. So a tombstone stays, but after the
//! table's `sync_retention` or a `VACUUM FULL` it has only a hash of its key. A node that still has the row finds it by that hash.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use futures::future::LocalBoxFuture;
use nodedb_bridge::request::Statement;
use nodedb_sync::merge::Stamps;
use nodedb_sync::peer::{BUCKETS_MAX, Erased};
use nodedb_types::{Collection, DatabaseId, Failure, Result, ShardId};
use xxhash_rust::xxh3::xxh3_64;

use super::{Data, Entry, PAGE_ROWS, get, now_us, page_of};
use crate::catalog::sync::{Kind, stamps_key};
use crate::catalog::system::SYNC;
use crate::node::Worker;
use crate::persist::store;

/// The cluster version that introduced these tombstones. An earlier leader would not see them.
const ERASED_VERSION: u16 = 10;

/// Returns the hash whose low bits select the bucket of a key in the text format.
pub fn key_hash(key: &[String]) -> u64 {
    xxh3_64(key.join("\0").as_bytes())
}

/// Returns the [`Erased::id`] of a key in the text format.
pub fn id_of(key: &[String]) -> (u32, u128) {
    let digest = ring::digest::digest(&ring::digest::SHA256, key.join("\0").as_bytes());
    let first = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    let bucket = key_hash(key) % BUCKETS_MAX as u64;
    (bucket as u32, u128::from_be_bytes(*first))
}

/// Returns what the keys of a table's erased tombstones begin with.
pub fn prefix(database: DatabaseId, table: &Collection) -> Vec<u8> {
    let epoch = table.properties.synced.as_ref().map_or(0, |own| own.epoch);
    Kind::Erased.key(database, table.first_id(), &epoch.to_be_bytes())
}

fn key_of(prefix: &[u8], (bucket, hash): (u32, u128)) -> Vec<u8> {
    [prefix, &bucket.to_be_bytes(), &hash.to_be_bytes()].concat()
}

/// Reads those of the tombstones with these ids that exist.
pub async fn read(
    worker: &Worker,
    statement: &Arc<Statement>,
    prefix: &[u8],
    ids: impl Iterator<Item = (u32, u128)>,
) -> Result<BTreeMap<(u32, u128), Erased>> {
    let keys = Vec::from_iter(ids.map(|id| key_of(prefix, id)));
    let entries = get(worker, statement, &keys, Data::With).await?;
    let parse = |entry: &Entry| entry.parse().map(|own: Erased| (own.id, own));
    entries.iter().map(parse).collect()
}

fn is_supported(worker: &Worker) -> bool {
    (worker.node.cluster()).is_none_or(|own| own.replica.active_version() >= ERASED_VERSION)
}

/// Merges up to [`PAGE_ROWS`] tombstones into those of a table.
pub async fn add(
    worker: &Worker,
    (database, table): (DatabaseId, &Collection),
    all: &[Erased],
) -> Result<()> {
    if !is_supported(worker) {
        return Ok(());
    }
    let turn = worker.node.sync.merge_turn(database);
    let _alone = turn.lock().await;
    let (snapshot, prefix) = (worker.slot.acquire(), prefix(database, table));
    let statement = worker.system_statement(snapshot.snapshot());
    let stored = read(worker, &statement, &prefix, all.iter().map(|own| own.id)).await?;
    let mut merged = stored.clone();
    for new in all {
        let own = merged.entry(new.id).or_insert_with(|| new.clone());
        let losses = own.row.merge(&new.row);
        losses.map_err(|error| Failure::received(error.code, error.message))?;
    }
    merged.retain(|id, own| stored.get(id) != Some(&*own));
    let put = |own: &Erased| Entry::new(key_of(&prefix, own.id), 0, false, own).put();
    let rows = merged.values().map(put).collect::<Result<Vec<_>>>()?;
    if rows.is_empty() {
        return Ok(());
    }
    store::write(worker, SYNC, rows).await
}

/// Erases the keys of those of a table's stamps that are tombstones. `keys` are up to [`PAGE_ROWS`] keys of one shard.
pub async fn erase(
    worker: &Worker,
    table: (DatabaseId, &Collection),
    shard: ShardId,
    keys: &[Vec<u8>],
) -> Result<()> {
    if keys.is_empty() || !is_supported(worker) {
        return Ok(());
    }
    let (snapshot, now_us) = (worker.slot.acquire(), now_us(worker));
    let statement = worker.system_statement(snapshot.snapshot());
    let (mut erased, mut deletions) = (Vec::new(), Vec::new());
    for entry in get(worker, &statement, keys, Data::With).await? {
        let tombstone = entry.parse::<Stamps>()?.peers.tombstone();
        // A new insert of the key must be later than the deletion, also without its stamps.
        let Some(mut row) = tombstone.filter(|row| row.time_us < now_us) else {
            continue;
        };
        (worker.node.sync.erased_until_us).fetch_max(row.time_us, SeqCst);
        // The life of a new insert begins at 1, which must not count against it.
        row.mark_exact();
        let id = id_of(&std::mem::take(&mut row.key));
        erased.push(Erased { id, row });
        deletions.push(entry.expire()?);
    }
    if deletions.is_empty() {
        return Ok(());
    }
    add(worker, table, &erased).await?;
    store::write_to(worker, shard, SYNC, deletions).await
}

/// Erases the keys of all tombstones of a table.
pub fn erase_all<'a>(worker: &'a Worker, table: &'a Collection) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let prefix = stamps_key(worker.database(), table, &[]);
        for shard in (0..worker.node.config.shards).map(ShardId) {
            let mut after = Some(Vec::new());
            while let Some(key) = after {
                let snapshot = worker.slot.acquire();
                let statement = worker.system_statement(snapshot.snapshot());
                let page =
                    page_of(worker, &statement, shard, (&prefix, &key), Data::Without).await?;
                after = page.get(PAGE_ROWS - 1).map(|last| last.key.clone());
                let tombstones = page.into_iter().filter(|own| own.expires);
                let keys = Vec::from_iter(tombstones.map(|own| own.key));
                erase(worker, (worker.database(), table), shard, &keys).await?;
            }
        }
        Ok(())
    })
}
