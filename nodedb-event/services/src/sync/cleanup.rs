//! The job that deletes rows of `sys.sync`: tombstones and conflicts after their retention, and what a dropped object left.
//!
//! A tombstone of a table with peers only loses its key ([`erased`]).
//!
//! Each run goes on where the last one has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::sync::{Kind, stamps_key};
use nodedb_transaction::catalog::system::SYNC;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::store;
use nodedb_transaction::persist::sync::{self, Data, Entry, PAGE_ROWS, erased, now_us};
use nodedb_types::limits::SYNC_RETENTION_SECONDS;
use nodedb_types::{Collection, CollectionId, DatabaseId, Result, ShardId};

/// Pages of one run.
const PAGES_MAX: usize = 16;
/// A row can commit a moment before the catalog has its object.
const ORPHAN_SECONDS: u64 = 60;

#[derive(Default)]
pub struct SyncCleanup {
    /// The shard that is being read, and the last key of it that was read.
    shard: u16,
    after: Vec<u8>,
}

/// For each database: the tables in sync by their first ids, and one table of each subscription by its id.
type Owners = BTreeMap<DatabaseId, BTreeMap<CollectionId, Arc<Collection>>>;

fn owners(node: &Node) -> Owners {
    let mut all = Owners::new();
    // Also the closed databases, whose rows must stay.
    for published in node.catalogs.all() {
        let (own, catalog) = (all.entry(published.database).or_default(), published.load());
        for table in catalog
            .all_collections()
            .filter(|table| table.properties.takes_part_in_sync())
        {
            let ids = table
                .properties
                .subscribed
                .iter()
                .map(|subscribed| subscribed.id)
                .chain([table.first_id()]);
            own.extend(ids.map(|id| (id, table.clone())));
        }
    }
    all
}

/// `None` if it is kept.
fn lifetime_seconds(owners: &Owners, entry: &Entry) -> Option<u64> {
    let (kind, database, object, rest) = Kind::parse(&entry.key)?;
    let table = owners.get(&database).and_then(|all| all.get(&object));
    let synced = table.and_then(|table| table.properties.synced.as_ref());
    let has_owner = match kind {
        Kind::Ledger | Kind::Held => owners.contains_key(&database),
        Kind::Stamps | Kind::Erased => {
            synced.is_some_and(|own| rest.starts_with(&own.epoch.to_be_bytes()))
        }
        Kind::Conflict | Kind::Outbox | Kind::Record => table.is_some(),
    };
    if has_owner {
        entry
            .expires
            .then(|| synced.map_or(SYNC_RETENTION_SECONDS, |own| own.retention_seconds))
    } else {
        Some(ORPHAN_SECONDS)
    }
}

/// Leaves only the entries whose lifetime is over.
fn retain_expired(node: &Node, owners: &Owners, entries: &mut Vec<Entry>) {
    // Most entries of a page have the same lifetime, and the clock takes a lock.
    let mut oldest_by_lifetime = BTreeMap::new();
    entries.retain(|entry| {
        lifetime_seconds(owners, entry).is_some_and(|seconds| {
            let age_us = i128::from(seconds) * 1_000_000;
            let oldest_us = || i128::from(node.clock.settled_us(age_us)) - age_us;
            i128::from(entry.time_us) < *oldest_by_lifetime.entry(seconds).or_insert_with(oldest_us)
        })
    });
}

/// Takes the tombstones that peers need out of the expired `entries`, and erases their keys.
async fn erase_keys(
    worker: &Worker,
    owners: &Owners,
    shard: ShardId,
    entries: &mut Vec<Entry>,
) -> Result<()> {
    let shared_table = |entry: &Entry| {
        let (_, database, object, _) = Kind::parse(&entry.key)?;
        let table = owners.get(&database)?.get(&object)?;
        let is_current = entry.key.starts_with(&stamps_key(database, table, &[]));
        (is_current && table.properties.has_peers()).then_some((database, object))
    };
    let mut by_table = BTreeMap::<_, Vec<_>>::new();
    for entry in std::mem::take(entries) {
        match shared_table(&entry) {
            Some(table) => by_table.entry(table).or_default().push(entry.key),
            None => entries.push(entry),
        }
    }
    for ((database, table), keys) in by_table {
        erased::erase(worker, (database, &owners[&database][&table]), shard, &keys).await?;
    }
    Ok(())
}

impl BackgroundJob for SyncCleanup {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let worker = &context.worker;
            worker.node.sync.positions.forget_unused(now_us(worker));
            for _ in (0..PAGES_MAX).take_while(|_| !context.must_stop()) {
                let snapshot = worker.slot.acquire();
                let statement = worker.system_statement(snapshot.snapshot());
                let (shard, keys) = (ShardId(self.shard), (&[][..], &self.after[..]));
                let mut entries =
                    sync::page_of(worker, &statement, shard, keys, Data::Without).await?;
                self.after = entries
                    .get(PAGE_ROWS - 1)
                    .map(|last| last.key.clone())
                    .unwrap_or_default();
                let owners = if entries.is_empty() {
                    Owners::new()
                } else {
                    owners(&worker.node)
                };
                retain_expired(&worker.node, &owners, &mut entries);
                erase_keys(worker, &owners, shard, &mut entries).await?;
                if !entries.is_empty() {
                    store::write_to(
                        worker,
                        shard,
                        SYNC,
                        entries
                            .into_iter()
                            .map(Entry::expire)
                            .collect::<Result<_>>()?,
                    )
                    .await?;
                }
                if self.after.is_empty() {
                    self.shard = (self.shard + 1) % worker.node.config.shards;
                    if self.shard == 0 {
                        break;
                    }
                }
            }
            Ok(())
        })
    }
}
