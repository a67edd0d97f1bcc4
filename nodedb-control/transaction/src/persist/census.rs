//! The background job that counts what clients have left outside of tables: rows of system tables, and definitions (B2).
//!
//! `node::space::system_rows` keeps the counts. The job does nothing on a node without quotas on which only superusers write.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_types::{CollectionId, DatabaseId, Result, RoleId, ShardId, Value};
use serde::Deserialize;

use super::store;
use crate::background::{BackgroundJob, JobContext};
use crate::catalog::sync::Kind;
use crate::catalog::system::{AUDIT, REPLIES, STREAM_HISTORY, SYNC};
use crate::catalog::{Snapshot, audit};
use crate::node::space::system_rows::{Counts, ROW_BYTES};
use crate::shutdown;

/// The database and the role for which a row counts.
type Of = (Option<DatabaseId>, Claimant);

#[derive(Default)]
pub struct Census {
    /// The version of each catalog whose definitions were counted, and their bytes.
    definitions: BTreeMap<DatabaseId, (u64, u64)>,
}

impl BackgroundJob for Census {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let node = &context.worker.node;
            let mut limited = node.catalogs.all();
            limited.retain(|own| own.quota.is_set());
            if limited.is_empty() && !node.catalogs.disk.is_in_use() {
                return Ok(());
            }
            let mut known = std::mem::take(&mut self.definitions);
            for own in &limited {
                let catalog = own.load();
                let bytes = match known.remove(&own.database) {
                    Some((version, bytes)) if version == catalog.version() => bytes,
                    _ => node.footprints.of_database(&catalog)? as u64,
                };
                self.definitions
                    .insert(own.database, (catalog.version(), bytes));
                own.quota.set_definition_bytes(bytes);
            }
            for table in node.space.system_rows.due() {
                count(context, table).await?;
            }
            let bytes = node.space.system_rows.by_database();
            for own in limited {
                own.quota
                    .set_system_bytes(bytes.get(&Some(own.database)).copied().unwrap_or(0));
            }
            Ok(())
        })
    }
}

async fn count(context: &JobContext, table: CollectionId) -> Result<()> {
    let (worker, node) = (&context.worker, &context.worker.node);
    node.space.system_rows.begin_census(table);
    let owners = Owners::new(&node.catalogs.snapshots(), node.catalogs.shared(), table);
    let (mut rows, mut counts) = (0, Counts::new());
    let shards = if [AUDIT, SYNC].contains(&table) {
        node.config.shards
    } else {
        1
    };
    for shard in (0..shards).map(ShardId) {
        let take = |row: Vec<Value>| {
            rows += 1;
            if let Some(of) = owners.of(table, &row) {
                *counts.entry(of).or_default() +=
                    (ROW_BYTES + row.iter().map(data_bytes).sum::<usize>()) as u64;
            }
            if context.must_stop() {
                Err(shutdown::terminated())
            } else {
                Ok(())
            }
        };
        store::visit(worker, table, shard, take).await?;
    }
    node.space.system_rows.end_census(table, rows, counts);
    Ok(())
}

fn data_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        other => nodedb_expr::expr::simple::value_bytes(other),
    }
}

/// Finds for whom the rows of one system table count.
struct Owners {
    shared: Arc<Snapshot>,
    /// By the id of the table, stream or other object to which rows belong.
    by_id: BTreeMap<u32, Of>,
}

/// The part that the records and the held parts of replicas have in common.
#[derive(Deserialize)]
struct Pushed {
    role: u32,
}

impl Owners {
    fn new(catalogs: &[Arc<Snapshot>], shared: Arc<Snapshot>, table: CollectionId) -> Owners {
        let mut by_id = BTreeMap::new();
        for catalog in catalogs {
            let of = |owner| (Some(catalog.database_id()), shared.claimant(owner));
            match table {
                REPLIES | AUDIT => {}
                SYNC => {
                    for own in catalog.all_collections() {
                        let subscription = own.properties.subscribed.as_ref().map(|own| own.id);
                        let ids = [own.first_id()].into_iter().chain(subscription);
                        by_id.extend(ids.map(|id| (id.0, of(own.access.owner))));
                    }
                }
                STREAM_HISTORY => {
                    by_id.extend(catalog.all_streams().chain(catalog.all_feeds()).filter_map(
                        |own| {
                            Some((
                                own.id.0,
                                of(catalog.collection_by_id(own.collection)?.access.owner),
                            ))
                        },
                    ))
                }
                _ => {
                    let headers = catalog.all_objects().map(|own| own.header());
                    by_id.extend(headers.map(|own| (own.id.0, of(own.access.owner))));
                }
            }
        }
        Owners { shared, by_id }
    }

    /// `None` for a row that counts for nobody, such as one of a dropped object.
    fn of(&self, table: CollectionId, row: &[Value]) -> Option<Of> {
        let claimant = |id| self.shared.claimant(RoleId(id));
        match (table, row) {
            (REPLIES, [.., Value::Int8(database), Value::Int8(role)]) => {
                Some((Some(DatabaseId(*database as u32)), claimant(*role as u32)))
            }
            (AUDIT, _) => {
                let (login, database) = audit::origin(row)?;
                // The name of an end user follows that of its role.
                let role = self
                    .shared
                    .role(login)
                    .or_else(|| self.shared.role(login.split_once(':')?.0));
                let named = |name| self.shared.database_named(name).ok().map(|own| own.id);
                let database = database.map_or(Some(DatabaseId::DEFAULT), named);
                match role.map(|own| Claimant::of_role(&own)) {
                    Some(Claimant::Superuser) => None,
                    // The rows of a role that was dropped or renamed still count for their database.
                    holder => Some((database, holder.unwrap_or(Claimant::Superuser))),
                }
            }
            (SYNC, [Value::Bytea(key), .., data]) => match (Kind::parse(key)?, data) {
                ((Kind::Ledger | Kind::Held, database, ..), Value::Bytea(data)) => {
                    let pushed: Pushed = serde_json::from_slice(data).ok()?;
                    Some((Some(database), claimant(pushed.role)))
                }
                ((_, _, object, _), _) => self.by_id.get(&object.0).copied(),
            },
            (_, [Value::Int8(key), ..]) => self.by_id.get(&((key >> 32) as u32)).copied(),
            _ => None,
        }
    }
}
